//! Tests of API fields that hold IP addresses or CIDR prefixes. Since version 29, Docker's Go client parses these
//! fields strictly, and rejects the whole response if one value is invalid.

use crate::networks::change;
use crate::support::{World, manager, minimal};
use model::{Cluster, DnsConfig, Runtime, Service, TaskState};
use serde_json::{Value, json};
use std::sync::Arc;
use store::StoreClient as _;

const INVALID_SERVERS: [&str; 12] = [
    "192.0.2.1:53",
    "dns.example.org",
    "",
    " 192.0.2.1",
    "192.0.2.01",
    "192.0.2",
    "192.0.2.0/24",
    "192.0.2.1,192.0.2.2",
    "192.0.2.1%eth0",
    "[2001:db8::1]",
    "fe80::1%",
    "fe80::1%eth0\nsearch example.org",
];

fn with_dns(servers: &[&str]) -> Value {
    let mut spec = minimal("web", 1);
    spec["TaskTemplate"]["ContainerSpec"]["DNSConfig"] = json!({"Nameservers": servers});
    spec
}

fn servers(task_spec: &Value) -> &Value {
    &task_spec["ContainerSpec"]["DNSConfig"]["Nameservers"]
}

async fn update_path(world: &World) -> String {
    format!("/services/web/update?version={}", world.version_of("/services/web").await)
}

// Promise: api-refused
#[tokio::test]
async fn dns_server_must_be_an_ip_address() {
    let world = manager().await;
    let valid = ["192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1", "fe80::1%eth0"];
    world.post("/services/create", &with_dns(&valid)).await.ok(201);
    for invalid in INVALID_SERVERS {
        let mut spec = with_dns(&["192.0.2.1", invalid]);
        let message = world.post(&update_path(&world).await, &spec).await.ok(400).message();
        assert!(message.contains(&format!("invalid DNS server {invalid:?}")), "{message}");
        spec["Name"] = json!("other");
        world.post("/services/create", &spec).await.is(400, &message);
    }
    let list = world.get("/services").await.ok(200).json();
    assert_eq!((servers(&list[0]["Spec"]["TaskTemplate"]), &list[1]), (&json!(valid), &Value::Null));
}

// Promise: api-json
#[tokio::test]
async fn stored_invalid_dns_servers_are_omitted() {
    let world = manager().await;
    world.service("web", 1).await;
    let mut service = Service::clone(world.store.local().services().next().expect("the service"));
    let Runtime::Container(container) = &mut Arc::make_mut(&mut service.spec.task).runtime else {
        panic!("the service runs containers")
    };
    let nameservers = INVALID_SERVERS.iter().chain(&["192.0.2.53"]).map(ToString::to_string).collect();
    container.dns = Some(DnsConfig { nameservers, search: Vec::new(), options: Vec::new() });
    service.previous_spec = Some(service.spec.clone());
    change(&world, |tx| _ = tx.update(service)).await;
    world.add_task("web", 1, TaskState::Running, TaskState::Running).await;

    let valid = json!(["192.0.2.53"]);
    let listed = world.get("/services?status=true").await.ok(200).json()[0].clone();
    let inspected = world.get("/services/web?insertDefaults=true").await.ok(200).json();
    for service in [&listed, &inspected] {
        assert_eq!(["Spec", "PreviousSpec"].map(|spec| servers(&service[spec]["TaskTemplate"])), [&valid; 2]);
    }
    assert_eq!(servers(&world.get("/tasks").await.ok(200).json()[0]["Spec"]), &valid);
    // A client can send back the spec that it has read.
    world.post(&update_path(&world).await, &listed["Spec"]).await.ok(200);
}

// Promise: api-refused
#[tokio::test]
async fn address_pool_must_be_a_strict_prefix() {
    let world = World::new(None);
    for pool in ["10.0.0.0/08", "10.0.0.0/+8", "010.0.0.0/8", "10.0.0.0"] {
        let init = json!({"ListenAddr": "0.0.0.0:2377", "DefaultAddrPool": [pool]});
        world.post("/swarm/init", &init).await.is(400, &format!("invalid CIDR address: {pool}"));
    }
}

// Promise: api-json
#[tokio::test]
async fn stored_address_pools_are_shown_as_strict_prefixes() {
    let world = manager().await;
    let mut cluster = Cluster::clone(world.store.local().cluster().expect("the cluster"));
    cluster.default_addr_pool = ["10.0.0.0/08", "172.16.0.0/+12", "192.168.0.0/16"].map(String::from).into();
    change(&world, |tx| _ = tx.update(cluster)).await;
    let pools = json!(["10.0.0.0/8", "192.168.0.0/16"]);
    assert_eq!(world.get("/swarm").await.ok(200).json()["DefaultAddrPool"], pools);
    assert_eq!(world.get("/info").await.ok(200).json()["Swarm"]["Cluster"]["DefaultAddrPool"], pools);
}
