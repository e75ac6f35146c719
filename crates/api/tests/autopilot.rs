//! Tests of the API's support for autopilot, which replaces lost managers with spare workers. They check the advice in
//! `/info` and the node status that autopilot reads.

use crate::support::{World, manager, node_id};
use model::{Availability, Node, NodeId, NodeState, Role, SPARE_MANAGER_LABEL};
use serde_json::json;
use store::{StoreClient as _, Transaction};

async fn change(world: &World, id: &NodeId, f: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(world.store.local().node(id).expect("the node"));
    f(&mut node);
    let mut tx = Transaction::default();
    tx.update(node);
    world.store.propose(tx).await.expect("no other client writes");
}

#[tokio::test]
async fn info_reports_autopilot_advice() {
    let world = manager().await;
    for n in 2..=3 {
        world.add_node(n, Role::Manager).await;
    }
    world.add_node(4, Role::Worker).await;
    let advice = async || world.get("/info").await.ok(200).json()["Swarm"]["Autopilot"].clone();
    assert!(advice().await.is_null(), "there is no advice");
    change(&world, &node_id(4), |n| drop(n.spec.labels.insert(SPARE_MANAGER_LABEL.into(), "true".into()))).await;
    // Mark manager 3 as down. Its status time stays at the Unix epoch, so it has been down long enough to count as
    // lost.
    change(&world, &node_id(3), |n| n.status.state = NodeState::Down).await;
    assert_eq!(
        advice().await,
        json!([
            "autopilot is off: managers are not replaced automatically",
            "manager host3 is lost; would promote host4, then demote host3"
        ])
    );
    let swarm = world.get("/swarm").await.ok(200).json();
    let mut spec = swarm["Spec"].clone();
    spec["Labels"] = json!({"swarmlite.autopilot": "on"});
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await.ok(200);
    assert_eq!(advice().await, json!(["manager host3 is lost; promoting host4, then demoting host3"]));
}

#[tokio::test]
async fn reactivating_a_node_records_the_time() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    let since = |world: &World| world.store.local().node(&node_id(2)).expect("the node").status.takes_tasks_since;
    let set = async |availability: &str| {
        let path = format!("/nodes/{}", node_id(2));
        let version = world.version_of(&path).await;
        let spec = json!({"Role": "worker", "Availability": availability});
        world.post(&format!("{path}/update?version={version}"), &spec).await.ok(200);
    };
    let before = since(&world);
    for availability in ["active", "pause", "drain"] {
        set(availability).await;
        assert_eq!(since(&world), before, "{availability}");
    }
    set("active").await;
    assert!(since(&world) > before);
    let node = world.store.local().node(&node_id(2)).expect("the node").clone();
    assert_eq!(node.spec.availability, Availability::Active);
}
