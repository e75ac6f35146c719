//! Tests of swarm networks, and of the network attachments and published ports of services. The expected output was
//! captured from a real Docker Swarm.

use crate::support::{World, manager, minimal};
use engine::{Networks as _, NewNetwork};
use ipnet::IpNet;
use model::testing::{self, id};
use model::{Attachment, Endpoint, Network, NetworkId, Service, Subnet, Task, VirtualIp, Vni};
use serde_json::{Value, json};
use store::{StoreClient as _, Transaction};

const INVALID: &str = "rpc error: code = InvalidArgument desc = ";
const PRIVATE: &str = "wjcw6md3pnopv58ea8qzwhp3h";
const PUBLIC: &str = "fyhmvjzhqn7l12lmwuyqz3sle";

fn network(name: &str, id: &str, subnet: &str, vni: u32) -> Network {
    let subnet: IpNet = subnet.parse().expect("a subnet");
    let gateway = subnet.hosts().next().expect("an address");
    let subnets = vec![Subnet { subnet, range: None, gateway, reserved: Vec::new() }];
    let mut network = Network { id: id.parse().expect("an id"), vni: Vni(vni), subnets, ..testing::network(name) };
    network.spec.ingress = name == "ingress";
    network.spec.labels.insert("com.docker.stack.namespace".into(), "portainer".into());
    network
}

/// Creates a manager with the three networks from the captured Docker Swarm output: `ingress`, `private` and `public`.
pub(crate) async fn with_networks() -> World {
    let world = manager().await;
    world.put(network("ingress", "r4f2vs99whvgfqxlnzukaoh7e", "10.0.0.0/24", 4096)).await;
    world.put(network("private", PRIVATE, "10.0.5.0/24", 4104)).await;
    world.put(network("public", PUBLIC, "10.0.6.0/24", 4105)).await;
    world
}

pub(crate) async fn change(world: &World, f: impl FnOnce(&mut Transaction)) {
    let mut tx = Transaction::new(model::Timestamp(1));
    f(&mut tx);
    world.store.propose(tx).await.expect("no other client writes");
}

/// Returns the spec of a service that is attached to `networks`.
pub(crate) fn on(name: &str, networks: Value) -> Value {
    let mut spec = minimal(name, 1);
    spec["TaskTemplate"]["Networks"] = networks;
    spec
}

fn publishing(name: &str, ports: Value) -> Value {
    let mut spec = minimal(name, 1);
    spec["EndpointSpec"]["Ports"] = ports;
    spec
}

// Promise: api-json
#[tokio::test]
async fn service_and_task_networks_match_docker() {
    let world = with_networks().await;
    let sent =
        json!([{"Target": "private", "Aliases": ["portainer"]}, {"Target": &PUBLIC[..9], "Aliases": ["portainer"]}]);
    world.post("/services/create", &on("web", sent)).await.ok(201);
    let networks: [NetworkId; 2] = [PRIVATE, PUBLIC].map(|id| id.parse().expect("an id"));
    let addresses = |texts: [&str; 2]| texts.map(|t| t.parse::<IpNet>().expect("an address"));
    // Allocate addresses, as the control loops would.
    let before = world.store.local().services().next().expect("the service").clone();
    let vips = networks.iter().cloned().zip(addresses(["10.0.5.2/24", "10.0.6.2/24"]));
    let vips = vips.map(|(network, address)| VirtualIp { network, address });
    let endpoint = Endpoint { addresses: vips.collect(), ports: Vec::new() };
    let task_attachments = networks.iter().cloned().zip(addresses(["10.0.5.3/24", "10.0.6.3/24"]));
    let task_attachments = task_attachments.map(|(network, address)| Attachment {
        network,
        addresses: vec![address],
        aliases: Vec::new(),
    });
    let (service_id, spec) = (before.id.clone(), before.spec.task.clone());
    let task = Task { id: id(7), service_id, spec, attachments: task_attachments.collect(), ..testing::task() };
    change(&world, |tx| _ = tx.update(Service { endpoint, ..Service::clone(&before) }).create(task)).await;

    let shown = json!([{"Target": PRIVATE, "Aliases": ["portainer"]}, {"Target": PUBLIC, "Aliases": ["portainer"]}]);
    let service = world.get("/services/web").await.ok(200).json();
    assert_eq!(service["Spec"]["TaskTemplate"]["Networks"], shown);
    assert_eq!(
        service["Endpoint"],
        json!({
            "Spec": {"Mode": "vip"},
            "VirtualIPs": [
                {"NetworkID": PRIVATE, "Addr": "10.0.5.2/24"},
                {"NetworkID": PUBLIC, "Addr": "10.0.6.2/24"}
            ]
        })
    );
    let old = world.get("/v1.24/services/web").await.ok(200).json();
    assert_eq!((&old["Spec"]["Networks"], &old["Spec"]["TaskTemplate"]["Networks"]), (&shown, &Value::Null));

    let task = world.get(&format!("/tasks/{}", id::<model::TaskId>(7))).await.ok(200).json();
    assert_eq!(task["Spec"]["Networks"], shown);
    let mut attachments = task["NetworksAttachments"].clone();
    for attachment in attachments.as_array_mut().expect("a list") {
        let network = attachment["Network"].as_object_mut().expect("a network");
        let meta = ["Version", "CreatedAt", "UpdatedAt"].map(|key| network.remove(key));
        assert!(meta.iter().all(Option::is_some), "{meta:?}");
    }
    let expected = |id: &str, name: &str, vni: &str, third: u8| {
        json!({
            "Network": {
                "ID": id,
                "Spec": {
                    "Name": name,
                    "Labels": {"com.docker.stack.namespace": "portainer"},
                    "DriverConfiguration": {"Name": "overlay"},
                    "Scope": "swarm"
                },
                "DriverState": {
                    "Name": "overlay",
                    "Options": {"com.docker.network.driver.overlay.vxlanid_list": vni}
                },
                "IPAMOptions": {
                    "Driver": {"Name": "default"},
                    "Configs": [{"Subnet": format!("10.0.{third}.0/24"), "Gateway": format!("10.0.{third}.1")}]
                }
            },
            "Addresses": [format!("10.0.{third}.3/24")]
        })
    };
    let both = json!([expected(PRIVATE, "private", "4104", 5), expected(PUBLIC, "public", "4105", 6)]);
    assert_eq!(attachments, both);
}

