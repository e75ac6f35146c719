//! Published ports on the real kernel: two nodes with a container each, one without, and a client outside. Needs root, and the programs `ip`,
//! `nft` and `iptables`.
#![allow(clippy::disallowed_methods)] // processes are what this is about

mod addresses;
mod isolation;

use crate::common::lab::{Lab, ip, repeats, who_answers};
use crate::common::node::{Node, endpoint};
use model::{NetworkId, Protocol};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_network::Wanted;
use swarmlite_network::driver::{HostPort, KnownNetwork, Request};
use swarmlite_network::testing::{
    address, id, network, nothing, publish, put_container_on, put_network, put_nodes, put_service,
};

const CLIENT: &str = "10.1.0.29";
/// The last one has no container.
const NODES: [&str; 3] = ["10.1.0.21", "10.1.0.22", "10.1.0.23"];
/// The same subnet as the nodes' own network, as Docker's default for the ingress network often is.
const SUBNET: &str = "10.1.0.0/24";
const CONTAINERS: [&str; 2] = ["10.1.0.11", "10.1.0.12"];

struct Bench {
    lab: Lab,
    nodes: Vec<Node>,
    wanted: Wanted,
    ingress: NetworkId,
}

// === impl Bench ===

impl Bench {
    /// Port 8080 is published, and each node has a container behind it.
    fn new(name: &str) -> Bench {
        let lab = Lab::new(name, &[NODES[0], NODES[1], NODES[2], CLIENT]);
        let mut wanted = nothing();
        let ingress = put_network(&mut wanted, 1, "ingress", SUBNET);
        put_nodes(&mut wanted, &ingress, NODES);
        put_service(&mut wanted, &ingress, 1, "web", "10.1.0.2");
        publish(&mut wanted, &ingress, 1, 8080);
        let nodes = NODES.into_iter().map(|node| {
            let host = lab.host(node);
            // As engines do.
            ip(&format!("netns exec {host} sysctl -qw net.ipv4.ip_forward=1"));
            ip(&format!("-n {host} route add default via 10.1.0.1"));
            Node::start(&lab, node)
        });
        let nodes = nodes.collect();
        let mut bench = Bench { lab, nodes, wanted, ingress };
        for (number, at) in CONTAINERS.into_iter().enumerate() {
            bench.put(number, true);
            bench.tell();
            let known = KnownNetwork::from(&network(1, "ingress", SUBNET));
            bench.nodes[number].start_container(&mut bench.lab, known, at);
            bench.lab.serve(at);
            bench.lab.echo(at);
        }
        bench
    }

    fn put(&mut self, number: usize, is_ready: bool) {
        let (node, at) = (NODES[number], CONTAINERS[number]);
        put_container_on(&mut self.wanted, &self.ingress, node, (1, number), &format!("web.{number}"), at, is_ready);
    }

    fn tell(&self) {
        for (node, at) in self.nodes.iter().zip(NODES) {
            node.tell(&Wanted { data_path: address(at), ..self.wanted.clone() });
        }
    }

    /// Who answers somebody, and what they take the client's address for.
    fn seen(&self, from: &str, to: &str) -> BTreeSet<(String, String)> {
        let greeting = |_| match self.lab.greeted(from, to) {
            Ok((_, at, client)) => (at, client),
            Err(error) => panic!("{from} to {to}: {error}"),
        };
        (0..20).map(greeting).collect()
    }

