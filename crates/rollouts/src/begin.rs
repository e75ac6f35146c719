//! The part of a deployment's transaction that hands it over to the leader.

use crate::addresses::{self, Removed};
use crate::assess::Assessor;
use crate::defaults::{UnsetOptions, mark, require_answers};
use crate::first_run;
use crate::newer::replaced_specs;
use crate::phase::Phase;
use crate::probes::{ProbeRound, routes_of};
use crate::reruns::Reruns;
use crate::route_check::routes_that_passed;
use crate::verdict::judge;
use control::change::service;
use control::change::service::with_new_run;
use control::change::stack_copy::is_in_stack;
use control::change::stop::services_of;
use control::stack_record;
use control::traffic_ports::{entrances, is_exposed};
use model::{
    Config, Dependency, DependencyKind, RestorePoint, Rollout, RolloutState, RouteAnswer, Service, ServiceChange,
    ServiceName, ServiceSpec, StackRollouts, Timestamp, VersionOutcome,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Kind, Snapshot, Transaction};

/// A request to judge a deployment.
pub struct RolloutRequest<'a> {
    /// The stack.
    pub stack: &'a str,
    /// The number of the deployed version.
    pub version: u64,
    /// The number of the version that it replaces, or 0.
    pub replaces: u64,
    /// The numbers of all recorded versions, if the deployment adds one.
    pub recorded: Option<&'a [u64]>,
    /// The services of the deployed version.
    pub services: BTreeMap<ServiceName, UnsetOptions>,
    /// The policy of the command.
    pub policy: model::DeploymentPolicy,
    /// The number of the earlier version that a user restores.
    pub restores: Option<u64>,
    /// How long the services may go without progress.
    pub timeout: Duration,
    /// The results of probing the stack's routes just before the deployment.
    pub answers: &'a ProbeRound,
    /// The services to remove if the deployment succeeds.
    pub retired: BTreeMap<ServiceName, model::ServiceId>,
    /// Whether one object changes without a Compose file, which is no reason to run another job.
    pub is_partial: bool,
    /// Tells whether the user may run a spec. The user can provoke the rollback that restores it.
    pub may_run: &'a dyn Fn(&ServiceSpec) -> bool,
}

/// Returns the secrets and configs of a stack, except its record.
fn data_of<'a>(snapshot: &'a Snapshot, stack: &'a str) -> impl Iterator<Item = Dependency> {
    let all = snapshot.objects_of(Kind::Secret).chain(snapshot.objects_of(Kind::Config)).filter_map(|o| o.dependency());
    all.filter(move |d| {
        is_in_stack(&d.spec.labels, stack) && !d.spec.name.as_str().starts_with(control::STACK_RECORD_PREFIX)
    })
}

