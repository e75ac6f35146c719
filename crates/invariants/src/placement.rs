//! Checks the invariants of task placement: tasks run on suitable nodes (S18), their reservations fit the node (S19),
//! their host ports do not conflict (S20), and they leave a stopped task its place (S48).

use crate::Violation;
use crate::volume_operations::{may_await_move, may_resume};
use model::{
    Availability, GenericResource, Node, NodeId, NodeState, OnNodeLoss, OperationKind, Platform, Protocol, ServiceId,
    SlotKey, Task, TaskSpec, TaskState, Timestamp, VolumeOperation, limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Object, Snapshot};

/// S18: no task should run on a node that was drained or removed more than `bound` ago. `removed` holds the removal
/// times that the caller knows. A task may stay on a drained node while it waits for its volume to move, and for a
/// limited time while it waits for a replacement.
// Promise: S18
pub fn check_drained(
    snapshot: &Snapshot,
    now: Timestamp,
    bound: Duration,
    removed: &BTreeMap<NodeId, Timestamp>,
) -> Vec<Violation> {
    let running = snapshot.tasks().filter(|t| t.should_run() && t.status.state >= TaskState::Assigned);
    let late = running.filter(|t| {
        let Some(id) = &t.node_id else { return false };
        let since = match snapshot.node(id) {
            Some(n) if n.spec.availability == Availability::Drain && !may_await_move(snapshot, t, n) => {
                Some(t.failover.departure.as_ref().map_or(n.meta.updated_at, |d| d.since.plus(limits::DRAIN_TIMEOUT)))
            }
            Some(_) => None,
            None => removed.get(id).copied(),
        };
        !t.status.state.is_terminal() && since.is_some_and(|s| now.since(s) > bound)
    });
    late.map(|t| Violation::new("S18", format!("task {} should still run on a node that is drained or removed", t.id)))
        .collect()
}

/// S18: no task should run on a node that has been unsuitable for `bound`. A node is unsuitable if it fails the task's
/// constraints or has a platform that the image does not support. A task of a global service is created for one node,
/// and all other nodes are unsuitable for it. There are two exceptions: a task may stay on a paused node, or on a node
/// that satisfies the service's current spec.
// Promise: S18
pub fn check_node_suitability(snapshot: &Snapshot, now: Timestamp, bound: Duration) -> Vec<Violation> {
    let late = tasks_on_unsuitable_nodes(snapshot).filter(|(_, node, _)| now.since(node.meta.updated_at) >= bound);
    let violation = |(task, node, message): (&Task, &Node, String)| {
        Violation::new("S18", format!("task {} should still run on node {}, {message}", task.id, node.id))
    };
    late.map(violation).collect()
}

/// Returns the active tasks on active but unsuitable nodes, each with the node and the reason.
pub(crate) fn tasks_on_unsuitable_nodes(snapshot: &Snapshot) -> impl Iterator<Item = (&Task, &Node, String)> {
    snapshot.tasks().filter(|t| t.is_active()).filter_map(|t| {
        let node = t.node_id.as_ref().and_then(|id| snapshot.node(id))?;
        let message = unsuitable_reason(t, &t.spec, node).filter(|_| node.spec.availability == Availability::Active)?;
        let now = snapshot.service(&t.service_id).map_or(&t.spec, |s| &s.spec.task);
        unsuitable_reason(t, now, node)?;
        Some((t.as_ref(), node.as_ref(), message))
    })
}

/// Returns the reason why the node is unsuitable for the task with this spec, regardless of other tasks.
fn unsuitable_reason(task: &Task, spec: &TaskSpec, node: &Node) -> Option<String> {
    let placement = spec.placement.as_ref();
    let unmet = placement.and_then(|p| p.constraints.iter().find(|c| !c.is_met_by(node)));
    if let Some(constraint) = unmet {
        return Some(format!("which does not meet `{constraint}`"));
    }
    if task.for_node.as_ref().is_some_and(|id| *id != node.id) {
        return Some("which it does not belong to".into());
    }
    let platforms = placement.map_or(&[][..], |p| &p.platforms);
    let runs = |p: &Platform| node.description.as_ref().is_some_and(|d| p.allows(&d.platform));
    (!platforms.is_empty() && !platforms.iter().any(runs)).then(|| "whose platform its image does not support".into())
}

