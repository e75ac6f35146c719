//! Tests of packet filtering for the swarm's networks, on the real kernel. Requires root, `ip`, `bridge` and `nft`.
#![allow(clippy::disallowed_methods)] // the tests use real sockets

use crate::common::lab::{NetnsLab, ip, run};
use crate::common::node::TestNode;
use model::Vni;
use socket2::SockRef;
use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;
use swarmlite_network::DesiredNetworks;
use swarmlite_network::driver::DriverNetwork;
use swarmlite_network::testing::{
    address, network, no_networks, publish, put_container_on, put_network, put_nodes, put_service,
};

const NODES: [&str; 2] = ["10.1.0.21", "10.1.0.22"];
const OUTSIDER: &str = "10.1.0.29";

/// Deletes one of Swarmlite's nftables tables. If traffic passes afterward, that table was blocking it.
fn delete_table(host: &str, table: &str) {
    ip(&format!("netns exec {host} nft delete table {table}"));
}

// Promise: network-members
#[test]
#[ignore = "requires root"]
fn kernel_only_swarm_nodes_can_send_to_tunnels() {
    const CONTAINER: &str = "10.70.0.11";
    let mut lab = NetnsLab::new("s", &[NODES[0], NODES[1], OUTSIDER]);
    let mut desired = DesiredNetworks { data_path: address(NODES[0]), ..no_networks() };
    let ingress = put_network(&mut desired, 1, "ingress", "10.70.0.0/16");
    put_nodes(&mut desired, &ingress, NODES);
    put_service(&mut desired, &ingress, 1, "web", "10.70.0.2");
    publish(&mut desired, &ingress, 1, 8080);
    put_container_on(&mut desired, &ingress, NODES[0], (1, 1), "web.1", CONTAINER, true);
    let (node, vni) = (lab.host(NODES[0]), network(1, "ingress", "10.70.0.0/16").vni);
    ip(&format!("netns exec {node} sysctl -qw net.ipv4.ip_forward=1"));
    let local = TestNode::start(&lab, NODES[0]);
    local.set_desired(&desired);
    local.start_container(&mut lab, DriverNetwork::from(&network(1, "ingress", "10.70.0.0/16")), CONTAINER);

    // Set up a host outside the swarm that knows the VXLAN network identifier (VNI) and impersonates a node.
    let (outsider, mac) = (lab.host(OUTSIDER), "02:53:0a:01:00:15");
    ip(&format!("-n {outsider} link add vx type vxlan id {vni} dstport 4789 local {OUTSIDER} nolearning"));
    ip(&format!("-n {outsider} link set vx address 02:53:0a:01:00:16 up"));
    ip(&format!("-n {outsider} neigh replace 10.70.0.1 lladdr {mac} dev vx nud permanent"));
    run("bridge", &format!("-n {outsider} fdb replace {mac} dev vx self permanent dst {}", NODES[0]));
    ip(&format!("-n {outsider} route add {CONTAINER}/32 via 10.70.0.1 dev vx onlink src {OUTSIDER}"));
    let inside = lab.inside(CONTAINER, || UdpSocket::bind("0.0.0.0:80").unwrap());
    inside.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let reaches = || {
        lab.udp_socket(OUTSIDER, &format!("{CONTAINER}:80")).send(b"hello").unwrap();
        inside.recv(&mut [0; 8]).is_ok()
    };
    assert!(!reaches());

    // A process on the node must not be able to send its own VXLAN packets with the network's VNI.
    let send = |vni: Vni| {
        let socket = lab.inside(NODES[0], || UdpSocket::bind("0.0.0.0:0").unwrap());
        let mut frame = [0; 64];
        frame[0] = 8;
        frame[4..8].copy_from_slice(&(vni.0 << 8).to_be_bytes());
        socket.send_to(&frame, (NODES[1], 4789)).map(drop).map_err(|error| error.kind())
    };
    assert_eq!(send(vni), Err(ErrorKind::PermissionDenied));
    assert_eq!(send(Vni(77)), Ok(()), "other VNIs are not filtered");

    delete_table(&node, "inet swarmlite_tunnels");
    assert!(reaches(), "only this table blocks the outsider");
    local.set_desired(&desired);
    assert!(!reaches());
}

