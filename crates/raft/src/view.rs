//! A Raft member's view of its group, as plain data.

use crate::adaptive_clock::AdaptiveInstant;
use crate::types::{LogId, Member, StoredMembership, TypeConfig};
use openraft::errors::Fatal;
use openraft::{RaftMetrics, ServerState};
use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A member's role in its current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The leader.
    Leader,
    /// A candidate in an election.
    Candidate,
    /// A voting follower.
    Follower,
    /// A non-voting member: it has joined but not caught up, was removed, or belongs to no group yet.
    Learner,
    /// The member has stopped.
    Stopped,
}

/// The leader's knowledge of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Follower {
    /// The last entry that the member is known to have.
    pub matched: Option<u64>,
    /// The age of the last request that the member answered, counted from when the leader sent it. `None` if the member
    /// has not responded in this term.
    pub silent_for: Option<Duration>,
    /// How long the member had been behind without progress when the view was created. `None` while it has the whole
    /// log.
    pub stuck_for: Option<Duration>,
}

/// The followers that are behind: for each, its last matched entry and the time it reached that entry.
pub(crate) type StallTracker<RT> = Mutex<BTreeMap<u64, (Option<LogId<RT>>, AdaptiveInstant)>>;

/// A follower that is behind becomes unhealthy if it makes no progress for `STALL_TIMEOUT_FACTOR * limit`, where
/// `limit` is the response timeout passed to [`RaftView::keeps_up`]. `limit` alone would be too short, because the
/// largest entry takes several seconds to transfer on a slow link.
const STALL_TIMEOUT_FACTOR: u32 = 5;

/// A snapshot of what a member knows about its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftView {
    /// This member's Raft ID.
    pub raft_id: u64,
    /// The current term. Leadership lasts for one term only. A control loop that runs on the leader therefore stops
    /// when the term changes.
    pub term: u64,
    /// This member's role.
    pub role: Role,
    /// The leader of the term, if known.
    pub leader: Option<u64>,
    /// The last locally applied entry.
    pub last_applied: Option<u64>,
    /// The term of that entry.
    pub applied_term: u64,
    /// The last entry in the local log.
    pub last_log: Option<u64>,
    /// The last entry that the newest snapshot covers.
    pub snapshot: Option<u64>,
    /// The last entry purged from the local log.
    pub purged: Option<u64>,
    /// The voters. During a membership change, this includes the voters of both the old and the new configuration.
    pub voters: BTreeSet<u64>,
    /// The non-voting members.
    pub learners: BTreeSet<u64>,
    /// All members.
    pub nodes: BTreeMap<u64, Member>,
    /// The progress of the other members. Empty except on the leader.
    pub followers: BTreeMap<u64, Follower>,
    /// The members whose disks have stopped completing writes. Only [`crate::Raft::view`] reports them.
    pub hung: BTreeSet<u64>,
    /// The time since a majority last responded. `None` except on the leader.
    pub quorum_silent_for: Option<Duration>,
    /// Why the member has stopped, or `None` if it is running.
    pub stopped: Option<String>,
    /// Whether the member stopped because of a failure, such as a full disk, rather than on request. Only
    /// [`crate::Raft::view`] reports a failed probe of the disk.
    pub broken: bool,
}

/// The metrics that are compared to detect a change in a [`RaftView`]. Elapsed times are excluded.
#[derive(Debug, PartialEq)]
pub(crate) struct ViewFingerprint {
    term: u64,
    state: ServerState,
    leader: Option<u64>,
    last_applied: Option<LogId<TokioRuntime>>,
    last_log: Option<u64>,
    snapshot: Option<LogId<TokioRuntime>>,
    purged: Option<LogId<TokioRuntime>>,
    membership: Arc<StoredMembership<TokioRuntime>>,
    /// The last entry that each follower is known to have.
    matched: Option<BTreeMap<u64, Option<LogId<TokioRuntime>>>>,
    stopped: bool,
}

