//! Linearizable reads on a follower, in one round trip if the follower and the leader are a majority.
//!
//! A read index is valid if a majority was still in the leader's term after the read began, because no later leader can
//! have committed anything before then. Heartbeats are one way to find that out. A follower that asks for the index
//! can also state its own term. In a group of up to three voters, that already makes a majority. No clock is involved.

use crate::error::ReadError;
use crate::handle::Raft;
use crate::types::TypeConfig;
use futures::channel::oneshot;
use openraft::{RaftState, ServerState};
use openraft_rt::AsyncRuntime;
use std::collections::BTreeSet;
use std::time::Duration;

/// A member's statement that it was in a term after a read began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Witness {
    /// The member's Raft ID.
    pub raft_id: u64,
    /// The member's term.
    pub term: u64,
}

// === impl Raft ===

impl<RT: AsyncRuntime> Raft<RT> {
    /// Returns this member's statement for [`Raft::read_index_for`], or `None` if the member has stopped. The statement
    /// is valid only for reads that began before this call.
    pub async fn witness(&self) -> Option<Witness> {
        // The metrics will not do, because openraft may publish a new term after it has voted in that term.
        let term = self.with_state(|state| state.vote_ref().leader_id.term).await?;
        self.state_loss().is_none().then(|| Witness { raft_id: self.raft_id(), term })
    }

    /// Like [`Raft::read_index`], for a read on another member. Sends no heartbeats if that member and this one are a
    /// majority.
    ///
    /// # Errors
    /// As for [`Raft::read_index`].
    pub async fn read_index_for(&self, witness: Witness, limit: Duration) -> Result<u64, ReadError> {
        let me = self.raft_id();
        let witnessed = self.with_state(move |state| {
            let term = state.vote_ref().leader_id.term;
            // Until a leader has committed an entry of its own, it may not know everything that is committed.
            let committed = state.local_committed().filter(|id| id.leader_id.term == term)?;
            let is_confirmed = state.server_state == ServerState::Leader
                && witness.term == term
                && is_majority([me, witness.raft_id], state.membership_state.effective().get_joint_config());
            is_confirmed.then_some(committed.index)
        });
        let index = match self.adaptive_timeout(limit, witnessed).await {
            Some(Some(Some(index))) => index,
            Some(_) => self.read_index(limit).await?,
            None => return Err(ReadError::NoQuorum { waited: limit }),
        };
        self.announce_commit(index);
        Ok(index)
    }

    /// Tells the followers immediately that `index` is committed, because one of them waits for it. Otherwise, the
    /// leader waits briefly for a new entry that can carry the news.
    pub fn announce_commit(&self, index: u64) {
        self.awaited_commit.send_if_modified(|awaited| {
            let is_newer = index > *awaited;
            *awaited = index.max(*awaited);
            is_newer
        });
    }

    /// Calls `read` with openraft's current state. Returns `None` if the member has stopped. openraft's own
    /// `with_raft_state` logs an error whenever its caller is canceled.
    async fn with_state<T, F>(&self, read: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(&RaftState<TypeConfig<RT>>) -> T + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let request = self.inner.external_request(move |state| {
            let _caller_may_be_gone = sender.send(read(state));
        });
        request.await.ok()?;
        receiver.await.ok()
    }
}

/// Returns whether the members are a majority of each set of voters. There are two sets during a membership change.
fn is_majority(members: [u64; 2], voter_sets: &[BTreeSet<u64>]) -> bool {
    let has_majority =
        |voters: &BTreeSet<u64>| 2 * voters.iter().filter(|id| members.contains(id)).count() > voters.len();
    !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distinct_voters_of_every_set_are_a_majority() {
        let three = || BTreeSet::from([1, 2, 3]);
        assert!(is_majority([1, 2], &[three()]));
        assert!(is_majority([1, 2], &[BTreeSet::from([1, 2]), three()]));
        assert!(!is_majority([1, 1], &[three()]));
        assert!(!is_majority([1, 4], &[three()]));
        assert!(!is_majority([1, 2], &[three(), BTreeSet::from([1, 2, 3, 4])]));
        assert!(!is_majority([1, 2], &[]));
    }
}
