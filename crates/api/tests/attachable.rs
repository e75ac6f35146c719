//! Tests of standalone containers on swarm networks, against a fake engine that records its requests.
//!
//! A *backing network* is the engine's local network that implements a swarm network. The two have different IDs.

use crate::support::{self, World};
use async_trait::async_trait;
use engine::{Networks as _, NewNetwork};
use http::Response;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use model::{Network, testing};
use parking_lot::Mutex;
use seams::BoxStream;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, LocalStore, ProposeError, ReadError, Snapshot, StoreClient, Transaction};
use swarmlite_api::{EngineDial, LocalState, LocalView, NetworkView, NotManager};
use tokio::time::Instant;

/// Records requests and returns canned responses.
#[derive(Default)]
pub(crate) struct FakeEngine {
    requests: Mutex<Vec<(String, Value)>>,
    responses: Mutex<Vec<(&'static str, Value)>>,
}

struct Dial(Arc<FakeEngine>);

#[async_trait]
impl EngineDial for Dial {
    async fn connect(&self) -> io::Result<BoxStream> {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let engine = self.0.clone();
        let handler = move |request: http::Request<Incoming>| {
            let engine = engine.clone();
            async move {
                let path = request.uri().to_string();
                let body = request.into_body().collect().await.expect("a body").to_bytes();
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                let is_invalid = body["EndpointConfig"]["IPAMConfig"]["IPv4Address"] == "invalid";
                engine.requests.lock().push((path.clone(), body));
                let responses = engine.responses.lock();
                let handler =
                    responses.iter().find(|(of, _)| path.contains(of)).map_or(json!({}), |(_, canned)| canned.clone());
                let response = Response::builder().status(if is_invalid { 400 } else { 200 });
                Ok::<_, Infallible>(
                    response.body(Full::new(bytes::Bytes::from(handler.to_string()))).expect("a valid response"),
                )
            }
        };
        #[allow(clippy::disallowed_methods)] // the task ends with its connection
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(theirs), service_fn(handler)),
        );
        Ok(Box::new(ours))
    }

    fn endpoint(&self) -> String {
        "here".into()
    }
}

/// How long a manager waits for a leader.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A manager's store while there is no leader.
struct Leaderless(Arc<LocalStore>);

#[async_trait]
impl StoreClient for Leaderless {
    fn local(&self) -> Snapshot {
        self.0.local()
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        tokio::time::sleep(NO_LEADER_TIMEOUT).await;
        Err(ReadError::NoLeader { waited: NO_LEADER_TIMEOUT })
    }
    async fn propose(&self, _: Transaction) -> Result<u64, ProposeError> {
        tokio::time::sleep(NO_LEADER_TIMEOUT).await;
        Err(ProposeError::NoLeader { waited: NO_LEADER_TIMEOUT })
    }
    fn changes(&self) -> Changes {
        self.0.changes()
    }
}

fn network(name: &str, attachable: bool) -> Network {
    let mut network = testing::network(name);
    network.spec.attachable = attachable;
    network
}

/// Creates a manager with the attachable network `open` and the non-attachable network `closed`. The engine has backing
/// networks for both.
pub(crate) async fn swarm() -> (World, Arc<FakeEngine>) {
    let engine = Arc::new(FakeEngine::default());
    let world = World::new(Some(Arc::new(Dial(engine.clone()))));
    world.put(support::cluster()).await;
    for (name, attachable) in [("open", true), ("closed", false)] {
        let network = network(name, attachable);
        let labels = [("com.swarmlite.network".to_owned(), network.id.to_string())].into();
        let part = NewNetwork { name: name.into(), labels, ..NewNetwork::default() };
        world.engine.network_create(&part).await.expect("the network is created");
        world.put(network).await;
    }
    (world, engine)
}

/// Like [`swarm`], but without a leader.
async fn leaderless() -> (World, Arc<FakeEngine>) {
    let (world, engine) = swarm().await;
    *world.swarm.store.lock() = Ok(Arc::new(Leaderless(world.store.clone())));
    (world, engine)
}

