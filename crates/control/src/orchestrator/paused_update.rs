//! Chooses the spec of a restarted task while an update is paused. The update was paused because the service's new spec
//! failed, so a crash, a drain or a backup must not roll that spec out.

use crate::planning::context::ServiceContext;
use crate::planning::slot::{Slot, SlotTask};
use model::{PayloadId, Service, Task, TaskState, UpdateState};
use std::sync::Arc;

/// Returns the outdated task whose spec the slot's next task keeps, or `None` if the next task gets the service's spec.
/// The slot must have no task that should run, except one on a drained node.
///
/// A slot in which the new spec has already started does not go back, because that version may have changed the data.
pub(crate) fn task_to_repeat<'s>(context: &ServiceContext<'_>, slot: &'s Slot) -> Option<&'s SlotTask> {
    if !is_paused(context.service) {
        return None;
    }
    let newest = slot.newest()?;
    // The stable tasks of a canary deployment are planned as a paused service that already has the spec that worked.
    let has_canaries = context.snapshot.service(&context.service.id).is_some_and(|s| s.progress.canary.is_some());
    if has_canaries && !newest.was_suspended() {
        return None;
    }
    // Tasks are sorted by spec version, so the update's failed tasks can come after the task that ran last.
    let was_current = context.snapshot.task(&newest.task.id).is_some_and(|stored| stored.should_run());
    let last = if was_current && newest.is_dirty(context) {
        newest
    } else {
        slot.present().rev().find(|item| may_have_started(&item.task))?
    };
    (last.is_dirty(context) && has_its_payloads(context, &last.task)).then_some(last)
}

pub(crate) fn is_paused(service: &Service) -> bool {
    service
        .current_update()
        .is_some_and(|update| matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused))
}

/// Returns true if another task can still get the task's secret and config data.
pub(crate) fn has_its_payloads(context: &ServiceContext<'_>, task: &Task) -> bool {
    task.spec.payloads().all(|payload| is_retained(context, &payload))
}

/// Gives the new task the spec of the old one.
pub(crate) fn repeat(context: &ServiceContext<'_>, old: &Task, new: &mut Task) {
    (new.spec, new.spec_version) = (old.spec.clone(), old.spec_version);
    (new.host_ports, new.inherited) = (old.host_ports.clone(), old.inherited.clone());
    if let Some(check) = old.failover.departure.as_ref().and_then(|_| Slot::served_ports(context, old)) {
        Arc::make_mut(new.inherited.get_or_insert_default()).port_check = Some(check);
    }
    // Addresses are allocated on the networks of the service's spec.
    let wanted = &context.service.spec.task;
    if !new.spec.swarm_networks().eq(wanted.swarm_networks()) {
        Arc::make_mut(&mut new.spec).networks.clone_from(&wanted.networks);
    }
    add_met_constraints(context, old, new);
}

/// Adds each of the service's constraints that the old task's node meets. A new constraint does not replace a task on
/// such a node, so that task's spec can lack a constraint that has long been in force, such as one for its data.
fn add_met_constraints(context: &ServiceContext<'_>, old: &Task, new: &mut Task) {
    let Some(node) = old.node_id.as_ref().and_then(|id| context.snapshot.node(id)) else { return };
    for constraint in context.service.spec.task.placement.iter().flat_map(|placement| &placement.constraints) {
        let is_known = new.spec.placement.as_ref().is_some_and(|own| own.constraints.contains(constraint));
        if !is_known && constraint.is_met_by(node) {
            Arc::make_mut(&mut new.spec).placement.get_or_insert_default().constraints.push(constraint.clone());
        }
    }
}

pub(crate) fn may_have_started(task: &Task) -> bool {
    let status = &task.status;
    status.running_at.is_some()
        || matches!(status.state, TaskState::Starting | TaskState::Running | TaskState::Complete | TaskState::Failed)
}

/// Returns true if this version of a secret's or config's data exists and is not about to be pruned.
fn is_retained(context: &ServiceContext<'_>, payload: &PayloadId) -> bool {
    let (snapshot, service) = (context.snapshot, context.service);
    let is_latest = snapshot.dependency(&payload.of).is_some_and(|of| of.data_version == payload.version);
    let is_kept_for_rollback = || {
        service.spec.task.dependencies().any(|of| of == payload.of)
            && service.specs().any(|spec| spec.task.payloads().any(|used| used == *payload))
    };
    snapshot.payload(payload).is_some() && (is_latest || snapshot.is_payload_in_use(payload) || is_kept_for_rollback())
}
