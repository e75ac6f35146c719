//! Tests of dry runs (`?plan=1`) and simulations. Both predict the effect of a change without applying it.

use crate::support::{World, id, manager, minimal};
use model::Role;
use serde_json::{Value, json};
use store::{Snapshot, Store, StoreClient as _};

/// Returns the store's index and encoded contents. A dry run must change neither.
fn state(world: &World) -> (u64, Vec<u8>) {
    let snapshot: Snapshot = world.store.local();
    (snapshot.index(), Store::encode(&snapshot))
}

async fn dry_run(world: &World, method: &str, path: &str, body: Option<&Value>) -> Value {
    let before = state(world);
    let report = world.call(method, path, body).await.ok(200).json();
    assert_eq!(state(world), before, "a dry run of {method} {path} must not change the store");
    assert!(report.get("Changes").is_some() && report.get("Ends").is_some(), "{report}");
    report
}

fn actions(report: &Value) -> Vec<String> {
    let steps = report["Steps"].as_array().expect("a list");
    steps.iter().map(|s| s["Action"].as_str().expect("an action").to_owned()).collect()
}

#[tokio::test]
async fn create_dry_run_predicts_placement() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    let report = dry_run(&world, "POST", "/v1.47/services/create?plan=1", Some(&minimal("web", 2))).await;
    assert_eq!((&report["Changes"], &report["Ends"]), (&json!(true), &json!("settled")));
    assert!(actions(&report).contains(&"create".to_owned()), "{report}");
    let placed: u64 =
        report["Landing"].as_array().expect("a list").iter().filter_map(|n| n["Tasks"]["web"].as_u64()).sum();
    assert_eq!(placed, 2, "{report}");
    assert_eq!(report["Services"][0]["WantedAfter"], 2);
    // A repeated dry run gives the same result.
    let again = dry_run(&world, "POST", "/services/create?plan=1", Some(&minimal("web", 2))).await;
    assert_eq!(actions(&again), actions(&report));
    world.get("/services/web").await.is(404, "service web not found");
}

// Promise: plan-true
#[tokio::test]
async fn dry_run_returns_the_same_errors() {
    let world = manager().await;
    world.service("web", 1).await;
    let before = world.objects();
    world.post("/services/create?plan=1", &minimal("web", 1)).await.is(
        409,
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service web already exists",
    );
    let stale = "rpc error: code = Unknown desc = update out of sequence";
    world.post("/services/web/update?plan=1&version=1", &minimal("web", 2)).await.is(500, stale);
    world.delete("/services/none?plan=1").await.is(404, "service none not found");
    world.delete(&format!("/nodes/{}?plan=1", id('n', 1))).await.ok(400);
    let mut privileged = minimal("db", 1);
    privileged["Labels"] = json!({"swarmlite.privileged": "true"});
    world.post("/services/create?plan=1", &privileged).await.ok(403);
    assert_eq!(world.objects(), before);
}

