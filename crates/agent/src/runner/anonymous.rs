//! Passes anonymous volumes from one task's container to the next, and deletes them with the last task that has them.

use super::Runner;
use model::{ContainerSpec, Mount, MountKind, Task};
use std::path::Path;

/// Mounts the volumes that the task inherits, in place of the empty ones that the engine would create.
pub(super) fn mount_inherited(task: &Task, spec: &mut ContainerSpec) {
    for (path, name) in &task.inherited_volumes {
        let source = name.to_string();
        match spec.mounts.iter_mut().find(|mount| Path::new(&mount.target) == Path::new(path)) {
            Some(mount) if mount.kind == MountKind::Volume && mount.source.is_empty() => mount.source = source,
            Some(_) => {}
            None => {
                spec.mounts.push(Mount { kind: MountKind::Volume, source, target: path.clone(), ..Mount::default() });
            }
        }
    }
}

// === impl Runner ===

impl Runner {
    /// Deletes the anonymous volumes of a deleted task, unless another task has them. The engine does not delete an
    /// inherited volume with its container, because the container mounts it by name.
    pub(super) async fn remove_anonymous_volumes(&self, task: &Task) {
        let task = Task { status: self.status.clone(), ..task.clone() };
        for volume in task.anonymous_volumes().values() {
            if self.worker.has_other_task_with(volume, &task.id) {
                continue;
            }
            self.context.keepers.release(volume).await;
            // This fails if another deleted task still has a container. That task's runner then removes the volume.
            if let Err(error) = self.context.engine.volume_remove(volume).await {
                tracing::info!(task = %task.id, %volume, "did not remove an anonymous volume: {error}");
            }
        }
    }
}
