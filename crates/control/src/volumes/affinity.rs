//! Turns the location of a task's volumes into a request to the scheduler.
//!
//! A volume can have a copy on several nodes. A copy is current if it holds a service's latest data, and stale
//! otherwise. A volume is pinned if only one of the service's slots uses it. That slot's task must run on the node with
//! the current copy. A service's volume policy ([`OnNodeLoss`]) decides what happens when that node is lost.

use super::drain;
use super::local_data::{expects_data, is_disposable};
use crate::planning::context::ServiceContext;
use crate::planning::placement_rule::Home;
use crate::planning::plan::Planner;
use crate::planning::slot::{Slot, SlotTask, Slots};
use crate::scheduler::{
    ClusterView, HeldResources, ScheduleResult, TaskDistribution, TaskRequirements, UnplacedReason,
};
use crate::volume_location::{
    Evidence, PlacementDecision, PlacementTarget, VolumeLocation, VolumeLocator, can_set_aside, hold_reason, host,
    observe, on_node_loss, pinned_volumes,
};
use model::{
    Availability, Constraint, NodeId, NodeState, OnNodeLoss, Service, Task, TaskCause, TaskSpec, TaskState, VolumeName,
};
use std::collections::BTreeSet;
use store::{Check, ObjectId, Snapshot};

/// The maximum number of services that [`group_affinity`] considers in a group of services that share volumes. It
/// ignores the volumes and constraints of any further services.
const GROUP_MAX: usize = 64;

/// The effect of a task's volumes on its placement.
pub(crate) enum Affinity {
    /// No effect. The task can be placed in a batch with others.
    None,
    /// The scheduler tries `nodes` first. It then tries `specs` in order. These are copies of the task's spec with
    /// extra constraints. If no node fits and `otherwise` is set, the task stays pending with that reason. If
    /// `otherwise` is `None`, the task may run on any node.
    Preferred { nodes: Vec<NodeId>, specs: Vec<TaskSpec>, otherwise: Option<UnplacedReason> },
    /// The task runs only on this drained or paused node, which still has its volumes.
    Inactive(NodeId),
    /// The task runs only on this node.
    Required(VolumeLocation),
    /// The task stays pending for this reason.
    Blocked(UnplacedReason),
}

/// Returns the node on which the slot last started a task with local volumes.
pub(crate) fn previous_node(slot: &Slot) -> Option<NodeId> {
    let task = slot.present().rev().map(|item| &item.task).find(|task| task.has_started())?;
    task.node_id.clone().filter(|_| task.spec.has_local_volumes())
}

/// Returns the paused node on which the slot's unplaced task resumes after a suspension. A paused node keeps its
/// tasks, so it takes back one that was only interrupted. It takes no other version of that task.
pub(crate) fn paused_node(context: &ServiceContext<'_>, slot: &Slot) -> Option<NodeId> {
    let (snapshot, spec) = (context.snapshot, &context.service.spec);
    let next =
        slot.present().rfind(|item| item.is_unplaced()).filter(|_| slot.present().any(SlotTask::was_suspended))?;
    let is_same_version = |item: &SlotTask| {
        item.task.spec_version == next.task.spec_version || !item.is_dirty(context) && !next.is_dirty(context)
    };
    let last = slot.present().rfind(|item| item.task.node_id.is_some() && is_same_version(item))?;
    let node = snapshot.node(last.task.node_id.as_ref()?)?;
    let is_there = |name: VolumeName| {
        snapshot.volume(&name).and_then(|volume| volume.copy_of(&spec.name)).is_some_and(|copy| copy.node == node.id)
    };
    let ran_elsewhere_since = |SlotTask { task, .. }: &SlotTask| {
        task.has_started() && task.node_id != last.task.node_id && task.meta.created_at > last.task.meta.created_at
    };
    let resumes = node.spec.availability == Availability::Pause
        && node.status.state == NodeState::Ready
        && next.task.spec.is_allowed_on(node)
        && !slot.present().any(ran_elsewhere_since)
        && last.was_suspended()
        && last.task.desired == TaskState::Shutdown
        && pinned_volumes(&next.task, &spec.mode).all(is_there)
        && hold_reason(snapshot, &next.task).is_none();
    resumes.then(|| node.id.clone())
}

