//! Standby tasks: an update pulls the new image before it stops the old task.
//!
//! The updater creates the replacement (the standby) with the desired state `Ready` while the old task keeps running.
//! The agent pulls the image and creates the container, but does not start it. Once the standby reports `Ready`, the
//! old task is stopped, and `restart::promote` starts the standby when the old task has ended. The two tasks never run
//! together, so they share reservations and host ports, and count once toward `--replicas-max-per-node`. A standby that
//! is rejected counts as a failure of the update and leaves the old task running.

use crate::orchestrator::restart;
use crate::planning::context::ServiceContext;
use crate::planning::placement_rule::PlacementRule;
use crate::planning::plan::Planner;
use crate::planning::slot::{Handover, Slot, SlotTask, Slots, StopMode};
use crate::planning::ties::Ties;
use crate::scheduler::{HeldResources, TaskDistribution, TaskRequirements, reserves};
use crate::volume_location::required_paths;
use model::{
    NodeId, NodeState, PortConfig, Service, ServiceId, Task, TaskId, TaskSpec, TaskState, UpdateState, limits,
};
use std::collections::BTreeMap;
use store::Snapshot;

/// The rule that lets a standby take the place of its old task.
pub(super) struct Standbys;

impl PlacementRule for Standbys {
    /// Subtracts from `spread` the old tasks that standbys are about to replace, so that new tasks are placed according
    /// to the distribution after the update.
    fn adjust_counts(&self, _snapshot: &Snapshot, slots: &Slots, spread: &mut TaskDistribution) {
        slots.values().filter_map(|slot| slot.handover()?.old.node_id.as_ref()).for_each(|node| spread.subtract(node));
    }

    /// If the standby fails, the old task stays, so no other slot may use the old task's place yet.
    fn reserved_node<'a>(&self, slot: &'a Slot) -> Option<&'a NodeId> {
        slot.handover().filter(|h| h.old.node_id != h.standby.node_id)?.old.node_id.as_ref()
    }

    fn finish(
        &self,
        context: &mut ServiceContext<'_>,
        slots: &mut Slots,
        planner: &mut Planner<'_>,
        spread: &mut TaskDistribution,
    ) {
        resolve_deadlocks(context, slots, planner, spread);
    }
}

/// Returns the node that has both the slot's old task and its standby, which count as one task there.
pub fn doubled_node(slot: &Slot) -> Option<&NodeId> {
    slot.handover().filter(|h| h.old.node_id == h.standby.node_id)?.old.node_id.as_ref()
}

/// Returns true if the service's updates can use standby tasks. Plugins cannot, because preparing one already replaces
/// the installed plugin.
pub(crate) fn is_supported(context: &ServiceContext<'_>) -> bool {
    context.service.spec.task.container().is_some()
}

/// Stops each old task whose standby is ready. If the update is paused, stops the standbys instead. `service` includes
/// the changes that the updater made in this pass.
pub(crate) fn advance(context: &mut ServiceContext<'_>, slots: &mut Slots, service: &Service) {
    // A rollback began in this pass. Leave the standbys to the next pass, which will treat them as outdated.
    if service.spec_version != context.service.spec_version {
        return;
    }
    let state = service.current_update().map(|u| u.state);
    let is_paused = matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused));
    for slot in slots.values_mut() {
        let Some(Handover { old, standby }) = slot.handover() else { continue };
        if is_paused {
            stop(slot, &standby.id.clone());
        } else if can_start(context, standby) && restart::is_free(context, slot) {
            stop(slot, &old.id.clone());
        }
    }
}

fn can_start(context: &ServiceContext<'_>, standby: &Task) -> bool {
    let node = standby.node_id.as_ref().and_then(|id| context.snapshot.node(id));
    standby.status.state == TaskState::Ready && node.is_some_and(|n| n.status.state == NodeState::Ready)
}

