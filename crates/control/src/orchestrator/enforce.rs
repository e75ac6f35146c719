//! The constraint enforcer: finds the tasks that must leave their node because the node has changed (SwarmKit
//! manager/orchestrator/constraintenforcer).

use model::{Availability, GenericResource, Node, Service, Task, TaskSpec, UpdateState, UpdateStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// Returns true if the task is active and its node no longer meets the task's requirements. Only active nodes are
/// checked: tasks leave a drained node anyway, and a paused node keeps its tasks.
pub(crate) fn must_leave(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    if !task.is_active() {
        return false;
    }
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let Some(node) = node.filter(|n| n.spec.availability == Availability::Active) else { return false };
    !meets_placement(snapshot, service, task, node) || !has_capacity(snapshot, task, node)
}

/// Returns true if the node satisfies the spec's constraints and platforms.
fn satisfies(spec: &TaskSpec, node: &Node) -> bool {
    spec.placement.as_ref().is_none_or(|p| p.is_met_by(node) && p.allows_platform_of(node))
}

/// Returns true if the placement constraints allow the task to stay on the node.
///
/// As in SwarmKit, the node is checked against the service's current spec, so a removed constraint no longer applies.
///
/// A constraint that was added after the task was created does not evict the task immediately, because the updater
/// replaces such tasks a few at a time. Once the update has finished, a remaining task is evicted if a change to its
/// node leaves the constraint unmet. For a job, a new constraint applies only to future runs.
fn meets_placement(snapshot: &Snapshot, service: &Service, task: &Task, node: &Node) -> bool {
    if satisfies(&service.spec.task, node) {
        return true;
    }
    let is_finished = |u: &UpdateStatus| matches!(u.state, UpdateState::Completed | UpdateState::RollbackCompleted);
    let updating = service.current_update().is_some_and(|u| !is_finished(u));
    let node_changed_after_service = node.meta.version > service.meta.version;
    // An update has no status until its restarted old task runs. Evicting that task would only restart it again.
    let is_waiting =
        || snapshot.unplaced_tasks().any(|t| t.service_id == service.id && t.slot_key() == task.slot_key());
    satisfies(&task.spec, node)
        && (service.spec.mode.is_job() || updating || !node_changed_after_service || is_waiting())
}

/// Returns true if the node still has enough resources for the task's reservations, after subtracting the reservations
/// of the older tasks on the node.
fn has_capacity(snapshot: &Snapshot, task: &Task, node: &Node) -> bool {
    let Some(description) = &node.description else { return true };
    let usage = snapshot.usage_of(&node.id);
    let left = usage.map(|u| u.remaining(description.resources)).unwrap_or_default();
    let is_full = left.nano_cpus < 0 || left.memory_bytes < 0;
    // Fast path: the common case needs no scan of the other tasks.
    if !is_full && task.generic.is_empty() {
        return true;
    }
    let mut tasks: Vec<&Arc<Task>> = snapshot.tasks_on_node(&node.id).filter(|t| t.is_active()).collect();
    // A standby (a replacement that is prepared but not yet started) shares the reservations of the task that it
    // replaces on this node. The standby is checked only after the old task has been stopped.
    let started = tasks.iter().filter(|t| !t.is_held_back()).map(|t| (t.service_id.clone(), t.slot_key()));
    let started: BTreeSet<_> = started.collect();
    tasks.retain(|t| !t.is_held_back() || !started.contains(&(t.service_id.clone(), t.slot_key())));
    tasks.sort_by(|a, b| a.meta.created_at.cmp(&b.meta.created_at).then_with(|| a.id.cmp(&b.id)));
    let mut left = description.resources;
    let mut generic = GenericPool::of(&description.generic);
    for other in tasks {
        let reserved = other.spec.reservations();
        let (cpus, memory) = (reserved.nano_cpus.max(0), reserved.memory_bytes.max(0));
        let short = cpus > 0 && cpus > left.nano_cpus || memory > 0 && memory > left.memory_bytes;
        let fits = !short && generic.take(&other.generic);
        if other.id == task.id {
            return fits;
        }
        if fits {
            left.nano_cpus -= cpus;
            left.memory_bytes -= memory;
        }
    }
    true
}

/// The generic resources that a node has left.
struct GenericPool<'a> {
    discrete: BTreeMap<&'a str, i64>,
    named: Vec<(&'a str, &'a str)>,
}

// === impl GenericPool ===

impl<'a> GenericPool<'a> {
    fn of(has: &'a [GenericResource]) -> GenericPool<'a> {
        let mut all = GenericPool { discrete: BTreeMap::new(), named: Vec::new() };
        for resource in has {
            match resource {
                GenericResource::Named { kind, value } => all.named.push((kind, value)),
                GenericResource::Discrete { kind, amount } => _ = all.discrete.insert(kind, *amount),
            }
        }
        all
    }

    /// Reserves a task's generic resources. Returns false, and reserves nothing, if any of them is unavailable.
    fn take(&mut self, assigned: &[GenericResource]) -> bool {
        let is_available = |resource: &GenericResource| match resource {
            // A named resource is never removed from the pool. Two tasks of one slot may hold the same one, because
            // they run one after the other.
            GenericResource::Named { kind, value } => self.named.contains(&(kind, value)),
            GenericResource::Discrete { kind, amount } => {
                self.discrete.get(kind.as_str()).is_some_and(|left| left >= amount)
            }
        };
        if !assigned.iter().all(is_available) {
            return false;
        }
        for resource in assigned {
            if let GenericResource::Discrete { kind, amount } = resource
                && let Some(left) = self.discrete.get_mut(kind.as_str())
            {
                *left -= amount;
            }
        }
        true
    }
}
