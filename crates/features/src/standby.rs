//! Keeps a [`Standby`] of each stack with the policy `failover`, and continues from it when the stack's node is lost.
//!
//! [`needs`] lists the data that should have a standby. `placement` creates and removes the standbys, and this file has
//! the transactions of their rounds. `control_drivers::standby` sends the requests, and `engine::Volumes::capture` takes
//! the data of one moment. A failover is a restore from the last round (`volume_operations::start_failover`). A move to
//! the standby's node starts from its spare side. `diagnostics::protection::node_loss` reports the state.

mod needs;
mod placement;

pub use needs::{Need, is_of_source, is_wanted, needs, needs_of};
pub use placement::{Work, best, plan};

use model::{OperationKind, Round, RoundFailure, RoundFault, Standby, Timestamp, VolumeOperation};
use store::{Snapshot, Transaction};

/// The maximum length of a stored error, in characters.
const ERROR_CHARS_MAX: usize = 1000;

/// Returns the transaction that records a complete round. It fails if the standby has changed since the round began.
pub fn record_round(standby: &Standby, round: Round, now: Timestamp) -> Transaction {
    let mut transaction = Transaction::new(now);
    transaction.update(Standby { round: Some(round), failure: None, ..standby.clone() });
    transaction
}

/// Returns the transaction that records a failed attempt. The last complete round stays.
pub fn record_failure(standby: &Standby, message: &str, cause: RoundFault, now: Timestamp) -> Transaction {
    let failure = RoundFailure { at: now, message: message.chars().take(ERROR_CHARS_MAX).collect(), cause };
    let mut transaction = Transaction::new(now);
    transaction.update(Standby { failure: Some(failure), ..standby.clone() });
    transaction
}

/// Closes the standbys of the volumes that a new operation moves or replaces, so that no round sees a part of that
/// change. A move to a standby's node gets its spare side.
pub(crate) fn close_for(snapshot: &Snapshot, operation: &mut VolumeOperation, transaction: &mut Transaction) {
    if operation.target.is_none() && !matches!(operation.kind, OperationKind::Remove { includes_current: true, .. }) {
        return;
    }
    let volumes = Vec::from_iter(operation.volumes.keys().cloned());
    for standby in
        snapshot.standbys().filter(|own| !own.is_closed && volumes.iter().any(|name| own.volumes.contains(name)))
    {
        let has_same_nodes =
            (operation.source.as_ref(), operation.target.as_ref()) == (Some(&standby.source), Some(&standby.node));
        if operation.kind == OperationKind::Move && has_same_nodes {
            let spare = standby.names(standby.spare_side()).into_iter();
            operation.details.staged_in.extend(spare.filter(|(name, _)| volumes.contains(name)));
        }
        transaction.update(Standby { is_closed: true, ..Standby::clone(standby) });
    }
}
