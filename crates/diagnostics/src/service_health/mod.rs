//! Whether a service works: the one answer that `status`, the dashboard and `doctor` show.
//!
//! It applies the alert rules without their delay, and also asks whether requests reach the running tasks.

#[cfg(test)]
mod tests;

use crate::alerts::{AlertKind, Condition, jobs, second_writer, services};
use crate::route_state::{ProbeRecords, RouteEvidence, RouteState};
use crate::why::format::join_list;
use crate::why::{RouteHealth, route_outage};
use control::eligibility::{Eligibility, eligibility, is_down};
use control::inactivity::Inactivity;
use control::load::{RequestMeter, SharedLoad};
use control::orchestrator::job::{self, SlotState};
use control::planning::slot::{self, Slot, Slots};
use control::plural::pluralize;
use model::{Availability, Protocol, RouteAnswer, Service, Task, TaskState, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// How long a task counts as starting while it listens on none of its published ports.
const PORT_GRACE: Duration = Duration::from_secs(30);
/// The maximum number of ports that a problem names.
const NAMED_MAX: usize = 3;

/// The state of a service, in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// It works.
    Healthy,
    /// It works in part, or has just crashed. Also a scheduled job whose latest run failed.
    Degraded,
    /// Nothing serves yet after its creation, start or wake-up, and nothing has failed.
    Starting,
    /// Nothing serves, although something should.
    Down,
    /// It runs no task on purpose.
    Inactive,
    /// Its tasks have finished their work.
    Completed,
    /// It is a job without a schedule, and its run failed.
    Failed,
}

/// The health of a service, and the facts behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceHealth {
    /// The verdict.
    pub health: Health,
    /// The reason why the service does not run, unless it is a failure.
    pub inactivity: Option<Inactivity>,
    /// The number of replicas that run on a live node and are not in a crash loop. At most `desired`.
    pub serving: u64,
    /// The number of replicas that should run now. For a job, the number of its unfinished tasks.
    pub desired: u64,
    /// The most serious problem, as one line. A healthy service can have a minor one.
    pub problem: Option<String>,
}

/// A health and its problem.
type Verdict = (Health, Option<String>);

/// The inputs of every check.
struct Case<'a> {
    snapshot: &'a Snapshot,
    service: &'a Service,
    slots: &'a Slots,
    /// The tasks that serve, of any version.
    serving: Vec<&'a Task>,
    now: Timestamp,
}

// === impl Health ===

impl Health {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Degraded => "degraded",
            Health::Starting => "starting",
            Health::Down => "down",
            Health::Inactive => "inactive",
            Health::Completed => "completed",
            Health::Failed => "failed",
        }
    }

    /// Returns true if nothing serves although something should.
    pub fn is_down(self) -> bool {
        match self {
            Health::Down | Health::Starting | Health::Failed => true,
            Health::Healthy | Health::Degraded | Health::Inactive | Health::Completed => false,
        }
    }
}

// === impl ServiceHealth ===

impl ServiceHealth {
    /// Judges a service. This reads the service's own tasks. Only the description of a problem may examine every node.
    pub fn of(
        snapshot: &Snapshot,
        service: &Service,
        routes: &RouteHealth<'_>,
        load: &SharedLoad,
        now: Timestamp,
    ) -> ServiceHealth {
        let (inactivity, slots) = (Inactivity::of(snapshot, service), slot::load(snapshot, &service.id));
        let tasks = snapshot.tasks_of_service(&service.id).map(AsRef::as_ref);
        let serving: Vec<&Task> = tasks.filter(|task| services::is_serving(snapshot, service, task, now)).collect();
        let case = Case { snapshot, service, slots: &slots, serving, now };
        let desired = case.desired();
        let (health, problem) = match inactivity {
            Some(reason) => case.of_inactive(reason, routes),
            None if service.spec.mode.is_job() => case.of_job(),
            None if case.serving.is_empty() => case.without_serving_task(desired),
            None => case.with_serving_task(desired, routes, load),
        };
        let (health, problem) = match second_writer::condition(snapshot, service) {
            Some(writer) => case.verdict(if health == Health::Healthy { Health::Degraded } else { health }, &writer),
            None => (health, problem),
        };
        let problem = match (problem, routes.foreign_ports().published_by(service).first()) {
            (Some(problem), Some(conflict)) => Some(format!("{conflict}; {problem}")),
            (problem, conflict) => problem.or(conflict.map(ToString::to_string)),
        };
        let desired = if matches!(health, Health::Inactive | Health::Completed) { 0 } else { desired };
        let serving = case.serving.iter().map(|task| task.slot_key()).collect::<BTreeSet<_>>().len() as u64;
        ServiceHealth { health, inactivity, serving: serving.min(desired), desired, problem }
    }
}

