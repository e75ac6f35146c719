//! Tests of the 384 MiB size limit on the cluster state: which changes are still allowed when the state is full, and
//! how much task history is pruned.
use crate::common::*;
use model::limits::{CONFIG_BYTES_LIMIT, STATE_BYTES_MAX};
use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Change, Conflict, Snapshot, Store, Transaction};
use swarmlite_control::{ReconcileKey, check_state_quota, reconcile};

/// Returns the state with `count` maximum-size config payloads added. A count of 394 exceeds the size limit.
fn with_data(state: Snapshot, count: u64) -> Snapshot {
    let of = DependencyId::Config("c".repeat(25).parse().unwrap());
    let data: Arc<[u8]> = vec![7; CONFIG_BYTES_LIMIT - 1].into();
    let payload = |version| testing::payload(PayloadId { of: of.clone(), version }, data.clone());
    let changes = (1..=count).map(|version| Change::Put(payload(version).into())).collect();
    let index = state.index() + 1;
    let store: Arc<Store> = state.into();
    store.apply(index, &Transaction { changes, ..Transaction::default() }).unwrap();
    store.snapshot()
}

fn with_env(bytes: usize) -> TaskSpec {
    let mut task = image("v1");
    task.container_mut().unwrap().env = vec![format!("LONG={}", "x".repeat(bytes))];
    task
}

