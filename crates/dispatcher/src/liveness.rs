//! Failure detection: a pure function that decides which nodes are ready and which are down.
//!
//! The leader calls [`evaluate_liveness`], which combines three signals:
//!
//! - Heartbeats. Each node's agent has a session with one manager and sends heartbeats on it. That manager reports the
//!   heartbeats to the leader. A node's *silence* is the time since its last heartbeat.
//! - Gossip. Nodes monitor each other, and *suspect* a node that stops responding.
//! - Fast gossip heartbeats. These are separate from the session's heartbeats, and help to detect a crash early.
//!
//! The first of these rules that applies decides about a node ([`decide`]):
//!
//! | Rule | Condition | Result |
//! |---|---|---|
//! | [`rules::newer_state`] | The node has seen a newer state than the swarm has | No change |
//! | [`rules::live_session`] | The session is open, and the silence is shorter than 3 units | Ready |
//! | [`rules::already_down`] | The node is down | No change |
//! | [`rules::goodbye`] | A ready node has closed its session gracefully | Disconnected |
//! | [`rules::first_session`] | The node has never had a session | Down after 30 s, or more in a large swarm |
//! | [`rules::lost_leader`] | The previous leader's machine is gone | Down 3 units after its last Raft message |
//! | [`rules::new_leader`] | The leader has led for less than 3 units | No change until then |
//! | [`timeouts::stopped`] | The daemon has stopped gracefully | Down after 6 units |
//! | [`timeouts::crashed`] | A worker's daemon has died | Down after 1.75 units |
//! | [`timeouts::suspected`] | Gossip suspects the node | Down after 3 units (6) |
//! | [`timeouts::in_outage`] | The node is outside gossip, and gossip confirms an outage | Down after 3 units (6) |
//! | [`timeouts::lost_manager`] | The node is a worker, and a manager is missing | Down after 12 units |
//! | [`timeouts::long`] | Always | Down after 6 units (12) |
//!
//! The numbers in parentheses apply until this leader receives the node's first heartbeat. Two more rules can then
//! postpone marking the node down, in this order:
//!
//! | Rule | Condition | Result |
//! |---|---|---|
//! | [`rules::wait_in_mass_failure`] | Most nodes are unresponsive, or many are late | Down after 30 periods |
//! | [`rules::wait_for_group`] | At least 10 nodes fail together | Down up to 1.25 intervals later |
//!
//! A *unit* is normally the heartbeat *period*. In a large swarm, the period is longer than the *interval* at which
//! agents send heartbeats, so that busy managers lose no nodes. If the leader can rule out the managers as the cause of
//! a node's silence, it applies the same rules with the interval as the unit ([`SwarmConditions::timescale_for`]).

mod conditions;
mod evidence;
#[cfg(test)]
mod fixture;
mod gossip_members;
mod node_update;
mod records;
mod rules;
mod timeouts;
mod timing;

pub use conditions::MassFailureGuard;
pub use gossip_members::{MAX_GOSSIP_NODES, gossips};
pub use records::{SessionRecord, SessionRecords};
pub(crate) use timing::{heartbeat_interval, heartbeat_period, overdue_after};

use crate::DispatcherBugs;
use conditions::{SwarmConditions, Timescale};
use evidence::NodeEvidence;
use model::{NodeId, Timestamp};
use std::collections::BTreeSet;
use std::time::Duration;
use store::{Snapshot, Transaction};
use tokio::time::Instant;

/// Maximum number of node changes per decision. The rest follow immediately in the next one.
const MAX_CHANGES: usize = 500;

/// The inputs of failure detection, other than the store.
#[derive(Debug, Clone, Copy)]
pub struct LivenessInputs<'a> {
    /// The reported sessions.
    pub sessions: &'a SessionRecords,
    /// Nodes that gossip's failure detector suspects.
    pub suspects: &'a BTreeSet<NodeId>,
    /// Nodes whose fast gossip heartbeats have stopped.
    pub unresponsive: &'a BTreeSet<NodeId>,
    /// When this manager became the leader.
    pub leader_since: Instant,
    /// The current monotonic time.
    pub now: Instant,
    /// The current wall-clock time.
    pub wall: Timestamp,
    /// Injected bugs.
    pub injected_bugs: DispatcherBugs,
}

/// The result of one failure detection pass.
#[derive(Debug)]
pub struct LivenessDecision {
    /// The node changes, which may be empty.
    pub transaction: Transaction,
    /// When to run the next pass if no report arrives earlier.
    pub wake_at: Option<Instant>,
    /// Set while the mass-failure guard is active.
    pub mass_failure_guard: Option<MassFailureGuard>,
    /// Whether so many heartbeats arrive late that the timeout is extended to [`crate::MASS_FAILURE_PERIODS`].
    pub is_overloaded: bool,
}