    /// What a command says on a node.
    fn shown(&self, node: &str, command: &str) -> String {
        let host = self.lab.host(node);
        let output = Command::new("ip").args(["netns", "exec", &host, "sh", "-c", command]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// What there is of ours on a node.
    fn left(&self, node: &str) -> String {
        let shown = ["ip -br link", "ip -4 route show table all", "ip rule", "nft list ruleset"];
        let shown = shown.map(|command| self.shown(node, command));
        let is_ours = |line: &&str| {
            ["slw", "swarmlite", "0x52", "0x53", "goto", "169.254"].iter().any(|sign| line.contains(sign))
        };
        shown.concat().lines().filter(is_ours).collect::<Vec<_>>().join("\n")
    }
}

fn all_as(client: &str) -> BTreeSet<(String, String)> {
    CONTAINERS.map(|at| (at.to_owned(), client.to_owned())).into()
}

/// Packets of TCP that are far from where their connection is: wherever that is, one is ahead of it.
fn out_of_turn(from: SocketAddrV4, to: SocketAddrV4) -> [[u8; 20]; 2] {
    [0, 0x80].map(|place| {
        let mut packet = [0; 20];
        packet[..2].copy_from_slice(&from.port().to_be_bytes());
        packet[2..4].copy_from_slice(&to.port().to_be_bytes());
        packet[4] = place;
        // The length of the header, and the flag that it acknowledges something.
        (packet[12], packet[13]) = (5 << 4, 0x10);
        let parts = [&from.ip().octets()[..], &to.ip().octets(), &[0, 6, 0, 20], &packet].concat();
        let sum: u32 = parts.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
        packet[16..18].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
        packet
    })
}

fn who(seen: BTreeSet<(String, String)>) -> Vec<String> {
    seen.into_iter().map(|(at, _)| at).collect()
}

// Promise: network-published
#[test]
fn kernel_a_published_port_is_open_on_every_node_and_shows_the_client() {
    let bench = Bench::new("m");
    for node in NODES {
        assert_eq!(bench.seen(CLIENT, &format!("{node}:8080")), all_as(CLIENT), "through {node}");
    }
    assert_eq!(who(bench.seen(NODES[0], "127.0.0.1:8080")), CONTAINERS, "from a node's own loopback");
    assert_eq!(who(bench.seen(NODES[0], "10.1.0.21:8080")), CONTAINERS, "from a node at its own address");
    assert_eq!(who(bench.seen(NODES[0], "10.1.0.22:8080")), CONTAINERS, "from a node through another one");
    assert_eq!(who(bench.seen(CONTAINERS[0], "10.1.0.21:8080")), CONTAINERS, "from a container, itself among them");
    assert_eq!(who(bench.seen(CONTAINERS[0], "10.1.0.22:8080")), CONTAINERS, "from a container through another node");

    // Somebody on the nodes' own network has a container's address, and keeps it.
    bench.lab.serve(CLIENT);
    ip(&format!("-n {} addr add {}/32 dev eth0", bench.lab.host(CLIENT), CONTAINERS[0]));
    for node in NODES {
        assert_eq!(bench.lab.connect(node, &format!("{}:80", CONTAINERS[0])).unwrap().1, CLIENT, "from {node}");
    }

    let asked = |_| who_answers(&bench.lab.datagrams(CLIENT, "10.1.0.22:8080")).unwrap();
    assert_eq!((0..20).map(asked).collect::<BTreeSet<_>>(), CONTAINERS.map(str::to_owned).into(), "answers over UDP");
}

// Promise: network-published
#[test]
fn kernel_a_port_of_one_node_beside_published_ones_is_open_over_ipv6_too() {
    let bench = Bench::new("m6");
    for (host, at) in [(NODES[0], "fd00::21"), (CLIENT, "fd00::29")] {
        ip(&format!("-n {} addr add {at}/64 dev eth0 nodad", bench.lab.host(host)));
    }
    let node = &bench.nodes[0];
    let publish = |published| {
        let port = HostPort { protocol: Protocol::Tcp, target: 80, published, host_ip: None };
        node.ask(Request::HostPorts(endpoint(CONTAINERS[0]), vec![port]));
    };
    let until = |is_open: bool, port: u16| {
        let since = Instant::now();
        while bench.lab.connect(CLIENT, &format!("[fd00::21]:{port}")).is_ok() != is_open {
            assert!(since.elapsed() < Duration::from_secs(10), "port {port} should be open: {is_open}");
        }
    };
    publish(8443);
    until(true, 8443);
    let (mut stream, at) = bench.lab.connect(CLIENT, "[fd00::21]:8443").unwrap();
    assert_eq!(at, CONTAINERS[0]);
    assert_eq!(bench.lab.greeted(CLIENT, "10.1.0.21:8443").unwrap().2, CLIENT, "over IPv4 it sees the client");
    // Another port takes its place; whoever is connected stays so.
    publish(8444);
    until(false, 8443);
    until(true, 8444);
    repeats(&mut stream).unwrap();
    node.stop_container(CONTAINERS[0]);
    until(false, 8444);
}

// Promise: network-published
#[test]
fn kernel_nodes_reach_published_ports_by_any_of_their_addresses() {
    let bench = Bench::new("ma");
    let second = |node: &str| node.replace("10.1.0.", "10.2.0.");
    for node in NODES {
        ip(&format!("-n {} addr add {}/24 dev eth0", bench.lab.host(node), second(node)));
    }
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        let to = format!("{}:8080", second(NODES[to]));
        assert_eq!(who(bench.seen(NODES[from], &to)), CONTAINERS, "from {} to {to}", NODES[from]);
        let asked = |_| who_answers(&bench.lab.datagrams(NODES[from], &to)).unwrap();
        assert_eq!((0..20).map(asked).collect::<BTreeSet<_>>(), CONTAINERS.map(str::to_owned).into(), "over UDP");
    }
    let to = format!("{}:8080", second(NODES[1]));
    assert_eq!(who(bench.seen(CONTAINERS[0], &to)), CONTAINERS, "from a container");
    // More than fits into a packet, both ways.
    let mut stream = loop {
        let (stream, at) = bench.lab.connect(NODES[0], &to).unwrap();
        if at == CONTAINERS[0] {
            break stream;
        }
    };
    let (sent, mut back) = (vec![7; 1 << 20], vec![0; 1 << 20]);
    let mut writer = stream.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| writer.write_all(&sent).unwrap());
        stream.read_exact(&mut back).unwrap();
    });
    assert!(back == sent);
}

