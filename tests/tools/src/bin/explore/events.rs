//! The actions that are not commands to a manager: those of applications, visitors, hosts and single engines.

use crate::checks::data::{Ledger, Warning};
use crate::checks::progress::is_complete;
use crate::checks::status::{proxy_nodes, routes, visit};
use crate::commands::Context;
use crate::faults::{self, Fault};
use crate::features::Feature::*;
use crate::features::Scope;
use crate::finding::{Checked, fail_finally};
use crate::rivals;
use crate::scenario::Action;
use crate::shell::{Client, Shell};
use crate::snapshot::{Service, Snapshot, items, text};
use crate::swarm::Swarm;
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
        Crash | Hang => return disturb(Context { action, now, swarm }, shell).await,
        Visit => return wake(&action.stack, now, swarm, shell).await,
        Idle => return idle(now, swarm, shell).await,
        DeleteVolume => return delete_volumes(&action.stack, now, swarm, shell, ledger).await,
        PruneEngine if !swarm.is_faulty(swarm.index(action.node)) => {
            let node = &swarm.cluster.nodes[swarm.index(action.node)];
            ledger.forget_unused(now);
            shell.run(Client::Docker, node, "container prune --force").await?;
            // Engines before 23.0 lack the flag, and behave as if it were set.
            if shell.run(Client::Docker, node, "volume prune --force --all").await?.code != Some(0) {
                shell.run(Client::Docker, node, "volume prune --force").await?;
            }
        }
        _ => return Ok(false),
    }
    Ok(true)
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

/// Deletes the unused volumes of a stack through Docker's API, as Portainer does.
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
        let mounts = || engine.containers.iter().flat_map(|container| items(&container.json["Mounts"]));
        let unused = engine.volumes.iter().filter(|name| !mounts().any(|mount| mount["Name"] == **name));
        for name in unused.filter(|name| name.starts_with(stack)) {
            let output = shell.run(Client::Docker, &swarm.cluster.nodes[index], &format!("volume rm {name}")).await?;
            let mut stale = now.volume(name).into_iter().flat_map(|volume| items(&volume["StaleCopies"]));
            let is_stale = stale.any(|copy| copy["Node"]["ID"] == node.json["ID"] && copy["Name"] == **name);
            ledger.forget(|key, _| key == name && output.code == Some(0) && !is_stale);
            has_deleted = true;
        }
    }
    Ok(has_deleted)
}
