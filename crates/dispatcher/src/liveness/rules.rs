//! The rules that decide about a node. A rule returns `None` if it does not apply to the node. [`super::decide`]
//! defines their precedence.

use super::conditions::{SwarmConditions, is_leader_new};
use super::evidence::NodeEvidence;
use super::node_update::is_description_stored;
use super::timing::{overdue_after, size_factor};
use super::{LivenessInputs, NodeDecision};
use crate::{DispatcherBugs, FIRST_SESSION_TIMEOUT, GRACE_PERIODS, MASS_FAILURE_PERIODS};
use model::NodeState;
use std::time::Duration;
use tokio::time::Instant;

/// The number of nodes that must fail together to be marked down in one transaction.
const MIN_GROUP_NODES: usize = 10;
/// The status message of a node whose heartbeats have stopped.
const HEARTBEAT_FAILURE: &str = "heartbeat failure";
/// The status message of a node from which this leader has received no heartbeat.
const NO_HEARTBEAT: &str = "heartbeat failure for node in \"unknown\" state";

/// The injected bug [`DispatcherBugs::shorten_timeout`].
pub(super) fn injected_short_timeout(
    evidence: &NodeEvidence<'_>,
    unit: Duration,
    bugs: DispatcherBugs,
) -> Option<NodeDecision> {
    let applies = bugs.shorten_timeout.is_on()
        && evidence.has_heartbeat()
        && evidence.node.status.state != NodeState::Down
        && evidence.silence >= unit / 2;
    applies.then_some(NodeDecision::Down { expired_for: Duration::ZERO, reason: HEARTBEAT_FAILURE })
}

/// A node that has seen a newer state gets no session, but it runs its tasks, so they must not be replaced.
pub(super) fn newer_state(evidence: &NodeEvidence<'_>) -> Option<NodeDecision> {
    evidence.node.status.newer_state.as_ref().map(|_| NodeDecision::Wait(None))
}

/// A node with an open session and a heartbeat within the grace period is ready, even if gossip suspects it.
pub(super) fn live_session(
    evidence: &NodeEvidence<'_>,
    unit: Duration,
    interval: Duration,
    now: Instant,
) -> Option<NodeDecision> {
    let state = evidence.node.status.state;
    // A node may have been marked down after a timeout in intervals. Its old heartbeat must not make it ready again.
    let max_silence = GRACE_PERIODS * if state == NodeState::Down { interval } else { unit };
    if !evidence.has_heartbeat() || evidence.is_closed() || evidence.is_aborted() || evidence.silence >= max_silence {
        return None;
    }
    let is_up_to_date = state == NodeState::Ready && is_description_stored(evidence);
    Some(if is_up_to_date { wait_for_silence(evidence, max_silence, now) } else { NodeDecision::Ready })
}

/// A node that is down has no deadline. Only a live session changes its state.
pub(super) fn already_down(evidence: &NodeEvidence<'_>, bugs: DispatcherBugs) -> Option<NodeDecision> {
    let is_down = evidence.node.status.state == NodeState::Down;
    (is_down || bugs.count_down_as_ready.is_on()).then_some(NodeDecision::Wait(None))
}

/// A goodbye is certain evidence that the daemon has stopped, so a ready node is disconnected immediately.
pub(super) fn goodbye(evidence: &NodeEvidence<'_>) -> Option<NodeDecision> {
    (evidence.is_closed() && evidence.node.status.state == NodeState::Ready).then_some(NodeDecision::Disconnected)
}

/// A new node gets [`FIRST_SESSION_TIMEOUT`] to connect, from its creation or the start of this leadership, whichever
/// is later.
pub(super) fn first_session(evidence: &NodeEvidence<'_>, inputs: LivenessInputs<'_>) -> Option<NodeDecision> {
    if evidence.has_heartbeat() || evidence.node.status.state != NodeState::Unknown {
        return None;
    }
    let (created, wall) = (evidence.node.meta.created_at, inputs.wall);
    // A clock that was ahead may have recorded a creation time in the future. Use the absolute difference as the age,
    // so that such a node still times out.
    let age = wall.since(created).max(created.since(wall));
    let (waited, timeout) = (age.min(evidence.silence), FIRST_SESSION_TIMEOUT * size_factor(evidence.swarm_size));
    Some(match waited.checked_sub(timeout) {
        Some(expired_for) => NodeDecision::Down { expired_for, reason: NO_HEARTBEAT },
        None => NodeDecision::Wait(Some(inputs.now + (timeout - waited))),
    })
}

