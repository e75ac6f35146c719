//! Tests of published ports (the routing mesh) on the real kernel. The fixture has three nodes and an external client.
//! The first two nodes run one container each. Requires root, `ip`, `nft` and `iptables`.
#![allow(clippy::disallowed_methods)] // the tests run real processes

mod addresses;
mod isolation;
mod neighbors;
mod repair;
mod test_client;

use crate::common::lab::{NetnsLab, check_echo, ip, udp_responder};
use crate::common::node::{TestNode, endpoint_id};
use model::{NetworkId, Protocol};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};
use swarmlite_network::DesiredNetworks;
use swarmlite_network::driver::{DriverNetwork, DriverRequest, HostPort};
use swarmlite_network::testing::{
    address, id, network, no_networks, publish, put_container_on, put_network, put_nodes, put_service,
};

const CLIENT: &str = "10.1.0.29";
/// The nodes' addresses. The last node has no container.
const NODES: [&str; 3] = ["10.1.0.21", "10.1.0.22", "10.1.0.23"];
/// The ingress subnet. It deliberately equals the nodes' own subnet, because Docker's default ingress subnet often
/// overlaps with the host's network.
const SUBNET: &str = "10.1.0.0/24";
const CONTAINERS: [&str; 2] = ["10.1.0.11", "10.1.0.12"];

struct MeshFixture {
    lab: NetnsLab,
    nodes: Vec<TestNode>,
    desired: DesiredNetworks,
    ingress: NetworkId,
}

// === impl MeshFixture ===

impl MeshFixture {
    /// Publishes port 8080, with a container on each of the first two nodes.
    fn new(name: &str) -> MeshFixture {
        let lab = NetnsLab::new(name, &[NODES[0], NODES[1], NODES[2], CLIENT]);
        let mut desired = no_networks();
        let ingress = put_network(&mut desired, 1, "ingress", SUBNET);
        put_nodes(&mut desired, &ingress, NODES);
        put_service(&mut desired, &ingress, 1, "web", "10.1.0.2");
        publish(&mut desired, &ingress, 1, 8080);
        let nodes = NODES.into_iter().map(|node| {
            let host = lab.host(node);
            // The engine normally enables forwarding.
            ip(&format!("netns exec {host} sysctl -qw net.ipv4.ip_forward=1"));
            ip(&format!("-n {host} route add default via 10.1.0.1"));
            TestNode::start(&lab, node)
        });
        let nodes = nodes.collect();
        let mut fixture = MeshFixture { lab, nodes, desired, ingress };
        for (number, at) in CONTAINERS.into_iter().enumerate() {
            fixture.put_task(number, true);
            fixture.sync();
            let known = DriverNetwork::from(&network(1, "ingress", SUBNET));
            fixture.nodes[number].start_container(&mut fixture.lab, known, at);
            fixture.lab.serve(at);
            fixture.lab.echo(at);
        }
        fixture
    }

    fn put_task(&mut self, number: usize, is_ready: bool) {
        let (node, at) = (NODES[number], CONTAINERS[number]);
        put_container_on(&mut self.desired, &self.ingress, node, (1, number), &format!("web.{number}"), at, is_ready);
    }

    fn sync(&self) {
        for (node, at) in self.nodes.iter().zip(NODES) {
            node.set_desired(&DesiredNetworks { data_path: address(at), ..self.desired.clone() });
        }
    }

    /// Connects 20 times. Returns the distinct pairs of (server address, client address as seen by the server).
    fn responders(&self, from: &str, to: &str) -> BTreeSet<(String, String)> {
        let greeting = |_| match self.lab.connect_with_greeting(from, to) {
            Ok((_, at, client)) => (at, client),
            Err(error) => panic!("{from} to {to}: {error}"),
        };
        (0..20).map(greeting).collect()
    }

