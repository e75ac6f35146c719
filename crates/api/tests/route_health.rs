//! Tests of the route settings, and of how the API reports broken HTTP routes and failing ACME certificate orders.

use crate::support::{TestResponse, World, manager, minimal, node_id, task};
use crate::watch::{next_update, watch};
use base64::Engine as _;
use model::{CertificateOrder, Cluster, Listeners, Node, Timestamp, testing};
use serde_json::{Value, json};
use store::{Object, StoreClient as _, Transaction};

async fn update(world: &World, object: impl Into<Object>) {
    let mut tx = Transaction::new(Timestamp(1));
    tx.update(object.into());
    world.store.propose(tx).await.expect("an update");
}

fn cluster(world: &World) -> Cluster {
    Cluster::clone(world.store.local().cluster().expect("a cluster"))
}

// Promise: route-health
#[tokio::test(start_paused = true)]
async fn why_and_watch_follow_route_faults() {
    let world = manager().await;
    let mut ingress = testing::network("ingress");
    ingress.spec.ingress = true;
    world.put(ingress).await;
    let mut spec = minimal("web", 1);
    spec["Labels"] = json!({"swarmlite.route": "a.org"});
    world.post("/services/create", &spec).await.ok(201);
    let mut task = task(world.store.local().services().next().expect("a service"), 1);
    world.put(task.clone()).await;
    let mut lines = watch(&world).await;
    let mut expect = async |fault: Option<&str>| {
        let diagnosis = world.get("/swarmlite/services/web/why").await.ok(200).json();
        let (message, service) =
            (&diagnosis["RouteFaults"][0]["Message"], &next_update(&mut lines).await["Services"][0]);
        assert_eq!((&service["Name"], &service["RouteFault"]), (&json!("web"), message), "{fault:?}");
        let lines = diagnosis["Lines"].as_array().expect("a list");
        assert_eq!(lines[0].as_str().expect("a line").ends_with("its routes fail"), fault.is_some(), "{diagnosis}");
        match fault {
            Some(fault) => {
                assert!(message.as_str().is_some_and(|m| m.contains(fault)) && lines.contains(message), "{diagnosis}")
            }
            None => assert_eq!(*message, Value::Null),
        }
    };
    expect(Some("routing is turned off")).await;

    let mut cluster = cluster(&world);
    cluster.spec.policy.route_nodes = Some(Vec::new());
    update(&world, cluster).await;
    expect(None).await;

    for (port, fault) in [(3000, Some("web.1 does not listen on the route's port 80")), (80, None)] {
        task = model::Task::clone(world.store.local().task(&task.id).expect("a task"));
        task.status.listeners = Some(Box::new(Listeners { ports: [port].into(), ..Listeners::default() }));
        update(&world, task.clone()).await;
        expect(fault).await;
    }

    let mut node = Node::clone(world.store.local().node(&node_id(1)).expect("a node"));
    node.description.as_mut().expect("a description").proxy_error = Some("port 80 is in use".into());
    update(&world, node).await;
    expect(Some("the proxy is not running on host1: port 80 is in use")).await;
}

// Promise: certificate-alert
#[tokio::test]
async fn info_warns_of_a_failing_renewal() {
    let world = manager().await;
    let mut cluster = cluster(&world);
    let order = CertificateOrder { error: "refused".into(), expires_at: Some(Timestamp(1)), ..Default::default() };
    cluster.acme.orders.insert("a.org".into(), order);
    update(&world, cluster).await;
    let info = world.get("/info").await.ok(200).json();
    assert!(info["Warnings"].to_string().contains("WARNING: failed to renew the certificate for a.org"), "{info}");
}

/// Creates a swarm that serves HTTP routes with the given route `settings`, and adds a service `web` with `labels`.
async fn swarm_with_service(settings: &[(&str, &str)], labels: Value) -> World {
    let world = manager().await;
    let mut ingress = testing::network("ingress");
    ingress.spec.ingress = true;
    world.put(ingress).await;
    for (name, value) in [("nodes", "managers")].iter().chain(settings) {
        set_route_setting(&world, name, value).await.ok(200);
    }
    let mut spec = minimal("web", 1);
    spec["Labels"] = labels;
    world.post("/services/create", &spec).await.ok(201);
    world
}

async fn set_route_setting(world: &World, name: &str, value: &str) -> TestResponse {
    let mut swarm = world.get("/swarm").await.ok(200).json();
    swarm["Spec"]["Labels"][format!("swarmlite.route.{name}")] = json!(value);
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &swarm["Spec"]).await
}

#[tokio::test]
async fn route_settings_select_routers() {
    let settings = [("entrypoints", "public=https"), ("any-host", "on")];
    let labels = json!({"traefik.http.routers.a.rule": "Path(`/a`)", "traefik.http.routers.a.entrypoints": "public"});
    let world = swarm_with_service(&settings, labels).await;
    let routes = async || world.get("/swarmlite/routes").await.ok(200).json();
    assert_eq!(routes().await[0]["EntryPoints"], json!(["https"]));
    assert!(!routes().await.to_string().contains("label traefik."));
    set_route_setting(&world, "any-host", "off").await.ok(200);
    assert!(routes().await.to_string().contains("requests for all hosts"));
    for value in ["opt-in", " opt-in\n"] {
        set_route_setting(&world, "traefik-labels", value).await.ok(200);
        assert_eq!(routes().await, json!([]), "{value:?}");
    }
    for name in ["entrypoints", "any-host", "traefik-labels", "traefik-config", "middlewares"] {
        set_route_setting(&world, name, "nonsense").await.ok(400);
    }
}

// Promise: route-defaults
#[tokio::test]
async fn dynamic_config_is_validated_and_stays_private() {
    let labels =
        json!({"traefik.http.routers.a.rule": "Host(`a.org`)", "traefik.http.routers.a.middlewares": "m@file"});
    let world = swarm_with_service(&[], labels).await;
    let config =
        |text: &str| json!({"Name": "dynamic", "Data": base64::engine::general_purpose::STANDARD.encode(text)});
    let get = async |path: &str| world.get(path).await.ok(200).json().to_string();
    let misspelled = config("http.middlewares.m.basicAuth.user = 'a:{SHA}hunter2'");
    world.post("/configs/create", &misspelled).await.ok(201);
    set_route_setting(&world, "traefik-config", "dynamic").await.ok(200);
    for (path, expected) in [
        ("/swarm", "dynamic"),
        ("/swarmlite/routes", "basicauth.user"),
        ("/swarmlite/services/web/why", "basicauth.user"),
    ] {
        let text = get(path).await;
        assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
    }
    set_route_setting(&world, "middlewares", "m@file").await.ok(400);

    for (data, status) in [(config("http.middlewares.m.basicAuth.users = 'a:{SHA}x'"), 200), (misspelled, 400)] {
        let version = world.version_of("/configs/dynamic").await;
        world.post(&format!("/configs/dynamic/update?version={version}"), &data).await.ok(status);
        assert!(!get("/swarmlite/routes").await.contains("label traefik."));
    }
    set_route_setting(&world, "middlewares", "m@file").await.ok(200);
    set_route_setting(&world, "traefik-config", "").await.ok(400);
    world.post("/configs/create", &json!({"Name": "Dynamic", "Data": "eA=="})).await.ok(201);
    world.delete("/configs/Dynamic").await.ok(204);
    assert!(world.delete("/configs/dynamic").await.message().contains("is in use by the swarm's routes"));
    set_route_setting(&world, "middlewares", "").await.ok(200);
    set_route_setting(&world, "traefik-config", "").await.ok(200);
    world.delete("/configs/dynamic").await.ok(204);
}
