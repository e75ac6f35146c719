use super::*;
use model::{Cluster, ContainerSpec, Mount, NodeStatus, TaskSpec, testing};
use std::sync::Arc;
use store::Store;

const OWN_EPOCH: u64 = 1;
const OTHER_EPOCH: u64 = 2;
const CHOICE: Timestamp = at(100);

const fn at(seconds: u64) -> Timestamp {
    Timestamp(seconds * 1_000_000_000)
}

fn commit(store: &Store, time: Timestamp, change: impl FnOnce(&Snapshot, &mut Transaction)) {
    let (state, mut tx) =
        (store.snapshot(), Transaction { epoch: OWN_EPOCH, by: "user".into(), ..Transaction::new(time) });
    change(&state, &mut tx);
    store.apply(state.index() + 1, &tx).unwrap();
}

/// Returns a swarm whose database has run on h1 since second 10.
fn swarm() -> Store {
    let (store, mut service) = (Store::new(), testing::service("web"));
    let mounts = vec![Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }];
    let container = ContainerSpec { image: "db:1".into(), mounts, ..Default::default() };
    service.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..Default::default() });
    let mut task = Task { spec: service.spec.task.clone(), ..testing::task() };
    task.status.running_at = Some(at(10));
    commit(&store, at(10), |_, tx| {
        tx.create(testing::cluster());
        for node in [testing::node("h1"), testing::node("h2")] {
            tx.create(Node { status: NodeStatus { since: at(10), ..node.status.clone() }, ..node });
        }
        tx.create(service);
        tx.create(task);
    });
    commit(&store, at(10), |state, tx| _ = tx.create(observe(state, &"data".parse().unwrap(), Evidence::Started)));
    store
}

fn overrule(store: &Store) {
    commit(store, CHOICE, |state, tx| {
        let mut cluster = Cluster::clone(state.cluster().unwrap());
        cluster.forks.overrule(&[OTHER_EPOCH], CHOICE);
        cluster.forks.common_until = 2;
        tx.update(cluster);
    });
}

fn report_end_of_task(store: &Store, time: Timestamp) {
    commit(store, time, |state, tx| {
        let mut task = Task::clone(state.task(&testing::task().id).unwrap());
        task.status.state = TaskState::Failed;
        tx.update(task);
    });
}

/// Lets h2 report a task that another branch created at this time. Returns the host with the volume's current copy, and
/// those whose writes are reported as lost.
fn admit_h2(store: &Store, created_at: Timestamp, has_changes: bool) -> (String, Vec<String>) {
    let (name, service): (VolumeName, _) = ("data".parse().unwrap(), testing::service("web").spec.name);
    let tasks =
        [TaskSummary { id: testing::id(2), volumes: vec![name.clone()], created_at, ..(&testing::task()).into() }];
    let (changed_epoch, changed_index) = if has_changes { (OTHER_EPOCH, 3) } else { (OWN_EPOCH, 2) };
    let mark = Some(HistoryMark { epoch: OTHER_EPOCH, index: 3, changed_epoch, changed_index, ..Default::default() });
    commit(store, at(102), |state, tx| {
        let (node, evidence) =
            (state.node(&testing::node("h2").id).unwrap(), NewerState { is_proven: true, ..Default::default() });
        assert!(admit(state, Witness { node, mark, evidence, tasks: Some(&tasks), is_on_other_side: false }, tx));
    });
    let volume = store.snapshot().volume(&name).unwrap().clone();
    let lost = volume.unused_copies().filter(|copy| copy.staleness.is_some_and(|facts| facts.loss.is_some()));
    (volume.copy_of(&service).unwrap().hostname.clone(), lost.map(|copy| copy.host.to_owned()).collect())
}

// Promise: history-volume
#[test]
fn chosen_side_keeps_a_copy_that_it_has_used() {
    let kept = || ("h1".to_owned(), vec!["h2".to_owned()]);
    for (case, end, expected) in [
        ("it runs", None, kept()),
        ("it has run until a reboot of the stopped manager", Some(at(101)), kept()),
        ("it has not run since a restore", Some(at(60)), ("h2".to_owned(), Vec::new())),
    ] {
        let store = swarm();
        end.filter(|end| *end < CHOICE).inspect(|end| report_end_of_task(&store, *end));
        overrule(&store);
        end.filter(|end| *end > CHOICE).inspect(|end| report_end_of_task(&store, *end));
        assert_eq!(admit_h2(&store, at(50), true), expected, "{case}");
    }
}

// Promise: history-volume
#[test]
fn old_copy_is_reported_if_restored_managers_have_used_it_again() {
    for (created_at, lost) in [(at(5), Vec::new()), (at(50), vec!["h2".to_owned()])] {
        assert_eq!(admit_h2(&swarm(), created_at, false), ("h1".to_owned(), lost), "{created_at:?}");
    }
}
