//! Connectivity probes on the data path port, the UDP port that carries overlay traffic. Probes are sent as ordinary
//! UDP datagrams. A UDP socket cannot receive them, because the kernel's VXLAN tunnels have already bound the port.
//! They are received with a raw socket instead, which sees every UDP packet that the host's firewall admits.

use super::LinuxFabric;
use crate::fabric::{Fabric as _, FabricError};
use crate::underlay::{Probes, Underlay};
use async_trait::async_trait;
use ipnet::IpNet;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover, set_socket_recv_buffer_size,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, ipproto, socket_with};
use socket2::{SockFilter, SockRef};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::net::UdpSocket;

/// A VXLAN header with VNI 0, which the tunnels drop.
const TUNNEL_HEADER: [u8; 8] = [0x08, 0, 0, 0, 0, 0, 0, 0];
/// The bytes that follow the VXLAN header and identify the packet as a probe.
const MAGIC: [u8; 4] = *b"SLWP";
const UDP_HEADER_BYTES: usize = 8;
const IPV4_HEADER_BYTES: usize = 20;
const IPV6_HEADER_BYTES: usize = 40;
/// The receive buffer, for bursts of probes from many nodes.
const RECV_BUFFER_BYTES: usize = 4 << 20;

/// The maximum number of routes to report to the managers. A host is unlikely to have more, unless it is a network
/// router.
const MAX_ROUTES: usize = 100;

struct LinuxProbes {
    sender: UdpSocket,
    listener: UdpSocket,
    port: u16,
}

impl fmt::Debug for LinuxFabric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinuxFabric").finish_non_exhaustive()
    }
}

#[async_trait]
impl Underlay for LinuxFabric {
    async fn mtu(&self, data_path: IpAddr, peer: Option<IpAddr>) -> Result<u32, FabricError> {
        self.uplink(data_path, peer).await.map(|uplink| uplink.mtu)
    }

    async fn routes(&self) -> Result<Vec<IpNet>, FabricError> {
        let failed = |error: io::Error| FabricError::new("list this host's routes", error);
        let host = self.host_netlink().await?;
        let links = host.links().await.map_err(failed)?;
        let own: Vec<u32> = links.iter().filter(|link| link.name.starts_with("slw")).map(|link| link.index).collect();
        let mut found: Vec<IpNet> = host.routes(|route| destination(&route, &own)).await.map_err(failed)?;
        found.sort();
        found.dedup();
        found.truncate(MAX_ROUTES);
        Ok(found)
    }

    async fn probes(&self, data_path: SocketAddr, peer: Option<IpAddr>) -> io::Result<Box<dyn Probes>> {
        let uplink = self.uplink(data_path.ip(), peer).await.map_err(io::Error::other)?;
        let (local, port) = (uplink.local, data_path.port());
        Ok(Box::new(LinuxProbes { sender: sender(local)?, listener: listener(SocketAddr::new(local, port))?, port }))
    }
}

/// Returns the destination subnet of a route in the main table. Skips host routes, the default route and routes over
/// the excluded interfaces.
fn destination(route: &RouteMessage, excluded_links: &[u32]) -> Option<IpNet> {
    let (mut to, mut table, mut is_own) = (None, u32::from(route.header.table), false);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => to = Some(*address),
            RouteAttribute::Table(number) => table = *number,
            RouteAttribute::Oif(link) => is_own = excluded_links.contains(link),
            _ => {}
        }
    }
    let length = route.header.destination_prefix_length;
    let is_subnet = table == u32::from(RouteHeader::RT_TABLE_MAIN) && (1..32).contains(&length) && !is_own;
    IpNet::new(IpAddr::V4(to.filter(|_| is_subnet)?), length).ok()
}

