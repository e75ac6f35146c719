//! Tests of how the API reports broken HTTP routes and failing ACME certificate orders.

use crate::support::{World, manager, minimal, node_id, task};
use crate::watch::{next_update, watch};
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
