//! Tests that `LeaderReports` copes with a stall of its manager, and commits nothing after a loss of leadership.

use crate::common::*;
use async_trait::async_trait;
use model::{NodeState, TaskState, TaskStatus, Timestamp};
use rpc::proto::cluster::{ReportRequest, SessionReport, TaskStatusReport};
use seams::Clock;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, LocalStore, ProposeError, ReadError, Snapshot, StoreClient, Transaction};
use swarmlite_dispatcher::{DispatcherBugs, LeaderReports, ReportError};
use tokio::sync::watch;

struct TestClock;

impl Clock for TestClock {
    fn unix_now(&self) -> Duration {
        Duration::from_secs(1_000)
    }
}

/// The store as a deposed leader sees it.
struct DeposedStore(Arc<LocalStore>);

#[async_trait]
impl StoreClient for DeposedStore {
    fn local(&self) -> Snapshot {
        self.0.local()
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        self.0.current().await
    }
    async fn propose(&self, _: Transaction) -> Result<u64, ProposeError> {
        Err(ProposeError::Deposed { term: 3 })
    }
    fn changes(&self) -> Changes {
        self.0.changes()
    }
}

fn running(task: u64) -> ReportRequest {
    let status = TaskStatus { state: TaskState::Running, ..TaskStatus::default() };
    let status = model::persisted::encode(&status).expect("plain data encodes");
    let report = TaskStatusReport {
        node_id: id::<model::NodeId>(1).to_string(),
        task_id: id::<model::TaskId>(task).to_string(),
        status,
    };
    ReportRequest { statuses: vec![report], ..Default::default() }
}

/// A deposed leader receives no heartbeats, so it considers all nodes down. A task status that it accepted may also be
/// older than one that the new leader has committed. The deposed leader must therefore commit neither node states nor
/// task statuses.
// Promise: S31
#[tokio::test(start_paused = true)]
async fn deposed_leader_writes_no_states_or_statuses() {
    let store = Arc::new(LocalStore::default());
    let mut tx = Transaction::new(Timestamp(1));
    tx.create(cluster());
    tx.create(node(1, NodeState::Ready));
    tx.create(task(9, 1, TaskState::Starting));
    store.propose(tx).await.expect("the initial state commits");
    let reports = LeaderReports::new(Arc::new(TestClock), DispatcherBugs::default());
    let (_suspects, suspected) = watch::channel([id(1)].into());
    let before = store.local().index();

    let outcome = async {
        // Longer than any failure detection timeout.
        tokio::time::sleep(Duration::from_secs(120)).await;
        reports.report(running(9)).await
    };
    let outcome = tokio::select! {
        biased;
        () = reports.lead(Arc::new(DeposedStore(store.clone())), suspected.clone(), suspected.clone()) => panic!("`lead` returned"),
        outcome = outcome => outcome,
    };
    assert!(matches!(&outcome, Err(ReportError::Unavailable { reason }) if reason.contains("term 3")), "{outcome:?}");
    assert_eq!(store.local().index(), before, "nothing was written");

    let outcome = tokio::select! {
        biased;
        () = reports.lead(store.clone(), suspected.clone(), suspected) => panic!("`lead` returned"),
        outcome = reports.report(running(9)) => outcome,
    };
    assert_eq!(outcome.expect("a current leader accepts the report").refused, 0);
    assert_eq!(store.local().task(&id(9)).expect("the task exists").status.state, TaskState::Running);
}

/// While the leader's host is paused, an agent gives up its connection and gossip hears nothing from it.
#[tokio::test(start_paused = true)]
async fn stalled_leader_lets_nodes_reconnect() {
    let store = Arc::new(LocalStore::default());
    let mut tx = Transaction::new(Timestamp(1));
    tx.create(cluster());
    for n in 1..=3 {
        tx.create(node(n, NodeState::Ready));
    }
    store.propose(tx).await.expect("the initial state commits");
    let reports = LeaderReports::new(Arc::new(TestClock), DispatcherBugs::default());
    let (gossip, suspected) = watch::channel(std::collections::BTreeSet::new());
    let report = |n: u64, aborted: bool| {
        let session = SessionReport { node_id: id::<model::NodeId>(n).to_string(), aborted, ..Default::default() };
        reports.report(ReportRequest { sessions: vec![session], ..Default::default() })
    };
    let states = async {
        let mut states = Vec::new();
        for step in 0..18 {
            if step == 10 {
                tokio::time::advance(Duration::from_secs(7)).await;
                gossip.send_replace([id(1)].into());
            }
            for n in (1..=3).filter(|n| *n != 1 || step <= 10) {
                report(n, n == 1 && step == 10).await.expect("the leader accepts the report");
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
            states.push(store.local().node(&id(1)).expect("the node exists").status.state);
        }
        states
    };
    let states = tokio::select! {
        biased;
        () = reports.lead(store.clone(), suspected.clone(), suspected) => panic!("`lead` returned"),
        states = states => states,
    };
    assert_eq!((states[14], states[17]), (NodeState::Ready, NodeState::Down), "2.5 s and 4 s after the stall");
}
