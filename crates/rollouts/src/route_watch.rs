//! Keeps the results of probes current between deployments. Only a route with a sign of trouble is probed again, so a
//! stack that works gets no requests.

use crate::probes::ProbeRound;
use control::load::SharedLoad;
use model::{RouteRecord, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// The pause between the probes of a route that has stopped answering, or whose visitors get errors.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause for a route that has never answered, which may be normal for it.
const UNPROVEN_INTERVAL_MAX: Duration = Duration::from_secs(300);

/// Returns true if the routes are to be probed now.
pub(crate) fn is_due(
    state: &Snapshot,
    records: &[RouteRecord],
    latest: Option<&ProbeRound>,
    load: &SharedLoad,
    now: Timestamp,
) -> bool {
    let probed_at = latest.map(|round| round.began_at).filter(|at| *at <= now).unwrap_or_default();
    let has_new_errors = |record: &RouteRecord| {
        let service = state.service_named(&record.id.service)?;
        let errors = load.read(|load| load.service(&service.id)?.routes.get(&record.id.name)?.failures.current(now))?;
        (errors.last_error_at > probed_at).then_some(WATCH_INTERVAL)
    };
    let is_failing = |record: &RouteRecord| {
        record.answer.filter(|answer| !answer.is_answer())?;
        let longest = if record.has_answered { WATCH_INTERVAL } else { UNPROVEN_INTERVAL_MAX };
        Some((now.since(record.since) / 4).clamp(WATCH_INTERVAL, longest))
    };
    let mut pauses = records.iter().filter_map(|record| has_new_errors(record).or_else(|| is_failing(record)));
    pauses.any(|pause| now.since(probed_at) >= pause)
}
