//! The inputs for the unit tests of failure detection.

use super::LivenessInputs;
use super::conditions::{SwarmConditions, Timescale};
use super::evidence::NodeEvidence;
use super::records::SessionRecords;
use crate::DispatcherBugs;
use model::{ManagerStatus, Node, NodeId, Timestamp, testing};
use rpc::proto::cluster::SessionReport;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use store::{Snapshot, Store, Transaction};
use tokio::time::Instant;

/// A timescale of one second, in a swarm without problems.
pub(super) const CALM: Timescale =
    Timescale { unit: ms(1000), is_overloaded: false, is_manager_missing: false, is_outage_confirmed: false };

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns the ID of node `n`. In a large swarm, the nodes with even numbers gossip.
pub(super) fn node_id(n: usize) -> NodeId {
    let rank = if n.is_multiple_of(2) { "00000000" } else { "zzzzzzzz" };
    format!("{n:017}{rank}").parse().expect("a valid ID")
}

/// A swarm of ready nodes in which node 0 is a manager.
pub(super) struct Swarm {
    pub(super) snapshot: Snapshot,
    pub(super) sessions: SessionRecords,
    pub(super) suspects: BTreeSet<NodeId>,
    pub(super) unresponsive: BTreeSet<NodeId>,
    pub(super) leader_since: Instant,
    pub(super) now: Instant,
}

impl Swarm {
    /// Creates a swarm without sessions, whose leader has led for an hour.
    pub(super) fn new(size: usize) -> Swarm {
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(0)));
        tx.create(testing::cluster());
        for n in 0..size {
            let manager = (n == 0).then(|| ManagerStatus { raft_id: 1, addr: "10.0.0.1:2377".into() });
            tx.create(Node { id: node_id(n), manager, ..testing::node("h1") });
        }
        store.apply(1, &tx).expect("the initial state commits");
        let leader_since = Instant::now();
        Swarm {
            snapshot: store.snapshot(),
            sessions: SessionRecords::default(),
            suspects: BTreeSet::new(),
            unresponsive: BTreeSet::new(),
            leader_since,
            now: leader_since + Duration::from_secs(3600),
        }
    }

    pub(super) fn heartbeats(&mut self, nodes: Range<usize>, ms_ago: u64) {
        for n in nodes {
            self.report(n, ms_ago, &SessionReport { grace_ms: 3000, ..SessionReport::default() });
        }
    }

    pub(super) fn goodbye(&mut self, n: usize, ms_ago: u64) {
        self.report(n, ms_ago, &SessionReport { closed: true, ..SessionReport::default() });
    }

    pub(super) fn abort(&mut self, n: usize, ms_ago: u64) {
        self.report(n, ms_ago, &SessionReport { aborted: true, ..SessionReport::default() });
    }

    fn report(&mut self, n: usize, ms_ago: u64, report: &SessionReport) {
        self.sessions.record(&node_id(n), report, None, self.now - ms(ms_ago));
    }

    pub(super) fn inputs(&self) -> LivenessInputs<'_> {
        LivenessInputs {
            sessions: &self.sessions,
            suspects: &self.suspects,
            unresponsive: &self.unresponsive,
            leader_since: self.leader_since,
            now: self.now,
            wall: Timestamp(0),
            injected_bugs: DispatcherBugs::default(),
        }
    }

    pub(super) fn all_evidence(&self) -> Vec<NodeEvidence<'_>> {
        NodeEvidence::of_all_nodes(&self.snapshot, self.inputs())
    }

    pub(super) fn evidence(&self, n: usize) -> NodeEvidence<'_> {
        self.all_evidence()[n]
    }

    pub(super) fn conditions(&self) -> SwarmConditions {
        SwarmConditions::observe(&self.snapshot, &self.all_evidence(), self.inputs())
    }
}
