//! The alert rule for DNS failover.

use super::condition::{AlertKind, Condition};
use crate::route_dns;
use model::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// Returns one condition for each name or node with problems. It describes the first problem, which causes the others
/// or also needs the user.
pub(super) fn conditions(snapshot: &Snapshot, delay: Duration, now: Timestamp) -> Vec<Condition> {
    let mut problems = route_dns::status(snapshot, now).map(|status| status.problems).unwrap_or_default();
    let critical: BTreeSet<String> = problems.iter().filter(|p| p.is_critical).map(|p| p.subject.clone()).collect();
    problems.dedup_by(|later, first| later.subject == first.subject);
    let conditions = problems.into_iter().map(|problem| Condition {
        is_critical: critical.contains(&problem.subject),
        since: problem.since,
        ..Condition::new(AlertKind::DnsFailing.key(&problem.subject), problem.message, delay)
    });
    conditions.collect()
}
