//! Creation, update, rollback, removal and rebalancing of services.

use super::{PortTaken, Rejection, allow_from, image, names, secret_env, stack_copy, stop};
use crate::autoscale;
use crate::backup_settings::ServiceBackup;
use crate::canary::lifecycle as canary;
use crate::http_routes::routing;
use crate::orchestrator::update::roll_back_to;
use crate::port_restrictions;
use crate::revision::{begin_rollback, with_spec};
use crate::{allocator::endpoint, orchestrator::data_versions, orchestrator::depends_on};
use model::limits::GOSSIP_PORT;
use model::{
    Cluster, ContainerSpec, DependencyRef, HostAccess, JobRun, Meta, OnNodeLoss, PortConfig, Protocol, PublishMode,
    Rebalance, RegistryAuth, Service, ServiceId, ServiceName, ServiceProgress, ServiceSpec, TaskSpec, Timestamp,
    UpdateState,
};
use seams::Rand;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::{Change, Check, Kind, ObjectId, Snapshot, Transaction};

/// The port of a node's SSH server.
const SSH: (Protocol, u16) = (Protocol::Tcp, 22);
/// The port of a DNS server that runs on a node.
const DNS: (Protocol, u16) = (Protocol::Udp, 53);

/// A request to update a service.
#[derive(Debug, Clone)]
pub struct ServiceUpdate {
    /// The version that the user read.
    pub version: u64,
    /// The complete new spec.
    pub spec: ServiceSpec,
    /// Whether to roll back to the previous spec, in which case `spec` is not applied.
    pub rollback: bool,
}

/// The source of the registry credentials when a request has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthFrom {
    /// The current spec.
    Spec,
    /// The previous spec.
    PreviousSpec,
}

/// Generates an unused service name.
pub fn free_name(state: &Snapshot, rng: &dyn Rand) -> ServiceName {
    let taken = |name: &str| name.parse().is_ok_and(|name| state.service_named(&name).is_some());
    names::generate(rng, taken).parse().expect("two joined words are a valid service name")
}

/// Creates a service.
///
/// # Errors
/// Fails if the name is taken, or if the spec references missing objects, conflicts with another service or violates a
/// policy.
pub fn create(state: &Snapshot, id: ServiceId, spec: ServiceSpec, now: Timestamp) -> Result<Transaction, Rejection> {
    if restores_dump(&spec) {
        return Err(Rejection::RestoresDump(spec.name));
    }
    let (mut tx, mut service) = build(state, id, spec, now)?;
    stop::follow_stack(state, &mut service, now);
    // The data and the ports of a Compose service keep their rules, whichever client creates the service again.
    let has_ports = !crate::volumes::recorded_ports(state, &service.spec).is_empty();
    if has_ports || !crate::volumes::recorded_mounts(state, &service.spec).is_empty() {
        crate::volumes::mark_as_compose(state, &mut service);
    }
    tx.create(service);
    Ok(tx)
}

/// Returns true if the spec has both the node-loss policy `restore` and the backup method `command`.
fn restores_dump(spec: &ServiceSpec) -> bool {
    OnNodeLoss::from_labels(Some(spec), None) == Some(OnNodeLoss::Restore)
        && ServiceBackup::of(spec).is_some_and(|backup| backup.command.is_some())
}

