//! Tests of `desired_ingress`, which computes a node's tunnel, routes and routing policies for the ingress network.

use super::*;
use crate::driver::{DriverState, Endpoint};
use crate::testing::{
    NODE, UPLINK, address as ip, network, no_networks, publish, put_container_on, put_network, put_nodes, put_service,
};
use model::NetworkId;

const SUBNET: &str = "10.0.0.0/16";
const OTHER: &str = "192.0.2.2";

/// A service with a container here and one on another node.
fn desired_state(is_published: bool) -> (DesiredNetworks, NetworkId) {
    let mut desired = no_networks();
    let ingress = put_network(&mut desired, 1, "ingress", SUBNET);
    put_nodes(&mut desired, &ingress, [NODE, OTHER, "192.0.2.3"]);
    put_service(&mut desired, &ingress, 1, "web", "10.0.0.2");
    put_container_on(&mut desired, &ingress, NODE, (1, 1), "web.1", "10.0.0.5", true);
    put_container_on(&mut desired, &ingress, OTHER, (1, 2), "web.2", "10.0.0.6", true);
    if is_published {
        publish(&mut desired, &ingress, 1, 8080);
    }
    (desired, ingress)
}

/// Returns a driver state in which the local container is attached.
fn attached_state() -> DriverState {
    let endpoint = Endpoint {
        network: "n".into(),
        addresses: vec!["10.0.0.5/16".parse().unwrap()],
        mac: Mac::derive([ip("10.0.0.5")]).unwrap(),
        sandbox: Some("/run/sandbox".into()),
        has_resolvers: false,
        host_address: None,
        host_ports: Vec::new(),
    };
    let known = DriverNetwork::from(&network(1, "ingress", SUBNET));
    DriverState {
        networks: [("n".into(), known)].into(),
        endpoints: [("0123456789abcdef".into(), endpoint)].into(),
        own_address: None,
    }
}

#[test]
fn node_without_containers_routes_to_peers() {
    let found = desired_ingress(&desired_state(true).0, &DriverState::default(), UPLINK);
    assert_eq!((found.tunnel.as_ref().unwrap().mtu, found.peers.len()), (1450, 2));
    let route = |at: &str, node: &str| (IngressRoute::to(at.parse().unwrap()), node.parse().unwrap());
    assert_eq!(found.routes, [route("10.0.0.5", NODE), route("10.0.0.6", OTHER)][1..].iter().copied().collect());
    assert_eq!((found.policies.len(), found.containers.len()), (10, 0), "no return routes are needed");
}

// Promise: proxy-planned
#[test]
fn http_route_needs_mesh_without_ports() {
    let (mut desired, ingress_id) = desired_state(false);
    let service = desired.services.get_mut(&(ingress_id, crate::testing::id(1))).unwrap();
    std::sync::Arc::make_mut(service).has_routes = true;
    assert_eq!(desired_ingress(&desired, &DriverState::default(), UPLINK).routes.len(), 1);
    let mesh = crate::balance::mesh_rules(&desired, []);
    assert!(mesh.is_used() && mesh.ports().next().is_none());
}

#[test]
fn node_behind_nat_uses_alias_address() {
    let tunnel = |uplink| desired_ingress(&desired_state(true).0, &DriverState::default(), uplink).tunnel.unwrap();
    let (own, behind_nat) = (tunnel(UPLINK), tunnel(Uplink { local: ip("10.1.0.5"), ..UPLINK }));
    assert_eq!((own.local, own.address.to_string().as_str()), (ip(NODE), NODE));
    assert_eq!((behind_nat.local, behind_nat.address.to_string().as_str()), (ip("10.1.0.5"), "240.0.2.1"));
    assert_eq!(behind_nat.mac, own.mac, "peers derive the same MAC address");
}

#[test]
fn local_container_gets_return_routes() {
    let found = desired_ingress(&desired_state(true).0, &attached_state(), UPLINK);
    // The node always has ten policies, and one route to the remote container. For the local container's replies, it
    // adds one policy and one return route for each of the two peers.
    assert_eq!((found.containers.len(), found.policies.len(), found.routes.len()), (1, 10 + 2, 1 + 2));
    let container = found.containers.values().next().unwrap().as_ref().unwrap();
    assert_eq!(container.address.to_string(), "10.0.0.5");
}

#[test]
fn unused_ingress_leaves_host_unchanged() {
    assert_eq!(desired_ingress(&desired_state(false).0, &DriverState::default(), UPLINK), Ingress::default());
    assert_eq!(
        crate::topology::desired_overlays(&desired_state(true).0, &attached_state(), UPLINK).len(),
        0,
        "the ingress network gets no overlay bridge"
    );
    // A running container stays attached even after the ingress network is removed.
    let mut gone = desired_state(false).0;
    gone.networks.clear();
    assert_eq!(desired_ingress(&gone, &attached_state(), UPLINK).containers.len(), 1);
}

#[test]
fn encryption_keeps_a_tunnel_without_ports() {
    let mut desired = desired_state(false).0;
    crate::testing::set_encryption(&mut desired, model::EncryptionStage::Accepting);
    let found = desired_ingress(&desired, &DriverState::default(), UPLINK);
    let tap = IngressTunnel { port: 4790, encrypted_for: Some(ip(NODE)), ..found.tunnel.unwrap() };
    assert_eq!((found.receiver, found.peers.len(), found.keys.len()), (Some(tap), 2, 1));
    assert!(crate::balance::mesh_rules(&desired, []).is_used(), "the rules protect the host from the tunnel");
}