// Promise: api-refused
#[tokio::test]
async fn invalid_attachments_and_ports_return_docker_errors() {
    let world = with_networks().await;
    world.engine.network_create(&NewNetwork { name: "plain".into(), ..NewNetwork::default() }).await.expect("created");
    let host = json!([{"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"}]);
    let mesh = json!([{"TargetPort": 80, "PublishedPort": 8080}]);
    let first = world.post("/services/create", &publishing("first", mesh.clone())).await.ok(201).json();
    let first = first["ID"].as_str().expect("an id").to_owned();
    let taken = format!("{INVALID}port '8080' is already in use by service 'first' ({first}) as an ingress port");
    let mut dnsrr = publishing("web", mesh.clone());
    dnsrr["EndpointSpec"]["Mode"] = json!("dnsrr");
    let mut on_host = publishing("web", json!([{"TargetPort": 80}]));
    on_host["TaskTemplate"]["Networks"] = json!([{"Target": "host"}]);
    for (spec, status, expected_message) in [
        (on("web", json!([{"Target": "nothing"}])), 404, "network nothing not found".to_owned()),
        (
            on("web", json!([{"Target": "ingress"}])),
            400,
            format!("{INVALID}Service cannot be explicitly attached to the ingress network \"ingress\""),
        ),
        (publishing("web", mesh), 400, taken.clone()),
        (publishing("web", host), 400, taken),
        (
            on("web", json!([{"Target": "plain"}])),
            403,
            "The network plain cannot be used with services. Only networks scoped to the swarm can be used, such as those created \
             with the overlay driver."
                .to_owned(),
        ),
        (
            publishing("web", json!([{"TargetPort": 53, "PublishedPort": 7946, "Protocol": "udp"}])),
            400,
            format!(
                "{INVALID}port '7946' cannot be published in ingress mode: the swarm uses it for communication between nodes"
            ),
        ),
        (dnsrr, 400, format!("{INVALID}EndpointSpec: port published with ingress mode can't be used with dnsrr mode")),
    ] {
        world.post("/services/create", &spec).await.is(status, &expected_message);
    }
    for spec in [on_host, on("web", json!([{"Target": "none"}, {"Target": "private"}]))] {
        world.post("/services/create", &spec).await.ok(400);
    }
    world.delete("/networks/ingress").await.is(
        400,
        &format!("rpc error: code = FailedPrecondition desc = ingress network cannot be removed because service {first} depends on it"),
    );
}

