//! The first phase of a migration from Docker Swarm. It checks the swarm, installs Swarmlite, and saves a copy of
//! Docker's state on every node. The services keep running during this phase.

use super::host::{EngineInfo, Host};
use super::migration::{MAX_NODES, Member, Migration, Phase, Record};
use super::{Options, ask_unlock_key, report};
use crate::context::Context;
use crate::error::{collect_all, with_advice};
use crate::facts::Facts;
use crate::machine::{MAX_PARALLEL, Machine, run_all};
use crate::setup::{Setup, Target, keeps_software};
use crate::ssh::Destination;
use crate::upgrade::health_problem;
use deploy::CommandError;
use docker_api::{ClusterInfo, Node};
use futures::StreamExt as _;
use migrate::{DockerSwarm, Findings};
use seal::Key;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// How many times to copy Docker's state before giving up because it keeps changing.
const SAVE_ATTEMPTS: usize = 10;

/// Prepares a migration up to [`Phase::Switching`]. For a plan, returns `None` after the report.
pub(super) async fn run(
    ctx: &dyn Context,
    options: &Options<'_>,
    manager: Machine,
    unlock_key: Option<Key>,
) -> Result<Option<Migration>, CommandError> {
    let unchanged = with_advice("The Docker swarm was not changed.");
    let source = options.source.open(ctx).await?;
    let mut migration = discover(ctx, options, manager, unlock_key).await.map_err(&unchanged)?;
    let inspections = migration.nodes().map(|(member, machine)| inspect(ctx, member, machine));
    let inspected: Vec<Result<Facts, CommandError>> =
        futures::stream::iter(inspections).buffered(MAX_PARALLEL).collect().await;
    // An installed package may be too old, so always require the CLI's own release.
    let is_explicit = true;
    let to_install: Vec<(&Destination, &Facts)> = migration
        .nodes()
        .zip(&inspected)
        .filter_map(|((_, machine), facts)| Some((&machine.destination, facts.as_ref().ok()?)))
        .filter(|(_, facts)| !keeps_software(facts, is_explicit))
        .collect();
    let software = source.fetch(ctx, &to_install).await.map_err(&unchanged)?;
    let plans = migration.nodes().zip(inspected).map(|((_, machine), facts)| {
        let setup = Setup::plan(&facts?, &Target::New, &software, is_explicit);
        setup.map_err(|problems| machine.error(problems.join("; ")))
    });
    let setups = collect_all(plans.collect());

    let mut findings = check(ctx, options, &mut migration.record.swarm);
    if let Err(error) = &setups {
        findings.blockers.extend(error.to_string().lines().map(str::to_owned));
    }
    let name = options.new_swarm;
    if ctx.saved_managers(name).await.is_some_and(|managers| !managers.contains(&migration.manager().destination)) {
        findings.blockers.push(format!("context {name:?} already exists: choose another name with --new-swarm"));
    }
    report::show(ctx, &migration.record.swarm, &findings)?;
    report::show_downtime(ctx, &migration.record.swarm)?;
    report::require_no_blockers(&findings).map_err(&unchanged)?;
    if options.plan {
        return Ok(None);
    }

    let setups = setups?;
    let installations = migration.nodes().zip(&setups).map(|((_, machine), setup)| machine.set_up(ctx, setup));
    run_all(MAX_PARALLEL, installations).await.map_err(&unchanged)?;
    // Open the tunnel to the new daemon now, before the outage begins, because the SSH login may prompt or fail.
    ctx.client().server_name().await.map_err(|error| unchanged(error.into()))?;

    ctx.step("Saving Docker's state on every node")?;
    let interrupted = with_advice(
        "The services are running, but the Docker nodes may still have the availability \"pause\". Run the same \
         command again to continue, or add --undo to cancel the migration.",
    );
    migration.save(Phase::Preparing).await.map_err(&unchanged)?;
    if let Err(error) = save_state(ctx, options, &mut migration).await {
        return Err(if cancel(&migration).await.is_ok() { unchanged(error) } else { interrupted(error) });
    }
    migration.save(Phase::Switching).await.map_err(interrupted)?;
    Ok(Some(migration))
}

/// Inspects a node, and runs the checks that only a migration needs.
async fn inspect(ctx: &dyn Context, member: &Member, machine: &Machine) -> Result<Facts, CommandError> {
    let facts = machine.inspect(ctx).await?.without_docker_swarm();
    Host::Remote(machine).step("pass the checks", &["check", &member.state_directory], b"").await?;
    Ok(facts)
}

/// Reverts the changes of [`Phase::Preparing`].
pub(super) async fn cancel(migration: &Migration) -> Result<(), CommandError> {
    migration.set_availability("active").await?;
    migration.finish("discard").await
}

