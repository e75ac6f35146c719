//! Models the ingress network in the host's namespace: the tunnel, the local containers and their routes. The nftables
//! rules are handled elsewhere. [`plan_changes`] computes how to reach a desired state.
//!
//! Only packets with Swarmlite's packet marks (fwmarks) use these routes, so the containers' addresses may overlap with
//! the host's own networks.

use crate::overlay::{TunnelPlan, plan_tunnel};
use crate::{Mac, PagedMap, VethName};
use ipnet::Ipv4Net;
use model::{SharedKey, Vni};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// The mark of packets to ingress containers, and the ID of their routing table.
pub const TO_CONTAINERS: u32 = 0x5200_0000;
/// The base value of the per-node marks. Each node gets a unique number, which fills the low 24 bits of its mark. The
/// mark is also the ID of a routing table that leads to that node. Replies use these tables to return to the node that
/// the client connected to.
pub const TO_NODES: u32 = 0x5300_0000;
/// The bits of [`TO_NODES`] that are not part of the node's number.
pub const TO_NODES_MASK: u32 = 0xff00_0000;
/// The bits that [`TO_CONTAINERS`] and [`TO_NODES`] have in common.
pub const SWARMLITE_MARK_MASK: u32 = 0xfe00_0000;
/// The containers' gateway: the host's end of each veth pair. It is the same on every node and belongs to no other
/// network.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 83, 83);
/// The next hop that stands for a route through the wrong tunnel. No desired route has it, so the route is replaced.
pub const STALE_ROUTE: Ipv4Addr = Ipv4Addr::UNSPECIFIED;

/// The desired or observed state of the ingress network on this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ingress {
    /// The tunnel to the other nodes, or `None` if it is missing.
    pub tunnel: Option<IngressTunnel>,
    /// A second tunnel that only receives, while the swarm switches its encryption on or off. It is encrypted if
    /// `tunnel` is not, and the reverse.
    pub receiver: Option<IngressTunnel>,
    /// The keys of an encrypted tunnel. The first key is used to encrypt. Any of the keys can be used to decrypt.
    pub keys: Vec<SharedKey>,
    /// The other nodes, by their address in the tunnel. The receiver has the same peers.
    pub peers: BTreeMap<Ipv4Addr, IngressPeer>,
    /// The routes through the tunnel, each with its next hop. A route through the receiver has [`STALE_ROUTE`].
    pub routes: PagedMap<IngressRoute, Ipv4Addr>,
    /// The policy routing rules.
    pub policies: BTreeSet<RoutingPolicy>,
    /// The state of the host's firewall.
    pub firewall: FirewallState,
    /// The local containers. `None` if the veth pair exists but is not fully configured.
    pub containers: BTreeMap<VethName, Option<IngressContainer>>,
}

/// The VXLAN device between the nodes, or the TAP device of an encrypted tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressTunnel {
    /// The VXLAN network identifier.
    pub vni: Vni,
    /// The local address of the tunnel.
    pub local: IpAddr,
    /// The UDP port.
    pub port: u16,
    /// The MTU.
    pub mtu: u32,
    /// The device's MAC address.
    pub mac: Mac,
    /// This node's address in the tunnel.
    pub address: Ipv4Addr,
    /// For an encrypted tunnel, this node's data path address. `None` if the tunnel is not encrypted.
    pub encrypted_for: Option<IpAddr>,
}

/// Another node on the ingress network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngressPeer {
    /// The node's MAC address in the tunnel.
    pub mac: Mac,
    /// The node's data path address.
    pub node: IpAddr,
}

/// The key of a route through the tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IngressRoute {
    /// The routing table.
    pub table: u32,
    /// The destination.
    pub to: Ipv4Net,
}

/// A policy routing rule (`ip rule`). The rules for single marks form one contiguous block. Unrelated packets skip the
/// block with a single jump, regardless of the number of nodes. Rules are added in the order of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoutingPolicy {
    /// The jump target after the last rule.
    End,
    /// Sends packets without a Swarmlite mark to `End`.
    SkipUnmarked,
    /// Routes packets with this mark by the table with the same ID.
    Marked(u32),
    /// Rejects marked packets for which no table has a route.
    Unreachable,
    /// A rule that precedes those of other software.
    Entry(EntryRule),
    /// Leaves a forwarded packet with the mark [`TO_CONTAINERS`] to the host's rules if no container has the address.
    /// With `src_valid_mark`, the reverse path filter looks up the client's address with this mark, and must find the
    /// host's route. An nftables rule drops any packet that would actually take such a route.
    SkipForwarded,
    /// Uses the containers' routing table if no other table has a route. With `rp_filter`, the kernel drops a
    /// container's packets unless it has a route back to the container. A host without a default route needs this rule
    /// to find that return route.
    Fallback,
}

/// A rule that claims Swarmlite's packets before other software can route them. Their order does not matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryRule {
    /// Routes packets from the gateway address to the containers. With `arp_filter`, the kernel answers a container's
    /// ARP request for its gateway only if this route exists.
    Gateway,
    /// Routes packets to containers. It ignores the low 24 bits of the mark, which other software may have set.
    ToContainers,
    /// Sends the host's own packets for containers to the block, so that they fail at once if there is no route.
    FromHost,
    /// Sends replies for other nodes to the block.
    ToNodes,
}