/// Returns the task's pinned volumes that must already exist on `node`: those that have a backup or were in use,
/// and whose current copy is on that node. If such a volume is missing, its data was lost, and an empty volume would
/// hide the loss.
///
/// A volume without a backup is not required after its service was removed or scaled to zero, so that users can still
/// reset it with `docker volume rm`.
pub(crate) fn required_volumes(context: &ServiceContext<'_>, task: &Task, node: &NodeId) -> Vec<VolumeName> {
    let snapshot = context.snapshot;
    let service = context.stored_service();
    let has_backup = |name: &VolumeName| snapshot.volume(name).is_some_and(|v| v.backup.last_success.is_some());
    let had_data = |name: &VolumeName| has_backup(name) || expects_data(snapshot, service, name);
    let is_required = |name: &VolumeName| may_start_empty(snapshot, service, name, node) == Some(false);
    pinned_volumes(task, &service.spec.mode).filter(had_data).filter(is_required).collect()
}

/// Returns whether all services that share the node's current copy have the `start-empty` policy, or `None` without such
/// a copy. One service must not create an empty volume where another service expects its data.
fn may_start_empty(snapshot: &Snapshot, service: &Service, name: &VolumeName, node: &NodeId) -> Option<bool> {
    let volume = observe(snapshot, name, Evidence::Started);
    let copy = volume.copies.iter().find(|copy| copy.node == *node && !copy.services.is_empty())?;
    let users = copy.services.iter().filter_map(|name| snapshot.service_named(name)).map(AsRef::as_ref);
    Some(users.chain([service]).all(|user| on_node_loss(snapshot, user) == OnNodeLoss::StartEmpty))
}

/// Lets the tasks that wait for a missing volume start with an empty one, once a user has set `start-empty`.
pub(crate) fn release_waiting_tasks(context: &ServiceContext<'_>, slots: &mut Slots) {
    let snapshot = context.snapshot;
    let service = context.stored_service();
    let waits = |task: &Task| task.is_active() && task.status.cause == Some(TaskCause::WaitingForVolume);
    for item in slots.values_mut().flat_map(Slot::present_mut).filter(|item| waits(&item.task)) {
        let Some(node) = &item.task.node_id else { continue };
        let mut required = item.task.required_volumes.clone();
        required.retain(|name| match item.task.inherited_volumes.values().any(|anonymous| anonymous == name) {
            true => !is_disposable(service),
            false => may_start_empty(snapshot, service, name, node) != Some(true),
        });
        if required != item.task.required_volumes {
            item.edit().required_volumes = required;
        }
    }
}

