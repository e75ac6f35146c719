//! The routing mesh: a published port is open on every node and reaches a container on any node, preserving the
//! client's address.
//!
//! The node that receives a connection (the forwarding node) translates the destination to a container's address (DNAT)
//! and sends the packet through the mesh's tunnel. The container's node records the forwarding node in the connection
//! mark, and routes replies back to the forwarding node.
//!
//! VPNs copy and overwrite marks in chains at the `mangle` priority (-150), and chains of equal priority have no stable
//! order. The mesh therefore sets its marks after those chains, and removes a forwarded packet's mark right after
//! routing. Connection marks outlive an upgrade, so their values must not change.

use super::ports::{Backends, PortTable, Restrictions, Upstream};
use super::script::{NftScript, elements, nat_chains};
use super::{Flow, Rules, isolation, protocol_number};
use crate::ingress::{SWARMLITE_MARK_MASK, TO_CONTAINERS, TO_NODES, TO_NODES_MASK};
use crate::overlay::CONTAINER_LINKS;
use crate::{DesiredNetworks, PagedMap};
use ipnet::{IpNet, Ipv4Net};
use model::{NetworkId, PortConfig, Protocol, PublishMode, ServiceId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;

/// The VXLAN interface to the other nodes. Its name has the same prefix as the containers' interface names, so that
/// one rule can match both.
pub const MESH_LINK: &str = "slwmesh";
/// The TAP interface of the encrypted tunnel. Its name starts with [`MESH_LINK`], so that one rule can match both.
pub const ENCRYPTED_MESH_LINK: &str = "slwmeshtap";
/// The name of the nftables table for published ports.
pub const MESH_TABLE: &str = "swarmlite_mesh";
/// The connection mark bit for connections that this node forwards from a published port to a container.
const FOR_CONTAINER: u32 = 0x10_0000;
/// The connection mark bit for connections that a local container opened.
const BY_CONTAINER: u32 = 0x20_0000;
/// A temporary destination address for replies, used if the client's address belongs to the container's node. The
/// kernel would otherwise deliver those replies locally, instead of routing them back to the forwarding node.
const REPLY_PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// The addresses of systemd-resolved. A published port 53 must not capture local queries to them. The rest of
/// `127.0.0.0/8` is not exempt, because nodes that share a host use addresses in that range.
const SYSTEMD_RESOLVED: &str = "{ 127.0.0.53, 127.0.0.54 }";
/// The mark of packets that enter the tunnel. The outer packet that encapsulates them inherits this mark. No policy
/// routing rule matches the mark, so the outer packet is routed normally.
pub(super) const TUNNELED: u32 = 0x5500_0000;
/// The priority of the chains that set marks: after `mangle` (-150) and firewalld's equivalent (-140), and before NAT.
const AFTER_MANGLE: i32 = -130;
/// The priority of the chain that removes the packet mark.
const BEFORE_MANGLE: i32 = -160;

/// A node's identifiers in the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MeshPeer {
    /// The node's MAC address in the mesh. It is derived from the node's data path address (where the node receives
    /// overlay traffic), so all nodes compute the same value.
    pub mac: [u8; 6],
    /// The node's IP address in the mesh. An IPv4 data path address is used unchanged, and an IPv6 one is hashed.
    pub address: Ipv4Addr,
    /// The firewall mark for connections that this peer forwarded, and for their replies.
    pub mark: u32,
}

/// A node's routing mesh rules. They cover only IPv4. A userspace relay serves IPv6 clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mesh {
    /// This node's identifiers. `None` if it does not take part in the mesh.
    own: Option<MeshPeer>,
    /// Whether no interface of the host has the data path address.
    is_behind_nat: bool,
    /// Whether containers are kept from opening connections to this host and to others.
    is_internal: bool,
    /// The containers on this node that may open no connection through the ingress network.
    confined: BTreeSet<Ipv4Addr>,
    /// The backends of each port. A port without backends is closed, like one that is not published.
    ports: PortTable,
    /// The sources that may use each restricted port.
    restrictions: Arc<Restrictions>,
    /// All containers on the ingress network, and whether each is ready.
    containers: PagedMap<Ipv4Addr, bool>,
    /// The (client, container) address pairs that need masquerading, because replies would not return through this
    /// node. That is the case if the client is the container itself or the node that hosts the container.
    ///
    /// The container's node may have several addresses, but this node knows only the mesh address, so the set lists
    /// only that one. Connections from the other addresses are masqueraded by the container's node instead.
    masqueraded: PagedMap<(Ipv4Addr, Ipv4Addr), ()>,
    /// The subnets of the other swarm networks. A client in one of these subnets needs masquerading. Otherwise, the
    /// container would reply through the client's network instead of through the mesh.
    networks: BTreeSet<Ipv4Net>,
    /// The other nodes' marks, by MAC address.
    peers: BTreeMap<[u8; 6], u32>,
}