/// Stops an old task if its standby cannot be placed until that task has stopped. If a standby is unschedulable for
/// another reason, its old task keeps running.
fn resolve_deadlocks(
    context: &mut ServiceContext<'_>,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
    spread: &TaskDistribution,
) {
    if !context.service.current_update().is_none_or(|u| u.state.is_in_progress()) {
        return;
    }
    let mut others = None;
    for slot in slots.values_mut() {
        let Some(Handover { old, standby }) = slot.handover().filter(|h| h.standby.node_id.is_none()) else { continue };
        // If volume placement rules out every node for the standby, stopping the old task would not help.
        let Some(node) = allowed_node(planner, context.service, standby) else { continue };
        let must_stop = match planner.attach(context.service) {
            // The subnet is full: the standby can only get the old task's address.
            Err(error) => error.is_held_by(old),
            Ok(attachments) => {
                planner.allocations.release(&attachments);
                if !reserves(old) || !context.has_elapsed(standby.meta.created_at, limits::START_FIRST_CAPACITY_TIMEOUT)
                {
                    continue;
                }
                let others = others.get_or_insert_with(|| old_tasks_of_waiting_updates(planner, context.service));
                let paths = required_paths(context.snapshot, context.stored_service(), &standby.spec);
                let request = TaskRequirements::new(&standby.spec, &standby.host_ports).with_paths(&paths);
                let held = HeldResources::by(others.iter().copied().chain([old]));
                !others.is_empty() && planner.view().would_fit(&request, spread, node.as_ref(), &held)
            }
        };
        if must_stop {
            stop(slot, &old.id.clone());
        }
    }
}

/// Returns where the task may run: `Some(Some(node))` for one specific node, `Some(None)` for any node, and `None` for
/// no node. A task is tied to a specific node by its volumes, or because its service is global.
fn allowed_node(planner: &mut Planner<'_>, service: &Service, task: &Task) -> Option<Option<NodeId>> {
    let ties = Ties::of(&mut planner.volumes, service, (&Slot::of(planner.snapshot, task), None), task);
    (!ties.is_blocked()).then(|| ties.required_node().cloned())
}

/// Returns the old tasks of other services whose updates are blocked. An update is blocked if its new task needs
/// capacity that old tasks still hold. Such an update can deadlock with the update of `own`, for example when two
/// services swap their host ports.
fn old_tasks_of_waiting_updates<'a>(planner: &mut Planner<'a>, own: &Service) -> Vec<&'a Task> {
    let snapshot = planner.snapshot;
    let old_tasks = |service: &ServiceId, spec: &TaskSpec, ports: &[PortConfig]| -> Vec<&'a Task> {
        let tasks = snapshot.tasks_of_service(service).map(AsRef::as_ref);
        let is_old = |t: &Task| !t.spec.is_equivalent_to(spec) || t.host_ports != ports;
        tasks.filter(|t| t.is_active() && t.node_id.is_some() && is_old(t)).collect()
    };
    let others = snapshot.unplaced_tasks().filter(|t| t.service_id != own.id && reserves(t));
    let waiting: BTreeMap<&ServiceId, &Task> = others.map(|t| (&t.service_id, t.as_ref())).collect();
    let mut updates: Vec<(&Task, Vec<&Task>)> =
        waiting.into_values().map(|new| (new, old_tasks(&new.service_id, &new.spec, &new.host_ports))).collect();
    let all_old = updates.iter().flat_map(|(_, old)| old.iter().copied());
    let held = HeldResources::by(all_old.chain(old_tasks(&own.id, &own.spec.task, &own.host_ports())));
    updates.retain(|(new, old)| {
        let service = snapshot.service(&new.service_id).filter(|_| !old.is_empty());
        let Some(node) = service.and_then(|service| allowed_node(planner, service, new)) else { return false };
        planner.view().would_fit(
            &TaskRequirements::new(&new.spec, &new.host_ports),
            &TaskDistribution::default(),
            node.as_ref(),
            &held,
        )
    });
    updates.into_iter().flat_map(|(_, old)| old).collect()
}

/// Returns true if the slot's newest task is a standby, or is still starting after its old task was stopped. `failed`
/// selects the update's failed tasks.
pub(crate) fn is_taking_over(context: &ServiceContext<'_>, slot: &Slot, failed: impl Fn(&SlotTask) -> bool) -> bool {
    if slot.handover().is_some() {
        return true;
    }
    let is_starting = slot.newest().is_some_and(|i| i.is_wanted() && i.task.status.state < TaskState::Running);
    let last_failure = slot.present().filter(|i| failed(i)).map(|i| i.task.meta.version).max();
    let stopped_since =
        |i: &SlotTask| !i.is_wanted() && Some(i.task.meta.version) > last_failure && i.is_dirty(context);
    is_starting && slot.present().any(stopped_since)
}

fn stop(slot: &mut Slot, task: &TaskId) {
    slot.present_mut().filter(|i| i.task.id == *task).for_each(|i| i.stop(StopMode::Shutdown));
    slot.sort();
}
