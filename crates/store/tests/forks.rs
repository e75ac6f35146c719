//! Tests that a store recognizes the snapshot of another history.

use swarmlite_store::{Store, Transaction};

/// Returns a store that has applied one transaction in each of the epochs. Epoch 0 is that of an earlier release.
fn store_after(epochs: &[u64]) -> Store {
    let store = Store::new();
    for (&epoch, index) in epochs.iter().zip(1..) {
        store.apply(index, &Transaction { epoch, ..Transaction::new(model::Timestamp(99)) }).expect("no checks");
    }
    store
}

// Promise: disk-comparison
#[test]
fn snapshot_has_forked_only_if_it_would_drop_a_transaction() {
    let cases: [(&[u64], &[u64], bool); 8] = [
        (&[], &[7, 8], false),
        (&[7, 8], &[7, 8, 9], false),
        (&[7, 8], &[7], false),
        (&[7, 0], &[7, 0, 8], false),
        (&[7, 8], &[0, 0, 0], false),
        (&[7, 8], &[7, 9], true),
        (&[7, 8], &[7, 7, 9], true),
        (&[7, 7], &[7, 9, 9], true),
    ];
    for (own, other, expected) in cases {
        let snapshot = Store::encode(&store_after(other).snapshot());
        assert_eq!(store_after(own).has_forked_from(&snapshot), expected, "{own:?} and {other:?}");
    }
    assert!(!store_after(&[7]).has_forked_from(b"damaged"));
}