/// Describes a host path of a new task that another suitable node is known to have, and `node` is not. A task with
/// data may follow its predecessor there.
fn missing_path(commit: &Commit, state: &Snapshot, task: &Task, node: &Node) -> Option<String> {
    let service = state.service(&task.service_id).filter(|_| task.for_node.is_none())?;
    let has_data = task.has_local_volumes() || task.writes_data();
    if has_data && earlier_on_node(commit, state, task).any(|old| old.status.container.is_some() || old.has_started()) {
        return None;
    }
    let starts_empty = OnNodeLoss::from_labels(Some(&service.spec), None) == Some(OnNodeLoss::StartEmpty);
    let is_missing = |path: &&str| {
        let presence = service.progress.data.paths.get(*path).and_then(|location| location.presence.as_ref());
        presence.filter(|presence| !presence.includes(node)).is_some_and(|presence| {
            state.nodes().any(|other| presence.includes(other) && task.spec.is_allowed_on(other))
        })
    };
    let mut needed =
        task.spec.bind_sources().filter(|path| !starts_empty || task.spec.data_binds().all(|p| p != *path));
    needed.find(is_missing).map(|path| format!("which is not known to have {path}"))
}

/// Checks S19 and S20 on the nodes to which the commit assigned tasks: reservations fit, and no port is published
/// twice.
// Promise: S18, S19, S20
pub(crate) fn check_commit(commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let placed = commit.deltas.iter().filter_map(|d| match (&d.before, &d.after) {
        (None, Some(Object::Task(a))) => a.node_id.as_ref().map(|n| (n, a)),
        (Some(Object::Task(b)), Some(Object::Task(a))) if b.node_id.is_none() => a.node_id.as_ref().map(|n| (n, a)),
        _ => None,
    });
    let mut nodes: BTreeMap<&NodeId, Vec<&Arc<Task>>> = BTreeMap::new();
    placed.for_each(|(n, t)| nodes.entry(n).or_default().push(t));
    for (id, tasks) in nodes {
        match after.node(id) {
            Some(node) => check_node(commit, after, node, &tasks, out),
            None => out.push(Violation::new("S18", format!("a task was placed on node {id}, which is gone"))),
        }
    }
}

/// S48: a commit assigns no task to the CPU or memory of a task that is stopped for a backup.
// Promise: S48
pub(crate) fn check_kept_places(before: &Snapshot, after: &Snapshot, out: &mut Vec<Violation>) {
    let is_backup = |o: &&Arc<VolumeOperation>| matches!(o.kind, OperationKind::Backup(_)) && o.holds_tasks();
    for operation in after.volume_operations().filter(is_backup) {
        let Some(node) = operation.source.as_ref().and_then(|id| after.node(id)) else { continue };
        let has_data_there = |task: &Task| {
            let mut copies =
                operation.volumes.keys().filter_map(|name| after.volume(name)?.copy_of(&task.service_name));
            copies.any(|copy| copy.node == node.id)
        };
        let is_stopped = |task: &&Arc<Task>| {
            let service = after.service(&task.service_id);
            let is_like_earlier = |t: &Arc<Task>| !t.holds_resources() && t.spec.resources == task.spec.resources;
            service.is_some_and(|s| s.spec.mode.has_single_slot() && !after.is_of_stack_copy(s))
                && service.is_some_and(|s| s.progress.waits.is_none())
                && task.node_id.is_none()
                // An older task was already waiting when the backup began.
                && operation.stopped_at.is_some_and(|at| at <= task.meta.created_at)
                && before.task(&task.id).is_some_and(|t| t.is_active())
                && before.tasks_of_slot(task).all(is_like_earlier)
                && has_data_there(task)
                && unsuitable_reason(task, &task.spec, node).is_none()
        };
        let capacity = node.description.as_ref().map(|d| d.resources).unwrap_or_default();
        for task in operation.volumes.keys().flat_map(|name| after.tasks_mounting(name)).filter(is_stopped) {
            let fits = |state: &Snapshot| {
                let free = state.usage_of(&node.id).map_or(capacity, |usage| usage.remaining(capacity));
                let needed = task.spec.reservations();
                needed.nano_cpus <= free.nano_cpus.max(0) && needed.memory_bytes <= free.memory_bytes.max(0)
            };
            if fits(before) && !fits(after) {
                let message = format!("task {} lost its place on node {} during a backup", task.id, node.id);
                out.push(Violation::new("S48", message));
            }
        }
    }
}