impl Affinity {
    /// Returns the affinity of a task that needs a node. `previous` is the slot's [`previous_node`].
    pub(crate) fn of(
        context: &ServiceContext<'_>,
        planner: &mut Planner<'_>,
        task: &Task,
        previous: Option<&NodeId>,
    ) -> Affinity {
        if let Some(reason) = hold_reason(context.snapshot, task) {
            return Affinity::Blocked(UnplacedReason::other(reason));
        }
        if task.for_node.is_some() || !task.spec.has_local_volumes() {
            return Affinity::None;
        }
        let snapshot = context.snapshot;
        // A new volume policy takes effect even while the update is deferred.
        let service = context.stored_service();
        let mode = &service.spec.mode;
        if pinned_volumes(task, mode).next().is_none() {
            // Prefer the slot's previous node. That node may be unknown, because a service that was scaled up may have
            // lost its task history. Slot 1 then prefers the node on which its volume is recorded.
            let recorded = || {
                let mut records = task.local_mounts().filter_map(|mount| snapshot.volume(&mount.name));
                records.find_map(|volume| volume.copy_of(&service.spec.name)).map(|copy| &copy.node)
            };
            let node = previous.or_else(|| recorded().filter(|_| task.slot == 1));
            return match node.filter(|node| planner.view().takes_tasks(node)) {
                Some(node) => Affinity::Preferred { nodes: vec![node.clone()], specs: Vec::new(), otherwise: None },
                None => Affinity::None,
            };
        }
        if let Some(node) = drain::restart_node(snapshot, service, task, context.now) {
            return Affinity::Inactive(node);
        }
        let PlacementDecision { target, abandoned } = planner.volumes.decide_task(service, task);
        abandoned.iter().for_each(|location| check_failover(planner, location));
        let affinity = match target {
            _ if context.bugs.abandon_volumes.is_on() => return Affinity::None,
            PlacementTarget::Blocked(reason) => Affinity::Blocked(UnplacedReason::other(reason)),
            PlacementTarget::Node(location) => Affinity::Required(location),
            PlacementTarget::Any if mode.has_single_slot() => {
                group_affinity(snapshot, &mut planner.volumes, service, task)
            }
            // Overlapping runs of a job share their volumes. Place the task individually instead of in a batch, so that
            // the next run sees its placement.
            PlacementTarget::Any if mode.is_job() => {
                Affinity::Preferred { nodes: Vec::new(), specs: Vec::new(), otherwise: None }
            }
            PlacementTarget::Any => Affinity::None,
        };
        let stale = stale_copies(&mut planner.volumes, service, task);
        // Nodes of earlier releases cannot give a task an empty volume in place of a stale copy.
        let may_use_stale = on_node_loss(snapshot, service) == OnNodeLoss::StartEmpty
            && stale.iter().all(|location| !can_set_aside(snapshot, &location.copy.node));
        affinity.avoiding(&stale, &task.spec, may_use_stale)
    }

    /// Prefers the slot's home, unless this affinity already names other nodes.
    pub(crate) fn or_home(self, home: &Home, spec: &TaskSpec) -> Affinity {
        let (nodes, mut specs) = match self {
            Affinity::None => (vec![home.node.clone()], Vec::new()),
            Affinity::Preferred { nodes, specs, otherwise: None } if nodes == [home.node.clone()] => (nodes, specs),
            other => return other,
        };
        if home.despite_failures {
            let mut spec = spec.clone();
            let constraint = format!("node.id=={}", home.node).parse::<Constraint>().ok();
            spec.placement.get_or_insert_default().constraints.extend(constraint);
            specs.insert(0, spec);
        }
        Affinity::Preferred { nodes, specs, otherwise: None }
    }

    /// Keeps the task off the nodes with stale copies. If `is_last_resort` is set, the task may use such a node when no
    /// other node fits.
    fn avoiding(self, stale: &[VolumeLocation], spec: &TaskSpec, is_last_resort: bool) -> Affinity {
        let on = |node: &NodeId| stale.iter().find(|location| location.copy.node == *node);
        let refusal = |VolumeLocation { volume, copy }: &VolumeLocation| {
            (!is_last_resort).then(|| UnplacedReason {
                cause: TaskCause::StaleCopy,
                message: format!(
                    "node {0} has a stale copy of volume {volume}, and no other node can run the task; to continue \
                     from that copy, run `swarmlite volume revert --node {0} {volume}`, or see \
                     `swarmlite volume inspect {volume}` for the other copies",
                    host(copy)
                ),
            })
        };
        let Some(first) = stale.first() else { return self };
        let (mut nodes, mut specs) = match self {
            Affinity::None => (Vec::new(), Vec::new()),
            Affinity::Preferred { nodes, specs, .. } => (nodes, specs),
            Affinity::Required(ref location) => {
                return on(&location.copy.node).and_then(refusal).map_or(self, Affinity::Blocked);
            }
            Affinity::Inactive(_) | Affinity::Blocked(_) => return self,
        };
        nodes.retain(|node| on(node).is_none());
        specs.push(spec.clone());
        let exclusion =
            |location: &VolumeLocation| format!("node.id!={}", location.copy.node).parse::<Constraint>().ok();
        for spec in &mut specs {
            spec.placement.get_or_insert_default().constraints.extend(stale.iter().filter_map(exclusion));
        }
        Affinity::Preferred { nodes, specs, otherwise: refusal(first) }
    }