// Promise: plan-true
#[tokio::test]
async fn dry_run_is_rejected_on_unsupported_routes() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    world.service("web", 1).await;
    let secret = json!({"Name": "key", "Data": "eA=="});
    world.post("/secrets/create", &secret).await.ok(201);
    world.post("/configs/create", &secret).await.ok(201);
    let worker = format!("/nodes/{}", id('n', 2));
    let version = async |path: &str| world.version_of(path).await;
    let drained = json!({"Role": "worker", "Availability": "drain"});
    let swarm = world.get("/swarm").await.json();
    let other_secret = json!({"Name": "other", "Data": "eA=="});
    let relabeled = json!({"Name": "key", "Labels": {"a": "b"}});
    for (method, path, body) in [
        ("POST", format!("/services/web/update?version={}", version("/services/web").await), Some(minimal("web", 3))),
        ("DELETE", "/services/web?".to_owned(), None),
        ("POST", format!("{worker}/update?version={}", version(&worker).await), Some(drained)),
        ("DELETE", format!("{worker}?force=1"), None),
        ("POST", "/secrets/create?".to_owned(), Some(other_secret.clone())),
        ("POST", "/configs/create?".to_owned(), Some(other_secret)),
        ("POST", format!("/secrets/key/update?version={}", version("/secrets/key").await), Some(relabeled.clone())),
        ("POST", format!("/configs/key/update?version={}", version("/configs/key").await), Some(relabeled)),
        ("DELETE", "/secrets/key?".to_owned(), None),
        ("DELETE", "/configs/key?".to_owned(), None),
        (
            "POST",
            format!("/swarm/update?rotateWorkerToken=1&version={}", swarm["Version"]["Index"]),
            Some(swarm["Spec"].clone()),
        ),
        ("POST", "/swarmlite/rebalance?".to_owned(), Some(json!({}))),
    ] {
        let report = dry_run(&world, method, &format!("{path}&plan=1"), body.as_ref()).await;
        let text = report.to_string();
        assert!(!text.contains("eA==") && !text.contains("SWMTKN"), "{text}");
    }
    let before = world.objects();
    for (method, path) in [
        ("POST", "/swarm/init?plan=1"),
        ("POST", "/swarm/leave?plan=1&force=1"),
        ("POST", "/swarmlite/gossip/rotate?plan=1"),
        ("POST", "/swarmlite/tokens?plan=true"),
        ("POST", "/networks/create?plan=1"),
        ("POST", "/networks/prune?plan=1"),
        ("DELETE", "/networks/ingress?plan=1"),
        ("DELETE", "/containers/web?plan=1"),
    ] {
        let reply = world.call(method, path, Some(&json!({}))).await.ok(400);
        assert!(reply.message().starts_with("this request does not support a dry run"), "{path}: {}", reply.message());
    }
    assert_eq!(world.objects(), before);
    assert!(world.swarm.leaves.lock().is_empty() && world.swarm.inits.lock().is_empty());
    // Read routes ignore `plan`.
    world.get("/services?plan=1").await.ok(200);
}

#[tokio::test]
async fn no_op_dry_run_reports_no_changes() {
    let world = manager().await;
    world.service("web", 0).await;
    let version = world.version_of("/services/web").await;
    let path = format!("/services/web/update?version={version}&plan=1");
    let report = dry_run(&world, "POST", &path, Some(&minimal("web", 0))).await;
    assert_eq!((&report["Changes"], &report["Steps"]), (&json!(false), &json!([])), "{report}");
}

// Promise: plan-true
#[tokio::test]
async fn simulate_predicts_node_failure_without_effect() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    world.service("web", 2).await;
    let simulate = async |body: &Value| dry_run(&world, "POST", "/swarmlite/simulate", Some(body)).await;
    let report = simulate(&json!({"Kill": ["host2"], "Scale": {"web": 3}})).await;
    let landing = report["Landing"].as_array().expect("a list");
    let on = |host: &str| {
        let node = landing.iter().find(|n| n["Hostname"] == host);
        node.and_then(|n| n["Tasks"]["web"].as_u64()).unwrap_or(0)
    };
    assert_eq!((on("host1"), on("host2")), (3, 0), "{report}");
    let nowhere = simulate(&json!({"Kill": ["host2"], "Drain": ["host1"]})).await;
    assert_eq!(nowhere["Ends"], "waiting", "{nowhere}");
    for (body, status, text) in [
        (json!({"Kill": ["none"]}), 404, "node none not found"),
        (json!({"Scale": {"none": 3}}), 404, "service none not found"),
        (json!({}), 400, "there is nothing to simulate: list nodes in the field Kill or Drain, or services in Scale"),
    ] {
        world.post("/swarmlite/simulate", &body).await.is(status, text);
    }
    let too_many = json!({"Scale": {"web": 100_001}});
    world
        .post("/swarmlite/simulate", &too_many)
        .await
        .is(400, "service web cannot have 100001 replicas: the limit is 100000");
}
