//! The requests of a restore for the data that is in a host directory: a host path, or a volume that binds one.

use super::{Attempt, Outcome, unexpected_response};
use control::volume_location::node_name;
use features::volume_operations::advance::PhaseResult;
use features::volume_operations::staging::staging_name;
use model::OperationVolume;
use model::Task;
use model::{DataQuery, DirectoryStep, Mount, VolumeFailure, VolumeName, VolumeRequest, VolumeResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Returns true if the data is in the directory of another of the volumes, whose restore brings it along.
pub(super) fn is_covered(volumes: &BTreeMap<VolumeName, OperationVolume>, name: &VolumeName) -> bool {
    let Some(own) = volumes.get(name).and_then(|volume| volume.directory.as_deref()).map(Path::new) else {
        return false;
    };
    let mut others =
        volumes.iter().filter_map(|(other, volume)| Some((other, Path::new(volume.directory.as_deref()?))));
    others.any(|(other, root)| own.starts_with(root) && (own != root || other < name))
}

impl Attempt<'_> {
    /// Records the directory of each host path, and of each volume that binds one on the target or is going to.
    pub(super) async fn find_directories(&self, result: &mut PhaseResult) -> Outcome {
        if !self.snapshot.is_upgraded() {
            return Ok(());
        }
        let volumes = self.operation.volumes.keys().filter(|name| name.host_path().is_none());
        let mut found = self.inspect(self.target()?, volumes.cloned().collect(), true).await?;
        let services = self.group()?.services;
        let declared = |name: &VolumeName| {
            let mut mounts = services.iter().flat_map(|service| service.spec.task.mounts());
            let mount: &Mount = mounts.find(|mount| mount.source == name.as_str())?;
            Mount::bound_directory(&mount.volume_driver, &mount.volume_driver_opts).map(str::to_owned)
        };
        for (name, volume) in &mut result.volumes {
            volume.directory = match (name.host_path(), found.remove(name)) {
                (Some(path), _) => Some(path.to_owned()),
                (None, Some(usage)) => usage.directory,
                (None, None) => declared(name),
            };
        }
        Ok(())
    }

    /// Fails if a container that the swarm cannot stop writes to the data that a stack's restore replaces.
    pub(super) async fn require_no_foreign_writers(&self) -> Outcome {
        let (target, names) = (self.target()?, || self.operation.volumes.keys());
        let volumes = names().filter(|name| name.host_path().is_none()).cloned().collect::<BTreeSet<_>>();
        let paths = names().filter_map(|name| name.host_path().map(str::to_owned)).collect::<BTreeSet<_>>();
        let query = DataQuery { volumes, paths, ..DataQuery::default() };
        let VolumeResponse::Data(found) = self.call(target, VolumeRequest::FindData(query)).await? else {
            return Err(unexpected_response());
        };
        let Some(writer) = found.volumes.values().chain(found.paths.values()).find_map(|data| data.writers.first())
        else {
            return Ok(());
        };
        Err(VolumeFailure::permanent(format!(
            "container {} on node {} writes to the stack's data; run `{}` there, and try again",
            writer.name,
            node_name(self.snapshot, target),
            writer.stop_command()
        )))
    }

    /// Fails if a task of another stack writes into a directory that a stack's restore replaces.
    pub(super) fn require_no_other_stack(&self, result: &PhaseResult) -> Outcome {
        let Some(stack) = self.operation.restored_stack() else { return Ok(()) };
        let is_other = |task: &Task| {
            self.snapshot
                .service(&task.service_id)
                .is_none_or(|own| own.spec.labels.get(model::STACK_LABEL).is_none_or(|label| label != stack))
        };
        let tasks = self.snapshot.tasks_on_node(self.target()?).filter(|task| task.should_run() && is_other(task));
        for (task, path) in tasks.flat_map(|task| task.spec.data_binds().map(move |path| (task, path))) {
            if result
                .volumes
                .values()
                .filter_map(|volume| volume.directory.as_ref())
                .any(|root| Path::new(path).starts_with(root))
            {
                return Err(VolumeFailure::permanent(format!(
                    "service {} is not part of stack {stack}, but writes to {path}, which the restore would replace; stop that \
                 service, and try again",
                    task.service_name
                )));
            }
        }
        Ok(())
    }

    pub(super) fn directory_request(&self, name: &VolumeName, directory: &str, step: DirectoryStep) -> VolumeRequest {
        VolumeRequest::ReplaceDirectory {
            directory: directory.to_owned(),
            staging: staging_name(self.operation, name),
            step,
        }
    }
}
