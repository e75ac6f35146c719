//! Limits how many volume operations run at a time, and how many finished ones are kept.

use control::eligibility::is_down;
use model::{
    NodeId, OperationKind, OperationPhase, OperationTrigger, RestoreFrom, Timestamp, VolumeName, VolumeOperation,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The maximum number of moves and restores that involve one node at a time.
const TRANSFERS_PER_NODE: usize = 2;
/// The number of most recently finished operations that are always kept.
const HISTORY_MIN: usize = 100;
/// The number of finished operations to keep for each combination of volume and [`OperationTrigger`], even if the total
/// exceeds [`HISTORY_MIN`]. Retry delays are computed from this history.
const HISTORY_PER_VOLUME: usize = 6;
/// The maximum number of finished operations to keep in total.
const HISTORY_MAX: usize = 1000;
/// The number of finished operations of stack copies and of removed volumes to keep. The other limits exclude them.
const TEMPORARY_HISTORY_MAX: usize = 100;
/// How long a finished operation of a removed volume is kept, so that a client can read its result.
const REMOVED_HISTORY_PERIOD: Duration = Duration::from_hours(1);
/// The maximum number of operations that one transaction deletes.
const PRUNED_AT_ONCE: usize = 100;

/// Starts the next queued operation that the limits allow. Scheduled backups have a low priority, and the operations of
/// stack copies have the lowest. A copy's restore does not count against the limits of other operations.
///
/// Wait for the outcome of the returned transaction before calling this function again.
pub fn admit(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let is_active = |o: &VolumeOperation| o.phase != OperationPhase::Queued && o.is_in_progress();
    let active: Vec<&VolumeOperation> =
        snapshot.volume_operations().map(AsRef::as_ref).filter(|o| is_active(o)).collect();
    // A backup in its cleanup phase still blocks other backups, because restic (the backup tool) needs an exclusive
    // lock to delete data.
    let is_pruning = running_cleanup(snapshot).is_some();
    let backup_runs = is_pruning || active.iter().any(|o| is_backup(o));
    // The size of a restore is unknown until it is prepared, so the next operation could not leave room for it.
    let is_unsized =
        |o: &VolumeOperation| o.phase == OperationPhase::Preparing && matches!(o.kind, OperationKind::Restore { .. });
    let has_room = |operation: &VolumeOperation| {
        // The operations of a stack's restore wait for each other, so none may wait here once the first runs.
        if active.iter().any(|other| operation.details.batch.contains(&other.id)) {
            return true;
        }
        let rivals = || active.iter().filter(|other| is_for_copy(operation) || !is_for_copy(other));
        let transfers = |node: &NodeId| rivals().filter(|o| transfer_nodes(snapshot, o).any(|n| n == node)).count();
        // Any other restore interrupts the cleanup.
        let must_wait = backup_runs && is_backup(operation)
            || is_pruning && is_for_copy(operation) && restores_backup(operation)
            || rivals().any(|other| is_unsized(other) && other.target == operation.target);
        !must_wait && transfer_nodes(snapshot, operation).all(|node| transfers(node) < TRANSFERS_PER_NODE)
    };
    let queued = snapshot.volume_operations().filter(|o| o.phase == OperationPhase::Queued && has_room(o));
    let next = queued.min_by_key(|o| (is_for_copy(o), o.trigger == OperationTrigger::Schedule, o.meta.version))?;
    let phase = match next.kind {
        OperationKind::StateBackup | OperationKind::RepositoryCheck { .. } => OperationPhase::Copying,
        OperationKind::Remove { .. } => OperationPhase::Removing,
        _ => OperationPhase::Preparing,
    };
    let mut transaction = Transaction::new(now);
    transaction.update(VolumeOperation { phase, phase_since: now, ..next.as_ref().clone() });
    Some(transaction)
}

/// Returns the running check of the repository, if the operation is a queued backup and therefore waits for it.
pub fn blocking_check<'a>(snapshot: &'a Snapshot, operation: &VolumeOperation) -> Option<&'a VolumeOperation> {
    if operation.phase != OperationPhase::Queued || !is_backup(operation) {
        return None;
    }
    let is_running_check = |o: &VolumeOperation| o.kind.is_repository_check() && o.phase == OperationPhase::Copying;
    snapshot.volume_operations().find(|o| is_running_check(o)).map(AsRef::as_ref)
}

