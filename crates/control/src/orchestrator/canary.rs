//! Maintains the tasks of a service during a canary deployment. The rolling updater does not run during that time.
//!
//! Stable tasks run the spec from before the update, and canaries run the service's current spec. Each canary shares
//! its slot with a stable task. A reconcile pass separates the canaries from the stable tasks and runs the ordinary
//! control loops on each set.
//!
//! After a promotion, the rolling updater takes over. It needs no special case: a slot with a canary looks like a
//! start-first replacement whose new task is already running.

use crate::canary::CanaryPolicy;
use crate::canary::lifecycle::{self, FAILED};
use crate::orchestrator::{
    data_versions, drain, failover, placement, reaper, rebalance, replicated, restart, stop, update,
};
use crate::planning::context::ServiceContext;
use crate::planning::plan::Planner;
use crate::planning::slot::{self, Slot, SlotTask, Slots, StopMode};
use model::{CanaryDeployment, FailureAction, Service, ServiceSpec, SlotKey, TaskState, Timestamp, UpdateState};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// The maximum time that a stopping canary stays in the deployment's list of canary tasks. The proxies receive that
/// list and the task's endpoint separately. If the task left the list before its endpoint was removed, the proxies
/// would treat the canary as a stable task.
const ENDPOINT_REMOVAL_TIME: Duration = Duration::from_secs(5);

/// Runs one reconcile pass. The returned flag is true if work remains for another pass. The second value is the updated
/// service, or `None` if the service is unchanged.
pub(crate) fn reconcile(
    context: &mut ServiceContext<'_>,
    canary: &CanaryDeployment,
    slots: &mut Slots,
    planner: &mut Planner<'_>,
) -> (bool, Option<Service>) {
    let (snapshot, service, now) = (context.snapshot, context.service, context.now);
    let mut canaries = split_off_canaries(service, slots);
    // Stopping the canaries of a withdrawn (canceled) deployment may take several transactions. Keep the deployment's
    // record until a pass finds that every canary has already been told to stop.
    let is_over = canary.is_withdrawn && !canaries.values().any(Slot::is_wanted);

    let stable = stable_view(snapshot, service, canary, now);
    let mut stable_context = context.for_service(&stable);
    let more = maintain_stable(&mut stable_context, slots);
    if context.bugs.stop_stable_tasks.is_on() {
        let shared = slots.values_mut().filter(|slot| canaries.contains_key(&slot.key));
        shared.for_each(|slot| slot.present_mut().for_each(|i| i.stop(StopMode::Shutdown)));
    }

    let is_paused = service.current_update().is_some_and(|update| update.state == UpdateState::Paused);
    let may_run = !canary.is_withdrawn && !is_paused && service.progress.waits.is_none();
    let policy = CanaryPolicy::of(&service.spec).filter(|_| may_run);
    let action = if policy.as_ref().is_some_and(|policy| policy.auto_promotion.is_some()) {
        FailureAction::Rollback
    } else {
        service.spec.update.as_ref().map(|config| config.failure_action).unwrap_or_default()
    };
    let failure = first_failure(context, &canaries).filter(|_| action != FailureAction::Continue);
    let count = policy.as_ref().filter(|_| failure.is_none()).map_or(0, |policy| policy.count);
    maintain_canaries(context, &mut canaries, slots, usize::try_from(count).unwrap_or(usize::MAX));

    // Stable tasks are placed first, so that they have priority if capacity is scarce.
    start_and_reap(&mut stable_context, slots, &canaries, planner);
    let mut wakes = stable_context.wakes;
    context.wakes.append(&mut wakes);
    start_and_reap(context, &mut canaries, slots, planner);

    let (mut changed, mut canary) = (service.clone(), canary.clone());
    let wanted = || canaries.values().flat_map(Slot::present).filter(|i| i.is_wanted());
    canary.tasks = wanted().map(|i| i.task.id.clone()).collect();
    if canary.stable.task != stable.spec.task {
        data_versions::check_still_exist(planner, &stable);
        canary.stable.task = stable.spec.task.clone();
        if !canary.is_withdrawn {
            changed.previous_spec = Some(lifecycle::rollback_target(&canary, service));
        }
    }
    if let Some(policy) = &policy {
        let running = wanted().filter(|i| i.task.status.state == TaskState::Running).count() as u64;
        canary.running_since = canary.running_since.or((running >= policy.count).then_some(now));
        // The analysis starts over after a stop.
        canary.running_since.take_if(|_| service.progress.stop.is_some());
        lifecycle::set_progress(&mut changed, policy, &canary, now);
    }
    if canary.is_withdrawn || canary.running_since.is_none() || failure.is_some() {
        let stopping = canaries.values().flat_map(Slot::present).filter(|i| may_have_endpoint(context, i));
        canary.tasks.extend(stopping.map(|i| i.task.id.clone()));
    }
    changed.progress.canary = (!is_over || !canary.tasks.is_empty()).then(|| Box::new(canary));
    if let Some(reason) = failure.filter(|_| policy.is_some()) {
        if action == FailureAction::Rollback {
            changed = roll_back(snapshot, &changed, &reason, now);
        } else {
            lifecycle::pause(&mut changed, &reason, now);
        }
    }

    for (key, mut slot) in canaries {
        slot::get_or_insert(slots, key).items.append(&mut slot.items);
    }
    (more, (changed != *service).then_some(changed))
}