// === impl ViewFingerprint ===

impl ViewFingerprint {
    pub(crate) fn new(m: &RaftMetrics<TypeConfig<TokioRuntime>>) -> ViewFingerprint {
        ViewFingerprint {
            term: m.current_term,
            state: m.state,
            leader: m.current_leader,
            last_applied: m.last_applied,
            last_log: m.last_log_index,
            snapshot: m.snapshot,
            purged: m.purged,
            membership: m.membership_config.clone(),
            matched: m.replication.clone(),
            stopped: m.running_state.is_err(),
        }
    }

    /// Updates from newer metrics. Returns true if they change the view.
    pub(crate) fn update(&mut self, m: &RaftMetrics<TypeConfig<TokioRuntime>>) -> bool {
        let now = ViewFingerprint::new(m);
        let changed = *self != now;
        *self = now;
        changed
    }
}

// === impl RaftView ===

impl RaftView {
    pub(crate) fn new<RT: AsyncRuntime>(
        m: &RaftMetrics<TypeConfig<RT>>,
        stalls: &StallTracker<RT>,
        now: AdaptiveInstant,
    ) -> RaftView {
        let membership = m.membership_config.membership();
        let stopped = m.running_state.as_ref().err().map(crate::panics::describe_fatal::<RT>);
        let role = match m.state {
            _ if stopped.is_some() => Role::Stopped,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        RaftView {
            raft_id: m.id,
            term: m.current_term,
            role,
            leader: m.current_leader.filter(|_| stopped.is_none()),
            last_applied: m.last_applied.map(|id| id.index),
            applied_term: m.last_applied.map_or(0, |id| id.leader_id.term),
            last_log: m.last_log_index,
            snapshot: m.snapshot.map(|id| id.index),
            purged: m.purged.map(|id| id.index),
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
            followers: followers(m, stalls, now),
            hung: BTreeSet::new(),
            quorum_silent_for: m.last_quorum_acked.as_ref().map(|at| now.running_since(at)),
            stopped,
            broken: m.running_state.as_ref().is_err_and(|e| !matches!(e, Fatal::Stopped)),
        }
    }

    /// Returns whether this member is the leader in `term`.
    pub fn leads_in(&self, term: u64) -> bool {
        self.role == Role::Leader && self.term == term
    }

    /// Returns whether this member is the leader and a majority has responded within `limit`. A partitioned leader does
    /// not learn of its successor: it still considers itself the leader, but none of its proposals is acknowledged.
    pub fn leads_with_quorum(&self, limit: Duration) -> bool {
        let alone = self.voters.len() == 1 && self.voters.contains(&self.raft_id);
        self.role == Role::Leader && (alone || self.quorum_silent_for.is_some_and(|silent| silent <= limit))
    }

    /// Returns the leader's ID and address, if known.
    pub fn leader_member(&self) -> Option<(u64, Member)> {
        let id = self.leader?;
        self.nodes.get(&id).map(|m| (id, m.clone()))
    }

    /// Returns the size of a majority of the voters.
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns whether member `id` is healthy enough to count toward a quorum. The member must have responded within
    /// `limit`, and must either have the whole log or be catching up. A member that responds but makes no progress
    /// cannot help to commit anything, and neither can one whose disk is hung, which may be the leader itself.
    pub fn keeps_up(&self, id: u64, limit: Duration) -> bool {
        let keeps_up = |f: &Follower| {
            f.silent_for.is_some_and(|silent| silent <= limit)
                && f.stuck_for.is_none_or(|stalls| stalls <= limit.saturating_mul(STALL_TIMEOUT_FACTOR))
        };
        !self.hung.contains(&id) && (id == self.raft_id || self.followers.get(&id).is_some_and(keeps_up))
    }
}

/// Records when each lagging follower last made progress. Call this regularly: [`Follower::stuck_for`] is computed from
/// the recorded times.
pub(crate) fn track_stalls<RT: AsyncRuntime>(
    m: &RaftMetrics<TypeConfig<RT>>,
    stalls: &StallTracker<RT>,
    now: AdaptiveInstant,
) {
    let mut stalls = stalls.lock();
    let Some(replication) = &m.replication else { return stalls.clear() };
    stalls.retain(|id, _| replication.contains_key(id));
    for (id, matched) in replication {
        if matched.map(|id| id.index) >= m.last_log_index {
            stalls.remove(id);
        } else if stalls.get(id).is_none_or(|(before, _)| before != matched) {
            stalls.insert(*id, (*matched, now));
        }
    }
}

fn followers<RT: AsyncRuntime>(
    m: &RaftMetrics<TypeConfig<RT>>,
    stalls: &StallTracker<RT>,
    now: AdaptiveInstant,
) -> BTreeMap<u64, Follower> {
    track_stalls(m, stalls, now);
    let stalls = stalls.lock();
    let mut followers: BTreeMap<u64, Follower> = BTreeMap::new();
    for (id, matched) in m.replication.iter().flatten() {
        let follower = followers.entry(*id).or_default();
        follower.matched = matched.map(|id| id.index);
        follower.stuck_for = stalls.get(id).map(|(_, since)| now.running_since(since));
    }
    for (id, at) in m.heartbeat.iter().flatten() {
        followers.entry(*id).or_default().silent_for = at.as_ref().map(|at| now.running_since(at));
    }
    followers.remove(&m.id);
    followers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;
    use openraft::vote::RaftLeaderIdExt as _;

    #[test]
    fn view_changes_except_for_elapsed_time() {
        let mut m = RaftMetrics::<TypeConfig<TokioRuntime>>::new_initial(1);
        let mut fingerprint = ViewFingerprint::new(&m);
        assert!(!fingerprint.update(&m));
        m.heartbeat = Some(BTreeMap::from([(2, None)]));
        assert!(!fingerprint.update(&m), "elapsed time is not a change");
        m.replication = Some(BTreeMap::from([(2, None)]));
        assert!(fingerprint.update(&m));
        m.last_log_index = Some(1);
        assert!(fingerprint.update(&m));
        m.current_leader = Some(2);
        assert!(fingerprint.update(&m));
        m.state = ServerState::Follower;
        assert!(fingerprint.update(&m));
        m.running_state = Err(Fatal::Stopped);
        assert!(fingerprint.update(&m) && !fingerprint.update(&m));
    }

    // Promise: raft-stuck
    #[test]
    fn stalled_follower_is_unhealthy() {
        let id = |index| LogId::<TokioRuntime>::new(LeaderId::new_committed(1, 1), index);
        let (second, limit) = (Duration::from_secs(1), Duration::from_secs(2));
        let stalls = StallTracker::<TokioRuntime>::default();
        let mut m = RaftMetrics::<TypeConfig<TokioRuntime>>::new_initial(1);
        m.last_log_index = Some(9);
        let mut now = AdaptiveInstant::default();
        // (the follower's matched index after each second, whether it is healthy at the end)
        for (matched, keeps_up) in [
            (vec![9; 30], true),
            (vec![5; 10], true),
            (vec![5; 12], false),
            ((0..30).map(|second| second / 10).collect(), true),
            ([vec![5; 20], vec![6]].concat(), true),
            ([vec![5; 20], vec![9]].concat(), true),
        ] {
            stalls.lock().clear();
            for index in &matched {
                now += second;
                m.replication = Some([(2, Some(id(*index)))].into());
                m.heartbeat = Some([(2, Some(now.into()))].into());
                track_stalls(&m, &stalls, now);
            }
            let view = RaftView::new(&m, &stalls, now);
            assert_eq!(view.keeps_up(2, limit), keeps_up, "{matched:?} {:?}", view.followers);
            assert!(view.keeps_up(1, limit) && !view.keeps_up(3, limit));
        }
    }
}
