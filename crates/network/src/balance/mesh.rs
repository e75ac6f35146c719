//! The routing mesh: a published port is open on every node, and leads to a container on any, which sees the client's own address.
//!
//! The node that a client speaks to puts a container's address in the place of its own, and sends the packet through the mesh's
//! tunnel. The container's node remembers with the connection which node that was, and sends the answers back there.

use super::script::{Script, nat_chains, one_of};
use super::{Flow, Rules, number};
use crate::Wanted;
use crate::ingress::{TO_CONTAINERS, TO_NODES, TO_NODES_MASK};
use crate::step::CONTAINER_LINKS;
use ipnet::{IpNet, Ipv4Net};
use model::{NetworkId, PortConfig, Protocol, PublishMode, ServiceId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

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
const AWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// Where a node's own programs ask systemd-resolved for names. The nodes of a swarm on one machine have others of
/// 127.0.0.0/8.
const RESOLVED: &str = "{ 127.0.0.53, 127.0.0.54 }";
/// The mark of packets that go into the tunnel. They keep it on their way out of it, and no route is chosen by it.
pub(super) const TUNNELLED: u32 = 0x5500_0000;

/// What tells a node from the others in the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Peer {
    /// Its link-layer address in the mesh, the same everywhere.
    pub mac: [u8; 6],
    /// Its address in the mesh, the same everywhere: that of its data path, if that is an IPv4 address.
    pub address: Ipv4Addr,
    /// The mark of connections that came through it, and of packets back there.
    pub mark: u32,
}

/// Containers' addresses and their own ports, sorted, by the ports that lead to them.
type Ports = BTreeMap<(Protocol, u16), Vec<(Ipv4Addr, u16)>>;

/// A node's part in the mesh. IPv4 only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mesh {
    /// Whether the node has a part in it.
    is_used: bool,
    /// Who shares the connections to a port. A port without anybody is as closed as one that is not published.
    ports: Ports,
    /// Those that are ready elsewhere, of services that prefer this node's: whoever speaks to one already goes on.
    far: Ports,
    /// Those of them over TCP that are published on this node alone.
    host_ports: BTreeMap<u16, SocketAddrV4>,
    /// All published containers, and whether they are ready.
    containers: BTreeMap<Ipv4Addr, bool>,
    /// Who must not see which client's address, as its answers would never come back here: a container's own, and its
    /// node's. Of a node's other addresses only the node itself knows.
    hidden: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
    /// The subnets of other networks: a container on one sends its answers there, and not back here.
    networks: BTreeSet<Ipv4Net>,
    /// The other nodes' marks, by their link-layer addresses.
    peers: BTreeMap<[u8; 6], u32>,
}

/// The nodes on the ingress network, this one among them, by where they take packets from others. A node keeps its mark, whoever comes
/// and goes, unless there are two that differ in the first byte of their address alone.
pub(crate) fn peers(wanted: &Wanted, ingress: &NetworkId) -> BTreeMap<IpAddr, Peer> {
    let nodes = wanted.nodes.values().filter(|node| node.network == *ingress).map(|node| node.data_path);
    let nodes: BTreeSet<IpAddr> = nodes.chain([wanted.data_path]).collect();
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
        (node, Peer { mac: [0x02, 0x53, a, b, c, d], address, mark })
    };
    nodes.into_iter().map(peer).collect()
}