async fn backing_id(world: &World, name: &str) -> String {
    let networks = world.engine.networks().await.expect("the engine lists its networks");
    networks.into_iter().find(|n| n.name == name).expect("the engine has the network").id
}

/// Returns the body of the last engine request whose path ends with `path`.
fn sent(engine: &FakeEngine, path: &str) -> Value {
    let requests = engine.requests.lock();
    requests
        .iter()
        .rev()
        .find(|(requests, _)| requests.ends_with(path))
        .unwrap_or_else(|| panic!("{path}: {requests:?}"))
        .1
        .clone()
}

// Promise: network-plain
#[tokio::test]
async fn container_attaches_by_swarm_network_id() {
    let (world, engine) = swarm().await;
    let id = network("open", true).id;
    let create = json!({
        "Image": "web",
        "HostConfig": {"NetworkMode": id.as_str()},
        "NetworkingConfig": {"EndpointsConfig": {id.as_str(): {"Aliases": ["db"], "NetworkID": id.as_str()}}}
    });
    world.post("/containers/create?name=web", &create).await.ok(200);
    let created = sent(&engine, "/containers/create?name=web");
    assert_eq!(created["HostConfig"], json!({"NetworkMode": "open"}));
    assert_eq!(created["NetworkingConfig"]["EndpointsConfig"], json!({"open": {"Aliases": ["db"]}}));

    let own = json!({"HostConfig": {"NetworkMode": "open", "Dns": ["192.0.2.53"]}});
    world.post("/containers/create", &own).await.ok(200);
    assert_eq!(sent(&engine, "/containers/create"), own);
    let elsewhere = json!({"HostConfig": {"NetworkMode": "bridge"}});
    world.post("/containers/create", &elsewhere).await.ok(200);
    assert_eq!(sent(&engine, "/containers/create"), elsewhere);

    let part = backing_id(&world, "open").await;
    for verb in ["connect", "disconnect"] {
        world.post(&format!("/networks/open/{verb}"), &json!({"Container": "web"})).await.ok(200);
        assert_eq!(sent(&engine, &format!("/networks/{part}/{verb}")), json!({"Container": "web"}));
    }
}

// Promise: network-plain
#[tokio::test]
async fn recreate_drops_the_generated_mac_and_network_id() {
    let (world, engine) = swarm().await;
    let open = network("open", true);
    let std::net::IpAddr::V4(address) = open.subnets[0].gateway else { panic!("the first subnet is IPv4") };
    let [a, b, c, d] = address.octets();
    let generated = format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
    let chosen = json!({"MacAddress": "02:42:ac:11:00:02"});
    for (settings, expected) in [
        (
            json!({"NetworkID": open.id.as_str(), "MacAddress": generated, "Aliases": ["db"]}),
            json!({"Aliases": ["db"]}),
        ),
        // A generated MAC address encodes the container's IP address. This one encodes an address outside the subnet,
        // as if the network had been recreated. It is still dropped, because `EndpointID` shows that the settings were
        // copied from an earlier endpoint.
        (json!({"EndpointID": "e", "MacAddress": "02:42:ac:11:00:02"}), json!({"EndpointID": "e"})),
        (chosen.clone(), chosen),
        (Value::Null, Value::Null),
    ] {
        let endpoints = |settings| json!({"EndpointsConfig": {"open": settings}});
        let mode = json!({"NetworkMode": "open"});
        let create = json!({"MacAddress": generated, "HostConfig": mode, "NetworkingConfig": endpoints(&settings)});
        world.post("/containers/create", &create).await.ok(200);
        assert_eq!(sent(&engine, "/create"), json!({"HostConfig": mode, "NetworkingConfig": endpoints(&expected)}));
        world.post("/networks/open/connect", &json!({"Container": "web", "EndpointConfig": settings})).await.ok(200);
        assert_eq!(sent(&engine, "/connect")["EndpointConfig"], expected);
    }
}