/// Returns the service rolled back to its stable spec, or paused if the cluster's policy no longer allows that spec.
pub(crate) fn roll_back(snapshot: &Snapshot, service: &Service, reason: &str, now: Timestamp) -> Service {
    let message = format!("update rolled back; {FAILED}{reason}");
    let Some(mut rolled_back) = update::roll_back(snapshot, service, message, now) else {
        let mut paused = service.clone();
        lifecycle::pause(&mut paused, reason, now);
        return paused;
    };
    if let Some(status) = &mut rolled_back.update_status {
        status.details.canary_failure = Some(reason.to_owned());
    }
    rolled_back
}

/// Returns true if the proxies may still route requests to the task.
fn may_have_endpoint(context: &mut ServiceContext<'_>, item: &SlotTask) -> bool {
    let snapshot = context.snapshot;
    let stored = snapshot.task(&item.task.id).filter(|task| task.status.state == TaskState::Running);
    stored.is_some_and(|task| task.should_run() || !context.has_elapsed(task.meta.updated_at, ENDPOINT_REMOVAL_TIME))
}

fn split_off_canaries(service: &Service, slots: &mut Slots) -> Slots {
    let mut canaries = Slots::new();
    for (key, slot) in slots.iter_mut() {
        for item in slot.items.extract_if(.., |i| service.is_canary(&i.task)) {
            slot::get_or_insert(&mut canaries, key.clone()).items.push(item);
        }
    }
    canaries
}

/// Returns a copy of the service with the stable spec, for reconciling the stable tasks. The copy's update is marked as
/// paused, so that no control loop replaces a running task. As a result, stable tasks receive new secret or config data
/// only if they reload it on a signal.
fn stable_view(snapshot: &Snapshot, service: &Service, canary: &CanaryDeployment, now: Timestamp) -> Service {
    let spec = ServiceSpec { mode: service.spec.mode.clone(), ..canary.stable.clone() };
    let mut view = Service { spec, spec_version: canary.stable_version, ..service.clone() };
    (view.progress.canary, view.progress.waits) = (None, None);
    lifecycle::set_status(&mut view, UpdateState::Paused, String::new(), now);
    if let Some(pinned) = data_versions::pin_versions(snapshot, &view, &Slots::new()) {
        view.spec = pinned.spec;
    }
    view
}

/// Keeps one stable task in each slot. Returns true if work remains for another pass.
fn maintain_stable(context: &mut ServiceContext<'_>, slots: &mut Slots) -> bool {
    failover::resolve(context, slots);
    data_versions::update_in_place(context, slots);
    let more = replicated::scale(context, slots);
    stop::suspend(context, slots);
    drain::advance(context, slots);
    restart::replace(context, slots);
    // A slot runs at most two tasks: here, a stable task and a canary. To make room for the canary, finish or cancel
    // any replacement that an earlier update or rebalance began.
    update::finish_start_first(context, slots);
    for slot in slots.values_mut().filter(|slot| slot.present().filter(|i| i.is_wanted()).count() > 1) {
        let replacement = rebalance::task_to_keep(context.service, slot).map(|i| i.task.id.clone());
        let unfinished = slot.present_mut().filter(|i| Some(&i.task.id) == replacement.as_ref());
        unfinished.for_each(|i| i.stop(StopMode::Shutdown));
        slot.sort();
    }
    more
}

/// Returns a failure message if an up-to-date canary has ended since the previous pass. A canary that may have
/// died with its node does not count.
fn first_failure(context: &ServiceContext<'_>, canaries: &Slots) -> Option<String> {
    let mut items = canaries.values().flat_map(Slot::present).filter(|i| !failover::may_have_been_kept_dead(&i.task));
    let failed = items.find(|i| i.is_wanted() && i.ended_on_its_own() && !i.is_dirty(context))?;
    Some(format!("failure or early termination of task {}", failed.task.id))
}

/// Selects up to `count` slots from `stable`, and keeps an up-to-date canary in each. Stops all other canaries.
fn maintain_canaries(context: &mut ServiceContext<'_>, canaries: &mut Slots, stable: &Slots, count: usize) {
    failover::resolve(context, canaries);
    data_versions::update_in_place(context, canaries);
    stop::suspend(context, canaries);
    let mut keys: Vec<&SlotKey> = stable.values().filter(|slot| slot.is_occupied()).map(|slot| &slot.key).collect();
    keys.sort_by_key(|key| !canaries.get(*key).is_some_and(Slot::is_wanted));
    let selected: BTreeSet<&SlotKey> = keys.into_iter().take(count).collect();
    for (key, slot) in canaries.iter_mut() {
        if !stable.get(key).is_some_and(Slot::is_occupied) {
            slot.present_mut().for_each(|i| i.stop(StopMode::Remove));
        }
        restart::retire(context, slot);
        let must_stop = |i: &&mut SlotTask| i.is_wanted() && (!selected.contains(key) || i.is_dirty(context));
        slot.present_mut().filter(must_stop).for_each(|i| i.stop(StopMode::Shutdown));
    }
    for key in selected {
        let slot = slot::get_or_insert(canaries, key.clone());
        if !slot.is_wanted() {
            let previous = slot.newest().filter(|i| i.task.spec_version == context.service.spec_version);
            let state = previous.map(|i| restart::carryover(context, i)).unwrap_or_default();
            slot.add(context, state);
        }
    }
}

fn start_and_reap(context: &mut ServiceContext<'_>, slots: &mut Slots, others: &Slots, planner: &mut Planner<'_>) {
    restart::promote(context, slots);
    placement::place_tasks(context, slots, others, planner);
    reaper::orphan(context, slots);
    reaper::reap_removed(context, slots);
    reaper::prune_history(context, slots);
}
