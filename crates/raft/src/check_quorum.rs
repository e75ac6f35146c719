//! CheckQuorum: a leader that has lost its majority pauses its appends, so that the other members can replace it.
//!
//! Every append (an AppendEntries request, including a heartbeat) renews the leader's lease on a follower. Until the
//! lease expires, the follower neither campaigns nor votes. In addition, openraft's leader does not step down
//! automatically. In a partial partition, a leader that still reaches a few followers can therefore keep them from
//! voting, even though they could form a majority with other members.
//!
//! The transport calls [`CheckQuorum::allows`] before it sends an append. openraft's `quorum_loss_probe_interval` is
//! not used, for two reasons:
//!
//! * It pauses as soon as one lease has expired, which turns every short stall of the followers into an election.
//! * It does not pause replication. If only the responses are lost, replication retries keep renewing the followers'
//!   leases.
//!
//! Safety does not depend on this module: an append that is held back is the same as one that the network lost.

use crate::adaptive_clock::AdaptiveInstant;
use crate::config::RaftConfig;
use parking_lot::Mutex;
use seams::RetryLog;
use std::collections::BTreeSet;
use std::time::Duration;

/// The first pause begins after this many lease periods without a response from a majority. A shorter gap may only mean
/// that the followers are slow.
const GRACE_LEASES: u32 = 5;
/// The length of a pause, in lease periods. It must be long enough for a follower to start an election, which takes up
/// to two lease periods. However, each member has its own variable-speed clock (see `adaptive_clock`). At worst, the
/// follower's clock runs at half the speed of the leader's when the pause begins. Two periods on the follower then last
/// four periods on the leader.
const PAUSE_LEASES: u32 = 4;
/// The time between two pauses, in lease periods. During this time the leader sends appends again, to regain its
/// majority or learn of its successor.
const PROBE_LEASES: u32 = 2;

/// The two kinds of append. Over gRPC, each has its own connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Log replication.
    Bulk,
    /// Heartbeats, including those that confirm a read.
    Heartbeat,
}

/// Decides whether the leader may send appends. Times are measured with the member's adaptive clock.
#[derive(Debug)]
pub(crate) struct CheckQuorum {
    lease: Duration,
    /// `None` unless this member leads and needs other members for a majority.
    leadership: Mutex<Option<Leadership>>,
}

#[derive(Debug)]
struct Leadership {
    term: u64,
    /// The last confirmation by a majority, or the start of the term.
    confirmed: AdaptiveInstant,
    /// During a pause: the members that have asked for a pre-vote since the pause began. `None` at other times.
    candidates: Option<BTreeSet<u64>>,
    /// The pauses since the last confirmation by a majority.
    pause_log: RetryLog,
}

/// The error for an append that is held back.
#[derive(Debug, thiserror::Error)]
#[error(
    "the leader has lost quorum and has paused heartbeats and log replication so that another manager can be elected"
)]
pub(crate) struct Paused;

// === impl CheckQuorum ===

impl CheckQuorum {
    pub(crate) fn new(config: &RaftConfig) -> CheckQuorum {
        CheckQuorum { lease: config.election_max, leadership: Mutex::default() }
    }

    /// Starts or ends a pause. `term` is set while this member is the leader and needs other members for a majority.
    /// `confirmed` is the send time of the last append that a majority acknowledged. Returns true during a pause.
    pub(crate) fn update(&self, now: AdaptiveInstant, term: Option<u64>, confirmed: Option<AdaptiveInstant>) -> bool {
        let mut leadership = self.leadership.lock();
        leadership.take_if(|known| Some(known.term) != term);
        let Some(term) = term else { return false };
        let first = Leadership { term, confirmed: now, candidates: None, pause_log: RetryLog::default() };
        let leadership = leadership.get_or_insert(first);
        leadership.confirmed = confirmed.unwrap_or(leadership.confirmed);
        let leases = (now - leadership.confirmed).as_nanos() / self.lease.as_nanos().max(1);
        let after_grace = leases.checked_sub(GRACE_LEASES.into());
        let pauses = after_grace.is_some_and(|n| n % u128::from(PAUSE_LEASES + PROBE_LEASES) < PAUSE_LEASES.into());
        if pauses && leadership.candidates.is_none() {
            let message = "the leader lost quorum; pausing Raft heartbeats to allow an election";
            if let Some(line) = leadership.pause_log.failed(message) {
                tracing::warn!(term, "{line}");
            }
        } else if after_grace.is_none()
            && let Some(outage) = leadership.pause_log.succeeded()
        {
            tracing::info!(term, "the leader regained quorum {outage}");
        }
        leadership.candidates = pauses.then(|| leadership.candidates.take().unwrap_or_default());
        pauses
    }

