//! Notices that the disk of a volume or a host path has gone back in time, by comparing its
//! [mark](model::Volume::marks) with the one that the managers know.

use crate::AgentContext;
use model::{Task, Timestamp, VolumeFailure, VolumeName};

/// Raises the volume's mark to `next`, unless it is lower than `expected`. A volume that cannot have a mark passes.
pub(crate) async fn advance(
    context: &AgentContext,
    volume: &VolumeName,
    expected: Timestamp,
    next: Timestamp,
) -> Result<(), VolumeFailure> {
    let (engine, next) = (&context.engine, next.max(expected));
    let is_checked = !context.config.injected_bugs.ignore_marks.is_on();
    let _marking = context.marking.lock().await;
    match engine.volume_mark(volume).await? {
        Some(mark) if mark < expected && is_checked => Err(VolumeFailure::permanent(format!(
            "the node's disk has gone back in time, so volume {volume} lacks its latest writes; to continue from a \
             backup, run `swarmlite volume restore {volume}`, or with the older data, `swarmlite volume revert --node \
             {} --copy {volume} {volume}`",
            context.config.node_id
        ))),
        mark => engine.volume_set_mark(volume, next.max(mark.unwrap_or_default())).await,
    }
}

/// Describes the first of the task's host paths that has gone back in time. A path without a mark passes.
pub(crate) async fn older_path(context: &AgentContext, task: &Task) -> Option<String> {
    for (path, expected) in &task.data().path_marks {
        if context.engine.path_mark(path).await.is_some_and(|mark| mark < *expected) {
            return Some(format!(
                "host path {path}: the node's disk has gone back in time, so the directory lacks its latest writes; \
                 restore them if you can, and then run `swarmlite service update --label-add {} {}`",
                text::shell_word(&format!("{}={path}", labels::VOLUME_RELEASE)),
                task.service_name
            ));
        }
    }
    None
}

/// Raises the marks of the task's host paths to its creation time.
pub(crate) async fn raise_paths(context: &AgentContext, task: &Task) {
    for (path, expected) in &task.data().path_marks {
        let next = task.meta.created_at.max(*expected);
        let _marking = context.marking.lock().await;
        if context.engine.path_mark(path).await < Some(next) {
            context.engine.set_path_mark(path, next).await;
        }
    }
}