// === impl Case ===

impl Case<'_> {
    fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.snapshot.tasks_of_service(&self.service.id).map(AsRef::as_ref)
    }

    /// Returns the slots that should have a running task.
    fn expected_slots(&self) -> impl Iterator<Item = &Slot> {
        let serves = |task: &Task| services::is_serving(self.snapshot, self.service, task, self.now);
        self.slots.values().filter(move |slot| {
            slot.present().any(|item| serves(&item.task)) || services::is_expected(self.snapshot, self.service, slot)
        })
    }

    fn desired(&self) -> u64 {
        if self.service.spec.mode.is_job() {
            return self.tasks().filter(|task| task.is_active()).count() as u64;
        }
        self.service.spec.replicas().unwrap_or_else(|| self.expected_slots().count() as u64)
    }

    fn verdict(&self, health: Health, condition: &Condition) -> Verdict {
        (health, Some(condition.message(self.snapshot, self.now)))
    }

    /// Returns the condition of missing replicas.
    fn shortage(&self, delay: Duration) -> Option<Condition> {
        services::degraded(self.snapshot, self.service, delay, self.now)
    }

    /// Returns true if a condition has outlasted its grace period. The time of a stop does not count.
    fn is_due(&self, condition: &Condition) -> bool {
        let resumed_at = self.service.progress.resumed_at;
        condition.is_due(self.now) && resumed_at.is_none_or(|at| self.now.since(at) >= condition.wait)
    }

    /// Returns `Starting` if the service `may_be_starting`, and no task has failed or been lost since its start.
    fn starting_or_down(&self, may_be_starting: bool) -> Health {
        let resumed_at = self.service.progress.resumed_at.unwrap_or_default();
        let is_setback = |task: &Task| match task.is_active() {
            true => task.failures > 0 || task.node_id.as_ref().is_some_and(|id| is_down(self.snapshot.node(id))),
            false => task.desired != TaskState::Remove && task.status.running_at.is_some_and(|at| at >= resumed_at),
        };
        if may_be_starting && !self.tasks().any(is_setback) { Health::Starting } else { Health::Down }
    }

    fn of_inactive(&self, reason: Inactivity, routes: &RouteHealth<'_>) -> Verdict {
        let failure = match reason {
            Inactivity::Stopped | Inactivity::ScaledToZero => None,
            Inactivity::Preempted | Inactivity::CommandWithoutClient => None,
            Inactivity::BetweenRuns => self.job_failure(),
            Inactivity::Asleep => route_outage(self.snapshot, self.service, routes, &routes.faults(self.service), &[])
                .map(|fault| (Health::Down, Some(fault.message))),
            Inactivity::StartingAfterDependencies
            | Inactivity::WaitingForDependencies
            | Inactivity::VolumeOperation
            | Inactivity::CopyWithoutData => {
                let overdue = self.shortage(crate::alerts::STARTUP_GRACE).filter(|condition| self.is_due(condition));
                overdue.map(|condition| self.verdict(Health::Down, &condition))
            }
        };
        failure.unwrap_or((if reason.is_outage() { Health::Starting } else { Health::Inactive }, None))
    }

    fn job_failure(&self) -> Option<Verdict> {
        let conditions = jobs::conditions(self.snapshot, self.service, Duration::ZERO);
        let condition = conditions.iter().find(|condition| self.is_due(condition))?;
        let health = match AlertKind::parse(&condition.key.kind) {
            _ if self.service.spec.cron.is_some() => Health::Degraded,
            Some(AlertKind::JobFailed) => Health::Failed,
            _ if self.serving.is_empty() => Health::Down,
            _ => Health::Degraded,
        };
        Some(self.verdict(health, condition))
    }

    fn of_job(&self) -> Verdict {
        let Case { snapshot, service, slots, .. } = *self;
        if service.spec.cron.is_some() {
            return self.job_failure().unwrap_or((Health::Healthy, None));
        }
        let Some(run) = job::active_runs(snapshot, service, slots).pop_last() else {
            // A rollback restores a job without a run, and lets the newer one continue.
            let is_running = self.tasks().any(|task| task.status.state == TaskState::Running);
            return (if is_running { Health::Healthy } else { Health::Completed }, None);
        };
        if let Some(verdict) = self.job_failure().or_else(|| self.recent_failure()) {
            return verdict;
        }
        let of_run = || slots.values().filter(|slot| slot.key.run == Some(run) && slot.is_occupied());
        let completed =
            of_run().filter(|s| job::slot_state(snapshot, service, s) == SlotState::Complete).count() as u64;
        let required = match of_run().count() {
            _ if !service.spec.mode.is_global() => service.completions_of(run),
            0 => return self.without_slots(),
            nodes => nodes as u64,
        };
        match completed {
            _ if completed >= required => (Health::Completed, None),
            0 if self.serving.is_empty() => (Health::Starting, None),
            _ => (Health::Healthy, None),
        }
    }

    /// Judges a global service or job that has no slot on an eligible node.
    fn without_slots(&self) -> Verdict {
        let (snapshot, spec) = (self.snapshot, &self.service.spec);
        if snapshot.nodes().any(|node| eligibility(snapshot, &node.id, &spec.task) == Eligibility::Eligible) {
            return (self.starting_or_down(true), None);
        }
        let mut allowed = snapshot.nodes().filter(|node| spec.task.is_allowed_on(node));
        let is_missed =
            services::is_server(self.service) || allowed.any(|node| node.spec.availability == Availability::Active);
        let problem = format!("no node is eligible for service {0}; see `swarmlite service why {0}`", spec.name);
        (if is_missed { Health::Down } else { Health::Inactive }, Some(problem))
    }

    fn exit_loop(&self) -> Option<Verdict> {
        let condition = services::exit_loop(self.snapshot, self.service, Duration::ZERO, self.now)?;
        Some(self.verdict(if condition.is_critical { Health::Down } else { Health::Degraded }, &condition))
    }

    fn without_serving_task(&self, desired: u64) -> Verdict {
        if desired == 0 {
            return self.without_slots();
        }
        if let Some((_, problem)) = self.exit_loop() {
            return (Health::Down, problem);
        }
        if let Some(shortage) = self.shortage(Duration::ZERO) {
            let health = self.starting_or_down(!self.is_due(&shortage));
            return if health == Health::Down { self.verdict(health, &shortage) } else { (health, None) };
        }
        if services::is_server(self.service) || !self.tasks().any(|task| task.status.state == TaskState::Complete) {
            return (self.starting_or_down(true), None);
        }
        // The tasks exited with status 0. A replacement means that the restart delay serves as a schedule.
        (if self.tasks().any(Task::is_active) { Health::Healthy } else { Health::Completed }, None)
    }

    fn with_serving_task(&self, desired: u64, routes: &RouteHealth<'_>, load: &SharedLoad) -> Verdict {
        let Case { snapshot, service, now, .. } = *self;
        let (faults, errors) = (routes.faults(service), self.route_states(load));
        let only_fails = matches!(errors, Some((Health::Down, _)));
        if let Some(fault) = route_outage(snapshot, service, routes, &faults, &self.serving) {
            return (self.starting_or_down(fault.is_provisional && !only_fails), Some(fault.message));
        }
        let slow_crashes = services::slow_crash_loop(snapshot, service, now).filter(|c| self.is_due(c));
        let verdicts = [
            self.exit_loop(),
            self.shortage(Duration::ZERO).or(slow_crashes).map(|condition| self.verdict(Health::Degraded, &condition)),
            faults.into_iter().find(|fault| !fault.is_provisional).map(|fault| (Health::Degraded, Some(fault.message))),
            self.closed_ports(),
            errors,
            self.recent_failure(),
            ((self.expected_slots().count() as u64) < desired).then_some((Health::Degraded, None)),
        ];
        let rank = |(health, _): &Verdict| (*health != Health::Down, !health.is_down(), *health == Health::Healthy);
        verdicts.into_iter().flatten().min_by_key(rank).unwrap_or((Health::Healthy, None))
    }

    /// Reports a task that replaces a failed one, until it has run long enough to rule out a crash loop.
    fn recent_failure(&self) -> Option<Verdict> {
        let is_unproven = |task: &&Task| {
            task.status.state < TaskState::Running || !services::has_passed_probation(self.service, task, self.now)
        };
        let replacements = self.tasks().filter(|task| task.is_active() && task.failures > 0);
        let failures = replacements.filter(is_unproven).map(|task| u64::from(task.failures)).max()?;
        let (name, failures) = (&self.service.spec.name, pluralize(failures, "failure", "failures"));
        let problem = format!("a task was just replaced after {failures}; see `swarmlite service logs {name}`");
        Some((Health::Degraded, Some(problem)))
    }

    /// Reports the published TCP ports on which no serving task listens.
    fn closed_ports(&self) -> Option<Verdict> {
        let published = self.service.endpoint.ports.iter().chain(self.serving.iter().flat_map(|task| &task.host_ports));
        let ports: BTreeSet<u16> = published.filter(|p| p.protocol == Protocol::Tcp).map(|p| p.target_port).collect();
        let is_closed = |port: &&u16| {
            self.serving.iter().all(|task| task.status.listeners.as_ref().is_some_and(|own| own.lacks(**port)))
        };
        let closed: Vec<String> = ports.iter().filter(is_closed).map(ToString::to_string).collect();
        if closed.is_empty() {
            return None;
        }
        let is_new = |task: &&Task| task.status.running_at.is_some_and(|at| self.now.since(at) < PORT_GRACE);
        let health = match closed.len() == ports.len() {
            true => self.starting_or_down(self.serving.iter().all(is_new)),
            false => Health::Healthy,
        };
        let problem = format!(
            "no task listens on container port {}, which the service publishes; correct the target port, or make the \
             application listen on 0.0.0.0",
            join_list(&closed, "or", NAMED_MAX)
        );
        Some((health, Some(problem)))
    }

    /// Reports the worst state of the service's routes. The service is down if that is true of all requests together.
    /// Errors from before its last change, or before any of its serving tasks started, say nothing about it now.
    fn route_states(&self, load: &SharedLoad) -> Option<Verdict> {
        if !self.service.spec.has_routes() {
            return None;
        }
        let started_at = self.serving.iter().filter_map(|task| task.status.running_at).min();
        let since = started_at.unwrap_or_default().max(self.service.meta.updated_at);
        let errors =
            |meter: &RequestMeter| meter.failures.current(self.now).filter(|found| found.last_error_at >= since);
        let (total, mut by_route) = load.read(|load| {
            let meters = load.service(&self.service.id);
            let routes = meters.into_iter().flat_map(|meters| &meters.routes);
            let by_route = routes
                .filter_map(|(name, meter)| Some((name.clone(), Some(errors(meter)?))))
                .collect::<BTreeMap<_, _>>();
            (meters.and_then(|meters| errors(meters.requests.as_deref()?)), by_route)
        });
        let (records, name) = (ProbeRecords::of(self.snapshot, self.service), &self.service.spec.name);
        let describe = |evidence: RouteEvidence<'_>, scope: &str| {
            let fault = match evidence.state() {
                RouteState::Works => return None,
                RouteState::Degraded(share) | RouteState::Down(share) => {
                    format!("about {:.0}% of the latest requests{scope} got an error", share * 100.0)
                }
                RouteState::Unproven(answer) | RouteState::StoppedAnswering(answer) => {
                    format!("GET {} {answer}", evidence.probe?.id.url)
                }
            };
            Some(format!("{fault}; see `swarmlite service logs {name}`"))
        };
        let best =
            records.iter().min_by_key(|own| (!own.answer.is_some_and(RouteAnswer::is_answer), !own.has_answered));
        let whole = RouteEvidence { probe: best, errors: total };
        if matches!(whole.state(), RouteState::Down(_) | RouteState::StoppedAnswering(_)) {
            return Some((Health::Down, describe(whole, "")));
        }
        records.iter().for_each(|record| _ = by_route.entry(record.id.name.clone()).or_default());
        let verdicts = by_route.iter().filter_map(|(route, errors)| {
            let evidence = RouteEvidence { probe: records.named(route), errors: *errors };
            let is_minor = matches!(evidence.state(), RouteState::Unproven(answer) if !answer.is_server_error());
            let problem = describe(evidence, &format!(" for route {route}"))?;
            Some((if is_minor { Health::Healthy } else { Health::Degraded }, Some(problem)))
        });
        verdicts.min_by_key(|(health, _)| *health == Health::Healthy)
    }
}
