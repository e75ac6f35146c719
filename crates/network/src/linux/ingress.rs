//! Reads and changes the ingress network in the host's network namespace.

use super::apply::{SOURCE_PORTS, add_tunnel, address_message, neighbor_entry, vxlan_fdb_entry};
use super::netlink::{Link, Neighbor, Netlink};
use super::{firewall, sysctl};
use crate::balance::MESH_LINK;
use crate::fabric::FabricError;
use crate::ingress::{
    GATEWAY, Ingress, IngressChange, IngressContainer, IngressPeer, IngressRoute, IngressTunnel, RoutingPolicy,
    SWARMLITE_MARK_MASK, TO_CONTAINERS,
};
use crate::{Mac, VethName};
use ipnet::{IpNet, Ipv4Net};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage, RuleUidRange};
use rtnetlink::{LinkUnspec, LinkVeth, LinkVxlan, RouteMessageBuilder};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

/// The priorities of the policy routing rules: after the kernel's `local` rule, and before those of other software.
const GATEWAY_PRIORITY: u32 = 889;
const SKIP_PRIORITY: u32 = 890;
const MARKED_PRIORITY: u32 = 891;
const UNREACHABLE_PRIORITY: u32 = 898;
const END_PRIORITY: u32 = 899;
/// The priority of the fallback rule, which comes after the host's default rules.
const FALLBACK_PRIORITY: u32 = 32_768;
/// The MAC address of the host's end of each veth pair. If the kernel chose one, udev would replace it a moment later
/// (`MACAddressPolicy=persistent`), and a container that had already resolved its gateway would be cut off.
const GATEWAY_MAC: Mac = Mac([0x02, 0x53, 169, 254, 83, 83]);

/// The relevant fields of a kernel route.
struct KernelRoute {
    route: IngressRoute,
    link: u32,
    via: Option<Ipv4Addr>,
}

/// The addresses, neighbors and routes of all interfaces.
struct KernelDump {
    addresses: Vec<(u32, IpNet)>,
    neighbors: Vec<Neighbor>,
    routes: Vec<KernelRoute>,
}

/// Reads the state of the ingress network.
pub(super) async fn read_state(host: &Netlink) -> io::Result<Ingress> {
    let links = host.links().await?;
    let tunnel = links.iter().find(|link| link.name == MESH_LINK);
    let veths: Vec<_> = links.iter().filter_map(|link| Some((VethName::from_host_end(&link.name)?, link))).collect();
    let policies = host.policies().await?.iter().filter_map(RoutingPolicy::parse).collect();
    let mut found = Ingress { policies, firewall: firewall::read_state().await, ..Ingress::default() };
    if tunnel.is_none() && veths.is_empty() {
        return Ok(found);
    }
    let observed = KernelDump {
        addresses: host.addresses().await?,
        neighbors: host.neighbors(AddressFamily::Inet).await?,
        routes: host.routes(|route| KernelRoute::parse(&route)).await?,
    };
    for (name, link) in veths {
        found.containers.insert(name, observed.container(link));
    }
    let Some(link) = tunnel else { return Ok(found) };
    found.tunnel = observed.tunnel(link);
    let fdb = host.neighbors_of(link.index, AddressFamily::Bridge).await?;
    let fdb = fdb.iter().filter(|entry| entry.flags.contains(NeighbourFlags::Own));
    let nodes: BTreeMap<Mac, IpAddr> = fdb.filter_map(|entry| Some((entry.mac, entry.address?))).collect();
    let peers = observed
        .static_neighbors(link)
        .filter_map(|(at, mac)| Some((at, IngressPeer { mac, node: *nodes.get(&mac)? })));
    found.peers = peers.collect();
    let routes = observed.routes.iter().filter(|route| route.link == link.index);
    found.routes.extend(routes.filter_map(|route| Some((route.route, route.via?))));
    Ok(found)
}

/// Applies the changes in order, and returns the first error. A failure does not stop the rest, because few changes
/// depend on each other.
pub(super) async fn apply(host: &Netlink, changes: &[IngressChange]) -> Result<(), FabricError> {
    let mut outcome = Ok(());
    // The tunnel's index, once it has been looked up.
    let mut tunnel = None;
    for change in changes {
        if matches!(change, IngressChange::RemoveTunnel | IngressChange::CreateTunnel(_)) {
            tunnel = None;
        }
        let result = self::change(host, &mut tunnel, change).await;
        outcome = outcome.and(result.map_err(|error| FabricError::new(describe(change), error)));
    }
    outcome
}

