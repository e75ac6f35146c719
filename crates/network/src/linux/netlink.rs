//! An rtnetlink client for the interfaces, addresses, neighbors and routes of one network namespace.

use crate::Mac;
use crate::namespace::inside;
use bytes::BytesMut;
use ipnet::IpNet;
use model::Vni;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteScope};
use rtnetlink::packet_route::rule::RuleMessage;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::proto::{NetlinkCodec, NetlinkMessageCodec as _};
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The maximum number of attempts for a dump (a request that lists all objects of a kind). A dump is retried if a
/// concurrent change interrupts it.
const MAX_DUMP_ATTEMPTS: usize = 10;
/// The size of the receive buffer. The kernel sends a dump in datagrams of up to 32 KiB.
const DATAGRAM_BYTES: usize = 64 << 10;

/// A netlink socket and the sequence number of its last request. The open socket keeps its network namespace alive.
///
/// This client reads the socket directly instead of using the `rtnetlink` crate's background task. That task would
/// queue all parsed messages of a dump, which take tens of megabytes on a large network.
///
/// Open a new socket for each operation: after a canceled dump, the kernel rejects further dumps on that socket with
/// `EBUSY`.
pub(super) struct Netlink(Mutex<(TokioSocket, u32)>);

/// The relevant fields of a neighbor entry or a forwarding database (FDB) entry.
pub(super) struct Neighbor {
    pub(super) link: u32,
    pub(super) state: NeighbourState,
    pub(super) flags: NeighbourFlags,
    pub(super) mac: Mac,
    /// The neighbor's IP address. For a VXLAN FDB entry, this is the remote node's address.
    pub(super) address: Option<IpAddr>,
}

/// The relevant fields of a network interface.
#[derive(Debug, Clone, Default)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) mtu: u32,
    pub(super) mac: Option<Mac>,
    /// The index of the bridge to which the interface is attached.
    pub(super) bridge: Option<u32>,
    pub(super) is_up: bool,
    pub(super) is_loopback: bool,
    /// The VNI, local address and port of a VXLAN device.
    pub(super) tunnel: Option<(Vni, IpAddr, u16)>,
}

// === impl Netlink ===

impl Netlink {
    /// Connects in this process's namespace.
    pub(super) fn host() -> io::Result<Netlink> {
        Ok(Netlink(Mutex::new((TokioSocket::new(NETLINK_ROUTE)?, 0))))
    }

    /// Connects in another namespace.
    pub(super) async fn inside(namespace: &Arc<OwnedFd>) -> io::Result<Netlink> {
        inside(namespace, Netlink::host).await
    }

    async fn request(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
        self.request_parsed(message, flags, Some).await
    }

