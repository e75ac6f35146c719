//! Golden tests of the persisted form: every release must read the data of all earlier releases.
//!
//! Golden files are never modified. Version 1 has every field of the first release. A new field needs `serde(default)`,
//! so that old files still decode. To record the current form under a new number, run
//! `SWARMLITE_RECORD_GOLDEN=<n> cargo test -p swarmlite-store --test integration golden::`.
#![allow(clippy::disallowed_methods)] // reads and records the golden files

use crate::sample;
use std::path::PathBuf;
use swarmlite_store::{Check, Kind, Object, RestoreError, Store, Transaction};

fn dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn files(prefix: &str) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = std::fs::read_dir(dir())
        .expect("the golden directory exists")
        .map(|e| e.expect("an entry").path())
        .filter(|p| p.file_name().is_some_and(|n| n.to_string_lossy().starts_with(prefix)))
        .map(|p| (p.display().to_string(), std::fs::read(&p).expect("a golden file")))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no golden file starts with {prefix}");
    files
}

/// The objects and transaction recorded in one version of the golden files.
struct Sample {
    number: &'static str,
    transaction: Transaction,
    objects: Vec<Object>,
}

fn samples() -> [Sample; 18] {
    [
        Sample { number: "1", transaction: sample::transaction(), objects: sample::objects() },
        Sample { number: "2", transaction: sample::stated::transaction(), objects: sample::stated::objects() },
        Sample { number: "3", transaction: sample::volumes::transaction(), objects: sample::volumes::objects() },
        Sample { number: "4", transaction: sample::local_data::transaction(), objects: sample::local_data::objects() },
        Sample { number: "5", transaction: sample::faults::transaction(), objects: sample::faults::objects() },
        Sample { number: "6", transaction: sample::disks::transaction(), objects: sample::disks::objects() },
        Sample {
            number: "6-rollouts",
            transaction: sample::rollouts::transaction(sample::rollouts::objects()),
            objects: sample::rollouts::objects(),
        },
        Sample {
            number: "6-watched",
            transaction: sample::rollouts::transaction(sample::rollouts::watched_objects()),
            objects: sample::rollouts::watched_objects(),
        },
        Sample {
            number: "6-data",
            transaction: sample::existing_data::transaction(),
            objects: sample::existing_data::objects(),
        },
        Sample {
            number: "6-maintenance",
            transaction: sample::maintenance::transaction(),
            objects: sample::maintenance::objects(),
        },
        Sample {
            number: "7",
            transaction: sample::rollouts::transaction(sample::release_checks::objects()),
            objects: sample::release_checks::objects(),
        },
        Sample {
            number: "7-takeovers",
            transaction: sample::rollouts::transaction(sample::takeovers::objects()),
            objects: sample::takeovers::objects(),
        },
        Sample {
            number: "7-backups",
            transaction: sample::rollouts::transaction(sample::backups::objects()),
            objects: sample::backups::objects(),
        },
        Sample {
            number: "7-histories",
            transaction: sample::histories::transaction(),
            objects: sample::histories::objects(),
        },
        Sample {
            number: "8",
            transaction: sample::rollouts::transaction(sample::mounts::objects()),
            objects: sample::mounts::objects(),
        },
        Sample {
            number: "8-points",
            transaction: sample::rollouts::transaction(sample::points::objects()),
            objects: sample::points::objects(),
        },
        Sample {
            number: "8-restarts",
            transaction: sample::rollouts::transaction(sample::restarts::objects()),
            objects: sample::restarts::objects(),
        },
        Sample {
            number: "8-standbys",
            transaction: sample::rollouts::transaction(sample::standbys::objects()),
            objects: sample::standbys::objects(),
        },
    ]
}

fn snapshot_of(objects: Vec<Object>) -> Vec<u8> {
    snapshot_in_epoch(objects, 0)
}

fn snapshot_in_epoch(objects: Vec<Object>, epoch: u64) -> Vec<u8> {
    let mut transaction = Transaction { epoch, ..Transaction::new(model::Timestamp(99)) };
    objects.into_iter().for_each(|o| _ = transaction.create(o));
    let store = Store::new();
    store.apply(5, &transaction).expect("the store is empty");
    Store::encode(&store.snapshot())
}

