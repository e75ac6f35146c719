//! Prepares the restores that transfer no data: those from stale copies, and those that start with empty volumes.

use super::{Attempt, Outcome};
use compact::Collect;
use control::volume_location::node_name;
use features::volume_operations::advance::PhaseResult;
use features::volume_operations::backup_name;
use model::{VolumeFailure, VolumeName, VolumeUsage};
use std::collections::BTreeMap;

impl Attempt<'_> {
    /// Checks that the stale copies still exist. A copy that has another name than its volume becomes the staging
    /// volume, so that the activation exchanges the two.
    pub(super) async fn prepare_stale_copies(
        &self,
        copies: &BTreeMap<VolumeName, VolumeName>,
        result: &mut PhaseResult,
    ) -> Outcome {
        let target = self.target()?;
        for (name, copy) in copies.iter().filter(|(name, _)| name.host_path().is_none()) {
            if let Some(directory) = self.directory(target, name, copy) {
                self.require_directory(target, directory).await?;
            }
            if copy == name {
                self.ensure_bound(target, name).await?;
            }
        }
        let in_engine = copies.iter().filter(|(name, _)| name.host_path().is_none());
        let found = self.inspect(target, in_engine.map(|(_, copy)| copy.clone()).collect(), true).await?;
        let mut renamed = BTreeMap::new();
        for ((name, copy), volume) in copies.iter().zip(result.volumes.values_mut()) {
            // A host path on another node is used as it is, and an earlier undo may have staged the data.
            if name.host_path().is_some() && volume.directory.is_none() || volume.staging.is_some() {
                continue;
            }
            // An empty volume leaves no stale copy, so staging creates one. A host directory has a staging directory.
            if backup_name(self.operation, name).is_none() || volume.directory.is_some() {
                volume.bytes = Some(0);
                renamed.insert(name.clone(), VolumeUsage::default());
                continue;
            }
            // A directory has no volume of its own, so staging creates one for the data that it displaces.
            if copy != name && self.directory(target, name, copy).is_some() {
                if found.get(copy).is_some_and(|usage| usage.files > 0) {
                    return Err(VolumeFailure::permanent(format!(
                        "an interrupted revert has left data of volume {name} in volume {copy} on node {}; save the \
                         files that you need, and run `docker volume rm {copy}` there",
                        node_name(self.snapshot, target)
                    )));
                }
                renamed.insert(name.clone(), VolumeUsage::default());
                continue;
            }
            let usage = found.get(copy).ok_or_else(|| {
                VolumeFailure::permanent(format!(
                    "volume {copy} does not exist on node {}; choose another copy, restore a backup, or, to start that \
                     volume empty, run `docker volume create {copy}` there",
                    node_name(self.snapshot, target)
                ))
            })?;
            volume.bytes = Some(usage.bytes);
            if copy != name {
                renamed.insert(name.clone(), VolumeUsage::default());
            }
        }
        self.stage(renamed, result).await
    }

    /// Stages an empty volume for each stale copy on the target. A volume with driver options cannot be exchanged. It
    /// is used as it is, because such a volume usually binds shared storage.
    pub(super) async fn prepare_empty_volumes(&self, result: &mut PhaseResult) -> Outcome {
        let mut found = self.inspect(self.target()?, result.volumes.keys().cloned().collect(), true).await?;
        found.retain(|_, usage| usage.unsupported.is_none());
        self.stage(found.into_keys().map(|name| (name, VolumeUsage::default())).collect_map(), result).await
    }
}