fn describe(change: &IngressChange) -> String {
    match change {
        IngressChange::RemoveVeth(_) => "detach a container from the ingress network".into(),
        IngressChange::RemoveTunnel => "remove the ingress network's tunnel".into(),
        IngressChange::CreateTunnel(tunnel) => {
            format!("create the ingress network's tunnel on UDP port {}", tunnel.port)
        }
        IngressChange::RemovePeer(_, peer) => format!("remove node {} from the ingress network", peer.node),
        IngressChange::AddPeer(_, peer) => format!("add node {} to the ingress network", peer.node),
        IngressChange::RemoveRoute(route) => format!("remove the route to {} from the ingress network", route.to),
        IngressChange::AddRoute(route, through) => {
            format!("add the route to {} via {through} to the ingress network", route.to)
        }
        IngressChange::RemovePolicy(_) | IngressChange::AddPolicy(_) => {
            "change the ingress network's policy routing rules".into()
        }
        IngressChange::SetFirewall(_) => "update the host's firewall for published ports".into(),
        IngressChange::AddVeth(_, container) => {
            format!("attach container {} to the ingress network", container.address)
        }
        IngressChange::ConfigureContainer(_, container) => {
            format!("configure the interface of container {} on the ingress network", container.address)
        }
    }
}

async fn change(host: &Netlink, tunnel: &mut Option<u32>, change: &IngressChange) -> io::Result<()> {
    match change {
        IngressChange::RemoveVeth(name) => host.remove_link(&name.host_end()).await,
        IngressChange::RemovePolicy(policy) => host.remove_policy(policy.message()).await,
        IngressChange::AddPolicy(policy) => {
            let mut message = policy.message();
            // Mark the rule as created by the kernel, so that systemd-networkd keeps it. That service removes the rules
            // of other programs, for example when it starts or an interface goes down.
            message.attributes.push(RuleAttribute::Protocol(RouteProtocol::Kernel));
            host.put_policy(message).await
        }
        IngressChange::RemoveTunnel => host.remove_link(MESH_LINK).await,
        IngressChange::CreateTunnel(desired) => create_tunnel(host, desired).await,
        IngressChange::RemovePeer(address, peer) => {
            let link = tunnel_index(host, tunnel).await?;
            host.remove_neighbor(neighbor_entry(link, (*address).into(), None)).await?;
            host.remove_neighbor(vxlan_fdb_entry(link, peer.mac, None)).await
        }
        IngressChange::AddPeer(address, peer) => {
            let link = tunnel_index(host, tunnel).await?;
            host.put_neighbor(vxlan_fdb_entry(link, peer.mac, Some(peer.node))).await?;
            host.put_neighbor(neighbor_entry(link, (*address).into(), Some(peer.mac))).await
        }
        IngressChange::RemoveRoute(route) => {
            host.remove_route(route.to_message(tunnel_index(host, tunnel).await?, None)).await
        }
        IngressChange::AddRoute(route, through) => {
            host.put_route(route.to_message(tunnel_index(host, tunnel).await?, Some(*through))).await
        }
        IngressChange::SetFirewall(desired) => firewall::set(*desired).await,
        IngressChange::AddVeth(name, container) => add_veth(host, name, container).await,
        IngressChange::ConfigureContainer(name, container) => configure_container(host, name, container).await,
    }
}

async fn tunnel_index(host: &Netlink, known: &mut Option<u32>) -> io::Result<u32> {
    if let Some(index) = known {
        return Ok(*index);
    }
    let link = host
        .link(MESH_LINK)
        .await?
        .ok_or_else(|| io::Error::other(format!("tunnel interface {MESH_LINK} does not exist")))?;
    Ok(*known.insert(link.index))
}

