//! Handles `GET /info`. The handler queries the local container engine and replaces the `Swarm` block of its response.
//! If the engine's API is unavailable, the handler builds a minimal response itself.

use crate::Api;
use crate::swarm::LocalState;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::autopilot;
use control::backup_settings::SwarmBackup;
use control::encryption::{self, Progress};
use convert::Reachability;
use docker_api::{Failure, GoTime, Peer, SwarmInfo};
use features::backup_health::{self, BackupHealth};
use model::limits::STATE_BYTES_MAX;
use model::persisted::{PREVIOUS_FORMAT, PREVIOUS_RELEASE};
use model::{NodeDescription, Role, Timestamp};
use serde_json::{Map, Value, json as value};
use store::Snapshot;

/// The driver that backs overlay networks on the engine. It rejects the networks that clients create with it.
const INTERNAL_NETWORK_DRIVER: &str = "swarmlite";

const TWO_MANAGERS_WARNING: &str = "WARNING: Running Swarm in a two-manager configuration. This configuration provides no fault tolerance, and poses a high risk to lose control over the cluster.";

const NEARLY_FULL_WARNING: &str = "WARNING: The swarm's state is nearly full, and new objects will soon be rejected. Remove unused services, secrets or configs, or reduce the number of replicas.";

/// `GET /info`
pub(crate) async fn info(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let path = request.path.version.map_or_else(|| "/info".to_owned(), |v| format!("/v{v}/info"));
    let mut info = match &api.deps().engine_api {
        None => without_engine(api, None).await,
        Some(_) => match api.engine_json(&engine_path(api, &path, request).await).await {
            Ok(info) => info,
            Err(failure) => without_engine(api, Some(failure.message)).await,
        },
    };
    if let Some(Value::Array(drivers)) = info.get_mut("Plugins").and_then(|plugins| plugins.get_mut("Network")) {
        drivers.retain(|driver| driver != INTERNAL_NETWORK_DRIVER);
    }
    if let Some(hostname) = api.deps().swarm.hostname() {
        info.insert("Name".into(), value!(hostname));
    }
    let mut swarm = swarm_block(api);
    if api.grant().is_some() {
        // The warnings can name the volumes and hosts of any stack.
        swarm.warnings.clear();
        swarm.newer_than_state.clear();
        swarm.encryption_awaited.clear();
        swarm.encryption_left_behind.clear();
    }
    let engine_state = info.get("Swarm").and_then(|engine_swarm| engine_swarm["LocalNodeState"].as_str());
    if !matches!(engine_state, None | Some("" | "inactive")) {
        swarm.warnings.push(format!("WARNING: {}", docker_api::errors::ENGINE_IN_SWARM_MODE));
    }
    // Docker reports warnings both in the `Swarm` block and in the top-level `Warnings` list. Older clients read only
    // the top-level list.
    if !swarm.warnings.is_empty() {
        let mut warnings = info.remove("Warnings").unwrap_or_default().as_array().cloned().unwrap_or_default();
        warnings.extend(swarm.warnings.iter().cloned().map(Value::from));
        info.insert("Warnings".into(), Value::Array(warnings));
    }
    info.insert("Swarm".into(), value!(swarm));
    Ok(json(&info))
}

async fn engine_path(api: &Api, path: &str, request: &Request) -> String {
    match (request.path.version, api.engine_info().await) {
        (Some(v), Some(f)) if f.min <= f.max => format!("/v{}/info", v.clamp(f.min, f.max)),
        _ => path.to_owned(),
    }
}

/// Builds the `Swarm` block, which describes this node's membership.
pub(crate) fn swarm_block(api: &Api) -> SwarmInfo {
    let swarm = &api.deps().swarm;
    let local = swarm.local();
    let store = swarm.store().ok().filter(|_| local.state == LocalState::Manager);
    let mut block = SwarmInfo {
        node_id: local.node_id.as_ref().map(ToString::to_string).unwrap_or_default(),
        node_addr: local.node_addr.clone(),
        local_node_state: local.state.as_str().into(),
        control_available: store.is_some(),
        ..SwarmInfo::default()
    };
    if let LocalState::Error(error) = &local.state {
        block.error = error.clone();
    }
    if local.state != LocalState::Inactive {
        let peers = local.remote_managers.iter();
        block.remote_managers =
            Some(peers.map(|(id, addr)| Peer { node_id: id.to_string(), addr: addr.clone() }).collect());
    }
    let fork = swarm.fork();
    block.fork = fork.clone().unwrap_or_default();
    let Some(store) = store else { return block };
    block.warnings.extend(fork);
    let snapshot = store.local();
    block.nodes = snapshot.nodes().len() as u64;
    block.managers = snapshot.nodes().filter(|n| n.spec.role == Role::Manager).count() as u64;
    block.cluster = snapshot.cluster().map(|c| convert::cluster_info(c, &api.tls()));
    let raft = swarm.raft().unwrap_or_default();
    let mut group = raft.group();
    block.managers_may_fail = group.fault_tolerance().map(|n| n as u64);
    // So far, `group.reachable` also includes managers whose reachability is unknown. Remove them before asking for
    // advice from autopilot, the feature that replaces lost managers.
    group.reachable.retain(|id| raft.managers.get(id).is_some_and(|m| m.reachability == Reachability::Reachable));
    block.autopilot = autopilot::advise(&snapshot, &group, api.now()).lines;
    block.newer_than_state = control::outdated_state::describe(&snapshot);
    if !block.newer_than_state.is_empty() {
        block.error = control::outdated_state::MESSAGE.into();
    }
    if block.managers == 2 {
        block.warnings.push(TWO_MANAGERS_WARNING.into());
    }
    block.warnings.extend(release_warning(&snapshot));
    block.warnings.extend(diagnostics::certificate_health::warnings(&snapshot, api.now()));
    block.warnings.extend(control::volumes::swarm_warnings(&snapshot));
    block.warnings.extend(state_backup_warning(&snapshot, api.now()));
    add_repository_check(&snapshot, &mut block);
    add_encryption(&snapshot, &mut block);
    (block.state_bytes, block.state_bytes_max) = (snapshot.bytes(), STATE_BYTES_MAX);
    if block.state_bytes > STATE_BYTES_MAX / 5 * 4 {
        block.warnings.push(NEARLY_FULL_WARNING.into());
    }
    block
}

