//! Tells a task's node what to expect of the task's data, and records the data that the task leaves behind.

use super::mounts::{expected_path_marks, may_be_older};
use crate::hostnames;
use crate::planning::context::ServiceContext;
use crate::planning::slot::{Slot, Slots};
use crate::planning::slot_history::is_disposable;
use crate::planning::ties::Ties;
use crate::volume_location::{Evidence, observe, on_node_loss, pinned_volumes};
use model::{CopyOrigin, LocalMount, NodeId, OnNodeLoss, Service, Task, TaskCause, TaskData, Timestamp, VolumeName};
use std::collections::BTreeMap;
use store::Snapshot;

/// Completes a task that is being assigned to `node`.
pub(crate) fn describe_data(context: &ServiceContext<'_>, task: &mut Task, node: &NodeId, ties: &Ties) {
    let (snapshot, service) = (context.snapshot, context.stored_service());
    let directory = |LocalMount { name, .. }: LocalMount| {
        snapshot.volume(&name).filter(|volume| volume.copies.iter().any(model::VolumeCopy::is_foreign))?;
        let mut copies = observe(snapshot, &name, Evidence::Started).copies.into_iter();
        match copies.find(|copy| copy.node == *node && !copy.services.is_empty())?.origin {
            CopyOrigin::Directory(path) => Some((name, path)),
            CopyOrigin::Swarm | CopyOrigin::Volume => None,
        }
    };
    let mut kept_volumes = task.data().kept_volumes.clone();
    kept_volumes.retain(|path, _| task.spec.allows_anonymous_volume(path));
    task.inherited_volumes.clone_from(&kept_volumes);
    task.set_data(TaskData {
        is_compose: service.progress.data.is_compose,
        creates_paths: service.progress.data.is_compose && !misses_files(snapshot, service, task, node),
        is_exclusive: service.progress.data.is_exclusive && !service.shares_data(),
        kept_volumes,
        directories: task.local_mounts().filter_map(directory).collect(),
        left_behind: if context.bugs.leave_data_silently.is_on() {
            Vec::new()
        } else {
            ties.left_behind(snapshot, node)
        },
        marks: BTreeMap::new(),
        path_marks: expected_path_marks(snapshot, service, task, node),
        hostname: hostnames::of_task(snapshot, service, task),
    });
    task.required_volumes = required_volumes(context, task, node);
    let marks = expected_marks(snapshot, service, task, node);
    task.set_data(TaskData { marks, ..task.data().clone() });
}

/// Returns true if another suitable node has files in one of the task's bind mounts, and `node` has none. An empty
/// directory in their place would hide that.
fn misses_files(snapshot: &Snapshot, service: &Service, task: &Task, node: &NodeId) -> bool {
    let is_suitable = |id: &NodeId| snapshot.node(id).is_some_and(|other| task.spec.is_allowed_on(other));
    let mut found = task.spec.bind_sources().filter_map(|path| service.progress.data.paths.get(path));
    !is_disposable(service)
        && found.any(|at| {
            at.is_shared && at.lacking.contains(node)
                || !at.with_data.contains(node) && at.with_data.iter().any(is_suitable)
        })
}

/// Returns the task's pinned volumes that must already exist on `node`, because their current copy is there. If such a
/// volume is missing, its data was lost, and an empty volume would hide the loss.
fn required_volumes(context: &ServiceContext<'_>, task: &Task, node: &NodeId) -> Vec<VolumeName> {
    let (snapshot, service) = (context.snapshot, context.stored_service());
    pinned_volumes(task, service).filter(|name| may_start_empty(snapshot, service, name, node) == Some(false)).collect()
}

/// Returns [`TaskData::marks`]. A volume that the task may lack entirely may also be older.
fn expected_marks(
    snapshot: &Snapshot,
    service: &Service,
    task: &Task,
    node: &NodeId,
) -> BTreeMap<VolumeName, Timestamp> {
    let expected = |name: VolumeName| {
        let recorded = || observe(snapshot, &name, Evidence::Started).marks.get(node).copied();
        let mark = task.required_volumes.contains(&name).then(recorded).flatten();
        (name, mark.unwrap_or_default())
    };
    pinned_volumes(task, service).filter(|_| snapshot.is_upgraded()).map(expected).collect()
}

/// Returns whether all services that share the node's current copy have the `start-empty` policy, or `None` without such
/// a copy. One service must not create an empty volume where another service expects its data.
fn may_start_empty(snapshot: &Snapshot, service: &Service, name: &VolumeName, node: &NodeId) -> Option<bool> {
    let volume = observe(snapshot, name, Evidence::Started);
    let copy = volume.copies.iter().find(|copy| copy.node == *node && !copy.services.is_empty())?;
    let users = copy.services.iter().filter_map(|name| snapshot.service_named(name)).map(AsRef::as_ref);
    Some(users.chain([service]).all(|user| on_node_loss(snapshot, user) == OnNodeLoss::StartEmpty))
}

/// Lets waiting tasks start once a user has allowed that: with an empty volume in place of a missing one, on an older
/// state of a host path, or beside a foreign container.
pub(crate) fn release_waiting_tasks(context: &ServiceContext<'_>, slots: &mut Slots) {
    let snapshot = context.snapshot;
    let service = context.stored_service();
    let waits = |task: &Task| task.is_active() && task.status.cause == Some(TaskCause::WaitingForVolume);
    for item in slots.values_mut().flat_map(Slot::present_mut).filter(|item| waits(&item.task)) {
        if item.task.data().is_exclusive && service.shares_data() {
            let shared = TaskData { is_exclusive: false, ..item.task.data().clone() };
            item.edit().set_data(shared);
        }
        let mut data = item.task.data().clone();
        for (_, mark) in data.path_marks.iter_mut().filter(|(path, _)| may_be_older(service, path)) {
            *mark = Timestamp::default();
        }
        if data != *item.task.data() {
            item.edit().set_data(data);
        }
        let Some(node) = &item.task.node_id else { continue };
        let mut required = item.task.required_volumes.clone();
        required.retain(|name| match item.task.local_mounts().all(|mount| mount.name != *name) {
            true => !is_disposable(service),
            false => may_start_empty(snapshot, service, name, node) != Some(true),
        });
        if required != item.task.required_volumes {
            let mut data = item.task.data().clone();
            data.marks.retain(|name, _| required.contains(name));
            item.edit().set_data(data);
            item.edit().required_volumes = required;
        }
    }
}
