//! Computes the kernel state that this node should have for its overlay networks. The inputs are the networks that the
//! managers sent (`DesiredNetworks`) and the local containers that Docker Engine attached through the network driver
//! (`DriverState`).

mod ingress;

pub(crate) use ingress::desired_ingress;

use crate::driver::{DriverNetwork, DriverState, DriverSubnet, MTU, parse_mtu};
use crate::overlay::{Bridge, Overlay, Overlays, Tunnel};
use crate::{DesiredNetworks, Mac, Uplink, tunnel};
use ipnet::IpNet;
use model::{EncryptionStage, Network, NetworkId, PackedEndpoint, SharedKey, Vni};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The VXLAN encapsulation overhead: the Ethernet, IP, UDP and VXLAN headers.
const OVERHEAD_V4: u32 = 50;
const OVERHEAD_V6: u32 = 70;

/// Returns the desired state of all overlay networks on this node, except the ingress network.
///
/// A network with attached containers is kept even if the managers have not sent it, so that local containers can still
/// reach each other.
pub(crate) fn desired_overlays(desired: &DesiredNetworks, state: &DriverState, uplink: Uplink) -> Overlays {
    let mut overlays = Overlays::new();
    let is_attached = |known: &&DriverNetwork| !known.ingress && state.attached(known.vni).next().is_some();
    for known in state.networks.values().filter(is_attached) {
        overlays.insert(known.vni, base_overlay(desired, known, uplink));
    }
    for network in desired.networks.values().filter(|network| !network.spec.ingress) {
        let mut overlay = base_overlay(desired, &DriverNetwork::from(network.as_ref()), uplink);
        add_remote_endpoints(&mut overlay, desired, state, network);
        overlays.insert(network.vni, overlay);
    }
    for (network, overlay) in &mut overlays {
        overlay.veths = state.attached(*network).map(|(name, _)| name).collect();
    }
    overlays
}

fn base_overlay(desired: &DesiredNetworks, known: &DriverNetwork, uplink: Uplink) -> Overlay {
    let stage = if known.is_encrypted { EncryptionStage::Required } else { desired.encryption };
    let mtu = overlay_mtu(known, uplink);
    let (tunnel, receiver) =
        tunnels(desired, stage, |port, encrypted_for| Tunnel { local: uplink.local, port, mtu, encrypted_for });
    let addresses: BTreeSet<IpNet> = known.subnets.iter().filter_map(DriverSubnet::gateway).collect();
    let mac = Mac::derive(addresses.iter().map(IpNet::addr));
    Overlay {
        bridge: mac.map(|mac| Bridge { mac, addresses, mtu }),
        tunnel: Some(tunnel),
        receiver,
        keys: keys(desired, stage, &known.id),
        ..Overlay::default()
    }
}

/// Returns the tunnel that sends in this stage, and the one that only receives. `build` gets a tunnel's UDP port and,
/// if the tunnel is encrypted, this node's data path address.
fn tunnels<T>(
    desired: &DesiredNetworks,
    stage: EncryptionStage,
    build: impl Fn(u16, Option<IpAddr>) -> T,
) -> (T, Option<T>) {
    let plain = || build(desired.port, None);
    let encrypted = || build(model::encrypted_port(desired.port), Some(desired.data_path));
    match stage {
        EncryptionStage::Off => (plain(), None),
        EncryptionStage::Accepting => (plain(), Some(encrypted())),
        EncryptionStage::Sending => (encrypted(), Some(plain())),
        EncryptionStage::Required => (encrypted(), None),
    }
}

fn keys(desired: &DesiredNetworks, stage: EncryptionStage, network: &NetworkId) -> Vec<SharedKey> {
    let record = desired.keys.get(network).filter(|_| stage != EncryptionStage::Off);
    record.map(|record| record.keys.clone()).unwrap_or_default()
}

/// Returns the network's MTU option if it is set. Otherwise returns the uplink's MTU minus the encapsulation overhead.
/// The encryption stage has no effect, because running containers keep their MTU.
fn overlay_mtu(known: &DriverNetwork, uplink: Uplink) -> u32 {
    let overhead = match (known.is_encrypted, uplink.local.is_ipv6()) {
        (false, false) => OVERHEAD_V4,
        (false, true) => OVERHEAD_V6,
        (true, false) => 20 + tunnel::OVERHEAD,
        (true, true) => 40 + tunnel::OVERHEAD,
    };
    known.mtu.unwrap_or(uplink.mtu.saturating_sub(overhead))
}

/// Adds the neighbor and FDB entries of containers on other nodes.
fn add_remote_endpoints(overlay: &mut Overlay, desired: &DesiredNetworks, state: &DriverState, network: &Network) {
    let remote = remote_addresses(desired, state, network);
    let mac = |endpoint: &PackedEndpoint| Mac::derive(endpoint.addresses().iter().copied());
    overlay.neighbors = remote.iter().filter_map(|&(address, endpoint)| Some((*address, mac(endpoint)?))).collect();
    overlay.fdb = remote.iter().filter_map(|&(_, e)| Some((mac(e)?, Some(e.data_path())))).collect();
}

/// Returns the addresses of a network's containers on other nodes.
fn remote_addresses<'a>(
    desired: &'a DesiredNetworks,
    state: &DriverState,
    network: &Network,
) -> Vec<(&'a IpAddr, &'a PackedEndpoint)> {
    let here: BTreeSet<IpAddr> = local_addresses(state, network.vni).collect();
    let mut found = Vec::new();
    for endpoint in desired.endpoints_on(&network.id).filter(|endpoint| endpoint.data_path() != desired.data_path) {
        found.extend(endpoint.addresses().iter().filter(|at| !here.contains(*at)).map(|at| (at, endpoint)));
    }
    // A new container may reuse the address of a container that is still stopping. Prefer the ready container.
    let rank = |endpoint: &'a PackedEndpoint| (!endpoint.is_ready, endpoint.task_bytes());
    found.sort_unstable_by(|a, b| a.0.cmp(b.0).then_with(|| rank(a.1).cmp(&rank(b.1))));
    found.dedup_by_key(|(address, _)| **address);
    found
}

fn local_addresses(state: &DriverState, network: Vni) -> impl Iterator<Item = IpAddr> {
    state.attached(network).flat_map(|(_, endpoint)| endpoint.addresses.iter().map(IpNet::addr))
}

// === impl DriverSubnet, DriverNetwork ===

impl DriverSubnet {
    fn gateway(&self) -> Option<IpNet> {
        IpNet::new(self.gateway?, self.subnet.prefix_len()).ok()
    }
}

impl From<&Network> for DriverNetwork {
    fn from(network: &Network) -> DriverNetwork {
        let subnets = network.subnets.iter();
        DriverNetwork {
            id: network.id.clone(),
            vni: network.vni,
            subnets: subnets.map(|s| DriverSubnet { subnet: s.subnet, gateway: Some(s.gateway) }).collect(),
            internal: network.spec.internal,
            ingress: network.spec.ingress,
            mtu: network.spec.options.get(MTU).and_then(|text| parse_mtu(text)),
            is_encrypted: network.spec.is_encrypted(),
        }
    }
}

#[cfg(test)]
mod tests;
