//! Checks the invariants for rolling updates and rollbacks (S21 and S49).

use crate::Violation;
use model::{
    Availability, NodeState, Service, ServiceId, SlotKey, Task, TaskSpec, TaskState, UpdateConfig, UpdateState,
    UpdateStatus, are_same_ports,
};
use std::collections::{BTreeMap, BTreeSet};
use store::{Commit, Object, Snapshot};

/// Checks a commit against the rules for updates. An update must not replace more tasks at once than its parallelism
/// allows. A paused update must replace nothing. A rollback must restore the previous spec.
// Promise: S21
pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let mut started: BTreeMap<ServiceId, BTreeSet<SlotKey>> = BTreeMap::new();
    for delta in &commit.deltas {
        match (&delta.before, &delta.after) {
            (Some(Object::Service(b)), Some(Object::Service(a))) => check_rollback(b, a, out),
            (None, Some(Object::Task(t))) if t.should_run() && replaces(before, after, t) => {
                started.entry(t.service_id.clone()).or_default().insert(t.slot_key());
            }
            (None, Some(Object::Task(t))) => check_old_version(before, after, t, out),
            (Some(Object::Task(b)), Some(Object::Task(a))) if is_running_as_desired(b) && !a.should_run() => {
                check_stopped(before, after, a, out);
            }
            _ => {}
        }
    }
    for (id, slots) in started {
        // The replacements were planned from the service as it was before the commit, so check them against that state.
        // Skip a service whose spec version changed in the same commit.
        let Some(service) = before.service(&id).filter(|b| is_same_version(after.service(&id).map(AsRef::as_ref), b))
        else {
            continue;
        };
        check_replacements(before, after, service, &slots, out);
    }
}

/// Checks that an update does not stop a running task while the replacement task is still pulling its image.
fn check_stopped(before: &Snapshot, after: &Snapshot, old: &Task, out: &mut Vec<Violation>) {
    let Some(service) = before.service(&old.service_id).filter(|s| !s.spec.mode.is_job()) else { return };
    let is_updated = old.desired == TaskState::Shutdown
        && service.progress.canary.is_none()
        && service.spec.task.container().is_some()
        && is_outdated(service, old)
        && is_well_placed(before, service, old)
        && !was_evicted(after, old);
    if !is_updated {
        return;
    }
    let key = old.slot_key();
    let others: Vec<_> =
        after.tasks_of_service(&service.id).filter(|t| t.should_run() && t.slot_key() == key).collect();
    let is_preparing = |t: &Task| t.node_id.is_some() && t.status.state < TaskState::Ready;
    if let [new] = others[..]
        && is_preparing(new)
    {
        out.push(Violation::new(
            "S21",
            format!("task {} was stopped before its replacement {} was ready", old.id, new.id),
        ));
    }
}

/// Checks a new task that has an earlier spec than its service. Paused updates and canaries have their own rules.
// Promise: S49
fn check_old_version(before: &Snapshot, after: &Snapshot, task: &Task, out: &mut Vec<Violation>) {
    let (Some(earlier), Some(service)) = (before.service(&task.service_id), after.service(&task.service_id)) else {
        return;
    };
    let is_held = |s: &Service| is_paused(s) || s.progress.canary.is_some() || s.progress.waits.is_some();
    if is_held(earlier) || is_held(service) || service.spec.mode.is_job() || !is_outdated(earlier, task) {
        return;
    }
    // An update of a global service skips a paused node.
    if task.for_node.as_ref().and_then(|id| before.node(id)).is_some_and(|n| n.spec.availability == Availability::Pause)
    {
        return;
    }
    let is_new_version = |t: &Task| t.slot_key() == task.slot_key() && !is_outdated(service, t);
    let has_run = |t: &Task| t.spec_version == service.spec_version && t.status.running_at.is_some();
    let waits = |t: &Task| t.should_run() && t.node_id.is_none();
    let problem = if task.node_id.is_none() {
        "it has no node"
    } else if before.tasks_of_service(&service.id).any(|t| is_new_version(t) && has_run(t)) {
        "the new version has run in its slot"
    } else if !after.tasks_of_service(&service.id).any(|t| is_new_version(t) && waits(t)) {
        "no task of the new version waits for a node"
    } else {
        return;
    };
    out.push(Violation::new("S49", format!("task {} restarts an old version, although {problem}", task.id)));
}

fn is_paused(service: &Service) -> bool {
    service.current_update().is_some_and(|u| matches!(u.state, UpdateState::Paused | UpdateState::RollbackPaused))
}

fn is_same_version(after: Option<&Service>, before: &Service) -> bool {
    after.is_some_and(|a| a.spec_version == before.spec_version)
}

