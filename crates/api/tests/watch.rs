//! Tests of the endpoints that the dashboard uses: `/swarmlite/watch` and `/swarmlite/logins`.

use crate::support::{World, manager, node_id};
use model::{Node, NodeTls, Role, TaskState, Timestamp};
use serde_json::{Value, json};
use store::{StoreClient as _, Transaction};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream, Lines};

/// Starts a watch on a new connection.
pub(crate) async fn watch(world: &World) -> Lines<BufReader<DuplexStream>> {
    let mut stream = world.connect();
    stream.write_all(b"GET /swarmlite/watch HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sent");
    BufReader::new(stream).lines()
}

/// Returns the next update, skipping header lines and chunk sizes.
pub(crate) async fn next_update(lines: &mut Lines<BufReader<DuplexStream>>) -> Value {
    loop {
        let line = lines.next_line().await.expect("readable").expect("the stream continues");
        if line.starts_with('{') {
            return serde_json::from_str(&line).expect("JSON");
        }
    }
}

fn names(update: &Value, kind: &str) -> Vec<String> {
    let all = update[kind].as_array().into_iter().flatten();
    all.map(|one| one["Name"].as_str().unwrap_or_default().to_owned()).collect()
}

// Promise: dashboard-watch
#[tokio::test(start_paused = true)]
async fn watch_sends_each_change_once() {
    let world = manager().await;
    let web = world.service("web", 2).await;
    let mut lines = watch(&world).await;
    let first = next_update(&mut lines).await;
    assert_eq!((names(&first, "Nodes"), names(&first, "Services")), (vec!["host1".into()], vec!["web".into()]));
    assert_eq!((&first["All"], &first["ManagersMayFail"]), (&json!(true), &json!(0)));

    world.add_task("web", 1, TaskState::Running, TaskState::Running).await;
    let second = next_update(&mut lines).await;
    assert_eq!((names(&second, "Services"), &second["All"]), (vec!["web".into()], &Value::Null));
    assert_eq!([&first["Services"][0]["Health"], &second["Services"][0]["Health"]], ["starting", "degraded"]);
    assert_eq!((&second["Tasks"][0]["Service"], &second["Tasks"][0]["State"]), (&json!(web), &json!("running")));
    assert_eq!(names(&second, "Nodes"), ["host1"], "the node's free resources changed");

    // Several changes are coalesced, and finished tasks are omitted.
    world.add_node(2, Role::Worker).await;
    world.add_task("web", 2, TaskState::Failed, TaskState::Shutdown).await;
    world.delete("/services/web").await.ok(200);
    let third = next_update(&mut lines).await;
    assert!(names(&third, "Nodes").contains(&"host2".to_owned()), "{third}");
    let gone = third["Gone"].as_array().expect("a list");
    assert!(gone.contains(&json!(web)) && gone.len() == 2 && third["Tasks"].is_null(), "{third}");

    let quiet = next_update(&mut lines).await;
    assert!(quiet["Nodes"].is_null() && quiet["Now"].is_u64(), "expected a keepalive: {quiet}");
}

#[tokio::test(start_paused = true)]
async fn watch_reports_health_only_when_it_changes() {
    let world = manager().await;
    world.service("web", 1).await;
    world.add_task("web", 1, TaskState::Running, TaskState::Running).await;
    let mut lines = watch(&world).await;
    assert_eq!(next_update(&mut lines).await["Services"][0]["Health"], "healthy");
    assert_eq!(next_update(&mut lines).await["Services"], Value::Null);

    let mut node = Node::clone(world.store.local().node(&node_id(1)).expect("a node"));
    node.status.state = model::NodeState::Down;
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(node);
    world.store.propose(tx).await.expect("an update");
    assert_eq!(next_update(&mut lines).await["Services"][0]["Health"], "down");
}

#[tokio::test]
async fn watch_reports_certificate_expiry() {
    let world = manager().await;
    let state = world.store.current().await.expect("a state");
    let mut node = Node::clone(state.node(&node_id(1)).expect("a node"));
    let valid = Some((Timestamp(100_000_000), Timestamp(1_100_000_000)));
    node.description.as_mut().expect("a description").tls = Some(NodeTls { valid, ..NodeTls::default() });
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(node);
    world.store.propose(tx).await.expect("an update");
    let update = next_update(&mut watch(&world).await).await;
    let node = &update["Nodes"][0];
    assert_eq!((&node["CertificateIsOld"], &node["CertificateEnds"]), (&json!(1000), &json!(1100)), "{node}");
}

// Promise: dashboard-login
#[tokio::test]
async fn login_is_returned_once_and_revoked_by_name() {
    let world = manager().await;
    let created = world.post("/swarmlite/logins", &json!({"Name": "ann", "Viewer": true})).await.ok(201).json();
    assert!(created["Login"].as_str().is_some_and(|login| login.starts_with("SWMWEB-1-")), "{created}");
    let shown = world.get("/swarmlite/logins").await.ok(200);
    assert_eq!((&shown.json()[0]["Name"], &shown.json()[0]["Viewer"]), (&json!("ann"), &json!(true)));
    assert!(!String::from_utf8_lossy(&shown.body).contains("SWMWEB"));
    world.delete("/swarmlite/logins/ann").await.ok(204);
    assert_eq!(world.get("/swarmlite/logins").await.json(), json!([]));
    assert_eq!(world.post("/swarmlite/logins", &json!({"Name": " "})).await.status, 400);
}