/// The previous leader needs no time to find the new one if Raft, gossip and TCP all show that its machine is gone. Its
/// Raft messages count as its heartbeats.
pub(super) fn lost_leader(
    evidence: &NodeEvidence<'_>,
    unit: Duration,
    inputs: LivenessInputs<'_>,
) -> Option<NodeDecision> {
    let (_, since) = inputs.sessions.lost_leader.as_ref().filter(|(id, _)| *id == evidence.node.id)?;
    let applies = evidence.is_suspected && !evidence.has_heartbeat() && evidence.node.status.state == NodeState::Ready;
    let deadline = *since + unit * GRACE_PERIODS;
    applies.then(|| match inputs.now.checked_duration_since(deadline) {
        Some(expired_for) => NodeDecision::Down { expired_for, reason: HEARTBEAT_FAILURE },
        None => NodeDecision::Wait(Some(deadline)),
    })
}

/// Until it has had time to hear from all nodes, a new leader cannot distinguish one failure from a mass failure.
pub(super) fn new_leader(unit: Duration, inputs: LivenessInputs<'_>) -> Option<NodeDecision> {
    is_leader_new(inputs, unit).then(|| NodeDecision::Wait(Some(inputs.leader_since + unit * GRACE_PERIODS)))
}

/// Marks the node down once its silence reaches `timeout`.
pub(super) fn down_after(evidence: &NodeEvidence<'_>, timeout: Duration, now: Instant) -> NodeDecision {
    let reason = if evidence.has_heartbeat() { HEARTBEAT_FAILURE } else { NO_HEARTBEAT };
    match evidence.silence.checked_sub(timeout) {
        Some(expired_for) => NodeDecision::Down { expired_for, reason },
        None => wait_for_silence(evidence, timeout, now),
    }
}

/// Postpones marking the node down while most nodes are unresponsive or many heartbeats arrive late. A partition or an
/// overloaded manager is then more likely than a failed node.
pub(super) fn wait_in_mass_failure(
    decision: NodeDecision,
    evidence: &NodeEvidence<'_>,
    swarm: &SwarmConditions,
    now: Instant,
) -> NodeDecision {
    let applies = swarm.mass_failure_guard.is_some() || swarm.in_periods.is_overloaded;
    let timeout = swarm.in_periods.unit * MASS_FAILURE_PERIODS;
    match decision {
        NodeDecision::Down { .. } if applies && evidence.silence < timeout => wait_for_silence(evidence, timeout, now),
        // The wait for a group counts from the end of this timeout.
        NodeDecision::Down { expired_for, reason } if applies => {
            NodeDecision::Down { expired_for: expired_for.min(evidence.silence - timeout), reason }
        }
        _ => decision,
    }
}

