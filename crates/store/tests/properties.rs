//! Property tests of the store, which is the Raft state machine. Most tests apply a random log of transactions.

use crate::sample;
use model::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use swarmlite_store::*;

/// Generates objects from a small set of IDs, so that transactions conflict.
fn object() -> impl Strategy<Value = Object> {
    let c = prop::sample::select(vec!['a', 'b', 'd']);
    prop_oneof![
        Just(sample::cluster().into()),
        (c.clone(), any::<bool>(), 0..3_u64, any::<bool>()).prop_map(|(c, up, since, manages)| {
            let mut node = sample::node();
            node.id = sample::id(c);
            node.manager = node.manager.filter(|_| manages);
            node.spec.availability = Availability::Active;
            node.status.takes_tasks_since = Timestamp(since);
            node.status.state = if up { NodeState::Ready } else { NodeState::Down };
            node.into()
        }),
        (c.clone(), 0..3_u8, any::<bool>(), any::<bool>()).prop_map(|(c, name, global, moves)| {
            let mut service = sample::service();
            service.id = sample::id(c);
            let moving = moves.then(|| TaskMove { task: sample::id('v'), from: sample::id(c) });
            service.progress.rebalance = Some(Rebalance { moving, ..Rebalance::default() });
            if global {
                service.spec.mode = Mode::Global;
            }
            service.spec.name = format!("s{name}").parse().unwrap();
            service.into()
        }),
        dependency_object(),
        (
            prop::sample::select(vec!['a', 'b', 'd', 'e', 'f', 'g']),
            c.clone(),
            prop::option::of(c),
            1..3_u64,
            any::<bool>()
        )
            .prop_map(|(id, service, node, slot, active)| {
                let mut task = sample::task();
                task.id = sample::id(id);
                task.service_id = sample::id(service);
                task.node_id = node.map(sample::id);
                task.slot = slot;
                // Half of the tasks use a secret.
                if slot == 2 {
                    task.spec = sample::service_with_secrets().spec.task;
                }
                task.desired = if active { TaskState::Running } else { TaskState::Shutdown };
                task.status.state = if active { TaskState::Pending } else { TaskState::Failed };
                task.into()
            }),
    ]
}

/// Generates secrets, configs, their data, and a service that references some of them.
fn dependency_object() -> impl Strategy<Value = Object> {
    let c = prop::sample::select(vec!['k', 'i', 'j']);
    prop_oneof![
        (c.clone(), 0..2_u8, 1..4_u64).prop_map(|(c, name, data_version)| {
            let mut secret = sample::secret();
            (secret.id, secret.data_version) = (sample::id(c), data_version);
            secret.spec.name = format!("d{name}").parse().unwrap();
            secret.into()
        }),
        (c.clone(), 0..2_u8).prop_map(|(c, name)| {
            let mut config = sample::config();
            config.id = sample::id(c);
            config.spec.name = format!("d{name}").parse().unwrap();
            config.into()
        }),
        (c.clone(), 1..4_u64, any::<bool>()).prop_map(|(c, version, secret)| {
            let of = if secret { DependencyId::Secret(sample::id(c)) } else { DependencyId::Config(sample::id(c)) };
            sample::payload(PayloadId { of, version }).into()
        }),
        (c, any::<bool>(), any::<bool>()).prop_map(|(c, secrets, configs)| {
            let mut user = sample::service_with_secrets();
            let container = std::sync::Arc::make_mut(&mut user.spec.task).container_mut().unwrap();
            container.secrets.retain(|_| secrets);
            container.configs.retain(|_| configs);
            container.secrets.iter_mut().for_each(|r| r.secret_id = sample::id(c));
            user.into()
        }),
    ]
}

