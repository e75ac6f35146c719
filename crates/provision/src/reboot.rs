//! Reboots nodes over SSH, one at a time, each after a drain.
//!
//! The node label [`labels::REBOOT`] records a reboot from the drain until the node is back in service, so that the same
//! command can finish it after an interruption.

use crate::context::Context;
use crate::error::with_advice;
use crate::facts::Facts;
use crate::machine::{HEALTH_TIMEOUT, Machine, POLL_INTERVAL, parallel_logins, run_all};
use crate::ssh::Destination;
use crate::upgrade::{Settings, check, require_healthy, sorted_nodes, unlock, wait_until_stable};
use deploy::CommandError;
use docker_api::client::filters_query;
use docker_api::{Node, NodeSpec, StatusReport, SwarmVolume, Task, VolumeOperation};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// The limit for a drain while no volume is moving, for a boot, and for the start of the services.
const STEP_TIMEOUT: Duration = Duration::from_mins(10);
/// How long the volume of a service without tasks may wait for its move. It includes the first retry of a drain.
const MOVE_DELAY_MAX: Duration = Duration::from_secs(45);
/// The pause between two logins to a machine that is booting. Firewalls block clients that connect more often.
const LOGIN_INTERVAL: Duration = Duration::from_secs(6);
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The states of a task that may have a running container.
const LIVE_STATES: [&str; 2] = ["starting", "running"];

/// The value of [`labels::REBOOT`].
struct Record {
    /// The boot that is to end.
    boot_id: String,
    /// The availability before the drain.
    availability: String,
}

impl Record {
    fn of(spec: &NodeSpec) -> Option<Record> {
        let (boot_id, availability) = spec.labels.get(labels::REBOOT)?.split_once(',')?;
        Some(Record { boot_id: boot_id.to_owned(), availability: availability.to_owned() })
    }
}

/// Reboots the nodes with these IDs, or all nodes. `ssh_user` logs in to nodes that have no stored destination.
pub async fn run(
    ctx: &dyn Context,
    ids: Option<&BTreeSet<String>>,
    ssh_user: Option<&str>,
) -> Result<(), CommandError> {
    let jobs = plan(ctx, ids, ssh_user).await.map_err(with_advice("No node was rebooted."))?;
    for (node, destination) in &jobs {
        let advice = "The reboots have stopped. Correct the problem, and run the same command again to continue.";
        reboot(ctx, &node.id, destination).await.map_err(with_advice(advice))?;
    }
    Ok(())
}

/// Checks the nodes, and returns them in order: an interrupted one first, and those with data last, so that it moves once.
async fn plan(
    ctx: &dyn Context,
    ids: Option<&BTreeSet<String>>,
    ssh_user: Option<&str>,
) -> Result<Vec<(Node, Destination)>, CommandError> {
    let mut nodes = sorted_nodes(ctx).await?;
    let is_chosen = |node: &Node| ids.is_none_or(|ids| ids.contains(&node.id));
    nodes.iter().filter(|node| !is_chosen(node) || Record::of(&node.spec).is_none()).try_for_each(require_healthy)?;
    let managers = nodes.iter().filter(|node| node.manager_status.is_some()).count();
    nodes.retain(is_chosen);
    let volumes: Vec<SwarmVolume> = ctx.client().get("/swarmlite/volumes", &[]).await?;
    let with_data = volumes
        .iter()
        .filter(|own| !own.services.is_empty())
        .flat_map(|own| &own.copies)
        .map(|copy| &copy.node.id)
        .collect::<BTreeSet<_>>();
    nodes.sort_by_key(|node| (Record::of(&node.spec).is_none(), with_data.contains(&node.id)));

    let checked = run_all(parallel_logins(), nodes.iter().map(|node| check(ctx, node, ssh_user))).await?;
    // Only Linux has the file, and only Linux runs a node.
    let own_boot = ctx.read_text(Path::new(BOOT_ID)).await.unwrap_or_default();
    if let Some((destination, _)) = checked.iter().find(|(_, facts)| facts.boot_id == own_boot.trim()) {
        return Err(CommandError::text(format!(
            "{destination} is the machine that runs this command, which would end with its reboot: run the command on another machine"
        )));
    }
    if managers < 3 && nodes.iter().any(|node| node.manager_status.is_some()) {
        ctx.warn("With fewer than three managers, the swarm accepts no changes while a manager reboots.");
    }
    Ok(nodes.into_iter().zip(checked).map(|(node, (destination, _))| (node, destination)).collect())
}

