//! The evidence about each node, collected once per pass.

use super::LivenessInputs;
use super::gossip_members::is_selected;
use super::records::SessionRecord;
use super::timing::overdue_after;
use model::Node;
use std::time::Duration;
use store::Snapshot;

/// The evidence about one node.
#[derive(Clone, Copy)]
pub(super) struct NodeEvidence<'a> {
    pub(super) node: &'a Node,
    /// The node's session, if this leader has received a heartbeat from it.
    pub(super) session: Option<&'a SessionRecord>,
    /// The time since the last heartbeat. Without a session, it counts from when this manager became the leader.
    pub(super) silence: Duration,
    /// Whether the node's manager misses it. See [`SessionRecord::is_missed`].
    pub(super) is_missed: bool,
    /// Whether gossip suspects the node, and does reach it while it is healthy.
    pub(super) is_suspected: bool,
    /// Whether the node's daemon has died. Both of these conditions must hold:
    ///
    /// - The session was aborted. This rules out a pause or a partition, because neither closes the connection.
    /// - The node takes part in gossip, and its fast heartbeats have stopped. This rules out an agent that is only
    ///   switching managers.
    pub(super) has_crashed: bool,
    /// The number of nodes in the swarm.
    pub(super) swarm_size: usize,
}

impl<'a> NodeEvidence<'a> {
    /// Returns the evidence about every node, by ID.
    pub(super) fn of_all_nodes(snapshot: &'a Snapshot, inputs: LivenessInputs<'a>) -> Vec<NodeEvidence<'a>> {
        let nodes = snapshot.nodes();
        let swarm_size = nodes.len();
        nodes.map(|node| NodeEvidence::new(node, swarm_size, inputs)).collect()
    }

    fn new(node: &'a Node, swarm_size: usize, inputs: LivenessInputs<'a>) -> NodeEvidence<'a> {
        let session = inputs.sessions.get(&node.id);
        let mut evidence = NodeEvidence {
            node,
            session,
            silence: inputs.now.saturating_duration_since(session.map_or(inputs.leader_since, |s| s.last_heartbeat)),
            is_missed: session.is_some_and(|s| s.is_missed(inputs.now)),
            is_suspected: inputs.suspects.contains(&node.id) && session.is_none_or(|s| !s.lacks_gossip()),
            has_crashed: false,
            swarm_size,
        };
        evidence.has_crashed = evidence.is_aborted() && inputs.unresponsive.contains(&node.id) && evidence.gossips();
        evidence
    }

    /// Returns whether this leader has received any heartbeat from the node.
    pub(super) fn has_heartbeat(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether the session has ended with a goodbye.
    pub(super) fn is_closed(&self) -> bool {
        self.session.is_some_and(|s| s.closed)
    }

    /// Returns whether the agent's side has ended the session without a goodbye.
    pub(super) fn is_aborted(&self) -> bool {
        self.session.is_some_and(|s| s.aborted)
    }

    /// Returns whether the node takes part in gossip.
    pub(super) fn gossips(&self) -> bool {
        self.node.is_or_becomes_manager() || is_selected(&self.node.id, self.swarm_size)
    }

    /// Returns whether the node counts toward a mass failure.
    ///
    /// A node counts well before its timeout: once its heartbeat is overdue or its daemon has crashed. Otherwise, nodes
    /// that fail together would be marked down one at a time, and the count would never exceed half.
    ///
    /// A new leader immediately counts every node that it has not heard from. The first reports take up to a period to
    /// arrive, and until then the leader cannot tell which nodes have failed.
    pub(super) fn is_unresponsive(&self, unit: Duration) -> bool {
        !self.is_closed() && (!self.has_heartbeat() || self.silence >= overdue_after(unit) || self.has_crashed)
    }
}

#[cfg(test)]
mod tests {
    use crate::liveness::fixture::{Swarm, ms, node_id};

    #[test]
    fn crash_needs_an_abort_and_stopped_gossip() {
        let mut swarm = Swarm::new(500);
        swarm.heartbeats(6..7, 0);
        for n in 2..5 {
            swarm.abort(n, 0);
        }
        swarm.unresponsive.extend([2, 3, 6].map(node_id));
        // Node 3 is outside gossip, node 4 still gossips, and node 6 still has its session.
        assert_eq!([2, 3, 4, 6].map(|n| swarm.evidence(n).has_crashed), [true, false, false, false]);
    }

    #[test]
    fn refuted_suspicion_is_no_evidence() {
        let mut swarm = Swarm::new(3);
        swarm.heartbeats(0..3, 10_000);
        swarm.suspects.extend([1, 2].map(node_id));
        swarm.sessions.track_suspects(&swarm.suspects, swarm.now - ms(10_000));
        swarm.heartbeats(2..3, 0);
        assert_eq!([0, 1, 2].map(|n| swarm.evidence(n).is_suspected), [false, true, false]);
    }

    #[test]
    fn node_is_unresponsive_before_its_timeout() {
        let mut swarm = Swarm::new(5);
        swarm.heartbeats(0..1, 1749);
        swarm.heartbeats(1..2, 1750);
        swarm.abort(2, 0);
        swarm.unresponsive.insert(node_id(2));
        swarm.goodbye(3, 5000);
        // A new leader has not heard from node 4.
        swarm.leader_since = swarm.now;
        let counted = [0, 1, 2, 3, 4].map(|n| swarm.evidence(n).is_unresponsive(ms(1000)));
        assert_eq!(counted, [false, true, true, false, true]);
    }
}