/// The decision for one node.
#[derive(Debug, Clone, Copy, PartialEq)]
enum NodeDecision {
    /// No change. Check again at this time, if any.
    Wait(Option<Instant>),
    /// The node's session is healthy.
    Ready,
    /// The node closed its session gracefully.
    Disconnected,
    /// The node is down. Its timeout ended `expired_for` ago.
    Down { expired_for: Duration, reason: &'static str },
}

/// Evaluates the liveness of every node.
pub fn evaluate_liveness(snapshot: &Snapshot, inputs: LivenessInputs<'_>) -> LivenessDecision {
    let nodes = NodeEvidence::of_all_nodes(snapshot, inputs);
    let swarm = SwarmConditions::observe(snapshot, &nodes, inputs);
    let mut decisions: Vec<NodeDecision> = nodes.iter().map(|evidence| decide(evidence, &swarm, inputs)).collect();
    rules::wait_for_group(&mut decisions, &nodes, swarm.interval, inputs.now);

    let mut transaction = Transaction::new(inputs.wall);
    let mut wake_at: Option<Instant> = None;
    for (evidence, decision) in nodes.iter().zip(decisions) {
        if let Some(at) = node_update::apply_decision(&mut transaction, evidence, decision, inputs.wall) {
            wake_at = Some(wake_at.map_or(at, |w| w.min(at)));
        }
        if transaction.changes.len() >= MAX_CHANGES {
            wake_at = Some(inputs.now);
            break;
        }
    }
    let (mass_failure_guard, is_overloaded) = (swarm.mass_failure_guard, swarm.in_periods.is_overloaded);
    LivenessDecision { transaction, wake_at, mass_failure_guard, is_overloaded }
}

/// Decides about one node. The order of the rules is their precedence.
fn decide(evidence: &NodeEvidence<'_>, swarm: &SwarmConditions, inputs: LivenessInputs<'_>) -> NodeDecision {
    let scale = swarm.timescale_for(evidence);
    let decision = rules::injected_short_timeout(evidence, scale.unit, inputs.injected_bugs)
        .or_else(|| rules::newer_state(evidence))
        .or_else(|| rules::live_session(evidence, scale.unit, swarm.interval, inputs.now))
        .or_else(|| rules::already_down(evidence, inputs.injected_bugs))
        .or_else(|| rules::goodbye(evidence))
        .or_else(|| rules::first_session(evidence, inputs))
        .or_else(|| rules::lost_leader(evidence, scale.unit, inputs))
        .or_else(|| rules::new_leader(scale.unit, inputs))
        .unwrap_or_else(|| rules::down_after(evidence, timeout(evidence, scale), inputs.now));
    rules::wait_in_mass_failure(decision, evidence, swarm, inputs.now)
}

/// Returns the silence after which the node is down.
fn timeout(evidence: &NodeEvidence<'_>, scale: Timescale) -> Duration {
    timeouts::stopped(evidence, scale)
        .or_else(|| timeouts::crashed(evidence, scale))
        .or_else(|| timeouts::suspected(evidence, scale))
        .or_else(|| timeouts::in_outage(evidence, scale))
        .or_else(|| timeouts::lost_manager(evidence, scale))
        .unwrap_or_else(|| timeouts::long(evidence, scale))
}

#[cfg(test)]
mod tests {
    use super::fixture::{CALM, Swarm, ms};
    use super::*;

    // Promise: node-down-large
    #[test]
    fn nodes_of_a_mass_failure_go_down_together() {
        let mut swarm = Swarm::new(12);
        swarm.heartbeats(0..1, 0);
        swarm.heartbeats(1..2, 30_100);
        swarm.heartbeats(2..12, 29_500);
        let first = evaluate_liveness(&swarm.snapshot, swarm.inputs());
        assert!(first.mass_failure_guard.is_some() && first.transaction.is_empty());
        swarm.now += ms(500);
        assert_eq!(evaluate_liveness(&swarm.snapshot, swarm.inputs()).transaction.changes.len(), 11);
    }

    #[test]
    fn timeouts_apply_in_order_of_precedence() {
        let mut swarm = Swarm::new(500);
        swarm.heartbeats(1..2, 0);
        swarm.goodbye(3, 0);
        let outside_gossip = swarm.evidence(1);
        let lost_manager = Timescale { is_manager_missing: true, ..CALM };
        let suspected = NodeEvidence { is_suspected: true, ..outside_gossip };
        let crashed = NodeEvidence { has_crashed: true, ..suspected };
        let stopped = NodeEvidence { session: swarm.evidence(3).session, ..crashed };
        for (name, evidence, scale, expected_ms) in [
            ("stopped", stopped, lost_manager, 6000),
            ("crashed", crashed, lost_manager, 1750),
            ("suspected", suspected, lost_manager, 3000),
            ("outage", outside_gossip, Timescale { is_outage_confirmed: true, ..CALM }, 3000),
            ("lost manager", outside_gossip, lost_manager, 12_000),
            ("no evidence", outside_gossip, CALM, 6000),
        ] {
            assert_eq!(timeout(&evidence, scale), ms(expected_ms), "{name}");
        }
    }
}
