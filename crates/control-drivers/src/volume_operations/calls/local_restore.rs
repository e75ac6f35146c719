//! The restores that need no repository: those from stale copies, and those that start with empty volumes.

use super::{Attempt, Outcome, both_ends, unexpected_response};
use control::volume_location::node_name;
use control::volume_moves::group::mount_labels;
use features::volume_operations::advance::PhaseResult;
use features::volume_operations::backup_name;
use model::{
    CopyPass, NodeId, RestoreFrom, VolumeCall, VolumeFailure, VolumeName, VolumeRequest, VolumeResponse, VolumeUsage,
};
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

    /// Stages the volumes of a stack copy, with room for the stale copies that they start with.
    pub(super) async fn prepare_other_volumes(
        &self,
        copies: &BTreeMap<VolumeName, (NodeId, VolumeName)>,
        result: &mut PhaseResult,
    ) -> Outcome {
        let mut all = BTreeMap::new();
        for (name, volume) in &mut result.volumes {
            let mut usage = VolumeUsage::default();
            if let Some((node, copy)) = copies.get(name) {
                let is_gone = || {
                    VolumeFailure::permanent(format!(
                        "volume {copy} no longer exists on node {}",
                        node_name(self.snapshot, node)
                    ))
                };
                usage = self.inspect(node, vec![copy.clone()], false).await?.remove(copy).ok_or_else(is_gone)?;
            }
            volume.bytes = Some(usage.bytes);
            all.insert(
                name.clone(),
                VolumeUsage { labels: mount_labels(self.snapshot, self.operation, name), ..usage },
            );
        }
        self.stage(all, result).await
    }

    /// Transfers the data of [`RestoreFrom::OtherVolumes`]. Any other restore without a repository has its data already.
    pub(super) async fn copy_other_volumes(&self, result: &mut PhaseResult) -> Outcome {
        let RestoreFrom::OtherVolumes(copies) = &self.operation.details.restore_from else { return Ok(()) };
        for (name, volume) in &mut result.volumes {
            let Some((node, copy)) = copies.get(name) else { continue };
            let lease = self.executor.open_channel(node, self.target()?);
            let request =
                VolumeRequest::Send { volume: copy.clone(), pass: CopyPass::Final, channel: lease.channel.clone() };
            // Both ends may be on one node, where a second request with the fence would cancel the first.
            let send = async {
                let sent = self.executor.call(node, VolumeCall { fence: None, request }).await;
                sent.map_err(|error| (node_name(self.snapshot, node).to_owned(), error))
            };
            let receive = VolumeRequest::Receive { staging: self.staging(name)?, channel: lease.channel.clone() };
            let response = both_ends(send, self.call_node(self.target()?, receive)).await?;
            let VolumeResponse::Transferred { bytes } = response else { return Err(unexpected_response()) };
            volume.transferred_bytes = bytes;
        }
        Ok(())
    }

    /// Stages an empty volume for each stale copy on the target. A volume with driver options cannot be exchanged. It
    /// is used as it is, because such a volume usually binds shared storage.
    pub(super) async fn prepare_empty_volumes(&self, result: &mut PhaseResult) -> Outcome {
        let mut found = self.inspect(self.target()?, result.volumes.keys().cloned().collect(), true).await?;
        found.retain(|_, usage| usage.unsupported.is_none());
        self.stage(found.into_keys().map(|name| (name, VolumeUsage::default())).collect::<BTreeMap<_, _>>(), result)
            .await
    }
}
