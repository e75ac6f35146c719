//! `migrate --undo`: starts the Docker swarm again from the state that the migration saved on every node.

use super::host::Host;
use super::import::{START_TIMEOUT, is_running, moved_tasks};
use super::migration::{DIRECTORY, MAX_NODES, Migration, Phase, new_node_id};
use super::{Options, Outcome, prepare, report};
use crate::context::Context;
use crate::error::with_advice;
use crate::machine::{POLL_INTERVAL, SSH_LABEL, run_all};
use deploy::CommandError;
use docker_api::{Node, Service, SwarmVolume, Task};
use migrate::{DockerSwarm, NodeIds};
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep};

/// Undoes a migration from any phase. `ctx` is connected to the Swarmlite daemon on the manager that the user named.
pub(super) async fn run(
    ctx: &dyn Context,
    options: &Options<'_>,
    migration: &Migration,
    phase: Phase,
) -> Result<Outcome, CommandError> {
    if matches!(phase, Phase::Switching | Phase::Done) {
        migration.require_paused().await?;
        migration.everywhere("pass the checks", "check_undo", "").await.map_err(with_advice("Nothing was changed."))?;
        if !options.force {
            let problems = check_locations(ctx, migration).await.map_err(with_advice(
                "Cannot check whether data has moved since the migration, so nothing was changed. Correct the \
                 problem, or skip the check with --force; tasks whose data has moved then start with an outdated copy.",
            ))?;
            if !problems.is_empty() {
                return Err(CommandError::text(format!(
                    "{}\nNothing was changed. To undo anyway, add --force; tasks whose data has moved then start with \
                     an outdated copy, and any nodes that joined later keep running their tasks.",
                    problems.join("\n")
                )));
            }
        }
        match discarded_changes(ctx, migration).await {
            Ok(lines) if lines.is_empty() => {
                ctx.step("No service, network, secret, config or node has changed since the migration.")?
            }
            Ok(lines) => ctx.step(&format!("Changes that the undo discards:\n  {}", lines.join("\n  ")))?,
            // The undo must also work if the Swarmlite swarm does not.
            Err(error) => ctx.step(&format!("Cannot list the changes that the undo discards: {error}"))?,
        }
        ctx.step(
            "Swarmlite's routes, backups, alerts, pushed images and other settings do not exist in Docker Swarm.\n",
        )?;
    }
    if options.plan {
        ctx.step("Would restore the Docker swarm as it was before the migration. Volumes keep their current data.")?;
        return Ok(Outcome::Planned);
    }
    let undone = match phase {
        Phase::Preparing => prepare::cancel(migration).await.map(|()| Vec::new()),
        _ => restore(ctx, options, migration, phase).await,
    };
    let problems = undone.map_err(with_advice("Correct the problem, and run the same command again to continue."))?;
    if !problems.is_empty() {
        return Err(CommandError::text(format!(
            "The nodes remain paused, because Docker could start these tasks without their data:\n  {}\nConstrain \
             their services to the nodes with the data (a constraint affects every replica), or scale them to zero. \
             Then run the same command with --force to activate the nodes.",
            problems.join("\n  ")
        )));
    }
    ctx.step("The Docker swarm has been restored.").map(|()| Outcome::Undone)
}

/// Returns the Swarmlite IDs of the nodes that have joined the new swarm.
async fn new_node_ids(migration: &Migration) -> Result<NodeIds, CommandError> {
    let found = run_all(MAX_NODES, migration.nodes().map(|(_, machine)| new_node_id(machine))).await?;
    Ok(migration
        .nodes()
        .zip(found)
        .filter_map(|((m, _), id)| Some((m.node.id.clone(), id?)))
        .collect::<BTreeMap<_, _>>())
}

/// Returns a line for each change that was made in Swarmlite since the migration.
async fn discarded_changes(ctx: &dyn Context, migration: &Migration) -> Result<Vec<String>, CommandError> {
    let (swarm, ids) = (&migration.record.swarm, new_node_ids(migration).await?);
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let mut current = DockerSwarm {
        cluster: ctx.client().get("/swarm", &[]).await?,
        nodes: ctx.client().get("/nodes", &[]).await?,
        networks: ctx.client().get("/networks", &[]).await?,
        secrets: ctx.client().get("/secrets", &[]).await?,
        configs: ctx.client().get("/configs", &[]).await?,
        services: ctx.client().get("/services", &[]).await?,
        ..DockerSwarm::default()
    };
    current.networks.retain(|network| network.scope == "swarm");
    // The migration itself added this label.
    current.nodes.iter_mut().for_each(|node| drop(node.spec.labels.remove(SSH_LABEL)));
    Ok(migrate::discarded_changes(swarm, &report::imported_specs(ctx, swarm, &ids)?, &current, &ids))
}

/// Returns a line for each task or volume whose data may not be where Docker expects it. Also lists each node that
/// joined after the migration, because the undo would not stop that node's tasks.
async fn check_locations(ctx: &dyn Context, migration: &Migration) -> Result<Vec<String>, CommandError> {
    let (swarm, ids) = (&migration.record.swarm, new_node_ids(migration).await?);
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let nodes: Vec<Node> = ctx.client().get("/nodes", &[]).await?;
    let services: Vec<Service> = ctx.client().get("/services", &[]).await?;
    let mut problems = moved_tasks(swarm, &ids, &ctx.client().get::<Vec<Task>>("/tasks", &[]).await?, &services);
    for volume in ctx.client().get::<Vec<SwarmVolume>>("/swarmlite/volumes", &[]).await? {
        let name = &volume.name;
        if volume.operation.is_some() {
            problems.push(format!(
                "volume {name} has an operation in progress: wait for it, or run `swarmlite volume cancel {name}`"
            ));
        }
        for service in &swarm.services {
            let Some(copy) = volume.copies.iter().find(|copy| copy.services.contains(&service.spec.name)) else {
                continue;
            };
            let tasks = swarm.last_tasks(service);
            if let Some((task, _)) = tasks.first()
                && tasks.iter().all(|(task, _)| ids.get(&task.node_id) != Some(&copy.node.id))
            {
                let host = swarm.hostname(&task.node_id);
                problems.push(format!(
                    "volume {name} has moved since the migration, but Docker will look for it on node {host}: run \
                     `swarmlite volume move {name} {host}` first"
                ));
            }
        }
    }
    for node in nodes.iter().filter(|node| node.status.state == "ready" && !ids.values().any(|id| *id == node.id)) {
        problems.push(format!(
            "node {} joined after the migration, so --undo would not stop its tasks: remove it from the Swarmlite \
             swarm first",
            node.description.hostname
        ));
    }
    Ok(problems)
}