/// Returns the last step of the deployment that turns `before` into `after`. It is empty if there is nothing new to
/// judge. Returns `None` if the stack has no record.
pub fn begin(before: &Snapshot, after: &Snapshot, request: &RolloutRequest<'_>, now: Timestamp) -> Option<Transaction> {
    let stack = request.stack;
    let record = stack_record(after, stack)?;
    let mut all = record.rollouts.as_deref().cloned().unwrap_or_default();
    let passed_before = |test| {
        let mut passed = routes_that_passed(after, stack, request.answers, &request.retired, test);
        // A node that has missed one call must not switch the check off.
        let unreached = all.routes.iter().filter(|route| request.answers.unreached.contains(&route.id));
        passed.extend(unreached.filter(|route| route.answer.is_some_and(test)).map(|route| route.id.clone()));
        passed
    };
    let mut rollout = Rollout {
        version: request.version,
        record_version: record.data_version,
        started_at: now,
        index: before.index(),
        timeout: request.timeout,
        policy: request.policy,
        restore: services_of(before, stack).next().map(|_| RestorePoint {
            version: all
                .versions
                .get(&request.replaces)
                .and_then(|replaced| replaced.restored)
                .unwrap_or(request.replaces),
            index: before.index(),
            at: now,
            ..RestorePoint::default()
        }),
        answered: passed_before(RouteAnswer::is_answer),
        pages: if before.is_upgraded() { passed_before(RouteAnswer::is_page) } else { BTreeSet::new() },
        retired: request.retired.clone(),
        ..Rollout::default()
    };
    let assessor = Assessor::new(before, &rollout, now);
    let failing = services_of(before, stack).filter(|old| assessor.is_failing(old)).map(|old| old.spec.name.clone());
    let failing = failing.collect::<BTreeSet<_>>();
    rollout.restore.iter_mut().for_each(|point| point.failing.clone_from(&failing));
    let is_same_version = (all.latest.version, all.latest.record_version) == (request.version, record.data_version);
    let was_active = all.active_state().is_some();
    take_over(before, request, &mut all, &mut rollout, now);
    let is_changed = add_changes(before, after, stack, &mut rollout);
    let mut tx = Transaction::new(now);
    if is_same_version && was_active && !is_changed {
        return Some(tx);
    }
    if request.restores.is_some() && request.policy.rolls_back_stack {
        (rollout.is_manual_rollback, rollout.newer) = (true, replaced_specs(before, after, stack));
        rollout.newer.retain(|_, spec| (request.may_run)(spec));
    }
    if let Some(restore) = &mut rollout.restore {
        restore.services.retain(|_, spec| spec.as_ref().is_none_or(request.may_run));
    }
    // The jobs of a version that has never worked may never have completed.
    let skips_jobs = request
        .restores
        .is_some_and(|number| all.versions.get(&number).is_none_or(|v| v.has_worked || v.state.is_none()));
    if request.policy.checks_routes {
        addresses::remember(&mut all.removed, addresses::gone(before, after, stack));
    }
    let judged = mark_services(before, after, request, (&rollout, &all.removed), skips_jobs, &mut tx);
    let was_proven = all.versions.get(&request.version).is_some_and(|v| v.state == Some(RolloutState::Succeeded));
    // Even a deployment that changes nothing succeeds only if no route fails.
    let has_errors = request.answers.routes_with(RouteAnswer::is_server_error).next().is_some();
    if judged.is_empty() && is_same_version && was_proven && !is_changed && !has_errors {
        return Some(tx);
    }
    // A deployment that only removes services has none to judge, but can break a route.
    let is_judged = !judged.is_empty() || has_errors || is_changed && !rollout.answered.is_empty();
    rollout.is_unproven = is_judged && (rollout.is_unproven || is_changed);
    rollout.restore = rollout.restore.filter(|_| rollout.is_unproven);
    let data = |state: &Snapshot| data_of(state, stack).map(|data| data.payload_id()).collect();
    all.versions.entry(request.replaces).or_insert_with(|| {
        // No leader has judged that version. It is no target for a rollback if this deployment has to repair it.
        let assessor = Assessor::new(before, &rollout, now);
        let is_broken = |old: &Service| {
            before.tasks_of_service(&old.id).any(|task| task.failures > 0) && !assessor.assess(old).phase.works()
        };
        let mut replaced = rollout.services.keys().filter_map(|name| before.service_named(name));
        VersionOutcome {
            state: replaced.any(|old| is_broken(old)).then_some(RolloutState::Failed),
            data: data(before),
            ..VersionOutcome::default()
        }
    });
    if let Some(recorded) = request.recorded {
        all.versions.retain(|number, _| recorded.contains(number));
    }
    // The client names the versions, and each one keeps configs from being pruned.
    while all.versions.len() > model::limits::STACK_VERSIONS_MAX {
        all.versions.pop_first();
    }
    let outcome = all.versions.entry(request.version).or_default();
    *outcome = VersionOutcome {
        state: Some(if is_judged { RolloutState::InProgress } else { RolloutState::Succeeded }),
        has_worked: outcome.has_worked || !is_judged,
        data: data(after),
        backups: std::mem::take(&mut outcome.backups),
        backed_up_version: outcome.backed_up_version,
        ..VersionOutcome::default()
    };
    let deployed = services_of(after, stack).filter(|service| request.services.contains_key(&service.spec.name));
    let others = deployed.filter(|service| !judged.contains_key(&service.spec.name));
    let watched = others.map(|service| (service.spec.name.clone(), service.spec_version)).collect::<BTreeMap<_, _>>();
    all.routes = request.answers.update(&all.routes, &rollout.answered);
    all.latest = Rollout { services: judged, watched, ..rollout };
    tx.update(Config { rollouts: Some(Arc::new(all)), ..Config::clone(&record) });
    Some(tx)
}

