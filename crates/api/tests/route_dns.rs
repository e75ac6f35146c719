//! Tests of the settings, the status and the alert of DNS failover.

use crate::support::{TestResponse, World, manager, node_id};
use base64::Engine as _;
use model::{Cluster, DnsNode, DnsPhase, Node, NodeState, ProxyFault, PublishedName, Role, Timestamp};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use store::{Object, StoreClient as _, Transaction};

const NAMES: &str = "swarmlite.route.dns";
const TTL: &str = "swarmlite.route.dns-ttl";
const NODES: &str = "swarmlite.route.nodes";
const PROVIDER: &str = "swarmlite.acme.dns-provider";
const PUBLIC_ADDR: &str = "swarmlite.public-addr";
const EDGE: &str = "edge.example.org";

async fn update(world: &World, object: impl Into<Object>) {
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(object.into());
    world.store.propose(tx).await.expect("an update");
}

async fn change_node(world: &World, n: usize, change: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(world.store.local().node(&node_id(n)).expect("a node"));
    change(&mut node);
    update(world, node).await;
}

async fn set(world: &World, labels: &[(&str, &str)]) -> TestResponse {
    let mut swarm = world.get("/swarm").await.ok(200).json();
    for (label, value) in labels {
        swarm["Spec"]["Labels"][*label] = json!(value);
    }
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &swarm["Spec"]).await
}

/// Returns a swarm with a proxy on its manager and a DNS provider, but without an ACME server.
async fn swarm() -> World {
    let world = manager().await;
    let data = "CF_DNS_API_TOKEN=token\nRFC2136_NAMESERVER=ns.test\nRFC2136_TSIG_KEY=key\nRFC2136_TSIG_SECRET=a2V5";
    let secret = json!({"Name": "dns", "Data": base64::engine::general_purpose::STANDARD.encode(data)});
    world.post("/secrets/create", &secret).await.ok(201);
    set(&world, &[(NODES, "managers"), (PROVIDER, "rfc2136"), ("swarmlite.acme.dns-secret", "dns")]).await.ok(200);
    world
}

async fn status(world: &World) -> Value {
    world.get("/swarmlite/routes/dns").await.ok(200).json()
}

// Promise: dns-settings
#[tokio::test]
async fn settings_that_cannot_work_are_rejected() {
    let world = swarm().await;
    let off = json!({"Names": [], "Nodes": [], "Problems": [], "Warnings": []});
    assert_eq!(status(&world).await, off);
    set(&world, &[(NAMES, "Example.org., *.example.org,example.org")]).await.ok(200);
    let on = status(&world).await;
    let names: Vec<&Value> = on["Names"].as_array().expect("a list").iter().map(|name| &name["Name"]).collect();
    assert_eq!(json!([names, on["TTL"]]), json!([["*.example.org", "example.org"], 60_000_000_000_u64]));
    set(&world, &[(TTL, "1s")]).await.ok(200);
    let many = (0..21).map(|n| format!("n{n}.example.org")).collect::<Vec<_>>().join(",");
    for (label, value, expected) in [
        (NAMES, "a.org,edge", "\"edge\" is not a full DNS name"),
        (NAMES, "*.org", "not a full DNS name"),
        (NAMES, "192.0.2.1", "not a full DNS name"),
        (NAMES, "https://example.org", "not a full DNS name"),
        (NAMES, many.as_str(), "more than 20 names"),
        (TTL, "60", "whole seconds from 1s to 1h"),
        (TTL, "0s", "whole seconds from 1s to 1h"),
        (TTL, "1500ms", "whole seconds from 1s to 1h"),
        (TTL, "2h", "whole seconds from 1s to 1h"),
        (NODES, "off", "set --route-nodes"),
        (PROVIDER, "off", "requires a DNS provider"),
        (PROVIDER, "httpreq", "httpreq can change only TXT records"),
        (PROVIDER, "cloudflare", TTL),
    ] {
        let message = set(&world, &[(label, value)]).await.ok(400).message();
        assert!(message.contains(expected), "{label}={value}: {message}");
    }
    assert!(world.delete("/secrets/dns").await.ok(400).message().contains("--acme-dns-secret"));
    set(&world, &[(NAMES, "off"), (PROVIDER, "off")]).await.ok(200);
    assert_eq!(status(&world).await, off);
}

#[tokio::test]
async fn only_a_changed_public_address_is_validated() {
    let world = manager().await;
    change_node(&world, 1, |node| node.spec.labels = [(PUBLIC_ADDR.to_owned(), "old".to_owned())].into()).await;
    let path = format!("/nodes/{}", node_id(1));
    for (value, code) in [
        ("old", 200),
        ("example.org", 400),
        ("127.0.0.1", 400),
        ("192.0.2.1,::1", 400),
        ("169.254.0.7", 400),
        ("fe80::1", 400),
        ("192.0.2.1, 2001:db8::1", 200),
        ("none", 200),
        ("", 200),
    ] {
        let spec = json!({"Role": "manager", "Availability": "active", "Labels": {PUBLIC_ADDR: value}});
        world.post(&format!("{path}/update?version={}", world.version_of(&path).await), &spec).await.ok(code);
    }
}