// Promise: network-plain
#[tokio::test]
async fn connect_replaces_the_settings_of_a_stopped_container() {
    let (old, new) = (json!({"Aliases": ["old"]}), json!({"Aliases": ["new"]}));
    let invalid = json!({"IPAMConfig": {"IPv4Address": "invalid"}});
    let (disconnect, connect) = (("disconnect", &Value::Null), |settings| ("connect", settings));
    for (is_running, on, settings, status, expected) in [
        (false, "open", &new, 200, vec![disconnect, connect(&new)]),
        (false, "open", &invalid, 400, vec![disconnect, connect(&invalid), connect(&old)]),
        (false, "bridge", &new, 200, vec![connect(&new)]),
        (true, "open", &new, 200, vec![connect(&new)]),
    ] {
        let (world, engine) = swarm().await;
        let container = json!({"State": {"Running": is_running}, "NetworkSettings": {"Networks": {on: old}}});
        engine.responses.lock().push(("/containers/web/json", container));
        world.post("/networks/open/connect", &json!({"Container": "web", "EndpointConfig": settings})).await.ok(status);
        let requests = engine.requests.lock();
        let changes = requests.iter().filter(|(path, _)| path.ends_with("connect"));
        let changes = changes.map(|(path, body)| (path.rsplit('/').next().unwrap(), &body["EndpointConfig"]));
        assert_eq!(changes.collect::<Vec<_>>(), expected);
    }
}

// Promise: api-refused
#[tokio::test]
async fn non_attachable_network_returns_docker_error() {
    let (world, engine) = swarm().await;
    let expected_message = "Could not attach to network closed: rpc error: code = PermissionDenied desc = network closed not manually attachable";
    world.post("/containers/create", &json!({"HostConfig": {"NetworkMode": "closed"}})).await.is(403, expected_message);
    world.post("/networks/closed/connect", &json!({"Container": "web"})).await.is(403, expected_message);
    assert!(engine.requests.lock().iter().all(|(path, _)| !path.contains("create") && !path.contains("connect")));
}

#[tokio::test]
async fn responses_use_swarm_network_ids_consistently() {
    let (world, engine) = swarm().await;
    let (part, id) = (backing_id(&world, "open").await, network("open", true).id);
    let attachment = |id: &str| json!({"NetworkSettings": {"Networks": {"open": {"NetworkID": id}}}});
    let members = json!({"c0ffee": {"Name": "web", "EndpointID": "e", "MacAddress": "", "IPv4Address": "10.0.1.5/24", "IPv6Address": ""}});
    engine.responses.lock().extend([
        ("/containers/json", json!([attachment(&part)])),
        ("/containers/web/json", attachment(&part)),
        ("/networks/", json!({"Id": part, "Labels": {"com.swarmlite.network": id}, "Containers": members})),
        (
            "/networks",
            json!([{"Id": part, "Labels": {"com.swarmlite.network": id}}, {"Id": "b", "Name": "bridge", "Labels": {}}]),
        ),
    ]);
    let check = async || {
        assert_eq!(world.get("/containers/json").await.ok(200).json(), json!([attachment(id.as_str())]));
        assert_eq!(world.get("/containers/web/json").await.ok(200).json(), attachment(id.as_str()));
        let shown = world.get("/networks/open").await.ok(200).json();
        assert_eq!((&shown["Id"], &shown["Scope"], &shown["Containers"]), (&json!(id), &json!("swarm"), &members));
        let all = world.get("/networks").await.ok(200).json();
        let names: Vec<&str> = all.as_array().expect("a list").iter().filter_map(|n| n["Name"].as_str()).collect();
        assert!(names.contains(&"open") && names.contains(&"bridge") && !names.contains(&""), "{names:?}");
        all
    };
    check().await;
    // A worker shows the networks that it received from its manager.
    *world.swarm.store.lock() = Err(NotManager::Worker);
    *world.swarm.view.lock() = LocalView { state: LocalState::Worker, ..LocalView::default() };
    world.swarm.networks.lock().push(NetworkView {
        network: Arc::new(network("open", true)),
        services: Vec::new(),
        endpoints: Vec::new(),
        nodes: Vec::new(),
    });
    assert_eq!(check().await.as_array().map(Vec::len), Some(2));
    world.delete("/networks/open").await.ok(503);
}

