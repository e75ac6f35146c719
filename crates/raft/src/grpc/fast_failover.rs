//! Starts an election without waiting for a timeout when the leader's process has died.
//!
//! The kernel closes the connections of a dead process, and refuses new ones. When a stream from the leader
//! ends, a follower therefore connects to the leader, and starts an election if the connection is refused. A leader
//! that is merely slow still accepts connections, so a busy host causes no extra election. The election starts with a
//! pre-vote, which fails as long as a majority still receives the leader's heartbeats.

use super::client::{ConnectOutcome, GrpcNetwork};
use super::error::C;
use crate::config::RaftConfig;
use crate::runtime::ClockHandle;
use crate::state_machine::StateMachineAdapter;
use crate::types::Member;
use openraft_rt::WatchReceiver as _;
use openraft_rt_tokio::TokioRuntime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The maximum number of attempts to reach the leader. Early attempts may reuse the old connection, and then fail with
/// an error other than "connection refused".
const PROBES: u32 = 5;
/// The delay between those attempts.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// How many times each follower tries to start an election. After that, it waits for the usual election timeout.
const CAMPAIGNS: u32 = 2;

/// A drop guard that wakes [`FastFailover`] when a stream from the leader ends.
pub(super) struct StreamEndSignal(pub(super) watch::Sender<()>);

/// The background task that checks on the leader whenever one of its streams ends.
pub(super) struct FastFailover {
    pub(super) network: GrpcNetwork,
    pub(super) raft: openraft::Raft<C, StateMachineAdapter<TokioRuntime>>,
    pub(super) clock: Arc<ClockHandle>,
    pub(super) config: Arc<RaftConfig>,
}

/// The state of a voter that follows a leader.
#[derive(PartialEq, Eq)]
struct FollowerState {
    term: u64,
    leader_id: u64,
    leader: Member,
    /// This member's position among the voting followers, which campaign in turn to avoid a split vote.
    rank: u32,
    followers: u32,
}

impl Drop for StreamEndSignal {
    fn drop(&mut self) {
        self.0.send_replace(());
    }
}

impl FastFailover {
    /// Runs until the member's last handle is dropped.
    pub(super) async fn run(self, mut stream_ends: watch::Receiver<()>) {
        while stream_ends.changed().await.is_ok() {
            if let Some(state) = self.state()
                && self.is_leader_dead(&state).await
                && self.state().as_ref() == Some(&state)
            {
                tracing::info!(addr = state.leader.addr, "the leader refuses connections; starting an election");
                self.clock.expire_lease();
                self.campaign(&state).await;
            }
        }
    }

    fn state(&self) -> Option<FollowerState> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (leader_id, membership) = (metrics.current_leader?, metrics.membership_config.membership());
        let followers = || membership.voter_ids().filter(|id| *id != leader_id);
        Some(FollowerState {
            term: metrics.current_term,
            leader_id,
            leader: membership.get_node(&leader_id)?.clone(),
            rank: followers().position(|id| id == metrics.id)?.try_into().ok()?,
            followers: followers().count().try_into().ok()?,
        })
    }

    async fn is_leader_dead(&self, state: &FollowerState) -> bool {
        for _ in 0..PROBES {
            match self.network.connect(state.leader_id, &state.leader).await {
                ConnectOutcome::Refused => return true,
                ConnectOutcome::Connected | ConnectOutcome::TimedOut => return false,
                ConnectOutcome::Failed => sleep(PROBE_INTERVAL).await,
            }
        }
        false
    }

    async fn campaign(&self, state: &FollowerState) {
        let turn = self.config.heartbeat / 2;
        // Even the first candidate waits, so that the other followers can notice the failure too.
        let mut delay = turn / 4 + turn * state.rank;
        for _ in 0..CAMPAIGNS {
            sleep(delay).await;
            let with_pre_vote = true;
            if self.state().as_ref() != Some(state) || self.raft.trigger().elect(with_pre_vote).await.is_err() {
                return;
            }
            delay = turn * state.followers;
        }
    }
}