fn check() -> impl Strategy<Value = Check> {
    prop_oneof![
        object().prop_map(|o| Check::Unreferenced { id: o.id() }),
        (0..2_u8).prop_map(|n| Check::NameFree { kind: Kind::Secret, name: format!("d{n}") }),
        (0..2_u8).prop_map(|n| Check::NameFree { kind: Kind::Config, name: format!("d{n}") }),
        (object(), 0..12_u64).prop_map(|(o, version)| Check::Unchanged { id: o.id(), version }),
        object().prop_map(|o| Check::Exists { id: o.id() }),
        object().prop_map(|o| Check::Absent { id: o.id() }),
        (0..3_u8).prop_map(|n| Check::NameFree { kind: Kind::Service, name: format!("s{n}") }),
    ]
}

fn transaction() -> impl Strategy<Value = Transaction> {
    let change = prop_oneof![3 => object().prop_map(Change::Put), 1 => object().prop_map(|o| Change::Remove(o.id()))];
    let checks = prop_oneof![2 => Just(Vec::new()), 1 => prop::collection::vec(check(), 1..3)];
    (any::<u32>(), checks, prop::collection::vec(change, 0..5)).prop_map(|(at, checks, changes)| Transaction {
        audit: Vec::new(),
        at: Timestamp(at.into()),
        by: String::new(),
        by_user: String::new(),
        epoch: 0,
        checks,
        changes,
    })
}

fn log() -> impl Strategy<Value = Vec<Transaction>> {
    prop::collection::vec(transaction(), 1..40)
}

/// Asserts that the indexes match a full scan of the objects.
fn assert_indexed(s: &Snapshot) {
    let ids =
        |i: &mut dyn Iterator<Item = &std::sync::Arc<Task>>| -> BTreeSet<TaskId> { i.map(|t| t.id.clone()).collect() };
    let naive = |f: &dyn Fn(&Task) -> bool| ids(&mut s.tasks().filter(|t| f(t)));
    for c in ['a', 'b', 'd'] {
        let (service, node): (ServiceId, NodeId) = (sample::id(c), sample::id(c));
        assert_eq!(ids(&mut s.tasks_of_service(&service)), naive(&|t| t.service_id == service));
        assert_eq!(ids(&mut s.tasks_on_node(&node)), naive(&|t| t.node_id.as_ref() == Some(&node)));
    }
    assert_eq!(ids(&mut s.unplaced_tasks()), naive(&|t| t.node_id.is_none() && t.is_active()));
    let with_tasks: BTreeSet<_> = s.services_with_tasks().cloned().collect();
    assert_eq!(with_tasks, s.tasks().map(|t| t.service_id.clone()).collect());
    assert_dependencies_indexed(s);
    let global: Vec<_> = s.services().filter(|o| o.spec.mode.is_global()).map(|o| &o.id).collect();
    assert_eq!(s.global_services().collect::<Vec<_>>(), global);
    let moving = s.services().filter(|o| o.progress.is_moving());
    assert!(s.moving_services().eq(moving));
    assert!(s.managers().eq(s.nodes().filter_map(|n| Some((n, n.manager.as_ref()?)))));
    let schedulable = s.nodes().filter(|n| n.is_schedulable());
    assert_eq!(s.newest_schedulable_node(), schedulable.max_by_key(|n| (n.status.takes_tasks_since, &n.id)));
    for service in s.services() {
        let first = s.services().find(|o| o.spec.name == service.spec.name);
        assert_eq!(s.service_named(&service.spec.name), first);
    }
    for object in s.objects() {
        let Some(name) = object.name() else { continue };
        let first = s.objects().find(|o| o.kind() == object.kind() && o.name() == Some(name));
        assert_eq!(s.named(object.kind(), name), first);
    }
}