/// What the mesh needs on this node. `own_ports` are published on it alone.
pub fn mesh(wanted: &Wanted, own_ports: impl IntoIterator<Item = (Protocol, u16, (Ipv4Addr, u16))>) -> Mesh {
    let v4 = |address: &IpAddr| if let IpAddr::V4(v4) = address { Some(*v4) } else { None };
    let mut found = Mesh::default();
    let Some(network) = wanted.networks.values().find(|network| network.spec.ingress) else { return found };
    let nodes = peers(wanted, &network.id);
    let mut ready: BTreeMap<&ServiceId, Vec<(Ipv4Addr, bool)>> = BTreeMap::new();
    let mut has_own = false;
    for endpoint in wanted.endpoints_on(&network.id) {
        let is_here = endpoint.data_path == wanted.data_path;
        has_own |= is_here;
        let node = nodes.get(&endpoint.data_path).filter(|_| !is_here).map(|node| node.address);
        for address in endpoint.addresses.iter().filter_map(v4) {
            found.hidden.insert((node.unwrap_or(address), address));
            found.containers.insert(address, endpoint.is_ready);
            if endpoint.is_ready {
                ready.entry(&endpoint.service).or_default().push((address, is_here));
            }
        }
    }
    let is_published = |port: &&PortConfig| port.mode == PublishMode::Ingress && port.published_port != 0;
    for service in wanted.services_on(&network.id) {
        for port in service.ports.iter().filter(is_published) {
            let all = ready.get(&service.service).map_or(&[][..], Vec::as_slice);
            let only_here = service.prefer_local && all.iter().any(|(_, is_here)| *is_here);
            for (address, is_here) in all {
                let ports = if *is_here || !only_here { &mut found.ports } else { &mut found.far };
                let backends = ports.entry((port.protocol, port.published_port)).or_default();
                backends.push((*address, port.target_port));
            }
        }
    }
    for (protocol, published, target) in own_ports {
        found.ports.insert((protocol, published), vec![target]);
        if protocol == Protocol::Tcp {
            found.host_ports.insert(published, SocketAddrV4::new(target.0, target.1));
        }
    }
    if found.ports.is_empty() && !has_own && !wanted.leads_to(&network.id) {
        return Mesh::default();
    }
    found.ports.values_mut().chain(found.far.values_mut()).for_each(|backends| backends.sort_unstable());
    found.is_used = true;
    let others = wanted.networks.values().filter(|network| !network.spec.ingress).flat_map(|network| &network.subnets);
    found.networks =
        outermost(others.filter_map(|s| if let IpNet::V4(v4) = s.subnet { Some(v4.trunc()) } else { None }));
    let others = nodes.into_iter().filter(|(node, _)| *node != wanted.data_path);
    found.peers = others.map(|(_, peer)| (peer.mac, peer.mark)).collect();
    found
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

// === impl Peer ===

impl Peer {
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
        self.ports.keys().copied()
    }

    /// The ports over TCP that are published on this node alone, and where they lead.
    pub fn host_ports(&self) -> &BTreeMap<u16, SocketAddrV4> {
        &self.host_ports
    }

    /// Who shares the connections to a port: containers' addresses and their own ports.
    pub fn behind(&self, protocol: Protocol, port: u16) -> impl Iterator<Item = (IpAddr, u16)> {
        self.ports.get(&(protocol, port)).into_iter().flatten().map(|(address, port)| ((*address).into(), *port))
    }

    /// Whether what was sent to a port goes to this container still, where no connection binds it.
    fn leads(&self, port: (Protocol, u16), to: &(Ipv4Addr, u16)) -> bool {
        [&self.ports, &self.far].iter().any(|ports| ports.get(&port).is_some_and(|all| all.binary_search(to).is_ok()))
    }
}

