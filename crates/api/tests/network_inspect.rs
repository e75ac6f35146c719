//! Tests of `network ls` and `network inspect`. The expected output was captured from the manager and the worker of a
//! real Docker Swarm.
//!
//! On each node, a swarm network is represented by a local network of the container engine, called its backing network.
//! The fake engine in this file has a backing network for the swarm network `private`.

use crate::support::{self, World, escape, manager_with_engine};
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use model::testing;
use model::{
    Attachment, Endpoint, EndpointMode, EndpointRecord, Network, NetworkId, NetworkRequest, NetworkTarget, Node,
    Service, ServiceRecord, Subnet, Task, TaskState, TaskStatus, VirtualIp, Vni,
};
use seams::Tasks;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use store::StoreClient as _;
use swarmlite_api::{LocalState, NetworkView, NotManager, UnixEngine};

const PRIVATE: &str = "wjcw6md3pnopv58ea8qzwhp3h";
const MANAGER: &str = "whvo4zsh065ls4g90kzxlgqt9";
const WORKER: &str = "nrsn7l8binetk5fqe6v63jlb9";
const AGENT: &str = "yvlvsibe85525c8uwbjo05ske";
const AGENT_HERE: &str = "tqbkgxyq90rxzd59b41qh0kig";
const AGENT_THERE: &str = "wg6rkn65kab3h3wb23js0i495";

/// Returns the engine's JSON for the backing network of `private`.
fn backing_network() -> Value {
    json!({
        "Name": "private", "Id": "5fec4ef1ff1d", "Driver": "swarmlite", "Scope": "local",
        "Labels": {"com.swarmlite.network": PRIVATE},
        "Containers": {"c4d3d1eaa31b": {
            "Name": format!("portainer_agent.{MANAGER}.{AGENT_HERE}"), "EndpointID": "678982b4388a",
            "MacAddress": "02:42:0a:00:05:05", "IPv4Address": "10.0.5.5/24", "IPv6Address": ""
        }}
    })
}

async fn handle(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let bridge = json!({"Name": "bridge", "Id": "0d012c61a504", "Driver": "bridge", "Scope": "local", "Labels": {}});
    let path = request.uri().path();
    let body = match path.strip_prefix("/v1.52").unwrap_or(path) {
        "/networks" => json!([backing_network(), bridge]),
        "/networks/private" => backing_network(),
        "/networks/bridge" => bridge,
        "/_ping" => json!("OK"),
        "/version" => json!({"ApiVersion": "1.52", "MinAPIVersion": "1.24"}),
        other => json!({"message": format!("network {other} not found")}),
    };
    let status = if body["message"].is_string() { StatusCode::NOT_FOUND } else { StatusCode::OK };
    let reply = Response::builder().status(status).header("content-type", "application/json");
    Ok(reply.body(Full::new(body.to_string().into())).expect("a reply"))
}

/// Creates a manager with the fake engine.
async fn with_engine() -> (World, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("engine.sock");
    let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
    let world = manager_with_engine(Some(Arc::new(UnixEngine { path }))).await;
    let tasks: Tasks = world.tasks.clone();
    world.tasks.spawn("engine", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = hyper::server::conn::http1::Builder::new();
            let connection = server.serve_connection(TokioIo::new(stream), service_fn(handle));
            tasks.spawn("engine connection", async move { drop(connection.await) });
        }
    });
    (world, dir)
}

fn network() -> Network {
    let subnet = Subnet {
        subnet: "10.0.5.0/24".parse().expect("a subnet"),
        range: None,
        gateway: "10.0.5.1".parse().expect("an address"),
        reserved: Vec::new(),
    };
    let id: NetworkId = PRIVATE.parse().expect("an id");
    let mut network = Network { id, vni: Vni(4104), subnets: vec![subnet], ..testing::network("private") };
    network.spec.labels.insert("com.docker.stack.namespace".into(), "portainer".into());
    network
}

fn node(id: &str, data_path: &str) -> Node {
    let mut node = Node { id: id.parse().expect("an id"), ..testing::node(id) };
    node.description.get_or_insert_default().data_path = data_path.parse().ok();
    node
}