/// Asserts that the indexes of secrets, configs and their data match a full scan.
fn assert_dependencies_indexed(s: &Snapshot) {
    for c in ['k', 'i', 'j'] {
        for of in [DependencyId::Secret(sample::id(c)), DependencyId::Config(sample::id(c))] {
            let referencing: Vec<_> = s.services_referencing(&(&of).into()).collect();
            let naive = s.services().filter(|o| o.spec.task.dependencies().any(|d| d == of));
            assert_eq!(referencing, naive.collect::<Vec<_>>());
            let kept: Vec<_> = s.payloads_of(&of).collect();
            assert_eq!(kept, s.payloads().filter(|p| p.id.of == of).collect::<Vec<_>>());
            for version in 1..4 {
                let id = PayloadId { of: of.clone(), version };
                let has = |t: &&std::sync::Arc<Task>| t.is_active() && t.spec.payloads().any(|p| p == id);
                assert_eq!(s.is_payload_in_use(&id), s.tasks().any(|t| has(&t)));
                assert_eq!(s.payload(&id).is_some(), kept.iter().any(|p| p.id == id));
            }
        }
    }
    let is_current = |id: &PayloadId| match &id.of {
        DependencyId::Secret(of) => s.secret(of).is_some_and(|o| o.data_version == id.version),
        DependencyId::Config(of) => s.config(of).is_some_and(|o| o.data_version == id.version),
    };
    let outdated: Vec<_> = s.payloads().filter(|p| !is_current(&p.id)).collect();
    assert_eq!(s.outdated_payloads().collect::<Vec<_>>(), outdated);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    // Promise: S4
    #[test]
    fn equal_logs_give_equal_states_across_restore(log in log(), restart in 0..40_usize) {
        let (a, mut b) = (Store::new(), Store::new());
        for (i, transaction) in log.iter().enumerate() {
            if i == restart {
                let next = Store::new();
                next.restore(&Store::encode(&b.snapshot())).unwrap();
                b = next;
            }
            let index = i as u64 + 1;
            prop_assert_eq!(a.apply(index, transaction), b.apply(index, transaction));
            prop_assert_eq!(Store::encode(&a.snapshot()), Store::encode(&b.snapshot()));
            let bytes = a.snapshot().objects().map(|o| bytes_of(&o)).sum::<u64>();
            prop_assert_eq!((a.snapshot().bytes(), b.snapshot().bytes()), (bytes, bytes));
        }
        assert_indexed(&a.snapshot());
        assert_indexed(&b.snapshot());
    }

    // Promise: store-conflict
    #[test]
    fn transactions_apply_atomically(log in log()) {
        let store = Store::new();
        let mut changes = store.changes();
        let mut followed: BTreeMap<ObjectId, Object> = BTreeMap::new();
        for (i, transaction) in log.iter().enumerate() {
            let index = i as u64 + 1;
            let before: Vec<Object> = store.snapshot().objects().collect();
            let outcome = store.apply(index, transaction);
            let after = store.snapshot();
            prop_assert_eq!(after.index(), index);
            let event = changes.try_next();
            if outcome.is_err() {
                prop_assert_eq!(before, after.objects().collect::<Vec<_>>());
                prop_assert!(event.is_none());
                continue;
            }
            for change in &transaction.changes {
                if let Change::Put(o) = change && let Some(found) = after.get(&o.id()) {
                    prop_assert_eq!(found.meta().version, index);
                    prop_assert_eq!(found.meta().updated_at, transaction.at);
                }
            }
            // Replaying the change stream produces the same state.
            if let Some(Event::Commit(commit)) = event {
                prop_assert_eq!(commit.index, index);
                for delta in &commit.deltas {
                    prop_assert_eq!(followed.get(&delta.id()), delta.before.as_ref());
                    match &delta.after {
                        Some(o) => drop(followed.insert(o.id(), o.clone())),
                        None => drop(followed.remove(&delta.id())),
                    }
                }
            }
            let mut state: Vec<Object> = after.objects().collect();
            state.sort_by_key(Object::id);
            prop_assert_eq!(followed.values().cloned().collect::<Vec<_>>(), state);
        }
    }

    // Promise: store-snapshot
    #[test]
    fn snapshots_are_immutable(log in log()) {
        let store = Store::new();
        let mut kept = Vec::new();
        for (i, transaction) in log.iter().enumerate() {
            let _either = store.apply(i as u64 + 1, transaction);
            let snapshot = store.snapshot();
            kept.push((Store::encode(&snapshot), snapshot));
        }
        for (encoded, snapshot) in kept {
            prop_assert_eq!(encoded, Store::encode(&snapshot));
        }
    }

    #[test]
    fn transaction_encoding_round_trips(transaction in transaction()) {
        prop_assert_eq!(Transaction::decode(&transaction.encode().unwrap()).unwrap(), transaction);
    }

    // Promise: noise-disk
    #[test]
    fn malformed_input_is_rejected_without_panic(garbage in prop::collection::vec(any::<u8>(), 0..200), at in 0..30_000_usize) {
        let _no_panic = Transaction::decode(&garbage);
        let store = Store::new();
        prop_assert!(store.restore(&garbage).is_err());
        // A corrupted transaction either decodes or returns an error.
        let sample = if garbage.len() % 2 == 0 { sample::transaction() } else { sample::stated::transaction() };
        let mut bytes = sample.encode().unwrap().to_vec();
        let at = at % bytes.len();
        bytes[at] ^= 1 + garbage.first().copied().unwrap_or(0) % 255;
        let _no_panic = Transaction::decode(&bytes);
    }
}

