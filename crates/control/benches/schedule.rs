//! In-memory benchmark of the scheduler: `cargo bench -p swarmlite-control`.
//!
//! The targets, for a cluster of 1,000 nodes:
//!
//! - Place 100,000 tasks within half a second. The time should grow linearly with the number of tasks.
//! - Reschedule the 20,000 tasks of 100 failed nodes within two seconds.
//!
//! For a change such as a node failure, the benchmark measures the time until the last resulting commit. This time
//! includes encoding and decoding each resulting transaction, as the Raft log would.
#![allow(clippy::disallowed_methods)] // a benchmark measures real time

use model::*;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::{Event, Snapshot, Store, Transaction};
use swarmlite_control::scheduler::{ClusterView, TaskDistribution, TaskRequirements};
use swarmlite_control::{Budget, ReconcileKey, affected, expand, reconcile_services};

fn main() {
    println!("{:<58} {:>12} {:>14}", "what", "time", "tasks/s");
    for tasks in [1_000, 10_000, 100_000, 200_000] {
        report(&format!("place {tasks} tasks on 1000 nodes"), tasks, || place(1_000, tasks));
    }
    for tasks in [1_000, 10_000] {
        let store = cluster(1_000, tasks);
        report(&format!("orchestrate {tasks} tasks on 1000 nodes, all commits"), tasks, || orchestrate(&store).0);
    }
    let snapshot = orchestrate(&cluster(1_000, 10_000)).1;
    report("reconcile a converged service of 10000 tasks", 10_000, || {
        let start = Instant::now();
        let batch =
            reconcile_services(&snapshot, expand(&snapshot, [&ReconcileKey::All]), Timestamp(1), Budget::default());
        assert!(batch.transaction.is_empty());
        start.elapsed()
    });
    // A change to one task triggers a pass over its whole service.
    for tasks in [1_000, 10_000] {
        let running = running(&orchestrate(&cluster(1_000, tasks)).1);
        report(&format!("one of {tasks} tasks of a service runs"), 1, || one_runs(&running));
        report(&format!("one of {tasks} tasks of a service failed"), 1, || one_failed(&running));
    }
    large();
}

/// Measures the reconciliation after one task goes from `Starting` to `Running`. This transition occurs at each step of
/// a rolling update. Here it causes no further changes.
fn one_runs(running: &Snapshot) -> Duration {
    let store: Arc<Store> = running.clone().into();
    let mut task = running.tasks().next().expect("there are tasks").as_ref().clone();
    task.status.state = TaskState::Starting;
    store
        .apply(running.index() + 1, &*Transaction::new(Timestamp(2)).update(task.clone()))
        .expect("no concurrent writer");
    task.meta = store.snapshot().task(&task.id).expect("the task exists").meta.clone();
    task.status.state = TaskState::Running;
    commit(&store, Transaction::new(Timestamp(2)).update(task))
}

/// Measures single changes and the loss of 100 nodes, in clusters of 1,000 nodes and up to 200,000 tasks.
fn large() {
    let running = running(&orchestrate(&services(1_000, 1_000, 100)).1);
    assert_eq!(running.tasks().len(), 100_000);
    report("1000 nodes, 100000 tasks: one task failed", 1, || one_failed(&running));
    report("1000 nodes, 100000 tasks: one service scaled by one", 1, || one_scaled(&running));
    report("1000 nodes, 100000 tasks: one node of 100 tasks lost", 100, || lost(&running, 1));
    let few = self::running(&orchestrate(&services(1_000, 200, 100)).1);
    report("1000 nodes, 20000 tasks: 100 nodes of 2000 tasks lost", 2_000, || lost(&few, 100));
    let many = self::running(&orchestrate(&services(1_000, 1_000, 200)).1);
    report("1000 nodes, 200000 tasks: 100 nodes of 20000 tasks lost", 20_000, || lost(&many, 100));
}

/// Measures the time from a task's failure to the commit of its replacement.
fn one_failed(running: &Snapshot) -> Duration {
    let store: Arc<Store> = running.clone().into();
    let mut task = running.tasks().next().expect("there are tasks").as_ref().clone();
    task.status.state = TaskState::Failed;
    commit(&store, Transaction::new(Timestamp(2)).update(task))
}

fn one_scaled(running: &Snapshot) -> Duration {
    let store: Arc<Store> = running.clone().into();
    let mut service = running.services().next().expect("there are services").as_ref().clone();
    service.spec.mode = Mode::Replicated { replicas: service.spec.replicas().unwrap_or(0) + 1 };
    commit(&store, Transaction::new(Timestamp(2)).update(service))
}

/// Measures the time from the failure of the first `nodes` nodes until all their tasks are reassigned.
fn lost(running: &Snapshot, nodes: usize) -> Duration {
    let store: Arc<Store> = running.clone().into();
    let mut transaction = Transaction::new(Timestamp(2));
    for node in running.nodes().take(nodes) {
        let mut node = node.as_ref().clone();
        node.status.state = NodeState::Down;
        transaction.update(node);
    }
    let time = commit(&store, &transaction);
    let snapshot = store.snapshot();
    let placed = snapshot.tasks().filter(|t| t.should_run()).filter(|t| {
        let node = t.node_id.as_ref().and_then(|id| snapshot.node(id));
        node.is_some_and(|n| n.status.state == NodeState::Ready)
    });
    assert_eq!(placed.count(), running.tasks().len());
    time
}

