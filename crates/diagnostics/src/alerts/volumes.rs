//! The alert rules for volume operations. A failed backup is reported through its backup health instead.

use super::condition::{AlertKind, Condition};
use control::eligibility::is_down;
use control::volume_location::{describe_operation, node_name};
use model::{Availability, OperationTrigger, VolumeName, VolumeOperation};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// An operation that is still being retried is reported after this many consecutive failures.
const FAILURES_MAX: u32 = 5;
/// How long an operation may keep tasks stopped.
const HOLD_MAX: Duration = Duration::from_secs(3600);

/// Returns the problems of the operations on all volumes.
pub(super) fn conditions(snapshot: &Snapshot, delay: Duration) -> Vec<Condition> {
    let mut all = Vec::new();
    let mut relocations: BTreeMap<&VolumeName, &VolumeOperation> = BTreeMap::new();
    for operation in snapshot.volume_operations() {
        let is_automatic = matches!(operation.trigger, OperationTrigger::Drain | OperationTrigger::NodeLoss);
        for name in operation.volumes.keys() {
            if operation.is_in_progress() {
                all.extend(unfinished(snapshot, name, operation, delay));
            } else if is_automatic
                && relocations.get(name).is_none_or(|o| o.meta.created_at <= operation.meta.created_at)
            {
                relocations.insert(name, operation);
            }
        }
    }
    all.extend(relocations.into_iter().filter_map(|(name, last)| failed_relocation(snapshot, name, last, delay)));
    all
}

fn unfinished(
    snapshot: &Snapshot,
    name: &VolumeName,
    operation: &VolumeOperation,
    delay: Duration,
) -> Option<Condition> {
    let (key, activity) = (AlertKind::VolumeStuck.key(name.as_str()), describe_operation(snapshot, name, operation));
    if let Some((_, error)) = operation.last_failure.as_ref().filter(|_| operation.failures >= FAILURES_MAX) {
        return Some(Condition::new(key, format!("{activity}, but the operation keeps failing: {error}"), delay));
    }
    let stopped_at = operation.stopped_at.filter(|_| operation.holds_tasks())?;
    let summary = format!("{activity}, and its tasks cannot run; see `swarmlite volume inspect {name}`");
    Some(Condition { since: Some(stopped_at), ..Condition::new(key, summary, HOLD_MAX) })
}

/// Returns the condition of a volume whose `last` automatic move or restore failed. It lasts through the retries, until
/// the data has left the node or the node is usable again.
fn failed_relocation(
    snapshot: &Snapshot,
    name: &VolumeName,
    last: &VolumeOperation,
    delay: Duration,
) -> Option<Condition> {
    let error = last.error()?;
    let source = last.source.as_ref()?;
    let node = snapshot.node(source);
    let must_leave = is_down(node) || node.is_some_and(|node| node.spec.availability == Availability::Drain);
    // A failure from before the node was last in use belongs to an earlier drain or outage.
    let is_recent = node.is_none_or(|node| last.meta.created_at >= node.status.takes_tasks_since);
    let copy = snapshot.volume(name)?.copies.iter().find(|copy| copy.node == *source)?;
    let is_used = copy.services.iter().any(|service| snapshot.service_named(service).is_some());
    let (kind, host) = (last.kind.as_str(), node_name(snapshot, source));
    let summary = format!("volume {name} is still on node {host}, because its automatic {kind} failed: {error}");
    let condition = Condition::new(AlertKind::VolumeStuck.key(name.as_str()), summary, delay);
    (must_leave && is_recent && is_used).then_some(Condition { since: Some(last.phase_since), ..condition })
}