/// Returns all nodes on the ingress network, including this one, by data path address. A node's mark is derived from
/// its address, so it normally stays the same when other nodes join or leave. The exception is a collision: the mark
/// omits the address's first byte, and a node whose mark is taken gets the next free one.
pub(crate) fn peers(desired: &DesiredNetworks, ingress: &NetworkId) -> BTreeMap<IpAddr, MeshPeer> {
    let nodes = desired.nodes.values().filter(|node| node.network == *ingress).map(|node| node.data_path);
    let nodes: BTreeSet<IpAddr> = nodes.chain([desired.data_path]).collect();
    let mut taken = BTreeSet::new();
    let peer = |node: IpAddr| {
        let number = match node {
            IpAddr::V4(v4) => v4.to_bits(),
            // FNV-1a spreads well even if addresses differ only in their last bits.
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
            // Use the reserved range 240.0.0.0/4.
            IpAddr::V6(_) => Ipv4Addr::from(0xf000_0000 | number >> 4),
        };
        (node, MeshPeer { mac: [0x02, 0x53, a, b, c, d], address, mark })
    };
    nodes.into_iter().map(peer).collect()
}

/// Returns the source addresses that a container on this node sees in connections from the nodes' own processes, such
/// as their HTTP proxies. Clients of published ports on other hosts keep their own addresses.
pub fn node_sources(desired: &DesiredNetworks, ingress: &NetworkId) -> BTreeSet<Ipv4Addr> {
    let nodes = peers(desired, ingress).into_values().flat_map(|peer| [peer.address, peer.alias()]);
    nodes.chain([crate::ingress::GATEWAY]).collect()
}

/// Computes this node's mesh rules. `own_ports` are the host-mode ports, by container address.
pub fn mesh_rules(desired: &DesiredNetworks, own_ports: impl IntoIterator<Item = (Ipv4Addr, Vec<PortConfig>)>) -> Mesh {
    let v4 = |address: &IpAddr| if let IpAddr::V4(v4) = address { Some(*v4) } else { None };
    let mut rules = Mesh::default();
    let Some(network) = desired.networks.values().find(|network| network.spec.ingress) else { return rules };
    let nodes = peers(desired, &network.id);
    let mut ready: BTreeMap<&ServiceId, Vec<(Ipv4Addr, bool)>> = BTreeMap::new();
    let mut has_own = false;
    for endpoint in desired.endpoints_on(&network.id) {
        let is_here = endpoint.data_path() == desired.data_path;
        has_own |= is_here;
        let node = nodes.get(&endpoint.data_path()).filter(|_| !is_here).map(|node| node.address);
        for address in endpoint.addresses().iter().filter_map(v4) {
            rules.masqueraded.insert((node.unwrap_or(address), address), ());
            rules.containers.insert(address, endpoint.is_ready);
            rules.confined.extend((is_here && endpoint.is_confined).then_some(address));
            if endpoint.is_ready {
                ready.entry(&endpoint.service).or_default().push((address, is_here));
            }
        }
    }
    let restrictions = Restrictions::of(desired.services_on(&network.id).flat_map(|service| &service.ports));
    // Host-mode ports are added first, so that they take precedence.
    for (address, ports) in own_ports {
        rules.ports.add(&ports, Backends { active: [address].into(), standby: Vec::new() }, &restrictions);
    }
    for service in desired.services_on(&network.id) {
        let mut all = ready.remove(&service.service).unwrap_or_default();
        all.sort_unstable();
        let only_here = service.prefer_local && all.iter().any(|(_, is_here)| *is_here);
        let addresses = |is_active: bool| {
            all.iter().filter(move |(_, is_here)| (*is_here || !only_here) == is_active).map(|(address, _)| *address)
        };
        let backends = Backends { active: addresses(true).collect(), standby: addresses(false).collect() };
        let ports = |is_local: bool| {
            let in_mesh = service.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
            in_mesh.filter(move |port| service.local_ports.contains(&port.published_port) == is_local)
        };
        rules.ports.add(ports(false), backends, &restrictions);
        let here = all.iter().filter(|(_, is_here)| *is_here).map(|(address, _)| *address);
        rules.ports.add(ports(true), Backends { active: here.collect(), standby: Vec::new() }, &restrictions);
    }
    if rules.ports.ports().next().is_none() && !has_own && !desired.uses_ingress(&network.id) {
        return Mesh::default();
    }
    rules.own = nodes.get(&desired.data_path).copied();
    rules.is_internal = desired.has_internal_ingress();
    rules.restrictions = Arc::new(restrictions);
    let others = desired.networks.values().filter(|network| !network.spec.ingress).flat_map(|network| &network.subnets);
    rules.networks =
        outermost(others.filter_map(|s| if let IpNet::V4(v4) = s.subnet { Some(v4.trunc()) } else { None }));
    let others = nodes.into_iter().filter(|(node, _)| *node != desired.data_path);
    rules.peers = others.map(|(_, peer)| (peer.mac, peer.mark)).collect();
    rules
}