// Ansible and Terraform refer to predefined networks by the engine's network ID.
#[tokio::test]
async fn service_joins_predefined_network_by_engine_id() {
    let (world, engine) = swarm().await;
    let own = [("host", "a"), ("bridge", "b"), ("none", "c")];
    let own = own.map(|(name, digit)| json!({"Id": digit.repeat(64), "Name": name, "Scope": "local", "Labels": {}}));
    let [host, bridge, none] = own.clone();
    engine.responses.lock().extend([
        ("/networks/aaaaaaaaaaaa", host),
        ("/networks/bbbbbbbbbbbb", bridge),
        ("/networks/cccccccccccc", none),
        ("/networks", json!(own)),
    ]);
    let all = world.get("/networks").await.ok(200).json();
    for name in ["host", "bridge", "none"] {
        let listed =
            all.as_array().expect("a list").iter().find(|n| n["Name"] == name).expect("the engine has the network");
        let id = listed["Id"].as_str().expect("an id");
        let mut spec = support::minimal(name, 1);
        spec["TaskTemplate"]["Networks"] = json!([{"Target": id}]);
        world.post("/services/create", &spec).await.ok(201);
        let path = format!("/services/{name}");
        let shown = async || world.get(&path).await.ok(200).json()["Spec"]["TaskTemplate"]["Networks"].take();
        assert_eq!(shown().await, json!([{"Target": name}]));
        // Update the service with the abbreviated ID that `docker network ls` shows.
        spec["TaskTemplate"]["Networks"] = json!([{"Target": &id[..12], "Aliases": ["x"]}]);
        let version = world.version_of(&path).await;
        world.post(&format!("{path}/update?version={version}"), &spec).await.ok(200);
        assert_eq!(shown().await, json!([{"Target": name, "Aliases": ["x"]}]));
    }
}

#[tokio::test]
async fn container_list_filters_by_swarm_network() {
    let (world, engine) = swarm().await;
    engine.responses.lock().push(("/containers/json", json!([])));
    let (part, id) = (backing_id(&world, "open").await, network("open", true).id);
    for (named, engine_ref) in [(id.as_str(), part.as_str()), ("open", part.as_str()), ("bridge", "bridge")] {
        let path = |filters: Value| format!("/containers/json?all=1&filters={}", support::escape(&filters.to_string()));
        world.get(&path(json!({"network": [named]}))).await.ok(200);
        sent(&engine, &path(json!({"network": {engine_ref: true}})));
    }
}

#[tokio::test]
async fn prune_removes_unused_swarm_networks() {
    let (world, engine) = swarm().await;
    let attachment = model::Attachment {
        network: network("open", true).id,
        addresses: vec!["10.0.1.5/24".parse().expect("an address")],
        aliases: Vec::new(),
    };
    let (id, node) = (testing::id(5), support::node_id(1));
    world.put(model::NetworkAttachment { id, meta: Default::default(), node, attachment, container: None }).await;
    let expected_message = format!(
        "rpc error: code = FailedPrecondition desc = network {} is in use by task 0000000000000000000000005",
        network("open", true).id
    );
    world.delete("/networks/open").await.is(400, &expected_message);
    engine.responses.lock().push(("/networks/prune", json!({"NetworksDeleted": ["of-engine"]})));
    let pruned = world.post("/networks/prune", &json!({})).await.ok(200).json();
    assert_eq!(pruned, json!({"NetworksDeleted": ["closed", "of-engine"]}));
    let requests = engine
        .requests
        .lock()
        .iter()
        .any(|(path, _)| path.contains("label%21") && path.contains("com.swarmlite.network"));
    assert!(requests, "backing networks are excluded from the prune");
    // Backing networks are hidden from users.
    world.get("/networks/closed").await.is(404, "network closed not found");
    world.delete("/networks/closed").await.is(404, "network closed not found");
    // Clients of API 1.56 send `stream=true`, which must not be forwarded to the engine.
    let filters = support::escape(&json!({"label!": {"keep": true}}).to_string());
    world.post(&format!("/networks/prune?stream=true&filters={filters}"), &json!({})).await.ok(200);
    sent(&engine, &format!("/networks/prune?filters={filters}"));
}

