//! Tests of the alert settings.

use crate::support::{TestResponse, World, manager, node_id};
use base64::Engine as _;
use model::{Node, Timestamp, persisted};
use serde_json::{Value, json};
use store::{StoreClient as _, Transaction};

async fn set(world: &World, label: &str, value: &str) -> TestResponse {
    let mut spec = world.get("/swarm").await.ok(200).json()["Spec"].clone();
    spec["Labels"] = json!({format!("swarmlite.alert.{label}"): value});
    world.post(&format!("/swarm/update?version={}", world.version_of("/swarm").await), &spec).await
}

async fn set_format(world: &World, format: u32) {
    let mut node = Node::clone(world.store.local().node(&node_id(1)).expect("a node"));
    node.description.as_mut().expect("a description").reads_format = format;
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(node);
    world.store.propose(tx).await.expect("an update");
}

fn secret(data: &str) -> Value {
    json!({"Name": "monitor", "Data": base64::engine::general_purpose::STANDARD.encode(data)})
}

#[tokio::test]
async fn heartbeat_secret_must_hold_a_url_and_cannot_be_removed() {
    let world = manager().await;
    set_format(&world, persisted::FORMAT).await;
    assert!(set(&world, "heartbeat-secret", "monitor").await.ok(400).message().contains("does not exist"));
    world.post("/secrets/create", &secret("https://monitor.test/TOKEN")).await.ok(201);
    set(&world, "heartbeat-secret", "monitor").await.ok(200);
    let list = world.get("/swarmlite/alerts").await.ok(200).json();
    assert!(list["HeartbeatSecret"] == "monitor" && !list.to_string().contains("TOKEN"), "{list}");
    assert!(world.delete("/secrets/monitor").await.ok(400).message().contains("--alert-heartbeat-secret"));
    let path = format!("/secrets/monitor/update?version={}", world.version_of("/secrets/monitor").await);
    assert!(!world.post(&path, &secret("TOKEN")).await.ok(400).message().contains("TOKEN"));
}

#[tokio::test]
async fn settings_that_an_older_manager_rejects_wait_for_its_upgrade() {
    let world = manager().await;
    set_format(&world, 3).await;
    for (label, value) in [("heartbeat-secret", "monitor"), ("mute", "job-failed:dump")] {
        assert!(set(&world, label, value).await.message().contains("upgrade it first"), "{label}");
    }
    set(&world, "mute", "disk-full").await.ok(200);
}