/// Removes each subnet that lies inside another subnet, because `nft` rejects overlapping intervals. A removed network
/// and its replacement may overlap briefly.
fn outermost(subnets: impl Iterator<Item = Ipv4Net>) -> BTreeSet<Ipv4Net> {
    let mut outer = BTreeSet::<Ipv4Net>::new();
    // The wider subnet sorts first.
    for subnet in subnets.collect::<BTreeSet<_>>() {
        if outer.last().is_none_or(|last| !last.contains(&subnet)) {
            outer.insert(subnet);
        }
    }
    outer
}

// === impl MeshPeer ===

impl MeshPeer {
    /// Returns a substitute address from the reserved range 240.0.0.0/4. A node uses it if its data path address is not
    /// assigned to any of its interfaces.
    pub(crate) fn alias(&self) -> Ipv4Addr {
        let [.., a, b, c, d] = self.mac;
        Ipv4Addr::new(0xf0 | a, b, c, d)
    }

    /// Returns the address of the node's tunnel interfaces. Behind NAT, the data path address belongs to another host,
    /// so the interfaces get the alias.
    pub(crate) fn tunnel_address(&self, is_behind_nat: bool) -> Ipv4Addr {
        if is_behind_nat { self.alias() } else { self.address }
    }
}

// === impl Mesh ===

impl Mesh {
    /// Returns true if this node takes part in the mesh.
    pub fn is_used(&self) -> bool {
        self.own.is_some()
    }

    /// Adapts the rules to a host on which no interface has the data path address.
    pub(crate) fn set_behind_nat(&mut self, is_behind_nat: bool) {
        self.is_behind_nat = is_behind_nat && self.is_used();
    }

    /// Returns the published ports that have a backend.
    pub fn ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.ports.ports()
    }

    /// Returns the IPv6 addresses and ports to listen on, with the containers behind each.
    pub(crate) fn ipv6_ports(&self) -> impl Iterator<Item = ((Protocol, SocketAddrV6), Upstream)> {
        self.ports().flat_map(move |port| {
            let listener = move |address| (port.0, SocketAddrV6::new(address, port.1, 0, 0));
            self.ports
                .ipv6_addresses(port)
                .filter_map(move |address| Some((listener(address), self.ports.upstream(port)?)))
        })
    }

    /// Returns the sources that may use each restricted port.
    pub(crate) fn restrictions(&self) -> &Restrictions {
        &self.restrictions
    }

    /// Returns the container addresses and ports behind a published port.
    pub fn backends(&self, protocol: Protocol, port: u16) -> impl Iterator<Item = (IpAddr, u16)> {
        let backends = |to: Upstream| (0..to.addresses.len()).map(move |at| (to.addresses[at].into(), to.port));
        self.ports.upstream((protocol, port)).into_iter().flat_map(backends)
    }
}

