//! The routing mesh: a published port is open on every node, and leads to a container on any, which sees the client's own address.
//!
//! The node that a client speaks to puts a container's address in the place of its own, and sends the packet through the mesh's
//! tunnel. The container's node remembers with the connection which node that was, and sends the answers back there.

use super::ports::{Backends, PortTable, Upstream};
use super::script::{NftScript, elements, nat_chains};
use super::{Flow, Rules, isolation, protocol_number};
use crate::DesiredNetworks;
use crate::ingress::{TO_CONTAINERS, TO_NODES, TO_NODES_MASK};
use crate::overlay::CONTAINER_LINKS;
use ipnet::{IpNet, Ipv4Net};
use model::{NetworkId, PortConfig, Protocol, PublishMode, ServiceId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

/// The link that leads to the other nodes of the mesh. It has the prefix of the containers' links, so that rules can mean both.
pub const MESH_LINK: &str = "slwmesh";
/// The name of the table of published ports.
pub const MESH_TABLE: &str = "swarmlite_mesh";
/// The bit in the mark of a connection whose client speaks to a container, by a port that is published here.
const FOR_CONTAINER: u32 = 0x10_0000;
/// The bit in the mark of a connection that a container here began.
const BY_CONTAINER: u32 = 0x20_0000;
/// Where answers seem to go while a route is chosen, when their client has one of this node's own addresses: otherwise
/// they would stay here. Nobody has this one.
const REPLY_PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// Where a node's own programs ask systemd-resolved for names. The nodes of a swarm on one machine have others of
/// 127.0.0.0/8.
const SYSTEMD_RESOLVED: &str = "{ 127.0.0.53, 127.0.0.54 }";
/// The mark of packets that go into the tunnel. They keep it on their way out of it, and no route is chosen by it.
pub(super) const TUNNELED: u32 = 0x5500_0000;

/// What tells a node from the others in the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MeshPeer {
    /// Its link-layer address in the mesh, the same everywhere.
    pub mac: [u8; 6],
    /// Its address in the mesh, the same everywhere: that of its data path, if that is an IPv4 address.
    pub address: Ipv4Addr,
    /// The mark of connections that came through it, and of packets back there.
    pub mark: u32,
}

/// A node's part in the mesh. Its rules are for IPv4; a relay serves IPv6 clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mesh {
    /// Whether the node has a part in it.
    is_used: bool,
    /// Who shares the connections to a port. A port without anybody is as closed as one that is not published.
    ports: PortTable,
    /// All published containers, and whether they are ready.
    containers: BTreeMap<Ipv4Addr, bool>,
    /// Who must not see which client's address, as its answers would never come back here: a container's own, and its
    /// node's. Of a node's other addresses only the node itself knows.
    masqueraded: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
    /// The subnets of other networks: a container on one sends its answers there, and not back here.
    networks: BTreeSet<Ipv4Net>,
    /// The other nodes' marks, by their link-layer addresses.
    peers: BTreeMap<[u8; 6], u32>,
}

/// The nodes on the ingress network, this one among them, by where they take packets from others. A node keeps its mark, whoever comes
/// and goes, unless there are two that differ in the first byte of their address alone.
pub(crate) fn peers(desired: &DesiredNetworks, ingress: &NetworkId) -> BTreeMap<IpAddr, MeshPeer> {
    let nodes = desired.nodes.values().filter(|node| node.network == *ingress).map(|node| node.data_path);
    let nodes: BTreeSet<IpAddr> = nodes.chain([desired.data_path]).collect();
    let mut taken = BTreeSet::new();
    let peer = |node: IpAddr| {
        let number = match node {
            IpAddr::V4(v4) => v4.to_bits(),
            // FNV-1a: even over addresses that differ in their last bits.
            IpAddr::V6(v6) => {
                v6.octets().iter().fold(0x811c_9dc5, |hash, octet| (hash ^ u32::from(*octet)).wrapping_mul(0x0100_0193))
            }
        };
        let [a, b, c, d] = number.to_be_bytes();
        let mut mark = TO_NODES | number & !TO_NODES_MASK;
        while !taken.insert(mark) {
            mark = TO_NODES | mark.wrapping_add(1) & !TO_NODES_MASK;
        }
        let address = match node {
            IpAddr::V4(v4) => v4,
            // Of those that nobody has.
            IpAddr::V6(_) => Ipv4Addr::from(0xf000_0000 | number >> 4),
        };
        (node, MeshPeer { mac: [0x02, 0x53, a, b, c, d], address, mark })
    };
    nodes.into_iter().map(peer).collect()
}

