//! Tests of what a client that knows only Docker reads and writes back where Swarmlite extends the API.

use crate::networks::{change, with_networks};
use crate::support::{TestResponse, World, escape, manager, minimal, task};
use docker_api::HOST_IP_LABEL;
use model::{Service, Task, TaskState};
use serde_json::{Value, json};
use store::StoreClient as _;

const LABEL: &str = "127.0.0.1:8080,[::1]::81";

fn stored(world: &World) -> Service {
    Service::clone(world.store.local().services().next().expect("a service"))
}

/// Creates the service `web` with a bound port, a bound port whose number the swarm chose, and an unbound port.
async fn with_bound_ports() -> World {
    let world = with_networks().await;
    let mut spec = minimal("web", 1);
    spec["Labels"] = json!({ HOST_IP_LABEL: LABEL });
    spec["EndpointSpec"]["Ports"] = json!([
        {"TargetPort": 80, "PublishedPort": 8080}, {"TargetPort": 81}, {"TargetPort": 82, "PublishedPort": 8082},
    ]);
    world.post("/services/create", &spec).await.ok(201);
    let mut service = stored(&world);
    service.endpoint.ports = service.spec.mesh_ports().cloned().collect();
    service.endpoint.ports[1].published_port = 30000;
    change(&world, |tx| _ = tx.update(service)).await;
    world
}

/// Updates `web` as Portainer does, with `Endpoint.Ports` in place of the ports of the spec.
async fn edit(world: &World, query: &str, edit: impl FnOnce(&mut Value, &mut Vec<Value>)) -> TestResponse {
    let service = world.get("/services/web").await.ok(200).json();
    let (mut spec, mut ports) = (service["Spec"].clone(), service["Endpoint"]["Ports"].as_array().unwrap().clone());
    edit(&mut spec["Labels"], &mut ports);
    spec["EndpointSpec"]["Ports"] = ports.into();
    world.post(&format!("/services/web/update?version={}{query}", service["Version"]["Index"]), &spec).await
}

fn bindings(world: &World) -> String {
    let describe = |port: &model::PortConfig| format!("{}{:?}", port.published_port, port.host_ips);
    stored(world).spec.mesh_ports().map(describe).collect::<Vec<_>>().join(" ")
}

fn drop_host_ips(ports: &mut [Value]) {
    ports.iter_mut().for_each(|port| _ = port.as_object_mut().unwrap().remove("HostIPs"));
}

type Edit = fn(&mut Value, &mut Vec<Value>);

// Promise: network-host-ip
#[tokio::test]
async fn copied_ports_stay_bound() {
    let cases: [(Edit, &str); 7] = [
        (|_, _| {}, "8080[127.0.0.1] 30000[::1] 8082[]"),
        (|_, ports| drop_host_ips(ports), "8080[127.0.0.1] 30000[::1] 8082[]"),
        (|_, ports| ports[0]["PublishedPort"] = json!(9090), "9090[127.0.0.1] 30000[::1] 8082[]"),
        (|_, ports| _ = ports.remove(0), "30000[::1] 8082[]"),
        (|_, ports| ports.clear(), ""),
        (
            |_, ports| ports.push(json!({"TargetPort": 83, "PublishedPort": 8083})),
            "8080[127.0.0.1] 30000[::1] 8082[] 8083[]",
        ),
        (|labels, _| labels[HOST_IP_LABEL] = json!("10.0.0.1:8080,[::1]:30000"), "8080[10.0.0.1] 30000[::1] 8082[]"),
    ];
    for (change, expected) in cases {
        let world = with_bound_ports().await;
        let reply = edit(&world, "", change).await.ok(200).json();
        assert_eq!((bindings(&world).as_str(), &reply["Warnings"]), (expected, &Value::Null));
        // The label must agree, because the next client may know nothing else.
        let service = world.get("/services/web").await.ok(200).json();
        let path = format!("/services/web/update?version={}", service["Version"]["Index"]);
        world.post(&path, &service["Spec"]).await.ok(200);
        assert_eq!(bindings(&world), expected);
    }
}

#[tokio::test]
async fn ambiguous_port_changes_are_rejected() {
    let cases: [(Edit, &str); 3] = [
        (|labels, _| *labels = json!({}), "HostIPs is read-only"),
        (|_, ports| ports[0]["HostIPs"] = json!(["0.0.0.0"]), "in the service label"),
        (|_, ports| ports[0] = json!({"TargetPort": 80, "PublishedPort": 9090}), "does not publish port 8080/tcp"),
    ];
    let world = with_bound_ports().await;
    for (change, expected) in cases {
        let message = edit(&world, "", change).await.ok(400).message();
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn opening_a_bound_port_warns_and_can_be_rolled_back() {
    let world = with_bound_ports().await;
    let unbind: Edit = |labels, ports| {
        *labels = json!({});
        drop_host_ips(ports);
    };
    let warnings = edit(&world, "", unbind).await.ok(200).json()["Warnings"].to_string();
    assert!(warnings.contains("now published on all addresses") && warnings.contains(LABEL), "{warnings}");
    edit(&world, "&rollback=previous", |_, ports| ports[0]["HostIPs"] = json!(["127.0.0.1"])).await.ok(200);
    assert_eq!(bindings(&world), "8080[127.0.0.1] 0[::1] 8082[]");
}

#[tokio::test]
async fn standby_of_an_update_is_listed_as_desired_to_run() {
    let world = manager().await;
    world.service("web", 2).await;
    let service = stored(&world);
    let held_back = |n, slot, spec_version| {
        let mut task = Task { slot, spec_version, desired: TaskState::Ready, ..task(&service, n) };
        task.status.state = TaskState::Preparing;
        task
    };
    // Slot 1 is being updated. Slot 2 waits to be restarted after a failure.
    let (standby, restart) = (held_back(3, 1, service.spec_version + 1), held_back(4, 2, service.spec_version + 1));
    world.add_task("web", 1, TaskState::Running, TaskState::Running).await;
    world.add_task("web", 2, TaskState::Failed, TaskState::Shutdown).await;
    world.put(standby.clone()).await;
    world.put(restart).await;
    let listed = async |desired: &str| {
        let filters = escape(&json!({"desired-state": [desired]}).to_string());
        let tasks = world.get(&format!("/tasks?filters={filters}")).await.ok(200).json();
        let describe = |task: &Value| {
            assert_eq!(task["DesiredState"], desired);
            format!("{} {}", task["Slot"], task["Status"]["State"].as_str().unwrap())
        };
        tasks.as_array().unwrap().iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(listed("running").await, ["1 running", "1 preparing"]);
    assert_eq!(listed("ready").await, ["2 preparing"]);
    assert_eq!(world.get(&format!("/tasks/{}", standby.id)).await.ok(200).json()["DesiredState"], "running");
}