// Promise: api-engine
#[tokio::test(start_paused = true)]
async fn local_networks_work_without_a_leader() {
    let (world, engine) = leaderless().await;
    let own = json!({"Id": "b", "Name": "own", "Labels": {}});
    engine.responses.lock().extend([
        ("/networks/prune", json!({"NetworksDeleted": ["own"]})),
        ("/networks/own", own.clone()),
        ("/networks", json!([own])),
    ]);
    let get = async |path: &str| assert_prompt(world.get(path)).await;
    let all = get("/networks").await.ok(200).json();
    let names: Vec<&str> = all.as_array().expect("a list").iter().filter_map(|n| n["Name"].as_str()).collect();
    assert_eq!(names, ["closed", "open", "own"], "swarm networks come from the local state");
    assert_eq!(get("/networks/own").await.ok(200).json(), own);
    assert_eq!(get("/networks/open").await.ok(200).json()["Scope"], "swarm");
    let unknown = get("/networks/unknown?scope=swarm").await.ok(500).message();
    assert!(unknown.contains("does not have a leader"), "{unknown}");
    let pruned = assert_prompt(world.post("/networks/prune", &json!({}))).await.ok(200).json();
    assert_eq!(pruned, json!({"NetworksDeleted": ["own"]}));
}

/// Awaits a response and asserts that it did not wait for the full leader timeout.
async fn assert_prompt<T>(response: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let response = response.await;
    assert!(start.elapsed() < NO_LEADER_TIMEOUT / 4, "{:?}", start.elapsed());
    response
}

#[tokio::test(start_paused = true)]
async fn removing_swarm_network_fails_without_a_leader() {
    let (world, engine) = leaderless().await;
    for target in ["open", network("open", true).id.as_str()] {
        let rejected = world.delete(&format!("/networks/{target}")).await.ok(500).message();
        assert!(rejected.contains("does not have a leader"), "{rejected}");
    }
    world.delete("/networks/own").await.ok(200);
    let requests = engine.requests.lock();
    let networks: Vec<&str> =
        requests.iter().map(|(path, _)| path.as_str()).filter(|p| p.contains("networks")).collect();
    assert_eq!(networks, ["/networks/own"]);
}

#[tokio::test]
async fn swarm_network_id_wins_over_local_network_name() {
    let (world, engine) = swarm().await;
    let id = network("open", true).id;
    let local = NewNetwork { name: id.to_string(), ..NewNetwork::default() };
    world.engine.network_create(&local).await.expect("the network is created");
    world.post("/containers/create", &json!({"HostConfig": {"NetworkMode": id.as_str()}})).await.ok(200);
    assert_ne!(sent(&engine, "/containers/create")["HostConfig"]["NetworkMode"], id.as_str());
}

#[tokio::test]
async fn local_network_name_wins_over_swarm_id_prefix() {
    let (world, engine) = swarm().await;
    let id = network("open", true).id;
    let name = &id.as_str()[..id.as_str().len() - 1];
    world
        .engine
        .network_create(&NewNetwork { name: name.into(), ..NewNetwork::default() })
        .await
        .expect("the network is created");
    world.delete(&format!("/networks/{name}")).await.ok(200);
    sent(&engine, &format!("/networks/{name}"));
    assert!(world.store.local().network(&id).is_some());
}
