//! Applies planned overlay network changes ([`OverlayStep`]) to the kernel over netlink. Each network has its own
//! namespace, with a bridge, a tunnel to the other nodes and a veth pair for each container.

use super::namespace::Namespaces;
use super::netlink::Netlink;
use super::observe::{BRIDGE_NF_SYSCTLS, is_bridge_entry, is_static, tunnel_ports, vxlan_destination};
use super::tunnels::{TunnelLinks, Tunnels};
use super::{BRIDGE, TAP, VXLAN, sysctl};
use crate::Mac;
use crate::fabric::FabricError;
use crate::namespace::inside;
use crate::overlay::{Bridge, OverlayChange, OverlayStep, Tunnel, Veth, VethName};
use ipnet::IpNet;
use model::Vni;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkMessage};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use rtnetlink::{AddressMessageBuilder, LinkBridge, LinkBridgePort, LinkUnspec, LinkVeth, LinkVxlan};
use rustix::io::Errno;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of attempts to create a VXLAN device. After a namespace is removed, the kernel takes a moment to
/// remove its VXLAN device, and rejects a new device with the same VNI and port in the meantime.
const MAX_TUNNEL_ATTEMPTS: u32 = 40;
const TUNNEL_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The range of a VXLAN device's UDP source ports. The upper bound is exclusive.
///
/// With the default range, almost every connection in the tunnel gets a different source port. For each new port, both
/// hosts run their NAT rules and add a conntrack entry for each direction. A range of 128 ports limits that cost, and
/// still spreads the traffic over receive queues and equal-cost paths.
pub(super) const SOURCE_PORTS: (u16, u16) = (49_152, 49_280);

/// A network's namespace, open for changes.
struct OpenNetwork<'a> {
    tunnels: &'a Tunnels,
    namespace: Arc<OwnedFd>,
    netlink: Netlink,
    /// The bridge's index and the tunnel devices, once they have been looked up.
    links: Option<(u32, TunnelLinks)>,
}

/// Applies the steps for one network.
pub(super) async fn apply(
    namespaces: &Namespaces,
    tunnels: &Tunnels,
    steps: &[OverlayStep],
) -> Result<(), FabricError> {
    let mut open: Option<OpenNetwork<'_>> = None;
    for step in steps {
        let failed = |error: io::Error| FabricError::new(describe(step), error);
        if step.change == OverlayChange::Remove {
            open = None;
            remove(namespaces, step.network).await.map_err(failed)?;
            tunnels.remove(step.network);
            continue;
        }
        let open = match &mut open {
            Some(open) => open,
            None => {
                let namespace = namespaces.create(step.network).await.map_err(failed)?;
                let netlink = Netlink::inside(&namespace).await.map_err(failed)?;
                open.insert(OpenNetwork { tunnels, namespace, netlink, links: None })
            }
        };
        open.change(step).await.map_err(failed)?;
    }
    Ok(())
}

fn describe(step: &OverlayStep) -> String {
    let network = format!("the network with VXLAN ID {}", step.network);
    match &step.change {
        OverlayChange::Remove => format!("remove {network}"),
        OverlayChange::ConfigureBridge(_) => format!("create the bridge of {network}"),
        OverlayChange::CreateTunnel(tunnel) | OverlayChange::CreateReceiver(tunnel) => {
            format!("create the tunnel of {network} on UDP port {}", tunnel.port)
        }
        OverlayChange::SwapTunnels => format!("switch the encryption of {network}"),
        OverlayChange::RemoveStaleEntries => format!("remove the entries of the previous tunnel of {network}"),
        OverlayChange::RemoveReceiver => format!("remove the previous tunnel of {network}"),
        OverlayChange::SetKeys(_) => format!("change the encryption keys of {network}"),
        OverlayChange::RemoveNeighbor(address) => format!("remove neighbor {address} from {network}"),
        OverlayChange::RemoveFdbEntry(mac) => format!("remove the FDB entry for {mac} from {network}"),
        OverlayChange::AddNeighbor(address, _) => format!("add neighbor {address} to {network}"),
        OverlayChange::AddFdbEntry(mac, node) => format!("add the FDB entry for {mac} via {node} to {network}"),
        OverlayChange::AddVeth(_) => format!("attach a container to {network}"),
        OverlayChange::RemoveVeth(_) => format!("detach a container from {network}"),
    }
}