// Promise: network-identity
#[test]
#[ignore = "requires root"]
fn kernel_container_cannot_spoof_an_address() {
    const WEB: &str = "10.0.1.5";
    const CLIENT: &str = "10.0.1.6";
    const SPOOFER: &str = "10.0.1.7";
    let mut lab = NetnsLab::new("i", &[NODES[0]]);
    let mut desired = DesiredNetworks { data_path: address(NODES[0]), ..no_networks() };
    put_network(&mut desired, 1, "front", "10.0.1.0/24 fd00:1::/64");
    let local = TestNode::start(&lab, NODES[0]);
    local.set_desired(&desired);
    for at in [WEB, CLIENT, SPOOFER] {
        local.start_container(&mut lab, DriverNetwork::from(&network(1, "front", "10.0.1.0/24 fd00:1::/64")), at);
    }
    lab.serve(WEB);
    lab.serve(SPOOFER);
    assert_eq!(lab.connect(CLIENT, "10.0.1.5:80").unwrap().1, WEB);
    assert_eq!(lab.connect(CLIENT, "10.0.1.7:80").unwrap().1, SPOOFER);

    ip(&format!("-n {} link set eth0 down", lab.host(WEB)));
    ip(&format!("-n {} addr add {WEB}/24 dev eth0", lab.host(SPOOFER)));
    ip(&format!("-n {} neigh flush all", lab.host(CLIENT)));
    lab.connect(CLIENT, "10.0.1.5:80").expect_err("the spoofed address is blocked");

    let namespace = format!("{}-{}", lab.host(NODES[0]), network(1, "front", "10.0.1.0/24").vni);
    delete_table(&namespace, "bridge swarmlite");
    ip(&format!("-n {} neigh flush all", lab.host(CLIENT)));
    assert_eq!(lab.connect(CLIENT, "10.0.1.5:80").unwrap().1, SPOOFER, "only this table blocks spoofing");
}

#[test]
#[ignore = "requires root"]
fn kernel_outbound_mss_is_clamped_to_node_mtu() {
    const CONTAINER: &str = "172.18.0.2";
    let mut lab = NetnsLab::new("gw", &[NODES[0], OUTSIDER]);
    let (node, outsider, container) = (lab.host(NODES[0]), lab.host(OUTSIDER), lab.add(CONTAINER));
    for command in [
        format!("netns exec {node} sysctl -qw net.ipv4.ip_forward=1"),
        format!("-n {node} link set eth0 mtu 1400"),
        // Create the bridge for outbound traffic, as Docker Engine would.
        format!("-n {node} link add docker_gwbridge type bridge"),
        format!("-n {node} addr add 172.18.0.1/16 dev docker_gwbridge"),
        format!("-n {node} link set docker_gwbridge up"),
        format!("-n {node} link add c0 type veth peer name eth1 netns {container}"),
        format!("-n {node} link set c0 master docker_gwbridge up"),
        format!("-n {container} addr add {CONTAINER}/16 dev eth1"),
        format!("-n {container} link set eth1 up"),
        format!("-n {container} route add default via 172.18.0.1"),
        format!("-n {outsider} route add 172.18.0.0/16 via {}", NODES[0]),
    ] {
        ip(&command);
    }
    let listener = lab.inside(OUTSIDER, || TcpListener::bind("0.0.0.0:80").unwrap());
    let mss = || {
        let _client = lab.inside(CONTAINER, || TcpStream::connect((OUTSIDER, 80)).unwrap());
        SockRef::from(&listener.accept().unwrap().0).tcp_mss().unwrap()
    };
    assert!(mss() > 1400, "the MSS is not clamped without the rules");
    let local = TestNode::start(&lab, NODES[0]);
    let mut desired = DesiredNetworks { data_path: address(NODES[0]), ..no_networks() };
    put_network(&mut desired, 1, "front", "10.0.1.0/24");
    local.set_desired(&desired);
    assert!(mss() <= 1360, "the MSS fits an MTU of 1400");
}
