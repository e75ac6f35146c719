//! Verifies that a test cluster has recovered from injected faults. Also provides helpers that wait for running tasks.

use crate::cluster::{READY_TIMEOUT, log_step};
use crate::engine::Container;
use crate::history::History;
use crate::{ApiClient, Cluster, Outcome, wait};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long services may take to return to their desired replica count.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the cluster has converged, and checks that nothing was lost or damaged:
///
/// - All nodes are ready, and there is one leader.
/// - All managers have the same state, which includes every acknowledged write.
/// - Every service has its desired number of running tasks, each with one running container.
/// - Unrelated containers are untouched.
// Promise: raft-writes
pub async fn verify_cluster(cluster: &Cluster, history: &History) -> Outcome<()> {
    cluster.wait_all_ready().await?;
    let leader = cluster.leader().await?;
    for manager in cluster.managers() {
        history.check(&manager.api()).await.map_err(|error| format!("through {}: {error}", manager.name()))?;
    }
    wait::until("all managers have the same state", READY_TIMEOUT, || check_same_state(cluster)).await?;
    wait::until("services have converged and containers match their tasks", CONVERGENCE_TIMEOUT, || {
        check_converged(cluster)
    })
    .await?;
    if let Some(engine) = &cluster.engine {
        engine.check_untouched(&cluster.bystanders).await?;
    }
    log_step(&format!(
        "cluster verified: {} is the leader, and all {} acknowledged writes are present ({} had an unknown outcome)",
        cluster.nodes[leader].name(),
        history.acknowledged(),
        history.unknown()
    ));
    Ok(())
}

async fn check_same_state(cluster: &Cluster) -> Outcome<()> {
    let mut first: Option<BTreeMap<String, Value>> = None;
    for manager in cluster.managers() {
        let services = by_id(&manager.poll_api().get("/services").await?);
        match &first {
            None => first = Some(services),
            Some(other) if *other == services => {}
            Some(other) => {
                return Err(format!(
                    "the services on {} ({} services) differ from those on another manager ({} services)",
                    manager.name(),
                    services.len(),
                    other.len()
                ));
            }
        }
    }
    Ok(())
}

/// Checks that every service has its desired number of running tasks, and that tasks and containers match.
async fn check_converged(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].poll_api();
    let services = by_id(&api.get("/services").await?);
    let tasks = by_id(&api.get("/tasks").await?);
    let desired: BTreeMap<&String, &Value> =
        tasks.iter().filter(|(_, task)| task["DesiredState"] == "running").collect();
    for (id, service) in &services {
        let replicas = service["Spec"]["Mode"]["Replicated"]["Replicas"].as_u64().unwrap_or_default();
        let of_service: Vec<&&Value> = desired.values().filter(|task| task["ServiceID"] == id.as_str()).collect();
        let running = of_service.iter().filter(|task| task["Status"]["State"] == "running").count();
        if running as u64 != replicas || of_service.len() as u64 != replicas {
            return Err(format!(
                "{}: {running} of {replicas} replicas are running, and {} tasks have the desired state running",
                service["Spec"]["Name"],
                of_service.len()
            ));
        }
    }
    let Some(engine) = &cluster.engine else { return Ok(()) };
    containers_match(&engine.containers_of(&cluster.ids()).await?, &tasks, &desired)
}

fn containers_match(
    containers: &[Container],
    tasks: &BTreeMap<String, Value>,
    desired: &BTreeMap<&String, &Value>,
) -> Outcome<()> {
    let mut running = BTreeSet::new();
    for container in containers {
        let task = container.task().to_string();
        if !tasks.contains_key(&task) {
            return Err(format!(
                "orphaned container {} ({}) belongs to the unknown task {task}",
                container.name, container.state
            ));
        }
        if container.state == "running" {
            if !desired.contains_key(&task) {
                return Err(format!("container {} is running, but its task {task} should not be", container.name));
            }
            if !running.insert(task) {
                return Err(format!("container {} is a duplicate for its task", container.name));
            }
        }
    }
    match desired.keys().find(|task| !running.contains(**task)) {
        Some(task) => Err(format!("task {task} is reported as running but has no running container")),
        None => Ok(()),
    }
}