/// Validates a new service. Returns a transaction that holds only the commit-time checks, together with the service.
/// The caller must add the service to the transaction.
///
/// # Errors
/// Fails in the same cases as [`create`].
pub fn build(
    state: &Snapshot,
    id: ServiceId,
    mut spec: ServiceSpec,
    now: Timestamp,
) -> Result<(Transaction, Service), Rejection> {
    let earlier_ports = crate::volumes::recorded_ports(state, &spec);
    port_restrictions::keep(earlier_ports, &mut spec);
    check_sources_stay(earlier_ports, &spec)?;
    let name = spec.name.to_string();
    let mut tx = Transaction::new(now);
    tx.check(Check::NameFree { kind: Kind::Service, name: name.clone() });
    stack_copy::check_expiry(state, &spec)?;
    check_ports(state, &id, &spec)?;
    validate_spec(state, &spec, &mut tx)?;
    image::check_runnable(state, &spec.task, None).map_err(Rejection::Platform)?;
    if state.service_named(&spec.name).is_some() {
        return Err(Rejection::NameTaken { kind: Kind::Service, name });
    }
    let job = spec.mode.is_job().then_some(JobRun { iteration: 0, last_execution: now });
    let mut service = Service {
        id,
        meta: Meta::default(),
        spec,
        spec_version: 1,
        previous_spec: None,
        update_status: None,
        progress: ServiceProgress { job, ..ServiceProgress::default() },
        endpoint: Default::default(),
    };
    // A service that can scale to zero still starts with at least one replica, so that the user sees whether it works.
    let initial_count = service.spec.replicas().unwrap_or(0).max(1);
    autoscale::set_bounded_count(&mut service.spec, initial_count);
    check_autoscaling(&service)?;
    stack_copy::check_service(state, &service, None, &mut tx)?;
    depends_on::defer_change(None, &mut service);
    Ok((tx, service))
}

/// Rejects a spec in which a port could not keep the source addresses that it has in `earlier`.
fn check_sources_stay(earlier: &[PortConfig], spec: &ServiceSpec) -> Result<(), Rejection> {
    let Some(port) = port_restrictions::opened(earlier, spec) else { return Ok(()) };
    Err(Rejection::Unprotected(format!(
        "port {0} of service {1} would lose its list of source addresses, which needs ingress mode and a fixed \
         number: keep those, or first open the port with the label {2}={0}=0.0.0.0/0",
        port.number(),
        spec.name,
        PortConfig::ALLOW_FROM_LABEL
    )))
}

/// Returns the registry credentials to keep when a request has none.
///
/// # Errors
/// Fails if `from` is the previous spec and the service has none.
pub fn kept_auth(service: &Service, from: AuthFrom) -> Result<Option<RegistryAuth>, Rejection> {
    let spec = match from {
        AuthFrom::Spec => &service.spec,
        AuthFrom::PreviousSpec => service.previous_spec.as_ref().ok_or(Rejection::NoPreviousAuth)?,
    };
    Ok(spec.task.registry_auth().cloned())
}

/// Updates a service's spec, or rolls it back to the previous one.
///
/// # Errors
/// Fails if the update changes the name or mode, if a user changed the service after the requested version, or if the
/// new spec fails the checks of [`create`].
pub fn update(
    state: &Snapshot,
    service: &Service,
    request: ServiceUpdate,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    build_update(state, service, request, true, now)
}

/// Like [`update`], but starts no canary deployment. A canary deployment that is already in progress continues.
///
/// # Errors
/// Fails in the same cases as [`update`].
pub fn update_without_canaries(
    state: &Snapshot,
    service: &Service,
    request: ServiceUpdate,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    build_update(state, service, request, false, now)
}

/// Returns a job with a new run, or another service with a forced update. Both wait for their dependencies.
pub fn with_new_run(state: &Snapshot, service: &Service, now: Timestamp) -> Option<Service> {
    let mut spec = service.spec.clone();
    if !spec.mode.is_job() {
        Arc::make_mut(&mut spec.task).force_update = service.spec.task.force_update.saturating_add(1);
    }
    let update = ServiceUpdate { version: service.meta.version, spec, rollback: false };
    let changes = update_without_canaries(state, service, update, now).ok()?.changes;
    changes.into_iter().find_map(|change| match change {
        store::Change::Put(store::Object::Service(service)) => Some(Arc::unwrap_or_clone(service)),
        _ => None,
    })
}

