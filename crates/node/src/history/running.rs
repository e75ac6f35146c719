//! The comparisons of a manager that votes. It stops itself if it loses one, and records the forks that it finds.

use super::{HistoryExchange, LocalHistory};
use crate::context::HistoryBugs;
use crate::storage::raft_store::RaftStore;
use crate::storage::state::Membership;
use control::history::{HistoryReport, ManagerStep, NodeCondition, Round, YieldReason, next_step, record_forks};
use model::Timestamp;
use raft::{Raft, RaftView, StateLoss};
use rpc::Channels;
use seams::Clock;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The interval between two rounds, and between two confirmations of the quorum.
const INTERVAL: Duration = Duration::from_secs(3);
/// The same without a quorum.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a quorum may take to confirm a read. That covers an election, during which a side must not count as dead.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// The history of a running manager.
pub(crate) struct RunningHistory {
    pub(crate) exchange: Arc<HistoryExchange>,
    raft: Raft,
    store: Arc<RaftStore>,
    /// The result of the last confirmation.
    has_quorum: watch::Sender<Option<bool>>,
}

impl RunningHistory {
    pub(crate) fn new(
        (raft, views): (Raft, watch::Receiver<RaftView>),
        store: Arc<RaftStore>,
        membership: watch::Receiver<Membership>,
        channels: Channels,
    ) -> RunningHistory {
        let (has_quorum, confirmed) = watch::channel(None);
        let (client, own) = (store.clone(), membership.clone());
        let local = move || {
            let (state, view, own) = (client.local(), views.borrow(), own.borrow());
            let condition = confirmed.borrow().filter(|_| view.stopped.is_none()).map(|has_quorum| match has_quorum {
                true => NodeCondition::with_quorum(&state),
                // It has set its files aside, or has never had any.
                false if view.last_log.is_none() && view.snapshot.is_none() => NodeCondition::Unreadable,
                false => NodeCondition::NoQuorum,
            });
            let report = condition.map(|condition| {
                HistoryReport::of_manager(
                    own.node_id.clone(),
                    view.raft_id,
                    own.advertise_addr.to_string(),
                    condition,
                    &state,
                )
            });
            LocalHistory { state, report, voters: view.voters.clone() }
        };
        RunningHistory {
            exchange: HistoryExchange::new(Box::new(local), membership, channels),
            raft,
            store,
            has_quorum,
        }
    }

    /// Runs until the manager stops.
    pub(crate) async fn run(self, clock: Arc<dyn Clock>, bugs: HistoryBugs) {
        let confirm = async {
            loop {
                seams::send_if_changed(&self.has_quorum, Some(self.confirm_quorum().await));
                sleep(self.interval()).await;
            }
        };
        let compare = async {
            let mut has_quorum = self.has_quorum.subscribe();
            loop {
                tokio::select! {
                    biased;
                    _ = has_quorum.changed() => {}
                    () = self.exchange.new_caller.notified() => {}
                    () = sleep(self.interval()) => {}
                }
                if let Some((round, revoked_by)) = self.exchange.round().await.filter(|_| !bugs.ignore_forks.is_on()) {
                    self.act(&round, revoked_by, Timestamp::from_unix(clock.unix_now())).await;
                }
            }
        };
        tokio::join!(confirm, compare);
    }

    fn interval(&self) -> Duration {
        if *self.has_quorum.borrow() == Some(true) { INTERVAL } else { URGENT_INTERVAL }
    }

    /// Returns whether a quorum confirms that this node is a manager.
    async fn confirm_quorum(&self) -> bool {
        let read = timeout(QUORUM_TIMEOUT, self.store.current()).await;
        let is_own = |status: &model::ManagerStatus| status.raft_id == self.raft.raft_id();
        matches!(read, Ok(Ok(state)) if state.managers().any(|(_, status)| is_own(status)))
    }

    async fn act(&self, round: &Round, revoked_by: Option<String>, now: Timestamp) {
        let member = |peer: &HistoryReport| raft::Member { addr: peer.addr.clone(), node_id: peer.node.to_string() };
        // The other managers may be unreachable later, which makes this one no member again.
        let has_quorum = *self.has_quorum.borrow() == Some(true);
        if has_quorum || revoked_by.is_some() {
            *self.exchange.revoked_by.lock() = revoked_by.clone().filter(|_| !has_quorum);
        }
        let loss = match (next_step(round), revoked_by) {
            // After an ordinary demotion, no quorum confirms this manager any more.
            (_, Some(addr)) if self.confirm_quorum().await => StateLoss::Revoked { addr },
            (ManagerStep::Yield(peer, YieldReason::Restored), _) => StateLoss::Outdated { witness: Some(member(peer)) },
            (ManagerStep::Yield(peer, reason), _) => {
                StateLoss::Yielded { rival: member(peer), reason: reason.text().into() }
            }
            (ManagerStep::Concede(peer), _) => StateLoss::Contested { rival: member(peer) },
            (ManagerStep::Disband, _) => StateLoss::Outnumbered,
            (ManagerStep::Wait | ManagerStep::Heal(_) | ManagerStep::Regroup, _) => {
                if let Some(tx) = record_forks(&self.store.local(), round, now)
                    && let Err(error) = self.store.propose(tx).await
                {
                    tracing::debug!(%error, "failed to record a fork of the swarm's history; retrying");
                }
                return;
            }
        };
        self.raft.record_state_loss(loss);
    }
}
