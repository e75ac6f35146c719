//! Creates several operations in one transaction.

use super::Started;
use control::volume_moves::OperationError;
use model::{Timestamp, VolumeOperation};
use store::{Draft, Snapshot, Transaction};

/// A valid request for several operations. They exist once the transaction is committed.
#[derive(Debug, Clone)]
pub struct Batch {
    /// The new operations.
    pub operations: Vec<VolumeOperation>,
    /// The transaction that creates them.
    pub transaction: Transaction,
}

impl Batch {
    pub(super) fn of(
        snapshot: &Snapshot,
        operations: &[VolumeOperation],
        now: Timestamp,
        create: impl Fn(&Snapshot, VolumeOperation, Timestamp) -> Result<Started, OperationError>,
    ) -> Result<Batch, OperationError> {
        let mut draft = Draft::new(snapshot.clone());
        for operation in operations {
            let step = create(&draft.snapshot(), operation.clone(), now)?.transaction;
            draft.apply(step).map_err(|conflict| OperationError::Conflict(conflict.to_string()))?;
        }
        Ok(Batch { operations: operations.to_vec(), transaction: draft.merged(now) })
    }
}