fn build_update(
    state: &Snapshot,
    service: &Service,
    request: ServiceUpdate,
    may_start_canaries: bool,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    let ServiceUpdate { version, spec, rollback } = request;
    if service.progress.one_off.is_some() {
        return Err(Rejection::OneOff(service.spec.name.clone()));
    }
    if !spec.mode.is_same_kind(&service.spec.mode) {
        return Err(Rejection::ModeChange);
    }
    if spec.name != service.spec.name {
        return Err(Rejection::Rename);
    }
    if !service.meta.is_current_at(version) {
        return Err(Rejection::OutOfSequence);
    }
    let mut spec = match (rollback, &service.previous_spec) {
        (false, _) => spec,
        (true, Some(previous)) => previous.clone(),
        (true, None) => return Err(Rejection::NoPreviousSpec(service.id.clone())),
    };
    // Earlier releases accepted such a spec. Its service must still be able to scale, update and roll back.
    if restores_dump(&spec) && !service.previous_spec.iter().chain([&service.spec]).any(restores_dump) {
        return Err(Rejection::RestoresDump(spec.name));
    }
    service.revision_before_pending_change().iter().for_each(|earlier| spec.keep_data_versions(&earlier.spec));
    spec.keep_data_versions(&service.spec);
    let asks_for_zero = !rollback && spec.replicas() == Some(0) && is_deliberate_count(service, version, 0);
    let mut new = with_spec(service, spec);
    if service.progress.data.is_compose {
        check_sources_stay(service.spec.ports(), &new.spec)?;
    }
    // A deployment of new tasks is no request to stop the service, whatever its count.
    if asks_for_zero && new.spec.replicas() != Some(0) && has_same_tasks(&new.spec, &service.spec) {
        scale_to_zero(service, &mut new.spec)?;
    }
    // If the service was autoscaled to zero and its tasks change, start one replica now. The next HTTP request then
    // does not wait for the image to be pulled.
    if new.spec.replicas() == Some(0) && !has_same_tasks(&new.spec, &service.spec) {
        autoscale::set_bounded_count(&mut new.spec, 1);
    }
    check_autoscaling(&new)?;
    // If this request only resumes a paused update, keep the rollback target, which is the spec from before the paused
    // update.
    let is_paused = service.current_update().is_some_and(|u| u.state == UpdateState::Paused);
    let resumes = is_paused && is_same_ignoring_force(&new.spec, &service.spec);
    if resumes {
        new.previous_spec.clone_from(&service.previous_spec);
    }
    // If the request replaces no tasks, the update in progress continues and keeps its rollback target. If the request
    // scales the service, copy the new count to that target, so that a rollback does not undo the scaling.
    let is_in_progress =
        service.current_update().is_some_and(|u| matches!(u.state, UpdateState::Updating | UpdateState::Paused));
    if !rollback
        && is_in_progress
        && has_same_tasks(&new.spec, &service.spec)
        && let Some(before) = &service.previous_spec
    {
        let mode = if new.spec.mode == service.spec.mode { &before.mode } else { &new.spec.mode };
        new.previous_spec = Some(ServiceSpec { mode: mode.clone(), ..before.clone() });
    }
    // If new secret or config data is still rolling out, keep the rollback target from before that rollout. The new
    // data never reached all tasks, so a rollback reverts both the data and this update.
    if !rollback && is_rolling_out_data(service) {
        new.previous_spec.clone_from(&service.previous_spec);
    }
    new.progress.is_run_skipped = false;
    new.progress.restart.take_if(|_| !has_same_tasks(&new.spec, &service.spec));
    // A deployment in progress must neither apply its defaults to this change, nor roll it back.
    if !rollback && (!has_same_tasks(&new.spec, &service.spec) || new.spec.labels != service.spec.labels) {
        new.progress.rollout = None;
    }
    // Every update of a job starts a new run, unless the job has a cron schedule. The control loops start scheduled
    // runs.
    if new.spec.mode.is_job() && new.spec.cron.is_none() {
        let iteration = new.progress.job.map_or(0, |job| job.iteration + 1);
        new.progress.job = Some(JobRun { iteration, last_execution: now });
    }
    if rollback {
        depends_on::roll_back(&mut new);
        canary::on_rollback(service, &mut new);
        begin_rollback(&mut new, None, now);
    } else {
        depends_on::defer_change(Some(service), &mut new);
        // If an update paused after its canaries were promoted, resume it without new canaries. A new canary deployment
        // would treat the failed spec as the stable one.
        if may_start_canaries && !resumes && service.progress.stop.is_none() || service.progress.canary.is_some() {
            canary::on_update(service, &mut new, now);
        }
        canary::check_reachable(&new).map_err(Rejection::Canary)?;
    }
    release_unused_ports(&mut new);
    let mut tx = Transaction::new(now);
    stack_copy::check_expiry(state, &new.spec)?;
    if new.spec.endpoint != service.spec.endpoint {
        check_ports(state, &new.id, &new.spec)?;
    }
    validate_spec(state, &new.spec, &mut tx)?;
    stack_copy::check_service(state, &new, Some(&service.spec), &mut tx)?;
    if !rollback {
        image::check_runnable(state, &new.spec.task, Some(&*service.spec.task)).map_err(Rejection::Platform)?;
    }
    let is_forced = new.spec.task.force_update > service.spec.task.force_update;
    let cluster = state.cluster().filter(|_| is_forced);
    if let Some(cluster) = cluster.and_then(|cluster| super::order_retry::after_forced_update(cluster, &new.spec)) {
        tx.update(cluster);
    }
    tx.update(new);
    Ok(tx)
}

