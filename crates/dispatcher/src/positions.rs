//! Issues the positions of assignments, and checks those that agents return. A position that the swarm's log has never
//! had comes from another branch of its history (`control::outdated_state`).

use crate::DispatcherBugs;
use control::outdated_state::{self, Witness};
use model::persisted::{FORMAT, PREVIOUS_FORMAT};
use model::{History, HistoryMark, NewerState, Node, NodeDescription, NodeId, NodeStatus, TaskSummary, Timestamp};
use ring::hmac;
use rpc::proto::dispatcher::Position;
use std::time::Duration;
use store::{Snapshot, StoreClient, Transaction};
use tokio::sync::watch;
use tonic::Status;

/// The timeout for confirming and recording a result.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The refusal of a node that belongs to the other side of a fork.
const OTHER_SIDE: &str =
    "this node has followed a manager whose history differs from this one's; see `swarmlite status`";

/// Asks the other managers for their histories.
#[async_trait::async_trait]
pub trait HistorySearch: Send + Sync + 'static {
    /// Returns whether a manager that answers now has this history.
    async fn is_held_by_manager(&self, history: &History) -> bool;
}

/// Returns the position of an applied log index.
pub(crate) fn issue(store: &dyn StoreClient, term: u64, index: u64) -> Position {
    let (state, written_at) = (store.local(), written_at(store, index));
    let mark = state.history().mark().map(|mark| HistoryMark { hash: hash(store, mark.index), ..mark });
    let history = mark.map(|mark| HistoryMark { signature: signature(&state, &mark), ..mark }.into());
    Position { term, index, written_at, proof: proof(&state, index, written_at), history }
}

fn written_at(store: &dyn StoreClient, index: u64) -> u64 {
    store.checkpoint(index).map_or(0, |checkpoint| checkpoint.written_at.0)
}

fn hash(store: &dyn StoreClient, index: u64) -> u64 {
    store.checkpoint(index).map_or(0, |checkpoint| checkpoint.digest)
}

fn proof(state: &Snapshot, index: u64, written_at: u64) -> u64 {
    sign(state, &[*b"position", index.to_le_bytes(), written_at.to_le_bytes()])
}

fn signature(state: &Snapshot, mark: &HistoryMark) -> u64 {
    sign(state, &[mark.epoch, mark.index, mark.hash, mark.changed_epoch, mark.changed_index].map(u64::to_le_bytes))
}

/// The key is the secret of the managers that changes least often, because a restored state must still have it.
fn sign(state: &Snapshot, message: &[[u8; 8]]) -> u64 {
    let Some(cluster) = state.cluster() else { return 0 };
    let secret =
        if cluster.root_ca.key_pem.is_empty() { &cluster.join_tokens.manager } else { &cluster.root_ca.key_pem };
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), message.as_flattened());
    tag.as_ref().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

fn recorded<'a>(state: &'a Snapshot, node: &NodeId) -> Option<&'a NewerState> {
    state.node(node)?.status.newer_state.as_deref()
}

/// A rival's agent may have had no new assignments since the fork. It must keep its containers too.
fn is_rival(state: &Snapshot, node: &NodeId) -> bool {
    state.cluster().is_some_and(|cluster| cluster.forks.rivals.contains_key(node))
}

/// The check of the positions that agents return.
pub(crate) struct PositionCheck<'a> {
    pub(crate) store: &'a dyn StoreClient,
    pub(crate) search: &'a dyn HistorySearch,
    /// The term of the newest known leader.
    pub(crate) term: &'a watch::Receiver<u64>,
    pub(crate) now: Timestamp,
    /// The node's description, if it has just sent one.
    pub(crate) description: Option<&'a NodeDescription>,
    pub(crate) injected_bugs: DispatcherBugs,
}

