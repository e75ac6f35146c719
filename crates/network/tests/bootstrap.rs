//! Tests of load balancing for services that have no healthy task yet.

use swarmlite_network::DesiredNetworks;
use swarmlite_network::balance::{Rules as _, mesh_rules, vip_rules};
use swarmlite_network::testing::{
    NODE, edit_container, id, no_networks, publish, put_container, put_network, put_nodes, put_service,
};

/// A service with a starting task at `10.1.0.11` and a stopping task at `10.1.0.12`.
fn starting_service(network: &str) -> DesiredNetworks {
    let mut desired = no_networks();
    let network = put_network(&mut desired, 1, network, "10.1.0.0/24");
    put_service(&mut desired, &network, 1, "etcd", "10.1.0.2");
    put_container(&mut desired, &network, (1, 11), "etcd.1", "10.1.0.11", false);
    put_container(&mut desired, &network, (1, 12), "etcd.2", "10.1.0.12", false);
    edit_container(&mut desired, &network, 11, |record| {
        (record.is_starting, record.awaits_health_check) = (true, true)
    });
    desired
}

// Promise: network-bootstrap
#[test]
fn virtual_ip_uses_starting_tasks_until_one_is_healthy() {
    let targets = |desired: &DesiredNetworks| {
        let script = vip_rules(desired, desired.networks.keys()).full_script();
        ["10.1.0.11", "10.1.0.12", "10.1.0.13"].map(|task| script.as_str().contains(task))
    };
    let mut desired = starting_service("back");
    assert_eq!(targets(&desired), [true, false, false]);
    put_container(&mut desired, &id(1), (1, 13), "etcd.3", "10.1.0.13", true);
    assert_eq!(targets(&desired), [false, false, true]);
}

// Promise: network-bootstrap
#[test]
fn virtual_ip_skips_a_container_that_does_not_run_yet() {
    let mut desired = starting_service("back");
    edit_container(&mut desired, &id(1), 11, |record| record.awaits_health_check = false);
    assert!(!vip_rules(&desired, desired.networks.keys()).full_script().as_str().contains("10.1.0.11"));
}

// Promise: network-bootstrap
#[test]
fn published_ports_never_use_starting_tasks() {
    let mut desired = starting_service("ingress");
    put_nodes(&mut desired, &id(1), [NODE]);
    publish(&mut desired, &id(1), 1, 8080);
    assert_eq!(mesh_rules(&desired, []).backends(model::Protocol::Tcp, 8080).count(), 0);
}