/// Rolls a service back to the spec that it had in the last good version of its stack. A job does not run again.
/// Returns `None` if that spec needs something that is gone or no longer allowed.
pub fn restore(
    state: &Snapshot,
    service: &Service,
    spec: ServiceSpec,
    reason: String,
    now: Timestamp,
) -> Option<Service> {
    let is_same_kind = spec.mode.is_same_kind(&service.spec.mode);
    let mut new = roll_back_to(state, service, spec, reason, now).filter(|_| is_same_kind)?;
    depends_on::roll_back(&mut new);
    release_unused_ports(&mut new);
    skip_run(&mut new);
    Some(new)
}

/// Keeps a job whose spec was restored from running. An old migration may fail on a newer schema, or damage it.
pub fn skip_run(service: &mut Service) {
    if service.spec.mode.is_job() {
        (service.update_status, service.progress.waits) = (None, None);
        service.progress.is_run_skipped = service.spec.cron.is_none();
    }
}

/// Releases the ports that the spec no longer publishes, so that the very next request can assign them to another
/// service.
fn release_unused_ports(service: &mut Service) {
    let spec = service.effective_spec();
    let allocated = spec.match_mesh_ports(&service.endpoint.ports).filter_map(|(_, allocated)| allocated);
    let needed: BTreeSet<_> = spec.mesh_ports().chain(allocated).filter_map(PortConfig::fixed).collect();
    service.endpoint.ports.retain(|port| needed.contains(&(port.protocol, port.published_port)));
}

