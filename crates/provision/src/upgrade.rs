//! Upgrades the nodes over SSH, one at a time.

use crate::context::Context;
use crate::error::{collect_all, with_advice};
use crate::facts::Facts;
use crate::machine::{HEALTH_TIMEOUT, Machine, POLL_INTERVAL, SSH_LABEL, parallel_logins, run_all};
use crate::software::Software;
use crate::source::Source;
use crate::ssh::Destination;
use compact::Collect;
use deploy::CommandError;
use docker_api::{Node, Swarm, UnlockKey};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The number of heartbeat periods for which a restarted node must stay healthy. The leader normally takes up to six
/// periods to mark a failed node down, so the wait must be longer than that.
const STABLE_HEARTBEATS: u32 = 7;
/// The heartbeat period to assume if the swarm reports none.
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(1);

/// A node that is not upgraded yet.
struct Job<'a> {
    destination: Destination,
    software: &'a Software,
}

/// The result of [`run`].
pub enum Outcome {
    /// All nodes run the software.
    UpToDate,
    /// These nodes would be upgraded, in this order.
    Planned(Vec<Destination>),
}

/// Upgrades the nodes, or only checks them if `is_plan`. `ssh_user` logs in to nodes that have no stored destination.
pub async fn run(
    ctx: &dyn Context,
    source: Source,
    ssh_user: Option<&str>,
    is_plan: bool,
) -> Result<Outcome, CommandError> {
    let unchanged = with_advice("No node was upgraded.");
    let nodes = healthy_nodes(ctx).await.map_err(&unchanged)?;
    let checks = nodes.iter().map(|node| check(ctx, node, ssh_user));
    let checked = run_all(parallel_logins(), checks).await.map_err(&unchanged)?;
    let machines: Vec<(&Destination, &Facts)> = checked.iter().map(|node| (&node.0, &node.1)).collect();
    let software = source.fetch(ctx, &machines).await.map_err(&unchanged)?;
    let plans = checked.iter().map(|(destination, facts)| plan(destination, facts, &software));
    let jobs = collect_all(plans.collect()).map_err(&unchanged)?;
    let mut pending: BTreeMap<&str, Job<'_>> =
        nodes.iter().zip(jobs).filter_map(|(node, job)| Some((node.id.as_str(), job?))).collect_map();

    let managers: Vec<&Node> = nodes.iter().filter(|node| node.manager_status.is_some()).collect();
    if managers.len() < 3 && managers.iter().any(|node| pending.contains_key(node.id.as_str())) {
        ctx.warn(
            "With fewer than three managers, the swarm accepts no changes while a manager restarts. Tasks keep running.",
        );
    }
    if is_plan && !pending.is_empty() {
        let jobs = nodes.iter().filter_map(|node| pending.remove(node.id.as_str()));
        return Ok(Outcome::Planned(jobs.map(|job| job.destination).collect()));
    }
    let stopped =
        with_advice("The upgrade has stopped. Correct the problem, and run the same command again to continue.");
    while !pending.is_empty() {
        // The leader may have changed, or another node may have failed.
        let nodes = healthy_nodes(ctx).await.map_err(&stopped)?;
        let next = nodes.iter().find_map(|node| Some((node, pending.remove(node.id.as_str())?)));
        // `next` is `None` if all nodes in `pending` have been removed from the swarm.
        let Some((node, job)) = next else { break };
        upgrade(ctx, node, &job).await.map_err(&stopped)?;
    }
    Ok(Outcome::UpToDate)
}

/// Returns the reason why a node is unhealthy, or `None` if it is healthy.
pub(crate) fn health_problem(node: &Node) -> Option<String> {
    let name = if node.description.hostname.is_empty() { &node.id } else { &node.description.hostname };
    let is_reachable = node.manager_status.as_ref().is_some_and(|manager| manager.reachability == "reachable");
    // A node that is being demoted has the role of a worker, but still counts toward the quorum.
    let is_manager = node.spec.role == "manager" || node.manager_status.is_some();
    if node.status.state != "ready" {
        Some(format!("the status of node {name} is {}", node.status.state))
    } else if is_manager && !is_reachable {
        Some(format!("manager {name} is not reachable"))
    } else {
        None
    }
}

