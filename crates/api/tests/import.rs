//! Tests of `POST /swarmlite/import`.

use crate::support::{manager, minimal};
use serde_json::{Value, json};
use store::StoreClient as _;

const PATH: &str = "/swarmlite/import";

/// Returns a request for a service whose ID repeats `name`, which must be one letter.
fn service(name: &str, task: &Value) -> Value {
    json!({"ID": name.repeat(25), "Service": {"Spec": minimal(name, 2), "PreviousSpec": minimal(name, 1), "Tasks": [task]}})
}

#[tokio::test]
async fn import_keeps_ids_and_is_safe_to_repeat() {
    let world = manager().await;
    let secret = json!({"ID": "s".repeat(25), "Secret": {"Name": "key", "Data": "eA=="}});
    for request in [secret, service("a", &json!({"ID": "t".repeat(25), "Slot": 1, "State": "complete"}))] {
        world.post(PATH, &request).await.ok(200);
        let before = world.store.local().index();
        world.post(PATH, &request).await.ok(200);
        assert_eq!(world.store.local().index(), before);
    }
    let stored = world.get("/services/a").await.ok(200).json();
    assert_eq!(stored["ID"], "a".repeat(25));
    assert_eq!(stored["PreviousSpec"]["Mode"]["Replicated"]["Replicas"], 1);
}

#[tokio::test]
async fn invalid_import_changes_nothing() {
    let world = manager().await;
    let (before, id) = (world.store.local().index(), "t".repeat(25));
    for request in [
        json!({"ID": id}),
        json!({"ID": "short", "Secret": {"Name": "key", "Data": "eA=="}}),
        service("a", &json!({"ID": id, "State": "running"})),
        service("a", &json!({"ID": id, "State": "shutdown", "NodeID": id})),
    ] {
        world.post(PATH, &request).await.ok(400);
    }
    assert_eq!(world.store.local().index(), before);
}