/// Returns a warning if a service newly publishes a port that the nodes themselves may need, or if an automatic
/// rollback would lift a new restriction of a port, or if a new service has the restriction of an earlier one.
pub fn port_warning(service: &Service, before: Option<&ServiceSpec>) -> Option<String> {
    let spec = &service.spec;
    let has = |spec: &ServiceSpec, port: (Protocol, u16)| {
        spec.mesh_ports().filter(|published| !published.is_bound()).any(|published| published.fixed() == Some(port))
    };
    let is_new = |port: (Protocol, u16)| has(spec, port) && !before.is_some_and(|before| has(before, port));
    let needed = [
        (SSH, "SSH connections to the node itself"),
        (DNS, "queries to a node's local DNS server (unless it is systemd-resolved)"),
    ];
    let warnings = needed.into_iter().filter(|(port, _)| is_new(*port)).map(|((_, number), traffic)| {
        let name = &spec.name;
        let nodes = if service.progress.local_ports.contains(&number) { "the task's node" } else { "every node" };
        format!(
            "port {number} of {nodes} now goes to service {name}, including {traffic}; to avoid this, publish \
             another port, or use mode=host on nodes where the port is free"
        )
    });
    let rollback = before
        .filter(|_| !service.progress.data.is_compose)
        .and_then(|before| allow_from::rollback_warning(spec, before));
    let inherited = port_restrictions::inheritance_warning(spec).filter(|_| before.is_none());
    let warnings: Vec<String> = warnings.chain(rollback).chain(inherited).collect();
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

/// Returns false if the client only sends back the replica count that it read at `version`. The autoscaler may have
/// changed the count since.
fn is_deliberate_count(service: &Service, version: u64, count: u64) -> bool {
    let is_outdated =
        version != service.meta.version && service.progress.scaling.last().is_some_and(|step| step.from == count);
    service.spec.replicas() != Some(count) && !is_outdated
}

/// Puts an autoscaled service to sleep, or rejects the request. A user who stops a service must be able to rely on the
/// result, and some clients do not show warnings.
fn scale_to_zero(service: &Service, spec: &mut ServiceSpec) -> Result<(), Rejection> {
    let is_changing =
        service.progress.canary.is_some() || service.current_update().is_some_and(|u| u.state.is_in_progress());
    if is_changing || !autoscale::can_sleep(spec) {
        let cause = if is_changing { "while it is being updated" } else { "below its minimum" };
        let reason = format!(
            "it cannot have 0 replicas {cause}; to stop it, also remove the label {}, and in a stack file that has \
             this label, omit `replicas`",
            autoscale::LABEL
        );
        return Err(Rejection::Autoscaling { service: spec.name.clone(), reason });
    }
    autoscale::set_bounded_count(spec, 0);
    Ok(())
}

/// Returns a warning if autoscaling gives an update an effect that the user may not expect. `requested` is the replica
/// count, if the client sent one.
pub fn autoscaling_warning(service: &Service, update: &ServiceUpdate, requested: Option<u64>) -> Option<String> {
    let (name, label) = (&service.spec.name, autoscale::LABEL);
    let requested = requested.filter(|_| !update.rollback)?;
    let is_unchanged = service.spec.replicas() == Some(requested);
    if !autoscale::is_requested(&update.spec) {
        return (requested == 0 && is_unchanged && autoscale::can_sleep(&service.spec))
            .then(|| format!("service {name} has 0 replicas and no longer autoscales: scale it up to start it"));
    }
    let is_applied = requested == 0 && has_same_tasks(&update.spec, &service.spec);
    (!is_applied && is_deliberate_count(service, update.version, requested)).then(|| {
        format!(
            "the replica count {requested} is ignored, because service {name} is autoscaled: change min= and max= in the label {label}, or remove the label"
        )
    })
}

/// Returns true if the only change being rolled out is new secret or config data.
fn is_rolling_out_data(service: &Service) -> bool {
    let is_in_progress = service.current_update().is_none_or(|u| u.state == UpdateState::Updating);
    let differs_only_in_data =
        |before: &ServiceSpec| *before != service.spec && service.spec.matches_ignoring_data_versions(before);
    is_in_progress && service.previous_spec.as_ref().is_some_and(differs_only_in_data)
}

/// Returns true if the specs differ at most in the `--force` counter.
fn is_same_ignoring_force(spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let mut forced = old.clone();
    Arc::make_mut(&mut forced.task).force_update = spec.task.force_update;
    *spec == forced
}

/// Returns true if a change replaces no tasks, for example because it only changes the replica count or the registry
/// credentials.
fn has_same_tasks(spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let mut like = TaskSpec::clone(&spec.task);
    like.set_registry_auth(old.task.registry_auth().cloned());
    like == *old.task && spec.endpoint == old.endpoint
}

/// Removes a service, whatever its version.
pub fn remove(id: &ServiceId, now: Timestamp) -> Transaction {
    let id = ObjectId::from(id);
    let mut tx = Transaction::new(now);
    tx.check(Check::Exists { id: id.clone() });
    tx.changes.push(Change::Remove(id));
    tx
}

/// Checks that a service can be rebalanced. The tasks of jobs and global services cannot be moved.
///
/// # Errors
/// Fails if the service is not replicated.
pub fn check_rebalance(service: &Service) -> Result<(), Rejection> {
    match service.spec.replicas() {
        Some(_) => Ok(()),
        None => {
            let (service, mode) = (service.spec.name.clone(), service.spec.mode.as_str());
            Err(Rejection::NotReplicated { service, mode })
        }
    }
}

/// Requests a rebalance of the services. The control loops then move their tasks one at a time.
pub fn rebalance<'a>(services: impl IntoIterator<Item = &'a Arc<Service>>, now: Timestamp) -> Transaction {
    let mut tx = Transaction::new(now);
    for service in services {
        let mut service = Service::clone(service);
        // A move that is in progress continues.
        let moving = service.progress.rebalance.take().and_then(|r| r.moving);
        service.progress.rebalance = Some(Rebalance { asked_at: now, moving, ..Rebalance::default() });
        tx.update(service);
    }
    tx
}

