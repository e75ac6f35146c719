//! Re-creates the objects of a Docker swarm in a Swarmlite swarm, through Swarmlite's API. Every function is
//! idempotent.

use crate::context::Context;
use crate::machine::{HEALTH_TIMEOUT, POLL_INTERVAL};
use crate::upgrade::health_problem;
use deploy::CommandError;
use docker_api::client::escape;
use docker_api::{ImportRequest, Network, Node, NodeSpec, Service, Task};
use migrate::{DockerSwarm, NodeIds};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for the tasks to start again.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The interval at which a joining node is checked. It is short, because the services are down meanwhile.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Imports the networks, secrets and configs. Docker's ingress network replaces the new swarm's ingress network.
pub(super) async fn dependencies(ctx: &dyn Context, swarm: &DockerSwarm) -> Result<(), CommandError> {
    let networks: Vec<Network> = ctx.client().get("/networks", &[]).await?;
    for network in networks.iter().filter(|new| new.ingress && swarm.networks.iter().all(|old| old.id != new.id)) {
        ctx.client().delete(&format!("/networks/{}", escape(&network.id)), &[]).await?;
    }
    for request in swarm.dependency_requests() {
        send(ctx, &request).await?;
    }
    Ok(())
}

/// Applies the settings of the nodes, imports the services, and waits for their tasks to start. Returns a message for
/// each service that did not start in time, and for each task that was separated from its local data.
pub(super) async fn services(
    ctx: &dyn Context,
    swarm: &DockerSwarm,
    ids: &NodeIds,
) -> Result<Vec<String>, CommandError> {
    ctx.step("Starting the services")?;
    let nodes = || swarm.nodes.iter().filter_map(|node| Some((node, ids.get(&node.id)?)));
    // Only active nodes receive tasks. If a node was paused in Docker, activate it first, and pause it after its tasks
    // have started.
    let pauses_later = |node: &Node| {
        node.spec.availability == "pause" && swarm.tasks.iter().any(|task| task.node_id == node.id && is_running(task))
    };
    for (old, id) in nodes() {
        let apply = |spec: &mut NodeSpec| {
            spec.name.clone_from(&old.spec.name);
            spec.labels.extend(old.spec.labels.clone());
            spec.availability = if pauses_later(old) { "active".into() } else { old.spec.availability.clone() };
        };
        update_node(ctx, id, apply).await?;
    }
    // If a service had pending tasks in Docker, import it last. This gives previously running tasks the first claim on
    // the nodes' resources.
    let mut services: Vec<&Service> = swarm.services.iter().collect();
    services.sort_by_cached_key(|service| swarm.tasks_of(service).any(|task| task.status.state == "pending"));
    for service in services {
        send(ctx, &swarm.service_request(service, ids)).await?;
    }
    let problems = wait_for_tasks(ctx, swarm, ids).await;
    for (_, id) in nodes().filter(|(old, _)| pauses_later(old)) {
        update_node(ctx, id, |spec| spec.availability = "pause".into()).await?;
    }
    problems
}

/// Fails if [`services`] has returned any problems.
pub(super) fn require_started(problems: &[String]) -> Result<(), CommandError> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "the migration is complete, but some services have problems; check them with `swarmlite service why`:\n  {}",
        problems.join("\n  ")
    )))
}

async fn send(ctx: &dyn Context, request: &ImportRequest) -> Result<(), CommandError> {
    let sent = ctx.client().post("/swarmlite/import", &[], request).await;
    sent.map(drop).map_err(|error| CommandError::text(format!("failed to import {}: {error}", request.label())))
}

/// Waits until a node is healthy, and changes its spec.
pub(super) async fn update_node(
    ctx: &dyn Context,
    id: &str,
    change: impl Fn(&mut NodeSpec),
) -> Result<(), CommandError> {
    let (path, deadline) = (format!("/nodes/{}", escape(id)), Instant::now() + HEALTH_TIMEOUT);
    let attempt = async || {
        let node: Node = ctx.client().get(&path, &[]).await?;
        if let Some(problem) = health_problem(&node) {
            return Err(CommandError::text(problem));
        }
        let mut spec = node.spec.clone();
        change(&mut spec);
        if spec != node.spec {
            ctx.client().post(&format!("{path}/update"), &[("version", node.version.index.to_string())], &spec).await?;
        }
        Ok(())
    };
    while let Err(error) = attempt().await {
        if Instant::now() >= deadline {
            return Err(CommandError::text(format!("failed to update node {id}: {error}; see `swarmlite node ls`")));
        }
        sleep(JOIN_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether both the current state and the desired state of a task are `running`.
pub(super) fn is_running(task: &Task) -> bool {
    task.status.state == "running" && task.desired_state == "running"
}

async fn wait_for_tasks(ctx: &dyn Context, swarm: &DockerSwarm, ids: &NodeIds) -> Result<Vec<String>, CommandError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let current: Vec<Service> = ctx.client().get("/services", &[("status", "true".into())]).await?;
        let is_late = |service: &&Service| {
            let before = swarm.tasks_of(service).filter(|task| is_running(task)).count() as u64;
            let now = service.service_status.clone().unwrap_or_default();
            // A global service reports 0 desired tasks until it is first reconciled, so assume at least one.
            now.running_tasks < before.min(now.desired_tasks.max(service.spec.mode.global.is_some().into()))
        };
        let late: Vec<String> = current.iter().filter(is_late).map(|service| service.spec.name.clone()).collect();
        if late.is_empty() || Instant::now() >= deadline {
            let mut problems = moved_tasks(swarm, ids, &ctx.client().get::<Vec<Task>>("/tasks", &[]).await?, &current);
            problems.iter_mut().for_each(|problem| problem.push_str("; the migration did not copy the data"));
            problems.extend(
                late.iter().map(|name| format!("some tasks of service {name} did not start within {START_TIMEOUT:?}")),
            );
            return Ok(problems);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a line for each task that had local data in the Docker swarm and now runs on a different node.
pub(super) fn moved_tasks(swarm: &DockerSwarm, ids: &NodeIds, tasks: &[Task], services: &[Service]) -> Vec<String> {
    let mut moved = Vec::new();
    for old in swarm.services.iter().filter(|service| service.spec.mode.replicated.is_some()) {
        let Some(new) = services.iter().find(|new| new.spec.name == old.spec.name) else { continue };
        for (before, _) in swarm.last_tasks(old).into_iter().filter(|(task, _)| swarm.has_data(old, &task.node_id)) {
            let mut now = tasks.iter().filter(|t| t.service_id == new.id && t.slot == before.slot && is_running(t));
            if now.any(|task| ids.get(&before.node_id) != Some(&task.node_id)) {
                let host = swarm.hostname(&before.node_id);
                moved.push(format!(
                    "task {}.{} has left node {host}, where Docker stored its data, and now runs on another node",
                    old.spec.name, before.slot
                ));
            }
        }
    }
    moved
}
