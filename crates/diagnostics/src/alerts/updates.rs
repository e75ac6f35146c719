//! The alert rules for changes to a service that wait, or that the swarm has given up without pausing the update.

use super::condition::{AlertKind, Condition, STARTUP_GRACE, long_delay};
use super::services::ROLLBACK_ALERT_DURATION;
use control::allocator::endpoint::missing_ports;
use control::canary::{CanaryPhase, CanaryStatus};
use control::orchestrator::rebalance;
use control::planning::dirty::SpecMatchCache;
use control::{STACK_RECORD_PREFIX, unmet_dependency};
use model::{RolloutFailure, RolloutState, Service, SlotKey, StackRollouts, Task, TaskState, Timestamp, UpdateState};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// Returns the problems of a service's latest change.
pub(super) fn conditions(snapshot: &Snapshot, service: &Service, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let update = if service.spec.mode.is_job() {
        None
    } else if service.progress.waits.is_some() {
        deferred_update(snapshot, service, delay)
    } else if service.active_canary().is_some() {
        waiting_canary(snapshot, service, delay, now)
    } else {
        unfinished_replacement(snapshot, service, delay, now)
    };
    [update, missing_port(service, delay), aborted_rebalance(snapshot, service, now)].into_iter().flatten().collect()
}

/// Returns the conditions of the secrets to which a rollback has given their old values. The user may have replaced
/// them because they leaked, so each lasts for a day, or until the secret has another value.
pub(super) fn restored_secrets(snapshot: &Snapshot, now: Timestamp) -> impl Iterator<Item = Condition> {
    let all = snapshot.configs().filter_map(|record| record.rollouts.as_ref()).flat_map(|all| &all.restored_secrets);
    all.filter(move |(_, at)| now.since(*at) < ROLLBACK_ALERT_DURATION).filter_map(|(id, at)| {
        let name = snapshot.dependency(&id.of).filter(|secret| secret.data_version == id.version)?.spec.name;
        let summary = format!(
            "secret {name} has its old value again, because its stack failed with the new one; if the old value has \
             leaked, replace it with `swarmlite secret update {name}`"
        );
        let condition = Condition::new(AlertKind::UpdateFailed.key(&format!("secret {name}")), summary, Duration::ZERO);
        Some(Condition { since: Some(*at), ..condition })
    })
}

/// Returns the conditions of the services that have caused a stack's rollback, but have no update to show it: a job,
/// which is restored without a run, and a new service, which is removed.
pub(super) fn failed_without_update(snapshot: &Snapshot, now: Timestamp) -> Vec<Condition> {
    let mut all = Vec::new();
    for record in snapshot.configs() {
        let stack = record.spec.name.as_str().strip_prefix(STACK_RECORD_PREFIX);
        let Some((stack, StackRollouts { versions, latest, .. })) = stack.zip(record.rollouts.as_deref()) else {
            continue;
        };
        let Some(outcome) = versions.get(&latest.version) else { continue };
        let is_recent = matches!(outcome.state, Some(RolloutState::RollingBack | RolloutState::RolledBack))
            && now.since(latest.started_at) < ROLLBACK_ALERT_DURATION;
        if !is_recent || snapshot.cluster().is_some_and(|cluster| cluster.stack_copies.contains_key(stack)) {
            continue;
        }
        for RolloutFailure { service: name, cause, .. } in &outcome.failures {
            if snapshot.service_named(name).is_none_or(|service| service.progress.is_run_skipped) {
                let summary = format!("service {name}: its stack was rolled back: {cause}");
                let condition = Condition::new(AlertKind::UpdateFailed.key(name.as_str()), summary, Duration::ZERO);
                all.push(Condition { since: Some(latest.started_at), ..condition });
            }
        }
    }
    all
}

/// Returns the condition of an update that waits for a dependency. A new service that waits has no running replica, and
/// is reported as degraded instead.
fn deferred_update(snapshot: &Snapshot, service: &Service, delay: Duration) -> Option<Condition> {
    service.revision_before_pending_change()?;
    let name = service.spec.name.as_str();
    let summary = format!("the update of service {name} is {}", unmet_dependency(snapshot, service)?);
    let condition = Condition::new(AlertKind::UpdateStuck.key(name), summary, STARTUP_GRACE.max(delay));
    Some(Condition { since: Some(service.meta.updated_at), ..condition })
}

