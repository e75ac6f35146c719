//! Upgrades the nodes over SSH.
//!
//! Nodes are upgraded one at a time, unless one runs a release that cannot run beside this one. All daemons are then
//! switched together, which stops no container either.

use crate::context::Context;
use crate::error::{collect_all, with_advice};
use crate::facts::Facts;
use crate::machine::{HEALTH_TIMEOUT, MAX_PARALLEL, Machine, POLL_INTERVAL, SSH_LABEL, parallel_logins, run_all};
use crate::software::Software;
use crate::source::Source;
use crate::ssh::Destination;
use deploy::CommandError;
use docker_api::{Node, Swarm, UnlockKey};
use model::is_unsupported_release;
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
    node: &'a Node,
    destination: Destination,
    software: &'a Software,
}

/// The swarm's settings that a restart needs. They are read before it, while the swarm is sure to have a quorum.
pub(crate) struct Settings {
    /// Set if the swarm uses autolock.
    unlock_key: Option<UnlockKey>,
    /// How long a restarted node must stay healthy.
    pub(crate) stable_for: Duration,
}

impl Settings {
    pub(crate) async fn read(ctx: &dyn Context) -> Result<Settings, CommandError> {
        let swarm: Swarm = ctx.client().get("/swarm", &[]).await?;
        let mut unlock_key = None;
        if swarm.spec.encryption_config.auto_lock_managers {
            unlock_key = Some(ctx.client().get("/swarm/unlockkey", &[]).await?);
        }
        let heartbeat = swarm.spec.dispatcher.heartbeat_period.to_std().filter(|period| !period.is_zero());
        Ok(Settings {
            unlock_key,
            stable_for: heartbeat.unwrap_or(DEFAULT_HEARTBEAT).saturating_mul(STABLE_HEARTBEATS),
        })
    }
}

/// The result of [`run`].
pub enum Outcome {
    /// All nodes run the software.
    UpToDate,
    /// These nodes would be upgraded, in this order.
    Planned(Vec<Destination>),
}

/// Upgrades the nodes, or only checks them if `is_plan`. `ssh_user` logs in to nodes that have no stored destination.
/// `back_up` runs after all checks and before the first change.
pub async fn run<E: From<CommandError>>(
    ctx: &dyn Context,
    source: Source,
    ssh_user: Option<&str>,
    is_plan: bool,
    back_up: impl Future<Output = Result<(), E>>,
) -> Result<Outcome, E> {
    let unchanged = with_advice("No node was upgraded.");
    let nodes = sorted_nodes(ctx).await.map_err(&unchanged)?;
    // A node that is down may only have been refused for its release. If it cannot be inspected, it is really down.
    let checks = nodes.iter().map(|node| async move {
        check(ctx, node, ssh_user).await.map_err(|error| require_healthy(node).err().unwrap_or(error))
    });
    let checked = run_all(parallel_logins(), checks).await.map_err(&unchanged)?;
    let machines: Vec<(&Destination, &Facts)> = checked.iter().map(|node| (&node.0, &node.1)).collect();
    let software = source.fetch(ctx, &machines).await.map_err(&unchanged)?;
    let plans =
        nodes.iter().zip(&checked).map(|(node, (destination, facts))| plan(node, destination, facts, &software));
    let jobs: Vec<Job<'_>> = collect_all(plans.collect()).map_err(&unchanged)?.into_iter().flatten().collect();

    let unsupported = nodes.iter().zip(&checked).find(|(_, (_, facts))| is_unsupported_release(&facts.release));
    // Restarting only nodes that are out of service cannot cost the quorum.
    let is_together = unsupported.is_some() || jobs.iter().all(|job| health_problem(job.node).is_some());
    let is_switched = |node: &&Node| is_together && jobs.iter().any(|job| job.node.id == node.id);
    nodes.iter().filter(|node| !is_switched(node)).try_for_each(require_healthy).map_err(&unchanged)?;
    if jobs.is_empty() {
        return Ok(Outcome::UpToDate);
    }
    let is_manager = |node: &Node| node.manager_status.is_some();
    if let Some((node, (_, facts))) = unsupported {
        ctx.warn(&format!(
            "Node {} runs release {}, which cannot run beside this one, so the daemons restart together. The swarm \
             accepts no changes while its managers restart. Tasks keep running.",
            node.description.hostname, facts.release
        ));
    } else if nodes.iter().filter(|node| is_manager(node)).count() < 3 && jobs.iter().any(|job| is_manager(job.node)) {
        ctx.warn(
            "With fewer than three managers, the swarm accepts no changes while a manager restarts. Tasks keep running.",
        );
    }
    if is_plan {
        return Ok(Outcome::Planned(jobs.into_iter().map(|job| job.destination).collect()));
    }
    back_up.await?;
    let upgraded = if is_together { switch(ctx, &jobs).await } else { roll(ctx, &jobs).await };
    let advice = "The upgrade has stopped. Correct the problem, and run the same command again to continue.";
    upgraded.map_err(with_advice(advice))?;
    Ok(Outcome::UpToDate)
}