#[test]
fn stale_update_fails_with_docker_message() {
    let store = Store::new();
    store.apply(1, Transaction::new(Timestamp(1)).create(sample::service())).unwrap();
    let read = store.snapshot().services().next().unwrap().as_ref().clone();
    assert_eq!(read.meta.version, 1);
    store.apply(2, Transaction::new(Timestamp(2)).update(read.clone())).unwrap();
    let conflict = store.apply(3, Transaction::new(Timestamp(3)).update(read)).unwrap_err();
    assert_eq!(conflict.to_string(), "update out of sequence");
    let taken = Check::NameFree { kind: Kind::Service, name: "web".into() };
    let conflict = store.apply(4, Transaction::new(Timestamp(4)).check(taken)).unwrap_err();
    assert_eq!(conflict.to_string(), "name conflicts with an existing object: service web already exists");
    let meta = store.snapshot().services().next().unwrap().meta.clone();
    assert_eq!(meta, Meta { version: 2, created_at: Timestamp(1), updated_at: Timestamp(2), user_change_index: 1 });
}

#[test]
fn equal_task_specs_are_shared() {
    let mut transaction = Transaction::new(Timestamp(1));
    transaction.create(sample::service());
    for c in ['a', 'b'] {
        let mut task = sample::task();
        task.id = sample::id(c);
        transaction.create(task);
    }
    let store = Store::new();
    store.apply(1, &Transaction::decode(&transaction.encode().unwrap()).unwrap()).unwrap();
    let restored = Store::new();
    restored.restore(&Store::encode(&store.snapshot())).unwrap();
    for snapshot in [store.snapshot(), restored.snapshot()] {
        let service = snapshot.services().next().unwrap();
        assert!(snapshot.tasks().all(|t| std::sync::Arc::ptr_eq(&t.spec, &service.spec.task)));
    }
}

#[test]
fn renaming_a_service_frees_its_name() {
    let store = Store::new();
    store.apply(1, Transaction::new(Timestamp(1)).create(sample::service())).unwrap();
    let mut service = store.snapshot().services().next().unwrap().as_ref().clone();
    service.spec.name = "api".parse().unwrap();
    store.apply(2, Transaction::new(Timestamp(1)).update(service)).unwrap();
    let snapshot = store.snapshot();
    assert!(snapshot.service_named(&"web".parse().unwrap()).is_none());
    assert!(snapshot.service_named(&"api".parse().unwrap()).is_some());
}

// Promise: limit-transaction
#[test]
fn oversized_transaction_fails_to_encode() {
    let mut transaction = Transaction::new(Timestamp(1));
    (0..=limits::TRANSACTION_CHANGES_MAX)
        .for_each(|_| transaction.changes.push(Change::Remove(sample::id::<TaskId>('t').into())));
    let error = transaction.encode().unwrap_err();
    assert_eq!(error.changes, limits::TRANSACTION_CHANGES_MAX + 1);
    let mut service = sample::service();
    std::sync::Arc::make_mut(&mut service.spec.task).container_mut().unwrap().env =
        vec!["x".repeat(limits::TRANSACTION_BYTES_MAX)];
    assert!(Transaction::new(Timestamp(1)).create(service).encode().is_err());
}