async fn reboot(ctx: &dyn Context, id: &str, destination: &Destination) -> Result<(), CommandError> {
    let (settings, healthy) = (Settings::read(ctx).await?, services(ctx, |health| health == "healthy").await?);
    let mut machine = Machine::connect(ctx, destination).await?;
    let (boot_id, node) =
        (machine.inspect(ctx).await?.boot_id, ctx.client().get::<Node>(&format!("/nodes/{id}"), &[]).await?);
    let record =
        Record::of(&node.spec).unwrap_or(Record { boot_id: boot_id.clone(), availability: node.spec.availability });
    if record.boot_id == boot_id {
        machine.report(ctx, "draining")?;
        let drain = |spec: &mut NodeSpec| {
            spec.labels.insert(labels::REBOOT.to_owned(), format!("{},{}", record.boot_id, record.availability));
            "drain".clone_into(&mut spec.availability);
        };
        update(ctx, id, drain).await?;
        wait_until_drained(ctx, id).await.map_err(|error| machine.error(error))?;
        // Another node may have failed during the drain.
        sorted_nodes(ctx).await?.iter().filter(|other| other.id != id).try_for_each(require_healthy)?;
        machine.report(ctx, "rebooting")?;
        machine.reboot().await?;
        machine = wait_for_boot(ctx, machine, &boot_id).await?;
    }
    unlock(ctx, &machine, &settings).await?;
    machine.report(ctx, "waiting until the node and the services are healthy")?;
    let unhealthy = |reason| {
        machine.error(format!(
            "the node is not healthy after {HEALTH_TIMEOUT:?} ({reason}): see `journalctl -u swarmlite` on it"
        ))
    };
    wait_until_stable(ctx, id, settings.stable_for).await.map_err(unhealthy)?;
    let restore = |spec: &mut NodeSpec| {
        spec.labels.remove(labels::REBOOT);
        spec.availability.clone_from(&record.availability);
    };
    update(ctx, id, restore).await?;
    let recovered = poll(STEP_TIMEOUT, POLL_INTERVAL, async || {
        let ailing = services(ctx, |health| !["healthy", "inactive", "completed"].contains(&health)).await?;
        match ailing.intersection(&healthy).next() {
            Some(name) => Err(CommandError::text(format!(
                "service {name} is not healthy again: see `swarmlite service why {name}`"
            ))),
            None => Ok(()),
        }
    });
    recovered.await.map_err(|error| machine.error(error))?;
    machine.report(ctx, "rebooted")
}

/// Repeats `attempt` until it succeeds, or returns its last error. Requests can fail meanwhile, because managers restart.
async fn poll<T>(
    timeout: Duration,
    interval: Duration,
    attempt: impl AsyncFn() -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(interval).await,
            result => return result,
        }
    }
}

/// Returns the names of the services whose health matches.
async fn services(ctx: &dyn Context, matches: fn(&str) -> bool) -> Result<BTreeSet<String>, CommandError> {
    let report: StatusReport = ctx.client().get("/swarmlite/status", &[]).await?;
    let all = report.stacks.into_iter().flat_map(|stack| stack.services);
    Ok(all.filter(|service| matches(&service.health)).map(|service| service.name).collect::<BTreeSet<_>>())
}

