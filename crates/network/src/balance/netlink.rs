//! A minimal netlink client for nftables and conntrack. It avoids a dependency on the `conntrack` and `ss` tools, which
//! many nodes do not have.
//!
//! Lengths and types are in host byte order; addresses and ports are in network byte order.

use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, netlink, recv, send, socket_with,
};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::net::UdpSocket;

const HEADER_BYTES: usize = 16;
/// The size of `nfgenmsg`, which follows the header of netfilter messages: family, version and two unused bytes.
pub(super) const NFGENMSG_BYTES: usize = 4;
/// The bit in an attribute's type that marks the attribute as nested.
pub(super) const NESTED: u16 = 0x8000;
const REQUEST: u16 = 1;
const ACKNOWLEDGE: u16 = 4;
const DUMP: u16 = 0x300;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const GET_GENERATION: u16 = 0xa10;
const GET_TABLE: u16 = 0xa01;
/// The bit of multicast group 7, which reports nftables changes.
const NFTABLES_GROUP: u32 = 1 << 6;
/// The bit of multicast group 8, which reports changes to IPv4 policy routing rules.
const IPV4_RULE_GROUP: u32 = 1 << 7;
/// The bit of multicast group 24, which reports changes to IPv4 interface settings.
const IPV4_NETCONF_GROUP: u32 = 1 << 23;

/// Returns the nftables generation of this thread's network namespace, which increases with every change by any
/// process.
pub(super) fn generation() -> io::Result<u32> {
    NetlinkSocket::open(netlink::NETFILTER)?.request_u32(GET_GENERATION)
}

/// The address family of an nftables table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// IPv4 and IPv6.
    Inet = 1,
    /// IPv4 only.
    Ip = 2,
}

/// Returns true if this thread's network namespace has an nftables table with this name.
pub(super) fn has_table(family: Family, name: &str) -> io::Result<bool> {
    let body = [&[family as u8, 0, 0, 0][..], &attribute(1, &[name.as_bytes(), &[0]].concat())].concat();
    Ok(if_found(NetlinkSocket::open(netlink::NETFILTER)?.request(GET_TABLE, &body))?.is_some())
}

/// Returns `None` if the object of a request does not exist.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// A netlink socket that receives the kernel's change notifications. It is wrapped in tokio's `UdpSocket`, which works
/// for any datagram socket.
pub(crate) struct ChangeListener(UdpSocket);

impl ChangeListener {
    /// Subscribes to nftables changes in this thread's network namespace.
    pub(crate) fn nftables() -> io::Result<ChangeListener> {
        ChangeListener::open(Some(netlink::NETFILTER), NFTABLES_GROUP)
    }

    /// Subscribes to changes of IPv4 interface settings. The kernel does not report all of them.
    pub(crate) fn ipv4_settings() -> io::Result<ChangeListener> {
        // `NETLINK_ROUTE` is protocol 0.
        ChangeListener::open(None, IPV4_NETCONF_GROUP)
    }

    /// Subscribes to changes of IPv4 policy routing rules.
    pub(crate) fn ipv4_rules() -> io::Result<ChangeListener> {
        ChangeListener::open(None, IPV4_RULE_GROUP)
    }

    fn open(protocol: Option<rustix::net::Protocol>, group: u32) -> io::Result<ChangeListener> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
        bind(&socket, &SocketAddrNetlink::new(0, group))?;
        Ok(ChangeListener(UdpSocket::from_std(socket.into())?))
    }

    /// Waits for at least one notification.
    pub(crate) async fn next(&self) -> io::Result<()> {
        self.0.readable().await?;
        let mut buffer = [0; 4096];
        let is_drained = |read: io::Result<usize>| read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        // Discard all queued notifications. The caller only needs to know that something changed, so it is harmless if
        // the socket buffer overflowed and some were lost.
        while !is_drained(self.0.try_recv(&mut buffer)) {}
        Ok(())
    }
}

/// Encodes an attribute, padded to four bytes.
pub(super) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Returns the value of the first attribute of this type.
pub(super) fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
        let found = u16::from_ne_bytes(*attributes.get(2..)?.first_chunk()?);
        let value = attributes.get(4..length)?;
        if found & 0x3fff == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// A blocking netlink socket.
pub(super) struct NetlinkSocket(OwnedFd);

// === impl NetlinkSocket ===

impl NetlinkSocket {
    pub(super) fn open(protocol: rustix::net::Protocol) -> io::Result<NetlinkSocket> {
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_secs(5)))?;
        Ok(NetlinkSocket(socket))
    }

    /// Sends a request and waits for its acknowledgment.
    pub(super) fn request(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.exchange(kind, REQUEST | ACKNOWLEDGE, body, |_| {})
    }

    /// Sends a netfilter request and parses the attributes of the response.
    pub(super) fn query<T>(&self, kind: u16, body: &[u8], parse: impl Fn(&[u8]) -> Option<T>) -> io::Result<T> {
        let mut found = None;
        self.exchange(kind, REQUEST | ACKNOWLEDGE, body, |body| {
            found = found.take().or_else(|| parse(body.get(NFGENMSG_BYTES..)?));
        })?;
        found.ok_or_else(|| io::Error::other("the kernel sent an incomplete reply to an nftables or conntrack query"))
    }

    /// Sends a request and returns attribute 1 of the response.
    pub(super) fn request_u32(&self, kind: u16) -> io::Result<u32> {
        self.query(kind, &[0; NFGENMSG_BYTES], |attributes| {
            Some(u32::from_be_bytes(*find_attribute(attributes, 1)?.first_chunk()?))
        })
    }

    /// Sends a dump request and calls `each` for every message.
    pub(super) fn dump(&self, kind: u16, body: &[u8], each: impl FnMut(&[u8])) -> io::Result<()> {
        self.exchange(kind, REQUEST | DUMP, body, each)
    }

    fn exchange(&self, kind: u16, flags: u16, body: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?;
        let mut request = length.to_ne_bytes().to_vec();
        request.extend([kind.to_ne_bytes(), flags.to_ne_bytes()].as_flattened());
        request.extend([0; 8]);
        request.extend(body);
        send(&self.0, &request, SendFlags::empty())?;
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let (received, _) = recv(&self.0, buffer.as_mut_slice(), RecvFlags::empty())?;
            let mut rest = &buffer[..received];
            while let Some((kind, body, after)) = split_message(rest) {
                rest = after;
                match kind {
                    DONE => return Ok(()),
                    ERROR => {
                        let code = body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
                        return if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(-code)) };
                    }
                    _ => each(body),
                }
            }
        }
    }
}

/// Returns the type and body of the first message, and the remaining bytes.
fn split_message(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = usize::try_from(u32::from_ne_bytes(*bytes.first_chunk()?)).ok()?;
    let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
    let body = bytes.get(HEADER_BYTES..length)?;
    Some((kind, body, bytes.get(length.next_multiple_of(4)..).unwrap_or_default()))
}
