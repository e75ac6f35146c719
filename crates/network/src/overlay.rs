//! The state of overlay networks on this node, and a pure function that computes the steps from the observed to the
//! desired state.

use crate::Mac;
use ipnet::IpNet;
use model::{SharedKey, Vni};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// The name prefix of the interfaces that connect the host to containers on the ingress network.
pub const CONTAINER_LINKS: &str = "slwm";

/// The desired or observed overlay networks of this node.
pub type Overlays = BTreeMap<Vni, Overlay>;

/// This node's part of an overlay network: a namespace with a bridge for its containers and a tunnel to the other
/// nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Overlay {
    /// The bridge, or `None` if it is missing.
    pub bridge: Option<Bridge>,
    /// The tunnel, which is a port of the bridge, or `None` if it is missing.
    pub tunnel: Option<Tunnel>,
    /// The MAC addresses of remote containers. This table is used to answer ARP and NDP requests locally.
    pub neighbors: BTreeMap<IpAddr, Mac>,
    /// The forwarding database (FDB), which maps each remote MAC address to its node's address. In the kernel, a MAC
    /// address needs one entry on the bridge and one on the tunnel. The value is `None` if one of the two is missing.
    pub fdb: BTreeMap<Mac, Option<IpAddr>>,
    /// The keys of an encrypted tunnel. The first key is used to encrypt. Any of the keys can be used to decrypt.
    pub keys: Vec<SharedKey>,
    /// The veth pairs of local containers.
    pub veths: BTreeSet<VethName>,
}

/// A network's bridge on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// The bridge's MAC address.
    pub mac: Mac,
    /// The gateway addresses, which are the same on every node.
    pub addresses: BTreeSet<IpNet>,
    /// The MTU.
    pub mtu: u32,
}

/// A network's VXLAN device on this node, or its TAP device if the network is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// The local address of the tunnel.
    pub local: IpAddr,
    /// The UDP port.
    pub port: u16,
    /// The MTU.
    pub mtu: u32,
    /// For an encrypted tunnel, this node's data path address. Decryption needs it, because the sender includes the
    /// receiver's address in each packet's AEAD associated data. `None` if the tunnel is not encrypted.
    pub encrypted_for: Option<IpAddr>,
}

/// The name of a container's veth pair, which has one end in the network's namespace and the other in the container.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VethName(String);

/// A container's veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Veth {
    /// The pair's name.
    pub name: VethName,
    /// The container's MAC address.
    pub mac: Mac,
}

/// One change to one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverlayStep {
    /// The network's VNI.
    pub network: Vni,
    /// The change.
    pub change: OverlayChange,
}

/// An idempotent change to an overlay network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverlayChange {
    /// Removes the namespace and everything in it.
    Remove,
    /// Creates or reconfigures the bridge.
    ConfigureBridge(Bridge),
    /// Creates the tunnel, replacing an existing one. It starts without entries and keys.
    CreateTunnel(Tunnel),
    /// Sets the keys of an encrypted tunnel.
    SetKeys(Vec<SharedKey>),
    /// Removes a neighbor entry.
    RemoveNeighbor(IpAddr),
    /// Removes the FDB entries of a MAC address.
    RemoveFdbEntry(Mac),
    /// Adds a neighbor entry.
    AddNeighbor(IpAddr, Mac),
    /// Adds the FDB entries that map a MAC address to a node.
    AddFdbEntry(Mac, IpAddr),
    /// Creates a container's veth pair. The container's end stays in the host's namespace until the engine moves it.
    AddVeth(Veth),
    /// Removes a container's veth pair.
    RemoveVeth(VethName),
}

/// Returns the ordered steps from the observed to the desired state. The steps never create a veth pair: a pair is
/// created only when Docker Engine requests it. A pair that disappears is not recreated, because its container has
/// exited.
pub fn plan_steps(desired: &Overlays, observed: &Overlays) -> Vec<OverlayStep> {
    let mut steps = Vec::new();
    for network in observed.keys().filter(|network| !desired.contains_key(network)) {
        steps.push(OverlayStep { network: *network, change: OverlayChange::Remove });
    }
    let empty = Overlay::default();
    for (network, desired) in desired {
        let add = |change| steps.push(OverlayStep { network: *network, change });
        plan_changes(desired, observed.get(network).unwrap_or(&empty), add);
    }
    steps
}

