//! Tests of the addresses and ports that a service is published on: IPv6, host IPs, allowed sources and large ranges.

use super::*;
use model::PortConfig;
use std::sync::Arc;
use swarmlite_network::testing::addresses;

impl MeshFixture {
    /// Changes the service's published ports on all nodes.
    fn edit_ports(&mut self, edit: impl FnOnce(&mut Vec<PortConfig>)) {
        edit(&mut Arc::make_mut(self.desired.services.values_mut().next().unwrap()).ports);
        self.sync();
    }

    fn bind(&mut self, host_ips: &str) {
        self.edit_ports(|ports| ports.iter_mut().for_each(|port| port.host_ips = addresses(host_ips)));
    }

    fn allow_from(&mut self, sources: &str) {
        let sources: Vec<ipnet::IpNet> = sources.split_whitespace().map(|source| source.parse().unwrap()).collect();
        self.edit_ports(|ports| ports.iter_mut().for_each(|port| port.allow_from.clone_from(&sources)));
    }

    /// Asserts that no container answers over TCP or UDP. Both attempts wait for their timeouts at the same time.
    #[track_caller]
    fn assert_excluded(&self, from: &str, to: &str) {
        let socket = self.lab.udp_socket(from, to);
        let udp = std::thread::spawn(move || udp_responder(&socket));
        assert!(self.lab.connect(from, to).is_err(), "TCP from {from} to {to}");
        assert!(udp.join().unwrap().is_err(), "UDP from {from} to {to}");
    }

    /// Gives each host the address `fd00::N`, where N is the last part of its IPv4 address.
    fn enable_ipv6(&self) {
        for host in NODES.into_iter().chain([CLIENT]) {
            let at = host.replace("10.1.0.", "fd00::");
            ip(&format!("-n {} addr add {at}/64 dev eth0 nodad", self.lab.host(host)));
        }
    }

    /// Asserts that both containers answer over TCP and UDP.
    #[track_caller]
    fn assert_open(&self, from: &str, to: &str) {
        assert_eq!(servers(self.responders(from, to)), CONTAINERS, "TCP from {from} to {to}");
        let answers: BTreeSet<_> = (0..20).map(|_| udp_responder(&self.lab.udp_socket(from, to)).unwrap()).collect();
        assert_eq!(Vec::from_iter(answers), CONTAINERS, "UDP from {from} to {to}");
    }

    #[track_caller]
    fn assert_closed(&self, from: &str, to: &str) {
        let error = self.lab.connect(from, to).map(drop).map_err(|error| error.kind());
        assert_eq!(error, Err(ErrorKind::ConnectionRefused), "from {from} to {to}");
    }
}

// Promise: network-published
#[test]
#[ignore = "requires root"]
fn kernel_published_port_answers_over_ipv6() {
    let mut fixture = MeshFixture::new("v6");
    fixture.enable_ipv6();
    // Give a node a second address, to check that a UDP reply comes from the address that received the request. The
    // client drops a reply from any other address.
    ip(&format!("-n {} addr add fd00::121/64 dev eth0 nodad", fixture.lab.host(NODES[0])));
    for to in ["[fd00::21]:8080", "[fd00::121]:8080", "[fd00::23]:8080"] {
        fixture.assert_open(CLIENT, to);
    }
    fixture.assert_open(NODES[0], "[::1]:8080");

    let to = "[fd00::23]:8080";
    let mut streams = [0, 1].map(|_| fixture.lab.connect(CLIENT, to).unwrap().0);
    let flows = [0, 1].map(|_| fixture.lab.udp_socket(CLIENT, to));
    let answers = || flows.each_ref().map(|flow| udp_responder(flow).unwrap());
    let before = answers();
    assert!(before[0] != before[1] && answers() == before, "a flow stays with its container");
    fixture.put_task(1, false);
    fixture.sync();
    assert_eq!(servers(fixture.responders(CLIENT, to)), [CONTAINERS[0]]);
    assert_eq!(answers(), [CONTAINERS[0]; 2]);
    streams.iter_mut().for_each(|stream| check_echo(stream).unwrap());
    fixture.edit_ports(Vec::clear);
    fixture.assert_closed(CLIENT, to);
}