/// Reads the swarm, and connects to its nodes.
async fn discover(
    ctx: &dyn Context,
    options: &Options<'_>,
    manager: Machine,
    mut unlock_key: Option<Key>,
) -> Result<Migration, CommandError> {
    let host = Host::Remote(&manager);
    let info = host.manager_info().await?;
    if !host.get::<ClusterInfo>("/swarm").await?.spec.encryption_config.auto_lock_managers {
        unlock_key = None;
    } else if unlock_key.is_none() {
        unlock_key = Some(ask_unlock_key(ctx).await?);
    }
    let swarm = host.read_swarm(&info.state_directory(), unlock_key.as_ref()).await?;
    if swarm.nodes.len() > MAX_NODES {
        return Err(CommandError::text(format!(
            "cannot migrate a Docker swarm of more than {MAX_NODES} nodes in place: use `swarmlite migrate export`"
        )));
    }
    require_healthy(&swarm.nodes)?;
    let member = |node: &Node| {
        // Prefer a manager's control address, because its `status.addr` may be 0.0.0.0 or 127.0.0.1.
        let control = node.manager_status.as_ref().and_then(|manager| manager.addr.parse::<SocketAddr>().ok());
        let address = control.map(|control| control.ip()).or_else(|| node.status.addr.parse().ok());
        let destination = address.map(|address| manager.destination.with_host(address).to_string());
        Member { node: node.clone(), destination: destination.unwrap_or_default(), ..Member::default() }
    };
    let mut members: Vec<Member> = swarm.nodes.iter().map(member).collect();
    members.sort_by_key(|member| member.node.id != info.swarm.node_id);
    let key = unlock_key.unwrap_or_else(|| Key::generate(&seams::real::OsRand));
    let mut migration = Migration::connect(ctx, manager, options, Record { swarm, members }, key).await?;
    let described = run_all(MAX_PARALLEL, migration.nodes().map(|(member, machine)| describe(&member.node, machine)));
    migration.record.members = described.await?;
    read_inventories(&mut migration).await?;
    Ok(migration)
}

/// Fails unless all nodes of the Docker swarm are ready, and all its managers are reachable.
pub(super) fn require_healthy(nodes: &[Node]) -> Result<(), CommandError> {
    let advise = |problem| format!("{problem}: bring the node back, or remove it with `docker node rm`");
    let problems: Vec<String> = nodes.iter().filter_map(health_problem).map(advise).collect();
    if problems.is_empty() { Ok(()) } else { Err(CommandError::text(problems.join("\n"))) }
}

/// Reads the addresses with which a node joined the Docker swarm.
async fn describe(node: &Node, machine: &Machine) -> Result<Member, CommandError> {
    let host = Host::Remote(machine);
    let info: EngineInfo = host.get("/info").await?;
    let path = format!("{}/docker-state.json", info.state_directory());
    let settings: Value = serde_json::from_slice(&host.read(&path).await?).map_err(|error| {
        machine.error(format!("cannot read {path}: {error}; make the node leave and rejoin the Docker swarm"))
    })?;
    let setting = |name: &str| settings[name].as_str().unwrap_or_default().to_owned();
    Ok(Member {
        node: node.clone(),
        destination: machine.destination.to_string(),
        state_directory: info.state_directory(),
        advertise_addr: node.manager_status.as_ref().map_or(info.swarm.node_addr, |manager| manager.addr.clone()),
        listen_addr: setting("ListenAddr"),
        data_path_addr: setting("DataPathAddr"),
    })
}

async fn read_inventories(migration: &mut Migration) -> Result<(), CommandError> {
    let inventories =
        run_all(MAX_PARALLEL, migration.nodes().map(|(_, machine)| Host::Remote(machine).inventory())).await?;
    let ids = migration.record.members.iter().map(|member| member.node.id.clone());
    migration.record.swarm.inventories = ids.zip(inventories).collect();
    Ok(())
}

fn check(ctx: &dyn Context, options: &Options<'_>, swarm: &mut DockerSwarm) -> Findings {
    let mut findings = report::check(ctx, swarm);
    for volume in std::mem::take(&mut findings.anonymous_volumes) {
        if options.ignore_anonymous_volumes {
            findings.differences.push(volume);
        } else {
            findings.blockers.push(volume + ": copy it to a named volume, or pass --ignore-anonymous-volumes");
        }
    }
    for rule in std::mem::take(&mut findings.firewall_rules) {
        if options.ignore_firewall_rules {
            findings.warnings.push(rule);
        } else {
            findings
                .blockers
                .push(rule + "; once the rules are right, pass --ignore-firewall-rules if this line remains");
        }
    }
    findings
}

/// Copies the state directory of every running node, and updates `migration.record` to match the copies.
///
/// The nodes are paused first, so that Docker cannot move tasks. The pause is part of the copied state, so the nodes
/// start out paused if an undo restores the copies. When all copies are complete, each node compares its copy with its
/// live state. If no node finds a difference, the copies form a crash-consistent snapshot of the whole swarm.
async fn save_state(ctx: &dyn Context, options: &Options<'_>, migration: &mut Migration) -> Result<(), CommandError> {
    let specs = |nodes: &[Node]| -> std::collections::BTreeMap<_, _> {
        nodes.iter().map(|node| (node.id.clone(), node.spec.clone())).collect::<BTreeMap<_, _>>()
    };
    let changed =
        || CommandError::text("another client added, removed or updated a Docker node: run the command again");
    if specs(&Host::Remote(migration.manager()).get::<Vec<Node>>("/nodes").await?)
        != specs(&migration.record.swarm.nodes)
    {
        return Err(changed());
    }
    migration.set_availability("pause").await?;
    read_inventories(migration).await?;
    for _ in 0..SAVE_ATTEMPTS {
        migration.everywhere("copy Docker's state", "save", "").await?;
        let directory = &migration.record.members[0].state_directory;
        let current = Host::Remote(migration.manager()).read_swarm(directory, migration.unlock_key()).await?;
        let changes = migration.everywhere("verify the copy", "confirm_saved", &migration.task_database_key()).await?;
        if changes.iter().all(String::is_empty) {
            require_healthy(&current.nodes)?;
            if current.nodes.iter().any(|node| node.spec.availability == "active") {
                return Err(changed());
            }
            let swarm = &mut migration.record.swarm;
            *swarm = DockerSwarm { nodes: swarm.nodes.clone(), inventories: swarm.inventories.clone(), ..current };
            return report::require_no_blockers(&check(ctx, options, swarm));
        }
    }
    Err(CommandError::text(
        "the state of the Docker swarm keeps changing: stop the tools that update it, and try again",
    ))
}