async fn remove(namespaces: &Namespaces, network: Vni) -> io::Result<()> {
    if let Some(namespace) = namespaces.open(network).await? {
        // Remove the tunnels explicitly, because namespace cleanup is asynchronous.
        let netlink = Netlink::inside(&namespace).await?;
        netlink.remove_link(VXLAN).await?;
        netlink.remove_link(TAP).await?;
    }
    namespaces.remove(network).await
}

/// Adds advice to the error for a missing `vxlan` module.
fn explain_vxlan_error(error: io::Error) -> io::Error {
    if error.raw_os_error() != Some(Errno::OPNOTSUPP.raw_os_error()) {
        return error;
    }
    io::Error::other(
        "the kernel module `vxlan` was not found: reboot if the kernel was upgraded since boot; on Ubuntu 22.04 for Raspberry Pi, install `linux-modules-extra-raspi`",
    )
}

/// Explains "Exchange full", the kernel's error for a bridge with no free port.
fn explain_bridge_error(error: io::Error) -> io::Error {
    if error.raw_os_error() != Some(Errno::XFULL.raw_os_error()) {
        return error;
    }
    io::Error::new(error.kind(), "the network has too many containers on this node (a Linux bridge has 1023 ports)")
}

/// Creates a VXLAN device.
pub(super) async fn add_tunnel(host: &Netlink, message: impl Fn() -> LinkMessage) -> io::Result<()> {
    let mut attempts = 1;
    while let Err(error) = host.add_link(message()).await {
        if error.raw_os_error() != Some(Errno::EXIST.raw_os_error()) {
            return Err(explain_vxlan_error(error));
        }
        if attempts == MAX_TUNNEL_ATTEMPTS {
            return Err(io::Error::other(
                "another VXLAN device on this host uses this ID and port: check whether the host is also in a \
                 Docker swarm",
            ));
        }
        attempts += 1;
        tokio::time::sleep(TUNNEL_RETRY_DELAY).await;
    }
    Ok(())
}

// === impl OpenNetwork ===