// === Spec validation ===

/// Validates a spec's references and permissions, and adds checks that they still hold at commit time.
fn validate_spec(state: &Snapshot, spec: &ServiceSpec, tx: &mut Transaction) -> Result<(), Rejection> {
    check_networks(state, spec)?;
    canary::check_spec(state, spec).map_err(Rejection::Canary)?;
    let policy = state.cluster().map(|cluster| &cluster.spec.policy.routes);
    if let Some(reserved) = policy.and_then(|policy| routing::reserved_host(spec, policy)) {
        return Err(Rejection::HostReserved(reserved.clone()));
    }
    if let Some(policy) = policy {
        super::route_protection::check(spec, state.service_named(&spec.name).map(|old| &old.spec), policy)?;
    }
    if let Some(container) = spec.task.container() {
        check_dependencies_exist(state, container)?;
    }
    secret_env::check_spec(state, spec)?;
    data_versions::check_references(tx, spec);
    if let Some(cluster) = check_host_access(state, spec)? {
        tx.check(Check::Unchanged { id: (&cluster.id).into(), version: cluster.meta.version });
    }
    Ok(())
}

/// Checks a spec's host access against the cluster's policy. Returns the cluster if the result depends on that policy,
/// or `None` if the spec requests no host access.
fn check_host_access<'a>(state: &'a Snapshot, spec: &ServiceSpec) -> Result<Option<&'a Arc<Cluster>>, Rejection> {
    let requested = spec.task.container().map(|c| &c.host_access).filter(|h| **h != HostAccess::default());
    let Some(requested) = requested else { return Ok(None) };
    let cluster = state.cluster().ok_or(Rejection::NoCluster)?;
    cluster.spec.policy.host.check(requested).map_err(Rejection::HostAccess)?;
    Ok(Some(cluster))
}

fn check_autoscaling(service: &Service) -> Result<(), Rejection> {
    autoscale::validate(service).map_err(|reason| Rejection::Autoscaling { service: service.spec.name.clone(), reason })
}

