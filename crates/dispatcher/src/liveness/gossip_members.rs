//! Selects the nodes that take part in gossip.

use model::NodeId;
use store::Snapshot;

/// The target number of nodes that take part in gossip. In a swarm of at most this size, all nodes take part. In a
/// larger swarm, about this many nodes take part, including all managers.
///
/// The limit exists because each gossip message lists every node that its sender knows. A message has space for twice
/// this number of nodes, because a restarted node is listed twice for a while.
pub const MAX_GOSSIP_NODES: usize = 400;
/// A node's rank is the last `RANK_CHARS` characters of its random ID, read as a base-36 number. In a large swarm, the
/// nodes with the lowest ranks take part in gossip.
const RANK_CHARS: usize = 8;
/// The number of possible ranks.
const RANKS: u64 = 36_u64.pow(RANK_CHARS as u32);

/// Returns whether a node takes part in gossip.
///
/// Nodes outside gossip are tracked by their sessions alone. Gossip never suspects them, so the longer timeout applies
/// unless they fail together with gossiping nodes.
///
/// The selection needs no stored state. When a node joins or leaves, the result stays the same for most other nodes.
pub fn gossips(snapshot: &Snapshot, node: &NodeId) -> bool {
    is_selected(node, snapshot.nodes().len()) || snapshot.node(node).is_some_and(|n| n.is_or_becomes_manager())
}

/// Returns whether a node takes part in gossip even if it is a worker.
pub(super) fn is_selected(node: &NodeId, swarm_size: usize) -> bool {
    if swarm_size <= MAX_GOSSIP_NODES {
        return true;
    }
    let id = node.as_str();
    let digits = id.chars().skip(id.len().saturating_sub(RANK_CHARS)).map(|c| u64::from(c.to_digit(36).unwrap_or(0)));
    let rank = digits.fold(0, |rank, digit| rank * 36 + digit);
    rank.saturating_mul(swarm_size as u64) < RANKS * MAX_GOSSIP_NODES as u64
}
