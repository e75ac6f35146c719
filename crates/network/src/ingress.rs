//! What published ports need in the machine's own network namespace, beside rules: a tunnel to the other nodes, this node's containers,
//! and the ways to both. Here is what has to be done so that the kernel has it: a function without I/O.
//!
//! Only packets with marks of ours find these ways. To all others the containers' addresses mean what they mean on the machine's own
//! networks, where somebody else may have them.

use crate::{Mac, VethName};
use ipnet::Ipv4Net;
use model::Vni;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// The mark of packets to published containers, and the table with their ways.
pub const TO_CONTAINERS: u32 = 0x5200_0000;
/// The marks of packets back to the node that a client spoke to, and the tables with the way there: these bits, and the node's number.
pub const TO_NODES: u32 = 0x5300_0000;
/// The bits of [`TO_NODES`] that are no number.
pub const TO_NODES_MASK: u32 = 0xff00_0000;
/// The bits that both have in common.
pub const SWARMLITE_MARK_MASK: u32 = 0xfe00_0000;
/// A container's way out: this node's end of its link. It is the same on each, and on no other network.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 83, 83);

/// This node's part of the ingress network, as it should be or as it is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ingress {
    /// The tunnel to the other nodes; `None` where it is missing.
    pub tunnel: Option<IngressTunnel>,
    /// The other nodes, by their addresses in the tunnel.
    pub peers: BTreeMap<Ipv4Addr, IngressPeer>,
    /// What goes through the tunnel, and to which node.
    pub routes: BTreeMap<IngressRoute, Ipv4Addr>,
    /// Which packets follow routes of ours alone.
    pub policies: BTreeSet<RoutingPolicy>,
    /// Whether the machine's firewall lets packets through.
    pub firewall: FirewallState,
    /// This node's containers; `None` where only the link is there, or half of what belongs to it.
    pub containers: BTreeMap<VethName, Option<IngressContainer>>,
}

/// The VXLAN device between the nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressTunnel {
    /// What tells its packets from those of others.
    pub vni: Vni,
    /// Where this node takes packets from others.
    pub local: IpAddr,
    /// The UDP port for them.
    pub port: u16,
    /// The longest packet.
    pub mtu: u32,
    /// Its link-layer address.
    pub mac: Mac,
    /// This node's address in it.
    pub address: Ipv4Addr,
}

/// Another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngressPeer {
    /// Its link-layer address in the tunnel.
    pub mac: Mac,
    /// Where it takes packets from others.
    pub node: IpAddr,
}

/// Packets that go through the tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IngressRoute {
    /// The table of routes.
    pub table: u32,
    /// Where they are to go.
    pub to: Ipv4Net,
}

/// A rule that says who looks into which table of routes. They stand one behind the other, so that packets that none of them is about
/// pass over them in one step, however many nodes there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoutingPolicy {
    /// Where those go on.
    End,
    /// Packets with none of our marks go on behind the last one.
    SkipUnmarked,
    /// Packets with this mark follow the table of the same number.
    Marked(u32),
    /// Packets with a mark of ours that no table knows a way for go nowhere.
    Unreachable,
    /// What this node says as the containers' gateway goes to them. Where `arp_filter` is on, the kernel answers a
    /// container's question for its gateway only if it knows that way.
    Gateway,
    /// Whoever finds no other way follows the containers' table. Where `rp_filter` is on, the kernel drops what comes
    /// from a container if it knows no way there, as on a machine without a default route.
    Fallback,
}

/// What the machine's firewall has of ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FirewallState {
    /// Nothing: there is none, or nothing has to pass.
    #[default]
    Untouched,
    /// Something that is not enough.
    Incomplete,
    /// All that it takes to let published ports be.
    Open,
}

/// A container whose ports are published, as its link needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressContainer {
    /// Its address.
    pub address: Ipv4Addr,
    /// Its link-layer address.
    pub mac: Mac,
}