/// Returns the tasks of the same slot on the same node, including those that the commit deletes.
fn earlier_on_node<'a>(commit: &'a Commit, after: &'a Snapshot, task: &'a Task) -> impl Iterator<Item = &'a Arc<Task>> {
    let changed =
        commit.deltas.iter().filter_map(|d| if let Some(Object::Task(t)) = &d.before { Some(t) } else { None });
    after.tasks_of_slot(task).chain(changed).filter(|old| {
        (&old.service_id, old.slot_key(), &old.node_id) == (&task.service_id, task.slot_key(), &task.node_id)
    })
}

/// Returns true if a task of the same slot was stopped on the same node with its service, or for a restart.
fn follows_stop(commit: &Commit, after: &Snapshot, task: &Task) -> bool {
    earlier_on_node(commit, after, task).any(|old| {
        matches!(old.status.stop_reason(), Some(model::StopReason::ServiceStopped | model::StopReason::Restart))
    })
}

fn check_node(commit: &Commit, after: &Snapshot, node: &Node, placed: &[&Arc<Task>], out: &mut Vec<Violation>) {
    let id = &node.id;
    let takes_them = match node.spec.availability {
        Availability::Active => true,
        Availability::Pause => placed.iter().all(|t| may_resume(after, t, node) || follows_stop(commit, after, t)),
        Availability::Drain => placed.iter().all(|t| may_await_move(after, t, node)),
    };
    if node.status.state != NodeState::Ready || !takes_them {
        out.push(Violation::new("S18", format!("a task was placed on node {id}, which is not schedulable")));
    }
    for task in placed {
        if let Some(message) =
            unsuitable_reason(task, &task.spec, node).or_else(|| missing_path(commit, after, task, node))
        {
            out.push(Violation::new("S18", format!("task {} was placed on node {id}, {message}", task.id)));
        }
    }
    check_max_replicas(after, id, placed, out);
    let slots = slots(after, id);
    check_generic(node, &slots, placed, out);
    let capacity = node.description.as_ref().map(|d| d.resources).unwrap_or_default();
    for (message, f, capacity) in [
        ("nano-CPUs", (|t| t.spec.reservations().nano_cpus) as fn(&Arc<Task>) -> i64, capacity.nano_cpus),
        ("bytes of memory", |t| t.spec.reservations().memory_bytes, capacity.memory_bytes),
    ] {
        let held = slots.values().map(|s| s.held(placed, f)).fold(0, i64::saturating_add);
        // If a node's capacity has decreased, existing reservations may exceed it. That is a violation only if this
        // commit adds a task that reserves the resource.
        if placed.iter().any(|t| f(t) > 0) && held > capacity {
            out.push(Violation::new(
                "S19",
                format!("{held} {message} are reserved on node {id}, which has {capacity}"),
            ));
        }
    }
    let mut ports: BTreeSet<(Protocol, u16)> = BTreeSet::new();
    for port in slots.values().flat_map(SlotTasks::ports) {
        if !ports.insert(port) {
            out.push(Violation::new("S20", format!("port {} is published twice on node {id}", port.1)));
        }
    }
}

/// S18: a service has at most `max_replicas` tasks on a node. The limit comes from the specs of the newly placed tasks.
/// During an update, these specs may have different limits. The largest limit then applies.
fn check_max_replicas(after: &Snapshot, node: &NodeId, placed: &[&Arc<Task>], out: &mut Vec<Violation>) {
    let mut limits: BTreeMap<&ServiceId, u64> = BTreeMap::new();
    for task in placed {
        let max = task.spec.placement.as_ref().map_or(0, |p| p.max_replicas);
        let limit = limits.entry(&task.service_id).or_default();
        *limit = (*limit).max(if max == 0 { u64::MAX } else { max });
    }
    let slots = slots(after, node);
    for (service, max) in limits {
        let of_service = slots.iter().filter(|((id, _), _)| *id == service);
        let count: usize = of_service.map(|(_, slot)| slot.running.len()).sum();
        if count as u64 > max {
            let message = format!("service {service} has {count} tasks on node {node}, of {max} allowed");
            out.push(Violation::new("S18", message));
        }
    }
}

