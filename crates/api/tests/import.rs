//! Tests of `POST /swarmlite/import`, which re-creates an object of a Docker swarm under its original ID. Also tests
//! `Rehearsal`, which validates imports in memory, without a running swarm.

use crate::support::{manager, minimal};
use serde_json::{Value, json};
use store::StoreClient as _;

const PATH: &str = "/swarmlite/import";

/// Returns an import request for a service. `name` must be one letter: the service ID is that letter, 25 times.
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
    let (before, id) = (world.objects(), "t".repeat(25));
    for request in [
        json!({"ID": id}),
        json!({"ID": "short", "Secret": {"Name": "key", "Data": "eA=="}}),
        service("a", &json!({"ID": id, "State": "running"})),
        service("a", &json!({"ID": id, "State": "shutdown", "NodeID": id})),
    ] {
        world.post(PATH, &request).await.ok(400);
    }
    assert_eq!(world.objects(), before);
}

#[test]
fn rehearsal_rejects_what_a_swarm_would() {
    let new = |pool: &str| {
        let init = json!({"DefaultAddrPool": [pool], "SubnetSize": 24, "DataPathPort": 4789});
        convert::import::Rehearsal::new(serde_json::from_value(init).unwrap(), std::time::Duration::ZERO)
    };
    assert!(new("fd00::/16").is_err());
    let rehearsal = new("10.20.0.0/24").unwrap();
    let import = |request: Value| rehearsal.import(serde_json::from_value(request).unwrap());
    let network = |name: &str| json!({"ID": name.repeat(25), "Network": {"Name": name, "Driver": "overlay"}});
    import(network("a")).unwrap();
    assert!(import(network("b")).is_err(), "the pool has only one subnet");

    let global = |nodes: usize| {
        let container = json!({"Image": "nginx", "Env": [format!("A={}", "a".repeat(20_000))]});
        let spec = json!({"Name": "agent", "Mode": {"Global": {}}, "TaskTemplate": {"ContainerSpec": container}});
        let task = |n| json!({"ID": format!("{n:025}"), "NodeID": format!("{n:025}"), "State": "shutdown"});
        json!({"ID": "g".repeat(25), "Service": {"Spec": spec, "Tasks": Vec::from_iter((0..nodes).map(task))}})
    };
    assert!(import(global(100)).is_err(), "the tasks do not fit into one transaction");
    import(global(10)).unwrap();
}