#[allow(clippy::disallowed_methods)] // this is the real kernel; the simulation has its own `Underlay`
fn sender(from: IpAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((from, 0))?;
    // An oversized probe must not be fragmented.
    match from {
        IpAddr::V4(_) => set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
        IpAddr::V6(_) => set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
    }
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

fn listener(at: SocketAddr) -> io::Result<UdpSocket> {
    let family = if at.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::RAW, flags, Some(ipproto::UDP))?;
    // Attach the filter first, because a raw socket receives packets as soon as it exists.
    SockRef::from(&socket).attach_filter(&probe_filter(at))?;
    bind(&socket, &SocketAddr::new(at.ip(), 0))?;
    set_socket_recv_buffer_size(&socket, RECV_BUFFER_BYTES)?;
    UdpSocket::from_std(std::net::UdpSocket::from(socket))
}

/// Builds a classic BPF filter that accepts only probes. It keeps out the tunnel traffic on the same port, which can
/// reach a million packets per second. Each instruction has an opcode, the jump offsets for true and false, and an
/// operand.
fn probe_filter(at: SocketAddr) -> Vec<SockFilter> {
    const ACCEPT_ALL: u32 = u32::MAX;
    let (port, magic) = (u32::from(at.port()), u32::from_be_bytes(MAGIC));
    let magic_offset = (UDP_HEADER_BYTES + TUNNEL_HEADER.len()) as u32;
    let mut program = match at.is_ipv4() {
        // Load the UDP destination port. On a raw socket, an IPv4 packet starts with a variable-length IP header, which
        // must be skipped. An IPv6 packet starts at the UDP header.
        true => vec![SockFilter::new(0xb1, 0, 0, 0), SockFilter::new(0x48, 0, 0, 2)],
        false => vec![SockFilter::new(0x28, 0, 0, 2)],
    };
    let load = if at.is_ipv4() { 0x40 } else { 0x20 };
    program.extend([
        SockFilter::new(0x15, 0, 3, port),
        SockFilter::new(load, 0, 0, magic_offset),
        SockFilter::new(0x15, 0, 1, magic),
        SockFilter::new(0x06, 0, 0, ACCEPT_ALL),
        SockFilter::new(0x06, 0, 0, 0),
    ]);
    program
}

/// Returns the size of the headers before a probe's payload.
fn header_bytes(ip: IpAddr) -> usize {
    let of_ip = if ip.is_ipv4() { IPV4_HEADER_BYTES } else { IPV6_HEADER_BYTES };
    of_ip + UDP_HEADER_BYTES + TUNNEL_HEADER.len() + MAGIC.len()
}

/// Returns the payload of the first probe in a packet. With generic receive offload (GRO), as on WireGuard links, the
/// kernel merges consecutive datagrams, and a raw socket receives them as one. The first is always the longest.
fn first_payload(payloads: &[u8]) -> &[u8] {
    let next = [&TUNNEL_HEADER[..], &MAGIC].concat();
    &payloads[..payloads.windows(next.len()).position(|bytes| bytes == next).unwrap_or(payloads.len())]
}

#[async_trait]
impl Probes for LinuxProbes {
    async fn send(&self, to: IpAddr, payload: &[u8], bytes: u32) -> io::Result<()> {
        let mut datagram = [&TUNNEL_HEADER[..], &MAGIC, payload].concat();
        let padding = (bytes as usize).saturating_sub(header_bytes(to) + payload.len());
        datagram.resize(datagram.len() + padding, 0);
        self.sender.send_to(&datagram, (to, self.port)).await.map(drop)
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, u32)> {
        let mut packet = vec![0; usize::from(u16::MAX)];
        loop {
            let length = self.listener.recv(&mut packet).await?;
            let is_ipv4 = self.listener.local_addr()?.is_ipv4();
            // Repeat the filter's check, because a packet may have arrived before the filter was attached.
            let (start, before) = match is_ipv4 {
                true => (usize::from(packet[0] & 0x0f) * 4, 0),
                false => (0, IPV6_HEADER_BYTES),
            };
            let Some(datagram) = packet[..length].get(start + UDP_HEADER_BYTES..) else { continue };
            let payload = datagram.get(TUNNEL_HEADER.len()..).and_then(|rest| rest.strip_prefix(&MAGIC));
            if let Some(payloads) = payload {
                let payload = first_payload(payloads);
                let size = before + length - (payloads.len() - payload.len());
                return Ok((payload.to_vec(), u32::try_from(size).unwrap_or(u32::MAX)));
            }
        }
    }
}