/// Sorts nodes into the order of the upgrade: the managers that are not the leader, the leader, and the workers.
fn sort(nodes: &mut [Node]) {
    nodes.sort_by_cached_key(|node| {
        let manager = node.manager_status.as_ref();
        (manager.is_none(), manager.is_some_and(|manager| manager.leader), node.description.hostname.clone())
    });
}

/// Returns the nodes in the order of the upgrade. Fails if any node is unhealthy, because restarting a manager while
/// another manager is down could lose quorum.
async fn healthy_nodes(ctx: &dyn Context) -> Result<Vec<Node>, CommandError> {
    let mut nodes: Vec<Node> = ctx.client().get("/nodes", &[]).await?;
    if let Some((node, problem)) = nodes.iter().find_map(|node| Some((node, health_problem(node)?))) {
        let demote = if node.spec.role == "manager" { "`swarmlite node demote` and then " } else { "" };
        return Err(CommandError::text(format!(
            "{problem}: bring the node back, or remove it with {demote}`swarmlite node rm`"
        )));
    }
    sort(&mut nodes);
    Ok(nodes)
}

/// Returns the SSH destination from the node's [`SSH_LABEL`] label, falling back to the node's hostname.
pub(crate) fn destination(node: &Node, user: Option<&str>) -> Result<Destination, CommandError> {
    let hostname = &node.description.hostname;
    let fallback = user.map_or_else(|| hostname.clone(), |user| format!("{user}@{hostname}"));
    let text = node.spec.labels.get(SSH_LABEL).unwrap_or(&fallback);
    text.parse().map_err(|error| wrong_destination(node, error))
}

fn wrong_destination(node: &Node, reason: impl std::fmt::Display) -> CommandError {
    CommandError::text(format!(
        "{reason}\nTo set the SSH destination of {}, run `swarmlite node update --label-add {SSH_LABEL}=USER@HOST {}`.",
        node.description.hostname, node.id
    ))
}

/// Inspects a node, and checks that it can be upgraded.
async fn check(ctx: &dyn Context, node: &Node, user: Option<&str>) -> Result<(Destination, Facts), CommandError> {
    let destination = destination(node, user)?;
    let machine = Machine::connect(ctx, &destination).await.map_err(|error| wrong_destination(node, error))?;
    machine.report(ctx, "checking")?;
    let facts = machine.inspect(ctx).await?;
    if let Some(problem) = facts.problems().first() {
        return Err(machine.error(problem));
    }
    if facts.membership().is_none_or(|swarm| swarm.node_id != node.id) {
        return Err(wrong_destination(node, machine.error(format!("the SSH host is not swarm node {}", node.id))));
    }
    if facts.daemon_pid.is_none() {
        return Err(machine.error(
            "the daemon does not run as swarmlite.service: run it as that systemd unit, or upgrade all nodes manually",
        ));
    }
    Ok((destination, facts))
}

/// Chooses a node's new software. Returns `None` if the node is up to date.
fn plan<'a>(
    destination: &Destination,
    facts: &Facts,
    software: &'a [Software],
) -> Result<Option<Job<'a>>, CommandError> {
    if facts.runs(software) {
        return Ok(None);
    }
    let software = facts.choose(software).map_err(|problem| CommandError::text(format!("{destination}: {problem}")))?;
    Ok(Some(Job { destination: destination.clone(), software }))
}

