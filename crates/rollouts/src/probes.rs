//! Plans the probes of a stack's routes, and keeps their results in the stack's record.

use control::change::stack_copy::is_in_stack;
use control::inactivity::Inactivity;
use control::routing;
use control::traffic_ports::serving_tasks;
use model::{
    NodeId, RedirectScope, Rollout, RouteAnswer, RouteId, RouteProbe, RouteProbeRequest, RouteRecord, Service, Task,
    Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// How long a route may take that need not answer. It is shorter than [`RouteProbe::TIMEOUT`], so that a page that has
/// always been slow cannot fail a deployment.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of a stack's services that are probed.
const SERVICES_MAX: usize = 32;

/// The maximum number of other routes on a probe's host to whose paths it follows no redirect.
const EXCLUDED_PATHS_MAX: usize = 64;

/// The routes of one service, with the requests that probe them.
pub(crate) type ServiceRoutes = Vec<(RouteId, RouteProbe)>;

/// The requests that probe all routes of a stack.
pub struct ProbePlan {
    /// The requests, each with the node that sends it to one of its tasks.
    pub calls: Vec<(NodeId, RouteProbeRequest)>,
    /// The routes of each call.
    routes: Vec<Vec<RouteId>>,
    round: ProbeRound,
}

/// The results of a [`ProbePlan`].
#[derive(Debug, Clone, Default)]
pub struct ProbeRound {
    /// The log index of the state from which it was planned.
    pub(crate) index: u64,
    pub(crate) began_at: Timestamp,
    pub(crate) ended_at: Timestamp,
    /// The result for each route, or `None` if it has no task that can be probed.
    pub(crate) answers: BTreeMap<RouteId, Option<RouteAnswer>>,
    /// The routes whose nodes did not respond.
    pub(crate) unreached: BTreeSet<RouteId>,
}

/// Returns the routes in the newest specs of a stack's services.
pub(crate) fn routes_of<'a>(state: &'a Snapshot, stack: &str) -> Vec<(&'a Service, ServiceRoutes)> {
    let Some(policy) = state.cluster().map(|cluster| &cluster.spec.policy.routes) else { return Vec::new() };
    let is_own = |service: &Service| {
        service.spec.has_routes() && is_in_stack(&service.spec.labels, stack) && !service.spec.mode.is_job()
    };
    // Traefik labels can use the middlewares of any other service.
    let needs_others = state.services().any(|service| is_own(service) && service.spec.has_traefik_routes);
    // A redirect can lead to a path that another stack serves.
    let hosts = state
        .services()
        .filter(|s| is_own(s))
        .flat_map(|s| &s.spec.routes)
        .map(|route| &route.host)
        .collect::<BTreeSet<_>>();
    let is_related = |other: &Service| {
        needs_others && other.spec.has_traefik_routes
            || other.spec.routes.iter().any(|route| hosts.contains(&route.host))
    };
    let services = Vec::from_iter(state.services().filter(|s| is_own(s) || is_related(s)));
    let inputs = services.iter().map(|service| routing::spec_input(&service.spec, policy)).collect();
    let parsed = routes::read(&routing::apply_settings(state, &policy.traefik, inputs));
    let mut prefixes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (_, probe) in parsed.iter().flat_map(|parsed| &parsed.routes).filter_map(|route| route.probe(None)) {
        prefixes.entry(probe.host).or_default().extend(probe.redirects.map(|scope| scope.prefix));
    }
    let own = services.into_iter().zip(parsed).filter(|(service, _)| is_own(service)).map(|(service, parsed)| {
        let chosen = service.spec.labels.get(labels::ROUTE_PROBE).map(|path| path.trim());
        let probes = parsed.routes.iter().filter_map(|route| {
            let (url, mut probe) = route.probe(chosen)?;
            let others = prefixes.get(&probe.host).into_iter().flatten();
            probe.redirects = probe.redirects.filter(|_| state.is_upgraded()).map(|scope| {
                let longer = others.filter(|other| other.starts_with(&scope.prefix) && **other != scope.prefix);
                RedirectScope { excluded: longer.take(EXCLUDED_PATHS_MAX).cloned().collect(), ..scope }
            });
            Some((RouteId { service: service.spec.name.clone(), name: route.name.clone(), url }, probe))
        });
        (service.as_ref(), probes.take(RouteProbe::PER_SERVICE_MAX).collect())
    });
    own.take(SERVICES_MAX).collect()
}

/// Makes the probes of the routes in `pages` require a page.
pub(crate) fn with_pages(
    routes: ServiceRoutes,
    pages: &BTreeSet<RouteId>,
) -> impl Iterator<Item = (RouteId, RouteProbe)> {
    routes.into_iter().map(|(id, probe)| {
        let needs_page = pages.contains(&id);
        (id, RouteProbe { needs_page, ..probe })
    })
}

