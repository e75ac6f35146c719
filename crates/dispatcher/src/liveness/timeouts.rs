//! The timeouts after which a node without heartbeats is down. A function returns `None` if its timeout does not apply
//! to the node. [`super::timeout`] defines their precedence.

use super::conditions::Timescale;
use super::evidence::NodeEvidence;
use crate::{GRACE_PERIODS, LONG_GRACE_PERIODS};
use std::time::Duration;

/// A node that stopped gracefully has left gossip but may return soon, so it gets the long timeout even if suspected.
pub(super) fn stopped(evidence: &NodeEvidence<'_>, scale: Timescale) -> Option<Duration> {
    evidence.is_closed().then(|| long(evidence, scale))
}

/// A worker whose daemon has died gets only enough time for systemd to restart the daemon. A manager takes longer to
/// start.
pub(super) fn crashed(evidence: &NodeEvidence<'_>, scale: Timescale) -> Option<Duration> {
    (evidence.has_crashed && evidence.node.manager.is_none()).then(|| scale.unit * 7 / 4)
}

/// Gossip's suspicion is independent evidence of a failure, so the grace period is enough.
pub(super) fn suspected(evidence: &NodeEvidence<'_>, scale: Timescale) -> Option<Duration> {
    evidence.is_suspected.then(|| grace(evidence, scale))
}

/// Gossiping nodes are a random sample of the swarm. During a confirmed outage, nodes outside gossip that exceed the
/// grace period are therefore assumed to have failed too.
pub(super) fn in_outage(evidence: &NodeEvidence<'_>, scale: Timescale) -> Option<Duration> {
    (scale.is_outage_confirmed && !evidence.gossips()).then(|| grace(evidence, scale))
}

/// A missing manager forwards no heartbeats, and its agents move to another manager only when their connections time
/// out. Any worker may be one of them.
pub(super) fn lost_manager(evidence: &NodeEvidence<'_>, scale: Timescale) -> Option<Duration> {
    (scale.is_manager_missing && evidence.node.manager.is_none()).then(|| scale.unit * 2 * LONG_GRACE_PERIODS)
}

/// The timeout of a node whose silence is the only evidence of a failure.
pub(super) fn long(evidence: &NodeEvidence<'_>, scale: Timescale) -> Duration {
    scale.unit * LONG_GRACE_PERIODS * leader_change_factor(evidence)
}

fn grace(evidence: &NodeEvidence<'_>, scale: Timescale) -> Duration {
    scale.unit * GRACE_PERIODS * leader_change_factor(evidence)
}

/// Doubles a timeout until this leader has heard from the node, which may need time to find a manager again.
fn leader_change_factor(evidence: &NodeEvidence<'_>) -> u32 {
    if evidence.has_heartbeat() { 1 } else { 2 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::fixture::{CALM, Swarm, ms};

    #[test]
    fn stopped_node_gets_the_long_timeout() {
        let mut swarm = Swarm::new(2);
        swarm.abort(0, 0);
        swarm.goodbye(1, 0);
        assert_eq!([0, 1].map(|n| stopped(&swarm.evidence(n), CALM)), [None, Some(ms(6000))]);
    }

    #[test]
    fn crash_timeout_needs_a_quick_restart() {
        let swarm = Swarm::new(2);
        assert_eq!(crashed(&swarm.evidence(1), CALM), None);
        for (name, n, expected) in [("a worker", 1, Some(ms(1750))), ("a manager", 0, None)] {
            let evidence = NodeEvidence { has_crashed: true, ..swarm.evidence(n) };
            assert_eq!(crashed(&evidence, CALM), expected, "{name}");
        }
    }

    #[test]
    fn suspected_node_gets_the_grace_period() {
        let mut swarm = Swarm::new(1);
        swarm.heartbeats(0..1, 0);
        assert_eq!(suspected(&swarm.evidence(0), CALM), None);
        assert_eq!(suspected(&NodeEvidence { is_suspected: true, ..swarm.evidence(0) }, CALM), Some(ms(3000)));
    }

    #[test]
    fn outage_applies_only_outside_gossip() {
        let mut swarm = Swarm::new(500);
        swarm.heartbeats(1..3, 0);
        let scale = Timescale { is_outage_confirmed: true, ..CALM };
        assert_eq!([1, 2].map(|n| in_outage(&swarm.evidence(n), scale)), [Some(ms(3000)), None]);
        assert_eq!(in_outage(&swarm.evidence(1), CALM), None);
    }

    #[test]
    fn lost_manager_gives_only_workers_more_time() {
        let (swarm, scale) = (Swarm::new(2), Timescale { is_manager_missing: true, ..CALM });
        assert_eq!([0, 1].map(|n| lost_manager(&swarm.evidence(n), scale)), [None, Some(ms(12_000))]);
        assert_eq!(lost_manager(&swarm.evidence(1), CALM), None);
    }

    #[test]
    fn timeouts_double_until_the_first_heartbeat() {
        let mut swarm = Swarm::new(2);
        swarm.heartbeats(0..1, 0);
        assert_eq!([0, 1].map(|n| grace(&swarm.evidence(n), CALM)), [ms(3000), ms(6000)]);
        assert_eq!([0, 1].map(|n| long(&swarm.evidence(n), CALM)), [ms(6000), ms(12_000)]);
    }
}