/// The state of Swarmlite's rules in the host's firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FirewallState {
    /// No rules: there is no firewall, or nothing needs to pass.
    #[default]
    Untouched,
    /// Some rules are missing or misplaced.
    Incomplete,
    /// The firewall lets traffic for published ports pass.
    Open,
}

/// A local container on the ingress network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressContainer {
    /// The container's IP address.
    pub address: Ipv4Addr,
    /// The container's MAC address.
    pub mac: Mac,
}

/// An idempotent change to the ingress network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IngressChange {
    /// Removes a container's veth pair.
    RemoveVeth(VethName),
    /// Removes a policy routing rule.
    RemovePolicy(RoutingPolicy),
    /// Removes a route.
    RemoveRoute(IngressRoute),
    /// Removes a node.
    RemovePeer(Ipv4Addr, IngressPeer),
    /// Removes the tunnel and the receiver.
    RemoveTunnel,
    /// Creates the tunnel, replacing an existing one of the same kind. It starts without keys, peers and routes.
    CreateTunnel(IngressTunnel),
    /// Creates the receiver, replacing an existing one. It starts without keys and peers.
    CreateReceiver(IngressTunnel),
    /// Exchanges the roles of the tunnel and the receiver. Each route uses the old tunnel until it is added again.
    SwapTunnels,
    /// Removes the receiver.
    RemoveReceiver,
    /// Sets the keys of an encrypted tunnel.
    SetKeys(Vec<SharedKey>),
    /// Adds a node.
    AddPeer(Ipv4Addr, IngressPeer),
    /// Adds a route through a node.
    AddRoute(IngressRoute, Ipv4Addr),
    /// Adds a policy routing rule.
    AddPolicy(RoutingPolicy),
    /// Adds or removes the firewall rules.
    SetFirewall(FirewallState),
    /// Creates a container's veth pair. The container's end stays in the host's namespace until the engine moves it.
    AddVeth(VethName, IngressContainer),
    /// Configures the address, neighbor entry and route of an existing veth pair.
    ConfigureContainer(VethName, IngressContainer),
}

/// Returns the ordered changes from the observed to the desired state. The plan never creates veth pairs: only a
/// request from the Docker engine does. A missing veth pair means that its container has exited.
pub fn plan_changes(desired: &Ingress, observed: &Ingress) -> Vec<IngressChange> {
    let mut changes = Vec::new();
    let removed = observed.containers.keys().filter(|name| !desired.containers.contains_key(name));
    changes.extend(removed.cloned().map(IngressChange::RemoveVeth));
    changes.extend(observed.policies.difference(&desired.policies).map(|policy| IngressChange::RemovePolicy(*policy)));
    if desired.firewall != observed.firewall {
        changes.push(IngressChange::SetFirewall(desired.firewall));
    }
    match &desired.tunnel {
        Some(tunnel) => plan_tunnels(tunnel, desired, observed, &mut changes),
        // Peers and routes disappear with the tunnel.
        None if observed.tunnel.is_some() => changes.push(IngressChange::RemoveTunnel),
        None => {}
    }
    changes.extend(desired.policies.difference(&observed.policies).map(|policy| IngressChange::AddPolicy(*policy)));
    for (name, container) in &desired.containers {
        if let (Some(desired), Some(observed)) = (container, observed.containers.get(name))
            && observed.as_ref() != Some(desired)
        {
            changes.push(IngressChange::ConfigureContainer(name.clone(), desired.clone()));
        }
    }
    changes
}

/// Adds the changes of the tunnels, with their peers and routes.
fn plan_tunnels(tunnel: &IngressTunnel, desired: &Ingress, observed: &Ingress, changes: &mut Vec<IngressChange>) {
    let removed = observed.routes.keys_not_in(&desired.routes);
    changes.extend(removed.map(|route| IngressChange::RemoveRoute(*route)));
    let removed = observed.peers.iter().filter(|(address, _)| !desired.peers.contains_key(address));
    changes.extend(removed.map(|(address, peer)| IngressChange::RemovePeer(*address, *peer)));

    let TunnelPlan { is_swap, is_new, other_kind } =
        plan_tunnel(tunnel, observed.tunnel.as_ref(), observed.receiver.as_ref(), IngressTunnel::is_encrypted);
    if is_new {
        let create = if is_swap { IngressChange::CreateReceiver } else { IngressChange::CreateTunnel };
        changes.push(create(tunnel.clone()));
    }
    let set_keys = |tunnel: &IngressTunnel, is_new: bool| {
        let keys = if is_new { &[][..] } else { &observed.keys[..] };
        (tunnel.is_encrypted() && desired.keys != keys).then(|| IngressChange::SetKeys(desired.keys.clone()))
    };
    let add_peer = |(address, peer): (&Ipv4Addr, &IngressPeer)| IngressChange::AddPeer(*address, *peer);
    changes.extend(set_keys(tunnel, is_new));
    let missing = desired.peers.iter().filter(|(address, peer)| is_new || observed.peers.get(address) != Some(peer));
    changes.extend(missing.map(add_peer));
    if is_swap {
        changes.push(IngressChange::SwapTunnels);
    }
    let is_empty = is_new || is_swap;
    let missing = desired.routes.iter().filter(|(route, via)| is_empty || observed.routes.get(route) != Some(via));
    changes.extend(missing.map(|(route, via)| IngressChange::AddRoute(*route, *via)));

    match &desired.receiver {
        None if other_kind.is_some() => changes.push(IngressChange::RemoveReceiver),
        None => {}
        Some(receiver) if other_kind == Some(receiver) => changes.extend(set_keys(receiver, false)),
        Some(receiver) => {
            changes.push(IngressChange::CreateReceiver(receiver.clone()));
            changes.extend(set_keys(receiver, true));
            changes.extend(desired.peers.iter().map(add_peer));
        }
    }
}

