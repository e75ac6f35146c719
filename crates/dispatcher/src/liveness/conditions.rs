//! Observations about the whole swarm that explain why a single node may be missing heartbeats.

use super::LivenessInputs;
use super::evidence::NodeEvidence;
use super::gossip_members::gossips;
use super::timing::{Unit, heartbeat_interval, heartbeat_period, overdue_after};
use crate::{GRACE_PERIODS, LONG_GRACE_PERIODS};
use model::NodeState;
use std::time::Duration;
use store::Snapshot;

/// If at least this many nodes have recently had a late heartbeat, the leader assumes that the managers or their
/// network are overloaded. The threshold is `nodes / NODES_PER_LATE_NODE` if that is larger. Overload extends every
/// node's timeout, so a few slow hosts must not be enough to trigger it.
const MIN_LATE_NODES: usize = 10;
const NODES_PER_LATE_NODE: usize = 200;
/// The number of gossiping nodes that must fail together to confirm an outage. During a confirmed outage, the short
/// timeout also applies to nodes that do not take part in gossip.
const MIN_OUTAGE_SAMPLE: usize = 5;
/// The largest share of unresponsive nodes at which a large swarm counts timeouts in intervals. The margin below the
/// mass-failure guard's half means that many late heartbeats arrive first when a partition heals.
const MAX_LOST_PERCENT: usize = 40;

/// The state of the mass-failure guard, which delays marking nodes down while more than half of the ready nodes are
/// unresponsive. The likely cause is then a network partition that isolates the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MassFailureGuard {
    /// The number of ready nodes that are unresponsive.
    pub unresponsive: usize,
    /// The total number of ready nodes.
    pub ready: usize,
}

/// The observations of one pass.
pub(super) struct SwarmConditions {
    /// The interval between a node's heartbeats.
    pub(super) interval: Duration,
    pub(super) mass_failure_guard: Option<MassFailureGuard>,
    /// The timescale whose unit is the heartbeat period.
    pub(super) in_periods: Timescale,
    /// The timescale whose unit is the heartbeat interval, if it is safe to use.
    in_intervals: Option<Timescale>,
}

/// A unit for timeouts, with the observations that depend on that unit.
#[derive(Clone, Copy)]
pub(super) struct Timescale {
    pub(super) unit: Duration,
    /// See [`is_overloaded`].
    pub(super) is_overloaded: bool,
    /// See [`is_manager_missing`].
    pub(super) is_manager_missing: bool,
    /// Whether [`is_sample_suspected`] holds while no manager is missing. Otherwise, the nodes outside gossip may only
    /// have lost their manager.
    pub(super) is_outage_confirmed: bool,
}

// === impl SwarmConditions ===

