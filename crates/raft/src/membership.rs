//! Membership changes and leadership transfer.

use crate::error::{MembershipError, WaitError};
use crate::handle::Raft;
use crate::types::{Member, NodeId, TypeConfig};
use crate::view::{RaftView, Role};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, Precondition, RaftMetrics};
use openraft_rt::{AsyncRuntime, Instant as _, WatchReceiver as _};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

type ChangeResult<RT> =
    Result<ClientWriteResponse<TypeConfig<RT>>, RaftError<TypeConfig<RT>, ClientWriteError<TypeConfig<RT>>>>;

/// The polling interval while waiting for a learner to catch up, or for a membership change to complete.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a committed change to appear in openraft's metrics. The wait is limited because a stopped
/// member publishes no metrics. A timeout is not an error, because the change is already committed.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

// === impl Raft (membership) ===

impl<RT: AsyncRuntime> Raft<RT> {
    /// Adds a learner, which receives the log but does not vote. Idempotent. Returns a log index at which the
    /// membership includes the learner.
    ///
    /// # Errors
    /// Fails if the ID belongs to another node, or this member is not the leader.
    pub async fn add_learner(&self, id: u64, member: Member, limit: Duration) -> Result<u64, MembershipError> {
        let view = self.leader_view()?;
        match view.nodes.get(&id) {
            Some(known) if known.node_id != member.node_id => {
                Err(MembershipError::IdTaken { id, node_id: known.node_id.clone(), addr: known.addr.clone() })
            }
            Some(known) if *known == member => Ok(view.last_log.unwrap_or_default()),
            // The member returned with a new address.
            Some(_) => self.change(&view, ChangeMembers::SetNodes(BTreeMap::from([(id, member)])), true, limit).await,
            None => self.change(&view, ChangeMembers::AddNodes(BTreeMap::from([(id, member)])), true, limit).await,
        }
    }

    /// Promotes a learner to voter once it has caught up with the log. Returns a log index at which the change is in
    /// effect.
    ///
    /// # Errors
    /// [`MembershipError::NotCaughtUp`] if it does not catch up within `limit`; [`MembershipError::QuorumWouldBeLost`]
    /// if the larger group would have no reachable majority.
    pub async fn promote_to_voter(&self, id: u64, limit: Duration) -> Result<u64, MembershipError> {
        let view = self.leader_view()?;
        if view.voters.contains(&id) {
            return Ok(view.last_log.unwrap_or_default());
        }
        if !view.nodes.contains_key(&id) {
            return Err(MembershipError::NotFound { id });
        }
        let started = RT::Instant::now();
        let view = self.wait_caught_up(id, limit).await?;
        let voters: BTreeSet<u64> = view.voters.iter().copied().chain([id]).collect();
        self.check_quorum_kept(&view, &voters)?;
        let left = limit.saturating_sub(started.elapsed()).max(Duration::from_secs(1));
        self.change(&view, ChangeMembers::AddVoterIds(BTreeSet::from([id])), true, left).await
    }

    /// Removes a member, and returns a log index at which the change is in effect. Succeeds if the member is already
    /// gone. A leader that removes itself steps down once the removal is committed; to minimize the time without a
    /// leader, call [`Raft::transfer_leadership`] first.
    ///
    /// # Errors
    /// [`MembershipError::QuorumWouldBeLost`] if the remaining voters would have no reachable majority.
    pub async fn remove_member(&self, id: u64, limit: Duration) -> Result<u64, MembershipError> {
        let view = self.leader_view()?;
        if view.voters.contains(&id) {
            let left: BTreeSet<u64> = view.voters.iter().copied().filter(|v| *v != id).collect();
            if left.is_empty() {
                return Err(MembershipError::LastVoter);
            }
            self.check_quorum_kept(&view, &left)?;
            return self.change(&view, ChangeMembers::RemoveVoters(BTreeSet::from([id])), false, limit).await;
        }
        if !view.nodes.contains_key(&id) {
            return Ok(view.last_log.unwrap_or_default());
        }
        self.change(&view, ChangeMembers::RemoveNodes(BTreeSet::from([id])), true, limit).await
    }

