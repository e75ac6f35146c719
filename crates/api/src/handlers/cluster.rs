//! Handlers of Docker's `/swarm` endpoints: init, join, leave, inspect and update. An update can also rotate the join
//! tokens.

use super::node_data;
use crate::swarm::{InitOptions, JoinOptions, LocalState};
use crate::transport::reply::{Reply, empty, json};
use crate::transport::request::Request;
use crate::{Api, handlers::swarm_ca};
use control::backup_settings::{REPOSITORY_LABEL, SwarmBackup};
use control::change;
use control::change::cluster::ClusterUpdate;
use convert::rejection::no_cluster;
use docker_api::client::TOKENS_ON_REQUEST_HEADER;
use docker_api::errors::LeaveRisk;
use docker_api::{Failure, InitRequest, JoinRequest, SwarmSpec, SwarmUpdate};
use features::audit::Subject;
use http::header;
use model::{Availability, ClusterSpec};
use store::Transaction;

/// The maximum number of manager addresses in a join request. Without a limit, the node could spend hours trying a long
/// list of wrong addresses.
const REMOTE_ADDRS_MAX: usize = 64;

/// `POST /swarm/init`
pub(crate) async fn init(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let mut sent: InitRequest = request.json().await?;
    sent.spec.encryption_config.auto_lock_managers |= sent.auto_lock_managers;
    swarm_ca::reject_custom_root(&sent.spec.ca_config)?;
    let listen_addr = listen_addr(sent.listen_addr, &request)?;
    let force_rotate = sent.spec.ca_config.force_rotate;
    let spec = convert::apply_swarm_spec(sent.spec.clone(), ClusterSpec::default())?;
    // `--force-new-cluster` keeps the existing spec, and the request's settings are applied on top of it.
    let is_manager = api.deps().swarm.local().state == LocalState::Manager;
    if !sent.force_new_cluster && SwarmBackup::requested_location(&spec).is_some() {
        return Err(Failure::invalid(format_args!(
            "cannot set the swarm label {REPOSITORY_LABEL} on a new swarm, which has no secret with the credentials yet: initialize the swarm, create the secret, and then set the label with `swarmlite swarm update`"
        )));
    }
    if !(sent.force_new_cluster && is_manager) {
        control::route_settings::check_initial(&spec.policy.routes).map_err(Failure::invalid)?;
    }
    let overrides = (sent.force_new_cluster && is_manager).then_some(sent.spec);
    let options = InitOptions {
        listen_addr,
        advertise_addr: sent.advertise_addr,
        data_path_addr: sent.data_path_addr,
        data_path_port: data_path_port(sent.data_path_port)?,
        force_new_cluster: sent.force_new_cluster,
        availability: availability(&sent.availability)?,
        default_addr_pool: convert::addr_pools(sent.default_addr_pool.unwrap_or_default())?,
        subnet_size: convert::subnet_size(sent.subnet_size)?,
        force_rotate,
        spec,
    };
    let node = api.deps().swarm.init(options).await?;
    if let Some(spec) = overrides {
        apply_recovery_settings(api, spec).await.map_err(|Failure { status, message }| {
            Failure::new(status, format_args!("created the new cluster, but failed to apply its settings: {message}"))
        })?;
    }
    Ok(json(&node.as_str()))
}

/// Applies the settings of `init --force-new-cluster` to the recreated cluster.
async fn apply_recovery_settings(api: &Api, sent: SwarmSpec) -> Result<(), Failure> {
    let sent = &sent;
    api.change_async(None, &mut |state, now| {
        Box::pin(async move {
            let before = state.cluster().ok_or_else(no_cluster)?;
            let spec = convert::apply_swarm_spec(sent.clone(), before.spec.clone())?;
            let settings = swarm_ca::settings(spec, sent.ca_config.clone());
            let desired = change::cluster::force_new_cluster(before, settings, now, &*api.deps().env.rand)?;
            let mut new = swarm_ca::apply_ca_action(api, desired).await?;
            let mut tx = Transaction::new(now);
            control::route_settings::update_cluster(&state, &mut new, &mut tx).map_err(Failure::invalid)?;
            convert::check_swarm_settings(&state, &new, &mut tx)?;
            convert::check_acme_settings(&state, &new, &mut tx)?;
            convert::check_route_dns_settings(&state, &new)?;
            if new != **before {
                tx.update(new);
            }
            Ok(tx)
        })
    })
    .await
}

/// Returns the listen address as the user typed it. If the request omits it, returns an empty string, which selects the
/// daemon's default. Docker rejects an explicitly empty address (moby daemon/cluster/swarm.go `validateAddr`), and so
/// does this function. The Swarmlite CLI is exempt, because its early releases send an empty address to mean "not set".
fn listen_addr(sent: Option<String>, request: &Request) -> Result<String, Failure> {
    let agent = request.headers.get(header::USER_AGENT);
    let is_swarmlite_cli = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"swarmlite/"));
    match sent {
        Some(addr) if addr.is_empty() && !is_swarmlite_cli => {
            Err(Failure::bad_request("invalid ListenAddr \"\": invalid empty address"))
        }
        sent => Ok(sent.unwrap_or_default()),
    }
}

/// Validates the port against the range in moby `daemon/cluster/swarm.go`.
fn data_path_port(port: u32) -> Result<u16, Failure> {
    match u16::try_from(port) {
        Ok(p @ (0 | 1024..=49151)) => Ok(p),
        _ => Err(Failure::bad_request(format_args!(
            "Datapath port number is out of range, use range 1024 to 49151: {port}"
        ))),
    }
}

