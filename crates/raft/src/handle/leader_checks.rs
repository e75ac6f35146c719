//! Keeps a member from following a leader that lacks an entry which the member has applied. Raft rules that out, unless
//! a member that had lost state took part in an election. openraft would then continue with both histories, or replace
//! one with a snapshot of the other. See ADR 24.

use super::{Raft, stopped};
use crate::peer::PeerError;
use crate::state_loss::{StateLoss, contradict};
use crate::types::{LogId, TypeConfig, Vote};
use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use openraft_rt::{AsyncRuntime, WatchReceiver as _};

impl<RT: AsyncRuntime> Raft<RT> {
    /// Records an append from a leader, and checks that this member may process it.
    pub(crate) fn admit_append(&self, append: &AppendEntriesRequest<TypeConfig<RT>>) -> Result<(), PeerError> {
        self.clock.on_leader_message(append.vote.leader_id.term);
        *self.last_leader.lock() = Some((append.vote.leader_id.voted_for, self.clock.now()));
        let mut entries = append.entries.iter().map(|e| e.log_id).chain(append.prev_log_id).chain(append.leader_commit);
        self.check_leader(append.vote, &mut |applied| entries.any(|id| contradict::<RT>(id, applied)))
    }

    /// Checks that this member may install a snapshot. Its last entry does not show a fork if it is later than all of
    /// this member's, so the state machine compares the states too.
    pub(super) async fn admit_snapshot(
        &self,
        leader: Vote<RT>,
        last: Option<LogId<RT>>,
        state: Bytes,
    ) -> Result<(), PeerError> {
        let machine = self.checks.machine.clone();
        let is_forked = machine.snapshot_threads().run(async move { machine.has_forked_from(&state) }).await;
        self.check_leader(leader, &mut |applied| is_forked || last.is_some_and(|id| contradict::<RT>(id, applied)))
    }

    /// `lacks` returns whether the leader's message shows that it lacks this member's last applied entry.
    fn check_leader(&self, leader: Vote<RT>, lacks: &mut dyn FnMut(LogId<RT>) -> bool) -> Result<(), PeerError> {
        let leader = leader.leader_id;
        let (applied, followed, is_known) = {
            let metrics = self.inner.metrics();
            let m = metrics.borrow_watched();
            let is_known = m.membership_config.membership().get_node(&leader.voted_for).is_some();
            (m.last_applied.filter(|_| leader.term >= m.current_term), m.vote.leader_id, is_known)
        };
        if applied.is_some_and(lacks) {
            // An unknown leader's next check brings its address, without which this member could not rejoin.
            if is_known {
                self.checks.record_loss(StateLoss::Diverged);
            }
            return Err(stopped(StateLoss::Diverged));
        }
        // Both leaders' entries have the same IDs. The comparison of the histories decides which side stops.
        let has_applied_term = applied.is_some_and(|id| id.leader_id.term == leader.term);
        if has_applied_term && followed.term == leader.term && followed.voted_for != leader.voted_for {
            return Err(PeerError::Failed("the peer has applied entries of another leader of the same term".into()));
        }
        self.state_loss().map(stopped).map_or(Ok(()), Err)
    }
}