#[tokio::test]
async fn status_gives_no_advice_for_a_node_that_is_kept_out_of_dns() {
    let world = swarm().await;
    set(&world, &[(NAMES, EDGE)]).await.ok(200);
    change_node(&world, 1, |node| node.spec.labels = [(PUBLIC_ADDR.to_owned(), "none".to_owned())].into()).await;
    assert_eq!(status(&world).await["Nodes"][0]["Reason"], "its public address is set to none");
}

/// Returns the subject, the severity and the message of each alert about DNS failover.
async fn alerts(world: &World) -> Value {
    let list = world.get("/swarmlite/alerts").await.ok(200).json();
    let own = list["Alerts"].as_array().expect("a list").iter().filter(|alert| alert["Kind"] == "dns-failing");
    own.map(|alert| json!([alert["Subject"], alert["Severity"], alert["Message"]])).collect()
}

// Promise: dns-status
#[tokio::test]
async fn status_and_alerts_name_the_records_that_need_attention() {
    let world = swarm().await;
    world.add_node(2, Role::Manager).await;
    set(&world, &[(NAMES, EDGE)]).await.ok(200);
    let address = |n: u8| IpAddr::from([10, 0, 0, n]);
    let store_records = async |failure: Option<(Timestamp, String)>| {
        let mut cluster = Cluster::clone(world.store.local().cluster().expect("a cluster"));
        let (addresses, foreign) = ([address(1)].into(), [address(2), address(9)].into());
        let records = PublishedName { addresses, foreign, failure, ..PublishedName::default() };
        cluster.route_dns.names.insert(EDGE.to_owned(), records);
        let (phase, addresses) = (DnsPhase::Selected, [address(1)].into());
        cluster.route_dns.nodes.insert(node_id(1), DnsNode { phase, since: Timestamp(1), failures: 0, addresses });
        update(&world, cluster).await;
    };
    store_records(None).await;
    let shown = status(&world).await;
    let name = json!({"Name": EDGE, "Addresses": ["10.0.0.1"], "ForeignAddresses": ["10.0.0.2", "10.0.0.9"]});
    assert_eq!(shown["Names"], json!([name]));
    assert_eq!(json!([shown["Nodes"][0]["State"], shown["Nodes"][1]["State"]]), json!(["published", "waiting"]));
    assert!(shown["Warnings"].to_string().contains("no failover for 10.0.0.2 (host2), because"), "{shown}");
    assert_eq!(alerts(&world).await, json!([]));

    set(&world, &[(NAMES, "edge.example.org,typo.example.org")]).await.ok(200);
    let reason = "the DNS provider has not confirmed its records for typo.example.org";
    assert_eq!(status(&world).await["Nodes"][0]["Reason"], reason);
    set(&world, &[(NAMES, EDGE)]).await.ok(200);

    store_records(Some((Timestamp(1), "the token has expired".into()))).await;
    assert_eq!(status(&world).await["Problems"], json!(["the token has expired"]));
    assert_eq!(alerts(&world).await, json!([[EDGE, "warning", "the token has expired"]]));

    store_records(None).await;
    change_node(&world, 2, |node| node.status.state = NodeState::Down).await;
    assert_eq!(status(&world).await["Nodes"][1]["Reason"], "it is down");
    let listed = alerts(&world).await;
    assert!(listed[0][1] == "critical" && listed.to_string().contains("failed node at 10.0.0.2 (host2)"), "{listed}");

    change_node(&world, 1, |node| node.status.state = NodeState::Down).await;
    assert!(alerts(&world).await.to_string().contains("no proxy node can be published"));
}

// Promise: dns-status
#[tokio::test]
async fn status_and_alerts_name_a_node_that_fails_the_probes() {
    let world = swarm().await;
    world.add_node(2, Role::Manager).await;
    set(&world, &[(NAMES, EDGE)]).await.ok(200);
    let port = SocketAddr::from(([10, 0, 0, 2], 443));
    for (fault, state, text) in [
        (ProxyFault::Unreachable(port), "unreachable", "cannot reach host2 at 10.0.0.2:443"),
        (ProxyFault::LinkDown(port.ip()), "unreachable", "10.0.0.2 of host2 is down"),
        (ProxyFault::Doubtful(port), "waiting", "so it stays in DNS"),
    ] {
        let mut cluster = Cluster::clone(world.store.local().cluster().expect("a cluster"));
        cluster.route_dns.faults.insert(node_id(2), fault);
        update(&world, cluster).await;
        let shown = status(&world).await;
        assert!(shown["Nodes"][1]["State"] == state && shown["Problems"].to_string().contains(text), "{shown}");
        assert_eq!(alerts(&world).await, json!([["host2", "warning", shown["Problems"][0]]]));
        assert!(shown["Warnings"].to_string().contains("private addresses"), "{shown}");
    }
}
