//! Tests of the options and query parameters for networks and endpoints. None is silently ignored: each takes effect,
//! is rejected, or produces a warning.

use crate::networks::{change, on, with_networks};
use crate::support::{World, escape};
use model::{Network, Service, Timestamp, testing};
use serde_json::{Value, json};
use std::sync::Arc;
use store::{StoreClient as _, Transaction};

const IFNAME: &str = "com.docker.network.endpoint.ifname";

fn overlay(name: &str, config: Value) -> Value {
    json!({"Name": name, "Driver": "overlay", "IPAM": {"Driver": "default", "Options": {}, "Config": config}})
}

async fn create(world: &World, name: &str, config: Value) -> Value {
    world.post("/networks/create", &overlay(name, config)).await.ok(201);
    world.get(&format!("/v1.52/networks/{name}")).await.ok(200).json()
}

fn prune_path(filters: &Value) -> String {
    format!("/networks/prune?filters={}", escape(&filters.to_string()))
}

#[tokio::test]
async fn unspecified_subnet_allocates_one_of_that_size() {
    let world = with_networks().await;
    let sizes = json!([{"Subnet": "0.0.0.0/26"}, {"Subnet": "0.0.0.0/26"}, {"Subnet": "10.0.1.0/26"}]);
    let small = create(&world, "small", sizes).await;
    let expected = json!([
        {"Subnet": "10.0.1.64/26", "Gateway": "10.0.1.65"},
        {"Subnet": "10.0.1.128/26", "Gateway": "10.0.1.129"},
        {"Subnet": "10.0.1.0/26", "Gateway": "10.0.1.1"},
    ]);
    assert_eq!(small["IPAM"]["Config"], expected);
    let dual = create(&world, "dual", json!([{"Subnet": "0.0.0.0/16"}, {"Subnet": "::/56"}])).await;
    let [v4, v6] = [0, 1].map(|n| dual["IPAM"]["Config"][n]["Subnet"].as_str().expect("a subnet"));
    assert!(v4 == "10.1.0.0/16" && v6.starts_with("fd") && v6.ends_with("/56"), "{dual}");
    for (config, status, reason) in [
        (json!({"Subnet": "0.0.0.0/7"}), 403, "/7 subnet in the swarm's pools (10.0.0.0/8)"),
        (json!({"Subnet": "::/0"}), 403, "/0 subnet in the swarm's pools (fd"),
        (json!({"Subnet": "0.0.0.0/24", "Gateway": "0.0.0.1"}), 400, "gives only a size"),
    ] {
        let message = world.post("/networks/create", &overlay("n", json!([config]))).await.ok(status).message();
        assert!(message.contains(reason), "{message}");
    }
}

// Promise: api-json
#[tokio::test]
async fn inspect_counts_addresses_from_api_1_52_on() {
    let world = with_networks().await;
    let others = json!({"in": "10.9.0.130", "out": "10.9.0.5"});
    let config = json!([
        {"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.1", "AuxiliaryAddresses": others},
        {"Subnet": "fd09::/120"},
        {"Subnet": "fd10::/48"},
    ]);
    let expected = json!({"IPAM": {"Subnets": {
        "10.9.0.0/24": {"IPsInUse": 5, "DynamicIPsAvailable": 126},
        "fd09::/120": {"IPsInUse": 2, "DynamicIPsAvailable": 254},
        "fd10::/48": {"IPsInUse": 2, "DynamicIPsAvailable": u64::MAX},
    }}});
    assert_eq!(create(&world, "n", config).await["Status"], expected);
    assert_eq!(world.get("/networks/n?scope=swarm").await.ok(200).json()["Status"], expected);
    assert_eq!(world.get("/v1.51/networks/n").await.ok(200).json().get("Status"), None);
    assert_eq!(world.get("/v1.52/networks").await.ok(200).json()[0].get("Status"), None);
}

// Promise: api-refused
#[tokio::test]
async fn network_options_without_effect_are_reported() {
    let world = with_networks().await;
    for (field, value, named) in [
        ("IPAM", json!({"Options": {"a": "b"}}), "IPAM.Options"),
        ("Options", json!({"com.docker.network.driver.overlay.vxlanid_list": "5000"}), "vxlanid_list"),
        ("Options", json!({"swarmlite.ingress": "true"}), "swarmlite.*"),
        ("Scope", json!("planet"), "planet"),
    ] {
        let sent = json!({"Name": "n", "Driver": "overlay", field: value});
        let message = world.post("/networks/create", &sent).await.ok(400).message();
        assert!(message.contains(named), "{message}");
    }
    // JSON keys are case-insensitive, as in Go.
    let options = json!({"com.docker.network.bridge.name": "br0", "com.docker.network.driver.mtu": "1400"});
    let created = world.post("/networks/create", &json!({"name": "n", "driver": "overlay", "options": options})).await;
    let warning = "these options have no effect on overlay network n: com.docker.network.bridge.name";
    assert_eq!(created.ok(201).json()["Warning"], warning);
}