/// Names a node that keeps the upgrade from completing.
fn release_warning(snapshot: &Snapshot) -> Option<String> {
    let node = snapshot.nodes_by_format().next().filter(|_| !snapshot.is_upgraded())?;
    let name = node.hostname_or_id();
    let state = if node.format() < PREVIOUS_FORMAT {
        format!("Node {name} last reported a release before {PREVIOUS_RELEASE}, which the managers refuse")
    } else {
        format!("The upgrade is not complete, because node {name} last reported release {PREVIOUS_RELEASE}")
    };
    Some(format!("WARNING: {state}. Run `swarmlite node upgrade`, or remove that node if it no longer exists."))
}

/// Returns a warning if the last backup of the swarm's state failed, or a scheduled one is overdue.
fn state_backup_warning(state: &Snapshot, now: Timestamp) -> Option<String> {
    let problem = match backup_health::of_state(state, now) {
        BackupHealth::Failed { error } => format!("The last backup of the swarm's state failed: {error}"),
        BackupHealth::Overdue { due } => {
            format!("The backup of the swarm's state that was due at {} is overdue", GoTime::from_unix_ns(due.0))
        }
        BackupHealth::NotConfigured | BackupHealth::Pending | BackupHealth::Ok => return None,
    };
    Some(format!("WARNING: {}. To try again, run `swarmlite backup upload`.", problem.trim_end_matches('.')))
}

/// Adds the progress of the policy `encryption=all`, unless it is off.
fn add_encryption(state: &Snapshot, block: &mut SwarmInfo) {
    let progress = match encryption::progress(state) {
        Progress::Off => return,
        Progress::TurningOn => "turning on",
        Progress::Unconfirmed => "unconfirmed",
        Progress::On => "on",
        Progress::TurningOff => "turning off",
    };
    let name = |node: &model::Node| control::volume_location::node_name(state, &node.id).to_owned();
    block.encryption = progress.into();
    block.encryption_stage = encryption::stage(state).as_str().into();
    block.encryption_awaited = encryption::awaited(state).into_iter().map(name).collect();
    block.encryption_left_behind = encryption::left_behind(state).into_iter().map(name).collect();
}

/// Adds the result of the last check of the backup repository, and a warning if it failed.
fn add_repository_check(state: &Snapshot, block: &mut SwarmInfo) {
    let (Some(cluster), Some(settings)) = (state.cluster(), SwarmBackup::of(state)) else { return };
    let status = &cluster.repository_check;
    let (result, at) = match (&status.last_failure, &status.last_success) {
        (Some((at, error)), _) => {
            let error = error.trim_end_matches('.');
            block.warnings.push(format!("WARNING: The last check of the backup repository failed: {error}."));
            ("failed", *at)
        }
        (None, Some(check)) if status.repository == settings.location => ("ok", check.time),
        (None, _) => return,
    };
    block.repository_check = result.into();
    block.repository_checked_at = Some(GoTime::from_unix_ns(at.0));
}

/// Builds the response without the engine's API. `engine_error` is set if the engine has an API but the request failed.
async fn without_engine(api: &Api, engine_error: Option<String>) -> Map<String, Value> {
    let described = if engine_error.is_none() { api.deps().engine.describe().await.ok() } else { None };
    let NodeDescription { hostname, platform, resources, engine, .. } = described.unwrap_or_default();
    let (system, warning) = match &engine_error {
        None => (
            "embedded engine: no real containers".to_owned(),
            "WARNING: this node runs the embedded engine, which only simulates containers".to_owned(),
        ),
        Some(error) => (String::new(), format!("WARNING: {error}")),
    };
    let body = value!({
        "ID": "", "Name": hostname, "ServerVersion": engine.version, "OperatingSystem": system,
        "OSType": platform.os, "Architecture": platform.architecture, "NCPU": resources.nano_cpus / 1_000_000_000,
        "MemTotal": resources.memory_bytes, "Driver": api.deps().engine.kind(), "Containers": 0, "Images": 0,
        "Plugins": {}, "RegistryConfig": Value::Null, "Warnings": [warning], "Labels": [],
    });
    match body {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}