/// What to do. Each can be done again without harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IngressChange {
    /// Remove a container's link.
    RemoveVeth(VethName),
    /// No longer look into a table.
    RemovePolicy(RoutingPolicy),
    /// Remove a route.
    RemoveRoute(IngressRoute),
    /// Forget a node.
    RemovePeer(Ipv4Addr, IngressPeer),
    /// Remove the tunnel.
    RemoveTunnel,
    /// Make the tunnel, in place of one that is there. It knows nobody yet.
    CreateTunnel(IngressTunnel),
    /// Know a node.
    AddPeer(Ipv4Addr, IngressPeer),
    /// Send packets to a node.
    AddRoute(IngressRoute, Ipv4Addr),
    /// Look into a table.
    AddPolicy(RoutingPolicy),
    /// Have the firewall let packets through, or take that back.
    SetFirewall(FirewallState),
    /// Make a container's link. The container's end stays where the engine finds it.
    AddVeth(VethName, IngressContainer),
    /// Make the ways to a container whose link is there.
    ConfigureContainer(VethName, IngressContainer),
}

/// What turns what is seen into what is wanted, in an order in which it can be done. Links of containers are made when the engine
/// asks for them and at no other time: one that is missing was a container's that has ended.
pub fn plan_changes(desired: &Ingress, observed: &Ingress) -> Vec<IngressChange> {
    let mut changes = Vec::new();
    let removed = observed.containers.keys().filter(|name| !desired.containers.contains_key(name));
    changes.extend(removed.cloned().map(IngressChange::RemoveVeth));
    changes.extend(observed.policies.difference(&desired.policies).map(|policy| IngressChange::RemovePolicy(*policy)));
    if desired.firewall != observed.firewall {
        changes.push(IngressChange::SetFirewall(desired.firewall));
    }
    let (mut peers, mut routes) = (&observed.peers, &observed.routes);
    let (no_peers, no_routes) = (BTreeMap::new(), BTreeMap::new());
    if desired.tunnel == observed.tunnel {
        let removed = routes.keys().filter(|route| !desired.routes.contains_key(route));
        changes.extend(removed.map(|route| IngressChange::RemoveRoute(*route)));
        let removed = peers.iter().filter(|(address, _)| !desired.peers.contains_key(address));
        changes.extend(removed.map(|(address, peer)| IngressChange::RemovePeer(*address, *peer)));
    } else {
        // They go with the tunnel.
        (peers, routes) = (&no_peers, &no_routes);
        changes.push(desired.tunnel.clone().map_or(IngressChange::RemoveTunnel, IngressChange::CreateTunnel));
    }
    let new = desired.peers.iter().filter(|(address, peer)| peers.get(address) != Some(peer));
    changes.extend(new.map(|(address, peer)| IngressChange::AddPeer(*address, *peer)));
    let new = desired.routes.iter().filter(|(route, via)| routes.get(route) != Some(via));
    changes.extend(new.map(|(route, via)| IngressChange::AddRoute(*route, *via)));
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

// === impl Ingress ===

impl Ingress {
    /// What is there after a change, if it was made.
    pub(crate) fn apply(&mut self, change: &IngressChange) {
        match change.clone() {
            IngressChange::RemoveVeth(name) => drop(self.containers.remove(&name)),
            IngressChange::RemovePolicy(policy) => drop(self.policies.remove(&policy)),
            IngressChange::RemoveRoute(route) => drop(self.routes.remove(&route)),
            IngressChange::RemovePeer(address, _) => drop(self.peers.remove(&address)),
            IngressChange::RemoveTunnel => self.replace_tunnel(None),
            IngressChange::CreateTunnel(tunnel) => self.replace_tunnel(Some(tunnel)),
            IngressChange::AddPeer(address, peer) => drop(self.peers.insert(address, peer)),
            IngressChange::AddRoute(route, via) => drop(self.routes.insert(route, via)),
            IngressChange::AddPolicy(policy) => drop(self.policies.insert(policy)),
            IngressChange::SetFirewall(firewall) => self.firewall = firewall,
            IngressChange::AddVeth(name, container) | IngressChange::ConfigureContainer(name, container) => {
                self.containers.insert(name, Some(container));
            }
        }
    }

    fn replace_tunnel(&mut self, tunnel: Option<IngressTunnel>) {
        self.tunnel = tunnel;
        self.peers.clear();
        self.routes.clear();
    }
}

// === impl IngressRoute ===

impl IngressRoute {
    /// To a container.
    pub fn to(container: Ipv4Addr) -> IngressRoute {
        IngressRoute { table: TO_CONTAINERS, to: container.into() }
    }

    /// Back to where a client is, for packets with this mark.
    pub fn return_path(mark: u32) -> IngressRoute {
        IngressRoute { table: mark, to: Ipv4Net::default() }
    }
}

#[cfg(test)]
mod tests;