    /// Places the task. `old` contains the resources that its predecessors in the slot still hold. If no other node
    /// fits, the task may return to one of `earlier_nodes`, even if that node's disk is nearly full.
    pub(crate) fn place(
        &self,
        view: &mut ClusterView,
        task: &Task,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
        earlier_nodes: &[NodeId],
    ) -> ScheduleResult {
        let request = TaskRequirements::new(&task.spec, &task.host_ports);
        let place_anywhere = |view: &mut ClusterView, spread: &mut TaskDistribution| {
            let placed = view.place_successor(&request, spread, old);
            if !placed.assignments.is_empty() {
                return placed;
            }
            let mut attempts = earlier_nodes.iter().map(|node| view.place_on(node, &request, spread, old));
            attempts.find(|attempt| !attempt.assignments.is_empty()).unwrap_or(placed)
        };
        match (self, &task.for_node) {
            (Affinity::Blocked(reason), _) => {
                ScheduleResult { assignments: Vec::new(), unplaced_reason: Some(reason.clone()) }
            }
            (Affinity::Inactive(node), _) => view.place_on_drained(node, &request, spread, old),
            (_, Some(node)) => view.place_on(node, &request, spread, old),
            (Affinity::None, None) => place_anywhere(view, spread),
            (Affinity::Required(location), None) => {
                let placed = view.place_on(&location.copy.node, &request, spread, old);
                let explain = |reason: UnplacedReason| UnplacedReason::other(location.rejected(&reason.message));
                ScheduleResult { unplaced_reason: placed.unplaced_reason.map(explain), ..placed }
            }
            (Affinity::Preferred { nodes, specs, otherwise }, None) => {
                for node in nodes {
                    if spread.failure_penalty(node) == 0 {
                        let placed = view.place_on(node, &request, spread, old);
                        if !placed.assignments.is_empty() {
                            return placed;
                        }
                    }
                }
                for spec in specs {
                    let placed = view.place_successor(&TaskRequirements::new(spec, &task.host_ports), spread, old);
                    if !placed.assignments.is_empty() {
                        return placed;
                    }
                }
                match otherwise {
                    Some(_) => ScheduleResult { assignments: Vec::new(), unplaced_reason: otherwise.clone() },
                    None => place_anywhere(view, spread),
                }
            }
        }
    }
}

/// Returns the stale copies of the task's pinned volumes.
fn stale_copies(locator: &mut VolumeLocator<'_>, service: &Service, task: &Task) -> Vec<VolumeLocation> {
    let mut stale = Vec::new();
    for volume in pinned_volumes(task, &service.spec.mode) {
        let copies = locator.volume(&volume).copies.iter().filter(|copy| copy.services.is_empty());
        stale.extend(copies.map(|copy| VolumeLocation { volume: volume.clone(), copy: copy.clone() }));
    }
    stale
}

/// Guards a plan that places a task away from its data. The added checks make the commit fail if, in the meantime, the
/// volume's node comes back or the volume policy changes.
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

/// Returns the affinity of a task whose volumes have no node yet. The task prefers a node that also suits the services
/// that share its volumes, directly or indirectly.
///
/// For example, if service `backup` mounts the volumes of `db` and `app`, all three must run on the same node. That
/// node must meet the constraints of all three.
fn group_affinity(snapshot: &Snapshot, locator: &mut VolumeLocator<'_>, service: &Service, task: &Task) -> Affinity {
    let mut volumes: Vec<_> = pinned_volumes(task, &service.spec.mode).collect();
    let (mut seen_volumes, mut seen_services) = (BTreeSet::new(), compact::set([service.id.clone()]));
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
        let mut spec = TaskSpec::clone(&task.spec);
        spec.placement.get_or_insert_default().constraints.extend(constraints);
        spec
    });
    Affinity::Preferred { nodes, specs: spec.into_iter().collect(), otherwise: None }
}
