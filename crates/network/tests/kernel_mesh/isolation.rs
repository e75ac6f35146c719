//! Tests that the routing mesh preserves the isolation of Docker Engine's bridge networks.

use super::*;

const DATABASE: &str = "172.30.0.2";
const NEIGHBOR: &str = "172.31.0.2";

impl MeshFixture {
    /// Adds a bridge to the first node and connects a server to it through the interface `port`. The server's address
    /// `at` must have the form `x.y.0.2`. The bridge gets the address `x.y.0.1`.
    fn add_bridge(&mut self, bridge: &str, port: &str, at: &'static str) {
        let (node, host, gateway) = (self.lab.host(NODES[0]), self.lab.add(at), at.replace(".0.2", ".0.1"));
        for command in [
            format!("-n {node} link add {bridge} type bridge"),
            format!("-n {node} addr add {gateway}/16 dev {bridge}"),
            format!("-n {node} link set {bridge} up"),
            format!("-n {node} link add {port} type veth peer name eth0 netns {host}"),
            format!("-n {node} link set {port} master {bridge} up"),
            format!("-n {host} addr add {at}/16 dev eth0"),
            format!("-n {host} link set eth0 up"),
            format!("-n {host} route add default via {gateway}"),
        ] {
            ip(&command);
        }
        self.lab.serve(at);
    }

    fn iptables(&self, commands: &[&str]) {
        for command in commands {
            ip(&format!("netns exec {} iptables {command}", self.lab.host(NODES[0])));
        }
    }
}

// Promise: network-isolation
#[test]
#[ignore = "requires root"]
fn kernel_task_reaches_only_published_ports_on_bridges() {
    let mut fixture = MeshFixture::new("ib");
    // These bridges have no firewall rules of their own, and are created after the mesh installed its rules.
    fixture.add_bridge("custom-name", "veth1a2b3c4", DATABASE);
    fixture.add_bridge("br-lan", "enp1s0", NEIGHBOR);
    fixture.iptables(&["-t nat -A PREROUTING -p tcp --dport 5432 -j DNAT --to-destination 172.30.0.2:80"]);
    let task = CONTAINERS[0];
    assert_eq!(fixture.lab.connect(task, "10.1.0.21:5432").unwrap().1, DATABASE, "a port that the engine publishes");
    assert_eq!(fixture.lab.connect(task, "172.31.0.2:80").unwrap().1, NEIGHBOR, "a host behind an uplink bridge");
    assert_eq!(fixture.lab.connect(NODES[0], "172.30.0.2:80").unwrap().1, DATABASE, "the node itself");
    assert_eq!(
        servers(fixture.responders(DATABASE, "10.1.0.21:8080")),
        CONTAINERS,
        "replies to a container on a bridge"
    );
    fixture.lab.connect(task, "172.30.0.2:80").expect_err("the port is not published");
    ip(&format!("netns exec {} nft delete table bridge swarmlite_mesh", fixture.lab.host(NODES[0])));
    assert_eq!(fixture.lab.connect(task, "172.30.0.2:80").unwrap().1, DATABASE, "only that table blocked the port");
}

// Promise: network-isolation
#[test]
#[ignore = "requires root"]
fn kernel_upgrade_restores_isolation_and_keeps_connections() {
    let mut fixture = MeshFixture::new("iu");
    fixture.add_bridge("br-internal", "veth1a2b3c4", DATABASE);
    // Install Docker Engine's rules for an internal network. Also install the previous release's `SWARMLITE` chain.
    fixture.iptables(&[
        "-P FORWARD DROP",
        "-N DOCKER-USER",
        "-N DOCKER-FORWARD",
        "-A DOCKER-FORWARD -i br-internal ! -o br-internal -j DROP",
        "-N SWARMLITE",
        "-A SWARMLITE -i slwm+ -j ACCEPT",
        "-A SWARMLITE -o slwm+ -j ACCEPT",
        "-A FORWARD -j DOCKER-USER",
        "-A FORWARD -j SWARMLITE",
        "-A FORWARD -j DOCKER-FORWARD",
    ]);
    fixture.lab.connect(DATABASE, "172.30.0.1:8080").expect("the old chain bypasses the engine's rules");
    let mut streams = [(CLIENT, "10.1.0.21:8080"), (CLIENT, "10.1.0.22:8080")]
        .map(|(from, to)| fixture.lab.connect(from, to).unwrap().0);
    fixture.nodes[0].restart();
    streams.iter_mut().for_each(|stream| check_echo(stream).unwrap());
    for node in NODES {
        assert_eq!(fixture.responders(CLIENT, &format!("{node}:8080")), all_seeing(CLIENT), "through {node}");
    }
    fixture.lab.serve(CLIENT);
    assert_eq!(fixture.lab.connect(CONTAINERS[0], "10.1.0.29:80").unwrap().1, CLIENT, "tasks still reach other hosts");
    fixture.lab.connect(DATABASE, "172.30.0.1:8080").expect_err("the network is internal");
}

#[test]
#[ignore = "requires root"]
fn kernel_task_on_internal_ingress_only_answers() {
    let mut fixture = MeshFixture::new("ii");
    let (task, outside) = (CONTAINERS[0], ["10.1.0.29:80", "10.1.0.21:80"]);
    fixture.lab.serve(CLIENT);
    fixture.lab.serve(NODES[0]);
    outside.iter().for_each(|to| drop(fixture.lab.connect(task, to).expect(to)));
    std::sync::Arc::make_mut(fixture.desired.networks.get_mut(&fixture.ingress).unwrap()).spec.internal = true;
    fixture.sync();
    for _ in 0..2 {
        for to in outside {
            assert_eq!(fixture.lab.connect(task, to).unwrap_err().kind(), ErrorKind::ConnectionRefused, "{to}");
        }
        for node in NODES {
            assert_eq!(fixture.responders(CLIENT, &format!("{node}:8080")), all_seeing(CLIENT), "through {node}");
        }
        assert_eq!(servers(fixture.responders(NODES[0], "127.0.0.1:8080")), CONTAINERS, "from the node");
        assert_eq!(servers(fixture.responders(task, "10.1.0.21:8080")), CONTAINERS, "from a task");
        assert_eq!(fixture.lab.connect(NODES[0], outside[0]).unwrap().1, CLIENT, "the node reaches other hosts");
        fixture.nodes[0].restart();
    }
}