/// Returns true if the operation is a backup whose cleanup may not run now.
pub fn cleanup_must_wait(snapshot: &Snapshot, operation: &VolumeOperation) -> bool {
    is_backup_cleanup(operation) && running_cleanup(snapshot).is_none_or(|running| running.id != operation.id)
}

/// Returns the backup whose cleanup may delete data from the repository now.
///
/// A restore takes no lock, so a cleanup could delete its backup or move the data that it reads. Cleanups therefore
/// wait for restores. Later backups can run meanwhile, and the cleanups then wait for those too.
fn running_cleanup(snapshot: &Snapshot) -> Option<&VolumeOperation> {
    let uses_repository = |o: &VolumeOperation| match o.phase {
        OperationPhase::Queued => false,
        OperationPhase::Preparing | OperationPhase::Copying if restores_backup(o) => true,
        _ => is_backup(o) && o.is_in_progress(),
    };
    if snapshot.volume_operations().any(|o| uses_repository(o)) {
        return None;
    }
    snapshot.volume_operations().filter(|o| is_backup_cleanup(o)).min_by_key(|o| o.meta.created_at).map(AsRef::as_ref)
}

fn is_backup_cleanup(operation: &VolumeOperation) -> bool {
    is_backup(operation) && operation.phase == OperationPhase::CleaningUp
}

fn restores_backup(operation: &VolumeOperation) -> bool {
    matches!(operation.kind, OperationKind::Restore { .. }) && operation.details.restore_from == RestoreFrom::Backup
}

fn is_for_copy(operation: &VolumeOperation) -> bool {
    operation.trigger == OperationTrigger::Copy
}

/// Returns true if the operation locks the repository. A check counts, because its lock is exclusive.
pub(super) fn is_backup(operation: &VolumeOperation) -> bool {
    matches!(operation.kind, OperationKind::Backup(_) | OperationKind::StateBackup)
        || operation.kind.is_repository_check()
}

/// Returns the nodes that a move or a restore keeps busy.
fn transfer_nodes<'a>(
    snapshot: &Snapshot,
    operation: &'a VolumeOperation,
) -> impl Iterator<Item = &'a NodeId> + use<'a> {
    let source =
        operation.source.as_ref().filter(|id| operation.kind == OperationKind::Move && !is_down(snapshot.node(id)));
    source.into_iter().chain(&operation.target)
}

/// Deletes finished operations beyond the history limits.
pub fn prune(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let mut finished: Vec<_> = snapshot.volume_operations().filter(|o| o.phase == OperationPhase::Finished).collect();
    finished.sort_by_key(|operation| Reverse(operation.meta.version));
    let mut transaction = Transaction::new(now);
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    let (mut kept, mut kept_temporary) = (0, 0);
    for operation in finished {
        let is_removed = !operation.volumes.is_empty() && operation.volumes.keys().all(|name| is_gone(snapshot, name));
        let is_kept = if is_removed || is_for_copy(operation) {
            let is_awaited = !is_for_copy(operation) && now.since(operation.phase_since) < REMOVED_HISTORY_PERIOD;
            let is_kept = (!is_removed || is_awaited) && kept_temporary < TEMPORARY_HISTORY_MAX;
            kept_temporary += usize::from(is_kept);
            is_kept
        } else {
            let count = counts.entry((operation.volumes.keys().next(), operation.trigger.as_str())).or_default();
            *count += 1;
            let is_kept = kept < HISTORY_MIN || kept < HISTORY_MAX && *count <= HISTORY_PER_VOLUME;
            kept += usize::from(is_kept);
            is_kept
        };
        if !is_kept && transaction.changes.len() < PRUNED_AT_ONCE {
            transaction.remove(&operation.id, operation.meta.version);
        }
    }
    (!transaction.is_empty()).then_some(transaction)
}

/// Returns true if no record, task or stack copy refers to the volume.
fn is_gone(snapshot: &Snapshot, name: &VolumeName) -> bool {
    crate::backup_scope::status_of(snapshot, name).is_none()
        && snapshot.tasks_mounting(name).next().is_none()
        && snapshot.cluster().is_none_or(|c| c.stack_copies.values().all(|copy| !copy.volumes.contains_key(name)))
}
