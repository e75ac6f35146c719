//! What has to be done so that the kernel has what it should: one function of both, without I/O.

use crate::Mac;
use ipnet::IpNet;
use model::{SharedKey, Vni};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// What the names of links begin with that lead from the machine's own namespace to published containers.
pub const CONTAINER_LINKS: &str = "slwm";

/// This node's part of its networks, as it should be or as it is.
pub type Overlays = BTreeMap<Vni, Overlay>;

/// This node's part of a network: a namespace with a bridge that its containers are plugged into, and a tunnel to the others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Overlay {
    /// The bridge; `None` where it is missing.
    pub bridge: Option<Bridge>,
    /// The tunnel, a port of the bridge; `None` where it is missing.
    pub tunnel: Option<Tunnel>,
    /// Who has an address on another node. The tunnel answers for them when a container asks.
    pub neighbors: BTreeMap<IpAddr, Mac>,
    /// The node that frames to an address go to; `None` where only half of such an entry is there.
    pub fdb: BTreeMap<Mac, Option<IpAddr>>,
    /// What an encrypted tunnel seals with, first, and the others that it opens.
    pub keys: Vec<SharedKey>,
    /// The plugs of this node's containers.
    pub veths: BTreeSet<VethName>,
}

/// A network's bridge on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// Its link-layer address.
    pub mac: Mac,
    /// The gateways' addresses, which every node has.
    pub addresses: BTreeSet<IpNet>,
    /// The longest packet.
    pub mtu: u32,
}

/// A network's VXLAN device on this node, or what is in its place where packets are encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// Where this machine takes packets from other nodes.
    pub local: IpAddr,
    /// The UDP port for them.
    pub port: u16,
    /// The longest packet.
    pub mtu: u32,
    /// Where nobody on the way can read them: the address that they are sealed for, by which others know this node.
    pub encrypted_for: Option<IpAddr>,
}

/// The name of a container's plug, which is a pair of links: one end in the network's namespace, the other in the container.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VethName(String);

/// A container's plug.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Veth {
    /// Its name.
    pub name: VethName,
    /// The container's link-layer address.
    pub mac: Mac,
}

/// One thing to do on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverlayStep {
    /// Which network.
    pub network: Vni,
    /// What to do.
    pub change: OverlayChange,
}

/// What to do on a network. Each can be done again without harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverlayChange {
    /// Remove the namespace with all that is in it.
    Remove,
    /// Make the bridge, or make it be so.
    ConfigureBridge(Bridge),
    /// Make the tunnel, in place of one that is there. It knows nobody yet.
    CreateTunnel(Tunnel),
    /// Change the keys of an encrypted tunnel.
    SetKeys(Vec<SharedKey>),
    /// Forget who has an address.
    RemoveNeighbor(IpAddr),
    /// Forget where frames to an address go.
    RemoveFdbEntry(Mac),
    /// Know who has an address.
    AddNeighbor(IpAddr, Mac),
    /// Know the node that frames to an address go to.
    AddFdbEntry(Mac, IpAddr),
    /// Make a container's plug. Its other end stays where the engine finds it.
    AddVeth(Veth),
    /// Remove a container's plug.
    RemoveVeth(VethName),
}

/// The steps from what is seen to what is wanted, in an order in which they can be done. Plugs are made when the engine asks
/// for them and at no other time: one that is missing was a container's that has ended.
pub fn plan_steps(desired: &Overlays, observed: &Overlays) -> Vec<OverlayStep> {
    let mut steps = Vec::new();
    for network in observed.keys().filter(|network| !desired.contains_key(network)) {
        steps.push(OverlayStep { network: *network, change: OverlayChange::Remove });
    }
    let empty = Overlay::default();
    for (network, desired) in desired {
        let changes = plan_changes(desired, observed.get(network).unwrap_or(&empty));
        steps.extend(changes.into_iter().map(|change| OverlayStep { network: *network, change }));
    }
    steps
}

fn plan_changes(desired: &Overlay, observed: &Overlay) -> Vec<OverlayChange> {
    let mut changes = Vec::new();
    changes.extend(observed.veths.difference(&desired.veths).cloned().map(OverlayChange::RemoveVeth));
    if let Some(bridge) = desired.bridge.as_ref().filter(|bridge| observed.bridge.as_ref() != Some(bridge)) {
        changes.push(OverlayChange::ConfigureBridge(bridge.clone()));
    }
    let (mut neighbors, mut fdb, mut keys) = (&observed.neighbors, &observed.fdb, &observed.keys[..]);
    let (no_neighbors, no_fdb) = (BTreeMap::new(), BTreeMap::new());
    if let Some(tunnel) = desired.tunnel.as_ref().filter(|tunnel| observed.tunnel.as_ref() != Some(tunnel)) {
        changes.push(OverlayChange::CreateTunnel(tunnel.clone()));
        (neighbors, fdb) = (&no_neighbors, &no_fdb);
        keys = &[];
    }
    if desired.keys != keys {
        changes.push(OverlayChange::SetKeys(desired.keys.clone()));
    }
    let removed = neighbors.keys().filter(|address| !desired.neighbors.contains_key(address));
    changes.extend(removed.map(|address| OverlayChange::RemoveNeighbor(*address)));
    let removed = fdb.keys().filter(|mac| !desired.fdb.contains_key(mac));
    changes.extend(removed.map(|mac| OverlayChange::RemoveFdbEntry(*mac)));
    // The way before the name: whoever learns an address can send to it at once.
    for (mac, node) in desired.fdb.iter().filter(|(mac, node)| fdb.get(mac) != Some(node)) {
        changes.extend(node.map(|node| OverlayChange::AddFdbEntry(*mac, node)));
    }
    for (address, mac) in desired.neighbors.iter().filter(|(address, mac)| neighbors.get(address) != Some(mac)) {
        changes.push(OverlayChange::AddNeighbor(*address, *mac));
    }
    changes
}

/// What is there after a step, if it was done.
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
    /// The characters of the engine's id of an endpoint that go into the names of links, which have room for 15.
    const LEN: usize = 11;

    /// The plug of the engine's endpoint with this id; `None` when it is none.
    pub fn from_endpoint_id(id: &str) -> Option<VethName> {
        let part = id.get(..Self::LEN)?;
        part.bytes().all(|b| b.is_ascii_hexdigit()).then(|| VethName(part.to_ascii_lowercase()))
    }

    /// The plug that a link in a network's namespace belongs to.
    pub fn from_bridge_end(link: &str) -> Option<VethName> {
        VethName::with_prefix("slwh", link)
    }

    /// The plug that a link belongs to which leads from the machine's own namespace to a container.
    pub fn from_host_end(link: &str) -> Option<VethName> {
        VethName::with_prefix(CONTAINER_LINKS, link)
    }

    fn with_prefix(prefix: &str, link: &str) -> Option<VethName> {
        link.strip_prefix(prefix).filter(|rest| rest.len() == Self::LEN).and_then(VethName::from_endpoint_id)
    }

    /// The name of the end in the network's namespace.
    pub fn bridge_end(&self) -> String {
        format!("slwh{}", self.0)
    }

    /// The name of the end in the machine's own namespace, on the ingress network.
    pub fn host_end(&self) -> String {
        format!("{CONTAINER_LINKS}{}", self.0)
    }

    /// The name of the end that the engine takes into the container.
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
