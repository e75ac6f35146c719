//! Turns the location of a task's volumes into a request to the scheduler.

use crate::planning::context::ServiceContext;
use crate::planning::plan::Planner;
use crate::planning::slot::Slot;
use crate::scheduler::{ClusterView, HeldResources, ScheduleResult, TaskDistribution, TaskRequirements};
use crate::volume_location::{PlacementDecision, PlacementTarget, VolumeLocation, VolumeLocator, pinned_volumes};
use model::{NodeId, Service, Task, TaskSpec};
use std::collections::BTreeSet;
use store::{Check, ObjectId, Snapshot};

/// The maximum number of services linked by shared volumes whose volumes and constraints [`group_affinity`] considers.
const GROUP_MAX: usize = 64;

/// The effect of a task's volumes on its placement.
pub(crate) enum Affinity {
    /// No effect. The task can be placed in a batch with others.
    None,
    /// The scheduler tries `nodes` first, then the nodes that satisfy `spec`, then any node.
    Preferred { nodes: Vec<NodeId>, spec: Option<Box<TaskSpec>> },
    /// The task runs only on this node.
    Required(VolumeLocation),
    /// The task stays pending for this reason.
    Blocked(String),
}

/// Returns the node on which the slot last started a task with local volumes.
pub(crate) fn previous_node(slot: &Slot) -> Option<NodeId> {
    let task = slot.present().rev().map(|item| &item.task).find(|task| task.has_started())?;
    task.node_id.clone().filter(|_| task.spec.has_local_volumes())
}

impl Affinity {
    /// Returns the affinity of a task that needs a node. `previous` is the slot's [`previous_node`].
    pub(crate) fn of(
        context: &ServiceContext<'_>,
        planner: &mut Planner<'_>,
        task: &Task,
        previous: Option<&NodeId>,
    ) -> Affinity {
        if task.for_node.is_some() || !task.spec.has_local_volumes() {
            return Affinity::None;
        }
        // Use the stored service, so that a change to its volume policy label takes effect immediately, even while the
        // rest of the update waits for other services.
        let snapshot = context.snapshot;
        let service = snapshot.service(&context.service.id).map_or(context.service, AsRef::as_ref);
        let mode = &service.spec.mode;
        if pinned_volumes(task, mode).next().is_none() {
            // A service that was scaled up may have lost its task history, so fall back to the volume's record.
            let recorded = || {
                let mut records = task.local_mounts().filter_map(|mount| snapshot.volume(&mount.name));
                records.find_map(|volume| volume.copy_of(&service.spec.name)).map(|copy| &copy.node)
            };
            let node = previous.or_else(|| recorded().filter(|_| task.slot == 1));
            return match node.filter(|node| planner.view().takes_tasks(node)) {
                Some(node) => Affinity::Preferred { nodes: vec![node.clone()], spec: None },
                None => Affinity::None,
            };
        }
        let PlacementDecision { target, abandoned } = planner.volumes.decide_task(service, task);
        abandoned.iter().for_each(|location| check_failover(planner, location));
        match target {
            _ if context.bugs.abandon_volumes.is_on() => Affinity::None,
            PlacementTarget::Blocked(reason) => Affinity::Blocked(reason),
            PlacementTarget::Node(location) => Affinity::Required(location),
            PlacementTarget::Any if mode.has_single_slot() => {
                group_affinity(snapshot, &mut planner.volumes, service, task)
            }
            // Overlapping runs of a job share their volumes. Place the task individually instead of in a batch, so that
            // the next run sees its placement.
            PlacementTarget::Any if mode.is_job() => Affinity::Preferred { nodes: Vec::new(), spec: None },
            PlacementTarget::Any => Affinity::None,
        }
    }

    /// Places the task. `old` contains the resources that its predecessors in the slot still hold.
    pub(crate) fn place(
        &self,
        view: &mut ClusterView,
        task: &Task,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        let request = TaskRequirements::new(&task.spec, &task.host_ports);
        match (self, &task.for_node) {
            (_, Some(node)) => view.place_on(node, &request, spread, old),
            (Affinity::None, None) => view.place_successor(&request, spread, old),
            (Affinity::Blocked(reason), None) => {
                ScheduleResult { assignments: Vec::new(), unplaced_reason: Some(reason.clone()) }
            }
            (Affinity::Required(location), None) => {
                let placed = view.place_on(&location.copy.node, &request, spread, old);
                ScheduleResult {
                    unplaced_reason: placed.unplaced_reason.map(|cause| location.rejected(&cause)),
                    ..placed
                }
            }
            (Affinity::Preferred { nodes, spec }, None) => {
                for node in nodes {
                    if spread.failure_penalty(node) == 0 {
                        let placed = view.place_on(node, &request, spread, old);
                        if !placed.assignments.is_empty() {
                            return placed;
                        }
                    }
                }
                let strict = spec.as_ref().map(|spec| TaskRequirements::new(spec, &task.host_ports));
                let placed = strict.map(|strict| view.place_successor(&strict, spread, old));
                placed
                    .filter(|p| !p.assignments.is_empty())
                    .unwrap_or_else(|| view.place_successor(&request, spread, old))
            }
        }
    }
}

/// Adds checks for a plan that places a task away from its data, so that the commit fails if the volume's node returns
/// or the volume policy changes in the meantime.
fn check_failover(planner: &mut Planner<'_>, location: &VolumeLocation) {
    let snapshot = planner.snapshot;
    let services = location.copy.services.iter().filter_map(|name| snapshot.service_named(name));
    let mut ids: Vec<ObjectId> = services.map(|service| (&service.id).into()).collect();
    ids.extend(snapshot.cluster().map(|cluster| (&cluster.id).into()));
    ids.push((&location.copy.node).into());
    for id in ids {
        planner.check(match snapshot.get(&id) {
            Some(object) => Check::Unchanged { id, version: object.meta().version },
            None => Check::Absent { id },
        });
    }
}

/// Returns the affinity of a task whose volumes have no node yet, given the services that are linked to it through
/// shared volumes.
///
/// If `backup` mounts the volumes of both `db` and `app`, all three need one node, and it has to meet all their
/// constraints.
fn group_affinity(snapshot: &Snapshot, locator: &mut VolumeLocator<'_>, service: &Service, task: &Task) -> Affinity {
    let mut volumes: Vec<_> = pinned_volumes(task, &service.spec.mode).collect();
    let (mut seen_volumes, mut seen_services) = (BTreeSet::new(), BTreeSet::from([service.id.clone()]));
    let (mut nodes, mut constraints) = (Vec::new(), Vec::new());
    while let Some(name) = volumes.pop() {
        if !seen_volumes.insert(name.clone()) {
            continue;
        }
        let current = locator.volume(&name).copies.iter().filter(|copy| !copy.services.is_empty());
        nodes.extend(current.map(|copy| copy.node.clone()));
        let id = ObjectId::from(name);
        for other in snapshot.services_referencing(&id).filter(|other| other.spec.mode.has_single_slot()) {
            if seen_services.len() < GROUP_MAX && seen_services.insert(other.id.clone()) {
                volumes.extend(other.local_mounts(1).map(|mount| mount.name));
                constraints.extend(other.spec.task.placement.iter().flat_map(|p| &p.constraints).cloned());
            }
        }
    }
    let spec = (!constraints.is_empty()).then(|| {
        let mut spec = Box::new(TaskSpec::clone(&task.spec));
        spec.placement.get_or_insert_default().constraints.extend(constraints);
        spec
    });
    Affinity::Preferred { nodes, spec }
}
