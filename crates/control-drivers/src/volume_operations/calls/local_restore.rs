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
        let found = self.inspect(target, copies.values().cloned().collect(), true).await?;
        let mut renamed = BTreeMap::new();
        for ((name, copy), volume) in copies.iter().zip(result.volumes.values_mut()) {
            // An empty volume leaves no stale copy, so staging creates one.
            if backup_name(self.operation, name).is_none() {
                volume.bytes = Some(0);
                renamed.insert(name.clone(), VolumeUsage::default());
                continue;
            }
            let usage = found.get(copy).ok_or_else(|| {
                VolumeFailure::permanent(format!(
                    "the stale copy {copy} no longer exists on node {}; choose another copy, or restore a backup",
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