/// Ends the previous deployment. If its changes do not work yet, `rollout` takes them over with their restore point.
fn take_over(
    before: &Snapshot,
    request: &RolloutRequest<'_>,
    all: &mut StackRollouts,
    rollout: &mut Rollout,
    now: Timestamp,
) {
    let (stack, active, previous) = (request.stack, all.active_state(), &all.latest);
    let (Some(record), Some(outcome)) = (stack_record(before, stack), all.versions.get_mut(&previous.version)) else {
        return;
    };
    let is_unproven = previous.is_unproven && previous.record_version == record.data_version;
    let assessor = Assessor::new(before, previous, now);
    let changed = || previous.services.iter().filter(|(_, change)| **change != ServiceChange::Unchanged);
    let is_untried =
        (active.is_some() || outcome.state == Some(RolloutState::Succeeded)) && first_run::is_untried(before, previous);
    let works = is_unproven
        && !is_untried
        && !request.answers.has_regressed(previous)
        && changed().filter_map(|(name, _)| before.service_named(name)).all(|s| assessor.assess(s).phase.works());
    match active {
        Some(RolloutState::RollingBack) => outcome.state = Some(RolloutState::RolledBack),
        Some(_) if works => {
            let all_work = judge(&assessor, stack, Some(request.answers), &[])
                .verdict
                .is_some_and(|verdict| verdict.failures.is_empty())
                && assessor.broken_services().next().is_none();
            outcome.state = Some(if all_work { RolloutState::Succeeded } else { RolloutState::Superseded });
            outcome.has_worked = true;
        }
        Some(_) => outcome.state = Some(RolloutState::Superseded),
        None if outcome.state == Some(RolloutState::Succeeded) => {
            outcome.has_worked |= works && !first_run::is_overridden(before, previous);
        }
        None => {}
    }
    // A failed version that stayed in use becomes the restore point, even if one of its services is broken.
    let is_in_use = |service: &Service| {
        (previous.restore.is_some() || !entrances(&service.spec).is_empty()) && assessor.assess(service).phase.works()
    };
    let has_stayed =
        || active.is_none() && changed().filter_map(|(name, _)| before.service_named(name)).any(|s| is_in_use(s));
    let retired = previous.retired.iter().filter(|(name, _)| active.is_some() && !request.services.contains_key(*name));
    rollout.retired.extend(retired.map(|(name, id)| (name.clone(), id.clone())));
    if !is_unproven || works || !is_untried && has_stayed() {
        return;
    }
    // A rollback must not undo a later change by another command.
    let is_untouched = |name: &ServiceName| match before.service_named(name) {
        Some(service) if active.is_some() => service.progress.rollout.is_some(),
        Some(service) => service.meta.last_user_change() <= record.meta.version,
        None => !previous.services.contains_key(name),
    };
    rollout.is_unproven = true;
    rollout.services =
        changed().filter(|(name, _)| is_untouched(name)).map(|(name, change)| (name.clone(), *change)).collect();
    let own = std::mem::replace(&mut rollout.restore, previous.restore.clone());
    if active.is_some() {
        rollout.answered.extend(previous.answered.iter().cloned());
        rollout.pages.extend(previous.pages.iter().cloned());
    }
    if let Some(restore) = &mut rollout.restore {
        restore.services.retain(|name, _| is_untouched(name));
        // Services that an ended deployment left broken count as already failing. Those of an active one do not,
        // because the leader could still have rolled it back.
        restore.failing.extend(own.filter(|_| active.is_none()).into_iter().flat_map(|own| own.failing));
        // A secret that has stayed may have replaced a leaked value.
        restore.data.retain(|(good, _)| active.is_some() || good.of.kind() == DependencyKind::Config);
        restore.data.retain(|(good, written)| before.dependency(&good.of).is_some_and(|d| d.data_version == *written));
    }
}