// Promise: network-host-ip
#[test]
#[ignore = "requires root"]
fn kernel_bound_port_is_open_only_on_its_addresses() {
    let mut fixture = MeshFixture::new("hi");
    fixture.enable_ipv6();
    let flow = fixture.lab.udp_socket(CLIENT, "10.1.0.21:8080");
    udp_responder(&flow).unwrap();
    fixture.bind("10.1.0.22 127.0.0.1 ::1 fd00::23");
    assert!(udp_responder(&flow).is_err(), "an existing UDP flow ends");
    for (from, to) in [
        (NODES[0], "127.0.0.1:8080"),
        (NODES[2], "127.0.0.1:8080"),
        (NODES[0], "[::1]:8080"),
        (CLIENT, "10.1.0.22:8080"),
        (NODES[0], "10.1.0.22:8080"),
        (CLIENT, "[fd00::23]:8080"),
    ] {
        fixture.assert_open(from, to);
    }
    for (from, to) in [
        (CLIENT, "10.1.0.21:8080"),
        (CLIENT, "[fd00::21]:8080"),
        (NODES[0], "127.0.0.2:8080"),
        (CONTAINERS[0], "10.1.0.21:8080"),
    ] {
        fixture.assert_closed(from, to);
    }
    fixture.bind("0.0.0.0");
    fixture.assert_open(CLIENT, "10.1.0.21:8080");
    fixture.assert_closed(CLIENT, "[fd00::21]:8080");
    fixture.bind("::");
    fixture.assert_closed(CLIENT, "10.1.0.21:8080");
    fixture.assert_open(CLIENT, "[fd00::21]:8080");
}

// Promise: network-host-ip
#[test]
#[ignore = "requires root"]
fn kernel_loopback_port_is_closed_to_a_neighbor() {
    let mut fixture = MeshFixture::new("hn");
    let client = fixture.lab.host(CLIENT);
    // The lab's client routes 127.0.0.1 to a node instead of to itself.
    ip(&format!("netns exec {client} sysctl -qw net.ipv4.conf.all.route_localnet=1"));
    ip(&format!("-n {client} addr del 127.0.0.1/8 dev lo"));
    ip(&format!("-n {client} route add 127.0.0.1/32 via {}", NODES[0]));
    let inside = CONTAINERS.map(|at| fixture.lab.inside(at, || UdpSocket::bind("0.0.0.0:81").unwrap()));
    fixture.put_task(1, false);
    fixture.edit_ports(|ports| ports.iter_mut().for_each(|port| port.target_port = 81));
    fixture.bind(&format!("{} 127.0.0.1", NODES[0]));
    for (to, text) in [("127.0.0.1:8080", "loopback"), ("10.1.0.21:8080", "allowed")] {
        fixture.lab.udp_socket(CLIENT, to).send(text.as_bytes()).unwrap();
    }
    let mut received = [0; 16];
    inside[0].set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let length = inside[0].recv(&mut received).unwrap();
    assert_eq!(&received[..length], b"allowed");
}

// Promise: network-host-ip
#[test]
#[ignore = "requires root"]
fn kernel_host_mode_port_is_bound_to_its_address() {
    let fixture = MeshFixture::new("hh");
    fixture.enable_ipv6();
    let port = |host_ip| HostPort { protocol: Protocol::Tcp, target: 80, published: 8443, host_ip: Some(host_ip) };
    let ports = addresses("127.0.0.1 ::1").into_iter().map(port).collect();
    // Another program has the same port on another address.
    let _other = fixture.lab.inside(NODES[0], || std::net::TcpListener::bind("127.0.0.2:8443").unwrap());
    fixture.nodes[0].request(DriverRequest::HostPorts(endpoint_id(CONTAINERS[0]), ports));
    for to in ["127.0.0.1:8443", "[::1]:8443"] {
        assert_eq!(fixture.lab.connect(NODES[0], to).unwrap().1, CONTAINERS[0]);
    }
    for to in ["10.1.0.21:8443", "[fd00::21]:8443"] {
        fixture.assert_closed(CLIENT, to);
    }
}

// Promise: network-allow-from
#[test]
#[ignore = "requires root"]
fn kernel_restricted_port_serves_only_its_sources() {
    let mut fixture = MeshFixture::new("af");
    fixture.enable_ipv6();
    let (v4, v6) = ("10.1.0.23:8080", "[fd00::23]:8080");
    let mut allowed = [v4, v6].map(|to| fixture.lab.connect(CLIENT, to).unwrap().0);
    let mut excluded = [v4, v6].map(|to| fixture.lab.connect(NODES[0], to).unwrap().0);
    let flow = fixture.lab.udp_socket(NODES[0], v4);
    udp_responder(&flow).unwrap();

    fixture.allow_from("10.1.0.28/30 10.1.0.29/32 fd00::29/128");
    for to in [v4, v6] {
        fixture.assert_open(CLIENT, to);
        fixture.assert_excluded(NODES[0], to);
    }
    fixture.assert_excluded(NODES[0], "127.0.0.1:8080");
    allowed.iter_mut().for_each(|stream| check_echo(stream).unwrap());
    assert!(excluded.iter_mut().all(|stream| check_echo(stream).is_err()), "established connections end");
    assert!(udp_responder(&flow).is_err(), "an existing UDP flow ends");

    // A list without an IPv6 source closes the port over IPv6.
    fixture.allow_from("10.1.0.29/32 127.0.0.1/32");
    fixture.assert_open(NODES[0], "127.0.0.1:8080");
    fixture.assert_closed(CLIENT, v6);
    assert!(check_echo(&mut allowed[1]).is_err(), "the relayed connection ends");

    fixture.allow_from("");
    fixture.assert_open(NODES[0], v4);
    fixture.assert_open(NODES[0], v6);
}

