//! Starts checks of the backup repository, and records their results.
//!
//! A user's check reads all data. A scheduled check reads the next of [`PARTS`] parts, unless the repository is damaged.

use super::records;
use super::start::{Started, create, new_operation};
use control::backup_settings::{SwarmBackup, credentials};
use control::volume_moves::OperationError::{self, Conflict, Invalid};
use control::volume_moves::group::used_copies;
use model::{
    BackupInfo, Cluster, OperationKind, RepositoryDamage, Timestamp, VolumeFailure, VolumeName, VolumeOperation,
    VolumeOperationId,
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
/// Fails if the backup settings are missing or invalid, or if a check is in progress.
pub fn start(snapshot: &Snapshot, id: VolumeOperationId, now: Timestamp) -> Result<Started, OperationError> {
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

/// Fails if the repository at `location` lacks the last backup of the state or of a volume in use. restic's own check
/// does not notice that whole snapshots are gone. `listed` has all backups, each with its volume or `None` for the state.
///
/// # Errors
/// The failure reports damage.
pub fn require_last_backups(
    snapshot: &Snapshot,
    location: &str,
    listed: &[(Option<VolumeName>, BackupInfo)],
) -> Result<(), VolumeFailure> {
    let listed =
        listed.iter().map(|(volume, backup)| (volume.as_ref(), &backup.swarm, backup.time)).collect::<BTreeSet<_>>();
    let in_use = snapshot.volumes().filter(|volume| !used_copies(snapshot, volume).is_empty());
    let paths = snapshot.cluster().into_iter().flat_map(|own| &own.backups.paths).map(|(name, own)| (Some(name), own));
    let state = paths.chain(snapshot.cluster().map(|cluster| (None, &cluster.state_backup)));
    for (volume, status) in in_use.map(|volume| (Some(&volume.id), &volume.backup)).chain(state) {
        let Some(last) = status.last_success.as_ref().filter(|_| status.repository == location) else { continue };
        if !listed.contains(&(volume, &last.swarm, last.time)) {
            let subject = volume.map_or("the swarm's state".to_owned(), VolumeName::described);
            let message = format!(
                "the repository no longer has the last backup of {subject}; find out what deleted it, such as a rule \
                 of the storage, run `swarmlite backup run`, and then `swarmlite backup check`"
            );
            return Err(VolumeFailure { repository_damaged: true, ..VolumeFailure::permanent(message) });
        }
    }
    Ok(())
}

/// Records the newest backup of a swarm that was restored from this one, unless that is known already.
pub fn record_successor(snapshot: &Snapshot, successor: Option<BackupInfo>, now: Timestamp) -> Option<Transaction> {
    let is_news = snapshot.is_upgraded() && snapshot.cluster()?.backups.successor != successor;
    let mut transaction = is_news.then(|| Transaction::new(now))?;
    records::change_cluster(snapshot, &mut transaction, |cluster| cluster.backups.successor = successor);
    Some(transaction)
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
