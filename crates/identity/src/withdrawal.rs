//! Withdrawal of a join that failed after its certificate was issued. The node object is removed, so that it does not
//! stay in the swarm without ever connecting.

use crate::tokens;
use model::{NodeId, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use store::{ProposeError, Snapshot, StoreClient};
use tonic::Status;

/// Records the join token of each node that this manager admitted, until the node's agent first connects.
///
/// A token may allow a limited number of uses. A withdrawal gives one use back to the token recorded here, and ignores
/// the token in the request. Otherwise, a caller could make a used-up manager token valid again: it could join with a
/// worker token, and then name the manager token in the withdrawal. The records are kept only in memory. A manager that
/// has no record of the join removes the node, but does not give the use back.
#[derive(Default)]
pub(crate) struct PendingJoins(Mutex<BTreeMap<NodeId, TokenUse>>);

/// One use of a join token, consumed when a node was admitted.
pub(crate) struct TokenUse {
    pub(crate) token_id: String,
    /// The node's creation time. It identifies this admission: if another manager admits the same node again later, the
    /// node gets a different creation time.
    pub(crate) at: Timestamp,
}

// === impl PendingJoins ===

impl PendingJoins {
    /// Records which token `node` used. Also drops the records of nodes that have since connected or been removed.
    pub(crate) fn record(&self, state: &Snapshot, node: NodeId, used: Option<TokenUse>) {
        let mut pending = self.0.lock();
        pending.remove(&node);
        pending.retain(|id, _| state.node(id).is_some_and(|node| node.description.is_none()));
        pending.extend(used.map(|used| (node, used)));
    }

    /// Removes the node that generated `secret` for its join request. Does nothing if the node is gone, has already
    /// connected, or is in the Raft group.
    pub(crate) async fn withdraw(&self, store: &dyn StoreClient, secret: &str, now: Timestamp) -> Result<(), Status> {
        for _ in 0..tokens::ATTEMPTS {
            let state = store.current().await.map_err(|e| Status::unavailable(e.to_string()))?;
            let node = tokens::joining_node_id(secret, &state)?.and_then(|id| state.node(&id));
            let Some(node) = node.filter(|node| node.manager.is_none()) else { return Ok(()) };
            let token_id = self
                .0
                .lock()
                .get(&node.id)
                .filter(|used| used.at == node.meta.created_at)
                .map(|used| used.token_id.clone());
            let Some(tx) = tokens::rollback_transaction(&state, token_id.as_ref(), &node.id, node.meta.version, now)
            else {
                return Ok(());
            };
            match store.propose(tx).await {
                Err(ProposeError::Conflict(_)) => {}
                Err(e) => return Err(Status::unavailable(e.to_string())),
                Ok(_) => {
                    self.0.lock().remove(&node.id);
                    tracing::warn!(node = %node.id, "removed a node that received a certificate but failed to join");
                    return Ok(());
                }
            }
        }
        Err(Status::aborted("cannot remove the node after its failed join: too many concurrent updates, try again"))
    }
}
