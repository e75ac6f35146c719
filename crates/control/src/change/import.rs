//! Creation of a service together with the history that it had in a Docker swarm.
//!
//! The history is stored as ended tasks, and the control loops continue from it as usual: they record the volumes of
//! those tasks, replace the interrupted ones, and leave the completed ones alone.

use super::{Rejection, service};
use crate::orchestrator::data_versions;
use crate::planning::inherit;
use crate::planning::slot::Slots;
use model::{
    ContainerStatus, Meta, NodeId, PortConfig, Service, ServiceId, ServiceSpec, Task, TaskId, TaskState, TaskStatus,
    Timestamp, Volume, VolumeCopy, VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use store::{Kind, Snapshot, Transaction};

/// The parts of an imported service that its spec does not contain.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The rollback target.
    pub previous_spec: Option<ServiceSpec>,
    /// The ingress ports, with the numbers that Docker assigned.
    pub ports: Vec<PortConfig>,
    /// The service's most recent tasks in the Docker swarm.
    pub tasks: Vec<PastTask>,
    /// The node of each volume whose location cannot be derived from the imported tasks.
    pub volumes: BTreeMap<VolumeName, NodeId>,
}

/// A task that ran in the Docker swarm.
#[derive(Debug, Clone)]
pub struct PastTask {
    /// The task's ID.
    pub id: TaskId,
    /// The slot number, which is 0 in a global service.
    pub slot: u64,
    /// The node on which it ran, if that machine is part of this swarm.
    pub node: Option<NodeId>,
    /// The final state: `Complete`, `Failed` or `Shutdown`. `Shutdown` means that the migration interrupted the task.
    pub state: TaskState,
    /// The volumes on `node` that keep their data on shared storage.
    pub non_local_volumes: Vec<String>,
}

/// Creates a service and its history in one transaction, so that no task is scheduled without that history.
///
/// # Errors
/// Fails in the same cases as [`service::create`]. Also fails if the history names an unknown node.
pub fn create(
    state: &Snapshot,
    id: ServiceId,
    spec: ServiceSpec,
    history: History,
    now: Timestamp,
) -> Result<Transaction, Rejection> {
    let mut nodes = history.tasks.iter().filter_map(|task| task.node.as_ref()).chain(history.volumes.values());
    if let Some(unknown) = nodes.find(|id| state.node(id).is_none()) {
        return Err(Rejection::NotFound { kind: Kind::Node, names: vec![unknown.to_string()] });
    }
    let (mut tx, new) = service::build(state, id, spec, now)?;
    // Pin the secret and config versions now. If the control loops pinned them later, the spec would change, and the
    // tasks created below would be out of date.
    let mut new = data_versions::pin_versions(state, &new, &Slots::new()).unwrap_or(new);
    new.previous_spec = history.previous_spec;
    let assigned = new.spec.match_mesh_ports(&history.ports).filter_map(|(requested, assigned)| {
        Some(PortConfig { published_port: assigned?.published_port, ..requested.clone() })
    });
    new.endpoint.ports = assigned.collect();
    service::check_ports_are_free(state, &new.id, &new.endpoint.ports)?;
    for past in history.tasks {
        tx.create(task(state, &new, past, now));
    }
    // Skip volumes that already have a record, because that record tells the scheduler where the data is.
    for (name, node) in history.volumes.into_iter().filter(|(name, _)| state.volume(name).is_none()) {
        let host = state.node(&node).and_then(|node| node.description.as_ref());
        let (hostname, engine_id) = host.map(|d| (d.hostname.clone(), d.engine.id.clone())).unwrap_or_default();
        let services = BTreeSet::from([new.spec.name.clone()]);
        let copies = vec![VolumeCopy {
            node,
            hostname,
            engine_id,
            since: now,
            services,
            origin: model::CopyOrigin::Swarm,
            staleness: None,
        }];
        tx.create(Volume { copies, ..Volume::new(name) });
    }
    tx.create(new);
    Ok(tx)
}

fn task(state: &Snapshot, service: &Service, past: PastTask, now: Timestamp) -> Task {
    let mode = &service.spec.mode;
    let is_done = mode.is_job() && past.state == TaskState::Complete;
    let cause = (past.state == TaskState::Shutdown).then_some(model::TaskCause::Migration);
    let message = if cause.is_some() { "stopped to migrate from Docker Swarm" } else { "ended in Docker Swarm" };
    let container = ContainerStatus { non_local_volumes: past.non_local_volumes, ..ContainerStatus::default() };
    Task {
        id: past.id,
        meta: Meta::default(),
        service_id: service.id.clone(),
        service_name: service.spec.name.clone(),
        slot: past.slot,
        for_node: past.node.clone().filter(|_| mode.is_global()),
        job_iteration: service.progress.job.map(|job| job.iteration),
        inherited: inherit::inherited(state, service),
        spec: service.spec.task.clone(),
        spec_version: service.spec_version,
        host_ports: service.host_ports(),
        node_id: past.node,
        generic: Vec::new(),
        attachments: Vec::new(),
        required_volumes: Vec::new(),
        inherited_volumes: model::AnonymousVolumes::new(),
        data: None,
        parked: None,
        stop_timeout: None,
        failover: model::Failover::default(),
        desired: if is_done { TaskState::Complete } else { TaskState::Shutdown },
        run_after: None,
        failures: 0,
        status: TaskStatus {
            state: past.state,
            at: now,
            message: message.into(),
            cause,
            running_at: Some(now),
            container: (!container.non_local_volumes.is_empty()).then_some(container),
            ..TaskStatus::default()
        },
    }
}
