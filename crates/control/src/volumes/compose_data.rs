//! Records where the single replica of a Compose service has its anonymous volumes and host paths.
//!
//! Only the node knows the volumes that an image declares, so they become *kept volumes* when a task reports them.
//! From then on they count among the service's local mounts, like named volumes.

use crate::planning::plan::Planner;
use crate::planning::slot::{Slot, Slots};
use crate::planning::slot_history::is_same_container;
use crate::volume_location::has_current_files;
use crate::volume_location::local_paths;
use model::{AnonymousVolumes, LocalMount, NodeId, STACK_LABEL, Service, Task, TaskData, TaskState};
use std::collections::BTreeSet;
use store::Snapshot;

/// Gives a service Compose's behavior. A new one continues with the anonymous volumes of an earlier one of its name.
pub fn mark_as_compose(snapshot: &Snapshot, service: &mut Service) {
    let was_compose = std::mem::replace(&mut service.progress.data.is_compose, true);
    service.progress.data.has_one_copy = has_one_copy(snapshot, service);
    if was_compose || service.spec.mode.is_job() || snapshot.tasks_of_service(&service.id).next().is_some() {
        return;
    }
    let recorded = recorded_volumes(snapshot, service, None);
    service.progress.data.kept_volumes = recorded;
}

/// Returns the value that [`model::ServiceData::has_one_copy`] should have.
fn has_one_copy(snapshot: &Snapshot, service: &Service) -> bool {
    let data = &service.progress.data;
    if !data.is_compose || service.spec.asks_for_separate_copies() {
        return false;
    }
    let is_split = |mount: LocalMount| snapshot.volume(&mount.name).is_some_and(|volume| volume.separate.len() > 1);
    let has_copy = |task: &Task| {
        let counts = task.is_active() || task.has_started() && !service.spec.mode.has_single_slot();
        counts && task.spec.has_local_volumes()
    };
    let is_on_one_node = || {
        let tasks = snapshot.tasks_of_service(&service.id).filter(|task| has_copy(task));
        let mut nodes = tasks.filter_map(|task| task.node_id.as_ref());
        nodes.next().is_none_or(|first| nodes.all(|node| node == first))
    };
    data.has_one_copy || !service.local_mounts(1).any(is_split) && is_on_one_node() && snapshot.is_upgraded()
}

/// Stores whether the replicas share one copy of their volumes. The result is that of [`record_compose_data`].
pub(crate) fn record_copy_count(planner: &mut Planner<'_>, service: &Service) -> bool {
    let has_one_copy = has_one_copy(planner.snapshot, service);
    let is_outdated = has_one_copy != service.progress.data.has_one_copy;
    if is_outdated {
        let mut service = service.clone();
        service.progress.data.has_one_copy = has_one_copy;
        planner.update(service);
    }
    is_outdated
}

/// Returns the newest kept volume that the service has ever had at each path, on `node` or else anywhere.
fn recorded_volumes(snapshot: &Snapshot, service: &Service, node: Option<&NodeId>) -> AnonymousVolumes {
    let (name, stack) = (&service.spec.name, service.spec.labels.get(STACK_LABEL));
    let own = snapshot.volumes().filter_map(|volume| {
        let mount = volume.anonymous.as_ref().filter(|mount| mount.service == *name && Some(&mount.stack) == stack)?;
        volume.copy_of(name).filter(|copy| node.is_none_or(|node| *node == copy.node))?;
        Some((volume.meta.created_at, mount.path.clone(), volume.id.clone()))
    });
    own.collect::<BTreeSet<_>>().into_iter().map(|(_, path, volume)| (path, volume)).collect()
}

/// Stores the data of the task that started last. Returns true if the service or a task changes. The control loops
/// must then wait for the next pass, in which the snapshot has these changes.
pub(crate) fn record_compose_data(planner: &mut Planner<'_>, service: &Service, slots: &mut Slots) -> bool {
    let (snapshot, mode) = (planner.snapshot, &service.spec.mode);
    if !service.progress.data.is_compose || !mode.has_single_slot() {
        return false;
    }
    let occupied: Vec<&Slot> = slots.values().filter(|slot| slot.is_occupied()).collect();
    let started = |slot: &&Slot| {
        let is_current =
            |task: &Task| task.has_started() && task.desired != TaskState::Remove && !service.is_canary(task);
        slot.present().rfind(|item| is_current(&item.task)).map(|item| item.task.clone())
    };
    // During a scale-down, it is still open which replica stays.
    let Some(last) = occupied.iter().rev().find_map(started).filter(|_| mode.is_job() || occupied.len() == 1) else {
        return false;
    };
    let Some(node) = &last.node_id else { return false };
    let mut data = service.progress.data.clone();
    for path in local_paths(service, &last.spec).filter(|path| has_current_files(service, &last, path)) {
        let location = data.paths.entry(path.to_owned()).or_default();
        location.with_data = BTreeSet::from([node.clone()]);
        location.lacking.remove(node);
    }
    let mut has_edits = false;
    if let Some(reported) =
        last.status.container.as_ref().map(|container| &container.anonymous_names).filter(|_| !mode.is_job())
    {
        if !is_same_container(&last.spec, &service.spec.task) {
            // The next version may declare a path that an earlier one had, for example in a rollback.
            for (path, volume) in recorded_volumes(snapshot, service, Some(node)) {
                data.kept_volumes.entry(path).or_insert(volume);
            }
        } else if last.status.state == TaskState::Running {
            data.kept_volumes.clear();
        }
        data.kept_volumes.extend(reported.clone());
        let items = slots.values_mut().flat_map(Slot::present_mut);
        for item in items.filter(|i| i.task.id == last.id || i.is_unplaced() && !service.is_canary(&i.task)) {
            let mut kept_volumes = data.kept_volumes.clone();
            kept_volumes.retain(|path, _| item.task.spec.allows_anonymous_volume(path));
            if kept_volumes != item.task.data().kept_volumes {
                let changed = TaskData { kept_volumes, ..item.task.data().clone() };
                item.edit().set_data(changed);
                has_edits = true;
            }
        }
    }
    if data == service.progress.data {
        return has_edits;
    }
    let mut service = service.clone();
    service.progress.data = data;
    planner.update(service);
    true
}
