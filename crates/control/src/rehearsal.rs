//! Keeps the tasks of a rehearsal (`recover --rehearsal`) away from the outside. They have the secrets of the live
//! swarm, and would otherwise send its emails or write to its databases.
//!
//! The stored objects stay as they were restored. The dispatcher sends nodes the isolated form of each task and
//! network, so a node never has, or saves, a form that could reach the outside:
//!
//! - Every network is internal. A container on an internal overlay network has no route out, and cannot resolve
//!   external names. An internal ingress network, which users cannot create, refuses the connections that containers
//!   open (`network/src/balance/isolation.rs`).
//! - The ingress network replaces the engine's bridges, which lead out, and publishes host-mode ports in their place.
//! - A task with an [`Obstacle`] stays pending.
//!
//! `orchestrator::job` starts no scheduled job. The leader, `alerts` and `ca` omit their own requests to the outside.

use model::{
    LogDriver, Mount, MountKind, Network, NetworkRequest, NetworkTarget, PublishMode, Service, Task, TaskSpec,
    TaskState,
};
use std::sync::Arc;
use store::Snapshot;

/// The log drivers that keep the output on the node. The empty name selects the engine's default.
const LOCAL_LOG_DRIVERS: [&str; 5] = ["", "json-file", "local", "journald", "none"];
/// The name server of a container that Swarmlite's DNS server does not serve. The engine would query the host's name
/// servers from outside the container.
const NO_NAME_SERVER: &str = "127.0.0.1";

/// The reason why a task cannot be isolated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// It uses the host's network.
    #[error(
        "not started in a rehearsal, because it could reach the outside through the host's network; to try it, \
         replace that network with an overlay network"
    )]
    HostNetwork,
    /// It is an engine plugin.
    #[error("not started in a rehearsal, because an engine plugin could reach the outside")]
    Plugin,
    /// It writes to network storage, which is mounted at this path.
    #[error(
        "not started in a rehearsal, because the mount at {0} is on storage that the live swarm may use; to try it, \
         make that mount read-only or use a local volume"
    )]
    SharedVolume(String),
}

/// Returns the reason why the swarm, as a rehearsal, starts no task with this spec.
pub fn obstacle(snapshot: &Snapshot, spec: &TaskSpec) -> Option<Obstacle> {
    if !snapshot.is_rehearsal() {
        None
    } else if spec.container().is_none() {
        Some(Obstacle::Plugin)
    } else if requests(spec, &NetworkTarget::Host) {
        Some(Obstacle::HostNetwork)
    } else {
        let outside =
            spec.mounts().iter().find(|mount| mount.writes_shared_storage() || writes_shared_path(snapshot, mount));
        outside.map(|m| Obstacle::SharedVolume(m.target.clone()))
    }
}

/// Returns true for a scheduled job of a rehearsal. It starts no run, and does not resume one from the backup.
pub fn suspends_schedule(snapshot: &Snapshot, service: &Service) -> bool {
    service.spec.cron.is_some() && snapshot.is_rehearsal()
}

/// Returns true if the service's tasks join the ingress network in place of one of the engine's bridges.
pub(crate) fn needs_ingress(snapshot: &Snapshot, service: &Service) -> bool {
    let spec = &service.spec;
    let has_host_port = || spec.endpoint.iter().flat_map(|e| &e.ports).any(|port| port.mode == PublishMode::Host);
    snapshot.is_rehearsal()
        && obstacle(snapshot, &spec.task).is_none()
        && !requests(&spec.task, &NetworkTarget::None)
        && (spec.task.swarm_networks().next().is_none() || has_host_port())
}

/// Returns the network as nodes receive it.
pub fn isolate_network(snapshot: &Snapshot, mut network: Arc<Network>) -> Arc<Network> {
    if snapshot.is_rehearsal() {
        Arc::make_mut(&mut network).spec.internal = true;
    }
    network
}

/// Returns the task as its node receives it.
pub fn isolate_task(snapshot: &Snapshot, mut task: Arc<Task>) -> Arc<Task> {
    if snapshot.is_rehearsal() {
        let isolated = Arc::make_mut(&mut task);
        // The restored state can have such a task on a node before the leader has stopped it.
        if must_not_run(snapshot, isolated) {
            isolated.desired = isolated.desired.max(TaskState::Shutdown);
        }
        keep_names_inside(isolated);
        leave_engine_networks(isolated);
        keep_logs_on_node(isolated);
    }
    task
}

fn requests(spec: &TaskSpec, target: &NetworkTarget) -> bool {
    spec.networks.iter().any(|request| request.network == *target)
}

fn writes_shared_path(snapshot: &Snapshot, mount: &Mount) -> bool {
    let is_shared =
        |service: &Arc<Service>| service.progress.data.paths.get(&mount.source).is_some_and(|at| at.is_shared);
    mount.kind == MountKind::Bind && !mount.read_only && snapshot.services().any(is_shared)
}

fn must_not_run(snapshot: &Snapshot, task: &Task) -> bool {
    obstacle(snapshot, &task.spec).is_some()
        || snapshot.service(&task.service_id).is_some_and(|service| suspends_schedule(snapshot, service))
}

/// The engine queries a container's own name servers from inside the container, so those need no change.
fn keep_names_inside(task: &mut Task) {
    if task.spec.swarm_networks().next().is_none()
        && let Some(container) = Arc::make_mut(&mut task.spec).container_mut()
    {
        container.dns.get_or_insert_default().nameservers = vec![NO_NAME_SERVER.to_owned()];
    }
}

/// A spec without networks would select the default bridge, even with an ingress address if the node has no data path.
fn leave_engine_networks(task: &mut Task) {
    let networks = &mut Arc::make_mut(&mut task.spec).networks;
    networks.retain(|request| matches!(request.network, NetworkTarget::Swarm(_)));
    if networks.is_empty() {
        let ingress = task.attachments.first().map(|at| NetworkTarget::Swarm(at.network.clone()));
        let network = ingress.unwrap_or(NetworkTarget::None);
        networks.push(NetworkRequest { network, aliases: Vec::new(), options: Default::default() });
    }
}

fn keep_logs_on_node(task: &mut Task) {
    let driver = task.spec.log_driver.as_ref().or_else(|| task.inherited.as_ref()?.log_driver.as_ref());
    if driver.is_some_and(|driver| !LOCAL_LOG_DRIVERS.contains(&driver.name.as_str())) {
        Arc::make_mut(&mut task.spec).log_driver = Some(LogDriver { name: "local".into(), ..LogDriver::default() });
    }
}