async fn create_tunnel(host: &Netlink, tunnel: &IngressTunnel) -> io::Result<()> {
    host.remove_link(MESH_LINK).await?;
    let message = || {
        let message = LinkVxlan::new(MESH_LINK, tunnel.vni.0).port(tunnel.port).learning(false).udp_csum(true);
        let message = message.port_range(SOURCE_PORTS.0, SOURCE_PORTS.1);
        let message = match tunnel.local {
            IpAddr::V4(local) => message.local(local),
            IpAddr::V6(local) => message.local6(local),
        };
        message.mtu(tunnel.mtu).address(tunnel.mac.0.to_vec()).build()
    };
    add_tunnel(host, message).await?;
    sysctl::set(MESH_LINK).await?;
    let link = tunnel_index(host, &mut None).await?;
    host.add_address(address_message(link, IpNet::from(IpAddr::from(tunnel.address)))).await?;
    host.set_link(LinkUnspec::new_with_index(link).up().build()).await
}

/// Creates a veth pair. The container's end stays in this namespace until the engine moves it.
async fn add_veth(host: &Netlink, name: &VethName, container: &IngressContainer) -> io::Result<()> {
    let (outer, inner) = (name.host_end(), name.container_end());
    host.remove_link(&outer).await?;
    let mut pair = LinkVeth::new(&inner, &outer).address(container.mac.0.to_vec());
    let mut peer = LinkUnspec::new_with_name(&outer).address(GATEWAY_MAC.0.to_vec());
    // Both ends get this MTU.
    if let Some(tunnel) = host.link(MESH_LINK).await? {
        (pair, peer) = (pair.mtu(tunnel.mtu), peer.mtu(tunnel.mtu));
    }
    host.add_link(pair.set_info_data(InfoData::Veth(InfoVeth::Peer(peer.build()))).build()).await?;
    configure_container(host, name, container).await
}

async fn configure_container(host: &Netlink, name: &VethName, container: &IngressContainer) -> io::Result<()> {
    let name = name.host_end();
    sysctl::set(&name).await?;
    let link =
        host.link(&name).await?.ok_or_else(|| io::Error::other(format!("interface {name} does not exist")))?.index;
    host.set_link(LinkUnspec::new_with_index(link).up().build()).await?;
    host.add_address(address_message(link, IpNet::from(IpAddr::from(GATEWAY)))).await?;
    host.put_neighbor(neighbor_entry(link, container.address.into(), Some(container.mac))).await?;
    host.put_route(IngressRoute::to(container.address).to_message(link, None)).await
}

// === impl KernelDump ===

impl KernelDump {
    fn address(&self, link: &Link) -> Option<Ipv4Addr> {
        self.addresses.iter().find_map(|(of, address)| match address {
            IpNet::V4(v4) if *of == link.index => Some(v4.addr()),
            _ => None,
        })
    }

    /// Returns the permanent neighbor entries of an interface.
    fn static_neighbors(&self, link: &Link) -> impl Iterator<Item = (Ipv4Addr, Mac)> {
        let is_ours = |entry: &&Neighbor| entry.state == NeighbourState::Permanent;
        let of_link = self.neighbors.iter().filter(|entry| entry.link == link.index).filter(is_ours);
        of_link.filter_map(|entry| match entry.address? {
            IpAddr::V4(address) => Some((address, entry.mac)),
            IpAddr::V6(_) => None,
        })
    }

    /// Returns the container behind an interface, if it is fully configured.
    fn container(&self, link: &Link) -> Option<IngressContainer> {
        let (address, mac) = self.static_neighbors(link).next()?;
        let is_route = |entry: &KernelRoute| entry.link == link.index && entry.route == IngressRoute::to(address);
        let is_complete = link.is_up && self.address(link) == Some(GATEWAY) && self.routes.iter().any(is_route);
        is_complete.then_some(IngressContainer { address, mac })
    }

    fn tunnel(&self, link: &Link) -> Option<IngressTunnel> {
        let (vni, local, port) = link.tunnel.filter(|_| link.is_up)?;
        Some(IngressTunnel { vni, local, port, mtu: link.mtu, mac: link.mac?, address: self.address(link)? })
    }
}

// === impl KernelRoute, IngressRoute ===

impl KernelRoute {
    fn parse(message: &RouteMessage) -> Option<KernelRoute> {
        let (mut to, mut table) = (Ipv4Addr::UNSPECIFIED, u32::from(message.header.table));
        let (mut link, mut via) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(address)) => to = *address,
                RouteAttribute::Table(number) => table = *number,
                RouteAttribute::Oif(index) => link = Some(*index),
                RouteAttribute::Gateway(RouteAddress::Inet(address)) => via = Some(*address),
                _ => {}
            }
        }
        let to = Ipv4Net::new(to, message.header.destination_prefix_length).ok()?;
        Some(KernelRoute { route: IngressRoute { table, to }, link: link?, via })
    }
}