fn snapshot() -> Vec<u8> {
    snapshot_of(sample::objects())
}

#[test]
fn record() {
    let Ok(number) = std::env::var("SWARMLITE_RECORD_GOLDEN") else { return };
    let sample = samples().into_iter().find(|s| s.number == number).expect("a sample has this number");
    let transaction = sample.transaction.encode().expect("within the size limit").to_vec();
    let snapshot = snapshot_in_epoch(sample.objects, sample.transaction.epoch);
    for (name, bytes) in [("transaction", transaction), ("snapshot", snapshot)] {
        let path = dir().join(format!("{name}-{number}.msgpack"));
        assert!(!path.exists(), "golden file {} must not be overwritten", path.display());
        std::fs::write(path, bytes).expect("the golden file is written");
    }
}

#[test]
fn stamp_adds_only_the_epoch_to_a_transaction_of_any_release() {
    for Sample { number, transaction, .. } in samples().into_iter().filter(|sample| sample.transaction.epoch == 0) {
        for (name, bytes) in files(&format!("transaction-{number}.")) {
            let stamped = Transaction::decode(&Transaction::stamp(&bytes, u64::MAX)).unwrap();
            assert_eq!(stamped, Transaction { epoch: u64::MAX, ..transaction.clone() }, "{name}");
        }
    }
}

// Promise: store-old
#[test]
fn old_transactions_still_decode() {
    for Sample { number, transaction: now, .. } in samples() {
        for (name, bytes) in files(&format!("transaction-{number}.")) {
            let decoded = Transaction::decode(&bytes).unwrap_or_else(|e| panic!("{name}: {e}"));
            assert_eq!(decoded, now, "{name}");
        }
        assert_eq!(Transaction::decode(&now.encode().expect("within the size limit")).expect("valid encoding"), now);
    }
}

// Promise: store-old
#[test]
fn old_snapshots_still_restore() {
    for Sample { number, objects, transaction } in samples() {
        for (name, bytes) in files(&format!("snapshot-{number}.")) {
            let store = Store::new();
            store.restore(&bytes).unwrap_or_else(|e| panic!("{name}: {e}"));
            let snapshot = store.snapshot();
            assert_eq!((snapshot.index(), snapshot.history().end()), (5, 5), "{name}");
            assert_eq!(snapshot.history().mark().map_or(0, |mark| mark.epoch), transaction.epoch, "{name}");
            for expected in &objects {
                let found = snapshot.get(&expected.id()).unwrap_or_else(|| panic!("{name} has no {}", expected.id()));
                assert!(eq_ignoring_meta(found, expected.clone()), "{name}");
            }
            let of_web = |o: &&Object| matches!(o, Object::Task(t) if t.service_id == sample::id('s'));
            let tasks = objects.iter().filter(of_web).count();
            assert_eq!(snapshot.tasks_of_service(&sample::id('s')).count(), tasks, "{name}");
            let users = snapshot.services_referencing(&(&sample::id::<model::SecretId>('k')).into()).count();
            assert_eq!(users, usize::from(snapshot.service(&sample::id('u')).is_some()), "{name}");
        }
    }
}

/// Managers of the previous release must read the data that this release writes. The fields of secrets and configs
/// have never changed, so their encoding must match the golden files byte for byte.
// Promise: store-old
#[test]
fn secret_and_config_encoding_is_unchanged() {
    let before: Vec<u8> = files("transaction-").into_iter().flat_map(|(_, bytes)| bytes).collect();
    let (secret, config) = (sample::secret(), sample::config());
    let named = Check::NameFree { kind: Kind::Secret, name: "key".into() };
    let unused = Check::Unreferenced { id: (&secret.id).into() };
    let [of_secret, of_config] = [secret.payload_id(), config.payload_id()].map(sample::payload);
    let objects: [Object; 4] = [secret.into(), config.into(), of_secret.into(), of_config.into()];
    let written = objects.map(|o| (o.id().to_string(), model::persisted::encode(&o)));
    let checks = [named, unused].map(|c| (format!("{c:?}"), model::persisted::encode(&c)));
    for (what, bytes) in written.into_iter().chain(checks) {
        let bytes = bytes.expect("plain data encodes");
        assert!(before.windows(bytes.len()).any(|w| w == bytes), "the encoding of {what} has changed");
    }
}

