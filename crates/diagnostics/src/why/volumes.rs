//! The lines of `service why` about a service's volumes: their locations, operations and backups, and other copies.

use super::format::format_duration;
use control::backup_settings::{RESTORE_AFTER_DEFAULT, ServiceBackup};
use control::eligibility::{down_since, is_down};
use control::planning::slot::Slots;
use control::volume_location::{
    Evidence, describe_operation, host, observe, on_node_loss, operation_in_progress, restore_obstacle, unpinned_use,
};
use control::volumes::stays_behind;
use features::backup_health::{self, BackupHealth};
use model::{
    Availability, CopyOrigin, OnNodeLoss, OperationKind, OperationOutcome, Service, SlotId, TaskState, Timestamp,
    Volume, VolumeCopy, VolumeName,
};
use std::collections::BTreeSet;
use store::Snapshot;

/// Limits the output. The same limit applies to the slots that are examined, the volumes that are described, and the
/// extra copies that are listed for each volume.
const DESCRIBED_MAX: usize = 10;

/// Describes the service's pinned volumes, which tie a task to the node that has its data.
pub(super) fn lines(snapshot: &Snapshot, service: &Service, slots: &Slots, now: Timestamp) -> Vec<String> {
    let policy = on_node_loss(snapshot, service);
    let on_loss = match policy {
        OnNodeLoss::Wait => "down, the task waits for it; if it is drained, the volume moves",
        OnNodeLoss::Failover => "down, the stack continues from its standby; if it is drained, the volume moves",
        OnNodeLoss::Restore => {
            "down or removed, the volume is restored from its latest backup after the service's restore-after delay; \
             if it is drained, the volume moves"
        }
        OnNodeLoss::StartEmpty => "down or drained, the task starts on another node without the data",
    };
    let numbers = slots.keys().filter_map(|key| if let SlotId::Number(n) = key.slot { Some(n) } else { None });
    let mounts = [1].into_iter().chain(numbers.take(DESCRIBED_MAX)).flat_map(|slot| service.local_mounts(slot));
    let volumes: BTreeSet<VolumeName> = mounts.filter(|m| m.is_pinned_in(service)).map(|m| m.name).collect();
    let mut lines = Vec::new();
    for volume in volumes.iter().take(DESCRIBED_MAX).map(|volume| observe(snapshot, volume, Evidence::Started)) {
        let Some(own) = volume.copy_of(&service.spec.name) else { continue };
        let on_loss =
            match unpinned_use(snapshot, service, &volume.id, own).filter(|_| policy != OnNodeLoss::StartEmpty) {
                Some(reason) => &format!(
                    "down or drained, the task waits for it; the volume cannot be moved or fail over: {reason}"
                ),
                None => on_loss,
            };
        lines.push(format!("volume {} is on node {}; if that node is {on_loss}", volume.id, host(own)));
        match running_operation(snapshot, &volume.id) {
            Some(line) => lines.push(line),
            None => {
                lines.extend(failed_relocation(snapshot, &volume.id, own, now));
                lines.extend(next_relocation(snapshot, service, &volume.id, own, now));
            }
        }
        lines.extend(backups(snapshot, &volume, now));
        lines.extend(failed_expiry(snapshot, &volume.id));
        lines.extend(other_copies(snapshot, &volume, own));
    }
    lines
}

fn running_operation(snapshot: &Snapshot, volume: &VolumeName) -> Option<String> {
    if let Some(operation) = snapshot.operations_of(volume).find(|operation| operation.awaits_tasks()) {
        return Some(format!(
            "volume {volume} goes back if its tasks do not run on the new node (operation {})",
            operation.id
        ));
    }
    let operation = operation_in_progress(snapshot, volume)?;
    let retry = operation.last_failure.as_ref().map(|(_, error)| format!("; the last attempt failed: {error}"));
    Some(format!(
        "{} (operation {}, {}){}",
        describe_operation(snapshot, volume, operation),
        operation.id,
        operation.phase.as_str(),
        retry.unwrap_or_default()
    ))
}

/// Describes the volume's last move or restore if that operation failed and still matters: the volume's node is down,
/// drained or removed, or the volume is on a node that did not run its tasks.
fn failed_relocation(snapshot: &Snapshot, volume: &VolumeName, own: &VolumeCopy, now: Timestamp) -> Option<String> {
    let relocations = snapshot
        .operations_of(volume)
        .filter(|o| matches!(o.kind, OperationKind::Move | OperationKind::Restore { .. }))
        .filter(|o| o.details.undoes.is_none() || o.error().is_some());
    let last = relocations.max_by_key(|operation| operation.meta.created_at)?;
    let (error, node) = (last.error()?, snapshot.node(&own.node));
    let is_drained = node.is_some_and(|node| node.spec.availability == Availability::Drain);
    let did_not_run = last.details.start_failure.is_some();
    let is_stranded = last.details.undoes.is_some() || did_not_run && last.target.as_ref() == Some(&own.node);
    if !is_down(node) && !is_drained && !is_stranded {
        return None;
    }
    let age = format_duration(now.since(last.phase_since));
    let advice = if is_drained && did_not_run {
        format!(
            "; the drain does not try that node again, so correct the cause and run `swarmlite volume move {volume}`"
        )
    } else {
        String::new()
    };
    Some(format!("the last {} of volume {volume} failed {age} ago: {error}{advice}", last.kind.as_str()))
}