impl Rules for Mesh {
    fn full_script(&self) -> NftScript {
        const TABLE: &str = "table ip swarmlite_mesh";
        let mut text = format!("{TABLE}\ndelete {TABLE}\n{}", isolation::REMOVAL);
        let Some(own) = self.own else { return NftScript::new(text) };
        let (links, tunnel) = (CONTAINER_LINKS, format!("{MESH_LINK}*"));
        let [is_for, is_by] = [FOR_CONTAINER, BY_CONTAINER]
            .map(|bit| format!("ct mark and {:#x} == {:#x}", TO_NODES_MASK | bit, TO_CONTAINERS | bit));
        let through = format!("ct mark and {TO_NODES_MASK:#x} == {TO_NODES:#x}");
        let [set_for, by] = [FOR_CONTAINER, BY_CONTAINER].map(set_mark_bit);
        let (to_container, other_bits) = (set_packet_mark(), !TO_NODES_MASK);
        let is_marked = format!("meta mark and {SWARMLITE_MARK_MASK:#x} == {TO_CONTAINERS:#x}");
        let to_port = "fib daddr type local meta l4proto . th dport vmap @ports";
        let to_bound_port = "fib daddr type local ip daddr . meta l4proto . th dport vmap @bound_ports";
        // Packets from outside must not reach a port that is bound to a loopback address. The kernel rejects external
        // packets for loopback addresses only after DNAT has run, so the rule itself has to exclude them.
        let from_outside = format!("{to_port}\n  ip daddr != 127.0.0.0/8 {to_bound_port}");
        let from_outside = nat_chains("from_outside", "prerouting", -105, &from_outside);
        let from_here = format!("ip daddr {SYSTEMD_RESOLVED} th dport 53 accept\n  {to_port}\n  {to_bound_port}");
        let from_here = nat_chains("from_here", "output", -105, &from_here);
        // Connections through the tunnel use `snat`. The kernel ends a masqueraded connection when its route moves to
        // another interface, as it does when encryption is switched on or off.
        let address = own.tunnel_address(self.is_behind_nat);
        let sources = format!(
            "oifname \"{tunnel}\" ip saddr 127.0.0.0/8 snat to {address}
  oifname \"{tunnel}\" ip saddr . ip daddr @hidden snat to {address}
  oifname \"{links}*\" ip saddr 127.0.0.0/8 masquerade
  oifname \"{links}*\" ip saddr . ip daddr @hidden masquerade
  {through} fib saddr type local masquerade
  oifname \"{links}*\" oifname != \"{tunnel}\" ip saddr @networks masquerade
  oifname != \"{links}*\" {is_by} masquerade"
        );
        let sources = nat_chains("sources", "postrouting", 95, &sources);
        // Notes on the rules below:
        // - A client may use the same source port for connections to two nodes, and both nodes may choose the same
        //   container. The two connections then look identical on the container's node. To tell them apart, that node
        //   uses one conntrack zone per forwarding node. The zone ID is the last two bytes of the forwarding node's
        //   MAC address. The kernel can then rewrite the source port of one of the connections.
        // - `{links}*` expands to `slwm*`, which matches the tunnels and the containers' interfaces.
        // - The routes through an encrypted tunnel are missing while the data path process is replaced. The `beginning`
        //   chain drops the ICMP errors for them, so that clients retransmit instead of failing.
        // - A container must send from its own address, and cannot reach the host's loopback addresses.
        // - Conntrack treats an out-of-window TCP packet as invalid and does not translate it. The untranslated packet
        //   would make the host or the client reset the connection, so the rules drop it. TCP retransmits if needed.
        // - A client on node A may connect to node B, and B may forward the connection back to a container on A. Node A
        //   masquerades such a connection, so the container sees its gateway as the client. Replies go back through B.
        //   This works no matter which of their addresses A and B use.
        // - Packets from the tunnel cannot reach the host's own services.
        // - The first rule of the `arriving` chain accepts packets that do not belong to the mesh. An invalid packet
        //   has no conntrack entry, so it does not match `ct mark 0` and continues to the drop rules.
        // - wg-quick copies the connection mark to UDP packets in both directions. `arriving` discards that copy.
        // - NetBird overwrites the connection mark on its interface until the first reply. `unanswered` and `leaving`
        //   set it again.
        // - Tailscale marks the packets that it wants to masquerade. `leaving` clears the mark, so that a container
        //   sees the client's address.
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
  type filter hook prerouting priority {AFTER_MANGLE}; policy accept;
  ct mark 0 iifname != \"{links}*\" accept
  iifname \"{links}*\" ct state invalid drop
  ct state invalid fib daddr type local meta l4proto . th dport @open drop
  ct state invalid fib daddr type local ip daddr . meta l4proto . th dport @bound_open drop
  ct state new iifname \"{links}*\" jump beginning_there
  ct mark 0 accept
  {is_marked} meta mark set 0
  ct state new ct status dnat fib daddr type local jump unanswered
  {through} ct direction reply meta mark set ct mark
  {through} ct direction original meta mark set {TO_CONTAINERS:#x}
  {is_for} ct direction original {to_container}
  {is_by} ct direction reply {to_container}
 }}
 chain unanswered {{
  ct mark and {TO_NODES_MASK:#x} != 0 return
  meta l4proto . th dport @open {set_for}
  ip daddr . meta l4proto . th dport @bound_open {set_for}
 }}
 chain beginning_there {{
  iifname \"{tunnel}\" ct mark set ether saddr map @peers
  iifname \"{tunnel}\" ct mark and {TO_NODES_MASK:#x} != {TO_NODES:#x} drop
  iifname \"{tunnel}\" fib daddr type local drop
  iifname != \"{tunnel}\" {by}
 }}
 chain beginning {{
  type route hook output priority {AFTER_MANGLE}; policy accept;
  ct mark 0 accept
  {is_for} icmp type destination-unreachable icmp code net-unreachable drop
  {is_for} ct direction original meta mark set {TO_CONTAINERS:#x}
  {is_by} ct direction reply meta mark set {TO_CONTAINERS:#x}
 }}
{from_outside}{from_here} chain answering {{
  type filter hook prerouting priority -95; policy accept;
  {through} ct direction reply fib daddr type local ip daddr set {REPLY_PLACEHOLDER}
 }}
 chain to_containers {{
  type filter hook forward priority {BEFORE_MANGLE}; policy accept;
  {is_marked} jump routed
  oifname \"{links}*\" jump published
  iifname \"{links}*\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
  oifname \"{links}*\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
 }}
 chain routed {{
  oifname != \"{links}*\" drop
  {through} meta mark set 0
  meta mark set meta mark and {other_bits:#x}
 }}
 chain published {{
  iifname \"{tunnel}\" return
  ct status dnat return
  ct direction reply return
  ct state related return
  drop
 }}
 chain leaving {{
  type filter hook postrouting priority {AFTER_MANGLE}; policy accept;
  ct state new iifname \"{links}*\" iifname != \"{tunnel}\" oifname != \"{links}*\" {by}
  oifname \"{links}*\" meta mark set 0
  oifname \"{tunnel}\" meta mark set {TUNNELED:#x}
  oifname \"{tunnel}\" ip daddr {REPLY_PLACEHOLDER} ip daddr set ct original ip saddr
 }}
{sources}}}
"
        );
        elements(&mut text, "add", "hidden", self.masqueraded.keys().map(format_pair));
        elements(&mut text, "add", "networks", self.networks.iter().map(Ipv4Net::to_string));
        elements(&mut text, "add", "peers", self.peers.iter().map(format_peer_mark));
        self.ports.write_changes(&PortTable::default(), &marking(), &mut text);
        text.push_str(&isolation::rules());
        text.push_str(&isolation::outbound_rules(&tunnel, self.is_internal, &self.confined));
        NftScript::new(text)
    }