fn availability(text: &str) -> Result<Availability, Failure> {
    if text.is_empty() { Ok(Availability::Active) } else { convert::availability(text) }
}

/// `POST /swarm/join`
pub(crate) async fn join(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: JoinRequest = request.json().await?;
    if sent.remote_addrs.is_empty() {
        return Err(Failure::bad_request("at least 1 RemoteAddr is required to join"));
    }
    if sent.remote_addrs.len() > REMOTE_ADDRS_MAX {
        return Err(Failure::bad_request(format_args!("at most {REMOTE_ADDRS_MAX} RemoteAddrs are accepted")));
    }
    let options = JoinOptions {
        listen_addr: listen_addr(sent.listen_addr, &request)?,
        advertise_addr: sent.advertise_addr,
        data_path_addr: sent.data_path_addr,
        remote_addrs: sent.remote_addrs,
        join_token: sent.join_token.0,
        availability: availability(&sent.availability)?,
    };
    api.deps().swarm.join(options).await?;
    Ok(empty())
}

/// `POST /swarm/leave`
pub(crate) async fn leave(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let force = request.query.is_on("force");
    let swarm = &api.deps().swarm;
    if !force {
        swarm.wait_for_own_demotion().await?;
    }
    let data = swarm.own_data().await;
    if !force && swarm.local().state == LocalState::Manager {
        return Err(node_data::refusal(Failure::leave_needs_force(leave_risk(api)), data));
    }
    swarm.leave(force).await?;
    Ok(node_data::removed(data))
}

/// Determines the effect on the quorum if this manager leaves (moby `daemon/cluster/swarm.go`).
fn leave_risk(api: &Api) -> LeaveRisk {
    let Some(raft) = api.deps().swarm.raft() else { return LeaveRisk::Unknown };
    let group = raft.group();
    let (left, of) = (group.reachable.len().saturating_sub(1), group.voters.len());
    match group.fault_tolerance() {
        _ if of <= 1 => LeaveRisk::LastManager,
        None | Some(0) => LeaveRisk::LosesQuorum { left, of },
        Some(_) => LeaveRisk::Tolerable,
    }
}

/// `GET /swarm`
pub(crate) async fn inspect(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let snapshot = api.read(request).await?;
    let cluster = snapshot.cluster().ok_or_else(no_cluster)?;
    let mut shown = convert::swarm(cluster, &api.tls());
    let tokens = std::mem::take(&mut shown.join_tokens);
    let role = request.query.get("token");
    // Hide the join tokens from read-only users, who could use them to add a worker or manager.
    if !api.is_admin() || role.is_empty() && request.headers.contains_key(TOKENS_ON_REQUEST_HEADER) {
        return Ok(json(&shown));
    }
    match role {
        "" => shown.join_tokens = tokens,
        "worker" => shown.join_tokens.worker = tokens.worker,
        "manager" => shown.join_tokens.manager = tokens.manager,
        _ => return Err(Failure::bad_request(format_args!("unknown token {role:.64}: use worker or manager"))),
    }
    // Docker's clients receive both tokens whenever they read the swarm's settings, and some poll them.
    let detail = if role.is_empty() { "worker and manager, with the swarm's settings" } else { role }.to_owned();
    api.set_audit_action("join-token read");
    api.set_audit_subject(Subject { object: "swarm".to_owned(), stack: String::new(), detail });
    if role.is_empty() {
        api.record_repeated_request()
    } else {
        api.record_request(200, None)
    }
    Ok(json(&shown))
}

/// `POST /swarm/update`
pub(crate) async fn update(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: SwarmUpdate = request.json().await?;
    let version = request.query.version("swarm")?;
    let (request, sent) = (&request, &sent);
    api.change_async(None, &mut |state, now| {
        Box::pin(async move {
            let before = state.cluster().ok_or_else(no_cluster)?;
            let rotates = |name: &str| Ok::<_, Failure>(request.query.parsed_bool(name)?.unwrap_or(false));
            let (worker_token, manager_token) = (rotates("rotateWorkerToken")?, rotates("rotateManagerToken")?);
            let unlock_key = rotates("rotateManagerUnlockKey")?;
            let sent = sent.clone().merge_with(convert::cluster_info(before, &api.tls()).spec);
            let ca_config = sent.ca_config.clone();
            let settings = swarm_ca::settings(convert::apply_swarm_spec(sent, before.spec.clone())?, ca_config);
            let desired = ClusterUpdate { version, settings, worker_token, manager_token, unlock_key };
            let desired = change::cluster::update(before, desired, now, &*api.deps().env.rand)?;
            let mut cluster = swarm_ca::apply_ca_action(api, desired).await?;
            let mut tx = Transaction::new(now);
            control::route_settings::update_cluster(&state, &mut cluster, &mut tx).map_err(Failure::invalid)?;
            convert::check_alert_settings(&state, &cluster)?;
            convert::check_swarm_settings(&state, &cluster, &mut tx)?;
            convert::check_acme_settings(&state, &cluster, &mut tx)?;
            convert::check_route_dns_settings(&state, &cluster)?;
            tx.update(cluster);
            Ok(tx)
        })
    })
    .await?;
    Ok(empty())
}
