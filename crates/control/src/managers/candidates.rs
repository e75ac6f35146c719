//! The steps of a node's promotion that users' requests and autopilot share.

use model::{Cluster, Node};
use store::{Snapshot, Transaction};

/// Invalidates the manager certificates that a promoted node may still hold from an earlier period as a manager. The
/// node gets a new one. Does nothing if the node is still a member of the Raft group.
pub(crate) fn invalidate_old_manager_certs(state: &Snapshot, node: &Node, tx: &mut Transaction) {
    let Some(cluster) = state.cluster().filter(|_| node.manager.is_none()) else { return };
    let mut cluster = Cluster::clone(cluster);
    cluster.security.certificates.promoted_after.insert(node.id.clone(), state.index());
    tx.update(cluster);
}