fn waiting_canary(snapshot: &Snapshot, service: &Service, delay: Duration, now: Timestamp) -> Option<Condition> {
    let (running_since, status) = (service.active_canary()?.running_since?, CanaryStatus::of(snapshot, service)?);
    let (since, state) = match status.phase {
        CanaryPhase::Waiting => (running_since, "is waiting for promotion"),
        CanaryPhase::Analyzing => {
            let policy = status.policy.auto_promotion?;
            let deadline = running_since.plus(policy.timeout.max(policy.after));
            (Some(deadline).filter(|at| *at <= now)?, "is still undecided after its analysis timed out")
        }
        CanaryPhase::Starting | CanaryPhase::Paused => return None,
    };
    let name = service.spec.name.as_str();
    let summary = format!(
        "the canary deployment of service {name} {state}; run `swarmlite service promote {name}` or \
         `swarmlite service rollback {name}`"
    );
    Some(Condition {
        since: Some(since),
        ..Condition::new(AlertKind::CanaryWaiting.key(name), summary, long_delay(delay))
    })
}

/// Returns the condition of a service with an old task whose replacement does not start or keeps failing. The old task
/// keeps running, so the service is not degraded.
fn unfinished_replacement(
    snapshot: &Snapshot,
    service: &Service,
    delay: Duration,
    now: Timestamp,
) -> Option<Condition> {
    let state = service.current_update().map(|update| update.state);
    if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
        return None;
    }
    let (name, specs) = (service.spec.name.as_str(), SpecMatchCache::default());
    let is_current = |task: &Task| specs.is_up_to_date(snapshot, service, task);
    let tasks = || snapshot.tasks_of_service(&service.id);
    let is_serving = |task: &Task| task.should_run() && task.status.state == TaskState::Running;
    let outdated = tasks().filter(|task| task.spec_version != service.spec_version && is_serving(task));
    let outdated: BTreeSet<SlotKey> = outdated.filter(|task| !is_current(task)).map(|task| task.slot_key()).collect();
    if outdated.is_empty() {
        return None;
    }
    let replacements = || tasks().filter(|task| outdated.contains(&task.slot_key()) && is_current(task));
    let starting = replacements().filter(|task| task.is_active() && task.status.state < TaskState::Running);
    if let Some(task) = starting.min_by_key(|task| task.meta.created_at)
        && now.since(task.meta.created_at) >= STARTUP_GRACE
    {
        let summary = format!("the update of service {name} is waiting for a task that does not start");
        return Some(Condition {
            since: Some(task.meta.created_at),
            task: Some(task.id.clone()),
            ..Condition::new(AlertKind::UpdateStuck.key(name), summary, STARTUP_GRACE.max(delay))
        });
    }
    let is_updating = matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted));
    let failed = replacements().filter(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    let task = failed.max_by_key(|task| task.meta.created_at).filter(|_| !is_updating)?;
    let summary = format!("service {name} still runs old tasks, because their replacements fail");
    Some(Condition { task: Some(task.id.clone()), ..Condition::new(AlertKind::UpdateFailed.key(name), summary, delay) })
}

fn missing_port(service: &Service, delay: Duration) -> Option<Condition> {
    let port = missing_ports(service).next().filter(|_| service.progress.waits.is_none())?;
    let name = service.spec.name.as_str();
    let summary = match port.published_port {
        0 => format!("a port of service {name} is not published, because no dynamic port is free"),
        number => format!("port {number} of service {name} is not published, because another service uses it"),
    };
    Some(Condition::new(AlertKind::UpdateStuck.key(name), summary, delay))
}

fn aborted_rebalance(snapshot: &Snapshot, service: &Service, now: Timestamp) -> Option<Condition> {
    let task = snapshot.task(service.progress.rebalance.as_ref()?.given_up.as_ref()?)?;
    let name = service.spec.name.as_str();
    let summary = format!("service {name}: {}", rebalance::status_line(service)?);
    let condition = Condition::new(AlertKind::UpdateFailed.key(name), summary, Duration::ZERO);
    (now.since(task.meta.created_at) < ROLLBACK_ALERT_DURATION)
        .then_some(Condition { since: Some(task.meta.created_at), ..condition })
}
