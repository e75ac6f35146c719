//! Checks that the nodes support publishing a port on specific host addresses. Older releases lack this feature.

use super::Rejection;
use model::persisted::FORMAT_WITH_HOST_IPS;
use model::{Node, NodeState, PortConfig, ServiceSpec};
use std::collections::BTreeSet;
use store::Snapshot;

/// Rejects a spec that adds ports bound to host addresses, unless the nodes all support this feature. An older manager
/// would drop the addresses from its state, and an older worker would keep the ports closed. Workers that are down are
/// ignored, because they hold no state that could be lost.
pub(super) fn check_supported(
    state: &Snapshot,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    if bound_ports(spec).is_subset(&old.map(bound_ports).unwrap_or_default()) {
        return Ok(());
    }
    let is_outdated = |node: &Node| match &node.description {
        Some(description) if description.reads_format >= FORMAT_WITH_HOST_IPS => false,
        Some(_) => node.manager.is_some() || node.status.state != NodeState::Down,
        None => node.manager.is_some(),
    };
    state
        .nodes()
        .find(|node| is_outdated(node))
        .map_or(Ok(()), |node| Err(Rejection::HostIpUnsupported(node.id.clone())))
}

fn bound_ports(spec: &ServiceSpec) -> BTreeSet<&PortConfig> {
    spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| !port.host_ips.is_empty()).collect()
}
