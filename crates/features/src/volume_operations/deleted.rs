//! Forgets the location of a volume that a user has deleted from its node's engine, so that it no longer pins a task.
//!
//! Docker deletes a volume without telling the managers. The leader therefore asks the node when a task waits for it.
//! A volume that is missing although it has a backup, or although its service never stopped, was lost rather than
//! deleted. Its record stays, and so does the waiting task.

use crate::volume_operations::remove;
use compact::Collect;
use control::volume_location::pinned_volumes;
use control::volume_moves::require_reachable;
use control::volumes::expects_data;
use model::{NodeId, Timestamp, VolumeName, VolumeRequest, VolumeResponse};
use std::collections::BTreeSet;
use store::{Check, ObjectId, Snapshot, Transaction};

/// A current copy of a volume that keeps a task waiting, and that a user may have deleted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SuspectCopy {
    /// The volume.
    pub volume: VolumeName,
    /// The node to ask.
    pub node: NodeId,
    /// The version of the volume's record.
    version: u64,
}

impl SuspectCopy {
    /// Returns the question for the node.
    pub fn request(&self) -> VolumeRequest {
        VolumeRequest::Inspect { volumes: vec![self.volume.clone()], allow_cached: true, allow_partial: false }
    }
}

/// Returns true if the answer to [`SuspectCopy::request`] says that the node does not have the copy.
pub fn is_missing(answer: &VolumeResponse) -> bool {
    matches!(answer, VolumeResponse::Usage { volumes, .. } if volumes.is_empty())
}

/// Returns the copies to ask the nodes about.
pub fn suspects(snapshot: &Snapshot) -> BTreeSet<SuspectCopy> {
    let waiting = snapshot.unplaced_tasks().filter_map(|task| Some((task, snapshot.service(&task.service_id)?)));
    let names: BTreeSet<VolumeName> =
        waiting.flat_map(|(task, service)| pinned_volumes(task, &service.spec.mode)).collect_set();
    names.iter().flat_map(|name| suspects_of(snapshot, name)).collect_set()
}

fn suspects_of(snapshot: &Snapshot, name: &VolumeName) -> Vec<SuspectCopy> {
    let Some(stored) = snapshot.volume(name) else { return Vec::new() };
    let with_tasks = snapshot.tasks_mounting(name).filter_map(|task| snapshot.service(&task.service_id));
    // The history may have no task of a service that an operation has stopped.
    let id = ObjectId::from(name);
    let mut users = with_tasks.chain(snapshot.services_referencing(&id));
    if stored.backup.last_success.is_some()
        || snapshot.operations_of(name).any(|operation| !operation.has_result())
        || snapshot.tasks_mounting(name).any(|task| task.holds_resources())
        || users.any(|service| expects_data(snapshot, service, name))
    {
        return Vec::new();
    }
    // An engine with another ID has another data directory, perhaps because a disk is not mounted.
    let can_answer = |copy: &&model::VolumeCopy| {
        require_reachable(snapshot, &copy.node, "").is_ok()
            && snapshot.node(&copy.node).is_some_and(|node| copy.matches_host(node))
    };
    // A directory outlasts the volume that binds it.
    let in_engine = stored.copies.iter().filter(|copy| !matches!(copy.origin, model::CopyOrigin::Directory(_)));
    let current = in_engine.filter(|copy| !copy.services.is_empty()).filter(can_answer);
    current
        .map(|copy| SuspectCopy { volume: name.clone(), node: copy.node.clone(), version: stored.meta.version })
        .collect()
}

/// Takes a copy that its node does not have out of the record. Returns `None` if the answer is outdated.
pub fn forget(snapshot: &Snapshot, missing: &SuspectCopy, now: Timestamp) -> Option<Transaction> {
    let SuspectCopy { volume, node, .. } = missing;
    let mut transaction = suspects_of(snapshot, volume).contains(missing).then(|| Transaction::new(now))?;
    for task in snapshot.tasks_mounting(volume).filter(|task| task.is_active()) {
        transaction.check(Check::Unchanged { id: ObjectId::from(&task.id), version: task.meta.version });
    }
    remove::commit(snapshot, &mut transaction, volume, &[(node.clone(), volume.clone())]);
    Some(transaction)
}
