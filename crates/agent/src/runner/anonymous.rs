//! Passes anonymous volumes from one task's container to the next, and deletes them with the last task that has them.

use super::Runner;
use crate::collector;
use engine::EngineError;
use model::{ContainerSpec, Mount, MountKind, RemovalFacts, Task};
use std::path::Path;

// === impl Runner ===

impl Runner {
    /// Mounts the volumes that the task inherits, in place of the empty ones that the engine would create for a mount
    /// without a source or for a `VOLUME` of the image. The engine must have the image.
    pub(super) async fn mount_inherited(&self, task: &Task, spec: &mut ContainerSpec) -> Result<(), EngineError> {
        // If the container is created again, the leader may have recorded the names of the first one's volumes.
        let mut volumes = self.status.container.as_ref().map(|c| c.anonymous_names.clone()).unwrap_or_default();
        volumes.extend(task.inherited_volumes.clone());
        if volumes.is_empty() {
            return Ok(());
        }
        let declared = self.context.engine.image_volumes(&spec.image).await?;
        for (target, name) in volumes {
            let (source, is_target) = (name.to_string(), |path: &String| Path::new(path) == Path::new(&target));
            match spec.mounts.iter_mut().find(|mount| is_target(&mount.target)) {
                Some(mount) if mount.kind == MountKind::Volume && mount.source.is_empty() => mount.source = source,
                None if declared.iter().any(is_target) => {
                    spec.mounts.push(Mount { kind: MountKind::Volume, source, target, ..Mount::default() });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Deletes the anonymous volumes of a deleted task, unless they are kept or another task has them. Those of a job
    /// hold no data that a later run would see, so they are not retired.
    pub(super) async fn remove_anonymous_volumes(&self, task: &Task) {
        let task = Task { status: self.status.clone(), ..task.clone() };
        for volume in task.anonymous_volumes().values() {
            if self.context.kept_volumes.contains(volume)
                || self.context.keepers.is_protected(volume)
                || self.worker.has_other_task_with(volume, &task.id)
            {
                continue;
            }
            self.context.keepers.release(volume).await;
            // This fails if another deleted task still has a container. That task's runner then removes the volume.
            let facts = RemovalFacts { is_scratch: task.job_iteration.is_some(), ..RemovalFacts::default() };
            if let Err(error) = collector::delete(&self.context, volume, facts).await {
                tracing::info!(task = %task.id, %volume, "did not remove an anonymous volume: {error}");
            }
        }
    }
}