fn plan_changes(desired: &Overlay, observed: &Overlay, mut add: impl FnMut(OverlayChange)) {
    observed.veths.difference(&desired.veths).cloned().map(OverlayChange::RemoveVeth).for_each(&mut add);
    if let Some(bridge) = desired.bridge.as_ref().filter(|bridge| observed.bridge.as_ref() != Some(bridge)) {
        add(OverlayChange::ConfigureBridge(bridge.clone()));
    }
    let (mut neighbors, mut fdb, mut keys) = (&observed.neighbors, &observed.fdb, &observed.keys[..]);
    let (no_neighbors, no_fdb) = (BTreeMap::new(), BTreeMap::new());
    if let Some(tunnel) = desired.tunnel.as_ref().filter(|tunnel| observed.tunnel.as_ref() != Some(tunnel)) {
        add(OverlayChange::CreateTunnel(tunnel.clone()));
        (neighbors, fdb) = (&no_neighbors, &no_fdb);
        keys = &[];
    }
    if desired.keys != keys {
        add(OverlayChange::SetKeys(desired.keys.clone()));
    }
    let removed = neighbors.keys().filter(|address| !desired.neighbors.contains_key(address));
    removed.map(|address| OverlayChange::RemoveNeighbor(*address)).for_each(&mut add);
    let removed = fdb.keys().filter(|mac| !desired.fdb.contains_key(mac));
    removed.map(|mac| OverlayChange::RemoveFdbEntry(*mac)).for_each(&mut add);
    // Add FDB entries before neighbor entries, so that a container can send as soon as it has resolved an address.
    for (mac, node) in desired.fdb.iter().filter(|(mac, node)| fdb.get(mac) != Some(node)) {
        if let Some(node) = node {
            add(OverlayChange::AddFdbEntry(*mac, *node));
        }
    }
    for (address, mac) in desired.neighbors.iter().filter(|(address, mac)| neighbors.get(address) != Some(mac)) {
        add(OverlayChange::AddNeighbor(*address, *mac));
    }
}

/// Updates the state to reflect a successful step.
pub(crate) fn apply_step(overlays: &mut Overlays, step: &OverlayStep) {
    if step.change == OverlayChange::Remove {
        overlays.remove(&step.network);
        return;
    }
    let overlay = overlays.entry(step.network).or_default();
    match &step.change {
        OverlayChange::Remove => {}
        OverlayChange::ConfigureBridge(bridge) => overlay.bridge = Some(bridge.clone()),
        OverlayChange::CreateTunnel(tunnel) => {
            overlay.tunnel = Some(tunnel.clone());
            overlay.neighbors.clear();
            overlay.fdb.clear();
            overlay.keys.clear();
        }
        OverlayChange::SetKeys(keys) => overlay.keys.clone_from(keys),
        OverlayChange::RemoveNeighbor(address) => drop(overlay.neighbors.remove(address)),
        OverlayChange::RemoveFdbEntry(mac) => drop(overlay.fdb.remove(mac)),
        OverlayChange::AddNeighbor(address, mac) => drop(overlay.neighbors.insert(*address, *mac)),
        OverlayChange::AddFdbEntry(mac, node) => drop(overlay.fdb.insert(*mac, Some(*node))),
        OverlayChange::AddVeth(veth) => drop(overlay.veths.insert(veth.name.clone())),
        OverlayChange::RemoveVeth(name) => drop(overlay.veths.remove(name)),
    }
}

// === impl VethName ===

impl VethName {
    /// How many characters of the endpoint ID fit in an interface name. A name has at most 15 characters, and its
    /// prefix takes 4.
    const LEN: usize = 11;

    /// Derives the name from the engine's endpoint ID. Returns `None` if the ID is invalid.
    pub fn from_endpoint_id(id: &str) -> Option<VethName> {
        let part = id.get(..Self::LEN)?;
        part.bytes().all(|b| b.is_ascii_hexdigit()).then(|| VethName(part.to_ascii_lowercase()))
    }

    /// Parses the name of an interface in a network's namespace.
    pub fn from_bridge_end(link: &str) -> Option<VethName> {
        VethName::with_prefix("slwh", link)
    }

    /// Parses the name of a host interface on the ingress network.
    pub fn from_host_end(link: &str) -> Option<VethName> {
        VethName::with_prefix(CONTAINER_LINKS, link)
    }

    fn with_prefix(prefix: &str, link: &str) -> Option<VethName> {
        link.strip_prefix(prefix).filter(|rest| rest.len() == Self::LEN).and_then(VethName::from_endpoint_id)
    }

    /// Returns the name of the end in the network's namespace.
    pub fn bridge_end(&self) -> String {
        format!("slwh{}", self.0)
    }

    /// Returns the name of the end in the host's namespace, for the ingress network.
    pub fn host_end(&self) -> String {
        format!("{CONTAINER_LINKS}{}", self.0)
    }

    /// Returns the name of the end that the engine moves into the container.
    pub fn container_end(&self) -> String {
        format!("slwc{}", self.0)
    }
}

impl fmt::Debug for VethName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests;
