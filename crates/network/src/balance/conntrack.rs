//! The connections that the kernel follows in this thread's network namespace, and their end.

use super::conn_reset::provoke_reset;
use super::netlink::{NESTED, NFGENMSG_BYTES, NetlinkSocket, attribute, find_attribute};
use model::Protocol;
use rustix::io::Errno;
use rustix::net::netlink;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const GET_FLOWS: u16 = 0x101;
const DELETE_FLOW: u16 = 0x102;
/// How many there are here.
const GET_COUNT: u16 = 0x105;
const DESTROY_SOCKET: u16 = 21;
/// The bit of a flow's state that says that an answer has come.
const SEEN_REPLY: u32 = 2;

/// A connection, or what stands for one in UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// The protocol's number.
    pub protocol: u8,
    /// Who began it.
    pub source: SocketAddr,
    /// Where it was to go.
    pub destination: SocketAddr,
    /// Whose answers it gets: where it really went.
    pub backend: SocketAddr,
    /// An answer has come.
    pub has_reply: bool,
}

/// A protocol's number in packets.
pub(crate) fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
        Protocol::Sctp => 132,
    }
}

/// Ends the flows that are chosen, and says how many those were.
pub(super) fn delete_matching(should_delete: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let table = NetlinkSocket::open(netlink::NETFILTER)?;
    // Whoever wants a list has the kernel go through those of the whole machine.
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
        // Who has no answer yet asks again, and then is sent to somebody else.
        if flow.protocol == protocol_number(Protocol::Tcp) && flow.has_reply {
            // Whoever waits for an answer hears at once that none will come. Without it, as in kernels that cannot do that, a
            // sender is told with its next packet. The socket may also be closed already.
            let _ = sockets.request(DESTROY_SOCKET, &flow.sock_diag_request());
        }
        let family = if flow.destination.is_ipv4() { 2 } else { 10 };
        let body = [&[family, 0, 0, 0], attribute(NESTED | 1, key).as_slice()].concat();
        match table.request(DELETE_FLOW, &body) {
            Err(error) if error.raw_os_error() != Some(Errno::NOENT.raw_os_error()) => return Err(error),
            _ => {}
        }
        if flow.protocol == protocol_number(Protocol::Tcp)
            && let (SocketAddr::V4(client), SocketAddr::V4(server)) = (flow.source, flow.destination)
        {
            // A client elsewhere that waits for an answer. One that this does not reach is told with its next packet, too.
            let _ = provoke_reset(client, server);
        }
    }
    Ok(chosen.len())
}

// === impl Flow ===

impl Flow {
    /// A flow, and the kernel's own words for it.
    fn parse(attributes: &[u8]) -> Option<(Flow, Vec<u8>)> {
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

    /// Whether its ends know each other, so that it cannot go on with somebody else.
    pub fn is_established(&self) -> bool {
        [Protocol::Tcp, Protocol::Sctp].map(protocol_number).contains(&self.protocol) && self.has_reply
    }

    /// What the kernel calls the socket that began it.
    fn sock_diag_request(&self) -> Vec<u8> {
        let octets = |address: IpAddr| match address {
            IpAddr::V4(v4) => Ipv6Addr::from_bits(u128::from(v4.to_bits()) << 96).octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let family = if self.destination.is_ipv4() { 2 } else { 10 };
        let mut bytes = vec![family, self.protocol, 0, 0];
        bytes.extend(u32::MAX.to_ne_bytes());
        bytes.extend(self.source.port().to_be_bytes());
        bytes.extend(self.destination.port().to_be_bytes());
        bytes.extend(octets(self.source.ip()));
        bytes.extend(octets(self.destination.ip()));
        // On any interface, and whichever socket that is.
        bytes.extend([0; 4]);
        bytes.extend([0xff; 8]);
        bytes
    }
}

/// The two ends and the protocol in a direction of a flow. Protocols without ports have port 0.
fn parse_tuple(tuple: &[u8]) -> Option<(SocketAddr, SocketAddr, u8)> {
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
