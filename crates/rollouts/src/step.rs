//! Turns a verdict into the leader's transaction.

use crate::addresses;
use crate::assess::Assessor;
use crate::data_change::{DataPlan, DataRound, new_handovers};
use crate::defaults::{UnsetOptions, mark};
use crate::newer::{replaced_specs, returning};
use crate::probes::{ProbePlan, ProbeRound};
use crate::restore::{Restoration, is_current_data};
use crate::verdict::{Judgment, Verdict, judge};
use crate::{first_run, route_watch};
use control::change::stop::services_of;
use control::load::SharedLoad;
use control::{STACK_RECORD_PREFIX, stack_record};
use model::{
    AuditEntry, Config, DependencyKind, DeploymentPolicy, KeptReason, PayloadId, Rollout, RolloutFailure, RolloutState,
    RouteAnswer, STACK_LABEL, Service, ServiceChange, ServiceId, ServiceName, ServiceSpec, StackRollouts, Timestamp,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::{Change, Object, Snapshot, Transaction};

/// The leader's observations of a stack that are not stored. A new leader asks the nodes again.
#[derive(Default)]
pub struct Observations {
    /// The latest round of probes.
    pub routes: Option<ProbeRound>,
    /// The latest answers about changed data.
    pub data: Option<DataRound>,
    /// Whether the nodes are being asked. No step asks them again meanwhile.
    pub is_pending: bool,
    /// The errors that the proxies have counted.
    pub load: SharedLoad,
}

/// The leader's next action for a stack.
pub enum Step {
    /// Propose a transaction. If it concerns a deployment, it leads to this state.
    Commit(Transaction, Option<RolloutState>),
    /// Probe the routes, and add the result to the observations.
    ProbeRoutes(ProbePlan),
    /// Ask whether services have changed their data, and add the result to the observations.
    ExamineData(DataPlan),
}

fn is_active(record: &Config) -> bool {
    record.rollouts.as_ref().is_some_and(|rollouts| rollouts.active_state().is_some())
}

fn stacks(state: &Snapshot, selects: fn(&StackRollouts) -> bool) -> Vec<String> {
    let records = state.configs().filter(|config| config.rollouts.as_deref().is_some_and(selects));
    records
        .filter_map(|record| record.spec.name.as_str().strip_prefix(STACK_RECORD_PREFIX))
        .map(str::to_owned)
        .collect()
}

/// Returns the stacks whose deployments have no final outcome yet.
pub fn active_stacks(state: &Snapshot) -> Vec<String> {
    stacks(state, |all| all.active_state().is_some())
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

/// Returns the stacks that have a deployment to judge, or routes or a first run to watch.
pub fn observed_stacks(state: &Snapshot) -> Vec<String> {
    stacks(state, |all| all.active_state().is_some() || !all.routes.is_empty() || first_run::is_awaited(all))
}

/// Returns the next step for a stack, or `None` if there is nothing to do yet.
pub fn next_step(
    state: &Snapshot,
    stack: &str,
    observed: &Observations,
    new_id: &dyn Fn() -> ServiceId,
    now: Timestamp,
) -> Option<Step> {
    // A rollback with data is judged once its services may start.
    let record =
        stack_record(state, stack).filter(|_| control::volume_location::holding_restore(state, stack).is_none())?;
    let stored = record.rollouts.as_deref()?;
    let (rollout, round) = (&stored.latest, observed.routes.as_ref().filter(|round| round.index > stored.latest.index));
    let routes = round.map(|round| round.update(&stored.routes, &rollout.answered));
    if let Some(routes) = routes.filter(|routes| *routes != stored.routes) {
        let all = StackRollouts { routes, ..stored.clone() };
        return Some(Step::Commit(update_record(&record, all, Vec::new(), now), None));
    }
    let probe_if = |is_due: bool| {
        (is_due && !observed.is_pending).then(|| Step::ProbeRoutes(ProbePlan::new(state, stack, rollout, now)))
    };
    if rollout.record_version == record.data_version
        && let Some(proven) = first_run::prove(state, stored, now)
    {
        return Some(Step::Commit(update_record(&record, proven, Vec::new(), now), None));
    }
    if stored.active_state().is_none() {
        return probe_if(route_watch::is_due(state, &stored.routes, round, &observed.load, now));
    }
    let handovers = rollout.restore.as_ref().map(|point| new_handovers(state, point)).unwrap_or_default();
    if !handovers.is_empty() && rollout.policy.rolls_back_stack {
        let mut all = stored.clone();
        all.latest.restore.iter_mut().for_each(|point| point.handed_over_at.extend(handovers.clone()));
        return Some(Step::Commit(update_record(&record, all, Vec::new(), now), None));
    }
    let is_superseded = rollout.record_version != record.data_version;
    let judged = (!is_superseded).then(|| judge(&Assessor::new(state, rollout, now), stack, round, &stored.routes));
    let verdict = match judged {
        Some(Judgment { verdict: None, needs_probes }) => return probe_if(needs_probes),
        judged => judged.and_then(|judged| judged.verdict),
    };
    let commit = |(transaction, outcome)| Step::Commit(transaction, Some(outcome));
    let Some(verdict) = verdict else { return conclude(state, stack, &record, None, now).map(commit) };
    let earlier = stored.versions.get(&rollout.version).map_or(&[][..], |outcome| &outcome.failures);
    let needs_newer = returning(&Assessor::new(state, rollout, now), &verdict.failures, earlier);
    // The other services may only have lacked these, so they are judged again before anything else is undone.
    if !verdict.were_routes_broken
        && let Some(step) = return_to_newer(state, &record, &needs_newer, &verdict.failures, now)
    {
        return Some(commit(step));
    }
    let may_roll_back = verdict.may_roll_back && rollout.policy.rolls_back_stack;
    if let Some(point) = rollout.restore.as_ref().filter(|_| may_roll_back && !verdict.changes_work) {
        let plan = || DataPlan::new(state, point, now).filter(|_| !rollout.is_manual_rollback);
        let unchanged = match observed.data.as_ref().filter(|round| round.is_current(rollout.index, now)) {
            Some(round) => round.unchanged.clone(),
            None => match plan() {
                Some(plan) => return (!observed.is_pending).then_some(Step::ExamineData(plan)),
                None => BTreeSet::new(),
            },
        };
        if let Some(step) = roll_back(state, stack, &record, &verdict, &unchanged, new_id, now) {
            return Some(commit(step));
        }
    }
    conclude(state, stack, &record, Some(verdict), now).map(commit)
}

/// Gives services the `specs` that they had before the rollback that has ended with `failures`, and judges it again.
fn return_to_newer(
    state: &Snapshot,
    record: &Config,
    specs: &[&ServiceSpec],
    failures: &[RolloutFailure],
    now: Timestamp,
) -> Option<(Transaction, RolloutState)> {
    let Restoration { draft, restored, .. } = Restoration::of_newer(state, specs, now);
    let mut all = record.rollouts.as_deref().filter(|_| !restored.is_empty())?.clone();
    let outcome = all.versions.entry(all.latest.version).or_default();
    for name in restored.keys() {
        all.latest.newer.remove(name);
        // An inherited restore point may have the very image that has failed.
        all.latest.restore.iter_mut().for_each(|point| _ = point.services.remove(name));
        outcome.kept.push((name.to_string(), KeptReason::ConvertedData));
        outcome.needs_newer.insert(name.clone());
    }
    outcome.failures.extend(failures.iter().filter(|failure| restored.contains_key(&failure.service)).map(|failure| {
        RolloutFailure { cause: format!("with its earlier image, {}", failure.cause), ..failure.clone() }
    }));
    (all.latest.started_at, all.latest.index) = (now, state.index());
    let (mut tx, outcome) = (draft.merged(now), all.active_state()?);
    tx.update(Config { rollouts: Some(Arc::new(all)), ..record.clone() });
    tx.encode().is_ok().then_some((tx, outcome))
}

/// Stores the verdict. A deployment without one was superseded.
fn conclude(
    state: &Snapshot,
    stack: &str,
    record: &Config,
    verdict: Option<Verdict>,
    now: Timestamp,
) -> Option<(Transaction, RolloutState)> {
    let stored = record.rollouts.as_deref()?;
    let is_returning = stored.active_state()? == RolloutState::RollingBack;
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
        Some(verdict) if verdict.failures.is_empty() && outcome.needs_newer.is_empty() => RolloutState::Succeeded,
        Some(_) => RolloutState::Failed,
    };
    // A rollback restores specs that have run before.
    let is_untried = !is_returning && !all.latest.is_manual_rollback && first_run::is_untried(state, &all.latest);
    if verdict.as_ref().is_none_or(|verdict| verdict.changes_work && !is_untried) {
        outcome.has_worked |= ended == RolloutState::Succeeded || verdict.is_some() && all.latest.is_unproven;
        (all.latest.is_unproven, all.latest.restore) = (false, None);
    }
    if ended == RolloutState::Succeeded {
        let broken = add_broken_services(state, &mut all.latest, now);
        if !broken.is_empty() {
            return Some((update_record(record, all, broken, now), RolloutState::InProgress));
        }
        // The application may take a page away later, which is no outage.
        all.latest.pages.clear();
    }
    if is_untried {
        first_run::watch(state, &mut all.latest);
    }
    outcome.state = Some(ended);
    outcome.failures.extend(verdict.into_iter().flat_map(|verdict| verdict.failures));
    let failure = outcome.failures.first().filter(|_| matches!(ended, RolloutState::Failed | RolloutState::RolledBack));
    let audit_entry = failure.map(|failure| {
        let result = if ended == RolloutState::RolledBack { "was rolled back" } else { "failed" };
        let detail = format!("version {} {result}, because of service {}", stored.latest.version, failure.service);
        AuditEntry::failure(now, "stack deploy", stack, stack, detail)
    });
    // A version that no leader has judged counts as good only until a rollback to it fails.
    let unjudged = outcome.restored.filter(|_| ended == RolloutState::Failed);
    if let Some(target) = unjudged.and_then(|number| all.versions.get_mut(&number)) {
        target.state.get_or_insert(RolloutState::Failed);
    }
    let marked = services_of(state, stack).filter(|service| service.progress.rollout.is_some());
    // The errors that visitors got while tasks were replaced say nothing about the result.
    all.routes
        .iter_mut()
        .filter(|route| route.answer.is_some_and(RouteAnswer::is_answer))
        .for_each(|route| route.since = now);
    let retired = std::mem::take(&mut all.latest.retired).into_values().filter_map(|id| state.service(&id));
    let retired = Vec::from_iter(retired.filter(|_| ended == RolloutState::Succeeded));
    addresses::remember(&mut all.removed, retired.iter().map(|service| service.as_ref()));
    let marked = marked.filter(|service| retired.iter().all(|gone| gone.id != service.id));
    let mut tx = update_record(record, all, marked.map(unmarked).collect(), now);
    tx.audit.extend(audit_entry);
    for service in retired {
        tx.remove(&service.id, service.meta.version);
    }
    Some((tx, ended))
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

/// Returns `None` if the rollback does not fit into a transaction.
fn roll_back(
    state: &Snapshot,
    stack: &str,
    record: &Config,
    verdict: &Verdict,
    unchanged: &BTreeSet<ServiceName>,
    new_id: &dyn Fn() -> ServiceId,
    now: Timestamp,
) -> Option<(Transaction, RolloutState)> {
    let mut all = record.rollouts.as_deref()?.clone();
    let StackRollouts { versions, latest, routes, removed, restored_secrets } = &mut all;
    let point = latest.restore.as_ref()?;
    let mut restoration =
        Restoration::build(state, stack, (latest, point, removed), &verdict.failures, unchanged, new_id, now);
    let answering = routes.iter().filter(|route| route.answer.is_some_and(RouteAnswer::is_answer));
    restoration.keep_answering(stack, &answering.map(|route| &route.id).collect::<BTreeSet<_>>());
    let Restoration { draft, restored, kept, .. } = restoration;
    if draft.steps().iter().all(Transaction::is_empty) {
        // All changes stay, so the stack is not rolled back.
        versions.entry(latest.version).or_default().kept = kept;
        let record = Config { rollouts: Some(Arc::new(all)), ..record.clone() };
        return conclude(state, stack, &record, Some(verdict.clone()), now);
    }
    // Restored data has a new data version.
    let after = draft.snapshot();
    addresses::remember(removed, addresses::gone(state, &after, stack));
    let is_latest = |id: &PayloadId| after.dependency(&id.of).is_some_and(|own| own.data_version == id.version);
    restored_secrets.retain(|(id, _)| is_latest(id));
    let secrets =
        point.data.iter().filter(|(good, _)| good.of.kind() == DependencyKind::Secret && is_current_data(&after, good));
    restored_secrets.extend(secrets.filter_map(|(good, _)| Some((after.dependency(&good.of)?.payload_id(), now))));
    for id in versions.get_mut(&point.version).into_iter().flat_map(|good| &mut good.data) {
        if let Some(current) = after.dependency(&id.of).filter(|_| is_current_data(&after, id)) {
            *id = current.payload_id();
        }
    }
    let outcome = versions.entry(latest.version).or_default();
    (outcome.state, outcome.restored) = (Some(RolloutState::RollingBack), Some(point.version));
    outcome.failures.retain(|earlier| outcome.needs_newer.contains(&earlier.service));
    outcome.failures.extend(verdict.failures.iter().cloned());
    outcome.kept = kept;
    *latest = Rollout {
        started_at: now,
        index: state.index(),
        // A service that was failing before cannot fail the rollback.
        services: restored.into_iter().filter(|(name, _)| !point.failing.contains(name)).collect(),
        is_unproven: false,
        restore: None,
        retired: Default::default(),
        newer: replaced_specs(state, &after, stack),
        ..latest.clone()
    };
    let mut tx = draft.merged(now);
    tx.update(Config { rollouts: Some(Arc::new(all)), ..record.clone() });
    if tx.encode().is_ok() {
        return Some((tx, RolloutState::RollingBack));
    }
    // The good data can be larger than the data that replaced it. It then goes first, one object at a time.
    let has_data =
        |step: &&Transaction| step.changes.iter().any(|change| matches!(change, Change::Put(Object::Payload(_))));
    draft.steps().first().filter(has_data).map(|step| (step.clone(), RolloutState::InProgress))
}