async fn upgrade(ctx: &dyn Context, node: &Node, job: &Job<'_>) -> Result<(), CommandError> {
    let swarm: Swarm = ctx.client().get("/swarm", &[]).await?;
    // With autolock, a restarted manager is locked. Get the key now, while the swarm is sure to have a quorum.
    let mut key: Option<UnlockKey> = None;
    if swarm.spec.encryption_config.auto_lock_managers && node.manager_status.is_some() {
        key = Some(ctx.client().get("/swarm/unlockkey", &[]).await?);
    }
    let machine = Machine::connect(ctx, &job.destination).await?;
    machine.report(ctx, "installing Swarmlite")?;
    machine.install(job.software).await?;
    let restarted = machine.inspect(ctx).await?;
    if let Some(key) = key
        && restarted.swarm.as_ref().is_some_and(|swarm| swarm.local_node_state == "locked")
    {
        machine.swarmlite("unlock the manager", &["swarm", "unlock"], &key.unlock_key.0).await?;
    }
    machine.report(ctx, "waiting until the node is healthy")?;
    let unhealthy = |reason: &str| machine.error(format!("{reason}: see `journalctl -u swarmlite` on that node"));
    let heartbeat = swarm.spec.dispatcher.heartbeat_period.to_std().filter(|period| !period.is_zero());
    let stable_for = heartbeat.unwrap_or(DEFAULT_HEARTBEAT).saturating_mul(STABLE_HEARTBEATS);
    let waited = wait_until_stable(ctx, &node.id, stable_for).await;
    let name = &node.description.hostname;
    waited.map_err(|reason| unhealthy(&format!("node {name} is not healthy after {HEALTH_TIMEOUT:?} ({reason})")))?;
    let now = machine.inspect(ctx).await?;
    if now.daemon_pid != restarted.daemon_pid || now.membership().is_none() {
        return Err(unhealthy("after the upgrade, the node's daemon stopped, restarted again or left the swarm"));
    }
    if !now.runs(std::slice::from_ref(job.software)) {
        return Err(machine.error(
            "the daemon is not running the new binary: check ExecStart in `systemctl cat swarmlite` on the node",
        ));
    }
    machine.report(ctx, "upgraded")
}

/// Waits until a node has been healthy for `period`. Requests can fail meanwhile, because managers restart.
async fn wait_until_stable(ctx: &dyn Context, id: &str, period: Duration) -> Result<(), String> {
    let started = Instant::now();
    let mut last_problem = started;
    loop {
        let node = ctx.client().get::<Node>(&format!("/nodes/{id}"), &[]).await;
        match node.map_or_else(|error| Some(error.to_string()), |node| health_problem(&node)) {
            Some(problem) if started.elapsed() >= HEALTH_TIMEOUT => return Err(problem),
            Some(_) => last_problem = Instant::now(),
            None if last_problem.elapsed() >= period => return Ok(()),
            None => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn node(hostname: &str, state: &str, manager: &Value) -> Node {
        let role = if manager.is_null() { "worker" } else { "manager" };
        let node = json!({
            "ID": "id", "Spec": {"Role": role}, "Description": {"Hostname": hostname},
            "Status": {"State": state}, "ManagerStatus": manager,
        });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn followers_come_before_the_leader_and_workers_last() {
        let managers = [("a", Value::Null), ("b", json!({"Leader": true})), ("d", json!({})), ("c", json!({}))];
        let mut nodes = managers.map(|(hostname, manager)| node(hostname, "ready", &manager));
        sort(&mut nodes);
        assert_eq!(nodes.map(|node| node.description.hostname), ["c", "d", "b", "a"]);
    }

    #[test]
    fn healthy_manager_is_ready_and_reachable() {
        let problem = |state, manager: Value| health_problem(&node("a", state, &manager));
        assert_eq!(problem("ready", Value::Null), None);
        assert_eq!(problem("ready", json!({"Reachability": "reachable"})), None);
        assert_eq!(problem("down", Value::Null).unwrap(), "the status of node a is down");
        assert_eq!(problem("ready", json!({"Reachability": "unknown"})).unwrap(), "manager a is not reachable");
    }

    #[test]
    fn label_takes_precedence_over_hostname() {
        let mut worker = node("one", "ready", &Value::Null);
        assert_eq!(destination(&worker, None).unwrap().to_string(), "one");
        assert_eq!(destination(&worker, Some("admin")).unwrap().to_string(), "admin@one");
        worker.spec.labels.insert(SSH_LABEL.into(), "root@10.0.0.1:2222".into());
        assert_eq!(destination(&worker, Some("admin")).unwrap().to_string(), "root@10.0.0.1:2222");
        let error = destination(&node("-v", "ready", &Value::Null), None).unwrap_err();
        assert!(error.to_string().contains("--label-add swarmlite.ssh="), "{error}");
    }
}