impl Rules for Mesh {
    fn whole(&self) -> Script {
        const TABLE: &str = "table ip swarmlite_mesh";
        let mut text = format!("{TABLE}\ndelete {TABLE}\n");
        if !self.is_used {
            return Script::new(text);
        }
        let (links, tunnel) = (CONTAINER_LINKS, MESH_LINK);
        let [is_for, is_by] = [FOR_CONTAINER, BY_CONTAINER]
            .map(|bit| format!("ct mark and {:#x} == {:#x}", TO_NODES_MASK | bit, TO_CONTAINERS | bit));
        let through = format!("ct mark and {TO_NODES_MASK:#x} == {TO_NODES:#x}");
        let by = with_bit(BY_CONTAINER);
        let to_port = "fib daddr type local meta l4proto . th dport vmap @ports";
        let from_outside = nat_chains("from_outside", "prerouting", -105, to_port);
        let from_here = format!("ip daddr {RESOLVED} th dport 53 accept\n  {to_port}");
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
  {through} ct direction reply fib daddr type local ip daddr set {AWAY}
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
  oifname \"{tunnel}\" meta mark set {TUNNELLED:#x}
  oifname \"{tunnel}\" ip daddr {AWAY} ip daddr set ct original ip saddr
 }}
{sources}}}
"
        );
        elements(&mut text, "add", "hidden", self.hidden.iter().map(pair));
        elements(&mut text, "add", "networks", self.networks.iter().map(Ipv4Net::to_string));
        elements(&mut text, "add", "peers", self.peers.iter().map(mark));
        for (port, backends) in &self.ports {
            open(&mut text, *port, backends);
        }
        Script::new(text)
    }

    fn changes_from(&self, made: &Mesh) -> Option<Script> {
        if self.is_used != made.is_used {
            return Some(self.whole());
        }
        let mut text = String::new();
        let gone = made.peers.iter().filter(|(mac, mark)| self.peers.get(*mac) != Some(mark));
        elements(&mut text, "delete", "peers", gone.map(mark));
        let new = self.peers.iter().filter(|(mac, mark)| made.peers.get(*mac) != Some(mark));
        elements(&mut text, "add", "peers", new.map(mark));
        elements(&mut text, "delete", "hidden", made.hidden.difference(&self.hidden).map(pair));
        elements(&mut text, "add", "hidden", self.hidden.difference(&made.hidden).map(pair));
        elements(&mut text, "delete", "networks", made.networks.difference(&self.networks).map(Ipv4Net::to_string));
        elements(&mut text, "add", "networks", self.networks.difference(&made.networks).map(Ipv4Net::to_string));
        for port in made.ports.keys().filter(|port| !self.ports.contains_key(port)) {
            let (chain, protocol, number) = (chain_of(*port), word(port.0), port.1);
            elements(&mut text, "delete", "ports", [format!("{protocol} . {number}")]);
            elements(&mut text, "delete", "open", [format!("{protocol} . {number}")]);
            let _ = writeln!(text, "flush chain ip swarmlite_mesh {chain}\ndelete chain ip swarmlite_mesh {chain}");
        }
        for (port, backends) in &self.ports {
            match made.ports.get(port) {
                None => open(&mut text, *port, backends),
                Some(before) if before != backends => {
                    let _ = writeln!(text, "flush chain ip swarmlite_mesh {}", chain_of(*port));
                    spread(&mut text, *port, backends);
                }
                Some(_) => {}
            }
        }
        (!text.is_empty()).then(|| Script::new(text))
    }

    /// Who has spoken to a port before it was open goes on to speak to nobody, unless he is forgotten. Who has spoken
    /// to one that leads elsewhere now goes on with whoever had it.
    fn forbids_more_than(&self, made: &Mesh) -> bool {
        let opens = |port: &&(Protocol, u16)| port.0 == Protocol::Udp && !made.ports.contains_key(port);
        if self.ports.keys().any(|port| opens(&port)) {
            return true;
        }
        let mut before = made.ports.iter().chain(&made.far).filter(|(port, _)| port.0 == Protocol::Udp);
        if before.any(|(port, backends)| backends.iter().any(|to| !self.leads(*port, to))) {
            return true;
        }
        made.containers
            .iter()
            .any(|(address, was_ready)| self.containers.get(address).is_none_or(|now| now < was_ready))
    }

    /// A connection that was sent to a container may go on while there is one. What needs none goes where its port
    /// leads.
    fn allows(&self, before: Option<&Mesh>, flow: &Flow) -> bool {
        let SocketAddr::V4(at) = flow.at else { return true };
        if flow.at.ip() == flow.to.ip() {
            let is_published = self.ports.contains_key(&(Protocol::Udp, flow.to.port()));
            return flow.is_answered || flow.protocol != number(Protocol::Udp) || !is_published;
        }
        match (self.containers.contains_key(at.ip()), before) {
            (true, _) if flow.is_bound() => true,
            (true, _) => {
                let protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter();
                let mut of_flow = protocols.filter(|protocol| number(*protocol) == flow.protocol);
                of_flow.any(|protocol| self.leads((protocol, flow.to.port()), &(*at.ip(), at.port())))
            }
            (false, Some(before)) => !before.containers.contains_key(at.ip()),
            // A daemon that has just started does not know who was there; but nobody else has the published ports.
            (false, None) => !self.ports.keys().any(|(p, port)| number(*p) == flow.protocol && *port == flow.to.port()),
        }
    }
}

/// Adds elements to a set or a map, or deletes them.
fn elements(text: &mut String, verb: &str, set: &str, elements: impl IntoIterator<Item = String>) {
    let elements: Vec<String> = elements.into_iter().collect();
    if !elements.is_empty() {
        let _ = writeln!(text, "{verb} element ip swarmlite_mesh {set} {{ {} }}", elements.join(", "));
    }
}

fn pair((client, container): &(Ipv4Addr, Ipv4Addr)) -> String {
    format!("{client} . {container}")
}

fn mark(([a, b, c, d, e, f], mark): (&[u8; 6], &u32)) -> String {
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x} : {mark:#x}")
}

/// Opens a port that was closed.
fn open(text: &mut String, port: (Protocol, u16), backends: &[(Ipv4Addr, u16)]) {
    let chain = chain_of(port);
    let _ = writeln!(text, "add chain ip swarmlite_mesh {chain}");
    spread(text, port, backends);
    elements(text, "add", "ports", [format!("{} . {} : goto {chain}", word(port.0), port.1)]);
    elements(text, "add", "open", [format!("{} . {}", word(port.0), port.1)]);
}

fn spread(text: &mut String, port: (Protocol, u16), backends: &[(Ipv4Addr, u16)]) {
    let (chain, protocol, marked) = (chain_of(port), word(port.0), with_bit(FOR_CONTAINER));
    // The first packet is marked here, and those that follow by the connection.
    let _ = write!(
        text,
        "add rule ip swarmlite_mesh {chain} meta l4proto {protocol} {marked} meta mark set {TO_CONTAINERS:#x} dnat ip addr . port to "
    );
    one_of(text, backends);
}

/// Marks a connection as one of ours, with a bit more than it has.
fn with_bit(bit: u32) -> String {
    format!("ct mark set ct mark and {:#x} or {:#x}", !TO_NODES_MASK, TO_CONTAINERS | bit)
}

fn chain_of((protocol, port): (Protocol, u16)) -> String {
    format!("{}_{port}", word(protocol))
}

fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}