#[tokio::test]
async fn service_can_use_predefined_networks() {
    let world = with_networks().await;
    for name in ["host", "bridge", "none"] {
        // A client looks the network up first, and sends the returned ID.
        let found = world.get(&format!("/networks/{name}?scope=swarm")).await.ok(200).json();
        assert_eq!((&found["Name"], &found["Scope"]), (&json!(name), &json!("swarm")));
        world.post("/services/create", &on(name, json!([{"Target": found["Id"]}]))).await.ok(201);
        let back = world.get(&format!("/services/{name}")).await.ok(200).json();
        assert_eq!(back["Spec"]["TaskTemplate"]["Networks"], json!([{"Target": name}]));
        // A predefined network must not appear in `VirtualIPs`. Its entry would have no address, and such an entry
        // breaks Prometheus's service discovery for all services.
        assert_eq!(back["Endpoint"], json!({"Spec": {"Mode": "vip"}}));
        let create = json!({"Name": name, "Driver": "overlay"});
        let (status, expected_message) = match name {
            "none" => (403, "operation is not permitted on predefined none network".to_owned()),
            _ => (409, format!("network with name {name} already exists")),
        };
        world.post("/networks/create", &create).await.is(status, &expected_message);
    }
}

// Promise: api-refused
#[tokio::test]
async fn invalid_network_returns_docker_error() {
    let world = with_networks().await;
    let ingress = "ingress network (r4f2vs99whvgfqxlnzukaoh7e) is already present";
    let ipam = |config: Value| json!({"Name": "n", "Driver": "overlay", "IPAM": {"Config": [config]}});
    for (sent, status, expected_message) in [
        (json!({"Name": "private", "Driver": "overlay"}), 409, "network with name private already exists".to_owned()),
        // Local and swarm networks share one namespace.
        (json!({"Name": "private", "Driver": "bridge"}), 409, "network with name private already exists".to_owned()),
        (
            json!({"Name": "n", "Driver": "overlay", "Scope": "local"}),
            403,
            "cannot downgrade network scope for overlay networks".to_owned(),
        ),
        (
            json!({"Name": "n", "Driver": "overlay", "Ingress": true}),
            409,
            format!("rpc error: code = AlreadyExists desc = {ingress}"),
        ),
        (
            json!({"Name": "n", "Driver": "overlay", "Options": {"encryptd": ""}}),
            400,
            "unknown option \"encryptd\": swarm networks support \"encrypted\" and \"com.docker.network.driver.mtu\""
                .to_owned(),
        ),
        (ipam(json!({"Subnet": "x"})), 400, "Invalid subnet x : invalid CIDR address: x".to_owned()),
        (
            ipam(json!({"Subnet": "10.9.0.0/24", "Gateway": "10.8.0.1"})),
            400,
            format!("{INVALID}ipam configuration: subnet 10.9.0.0/24 does not contain gateway 10.8.0.1"),
        ),
        (
            ipam(json!({"Subnet": "10.9.0.0/24", "IPRange": "10.8.0.0/25"})),
            400,
            format!("{INVALID}ipam configuration: subnet 10.9.0.0/24 does not contain range 10.8.0.0/25"),
        ),
    ] {
        world.post("/networks/create", &sent).await.is(status, &expected_message);
    }
}

#[tokio::test]
async fn duplicate_attachments_are_merged() {
    let world = with_networks().await;
    let twice = json!([{"Target": "private", "Aliases": ["a"]}, {"Target": PRIVATE, "Aliases": ["a", "b"]}]);
    world.post("/services/create", &on("web", twice)).await.ok(201);
    let back = world.get("/services/web").await.ok(200).json();
    assert_eq!(back["Spec"]["TaskTemplate"]["Networks"], json!([{"Target": PRIVATE, "Aliases": ["a", "b"]}]));
}

#[tokio::test]
async fn network_is_removable_only_when_unused() {
    let world = with_networks().await;
    let created = world.post("/networks/create", &json!({"Name": "mine", "Driver": "overlay"})).await.ok(201).json();
    let shown = world.get("/networks/mine").await.ok(200).json();
    assert_eq!((&shown["Id"], &shown["IPAM"]["Config"][0]["Subnet"]), (&created["Id"], &json!("10.0.1.0/24")));
    let service = world.post("/services/create", &on("web", json!([{"Target": "mine"}]))).await.ok(201).json();
    let [network, service] = [&created["Id"], &service["ID"]].map(|id| id.as_str().expect("an id"));
    let expected_message =
        format!("rpc error: code = FailedPrecondition desc = network {network} is in use by service {service}");
    world.delete("/networks/mine").await.is(400, &expected_message);
    world.delete("/services/web").await.ok(200);
    world.delete("/networks/mine").await.ok(204);
    world.get("/networks/mine?scope=swarm").await.is(404, "network mine not found");
}

