//! Helpers for the unit tests of the `change` modules: build a state and apply transactions to it.

use model::Timestamp;
use std::sync::Arc;
use store::{Conflict, Object, Snapshot, Store, Transaction};

pub(super) const NOW: Timestamp = Timestamp(1_700_000_000_000_000_000);

/// Returns a state that contains these objects.
pub(super) fn state(objects: impl IntoIterator<Item = Object>) -> Snapshot {
    let mut tx = Transaction::new(Timestamp(1));
    objects.into_iter().for_each(|object| _ = tx.create(object));
    after(&Snapshot::default(), &tx).unwrap()
}

/// Returns the state after applying the transaction.
pub(super) fn after(state: &Snapshot, tx: &Transaction) -> Result<Snapshot, Conflict> {
    let store: Arc<Store> = state.clone().into();
    store.apply(state.index() + 1, tx)?;
    Ok(store.snapshot())
}
