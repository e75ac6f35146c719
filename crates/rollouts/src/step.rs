//! Turns a verdict into the leader's transaction.

use crate::assess::Assessor;
use crate::defaults::{UnsetOptions, mark};
use crate::restore::{Restoration, is_current_data};
use crate::verdict::{Verdict, decide};
use control::change::stop::services_of;
use control::{STACK_RECORD_PREFIX, stack_record};
use model::{
    Config, DeploymentPolicy, Rollout, RolloutState, STACK_LABEL, Service, ServiceChange, ServiceId, StackRollouts,
    Timestamp,
};
use std::sync::Arc;
use store::{Change, Object, Snapshot, Transaction};

fn is_active(record: &Config) -> bool {
    record.rollouts.as_ref().is_some_and(|rollouts| rollouts.active_state().is_some())
}

/// Returns the stacks whose deployments have no final outcome yet.
pub fn active_stacks(state: &Snapshot) -> Vec<String> {
    let records = state.configs().filter(|config| is_active(config));
    records
        .filter_map(|record| record.spec.name.as_str().strip_prefix(STACK_RECORD_PREFIX))
        .map(str::to_owned)
        .collect()
}

fn unmarked(service: &Service) -> Service {
    let mut service = service.clone();
    service.progress.rollout = None;
    service
}

/// Ends the deployment's settings for a service that nothing judges any longer, as after the removal of its record.
pub fn release_abandoned(state: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let record = |service: &Service| stack_record(state, service.spec.labels.get(STACK_LABEL)?);
    let abandoned =
        state.services().find(|s| s.progress.rollout.is_some() && !record(s).is_some_and(|r| is_active(&r)))?;
    let mut tx = Transaction::new(now);
    tx.update(unmarked(abandoned));
    Some(tx)
}

/// Returns the next transaction of a stack's deployment, with the state that it leads to. Returns `None` while the
/// outcome is uncertain.
pub fn next_step(
    state: &Snapshot,
    stack: &str,
    new_id: &dyn Fn() -> ServiceId,
    now: Timestamp,
) -> Option<(Transaction, RolloutState)> {
    let record = stack_record(state, stack)?;
    let stored = record.rollouts.as_deref()?;
    let is_returning = stored.active_state()? == RolloutState::RollingBack;
    let is_superseded = stored.latest.record_version != record.data_version;
    let verdict = if is_superseded { None } else { Some(decide(&Assessor::new(state, &stored.latest, now))?) };
    if let Some(verdict) =
        verdict.as_ref().filter(|v| !v.changes_work && v.may_roll_back && stored.latest.policy.rolls_back_stack)
        && let Some(step) = roll_back(state, stack, &record, verdict, new_id, now)
    {
        return Some(step);
    }
    let mut all = stored.clone();
    let outcome = all.versions.entry(all.latest.version).or_default();
    // A service that another command has changed proves nothing about this version.
    let mut judged = all.latest.services.keys().filter_map(|name| state.service_named(name));
    let is_overridden =
        !is_returning && all.latest.policy.rolls_back_stack && judged.any(|s| s.progress.rollout.is_none());
    let verdict = verdict.filter(|verdict| !(is_overridden && verdict.failures.is_empty()));
    let ended = match &verdict {
        None => RolloutState::Superseded,
        Some(verdict) if is_returning && verdict.changes_work => RolloutState::RolledBack,
        Some(verdict) if verdict.failures.is_empty() => RolloutState::Succeeded,
        Some(_) => RolloutState::Failed,
    };
    if verdict.as_ref().is_none_or(|verdict| verdict.changes_work) {
        outcome.has_worked |= ended == RolloutState::Succeeded || verdict.is_some() && all.latest.is_unproven;
        (all.latest.is_unproven, all.latest.restore) = (false, None);
    }
    if ended == RolloutState::Succeeded {
        let broken = add_broken_services(state, &mut all.latest, now);
        if !broken.is_empty() {
            return Some((update_record(&record, all, broken, now), RolloutState::InProgress));
        }
    }
    outcome.state = Some(ended);
    outcome.failures.extend(verdict.into_iter().flat_map(|verdict| verdict.failures));
    // A version that no leader has judged counts as good only until a rollback to it fails.
    let unjudged = outcome.restored.filter(|_| ended == RolloutState::Failed);
    if let Some(target) = unjudged.and_then(|number| all.versions.get_mut(&number)) {
        target.state.get_or_insert(RolloutState::Failed);
    }
    let marked = services_of(state, stack).filter(|service| service.progress.rollout.is_some());
    Some((update_record(&record, all, marked.map(unmarked).collect(), now), ended))
}