// Promise: api-refused
#[tokio::test]
async fn service_attachment_options_without_effect_are_reported() {
    let world = with_networks().await;
    let named = on("web", json!([{"Target": "private", "DriverOpts": {IFNAME: "lan0"}}]));
    let message = world.post("/services/create", &named).await.ok(400).message();
    assert!(message.contains(IFNAME), "{message}");
    for attachment in
        [json!({"Target": "host", "Aliases": ["db"]}), json!({"Target": "bridge", "DriverOpts": {"a": "b"}})]
    {
        let created = world.post("/services/create", &on("web", json!([attachment]))).await.ok(201).json();
        assert!(created["Warnings"].to_string().contains("ignoring an option: Networks.Aliases"), "{created}");
        world.delete("/services/web").await.ok(200);
    }
    let sysctls = json!({"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.log_martians=1"});
    world.post("/services/create", &on("web", json!([{"Target": "private", "DriverOpts": sysctls}]))).await.ok(201);

    // Simulate a service that an earlier release stored with the `IFNAME` option. It can still be scaled.
    let mut service = Service::clone(world.store.local().services().next().expect("the service"));
    Arc::make_mut(&mut service.spec.task).networks[0].options.insert(IFNAME.into(), "lan0".into());
    change(&world, |tx| _ = tx.update(service)).await;
    let mut shown = world.get("/services/web").await.ok(200).json();
    shown["Spec"]["Mode"]["Replicated"]["Replicas"] = json!(2);
    world.post(&format!("/services/web/update?version={}", shown["Version"]["Index"]), &shown["Spec"]).await.ok(200);
}

// Promise: api-refused
#[tokio::test]
async fn container_endpoint_options_without_effect_are_rejected() {
    let (world, _engine) = crate::attachable::swarm().await;
    for (endpoint, named) in [
        (json!({"DriverOpts": {IFNAME: "lan0"}}), IFNAME),
        (json!({"IPAMConfig": {"LinkLocalIPs": ["169.254.1.1"]}}), "LinkLocalIPs"),
    ] {
        let create =
            |network: &str| json!({"NetworkingConfig": {"EndpointsConfig": {network: endpoint, "none": null}}});
        let message = world.post("/containers/create", &create("open")).await.ok(400).message();
        assert!(message.starts_with("network open: ") && message.contains(named), "{message}");
        let connect = json!({"Container": "web", "EndpointConfig": endpoint});
        world.post("/networks/open/connect", &connect).await.is(400, &message);
        world.post("/containers/create", &create("bridge")).await.ok(200);
    }
}

// Promise: api-filters
#[tokio::test]
async fn inspect_and_list_apply_or_reject_their_parameters() {
    let world = with_networks().await;
    let id = world.get("/networks/private").await.ok(200).json()["Id"].as_str().expect("an id").to_owned();
    world.get("/networks/private?scope=local").await.is(404, "network private not found");
    world.get(&format!("/networks/{id}?scope=local")).await.ok(200);
    // Docker rejects `verbose=yes`, because it parses the value with Go's `ParseBool`. Swarmlite accepts any value, as
    // its earlier releases did.
    world.get("/networks/private?verbose=yes").await.ok(200);
    for filters in [json!({"type": ["strange"]}), json!({"dangling": ["maybe"]})] {
        world.get(&format!("/networks?filters={}", escape(&filters.to_string()))).await.ok(400);
    }
}

// Promise: api-filters
#[tokio::test]
async fn prune_with_an_invalid_filter_removes_nothing() {
    let world = with_networks().await;
    for filters in [json!({"lable": ["a"]}), json!({"until": ["yesterday"]}), json!({"until": ["1h", "2h"]})] {
        world.post(&prune_path(&filters), &Value::Null).await.ok(400);
    }
    assert_eq!(world.store.local().networks().count(), 3);
}

// Promise: api-filters
#[tokio::test]
async fn prune_until_removes_only_older_networks() {
    /// The date of the tests' fixed clock, in days since the Unix epoch.
    const TODAY: u64 = 1_700_000_000 / 86_400;
    let world = crate::support::manager().await;
    for (n, name, days) in [(1, "first", 1), (2, "second", 3), (3, "third", 5), (4, "new", TODAY)] {
        let mut tx = Transaction::new(Timestamp(days * 86_400 * 1_000_000_000));
        tx.create(Network { id: testing::id(n), ..testing::network(name) });
        world.store.propose(tx).await.expect("no other client writes");
    }
    for (until, removed) in [("1970-01-03", "first"), ("345600", "second"), ("24h", "third")] {
        let report = world.post(&prune_path(&json!({"until": [until]})), &Value::Null).await.ok(200).json();
        assert_eq!(report["NetworksDeleted"], json!([removed]), "{until}");
    }
}