/// What the mesh needs on this node. `own_ports` are published on it alone, by container address.
pub fn mesh_rules(desired: &DesiredNetworks, own_ports: impl IntoIterator<Item = (Ipv4Addr, Vec<PortConfig>)>) -> Mesh {
    let v4 = |address: &IpAddr| if let IpAddr::V4(v4) = address { Some(*v4) } else { None };
    let mut rules = Mesh::default();
    let Some(network) = desired.networks.values().find(|network| network.spec.ingress) else { return rules };
    let nodes = peers(desired, &network.id);
    let mut ready: BTreeMap<&ServiceId, Vec<(Ipv4Addr, bool)>> = BTreeMap::new();
    let mut has_own = false;
    for endpoint in desired.endpoints_on(&network.id) {
        let is_here = endpoint.data_path == desired.data_path;
        has_own |= is_here;
        let node = nodes.get(&endpoint.data_path).filter(|_| !is_here).map(|node| node.address);
        for address in endpoint.addresses.iter().filter_map(v4) {
            rules.masqueraded.insert((node.unwrap_or(address), address));
            rules.containers.insert(address, endpoint.is_ready);
            if endpoint.is_ready {
                ready.entry(&endpoint.service).or_default().push((address, is_here));
            }
        }
    }
    // They come first, so that they take precedence.
    for (address, ports) in own_ports {
        rules.ports.add(&ports, Backends { active: [address].into(), standby: Vec::new() });
    }
    for service in desired.services_on(&network.id) {
        let mut all = ready.remove(&service.service).unwrap_or_default();
        all.sort_unstable();
        let only_here = service.prefer_local && all.iter().any(|(_, is_here)| *is_here);
        let addresses = |is_active: bool| {
            all.iter().filter(move |(_, is_here)| (*is_here || !only_here) == is_active).map(|(address, _)| *address)
        };
        let backends = Backends { active: addresses(true).collect(), standby: addresses(false).collect() };
        rules.ports.add(service.ports.iter().filter(|port| port.mode == PublishMode::Ingress), backends);
    }
    if rules.ports.ports().next().is_none() && !has_own && !desired.uses_ingress(&network.id) {
        return Mesh::default();
    }
    rules.is_used = true;
    let others = desired.networks.values().filter(|network| !network.spec.ingress).flat_map(|network| &network.subnets);
    rules.networks =
        outermost(others.filter_map(|s| if let IpNet::V4(v4) = s.subnet { Some(v4.trunc()) } else { None }));
    let others = nodes.into_iter().filter(|(node, _)| *node != desired.data_path);
    rules.peers = others.map(|(_, peer)| (peer.mac, peer.mark)).collect();
    rules
}

/// Leaves out subnets within others, as a network and its successor may have them for a while: `nft` takes no set with
/// both.
fn outermost(subnets: impl Iterator<Item = Ipv4Net>) -> BTreeSet<Ipv4Net> {
    let mut outer = BTreeSet::<Ipv4Net>::new();
    // The wider one comes first.
    for subnet in subnets.collect::<BTreeSet<_>>() {
        if outer.last().is_none_or(|last| !last.contains(&subnet)) {
            outer.insert(subnet);
        }
    }
    outer
}

// === impl MeshPeer ===

impl MeshPeer {
    /// An address that nobody has, for a node whose links do not have the one by which others know it.
    pub(crate) fn alias(&self) -> Ipv4Addr {
        let [.., a, b, c, d] = self.mac;
        Ipv4Addr::new(0xf0 | a, b, c, d)
    }
}

// === impl Mesh ===

impl Mesh {
    /// Whether the node has a part in the mesh.
    pub fn is_used(&self) -> bool {
        self.is_used
    }

    /// The published ports that lead to somebody.
    pub fn ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.ports.ports()
    }

    /// The IPv6 addresses and ports to listen on, and the containers behind each.
    pub(crate) fn ipv6_ports(&self) -> impl Iterator<Item = ((Protocol, SocketAddrV6), Upstream)> {
        self.ports().flat_map(move |port| {
            let listener = move |address| (port.0, SocketAddrV6::new(address, port.1, 0, 0));
            self.ports
                .ipv6_addresses(port)
                .filter_map(move |address| Some((listener(address), self.ports.upstream(port)?)))
        })
    }

    /// Who shares the connections to a port: containers' addresses and their own ports.
    pub fn backends(&self, protocol: Protocol, port: u16) -> impl Iterator<Item = (IpAddr, u16)> {
        let backends = |to: Upstream| (0..to.addresses.len()).map(move |at| (to.addresses[at].into(), to.port));
        self.ports.upstream((protocol, port)).into_iter().flat_map(backends)
    }
}