async fn update(ctx: &dyn Context, id: &str, change: impl Fn(&mut NodeSpec)) -> Result<(), CommandError> {
    let mut node: Node = ctx.client().get(&format!("/nodes/{id}"), &[]).await?;
    change(&mut node.spec);
    let version = [("version", node.version.index.to_string())];
    ctx.client().post(&format!("/nodes/{id}/update"), &version, &node.spec).await?;
    Ok(())
}

/// Waits until a drained node has no task, and no volume that a service uses.
pub async fn wait_until_empty(ctx: &dyn Context, id: &str) -> Result<(), CommandError> {
    let node: Node = ctx.client().get(&format!("/nodes/{id}"), &[]).await?;
    if node.status.state == "down" {
        let name = node.description.hostname;
        return Err(CommandError::text(format!(
            "node {name} is down, so no data can leave it: see `swarmlite status`"
        )));
    }
    wait_until_drained(ctx, id).await?;
    let has_no_data = async || {
        let volumes: Vec<SwarmVolume> = ctx.client().get("/swarmlite/volumes", &[]).await?;
        let left =
            volumes.iter().find(|own| !own.services.is_empty() && own.copies.iter().any(|copy| copy.node.id == id));
        left.map_or(Ok(()), |SwarmVolume { name, .. }| {
            Err(CommandError::text(format!(
                "the node runs no task, but volume {name} has not left it: see `swarmlite volume move {name}`"
            )))
        })
    };
    after_operations(ctx, id, MOVE_DELAY_MAX, has_no_data).await
}

/// Waits until a drained node runs no task. A volume that cannot move stays, and returns with the node.
async fn wait_until_drained(ctx: &dyn Context, id: &str) -> Result<(), CommandError> {
    let has_no_task = async || {
        let tasks: Vec<Task> =
            ctx.client().get("/tasks", &filters_query(&[("node".to_owned(), id.to_owned())])).await?;
        let left = tasks.iter().find(|task| LIVE_STATES.contains(&task.status.state.as_str()));
        left.map_or(Ok(()), |Task { id, service_id, .. }| {
            Err(CommandError::text(format!(
                "task {id} still runs on the drained node: see `swarmlite service why {service_id}`"
            )))
        })
    };
    after_operations(ctx, id, STEP_TIMEOUT, has_no_task).await
}

/// Waits until no volume operation needs the node, and `check` passes. Operations have their own limits, so each of them
/// restarts the timeout.
async fn after_operations(
    ctx: &dyn Context,
    id: &str,
    timeout: Duration,
    check: impl AsyncFn() -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let is_done = async || {
        let checked = check().await;
        let operations: Vec<VolumeOperation> = ctx.client().get("/swarmlite/volume-operations", &[]).await?;
        let involves_node = |own: &VolumeOperation| own.source.iter().chain(&own.target).any(|node| node.id == id);
        if operations.iter().any(|own| own.phase != "finished" && involves_node(own)) {
            Ok(false)
        } else {
            checked.map(|()| true)
        }
    };
    while !poll(timeout, POLL_INTERVAL, &is_done).await? {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Logs in again, once the machine has another boot ID and its daemon responds.
async fn wait_for_boot(ctx: &dyn Context, old: Machine, old_boot: &str) -> Result<Machine, CommandError> {
    let destination = old.destination.clone();
    drop(old);
    let booted = poll(STEP_TIMEOUT, LOGIN_INTERVAL, async || {
        let machine = Machine::connect(ctx, &destination).await?;
        match machine.inspect(ctx).await? {
            Facts { boot_id, .. } if boot_id == old_boot => Err(machine.error("the machine has not shut down")),
            Facts { swarm: None, .. } => {
                Err(machine.error("the daemon does not respond: see `journalctl -u swarmlite`"))
            }
            _ => Ok(machine),
        }
    });
    let minutes = STEP_TIMEOUT.as_secs() / 60;
    booted
        .await
        .map_err(|error| CommandError::text(format!("the node has not returned within {minutes} minutes: {error}")))
}
