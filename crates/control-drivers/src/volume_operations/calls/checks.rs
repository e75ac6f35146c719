//! The questions that an operation asks the nodes before it stops a task or deletes data.

use super::{Attempt, Outcome, unexpected_response};
use control::volume_location::node_name;
use control::volume_moves::group::{current_copies, locate, unfinished_tasks};
use control::volume_moves::require_reachable;
use features::volume_operations::arriving_tasks;
use model::{
    NodeId, OperationKind, OperationPhase, Timestamp, VolumeFailure, VolumeName, VolumeOperation, VolumeRequest,
    VolumeResponse, VolumeUsage,
};

/// The ways around a target that cannot run a service, apart from correcting the cause.
pub(super) const REMEDIES: &str = "choose another node, or scale the service to 0 to transfer only its data";
/// The free disk space and inodes that are enough to create a container.
const RESTART_BYTES: u64 = 8 << 20;
const RESTART_INODES: u64 = 100;

impl Attempt<'_> {
    /// Raises the [marks](model::Volume::marks) of the source's copies. Fails if one has gone back in time, because a
    /// backup or a move would pass its data off as the newest. `floor` returns a mark that the volume's record lacks.
    pub(super) async fn mark_source(
        &self,
        floor: impl Fn(&VolumeName) -> Option<Timestamp>,
        next: Timestamp,
    ) -> Outcome {
        let source = self.source()?;
        for volume in self.operation.volumes.keys().filter(|name| name.host_path().is_none()).cloned() {
            let expected = self.snapshot.volume(&volume).and_then(|record| record.marks.get(source).copied());
            let expected = expected.max(floor(&volume)).unwrap_or_default();
            self.call(source, VolumeRequest::Mark { volume, expected, next }).await?;
        }
        Ok(())
    }

    /// Fails if the target knows that a task could not start there. A return is not checked, because its tasks ran on
    /// that node a moment ago.
    pub(super) async fn check_tasks(&self) -> Outcome {
        let (target, tasks) = (self.target()?, arriving_tasks(self.snapshot, self.operation));
        if tasks.is_empty() || self.operation.details.undoes.is_some() {
            return Ok(());
        }
        match self.call(target, VolumeRequest::CheckTasks { tasks }).await? {
            VolumeResponse::Obstacles(obstacles) if obstacles.is_empty() => Ok(()),
            VolumeResponse::Obstacles(obstacles) => Err(VolumeFailure::permanent(format!(
                "node {} cannot run {}; correct that, {REMEDIES}",
                node_name(self.snapshot, target),
                obstacles.join("; nor ")
            ))),
            _ => Err(unexpected_response()),
        }
    }

    /// Fails if the source's disk is so full that the engine could not replace a task that the operation stops.
    pub(super) async fn check_space_to_restart(&self) -> Outcome {
        if unfinished_tasks(self.snapshot, self.operation).next().is_none() {
            return Ok(());
        }
        let request = VolumeRequest::Inspect { volumes: Vec::new(), allow_cached: true, allow_partial: false };
        let VolumeResponse::Usage { free_bytes, free_inodes, .. } = self.call(self.source()?, request).await? else {
            return Err(unexpected_response());
        };
        if free_bytes >= RESTART_BYTES && free_inodes.is_none_or(|inodes| inodes >= RESTART_INODES) {
            return Ok(());
        }
        Err(VolumeFailure::permanent(format!(
            "the disk of node {} is full, so the tasks could not start again after the backup; free some space, or \
             scale their services to 0",
            node_name(self.snapshot, self.source()?)
        )))
    }

    /// Returns the data that earlier operations have yet to copy to this operation's target. Omits an operation whose
    /// source does not answer, because that operation is about to fail.
    pub(super) async fn incoming_data(&self) -> Vec<VolumeUsage> {
        let is_earlier = |other: &VolumeOperation| match other.phase {
            OperationPhase::Preparing => other.meta.version < self.operation.meta.version,
            OperationPhase::Copying => other.live_passes == 0,
            _ => false,
        };
        let mut incoming = Vec::new();
        for other in self.snapshot.volume_operations().filter(|o| o.target == self.operation.target && is_earlier(o)) {
            for (name, volume) in &other.volumes {
                let size = match (&other.kind, &other.source, &volume.backup) {
                    (OperationKind::Move, Some(source), _) => self.size_of(source, name, true).await.ok().flatten(),
                    (_, _, backup) => backup.as_ref().map(|backup| (backup.bytes.unwrap_or(0), backup.files)),
                };
                let Some((bytes, files)) = size else { continue };
                let staged = match (&other.target, &volume.staging) {
                    (Some(target), Some(staging)) => self.size_of(target, &staging.name, false).await.ok().flatten(),
                    _ => None,
                };
                let (staged_bytes, staged_files) = staged.unwrap_or_default();
                let (bytes, files) = (bytes.saturating_sub(staged_bytes), files.saturating_sub(staged_files));
                incoming.push(VolumeUsage { bytes, files, ..VolumeUsage::default() });
            }
        }
        incoming
    }

    /// Fails if the `stale` copies may be the volume's only data, because its current copy is missing or empty.
    pub(super) async fn check_current_copy(&self, stale: &[(NodeId, VolumeName)]) -> Outcome {
        for name in self.operation.volumes.keys() {
            let volume = locate(self.snapshot, name);
            let mut largest = None;
            for copy in current_copies(&volume) {
                if require_reachable(self.snapshot, &copy.node, &copy.hostname).is_ok() {
                    let size = self.size_of(&copy.node, name, false).await.map_err(|error| VolumeFailure {
                        message: format!("cannot check the current copy ({error}); use --force to skip the check"),
                        ..error
                    })?;
                    largest = largest.max(size.map(|(bytes, _)| bytes));
                }
            }
            if largest > Some(0) {
                continue;
            }
            for (node, copy) in stale {
                if self.size_of(node, copy, false).await?.is_some_and(|(bytes, _)| largest.is_none() || bytes > 0) {
                    return Err(VolumeFailure::permanent(format!(
                        "the current copy of volume {name} is {}, so the stale copy on node {} may be its only data; \
                         to use that copy, run `swarmlite volume revert {name}`, or add --force to delete it",
                        if largest.is_some() { "empty" } else { "missing" },
                        node_name(self.snapshot, node)
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns the bytes and the files of a volume, or `None` if the node does not have it.
    async fn size_of(&self, node: &NodeId, name: &VolumeName, allow_cached: bool) -> Outcome<Option<(u64, u64)>> {
        let usage = self.inspect(node, vec![name.clone()], allow_cached).await?.remove(name);
        Ok(usage.map(|usage| (usage.bytes, usage.files)))
    }
}
