//! Commands are true: they exit with 0 exactly if they reached their goal, and change nothing if they are refused.

use crate::checks::progress::is_complete;
use crate::features::Feature;
use crate::finding::{Checked, fail_finally};
use crate::scenario::{Stack, original_name};
use crate::shell::Output;
use crate::snapshot::{Service, Snapshot, items, variable};
use crate::swarm::Swarm;
use serde_json::Value;
use std::collections::BTreeSet;
use swarmlite_tests::Outcome;

/// The condition that must hold when a command exits with 0.
pub(crate) enum Goal {
    /// The services have the releases of the file.
    Submitted(Stack),
    /// In addition, their tasks run. If the secret and the config are new, the tasks have them.
    Deployed { stack: Stack, has_new_secret: bool },
    /// The stack has no services. If `waits`, it has no running containers either.
    Removed { stack: String, waits: bool },
    /// The services are stopped, and have their specs. If `waits`, none of their tasks runs.
    Stopped { services: Vec<String>, waits: bool },
    /// The services are not stopped, and have their specs. If `waits`, those that were stopped have converged.
    Started { services: Vec<String>, waits: bool },
    /// A field of a service's or a node's spec has a value.
    Spec { name: String, pointer: &'static str, value: Value },
    /// An object of [`Snapshot::configuration`] has changed.
    Changed(String),
    /// A new operation of this kind has succeeded. Unless it `may_fail`, only a fault is a reason for a failure.
    Operation { volume: String, kind: &'static str, may_fail: bool },
    /// The command has printed these texts. It has no reason to fail while the swarm is healthy.
    Prints(Vec<String>),
    /// The effect depends on a history that the scenario does not track, so only the other promises apply.
    Unknown,
}

/// Checks the exit code of a command against the state right after it.
pub(crate) async fn check_exit(
    goal: &Goal,
    output: &Output,
    (before, now): (&Snapshot, &Snapshot),
    swarm: &Swarm,
    deleted_volumes: &BTreeSet<String>,
) -> Checked {
    let is_named = |volume: &String| output.text.contains(&format!("volume {volume} does not exist"));
    match (output.code, goal.check(output, (before, now), swarm).await) {
        (Some(0), Err(reason)) => {
            fail_finally("commands/false-success", format!("{reason}, but {}", output.describe()))
        }
        (Some(0), Ok(())) => Ok(()),
        // Linked volumes are handled together, so an operation rightly fails if the user has deleted one of them.
        (Some(1), Err(_)) if matches!(goal, Goal::Operation { .. }) && deleted_volumes.iter().any(is_named) => Ok(()),
        (_, Err(_))
            if matches!(
                goal,
                Goal::Prints(_)
                    | Goal::Stopped { .. }
                    | Goal::Started { waits: false, .. }
                    | Goal::Operation { may_fail: false, .. }
            ) && swarm.fault.is_none() =>
        {
            fail_finally("commands/succeeds", output.describe())
        }
        (_, Ok(())) if matches!(goal, Goal::Operation { .. }) && swarm.fault.is_none() => {
            fail_finally("commands/false-failure", format!("the operation succeeded, but {}", output.describe()))
        }
        _ => Ok(()),
    }
}

/// Fails if a deployment or a start that is still waiting has had nothing to wait for during a whole period.
pub(crate) async fn check_timeout(
    goal: &Goal,
    output: &Output,
    (earlier, now): (&Snapshot, &Snapshot),
    swarm: &Swarm,
) -> Checked {
    let subject = match goal {
        Goal::Deployed { stack, .. } => stack.name.clone(),
        Goal::Started { services, .. }
            if services.iter().filter_map(|name| now.service(name)).all(|s| is_complete(now, s)) =>
        {
            services.join(", ")
        }
        _ => return Ok(()),
    };
    let has_faulty_route = now.routes.iter().any(|route| items(&route["Problems"]).count() > 0);
    let is_quiet = earlier.activity() == now.activity() && swarm.fault.is_none() && !has_faulty_route;
    if output.code != Some(0) && is_quiet && goal.check(output, (earlier, now), swarm).await.is_ok() {
        return fail_finally("commands/false-failure", format!("{subject} had converged, but {}", output.describe()));
    }
    Ok(())
}

/// Fails if the configuration has changed or a task was restarted.
pub(crate) fn check_unchanged(check: &'static str, output: &Output, before: &Snapshot, after: &Snapshot) -> Checked {
    match changes(before, after) {
        changed if changed.is_empty() => Ok(()),
        changed => fail_finally(check, format!("{changed:?} changed, although {}", output.describe())),
    }
}

/// Returns the objects whose configuration differs, and the services that lost a running task. The history of a stack
/// is only a record, and copies may expire at any time.
pub(crate) fn changes(before: &Snapshot, after: &Snapshot) -> BTreeSet<String> {
    let (old, new) = (before.configuration(), after.configuration());
    let mut changed: BTreeSet<String> =
        old.keys().chain(new.keys()).filter(|k| old.get(*k) != new.get(*k)).cloned().collect();
    let restarted = before.services.iter().filter(|service| has_lost_task(service, before, after));
    changed.extend(restarted.map(|service| format!("the tasks of {}", service.name)));
    let expiring =
        before.copies.iter().filter_map(|copy| copy["Name"].as_str()).filter(|name| before.expires_soon(name));
    let ignored: Vec<&str> = expiring.chain(["swarmlite.stack."]).collect();
    changed.retain(|object| !ignored.iter().any(|name| object.contains(name)));
    changed
}

/// Returns whether a service that had no reason of its own to change has lost a running task.
pub(crate) fn has_lost_task(service: &Service, before: &Snapshot, after: &Snapshot) -> bool {
    let still_runs = |id: &str| after.services.iter().flat_map(Service::running).any(|task| task.id == id);
    let is_steady = is_complete(before, service) && !service.is_autoscaled() && !service.is_job();
    is_steady && !service.running().all(|task| still_runs(&task.id))
}

// === impl Goal ===

impl Goal {
    /// Returns whether the command deploys a release of the service that exits at its start.
    pub(crate) fn submits_broken_release(&self, service: &Service) -> bool {
        let (Goal::Submitted(stack) | Goal::Deployed { stack, .. }) = self else { return false };
        stack.name == service.stack
            && stack.services.iter().any(|own| own.is_broken && own.name == service.short_name())
    }

    async fn check(&self, output: &Output, (before, now): (&Snapshot, &Snapshot), swarm: &Swarm) -> Outcome<()> {
        let require = |holds: bool, reason: String| if holds { Ok(()) } else { Err(reason) };
        match self {
            Goal::Submitted(stack) => check_stack(stack, false, now),
            Goal::Deployed { stack, has_new_secret } => {
                check_stack(stack, true, now)?;
                if *has_new_secret { check_secrets(stack, now, swarm).await } else { Ok(()) }
            }
            Goal::Removed { stack, waits } => {
                let prefix = format!("{stack}_");
                let mut containers = now.containers().filter(|found| found.is_running && !swarm.is_faulty(found.node));
                require(now.services_of(stack).count() == 0, format!("{stack} has services"))?;
                require(!waits || !containers.any(|found| found.name.starts_with(&prefix)), format!("{stack} runs"))
            }
            Goal::Stopped { services, waits } => services.iter().try_for_each(|name| {
                let service = with_same_spec(name, before, now)?;
                require(service.is_stopped(), format!("{name} is not stopped"))?;
                require(!waits || now.live_tasks(service, swarm).count() == 0, format!("{name} runs"))
            }),
            Goal::Started { services, waits } => services.iter().try_for_each(|name| {
                let service = with_same_spec(name, before, now)?;
                let must_run = *waits && before.service(name).is_some_and(Service::is_stopped) && !service.can_sleep();
                require(!service.is_stopped(), format!("{name} is stopped"))?;
                require(!must_run || is_complete(now, service), format!("{name} has not converged"))
            }),
            Goal::Spec { name, pointer, value } => {
                let node = now.nodes.iter().find(|node| node.name == *name).map(|node| &node.json);
                let found =
                    now.service(name).map(|service| &service.json).or(node).and_then(|o| o["Spec"].pointer(pointer));
                require(found == Some(value), format!("{pointer} of {name} is {found:?}"))
            }
            Goal::Changed(object) => {
                let has_changed = before.configuration().get(object) != now.configuration().get(object);
                require(has_changed, format!("{object} is unchanged"))
            }
            Goal::Operation { volume, kind, .. } => {
                let is_new = |found: &&Value| !before.operations.iter().any(|old| old["ID"] == found["ID"]);
                let covers = |found: &Value| items(&found["Volumes"]).any(|covered| covered["Name"] == **volume);
                let mut operations = now.operations.iter().filter(is_new).filter(|found| found["Trigger"] == "user");
                let has_succeeded = operations.any(|o| o["Kind"] == *kind && o["Outcome"] == "succeeded" && covers(o));
                require(has_succeeded, format!("no {kind} of {volume} succeeded"))
            }
            Goal::Prints(texts) => {
                let is_printed = texts.iter().all(|text| output.text.contains(text)) || swarm.fault.is_some();
                require(output.code == Some(0) && is_printed, format!("one of {texts:?} is missing"))
            }
            Goal::Unknown => Ok(()),
        }
    }
}

/// Returns a service, unless its spec has changed. A release that fails at its start may be rolled back.
fn with_same_spec<'a>(name: &str, before: &Snapshot, now: &'a Snapshot) -> Outcome<&'a Service> {
    let key = format!("service {name}");
    let is_same = before.configuration().get(&key) == now.configuration().get(&key);
    now.service(name).filter(|service| is_same || service.has_broken_release()).ok_or(format!("{name} has changed"))
}