/// Commits a change, and then imitates the leader's reconciliation loop until no work is left. Returns the elapsed
/// time.
fn commit(store: &Store, transaction: &Transaction) -> Duration {
    let mut changes = store.changes();
    let start = Instant::now();
    store.apply(store.snapshot().index() + 1, transaction).expect("no concurrent writer");
    let mut due: VecDeque<ServiceId> = VecDeque::new();
    loop {
        let snapshot = store.snapshot();
        let mut touched = BTreeSet::new();
        while let Some(Event::Commit(commit)) = changes.try_next() {
            touched.extend(commit.deltas.iter().flat_map(affected));
        }
        let waiting: BTreeSet<ServiceId> = due.iter().cloned().collect();
        due.extend(expand(&snapshot, &touched).into_iter().filter(|s| !waiting.contains(s)));
        let services: Vec<ServiceId> = due.drain(..due.len().min(64)).collect();
        if services.is_empty() {
            return start.elapsed();
        }
        let batch = reconcile_services(&snapshot, services, Timestamp(3), Budget::default());
        due.extend(batch.wakes.into_iter().filter(|(_, at)| *at <= Timestamp(3)).map(|(id, _)| id));
        if !batch.transaction.is_empty() {
            let bytes = batch.transaction.encode().expect("a plan fits the log");
            let transaction = Transaction::decode(&bytes).expect("an encoded transaction decodes");
            store.apply(snapshot.index() + 1, &transaction).expect("no concurrent writer");
        }
    }
}

/// Returns the state with all tasks running.
fn running(snapshot: &Snapshot) -> Snapshot {
    let store: Arc<Store> = snapshot.clone().into();
    let mut transaction = Transaction::new(Timestamp(1));
    for task in snapshot.tasks() {
        let mut task = task.as_ref().clone();
        task.desired = TaskState::Running;
        task.status.state = TaskState::Running;
        task.status.running_at = Some(Timestamp(1));
        transaction.changes.push(store::Change::Put(task.into()));
    }
    store.apply(snapshot.index() + 1, &transaction).expect("no concurrent writer");
    store.snapshot()
}

/// Prints the best time of five runs.
fn report(what: &str, tasks: usize, f: impl Fn() -> Duration) {
    let best = (0..5).map(|_| f()).min().unwrap_or_default();
    let rate = tasks as f64 / best.as_secs_f64();
    println!("{what:<58} {:>9.2} ms {rate:>14.0}", best.as_secs_f64() * 1e3);
}

fn node(i: usize) -> Node {
    Node {
        id: testing::id(i as u64),
        description: Some(NodeDescription {
            resources: Resources { nano_cpus: 1 << 60, memory_bytes: 1 << 60 },
            ..NodeDescription::default()
        }),
        ..testing::node("h1")
    }
}

fn spec() -> TaskSpec {
    let reservations = Some(Resources { nano_cpus: 1_000_000, memory_bytes: 4 << 20 });
    TaskSpec {
        runtime: ContainerSpec { image: "nginx:1.27".into(), ..ContainerSpec::default() }.into(),
        resources: Some(ResourceRequirements { limits: None, reservations, ..ResourceRequirements::default() }),
        ..TaskSpec::default()
    }
}

/// Measures only the scheduler, as SwarmKit's benchmark does. The time covers building the view of the nodes and
/// assigning every task.
fn place(nodes: usize, tasks: usize) -> Duration {
    let store = cluster(nodes, 0);
    let (snapshot, spec) = (store.snapshot(), spec());
    let start = Instant::now();
    let mut view = ClusterView::new(&snapshot);
    let placed = view.place(&TaskRequirements::new(&spec, &[]), &mut TaskDistribution::default(), tasks);
    let time = start.elapsed();
    assert_eq!(placed.assignments.len(), tasks);
    time
}

/// Measures the time from a new service to the last committed assignment, without Raft.
fn orchestrate(empty: &Store) -> (Duration, Snapshot) {
    let store: Arc<Store> = empty.snapshot().into();
    let start = Instant::now();
    loop {
        let snapshot: Snapshot = store.snapshot();
        let batch =
            reconcile_services(&snapshot, expand(&snapshot, [&ReconcileKey::All]), Timestamp(1), Budget::default());
        if batch.transaction.is_empty() {
            return (start.elapsed(), snapshot);
        }
        store.apply(snapshot.index() + 1, &batch.transaction).expect("no concurrent writer");
    }
}

fn cluster(nodes: usize, replicas: usize) -> Store {
    services(nodes, 1, replicas)
}

/// Creates a store with these numbers of nodes, services and replicas per service.
fn services(nodes: usize, services: usize, replicas: usize) -> Store {
    let store = Store::new();
    let mut transaction = Transaction::new(Timestamp(1));
    (0..nodes).for_each(|i| _ = transaction.create(node(i)));
    for i in 0..services {
        let mut service = Service { id: testing::id(i as u64), ..testing::service(&format!("web{i}")) };
        (service.spec.task, service.spec.mode) = (Arc::new(spec()), Mode::Replicated { replicas: replicas as u64 });
        transaction.create(service);
    }
    store.apply(1, &transaction).expect("the store is empty");
    store
}
