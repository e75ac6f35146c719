//! A manager's store client: the equivalent of the node crate's `RaftStore` on the simulated network and clock.
//! Proposals go directly to the leader. If the leader does not respond to a proposal, the outcome is unknown.

use super::manager::{FOREVER, ManagerProcess};
use super::net::{Addr, CallError, call};
use super::runtime::{GroupRuntime, now, sleep};
use super::world::World;
use crate::layer3::Bug;
use crate::sim_runtime::SimInstant;
use async_trait::async_trait;
use bytes::Bytes;
use node::decode_conflict;
use openraft_rt::Instant as _;
use raft::Raft;
use std::sync::{Arc, Weak};
use std::time::Duration;
use store::{Changes, ProposeError, ReadError, Snapshot, Store, StoreClient, Transaction};

/// How long a read or write waits for a leader. This is half of the production value, so that a run completes more
/// operations.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(25);
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// The [`StoreClient`] of one manager process.
pub(super) struct SimStore {
    world: Weak<World>,
    slot: Addr,
    raft: Raft<GroupRuntime>,
    store: Arc<Store>,
}

/// The result of one attempt to send a proposal to the leader.
enum Attempt {
    Committed(u64),
    Retry,
    Unknown(String),
}

// === impl SimStore ===

impl SimStore {
    pub(super) fn new(world: Weak<World>, slot: Addr, raft: Raft<GroupRuntime>, store: Arc<Store>) -> SimStore {
        SimStore { world, slot, raft, store }
    }

    fn world(&self) -> Arc<World> {
        self.world.upgrade().expect("the world outlives its tasks")
    }

    async fn propose_to(&self, leader: u64, bytes: Bytes, time_left: Duration) -> Result<Attempt, ProposeError> {
        let world = self.world();
        if leader == self.raft.raft_id() {
            return classify(self.raft.propose(bytes, time_left).await);
        }
        let Some(slot) = world.slot_of(leader) else { return Ok(Attempt::Retry) };
        let work = move |process: Arc<ManagerProcess>| async move { process.raft.propose(bytes, time_left).await };
        match call(&world, self.slot, slot, time_left, work).await {
            Ok(outcome) => classify(outcome),
            Err(CallError::NotSent) => Ok(Attempt::Retry),
            Err(CallError::Lost) => Ok(Attempt::Unknown("the leader did not answer".into())),
        }
    }

    async fn read_index(&self) -> Option<u64> {
        let leader = self.raft.view().leader?;
        if leader == self.raft.raft_id() {
            return self.raft.read_index(READ_INDEX_TIMEOUT).await.ok();
        }
        let world = self.world();
        let slot = world.slot_of(leader)?;
        let witness = self.raft.witness().await?;
        let work = move |process: Arc<ManagerProcess>| async move {
            process.raft.read_index_for(witness, READ_INDEX_TIMEOUT).await.ok()
        };
        self.raft
            .adaptive_timeout(READ_INDEX_TIMEOUT, call(&world, self.slot, slot, FOREVER, work))
            .await?
            .ok()
            .flatten()
    }
}

#[async_trait]
impl StoreClient for SimStore {
    fn local(&self) -> Snapshot {
        self.store.snapshot()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        let started = now();
        loop {
            if let Some(index) = self.read_index().await {
                return match self.raft.wait_applied(index, LEADER_TIMEOUT).await {
                    Ok(()) => Ok(self.store.snapshot()),
                    Err(raft::WaitError::Timeout { .. }) => Err(ReadError::NoLeader { waited: started.elapsed() }),
                    Err(raft::WaitError::Stopped(_)) => Err(ReadError::NotManager),
                };
            }
            if self.raft.view().stopped.is_some() {
                return Err(ReadError::NotManager);
            }
            if started.elapsed() >= LEADER_TIMEOUT {
                return Err(ReadError::NoLeader { waited: started.elapsed() });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        let bytes = transaction.encode()?;
        let started = now();
        loop {
            let view = self.raft.view();
            let attempt = match view.leader {
                Some(leader) => self.propose_to(leader, bytes.clone(), remaining(started)).await?,
                None => Attempt::Retry,
            };
            match attempt {
                Attempt::Committed(index) => {
                    self.world().check_acknowledged(index, &bytes);
                    // The write is committed even if this wait times out.
                    let _applied = self.raft.wait_applied(index, remaining(started)).await;
                    return Ok(index);
                }
                Attempt::Unknown(reason) => return Err(ProposeError::Unknown { reason }),
                Attempt::Retry if view.stopped.is_some() => return Err(ProposeError::NotManager),
                Attempt::Retry => {}
            }
            if started.elapsed() >= LEADER_TIMEOUT {
                return Err(ProposeError::NoLeader { waited: started.elapsed() });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

/// A store client bound to one leadership term: the equivalent of the node crate's `LeaderStore`.
pub(super) struct SimLeaderStore {
    store: Arc<SimStore>,
    term: u64,
}

impl SimLeaderStore {
    pub(super) fn new(store: Arc<SimStore>, term: u64) -> SimLeaderStore {
        SimLeaderStore { store, term }
    }
}

#[async_trait]
impl StoreClient for SimLeaderStore {
    fn local(&self) -> Snapshot {
        self.store.local()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        self.store.current().await
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        let bytes = transaction.encode()?;
        let world = self.store.world();
        world.observe_decision(self.term, &bytes);
        // Injected bug: ignore the term, so that a deposed leader forwards its proposal to the new leader.
        if world.bug == Some(Bug::PlansTravel) {
            return self.store.propose(transaction).await;
        }
        let outcome = self.store.raft.propose_in_term(self.term, bytes.clone(), LEADER_TIMEOUT).await;
        if matches!(outcome, Err(raft::ProposeError::NotLeader { .. })) {
            return Err(ProposeError::Deposed { term: self.term });
        }
        match classify(outcome)? {
            Attempt::Committed(index) => {
                world.check_acknowledged(index, &bytes);
                Ok(index)
            }
            Attempt::Unknown(reason) => Err(ProposeError::Unknown { reason }),
            Attempt::Retry => Err(ProposeError::NoLeader { waited: Duration::ZERO }),
        }
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

fn classify(outcome: Result<raft::Applied, raft::ProposeError>) -> Result<Attempt, ProposeError> {
    match outcome {
        Ok(applied) if applied.response.is_empty() => Ok(Attempt::Committed(applied.index)),
        Ok(applied) => match decode_conflict(&applied.response) {
            Some(conflict) => Err(conflict.into()),
            None => Err(ProposeError::Unknown { reason: "failed to decode the response".into() }),
        },
        Err(raft::ProposeError::NotLeader { .. } | raft::ProposeError::NotAccepting { .. }) => Ok(Attempt::Retry),
        Err(raft::ProposeError::Unknown { reason }) => Ok(Attempt::Unknown(reason)),
        Err(raft::ProposeError::Stopped(_)) => Ok(Attempt::Retry),
        Err(raft::ProposeError::TooLarge { bytes }) => Err(store::TransactionTooLarge { changes: 0, bytes }.into()),
    }
}

fn remaining(started: SimInstant) -> Duration {
    LEADER_TIMEOUT.saturating_sub(started.elapsed()).max(Duration::from_millis(100))
}