/// Checks that the spec's networks exist.
fn check_networks(state: &Snapshot, spec: &ServiceSpec) -> Result<(), Rejection> {
    for id in spec.task.swarm_networks() {
        match state.network(id) {
            None => return Err(Rejection::NotFound { kind: Kind::Network, names: vec![id.to_string()] }),
            Some(network) if network.spec.ingress => return Err(Rejection::ExplicitIngress(network.spec.name.clone())),
            Some(_) => {}
        }
    }
    if spec.is_exposed_via_ingress() && endpoint::ingress(state).is_none() { Err(Rejection::NoIngress) } else { Ok(()) }
}

/// Checks that no other service publishes the same port. Several services can publish a port in host mode, because the
/// scheduler keeps their tasks apart. If two requests race, the control loops assign the port to only one service.
fn check_ports(state: &Snapshot, id: &ServiceId, spec: &ServiceSpec) -> Result<(), Rejection> {
    check_ports_are_free(state, id, spec.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports))
}

/// Like [`check_ports`], for a list of ports.
pub(super) fn check_ports_are_free(state: &Snapshot, id: &ServiceId, ports: &[PortConfig]) -> Result<(), Rejection> {
    let named = ports.iter().filter(|p| p.published_port != 0);
    let requested: Vec<&PortConfig> = named.collect();
    let modes: BTreeSet<_> = requested.iter().map(|p| (p.protocol, p.published_port, p.mode)).collect();
    let clashes = |other: &&PortConfig| {
        let is_requested = |mode| modes.contains(&(other.protocol, other.published_port, mode));
        is_requested(PublishMode::Ingress) || other.mode == PublishMode::Ingress && is_requested(PublishMode::Host)
    };
    if let Some(port) = requested.iter().find(|port| port.mode == PublishMode::Ingress && is_swarm_port(state, port)) {
        return Err(Rejection::PortReserved(port.published_port));
    }
    for other in state.services().filter(|s| !requested.is_empty() && s.id != *id) {
        let specs = [&other.spec, other.effective_spec()].into_iter().flat_map(|spec| &spec.endpoint);
        let mut has = specs.flat_map(|e| &e.ports).chain(&other.endpoint.ports);
        if let Some(port) = has.find(clashes) {
            let (name, service) = (other.spec.name.clone(), other.id.clone());
            let publish_mode = match port.mode {
                PublishMode::Ingress => "an ingress port",
                PublishMode::Host => "a host-published port",
            };
            return Err(Rejection::PortTaken(PortTaken { port: port.published_port, name, service, publish_mode }));
        }
    }
    Ok(())
}

/// Returns true if nodes use this port to communicate. Publishing it would redirect that traffic to containers on every
/// node.
fn is_swarm_port(state: &Snapshot, port: &PortConfig) -> bool {
    let number = port.published_port;
    match port.protocol {
        Protocol::Tcp => {
            let managers = state.managers().filter_map(|(_, manager)| manager.addr.rsplit(':').next()?.parse().ok());
            managers.into_iter().any(|control: u16| control == number)
        }
        Protocol::Udp => {
            let data_path = state.cluster().map_or(0, |cluster| cluster.data_path_port);
            [GOSSIP_PORT, data_path, model::encrypted_port(data_path)].contains(&number)
        }
        Protocol::Sctp => false,
    }
}

/// Checks that the container's secrets and configs exist under the referenced names.
fn check_dependencies_exist(state: &Snapshot, container: &ContainerSpec) -> Result<(), Rejection> {
    let is_missing = |g: &DependencyRef<'_>| state.dependency(&g.id).is_none_or(|d| d.spec.name != *g.name);
    let missing: Vec<DependencyRef<'_>> = container.dependency_refs().filter(is_missing).collect();
    // Docker reports only one kind of missing object at a time.
    let Some(kind) = missing.first().map(|g| g.id.kind()) else { return Ok(()) };
    let names = missing.iter().filter(|g| g.id.kind() == kind).map(|g| g.name.to_string()).collect();
    Err(Rejection::NotFound { kind: kind.into(), names })
}

#[cfg(test)]
mod tests;