    /// Changes a member's address, and returns a log index at which the change is in effect.
    ///
    /// # Errors
    /// Fails if `id` is not a member, or the local node is not the leader.
    pub async fn set_addr(&self, id: u64, addr: String, limit: Duration) -> Result<u64, MembershipError> {
        let view = self.leader_view()?;
        let Some(known) = view.nodes.get(&id) else { return Err(MembershipError::NotFound { id }) };
        if known.addr == addr {
            return Ok(view.last_log.unwrap_or_default());
        }
        let member = Member { addr, node_id: known.node_id.clone() };
        self.change(&view, ChangeMembers::SetNodes(BTreeMap::from([(id, member)])), true, limit).await
    }

    /// Transfers leadership to the most up-to-date voter, waits for the new leader, and returns its ID.
    ///
    /// # Errors
    /// Fails if no voter is eligible, or the successor does not take over within `limit`.
    pub async fn transfer_leadership(&self, limit: Duration) -> Result<u64, MembershipError> {
        self.transfer_leadership_among(&self.view().voters, limit).await
    }

    /// Like [`Raft::transfer_leadership`], but chooses one of the `candidates`.
    ///
    /// # Errors
    /// Fails if no candidate is eligible, or the successor does not take over within `limit`.
    pub async fn transfer_leadership_among(
        &self,
        candidates: &BTreeSet<u64>,
        limit: Duration,
    ) -> Result<u64, MembershipError> {
        let mut view = self.leader_view()?;
        view.voters.retain(|id| candidates.contains(id));
        let Some(to) = successor(&view, self.config.unreachable_after) else {
            return Err(MembershipError::NoSuccessor);
        };
        let triggered = self.inner.trigger().transfer_leader(to).await;
        triggered.map_err(|e| MembershipError::Stopped(e.to_string()))?;
        let has_new_leader = |v: &RaftView| v.term > view.term && v.leader.is_some_and(|l| l != v.raft_id);
        match self.wait_view("another leader", limit, has_new_leader).await {
            Ok(v) => Ok(v.leader.unwrap_or(to)),
            Err(WaitError::Timeout { waited, .. }) => Err(MembershipError::TransferTimeout { id: to, waited }),
            Err(WaitError::Stopped(reason)) => Err(MembershipError::Stopped(reason)),
        }
    }

    /// Returns whether a member votes in every committed configuration. [`RaftView::voters`] lists a new voter earlier,
    /// while the group still needs a majority of the previous voters.
    pub fn is_established_voter(&self, id: u64) -> bool {
        self.with_metrics(|m| {
            let sets = m.committed_membership_config.membership().get_joint_config();
            !sets.is_empty() && sets.iter().all(|voters| voters.contains(&id))
        })
    }

    /// Tries to complete a change of the voters that stopped between its two steps. Returns whether there was one.
    pub async fn resume_interrupted_change(&self, limit: Duration) -> bool {
        let is_interrupted = self.is_joint();
        if is_interrupted {
            let nothing = ChangeMembers::AddVoterIds(BTreeSet::new());
            let _rechecked_by_caller = RT::timeout(limit, self.inner.change_membership(nothing, false)).await;
        }
        is_interrupted
    }

    /// Returns how many more voters can fail before the group loses quorum, as this leader sees it.
    pub fn failures_tolerated(&self) -> usize {
        self.spare_voters().unwrap_or_default()
    }

    /// Returns whether the healthy voters are a majority, as this leader sees it.
    pub(crate) fn has_healthy_quorum(&self) -> bool {
        self.spare_voters().is_some()
    }