    /// Sends a request, and keeps only what `parse` extracts from each message of the response.
    async fn request_parsed<T: Send>(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
        parse: impl Fn(RouteNetlinkMessage) -> Option<T> + Sync,
    ) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        for _ in 0..MAX_DUMP_ATTEMPTS {
            found.clear();
            if self.request_once(message.clone(), flags, &mut |response| found.extend(parse(response))).await? {
                break;
            }
        }
        Ok(found)
    }

    /// Sends a request and passes the messages of the response to `receive`. Returns `false` if a concurrent change
    /// interrupted the dump. The response may then omit even entries that did not change.
    ///
    /// `flags` must include `NLM_F_ACK` or `NLM_F_DUMP`, so that the kernel marks the end of the response. This method
    /// reads until that end marker. Waiting for a data message instead could hang, because the codec silently skips
    /// messages that it cannot parse.
    async fn request_once(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
        receive: &mut (dyn FnMut(RouteNetlinkMessage) + Send),
    ) -> io::Result<bool> {
        let mut guard = self.0.lock().await;
        let (socket, sequence) = &mut *guard;
        *sequence = sequence.wrapping_add(1);
        let mut request = NetlinkMessage::from(message);
        (request.header.flags, request.header.sequence_number) = (NLM_F_REQUEST | flags, *sequence);
        request.finalize();
        let mut buffer = BytesMut::with_capacity(DATAGRAM_BYTES);
        NetlinkCodec::encode(request, &mut buffer)?;
        socket.send(&buffer).await?;
        let mut is_complete = true;
        loop {
            buffer.clear();
            buffer.reserve(DATAGRAM_BYTES);
            socket.recv(&mut buffer).await?;
            while let Some(response) = NetlinkCodec::decode::<RouteNetlinkMessage>(&mut buffer)? {
                // Skip the response to a canceled request.
                if response.header.sequence_number != *sequence {
                    continue;
                }
                is_complete &= response.header.flags & NLM_F_DUMP_INTR == 0;
                match response.payload {
                    NetlinkPayload::InnerMessage(message) => receive(message),
                    NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                    NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(is_complete),
                    _ => {}
                }
            }
        }
    }

    pub(super) async fn links(&self) -> io::Result<Vec<Link>> {
        let messages = self.request(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP).await?;
        let links = messages.into_iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewLink(link) => Some(Link::from(link)),
            _ => None,
        });
        Ok(links.collect())
    }

    /// Returns the interface with this name.
    pub(super) async fn link(&self, name: &str) -> io::Result<Option<Link>> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(name.to_owned()));
        let parse = |message: RouteNetlinkMessage| match message {
            RouteNetlinkMessage::NewLink(link) => Some(Link::from(link)),
            _ => None,
        };
        match self.request_parsed(RouteNetlinkMessage::GetLink(message), NLM_F_ACK, parse).await {
            // The kernel also matches an interface's alternative names.
            Ok(links) => Ok(links.into_iter().find(|link| link.name == name)),
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::NODEV.raw_os_error()) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns those of the named interfaces that exist. The cost does not grow with the number of containers.
    pub(super) async fn links_named(&self, names: &[&str]) -> io::Result<Vec<Link>> {
        let mut links = Vec::new();
        for name in names {
            let link = self.link(name).await?;
            links.extend(link);
        }
        Ok(links)
    }

    /// Returns the index of an interface that must exist.
    pub(super) async fn index(&self, name: &str) -> io::Result<u32> {
        let link = self.link(name).await?;
        Ok(link.ok_or_else(|| io::Error::other(format!("interface {name} does not exist")))?.index)
    }

    pub(super) async fn add_link(&self, link: LinkMessage) -> io::Result<()> {
        self.request(RouteNetlinkMessage::NewLink(link), NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL).await.map(drop)
    }

    /// Changes an interface. Attributes that the message omits are unchanged.
    pub(super) async fn set_link(&self, link: LinkMessage) -> io::Result<()> {
        self.request(RouteNetlinkMessage::NewLink(link), NLM_F_ACK).await.map(drop)
    }

    /// Removes an interface if it exists.
    pub(super) async fn remove_link(&self, name: &str) -> io::Result<()> {
        let Some(link) = self.link(name).await? else { return Ok(()) };
        let mut message = LinkMessage::default();
        message.header.index = link.index;
        ignore_not_found(self.request(RouteNetlinkMessage::DelLink(message), NLM_F_ACK).await)
    }

    /// Returns all addresses with their interface indexes.
    pub(super) async fn addresses(&self) -> io::Result<Vec<(u32, IpNet)>> {
        let messages = self.request(RouteNetlinkMessage::GetAddress(AddressMessage::default()), NLM_F_DUMP).await?;
        let addresses = messages.into_iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewAddress(address) => {
                let own = |attribute: &AddressAttribute| match attribute {
                    AddressAttribute::Local(own) => Some(*own),
                    _ => None,
                };
                let any = |attribute: &AddressAttribute| match attribute {
                    AddressAttribute::Address(any) => Some(*any),
                    _ => None,
                };
                // Prefer the `Local` attribute, but fall back to `Address`. For IPv6, the kernel sends `Local` only if
                // there is also a peer address.
                let found =
                    address.attributes.iter().find_map(own).or_else(|| address.attributes.iter().find_map(any))?;
                Some((address.header.index, IpNet::new(found, address.header.prefix_len).ok()?))
            }
            _ => None,
        });
        Ok(addresses.collect())
    }

    pub(super) async fn add_address(&self, address: AddressMessage) -> io::Result<()> {
        self.request(RouteNetlinkMessage::NewAddress(address), NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE).await.map(drop)
    }

    pub(super) async fn remove_address(&self, address: AddressMessage) -> io::Result<()> {
        ignore_not_found(self.request(RouteNetlinkMessage::DelAddress(address), NLM_F_ACK).await)
    }

    /// Returns the neighbor entries. If `family` is `Bridge`, returns the FDB entries instead.
    pub(super) async fn neighbors(&self, family: AddressFamily) -> io::Result<Vec<Neighbor>> {
        let mut message = NeighbourMessage::default();
        message.header.family = family;
        let parse = |message: RouteNetlinkMessage| match message {
            RouteNetlinkMessage::NewNeighbour(entry) => Some(Neighbor {
                link: entry.header.ifindex,
                state: entry.header.state,
                flags: entry.header.flags,
                mac: entry_mac(&entry)?,
                address: entry_address(&entry),
            }),
            _ => None,
        };
        self.request_parsed(RouteNetlinkMessage::GetNeighbour(message), NLM_F_DUMP, parse).await
    }

    /// Returns the neighbor or FDB entries of one interface.
    pub(super) async fn neighbors_of(&self, link: u32, family: AddressFamily) -> io::Result<Vec<Neighbor>> {
        let mut entries = self.neighbors(family).await?;
        entries.retain(|entry| entry.link == link);
        Ok(entries)
    }

    pub(super) async fn put_neighbor(&self, entry: NeighbourMessage) -> io::Result<()> {
        self.request(RouteNetlinkMessage::NewNeighbour(entry), NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE).await.map(drop)
    }

    pub(super) async fn remove_neighbor(&self, entry: NeighbourMessage) -> io::Result<()> {
        ignore_not_found(self.request(RouteNetlinkMessage::DelNeighbour(entry), NLM_F_ACK).await)
    }

    /// Returns what `parse` extracts from the IPv4 routes of all tables.
    pub(super) async fn routes<T: Send>(&self, parse: impl Fn(RouteMessage) -> Option<T> + Sync) -> io::Result<Vec<T>> {
        let message = RouteMessageBuilder::<Ipv4Addr>::new().build();
        let parse = |message: RouteNetlinkMessage| match message {
            RouteNetlinkMessage::NewRoute(route) => parse(route),
            _ => None,
        };
        self.request_parsed(RouteNetlinkMessage::GetRoute(message), NLM_F_DUMP, parse).await
    }

    /// Returns the outgoing interface and source address for a destination, if it has a route.
    pub(super) async fn route_to(&self, to: IpAddr) -> io::Result<Option<(u32, Option<IpAddr>)>> {
        let mut message = RouteMessage::default();
        let (family, length) = if to.is_ipv4() { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
        (message.header.address_family, message.header.destination_prefix_length) = (family, length);
        message.attributes.push(RouteAttribute::Destination(to.into()));
        let messages = self.request(RouteNetlinkMessage::GetRoute(message), NLM_F_ACK).await?;
        let mut egresses = messages.iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewRoute(route) => route_egress(route),
            _ => None,
        });
        Ok(egresses.next())
    }

    /// Adds or replaces a route.
    pub(super) async fn put_route(&self, route: RouteMessage) -> io::Result<()> {
        self.request(RouteNetlinkMessage::NewRoute(route), NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE).await.map(drop)
    }

    pub(super) async fn remove_route(&self, mut route: RouteMessage) -> io::Result<()> {
        // The kernel deletes a route only if the scope matches. `NoWhere` matches every scope.
        route.header.scope = RouteScope::NoWhere;
        ignore_not_found(self.request(RouteNetlinkMessage::DelRoute(route), NLM_F_ACK).await)
    }

    /// Returns the IPv4 policy routing rules.
    pub(super) async fn policies(&self) -> io::Result<Vec<RuleMessage>> {
        let mut message = RuleMessage::default();
        message.header.family = AddressFamily::Inet;
        let messages = self.request(RouteNetlinkMessage::GetRule(message), NLM_F_DUMP).await?;
        let rules = messages.into_iter().filter_map(|message| match message {
            RouteNetlinkMessage::NewRule(rule) => Some(rule),
            _ => None,
        });
        Ok(rules.collect())
    }

    /// Adds a policy routing rule unless it exists.
    pub(super) async fn put_policy(&self, rule: RuleMessage) -> io::Result<()> {
        match self.request(RouteNetlinkMessage::NewRule(rule), NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL).await {
            Err(error) if error.raw_os_error() != Some(rustix::io::Errno::EXIST.raw_os_error()) => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) async fn remove_policy(&self, rule: RuleMessage) -> io::Result<()> {
        ignore_not_found(self.request(RouteNetlinkMessage::DelRule(rule), NLM_F_ACK).await)
    }
}

