//! Decides when to change a service's replica count, given the count that its load requires. A service scales up
//! immediately, and scales down after a delay. An idle service with `min=0` "sleeps": it has zero replicas until a
//! request wakes it.

use super::activity::busy_slots;
use super::recommendation::{Observation, ProxyCoverage};
use crate::autoscale_settings::{AutoscalePolicy, set_bounded_count};
use crate::injected_bugs::InjectedBugs;
use crate::load::Load;
use crate::volume_location::{Evidence, host, observe, pinned_volumes};
use model::{Parked, ScalingStep, Service, ServiceId, Timestamp, UpdateState};
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// Within this period, the replica count may double or grow by [`GROWTH_TASKS`], whichever adds more tasks.
const GROWTH_PERIOD: Duration = Duration::from_secs(15);
const GROWTH_TASKS: u64 = 4;
/// The number of recent scaling steps that a service stores. [`growth_limit`] needs every step of the last
/// [`GROWTH_PERIOD`], so this must exceed the number of evaluations in that period.
const STEPS_KEPT: usize = 10;
/// The longest expected gap between evaluations. A longer gap indicates a stall or a clock change, and restarts all
/// scale-down and idle timers.
const GAP_MAX: Duration = Duration::from_secs(10);

/// The autoscaler of one leadership term. It is deterministic: the same sequence of calls gives the same results.
#[derive(Debug, Default)]
pub struct Autoscaler {
    histories: BTreeMap<ServiceId, LoadHistory>,
    evaluated_at: Timestamp,
    bugs: InjectedBugs,
}

/// The recent load of a service that is awake.
#[derive(Debug)]
struct LoadHistory {
    /// The recent recommended replica counts, for a sliding-window maximum. An entry is dropped once a later count is
    /// at least as high, so the first entry is both the oldest and the highest.
    peaks: Vec<(Timestamp, u64)>,
    /// The last time that the service was active, which means that it was starting or had a request. If the autoscaler
    /// cannot see all of the service's requests, it assumes that the service is active.
    active_at: Timestamp,
}

/// A limit that an unfinished update puts on scaling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// Only scaling up is allowed. Scaling down could remove canaries. It could also remove failed tasks, which are
    /// needed to decide whether the update has failed.
    OnlyUp,
    /// No scaling is allowed. The update is paused, so additional tasks would use the spec that failed.
    Suspended,
}

/// Returns the limit that the service's update puts on scaling.
pub fn restriction(service: &Service) -> Option<Restriction> {
    // Scaling up is safe even if the canaries have failed, because additional tasks use the stable spec.
    if service.active_canary().is_some() {
        return Some(Restriction::OnlyUp);
    }
    let earlier = service.revision_before_pending_change().and_then(|earlier| earlier.update_status.as_ref());
    match service.current_update().or(earlier).map(|update| update.state) {
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => Some(Restriction::Suspended),
        Some(UpdateState::Updating | UpdateState::RollbackStarted) => Some(Restriction::OnlyUp),
        _ => service.progress.waits.is_some().then_some(Restriction::OnlyUp),
    }
}

/// Returns the reason why a service with `min=0` must not sleep (scale to zero), if there is one. Sleeping is safe only
/// if every request to the service can wake it.
pub fn sleep_obstacle(coverage: ProxyCoverage, service: &Service) -> Option<String> {
    if service.progress.is_authenticator {
        return Some(
            "a forwardauth middleware sends it authentication requests, which cannot wake a sleeping service".into(),
        );
    }
    (!coverage.covers(service))
        .then(|| format!("only the built-in proxy can wake the service, and that proxy {}", coverage.gap(service)))
}

/// Returns the reason to wake a service whose volume has reached another node during its sleep: by a move, by a
/// restore, or because its host joined again. A node protects a volume from pruning only for a task that fell asleep
/// there.
fn moved_volume(snapshot: &Snapshot, service: &Service) -> Option<String> {
    let last_step = service.progress.scaling.last().map(|step| step.at).unwrap_or_default();
    let mut asleep = snapshot.tasks_of_service(&service.id).filter(|task| task.parked == Some(Parked::Asleep));
    asleep.find_map(|task| {
        pinned_volumes(task, service).find_map(|name| {
            let volume = observe(snapshot, &name, Evidence::Started);
            let copy = volume.copy_of(&service.spec.name).filter(|copy| task.node_id.as_ref() != Some(&copy.node))?;
            let node = snapshot.node(&copy.node).filter(|node| node.is_schedulable())?;
            // Wake only once for each arrival, because the new task may fail to start.
            (copy.since.max(node.meta.created_at) > last_step)
                .then(|| format!("volume {name} has arrived on node {}", host(copy)))
        })
    })
}

/// Returns the highest count that the service may grow to at `now`.
fn growth_limit(service: &Service, current: u64, now: Timestamp) -> u64 {
    let recent = service.progress.scaling.iter().filter(|step| step.at <= now && now.since(step.at) < GROWTH_PERIOD);
    let base = recent.map(|step| step.from).next().unwrap_or(current);
    base.saturating_mul(2).max(base.saturating_add(GROWTH_TASKS)).max(current)
}