    /// Records a member's pre-vote request. That member keeps receiving log entries during a pause, because this leader
    /// can vote only for a member whose log is up to date. The member's acknowledgments may also restore this leader's
    /// majority.
    pub(crate) fn pre_vote_from(&self, member: u64) {
        if let Some(Leadership { candidates: Some(candidates), .. }) = &mut *self.leadership.lock() {
            candidates.insert(member);
        }
    }

    /// Checks whether an append of `term` may be sent to `target`.
    pub(crate) fn allows(&self, term: u64, target: u64, lane: Lane) -> Result<(), Paused> {
        let leadership = self.leadership.lock();
        match leadership.as_ref().filter(|known| known.term == term).and_then(|known| known.candidates.as_ref()) {
            Some(candidates) if lane == Lane::Heartbeat || !candidates.contains(&target) => Err(Paused),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(leases: u32) -> AdaptiveInstant {
        AdaptiveInstant::default() + RaftConfig::default().election_max * leases
    }

    fn paused_in_term_1() -> CheckQuorum {
        let check = CheckQuorum::new(&RaftConfig::default());
        assert!(check.update(after(GRACE_LEASES), Some(1), Some(after(0))));
        check
    }

    #[test]
    fn leader_without_a_majority_alternates_pauses_and_probes() {
        // A leader may lose its majority before the first acknowledgement.
        for confirmed in [Some(after(0)), None] {
            let check = CheckQuorum::new(&RaftConfig::default());
            // One character per lease period: `s` for sending, `-` for paused.
            let phase = |n| if check.update(after(n), Some(1), confirmed) { '-' } else { 's' };
            assert_eq!((0..18).map(phase).collect::<String>(), "sssss----ss----ss-");
        }
    }

    #[test]
    fn pause_ends_with_a_majority_or_with_the_term() {
        let now = after(GRACE_LEASES);
        assert!(paused_in_term_1().allows(1, 2, Lane::Heartbeat).is_err());
        assert!(paused_in_term_1().allows(2, 2, Lane::Heartbeat).is_ok());
        for (term, confirmed) in [(Some(1), Some(now)), (Some(2), None), (None, None)] {
            let check = paused_in_term_1();
            assert!(!check.update(now, term, confirmed), "{term:?}");
            assert!(check.allows(1, 2, Lane::Heartbeat).is_ok(), "{term:?}");
        }
    }

    #[test]
    fn repeated_pauses_are_one_outage_until_a_majority_responds() {
        let outage_after = |confirmed| {
            let check = CheckQuorum::new(&RaftConfig::default());
            for n in 0..18 {
                check.update(after(n), Some(1), Some(after(0)));
            }
            check.update(after(18), Some(1), Some(after(confirmed)));
            let mut leadership = check.leadership.lock();
            leadership.as_mut().unwrap().pause_log.succeeded()
        };
        assert!(outage_after(0).unwrap().starts_with("after 3 failed attempts"));
        assert_eq!(outage_after(18), None);
    }

    #[test]
    fn candidate_gets_the_log_but_no_heartbeats_in_a_pause() {
        let check = paused_in_term_1();
        check.pre_vote_from(2);
        assert!(check.update(after(GRACE_LEASES + 1), Some(1), Some(after(0))));
        let allowed = |target, lane| check.allows(1, target, lane).is_ok();
        assert_eq!([allowed(2, Lane::Bulk), allowed(2, Lane::Heartbeat), allowed(3, Lane::Bulk)], [true, false, false]);
    }
}