impl PositionCheck<'_> {
    /// Fails if the node may have no session, and otherwise returns whether it must forget its position. `tasks` is its
    /// encoded list, or empty.
    pub(crate) async fn run(&self, node: &NodeId, have: Position, tasks: &[u8]) -> Result<bool, Status> {
        let is_known = |state: &Snapshot| {
            recorded(state, node).is_none() && !self.is_foreign(state, node, &have) && !is_rival(state, node)
        };
        // A restored manager can be in an earlier term, although it has every transaction that the node has seen.
        let is_ahead = || have.history.is_some() && have.term > *self.term.borrow();
        if is_known(&self.store.local()) && !is_ahead() {
            return Ok(false);
        }
        let confirm = async {
            let state = self.current().await?;
            if is_known(&state) { Ok(is_ahead()) } else { self.decide(&state, node, &have, tasks).await }
        };
        let timed_out = |_| Err(unconfirmed(&"the leader is not responding"));
        tokio::time::timeout(TIMEOUT, confirm).await.unwrap_or_else(timed_out)
    }

    async fn decide(&self, state: &Snapshot, id: &NodeId, have: &Position, tasks: &[u8]) -> Result<bool, Status> {
        let (mark, is_foreign) =
            (have.history.map(|mark| self.verified(mark.into())), self.is_foreign(state, id, have));
        let is_proven = match have.history.map(HistoryMark::from) {
            Some(mark) => mark.signature == signature(state, &mark),
            None => true,
        } && have.proof == proof(state, have.index, have.written_at);
        let is_on_other_side = match mark.filter(|_| is_foreign && is_proven) {
            _ if is_rival(state, id) => true,
            Some(mark) => self.is_on_other_side(state, mark).await,
            None => false,
        };
        // The search takes time.
        let (state, mut tx) = (self.store.local(), Transaction::new(self.now));
        let node = state.node(id).ok_or_else(|| unconfirmed(&"the swarm does not list the node"))?;
        // A node that was just added has no name yet, which the records of its evidence need.
        let description = node.description.clone().or_else(|| self.description.cloned());
        let node = &Node { description, ..Node::clone(node) };
        let is_admitted = if is_foreign {
            let evidence = NewerState { index: have.index, is_proven, ..NewerState::default() };
            let listed = model::persisted::decode::<Vec<TaskSummary>>(tasks).ok();
            let witness = Witness { node, mark, evidence, tasks: listed.as_deref(), is_on_other_side };
            self.injected_bugs.skip_witnesses.is_on() || outdated_state::admit(&state, witness, &mut tx)
        } else {
            outdated_state::set_evidence(node, None, &mut tx);
            !is_on_other_side
        };
        let outcome = match (is_admitted, is_on_other_side) {
            (true, _) => Ok(is_foreign),
            (false, true) => Err(Status::unavailable(OTHER_SIDE)),
            (false, false) => Err(Status::out_of_range(outdated_state::MESSAGE)),
        };
        if !tx.is_empty() {
            self.store.propose(tx).await.map_err(|error| unconfirmed(&error))?;
        }
        outcome
    }

    /// Adds a node that has joined in a history which the swarm has lost, as a worker. Its session then says more.
    pub(crate) async fn readmit(&self, id: &NodeId, mark: HistoryMark) -> Result<(), Status> {
        let is_lost = |state: &Snapshot| {
            state.node(id).is_none()
                && state.cluster().is_some_and(|cluster| !cluster.removed_nodes.contains_key(id))
                && mark.signature == signature(state, &mark)
                && !state.history().contains(&self.verified(mark).into())
        };
        if !is_lost(&self.store.local()) {
            return Ok(());
        }
        let state = self.current().await?;
        if is_lost(&state) {
            // The node's release is unknown, and must neither complete the swarm's upgrade nor undo it.
            let format = if state.is_upgraded() { FORMAT } else { PREVIOUS_FORMAT };
            let (meta, spec, status) = (Default::default(), Default::default(), NodeStatus::admitted(format));
            let mut tx = Transaction::new(self.now);
            state.admit_format(id.as_str(), format, &mut tx).map_err(|e| Status::failed_precondition(e.to_string()))?;
            tx.create(Node { id: id.clone(), meta, spec, description: None, status, manager: None });
            self.store.propose(tx).await.map_err(|error| unconfirmed(&error))?;
            tracing::warn!("added node {id} as a worker, because it had joined in a history that this swarm lacks");
        }
        Ok(())
    }

    async fn current(&self) -> Result<Snapshot, Status> {
        self.store.current().await.map_err(|error| unconfirmed(&error))
    }

    /// Returns whether the state lacks the position.
    fn is_foreign(&self, state: &Snapshot, node: &NodeId, have: &Position) -> bool {
        have.index > state.index()
            || match (have.history, have.written_at, written_at(self.store, have.index)) {
                (Some(mark), ..) => !state.history().contains(&self.verified(mark.into()).into()),
                // The log grows past the node's index, so without the times, an earlier result stands.
                (None, 0, _) | (None, _, 0) => recorded(state, node).is_some_and(|newer| newer.index == have.index),
                (None, seen, own) => seen != own,
            }
    }

    /// Moves a mark to an epoch of its own if its hash shows that two machines have continued one epoch. Nothing is known
    /// about such a branch, so it counts as changed.
    fn verified(&self, mark: HistoryMark) -> HistoryMark {
        let state = self.store.local();
        // Several managers notice that themselves, and a manager whose state has diverged signs wrong hashes.
        let is_same_epoch = state.managers().count() == 1 && state.history().contains(&mark.into());
        match (mark.hash, hash(self.store, mark.index)) {
            (seen, own) if is_same_epoch && seen != 0 && own != 0 && seen != own => {
                HistoryMark { epoch: !mark.epoch, changed_epoch: !mark.epoch, changed_index: mark.index, ..mark }
            }
            _ => mark,
        }
    }

    /// Returns whether the mark is from a branch whose managers are still there to speak for it.
    async fn is_on_other_side(&self, state: &Snapshot, mark: HistoryMark) -> bool {
        let Some(forks) = state.cluster().map(|cluster| &cluster.forks) else { return false };
        let (history, own) = (History::from(mark), state.history());
        !own.contains(&history)
            && forks.overruled_at(mark.epoch).is_none()
            && (forks.rivals.values().any(|rival| rival.epochs.contains(&mark.epoch))
                || self.search.is_held_by_manager(&history).await)
    }
}

fn unconfirmed(reason: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!("this manager is behind the connecting node: {reason}"))
}