impl OpenNetwork<'_> {
    async fn change(&mut self, step: &OverlayStep) -> io::Result<()> {
        let (network, tunnels) = (step.network, self.tunnels);
        match &step.change {
            OverlayChange::Remove => Ok(()),
            OverlayChange::ConfigureBridge(bridge) => self.create_bridge(bridge).await,
            OverlayChange::CreateTunnel(tunnel) => self.create_tunnel(network, tunnel, tunnel.is_encrypted()).await,
            OverlayChange::CreateReceiver(tunnel) => self.create_tunnel(network, tunnel, !tunnel.is_encrypted()).await,
            OverlayChange::SwapTunnels => {
                let is_encrypting = self.links(network).await?.1.is_encrypting;
                tunnels.set_encrypting(network, !is_encrypting);
                self.links = None;
                Ok(())
            }
            OverlayChange::RemoveStaleEntries => self.remove_stale_entries(network).await,
            OverlayChange::RemoveReceiver => {
                let is_encrypting = self.links(network).await?.1.is_encrypting;
                self.links = None;
                if is_encrypting {
                    return self.netlink.remove_link(VXLAN).await;
                }
                tunnels.remove(network);
                self.netlink.remove_link(TAP).await
            }
            OverlayChange::SetKeys(keys) => {
                tunnels.encrypted.set_keys(network, keys);
                Ok(())
            }
            OverlayChange::AddNeighbor(address, mac) => {
                let link = self.neighbor_link(network).await?;
                self.netlink.put_neighbor(neighbor_entry(link, *address, Some(*mac))).await
            }
            OverlayChange::RemoveNeighbor(address) => {
                let link = self.neighbor_link(network).await?;
                self.netlink.remove_neighbor(neighbor_entry(link, *address, None)).await
            }
            OverlayChange::AddFdbEntry(mac, node) => {
                let (sender, is_encrypting) = self.sender(network).await?;
                tunnels.encrypted.set_node(network, *mac, Some(*node));
                if !is_encrypting {
                    self.netlink.put_neighbor(vxlan_fdb_entry(sender, *mac, Some(*node))).await?;
                }
                // This atomically replaces an entry that points to the other tunnel.
                self.netlink.put_neighbor(bridge_fdb_entry(sender, *mac)).await
            }
            OverlayChange::RemoveFdbEntry(mac) => {
                let (sender, is_encrypting) = self.sender(network).await?;
                self.netlink.remove_neighbor(bridge_fdb_entry(sender, *mac)).await?;
                tunnels.encrypted.set_node(network, *mac, None);
                if is_encrypting {
                    return Ok(());
                }
                self.netlink.remove_neighbor(vxlan_fdb_entry(sender, *mac, None)).await
            }
            OverlayChange::AddVeth(veth) => {
                // A container can do without an encrypted tunnel that only receives.
                if !matches!(self.sender(network).await, Ok((_, false))) {
                    tunnels.encrypted.check(network)?;
                }
                self.add_veth(veth).await
            }
            OverlayChange::RemoveVeth(name) => self.remove_veth(name).await,
        }
    }

    /// Returns the bridge's index and the tunnel devices.
    async fn links(&mut self, network: Vni) -> io::Result<&(u32, TunnelLinks)> {
        let links = match self.links.take() {
            Some(links) => links,
            None => {
                let links = self.netlink.links_named(&[BRIDGE, VXLAN, TAP]).await?;
                (self.netlink.index(BRIDGE).await?, tunnel_ports(&links, self.tunnels, network))
            }
        };
        Ok(self.links.insert(links))
    }

    /// Returns the index of the device that sends, and whether it encrypts.
    async fn sender(&mut self, network: Vni) -> io::Result<(u32, bool)> {
        let (_, ports) = self.links(network).await?;
        Ok((ports.sender()?, ports.is_encrypting))
    }

    /// Returns the interface that holds the neighbor entries of remote containers, and answers ARP and NDP requests for
    /// them: the tunnel, or the bridge if the tunnel is encrypted.
    async fn neighbor_link(&mut self, network: Vni) -> io::Result<u32> {
        let (bridge, ports) = self.links(network).await?;
        if ports.is_encrypting { Ok(*bridge) } else { ports.sender() }
    }

    /// Removes the entries of the tunnel that does not send. A VXLAN device without FDB entries drops every frame, even
    /// those that the bridge floods to it after the TAP device has disappeared.
    async fn remove_stale_entries(&mut self, network: Vni) -> io::Result<()> {
        let (bridge, ports) = self.links(network).await?.clone();
        if let Some(link) = ports.receiver() {
            for entry in self.netlink.neighbors_of(link, AddressFamily::Bridge).await? {
                if is_bridge_entry(&entry) {
                    self.netlink.remove_neighbor(bridge_fdb_entry(link, entry.mac)).await?;
                } else if vxlan_destination(&entry).is_some() {
                    self.netlink.remove_neighbor(vxlan_fdb_entry(link, entry.mac, None)).await?;
                }
            }
        }
        let Some(link) = (if ports.is_encrypting { ports.receiver() } else { Some(bridge) }) else { return Ok(()) };
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            for entry in self.netlink.neighbors_of(link, family).await? {
                if let Some(address) = entry.address.filter(|_| is_static(&entry)) {
                    self.netlink.remove_neighbor(neighbor_entry(link, address, None)).await?;
                }
            }
        }
        Ok(())
    }

    async fn create_bridge(&self, bridge: &Bridge) -> io::Result<()> {
        inside(&self.namespace, || BRIDGE_NF_SYSCTLS.iter().try_for_each(|path| switch_off(path))).await?;
        let loopback = self.netlink.index("lo").await?;
        self.netlink.set_link(LinkUnspec::new_with_index(loopback).up().build()).await?;
        if self.netlink.link(BRIDGE).await?.is_none() {
            sysctl::raise_neighbor_limits().await;
            // The network has no other bridges, so it needs no forwarding delay.
            let message = LinkBridge::new(BRIDGE).forward_delay(0).mcast_snooping(false).build();
            self.netlink.add_link(message).await?;
        }
        let index = self.netlink.index(BRIDGE).await?;
        let message = LinkUnspec::new_with_index(index).address(bridge.mac.0.to_vec()).mtu(bridge.mtu).up().build();
        self.netlink.set_link(message).await?;
        for (link, address) in self.netlink.addresses().await? {
            if link == index && !bridge.addresses.contains(&address) && !super::observe::is_link_local(address.addr()) {
                self.netlink.remove_address(address_message(index, address)).await?;
            }
        }
        for address in &bridge.addresses {
            self.netlink.add_address(address_message(index, *address)).await?;
        }
        // Reattach containers whose bridge was removed by another process.
        for link in self.netlink.links().await?.iter().filter(|link| VethName::from_bridge_end(&link.name).is_some()) {
            self.netlink.set_link(LinkUnspec::new_with_index(link.index).controller(index).up().build()).await?;
        }
        Ok(())
    }

    /// Creates a tunnel device. `is_encrypting` says whether the network's TAP device sends afterward.
    async fn create_tunnel(&mut self, network: Vni, tunnel: &Tunnel, is_encrypting: bool) -> io::Result<()> {
        self.links = None;
        let name = if tunnel.is_encrypted() { TAP } else { VXLAN };
        self.netlink.remove_link(name).await?;
        self.tunnels.set_encrypting(network, is_encrypting);
        if tunnel.is_encrypted() {
            self.tunnels.create(network, tunnel, &self.namespace, name).await?;
        } else {
            self.create_vxlan(network, tunnel).await?;
        }
        let (bridge, index) = (self.netlink.index(BRIDGE).await?, self.netlink.index(name).await?);
        self.netlink.set_link(LinkUnspec::new_with_index(index).controller(bridge).mtu(tunnel.mtu).build()).await?;
        // The bridge forwards nothing between isolated ports, so no frame can loop or leave again unencrypted.
        // Set this on both tunnels, because the other one may be from an earlier release.
        for link in self.netlink.links().await? {
            if link.bridge == Some(bridge) && [VXLAN, TAP].contains(&link.name.as_str()) {
                let port = LinkBridgePort::new(link.index).learning(false).neigh_suppress(true).isolated(true);
                self.netlink.set_link(port.build()).await?;
            }
        }
        self.netlink.set_link(LinkUnspec::new_with_index(index).up().build()).await
    }

    async fn create_vxlan(&self, network: Vni, tunnel: &Tunnel) -> io::Result<()> {
        // A VXLAN device's UDP socket stays in the namespace of the device's creator. Send the request from the host's
        // namespace, so that the socket can reach other nodes. The device itself goes into the network's namespace.
        let host = Netlink::host()?;
        let message = || {
            let message = LinkVxlan::new(VXLAN, network.0).port(tunnel.port).learning(false).proxy(true).udp_csum(true);
            let message = message.port_range(SOURCE_PORTS.0, SOURCE_PORTS.1);
            let message = match tunnel.local {
                IpAddr::V4(local) => message.local(local),
                IpAddr::V6(local) => message.local6(local),
            };
            message.mtu(tunnel.mtu).setns_by_fd(self.namespace.as_raw_fd()).build()
        };
        add_tunnel(&host, message).await?;
        Ok(())
    }

    async fn add_veth(&self, veth: &Veth) -> io::Result<()> {
        self.remove_veth(&veth.name).await?;
        let host = Netlink::host()?;
        let missing = || io::Error::other("the network's bridge does not exist");
        let bridge = self.netlink.link(BRIDGE).await?.ok_or_else(missing)?;
        let (inner, outer) = (veth.name.bridge_end(), veth.name.container_end());
        let peer = LinkUnspec::new_with_name(&inner).mtu(bridge.mtu).setns_by_fd(self.namespace.as_raw_fd()).build();
        let pair = LinkVeth::new(&outer, &inner).set_info_data(InfoData::Veth(InfoVeth::Peer(peer)));
        host.add_link(pair.mtu(bridge.mtu).address(veth.mac.0.to_vec()).build()).await?;
        let index = self.netlink.index(&inner).await?;
        let port = LinkUnspec::new_with_index(index).controller(bridge.index).up().build();
        self.netlink.set_link(port).await.map_err(explain_bridge_error)
    }

    /// Removing one end of a veth pair removes both.
    async fn remove_veth(&self, name: &VethName) -> io::Result<()> {
        self.netlink.remove_link(&name.bridge_end()).await
    }
}

