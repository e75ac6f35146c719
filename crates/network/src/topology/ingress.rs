//! Computes the desired state of the ingress network on this node.

use super::{keys, overlay_mtu, remote_addresses, tunnels};
use crate::balance::peers;
use crate::driver::{DriverNetwork, DriverState};
use crate::ingress::{FirewallState, Ingress, IngressPeer, IngressRoute, IngressTunnel, RoutingPolicy};
use crate::{DesiredNetworks, Mac, Uplink};
use model::Network;
use std::net::IpAddr;

/// Returns the state that this node needs to reach local and remote containers on the ingress network.
pub(crate) fn desired_ingress(desired: &DesiredNetworks, state: &DriverState, uplink: Uplink) -> Ingress {
    let mut result = Ingress::default();
    for known in state.networks.values().filter(|known| known.ingress) {
        let containers = state.attached(known.vni);
        result.containers.extend(containers.map(|(name, endpoint)| (name, endpoint.ingress_container())));
    }
    let network = desired.networks.values().find(|network| network.spec.ingress);
    // Leave the host's network unchanged if the swarm has no published ports, HTTP routes or encryption policy.
    let is_used =
        |network: &&std::sync::Arc<Network>| !result.containers.is_empty() || desired.uses_ingress(&network.id);
    if let Some(network) = network.filter(is_used).filter(|n| !n.spec.is_encrypted()) {
        add_peers(&mut result, desired, state, network, uplink);
    }
    if result != Ingress::default() {
        result.firewall = FirewallState::Open;
        result.policies.extend(RoutingPolicy::BASE);
    }
    result
}

fn add_peers(result: &mut Ingress, desired: &DesiredNetworks, state: &DriverState, network: &Network, uplink: Uplink) {
    let mut peers = peers(desired, &network.id);
    let Some(own) = peers.remove(&desired.data_path) else { return };
    let (tunnel, receiver) = tunnels(desired, desired.encryption, |port, encrypted_for| IngressTunnel {
        vni: network.vni,
        local: uplink.local,
        port,
        mtu: overlay_mtu(&DriverNetwork::from(network), uplink),
        mac: Mac(own.mac),
        address: own.tunnel_address(uplink.local != desired.data_path),
        encrypted_for,
    });
    (result.tunnel, result.receiver) = (Some(tunnel), receiver);
    result.keys = keys(desired, desired.encryption, &network.id);
    result.peers =
        peers.iter().map(|(node, peer)| (peer.address, IngressPeer { mac: Mac(peer.mac), node: *node })).collect();
    for (address, endpoint) in remote_addresses(desired, state, network) {
        if let (IpAddr::V4(container), Some(peer)) = (*address, peers.get(&endpoint.data_path())) {
            result.routes.insert(IngressRoute::to(container), peer.address);
        }
    }
    // A return route sends a container's replies back to the node that forwarded the request. A node without containers
    // needs no return routes.
    for peer in peers.values().filter(|_| !result.containers.is_empty()) {
        result.routes.insert(IngressRoute::return_path(peer.mark), peer.address);
        result.policies.insert(RoutingPolicy::Marked(peer.mark));
    }
}

#[cfg(test)]
mod tests;