    fn changes_from(&self, previous: &Mesh) -> Option<NftScript> {
        if (self.own, self.is_behind_nat, self.is_internal, &self.confined)
            != (previous.own, previous.is_behind_nat, previous.is_internal, &previous.confined)
        {
            return Some(self.full_script());
        }
        let mut text = String::new();
        let removed = previous.peers.iter().filter(|(mac, mark)| self.peers.get(*mac) != Some(mark));
        elements(&mut text, "delete", "peers", removed.map(format_peer_mark));
        let new = self.peers.iter().filter(|(mac, mark)| previous.peers.get(*mac) != Some(mark));
        elements(&mut text, "add", "peers", new.map(format_peer_mark));
        elements(&mut text, "delete", "hidden", previous.masqueraded.keys_not_in(&self.masqueraded).map(format_pair));
        elements(&mut text, "add", "hidden", self.masqueraded.keys_not_in(&previous.masqueraded).map(format_pair));
        elements(&mut text, "delete", "networks", previous.networks.difference(&self.networks).map(Ipv4Net::to_string));
        elements(&mut text, "add", "networks", self.networks.difference(&previous.networks).map(Ipv4Net::to_string));
        self.ports.write_changes(&previous.ports, &marking(), &mut text);
        (!text.is_empty()).then(|| NftScript::new(text))
    }

