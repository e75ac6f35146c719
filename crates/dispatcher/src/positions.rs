//! Issues the positions of assignments, and checks those that agents return. A position that the swarm's log has never
//! had shows that the state was restored from an older copy (`control::outdated_state`).

use control::outdated_state;
use model::{NewerState, Node, NodeId, NodeState, TaskSummary, Timestamp};
use ring::hmac;
use rpc::proto::dispatcher::Position;
use std::time::Duration;
use store::{Snapshot, StoreClient, Transaction};
use tonic::Status;

/// The timeout for confirming and recording a result.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the position of an applied log index.
pub(crate) fn issue(store: &dyn StoreClient, term: u64, index: u64) -> Position {
    let written_at = written_at(store, index);
    Position { term, index, written_at, proof: proof(&store.local(), index, written_at) }
}

fn written_at(store: &dyn StoreClient, index: u64) -> u64 {
    store.checkpoint(index).map_or(0, |checkpoint| checkpoint.written_at.0)
}

/// The key is the secret of the managers that changes least often, because a restored state must still have it.
fn proof(state: &Snapshot, index: u64, written_at: u64) -> u64 {
    let Some(cluster) = state.cluster() else { return 0 };
    let secret =
        if cluster.root_ca.key_pem.is_empty() { &cluster.join_tokens.manager } else { &cluster.root_ca.key_pem };
    let message = [*b"position", index.to_le_bytes(), written_at.to_le_bytes()];
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), message.as_flattened());
    tag.as_ref().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

fn recorded<'a>(state: &'a Snapshot, node: &NodeId) -> Option<&'a NewerState> {
    state.node(node)?.status.newer_state.as_deref()
}

fn is_newer(store: &dyn StoreClient, state: &Snapshot, node: &NodeId, have: &Position) -> bool {
    have.index > state.index()
        || match (have.written_at, written_at(store, have.index)) {
            // The log grows past the node's index, so without the times, an earlier result stands.
            (0, _) | (_, 0) => recorded(state, node).is_some_and(|newer| newer.index == have.index),
            (seen, own) => seen != own,
        }
}

/// Fails if the node has seen a newer state, and records that in its status. `tasks` is its encoded list, or empty.
pub(crate) async fn check(
    store: &dyn StoreClient,
    node: &NodeId,
    have: Position,
    tasks: &[u8],
    now: Timestamp,
) -> Result<(), Status> {
    let local = store.local();
    if recorded(&local, node).is_none() && !is_newer(store, &local, node, &have) {
        return Ok(());
    }
    let unconfirmed =
        |reason: String| Status::unavailable(format!("this manager is behind the connecting node: {reason}"));
    let confirm = async {
        let state = store.current().await.map_err(|error| unconfirmed(error.to_string()))?;
        let newer = is_newer(store, &state, node, &have).then(|| evidence(&state, node, &have, tasks));
        if let Some(stored) = state.node(node).filter(|_| newer.as_ref() != recorded(&state, node)) {
            let (mut tx, mut node) = (Transaction::new(now), Node::clone(stored));
            node.status.message = newer.as_ref().map_or("", |_| outdated_state::MESSAGE).to_owned();
            (node.status.state, node.status.since) = (NodeState::Disconnected, now);
            node.status.newer_state = newer.clone().map(Box::new);
            tx.update(node);
            store.propose(tx).await.map_err(|error| unconfirmed(error.to_string()))?;
        }
        newer.map_or(Ok(()), |_| Err(Status::out_of_range(outdated_state::MESSAGE)))
    };
    tokio::time::timeout(TIMEOUT, confirm)
        .await
        .unwrap_or_else(|_| Err(unconfirmed("the leader is not responding".into())))
}

fn evidence(state: &Snapshot, node: &NodeId, have: &Position, tasks: &[u8]) -> NewerState {
    // A complete record is never rewritten, which limits the writes that a node can cause.
    let mut newer = recorded(state, node).cloned().unwrap_or_else(|| NewerState {
        index: have.index,
        is_proven: have.proof == proof(state, have.index, have.written_at),
        ..NewerState::default()
    });
    if newer.changes.is_none()
        && let Ok(tasks) = model::persisted::decode::<Vec<TaskSummary>>(tasks)
    {
        outdated_state::compare(state, node, &tasks, &mut newer);
    }
    newer
}