// Promise: store-old, upgrade-fact
#[test]
fn snapshot_has_the_previous_format_until_all_nodes_are_upgraded() {
    let format = |reads_format| {
        let mut node = sample::node();
        node.description.as_mut().expect("the sample has a description").reads_format = reads_format;
        snapshot_of(vec![node.into()])[8]
    };
    assert_eq!([0, 6, 7, 8, 9].map(format), [7, 7, 7, 8, 8]);
}

#[test]
fn volume_operations_and_backup_results_survive_a_snapshot() {
    let objects = sample::volumes::objects_with_operation();
    let store = Store::new();
    store.restore(&snapshot_of(objects.clone())).expect("the snapshot is valid");
    let snapshot = store.snapshot();
    for expected in objects {
        assert!(eq_ignoring_meta(snapshot.get(&expected.id()).expect("the object is restored"), expected));
    }
    assert_eq!(snapshot.operations_of(&sample::volumes::volume().id).count(), 1);
}

fn digest_of(snapshot: &[u8]) -> u64 {
    let store = Store::new();
    store.restore(snapshot).expect("the snapshot is valid");
    store.checkpoint(store.snapshot().index()).expect("the newest state has a checkpoint").digest
}

/// Managers of different releases compare this value.
// Promise: disk-comparison
#[test]
fn digest_is_the_same_in_every_release() {
    assert_eq!(digest_of(&files("snapshot-5.")[0].1), 3_505_289_307_550_992_379);
    assert_eq!(digest_of(&files("snapshot-6.")[0].1), digest_of(&files("snapshot-5.")[0].1));
}

// Promise: disk-comparison
#[test]
fn digest_changes_with_every_write_and_equals_that_of_a_snapshot() {
    let (store, mut seen) = (Store::new(), std::collections::BTreeSet::new());
    store.restore(&snapshot_of(sample::disks::objects())).expect("the snapshot is valid");
    let updates = sample::disks::objects().into_iter().map(swarmlite_store::Change::Put);
    let removals = sample::disks::objects().into_iter().map(|object| swarmlite_store::Change::Remove(object.id()));
    for (change, index) in updates.chain(removals).zip(6..) {
        let mut transaction = Transaction::new(model::Timestamp(index));
        transaction.changes.push(change);
        store.apply(index, &transaction).expect("it has no checks");
        let digest = store.checkpoint(index).expect("a checkpoint").digest;
        assert!(seen.insert(digest), "entry {index}");
        assert_eq!(digest, digest_of(&Store::encode(&store.snapshot())), "entry {index}");
    }
}

fn eq_ignoring_meta(a: Object, b: Object) -> bool {
    a.with_meta(Default::default()) == b.with_meta(Default::default())
}

#[test]
fn invalid_snapshot_is_rejected_without_changes() {
    let store = Store::new();
    store.restore(&snapshot()).expect("valid encoding");
    let before = Store::encode(&store.snapshot());
    let mut newer_format = snapshot();
    // `{"format": 7, ...}`: a map with three entries, a six-byte string, and the integer 7.
    assert_eq!(&newer_format[..9], b"\x83\xa6format\x07");
    newer_format[8] = 9;
    let error = store.restore(&newer_format).expect_err("format 9 is unknown");
    assert!(matches!(error, RestoreError::Format { found: 9 }), "{error}");
    assert!(error.to_string().contains("upgrade this manager"));
    for cut in [0, 1, 20, before.len() / 2, before.len() - 1] {
        assert!(matches!(store.restore(&before[..cut]), Err(RestoreError::Decode(_))), "cut at {cut}");
    }
    assert_eq!(Store::encode(&store.snapshot()), before);
}

// Promise: store-secrets
#[test]
fn secrets_are_persisted_but_not_debug_printed() {
    let shown = format!("{:?}", sample::objects());
    let stored = snapshot();
    for secret in ["KEY", "SWMTKN-1-w", "SWMTKN-1-m", "credentials", "DATA of secret", "DATA of config"] {
        assert!(!shown.contains(secret), "{secret}");
        assert!(stored.windows(secret.len()).any(|w| w == secret.as_bytes()), "{secret}");
    }
}
