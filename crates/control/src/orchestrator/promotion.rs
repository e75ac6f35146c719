//! Ends a canary deployment by promoting it or rolling it back, either at a user's request or after an automatic
//! analysis of the canaries' traffic.

use crate::canary::lifecycle::set_status;
use crate::canary::{AnalysisResult, CanaryError, CanaryPhase, CanaryPolicy, CanaryStatus, analyze, check_served};
use crate::load::Load;
use crate::orchestrator::{canary, data_versions};
use model::{Service, Timestamp, UpdateState};
use std::time::Duration;
use store::{Check, Snapshot, Transaction};

/// An analysis whose start is further in the future starts again. Otherwise, it would wait until the clock catches up.
const SKEW_MAX: Duration = Duration::from_secs(5);

/// Promotes the canaries. The updater then stops the old tasks in the canaries' slots, and updates the other slots.
///
/// # Errors
/// Fails unless the service has a canary deployment whose canaries are all running.
pub fn promote(snapshot: &Snapshot, service: &Service, now: Timestamp) -> Result<Transaction, CanaryError> {
    promote_because(snapshot, service, "manually requested", now)
}

fn promote_because(
    snapshot: &Snapshot,
    service: &Service,
    reason: &str,
    now: Timestamp,
) -> Result<Transaction, CanaryError> {
    let reject = |reason| Err(CanaryError::NotPromotable(service.spec.name.clone(), reason));
    match CanaryStatus::of(snapshot, service).map(|status| status.phase) {
        None => return reject("it has no canary deployment in progress"),
        Some(CanaryPhase::Starting) => return reject("not all of its canaries are running"),
        Some(CanaryPhase::Paused) => return reject("a canary failed; update the service or roll it back"),
        Some(CanaryPhase::Waiting | CanaryPhase::Analyzing) => {}
    }
    let (mut promoted, mut tx) = (service.clone(), Transaction::new(now));
    let canaries = promoted.progress.canary.take().map(|canary| canary.tasks).unwrap_or_default();
    for task in canaries.iter().filter_map(|id| snapshot.task(id)) {
        tx.check(Check::Unchanged { id: (&task.id).into(), version: task.meta.version });
    }
    set_status(&mut promoted, UpdateState::Updating, format!("update in progress; canary promoted: {reason}"), now);
    tx.update(promoted);
    Ok(tx)
}

/// Analyzes the service's canaries. Returns `None` unless they have started and automatic promotion is enabled.
pub fn evaluate(service: &Service, load: &Load, now: Timestamp) -> Option<AnalysisResult> {
    let running_since = service.active_canary()?.running_since?;
    let policy = CanaryPolicy::of(&service.spec)?;
    let auto = policy.auto_promotion.filter(|_| policy.count > 0)?;
    // After a restart, this manager has no statistics for earlier requests. The analysis period therefore starts no
    // earlier than the first report that this manager received.
    // A later start than `now` means that the clock was set back since.
    let started_at = load.started_at().unwrap_or(now);
    let since = if started_at > now { running_since } else { running_since.max(started_at) };
    let (traffic, elapsed) = (load.canaries.of(service), now.since(since));
    check_served(&auto, &traffic, policy.traffic_percent, elapsed).or_else(|| Some(analyze(&auto, &traffic, elapsed)))
}

/// Returns the next automatic promotion or rollback that is due, with a description for the log.
pub fn next_decision(snapshot: &Snapshot, load: &Load, now: Timestamp) -> Option<(Transaction, String)> {
    snapshot.services().find_map(|service| {
        let name = &service.spec.name;
        match evaluate(service, load, now)? {
            AnalysisResult::Continue(_) => {
                let mut restarted = Service::clone(service);
                *restarted.progress.canary.as_mut()?.running_since.as_mut().filter(|at| at.since(now) > SKEW_MAX)? =
                    now;
                let mut tx = Transaction::new(now);
                tx.update(restarted);
                Some((tx, format!("service {name} is analyzed again, because the leader's clock is behind its start")))
            }
            AnalysisResult::Promote(reason) => {
                let tx = promote_because(snapshot, service, &reason, now).ok()?;
                Some((tx, format!("service {name} passed: {reason}")))
            }
            AnalysisResult::RollBack(reason) => {
                let (failed, mut tx) = (canary::roll_back(snapshot, service, &reason, now), Transaction::new(now));
                data_versions::check_references(&mut tx, &failed.spec);
                tx.update(failed);
                Some((tx, format!("service {name} failed: {reason}")))
            }
        }
    })
}
