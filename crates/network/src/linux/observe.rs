//! Reads the kernel's state for one overlay network.

use super::namespace::Namespaces;
use super::netlink::{Link, Netlink};
use super::{BRIDGE, TUNNEL};
use crate::VethName;
use crate::namespace::inside;
use crate::overlay::{Bridge, Overlay, Tunnel};
use crate::tunnel::EncryptedTunnels;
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

pub(super) async fn read_overlay(
    namespaces: &Namespaces,
    tunnels: &EncryptedTunnels,
    network: Vni,
) -> io::Result<Overlay> {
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
    let Some(tunnel) = links.iter().filter(is_port).find(|link| link.name == TUNNEL) else { return Ok(overlay) };
    let mtu = tunnel.mtu;
    let vxlan = tunnel.tunnel.map(|(_, local, port)| Tunnel { local, port, mtu, encrypted_for: None });
    overlay.tunnel = vxlan.or_else(|| Some(Tunnel { mtu, ..tunnels.tunnel(network)? }));
    overlay.keys = tunnels.keys(network);
    // The interface that holds the neighbor entries of remote containers.
    let neighbor_link =
        if overlay.tunnel.as_ref().is_some_and(|t| t.encrypted_for.is_some()) { bridge.index } else { tunnel.index };
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let entries = netlink.neighbors_of(neighbor_link, family).await?;
        let entries = entries.iter().filter(|entry| entry.state == NeighbourState::Permanent);
        overlay.neighbors.extend(entries.filter_map(|entry| Some((entry.address?, entry.mac))));
    }
    // Each remote MAC address has two forwarding database (FDB) entries. The bridge's entry points to the tunnel, and
    // the tunnel's entry points to the remote node.
    let mut entries = netlink.neighbors_of(tunnel.index, AddressFamily::Bridge).await?;
    entries.sort_unstable_by_key(|entry| entry.mac);
    for pair in entries.chunk_by(|one, next| one.mac == next.mac) {
        let mac = pair[0].mac;
        let node =
            pair.iter().filter(|entry| entry.flags.contains(NeighbourFlags::Own)).find_map(|entry| entry.address);
        if pair.iter().any(|entry| entry.state == NeighbourState::Noarp) {
            overlay.fdb.insert(mac, node.or_else(|| tunnels.node(network, mac)));
        } else if node.is_some() {
            overlay.fdb.insert(mac, None);
        }
    }
    Ok(overlay)
}

#[allow(clippy::disallowed_methods)] // /proc/sys must be read on the thread that entered the namespace
fn is_on(path: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.trim() != "0")
}

/// Returns true for an IPv6 link-local address, which the kernel assigns automatically.
pub(super) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}
