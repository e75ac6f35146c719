//! Refuses a backup, move or restore that would omit or lose the data in an anonymous volume.
//!
//! An image's `VOLUME` is easy to overlook, so only such volumes are refused. A mount without a source declares that
//! its files need not be backed up or moved.

use super::advance::is_on_lost_node;
use control::volume_location::anonymous::{anonymous_paths, tasks_with_data};
use model::{MountKind, OperationKind, Task, VolumeFailure, VolumeName, VolumeOperation, VolumeUsage};
use std::collections::BTreeMap;
use std::path::Path;
use store::Snapshot;

/// An anonymous volume that the image of a task declares.
pub struct DeclaredVolume<'a> {
    task: &'a Task,
    path: &'a str,
}

/// Returns the anonymous volumes that the operation has to consider.
pub fn declared<'a>(snapshot: &'a Snapshot, operation: &'a VolumeOperation) -> Vec<DeclaredVolume<'a>> {
    // A task on a lost node must not block a restore, because the user cannot copy its files out.
    let tasks = tasks_with_data(snapshot, operation).into_iter().filter(|task| !is_on_lost_node(snapshot, task));
    let of_task = |task: &'a Task| {
        let is_kept = move |path: &str| {
            task.data().kept_volumes.contains_key(path)
                || task.anonymous_volumes().get(path).is_some_and(|name| operation.volumes.contains_key(name))
        };
        let paths = anonymous_paths(task).into_iter();
        let paths = paths.filter(move |path| task.spec.mount_at(path).is_none() && !is_kept(path));
        paths.map(move |path| DeclaredVolume { task, path })
    };
    tasks.flat_map(of_task).collect()
}

impl DeclaredVolume<'_> {
    /// Returns the volume's name, unless release 0.2.0 stored the task's status.
    pub fn name(&self) -> Option<&VolumeName> {
        self.task.anonymous_volumes().get(self.path)
    }

    /// Checks the operation. `usage` has the sizes of this volume and of the operation's volumes.
    ///
    /// # Errors
    /// Fails if the operation must not proceed.
    pub fn check(
        &self,
        operation: &VolumeOperation,
        usage: &BTreeMap<VolumeName, VolumeUsage>,
    ) -> Result<(), VolumeFailure> {
        let (task, path) = (self.task, self.path);
        let mounts = || task.spec.container().into_iter().flat_map(|spec| &spec.mounts);
        let is_named = |mount: &&model::Mount| mount.kind == MountKind::Volume && !mount.source.is_empty();
        let above = mounts().filter(|mount| Path::new(path).starts_with(&mount.target));
        let above = above.max_by_key(|mount| Path::new(&mount.target).components().count()).filter(is_named);
        let below = mounts().filter(is_named).find(|mount| Path::new(&mount.target).starts_with(path));

        let has_bytes = |name: &VolumeName| usage.get(name).is_some_and(|usage| usage.bytes > 0);
        let has_data = self.name().is_some_and(has_bytes);
        let may_have_data = has_data || self.name().is_none();
        let is_backup = matches!(operation.kind, OperationKind::Backup(_));
        let relocates = !is_backup && operation.target != operation.source;
        let would_save_nothing = has_data && !operation.volumes.keys().any(has_bytes);

        // Files below a named volume's mount point appear to be in that volume, so refuse even before they exist.
        if above.is_some() || may_have_data && (relocates || is_backup && (below.is_some() || would_save_nothing)) {
            let first = operation.volumes.keys().next().map_or("", VolumeName::as_str);
            let volume = above.or(below).map_or(first, |mount| mount.source.as_str());
            return Err(VolumeFailure::permanent(format!(
                "the files in {path} of service {} are not in volume {volume}: the image declares that path as an \
                 anonymous volume, which is neither backed up nor moved; copy the files out of the task with `docker \
                 cp` and mount a named volume at {path}, or, if they are disposable, add a mount without a source there",
                task.service_name
            )));
        }
        Ok(())
    }
}
