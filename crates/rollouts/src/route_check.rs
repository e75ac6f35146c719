//! Requires each route of a stack to answer no worse than before the deployment, and without a server error.
//!
//! The routes are probed once all changed services have started. The first rule that applies decides about a route that
//! answered before. Any other route fails a deployment only with a lasting server error, and causes no rollback.
//!
//! | Rule | Observation | Result |
//! |---|---|---|
//! | `port_has_moved` | It gets errors, and a changed service listens elsewhere than before | Fails after [`MOVED_PORT_TIME`] |
//! | `server_is_gone` | It gets errors, and the deployment has only removed services | The same |
//! | `error_persists` | It gets an error that is unusual during a start | Fails after [`RouteAnswer::patience`] |
//! | `never_answers` | It has got no answer for the deployment's timeout | Fails |
//! | | It gets no answer | Waits |

use crate::assess::Assessor;
use crate::judged::{Judged, PATIENCE, loading_until, running_since};
use crate::probes::{ProbeRound, probed_task, routes_of};
use control::change::stop::services_of;
use control::traffic_ports::serving_tasks;
use diagnostics::route_state::{RouteEvidence, RouteState};
use model::{
    RolloutFailure, RouteAnswer, RouteId, RouteRecord, Service, ServiceId, ServiceName, Task, TaskState, Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The age up to which a round describes the present.
const ROUND_VALIDITY: Duration = Duration::from_secs(2);
/// How long errors must last if a moved port explains them. The clients of that port may still be switching over.
const MOVED_PORT_TIME: Duration = Duration::from_secs(5);
/// How long to wait for a node to respond, and for an old task to end that may answer over an open connection.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of services that a cause names.
const SUSPECTS_MAX: usize = 5;

const RULES: [fn(&RouteFault<'_, '_>) -> Option<String>; 4] =
    [port_has_moved, server_is_gone, error_persists, never_answers];

/// The result for all routes.
pub(crate) enum RouteVerdict {
    /// They answer no worse than before.
    Passed,
    /// That is not certain yet.
    Pending,
    /// These services have a route that has stopped answering.
    Failed(Vec<RolloutFailure>),
}

/// The check of a deployment whose changed services have all started.
pub(crate) struct RouteCheck<'a, 's> {
    assessor: &'a Assessor<'s>,
    changed: &'a [&'a Judged<'a>],
}

/// A route that answered before the deployment, and does not now.
struct RouteFault<'a, 's> {
    check: &'a RouteCheck<'a, 's>,
    service: &'a ServiceName,
    answer: RouteAnswer,
    /// How long it has had this result while no changed service was starting or loading.
    lasted: Duration,
}

/// Returns the routes whose results passed the `test` in the round before the deployment that leads to `after`. That
/// includes a route that has only moved to another service, or has another name.
pub(crate) fn routes_that_passed(
    after: &Snapshot,
    stack: &str,
    round: &ProbeRound,
    retired: &BTreeMap<ServiceName, ServiceId>,
    test: fn(RouteAnswer) -> bool,
) -> BTreeSet<RouteId> {
    let mut answered = round.routes_with(test).cloned().collect::<BTreeSet<_>>();
    if answered.is_empty() {
        return answered;
    }
    let new = routes_of(after, stack).into_iter().flat_map(|(_, routes)| routes).map(|(id, _)| id);
    let new = new.filter(|id| !retired.contains_key(&id.service)).collect::<BTreeSet<_>>();
    let urls = |ids: &mut dyn Iterator<Item = &RouteId>| ids.map(|id| id.url.clone()).collect::<BTreeSet<_>>();
    let vacated = urls(&mut answered.difference(&new));
    let vacated = &vacated - &urls(&mut round.answers.keys().filter(|id| !answered.contains(id)));
    answered.extend(new.into_iter().filter(|id| !round.answers.contains_key(id) && vacated.contains(&id.url)));
    answered
}

impl<'a, 's> RouteCheck<'a, 's> {
    /// Returns `None` unless the stack has routes to probe, and the `changed` services have started.
    pub(crate) fn new(assessor: &'a Assessor<'s>, stack: &str, changed: &'a [&'a Judged<'a>]) -> Option<Self> {
        let (snapshot, rollout) = (assessor.snapshot, assessor.rollout);
        let has_routes = || {
            !rollout.answered.is_empty()
                || services_of(snapshot, stack).any(|own| own.spec.has_routes() && probed_task(snapshot, own).is_some())
        };
        (rollout.policy.checks_routes && changed.iter().all(|own| own.has_started()) && has_routes())
            .then_some(RouteCheck { assessor, changed })
    }

    fn new_tasks(&self) -> impl Iterator<Item = &Task> {
        self.changed.iter().flat_map(|own| serving_tasks(self.assessor.snapshot, own.service))
    }

    /// Returns when the last of the changed services started.
    fn started_at(&self) -> Timestamp {
        self.new_tasks().map(running_since).fold(self.assessor.rollout.started_at, Timestamp::max)
    }

    /// Returns true if the round probed the tasks that run now, less than `age` ago.
    fn is_current(&self, round: &ProbeRound, age: Duration) -> bool {
        round.index > self.assessor.rollout.index
            && self.new_tasks().all(|task| task.meta.version <= round.index)
            && !self.assessor.has_elapsed(round.ended_at, age)
            && round.ended_at <= self.assessor.now
    }

    /// Returns true if another round of probes is due.
    pub(crate) fn needs_probes(&self, latest: Option<&ProbeRound>) -> bool {
        latest.is_none_or(|round| !self.is_current(round, PROBE_INTERVAL))
    }

    /// Returns the services that the deployment has replaced or removed, and whose old servers are still stopping. A
    /// client such as nginx keeps its connections to them, so its answers say nothing about the new tasks.
    fn stopping_servers(&self) -> BTreeSet<&ServiceName> {
        let (snapshot, restore) = (self.assessor.snapshot, self.assessor.rollout.restore.as_ref());
        let listens = |task: &Task| task.status.listeners.as_ref().is_some_and(|open| !open.ports.is_empty());
        let is_replaced = |task: &Task| restore.is_some_and(|own| own.services.contains_key(&task.service_name));
        let is_stopping = |task: &Task| !task.should_run() || snapshot.service(&task.service_id).is_none();
        let running = snapshot.tasks().filter(|task| task.status.state == TaskState::Running);
        let servers = running.filter(|task| listens(task) && is_stopping(task) && is_replaced(task));
        servers.map(|task| &task.service_name).collect()
    }

    /// Names the changed services, unless the route's own service is one of them.
    fn suspects(&self, service: &ServiceName) -> String {
        let names = Vec::from_iter(self.changed.iter().map(|own| own.service.spec.name.as_str()));
        if names.is_empty() || names.contains(&service.as_str()) {
            return String::new();
        }
        format!("; the cause may be in {}", names[..names.len().min(SUSPECTS_MAX)].join(", "))
    }

    /// Judges the routes by the latest round, whose results are in `records`.
    pub(crate) fn verdict(&self, latest: Option<&ProbeRound>, records: &[RouteRecord]) -> RouteVerdict {
        let Some(round) = latest.filter(|round| self.is_current(round, ROUND_VALIDITY)) else {
            return RouteVerdict::Pending;
        };
        let (snapshot, answered) = (self.assessor.snapshot, &self.assessor.rollout.answered);
        let may_wait = !self.assessor.has_elapsed(self.started_at(), EVIDENCE_TIMEOUT);
        let stopping = if may_wait { self.stopping_servers() } else { BTreeSet::new() };
        let is_doubtful =
            |id: &RouteId| round.unreached.contains(id) || stopping.iter().any(|name| **name != id.service);
        let mut is_pending = may_wait && round.answers.keys().any(|id| answered.contains(id) && is_doubtful(id));
        let mut failures: Vec<RolloutFailure> = Vec::new();
        for record in records.iter().filter(|own| answered.contains(&own.id) && !round.unreached.contains(&own.id)) {
            let state = RouteEvidence { probe: Some(record), errors: None }.state();
            let (RouteState::StoppedAnswering(answer), Some(service)) =
                (state, snapshot.service_named(&record.id.service))
            else {
                continue;
            };
            is_pending = true;
            let fault = RouteFault {
                check: self,
                service: &record.id.service,
                answer,
                lasted: self.lasted(record, service, round),
            };
            let Some(details) = RULES.iter().find_map(|rule| rule(&fault)) else { continue };
            self.add_failure(&mut failures, record, service, &format!("{answer}, but it answered before{details}"));
        }
        RouteVerdict::of(failures, is_pending)
    }

    /// Judges the routes that are new, or did not answer before.
    pub(crate) fn server_errors(&self, latest: Option<&ProbeRound>, records: &[RouteRecord]) -> RouteVerdict {
        let Some(round) = latest.filter(|round| self.is_current(round, ROUND_VALIDITY)) else {
            return RouteVerdict::Pending;
        };
        let (snapshot, rollout) = (self.assessor.snapshot, self.assessor.rollout);
        let may_wait = !self.assessor.has_elapsed(self.started_at(), EVIDENCE_TIMEOUT);
        let (mut failures, mut is_pending) = (Vec::new(), may_wait && !round.unreached.is_empty());
        let is_open = |id: &RouteId| !rollout.answered.contains(id) && !rollout.retired.contains_key(&id.service);
        for record in records.iter().filter(|own| is_open(&own.id)) {
            let error = record.answer.filter(|answer| answer.is_server_error());
            let Some((answer, service)) = error.zip(snapshot.service_named(&record.id.service)) else { continue };
            is_pending = true;
            let patience = answer.patience().unwrap_or(rollout.timeout).max(self.loading_patience(&record.id.service));
            if self.lasted(record, service, round) >= patience.min(rollout.timeout) {
                let label = labels::ROUTE_PROBE;
                let fault = format!("{answer}; if that is normal for this path, name another one in the label {label}");
                self.add_failure(&mut failures, record, service, &fault);
            }
        }
        RouteVerdict::of(failures, is_pending)
    }

    /// Returns how long a route has had its result while no changed service was starting or loading.
    fn lasted(&self, record: &RouteRecord, service: &Service, round: &ProbeRound) -> Duration {
        let changes = self.new_tasks().map(|task| task.meta.updated_at);
        round
            .began_at
            .since(changes.fold(record.since.max(loading_until(self.assessor, service, self.changed)), Timestamp::max))
    }

    /// Returns how long errors of `service` may only show that a changed database is loading. It listens meanwhile, and
    /// its clients must then connect again.
    fn loading_patience(&self, service: &ServiceName) -> Duration {
        let may_load = |own: &&Judged<'_>| own.service.spec.name != *service && own.service.spec.task.writes_data();
        if self.changed.iter().any(may_load) { PATIENCE } else { Duration::ZERO }
    }

    /// Adds the first failure of a service. `fault` completes a sentence that starts with the route.
    fn add_failure(&self, failures: &mut Vec<RolloutFailure>, record: &RouteRecord, service: &Service, fault: &str) {
        let RouteId { service: name, url, .. } = &record.id;
        failures.extend(failures.iter().all(|known| known.service != *name).then(|| RolloutFailure {
            service: name.clone(),
            cause: format!("service {name} failed: GET {url} {fault}"),
            task: probed_task(self.assessor.snapshot, service).map(|task| task.id.clone()),
            last_lines: model::LastLines::default(),
        }));
    }
}

impl RouteVerdict {
    fn of(failures: Vec<RolloutFailure>, is_pending: bool) -> RouteVerdict {
        match (failures.is_empty(), is_pending) {
            (false, _) => RouteVerdict::Failed(failures),
            (true, true) => RouteVerdict::Pending,
            (true, false) => RouteVerdict::Passed,
        }
    }
}

fn port_has_moved(fault: &RouteFault<'_, '_>) -> Option<String> {
    fault.answer.patience().filter(|_| fault.lasted >= MOVED_PORT_TIME)?;
    fault.check.changed.iter().find_map(|own| {
        let mut tasks = serving_tasks(fault.check.assessor.snapshot, own.service);
        let moved = tasks.find_map(|task| own.port_fault(task).filter(|found| found.patience().is_some()))?;
        Some(format!("; in service {}, {moved}", own.service.spec.name))
    })
}

fn server_is_gone(fault: &RouteFault<'_, '_>) -> Option<String> {
    fault.answer.patience().filter(|_| fault.lasted >= MOVED_PORT_TIME)?;
    let RouteCheck { assessor, changed } = fault.check;
    let point = assessor.rollout.restore.as_ref().filter(|_| changed.is_empty())?;
    Some(format!("; it may need service {}, which was removed", point.pruned.keys().next()?))
}

fn error_persists(fault: &RouteFault<'_, '_>) -> Option<String> {
    let least = fault.check.loading_patience(fault.service);
    (fault.lasted >= fault.answer.patience()?.max(least)).then(|| fault.check.suspects(fault.service))
}

fn never_answers(fault: &RouteFault<'_, '_>) -> Option<String> {
    let timeout = fault.check.assessor.rollout.timeout;
    let has_waited = fault.check.assessor.has_elapsed(fault.check.started_at(), timeout);
    let (timeout, suspects) = (diagnostics::why::format_duration(timeout), fault.check.suspects(fault.service));
    has_waited.then(|| format!("; it did not recover within {timeout}{suspects}"))
}