// Promise: raft-room
#[test]
fn full_state_rejects_only_growth() {
    let mut world = World::with_nodes(3);
    let id = world.create_service("web", 300, with_env(2_000));
    world.settle();
    let service = world.service(&id);
    let transaction_with = |f: &dyn Fn(&mut Transaction)| {
        let mut tx = Transaction::default();
        f(&mut tx);
        tx
    };
    let put = |f: &dyn Fn(&mut Service)| {
        let mut changed = service.clone();
        f(&mut changed);
        transaction_with(&|tx| _ = tx.update(changed.clone()))
    };
    let other = |s: &mut Service| (s.id, s.spec.name) = ("o".repeat(25).parse().unwrap(), "other".parse().unwrap());
    let scaled = |replicas| put(&|s| s.spec.mode = Mode::Replicated { replicas });
    let node = world.snapshot().nodes().next().unwrap().as_ref().clone();
    let (roomy, full) = (with_data(world.snapshot(), 300), with_data(world.snapshot(), 394));
    assert!(full.bytes() > STATE_BYTES_MAX && roomy.bytes() < STATE_BYTES_MAX * 4 / 5);
    for (case, transaction, passes) in [
        ("a new service", put(&other), false),
        ("many more replicas", scaled(600), false),
        ("fewer replicas", scaled(2), true),
        ("a label", put(&|s| drop(s.spec.labels.insert("a".into(), "b".into()))), true),
        ("a removal", transaction_with(&|tx| _ = tx.remove(&id, service.meta.version)), true),
        (
            "a node that joins",
            transaction_with(&|tx| _ = tx.create(Node { id: "j".repeat(25).parse().unwrap(), ..node.clone() })),
            true,
        ),
    ] {
        assert_eq!(check_state_quota(&roomy, &transaction), Ok(()), "{case}, below the limit");
        assert_eq!(check_state_quota(&full, &transaction).is_ok(), passes, "{case}, above the limit");
    }
    let error = check_state_quota(&full, &scaled(60_000)).unwrap_err();
    assert!(matches!(error, Conflict::Full { .. }));
    for text in
        ["would exceed its size limit: it would grow from 38", " the limit is 384 MiB", "request fewer replicas"]
    {
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test]
fn long_history_is_pruned_in_batches() {
    let mut world = World::with_nodes(1);
    world.set_history_limit(-1);
    let id = world.create_service("web", 1, image("v1"));
    world.settle();
    let mut old = world.running(&id)[0].as_ref().clone();
    (old.desired, old.status.state) = (TaskState::Shutdown, TaskState::Assigned);
    for _ in 0..10 {
        let ids: Vec<TaskId> = (0..1_000).map(|_| world.id().parse().unwrap()).collect();
        world.commit(|t| ids.iter().for_each(|id| _ = t.create(Task { id: id.clone(), ..old.clone() })));
        let state = world.snapshot();
        world.commit(|t| {
            for mut task in ids.iter().map(|id| Task::clone(state.task(id).unwrap())) {
                task.status.state = TaskState::Failed;
                t.update(task);
            }
        });
    }
    world.remove_service(&id);
    world.run();
    assert!(world.tasks(&id).is_empty());
}

// Promise: raft-room
#[test]
fn service_whose_tasks_exceed_quota_is_rejected() {
    let mut world = World::with_nodes(1);
    let id = world.create_service("web", 1, image("v1"));
    let service = world.service(&id);
    for (replicas, env, passes) in [(100_000, 10, true), (100_000, 5_000, false), (10_000, 5_000, true)] {
        let mut changed = service.clone();
        (changed.spec.mode, changed.spec.task) = (Mode::Replicated { replicas }, Arc::new(with_env(env)));
        let mut tx = Transaction::default();
        tx.update(changed);
        assert_eq!(check_state_quota(&world.snapshot(), &tx).is_ok(), passes, "{replicas} replicas of {env} bytes");
    }
}

// Promise: raft-room
#[test]
fn full_state_keeps_no_history() {
    let mut world = World::with_nodes(1);
    world.set_history_limit(5);
    let id = world.create_service("web", 1, image("v0"));
    world.settle();
    for n in 1..4 {
        world.set_image(&id, &format!("v{n}"));
        world.settle();
    }
    assert_eq!(world.tasks(&id).len(), 4);
    let removed = |state: &Snapshot| {
        let changes = reconcile(state, &ReconcileKey::All, world.now).transaction.changes;
        changes.iter().filter(|c| matches!(c, Change::Remove(store::ObjectId::Task(_)))).count()
    };
    assert_eq!(removed(&with_data(world.snapshot(), 10)), 0);
    assert!(removed(&with_data(world.snapshot(), 394)) >= 2);
}

#[test]
fn restart_window_bounds_kept_history() {
    let mut world = World::with_nodes(1);
    let (delay, window) = (Some(SECOND * 30), Some(SECOND * 100));
    let policy = RestartPolicy { delay, window, max_attempts: Some(1_000), ..RestartPolicy::default() };
    let id = world.create_service("web", 1, with_policy(image("crash"), policy));
    world.run_for(SECOND * 600);
    // A task fails every 30 s. Failed tasks are kept for 160 s: the restart window plus one minute for clock skew. Six
    // tasks have failed within that time.
    assert_eq!(world.tasks(&id).len(), 6 + 1, "including the replacement");
}

// Promise: raft-room
#[test]
fn full_state_keeps_bounded_restart_history() {
    for (replicas, kept_of_each) in [(1, 14), (80, 12), (125, 10)] {
        let mut world = World::with_nodes(1);
        let policy = RestartPolicy { delay: Some(SECOND), max_attempts: Some(50), ..RestartPolicy::default() };
        let task = with_policy(image("crash"), policy);
        let id = world.create_service_with("web", replicas, task, |s| s.backoff.on = false);
        world.run_for(SECOND * 12);
        let tasks = world.tasks(&id).len() as u64;
        assert_eq!(tasks, replicas * 14, "each slot has 13 failed tasks and one waiting replacement");
        let changes = reconcile(&with_data(world.snapshot(), 394), &ReconcileKey::All, world.now).transaction.changes;
        let removed = changes.iter().filter(|c| matches!(c, Change::Remove(store::ObjectId::Task(_)))).count() as u64;
        assert_eq!(tasks - removed, replicas * kept_of_each, "{replicas} replicas");
    }
}

// Promise: raft-room
#[test]
fn size_estimate_matches_encoded_size() {
    let mut world = World::with_nodes(20);
    for n in 0..20 {
        let labels = BTreeMap::from([("team".to_owned(), "a".repeat(n * 10))]);
        world.create_service_with(&format!("web{n}"), 30, with_env(n * 50), |s| s.labels = labels);
    }
    world.settle();
    let state = world.snapshot();
    let (estimate, real) = (state.bytes() as f64, Store::encode(&state).len() as f64);
    assert!((0.9..1.25).contains(&(estimate / real)), "estimated {estimate} bytes, actual {real}");
}