/// Adds the `portainer_agent` service that [`golden`] describes. The service has a running task on each of two nodes,
/// and a third task in the `Preparing` state.
async fn put_agent(world: &World) {
    let id: NetworkId = PRIVATE.parse().expect("an id");
    world.put(network()).await;
    world.put(node(MANAGER, "10.77.0.1")).await;
    world.put(node(WORKER, "10.77.1.2")).await;
    let mut service: Service = testing::service("portainer_agent");
    service.id = AGENT.parse().expect("an id");
    let target = NetworkTarget::Swarm(id.clone());
    Arc::make_mut(&mut service.spec.task).networks =
        vec![NetworkRequest { network: target, aliases: vec!["agent".into()], options: Default::default() }];
    let address = "10.0.5.4/24".parse().expect("an address");
    service.endpoint = Endpoint { addresses: vec![VirtualIp { network: id.clone(), address }], ports: Vec::new() };
    world.put(service.clone()).await;
    let tasks = [
        (AGENT_HERE, MANAGER, "10.0.5.5/24", TaskState::Running),
        (AGENT_THERE, WORKER, "10.0.5.6/24", TaskState::Running),
        ("xvfnju68y5m0994z4k70c2k0x", WORKER, "10.0.5.7/24", TaskState::Preparing),
    ];
    for (task, node, address, state) in tasks {
        let addresses = vec![address.parse().expect("an address")];
        let attachment = Attachment { network: id.clone(), addresses, aliases: Vec::new() };
        world
            .put(Task {
                id: task.parse().expect("an id"),
                service_id: service.id.clone(),
                service_name: service.spec.name.clone(),
                spec: service.spec.task.clone(),
                node_id: node.parse().ok(),
                for_node: node.parse().ok(),
                slot: 0,
                status: TaskStatus { state, ..TaskStatus::default() },
                attachments: vec![attachment],
                ..testing::task()
            })
            .await;
    }
}

/// Returns the output of `network inspect` on a real Docker manager, without the fields that vary between runs.
/// Docker's load balancer endpoint is omitted, because Swarmlite has none.
fn golden() -> Value {
    let here = format!("portainer_agent.{MANAGER}.{AGENT_HERE}");
    json!({
        "Name": "private", "Id": PRIVATE, "Scope": "swarm", "Driver": "overlay", "EnableIPv4": true, "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": null, "Config": [{"Subnet": "10.0.5.0/24", "Gateway": "10.0.5.1"}]},
        "Internal": false, "Attachable": false, "Ingress": false, "ConfigFrom": {"Network": ""}, "ConfigOnly": false,
        "Containers": {"c4d3d1eaa31b": {
            "Name": here, "EndpointID": "678982b4388a", "MacAddress": "02:42:0a:00:05:05", "IPv4Address": "10.0.5.5/24",
            "IPv6Address": ""
        }},
        "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4104"},
        "Labels": {"com.docker.stack.namespace": "portainer"},
        "Peers": [{"Name": &WORKER[..12], "IP": "10.77.1.2"}, {"Name": &MANAGER[..12], "IP": "10.77.0.1"}],
        "Services": {"portainer_agent": {
            "VIP": "10.0.5.4", "Ports": [], "LocalLBIndex": 0,
            "Tasks": [
                {
                    "Name": here, "EndpointID": "678982b4388a", "EndpointIP": "10.0.5.5", "Info": {"Host IP": "10.77.0.1"}
                },
                {
                    "Name": format!("portainer_agent.{WORKER}.{AGENT_THERE}"), "EndpointID": AGENT_THERE,
                    "EndpointIP": "10.0.5.6", "Info": {"Host IP": "10.77.1.2"}
                },
            ]
        }}
    })
}

fn without(mut value: Value, keys: &[&str]) -> Value {
    let fields = value.as_object_mut().expect("an object");
    keys.iter().for_each(|key| _ = fields.remove(*key));
    value
}

// Promise: api-json
#[tokio::test]
async fn inspect_shows_members_like_docker() {
    let (world, _dir) = with_engine().await;
    put_agent(&world).await;
    let verbose = world.get("/networks/private?verbose=true").await.ok(200).json();
    let usage = json!({"10.0.5.0/24": {"IPsInUse": 7, "DynamicIPsAvailable": 249}});
    assert_eq!(verbose["Status"], json!({"IPAM": {"Subnets": usage}}));
    assert_eq!(without(verbose, &["Created", "Status"]), golden());
    let short = world.get(&format!("/v1.51/networks/{}", &PRIVATE[..9])).await.ok(200).json();
    assert_eq!(without(short, &["Created"]), without(golden(), &["Services"]));
    // Clients look up networks with `scope=swarm` before creating a service. Such a request does not query the engine.
    let scoped = world.get("/networks/private?scope=swarm").await.ok(200).json();
    assert_eq!((&scoped["Containers"], &scoped["Peers"]), (&Value::Null, &Value::Null));
    let list = world.get("/networks").await.ok(200).json();
    let listed: Vec<_> = list.as_array().expect("a list").iter().map(|n| (&n["Name"], &n["Scope"])).collect();
    assert_eq!(listed, [(&json!("private"), &json!("swarm")), (&json!("bridge"), &json!("local"))]);
}