/// Returns the newest task that gets the service's requests, and that its node can probe.
pub(crate) fn probed_task<'a>(state: &'a Snapshot, service: &'a Service) -> Option<&'a Task> {
    let can_be_probed = |task: &&Task| task.status.listeners.is_some();
    serving_tasks(state, service).filter(can_be_probed).max_by_key(|task| task.meta.created_at)
}

/// Returns true if a service serves no request because its tasks keep crashing.
fn is_crashing(state: &Snapshot, service: &Service) -> bool {
    serving_tasks(state, service).next().is_none()
        && Inactivity::of(state, service).is_none()
        && state.tasks_of_service(&service.id).any(|task| task.is_active() && task.failures > 0)
}

impl ProbePlan {
    /// Plans the probes that precede a deployment.
    pub fn before_deployment(state: &Snapshot, stack: &str, now: Timestamp) -> ProbePlan {
        ProbePlan::new(state, stack, &Rollout::default(), now)
    }

    /// Plans the probes of a stack, whose routes must answer as they did before the `rollout`.
    pub(crate) fn new(state: &Snapshot, stack: &str, rollout: &Rollout, now: Timestamp) -> ProbePlan {
        let answered = &rollout.answered;
        let round = ProbeRound { index: state.index(), began_at: now, ..ProbeRound::default() };
        let mut plan = ProbePlan { calls: Vec::new(), routes: Vec::new(), round };
        for (service, routes) in routes_of(state, stack) {
            let without_probe = is_crashing(state, service).then_some(RouteAnswer::Closed);
            let results = routes.iter().map(|(id, _)| (id.clone(), without_probe.filter(|_| answered.contains(id))));
            plan.round.answers.extend(results);
            let Some(task) = probed_task(state, service) else { continue };
            let (Some(node), Some(container)) = (&task.node_id, &task.status.container) else { continue };
            // The checks of ports report a closed one.
            let is_open =
                |probe: &RouteProbe| task.status.listeners.as_ref().is_some_and(|open| open.serves(probe.port));
            let (ids, probes): (Vec<_>, Vec<_>) =
                with_pages(routes, &rollout.pages).filter(|(_, probe)| is_open(probe)).unzip();
            let timeout = if ids.iter().any(|id| answered.contains(id)) { RouteProbe::TIMEOUT } else { SHORT_TIMEOUT };
            if !ids.is_empty() {
                plan.calls.push((node.clone(), RouteProbeRequest { container: container.id.clone(), probes, timeout }));
                plan.routes.push(ids);
            }
        }
        plan
    }

    /// Combines the responses, which are in the order of the calls. A call that failed has none.
    pub fn finish(self, responses: Vec<Option<Vec<RouteAnswer>>>, now: Timestamp) -> ProbeRound {
        let mut round = ProbeRound { ended_at: now, ..self.round };
        for (ids, response) in self.routes.into_iter().zip(responses) {
            match response.filter(|answers| answers.len() == ids.len()) {
                Some(answers) => round.answers.extend(ids.into_iter().zip(answers.into_iter().map(Some))),
                None => round.unreached.extend(ids),
            }
        }
        round
    }
}

impl ProbeRound {
    /// Returns the routes whose results pass the `test`.
    pub(crate) fn routes_with(&self, test: fn(RouteAnswer) -> bool) -> impl Iterator<Item = &RouteId> {
        self.answers.iter().filter(move |(_, answer)| answer.is_some_and(test)).map(|(id, _)| id)
    }

    /// Returns true if a route of this round, which required no page, answers worse than before the `rollout`.
    pub(crate) fn has_regressed(&self, rollout: &Rollout) -> bool {
        self.routes_with(|answer| !answer.is_answer()).any(|id| rollout.answered.contains(id))
            || self
                .routes_with(|answer| matches!(answer, RouteAnswer::Status(400 | 404)))
                .any(|id| rollout.pages.contains(id))
    }

    /// Returns the records with the results of this round. One page instead of another is no change, so a route that
    /// works causes no write.
    pub(crate) fn update(&self, records: &[RouteRecord], answered_before: &BTreeSet<RouteId>) -> Vec<RouteRecord> {
        let known = records.iter().map(|record| (&record.id, record)).collect::<BTreeMap<_, _>>();
        let kind = |answer: Option<RouteAnswer>| answer.map(|answer| Some(answer).filter(|answer| !answer.is_page()));
        let updated = self.answers.iter().filter_map(|(id, &answer)| {
            let is_answer = answer.is_some_and(RouteAnswer::is_answer);
            match known.get(id) {
                Some(&old) if self.unreached.contains(id) || kind(old.answer) == kind(answer) => Some(old.clone()),
                None if answer.is_none() => None,
                old => Some(RouteRecord {
                    id: id.clone(),
                    answer,
                    since: self.began_at,
                    has_answered: is_answer || answered_before.contains(id) || old.is_some_and(|old| old.has_answered),
                }),
            }
        });
        updated.collect()
    }
}