#[test]
fn kernel_a_published_port_leaves_a_node_systemd_resolved() {
    let mut bench = Bench::new("mr");
    publish(&mut bench.wanted, &bench.ingress, 1, 53);
    bench.tell();
    let answer = |at: &str| who_answers(&bench.lab.datagrams(NODES[0], at)).unwrap();
    for at in ["127.0.0.53:53", "127.0.0.54:53"] {
        let resolver = bench.lab.inside(NODES[0], || UdpSocket::bind(at).unwrap());
        std::thread::spawn(move || {
            while let Ok((_, from)) = resolver.recv_from(&mut [0; 16]) {
                let _ = resolver.send_to(b"resolver", from);
            }
        });
        assert_eq!(answer(at), "resolver", "{at}");
    }
    // The second one is a node's where a swarm is on one machine.
    for at in ["127.0.0.1:53", "127.0.0.2:53"] {
        assert!(CONTAINERS.contains(&answer(at).as_str()), "{at}");
    }
}

#[test]
fn kernel_who_spoke_to_a_port_before_it_was_open_is_heard_then() {
    let mut bench = Bench::new("mu");
    let services = std::mem::take(&mut bench.wanted.services);
    bench.tell();
    let socket = bench.lab.datagrams(CLIENT, "10.1.0.21:8080");
    assert!(who_answers(&socket).is_err());
    bench.wanted.services = services;
    bench.tell();
    assert!(CONTAINERS.contains(&who_answers(&socket).unwrap().as_str()));
}

