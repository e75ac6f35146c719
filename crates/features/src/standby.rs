//! Keeps a [`Standby`] of each stack with the policy `failover`, and continues from it when the stack's node is lost.
//!
//! [`needs`] lists the data that should have a standby. `placement` creates and removes the standbys, and this file has
//! the transactions of their rounds. `control_drivers::standby` sends the requests, and `engine::Volumes::capture` takes
//! the data of one moment. A failover is a restore from the last round (`volume_operations::standby`), and
//! `takeover` decides whether it follows the expiry of the node's [`lease`] without a command. A move to the standby's node
//! starts from its spare side. `diagnostics::protection::node_loss` reports the state.

pub mod lease;
mod needs;
mod placement;
mod takeover;

pub use needs::{Need, is_of_source, is_wanted, needs, needs_of};
pub(crate) use placement::is_recyclable;
use placement::left_at;
pub use placement::{Work, plan};
pub use takeover::AGE_MAX;

use model::{
    Capture, OperationKind, OperationPhase, Round, RoundFailure, RoundFault, Side, Standby, Timestamp, VolumeOperation,
};
use std::sync::Arc;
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
        operation.details.closed.push(standby.id.clone());
        transaction.update(Standby { is_closed: true, ..Standby::clone(standby) });
    }
}

/// Opens the standbys of an operation again, if that ends before it has changed any data. A source that dies during a move
/// can then still fail over.
pub(crate) fn reopen_after(snapshot: &Snapshot, operation: &VolumeOperation, transaction: &mut Transaction) {
    let closed = operation.details.closed.iter().filter(|_| operation.phase < OperationPhase::Activating);
    for standby in closed.filter_map(|id| snapshot.standby(id)) {
        transaction.update(Standby { is_closed: false, ..Standby::clone(standby) });
    }
}

/// Makes the stale copies that a removal has left in a new standby its first round. The standby can then replace them.
pub(crate) fn record_recycled(
    snapshot: &Snapshot,
    removal: &VolumeOperation,
    transaction: &mut Transaction,
) -> Option<()> {
    let is_own =
        |own: &&Arc<Standby>| !own.is_closed && own.round.is_none() && own.names(Side::A) == removal.details.staged_in;
    let standby = snapshot.standbys().find(is_own)?;
    let staged = removal.volumes.iter().map(|(name, volume)| Some((name.clone(), volume.staging.clone()?)));
    let (staged, time) = (staged.collect::<Option<_>>()?, left_at(snapshot, &standby.volumes, &standby.node)?);
    let round = Round {
        side: Side::A,
        time,
        mark: Timestamp::default(),
        is_in_doubt: false,
        staged,
        capture: Capture::default(),
    };
    transaction.update(Standby { round: Some(round), ..Standby::clone(standby) });
    Some(())
}