/// Treats the removal of a missing object as a success.
fn ignore_not_found<T>(outcome: io::Result<T>) -> io::Result<()> {
    use rustix::io::Errno;
    let gone = [Errno::NODEV, Errno::NOENT, Errno::ADDRNOTAVAIL, Errno::SRCH];
    match outcome {
        Err(error) if !gone.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error())) => Err(error),
        _ => Ok(()),
    }
}

// === impl Link ===

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Link {
        let mut link = Link { index: message.header.index, ..Link::default() };
        link.is_up = message.header.flags.contains(LinkFlags::Up);
        link.is_loopback = message.header.flags.contains(LinkFlags::Loopback);
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Address(mac) => link.mac = mac_of(&mac),
                LinkAttribute::Controller(bridge) => link.bridge = Some(bridge),
                LinkAttribute::LinkInfo(infos) => link.tunnel = infos.iter().find_map(tunnel),
                _ => {}
            }
        }
        link
    }
}

/// Returns a route's interface and preferred source address.
fn route_egress(route: &RouteMessage) -> Option<(u32, Option<IpAddr>)> {
    let (mut link, mut from) = (None, None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Oif(index) => link = Some(*index),
            RouteAttribute::PrefSource(RouteAddress::Inet(v4)) => from = Some(IpAddr::from(*v4)),
            RouteAttribute::PrefSource(RouteAddress::Inet6(v6)) => from = Some(IpAddr::from(*v6)),
            _ => {}
        }
    }
    Some((link?, from))
}

