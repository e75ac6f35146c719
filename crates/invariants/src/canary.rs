//! Checks invariant S46: during a canary deployment, the old (*stable*) tasks are kept until the canary is promoted.

use crate::Violation;
use model::{Availability, NodeState, Service, ServiceId, SlotKey, Task, TaskState};
use std::collections::{BTreeMap, BTreeSet};
use store::{Commit, Object, Snapshot};

/// Checks the rules that apply during a canary deployment. The stable spec (the spec from before the deployment) must
/// not change, and must remain the rollback target. New stable tasks must use that spec. A healthy stable task may be
/// stopped only when the service scales down or the task is evicted from its node.
// Promise: S46
pub(crate) fn check_commit(before: &Snapshot, commit: &Commit, after: &Snapshot, out: &mut Vec<Violation>) {
    let mut report = |message: String| out.push(Violation::new("S46", message));
    let mut slots: BTreeMap<&ServiceId, StableSlots> = BTreeMap::new();
    for delta in &commit.deltas {
        if let (Some(Object::Service(old)), Some(Object::Service(new))) = (&delta.before, &delta.after)
            && !keeps_stable_spec(old, new)
        {
            report(format!("service {} lost its stable spec or rollback target without a promotion", new.id));
        }
        let Some(Object::Task(task)) = &delta.after else { continue };
        let Some(service) = after.service(&task.service_id) else { continue };
        let Some(canary) = &service.progress.canary else { continue };
        let was_running = before.task(&task.id).is_some_and(|t| is_running(t));
        let is_stopped = was_running && !task.should_run() && !service.is_canary(task);
        if delta.before.is_some() && !is_stopped {
            continue;
        }
        let slots = slots.entry(&service.id).or_insert_with(|| StableSlots::of(after, service));
        let (id, slot) = (&task.id, task.slot_key());
        if is_stopped {
            let is_surplus =
                task.desired == TaskState::Remove && Some(slots.occupied.len() as u64) >= service.spec.replicas();
            // Stopping the task is allowed if another stable task still runs in its slot. An earlier update or
            // rebalance may have left two tasks in one slot.
            if !is_surplus && !is_evicted(before, task) && !slots.running.contains(&slot) {
                report(format!("stable task {id} was stopped before the promotion"));
            }
        } else if service.is_canary(task) {
            if !slots.occupied.contains(&slot) {
                report(format!("canary {id} was created in a slot without a stable task"));
            }
        } else if task.spec_version == canary.stable_version
            && !task.spec.matches_ignoring_data_versions(&canary.stable.task)
        {
            report(format!("stable task {id} was not created from the stable spec"));
        }
    }
}

/// The slots of a service that have stable tasks.
struct StableSlots {
    occupied: BTreeSet<SlotKey>,
    running: BTreeSet<SlotKey>,
}

impl StableSlots {
    fn of(snapshot: &Snapshot, service: &Service) -> StableSlots {
        let stable = || snapshot.tasks_of_service(&service.id).filter(|task| !service.is_canary(task));
        StableSlots {
            occupied: stable().filter(|task| task.desired < TaskState::Remove).map(|task| task.slot_key()).collect(),
            running: stable().filter(|task| is_running(task)).map(|task| task.slot_key()).collect(),
        }
    }
}

fn keeps_stable_spec(old: &Service, new: &Service) -> bool {
    let Some(canary) = new.active_canary() else { return true };
    let expected = old.progress.canary.as_ref().map_or(old.effective_spec(), |earlier| &earlier.stable);
    let mut specs = [Some(&canary.stable), new.previous_spec.as_ref()].into_iter();
    specs.all(|spec| spec.is_some_and(|spec| spec.task.matches_ignoring_data_versions(&expected.task)))
}

fn is_running(task: &Task) -> bool {
    task.should_run() && task.status.state == TaskState::Running
}

fn is_evicted(snapshot: &Snapshot, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    task.status.stop_reason().is_some()
        || node.is_none_or(|n| n.status.state == NodeState::Down || n.spec.availability == Availability::Drain)
}
