//! Tests of the API endpoints for two commands. `network check` probes the connectivity between nodes, and `network
//! why` traces the network path from one service to another.

use crate::support::{manager, node_id};
use model::Role;
use model::{DataPathReport, ProbeReport};
use serde_json::json;

// Promise: network-check
#[tokio::test]
async fn network_check_probes_only_swarm_nodes() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    world.add_node(3, Role::Worker).await;
    for n in 1..=3 {
        let others = (1..=3).filter(|other| *other != n).map(node_id);
        // Node 2 receives no packets.
        let from = others.filter(|_| n != 2).map(|node| (node, 1500)).collect();
        let report = ProbeReport {
            unix_ms: 1_700_000_000_000,
            data_path: DataPathReport::Probed { mtu: 1500, from, error: None },
            ..ProbeReport::default()
        };
        world.swarm.reports.lock().insert(node_id(n), report);
    }
    let found = world.post("/swarmlite/networks/check", &json!({})).await.ok(200).json();
    let line = "host2 receives no overlay network traffic from any node: open 4789/udp on host2 for all nodes";
    assert_eq!(found["Faults"], json!([line]));
    assert_eq!(found["Nodes"][0]["Hostname"], "host2");
    assert_eq!(found["Nodes"][0]["DataPath"], json!({"Open": 0, "Tried": 2}));
    assert_eq!((&found["Nodes"][1]["MTU"], &found["Nodes"][1]["ClockAheadMs"]), (&json!(1450), &json!(0)));
    for (node, request) in world.swarm.probes.lock().drain(..) {
        let tried: Vec<_> = request.peers.iter().map(|p| (p.node.clone(), p.data_path)).collect();
        let others = (1..=3).filter(|n| node_id(*n) != node);
        assert_eq!(tried, others.map(|n| (node_id(n), format!("10.0.0.{n}").parse().ok())).collect::<Vec<_>>());
    }

    // Nodes are selected by hostname or ID, never by address.
    let one = world.post("/swarmlite/networks/check", &json!({"Nodes": ["host3", "host1"]})).await.ok(200).json();
    assert_eq!((&one["Faults"], one["Nodes"].as_array().map(Vec::len)), (&json!([]), Some(2)));
    for other in ["192.0.2.1", "10.0.0.2", "localhost", ""] {
        let response = world.post("/swarmlite/networks/check", &json!({"Nodes": [other]})).await;
        response.is(404, &format!("node {other} not found"));
    }
    // A node that does not respond is listed in `Faults`.
    world.swarm.reports.lock().remove(&node_id(3));
    let found = world.post("/swarmlite/networks/check", &json!({"Nodes": ["host3", "host1"]})).await.ok(200).json();
    let line = found["Faults"][0].as_str().expect("a line").to_owned();
    let expected_message =
        format!("host3 could not be checked (node {} is not available): check that its daemon is running", node_id(3));
    assert!(line.starts_with(&expected_message), "{line}");
}

// Promise: network-way
#[tokio::test]
async fn network_path_is_traced_between_services() {
    let world = manager().await;
    world.service("shop", 1).await;
    world.service("db", 1).await;
    let way = world.get("/swarmlite/services/shop/way?to=db").await.ok(200).json();
    assert_eq!((&way["From"], &way["To"], &way["Open"]), (&json!("shop"), &json!("db"), &json!(false)));
    assert_eq!((&way["Steps"][0]["Part"], &way["Steps"][0]["Ok"]), (&json!("network"), &json!(false)));
    world.get("/swarmlite/services/shop/way?to=nobody").await.is(404, "service nobody not found");
    world.get("/swarmlite/services/nobody/way?to=db").await.is(404, "service nobody not found");
    world.get("/swarmlite/services/shop/way").await.ok(400);
}
