//! Checks that the nodes support publishing a port on specific host addresses.

use super::Rejection;
use compact::Collect;
use model::{Feature, PortConfig, ServiceSpec};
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
    state.require(Feature::HostIps).map_err(Rejection::UpgradeRequired)
}

fn bound_ports(spec: &ServiceSpec) -> BTreeSet<&PortConfig> {
    spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| !port.host_ips.is_empty()).collect_set()
}