    fn spare_voters(&self) -> Option<usize> {
        let view = self.view();
        let reachable = view.voters.iter().filter(|v| view.keeps_up(**v, self.config.unreachable_after)).count();
        reachable.checked_sub(view.quorum())
    }

    /// Returns the members that are unresponsive or stalled. Empty unless this member is the leader.
    pub fn lagging_members(&self) -> BTreeSet<u64> {
        let view = self.view();
        let others = view.nodes.keys().copied().filter(|_| view.role == Role::Leader);
        others.filter(|id| !view.keeps_up(*id, self.config.unreachable_after)).collect()
    }

    fn leader_view(&self) -> Result<RaftView, MembershipError> {
        let view = self.view();
        match (view.role, &view.stopped) {
            (Role::Leader, _) => Ok(view),
            (_, Some(reason)) => Err(MembershipError::Stopped(reason.clone())),
            _ => Err(MembershipError::NotLeader { leader: view.leader_member() }),
        }
    }

    fn check_quorum_kept(&self, view: &RaftView, voters: &BTreeSet<u64>) -> Result<(), MembershipError> {
        let reachable = voters.iter().filter(|v| view.keeps_up(**v, self.config.unreachable_after)).count();
        let needed = voters.len() / 2 + 1;
        match reachable >= needed {
            true => Ok(()),
            false => Err(MembershipError::QuorumWouldBeLost { voters: voters.len(), reachable, needed }),
        }
    }

