//! Limits how many volume operations run at a time, and how many finished ones are kept.

use crate::orchestrator::eligibility::is_down;
use model::{NodeId, OperationKind, OperationPhase, OperationTrigger, Timestamp, VolumeOperation};
use std::cmp::Reverse;
use std::collections::BTreeMap;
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
/// The maximum number of operations that one transaction deletes.
const PRUNED_AT_ONCE: usize = 100;

/// Starts the next queued operation that the limits allow. Scheduled backups have the lowest priority.
///
/// Wait for the outcome of the returned transaction before calling this function again.
pub fn admit(snapshot: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let mut backup_runs = false;
    let mut transfers: BTreeMap<&NodeId, usize> = BTreeMap::new();
    for operation in snapshot.volume_operations().filter(|o| o.phase != OperationPhase::Queued) {
        // A backup in its cleanup phase still blocks other backups, because restic (the backup tool) needs an exclusive
        // lock to delete data.
        backup_runs |= is_backup(operation) && operation.phase != OperationPhase::Finished;
        if operation.is_in_progress() {
            transfer_nodes(snapshot, operation).for_each(|node| *transfers.entry(node).or_default() += 1);
        }
    }
    // The size of a restore is unknown until it is prepared, so the next operation could not leave room for it.
    let is_unsized =
        |o: &VolumeOperation| o.phase == OperationPhase::Preparing && matches!(o.kind, OperationKind::Restore { .. });
    let awaiting_size: Vec<_> = snapshot.volume_operations().filter(|o| is_unsized(o)).map(|o| &o.target).collect();
    let has_room = |operation: &VolumeOperation| {
        let must_wait = backup_runs && is_backup(operation) || awaiting_size.contains(&&operation.target);
        !must_wait
            && transfer_nodes(snapshot, operation).all(|n| transfers.get(n).is_none_or(|n| *n < TRANSFERS_PER_NODE))
    };
    let queued = snapshot.volume_operations().filter(|o| o.phase == OperationPhase::Queued && has_room(o));
    let next = queued.min_by_key(|o| (o.trigger == OperationTrigger::Schedule, o.meta.version))?;
    let phase = match next.kind {
        OperationKind::StateBackup => OperationPhase::Copying,
        OperationKind::Remove { .. } => OperationPhase::Removing,
        _ => OperationPhase::Preparing,
    };
    let mut transaction = Transaction::new(now);
    transaction.update(VolumeOperation { phase, phase_since: now, ..next.as_ref().clone() });
    Some(transaction)
}

fn is_backup(operation: &VolumeOperation) -> bool {
    matches!(operation.kind, OperationKind::Backup(_) | OperationKind::StateBackup)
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
    let mut kept = 0;
    for operation in finished {
        let count = counts.entry((operation.volumes.keys().next(), operation.trigger.as_str())).or_default();
        *count += 1;
        if kept < HISTORY_MIN || kept < HISTORY_MAX && *count <= HISTORY_PER_VOLUME {
            kept += 1;
        } else if transaction.changes.len() < PRUNED_AT_ONCE {
            transaction.remove(&operation.id, operation.meta.version);
        }
    }
    (!transaction.is_empty()).then_some(transaction)
}