// Promise: store-lag
#[tokio::test]
async fn lag_or_restore_triggers_resync() {
    let store = Store::new();
    let (mut prompt, mut slow) = (store.changes(), store.changes());
    for index in 1..=1025 {
        let put = Change::Put(sample::node().into());
        store.apply(index, &Transaction { changes: vec![put], ..Transaction::default() }).unwrap();
        assert!(matches!(prompt.next().await, Event::Commit(c) if c.index == index));
    }
    assert!(matches!(slow.next().await, Event::Resync));
    assert!(matches!(slow.next().await, Event::Commit(_)), "the reader continues with the remaining backlog");
    let bytes = Store::encode(&store.snapshot());
    store.restore(&bytes).unwrap();
    assert!(matches!(prompt.next().await, Event::Resync));
    assert!(prompt.try_next().is_none());
    drop(store);
    assert!(matches!(prompt.next().await, Event::Closed));
}

// Promise: secret-largest
#[test]
fn largest_config_fits_in_one_transaction() {
    let data = Data::of_config(vec![0xff; limits::CONFIG_BYTES_LIMIT - 1]).unwrap();
    let mut transaction = Transaction::new(Timestamp(1));
    transaction.create(sample::config());
    transaction.create(Payload { data, ..sample::payload(sample::config().payload_id()) });
    let encoded = transaction.encode().unwrap();
    assert!(encoded.len() < limits::CONFIG_BYTES_LIMIT + 1000, "data is stored as bytes, not as a list of numbers");
    assert_eq!(Transaction::decode(&encoded).unwrap(), transaction);
}

/// One client removes an unused secret while another creates a service that uses it. The later transaction fails.
// Promise: S23
#[test]
fn concurrent_use_and_removal_conflict() {
    let secret: ObjectId = (&sample::secret().id).into();
    let base = || {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(1));
        tx.create(sample::secret()).create(sample::config());
        store.apply(1, &tx).unwrap();
        store
    };
    let mut remove = Transaction::new(Timestamp(2));
    remove.check(Check::Unreferenced { id: secret.clone() }).remove(secret.clone(), 1);
    let mut make = Transaction::new(Timestamp(2));
    make.check(Check::Exists { id: secret.clone() }).create(sample::service_with_secrets());

    let store = base();
    store.apply(2, &make).unwrap();
    let conflict = store.apply(3, &remove).unwrap_err();
    assert_eq!(conflict, Conflict::Referenced { id: secret.clone(), by: sample::id('u') });
    assert!(store.snapshot().get(&secret).is_some());

    let store = base();
    store.apply(2, &remove).unwrap();
    assert_eq!(store.apply(3, &make).unwrap_err(), Conflict::Missing(secret));
    assert!(store.snapshot().services().next().is_none());
}

#[test]
fn cluster_and_node_stream_skips_other_commits() {
    let store = Store::new();
    let (mut changes, unfiltered) = (store.changes().of_cluster_and_nodes(), store.changes());
    let node = testing::node("a");
    let log = [
        Change::Put(testing::cluster().into()),
        Change::Put(testing::service("web").into()),
        Change::Put(node.clone().into()),
        Change::Remove(node.id.into()),
    ];
    for (change, index) in log.into_iter().zip(1..) {
        store.apply(index, &Transaction { changes: vec![change], ..Transaction::new(Timestamp(1)) }).unwrap();
    }
    store.restore(&Store::encode(&store.snapshot())).unwrap();
    drop(store);
    for index in [1, 3, 4] {
        assert!(matches!(changes.try_next(), Some(Event::Commit(commit)) if commit.index == index), "{index}");
    }
    assert!(matches!(changes.try_next(), Some(Event::Resync)));
    assert!(matches!(changes.try_next(), Some(Event::Closed)), "{unfiltered:?} must not keep the stream open");
}
