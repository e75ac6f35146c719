//! Checks whether a Docker swarm can be migrated, and reports the effects of the migration.

use crate::context::Context;
use convert::import::Rehearsal;
use deploy::CommandError;
use docker_api::{Failure, Service, ServiceSpec};
use migrate::{DockerSwarm, Findings, NodeIds};
use std::collections::{BTreeMap, BTreeSet};

/// Docker's default for `--stop-grace-period`.
const DEFAULT_GRACE_SECONDS: u64 = 10;
/// An estimate of the time for the nodes to leave the Docker swarm and form the Swarmlite swarm.
const SWITCH_SECONDS: usize = 10;

/// Runs all checks, including a trial import into an in-memory swarm. If a service's previous spec (its rollback
/// target) cannot be imported, that spec is removed from `swarm`.
pub(super) fn check(ctx: &dyn Context, swarm: &mut DockerSwarm) -> Findings {
    let mut findings = Findings::of(swarm);
    let reason = |failure: Failure| docker_api::client::without_rpc_prefix(&failure.message);
    let rehearsal = match Rehearsal::new(swarm.init_request(), ctx.unix_now()) {
        Ok(rehearsal) => rehearsal,
        Err(failure) => {
            let remedy = "change the settings with `docker swarm update`, or deploy your stacks to a new swarm";
            findings.blockers.push(format!("swarm settings: {}; {remedy}", reason(failure)));
            return findings;
        }
    };
    for request in swarm.dependency_requests() {
        let label = request.label();
        findings.blockers.extend(rehearsal.import(request).err().map(|error| format!("{label}: {}", reason(error))));
    }
    let ids: NodeIds = swarm.nodes.iter().map(|node| (node.id.clone(), node.id.clone())).collect();
    for index in 0..swarm.services.len() {
        let import = |swarm: &DockerSwarm| rehearsal.import(swarm.service_request(&swarm.services[index], &ids));
        let Err(first) = import(swarm) else { continue };
        swarm.services[index].previous_spec = None;
        let name = &swarm.services[index].spec.name;
        match import(swarm) {
            Ok(()) => findings.differences.push(format!(
                "service {name} cannot be rolled back after the migration: its previous spec cannot be imported: {}",
                reason(first)
            )),
            Err(failure) => findings.blockers.push(format!("service {name}: {}", reason(failure))),
        }
    }
    findings
}

/// Returns the spec that each service has directly after its import, by service ID.
pub(super) fn imported_specs(
    ctx: &dyn Context,
    swarm: &DockerSwarm,
    ids: &NodeIds,
) -> Result<BTreeMap<String, ServiceSpec>, CommandError> {
    let specs = || {
        let rehearsal = Rehearsal::new(swarm.init_request(), ctx.unix_now())?;
        let services = swarm.services.iter().map(|service| swarm.service_request(service, ids));
        swarm.dependency_requests().into_iter().chain(services).try_for_each(|request| rehearsal.import(request))?;
        Ok(swarm
            .services
            .iter()
            .filter_map(|s| Some((s.id.clone(), rehearsal.service_spec(&s.id)?)))
            .collect::<BTreeMap<_, _>>())
    };
    specs().map_err(|failure: Failure| CommandError::text(docker_api::client::without_rpc_prefix(&failure.message)))
}

/// Reports what is carried over, and what is different afterward.
pub(super) fn show(ctx: &dyn Context, swarm: &DockerSwarm, findings: &Findings) -> Result<(), CommandError> {
    let stacks: BTreeSet<_> =
        swarm.services.iter().filter_map(|service| service.spec.labels.get("com.docker.stack.namespace")).collect();
    let logins: BTreeSet<_> = swarm.logins.values().flatten().map(|login| &login.0).filter(|l| !l.is_empty()).collect();
    let counts = [
        (swarm.nodes.len(), "node"),
        (stacks.len(), "stack"),
        (swarm.services.len(), "service"),
        (swarm.own_networks().count(), "network"),
        (swarm.secrets.len(), "secret"),
        (swarm.configs.len(), "config"),
        (logins.len(), "registry login"),
    ];
    let counts = counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    let sections = [
        ("Carried over", &vec![counts.join(", ")]),
        ("Tasks after the migration", &findings.tasks),
        ("Data on the nodes", &findings.data),
        ("Differences", &findings.differences),
        ("Warnings", &findings.warnings),
    ];
    for (heading, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
        ctx.step(&format!("{heading}:\n  {}\n", lines.join("\n  ")))?;
    }
    Ok(())
}

/// Reports an estimate of the downtime: [`SWITCH_SECONDS`] plus two seconds for each container on the busiest node.
pub(super) fn show_downtime(ctx: &dyn Context, swarm: &DockerSwarm) -> Result<(), CommandError> {
    let mut containers: BTreeMap<&str, usize> = BTreeMap::new();
    for task in swarm.tasks.iter().filter(|task| task.status.state == "running") {
        *containers.entry(&task.node_id).or_default() += 1;
    }
    let switch = SWITCH_SECONDS + 2 * containers.into_values().max().unwrap_or(0);
    let grace = swarm.services.iter().map(grace_seconds).max().unwrap_or(0);
    ctx.step(&format!(
        "Expected downtime:\n  about {switch} s, plus the time that containers take to stop (at most {grace} s) and to \
         become healthy\n"
    ))
}

/// Returns how long a service's containers may take to stop.
pub(super) fn grace_seconds(service: &Service) -> u64 {
    let period = service.spec.task_template.container_spec.as_ref().and_then(|c| c.stop_grace_period?.to_std());
    period.map_or(DEFAULT_GRACE_SECONDS, |period| period.as_secs() + u64::from(period.subsec_nanos() > 0))
}

/// Fails with the list of blockers, if there are any.
pub(super) fn require_no_blockers(findings: &Findings) -> Result<(), CommandError> {
    match &findings.blockers[..] {
        [] => Ok(()),
        blockers => Err(CommandError::text(format!("Cannot migrate the swarm:\n  {}", blockers.join("\n  ")))),
    }
}
