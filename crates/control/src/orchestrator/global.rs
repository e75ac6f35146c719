//! The global orchestrator: runs one task on each eligible node (SwarmKit orchestrator/global).

use crate::eligibility::{Eligibility, eligibility};
use crate::orchestrator::{enforce, failover};
use crate::planning::context::ServiceContext;
use crate::planning::slot::{self, RestartState, Slot, Slots, StopMode};
use model::{NodeId, SlotId, SlotKey, StopReason, TaskState};

/// Creates slots for newly eligible nodes and stops the tasks on ineligible ones. Returns true if another pass is
/// needed, because this pass reached its limit on new slots. The restart supervisor handles ended tasks on eligible
/// nodes, and the updater handles outdated tasks.
pub(crate) fn reconcile(context: &ServiceContext<'_>, slots: &mut Slots) -> bool {
    for slot in slots.values_mut() {
        stop_if_ineligible(context, slot);
    }
    create_missing(context, slots, None)
}

/// Like [`reconcile`], for one iteration of a global job.
pub(crate) fn reconcile_iteration(context: &ServiceContext<'_>, slots: &mut Slots, run: u64, may_start: bool) -> bool {
    for slot in slots.values_mut().filter(|s| s.key.run == Some(run)) {
        stop_if_ineligible(context, slot);
    }
    may_start && create_missing(context, slots, Some(run))
}

fn stop_if_ineligible(context: &ServiceContext<'_>, slot: &mut Slot) {
    let Some(node) = slot.key.node() else { return };
    let stop = match eligibility(context.snapshot, node, &context.service.spec.task) {
        Eligibility::Eligible | Eligibility::KeepExisting => return,
        Eligibility::Ineligible => StopMode::Shutdown,
        // As in Docker, a removed node's tasks are deleted.
        Eligibility::Removed => StopMode::Remove,
    };
    let done = |state| slot.key.run.is_some() && state == TaskState::Complete && stop == StopMode::Shutdown;
    let items = slot.items.iter_mut().filter(|i| i.is_present() && (stop == StopMode::Remove || i.task.should_run()));
    for item in items.filter(|i| !done(i.task.status.state)) {
        let mode = if stop == StopMode::Remove {
            stop
        } else if enforce::must_leave(context.snapshot, context.service, &item.task) {
            StopMode::Because(StopReason::NodeUnsuitable)
        } else {
            failover::stop_mode(context, &item.task)
        };
        item.stop(mode);
    }
}

fn create_missing(context: &ServiceContext<'_>, slots: &mut Slots, run: Option<u64>) -> bool {
    let spec = &context.service.spec.task;
    let missing = |id: &NodeId| {
        let key = SlotKey { run, slot: SlotId::Node(id.clone()) };
        let empty = slots.get(&key).is_none_or(|s| !s.is_occupied());
        (empty && eligibility(context.snapshot, id, spec) == Eligibility::Eligible).then_some(key)
    };
    let mut missing = context.snapshot.nodes().filter_map(|n| missing(&n.id));
    let new_keys: Vec<SlotKey> = missing.by_ref().take(context.slot_budget).collect();
    let more = missing.next().is_some();
    for key in new_keys {
        slot::get_or_insert(slots, key).add(context, RestartState::default());
    }
    more
}