    /// Returns true if a container has disappeared or is no longer ready, or if a UDP port has changed. A UDP flow
    /// keeps its destination until its conntrack entry is deleted. The entry therefore becomes stale when the port
    /// opens or gets different backends. Also returns true if a port is restricted to different sources.
    fn forbids_more_than(&self, previous: &Mesh) -> bool {
        if self.ports.invalidates_udp_flows(&previous.ports)
            || self.restrictions.may_exclude_more_than(&previous.restrictions)
        {
            return true;
        }
        previous
            .containers
            .iter()
            .any(|(address, was_ready)| self.containers.get(address).is_none_or(|now| now < was_ready))
    }

    /// An established connection may continue while its container exists and the port allows its client. Other flows
    /// must also match the port's current backends.
    fn allows(&self, before: Option<&Mesh>, flow: &Flow) -> bool {
        let (SocketAddr::V4(to), SocketAddr::V4(at)) = (flow.destination, flow.backend) else { return true };
        let protocol =
            [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find(|p| protocol_number(*p) == flow.protocol);
        let is_published = protocol.is_some_and(|protocol| self.ports.is_open(protocol, to));
        if at.ip() == to.ip() {
            // The flow was not translated. It is stale only if it is an unanswered UDP flow to a port that is now
            // published. Flows of the IPv6 relay are exempt, because the relay sends directly to containers.
            let is_relayed = self.containers.contains_key(to.ip());
            return flow.has_reply || protocol != Some(Protocol::Udp) || !is_published || is_relayed;
        }
        let is_excluded = |protocol: Protocol| self.restrictions.excludes((protocol, to.port()), flow.source.ip());
        match (self.containers.contains_key(at.ip()), before) {
            (true, _) if protocol.is_some_and(is_excluded) => false,
            (true, _) if flow.is_established() => true,
            (true, _) => protocol.is_some_and(|protocol| self.ports.forwards(protocol, to, at)),
            (false, Some(before)) => !before.containers.contains_key(at.ip()),
            // After a restart, the containers of the previous rules are unknown. Only the mesh's rules translate
            // published ports, so a flow must be stale if it was translated from a published port to a container that
            // is not in the current rules.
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

/// Returns the statements that set two marks for a new connection to a published port: the connection mark and the
/// first packet's mark. Later packets get their mark from the connection mark.
fn marking() -> String {
    format!("{} {}", set_mark_bit(FOR_CONTAINER), set_packet_mark())
}

/// Returns the statement that routes a packet to a container. It keeps the mark's low bits, because NetBird forwards
/// only packets that still have the mark that its access rules set.
fn set_packet_mark() -> String {
    format!("meta mark set meta mark and {:#x} or {TO_CONTAINERS:#x}", !TO_NODES_MASK)
}

/// Returns the statement that marks a connection as Swarmlite's and adds `bit`.
fn set_mark_bit(bit: u32) -> String {
    format!("ct mark set ct mark and {:#x} or {:#x}", !TO_NODES_MASK, TO_CONTAINERS | bit)
}
