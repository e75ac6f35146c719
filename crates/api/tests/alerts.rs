//! Tests of the alert settings.

use crate::support::{TestResponse, World, manager};
use base64::Engine as _;
use serde_json::{Value, json};

async fn set(world: &World, label: &str, value: &str) -> TestResponse {
    let mut spec = world.get("/swarm").await.ok(200).json()["Spec"].clone();
    spec["Labels"] = json!({format!("swarmlite.alert.{label}"): value});
    world.post(&format!("/swarm/update?version={}", world.version_of("/swarm").await), &spec).await
}

fn secret(data: &str) -> Value {
    json!({"Name": "monitor", "Data": base64::engine::general_purpose::STANDARD.encode(data)})
}

#[tokio::test]
async fn heartbeat_secret_must_hold_a_url_and_cannot_be_removed() {
    let world = manager().await;
    assert!(set(&world, "heartbeat-secret", "monitor").await.ok(400).message().contains("does not exist"));
    world.post("/secrets/create", &secret("https://monitor.test/TOKEN")).await.ok(201);
    set(&world, "heartbeat-secret", "monitor").await.ok(200);
    let list = world.get("/swarmlite/alerts").await.ok(200).json();
    assert!(list["HeartbeatSecret"] == "monitor" && !list.to_string().contains("TOKEN"), "{list}");
    assert!(world.delete("/secrets/monitor").await.ok(400).message().contains("--alert-heartbeat-secret"));
    let path = format!("/secrets/monitor/update?version={}", world.version_of("/secrets/monitor").await);
    assert!(!world.post(&path, &secret("TOKEN")).await.ok(400).message().contains("TOKEN"));
}