// Promise: network-allow-from
#[test]
#[ignore = "requires root"]
fn kernel_restriction_ends_a_connection_that_outlived_its_listener() {
    let mut fixture = MeshFixture::new("al");
    fixture.enable_ipv6();
    let to = "[fd00::23]:8080";
    let [mut allowed, mut excluded] = [CLIENT, NODES[0]].map(|from| fixture.lab.connect(from, to).unwrap().0);
    fixture.put_task(0, false);
    fixture.put_task(1, false);
    fixture.sync();
    fixture.assert_closed(CLIENT, to);
    check_echo(&mut excluded).unwrap();

    fixture.allow_from("fd00::29/128");
    assert_eq!(excluded.read(&mut [0]).unwrap(), 0);
    check_echo(&mut allowed).unwrap();
}

// Promise: network-allow-from
#[test]
#[ignore = "requires root"]
fn kernel_ports_of_a_range_keep_their_own_sources() {
    let mut fixture = MeshFixture::new("ar");
    // A service with this many ports shares nftables chains between them.
    fixture.edit_ports(|ports| {
        let sources = ["10.1.0.29/32", "192.0.2.0/24"].into_iter().cycle();
        let port = |(published_port, source): (u16, &str)| PortConfig {
            published_port,
            allow_from: vec![source.parse().unwrap()],
            ..ports[0].clone()
        };
        let range: Vec<PortConfig> = (9000..9020).zip(sources).map(port).collect();
        ports.extend(range);
    });
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:9018"), all_seeing(CLIENT));
    assert_eq!(fixture.lab.connect(CLIENT, "10.1.0.23:9019").unwrap_err().kind(), ErrorKind::TimedOut);
    fixture.assert_open(NODES[0], "10.1.0.23:8080");
    fixture.edit_ports(|ports| ports.retain(|port| port.allow_from.is_empty()));
    fixture.assert_closed(CLIENT, "10.1.0.23:9019");
    assert!(!fixture.shell(NODES[2], "nft list ruleset").contains("tcp_900"));
}

// Promise: network-many-ports
#[test]
#[ignore = "requires root"]
fn kernel_ten_thousand_ports_open_and_close() {
    let mut fixture = MeshFixture::new("tt");
    // Publish on IPv4 only. IPv6 needs a socket for each port, and all nodes share this process's limit of open files.
    fixture.bind("0.0.0.0");
    let mut original = Vec::new();
    fixture.edit_ports(|ports| {
        original.clone_from(ports);
        // For TCP, the published and target port numbers differ. For UDP, they are equal. The UDP range ends below
        // 4789, which the VXLAN tunnel uses.
        let tcp =
            (0..6000).map(|n| PortConfig { published_port: 10_000 + n, target_port: 1 + n, ..original[0].clone() });
        let udp = (1..=4000).map(|n| PortConfig { published_port: n, target_port: n, ..original[1].clone() });
        *ports = tcp.chain(udp).collect();
    });
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:10079"), all_seeing(CLIENT));
    fixture.assert_closed(CLIENT, "10.1.0.23:10080");
    assert!(CONTAINERS.contains(&udp_responder(&fixture.lab.udp_socket(CLIENT, "10.1.0.23:80")).unwrap().as_str()));
    // Remove the lowest port. The TCP ports share an nftables chain that is named after their lowest port, so this
    // change replaces the chain.
    fixture.edit_ports(|ports| drop(ports.remove(0)));
    assert_eq!(fixture.responders(CLIENT, "10.1.0.23:10079"), all_seeing(CLIENT));
    fixture.edit_ports(|ports| *ports = original);
    fixture.assert_closed(CLIENT, "10.1.0.23:10079");
    fixture.assert_open(CLIENT, "10.1.0.23:8080");
}