impl IngressRoute {
    fn to_message(self, link: u32, node: Option<Ipv4Addr>) -> RouteMessage {
        let message = RouteMessageBuilder::<Ipv4Addr>::new().table_id(self.table).output_interface(link);
        let message = message.destination_prefix(self.to.addr(), self.to.prefix_len());
        match node {
            Some(node) => message.gateway(node).onlink().build(),
            None => message.scope(RouteScope::Link).build(),
        }
    }
}

// === impl RoutingPolicy ===

impl RoutingPolicy {
    fn message(self) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.family = AddressFamily::Inet;
        let (action, priority) = match self {
            RoutingPolicy::SkipUnmarked => (RuleAction::Goto, SKIP_PRIORITY),
            RoutingPolicy::Marked(_) => (RuleAction::ToTable, MARKED_PRIORITY),
            RoutingPolicy::Unreachable => (RuleAction::Unreachable, UNREACHABLE_PRIORITY),
            RoutingPolicy::End => (RuleAction::Nop, END_PRIORITY),
            RoutingPolicy::Gateway => (RuleAction::ToTable, GATEWAY_PRIORITY),
            RoutingPolicy::Fallback => (RuleAction::ToTable, FALLBACK_PRIORITY),
        };
        message.header.action = action;
        message.attributes.push(RuleAttribute::Priority(priority));
        let ours = [RuleAttribute::FwMark(TO_CONTAINERS), RuleAttribute::FwMask(SWARMLITE_MARK_MASK)];
        // Limit the `Gateway` and `Fallback` rules to UID 0, so that unprivileged processes cannot use them to reach
        // containers. The kernel's own route lookups use UID 0 and still match.
        let only_root = RuleAttribute::UidRange(RuleUidRange { start: 0, end: 0 });
        let of_kernel = [only_root, RuleAttribute::Table(TO_CONTAINERS)];
        match self {
            RoutingPolicy::SkipUnmarked => {
                message.header.flags = RuleFlags::Invert;
                message.attributes.extend(ours);
                message.attributes.push(RuleAttribute::Goto(END_PRIORITY));
            }
            RoutingPolicy::Unreachable => message.attributes.extend(ours),
            RoutingPolicy::Marked(mark) => {
                let of_one = [RuleAttribute::FwMark(mark), RuleAttribute::FwMask(u32::MAX), RuleAttribute::Table(mark)];
                message.attributes.extend(of_one);
            }
            RoutingPolicy::End => {}
            RoutingPolicy::Gateway => {
                message.header.src_len = 32;
                message.attributes.push(RuleAttribute::Source(GATEWAY.into()));
                message.attributes.extend(of_kernel);
            }
            RoutingPolicy::Fallback => message.attributes.extend(of_kernel),
        }
        message
    }

    /// Parses a rule. Returns `None` if it is not Swarmlite's.
    fn parse(message: &RuleMessage) -> Option<RoutingPolicy> {
        let (mut priority, mut table) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Priority(number) => priority = Some(*number),
                RuleAttribute::Table(number) => table = Some(*number),
                _ => {}
            }
        }
        match (priority?, message.header.action) {
            (SKIP_PRIORITY, RuleAction::Goto) => Some(RoutingPolicy::SkipUnmarked),
            (MARKED_PRIORITY, RuleAction::ToTable) => {
                table.filter(|table| table & SWARMLITE_MARK_MASK == TO_CONTAINERS).map(RoutingPolicy::Marked)
            }
            (UNREACHABLE_PRIORITY, RuleAction::Unreachable) => Some(RoutingPolicy::Unreachable),
            (END_PRIORITY, RuleAction::Nop) => Some(RoutingPolicy::End),
            (GATEWAY_PRIORITY, RuleAction::ToTable) if table == Some(TO_CONTAINERS) => Some(RoutingPolicy::Gateway),
            (FALLBACK_PRIORITY, RuleAction::ToTable) if table == Some(TO_CONTAINERS) => Some(RoutingPolicy::Fallback),
            _ => None,
        }
    }
}