impl Rules for Mesh {
    fn full_script(&self) -> NftScript {
        const TABLE: &str = "table ip swarmlite_mesh";
        let mut text = format!("{TABLE}\ndelete {TABLE}\n{}", isolation::REMOVAL);
        if !self.is_used {
            return NftScript::new(text);
        }
        let (links, tunnel) = (CONTAINER_LINKS, MESH_LINK);
        let [is_for, is_by] = [FOR_CONTAINER, BY_CONTAINER]
            .map(|bit| format!("ct mark and {:#x} == {:#x}", TO_NODES_MASK | bit, TO_CONTAINERS | bit));
        let through = format!("ct mark and {TO_NODES_MASK:#x} == {TO_NODES:#x}");
        let by = set_mark_bit(BY_CONTAINER);
        let to_port = "fib daddr type local meta l4proto . th dport vmap @ports";
        let to_bound_port = "fib daddr type local ip daddr . meta l4proto . th dport vmap @bound_ports";
        // Translation precedes the kernel's check that packets for loopback addresses come from this node.
        let from_outside = format!("{to_port}\n  ip daddr != 127.0.0.0/8 {to_bound_port}");
        let from_outside = nat_chains("from_outside", "prerouting", -105, &from_outside);
        let from_here = format!("ip daddr {SYSTEMD_RESOLVED} th dport 53 accept\n  {to_port}\n  {to_bound_port}");
        let from_here = nat_chains("from_here", "output", -105, &from_here);
        let sources = format!(
            "oifname \"{links}*\" ip saddr 127.0.0.0/8 masquerade
  oifname \"{links}*\" ip saddr . ip daddr @hidden masquerade
  {through} fib saddr type local masquerade
  oifname \"{links}*\" oifname != \"{tunnel}\" ip saddr @networks masquerade
  oifname != \"{links}*\" {is_by} masquerade"
        );
        let sources = nat_chains("sources", "postrouting", 95, &sources);
        // A client may use one port of its own for two nodes, and both may send it to the same container: that has to tell them apart.
        // The kernel does, and changes one port, where the connections are of different zones: here the last half of the address of the
        // node that they came through.
        // `slwm*` are the tunnel and the containers' links. What comes from a container has to have the address that leads there, and
        // does not get at what the machine offers to itself alone.
        // A packet that comes out of turn is nobody's to the kernel: it would stay as it is, and whoever gets it then,
        // this machine or the client, would end the connection. It is dropped, and sent again if it was needed.
        // A client on this node may ask another one, by any address of either, and be sent back to a container here.
        // That sees its gateway for the client, and its answers go back through the other node.
        // Through the tunnel nobody gets at what the machine itself offers.
        let _ = write!(
            text,
            "{TABLE} {{
 map ports {{
  type inet_proto . inet_service : verdict
 }}
 set open {{
  type inet_proto . inet_service
 }}
 map bound_ports {{
  type ipv4_addr . inet_proto . inet_service : verdict
 }}
 set bound_open {{
  type ipv4_addr . inet_proto . inet_service
 }}
 map peers {{
  type ether_addr : mark
 }}
 set hidden {{
  type ipv4_addr . ipv4_addr
 }}
 set networks {{
  type ipv4_addr; flags interval
 }}
 chain from_containers {{
  type filter hook prerouting priority -300; policy accept;
  iifname != \"{links}*\" accept
  ip daddr 127.0.0.0/8 drop
  iifname != \"{tunnel}\" jump with_own_address
  iifname \"{tunnel}\" ct original zone set @ll,80,16
 }}
 chain with_own_address {{
  meta mark set {TO_CONTAINERS:#x}
  fib saddr . mark . iif oif missing drop
  meta mark set 0
 }}
 chain arriving {{
  type filter hook prerouting priority -150; policy accept;
  iifname \"{links}*\" ct state invalid drop
  ct state invalid fib daddr type local meta l4proto . th dport @open drop
  ct state invalid fib daddr type local ip daddr . meta l4proto . th dport @bound_open drop
  ct state new iifname \"{links}*\" jump beginning_there
  ct mark 0 accept
  {through} ct direction reply meta mark set ct mark
  {through} ct direction original meta mark set {TO_CONTAINERS:#x}
  {is_for} ct direction original meta mark set {TO_CONTAINERS:#x}
  {is_by} ct direction reply meta mark set {TO_CONTAINERS:#x}
 }}
 chain beginning_there {{
  iifname \"{tunnel}\" ct mark set ether saddr map @peers
  iifname \"{tunnel}\" ct mark and {TO_NODES_MASK:#x} != {TO_NODES:#x} drop
  iifname \"{tunnel}\" fib daddr type local drop
  iifname != \"{tunnel}\" {by}
 }}
 chain beginning {{
  type route hook output priority -150; policy accept;
  ct mark 0 accept
  {is_for} ct direction original meta mark set {TO_CONTAINERS:#x}
  {is_by} ct direction reply meta mark set {TO_CONTAINERS:#x}
 }}
{from_outside}{from_here} chain answering {{
  type filter hook prerouting priority -95; policy accept;
  {through} ct direction reply fib daddr type local ip daddr set {REPLY_PLACEHOLDER}
 }}
 chain to_containers {{
  type filter hook forward priority -150; policy accept;
  oifname \"{links}*\" jump published
  iifname \"{links}*\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
  oifname \"{links}*\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
 }}
 chain published {{
  iifname \"{tunnel}\" return
  ct status dnat return
  ct direction reply return
  ct state related return
  drop
 }}
 chain leaving {{
  type filter hook postrouting priority -150; policy accept;
  oifname \"{tunnel}\" meta mark set {TUNNELED:#x}
  oifname \"{tunnel}\" ip daddr {REPLY_PLACEHOLDER} ip daddr set ct original ip saddr
 }}
{sources}}}
"
        );
        elements(&mut text, "add", "hidden", self.masqueraded.iter().map(format_pair));
        elements(&mut text, "add", "networks", self.networks.iter().map(Ipv4Net::to_string));
        elements(&mut text, "add", "peers", self.peers.iter().map(format_peer_mark));
        self.ports.write_changes(&PortTable::default(), &marking(), &mut text);
        text.push_str(&isolation::rules());
        NftScript::new(text)
    }

    fn changes_from(&self, previous: &Mesh) -> Option<NftScript> {
        if self.is_used != previous.is_used {
            return Some(self.full_script());
        }
        let mut text = String::new();
        let removed = previous.peers.iter().filter(|(mac, mark)| self.peers.get(*mac) != Some(mark));
        elements(&mut text, "delete", "peers", removed.map(format_peer_mark));
        let new = self.peers.iter().filter(|(mac, mark)| previous.peers.get(*mac) != Some(mark));
        elements(&mut text, "add", "peers", new.map(format_peer_mark));
        elements(&mut text, "delete", "hidden", previous.masqueraded.difference(&self.masqueraded).map(format_pair));
        elements(&mut text, "add", "hidden", self.masqueraded.difference(&previous.masqueraded).map(format_pair));
        elements(&mut text, "delete", "networks", previous.networks.difference(&self.networks).map(Ipv4Net::to_string));
        elements(&mut text, "add", "networks", self.networks.difference(&previous.networks).map(Ipv4Net::to_string));
        self.ports.write_changes(&previous.ports, &marking(), &mut text);
        (!text.is_empty()).then(|| NftScript::new(text))
    }

    /// Who has spoken to a port before it was open goes on to speak to nobody, unless he is forgotten. Who has spoken
    /// to one that leads elsewhere now goes on with whoever had it.
    fn forbids_more_than(&self, previous: &Mesh) -> bool {
        if self.ports.invalidates_udp_flows(&previous.ports) {
            return true;
        }
        previous
            .containers
            .iter()
            .any(|(address, was_ready)| self.containers.get(address).is_none_or(|now| now < was_ready))
    }

    /// A connection that was sent to a container may go on while there is one. What needs none goes where its port
    /// leads.
    fn allows(&self, before: Option<&Mesh>, flow: &Flow) -> bool {
        let (SocketAddr::V4(to), SocketAddr::V4(at)) = (flow.destination, flow.backend) else { return true };
        let protocol =
            [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find(|p| protocol_number(*p) == flow.protocol);
        let is_published = protocol.is_some_and(|protocol| self.ports.is_open(protocol, to));
        if at.ip() == to.ip() {
            // The IPv6 relay sends straight to containers.
            let is_relayed = self.containers.contains_key(to.ip());
            return flow.has_reply || protocol != Some(Protocol::Udp) || !is_published || is_relayed;
        }
        match (self.containers.contains_key(at.ip()), before) {
            (true, _) if flow.is_established() => true,
            (true, _) => protocol.is_some_and(|protocol| self.ports.forwards(protocol, to, at)),
            (false, Some(before)) => !before.containers.contains_key(at.ip()),
            // A daemon that has just started does not know who was there; but nobody else has the published ports.
            (false, None) => !is_published,
        }
    }
}

fn format_pair((client, container): &(Ipv4Addr, Ipv4Addr)) -> String {
    format!("{client} . {container}")
}

fn format_peer_mark(([a, b, c, d, e, f], mark): (&[u8; 6], &u32)) -> String {
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x} : {mark:#x}")
}

/// The statements that mark a connection to a published port, and its first packet. Later packets are marked by their connection.
fn marking() -> String {
    format!("{} meta mark set {TO_CONTAINERS:#x}", set_mark_bit(FOR_CONTAINER))
}

/// Marks a connection as one of ours, with a bit more than it has.
fn set_mark_bit(bit: u32) -> String {
    format!("ct mark set ct mark and {:#x} or {:#x}", !TO_NODES_MASK, TO_CONTAINERS | bit)
}