    /// Runs a shell command on a node and returns its output.
    fn shell(&self, node: &str, command: &str) -> String {
        let host = self.lab.host(node);
        let output = Command::new("ip").args(["netns", "exec", &host, "sh", "-c", command]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns Swarmlite's remaining interfaces, routes and rules on a node.
    fn leftovers(&self, node: &str) -> String {
        let output = ["ip -br link", "ip -4 route show table all", "ip rule", "nft list ruleset"];
        let output = output.map(|command| self.shell(node, command));
        let is_ours = |line: &&str| {
            ["slw", "swarmlite", "0x52", "0x53", "goto", "169.254"].iter().any(|sign| line.contains(sign))
        };
        output.concat().lines().filter(is_ours).collect::<Vec<_>>().join("\n")
    }
}

/// Returns the expected result of `responders` when both containers respond and see the address `client`.
fn all_seeing(client: &str) -> BTreeSet<(String, String)> {
    CONTAINERS.map(|at| (at.to_owned(), client.to_owned())).into()
}

/// Builds two TCP packets whose sequence numbers are 2^31 apart, which is half of the sequence space. Wherever the
/// connection's receive window is, one of the packets is far ahead of it.
fn out_of_window_packets(from: SocketAddrV4, to: SocketAddrV4) -> [[u8; 20]; 2] {
    [0, 0x80].map(|sequence| {
        let mut packet = [0; 20];
        packet[..2].copy_from_slice(&from.port().to_be_bytes());
        packet[2..4].copy_from_slice(&to.port().to_be_bytes());
        packet[4] = sequence;
        // The header length and the ACK flag.
        (packet[12], packet[13]) = (5 << 4, 0x10);
        let parts = [&from.ip().octets()[..], &to.ip().octets(), &[0, 6, 0, 20], &packet].concat();
        let sum: u32 = parts.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
        packet[16..18].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
        packet
    })
}

fn servers(observed: BTreeSet<(String, String)>) -> Vec<String> {
    observed.into_iter().map(|(at, _)| at).collect()
}

// Promise: network-published
#[test]
#[ignore = "requires root"]
fn kernel_every_node_serves_port_with_client_ip() {
    let fixture = MeshFixture::new("m");
    for node in NODES {
        assert_eq!(fixture.responders(CLIENT, &format!("{node}:8080")), all_seeing(CLIENT), "through {node}");
    }
    assert_eq!(servers(fixture.responders(NODES[0], "127.0.0.1:8080")), CONTAINERS, "from a node's own loopback");
    assert_eq!(servers(fixture.responders(NODES[0], "10.1.0.21:8080")), CONTAINERS, "from a node at its own address");
    assert_eq!(servers(fixture.responders(NODES[0], "10.1.0.22:8080")), CONTAINERS, "from a node through another one");
    assert_eq!(
        servers(fixture.responders(CONTAINERS[0], "10.1.0.21:8080")),
        CONTAINERS,
        "from a container that is itself a backend"
    );
    assert_eq!(
        servers(fixture.responders(CONTAINERS[0], "10.1.0.22:8080")),
        CONTAINERS,
        "from a container through another node"
    );

    // A host on the nodes' network has the same address as a container, and stays reachable.
    fixture.lab.serve(CLIENT);
    ip(&format!("-n {} addr add {}/32 dev eth0", fixture.lab.host(CLIENT), CONTAINERS[0]));
    for node in NODES {
        assert_eq!(fixture.lab.connect(node, &format!("{}:80", CONTAINERS[0])).unwrap().1, CLIENT, "from {node}");
    }

    let probe = |_| udp_responder(&fixture.lab.udp_socket(CLIENT, "10.1.0.22:8080")).unwrap();
    assert_eq!((0..20).map(probe).collect::<BTreeSet<_>>(), CONTAINERS.map(str::to_owned).into(), "answers over UDP");
}

// Promise: network-published
#[test]
#[ignore = "requires root"]
fn kernel_host_mode_port_is_open_over_ipv6() {
    let fixture = MeshFixture::new("m6");
    for (host, at) in [(NODES[0], "fd00::21"), (CLIENT, "fd00::29")] {
        ip(&format!("-n {} addr add {at}/64 dev eth0 nodad", fixture.lab.host(host)));
    }
    let node = &fixture.nodes[0];
    let publish = |published| {
        let port = HostPort { protocol: Protocol::Tcp, target: 80, published, host_ip: None };
        node.request(DriverRequest::HostPorts(endpoint_id(CONTAINERS[0]), vec![port]));
    };
    let until = |is_open: bool, port: u16| {
        let since = Instant::now();
        while fixture.lab.connect(CLIENT, &format!("[fd00::21]:{port}")).is_ok() != is_open {
            assert!(since.elapsed() < Duration::from_secs(10), "port {port} should be open: {is_open}");
        }
    };
    publish(8443);
    until(true, 8443);
    let (mut stream, at) = fixture.lab.connect(CLIENT, "[fd00::21]:8443").unwrap();
    assert_eq!(at, CONTAINERS[0]);
    assert_eq!(
        fixture.lab.connect_with_greeting(CLIENT, "10.1.0.21:8443").unwrap().2,
        CLIENT,
        "over IPv4 the container sees the client's address"
    );
    // Replace the port. Established connections continue.
    publish(8444);
    until(false, 8443);
    until(true, 8444);
    check_echo(&mut stream).unwrap();
    node.stop_container(CONTAINERS[0]);
    until(false, 8444);
}

// Promise: network-published
#[test]
#[ignore = "requires root"]
fn kernel_port_is_open_on_all_node_addresses() {
    let fixture = MeshFixture::new("ma");
    let second = |node: &str| node.replace("10.1.0.", "10.2.0.");
    for node in NODES {
        ip(&format!("-n {} addr add {}/24 dev eth0", fixture.lab.host(node), second(node)));
    }
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        let to = format!("{}:8080", second(NODES[to]));
        assert_eq!(servers(fixture.responders(NODES[from], &to)), CONTAINERS, "from {} to {to}", NODES[from]);
        let probe = |_| udp_responder(&fixture.lab.udp_socket(NODES[from], &to)).unwrap();
        assert_eq!((0..20).map(probe).collect::<BTreeSet<_>>(), CONTAINERS.map(str::to_owned).into(), "over UDP");
    }
    let to = format!("{}:8080", second(NODES[1]));
    assert_eq!(servers(fixture.responders(CONTAINERS[0], &to)), CONTAINERS, "from a container");
    // Send more than one packet in both directions.
    let mut stream = loop {
        let (stream, at) = fixture.lab.connect(NODES[0], &to).unwrap();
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
#[ignore = "requires root"]
fn kernel_port_53_spares_systemd_resolved() {
    let mut fixture = MeshFixture::new("mr");
    publish(&mut fixture.desired, &fixture.ingress, 1, 53);
    fixture.sync();
    let reply = |at: &str| udp_responder(&fixture.lab.udp_socket(NODES[0], at)).unwrap();
    for at in ["127.0.0.53:53", "127.0.0.54:53"] {
        let resolver = fixture.lab.inside(NODES[0], || UdpSocket::bind(at).unwrap());
        std::thread::spawn(move || {
            while let Ok((_, from)) = resolver.recv_from(&mut [0; 16]) {
                let _ = resolver.send_to(b"resolver", from);
            }
        });
        assert_eq!(reply(at), "resolver", "{at}");
    }
    // All other loopback addresses must reach the published port, because nodes that share a host use addresses such as
    // 127.0.0.2.
    for at in ["127.0.0.1:53", "127.0.0.2:53"] {
        assert!(CONTAINERS.contains(&reply(at).as_str()), "{at}");
    }
}

#[test]
#[ignore = "requires root"]
fn kernel_udp_flow_works_after_port_opens() {
    let mut fixture = MeshFixture::new("mu");
    let services = std::mem::take(&mut fixture.desired.services);
    fixture.sync();
    let socket = fixture.lab.udp_socket(CLIENT, "10.1.0.21:8080");
    assert!(udp_responder(&socket).is_err());
    fixture.desired.services = services;
    fixture.sync();
    assert!(CONTAINERS.contains(&udp_responder(&socket).unwrap().as_str()));
}

#[test]
#[ignore = "requires root"]
fn kernel_udp_flow_follows_moved_port() {
    let mut fixture = MeshFixture::new("mv");
    put_service(&mut fixture.desired, &fixture.ingress, 2, "other", "10.1.0.3");
    put_container_on(&mut fixture.desired, &fixture.ingress, NODES[1], (2, 1), "other.1", CONTAINERS[1], true);
    fixture.sync();
    let socket = fixture.lab.udp_socket(CLIENT, "10.1.0.21:8080");
    assert_eq!(udp_responder(&socket).unwrap(), CONTAINERS[0]);
    fixture.desired.services.remove(&(fixture.ingress.clone(), id(1)));
    publish(&mut fixture.desired, &fixture.ingress, 2, 8080);
    fixture.sync();
    assert_eq!(udp_responder(&socket).unwrap(), CONTAINERS[1]);
    // Close the port while its containers keep running.
    fixture.desired.services.clear();
    fixture.sync();
    assert!(udp_responder(&socket).is_err());
}

#[test]
#[ignore = "requires root"]
fn kernel_ports_open_despite_overlapping_subnets() {
    let mut fixture = MeshFixture::new("mo");
    put_network(&mut fixture.desired, 2, "old", "10.9.1.0/24");
    fixture.sync();
    // The network was recreated with another subnet while its old tasks are still stopping.
    let new = put_network(&mut fixture.desired, 3, "new", "10.9.0.0/16");
    publish(&mut fixture.desired, &fixture.ingress, 1, 8081);
    fixture.sync();
    assert_eq!(servers(fixture.responders(CLIENT, "10.1.0.23:8081")), CONTAINERS);
    fixture.desired.networks.remove(&new);
    fixture.sync();
}

#[test]
#[ignore = "requires root"]
fn kernel_out_of_window_packet_causes_no_reset() {
    let fixture = MeshFixture::new("mt");
    let raw = |host: &str| {
        let socket =
            fixture.lab.inside(host, || Socket::new(Domain::IPV4, Type::RAW, Some(socket2::Protocol::TCP)).unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket
    };
    let node: SocketAddrV4 = "10.1.0.21:8080".parse().unwrap();
    // Sends out-of-window packets from both sides, then sends data for the server to echo. Returns the source address
    // and RST flag of each packet that the client receives until the echo arrives.
    let received_after = |stream: &mut TcpStream, at: &str| {
        let SocketAddr::V4(client) = stream.local_addr().unwrap() else { unreachable!() };
        let (mut sniffer, container) = (raw(CLIENT), SocketAddrV4::new(at.parse().unwrap(), 80));
        for (host, from, to) in [(CLIENT, client, node), (at, container, client)] {
            let socket = raw(host);
            for packet in out_of_window_packets(from, to) {
                socket.send_to(&packet, &to.into()).unwrap();
            }
        }
        check_echo(stream).unwrap();
        let (mut packet, mut found) = ([0; 1500], BTreeSet::new());
        loop {
            let length = sniffer.read(&mut packet).unwrap();
            found.insert((Ipv4Addr::from([packet[12], packet[13], packet[14], packet[15]]), packet[33] & 4 != 0));
            if packet[..length].ends_with(b"hello") {
                return found;
            }
        }
    };
    let mut streams = CONTAINERS.map(|at| {
        loop {
            let (stream, server) = fixture.lab.connect(CLIENT, &node.to_string()).unwrap();
            if server == at {
                break stream;
            }
        }
    });
    for (stream, at) in streams.iter_mut().zip(CONTAINERS) {
        assert_eq!(received_after(stream, at), [(*node.ip(), false)].into(), "from {at}");
    }
    ip(&format!("netns exec {} nft flush set ip swarmlite_mesh open", fixture.lab.host(NODES[0])));
    let ended = received_after(&mut streams[0], CONTAINERS[0]);
    assert_eq!(ended, [(*node.ip(), false), (*node.ip(), true)].into(), "only this rule prevents the reset");
}

#[test]
#[ignore = "requires root"]
fn kernel_client_can_reuse_port_across_nodes() {
    let mut fixture = MeshFixture::new("z");
    // Every node forwards to the same container.
    fixture.put_task(1, false);
    fixture.sync();
    for port in 41000..41010 {
        let mut streams = NODES.map(|node| {
            let (stream, at) = fixture.lab.connect_from_port(CLIENT, port, &format!("{node}:8080")).unwrap();
            assert_eq!(at, CONTAINERS[0]);
            stream
        });
        streams.iter_mut().for_each(|stream| check_echo(stream).unwrap());
    }
}

#[test]
#[ignore = "requires root"]
fn kernel_connections_drain_then_reset_on_loss() {
    let mut fixture = MeshFixture::new("l");
    // A container that is not ready keeps its connections and gets no new ones.
    let to_second = || loop {
        let (stream, at) = fixture.lab.connect(CLIENT, "10.1.0.21:8080").unwrap();
        if at == CONTAINERS[1] {
            return stream;
        }
    };
    let (mut busy, mut waiting) = (to_second(), to_second());
    fixture.put_task(1, false);
    fixture.sync();
    assert_eq!(servers(fixture.responders(CLIENT, "10.1.0.21:8080")), [CONTAINERS[0]]);
    check_echo(&mut busy).unwrap();
    // The container's node is lost and sends nothing more.
    ip(&format!("-n {} link set eth0 down", fixture.lab.host(NODES[1])));
    fixture.desired.endpoints.remove(&fixture.ingress, &id(1));
    let since = Instant::now();
    let reader = std::thread::spawn(move || waiting.read(&mut [0]).map_err(|error| error.kind()));
    fixture.sync();
    assert_eq!(reader.join().unwrap(), Err(ErrorKind::ConnectionReset), "a blocked reader is reset too");
    assert!(check_echo(&mut busy).is_err() && since.elapsed() < Duration::from_secs(3), "{:?}", since.elapsed());
}

// Promise: network-repaired
#[test]
#[ignore = "requires root"]
fn kernel_mesh_is_repaired_and_cleaned_up() {
    let mut fixture = MeshFixture::new("mp");
    for damage in [
        "ip link del slwmesh",
        "ip route flush table all dev slwmesh",
        "ip rule flush",
        "nft flush ruleset",
        "sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.slwmesh.rp_filter=0",
    ] {
        for (node, at) in fixture.nodes.iter_mut().zip(NODES) {
            ip(&format!("netns exec {} {damage}", fixture.lab.host(at)));
            if damage == "ip rule flush" {
                for rule in ["from all lookup main pref 32766", "from all lookup default pref 32767"] {
                    ip(&format!("-n {} rule add {rule}", fixture.lab.host(at)));
                }
            }
            node.restart();
        }
        for node in NODES {
            assert_eq!(
                fixture.responders(CLIENT, &format!("{node}:8080")),
                all_seeing(CLIENT),
                "{damage}, through {node}"
            );
        }
    }
    // Simulate reloads of a firewall with a default-drop policy. `iptables -F` runs twice on purpose. The `nft` flush
    // makes each node check its rules one more time. That check may happen to restore the rules that the first
    // `iptables -F` removed. Only the second `iptables -F` proves that the node detects this kind of flush.
    fixture.nodes.iter().for_each(TestNode::run);
    for reload in ["nft flush ruleset", "iptables -F", "iptables -F"] {
        for host in NODES.map(|node| fixture.lab.host(node)) {
            ip(&format!("netns exec {host} {reload}"));
            ip(&format!("netns exec {host} iptables -P FORWARD DROP"));
        }
        let since = Instant::now();
        while NODES.iter().any(|node| fixture.lab.connect(CLIENT, &format!("{node}:8080")).is_err()) {
            assert!(since.elapsed() < Duration::from_secs(40), "published ports stay closed after {reload}");
        }
        for node in NODES {
            assert_eq!(
                fixture.responders(CLIENT, &format!("{node}:8080")),
                all_seeing(CLIENT),
                "after {reload}, through {node}"
            );
        }
    }

    for (node, at) in fixture.nodes.iter().zip(CONTAINERS) {
        node.stop_container(at);
    }
    fixture.desired = no_networks();
    fixture.sync();
    for node in NODES {
        assert_eq!(fixture.leftovers(node), "");
    }
}

/// The mesh's NAT chains have backup copies with the suffix `_again`. A connection that starts during a rule update may
/// miss the original chains, and the copies then handle it. The test cannot trigger that race reliably, so it flushes
/// the original chains instead.
#[test]
#[ignore = "requires root"]
fn kernel_connection_survives_rule_update() {
    let fixture = MeshFixture::new("ag");
    for chain in ["from_outside", "from_here", "sources"] {
        ip(&format!("netns exec {} nft flush chain ip swarmlite_mesh {chain}", fixture.lab.host(NODES[0])));
    }
    assert_eq!(fixture.responders(CLIENT, "10.1.0.21:8080"), all_seeing(CLIENT));
    assert_eq!(servers(fixture.responders(NODES[0], "127.0.0.1:8080")), CONTAINERS);
}

// Promise: network-repaired
#[test]
#[ignore = "requires root"]
fn kernel_interface_sysctls_are_restored() {
    let mut fixture = MeshFixture::new("y");
    let tunnels = |fixture: &MeshFixture| NODES.map(|node| fixture.shell(node, "cat /sys/class/net/slwmesh/ifindex"));
    let before = tunnels(&fixture);
    // Enable strict reverse path filtering, as systemd does on new interfaces in some distributions.
    let is_strict = "for link in /proc/sys/net/ipv4/conf/slwm*; do echo 1 > $link/rp_filter; done";
    let disturb = |fixture: &MeshFixture| NODES.iter().for_each(|node| drop(fixture.shell(node, is_strict)));
    disturb(&fixture);
    fixture.nodes.iter_mut().for_each(TestNode::restart);
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:8080"), all_seeing(CLIENT), "after a resync");

    fixture.nodes.iter().for_each(TestNode::run);
    // Change the setting three times. The nodes' startup checks may revert the first two changes, so only the third
    // proves that a running node detects changes.
    for _ in 0..3 {
        disturb(&fixture);
        let since = Instant::now();
        while NODES.iter().any(|node| fixture.shell(node, "cat /proc/sys/net/ipv4/conf/slwm*/rp_filter").contains('1'))
        {
            assert!(since.elapsed() < Duration::from_secs(15), "rp_filter was not restored");
        }
    }
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:8080"), all_seeing(CLIENT), "without a resync");
    assert_eq!(tunnels(&fixture), before, "the tunnels were not recreated");
}

#[test]
#[ignore = "requires root"]
fn kernel_mesh_works_without_default_route() {
    let fixture = MeshFixture::new("mw");
    for node in NODES {
        let host = fixture.lab.host(node);
        // Remove the host's own routes that cover the containers' addresses. Reverse path filtering requires a route to
        // the containers, so the mesh must provide one.
        ip(&format!("-n {host} route add 10.1.0.16/28 dev eth0"));
        ip(&format!("-n {host} route del 10.1.0.0/24 dev eth0"));
        ip(&format!("-n {host} route del default"));
        ip(&format!("netns exec {host} sysctl -qw net.ipv4.conf.all.rp_filter=2"));
    }
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:8080"), all_seeing(CLIENT));
}

#[test]
#[ignore = "requires root"]
fn kernel_mesh_works_with_arp_filter() {
    let fixture = MeshFixture::new("f");
    for node in NODES {
        ip(&format!("netns exec {} sysctl -qw net.ipv4.conf.all.arp_filter=1", fixture.lab.host(node)));
    }
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:8080"), all_seeing(CLIENT));
}

#[test]
#[ignore = "requires root"]
fn kernel_policy_rules_survive_networkd() {
    let fixture = MeshFixture::new("mn");
    let (rules, ours) = (fixture.shell(NODES[0], "ip -d rule"), ["0x52", "0x53", "goto", "nop", "1375731712"]);
    let ours: Vec<&str> = rules.lines().filter(|line| ours.iter().any(|sign| line.contains(sign))).collect();
    assert!(ours.len() > 5 && ours.iter().all(|rule| rule.contains("proto kernel")), "{rules}");
}

#[test]
#[ignore = "requires root"]
fn kernel_interface_churn_loses_no_container() {
    let mut fixture = MeshFixture::new("mg");
    let host = fixture.lab.host(NODES[0]);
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
            fixture.nodes[0].restart();
        }
    });
    assert_eq!(fixture.responders(CLIENT, "10.1.0.21:8080"), all_seeing(CLIENT));
}
