//! Reads and changes the ingress network in the host's network namespace.

pub(super) mod policies;

use super::apply::{SOURCE_PORTS, add_tunnel, address_message, neighbor_entry, vxlan_fdb_entry};
use super::netlink::{Link, Neighbor, Netlink};
use super::observe::{is_static, vxlan_destination};
use super::tunnels::{TunnelLinks, Tunnels};
use super::{firewall, namespace, sysctl};
use crate::balance::{ENCRYPTED_MESH_LINK, MESH_LINK};
use crate::fabric::FabricError;
use crate::ingress::{
    GATEWAY, Ingress, IngressChange, IngressContainer, IngressPeer, IngressRoute, IngressTunnel, STALE_ROUTE,
};
use crate::overlay::Tunnel;
use crate::{Mac, VethName};
use ipnet::{IpNet, Ipv4Net};
use model::Vni;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteScope};
use rtnetlink::{LinkUnspec, LinkVeth, LinkVxlan, RouteMessageBuilder};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd as _;

/// The MAC address of the host's end of each veth pair. If the kernel chose one, udev would replace it a moment later
/// (`MACAddressPolicy=persistent`), and a container that had already resolved its gateway would be cut off.
const GATEWAY_MAC: Mac = Mac([0x02, 0x53, 169, 254, 83, 83]);
/// The names of the tunnel devices.
const TUNNEL_LINKS: [&str; 2] = [MESH_LINK, ENCRYPTED_MESH_LINK];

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

/// The ingress network, open for changes.
struct OpenIngress<'a> {
    host: &'a Netlink,
    tunnels: &'a Tunnels,
    /// The tunnel devices, once they have been looked up.
    links: Option<TunnelLinks>,
}

/// Finds the working tunnel devices.
fn tunnel_links(links: &[Link], addresses: &[(u32, IpNet)], tunnels: &Tunnels) -> TunnelLinks {
    let is_working = |link: &&Link| link.is_up && address_of(link, addresses).is_some();
    let find = |name: &str| links.iter().find(|link| link.name == name).filter(is_working);
    tunnels.links(tunnels.ingress(), find(MESH_LINK), find(ENCRYPTED_MESH_LINK))
}

fn address_of(link: &Link, addresses: &[(u32, IpNet)]) -> Option<Ipv4Addr> {
    addresses.iter().find_map(|(of, address)| match address {
        IpNet::V4(v4) if *of == link.index => Some(v4.addr()),
        _ => None,
    })
}

