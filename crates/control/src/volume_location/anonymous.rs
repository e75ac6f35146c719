//! Finds the anonymous volumes of tasks.

use model::{Task, VolumeOperation};
use std::collections::BTreeMap;
use store::Snapshot;

/// Returns the container paths of the task's anonymous volumes. A status that release 0.2.0 stored has only these.
pub fn anonymous_paths(task: &Task) -> Vec<&str> {
    let reported =
        task.status.container.iter().flat_map(|c| c.anonymous_volumes.iter().chain(c.anonymous_names.keys()));
    // A container mounts only those inherited volumes that its image declares.
    let is_reported = task.has_started() && task.status.container.is_some();
    let expected = task.anonymous_volumes().keys().filter(|_| !is_reported);
    let mut paths: Vec<&str> = reported.chain(expected).map(String::as_str).collect();
    paths.sort();
    paths.dedup();
    paths
}

/// Returns the tasks that have data on the operation's source node and mount one of its volumes.
pub fn tasks_with_data<'a>(snapshot: &'a Snapshot, operation: &'a VolumeOperation) -> Vec<&'a Task> {
    let tasks = operation.volumes.keys().flat_map(|name| snapshot.tasks_mounting(name)).map(AsRef::as_ref);
    let tasks = tasks.filter(|task| task.node_id == operation.source && task.job_iteration.is_none());
    let tasks = tasks.filter(|task| !task.status.state.is_terminal() || task.parked.is_some());
    tasks.map(|task| (&task.id, task)).collect::<BTreeMap<_, _>>().into_values().collect()
}