/// Returns the transaction that sets the replica count to `to`. The commit fails if the service has changed since it
/// was read.
fn scale(service: &Service, to: u64, reason: String, busy_slots: BTreeMap<u64, u8>, now: Timestamp) -> Transaction {
    let mut scaled = service.clone();
    set_bounded_count(&mut scaled.spec, to);
    // Scale the previous spec too, so that the two specs still differ only by what the last update changed.
    scaled.previous_spec.iter_mut().for_each(|previous| set_bounded_count(previous, to));
    let steps = &mut scaled.progress.scaling;
    steps.iter_mut().for_each(|step| step.busy_slots.clear());
    steps.push(ScalingStep { at: now, from: service.spec.replicas().unwrap_or(0), to, reason, busy_slots });
    steps.drain(..steps.len().saturating_sub(STEPS_KEPT));
    let mut transaction = Transaction::new(now);
    transaction.update(scaled);
    transaction
}

// === impl Autoscaler ===

impl Autoscaler {
    /// Creates an autoscaler with the deliberate bugs that the simulation enables.
    pub fn with_bugs(bugs: InjectedBugs) -> Autoscaler {
        Autoscaler { bugs, ..Autoscaler::default() }
    }

    /// Returns a transaction for each sleeping service that a request is waiting for.
    pub fn wake(snapshot: &Snapshot, load: &Load, now: Timestamp) -> Vec<Transaction> {
        let mut transactions = Vec::new();
        for service in snapshot.services().filter(|service| service.spec.replicas() == Some(0) && !service.is_stopped())
        {
            if AutoscalePolicy::of(&service.spec).is_some() && load.demand(&service.id, now).waiting > 0 {
                transactions.push(scale(service, 1, "a request is waiting".into(), BTreeMap::new(), now));
            }
        }
        transactions
    }

    /// Evaluates all autoscaled services, and returns a transaction for each whose count must change.
    pub fn evaluate(&mut self, snapshot: &Snapshot, load: &Load, now: Timestamp) -> Vec<Transaction> {
        let mut earlier = std::mem::take(&mut self.histories);
        if now < self.evaluated_at || now.since(self.evaluated_at) > GAP_MAX {
            earlier.clear();
        }
        self.evaluated_at = now;
        let (mut transactions, mut observation) = (Autoscaler::wake(snapshot, load, now), None);
        for service in snapshot.services() {
            let Some((policy, current)) = AutoscalePolicy::of(&service.spec).zip(service.spec.replicas()) else {
                continue;
            };
            let observation = &*observation.get_or_insert_with(|| Observation::new(snapshot, load, now));
            if current == 0 {
                let obstacle =
                    sleep_obstacle(observation.coverage, service).or_else(|| moved_volume(snapshot, service));
                transactions.extend(obstacle.map(|reason| scale(service, 1, reason, BTreeMap::new(), now)));
                continue;
            }
            if service.holds_back_tasks() {
                continue;
            }
            let mut history = earlier
                .remove(&service.id)
                .unwrap_or_else(|| LoadHistory { peaks: vec![(now, current)], active_at: now });
            let (to, reason) = history.decide(observation, service, &policy, current);
            if to != current && self.bugs.scale_as_update.is_on() {
                let updated = Service { spec_version: service.spec_version + 1, ..Service::clone(service) };
                transactions.push(scale(&updated, to, reason, BTreeMap::new(), now));
            } else if to != current {
                let chooses_tasks = (1..current).contains(&to);
                let busy = if chooses_tasks { busy_slots(snapshot, service, load, now) } else { BTreeMap::new() };
                transactions.push(scale(service, to, reason, busy, now));
            }
            // Drop the history of a service that scales to zero. If the service wakes before the next evaluation, its
            // earlier idle time must not count.
            if to > 0 {
                self.histories.insert(service.id.clone(), history);
            }
        }
        transactions
    }
}

// === impl LoadHistory ===

impl LoadHistory {
    /// Records the current load, and returns the next replica count with its reason.
    fn decide(
        &mut self,
        observation: &Observation<'_>,
        service: &Service,
        policy: &AutoscalePolicy,
        current: u64,
    ) -> (u64, String) {
        let now = observation.now;
        let highest = observation.recommend(service, policy).into_iter().max_by_key(|metric| metric.replicas);
        let (needed, reason) = highest.map_or((current, String::new()), |metric| (metric.replicas, metric.reason));
        let needed = needed.clamp(policy.min.max(1), policy.max);
        let peak = self.record(needed, now, policy.down_after);

        let demand = observation.load.demand(&service.id, now);
        // A starting service counts as active. Otherwise a task with a slow image pull would be stopped before it ever
        // runs.
        let is_active = demand.in_flight > 0.0
            || demand.waiting > 0
            || !observation.sees_all_requests(service)
            || observation.is_starting(service);
        let last_request = if is_active { now } else { demand.last_request.unwrap_or_default() };
        self.active_at = self.active_at.max(last_request);
        let should_sleep = policy.min == 0
            && now.since(self.active_at) >= policy.idle
            && sleep_obstacle(observation.coverage, service).is_none();

        match restriction(service) {
            Some(Restriction::Suspended) => (current, reason),
            None if should_sleep => (0, format!("received no requests for {} seconds", policy.idle.as_secs())),
            _ if needed > current => (needed.min(growth_limit(service, current, now)), reason),
            Some(Restriction::OnlyUp) => (current, reason),
            None => (peak.min(current), reason),
        }
    }

    /// Records a recommendation, and returns the highest one within `window`.
    fn record(&mut self, replicas: u64, now: Timestamp, window: Duration) -> u64 {
        self.peaks.retain(|(at, peak)| *peak > replicas && now.since(*at) < window);
        self.peaks.push((now, replicas));
        self.peaks[0].1
    }
}