fn check_stack(stack: &Stack, must_run: bool, now: &Snapshot) -> Outcome<()> {
    let is_wanted = |found: &&Service| stack.services.iter().any(|wanted| wanted.name == found.short_name());
    if let Some(service) = now.services_of(&stack.name).find(|found| !is_wanted(found)) {
        return Err(format!("{} was not pruned", service.name));
    }
    let is_copy = stack.name != original_name(&stack.name);
    for wanted in stack.services.iter().filter(|service| !(is_copy && service.has(Feature::CronJob))) {
        let (name, release) = (format!("{}_{}", stack.name, wanted.name), wanted.release.to_string());
        let service = now.service(&name).ok_or(format!("{name} does not exist"))?;
        let is_rolled_back = !must_run && service.update_state().starts_with("rollback");
        if variable(service.template(), "RELEASE") != release && !is_rolled_back {
            return Err(format!("{name} does not have release {release}"));
        }
        // A service may fall asleep at any time, and a deployment does not wait for a stopped one.
        if !must_run || service.can_sleep() || service.is_stopped() {
            continue;
        }
        if !is_complete(now, service) {
            let tasks: Vec<String> = service.tasks.iter().map(|task| task.describe(service)).collect();
            return Err(format!("{name} has not converged ({}, {tasks:?})", service.json["UpdateStatus"]));
        }
    }
    Ok(())
}

async fn check_secrets(stack: &Stack, now: &Snapshot, swarm: &Swarm) -> Outcome<()> {
    for wanted in stack.services.iter().filter(|service| !service.is_job() && swarm.fault.is_none()) {
        let service = now.service(&format!("{}_{}", stack.name, wanted.name)).filter(|found| found.is_up_to_date());
        let revision = |is_used: bool| if is_used { stack.secret_revision.to_string() } else { "-".into() };
        let secret = revision(wanted.has(Feature::Secret) || wanted.has(Feature::SecretVariable));
        let expected = format!(" {secret} {}", revision(wanted.has(Feature::Config)));
        for (_, container) in service.into_iter().flat_map(|service| now.instances(service)) {
            // Without a health check, a task counts as running before it listens.
            if let Ok(identity) = container.request(swarm, "/").await
                && !identity.ends_with(&expected)
            {
                return Err(format!("{} is `{identity}`, without the revisions{expected}", container.name));
            }
            if let Ok(sent) = container.request(swarm, "/sent").await
                && !(sent.is_empty() || sent.ends_with(&format!("-{}", stack.secret_revision)))
            {
                return Err(format!("{} still has the file `{sent}`", container.name));
            }
        }
    }
    Ok(())
}
