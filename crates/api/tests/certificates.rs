//! Tests of secrets that hold the TLS certificates of HTTP routes.

use crate::support::{World, manager, minimal};
use base64::Engine as _;
use serde_json::{Value, json};
use std::time::Duration;
use store::StoreClient as _;

fn certificate(name: &str, host: &str) -> Value {
    let pem = ca::self_signed(host, Duration::from_secs(1_700_000_000), &seams::real::OsRand).unwrap();
    json!({"Name": name, "Labels": {"swarmlite.certificate": "yes"}, "Data": base64::engine::general_purpose::STANDARD.encode(pem)})
}

/// Creates a swarm with the service `web`, which has the route label `label`, and the secret `tls`, which holds a
/// certificate for `host`. Returns the swarm and the service's ID.
async fn site(label: (&str, &str), host: &str) -> (World, Value) {
    let world = manager().await;
    let mut cluster = model::Cluster::clone(world.store.local().cluster().unwrap());
    cluster.spec.policy.route_nodes = Some(Vec::new());
    let mut change = store::Transaction::new(model::Timestamp(1));
    change.update(cluster);
    world.store.propose(change).await.unwrap();
    if !world.store.local().networks().any(|network| network.spec.ingress) {
        let mut ingress = model::testing::network("ingress");
        ingress.spec.ingress = true;
        world.put(ingress).await;
    }
    let mut spec = minimal("web", 1);
    spec["Labels"] = json!({label.0: label.1});
    let id = world.post("/services/create", &spec).await.ok(201).json()["ID"].clone();
    world.post("/secrets/create", &certificate("tls", host)).await.ok(201);
    (world, id)
}

#[tokio::test]
async fn live_certificate_is_in_use_until_its_route_is_removed() {
    for (label, host) in [
        (("swarmlite.route", "a.example.org"), "a.example.org"),
        (("swarmlite.route", "*.example.org"), "a.example.org"),
        (("traefik.http.routers.a.rule", "Host(`a.example.org`)"), "*.example.org"),
    ] {
        let (world, id) = site(label, host).await;
        assert_eq!(world.get("/secrets").await.ok(200).json()[0]["CertificateFor"], json!([id]), "{label:?}");
        let message = world.delete("/secrets/tls").await.ok(400).message();
        assert!(message.contains("secret 'tls' is in use by the following service: web;"), "{message}");
        world.delete("/services/web").await.ok(200);
        assert_eq!(world.get("/secrets/tls").await.ok(200).json().get("CertificateFor"), None);
        world.delete("/secrets/tls").await.ok(204);
    }
}

#[tokio::test]
async fn certificate_can_be_replaced_but_not_lost() {
    let (world, _) = site(("swarmlite.route", "a.org"), "a.org").await;
    let update = async |name: &str, spec: Value| {
        let version = world.version_of(&format!("/secrets/{name}")).await;
        world.post(&format!("/secrets/{name}/update?version={version}"), &spec).await
    };
    update("tls", certificate("tls", "b.org")).await.ok(400);
    update("tls", certificate("tls", "a.org")).await.ok(200);
    world.post("/secrets/create", &certificate("other", "b.org")).await.ok(201);
    world.delete("/secrets/tls").await.ok(400);
    world.delete("/secrets/other").await.ok(204);
    world.post("/secrets/create", &certificate("next", "a.org")).await.ok(201);
    world.delete("/secrets/tls").await.ok(204);
    world.delete("/secrets/next").await.ok(400);
    update("next", json!({"Name": "next", "Labels": {}})).await.ok(200);
    world.delete("/secrets/next").await.ok(204);
}

#[tokio::test]
async fn expired_certificate_is_rejected_only_if_it_is_new() {
    let world = manager().await;
    let expired = || ca::self_signed("a.org", Duration::from_secs(1_000_000_000), &seams::real::OsRand).unwrap();
    let (stored, mut secret) = (expired(), model::testing::secret("tls"));
    secret.spec.labels.insert(model::DependencySpec::CERTIFICATE.into(), "yes".into());
    let mut change = store::Transaction::new(model::Timestamp(1));
    change.create(model::testing::payload(secret.payload_id(), stored.as_bytes())).create(secret);
    world.store.propose(change).await.unwrap();
    for (pem, status) in [(stored, 200), (String::new(), 200), (expired(), 400)] {
        let mut spec = certificate("tls", "a.org");
        spec["Data"] = json!(base64::engine::general_purpose::STANDARD.encode(pem));
        let version = world.version_of("/secrets/tls").await;
        world.post(&format!("/secrets/tls/update?version={version}"), &spec).await.ok(status);
    }
}