/// Upgrades one node at a time.
async fn roll(ctx: &dyn Context, jobs: &[Job<'_>]) -> Result<(), CommandError> {
    let mut pending: BTreeMap<&str, &Job<'_>> = jobs.iter().map(|job| (job.node.id.as_str(), job)).collect();
    while !pending.is_empty() {
        // The leader may have changed, or another node may have failed.
        let nodes = sorted_nodes(ctx).await?;
        nodes.iter().try_for_each(require_healthy)?;
        // There is no next node if all nodes in `pending` have been removed from the swarm.
        let Some(job) = nodes.iter().find_map(|node| pending.remove(node.id.as_str())) else { break };
        let settings = Settings::read(ctx).await?;
        let machine = Machine::connect(ctx, &job.destination).await?;
        machine.report(ctx, "installing Swarmlite")?;
        machine.install(job.software).await?;
        let restarted = unlock(ctx, &machine, &settings).await?;
        confirm(ctx, job, &machine, &restarted, &settings).await?;
    }
    Ok(())
}

/// Installs the software while all old daemons keep running, and then restarts them at the same moment. A slow or
/// failed installation therefore never leaves daemons of both releases in the swarm.
async fn switch(ctx: &dyn Context, jobs: &[Job<'_>]) -> Result<(), CommandError> {
    let machines = run_all(parallel_logins(), jobs.iter().map(|job| Machine::connect(ctx, &job.destination))).await?;
    let installations = jobs.iter().zip(&machines).map(|(job, machine)| async move {
        machine.report(ctx, "installing Swarmlite")?;
        machine.install_without_restart(job.software).await
    });
    run_all(MAX_PARALLEL, installations).await?;
    let settings = &Settings::read(ctx).await?;
    machines.iter().try_for_each(|machine| machine.report(ctx, "restarting the daemon"))?;
    let restarts = machines.iter().map(|machine| async move {
        machine.restart().await?;
        unlock(ctx, machine, settings).await
    });
    let restarted = run_all(machines.len(), restarts).await?;
    let all = jobs.iter().zip(&machines).zip(&restarted);
    run_all(MAX_PARALLEL, all.map(|((job, machine), facts)| confirm(ctx, job, machine, facts, settings)))
        .await
        .map(drop)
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

/// Returns the nodes in the order of the upgrade.
pub(crate) async fn sorted_nodes(ctx: &dyn Context) -> Result<Vec<Node>, CommandError> {
    let mut nodes: Vec<Node> = ctx.client().get("/nodes", &[]).await?;
    sort(&mut nodes);
    Ok(nodes)
}

/// Fails if the node is unhealthy, because restarting a manager while another manager is down could lose quorum.
pub(crate) fn require_healthy(node: &Node) -> Result<(), CommandError> {
    let Some(problem) = health_problem(node) else { return Ok(()) };
    Err(CommandError::text(format!("{problem}: bring the node back, or remove it with `swarmlite node rm`")))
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

/// Inspects a node, and checks that it can be upgraded or rebooted.
pub(crate) async fn check(
    ctx: &dyn Context,
    node: &Node,
    user: Option<&str>,
) -> Result<(Destination, Facts), CommandError> {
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
            "the daemon does not run as swarmlite.service: run it as that systemd unit, or maintain all nodes manually",
        ));
    }
    Ok((destination, facts))
}

/// Chooses a node's new software. Returns `None` if the node is up to date.
fn plan<'a>(
    node: &'a Node,
    destination: &Destination,
    facts: &Facts,
    software: &'a [Software],
) -> Result<Option<Job<'a>>, CommandError> {
    if facts.runs(software) {
        return Ok(None);
    }
    let software = facts.choose(software).map_err(|problem| CommandError::text(format!("{destination}: {problem}")))?;
    Ok(Some(Job { node, destination: destination.clone(), software }))
}

/// Inspects a machine whose daemon has restarted, and unlocks that if it is a locked manager.
pub(crate) async fn unlock(ctx: &dyn Context, machine: &Machine, settings: &Settings) -> Result<Facts, CommandError> {
    let restarted = machine.inspect(ctx).await?;
    if let Some(key) = &settings.unlock_key
        && restarted.swarm.as_ref().is_some_and(|swarm| swarm.local_node_state == "locked")
    {
        machine.swarmlite("unlock the manager", &["swarm", "unlock"], &key.unlock_key.0).await?;
    }
    Ok(restarted)
}

/// Waits until the node is healthy, and checks that its `restarted` daemon still runs, with the new software.
async fn confirm(
    ctx: &dyn Context,
    job: &Job<'_>,
    machine: &Machine,
    restarted: &Facts,
    settings: &Settings,
) -> Result<(), CommandError> {
    machine.report(ctx, "waiting until the node is healthy")?;
    let unhealthy = |reason: &str| machine.error(format!("{reason}: see `journalctl -u swarmlite` on that node"));
    let waited = wait_until_stable(ctx, &job.node.id, settings.stable_for).await;
    let name = &job.node.description.hostname;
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
pub(crate) async fn wait_until_stable(ctx: &dyn Context, id: &str, period: Duration) -> Result<(), String> {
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
