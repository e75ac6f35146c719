//! Places a start-first replacement that does not fit beside its old task.

use super::assign;
use crate::orchestrator::restart::{self, ShutdownState};
use crate::orchestrator::standby;
use crate::planning::context::ServiceContext;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::plan::Planner;
use crate::planning::slot::{RestartState, Slot, SlotTask, Slots, StopMode};
use crate::scheduler::{HeldResources, TaskDistribution, TaskRequirements};
use crate::volumes::ties_in_plan;
use model::{TaskState, UpdateState, limits};
use std::time::Duration;

/// The rule that applies [`fall_back_to_stop_first`].
pub(super) struct StopFirstFallback;

impl PlacementRule for StopFirstFallback {
    fn finish(
        &self,
        context: &mut ServiceContext<'_>,
        slots: &mut Slots,
        planner: &mut Planner<'_>,
        spread: &mut TaskDistribution,
    ) {
        fall_back_to_stop_first(context, slots, planner, spread);
    }
}

/// Falls back to stop-first when a start-first replacement cannot be placed while its old task is running. Without the
/// fallback, the replacement would wait indefinitely. The fallback applies only if stopping the old task makes room for
/// the replacement.
fn fall_back_to_stop_first(
    context: &mut ServiceContext<'_>,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
    spread: &mut TaskDistribution,
) {
    let state = context.service.current_update().map(|u| u.state);
    if !state.is_none_or(UpdateState::is_in_progress) {
        return;
    }
    let is_old = |i: &&SlotTask| i.is_wanted() && i.task.node_id.is_some() && !i.task.status.state.is_terminal();
    let starts_first = |i: &SlotTask| i.is_unplaced() && !i.task.is_held_back();
    let waits = |s: &Slot| s.present().any(starts_first) && s.present().any(|i| is_old(&i));
    if !slots.values().any(waits) {
        return;
    }
    // Do not fall back while any of these slots has a stopping task, because that task is about to free capacity.
    let stops =
        |i: &SlotTask| !i.is_wanted() && restart::shutdown_state(context.snapshot, &i.task) == ShutdownState::Stopping;
    if slots.values().flat_map(Slot::present).any(stops) {
        return;
    }
    for slot in slots.values_mut().filter(|s| waits(s)) {
        let (Some(new), Some(old)) = (slot.present().find(|i| i.is_unplaced()), slot.present().find(is_old)) else {
            continue;
        };
        let (new, old) = (new.task.clone(), old.task.clone());
        let request = TaskRequirements::new(&new.spec, &new.host_ports);
        let attachments = planner.attach(context.service);
        // If the task needs resources, host ports or addresses, wait a while, because other services may free some.
        // Otherwise only this service's own limits block it, so waiting would not help.
        let timeout = if request.reserves() || attachments.is_err() {
            limits::START_FIRST_CAPACITY_TIMEOUT
        } else {
            Duration::ZERO
        };
        let Some(from) = old.node_id.clone().filter(|_| context.has_elapsed(new.meta.created_at, timeout)) else {
            attachments.iter().for_each(|a| planner.allocations.release(a));
            continue;
        };
        let attachments = match attachments {
            Ok(attachments) => attachments,
            Err(address_error) => {
                // Stop the old task if it holds an address on the network that has run out of addresses. The new task
                // waits until the old task has ended and freed the address.
                if address_error.is_held_by(&old) {
                    slot.present_mut().filter(|i| i.task.id == old.id).for_each(|i| i.stop(StopMode::Shutdown));
                }
                continue;
            }
        };
        let held = HeldResources::by([old.as_ref()]);
        spread.subtract(&from);
        let ties = ties_in_plan(context, planner, (slot, None), &new);
        let placed = ties.place(planner.view(), &new, spread, &held);
        let Some(assignment) = placed.assignments.into_iter().next() else {
            planner.allocations.release(&attachments);
            spread.add(&from);
            continue;
        };
        let keeps_old = old.status.state == TaskState::Running && standby::is_supported(context);
        if assignment.node != from {
            if keeps_old { spread.add(&from) } else { planner.discount_task(&from) }
        }
        for item in slot.present_mut().filter(|i| i.is_wanted() && !(keeps_old && i.task.id == old.id)) {
            if item.is_unplaced() { item.remove() } else { item.stop(StopMode::Shutdown) }
        }
        slot.add(context, RestartState { failures: new.failures, ..RestartState::default() });
        if let Some(new) = slot.items.last_mut() {
            assign(new, assignment, attachments, &ties, context);
            planner.volumes.record_placement(&new.task, context.service);
        }
    }
}
