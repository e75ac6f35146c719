//! Tests of the swarm's routes while the local engine hangs or is busy.

use crate::support::{self, World, escape};
use async_trait::async_trait;
use engine::embedded::EngineCall;
use model::{Task, testing};
use parking_lot::Mutex;
use seams::{BoxStream, Tasks};
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;
use swarmlite_api::EngineDial;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Slightly more than the documented limit.
const LIMIT: Duration = Duration::from_secs(4);
/// How long the running engine takes to list its networks.
const BUSY: Duration = Duration::from_secs(20);
const FOREVER: Duration = Duration::from_secs(3600);

/// A busy engine. While it is stopped, as by `SIGSTOP`, it accepts connections but does not respond.
#[derive(Clone)]
struct SlowEngine {
    is_stopped: Arc<watch::Sender<bool>>,
    /// The heads of the requests.
    requests: Arc<Mutex<Vec<String>>>,
    tasks: Tasks,
}

#[async_trait]
impl EngineDial for SlowEngine {
    async fn connect(&self) -> io::Result<BoxStream> {
        let (ours, mut theirs) = tokio::io::duplex(16 << 10);
        let (mut is_stopped, requests) = (self.is_stopped.subscribe(), self.requests.clone());
        self.tasks.spawn("engine", async move {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                let Ok(byte) = theirs.read_u8().await else { return };
                head.push(char::from(byte));
            }
            let is_list = head.contains("/networks");
            requests.lock().push(head);
            if is_list {
                sleep(BUSY).await;
            }
            if is_stopped.wait_for(|stopped| !*stopped).await.is_err() {
                return;
            }
            let body = if is_list { r#"[{"Name":"bridge"}]"# } else { r#"{"ApiVersion":"1.52"}"# };
            let reply = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            drop(theirs.write_all(reply.as_bytes()).await);
        });
        Ok(Box::new(ours))
    }

    fn endpoint(&self) -> String {
        "test".into()
    }
}

/// Creates a manager with the network `front`, whose engine has just stopped.
async fn manager() -> (World, SlowEngine) {
    let is_stopped = Arc::new(watch::channel(false).0);
    let engine = SlowEngine { is_stopped, requests: Arc::default(), tasks: Tasks::new() };
    let world = support::manager_with_engine(Some(Arc::new(engine.clone()))).await;
    world.put(testing::network("front")).await;
    world.get("/_ping").await.ok(200);
    engine.is_stopped.send_replace(true);
    engine.requests.lock().clear();
    world.engine.faults().slow(EngineCall::NetworkList, FOREVER);
    (world, engine)
}

async fn network_names(world: &World, query: &str) -> Vec<Value> {
    let list = world.get(&format!("/v1.52/networks{query}")).await.ok(200).json();
    list.as_array().expect("a list").iter().map(|network| network["Name"].clone()).collect()
}

// Promise: api-engine
#[tokio::test(start_paused = true)]
async fn swarm_routes_respond_while_the_engine_hangs() {
    let mut on_missing_network = support::minimal("web", 1);
    on_missing_network["TaskTemplate"]["Networks"] = json!([{"Target": "0123456789ab"}]);
    for (method, path, body, status) in [
        ("GET", "/_ping", None, 200),
        ("GET", "/version", None, 200),
        ("GET", "/info", None, 200),
        ("GET", "/events?since=1&until=2&filters=%7B%22type%22:%5B%22node%22%5D%7D", None, 200),
        ("GET", "/networks", None, 200),
        ("GET", "/networks/front", None, 200),
        ("GET", "/networks/missing", None, 404),
        ("POST", "/networks/create", Some(json!({"Name": "back", "Driver": "overlay", "Attachable": true})), 201),
        ("POST", "/networks/prune", None, 200),
        ("DELETE", "/networks/front", None, 204),
        ("DELETE", "/networks/no-swarm-network", None, 503),
        ("POST", "/services/create", Some(on_missing_network), 404),
    ] {
        let (world, engine) = manager().await;
        let reply = timeout(LIMIT, world.call(method, &format!("/v1.52{path}"), body.as_ref())).await.expect(path);
        assert_eq!(reply.status.as_u16(), status, "{method} {path}: {reply:?}");
        assert!(engine.requests.lock().iter().all(|head| head.starts_with("GET")), "{method} {path}");
    }
}

#[tokio::test(start_paused = true)]
async fn hung_engine_delays_one_request_and_busy_engine_is_awaited() {
    let (world, engine) = manager().await;
    let start = Instant::now();
    for _ in 0..10 {
        assert_eq!(network_names(&world, "").await, [json!("front")]);
    }
    assert!(start.elapsed() < LIMIT, "{:?}", start.elapsed());
    engine.is_stopped.send_replace(false);
    sleep(Duration::from_millis(10)).await;
    assert_eq!(network_names(&world, "").await, [json!("front"), json!("bridge")]);
    timeout(LIMIT, world.get("/networks/front")).await.expect("a deployment finds its network in time").ok(200);
}

#[tokio::test(start_paused = true)]
async fn swarm_scope_does_not_use_the_engine() {
    let (world, engine) = manager().await;
    let query = format!("?filters={}", escape(r#"{"scope":["swarm"]}"#));
    assert_eq!(network_names(&world, &query).await, [json!("front")]);
    world.get("/networks/front?scope=swarm").await.ok(200);
    assert!(engine.requests.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn possible_name_of_a_local_network_removes_no_swarm_network() {
    let (world, _engine) = manager().await;
    let id = testing::network("front").id;
    world.delete(&format!("/networks/{}", &id.as_str()[..2])).await.ok(503);
    world.delete(&format!("/networks/{}", &id.as_str()[..12])).await.ok(204);
}

#[tokio::test(start_paused = true)]
async fn only_containers_on_other_nodes_bypass_a_hung_engine() {
    let (world, _engine) = manager().await;
    world.service("web", 2).await;
    let service = world.store.local().services().next().cloned().expect("a service");
    let local = support::task(&service, 1);
    let remote = Task { node_id: Some(support::node_id(2)), ..support::task(&service, 2) };
    let [local_path, remote_path] = [&local, &remote].map(|task| format!("/containers/{}/json", task.name()));
    world.put(local).await;
    world.put(remote).await;
    timeout(LIMIT, world.get(&remote_path)).await.expect("a response");
    assert_eq!(world.swarm.exec_requests.lock().len(), 1, "the request is relayed");
    for path in [local_path.as_str(), "/containers/json", "/images/json", "/distribution/nginx:1/json"] {
        assert!(timeout(BUSY, world.get(path)).await.is_err(), "{path}");
    }
}