    async fn wait_caught_up(&self, id: u64, limit: Duration) -> Result<RaftView, MembershipError> {
        let started = RT::Instant::now();
        loop {
            let view = self.leader_view()?;
            let matched = view.followers.get(&id).and_then(|f| f.matched).unwrap_or_default();
            let behind = view.last_log.unwrap_or_default().saturating_sub(matched);
            let reachable = view.keeps_up(id, self.config.unreachable_after);
            if matched > 0 && reachable && behind <= self.config.promote_lag_max {
                return Ok(view);
            }
            let waited = started.elapsed();
            if waited >= limit {
                return Err(MembershipError::NotCaughtUp { id, behind, waited });
            }
            // Polls, because a heartbeat response does not update the watched metrics immediately.
            RT::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one membership change, waiting up to `limit` while another is in progress. The caller has validated the
    /// change against the members' reachability and progress in `view`. That information is outdated after an election,
    /// so the change starts only if the term is still `view.term`.
    async fn change(
        &self,
        view: &RaftView,
        change: ChangeMembers<NodeId, Member>,
        retain: bool,
        limit: Duration,
    ) -> Result<u64, MembershipError> {
        let started = RT::Instant::now();
        loop {
            let left = limit.saturating_sub(started.elapsed());
            match self.try_change(view.term, change.clone(), retain, left).await {
                Err(MembershipError::InProgress) if started.elapsed() < limit => {
                    RT::sleep(POLL_INTERVAL).await;
                }
                Ok(index) => {
                    self.wait_for_membership(index).await;
                    return Ok(index);
                }
                outcome => return outcome,
            }
        }
    }

    /// Waits until the view shows the membership committed at `index`. openraft acknowledges a change shortly before it
    /// updates the view. Without this wait, the caller's next change could be validated against the old membership.
    async fn wait_for_membership(&self, index: u64) {
        let started = RT::Instant::now();
        let is_visible = || {
            let metrics = self.inner.metrics();
            let m: &RaftMetrics<TypeConfig<RT>> = &metrics.borrow_watched();
            m.membership_config.log_id().as_ref().is_some_and(|id| id.index >= index)
        };
        while !is_visible() && started.elapsed() < METRICS_TIMEOUT {
            RT::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_change(
        &self,
        term: u64,
        change: ChangeMembers<NodeId, Member>,
        retain: bool,
        limit: Duration,
    ) -> Result<u64, MembershipError> {
        // openraft does not expect changes from a non-voter. If this leader is no longer a voter, the next leader must
        // make the change.
        if !self.view().voters.contains(&self.raft_id()) {
            return Err(MembershipError::InProgress);
        }
        // Raft changes the voters in two steps, with a joint configuration in between. Finding one here means that an
        // earlier leader failed between the steps. Complete its change first, by submitting an empty change. Otherwise,
        // the first step of the new change might remove the current leader from the voters.
        if self.resume_interrupted_change(limit).await {
            return Err(MembershipError::InProgress);
        }
        let in_term = Precondition::CommittedLeaderId { committed_leader_id: term.into() };
        let changed: Result<ChangeResult<RT>, _> =
            RT::timeout(limit, self.inner.change_membership_if(change, retain, [in_term])).await;
        match changed {
            Ok(Ok(done)) => Ok(done.log_id.index),
            Ok(Err(RaftError::APIError(e))) => Err(self.change_error(e)),
            Ok(Err(RaftError::Fatal(e))) => Err(MembershipError::Unknown { reason: format!("Raft stopped: {e}") }),
            Err(_) => Err(MembershipError::Unknown { reason: format!("not confirmed by Raft within {limit:?}") }),
        }
    }

    fn is_joint(&self) -> bool {
        let metrics = self.inner.metrics();
        let m: &RaftMetrics<TypeConfig<RT>> = &metrics.borrow_watched();
        m.membership_config.membership().get_joint_config().len() > 1
    }

    fn change_error(&self, error: ClientWriteError<TypeConfig<RT>>) -> MembershipError {
        match error {
            ClientWriteError::ForwardToLeader(to) => MembershipError::NotLeader { leader: self.leader_hint(&to) },
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => MembershipError::InProgress,
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(e)) => {
                MembershipError::NotFound { id: e.node_id }
            }
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::EmptyMembership(_)) => {
                MembershipError::LastVoter
            }
            e => MembershipError::Unknown { reason: e.to_string() },
        }
    }
}

/// Returns the healthy voter with the longest matching log. The smallest ID wins a tie.
fn successor(view: &RaftView, unreachable_after: Duration) -> Option<u64> {
    let is_eligible = |id: &&u64| **id != view.raft_id && view.keeps_up(**id, unreachable_after);
    let matched = |id: &u64| view.followers.get(id).and_then(|f| f.matched);
    view.voters.iter().filter(is_eligible).max_by_key(|id| (matched(id), std::cmp::Reverse(**id))).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Follower;
    use std::collections::BTreeMap;

    fn view(followers: &[(u64, u64, u64)]) -> RaftView {
        let follower = |(id, matched, silent): &(u64, u64, u64)| {
            (
                *id,
                Follower { matched: Some(*matched), silent_for: Some(Duration::from_millis(*silent)), stuck_for: None },
            )
        };
        RaftView {
            raft_id: 1,
            term: 1,
            role: Role::Leader,
            leader: Some(1),
            last_applied: None,
            last_log: Some(10),
            snapshot: None,
            purged: None,
            voters: std::iter::once(1).chain(followers.iter().map(|f| f.0)).collect(),
            learners: BTreeSet::new(),
            nodes: BTreeMap::new(),
            followers: followers.iter().map(follower).collect(),
            applied_term: 0,
            hung: BTreeSet::new(),
            quorum_silent_for: None,
            stopped: None,
            broken: false,
        }
    }

    #[test]
    fn successor_is_healthy_and_most_up_to_date() {
        let limit = Duration::from_millis(500);
        for (followers, expected) in [
            (vec![], None),
            (vec![(2, 9, 10), (3, 10, 10)], Some(3)),
            (vec![(2, 10, 10), (3, 10, 10)], Some(2)),
            (vec![(2, 9, 10), (3, 10, 900)], Some(2)),
            (vec![(2, 9, 900), (3, 10, 900)], None),
        ] {
            assert_eq!(successor(&view(&followers), limit), expected, "{followers:?}");
        }
    }
}