#[test]
fn kernel_who_spoke_to_a_port_that_has_moved_is_heard_by_its_new_service() {
    let mut bench = Bench::new("mv");
    put_service(&mut bench.wanted, &bench.ingress, 2, "other", "10.1.0.3");
    put_container_on(&mut bench.wanted, &bench.ingress, NODES[1], (2, 1), "other.1", CONTAINERS[1], true);
    bench.tell();
    let socket = bench.lab.datagrams(CLIENT, "10.1.0.21:8080");
    assert_eq!(who_answers(&socket).unwrap(), CONTAINERS[0]);
    bench.wanted.services.remove(&(bench.ingress.clone(), id(1)));
    publish(&mut bench.wanted, &bench.ingress, 2, 8080);
    bench.tell();
    assert_eq!(who_answers(&socket).unwrap(), CONTAINERS[1]);
    // Its containers stay, and the port is closed.
    bench.wanted.services.clear();
    bench.tell();
    assert!(who_answers(&socket).is_err());
}

#[test]
fn kernel_ports_open_while_networks_have_addresses_in_common() {
    let mut bench = Bench::new("mo");
    put_network(&mut bench.wanted, 2, "old", "10.9.1.0/24");
    bench.tell();
    // It was made anew with another subnet, while its tasks still stop.
    let new = put_network(&mut bench.wanted, 3, "new", "10.9.0.0/16");
    publish(&mut bench.wanted, &bench.ingress, 1, 8081);
    bench.tell();
    assert_eq!(who(bench.seen(CLIENT, "10.1.0.23:8081")), CONTAINERS);
    bench.wanted.networks.remove(&new);
    bench.tell();
}

