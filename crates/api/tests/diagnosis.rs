//! Tests of the `why` endpoints, which explain why tasks have not reached their desired state.

use crate::support::{World, manager, minimal};
use control::{Budget, ReconcileKey};
use model::Role;
use serde_json::{Value, json};
use store::StoreClient as _;

/// Runs one pass of the leader's control loops.
async fn reconcile(world: &World) {
    let snapshot = world.store.local();
    let services = control::expand(
        &snapshot,
        &snapshot.services().map(|s| ReconcileKey::Service(s.id.clone())).collect::<Vec<_>>(),
    );
    let batch = control::reconcile_services(&snapshot, services, snapshot_time(), Budget::default());
    world.store.propose(batch.transaction).await.expect("the transaction has no conflicts");
}

fn snapshot_time() -> model::Timestamp {
    model::Timestamp(1_700_000_000_000_000_000)
}

// Promise: place-why
#[tokio::test]
async fn pending_task_lists_rejected_nodes() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    let mut spec = minimal("web", 2);
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.labels.disk==ssd", "node.role==worker"]});
    world.post("/services/create", &spec).await.ok(201);
    reconcile(&world).await;
    let diagnosis = world.get("/swarmlite/services/web/why").await.ok(200).json();
    assert_eq!(diagnosis["Service"]["Name"], "web");
    assert_eq!(diagnosis["Update"], "");
    let tasks = diagnosis["Tasks"].as_array().expect("a list");
    assert_eq!(tasks.len(), 2, "{diagnosis}");
    let (first, id) = (&tasks[0], tasks[0]["ID"].as_str().expect("an id"));
    assert_eq!((&first["Slot"], &first["DesiredState"], &first["NodeID"]), (&json!(1), &json!("running"), &json!("")));
    let rejected: Vec<(&str, &str)> = first["Rejected"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|r| (r["Hostname"].as_str().expect("a name"), r["Filter"].as_str().expect("a filter")))
        .collect();
    assert_eq!(rejected, [("host1", "constraints"), ("host2", "constraints")]);
    assert!(diagnosis["Lines"][0].as_str().expect("a line").starts_with("0 of 2 tasks run; web.1: "), "{diagnosis}");
    // Look the task up by ID, name and ID prefix.
    let task = world.get(&format!("/tasks/{id}")).await.ok(200).json();
    for target in [id, task["Name"].as_str().expect("a name"), &id[..20]] {
        let one = world.get(&format!("/v1.47/swarmlite/tasks/{target}/why")).await.ok(200).json();
        assert_eq!(one["Tasks"][0], *first, "{target}");
    }
    world.get("/swarmlite/services/none/why").await.is(404, "service none not found");
    world.get("/swarmlite/tasks/none/why").await.is(404, "task none not found");
}

// The CLI of release 0.2.0 matches on the messages asserted below to detect that a global service has no eligible
// nodes. It then stops waiting for the service.
#[tokio::test]
async fn global_service_reports_no_eligible_nodes() {
    for (mode, first) in [("Global", "it runs on 0 of 0 nodes"), ("GlobalJob", "done on 0 of 0 nodes, 0 running")] {
        let world = manager().await;
        let mut spec = minimal("agent", 1);
        spec["Mode"] = json!({mode: {}});
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
        world.post("/services/create", &spec).await.ok(201);
        reconcile(&world).await;
        let diagnosis = world.get("/swarmlite/services/agent/why").await.ok(200).json();
        assert_eq!(
            (&diagnosis["Lines"][0], &diagnosis["Update"], &diagnosis["Tasks"]),
            (&json!(first), &json!(""), &json!([]))
        );
        let left_out = diagnosis["Lines"][1].as_str().expect("a second line");
        assert!(left_out.starts_with("left out: host1: "), "{left_out}");
        assert_eq!(diagnosis["Exclusions"], json!({"Message": left_out, "Provisional": false}));
    }
}

#[tokio::test]
async fn task_of_removed_service_is_explained() {
    let world = manager().await;
    world.service("web", 1).await;
    reconcile(&world).await;
    let id = world.store.local().tasks().next().expect("a task").id.clone();
    world.delete("/services/web").await.ok(200);
    let diagnosis = world.get(&format!("/swarmlite/tasks/{id}/why")).await.ok(200).json();
    assert_eq!(diagnosis["Lines"], json!(["the task's service was removed, so the task will be stopped and deleted"]));
    assert_eq!((&diagnosis["Service"]["Name"], &diagnosis["Tasks"]), (&json!("web"), &json!([])));
}

// Promise: place-why
#[tokio::test]
async fn diagnosis_limits_tasks_and_counts_the_rest() {
    let world = manager().await;
    let mut spec = minimal("web", 250);
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
    world.post("/services/create", &spec).await.ok(201);
    reconcile(&world).await;
    let created = world.store.local().tasks().len();
    assert_eq!(created, 250);
    let diagnosis = world.get("/swarmlite/services/web/why").await.ok(200).json();
    assert_eq!(diagnosis["Tasks"].as_array().expect("a list").len(), 200);
    let last = diagnosis["Lines"].as_array().and_then(|l| l.last()).and_then(Value::as_str).expect("a line");
    assert_eq!(last, "50 unlisted tasks also have not reached their desired state");
}
