//! The actions that are not commands to a manager: those of applications, visitors, hosts and single engines.

use crate::checks::commands::has_lost_task;
use crate::checks::data::{Ledger, Warning};
use crate::checks::progress::is_complete;
use crate::checks::status::{proxy_nodes, routes, visit};
use crate::commands::Context;
use crate::faults::{self, Fault};
use crate::features::Feature::*;
use crate::features::Scope;
use crate::finding::{Checked, fail_finally, unresponsive};
use crate::scenario::Action;
use crate::shell::{Client, Shell};
use crate::snapshot::{Container, Service, Snapshot, items, text};
use crate::swarm::Swarm;
use crate::{accidents, backups, releases, rivals};
use serde_json::Value;
use std::time::Duration;
use swarmlite_tests::wait;

/// How long a service may take to wake or to fall asleep, a copy to expire, or a hung task to be found unhealthy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Performs an action. Returns whether it had an object.
pub(crate) async fn perform(
    action: &Action,
    now: &Snapshot,
    (swarm, shell, ledger): (&mut Swarm, &mut Shell, &mut Ledger),
) -> Checked<bool> {
    match action.kind {
        kind if kind.scope() == Scope::Fault => {
            let Some(fault) = faults::choose(swarm, kind, action.node) else { return Ok(false) };
            simulate(fault, swarm, shell, ledger).await?;
            faults::inject(swarm, shell, fault, action.variant).await?;
        }
        Heal if swarm.fault.is_some() => faults::heal(swarm, shell).await?,
        StalledClient => faults::stall_clients(swarm, shell, &action.stack).await?,
        RivalDeployments if swarm.fault.is_none() && now.nodes.iter().any(|node| node.is_available()) => {
            rivals::run(action.variant as u64, swarm, shell, ledger).await?;
        }
        BadRelease if swarm.fault.is_none() => return releases::run(action.variant as u64, now, swarm, shell).await,
        // A drain can move the data at any time.
        DataAccidents if swarm.fault.is_none() && now.nodes.iter().all(|node| node.is_available()) => {
            accidents::run(action.variant as u64, swarm, shell, ledger).await?;
        }
        ScheduledBackup if swarm.fault.is_none() => return backups::run(Context { action, now, swarm }, shell).await,
        StartVpn if !swarm.neighbors.has_vpns() => {
            let started = swarm.neighbors.start_vpns(&swarm.cluster, action.variant)?;
            shell.record(format!("# Each host gets the rules of a VPN: {}", started.join(", ")));
        }
        SnapshotDisks if swarm.fault.is_none() => {
            shell.record("# Take a snapshot of each node's data directory".into());
            swarm.disks.take_snapshots(&swarm.cluster)?;
        }
        ClonedDisk if swarm.fault.is_none() => clone(swarm.index(action.node), now, swarm, shell).await?,
        Crash | Hang => return disturb(Context { action, now, swarm }, shell).await,
        Visit => return wake(&action.stack, now, swarm, shell).await,
        Idle => return idle(now, swarm, shell).await,
        DeleteVolume => return delete_volumes(&action.stack, now, swarm, shell, ledger).await,
        PruneEngine if !swarm.is_faulty(swarm.index(action.node)) => {
            prune(swarm.index(action.node), swarm, shell, ledger).await?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Removes a node's stopped containers and unused volumes.
pub(crate) async fn prune(node: usize, swarm: &Swarm, shell: &mut Shell, ledger: &mut Ledger) -> Checked {
    let now = wait::until_command("the swarm responds", TIMEOUT, || Snapshot::take(swarm)).await;
    ledger.forget_unused(&now.map_err(unresponsive)?);
    let (node, flags) = (&swarm.cluster.nodes[node], format!("--force{}", swarm.neighbors.prune_filter()));
    shell.run(Client::Docker, node, &format!("container prune {flags}")).await?;
    // Engines before 23.0 lack the flag, and behave as if it were set.
    if shell.run(Client::Docker, node, &format!("volume prune {flags} --all")).await?.code != Some(0) {
        shell.run(Client::Docker, node, &format!("volume prune {flags}")).await?;
    }
    Ok(())
}

/// Reads what the loss of a node would cost, as an operator does.
pub(crate) async fn simulate(fault: Fault, swarm: &Swarm, shell: &mut Shell, ledger: &mut Ledger) -> Checked {
    for node in faults::lost_nodes(swarm, fault) {
        let simulate = format!("simulate --kill {}", swarm.name(node));
        let simulation = shell.query(Client::Administrator, swarm.manager(0), &simulate).await?;
        ledger.read_warnings(&simulation.text, Warning::OnAnotherNode);
    }
    Ok(())
}

/// Runs a clone of a node until it gives way. The original must keep its address and its tasks.
async fn clone(node: usize, before: &Snapshot, swarm: &Swarm, shell: &mut Shell) -> Checked {
    let original = &swarm.cluster.nodes[node];
    shell.record(format!("# Another host starts with a copy of the data directory of {}", original.name()));
    swarm.disks.run_clone(&swarm.cluster, original).await?;
    let after = wait::until_command("the original has its address", TIMEOUT, || async {
        let now = Snapshot::take(swarm).await?;
        let status = now.nodes[node].json["Status"].clone();
        if status["Addr"] == original.address { Ok(now) } else { Err(status.to_string()) }
    });
    let after = after.await.map_err(unresponsive)?;
    // A drain can move volumes at any time, and a copy can expire.
    let is_calm = before.nodes.iter().all(|node| node.is_available());
    let mut lasting = before.services.iter().filter(|service| is_calm && !service.is_in_copy);
    match lasting.find(|service| has_lost_task(service, before, &after)) {
        Some(service) => fail_finally("hosts/clone-tasks", format!("{} lost a task while a clone ran", service.name)),
        None => Ok(()),
    }
}

/// Makes an application crash or hang. Only a health check can reveal a hang.
async fn disturb(context: Context<'_>, shell: &mut Shell) -> Checked<bool> {
    let (Context { action, now, swarm }, crashes) = (context, context.action.kind == Crash);
    let has_check = |service: &Service| !service.template()["ContainerSpec"]["Healthcheck"].is_null();
    let service = context
        .service(|service| !service.is_job() && service.running().count() > 0 && (crashes || has_check(service)));
    let instances = service.into_iter().flat_map(|service| now.instances(service));
    let is_noticed =
        |task: &crate::snapshot::Task| crashes || !task.json["Spec"]["ContainerSpec"]["Healthcheck"].is_null();
    let mut instances = instances.filter(|(task, container)| !swarm.is_faulty(container.node) && is_noticed(task));
    let Some((_, container)) = instances.next() else { return Ok(false) };
    let path = if crashes { "/crash" } else { "/hang" };
    // A concurrent command may have stopped the container.
    if container.request(swarm, path).await.is_err() {
        return Ok(false);
    }
    shell.record(format!("# {:?} of {} (GET {path})", action.kind, container.name));
    let stopped = wait::until_command("the container ends", TIMEOUT, || async {
        let is_running = Snapshot::take(swarm).await?.containers().any(|c| c.name == container.name && c.is_running);
        if is_running { Err(format!("{} still runs", container.name)) } else { Ok(()) }
    });
    stopped.await.or_else(|message| fail_finally("status/health", message)).map(|()| true)
}

/// Requests the routes of a stack's sleeping services.
pub(crate) async fn wake(stack: &str, now: &Snapshot, swarm: &Swarm, shell: &mut Shell) -> Checked<bool> {
    let Some(node) = proxy_nodes(now, swarm).next().filter(|_| swarm.fault.is_none()) else { return Ok(false) };
    let sleeps = |service: &Service| service.can_sleep() && service.replicas() == Some(0) && !service.is_stopped();
    let mut has_woken = false;
    for (service, host) in routes(now, |_| true).filter(|(service, _)| service.stack == stack && sleeps(service)) {
        shell.record(format!("curl -H 'Host: {host}' http://{}/", swarm.name(node)));
        // The task may be unable to start. The other checks decide whether that has a cause.
        let _ = visit(swarm, node, 80, Some(host)).await;
        let woken = wait::until_command("a request wakes the service", TIMEOUT, || async {
            let is_asleep = Snapshot::take(swarm).await?.service(&service.name).is_some_and(sleeps);
            if is_asleep { Err(format!("{} still sleeps", service.name)) } else { Ok(()) }
        });
        woken.await.or_else(|message| fail_finally("status/wakes", message))?;
        has_woken = true;
    }
    Ok(has_woken)
}

/// Waits without requests until the services sleep and the short-lived copies have expired.
async fn idle(now: &Snapshot, swarm: &Swarm, shell: &mut Shell) -> Checked<bool> {
    let remaining = |now: &Snapshot| -> Vec<String> {
        let awake = now.services.iter().filter(|s| s.can_sleep() && s.running().count() > 0 && is_complete(now, s));
        // The time limit counts from the end of the deployment, which a step may have interrupted.
        let deployed = now.copies.iter().filter(|copy| copy["Phase"] != "deploying");
        let expiring = deployed.map(|copy| text(&copy["Name"])).filter(|name| now.expires_soon(name));
        awake.map(|service| service.name.as_str()).chain(expiring).map(String::from).collect()
    };
    if swarm.fault.is_some() || remaining(now).is_empty() {
        return Ok(false);
    }
    shell.record(format!("# Wait until these sleep or expire: {}", remaining(now).join(", ")));
    let passed = wait::until_command("idle services sleep and copies expire", TIMEOUT, || async {
        let remaining = remaining(&Snapshot::take(swarm).await?);
        if remaining.is_empty() { Ok(()) } else { Err(format!("{remaining:?} remain")) }
    });
    passed.await.or_else(|message| fail_finally("commands/timers", message)).map(|()| true)
}

/// Deletes the unused volumes of a stack through Docker's API, as Portainer does. A keeper must not prevent that.
async fn delete_volumes(
    stack: &str,
    now: &Snapshot,
    swarm: &Swarm,
    shell: &mut Shell,
    ledger: &mut Ledger,
) -> Checked<bool> {
    let mut has_deleted = false;
    for (index, node) in now.nodes.iter().enumerate().filter(|(index, _)| !swarm.is_faulty(*index)) {
        let Some(engine) = &node.engine else { continue };
        let is_user = |container: &Container, name: &String| {
            let is_awaited = |service: &Service| {
                (service.can_sleep() || service.replicas() != Some(0))
                    && (1..=3).any(|slot| service.volumes(slot).contains(name))
            };
            items(&container.json["Mounts"]).any(|mount| mount["Name"] == **name)
                && (!container.is_keeper() || now.services.iter().any(is_awaited))
        };
        let unused = engine.volumes.iter().filter(|name| !engine.containers.iter().any(|found| is_user(found, name)));
        for name in unused.filter(|name| name.starts_with(stack)) {
            let output = shell.run(Client::Docker, &swarm.cluster.nodes[index], &format!("volume rm {name}")).await?;
            let mut stale = now.volume(name).into_iter().flat_map(|volume| items(&volume["StaleCopies"]));
            let is_stale = stale.any(|copy| copy["Node"]["ID"] == node.json["ID"] && copy["Name"] == **name);
            ledger.forget(|key, _| key == name && output.code == Some(0) && !is_stale);
            if swarm.fault.is_none() && output.code == Some(0) {
                check_record_ends(name, &node.json["ID"], swarm).await?;
            }
            has_deleted = true;
        }
    }
    Ok(has_deleted)
}

/// Waits until no record lists the copy that a user has deleted on a node.
async fn check_record_ends(name: &str, node: &Value, swarm: &Swarm) -> Checked {
    let ended = wait::until_command("the record of the deleted volume ends", TIMEOUT, || async {
        let now = Snapshot::take(swarm).await?;
        let mut copies =
            now.volumes.iter().flat_map(|volume| items(&volume["Copies"]).chain(items(&volume["StaleCopies"])));
        copies
            .find(|copy| copy["Name"] == name && copy["Node"]["ID"] == *node)
            .map_or(Ok(()), |copy| Err(copy.to_string()))
    });
    ended.await.or_else(|message| fail_finally("data/record", message))
}
