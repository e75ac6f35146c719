//! The state of overlay networks on this node, and a pure function that computes the steps from the observed to the
//! desired state.

use crate::{Mac, PagedMap};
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
    /// The tunnel that sends and receives, which is a port of the bridge, or `None` if it is missing.
    pub tunnel: Option<Tunnel>,
    /// A second tunnel that only receives, while the swarm switches its encryption on or off. It is encrypted if
    /// `tunnel` is not, and the reverse.
    pub receiver: Option<Tunnel>,
    /// The MAC addresses of remote containers. This table is used to answer ARP and NDP requests locally.
    pub neighbors: PagedMap<IpAddr, Mac>,
    /// The forwarding database (FDB), which maps each remote MAC address to its node's address. In the kernel, a MAC
    /// address needs one entry on the bridge and one on the tunnel. An encrypted receiver needs one too, to check
    /// the sender. The value is `None` if one of them is missing.
    pub fdb: PagedMap<Mac, Option<IpAddr>>,
    /// Whether the kernel has neighbor or FDB entries of a tunnel that no longer sends.
    pub has_stale_entries: bool,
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

/// A network's VXLAN device on this node, or the TAP device of its encrypted tunnel.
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
    /// Creates the tunnel, replacing an existing one of the same kind. It starts without entries and keys.
    CreateTunnel(Tunnel),
    /// Creates the receiver, replacing an existing one. It starts without entries and keys.
    CreateReceiver(Tunnel),
    /// Exchanges the roles of the tunnel and the receiver. The old tunnel's entries become stale, but each carries
    /// traffic until it is added again.
    SwapTunnels,
    /// Removes the entries of a tunnel that no longer sends.
    RemoveStaleEntries,
    /// Removes the receiver.
    RemoveReceiver,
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

/// The relation between the desired tunnel and the observed ones. A tunnel of the other kind (encrypted or not) starts
/// as the receiver, so that the old one works until its entries have moved.
pub(crate) struct TunnelPlan<'a, T> {
    /// Whether the tunnel and the receiver exchange their roles.
    pub(crate) is_swap: bool,
    /// Whether the desired tunnel must be created.
    pub(crate) is_new: bool,
    /// The observed device that has the receiver's role afterward.
    pub(crate) other_kind: Option<&'a T>,
}

/// Compares the desired tunnel with the observed tunnel and receiver.
pub(crate) fn plan_tunnel<'a, T: PartialEq>(
    desired: &T,
    tunnel: Option<&'a T>,
    receiver: Option<&'a T>,
    is_encrypted: fn(&T) -> bool,
) -> TunnelPlan<'a, T> {
    let is_swap = tunnel.is_some_and(|old| is_encrypted(old) != is_encrypted(desired));
    let (same_kind, other_kind) = if is_swap { (receiver, tunnel) } else { (tunnel, receiver) };
    TunnelPlan { is_swap, is_new: same_kind != Some(desired), other_kind }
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
    let new_bridge = desired.bridge.as_ref().filter(|bridge| observed.bridge.as_ref() != Some(bridge));
    if let Some(bridge) = new_bridge {
        add(OverlayChange::ConfigureBridge(bridge.clone()));
    }
    let removed = observed.neighbors.keys_not_in(&desired.neighbors);
    removed.map(|address| OverlayChange::RemoveNeighbor(*address)).for_each(&mut add);
    let removed = observed.fdb.keys_not_in(&desired.fdb);
    removed.map(|mac| OverlayChange::RemoveFdbEntry(*mac)).for_each(&mut add);
    let Some(tunnel) = &desired.tunnel else { return };

    let TunnelPlan { is_swap, is_new, other_kind } =
        plan_tunnel(tunnel, observed.tunnel.as_ref(), observed.receiver.as_ref(), Tunnel::is_encrypted);
    if is_new {
        let create = if is_swap { OverlayChange::CreateReceiver } else { OverlayChange::CreateTunnel };
        add(create(tunnel.clone()));
    }
    let set_keys = |tunnel: &Tunnel, is_new: bool| {
        let keys = if is_new { &[][..] } else { &observed.keys[..] };
        (tunnel.is_encrypted() && desired.keys != keys).then(|| OverlayChange::SetKeys(desired.keys.clone()))
    };
    set_keys(tunnel, is_new).into_iter().for_each(&mut add);
    if is_swap {
        add(OverlayChange::SwapTunnels);
    }
    // Add FDB entries before neighbor entries, so that a container can send as soon as it has resolved an address.
    let is_empty = is_new || is_swap;
    let missing = desired.fdb.iter().filter(|(mac, node)| is_empty || observed.fdb.get(mac) != Some(node));
    missing.filter_map(add_fdb_entry).for_each(&mut add);
    // An encrypted tunnel's neighbor entries are on the bridge, which loses them when its MAC address is set.
    let is_empty = is_empty || tunnel.is_encrypted() && new_bridge.is_some();
    let missing = desired.neighbors.iter().filter(|(at, mac)| is_empty || observed.neighbors.get(at) != Some(mac));
    missing.map(|(address, mac)| OverlayChange::AddNeighbor(*address, *mac)).for_each(&mut add);
    if is_swap || observed.has_stale_entries {
        add(OverlayChange::RemoveStaleEntries);
    }

    // The receiver comes last, so that a host that cannot create it keeps its working tunnel up to date.
    match &desired.receiver {
        None if other_kind.is_some() => add(OverlayChange::RemoveReceiver),
        None => {}
        Some(receiver) => {
            let is_new = other_kind != Some(receiver);
            if is_new {
                add(OverlayChange::CreateReceiver(receiver.clone()));
            }
            set_keys(receiver, is_new).into_iter().for_each(&mut add);
            if is_new && receiver.is_encrypted() {
                desired.fdb.iter().filter_map(add_fdb_entry).for_each(&mut add);
            }
        }
    }
}

fn add_fdb_entry((mac, node): (&Mac, &Option<IpAddr>)) -> Option<OverlayChange> {
    node.map(|node| OverlayChange::AddFdbEntry(*mac, node))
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
            if tunnel.is_encrypted() {
                overlay.keys.clear();
            }
        }
        OverlayChange::CreateReceiver(receiver) => {
            overlay.receiver = Some(receiver.clone());
            if receiver.is_encrypted() {
                overlay.fdb.fill(&None);
                overlay.keys.clear();
            }
        }
        OverlayChange::SwapTunnels => {
            std::mem::swap(&mut overlay.tunnel, &mut overlay.receiver);
            overlay.neighbors.clear();
            overlay.fdb.clear();
            overlay.has_stale_entries = true;
        }
        OverlayChange::RemoveStaleEntries => overlay.has_stale_entries = false,
        OverlayChange::RemoveReceiver => {
            if overlay.receiver.take().is_some_and(|receiver| receiver.is_encrypted()) {
                overlay.keys.clear();
            }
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

// === impl Tunnel, OverlayChange ===

impl Tunnel {
    /// Returns true for a TAP device, and false for a VXLAN device.
    pub fn is_encrypted(&self) -> bool {
        self.encrypted_for.is_some()
    }
}

impl OverlayChange {
    /// Returns true if the change affects how traffic travels between nodes.
    pub(crate) fn affects_tunnels(&self) -> bool {
        !matches!(self, OverlayChange::ConfigureBridge(_) | OverlayChange::AddVeth(_) | OverlayChange::RemoveVeth(_))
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
