//! Reads the kernel's state for one overlay network.

use super::namespace::Namespaces;
use super::netlink::{Link, Neighbor, Netlink};
use super::tunnels::{TunnelLinks, Tunnels};
use super::{BRIDGE, TAP, VXLAN};
use crate::VethName;
use crate::namespace::inside;
use crate::overlay::{Bridge, Overlay, Tunnel};
use model::Vni;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use std::io;
use std::net::IpAddr;

/// The sysctls that make `br_netfilter` pass bridged frames to the firewall. They are on by default in every namespace
/// and reduce throughput by a fifth. Swarmlite's firewall rules do not need them.
pub(super) const BRIDGE_NF_SYSCTLS: [&str; 3] = [
    "/proc/sys/net/bridge/bridge-nf-call-iptables",
    "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
    "/proc/sys/net/bridge/bridge-nf-call-arptables",
];

pub(super) async fn read_overlay(namespaces: &Namespaces, tunnels: &Tunnels, network: Vni) -> io::Result<Overlay> {
    let mut overlay = Overlay::default();
    let Some(namespace) = namespaces.open(network).await? else { return Ok(overlay) };
    let netlink = Netlink::inside(&namespace).await?;
    let links = netlink.links().await?;
    overlay.veths = links.iter().filter_map(|link| VethName::from_bridge_end(&link.name)).collect();
    let Some(bridge) = links.iter().find(|link| link.name == BRIDGE) else { return Ok(overlay) };
    let is_port = |link: &&Link| link.bridge == Some(bridge.index) && link.is_up;
    let is_complete =
        links.iter().filter(is_port).filter(|link| VethName::from_bridge_end(&link.name).is_some()).count()
            == overlay.veths.len();
    let is_filtered = inside(&namespace, || Ok(BRIDGE_NF_SYSCTLS.iter().any(|path| is_on(path)))).await?;
    if let Some(mac) = bridge.mac.filter(|_| bridge.is_up && is_complete && !is_filtered) {
        let addresses = netlink.addresses().await?.into_iter();
        let own = addresses.filter(|(link, address)| *link == bridge.index && !is_link_local(address.addr()));
        overlay.bridge = Some(Bridge { mac, addresses: own.map(|(_, address)| address).collect(), mtu: bridge.mtu });
    }
    let (ports, encrypted) = (tunnel_ports(&links, tunnels, network), &tunnels.encrypted);
    let vxlan = ports.vxlan.as_ref().and_then(|link| {
        link.tunnel.map(|(_, local, port)| Tunnel { local, port, mtu: link.mtu, encrypted_for: None })
    });
    let tap = ports.tap.as_ref().and_then(|link| Some(Tunnel { mtu: link.mtu, ..encrypted.tunnel(network)? }));
    if tap.is_some() {
        overlay.keys = encrypted.keys(network);
    }
    (overlay.tunnel, overlay.receiver) = ports.by_role(vxlan, tap);
    let Ok(sender) = ports.sender() else { return Ok(overlay) };
    let (neighbor_link, stale_link) = ports.by_role(ports.vxlan.as_ref().map(|link| link.index), Some(bridge.index));
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let entries = netlink.neighbors(family).await?;
        let on = |link: Option<u32>| entries.iter().filter(move |entry| Some(entry.link) == link && is_static(entry));
        overlay.neighbors.extend(on(neighbor_link).filter_map(|entry| Some((entry.address?, entry.mac))));
        overlay.has_stale_entries |= on(stale_link).next().is_some();
    }
    // Each remote MAC address has two forwarding database (FDB) entries. The bridge's entry points to the tunnel, and
    // the tunnel's entry points to the remote node.
    let mut entries = netlink.neighbors(AddressFamily::Bridge).await?;
    let is_stale = |entry: &Neighbor| is_bridge_entry(entry) || vxlan_destination(entry).is_some();
    overlay.has_stale_entries |= entries.iter().any(|entry| Some(entry.link) == ports.receiver() && is_stale(entry));
    entries.retain(|entry| entry.link == sender);
    entries.sort_unstable_by_key(|entry| entry.mac);
    for pair in entries.chunk_by(|one, next| one.mac == next.mac) {
        let mac = pair[0].mac;
        let (of_vxlan, of_tap) = (pair.iter().find_map(vxlan_destination), encrypted.node(network, mac));
        if pair.iter().any(is_bridge_entry) {
            let node = ports.by_role(of_vxlan, of_tap).0;
            overlay.fdb.insert(mac, node.filter(|_| ports.tap.is_none() || node == of_tap));
        } else if of_vxlan.is_some() {
            overlay.fdb.insert(mac, None);
        }
    }
    Ok(overlay)
}

/// Finds the tunnel devices among the working ports of a network's bridge.
pub(super) fn tunnel_ports(links: &[Link], tunnels: &Tunnels, network: Vni) -> TunnelLinks {
    let bridge = links.iter().find(|link| link.name == BRIDGE).map(|link| link.index);
    let is_port = |link: &&Link| link.bridge.is_some() && link.bridge == bridge && link.is_up;
    let port = |name: &str| links.iter().filter(is_port).find(|link| link.name == name);
    tunnels.links(Some(network), port(VXLAN), port(TAP))
}

/// Returns true for a neighbor entry that Swarmlite added, as opposed to one that the kernel learned.
pub(super) fn is_static(entry: &Neighbor) -> bool {
    entry.state == NeighbourState::Permanent
}

/// Returns true for a bridge's FDB entry that leads to a remote container.
pub(super) fn is_bridge_entry(entry: &Neighbor) -> bool {
    entry.state == NeighbourState::Noarp
}

/// Returns the node of a VXLAN device's FDB entry.
pub(super) fn vxlan_destination(entry: &Neighbor) -> Option<IpAddr> {
    entry.address.filter(|_| entry.flags.contains(NeighbourFlags::Own))
}

#[allow(clippy::disallowed_methods)] // /proc/sys must be read on the thread that entered the namespace
fn is_on(path: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.trim() != "0")
}

/// Returns true for an IPv6 link-local address, which the kernel assigns automatically.
pub(super) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}
