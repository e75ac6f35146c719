//! Tests overlay networks between nodes behind 1:1 NAT, which is common in clouds. Each node's data path address is a
//! public address, which a router translates to the node's private address. Requires root, `ip` and `nft`.
#![allow(clippy::disallowed_methods)] // the test uses real sockets

use crate::common::lab::{NetnsLab, ip};
use crate::common::node::TestNode;
use model::{KeysRecord, Network, NetworkSpec, SharedKey};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_network::DesiredNetworks;
use swarmlite_network::driver::DriverNetwork;
use swarmlite_network::testing::{address, network, no_networks, put_container_on};

/// Each node's private address, its public address, and its container's address.
const NODES: [(&str, &str, &str); 2] =
    [("10.1.0.21", "203.0.113.21", "10.0.1.5"), ("10.1.0.22", "203.0.113.22", "10.0.1.6")];

fn behind_router(name: &str) -> NetnsLab {
    let lab = NetnsLab::new(name, &NODES.map(|(own, _, _)| own));
    let router = lab.host("br");
    let settings = "net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.br0.send_redirects=0";
    ip(&format!("netns exec {router} sysctl -qw {settings}"));
    let [(one, public_one, _), (two, public_two, _)] = NODES;
    for command in [
        "add table ip nat".to_owned(),
        "add chain ip nat in { type nat hook prerouting priority dstnat ; }".to_owned(),
        "add chain ip nat out { type nat hook postrouting priority srcnat ; }".to_owned(),
        format!("add rule ip nat in dnat to ip daddr map {{ {public_one} : {one} , {public_two} : {two} }}"),
        format!("add rule ip nat out snat to ip saddr map {{ {one} : {public_one} , {two} : {public_two} }}"),
    ] {
        ip(&format!("netns exec {router} nft {command}"));
    }
    for (own, _, _) in NODES {
        ip(&format!("-n {} route add default via 10.1.0.1", lab.host(own)));
    }
    lab
}

/// Builds a network with a container on each node, and the desired state for it.
fn desired_state(is_encrypted: bool) -> (Network, DesiredNetworks) {
    let (mut front, mut desired) = (network(1, "front", "10.0.1.0/24"), no_networks());
    if is_encrypted {
        front.spec.options.insert(NetworkSpec::ENCRYPTED.into(), String::new());
        let keys = vec![SharedKey { id: 1, key: [1; 32] }];
        desired.keys.insert(front.id.clone(), Arc::new(KeysRecord { network: front.id.clone(), keys }));
    }
    desired.networks.insert(front.id.clone(), Arc::new(front.clone()));
    for (number, (_, public, at)) in NODES.into_iter().enumerate() {
        put_container_on(&mut desired, &front.id, public, (1, number), &format!("web.{number}"), at, true);
    }
    (front, desired)
}

/// Returns true if a container responds to a ping. The unencrypted tunnel cannot be tested with TCP or UDP. The kernel
/// expects the network card to complete TCP and UDP checksums, and the test's virtual interfaces never do so. When NAT
/// rewrites a packet with an incomplete checksum, it corrupts the tunnel's checksum.
fn responds_to_ping(lab: &NetnsLab, from: &str, to: &str) -> bool {
    let mut socket = lab.inside(from, || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)).unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let to: SockAddr = SocketAddr::new(address(to), 0).into();
    // Retry, because a new bridge port takes a moment to start forwarding.
    (0..10).any(|_| {
        socket.send_to(&[8, 0, 0xf7, 0xff, 0, 0, 0, 0], &to).unwrap();
        let mut reply = [0; 64];
        socket.read(&mut reply).is_ok_and(|length| length == 28 && reply[20] == 0)
    })
}

#[test]
#[ignore = "requires root"]
fn kernel_overlay_works_behind_nat() {
    for is_encrypted in [false, true] {
        let mut lab = behind_router(if is_encrypted { "ne" } else { "np" });
        let (front, desired) = desired_state(is_encrypted);
        let _nodes = NODES.map(|(own, public, at)| {
            let node = TestNode::start(&lab, own);
            node.set_desired(&DesiredNetworks { data_path: address(public), ..desired.clone() });
            node.start_container(&mut lab, DriverNetwork::from(&front), at);
            node
        });
        let [(_, _, one), (_, _, two)] = NODES;
        for (from, to) in [(one, two), (two, one)] {
            if is_encrypted {
                lab.serve(to);
                assert_eq!(lab.connect_with_greeting(from, &format!("{to}:80")).unwrap().2, from);
            } else {
                assert!(responds_to_ping(&lab, from, to), "{from} to {to}");
            }
        }
    }
}