/// Adds the changed services to `rollout`, and what they replace to its restore point. Returns whether anything changed.
fn add_changes(before: &Snapshot, after: &Snapshot, stack: &str, rollout: &mut Rollout) -> bool {
    let mut unused = RestorePoint::default();
    let restore = rollout.restore.as_mut().unwrap_or(&mut unused);
    let mut new_data = BTreeSet::new();
    // An update of data can also concern an external secret or config.
    let used = services_of(after, stack).flat_map(|service| service.spec.task.dependencies());
    let all = used.chain(data_of(after, stack).map(|own| own.id)).collect::<BTreeSet<_>>();
    for new in all.iter().filter_map(|id| after.dependency(id)) {
        let Some(old) = before.dependency(&new.id).filter(|old| old.data_version != new.data_version) else { continue };
        match restore.data.iter_mut().find(|(good, _)| good.of == new.id) {
            Some((_, written)) => *written = new.data_version,
            None => restore.data.push((old.payload_id(), new.data_version)),
        }
        new_data.insert(new.id);
    }
    let mut is_changed = !new_data.is_empty();
    for name in services_of(before, stack)
        .chain(services_of(after, stack))
        .map(|service| &service.spec.name)
        .collect::<BTreeSet<_>>()
    {
        let (old, new) = (before.service_named(name), after.service_named(name));
        let is_same = old.zip(new).is_some_and(|(old, new)| {
            (&old.id, old.spec_version) == (&new.id, new.spec_version)
                && !new.spec.task.dependencies().any(|id| new_data.contains(&id))
        });
        if !is_same {
            is_changed = true;
            let running = old.map(|old| old.active_canary().map_or(old.effective_spec(), |canary| &canary.stable));
            restore.services.entry(name.clone()).or_insert_with(|| running.cloned());
            let removed = old.filter(|old| after.service(&old.id).is_none());
            restore.pruned.extend(removed.map(|old| (name.clone(), old.progress.data.clone())));
            rollout.services.entry(name.clone()).or_insert(if old.is_some() {
                ServiceChange::Updated
            } else {
                ServiceChange::Created
            });
        }
    }
    is_changed
}

/// Marks the changed services and those that do not work, and returns them. Removes the mark of all others.
fn mark_services(
    before: &Snapshot,
    after: &Snapshot,
    request: &RolloutRequest<'_>,
    (rollout, removed): (&Rollout, &Removed),
    skips_jobs: bool,
    tx: &mut Transaction,
) -> BTreeMap<ServiceName, ServiceChange> {
    let (assessor, mut judged) = (Assessor::new(after, rollout, tx.at), BTreeMap::new());
    let dependencies =
        services_of(after, request.stack).flat_map(|service| service.spec.after.keys()).collect::<BTreeSet<_>>();
    let has_reruns = request.policy.follows_compose && request.restores.is_none() && !request.is_partial;
    let reruns = Reruns::new(before, after, request.stack);
    let routes = if rollout.answered.is_empty() { Vec::new() } else { routes_of(after, request.stack) };
    for stored in services_of(after, request.stack) {
        let (name, mut service) = (&stored.spec.name, stored.clone());
        service.progress.rollout = None;
        // The outcome of this deployment replaces the alert about an earlier rollback, also for an unchanged service.
        service.progress.rollback_reason.take_if(|_| !request.is_partial);
        if request.policy.checks_routes && before.service(&service.id).is_none() {
            addresses::reuse(removed, after, &mut service, tx);
        }
        let unset = request.services.get(name).copied();
        if has_reruns && unset.is_some() && reruns.is_due(&service) && (request.may_run)(&service.spec) {
            service = with_new_run(after, &service, tx.at).unwrap_or(service);
        }
        if let Some(unset) = unset.filter(|_| request.restores.is_none() && (request.may_run)(&service.spec)) {
            let may_serve = is_exposed(&service.spec) || dependencies.contains(name);
            service.progress.starts_first = request.policy.starts_first && unset.order && may_serve;
        }
        let phase = unset.map_or(Phase::Ready, |_| assessor.assess(&service).phase);
        let change =
            rollout.services.get(name).copied().or((phase != Phase::Ready).then_some(ServiceChange::Unchanged));
        if let Some(change) = change {
            let is_job = request.policy.skips_old_jobs && service.spec.mode.is_job();
            if is_job && skips_jobs {
                service::skip_run(&mut service);
            } else if (is_job || service.is_pre_start_step())
                && matches!(phase, Phase::Failed(_))
                && !request.is_partial
                && (request.may_run)(&service.spec)
            {
                // A failed migration would otherwise block its dependents until its spec changes.
                service = with_new_run(after, &service, tx.at).unwrap_or(service);
            }
            mark(before, &mut service, request.policy, unset.unwrap_or_default(), dependencies.contains(name), tx.at);
            if let Some((_, routes)) = routes.iter().find(|(own, _)| own.id == service.id) {
                require_answers(&mut service, routes, &rollout.pages, |id| rollout.answered.contains(id));
            }
            judged.insert(name.clone(), change);
        }
        if service != *stored {
            tx.update(service);
        }
    }
    judged
}
