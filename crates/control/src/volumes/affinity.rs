//! Applies a slot's [`Ties`] in a plan.

use super::drain;
use crate::planning::context::ServiceContext;
use crate::planning::plan::Planner;
use crate::planning::slot::{Slot, SlotTask};
use crate::planning::ties::Ties;
use crate::volume_location::{VolumeLocation, hold_reason, pinned_volumes};
use model::{Availability, NodeId, NodeState, Task, TaskState, VolumeName};
use store::{Check, ObjectId};

/// Returns the ties of a task that the plan is about to place. If it is a canary, `stable` has the slot's other tasks.
pub(crate) fn ties_in_plan(
    context: &ServiceContext<'_>,
    planner: &mut Planner<'_>,
    (slot, stable): (&Slot, Option<&Slot>),
    task: &Task,
) -> Ties {
    // A new volume policy takes effect even while the update is deferred.
    let (snapshot, service) = (context.snapshot, context.stored_service());
    let ties = Ties::of(&mut planner.volumes, service, (slot, stable), task);
    let is_free = task.has_local_volumes() && hold_reason(snapshot, task).is_none();
    let drained = || is_free.then(|| drain::restart_node(snapshot, service, task, context.now)).flatten();
    if let Some(node) = paused_node(context, slot).or_else(drained) {
        return ties.resuming_on(node);
    }
    ties.abandoned().iter().for_each(|location| check_failover(planner, location));
    if is_free && context.bugs.abandon_volumes.is_on() { Ties::default() } else { ties }
}

/// Returns the paused node on which the slot's unplaced task resumes after a suspension. A paused node keeps its
/// tasks, so it takes back one that was only interrupted. It takes no other version of that task.
fn paused_node(context: &ServiceContext<'_>, slot: &Slot) -> Option<NodeId> {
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
        && pinned_volumes(&next.task, context.service).all(is_there)
        && hold_reason(snapshot, &next.task).is_none();
    resumes.then(|| node.id.clone())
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