/// Returns true if `new` replaces a task only because that task is outdated: the old task is healthy and could
/// otherwise stay on its node.
fn replaces(before: &Snapshot, after: &Snapshot, new: &Task) -> bool {
    let Some(service) = before.service(&new.service_id).filter(|s| s.spec_version == new.spec_version) else {
        return false;
    };
    let key = new.slot_key();
    let mut old = before.tasks_of_service(&service.id).filter(|t| t.slot_key() == key);
    let outdated = |t: &Task| is_running_as_desired(t) && is_outdated(service, t);
    !service.is_canary(new) && old.any(|t| outdated(t) && is_well_placed(before, service, t) && !was_evicted(after, t))
}

/// Returns true if the task was stopped for a volume operation, or because its node became unsuitable, for example by
/// losing capacity.
fn was_evicted(after: &Snapshot, task: &Task) -> bool {
    let stopped_task = after.task(&task.id).filter(|t| !t.should_run());
    stopped_task.is_some_and(|t| t.status.stop_reason().is_some())
}

fn is_running_as_desired(task: &Task) -> bool {
    task.should_run() && task.status.state == TaskState::Running
}

fn is_outdated(service: &Service, task: &Task) -> bool {
    // Ignore the placement rules here. `is_well_placed` checks them against the task's node.
    let without_placement = |spec: &TaskSpec| TaskSpec { placement: None, ..spec.clone() };
    task.spec_version < service.spec_version
        && !(without_placement(&task.spec).is_equivalent_to(&without_placement(&service.spec.task))
            && are_same_ports(&task.host_ports, &service.host_ports()))
}

fn is_well_placed(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|n| snapshot.node(n));
    node.is_some_and(|n| {
        n.status.state == NodeState::Ready
            && n.spec.availability != Availability::Drain
            && service.spec.task.is_allowed_on(n)
    })
}

fn check_replacements(
    before: &Snapshot,
    after: &Snapshot,
    service: &Service,
    started: &BTreeSet<SlotKey>,
    out: &mut Vec<Violation>,
) {
    if is_paused(service) {
        let message = format!("the update of service {} is paused, and replaces {} tasks", service.id, started.len());
        out.push(Violation::new("S21", message));
    }
    let parallelism = config(service, service.current_update()).parallelism;
    let (earlier, in_flight) = (slots_in_flight(before, service), slots_in_flight(after, service).len());
    // Report only a commit that increases the count. A slot that is already in flight may get another new task, for
    // example when start-first falls back to stop-first for lack of capacity. If another slot restarts after a crash in
    // the same commit, that increase is not the update's.
    let has_grown = in_flight > earlier.len() && !started.is_subset(&earlier);
    if parallelism != 0 && in_flight as u64 > parallelism && has_grown {
        let message = format!(
            "{in_flight} tasks of service {} are being replaced, but the parallelism is {parallelism}",
            service.id
        );
        out.push(Violation::new("S21", message));
    }
}

fn config(service: &Service, update: Option<&UpdateStatus>) -> UpdateConfig {
    let is_rollback = update.is_some_and(|u| u.state == UpdateState::RollbackStarted);
    let configured = if is_rollback { &service.spec.rollback } else { &service.spec.update };
    configured.clone().unwrap_or_default()
}

/// Returns the slots in which the update has created a new task that has not run yet. A new task that ran and then
/// failed does not count, because the restart policy handles it.
fn slots_in_flight(after: &Snapshot, service: &Service) -> BTreeSet<SlotKey> {
    let mut new = BTreeSet::new();
    let mut old = BTreeSet::new();
    let mut ran = BTreeSet::new();
    for task in after.tasks_of_service(&service.id) {
        let key = task.slot_key();
        if is_outdated(service, task) {
            old.insert(key);
        } else if task.is_active() && task.status.state < TaskState::Running && task.status.running_at.is_none() {
            new.insert(key);
        } else {
            ran.insert(key);
        }
    }
    new.into_iter().filter(|k| old.contains(k) && !ran.contains(k)).collect()
}

fn check_rollback(before: &Service, after: &Service, out: &mut Vec<Violation>) {
    let state = |s: &Service| s.current_update().map(|u| (u.state, u.spec_version));
    let begins = state(after).is_some_and(|(u, _)| u == UpdateState::RollbackStarted) && state(after) != state(before);
    let is_previous = before.previous_spec.as_ref().is_some_and(|p| {
        // Compare only what defines the tasks. Other fields of the spec may differ, as may the data versions of secrets
        // and configs. The `autoscale` module checks the replica count of an autoscaled service.
        (p.mode == after.spec.mode || p.labels.contains_key(model::AUTOSCALE_LABEL))
            && p.task.matches_ignoring_data_versions(&after.spec.task)
            && p.endpoint == after.spec.endpoint
    });
    // The rollback of a stack skips superseded versions. The invariant `one-version` checks its target.
    let is_of_stack = after.progress.rollout.as_ref().is_some_and(|rollout| rollout.spec_version == after.spec_version);
    if begins && !is_previous && !is_of_stack {
        let message = format!("service {} was rolled back to a spec other than its previous one", after.id);
        out.push(Violation::new("S21", message));
    }
}
