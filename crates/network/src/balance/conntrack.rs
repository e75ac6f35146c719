//! Lists and deletes the conntrack entries of the current thread's network namespace.

use super::conn_reset::provoke_reset;
use super::netlink::{NESTED, NFGENMSG_BYTES, NetlinkSocket, attribute, find_attribute, if_found};
use model::Protocol;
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
/// The TCP states `TIME_WAIT` and `CLOSE`.
const CLOSED_STATES: [u8; 2] = [7, 8];
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
/// The nested attributes `CTA_PROTOINFO`, `CTA_PROTOINFO_TCP` and `CTA_PROTOINFO_TCP_STATE`.
const TCP_STATE_PATH: [u16; 3] = [4, 1, 1];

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

/// A flow as the kernel listed it. Most listed connections are closed, and a client may use the same port for a
/// connection to another backend before the entry is deleted.
struct Entry {
    flow: Flow,
    /// Identifies the entry for deletion. Unlike the original tuple, it contains the backend.
    reply_tuple: Vec<u8>,
    /// Whether a TCP client may still be waiting for the backend.
    is_open: bool,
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
        chosen.extend(body.get(NFGENMSG_BYTES..).and_then(Entry::parse).filter(|entry| should_delete(&entry.flow)));
    })?;
    if chosen.is_empty() {
        return Ok(0);
    }
    let sockets = NetlinkSocket::open(netlink::SOCK_DIAG)?;
    let mut deleted = 0;
    for listed in &chosen {
        // A dump takes milliseconds, in which the backend may accept a connection that was listed as unanswered. The
        // kernel cannot delete one entry conditionally, so read it again right before the deletion.
        let key = listed.key();
        let current = if_found(table.query(GET_FLOWS, &key, Entry::parse))?;
        let Some(Entry { flow, is_open, .. }) = current.filter(|entry| should_delete(&entry.flow)) else { continue };
        // Close only established connections. A client that is still connecting retransmits its SYN, which then goes to
        // another backend.
        if is_open && flow.has_reply {
            // If the client is in this namespace, destroy its socket, so that a blocked read fails immediately. Errors
            // are harmless: either the socket is already closed, or the client gets a reset when it next sends a
            // packet.
            let _ = sockets.request(DESTROY_SOCKET, &flow.sock_diag_request());
        }
        if_found(table.request(DELETE_FLOW, &key))?;
        deleted += 1;
        if is_open && let (SocketAddr::V4(client), SocketAddr::V4(server)) = (flow.source, flow.destination) {
            // Reset a remote client that is waiting for data. If this attempt fails, the client gets a reset when it
            // next sends a packet. A Linux client that is still connecting retransmits its SYN at once.
            let _ = provoke_reset(client, server);
        }
    }
    Ok(deleted)
}

// === impl Entry ===

impl Entry {
    /// Encodes the body of a request that reads or deletes this entry.
    fn key(&self) -> Vec<u8> {
        [&[self.flow.family(), 0, 0, 0], attribute(NESTED | CTA_TUPLE_REPLY, &self.reply_tuple).as_slice()].concat()
    }

    fn parse(attributes: &[u8]) -> Option<Entry> {
        let (source, destination, protocol) = parse_tuple(find_attribute(attributes, CTA_TUPLE_ORIG)?)?;
        let reply_tuple = find_attribute(attributes, CTA_TUPLE_REPLY)?;
        let (backend, ..) = parse_tuple(reply_tuple)?;
        let status = find_attribute(attributes, CTA_STATUS).and_then(|status| status.first_chunk());
        let has_reply = status.is_some_and(|status| u32::from_be_bytes(*status) & SEEN_REPLY != 0);
        let tcp_state = TCP_STATE_PATH.into_iter().try_fold(attributes, find_attribute).and_then(|state| state.first());
        Some(Entry {
            flow: Flow { protocol, source, destination, backend, has_reply },
            reply_tuple: reply_tuple.to_vec(),
            // A connection that is offloaded to a flow table has no state.
            is_open: protocol == protocol_number(Protocol::Tcp)
                && tcp_state.is_none_or(|state| !CLOSED_STATES.contains(state)),
        })
    }
}

// === impl Flow ===

impl Flow {
    /// Returns `AF_INET` or `AF_INET6`.
    fn family(&self) -> u8 {
        if self.destination.is_ipv4() { 2 } else { 10 }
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
        let mut bytes = vec![self.family(), self.protocol, 0, 0];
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

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // tests the kernel's own sockets
mod tests {
    use super::*;
    use socket2::{Domain, Socket, Type};
    use std::cell::OnceCell;
    use std::io::Write as _;
    use std::net::TcpListener;
    use std::process::Command;
    use std::time::Duration;

    fn enter_new_namespace() {
        #[allow(deprecated)] // unshares only this thread's network namespace
        rustix::thread::unshare(rustix::thread::UnshareFlags::NEWNET).unwrap();
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    }

    fn at(port: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, port).into()
    }

    fn nft(rules: &str) {
        assert!(Command::new("nft").arg(rules).status().unwrap().success());
    }

    fn forward_to(port: u16) {
        nft("add table t; add chain t c { type nat hook output priority 0; }; flush table t");
        nft(&format!("add rule t c tcp dport 80 dnat to {}", at(port)));
    }

    #[test]
    #[ignore = "requires root"]
    fn connection_that_is_accepted_during_the_dump_survives() {
        enter_new_namespace();
        forward_to(81);
        nft("add table loss; add chain loss c { type filter hook input priority 0; policy drop; }");
        let backend = TcpListener::bind(at(81)).unwrap();
        let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        client.connect_timeout(&at(80).into(), Duration::from_millis(1)).unwrap_err();
        let accepted = OnceCell::new();
        let deleted = delete_matching(|flow| {
            accepted.get_or_init(|| {
                nft("delete table loss");
                backend.accept().unwrap()
            });
            !flow.has_reply
        });
        assert!(accepted.get().is_some());
        (&client).write_all(b"request").unwrap();
        assert_eq!(deleted.unwrap(), 0);
    }

    #[test]
    #[ignore = "requires root"]
    fn connection_that_reuses_the_port_of_a_listed_flow_survives() {
        enter_new_namespace();
        let connect_to_backend = |port: u16| {
            forward_to(port);
            let backend = TcpListener::bind(at(port)).unwrap();
            let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            client.set_linger(Some(Duration::ZERO)).unwrap();
            client.bind(&at(5000).into()).unwrap();
            client.connect(&at(80).into()).unwrap();
            (client, backend.accept().unwrap())
        };
        drop(connect_to_backend(81));
        let second = OnceCell::new();
        let deleted = delete_matching(|flow| {
            let is_old = flow.backend == at(81);
            if is_old {
                second.get_or_init(|| connect_to_backend(82));
            }
            is_old
        });
        assert_eq!(deleted.unwrap(), 0);
        let mut client = &second.get().expect("the dump lists the old flow").0;
        client.write_all(b"request").unwrap();

        let delete_second = || delete_matching(|flow| flow.backend == at(82)).unwrap();
        assert_eq!([delete_second(), delete_second()], [1, 0]);
    }
}