/// Postpones marking nodes down until those that failed with them have timed out too, for at most 1.25 intervals.
///
/// Their last heartbeats are up to one interval apart. If they were marked down one after another, the scheduler would
/// move tasks from the first ones to the last ones, and each of its plans would conflict with the next node change.
///
/// `decisions` and `nodes` have the same order.
pub(super) fn wait_for_group(
    decisions: &mut [NodeDecision],
    nodes: &[NodeEvidence<'_>],
    interval: Duration,
    now: Instant,
) {
    let expired_for = |decision: &NodeDecision| match decision {
        NodeDecision::Down { expired_for, .. } => Some(*expired_for),
        _ => None,
    };
    let Some(longest) = decisions.iter().filter_map(expired_for).max() else { return };
    let deadline = now + (interval * 5 / 4).saturating_sub(longest);
    let follows = |(decision, evidence): &(&NodeDecision, &NodeEvidence<'_>)| {
        matches!(decision, NodeDecision::Wait(Some(at)) if *at < deadline)
            && evidence.silence >= overdue_after(interval)
    };
    let due = decisions.iter().filter_map(expired_for).count();
    let following = decisions.iter().zip(nodes).filter(follows).count();
    if following == 0 || due + following < MIN_GROUP_NODES {
        return;
    }
    for decision in decisions {
        if matches!(decision, NodeDecision::Down { .. }) {
            *decision = NodeDecision::Wait(Some(deadline));
        }
    }
}

/// Returns the decision to check the node again when its silence reaches `limit`.
fn wait_for_silence(evidence: &NodeEvidence<'_>, limit: Duration, now: Instant) -> NodeDecision {
    NodeDecision::Wait(Some(now + limit.saturating_sub(evidence.silence)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::fixture::{Swarm, ms};
    use model::Node;

    fn wait(swarm: &Swarm, remaining_ms: u64) -> NodeDecision {
        NodeDecision::Wait(Some(swarm.now + ms(remaining_ms)))
    }

    fn down(expired_ms: u64, reason: &'static str) -> NodeDecision {
        NodeDecision::Down { expired_for: ms(expired_ms), reason }
    }

    fn node_in_state(swarm: &Swarm, state: NodeState) -> Node {
        let mut node = swarm.evidence(0).node.clone();
        node.status.state = state;
        node
    }

    #[test]
    fn down_node_needs_a_heartbeat_within_three_intervals() {
        let mut swarm = Swarm::new(1);
        swarm.heartbeats(0..1, 0);
        for (state, silence_ms, expected) in [
            (NodeState::Ready, 14_999, Some(wait(&swarm, 1))),
            (NodeState::Ready, 15_000, None),
            (NodeState::Disconnected, 14_999, Some(NodeDecision::Ready)),
            (NodeState::Down, 2999, Some(NodeDecision::Ready)),
            (NodeState::Down, 3000, None),
        ] {
            let node = node_in_state(&swarm, state);
            let evidence = NodeEvidence { node: &node, silence: ms(silence_ms), ..swarm.evidence(0) };
            assert_eq!(live_session(&evidence, ms(5000), ms(1000), swarm.now), expected, "{state:?}, {silence_ms} ms");
        }
    }

    #[test]
    fn ended_or_absent_session_is_not_live() {
        let mut swarm = Swarm::new(3);
        swarm.goodbye(0, 0);
        swarm.abort(1, 0);
        swarm.leader_since = swarm.now;
        for n in 0..3 {
            assert_eq!(live_session(&swarm.evidence(n), ms(1000), ms(1000), swarm.now), None, "node {n}");
        }
    }

    #[test]
    fn lost_leader_is_down_after_three_periods_only_if_all_signs_agree() {
        let mut swarm = Swarm::new(3);
        let id = swarm.evidence(0).node.id.clone();
        let decide = |swarm: &Swarm| lost_leader(&swarm.evidence(0), ms(1000), swarm.inputs());
        swarm.sessions.lost_leader = Some((id.clone(), swarm.now - ms(2900)));
        assert_eq!(decide(&swarm), None, "gossip still hears it");
        swarm.suspects.insert(id);
        assert_eq!(decide(&swarm), Some(wait(&swarm, 100)));
        swarm.now += ms(100);
        assert_eq!(decide(&swarm), Some(down(0, HEARTBEAT_FAILURE)));
        swarm.heartbeats(0..1, 0);
        assert_eq!(decide(&swarm), None);
    }

    #[test]
    fn down_node_has_no_deadline() {
        let swarm = Swarm::new(1);
        let (node, bugs) = (node_in_state(&swarm, NodeState::Down), DispatcherBugs::default());
        let evidence = NodeEvidence { node: &node, ..swarm.evidence(0) };
        assert_eq!(already_down(&evidence, bugs), Some(NodeDecision::Wait(None)));
        assert_eq!(already_down(&swarm.evidence(0), bugs), None);
    }

    #[test]
    fn goodbye_disconnects_a_ready_node_once() {
        let mut swarm = Swarm::new(2);
        swarm.goodbye(0, 0);
        swarm.abort(1, 0);
        assert_eq!([0, 1].map(|n| goodbye(&swarm.evidence(n))), [Some(NodeDecision::Disconnected), None]);
        let node = node_in_state(&swarm, NodeState::Disconnected);
        assert_eq!(goodbye(&NodeEvidence { node: &node, ..swarm.evidence(0) }), None);
    }

    #[test]
    fn first_session_timeout_counts_from_the_later_start() {
        let swarm = Swarm::new(1);
        assert_eq!(first_session(&swarm.evidence(0), swarm.inputs()), None);
        let node = node_in_state(&swarm, NodeState::Unknown);
        for (age_ms, led_ms, swarm_size, expected) in [
            (10_000, 60_000, 1, wait(&swarm, 20_000)),
            (60_000, 10_000, 1, wait(&swarm, 20_000)),
            (30_000, 60_000, 1, down(0, NO_HEARTBEAT)),
            (30_000, 60_000, 2000, wait(&swarm, 30_000)),
        ] {
            let evidence = NodeEvidence { node: &node, silence: ms(led_ms), swarm_size, ..swarm.evidence(0) };
            let inputs = LivenessInputs { wall: node.meta.created_at.plus(ms(age_ms)), ..swarm.inputs() };
            assert_eq!(first_session(&evidence, inputs), Some(expected));
        }
    }

    #[test]
    fn new_leader_waits_for_the_grace_period() {
        let swarm = Swarm::new(1);
        for (led_ms, expected) in [(2999, Some(wait(&swarm, 1))), (3000, None)] {
            let inputs = LivenessInputs { leader_since: swarm.now - ms(led_ms), ..swarm.inputs() };
            assert_eq!(new_leader(ms(1000), inputs), expected);
        }
    }

    #[test]
    fn node_is_down_when_its_silence_reaches_the_timeout() {
        let mut swarm = Swarm::new(3);
        swarm.heartbeats(0..1, 5999);
        swarm.heartbeats(1..2, 6000);
        swarm.leader_since = swarm.now - ms(6500);
        let decisions = [0, 1, 2].map(|n| down_after(&swarm.evidence(n), ms(6000), swarm.now));
        assert_eq!(decisions, [wait(&swarm, 1), down(0, HEARTBEAT_FAILURE), down(500, NO_HEARTBEAT)]);
    }

    #[test]
    fn mass_failure_postpones_only_marking_down() {
        let (swarm, due) = (Swarm::new(1), down(0, HEARTBEAT_FAILURE));
        for (is_guarded, is_overloaded, silence_ms, decision, expected) in [
            (false, false, 6000, due, due),
            (true, false, 6000, due, wait(&swarm, 24_000)),
            (false, true, 6000, due, wait(&swarm, 24_000)),
            (true, true, 30_000, due, due),
            (true, false, 30_250, down(24_250, HEARTBEAT_FAILURE), down(250, HEARTBEAT_FAILURE)),
            (true, true, 0, NodeDecision::Disconnected, NodeDecision::Disconnected),
        ] {
            // The leader has not heard from the only node, which activates the guard.
            let mut conditions = swarm.conditions();
            conditions.mass_failure_guard = conditions.mass_failure_guard.filter(|_| is_guarded);
            conditions.in_periods.is_overloaded = is_overloaded;
            let evidence = NodeEvidence { silence: ms(silence_ms), ..swarm.evidence(0) };
            assert_eq!(wait_in_mass_failure(decision, &evidence, &conditions, swarm.now), expected);
        }
    }

    #[test]
    fn first_node_waits_for_an_overdue_group() {
        let (swarm, due) = (Swarm::new(1), down(250, HEARTBEAT_FAILURE));
        for (name, others, silence_ms, remaining_ms, expected) in [
            ("a group", 9, 1750, 999, wait(&swarm, 1000)),
            ("too few nodes", 8, 1750, 999, due),
            ("the others are not overdue", 9, 1749, 999, due),
            ("the others time out too late", 9, 1750, 1000, due),
        ] {
            let nodes = vec![NodeEvidence { silence: ms(silence_ms), ..swarm.evidence(0) }; 1 + others];
            let mut decisions = vec![wait(&swarm, remaining_ms); 1 + others];
            decisions[0] = due;
            wait_for_group(&mut decisions, &nodes, ms(1000), swarm.now);
            assert_eq!((decisions[0], decisions[1]), (expected, wait(&swarm, remaining_ms)), "{name}");
        }
    }
}
