//! Whether a route works: the one answer for the verdict on a deployment, `status`, alerts and the dashboard.
//!
//! The evidence is the leader's probe, and the errors that the proxies have counted. The first rule that applies decides.
//!
//! | Rule | Observation | State |
//! |---|---|---|
//! | `stopped_answering` | The route has answered a probe, and no longer does | `StoppedAnswering` |
//! | `only_some_requests_fail` | Visitors get errors, but the probe gets an answer | `Degraded` |
//! | `visitors_get_errors` | Visitors get errors, and no probe contradicts them | `Down` from 90%, else `Degraded` |
//! | `never_answered` | The probe gets no answer, and never has | `Unproven` |
//! | | Anything else | `Works` |

use control::load::Failures;
use model::{RouteAnswer, RouteRecord, STACK_LABEL, Service, StackRollouts};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// A route is down from this share of errors.
const CRITICAL_SHARE: f64 = 0.9;
/// How much later than its request an error may reach a manager.
const REPORT_DELAY: Duration = Duration::from_secs(5);

const RULES: [fn(&RouteEvidence<'_>) -> Option<RouteState>; 4] =
    [stopped_answering, only_some_requests_fail, visitors_get_errors, never_answered];

/// The state of a route.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RouteState {
    /// Nothing indicates a fault.
    Works,
    /// Its probe has this result, and has never got an answer.
    Unproven(RouteAnswer),
    /// This share of the latest requests failed, but others work.
    Degraded(f64),
    /// This share of the latest requests failed, which is nearly all.
    Down(f64),
    /// Its probe has this result, although it has answered before.
    StoppedAnswering(RouteAnswer),
}

/// The observations of a route.
#[derive(Debug, Clone, Copy)]
pub struct RouteEvidence<'a> {
    /// The results of its probes.
    pub probe: Option<&'a RouteRecord>,
    /// The errors that its visitors get.
    pub errors: Option<Failures>,
}

/// The results of probing the routes of one service.
pub(crate) struct ProbeRecords<'a> {
    service: &'a Service,
    of_stack: Option<Arc<StackRollouts>>,
}

impl RouteEvidence<'_> {
    /// Judges the route.
    pub fn state(&self) -> RouteState {
        RULES.iter().find_map(|rule| rule(self)).unwrap_or(RouteState::Works)
    }

    fn failed_probe(&self) -> Option<RouteAnswer> {
        self.probe?.answer.filter(|answer| !answer.is_answer())
    }

    /// Returns the share of errors, unless they all predate the probe's present result.
    fn error_share(&self) -> Option<f64> {
        let since = self.probe.map(|probe| probe.since.plus(REPORT_DELAY)).unwrap_or_default();
        self.errors.filter(|errors| errors.last_error_at >= since).map(|errors| errors.share)
    }
}

fn stopped_answering(evidence: &RouteEvidence<'_>) -> Option<RouteState> {
    evidence.probe.filter(|probe| probe.has_answered).and(evidence.failed_probe()).map(RouteState::StoppedAnswering)
}

fn only_some_requests_fail(evidence: &RouteEvidence<'_>) -> Option<RouteState> {
    evidence.probe?.answer.filter(|answer| answer.is_answer()).and(evidence.error_share()).map(RouteState::Degraded)
}

fn visitors_get_errors(evidence: &RouteEvidence<'_>) -> Option<RouteState> {
    let share = evidence.error_share()?;
    Some(if share >= CRITICAL_SHARE { RouteState::Down(share) } else { RouteState::Degraded(share) })
}

fn never_answered(evidence: &RouteEvidence<'_>) -> Option<RouteState> {
    evidence.failed_probe().map(RouteState::Unproven)
}

impl<'a> ProbeRecords<'a> {
    pub(crate) fn of(snapshot: &Snapshot, service: &'a Service) -> ProbeRecords<'a> {
        let record = service.spec.labels.get(STACK_LABEL).and_then(|stack| control::stack_record(snapshot, stack));
        ProbeRecords { service, of_stack: record.and_then(|record| record.rollouts.clone()) }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &RouteRecord> {
        self.of_stack.iter().flat_map(|all| &all.routes).filter(|record| record.id.service == self.service.spec.name)
    }

    pub(crate) fn named(&self, route: &str) -> Option<&RouteRecord> {
        self.iter().find(|record| record.id.name == route)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RouteState::{Degraded, Down, StoppedAnswering, Unproven, Works};
    use model::{RouteId, Timestamp};

    #[test]
    fn probe_and_errors_decide_together() {
        let (ok, error) = (RouteAnswer::Status(404), RouteAnswer::Status(500));
        let at = |seconds| Timestamp::from_unix(Duration::from_secs(seconds));
        // The probe has had its result since second 100.
        for (probe, errors, expected) in [
            (None, None, Works),
            (Some((ok, true)), None, Works),
            (Some((ok, true)), Some((1.0, 102)), Works),
            (Some((ok, true)), Some((1.0, 110)), Degraded(1.0)),
            (Some((error, true)), None, StoppedAnswering(error)),
            (Some((error, false)), None, Unproven(error)),
            (Some((error, false)), Some((1.0, 110)), Down(1.0)),
            (None, Some((1.0, 50)), Down(1.0)),
            (None, Some((0.5, 50)), Degraded(0.5)),
        ] {
            let id = RouteId { service: "web".parse().unwrap(), name: "a.org".into(), url: "a.org/".into() };
            let probe = probe.map(|(answer, has_answered)| RouteRecord {
                id,
                answer: Some(answer),
                since: at(100),
                has_answered,
            });
            let errors = errors.map(|(share, last)| Failures { since: at(1), last_error_at: at(last), share });
            let evidence = RouteEvidence { probe: probe.as_ref(), errors };
            assert_eq!(evidence.state(), expected, "{evidence:?}");
        }
    }
}