impl SwarmConditions {
    pub(super) fn observe(
        snapshot: &Snapshot,
        nodes: &[NodeEvidence<'_>],
        inputs: LivenessInputs<'_>,
    ) -> SwarmConditions {
        let (interval, period) = (heartbeat_interval(snapshot), heartbeat_period(snapshot));
        let is_guard_disabled = inputs.injected_bugs.disable_mass_failure_guard.is_on();
        SwarmConditions {
            interval,
            mass_failure_guard: if is_guard_disabled { None } else { mass_failure_guard(nodes, period) },
            in_periods: Timescale::observe(snapshot, inputs, Unit::Period(period)),
            in_intervals: interval_timescale(snapshot, nodes, inputs, interval, period),
        }
    }

    /// Returns the timescale of the node's timeouts. They count intervals only if the managers are ruled out as the
    /// cause: the node's own manager reports that it is missing, and the other nodes' heartbeats arrive on time.
    pub(super) fn timescale_for(&self, evidence: &NodeEvidence<'_>) -> Timescale {
        self.in_intervals.filter(|_| evidence.is_missed).unwrap_or(self.in_periods)
    }
}

// === impl Timescale ===

impl Timescale {
    fn observe(snapshot: &Snapshot, inputs: LivenessInputs<'_>, unit: Unit) -> Timescale {
        let is_manager_missing = is_manager_missing(snapshot, inputs, unit);
        Timescale {
            unit: unit.length(),
            is_overloaded: is_overloaded(snapshot.nodes().len(), inputs, unit),
            is_manager_missing,
            is_outage_confirmed: !is_manager_missing && is_sample_suspected(snapshot, inputs, unit.length()),
        }
    }
}

// === Observations ===

/// Returns the timescale that counts intervals, if a node needs it and few enough heartbeats are late or overdue.
fn interval_timescale(
    snapshot: &Snapshot,
    nodes: &[NodeEvidence<'_>],
    inputs: LivenessInputs<'_>,
    interval: Duration,
    period: Duration,
) -> Option<Timescale> {
    // A new leader has no earlier heartbeats to compare with, so it cannot tell whether the managers are busy.
    if interval >= period || is_leader_new(inputs, period) || !nodes.iter().any(|evidence| evidence.is_missed) {
        return None;
    }
    let scale = Timescale::observe(snapshot, inputs, Unit::Interval(interval));
    let MassFailureGuard { unresponsive, ready } = count_unresponsive(nodes, interval);
    (!scale.is_overloaded && unresponsive * 100 <= ready * MAX_LOST_PERCENT).then_some(scale)
}

/// Returns whether the leader has not yet had time to hear from all nodes.
pub(super) fn is_leader_new(inputs: LivenessInputs<'_>, unit: Duration) -> bool {
    inputs.now.saturating_duration_since(inputs.leader_since) < unit * GRACE_PERIODS
}

/// Returns whether many heartbeats have recently arrived late. The nodes that sent them were alive, so a node whose
/// heartbeat is still overdue is probably alive too.
fn is_overloaded(swarm_size: usize, inputs: LivenessInputs<'_>, unit: Unit) -> bool {
    let sessions = inputs.sessions.without_goodbye();
    let late = sessions.filter(|(_, session)| session.late_heartbeats.is_recent(unit, inputs.now)).count();
    late >= MIN_LATE_NODES.max(swarm_size / NODES_PER_LATE_NODE)
}

/// Returns whether a manager has recently stopped responding. A manager whose own heartbeat was recently late still
/// counts. It has only just returned, and may not have forwarded all of its agents' heartbeats yet.
fn is_manager_missing(snapshot: &Snapshot, inputs: LivenessInputs<'_>, unit: Unit) -> bool {
    let recently_lost = overdue_after(unit.length())..unit.length() * (2 * LONG_GRACE_PERIODS);
    inputs.sessions.without_goodbye().any(|(id, session)| {
        (session.late_heartbeats.is_recent(unit, inputs.now) || recently_lost.contains(&session.silence(inputs.now)))
            && snapshot.node(id).is_some_and(|node| node.manager.is_some())
    })
}

/// Returns whether several gossiping nodes have just exceeded the grace period, and gossip suspects every one of them.
fn is_sample_suspected(snapshot: &Snapshot, inputs: LivenessInputs<'_>, unit: Duration) -> bool {
    let just_expired = unit * GRACE_PERIODS..unit * LONG_GRACE_PERIODS;
    let (mut sampled, mut suspected) = (0, 0);
    for (id, session) in inputs.sessions.without_goodbye() {
        if just_expired.contains(&session.silence(inputs.now)) && gossips(snapshot, id) && !session.lacks_gossip() {
            sampled += 1;
            suspected += usize::from(inputs.suspects.contains(id));
        }
    }
    sampled >= MIN_OUTAGE_SAMPLE && suspected == sampled
}

/// Returns the mass-failure guard if more than half of the ready nodes are unresponsive.
fn mass_failure_guard(nodes: &[NodeEvidence<'_>], period: Duration) -> Option<MassFailureGuard> {
    let count = count_unresponsive(nodes, period);
    (count.unresponsive * 2 > count.ready).then_some(count)
}

fn count_unresponsive(nodes: &[NodeEvidence<'_>], unit: Duration) -> MassFailureGuard {
    let mut count = MassFailureGuard { unresponsive: 0, ready: 0 };
    for evidence in nodes.iter().filter(|evidence| evidence.node.status.state == NodeState::Ready) {
        count.ready += 1;
        count.unresponsive += usize::from(evidence.is_unresponsive(unit));
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::fixture::{Swarm, ms, node_id};

    const PERIOD: Unit = Unit::Period(ms(1000));

    #[test]
    fn overload_threshold_grows_with_the_swarm() {
        for (late, swarm_size, expected) in [(9, 50, false), (10, 50, true), (24, 5000, false), (25, 5000, true)] {
            let mut swarm = Swarm::new(25);
            swarm.heartbeats(0..late, 2000);
            swarm.heartbeats(0..late, 0);
            assert_eq!(is_overloaded(swarm_size, swarm.inputs(), PERIOD), expected, "{late} of {swarm_size}");
        }
    }

    #[test]
    fn manager_is_missing_for_a_limited_time() {
        for (silence_ms, expected) in [(1749, false), (1750, true), (11_999, true), (12_000, false)] {
            let mut swarm = Swarm::new(2);
            swarm.heartbeats(0..1, silence_ms);
            swarm.heartbeats(1..2, 5000);
            assert_eq!(is_manager_missing(&swarm.snapshot, swarm.inputs(), PERIOD), expected, "{silence_ms} ms");
        }
    }

    #[test]
    fn manager_that_has_just_returned_is_missing() {
        let mut swarm = Swarm::new(1);
        swarm.heartbeats(0..1, 2000);
        swarm.heartbeats(0..1, 0);
        assert!(is_manager_missing(&swarm.snapshot, swarm.inputs(), PERIOD));
    }

    #[test]
    fn outage_needs_a_wholly_suspected_sample() {
        for (name, expired, suspected, silence_ms, expected) in [
            ("five suspected nodes", 5, 5, 3000, true),
            ("too few nodes", 4, 4, 3000, false),
            ("one is not suspected", 6, 5, 3000, false),
            ("within the grace period", 5, 5, 2999, false),
            ("an earlier outage", 5, 5, 6000, false),
        ] {
            let mut swarm = Swarm::new(6);
            swarm.heartbeats(0..expired, silence_ms);
            swarm.suspects.extend((0..suspected).map(node_id));
            assert_eq!(is_sample_suspected(&swarm.snapshot, swarm.inputs(), ms(1000)), expected, "{name}");
        }
    }

    #[test]
    fn guard_needs_more_than_half_of_the_nodes() {
        for (lost, expected) in [(2, None), (3, Some(MassFailureGuard { unresponsive: 3, ready: 4 }))] {
            let mut swarm = Swarm::new(4);
            swarm.heartbeats(0..lost, 2000);
            swarm.heartbeats(lost..4, 0);
            assert_eq!(mass_failure_guard(&swarm.all_evidence(), ms(1000)), expected);
        }
    }

    #[test]
    fn intervals_need_punctual_heartbeats() {
        for (name, aborted, late, led_ms, expected) in [
            ("40% are lost", 20, 9, 15_000, true),
            ("more are lost", 21, 0, 15_000, false),
            ("many are late", 1, 10, 15_000, false),
            ("the leader is new", 1, 0, 14_999, false),
            ("no node is missed", 0, 0, 15_000, false),
        ] {
            let mut swarm = Swarm::new(50);
            swarm.leader_since = swarm.now - ms(led_ms);
            for n in 0..aborted {
                swarm.abort(n, 2000);
            }
            swarm.heartbeats(50 - late..50, 3000);
            swarm.heartbeats(aborted..50, 0);
            let scale = interval_timescale(&swarm.snapshot, &swarm.all_evidence(), swarm.inputs(), ms(1000), ms(5000));
            assert_eq!(scale.is_some(), expected, "{name}");
        }
    }

    #[test]
    fn only_a_missed_node_counts_intervals() {
        let mut swarm = Swarm::new(2000);
        swarm.heartbeats(0..2000, 0);
        swarm.abort(1, 0);
        let conditions = swarm.conditions();
        assert_eq!([1, 2].map(|n| conditions.timescale_for(&swarm.evidence(n)).unit), [ms(1000), ms(2000)]);
    }
}