/// Describes what happens next to a volume whose node is lost or drained.
fn next_relocation(
    snapshot: &Snapshot,
    service: &Service,
    volume: &VolumeName,
    own: &VolumeCopy,
    now: Timestamp,
) -> Option<String> {
    let node = snapshot.node(&own.node);
    if !is_down(node) {
        return node.filter(|node| node.spec.availability == Availability::Drain).map(|node| {
            stays_behind(snapshot, &node.id, volume, now).unwrap_or_else(|| {
                format!(
                    "volume {volume} is waiting to be moved, and its tasks keep running on the drained node until then"
                )
            })
        });
    }
    if on_node_loss(snapshot, service) != OnNodeLoss::Restore {
        return None;
    }
    if let Some(obstacle) = restore_obstacle(snapshot, service, volume, own) {
        return Some(format!("volume {volume} cannot be restored automatically: {obstacle}"));
    }
    let wait = ServiceBackup::of(&service.spec).map_or(RESTORE_AFTER_DEFAULT, |s| s.restore_after);
    let left = node.map(|node| down_since(node).plus(wait).since(now)).filter(|left| !left.is_zero())?;
    Some(format!(
        "volume {volume} will be restored on another node in {}, unless node {} returns",
        format_duration(left),
        host(own)
    ))
}

fn backups(snapshot: &Snapshot, volume: &Volume, now: Timestamp) -> impl Iterator<Item = String> {
    let (id, ago) = (&volume.id, |time: Timestamp| format_duration(now.since(time)));
    let last = volume.backup.last_success.as_ref();
    let last = last.map(|backup| format!("the last backup of volume {id} was taken {} ago", ago(backup.time)));
    let problem = match backup_health::of_volume(snapshot, volume, now) {
        BackupHealth::NotConfigured | BackupHealth::Ok => None,
        BackupHealth::Pending if last.is_some() => Some(format!(
            "volume {id} has no verified backup since the backup settings or the repository changed; to take one now, \
             run `swarmlite volume backup {id}`"
        )),
        BackupHealth::Pending => Some(format!("volume {id} has not had its first scheduled backup yet")),
        BackupHealth::Overdue { due } => Some(format!(
            "the backup of volume {id} is overdue: it was scheduled {} ago; to take one now, run `swarmlite volume backup {id}`",
            ago(due)
        )),
        BackupHealth::Failed { error } => Some(format!("the backup of volume {id} failed: {error}")),
    };
    problem.into_iter().chain(last)
}

/// Describes the error if deleting expired backups failed after the volume's last successful backup.
fn failed_expiry(snapshot: &Snapshot, volume: &VolumeName) -> Option<String> {
    let backups = snapshot.operations_of(volume).filter(|operation| {
        matches!(operation.kind, OperationKind::Backup(_)) && operation.outcome == Some(OperationOutcome::Succeeded)
    });
    let (_, error) = backups.max_by_key(|operation| operation.meta.created_at)?.last_failure.as_ref()?;
    Some(format!("old backups of volume {volume} were not deleted: {error}"))
}

/// Describes the other copies. Suggests deleting the stale ones only while a task runs with the current copy.
fn other_copies(snapshot: &Snapshot, volume: &Volume, own: &VolumeCopy) -> Vec<String> {
    let id = &volume.id;
    let mut tasks = snapshot.tasks_mounting(id).filter(|task| task.node_id.as_ref() == Some(&own.node));
    let is_in_use = !is_down(snapshot.node(&own.node))
        && tasks.any(|task| task.should_run() && task.status.state == TaskState::Running);
    let has_unique_writes = volume.unused_copies().any(|copy| copy.staleness.is_some() && !copy.is_redundant());
    let remedy = |selection: String| {
        if is_in_use && has_unique_writes {
            "`swarmlite volume ls` shows which stale copies have writes that exist nowhere else".to_owned()
        } else if is_in_use {
            format!(
                "once you have checked the current data, `swarmlite volume rm --stale {id}` deletes all stale copies"
            )
        } else {
            format!(
                "keep it in case the current data is lost: `swarmlite volume revert {selection} {id}` continues from it"
            )
        }
    };
    let original = |node: &str, name: &VolumeName, origin: &CopyOrigin| {
        let place = if let CopyOrigin::Directory(path) = origin { path.clone() } else { format!("volume {name}") };
        format!(
            "node {node} has data in {place} that the swarm did not create, and neither uses nor deletes; `swarmlite \
             volume revert --node {node} --copy {name} {id}` continues from it"
        )
    };
    let copies = volume.copies.iter().filter(|copy| copy.node != own.node).map(|copy| match copy.services.first() {
        None if copy.is_foreign() => original(host(copy), id, &copy.origin),
        None => {
            let remedy = remedy(format!("--node {}", host(copy)));
            format!("node {} has a stale copy of volume {id}, which is no longer used; {remedy}", host(copy))
        }
        Some(other) => format!("node {} has a separate copy of volume {id}, used by service {other}", host(copy)),
    });
    let replaced = volume.replaced.iter().map(|copy| {
        if copy.is_foreign() {
            return original(&copy.hostname, &copy.name, &copy.origin);
        }
        format!(
            "volume {} on node {} is left over from a move or restore of volume {id}, and may have its earlier data; {}",
            copy.name,
            copy.hostname,
            remedy(format!("--copy {}", copy.name))
        )
    });
    copies.chain(replaced).take(DESCRIBED_MAX).collect()
}
