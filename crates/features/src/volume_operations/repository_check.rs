//! Starts checks of the backup repository, and records their results.
//!
//! A user's check reads all data. A scheduled check reads the next of [`PARTS`] parts, unless the repository is damaged.

use super::records;
use super::start::{Started, create, new_operation};
use control::backup_settings::{SwarmBackup, credentials};
use control::volume_moves::OperationError::{self, Conflict, Invalid};
use model::{
    BackupInfo, Cluster, Feature, OperationKind, RepositoryDamage, Timestamp, VolumeOperation, VolumeOperationId,
};
use std::collections::BTreeSet;
use store::{Snapshot, Transaction};

/// The number of scheduled checks that together read all data.
const PARTS: u8 = 7;
/// A check that reads all data.
const FULL_CHECK: OperationKind = OperationKind::RepositoryCheck { part: 1, parts: 1 };

/// Starts to check the repository and all its data.
///
/// # Errors
/// Fails if the backup settings are missing or invalid, if a manager needs an upgrade, or if a check is in progress.
pub fn start(snapshot: &Snapshot, id: VolumeOperationId, now: Timestamp) -> Result<Started, OperationError> {
    snapshot.require(Feature::BackupChecks).map_err(|error| Conflict(error.to_string()))?;
    if let Some(other) = snapshot.volume_operations().find(|o| o.kind.is_repository_check() && o.is_in_progress()) {
        return Err(Conflict(format!(
            "a check of the backup repository is already in progress; wait until it has finished, or run `swarmlite \
             volume cancel {}`",
            other.id
        )));
    }
    credentials(snapshot).map_err(Invalid)?;
    let mut started = create(snapshot, new_operation(id, FULL_CHECK, &BTreeSet::new(), now), now)?;
    // Writing the cluster object makes concurrent requests conflict.
    records::change_backup_status(snapshot, &mut started.transaction, &started.operation, |_, _| {});
    Ok(started)
}

/// Returns the damage of the repository in use, unless it is repaired.
pub fn unrepaired_damage(snapshot: &Snapshot) -> Option<&RepositoryDamage> {
    let location = SwarmBackup::of(snapshot)?.location;
    snapshot.cluster()?.backup_damage_in(&location).filter(|damage| !damage.is_repaired)
}

/// Returns the work of the next scheduled check. After damage it reads all data, because the success of another part
/// would say nothing about the damage.
pub(super) fn next_scheduled(snapshot: &Snapshot, cluster: &Cluster) -> OperationKind {
    if unrepaired_damage(snapshot).is_some() {
        return FULL_CHECK;
    }
    OperationKind::RepositoryCheck { part: cluster.repository_check.checked_part % PARTS + 1, parts: PARTS }
}

/// Records a check that found no error in `repository`. `damage` is the number of the damage that was known when the
/// check began. A check of all data proves that it is repaired.
pub(super) fn record_success(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    operation: &VolumeOperation,
    repository: &str,
    damage: Option<u64>,
) {
    let (OperationKind::RepositoryCheck { part, parts }, Some(cluster)) = (&operation.kind, snapshot.cluster()) else {
        return;
    };
    let mut cluster = cluster.as_ref().clone();
    let status = &mut cluster.repository_check;
    status.last_success = Some(BackupInfo {
        id: String::new(),
        time: transaction.at,
        swarm: String::new(),
        bytes: None,
        files: 0,
        is_on_own_disk: false,
    });
    status.last_failure = None;
    status.repository = repository.to_owned();
    if *parts > 1 {
        status.checked_part = *part;
    } else if let Some(known) = cluster.backup_damage.as_mut().filter(|known| Some(known.number) == damage) {
        known.is_repaired = true;
    }
    transaction.update(cluster);
}