/// Extends the deployment to the unchanged services that have stopped working. Returns them with their marks, whose
/// commit starts their timeout.
fn add_broken_services(state: &Snapshot, rollout: &mut Rollout, now: Timestamp) -> Vec<Service> {
    let mut broken = Vec::from_iter(Assessor::new(state, rollout, now).broken_services().cloned());
    for service in &mut broken {
        rollout.watched.remove(&service.spec.name);
        rollout.services.insert(service.spec.name.clone(), ServiceChange::Unchanged);
        mark(state, service, DeploymentPolicy::STACK_DEPLOY, UnsetOptions::default(), false, now);
    }
    broken
}

/// Returns a transaction that stores `all` in the record. It also updates `services` if they fit.
fn update_record(record: &Config, all: StackRollouts, services: Vec<Service>, now: Timestamp) -> Transaction {
    let mut tx = Transaction::new(now);
    tx.update(Config { rollouts: Some(Arc::new(all)), ..record.clone() });
    let record_only = tx.clone();
    for service in services {
        tx.update(service);
    }
    if tx.encode().is_ok() { tx } else { record_only }
}

/// Returns `None` if there is no version in which a failed service worked, or if it does not fit into a transaction.
fn roll_back(
    state: &Snapshot,
    stack: &str,
    record: &Config,
    verdict: &Verdict,
    new_id: &dyn Fn() -> ServiceId,
    now: Timestamp,
) -> Option<(Transaction, RolloutState)> {
    let StackRollouts { mut versions, latest } = record.rollouts.as_deref()?.clone();
    let point = latest.restore.as_ref()?;
    let earlier =
        versions.get(&point.version).filter(|outcome| !outcome.has_worked).map_or(&[][..], |outcome| &outcome.failures);
    if verdict.failures.iter().all(|failure| earlier.iter().any(|earlier| earlier.service == failure.service)) {
        return None;
    }
    let Restoration { draft, restored, kept, .. } =
        Restoration::build(state, stack, (&latest, point), &verdict.failures, new_id, now);
    // Restored data has a new data version.
    let after = draft.snapshot();
    for id in versions.get_mut(&point.version).into_iter().flat_map(|good| &mut good.data) {
        if let Some(current) = after.dependency(&id.of).filter(|_| is_current_data(&after, id)) {
            *id = current.payload_id();
        }
    }
    let outcome = versions.entry(latest.version).or_default();
    (outcome.state, outcome.restored) = (Some(RolloutState::RollingBack), Some(point.version));
    (outcome.failures, outcome.kept) = (verdict.failures.clone(), kept);
    let latest = Rollout {
        started_at: now,
        index: state.index(),
        services: restored,
        is_unproven: false,
        restore: None,
        ..latest
    };
    let mut tx = draft.merged(now);
    tx.update(Config { rollouts: Some(Arc::new(StackRollouts { versions, latest })), ..record.clone() });
    if tx.encode().is_ok() {
        return Some((tx, RolloutState::RollingBack));
    }
    // The good data can be larger than the data that replaced it. It then goes first, one object at a time.
    let has_data =
        |step: &&Transaction| step.changes.iter().any(|change| matches!(change, Change::Put(Object::Payload(_))));
    draft.steps().first().filter(has_data).map(|step| (step.clone(), RolloutState::InProgress))
}
