//! The steps of a node's promotion that users' requests and autopilot share.

use crate::alert_settings::format_4_setting;
use model::{Cluster, Feature, Node};
use store::{Snapshot, Transaction};

/// Returns true if the node's release is recent enough to manage the current state. An older release cannot decode
/// volume or image records, and would drop route settings that restrict access and fields that protect data.
pub(crate) fn can_read_state(state: &Snapshot, node: &Node) -> bool {
    let has_settings =
        state.cluster().is_some_and(|c| c.spec.policy.routes.traefik != routes::RouteSettings::default());
    let has_new_alerts = state.cluster().is_some_and(|c| format_4_setting(&c.spec).is_some());
    let lacks = |feature| node.is_known_to_lack(feature);
    !(lacks(Feature::RouteSettings) && has_settings
        || lacks(Feature::Volumes) && state.volumes().len() > 0
        || lacks(Feature::PushedImages) && state.images().len() > 0
        || lacks(Feature::NewerAlerts) && has_new_alerts
        || state.protecting_features().any(lacks))
}

/// Invalidates the manager certificates that a promoted node may still hold from an earlier period as a manager. The
/// node gets a new one. Does nothing if the node is still a member of the Raft group.
pub(crate) fn invalidate_old_manager_certs(state: &Snapshot, node: &Node, tx: &mut Transaction) {
    let Some(cluster) = state.cluster().filter(|_| node.manager.is_none()) else { return };
    let mut cluster = Cluster::clone(cluster);
    cluster.security.certificates.promoted_after.insert(node.id.clone(), state.index());
    tx.update(cluster);
}