// Promise: api-json
#[tokio::test]
async fn worker_shows_networks_in_use() {
    let (world, _dir) = with_engine().await;
    put_agent(&world).await;
    let (state, id) = (world.store.local(), network().id);
    let record = |task: &Arc<Task>| EndpointRecord {
        network: id.clone(),
        task: task.id.clone(),
        service: task.service_id.clone(),
        is_standalone: false,
        default_route_port: None,
        name: task.name(),
        aliases: Vec::new(),
        addresses: task.attachments[0].addresses.iter().map(|a| a.addr()).collect(),
        node: task.node_id.clone().expect("a node"),
        data_path: state.node(task.node_id.as_ref().expect("a node")).and_then(|n| n.data_path()).expect("an address"),
        is_ready: task.status.state == TaskState::Running,
        is_yet_to_start: false,
        is_starting: false,
        awaits_health_check: false,
        is_confined: false,
        network_order: 0,
    };
    let service = ServiceRecord {
        network: id.clone(),
        service: AGENT.parse().expect("an id"),
        name: "portainer_agent".parse().expect("a name"),
        aliases: vec!["agent".into()],
        mode: EndpointMode::Vip,
        addresses: vec!["10.0.5.4".parse().expect("an address")],
        ports: Vec::new(),
        prefer_local: false,
        local_ports: Default::default(),
        shutdown_delay: None,
        has_routes: false,
        stack: None,
        copy_of: None,
    };
    *world.swarm.networks.lock() = vec![NetworkView {
        network: state.network(&id).expect("the network").clone(),
        services: vec![Arc::new(service)],
        endpoints: state.tasks().map(|t| record(t).into()).collect(),
        nodes: Vec::new(),
    }];
    *world.swarm.store.lock() = Err(NotManager::Worker);
    {
        let mut view = world.swarm.view.lock();
        (view.state, view.node_id) = (LocalState::Worker, MANAGER.parse().ok());
    }
    let mut expected = golden();
    expected["Peers"].as_array_mut().expect("a list").reverse();
    for target in ["private", PRIVATE, &PRIVATE[..5]] {
        let verbose = world.get(&format!("/networks/{target}?verbose=1")).await.ok(200).json();
        assert_eq!(without(verbose, &["Created"]), expected, "{target}");
    }
    let list = world.get("/networks").await.ok(200).json();
    let listed: Vec<_> = list.as_array().expect("a list").iter().map(|n| (&n["Id"], &n["Peers"])).collect();
    assert_eq!(listed, [(&json!(PRIVATE), &expected["Peers"]), (&json!("0d012c61a504"), &Value::Null)]);
    // For any other network name, the worker returns the engine's local network, or 404 if there is none.
    assert_eq!(world.get("/networks/bridge").await.ok(200).json()["Driver"], "bridge");
    world.get("/networks/public").await.is(404, "network public not found");
}

// Promise: api-filters
#[tokio::test]
async fn list_filters_match_docker() {
    let world = support::manager().await;
    put_agent(&world).await;
    let spare = Network { id: testing::id(9), vni: Vni(4105), ..testing::network("privateer") };
    world.put(spare).await;
    for (filters, names) in [
        (json!({}), &["privateer", "private"][..]),
        (json!({"name": ["private"]}), &["privateer", "private"]),
        (json!({"name": ["^private$"]}), &["private"]),
        (json!({"name": ["eer$"]}), &["privateer"]),
        (json!({"id": [&PRIVATE[..7]]}), &["private"]),
        (json!({"driver": ["overlay"], "scope": ["swarm"], "type": ["custom"]}), &["privateer", "private"]),
        (json!({"driver": ["bridge"]}), &[]),
        (json!({"scope": ["local"]}), &[]),
        (json!({"type": ["builtin"]}), &[]),
        (json!({"label": ["com.docker.stack.namespace=portainer"]}), &["private"]),
        (json!({"dangling": ["true"]}), &["privateer"]),
        (json!({"dangling": ["0"]}), &["private"]),
    ] {
        let list = world.get(&format!("/networks?filters={}", escape(&filters.to_string()))).await.ok(200).json();
        let found: Vec<&str> = list.as_array().expect("a list").iter().filter_map(|n| n["Name"].as_str()).collect();
        assert_eq!(found, names, "{filters}");
    }
    let invalid = escape(&json!({"colour": ["red"]}).to_string());
    world.get(&format!("/networks?filters={invalid}")).await.is(400, "invalid filter 'colour'");
}
