//! The requests about data that the swarm did not create: foreign volumes, and the directories that volumes bind.

use super::{Attempt, Outcome, unexpected_response};
use control::volume_location::node_name;
use features::volume_operations::foreign::{self, Corrections, Found};
use model::{CopyOrigin, DataQuery, NodeId, VolumeFailure, VolumeName, VolumeRequest, VolumeResponse};
use std::collections::BTreeSet;

impl Attempt<'_> {
    /// Compares the records with the nodes. If they agree, fails if the operation must not use its target.
    pub(super) async fn check_origins(&self) -> Outcome<Corrections> {
        let (mut corrections, mut on_target) = (Corrections::new(), Found::new());
        for (node, names) in foreign::questions(self.snapshot, self.operation) {
            let found = self.find(&node, names.clone()).await?;
            for name in names {
                if let Some(origin) = foreign::correction(self.snapshot, &name, &node, &found) {
                    corrections.entry(name).or_default().insert(node.clone(), origin);
                }
            }
            if self.operation.target == Some(node) {
                on_target = found;
            }
        }
        if corrections.is_empty() {
            foreign::check_target(self.snapshot, self.operation, &on_target).map_err(VolumeFailure::permanent)?;
        }
        Ok(corrections)
    }

    /// Returns those of the volumes that the node has.
    async fn find(&self, node: &NodeId, volumes: BTreeSet<VolumeName>) -> Outcome<Found> {
        match self.call(node, VolumeRequest::FindData(DataQuery { volumes, ..DataQuery::default() })).await? {
            VolumeResponse::Data(findings) => Ok(findings.volumes),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns the directory that has the data of the volume's copy named `copy` on the node, if it is in one.
    pub(super) fn directory(&self, node: &NodeId, name: &VolumeName, copy: &VolumeName) -> Option<&str> {
        let volume = self.snapshot.volume(name)?;
        let own = volume.copy_on(node).filter(|_| copy == name).map(|own| &own.origin);
        let replaced = volume.replaced.iter().find(|old| old.node == *node && old.name == *copy);
        match own.or(replaced.map(|old| &old.origin))? {
            CopyOrigin::Directory(path) => Some(path),
            CopyOrigin::Swarm | CopyOrigin::Volume => None,
        }
    }

    /// Creates the volume if its data is in a directory. No task may have run yet, or a prune may have removed it.
    pub(super) async fn ensure_bound(&self, node: &NodeId, name: &VolumeName) -> Outcome {
        let Some(directory) = self.directory(node, name, name) else { return Ok(()) };
        self.call(node, VolumeRequest::Bind { volume: name.clone(), directory: directory.to_owned() }).await.map(drop)
    }

    /// Fails unless the node has the directory.
    pub(super) async fn require_directory(&self, node: &NodeId, directory: &str) -> Outcome {
        match self.call(node, VolumeRequest::FindPaths { paths: vec![directory.to_owned()] }).await? {
            VolumeResponse::Paths(found) if !found.is_empty() => Ok(()),
            _ => Err(VolumeFailure::permanent(format!(
                "the directory {directory} no longer exists on node {}; choose another copy, or restore a backup",
                node_name(self.snapshot, node)
            ))),
        }
    }

    /// Sets the volume's data aside in its empty staging volume, and makes the volume bind the directory again.
    pub(super) async fn activate_directory(&self, name: &VolumeName, directory: &str) -> Outcome<VolumeResponse> {
        let (target, staging) = (self.target()?, self.staging(name)?);
        let bind = || VolumeRequest::Bind { volume: name.clone(), directory: directory.to_owned() };
        // Once the volume has lost its data, giving up would start the tasks without any.
        let retry = |error: VolumeFailure| VolumeFailure { retryable: true, ..error };
        // This succeeds if an earlier attempt has set the data aside.
        if let Err(error) = self.call(target, bind()).await {
            if error.retryable {
                return Err(error);
            }
            self.call(target, VolumeRequest::Activate { volume: name.clone(), staging: staging.clone() }).await?;
            self.call(target, bind()).await.map_err(retry)?;
        }
        let directory_id = Some(staging.directory_id);
        let discard = VolumeRequest::Discard { volume: name.clone(), staging: staging.name, directory_id };
        let VolumeResponse::Staging { has_replaced_data, .. } = self.call(target, discard).await.map_err(retry)? else {
            return Err(unexpected_response());
        };
        Ok(VolumeResponse::Staging { activated: true, has_replaced_data })
    }
}
