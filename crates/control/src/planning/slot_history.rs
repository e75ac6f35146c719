//! Reads from a slot's tasks where they had their data. Only these tasks know about data that has no record.

use crate::planning::slot::Slot;
use crate::volume_location::anonymous::anonymous_paths;
use crate::volume_location::local_paths;
use model::{ContainerStatus, DataSource, NodeId, OnNodeLoss, Service, Task, TaskSpec, TaskState};
use store::Snapshot;

/// Returns true if the service's label allows its tasks to leave their data behind.
pub(crate) fn is_disposable(service: &Service) -> bool {
    OnNodeLoss::from_labels(Some(&service.spec), None) == Some(OnNodeLoss::StartEmpty)
}

/// Returns true if the task's node is still in the swarm.
pub(crate) fn has_node(snapshot: &Snapshot, task: &Task) -> bool {
    task.node_id.as_ref().is_some_and(|id| snapshot.node(id).is_some())
}

/// Returns the data that the task has on its node, and that no volume operation can take along.
pub(crate) fn unmanaged_data(service: &Service, task: &Task) -> Vec<DataSource> {
    let anonymous = anonymous_paths(task).into_iter().filter(|path| !task.data().kept_volumes.contains_key(*path));
    let binds = local_paths(service, &task.spec).map(|path| DataSource::Bind(path.to_owned()));
    anonymous.map(|path| DataSource::Anonymous(path.to_owned())).chain(binds).collect()
}

/// Returns true if the specs describe the same container. They may differ in what changes without a request for a new
/// container: the versions of secrets and configs, the registry credentials and the placement rules.
pub(crate) fn is_same_container(old: &TaskSpec, new: &TaskSpec) -> bool {
    old == new || {
        let mut adjusted = TaskSpec { placement: new.placement.clone(), ..old.clone() };
        adjusted.set_registry_auth(new.registry_auth().cloned());
        new.matches_ignoring_data_versions(&adjusted)
    }
}

/// Returns the slot's tasks that have started, newest first.
pub(crate) fn started(slot: &Slot) -> impl Iterator<Item = &Task> {
    // A task that ends before it is healthy never reports `Running`, but its container has the data all the same.
    let took_over = |task: &Task| {
        let mounts_inherited =
            |c: &ContainerStatus| !task.inherited_volumes.is_empty() && !c.anonymous_names.is_empty();
        task.status.container.as_ref().is_some_and(|c| c.exit_code.is_some() || mounts_inherited(c))
    };
    let tasks = slot.present().rev().map(|item| item.task.as_ref());
    tasks.filter(move |task| (task.has_started() || took_over(task)) && task.job_iteration.is_none())
}

/// Returns the tasks whose anonymous volumes a container with this spec may take over, newest first. The first one has
/// the slot's current data.
pub(crate) fn holders<'a>(
    service: &Service,
    slot: &'a Slot,
    spec: &'a TaskSpec,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    let mut crosses_updates = service.progress.data.is_compose;
    started(slot).filter(move |task| {
        // A task that only inherits volumes does not count until its container is known to mount them. Until then, the
        // container of its predecessor must stay, because removing that container would delete them.
        let Some(container) = &task.status.container else { return false };
        let has_volumes = !container.anonymous_names.is_empty();
        // A version without anonymous volumes passes none on.
        crosses_updates &= has_volumes || task.status.running_at.is_none();
        let is_kept = task.desired != TaskState::Remove || task.parked.is_some();
        has_volumes && is_kept && (crosses_updates || is_same_container(&task.spec, spec))
    })
}

/// Returns true if the node of the slot's last finished task could not start it.
pub(super) fn failed_to_start(slot: &Slot) -> bool {
    let last = slot.present().rfind(|item| item.task.node_id.is_some() && !item.is_wanted());
    last.is_some_and(|item| item.ended_on_its_own() && !item.task.has_started())
}

/// Returns the node on which the slot ran before the migration from Docker Swarm. That node is preferred because it has
/// the image and the data of bind mounts.
///
/// The preference also applies to restarts, because tasks often exit when all services start at the same time. It lasts
/// while all of the slot's later assigned tasks ran on that node and ended as `Complete` or `Failed`.
pub(super) fn node_before_migration(slot: &Slot) -> Option<NodeId> {
    let origin = &slot.present().find(|item| item.was_stopped_for_migration())?.task;
    let has_exited = |task: &Task| matches!(task.status.state, TaskState::Complete | TaskState::Failed);
    let mut later = slot.present().filter(|item| item.task.node_id.is_some() && item.task.id != origin.id);
    origin.node_id.clone().filter(|_| later.all(|item| item.task.node_id == origin.node_id && has_exited(&item.task)))
}