#[allow(clippy::disallowed_methods)] // writes a sysctl in this thread's network namespace
fn switch_off(path: &str) -> io::Result<()> {
    match std::fs::write(path, "0") {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(super) fn address_message(link: u32, address: IpNet) -> AddressMessage {
    match address {
        IpNet::V4(v4) => {
            AddressMessageBuilder::<Ipv4Addr>::new().index(link).address(v4.addr(), v4.prefix_len()).build()
        }
        IpNet::V6(v6) => {
            let message = AddressMessageBuilder::<Ipv6Addr>::new().index(link).address(v6.addr(), v6.prefix_len());
            let mut message = message.build();
            // Every node uses the same gateway address, so duplicate address detection must be off.
            message.header.flags = AddressHeaderFlags::Nodad;
            message
        }
    }
}

/// Builds a permanent ARP or NDP entry.
pub(super) fn neighbor_entry(link: u32, address: IpAddr, mac: Option<Mac>) -> NeighbourMessage {
    let family = if address.is_ipv6() { AddressFamily::Inet6 } else { AddressFamily::Inet };
    entry(link, family, NeighbourState::Permanent, mac, Some(address))
}

/// Builds the VXLAN device's forwarding database (FDB) entry, which maps a MAC address to a node.
pub(super) fn vxlan_fdb_entry(tunnel: u32, mac: Mac, node: Option<IpAddr>) -> NeighbourMessage {
    let mut entry = entry(tunnel, AddressFamily::Bridge, NeighbourState::Permanent, Some(mac), node);
    entry.header.flags = NeighbourFlags::Own;
    entry
}

/// Builds the bridge's FDB entry, which maps a MAC address to the tunnel.
fn bridge_fdb_entry(tunnel: u32, mac: Mac) -> NeighbourMessage {
    let mut entry = entry(tunnel, AddressFamily::Bridge, NeighbourState::Noarp, Some(mac), None);
    entry.header.flags = NeighbourFlags::Controller;
    entry
}

fn entry(
    link: u32,
    family: AddressFamily,
    state: NeighbourState,
    mac: Option<Mac>,
    address: Option<IpAddr>,
) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    (message.header.ifindex, message.header.family, message.header.state) = (link, family, state);
    message.attributes.extend(mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.0.to_vec())));
    message.attributes.extend(address.map(|address| NeighbourAttribute::Destination(address.into())));
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_vxlan_module_is_explained() {
        let message = |errno: Errno| explain_vxlan_error(errno.into()).to_string();
        assert!(message(Errno::OPNOTSUPP).contains("`vxlan`"));
        assert!(!message(Errno::PERM).contains("vxlan"));
    }
}
