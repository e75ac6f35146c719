//! Records that the backup repository has lost data, and which backups have been verified since.
//!
//! All backups share the repository's data, and a new backup does not upload what restic believes to be there. Damage
//! therefore concerns every backup, including later ones, until that backup has been read back.

use super::{records, settings};
use control::backup_settings::SwarmBackup;
use model::{
    Cluster, OperationKind, OperationOutcome, OperationTrigger, RepositoryDamage, Timestamp, VolumeFailure,
    VolumeOperation,
};
use store::{Snapshot, Transaction};

/// The maximum length of the stored error, in characters.
const ERROR_CHARS_MAX: usize = 1000;

/// Returns the transaction that records the damage that `failure` reports, or `None` if there is nothing new to record.
/// It must commit before the failure does, so that no finished operation is seen together with healthy backups.
pub fn record(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    failure: &VolumeFailure,
    now: Timestamp,
) -> Option<Transaction> {
    // A restore also misses data that a concurrent prune has moved, but not twice in a row.
    if !failure.repository_damaged || failure.retryable && operation.failures == 0 {
        return None;
    }
    let (cluster, repository) = (snapshot.cluster()?, SwarmBackup::of(snapshot)?.location);
    // A repository that never had a backup has lost nothing.
    if settings::may_create_repository(snapshot, &repository) {
        return None;
    }
    let mut transaction = Transaction::new(now);
    let error = failure.message.chars().take(ERROR_CHARS_MAX).collect::<String>();
    let needs_check = operation.kind.is_repository_check();
    let is_known = |damage: &RepositoryDamage| !damage.is_repaired && (damage.needs_check || !needs_check);
    if cluster.backup_damage_in(&repository).is_some_and(is_known) {
        return None;
    }
    let earlier = cluster.backup_damage.as_ref().map_or(0, |damage| damage.number);
    let damage =
        RepositoryDamage { number: earlier.saturating_add(1), repository, error, is_repaired: false, needs_check };
    transaction.update(Cluster { backup_damage: Some(damage), ..cluster.as_ref().clone() });
    Some(transaction)
}

/// Returns the number of the damage after which the cleanup of this backup has to verify it, if any.
pub fn to_verify(snapshot: &Snapshot, operation: &VolumeOperation) -> Option<u64> {
    let cluster = snapshot.cluster()?;
    let damage = cluster.backup_damage_in(&SwarmBackup::of(snapshot)?.location)?;
    let is_needed = if operation.kind == OperationKind::StateBackup {
        cluster.state_backup.verified_after != damage.number
    } else {
        snapshot.node(operation.source.as_ref()?).is_some() && is_unverified(snapshot, operation)
    };
    (is_needed && operation.outcome == Some(OperationOutcome::Succeeded)).then_some(damage.number)
}

/// Returns true if no backup of one of the operation's volumes has been read back since the repository was damaged.
pub fn is_unverified(snapshot: &Snapshot, operation: &VolumeOperation) -> bool {
    let damage = || snapshot.cluster()?.backup_damage_in(&SwarmBackup::of(snapshot)?.location);
    let mut statuses = operation.volumes.keys().filter_map(|name| crate::backup_scope::status_of(snapshot, name));
    damage().is_some_and(|damage| statuses.any(|status| status.verified_after != damage.number))
}

/// Records that a cleanup has found all of the repository's files, and has read the operation's backups.
pub(super) fn record_verification(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    operation: &VolumeOperation,
    verified_after: Option<u64>,
) {
    let (Some(number), Some(cluster)) = (verified_after, snapshot.cluster()) else { return };
    let mut changed = cluster.as_ref().clone();
    let Some(damage) = changed.backup_damage.as_mut().filter(|damage| damage.number == number) else { return };
    // One readable backup does not disprove what a check has found. Until the next check passes, every backup is read
    // back before older ones are deleted.
    if damage.needs_check && !damage.is_repaired {
        return;
    }
    // A scheduled backup of the state would otherwise end the alert about the damage of a volume's backup.
    let is_automatic_state =
        operation.kind == OperationKind::StateBackup && operation.trigger != OperationTrigger::User;
    damage.is_repaired |= !is_automatic_state || snapshot.volumes().all(|volume| volume.backup.last_success.is_none());
    records::change_backup_status(snapshot, transaction, operation, |_, status| status.verified_after = number);
    records::change_cluster(snapshot, transaction, |cluster| cluster.backup_damage = changed.backup_damage);
}
