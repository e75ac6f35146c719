//! Checks that the nodes support restricting a published port to source addresses. Older releases lack this feature.

use super::Rejection;
use model::{Node, PortConfig, ServiceSpec};
use std::collections::BTreeSet;
use store::Snapshot;

/// Rejects a spec that restricts another port, unless all nodes support this feature. An older manager would drop the
/// port from its state, and an older worker would keep it closed. The sources of a port that is already restricted can
/// always change, so that an older node that joins later cannot prevent revoking access.
pub(super) fn check_supported(
    state: &Snapshot,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let restricted = |spec: &ServiceSpec| spec.restricted_ports().map(PortConfig::fixed).collect::<BTreeSet<_>>();
    if restricted(spec).is_subset(&old.map(restricted).unwrap_or_default()) {
        return Ok(());
    }
    let is_old = |node: &Node| node.description.is_some() && !node.supports_format_4();
    match state.manager_before_format_4().or_else(|| state.nodes().find(|node| is_old(node))) {
        Some(node) => Err(Rejection::AllowFromUnsupported(node.id.clone())),
        None => Ok(()),
    }
}
