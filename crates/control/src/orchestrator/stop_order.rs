//! Services that stop together do so in the reverse order of their dependencies, so that a worker can still write to its
//! database while it shuts down. The cause does not matter: a user's request, a volume operation or a drain.

use crate::eligibility::is_down;
use crate::planning::context::ServiceContext;
use crate::volume_location::hold_on;
use crate::volumes::awaits_move;
use model::{Availability, Service, ServiceName, Task, TaskState, Timestamp, limits};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// How often a waiting service looks at its dependents again. Not every change of their tasks triggers its pass.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns true if the service must keep running, because a service that depends on it is still stopping.
pub(super) fn awaits_dependents(context: &mut ServiceContext<'_>) -> bool {
    let (snapshot, name, now) = (context.snapshot, &context.service.spec.name, context.now);
    let mut dependents = snapshot.services().filter(|other| other.spec.after.contains_key(name));
    let waits = dependents.any(|dependent| {
        snapshot.tasks_of_service(&dependent.id).any(|task| is_stopping(snapshot, dependent, task, now))
            && !depends_on(snapshot, context.service, &dependent.spec.name)
    });
    context.wakes.extend(waits.then(|| now.plus(CHECK_INTERVAL)));
    waits
}

/// Returns how long the agent may keep the task running after the stop request: for the shutdown delay, or
/// for the stop grace period if the proxies have requests in flight.
pub fn shutdown_delay(snapshot: &Snapshot, task: &Task) -> Duration {
    let service = snapshot.service(&task.service_id).filter(|_| !task.attachments.is_empty());
    let Some(spec) = service.map(|service| service.effective_spec()) else { return Duration::ZERO };
    let delay = spec.shutdown_delay.unwrap_or(limits::SHUTDOWN_DELAY_DEFAULT);
    if spec.has_routes() && !delay.is_zero() { delay.max(task.stop_grace_period()) } else { delay }
}

/// Returns true if the service depends on `name`, directly or not. Labels can form a cycle, in which nobody may wait.
pub(super) fn depends_on(snapshot: &Snapshot, service: &Service, name: &ServiceName) -> bool {
    let (mut pending, mut seen) = (Vec::from_iter(service.spec.after.keys()), BTreeSet::new());
    while let Some(next) = pending.pop() {
        if seen.insert(next) {
            pending.extend(snapshot.service_named(next).into_iter().flat_map(|found| found.spec.after.keys()));
        }
    }
    seen.contains(name)
}

/// Returns true if the task's program runs, and was told to stop or is about to be.
fn is_stopping(snapshot: &Snapshot, service: &Service, task: &Task, now: Timestamp) -> bool {
    let runs = matches!(task.status.state, TaskState::Starting | TaskState::Running);
    let node = task.node_id.as_ref().and_then(|id| snapshot.node(id));
    let Some(node) = node.filter(|node| runs && !is_down(Some(node))) else { return false };
    if !task.should_run() {
        // An engine that hangs must not keep the other services running.
        let limit = shutdown_delay(snapshot, task).saturating_add(task.stop_grace_period());
        return now.since(task.meta.updated_at) < limit.saturating_add(limits::KILL_MARGIN);
    }
    // A departure that has no replacement yet may be waiting for the dependency's.
    let is_drained = || {
        let is_leaving = task.failover.departure.as_ref().is_none_or(|_| has_successor(snapshot, task));
        node.spec.availability == Availability::Drain
            && is_leaving
            && !awaits_move(snapshot, service, task, &node.id, now)
    };
    service.is_stopped() || task.job_iteration.is_none() && (hold_on(snapshot, task).is_some() || is_drained())
}

fn has_successor(snapshot: &Snapshot, task: &Task) -> bool {
    snapshot.tasks_of_slot(task).any(|other| other.id != task.id && other.is_active())
}