fn tunnel(info: &LinkInfo) -> Option<(Vni, IpAddr, u16)> {
    let LinkInfo::Data(InfoData::Vxlan(infos)) = info else { return None };
    let address = infos.iter().find_map(|info| match info {
        InfoVxlan::Local(address) => Some(IpAddr::from(*address)),
        InfoVxlan::Local6(address) => Some(IpAddr::from(*address)),
        _ => None,
    });
    let port = infos.iter().find_map(|info| if let InfoVxlan::Port(port) = info { Some(*port) } else { None });
    let vni = infos.iter().find_map(|info| if let InfoVxlan::Id(id) = info { Some(Vni(*id)) } else { None });
    Some((vni?, address?, port?))
}

fn mac_of(bytes: &[u8]) -> Option<Mac> {
    bytes.try_into().ok().map(Mac)
}

/// Returns an entry's MAC address.
fn entry_mac(entry: &NeighbourMessage) -> Option<Mac> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(mac) => mac_of(mac),
        _ => None,
    })
}

/// Returns a neighbor's address, or the remote node's address for a VXLAN FDB entry.
fn entry_address(entry: &NeighbourMessage) -> Option<IpAddr> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some((*address).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some((*address).into()),
        // An FDB entry's address family is always `Bridge`, so use the length to tell IPv4 from IPv6.
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => match bytes.len() {
            4 => <[u8; 4]>::try_from(&bytes[..]).ok().map(IpAddr::from),
            _ => <[u8; 16]>::try_from(&bytes[..]).ok().map(IpAddr::from),
        },
        _ => None,
    })
}
