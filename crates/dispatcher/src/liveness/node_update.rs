//! Turns the decision about a node into a change of its stored status and description.

use super::NodeDecision;
use super::evidence::NodeEvidence;
use super::records::SessionRecord;
use model::{Node, NodeDescription, NodeState, Timestamp};
use std::borrow::Cow;
use store::Transaction;
use tokio::time::Instant;

/// Adds the node's change to `tx`. If there is none, returns when to check the node again.
pub(super) fn apply_decision(
    tx: &mut Transaction,
    evidence: &NodeEvidence<'_>,
    decision: NodeDecision,
    wall: Timestamp,
) -> Option<Instant> {
    let (state, message) = match decision {
        NodeDecision::Wait(at) => return at,
        NodeDecision::Ready => (NodeState::Ready, ""),
        NodeDecision::Disconnected => (NodeState::Disconnected, "the node's daemon stopped, which stops no container"),
        NodeDecision::Down { reason, .. } => (NodeState::Down, reason),
    };
    let mut node = evidence.node.clone();
    if node.status.state != state {
        node.status.since = wall;
        if state == NodeState::Ready {
            node.status.takes_tasks_since = wall;
        }
    }
    node.status.state = state;
    node.status.message = message.to_owned();
    if let Some(session) = evidence.session {
        if !session.addr.is_empty() {
            node.status.addr.clone_from(&session.addr);
        }
        if let Some(reported) = merged_description(&node, session) {
            node.description = Some(reported.into_owned());
        }
    }
    tx.update(node);
    None
}

/// Returns whether the store already has the session's address and description.
pub(super) fn is_description_stored(evidence: &NodeEvidence<'_>) -> bool {
    let node = evidence.node;
    evidence.session.is_none_or(|session| {
        (session.addr.is_empty() || session.addr == node.status.addr)
            && merged_description(node, session).is_none_or(|reported| node.description.as_ref() == Some(&*reported))
    })
}

/// Returns the description to store for the node, or `None` if the session has not reported one.
///
/// A session that started before Docker Engine responded has no engine information. In that case, the stored values are
/// kept. Without them, the node would appear to have no CPUs and lose its tasks.
fn merged_description<'a>(node: &Node, session: &'a SessionRecord) -> Option<Cow<'a, NodeDescription>> {
    let reported = session.description.as_ref()?;
    let has_engine = |of: &NodeDescription| !of.engine.version.is_empty();
    let Some(known) = node.description.as_ref().filter(|known| has_engine(known) && !has_engine(reported)) else {
        return Some(Cow::Borrowed(reported));
    };
    let hostname = if reported.hostname.is_empty() { &known.hostname } else { &reported.hostname };
    Some(Cow::Owned(NodeDescription {
        hostname: hostname.clone(),
        platform: known.platform.clone(),
        resources: known.resources,
        generic: known.generic.clone(),
        engine: known.engine.clone(),
        compose_projects: known.compose_projects.clone(),
        compose_services: known.compose_services.clone(),
        ..reported.clone()
    }))
}