// Promise: network-allow-from
#[tokio::test]
async fn allow_from_label_restricts_ports() {
    const LABEL: &str = "swarmlite.publish.allow-from";
    let world = with_networks().await;
    let sources = || {
        let state = world.store.local();
        let ports = state.services().flat_map(|service| service.spec.restricted_ports());
        ports.flat_map(|port| &port.allow_from).map(IpNet::to_string).collect::<Vec<_>>()
    };
    let mut spec = publishing("db", json!([{"TargetPort": 80, "PublishedPort": 8080}]));
    spec["Labels"] = json!({ LABEL: "8080=203.0.113.0/24" });
    world.post("/services/create", &spec).await.ok(201);
    assert_eq!(sources(), ["203.0.113.0/24"]);

    let mut service = world.get("/services/db").await.ok(200).json();
    let path = format!("/services/db/update?version={}", service["Version"]["Index"]);
    service["Spec"]["Labels"][LABEL] = json!("8080=203.0.113.7");
    let mut moved = service["Spec"].clone();
    moved["EndpointSpec"]["Ports"][0]["PublishedPort"] = json!(9090);
    assert!(world.post(&path, &moved).await.ok(400).message().contains("does not publish port 8080"));
    world.post(&path, &service["Spec"]).await.ok(200);
    assert_eq!(sources(), ["203.0.113.7/32"]);
}

// Promise: network-allow-from
#[tokio::test]
async fn restricted_port_is_not_opened_silently() {
    const LABEL: &str = "swarmlite.publish.allow-from";
    let world = with_networks().await;
    let open = publishing("db", json!([{"TargetPort": 80, "PublishedPort": 8080}]));
    let (mut restricted, mut misplaced) = (open.clone(), open.clone());
    restricted["Labels"] = json!({ LABEL: "8080=203.0.113.7" });
    misplaced["TaskTemplate"]["ContainerSpec"]["Labels"] = restricted["Labels"].clone();
    assert!(world.post("/services/create", &misplaced).await.ok(400).message().contains("restricts no port"));

    world.post("/services/create", &open).await.ok(201);
    let warnings = async |query: &str, spec: &Value| {
        let service = world.get("/services/db").await.ok(200).json();
        let path = format!("/services/db/update?version={}{query}", service["Version"]["Index"]);
        world.post(&path, spec).await.ok(200).json()["Warnings"].clone()
    };
    let expected = json!([format!(
        "port 8080/tcp of service db was restricted to some source addresses, and this change opens it to all: to \
         restrict it again, list the port in the service label {LABEL}, which was 8080=203.0.113.7"
    )]);
    for (query, spec) in [("", &open), ("&rollback=previous", &restricted)] {
        assert_eq!(warnings("", &restricted).await, Value::Null);
        assert_eq!(warnings(&format!("{query}&plan=1"), spec).await, expected);
        assert_eq!(warnings(query, spec).await, expected);
    }
}

// Promise: network-host-ip
#[tokio::test]
async fn host_ip_label_binds_ports() {
    let world = with_networks().await;
    let with_label = |label: &str| {
        let mut spec = publishing("db", json!([{"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"}]));
        spec["Labels"] = json!({ docker_api::HOST_IP_LABEL: label });
        spec
    };
    let rejection = async |spec: Value| world.post("/services/create", &spec).await.message();
    assert!(rejection(with_label("127.0.0.1:8081")).await.contains("does not publish port 8081/tcp"));
    let with_field = publishing("db", json!([{"TargetPort": 80, "HostIPs": ["127.0.0.1"]}]));
    assert!(rejection(with_field).await.contains("HostIPs is read-only"));

    world.post("/services/create", &with_label("127.0.0.1:8080")).await.ok(201);
    // The host IP survives an update from a client that knows only Docker's fields.
    let service = world.get("/services/db").await.ok(200).json();
    assert!(!service["Spec"].to_string().contains("HostIPs"));
    world.post(&format!("/services/db/update?version={}", service["Version"]["Index"]), &service["Spec"]).await.ok(200);
    assert_eq!(world.get("/services/db").await.ok(200).json()["Endpoint"]["Ports"][0]["HostIPs"], json!(["127.0.0.1"]));
}
