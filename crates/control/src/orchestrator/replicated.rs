//! The replicated orchestrator: keeps the number of slots equal to the service's replica count. A slot is one numbered
//! replica, with its current task and its earlier tasks.

use crate::orchestrator::restart::{ShutdownState, shutdown_state};
use crate::planning::context::ServiceContext;
use crate::planning::slot::{self, RestartState, Slot, SlotTask, Slots, StopMode};
use crate::volume_location::VolumeLocator;
use crate::volumes::local_data;
use model::{SlotId, SlotKey, TaskState};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long after a scaling step its measurements of the slots are still used.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(60);

/// Scales the service up or down. New slots get the lowest free numbers. One call creates at most `context.slot_budget`
/// slots. Returns true if more slots are still needed.
pub(crate) fn scale(context: &ServiceContext<'_>, slots: &mut Slots) -> bool {
    let desired = usize::try_from(context.service.spec.replicas().unwrap_or(0)).unwrap_or(usize::MAX);
    let occupied = slots.values().filter(|s| s.is_occupied()).count();
    if occupied < desired {
        let to_create = (desired - occupied).min(context.slot_budget);
        scale_up(context, slots, to_create);
        to_create < desired - occupied
    } else {
        if occupied > desired {
            scale_down(context, slots, desired);
        }
        false
    }
}

fn scale_up(context: &ServiceContext<'_>, slots: &mut Slots, count: usize) {
    let taken: BTreeSet<&SlotKey> = slots.values().filter(|s| s.is_occupied()).map(|s| &s.key).collect();
    let keys = (1..).map(|n| SlotKey { run: None, slot: SlotId::Number(n) });
    // Slots whose last task must end before the next one starts come first, and then those that have kept their data.
    let mut parked = awaited_slots(context, slots);
    let with_data = local_data::parked_slots(context, slots).into_iter().filter(|key| !parked.contains(key));
    parked.append(&mut with_data.collect());
    let taken: BTreeSet<&SlotKey> = taken.into_iter().chain(&parked).collect();
    let free: Vec<SlotKey> = parked.iter().cloned().chain(keys.filter(|k| !taken.contains(k))).take(count).collect();
    for key in free {
        slot::get_or_insert(slots, key).add(context, RestartState::default());
    }
}

/// Returns the removed slots whose task may still be running, if the service waits for such tasks (see `lost_tasks`).
/// A new slot with another number would start beside that task.
fn awaited_slots(context: &ServiceContext<'_>, slots: &Slots) -> Vec<SlotKey> {
    let waits = context.stored_service().never_runs_twice();
    let may_run = |item: &SlotTask| shutdown_state(context.snapshot, &item.task) != ShutdownState::Ended;
    let awaited = slots.values().filter(|slot| waits && !slot.is_occupied() && slot.present().any(may_run));
    awaited.map(|slot| slot.key.clone()).collect()
}

/// Removes all but `keep` slots. Slots without a running task are removed first, then those that the autoscaler found
/// least busy, and then those on the nodes with the most replicas.
///
/// Two rules override this order, so that the remaining replicas keep their data. If each slot has its own volume, the
/// slots with the lowest numbers are kept. When scaling to one replica, the slot on the node that holds the service's
/// volume is kept.
fn scale_down(context: &ServiceContext<'_>, slots: &mut Slots, keep: usize) {
    let by_number = context.service.local_mounts(1).any(|mount| mount.per_slot);
    let home = (keep == 1).then(|| VolumeLocator::new(context.snapshot).home_node(context.service)).flatten();
    let has_volumes =
        |task: &model::Task| context.service.kept_volumes().next().is_none() || !task.data().kept_volumes.is_empty();
    let is_home = |slot: &Slot| {
        home.is_some() && slot.present().any(|i| i.is_wanted() && i.task.node_id == home && has_volumes(&i.task))
    };
    let step = context.service.progress.scaling.last().filter(|step| context.now.since(step.at) < MEASUREMENT_LIFETIME);
    let busyness = |key: &SlotKey| match &key.slot {
        SlotId::Number(number) => step.and_then(|step| step.busy_slots.get(number)).copied().unwrap_or(0),
        SlotId::Node(_) => 0,
    };
    let mut occupied: Vec<_> = slots.iter().filter(|(_, s)| s.is_occupied()).collect();
    occupied.sort_by_key(|(key, _)| Reverse(busyness(key)));
    let mut copies: BTreeMap<_, usize> = BTreeMap::new();
    let mut order = Vec::new();
    for (key, slot) in occupied {
        let on = running_on(slot);
        let copy = on.as_ref().map_or(0, |node| {
            let copies = copies.entry(node.clone()).or_default();
            *copies += 1;
            *copies
        });
        let (has_data, level) = (by_number || is_home(slot), Reverse(if by_number { 0 } else { busyness(key) }));
        let rank = if has_data { (false, false, level, 0) } else { (true, on.is_none(), level, copy) };
        order.push((rank, key.clone()));
    }
    order.sort_unstable();
    for (_, key) in order.into_iter().skip(keep) {
        let items = slots.get_mut(&key).map(|s| &mut s.items);
        items.into_iter().flatten().for_each(|i| i.stop(StopMode::Remove));
    }
}

fn running_on(slot: &Slot) -> Option<model::NodeId> {
    let running = |i: &&SlotTask| i.is_wanted() && i.task.status.state == TaskState::Running;
    slot.present().find(running).and_then(|i| i.task.node_id.clone())
}
