//! Tests of the routes that set up backups, and that list the data of a stack.

use crate::support::{TestResponse, World, minimal, node_id};
use crate::volume_operations::{change_node, set_repository, swarm};
use control::backup_settings::{RecoveryFile, credentials};
use model::{NodeState, RepositoryProbe, VolumeFailure, VolumeRequest, VolumeResponse};
use serde_json::{Value, json};
use store::StoreClient as _;

const PREPARE: &str = "/swarmlite/backup/prepare";
const SETUP: &str = "/swarmlite/backup/setup";
const BUCKET: &str = "s3:https://s3.example.org/backups";

fn respond(world: &World, n: usize, result: Result<&str, VolumeFailure>) {
    let probe = |id: &str| VolumeResponse::Repository(RepositoryProbe { id: id.into(), is_on_own_disk: id == "disk" });
    world.swarm.volume_results.lock().insert(node_id(n), result.map(probe));
}

async fn reachable() -> World {
    let world = swarm().await;
    (1..=3).for_each(|n| respond(&world, n, Ok("one")));
    world
}

fn on_s3(secret_key: &str) -> Value {
    json!({"Repository": BUCKET, "Credentials": {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": secret_key}})
}

/// Sends both requests, as the CLI does.
async fn set_up(world: &World, request: &Value) -> TestResponse {
    let prepared = world.post(PREPARE, request).await.ok(200).json();
    world.post(SETUP, &json!({"Repository": request["Repository"], "Credentials": prepared["Credentials"]})).await
}

#[tokio::test]
async fn preparation_changes_nothing_and_returns_what_the_setup_stores() {
    let world = reachable().await;
    let missing = world.post(PREPARE, &json!({"Repository": BUCKET})).await.ok(200).json();
    assert_eq!(missing, json!({"Missing": ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}));

    let prepared = world.post(PREPARE, &on_s3("hunter2")).await.ok(200).json();
    let creations = || {
        let requests = world.swarm.volume_requests.lock();
        requests.iter().filter(|(_, r)| matches!(r, VolumeRequest::ProbeRepository { create: true, .. })).count()
    };
    assert!(creations() == 0 && credentials(&world.store.local()).is_err());

    let request = json!({"Repository": BUCKET, "Credentials": prepared["Credentials"]});
    let response = world.post(SETUP, &request).await.ok(200).json();
    assert_eq!((creations(), response["Nodes"].as_array().unwrap().len()), (1, 3));
    assert_eq!((&response["VolumeSchedule"], &response["Warnings"]), (&json!("0 3 * * *"), &Value::Null));
    let file = RecoveryFile::parse(prepared["RecoveryFile"].as_str().unwrap()).unwrap();
    assert_eq!(file.credentials(), credentials(&world.store.local()));

    let audit = world.get("/swarmlite/audit").await.ok(200).json().to_string();
    let password = prepared["Credentials"]["RESTIC_PASSWORD"].as_str().unwrap();
    assert!(audit.contains("backup setup") && !audit.contains("hunter2") && !audit.contains(password), "{audit}");
}

#[tokio::test]
async fn second_setup_replaces_only_the_credentials_of_the_storage() {
    let world = reachable().await;
    set_up(&world, &on_s3("old")).await.ok(200);
    let before = credentials(&world.store.local()).unwrap();
    assert_eq!(set_up(&world, &on_s3("new")).await.ok(200).json()["Replaced"], json!(["AWS_SECRET_ACCESS_KEY"]));
    let after = credentials(&world.store.local()).unwrap();
    assert_eq!((&after.repository.password, &after.state_key), (&before.repository.password, &before.state_key));
    assert_eq!(after.repository.environment["AWS_SECRET_ACCESS_KEY"], "new");

    for path in [PREPARE, SETUP] {
        let other = json!({"Repository": BUCKET, "Credentials": {"RESTIC_PASSWORD": "other"}});
        assert!(world.post(path, &other).await.ok(409).message().contains("RESTIC_PASSWORD differs"));
    }
}

#[tokio::test]
async fn setup_adopts_a_secret_and_a_schedule() {
    let world = reachable().await;
    world.post("/secrets/create", &json!({"Name": "mine", "Data": "UkVTVElDX1BBU1NXT1JEPXg="})).await.ok(201);
    let swarm = world.get("/swarm").await.json();
    let mut spec = swarm["Spec"].clone();
    spec["Labels"] = json!({
        "swarmlite.policy.backup-repository": "/srv/backups",
        "swarmlite.policy.backup-secret": "mine",
        "swarmlite.policy.backup-check": "0 1 * * *",
    });
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await.ok(200);
    let response = set_up(&world, &json!({"Repository": "/srv/backups"})).await.ok(200).json();
    assert_eq!((&response["Secret"], &response["CheckSchedule"]), (&json!("mine"), &json!("0 1 * * *")));
    let stored = credentials(&world.store.local()).unwrap();
    assert!(stored.repository.password == "x" && stored.state_key.is_some());
}

#[tokio::test]
async fn failed_test_leaves_the_settings() {
    let world = reachable().await;
    respond(&world, 3, Ok("another"));
    assert!(set_up(&world, &on_s3("key")).await.ok(502).message().contains("does not see the repository"));
    respond(&world, 3, Err(VolumeFailure::permanent("wrong password")));
    let message = world.post(PREPARE, &on_s3("key")).await.ok(502).message();
    assert!(message.contains("node host3") && message.contains("swarmlite recover"), "{message}");
    assert!(credentials(&world.store.local()).is_err());
    assert_eq!(world.get("/secrets").await.json(), json!([]));
}

#[tokio::test]
async fn own_disk_and_untested_nodes_cause_warnings() {
    let world = swarm().await;
    (1..=2).for_each(|n| respond(&world, n, Ok("disk")));
    change_node(&world, 3, |node| node.status.state = NodeState::Down).await;
    let warnings = set_up(&world, &json!({"Repository": "/srv/backups"})).await.ok(200).json()["Warnings"].to_string();
    assert!(
        warnings.contains("node host3 was not tested") && warnings.contains("own disk of nodes host1"),
        "{warnings}"
    );
}

#[tokio::test]
async fn invalid_requests_reveal_no_credentials() {
    let world = reachable().await;
    for request in [
        json!({"Repository": "s3:key:hunter2@host/bucket"}),
        json!({"Repository": "/srv", "Credentials": {"hunter2": "hunter2"}}),
        json!({"Repository": "/srv", "Credentials": {"SWARM_BACKUP_KEY": "hunter2"}}),
        json!({"Repository": "/srv", "Credentials": {"RESTIC_PASSWORD": "'\"\r\nAWS_ACCESS_KEY_ID=hunter2"}}),
    ] {
        let message = world.post(PREPARE, &request).await.ok(400).message();
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[tokio::test]
async fn backup_of_a_stack_is_one_operation_that_names_the_data_that_it_lacks() {
    let world = swarm().await;
    set_repository(&world).await;
    let volume = |name: &str| json!({"Type": "volume", "Source": name, "Target": format!("/{name}")});
    for (name, replicas, mounts, is_opted_out) in [
        ("a", 1, json!([volume("pages"), volume("wal")]), false),
        ("b", 2, json!([volume("tmp"), {"Type": "bind", "Source": "/srv/files", "Target": "/files"}]), false),
        ("c", 1, json!([volume("cache")]), true),
    ] {
        let mut spec = minimal(name, replicas);
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = mounts;
        spec["Labels"] = json!({model::STACK_LABEL: "shop"});
        if is_opted_out {
            spec["Labels"]["swarmlite.backup.schedule"] = json!("off");
        }
        world.post("/services/create", &spec).await.ok(201);
    }
    world.add_task("a", 2, model::TaskState::Running, model::TaskState::Running).await;
    world.post("/swarmlite/backup/run?stack=none", &json!({})).await.ok(409);
    let run = world.post("/swarmlite/backup/run?stack=shop", &json!({})).await.ok(200).json();
    let [operation] = &run["Operations"].as_array().unwrap()[..] else { panic!("{run}") };
    assert!(operation["Volumes"].as_array().unwrap().iter().map(|volume| &volume["Name"]).eq(["pages", "wal"].iter()));
    let stored = world.store.local().volume_operations().next().unwrap().clone();
    assert_eq!(Vec::from_iter(stored.details.left_out.keys()), ["host path /srv/files", "volume tmp"]);
}