/// Restores the Docker swarm. If tasks could start without their data and `--force` is not set, leaves the nodes paused
/// and returns a line for each such task.
async fn restore(
    ctx: &dyn Context,
    options: &Options<'_>,
    migration: &Migration,
    phase: Phase,
) -> Result<Vec<String>, CommandError> {
    if phase <= Phase::Undoing {
        ctx.step("Stopping the Swarmlite swarm")?;
        migration.enter(Phase::Undoing).await?;
        // Stop all daemons before stopping any task, because a running daemon could replace a stopped task.
        migration.everywhere("stop the daemon", "stop_daemon", "").await?;
        migration.everywhere("leave the Swarmlite swarm", "leave_swarmlite", &migration.grace_periods()).await?;
        // If the migration was interrupted, some nodes may still be in the Docker swarm. They must leave too, because
        // their state is newer than the saved copies.
        migration.leave_docker(ctx).await?;
        migration.enter(Phase::Restoring).await?;
    }
    if phase <= Phase::Restoring {
        ctx.step("Restarting Docker Engine on every node")?;
        migration.everywhere("restore Docker's state", "restore", &migration.task_database_key()).await?;
        migration.start_docker().await?;
        ctx.step("Starting the services")?;
        let tasks = wait_for_tasks(migration).await?;
        let problems = keep_tasks_with_data(ctx, migration, &tasks).await?;
        if !problems.is_empty() && !options.force {
            return Ok(problems);
        }
        migration.set_availability("active").await?;
        migration.enter(Phase::Restored).await?;
    }
    migration.finish("finish_undo").await?;
    ctx.step(&format!("On every node, Swarmlite's state was moved to {DIRECTORY}.undone-*."))?;
    ctx.step("It contains secrets, so delete it once the Docker swarm works.")?;
    Ok(Vec::new())
}

/// Returns whether a task has a new container yet, or `None` if the task has ended.
fn has_restarted(before: &Task, tasks: &[Task]) -> Option<bool> {
    let now = tasks.iter().find(|task| task.id == before.id && is_running(task));
    let container = |task: &Task| task.status.container_status.as_ref().map(|status| status.container_id.clone());
    now.map(|now| container(now) != container(before))
}

/// Waits until each task that was running has started again or ended, or until the timeout. Returns the current tasks.
async fn wait_for_tasks(migration: &Migration) -> Result<Vec<Task>, CommandError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let tasks = Host::Remote(migration.manager()).get::<Vec<Task>>("/tasks").await;
        let mut before = migration.record.swarm.tasks.iter().filter(|task| is_running(task));
        let is_settled = tasks.as_ref().is_ok_and(|tasks| before.all(|task| has_restarted(task, tasks) != Some(false)));
        if is_settled || Instant::now() >= deadline {
            return tasks;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Keeps tasks on the nodes that have their local data. The nodes are still paused at this point. Once they are active,
/// Docker may use any of them to replace a task that did not restart.
///
/// If such a task has local data and is its service's only replica, this function constrains the service to the task's
/// node. If the service has more replicas, the function returns a line for the task instead.
async fn keep_tasks_with_data(
    ctx: &dyn Context,
    migration: &Migration,
    tasks: &[Task],
) -> Result<Vec<String>, CommandError> {
    let (swarm, mut problems) = (&migration.record.swarm, Vec::new());
    for service in &swarm.services {
        let (name, replicas) = (&service.spec.name, service.spec.mode.replicated.as_ref().and_then(|m| m.replicas));
        // Find the tasks that should run again. In the result of `last_tasks`, `shutdown` means that the task's slot
        // still needs a running task. A task that exited just before the migration is included if Docker had not
        // scheduled its replacement yet.
        let to_run = swarm.last_tasks(service).into_iter().filter(|(_, state)| *state == "shutdown");
        // For a global service, keep only the tasks that were running. The other tasks may be left over on nodes where
        // the service no longer runs.
        let to_run = to_run.filter(|(task, _)| replicas.is_some() || is_running(task));
        for (task, _) in to_run.filter(|(task, _)| has_restarted(task, tasks) != Some(true)) {
            let host = swarm.hostname(&task.node_id);
            ctx.warn(&format!("Warning: a task did not start again on {host}: see `docker service ps {name}`"));
            match replicas.filter(|_| swarm.has_data(service, &task.node_id)) {
                None => {}
                Some(1) => {
                    let arguments = ["constrain", &service.id, &task.node_id];
                    Host::Remote(migration.manager()).step(&format!("update service {name}"), &arguments, b"").await?;
                    ctx.step(&format!(
                        "Added the constraint node.id=={} to service {name} to keep it on the node that has its data",
                        task.node_id
                    ))?;
                }
                Some(_) => problems.push(format!("task {name}.{} has its data on node {host}", task.slot)),
            }
        }
    }
    Ok(problems)
}