/// S19: each placed task is assigned the generic resources that it requests, and no other task holds them.
fn check_generic(
    node: &Node,
    slots: &BTreeMap<(&ServiceId, SlotKey), SlotTasks<'_>>,
    placed: &[&Arc<Task>],
    out: &mut Vec<Violation>,
) {
    let available = node.description.as_ref().map_or(&[][..], |d| &d.generic);
    let mut report = |message: String| out.push(Violation::new("S19", format!("{message} on node {}", node.id)));
    for task in placed {
        for requested in task.spec.resources.iter().flat_map(|r| &r.generic).filter(|a| a.amount > 0) {
            let assigned: i64 = task.generic.iter().filter(|g| g.kind() == requested.kind).map(amount).sum();
            if assigned != requested.amount {
                report(format!(
                    "task {} was assigned {assigned} {} but requested {}",
                    task.id, requested.kind, requested.amount
                ));
            }
        }
    }
    for resource in placed.iter().flat_map(|t| &t.generic).collect::<BTreeSet<_>>() {
        let kind = resource.kind();
        match resource {
            GenericResource::Named { value, .. } => {
                let holds = |tasks: &[&Arc<Task>]| tasks.iter().filter(|t| t.generic.contains(resource)).count();
                let holders = |s: &SlotTasks<'_>| holds(&s.running).max(usize::from(holds(&s.stopping) > 0));
                let holders: usize = slots.values().map(holders).sum();
                if holders > 1 || !available.contains(resource) {
                    report(format!("{holders} tasks hold {kind} {value}"));
                }
            }
            GenericResource::Discrete { .. } => {
                let of_kind = |t: &Arc<Task>| t.generic.iter().filter(|g| g.kind() == kind).map(amount).sum::<i64>();
                let held: i64 = slots.values().map(|s| s.held(placed, |t| of_kind(t))).fold(0, i64::saturating_add);
                let available: i64 = available.iter().filter(|g| g.kind() == kind).map(amount).sum();
                if held > available {
                    report(format!("{held} {kind} are held of {available}"));
                }
            }
        }
    }
}

fn amount(resource: &GenericResource) -> i64 {
    match resource {
        GenericResource::Named { .. } => 1,
        GenericResource::Discrete { amount, .. } => *amount,
    }
}

/// The tasks of one slot that hold resources on one node. The `running` tasks may run concurrently. Only one of the
/// `stopping` tasks uses resources at a time, and all of them end before the `running` tasks start.
#[derive(Default)]
struct SlotTasks<'a> {
    running: Vec<&'a Arc<Task>>,
    stopping: Vec<&'a Arc<Task>>,
}

impl SlotTasks<'_> {
    /// Returns the amount of a resource that the slot holds after the tasks in `placed` were assigned. If one of those
    /// tasks is in this slot, the slot's stopping tasks are ignored. They end before the placed task starts. Counting
    /// them could report a false violation on a node whose capacity has decreased.
    fn held(&self, placed: &[&Arc<Task>], f: impl Fn(&Arc<Task>) -> i64) -> i64 {
        let running = self.running.iter().map(|t| f(t)).fold(0, i64::saturating_add);
        if self.running.iter().any(|t| placed.iter().any(|p| p.id == t.id)) {
            return running;
        }
        self.stopping.iter().map(|t| f(t)).fold(running, i64::max)
    }

    fn ports(&self) -> Vec<(Protocol, u16)> {
        let of = |t: &Arc<Task>| -> Vec<(Protocol, u16)> {
            t.host_ports.iter().filter(|p| p.published_port != 0).map(|p| (p.protocol, p.published_port)).collect()
        };
        let mut ports: Vec<_> = self.running.iter().flat_map(|t| of(t)).collect();
        let stopping: BTreeSet<_> = self.stopping.iter().flat_map(|t| of(t)).collect();
        ports.extend(stopping.into_iter().filter(|p| !ports.contains(p)).collect::<Vec<_>>());
        ports
    }
}

fn slots<'a>(snapshot: &'a Snapshot, node: &NodeId) -> BTreeMap<(&'a ServiceId, SlotKey), SlotTasks<'a>> {
    let mut slots: BTreeMap<(&ServiceId, SlotKey), SlotTasks<'_>> = BTreeMap::new();
    for task in snapshot.tasks_on_node(node).filter(|t| !t.status.state.is_terminal()) {
        let slot = slots.entry((&task.service_id, task.slot_key())).or_default();
        if task.should_run() { &mut slot.running } else { &mut slot.stopping }.push(task);
    }
    // A held-back task is a prepared replacement that starts only after the old task has stopped. Count that old task
    // as stopping.
    for slot in slots.values_mut().filter(|s| s.running.iter().any(|t| t.is_held_back())) {
        slot.stopping.extend(slot.running.extract_if(.., |t| !t.is_held_back()));
    }
    slots
}
