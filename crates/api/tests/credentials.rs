//! Tests that registry credentials are stored with the service and never exposed.

use crate::log::LogCapture;
use crate::support::{self, World, manager, minimal};
use base64::Engine as _;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use model::{RegistryAuth, TaskState};
use serde_json::{Value, json};
use store::StoreClient as _;

async fn send(world: &World, path: &str, spec: &Value, auth: &str) -> support::TestResponse {
    let request = http::Request::post(path).header("content-type", "application/json").header("x-registry-auth", auth);
    world.send(request.body(Full::from(spec.to_string())).expect("a request")).await
}

/// Opens `/events`, then creates a service named `until`. Returns the stream's text up to that service's event.
async fn events(world: &World, until: &str) -> String {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(world.connect())).await.expect("a connection");
    world.tasks.spawn("client", async move { drop(connection.await) });
    let request = http::Request::get("/events").body(Full::<bytes::Bytes>::default()).expect("a request");
    let mut body = sender.send_request(request).await.expect("a reply").into_body();
    world.service(until, 1).await;
    let mut text = String::new();
    while !text.contains(until) {
        let frame = body.frame().await.expect("the stream is still open").expect("no error");
        text.push_str(&String::from_utf8_lossy(&frame.into_data().unwrap_or_default()));
    }
    text
}

// Promise: api-credentials
#[tokio::test]
async fn registry_credentials_are_never_exposed() {
    let (log, _guard) = LogCapture::record();
    let world = manager().await;
    let secrets = ["hunter2", "correct-horse"];
    let auth = secrets
        .map(|s| base64::engine::general_purpose::URL_SAFE.encode(json!({"username": "u", "password": s}).to_string()));
    let mut outputs = Vec::new();
    outputs.push(send(&world, "/services/create?plan=1", &minimal("web", 1), &auth[0]).await.ok(200).body);
    outputs.push(send(&world, "/services/create", &minimal("web", 1), &auth[0]).await.ok(201).body);
    let service = || world.store.local().services().find(|s| s.spec.name.as_str() == "web").unwrap().clone();
    let kept = service();
    assert_eq!(kept.spec.task.container().unwrap().registry_auth, Some(RegistryAuth(auth[0].clone())));
    world.add_task("web", 1, TaskState::Running, TaskState::Running).await;
    for query in ["plan=1", "x=1"] {
        let version = world.version_of("/services/web").await;
        let path = format!("/services/web/update?version={version}&{query}");
        outputs.push(send(&world, &path, &minimal("web", 2), &auth[1]).await.ok(200).body);
    }
    // The update replaced the credentials. `registryAuthFrom=previous-spec` restores the original credentials.
    assert_eq!(service().spec.task.container().unwrap().registry_auth, Some(RegistryAuth(auth[1].clone())));
    let version = world.version_of("/services/web").await;
    let path = format!("/services/web/update?version={version}&registryAuthFrom=previous-spec");
    outputs.push(world.post(&path, &minimal("web", 3)).await.ok(200).body);
    assert_eq!(service().spec.task.container().unwrap().registry_auth, Some(RegistryAuth(auth[0].clone())));
    for path in [
        "/services",
        "/services?status=1",
        "/services/web",
        "/services/web?insertDefaults=1",
        "/tasks",
        "/info",
        "/swarm",
        "/nodes",
    ] {
        outputs.push(world.get(path).await.ok(200).body);
    }
    outputs.push(world.post("/swarmlite/simulate", &json!({"Scale": {"web": 9}})).await.ok(200).body);
    // An error does not echo the rejected input.
    outputs.push(send(&world, "/services/create", &minimal("a b", 1), &auth[0]).await.ok(400).body);
    outputs.push(send(&world, "/services/create", &minimal("x", 1), "aHVudGVyMg").await.ok(400).body);
    outputs.push(events(&world, "last").await.into());
    outputs.push(format!("{:?}", service()).into());
    outputs.push(log.text().into());
    for bytes in outputs {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        for secret in auth.iter().map(String::as_str).chain(secrets) {
            assert!(!text.contains(secret), "{secret} in {text}");
        }
        assert!(!text.contains("aHVudGVyMg"), "{text}");
    }
}

#[tokio::test]
async fn renewal_requires_current_version_and_ignores_empty_credentials() {
    let world = manager().await;
    let [old, new] = ["old", "new"]
        .map(|s| base64::engine::general_purpose::URL_SAFE.encode(json!({"username": "u", "password": s}).to_string()));
    send(&world, "/services/create", &minimal("web", 1), &old).await.ok(201);
    let version = world.version_of("/services/web").await;
    for (version, sent, status, stored) in [
        (0, new.as_str(), 500, &old),
        (version, "%%%", 400, &old),
        (version, "e30=", 200, &old),
        (version, &new, 200, &new),
    ] {
        let path = format!("/swarmlite/services/web/registry-auth?version={version}");
        send(&world, &path, &json!({}), sent).await.ok(status);
        let service = world.store.local().services().next().unwrap().clone();
        assert_eq!(service.spec.task.registry_auth(), Some(&RegistryAuth(stored.clone())), "{sent}");
    }
}
