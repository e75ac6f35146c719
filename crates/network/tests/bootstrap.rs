//! Load balancing for services that have no healthy task yet.

use std::sync::Arc;
use swarmlite_network::Wanted;
use swarmlite_network::balance::{Rules as _, mesh, rules};
use swarmlite_network::testing::{NODE, id, nothing, publish, put_container, put_network, put_nodes, put_service};

/// A service with a starting task at `10.1.0.11` and a stopping task at `10.1.0.12`.
fn starting_service(network: &str) -> Wanted {
    let mut wanted = nothing();
    let network = put_network(&mut wanted, 1, network, "10.1.0.0/24");
    put_service(&mut wanted, &network, 1, "etcd", "10.1.0.2");
    put_container(&mut wanted, &network, (1, 11), "etcd.1", "10.1.0.11", false);
    put_container(&mut wanted, &network, (1, 12), "etcd.2", "10.1.0.12", false);
    Arc::make_mut(wanted.endpoints.get_mut(&(network, id(11))).unwrap()).is_starting = true;
    wanted
}

// Promise: network-bootstrap
#[test]
fn virtual_ip_uses_starting_tasks_until_one_is_healthy() {
    let targets = |wanted: &Wanted| {
        let script = rules(wanted, wanted.networks.keys()).whole();
        ["10.1.0.11", "10.1.0.12", "10.1.0.13"].map(|task| script.as_str().contains(task))
    };
    let mut wanted = starting_service("back");
    assert_eq!(targets(&wanted), [true, false, false]);
    put_container(&mut wanted, &id(1), (1, 13), "etcd.3", "10.1.0.13", true);
    assert_eq!(targets(&wanted), [false, false, true]);
}

// Promise: network-bootstrap
#[test]
fn published_ports_never_use_starting_tasks() {
    let mut wanted = starting_service("ingress");
    put_nodes(&mut wanted, &id(1), [NODE]);
    publish(&mut wanted, &id(1), 1, 8080);
    assert_eq!(mesh(&wanted, []).behind(model::Protocol::Tcp, 8080).count(), 0);
}
