//! Lists and deletes the conntrack entries of the current thread's network namespace.

use super::conn_reset::provoke_reset;
use super::netlink::{NESTED, NFGENMSG_BYTES, NetlinkSocket, attribute, find_attribute};
use model::Protocol;
use rustix::io::Errno;
use rustix::net::netlink;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const GET_FLOWS: u16 = 0x101;
const DELETE_FLOW: u16 = 0x102;
/// Requests the number of entries in this namespace.
const GET_COUNT: u16 = 0x105;
const DESTROY_SOCKET: u16 = 21;
/// The status bit that is set once a reply has been seen.
const SEEN_REPLY: u32 = 2;

/// A conntrack entry: a connection, or a UDP flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// The IP protocol number.
    pub protocol: u8,
    /// The address that opened the flow.
    pub source: SocketAddr,
    /// The original destination.
    pub destination: SocketAddr,
    /// The destination after DNAT, which is the source of replies.
    pub backend: SocketAddr,
    /// Whether a reply has been seen.
    pub has_reply: bool,
}

/// Returns the IP protocol number.
pub(crate) fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
        Protocol::Sctp => 132,
    }
}

/// Deletes the matching flows, and returns their number.
pub(super) fn delete_matching(should_delete: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let table = NetlinkSocket::open(netlink::NETFILTER)?;
    // A dump makes the kernel scan the table of the whole host, so skip the dump if this namespace has no entries.
    if table.request_u32(GET_COUNT)? == 0 {
        return Ok(0);
    }
    let mut chosen = Vec::new();
    table.dump(GET_FLOWS, &[0; NFGENMSG_BYTES], |body| {
        chosen.extend(body.get(NFGENMSG_BYTES..).and_then(Flow::parse).filter(|(flow, _)| should_delete(flow)));
    })?;
    if chosen.is_empty() {
        return Ok(0);
    }
    let sockets = NetlinkSocket::open(netlink::SOCK_DIAG)?;
    for (flow, key) in &chosen {
        // Close only established connections. A client that is still connecting retransmits its SYN, which then goes to
        // another backend.
        if flow.protocol == protocol_number(Protocol::Tcp) && flow.has_reply {
            // If the client is in this namespace, destroy its socket, so that a blocked read fails immediately. Errors
            // are harmless: either the socket is already closed, or the client gets a reset when it next sends a
            // packet.
            let _ = sockets.request(DESTROY_SOCKET, &flow.sock_diag_request());
        }
        let family = if flow.destination.is_ipv4() { 2 } else { 10 }; // AF_INET or AF_INET6
        let body = [&[family, 0, 0, 0], attribute(NESTED | 1, key).as_slice()].concat();
        match table.request(DELETE_FLOW, &body) {
            Err(error) if error.raw_os_error() != Some(Errno::NOENT.raw_os_error()) => return Err(error),
            _ => {}
        }
        if flow.protocol == protocol_number(Protocol::Tcp)
            && let (SocketAddr::V4(client), SocketAddr::V4(server)) = (flow.source, flow.destination)
        {
            // Reset a remote client that is waiting for data. If this attempt fails, the client gets a reset when it
            // next sends a packet.
            let _ = provoke_reset(client, server);
        }
    }
    Ok(chosen.len())
}

// === impl Flow ===

impl Flow {
    /// Parses an entry. Also returns its raw tuple, which identifies it for deletion.
    fn parse(attributes: &[u8]) -> Option<(Flow, Vec<u8>)> {
        // The attribute types are 1 (`CTA_TUPLE_ORIG`), 2 (`CTA_TUPLE_REPLY`) and 3 (`CTA_STATUS`).
        let key = find_attribute(attributes, 1)?;
        let (from, to, protocol) = parse_tuple(key)?;
        let (at, ..) = parse_tuple(find_attribute(attributes, 2)?)?;
        let state =
            find_attribute(attributes, 3).and_then(|state| state.first_chunk()).map_or(0, |s| u32::from_be_bytes(*s));
        Some((
            Flow { protocol, source: from, destination: to, backend: at, has_reply: state & SEEN_REPLY != 0 },
            key.to_vec(),
        ))
    }

    /// Returns true for an established TCP or SCTP connection, which cannot move to another backend.
    pub fn is_established(&self) -> bool {
        [Protocol::Tcp, Protocol::Sctp].map(protocol_number).contains(&self.protocol) && self.has_reply
    }

    /// Encodes the `sock_diag` request that identifies the client's socket.
    fn sock_diag_request(&self) -> Vec<u8> {
        let octets = |address: IpAddr| match address {
            IpAddr::V4(v4) => Ipv6Addr::from_bits(u128::from(v4.to_bits()) << 96).octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let family = if self.destination.is_ipv4() { 2 } else { 10 }; // AF_INET or AF_INET6
        let mut bytes = vec![family, self.protocol, 0, 0];
        bytes.extend(u32::MAX.to_ne_bytes());
        bytes.extend(self.source.port().to_be_bytes());
        bytes.extend(self.destination.port().to_be_bytes());
        bytes.extend(octets(self.source.ip()));
        bytes.extend(octets(self.destination.ip()));
        // Any interface and any socket cookie.
        bytes.extend([0; 4]);
        bytes.extend([0xff; 8]);
        bytes
    }
}

/// Parses the source, destination and protocol of one direction of a flow. Protocols without ports have port 0.
fn parse_tuple(tuple: &[u8]) -> Option<(SocketAddr, SocketAddr, u8)> {
    // The numbers are the `CTA_TUPLE_*`, `CTA_IP_*` and `CTA_PROTO_*` attribute types of `nfnetlink_conntrack.h`.
    let (addresses, rest) = (find_attribute(tuple, 1)?, find_attribute(tuple, 2)?);
    let address = |v4: u16, v6: u16| match find_attribute(addresses, v4) {
        Some(octets) => Some(IpAddr::V4(Ipv4Addr::from(*octets.first_chunk::<4>()?))),
        None => Some(IpAddr::V6(Ipv6Addr::from(*find_attribute(addresses, v6)?.first_chunk::<16>()?))),
    };
    let port = |kind| {
        find_attribute(rest, kind).and_then(|port| port.first_chunk()).map_or(0, |port| u16::from_be_bytes(*port))
    };
    let protocol = *find_attribute(rest, 1)?.first()?;
    Some((SocketAddr::new(address(1, 3)?, port(2)), SocketAddr::new(address(2, 4)?, port(3)), protocol))
}