fn by_id(list: &Value) -> BTreeMap<String, Value> {
    let id = |object: &Value| object["ID"].as_str().unwrap_or_default().to_string();
    list.as_array().into_iter().flatten().map(|object| (id(object), object.clone())).collect()
}

/// Maps each task that has a running container to the container's start time.
pub async fn running_containers(cluster: &Cluster) -> Outcome<BTreeMap<String, String>> {
    let engine = cluster.engine.as_ref().ok_or("an embedded cluster has no containers")?;
    let mut running = BTreeMap::new();
    for container in engine.containers_of(&cluster.ids()).await? {
        if container.state == "running" {
            running.insert(container.task().to_string(), engine.started_at(&container.id).await?);
        }
    }
    Ok(running)
}

/// Maps task IDs to their node ID and status timestamp.
pub type RunningTasks = BTreeMap<String, (String, String)>;

/// Waits until a service has `count` running tasks on nodes that match `node_filter`, and returns them.
pub async fn wait_running_tasks(
    api: &ApiClient,
    service: &str,
    count: usize,
    limit: Duration,
    node_filter: impl Fn(&str) -> bool,
) -> Outcome<RunningTasks> {
    let filters = crate::http::percent_encode(
        &serde_json::json!({ "service": [service], "desired-state": ["running"] }).to_string(),
    );
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    wait::until(&format!("{count} tasks of {service} are running"), limit, || async {
        let tasks = api.get(&format!("/tasks?filters={filters}")).await?;
        let runs = |task: &&Value| task["Status"]["State"] == "running" && node_filter(&text(&task["NodeID"]));
        let running = tasks.as_array().into_iter().flatten().filter(runs);
        let running: RunningTasks = running
            .map(|task| (text(&task["ID"]), (text(&task["NodeID"]), text(&task["Status"]["Timestamp"]))))
            .collect();
        if running.len() == count { Ok(running) } else { Err(format!("{} are running", running.len())) }
    })
    .await
}

/// Waits until a service has exactly `replicas` active tasks, all running. `via` is the index of the manager to poll.
pub async fn wait_replicas(
    cluster: &Cluster,
    via: usize,
    service: &str,
    replicas: usize,
    limit: Duration,
) -> Outcome<()> {
    let filters = crate::http::percent_encode(
        &serde_json::json!({ "service": [service], "desired-state": ["running"] }).to_string(),
    );
    let api = cluster.nodes[via].poll_api();
    wait::until(&format!("{replicas} replicas of {service} are running"), limit, || async {
        let tasks = api.get(&format!("/tasks?filters={filters}")).await?;
        let tasks: Vec<&Value> = tasks.as_array().into_iter().flatten().collect();
        let running = tasks.iter().filter(|task| task["Status"]["State"] == "running").count();
        if running == replicas && tasks.len() == replicas {
            Ok(())
        } else {
            let states: Vec<String> =
                tasks.iter().map(|task| format!("{} {}", task["Status"]["State"], task["Status"]["Err"])).collect();
            Err(format!("{running} are running: {}", states.join(", ")))
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::TASK_LABEL;
    use serde_json::json;

    fn container(task: &str, state: &str) -> Container {
        let labels = BTreeMap::from([(TASK_LABEL.to_string(), task.to_string())]);
        Container { id: "c".into(), name: format!("web.1.{task}"), state: state.into(), labels }
    }

    #[test]
    fn containers_must_match_tasks() {
        let tasks = by_id(&json!([{"ID": "a"}, {"ID": "old"}]));
        let desired: BTreeMap<&String, &Value> = tasks.iter().filter(|(id, _)| *id == "a").collect();
        let running = container("a", "running");
        for (containers, expected) in [
            (vec![running.clone(), container("old", "exited")], None),
            (vec![], Some("has no running container")),
            (vec![running.clone(), running.clone()], Some("a duplicate for its task")),
            (vec![running.clone(), container("old", "running")], Some("should not")),
            (vec![running.clone(), container("stranger", "exited")], Some("the unknown task")),
        ] {
            let outcome = containers_match(&containers, &tasks, &desired);
            match expected {
                None => assert_eq!(outcome, Ok(())),
                Some(part) => assert!(outcome.clone().is_err_and(|error| error.contains(part)), "{outcome:?}"),
            }
        }
    }
}