// === impl Ingress ===

impl Ingress {
    /// Updates the state to reflect a successful change.
    pub(crate) fn apply(&mut self, change: &IngressChange) {
        match change.clone() {
            IngressChange::RemoveVeth(name) => drop(self.containers.remove(&name)),
            IngressChange::RemovePolicy(policy) => drop(self.policies.remove(&policy)),
            IngressChange::RemoveRoute(route) => drop(self.routes.remove(&route)),
            IngressChange::RemovePeer(address, _) => drop(self.peers.remove(&address)),
            IngressChange::RemoveTunnel => {
                (self.tunnel, self.receiver) = (None, None);
                self.keys.clear();
                self.peers.clear();
                self.routes.clear();
            }
            IngressChange::CreateTunnel(tunnel) => {
                self.forget_keys_of(&tunnel);
                self.tunnel = Some(tunnel);
                self.peers.clear();
                self.routes.clear();
            }
            IngressChange::CreateReceiver(receiver) => {
                self.forget_keys_of(&receiver);
                self.receiver = Some(receiver);
                self.peers.clear();
            }
            IngressChange::SwapTunnels => {
                std::mem::swap(&mut self.tunnel, &mut self.receiver);
                self.routes.fill(&STALE_ROUTE);
            }
            IngressChange::RemoveReceiver => {
                if let Some(receiver) = self.receiver.take() {
                    self.forget_keys_of(&receiver);
                }
            }
            IngressChange::SetKeys(keys) => self.keys = keys,
            IngressChange::AddPeer(address, peer) => drop(self.peers.insert(address, peer)),
            IngressChange::AddRoute(route, via) => drop(self.routes.insert(route, via)),
            IngressChange::AddPolicy(policy) => drop(self.policies.insert(policy)),
            IngressChange::SetFirewall(firewall) => self.firewall = firewall,
            IngressChange::AddVeth(name, container) | IngressChange::ConfigureContainer(name, container) => {
                self.containers.insert(name, Some(container));
            }
        }
    }

    fn forget_keys_of(&mut self, tunnel: &IngressTunnel) {
        if tunnel.is_encrypted() {
            self.keys.clear();
        }
    }
}

// === impl IngressTunnel, IngressChange ===

impl IngressTunnel {
    /// Returns true for a TAP device, and false for a VXLAN device.
    pub fn is_encrypted(&self) -> bool {
        self.encrypted_for.is_some()
    }
}

impl IngressChange {
    /// Returns true if the change affects how traffic travels between nodes.
    pub(crate) fn affects_tunnels(&self) -> bool {
        use IngressChange::{AddPolicy, AddVeth, ConfigureContainer, RemovePolicy, RemoveVeth, SetFirewall};
        !matches!(
            self,
            RemoveVeth(_) | RemovePolicy(_) | AddPolicy(_) | SetFirewall(_) | AddVeth(..) | ConfigureContainer(..)
        )
    }
}

// === impl RoutingPolicy ===

impl RoutingPolicy {
    /// The rules that every node on the ingress network has.
    pub(crate) const BASE: [RoutingPolicy; 10] = [
        RoutingPolicy::Entry(EntryRule::Gateway),
        RoutingPolicy::Entry(EntryRule::ToContainers),
        RoutingPolicy::Entry(EntryRule::FromHost),
        RoutingPolicy::Entry(EntryRule::ToNodes),
        RoutingPolicy::SkipUnmarked,
        RoutingPolicy::SkipForwarded,
        RoutingPolicy::Marked(TO_CONTAINERS),
        RoutingPolicy::Unreachable,
        RoutingPolicy::End,
        RoutingPolicy::Fallback,
    ];
}

// === impl IngressRoute ===

impl IngressRoute {
    /// Returns the route to a container.
    pub fn to(container: Ipv4Addr) -> IngressRoute {
        IngressRoute { table: TO_CONTAINERS, to: container.into() }
    }

    /// Returns the default route for replies with this mark.
    pub fn return_path(mark: u32) -> IngressRoute {
        IngressRoute { table: mark, to: Ipv4Net::default() }
    }
}

#[cfg(test)]
mod tests;
