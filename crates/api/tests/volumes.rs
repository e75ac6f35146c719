//! Tests of the `swarmlite.volume.*` labels, and of the warnings about volumes in API responses.

use crate::support::{manager, minimal};
use serde_json::{Value, json};

fn database() -> Value {
    let mut spec = minimal("db", 1);
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([{"Type": "volume", "Source": "rows", "Target": "/data"}]);
    spec
}

// Promise: volume-warnings
#[tokio::test]
async fn start_first_warning_is_in_the_plan_and_the_response() {
    let world = manager().await;
    let mut spec = database();
    spec["UpdateConfig"] = json!({"Order": "start-first"});
    for (path, status) in [("/services/create?plan=1", 200), ("/services/create", 201)] {
        let warnings = world.post(path, &spec).await.ok(status).json()["Warnings"].to_string();
        assert!(warnings.contains("write to volume rows concurrently"), "{path}: {warnings}");
    }
}

#[tokio::test]
async fn on_node_loss_label_is_validated() {
    let world = manager().await;
    let mut spec = database();
    spec["Labels"] = json!({"swarmlite.volume.on-node-loss": "move"});
    assert!(world.post("/services/create", &spec).await.message().contains("restore or failover"));
    spec["Labels"] = json!({ "swarmlite.volume.on-node-loss": "failover" });
    assert!(world.post("/services/create", &spec).await.message().contains("applies to a whole stack"));
    let options = json!({ "Labels": spec["Labels"].take() });
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"] =
        json!([{ "Type": "volume", "Source": "rows", "Target": "/data", "VolumeOptions": options }]);
    spec["Labels"] = json!({});
    assert!(world.post("/services/create", &spec).await.message().contains("move it to a service"));
    spec = database();
    spec["Labels"] = json!({"swarmlite.volume.on-node-loss": "start-empty"});
    assert_eq!(world.post("/services/create", &spec).await.ok(201).json()["Warnings"], Value::Null);
}