/// Reads the state of the ingress network.
pub(super) async fn read_state(host: &Netlink, tunnels: &Tunnels) -> io::Result<Ingress> {
    let links = host.links().await?;
    let veths: Vec<_> = links.iter().filter_map(|link| Some((VethName::from_host_end(&link.name)?, link))).collect();
    let policies = policies::read(host).await?;
    let mut found = Ingress { policies, firewall: firewall::read_state().await, ..Ingress::default() };
    if veths.is_empty() && !links.iter().any(|link| link.name.starts_with(MESH_LINK)) {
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
    let devices = tunnel_links(&links, &observed.addresses, tunnels);
    let Ok(sender) = devices.sender() else { return Ok(found) };
    let (mut vxlan, mut tap) = (None, None);
    let mut peers: Option<BTreeMap<Ipv4Addr, IngressPeer>> = None;
    if let Some(link) = &devices.vxlan
        && let Some((vni, local, port)) = link.tunnel
    {
        vxlan = observed.tunnel(link, vni, &Tunnel { local, port, mtu: link.mtu, encrypted_for: None });
        let fdb = host.neighbors_of(link.index, AddressFamily::Bridge).await?;
        let nodes: BTreeMap<Mac, IpAddr> =
            fdb.iter().filter_map(|entry| Some((entry.mac, vxlan_destination(entry)?))).collect();
        peers = Some(observed.peers(link, |mac| nodes.get(&mac).copied()));
    }
    if let (Some(link), Some(vni)) = (&devices.tap, tunnels.ingress()) {
        tap = tunnels.encrypted.tunnel(vni).and_then(|tunnel| observed.tunnel(link, vni, &tunnel));
        found.keys = tunnels.encrypted.keys(vni);
        let mut of_tap = observed.peers(link, |mac| tunnels.encrypted.node(vni, mac));
        // A peer counts only if both devices have it.
        of_tap.retain(|address, peer| peers.as_ref().is_none_or(|of_vxlan| of_vxlan.get(address) == Some(&*peer)));
        peers = Some(of_tap);
    }
    (found.tunnel, found.receiver) = devices.by_role(vxlan, tap);
    found.peers = peers.unwrap_or_default();
    let receiver = devices.receiver();
    let next_hop = |route: &KernelRoute| match route.via {
        Some(via) if route.link == sender => Some((route.route, via)),
        Some(_) if Some(route.link) == receiver => Some((route.route, STALE_ROUTE)),
        _ => None,
    };
    found.routes.extend(observed.routes.iter().filter_map(next_hop));
    Ok(found)
}

/// Applies the changes in order, and returns the first error. A failure does not stop the rest, because few changes
/// depend on each other. However, if the tunnel cannot be created or switched, the remaining device gets no routes and
/// is not removed. Traffic that must be encrypted would otherwise use the VXLAN device.
pub(super) async fn apply(host: &Netlink, tunnels: &Tunnels, changes: &[IngressChange]) -> Result<(), FabricError> {
    let (mut open, mut outcome) = (OpenIngress { host, tunnels, links: None }, Ok(()));
    let mut has_tunnel = true;
    for change in changes {
        if !has_tunnel && matches!(change, IngressChange::AddRoute(..) | IngressChange::RemoveReceiver) {
            continue;
        }
        let result = open.change(change).await;
        if matches!(change, IngressChange::CreateTunnel(_) | IngressChange::SwapTunnels) {
            has_tunnel = result.is_ok();
        }
        outcome = outcome.and(result.map_err(|error| FabricError::new(describe(change), error)));
    }
    outcome
}

fn describe(change: &IngressChange) -> String {
    match change {
        IngressChange::RemoveVeth(_) => "detach a container from the ingress network".into(),
        IngressChange::RemoveTunnel => "remove the ingress network's tunnel".into(),
        IngressChange::CreateTunnel(tunnel) | IngressChange::CreateReceiver(tunnel) => {
            format!("create the ingress network's tunnel on UDP port {}", tunnel.port)
        }
        IngressChange::SwapTunnels => "switch the encryption of the ingress network".into(),
        IngressChange::RemoveReceiver => "remove the ingress network's previous tunnel".into(),
        IngressChange::SetKeys(_) => "change the encryption keys of the ingress network".into(),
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

async fn create_vxlan(host: &Netlink, tunnel: &IngressTunnel) -> io::Result<()> {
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
    add_tunnel(host, message).await
}

/// Creates the TAP device in a namespace of its own, and moves it to the host once it has its MAC address. A TAP device
/// starts with a random address, which udev would replace, possibly after Swarmlite has set its own.
async fn create_tap(host: &Netlink, tunnels: &Tunnels, tunnel: &IngressTunnel) -> io::Result<()> {
    remove_tap(host, tunnels).await?;
    let (of_host, temporary) = (namespace::of_thread()?, namespace::anonymous().await?);
    let IngressTunnel { vni, local, port, mtu, mac, encrypted_for, .. } = *tunnel;
    tunnels.create(vni, &Tunnel { local, port, mtu, encrypted_for }, &temporary, ENCRYPTED_MESH_LINK).await?;
    tunnels.set_ingress(Some(vni));
    let netlink = Netlink::inside(&temporary).await?;
    let link = netlink.index(ENCRYPTED_MESH_LINK).await?;
    netlink.set_link(LinkUnspec::new_with_index(link).address(mac.0.to_vec()).mtu(mtu).build()).await?;
    netlink.set_link(LinkUnspec::new_with_index(link).setns_by_fd(of_host.as_raw_fd()).build()).await
}

async fn remove_tap(host: &Netlink, tunnels: &Tunnels) -> io::Result<()> {
    if let Some(network) = tunnels.ingress() {
        tunnels.remove(network);
        tunnels.set_ingress(None);
    }
    host.remove_link(ENCRYPTED_MESH_LINK).await
}

/// Creates a veth pair. The container's end stays in this namespace until the engine moves it.
async fn add_veth(host: &Netlink, name: &VethName, container: &IngressContainer) -> io::Result<()> {
    let (outer, inner) = (name.host_end(), name.container_end());
    host.remove_link(&outer).await?;
    let mut pair = LinkVeth::new(&inner, &outer).address(container.mac.0.to_vec());
    let mut peer = LinkUnspec::new_with_name(&outer).address(GATEWAY_MAC.0.to_vec());
    // Both ends get this MTU.
    if let Some(tunnel) = host.links_named(&TUNNEL_LINKS).await?.pop() {
        (pair, peer) = (pair.mtu(tunnel.mtu), peer.mtu(tunnel.mtu));
    }
    host.add_link(pair.set_info_data(InfoData::Veth(InfoVeth::Peer(peer.build()))).build()).await?;
    configure_container(host, name, container).await
}

async fn configure_container(host: &Netlink, name: &VethName, container: &IngressContainer) -> io::Result<()> {
    let name = name.host_end();
    sysctl::set(&name).await?;
    let link = host.index(&name).await?;
    host.set_link(LinkUnspec::new_with_index(link).up().build()).await?;
    host.add_address(address_message(link, IpNet::from(IpAddr::from(GATEWAY)))).await?;
    host.put_neighbor(neighbor_entry(link, container.address.into(), Some(container.mac))).await?;
    host.put_route(IngressRoute::to(container.address).to_message(link, None)).await
}

// === impl OpenIngress ===

impl OpenIngress<'_> {
    async fn change(&mut self, change: &IngressChange) -> io::Result<()> {
        let (host, tunnels) = (self.host, self.tunnels);
        match change {
            IngressChange::RemoveVeth(name) => host.remove_link(&name.host_end()).await,
            IngressChange::RemovePolicy(policy) => policies::remove(host, *policy).await,
            IngressChange::AddPolicy(policy) => policies::add(host, *policy).await,
            IngressChange::RemoveTunnel => {
                self.links = None;
                remove_tap(host, tunnels).await?;
                host.remove_link(MESH_LINK).await
            }
            IngressChange::CreateTunnel(tunnel) => self.create_tunnel(tunnel, tunnel.is_encrypted()).await,
            IngressChange::CreateReceiver(tunnel) => self.create_tunnel(tunnel, !tunnel.is_encrypted()).await,
            IngressChange::SwapTunnels => {
                let links = self.links().await?;
                let is_encrypting = links.is_encrypting;
                let network = links.receiver().and(tunnels.ingress());
                let network = network.ok_or_else(|| io::Error::other("the new tunnel does not exist"))?;
                tunnels.set_encrypting(network, !is_encrypting);
                self.links = None;
                Ok(())
            }
            IngressChange::RemoveReceiver => {
                let is_encrypting = self.links().await?.is_encrypting;
                self.links = None;
                if is_encrypting { host.remove_link(MESH_LINK).await } else { remove_tap(host, tunnels).await }
            }
            IngressChange::SetKeys(keys) => {
                if let Some(network) = tunnels.ingress() {
                    tunnels.encrypted.set_keys(network, keys);
                }
                Ok(())
            }
            IngressChange::RemovePeer(address, peer) => self.remove_peer(*address, peer).await,
            IngressChange::AddPeer(address, peer) => self.add_peer(*address, peer).await,
            IngressChange::RemoveRoute(route) => {
                for link in self.links().await?.indexes() {
                    host.remove_route(route.to_message(link, None)).await?;
                }
                Ok(())
            }
            // This atomically replaces a route through the other tunnel.
            IngressChange::AddRoute(route, through) => {
                let link = self.links().await?.sender()?;
                host.put_route(route.to_message(link, Some(*through))).await
            }
            IngressChange::SetFirewall(desired) => firewall::set(*desired).await,
            IngressChange::AddVeth(name, container) => add_veth(host, name, container).await,
            IngressChange::ConfigureContainer(name, container) => configure_container(host, name, container).await,
        }
    }

    async fn links(&mut self) -> io::Result<&TunnelLinks> {
        let links = match self.links.take() {
            Some(links) => links,
            None => {
                let links = self.host.links_named(&TUNNEL_LINKS).await?;
                tunnel_links(&links, &self.host.addresses().await?, self.tunnels)
            }
        };
        Ok(self.links.insert(links))
    }

    /// Creates a tunnel device. `is_encrypting` says whether the TAP device sends afterward. Both devices have the same
    /// addresses, so a connection can move between them.
    async fn create_tunnel(&mut self, tunnel: &IngressTunnel, is_encrypting: bool) -> io::Result<()> {
        let (host, tunnels) = (self.host, self.tunnels);
        self.links = None;
        let name = if tunnel.is_encrypted() {
            create_tap(host, tunnels, tunnel).await?;
            ENCRYPTED_MESH_LINK
        } else {
            create_vxlan(host, tunnel).await?;
            MESH_LINK
        };
        if let Some(network) = tunnels.ingress() {
            tunnels.set_encrypting(network, is_encrypting);
        }
        sysctl::set(name).await?;
        let link = host.index(name).await?;
        host.add_address(address_message(link, IpNet::from(IpAddr::from(tunnel.address)))).await?;
        host.set_link(LinkUnspec::new_with_index(link).up().build()).await
    }

    async fn add_peer(&mut self, address: Ipv4Addr, peer: &IngressPeer) -> io::Result<()> {
        let (host, tunnels) = (self.host, self.tunnels);
        let links = self.links().await?;
        if let Some(vxlan) = &links.vxlan {
            host.put_neighbor(vxlan_fdb_entry(vxlan.index, peer.mac, Some(peer.node))).await?;
        }
        if let Some(network) = tunnels.ingress() {
            tunnels.encrypted.set_node(network, peer.mac, Some(peer.node));
        }
        for link in links.indexes() {
            host.put_neighbor(neighbor_entry(link, address.into(), Some(peer.mac))).await?;
        }
        Ok(())
    }

    async fn remove_peer(&mut self, address: Ipv4Addr, peer: &IngressPeer) -> io::Result<()> {
        let (host, tunnels) = (self.host, self.tunnels);
        let links = self.links().await?;
        for link in links.indexes() {
            host.remove_neighbor(neighbor_entry(link, address.into(), None)).await?;
        }
        if let Some(network) = tunnels.ingress() {
            tunnels.encrypted.set_node(network, peer.mac, None);
        }
        match &links.vxlan {
            Some(vxlan) => host.remove_neighbor(vxlan_fdb_entry(vxlan.index, peer.mac, None)).await,
            None => Ok(()),
        }
    }
}

// === impl KernelDump ===

impl KernelDump {
    /// Returns the permanent neighbor entries of an interface.
    fn static_neighbors(&self, link: &Link) -> impl Iterator<Item = (Ipv4Addr, Mac)> {
        let of_link = self.neighbors.iter().filter(|entry| entry.link == link.index && is_static(entry));
        of_link.filter_map(|entry| match entry.address? {
            IpAddr::V4(address) => Some((address, entry.mac)),
            IpAddr::V6(_) => None,
        })
    }

    /// Returns the container behind an interface, if it is fully configured.
    fn container(&self, link: &Link) -> Option<IngressContainer> {
        let (address, mac) = self.static_neighbors(link).next()?;
        let is_route = |entry: &KernelRoute| entry.link == link.index && entry.route == IngressRoute::to(address);
        let is_complete =
            link.is_up && address_of(link, &self.addresses) == Some(GATEWAY) && self.routes.iter().any(is_route);
        is_complete.then_some(IngressContainer { address, mac })
    }

    fn tunnel(&self, link: &Link, vni: Vni, tunnel: &Tunnel) -> Option<IngressTunnel> {
        let Tunnel { local, port, encrypted_for, .. } = *tunnel;
        let (mac, address) = (link.mac?, address_of(link, &self.addresses)?);
        Some(IngressTunnel { vni, local, port, mtu: link.mtu, mac, address, encrypted_for })
    }

    /// Returns the peers of a tunnel device. `node` looks up the device's forwarding entry for a MAC address.
    fn peers(&self, link: &Link, node: impl Fn(Mac) -> Option<IpAddr>) -> BTreeMap<Ipv4Addr, IngressPeer> {
        self.static_neighbors(link).filter_map(|(at, mac)| Some((at, IngressPeer { mac, node: node(mac)? }))).collect()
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