#[test]
fn kernel_a_packet_out_of_turn_ends_no_connection() {
    let bench = Bench::new("mt");
    let raw = |host: &str| {
        let socket =
            bench.lab.inside(host, || Socket::new(Domain::IPV4, Type::RAW, Some(socket2::Protocol::TCP)).unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket
    };
    let node: SocketAddrV4 = "10.1.0.21:8080".parse().unwrap();
    // What the client gets after both sides have sent such packets, up to the answer to what it asks then: who sent it,
    // and whether it ends the connection.
    let gets = |stream: &mut TcpStream, at: &str| {
        let SocketAddr::V4(client) = stream.local_addr().unwrap() else { unreachable!() };
        let (mut heard, container) = (raw(CLIENT), SocketAddrV4::new(at.parse().unwrap(), 80));
        for (host, from, to) in [(CLIENT, client, node), (at, container, client)] {
            let socket = raw(host);
            for packet in out_of_turn(from, to) {
                socket.send_to(&packet, &to.into()).unwrap();
            }
        }
        repeats(stream).unwrap();
        let (mut packet, mut found) = ([0; 1500], BTreeSet::new());
        loop {
            let length = heard.read(&mut packet).unwrap();
            found.insert((Ipv4Addr::from([packet[12], packet[13], packet[14], packet[15]]), packet[33] & 4 != 0));
            if packet[..length].ends_with(b"hello") {
                return found;
            }
        }
    };
    let mut streams = CONTAINERS.map(|at| {
        loop {
            let (stream, who) = bench.lab.connect(CLIENT, &node.to_string()).unwrap();
            if who == at {
                break stream;
            }
        }
    });
    for (stream, at) in streams.iter_mut().zip(CONTAINERS) {
        assert_eq!(gets(stream, at), [(*node.ip(), false)].into(), "from {at}");
    }
    ip(&format!("netns exec {} nft flush set ip swarmlite_mesh open", bench.lab.host(NODES[0])));
    let ended = gets(&mut streams[0], CONTAINERS[0]);
    assert_eq!(ended, [(*node.ip(), false), (*node.ip(), true)].into(), "nothing else keeps the node from it");
}

#[test]
fn kernel_a_client_may_use_one_port_for_several_nodes() {
    let mut bench = Bench::new("z");
    // Either node sends everybody to the same container.
    bench.put(1, false);
    bench.tell();
    for port in 41000..41010 {
        let mut streams = NODES.map(|node| {
            let (stream, at) = bench.lab.connect_by(CLIENT, port, &format!("{node}:8080")).unwrap();
            assert_eq!(at, CONTAINERS[0]);
            stream
        });
        streams.iter_mut().for_each(|stream| repeats(stream).unwrap());
    }
}

#[test]
fn kernel_a_published_container_leaves_without_a_lost_connection() {
    let mut bench = Bench::new("l");
    // It keeps its connections until it is gone, and gets no new ones.
    let to_second = || loop {
        let (stream, at) = bench.lab.connect(CLIENT, "10.1.0.21:8080").unwrap();
        if at == CONTAINERS[1] {
            return stream;
        }
    };
    let (mut busy, mut waiting) = (to_second(), to_second());
    bench.put(1, false);
    bench.tell();
    assert_eq!(who(bench.seen(CLIENT, "10.1.0.21:8080")), [CONTAINERS[0]]);
    repeats(&mut busy).unwrap();
    // Its node is lost: nobody there says anything any more.
    ip(&format!("-n {} link set eth0 down", bench.lab.host(NODES[1])));
    bench.wanted.endpoints.remove(&(bench.ingress.clone(), id(1)));
    let since = Instant::now();
    let reader = std::thread::spawn(move || waiting.read(&mut [0]).map_err(|error| error.kind()));
    bench.tell();
    assert_eq!(reader.join().unwrap(), Err(ErrorKind::ConnectionReset), "also who only waits for an answer");
    assert!(repeats(&mut busy).is_err() && since.elapsed() < Duration::from_secs(3), "{:?}", since.elapsed());
}

// Promise: network-repaired
#[test]
fn kernel_published_ports_are_repaired_and_leave_nothing_behind() {
    let mut bench = Bench::new("mp");
    for harm in [
        "ip link del slwmesh",
        "ip route flush table all dev slwmesh",
        "ip rule flush",
        "nft flush ruleset",
        "sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.slwmesh.rp_filter=0",
    ] {
        for (node, at) in bench.nodes.iter_mut().zip(NODES) {
            ip(&format!("netns exec {} {harm}", bench.lab.host(at)));
            if harm == "ip rule flush" {
                for rule in ["from all lookup main pref 32766", "from all lookup default pref 32767"] {
                    ip(&format!("-n {} rule add {rule}", bench.lab.host(at)));
                }
            }
            node.restart();
        }
        for node in NODES {
            assert_eq!(bench.seen(CLIENT, &format!("{node}:8080")), all_as(CLIENT), "{harm}, through {node}");
        }
    }
    // A firewall that is loaded again, and closes what it does not know. A node looks once more after the first time.
    bench.nodes.iter().for_each(Node::run);
    for reload in ["nft flush ruleset", "iptables -F", "iptables -F"] {
        for host in NODES.map(|node| bench.lab.host(node)) {
            ip(&format!("netns exec {host} {reload}"));
            ip(&format!("netns exec {host} iptables -P FORWARD DROP"));
        }
        let since = Instant::now();
        while NODES.iter().any(|node| bench.lab.connect(CLIENT, &format!("{node}:8080")).is_err()) {
            assert!(since.elapsed() < Duration::from_secs(40), "published ports stay closed after {reload}");
        }
        for node in NODES {
            assert_eq!(bench.seen(CLIENT, &format!("{node}:8080")), all_as(CLIENT), "after {reload}, through {node}");
        }
    }

    for (node, at) in bench.nodes.iter().zip(CONTAINERS) {
        node.stop_container(at);
    }
    bench.wanted = nothing();
    bench.tell();
    for node in NODES {
        assert_eq!(bench.left(node), "");
    }
}

/// That moment cannot be had at will: the first chains are emptied instead.
#[test]
fn kernel_a_connection_that_begins_while_the_rules_change_is_not_refused() {
    let bench = Bench::new("ag");
    for chain in ["from_outside", "from_here", "sources"] {
        ip(&format!("netns exec {} nft flush chain ip swarmlite_mesh {chain}", bench.lab.host(NODES[0])));
    }
    assert_eq!(bench.seen(CLIENT, "10.1.0.21:8080"), all_as(CLIENT));
    assert_eq!(who(bench.seen(NODES[0], "127.0.0.1:8080")), CONTAINERS);
}

// Promise: network-repaired
#[test]
fn kernel_links_keep_the_settings_that_published_ports_need() {
    let mut bench = Bench::new("y");
    let tunnels = |bench: &Bench| NODES.map(|node| bench.shown(node, "cat /sys/class/net/slwmesh/ifindex"));
    let before = tunnels(&bench);
    // What systemd does a moment after a link was made, where the distribution wants strict filters.
    let is_strict = "for link in /proc/sys/net/ipv4/conf/slwm*; do echo 1 > $link/rp_filter; done";
    let disturb = |bench: &Bench| NODES.iter().for_each(|node| drop(bench.shown(node, is_strict)));
    disturb(&bench);
    bench.nodes.iter_mut().for_each(Node::restart);
    assert_eq!(bench.seen(CLIENT, "10.1.0.23:8080"), all_as(CLIENT), "after a look");

    bench.nodes.iter().for_each(Node::run);
    // Twice somebody looks at them because the nodes have just begun to.
    for _ in 0..3 {
        disturb(&bench);
        let since = Instant::now();
        while NODES.iter().any(|node| bench.shown(node, "cat /proc/sys/net/ipv4/conf/slwm*/rp_filter").contains('1')) {
            assert!(since.elapsed() < Duration::from_secs(15), "strict filters stay");
        }
    }
    assert_eq!(bench.seen(CLIENT, "10.1.0.23:8080"), all_as(CLIENT), "while nobody looks");
    assert_eq!(tunnels(&bench), before, "the tunnels are the same");
}

#[test]
fn kernel_published_ports_need_no_way_to_everywhere() {
    let bench = Bench::new("mw");
    for node in NODES {
        let host = bench.lab.host(node);
        // The machines know no way to the containers' addresses but ours, and ask for one.
        ip(&format!("-n {host} route add 10.1.0.16/28 dev eth0"));
        ip(&format!("-n {host} route del 10.1.0.0/24 dev eth0"));
        ip(&format!("-n {host} route del default"));
        ip(&format!("netns exec {host} sysctl -qw net.ipv4.conf.all.rp_filter=2"));
    }
    assert_eq!(bench.seen(CLIENT, "10.1.0.23:8080"), all_as(CLIENT));
}

#[test]
fn kernel_containers_find_their_gateway_where_each_link_answers_for_itself() {
    let bench = Bench::new("f");
    for node in NODES {
        ip(&format!("netns exec {} sysctl -qw net.ipv4.conf.all.arp_filter=1", bench.lab.host(node)));
    }
    assert_eq!(bench.seen(CLIENT, "10.1.0.23:8080"), all_as(CLIENT));
}

#[test]
fn kernel_networkd_leaves_the_rules_for_routes() {
    let bench = Bench::new("mn");
    let (rules, ours) = (bench.shown(NODES[0], "ip -d rule"), ["0x52", "0x53", "goto", "nop", "1375731712"]);
    let ours: Vec<&str> = rules.lines().filter(|line| ours.iter().any(|sign| line.contains(sign))).collect();
    assert!(ours.len() > 5 && ours.iter().all(|rule| rule.contains("proto kernel")), "{rules}");
}

#[test]
fn kernel_links_that_come_and_go_hide_no_container() {
    let mut bench = Bench::new("mg");
    let host = bench.lab.host(NODES[0]);
    for number in 0..60 {
        ip(&format!("-n {host} link add o{number} type veth peer name p{number}"));
    }
    std::thread::scope(|scope| {
        let others = scope.spawn(|| {
            for number in (0..60).cycle().take(300) {
                ip(&format!("-n {host} link del o{number}"));
                ip(&format!("-n {host} link add o{number} type veth peer name p{number}"));
            }
        });
        while !others.is_finished() {
            bench.nodes[0].restart();
        }
    });
    assert_eq!(bench.seen(CLIENT, "10.1.0.21:8080"), all_as(CLIENT));
}
