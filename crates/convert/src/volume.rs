//! Conversion of volume records and volume operations to JSON. A record lists the nodes that have a copy of a local
//! volume. An operation is a job on volumes, such as a move, backup or restore.

use super::time;
use control::backup_settings::{ServiceBackup, VOLUMES_LABEL, schedules_of};
use docker_api::{
    BackupSummary, DrillSummary, FailedAttempt, PassedDrill, RemovedCopy, SwarmVolume, VolumeBackup, VolumeNode,
};
use features::backup_health::{self, BackupHealth};
use features::drills;
use features::volume_operations::queue;
use model::{
    BackupInfo, BackupMethod, CopyOrigin, NodeId, OperationKind, OperationOutcome, OperationPhase, RestoreFrom,
    Service, Timestamp, Volume, VolumeName, VolumeOperation,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// The reported size of each copy of a volume, in bytes. The key is the node that has the copy, and the copy's name in
/// that node's engine.
pub type CopySizes = BTreeMap<(NodeId, VolumeName), u64>;

/// Converts a volume record, with at most `recent_max` finished operations.
pub fn swarm_volume(
    state: &Snapshot,
    volume: &Volume,
    sizes: &CopySizes,
    recent_max: usize,
    now: Timestamp,
) -> SwarmVolume {
    let (unused, copies): (Vec<_>, Vec<_>) =
        copies(state, volume, sizes).into_iter().partition(|copy| copy.services.is_empty());
    let (originals, stale_copies) = unused.into_iter().partition(|copy| copy.foreign);
    let names: BTreeSet<_> = volume.copies.iter().chain(&volume.separate).flat_map(|copy| &copy.services).collect();
    let services: Vec<_> = names.into_iter().filter_map(|name| state.service_named(name)).collect();
    let (finished, unfinished): (Vec<_>, Vec<_>) = newest_first(state.operations_of(&volume.id))
        .into_iter()
        .partition(|operation| operation.phase == OperationPhase::Finished);
    SwarmVolume {
        name: volume.id.to_string(),
        created_at: time(volume.meta.created_at),
        services: services.iter().map(|service| service.spec.name.to_string()).collect(),
        copies,
        stale_copies,
        originals,
        anonymous: volume.anonymous.as_ref().map(|mount| docker_api::AnonymousMount {
            service: mount.service.to_string(),
            stack: mount.stack.clone(),
            path: mount.path.clone(),
        }),
        backup: backup_summary(state, volume, &services, now),
        drill: (!volume.drill.is_empty()).then(|| drill_summary(state, volume, now)),
        operation: unfinished.first().map(|operation| volume_operation(state, operation, now)),
        recent_operations: finished.iter().take(recent_max).map(|op| volume_operation(state, op, now)).collect(),
    }
}

/// Converts all copies of a volume, whether they are used or not.
pub(crate) fn copies(state: &Snapshot, volume: &Volume, sizes: &CopySizes) -> Vec<docker_api::VolumeCopy> {
    let size = |node: &NodeId, name: &VolumeName| sizes.get(&(node.clone(), name.clone())).copied();
    let own = volume.copies.iter().chain(volume.only_separate()).map(|copy| docker_api::VolumeCopy {
        node: node_with_hostname(state, &copy.node, &copy.hostname),
        name: volume.id.to_string(),
        size: size(&copy.node, &volume.id),
        services: copy.services.iter().map(ToString::to_string).collect(),
        replaced: false,
        foreign: copy.is_foreign(),
        directory: directory(&copy.origin),
        since: time(copy.since),
        used_until: copy.staleness.map(|staleness| time(staleness.used_until)),
        has_unique_writes: copy.staleness.map(|staleness| staleness.has_unique_writes),
    });
    let replaced = volume.replaced.iter().map(|copy| docker_api::VolumeCopy {
        node: node_with_hostname(state, &copy.node, &copy.hostname),
        name: copy.name.to_string(),
        size: size(&copy.node, &copy.name),
        services: Vec::new(),
        replaced: true,
        foreign: copy.is_foreign(),
        directory: directory(&copy.origin),
        since: time(copy.replaced_at),
        used_until: copy.staleness.map(|staleness| time(staleness.used_until)),
        has_unique_writes: copy.staleness.map(|staleness| staleness.has_unique_writes),
    });
    own.chain(replaced).collect()
}

fn directory(origin: &CopyOrigin) -> String {
    if let CopyOrigin::Directory(path) = origin { path.clone() } else { String::new() }
}

/// Sorts operations by their creation time, newest first.
pub fn newest_first<'a>(operations: impl Iterator<Item = &'a Arc<VolumeOperation>>) -> Vec<&'a Arc<VolumeOperation>> {
    let mut operations: Vec<_> = operations.collect();
    operations.sort_by_key(|operation| Reverse((operation.meta.created_at, operation.meta.version)));
    operations
}

fn backup_summary(state: &Snapshot, volume: &Volume, services: &[&Arc<Service>], now: Timestamp) -> BackupSummary {
    let health = backup_health::of_volume(state, volume, now);
    let own = services.iter().find_map(|service| ServiceBackup::requested_schedule(&service.spec));
    let text = own.or_else(|| Some(state.cluster()?.spec.labels.get(VOLUMES_LABEL)?.trim()));
    let schedules = schedules_of(state, &Vec::from_iter(services.iter().map(|service| service.as_ref())));
    let scheduled = text.zip(schedules.first());
    BackupSummary {
        health: health.as_str().into(),
        schedule: scheduled.as_ref().map(|(text, _)| *text).unwrap_or_default().to_owned(),
        next_at: scheduled.and_then(|(_, schedule)| schedule.next_after(now)).map(time),
        due_at: if let BackupHealth::Overdue { due } = &health { Some(time(*due)) } else { None },
        error: if let BackupHealth::Failed { error } = health { error } else { String::new() },
        last: volume.backup.last_success.as_ref().map(volume_backup),
    }
}

/// Describes the restore drills of a volume. It omits the container's output, which viewers must not see.
pub fn drill_summary(state: &Snapshot, volume: &Volume, now: Timestamp) -> DrillSummary {
    let status = &volume.drill;
    let progress = match &status.running {
        Some(running) if running.restored_at.is_some() => "checking",
        Some(_) => "restoring",
        None if status.requested_at.is_some() => "queued",
        None => "",
    };
    DrillSummary {
        health: drills::health(state, volume, now).as_str().into(),
        state: progress.into(),
        next_at: drills::next_time(state, volume).map(time),
        failed_at: status.last_failure.as_ref().map(|failure| time(failure.time)),
        error: status.last_failure.as_ref().map(|failure| failure.error.clone()).unwrap_or_default(),
        logs: Vec::new(),
        last: status.last_success.as_ref().map(|passed| PassedDrill {
            time: time(passed.time),
            duration: passed.duration.into(),
            backup: volume_backup(&passed.backup),
            check: passed.check.as_str().into(),
            live: passed.is_live,
        }),
    }
}

/// Converts a backup.
pub fn volume_backup(backup: &BackupInfo) -> VolumeBackup {
    VolumeBackup {
        id: backup.id.clone(),
        time: time(backup.time),
        swarm_id: backup.swarm.clone(),
        size: backup.bytes,
        foreign: false,
    }
}

/// Converts a point.
pub fn backup_point(state: &Snapshot, point: &model::BackupPoint) -> docker_api::BackupPoint {
    let foreign = state.cluster().is_some_and(|cluster| !cluster.has_in_history(&point.info));
    docker_api::BackupPoint {
        backup: VolumeBackup { foreign, ..volume_backup(&point.info) },
        volumes: point.volumes.keys().map(|name| name.host_path().unwrap_or(name.as_str()).to_owned()).collect(),
        version: point.label.version,
        is_complete: point.is_complete(),
        missing: point.label.missing.iter().cloned().collect(),
    }
}

/// Converts an operation. `DoneBytes` is left empty, because only the node that copies the data knows the progress.
pub fn volume_operation(state: &Snapshot, operation: &VolumeOperation, now: Timestamp) -> docker_api::VolumeOperation {
    let node = |id: &NodeId| operation_node(state, operation, id);
    let volumes = operation.volumes.iter().map(|(name, volume)| docker_api::OperationVolume {
        name: name.to_string(),
        size: volume.bytes,
        backup: volume.backup.as_ref().map(volume_backup),
        host_path: name.host_path().unwrap_or_default().to_owned(),
        directory: volume.directory.clone().unwrap_or_default(),
    });
    let removes = match &operation.kind {
        OperationKind::Remove { copies, .. } => &copies[..],
        _ => &[],
    };
    let mut saved = operation.volumes.values().filter(|volume| volume.problem.is_none() || volume.bytes.is_some());
    let total_bytes = saved.try_fold(0, |sum: u64, v| Some(sum.saturating_add(v.bytes?)));
    let held_so_far = operation.stopped_at.map(|at| now.since(at));
    let (outcome, error) = outcome(operation);
    let first = operation.volumes.keys().next().filter(|_| operation.details.start_failure.is_some());
    let mut others = first.into_iter().flat_map(|name| state.operations_of(name));
    let mut warnings = control::anonymous_volumes::operation_warnings(state, operation);
    warnings.extend(diagnostics::protection::operation_warnings(state, operation));
    docker_api::VolumeOperation {
        id: operation.id.to_string(),
        kind: operation.kind.as_str().into(),
        method: method(operation).into(),
        stack: operation.details.stack.clone().unwrap_or_default(),
        missing: operation.gaps(),
        state_error: operation.details.state_failure.clone().unwrap_or_default(),
        trigger: operation.trigger_name().into(),
        phase: if operation.awaits_tasks() { "starting" } else { operation.phase.as_str() }.into(),
        check_id: queue::blocking_check(state, operation).map(|check| check.id.to_string()).unwrap_or_default(),
        created_at: time(operation.meta.created_at),
        phase_since: time(operation.phase_since),
        source: operation.source.as_ref().map(node),
        target: operation.target.as_ref().map(node),
        volumes: volumes.collect(),
        warnings,
        removes: removes.iter().map(|(id, name)| RemovedCopy { node: node(id), name: name.to_string() }).collect(),
        total_bytes: total_bytes.filter(|_| !operation.volumes.is_empty()),
        done_bytes: None,
        transferred_bytes: operation.volumes.values().fold(0, |sum, v| sum.saturating_add(v.transferred_bytes)),
        live_passes: operation.live_passes,
        holds_tasks: operation.holds_tasks(),
        hold_duration: operation.hold_duration().or(held_so_far).map(Into::into),
        outcome: outcome.into(),
        error: error.into(),
        return_id: others
            .find(|o| o.details.undoes.as_ref() == Some(&operation.id))
            .map(|o| o.id.to_string())
            .unwrap_or_default(),
        last_failure: operation.last_failure.as_ref().map(|(at, error)| FailedAttempt {
            time: time(*at),
            error: error.clone(),
            count: operation.failures,
        }),
        backup_time: operation.volumes.values().filter_map(|v| v.backup.as_ref()).map(|b| time(b.time)).min(),
    }
}

fn method(operation: &VolumeOperation) -> &'static str {
    match &operation.kind {
        OperationKind::Backup(BackupMethod::Stop) => "stop",
        OperationKind::Backup(BackupMethod::Command { .. }) => "command",
        OperationKind::Backup(BackupMethod::Live) => "live",
        OperationKind::Backup(BackupMethod::Freeze) => "freeze",
        _ => match operation.details.restore_from {
            RestoreFrom::Backup => "",
            RestoreFrom::StaleCopies(_) if operation.details.standby_time.is_some() => "standby",
            RestoreFrom::StaleCopies(_) | RestoreFrom::OtherVolumes(_) => "stale-copy",
            RestoreFrom::Empty => "empty",
        },
    }
}

/// Returns the name of the operation's outcome and its error. Each is empty if there is none.
pub fn outcome(operation: &VolumeOperation) -> (&'static str, &str) {
    match operation.error() {
        Some(error) => ("failed", error),
        None if !operation.has_result() => ("", ""),
        None if operation.outcome == Some(OperationOutcome::Canceled) => ("canceled", ""),
        None => ("succeeded", ""),
    }
}

/// Describes a node that takes part in an operation. If the node was removed, its hostname comes from the volume
/// records.
pub fn operation_node(state: &Snapshot, operation: &VolumeOperation, id: &NodeId) -> VolumeNode {
    let records = operation.volumes.keys().filter_map(|name| state.volume(name));
    let recorded = records.flat_map(|volume| recorded_nodes(volume)).find(|(node, _)| *node == id);
    node_with_hostname(state, id, recorded.map_or("", |(_, hostname)| hostname))
}

/// Returns the node and the recorded hostname of each of the volume's copies, including copies that are unused or have
/// been replaced.
pub fn recorded_nodes(volume: &Volume) -> impl Iterator<Item = (&NodeId, &str)> {
    let copies = volume.copies.iter().map(|copy| (&copy.node, copy.hostname.as_str()));
    copies.chain(volume.replaced.iter().map(|copy| (&copy.node, copy.hostname.as_str())))
}

/// Describes a node. `recorded` is the hostname to show if the node was removed or reports none.
pub fn node_with_hostname(state: &Snapshot, id: &NodeId, recorded: &str) -> VolumeNode {
    let node = state.node(id);
    let reported = node.and_then(|node| node.description.as_ref()).map_or("", |d| d.hostname.as_str());
    VolumeNode {
        id: id.to_string(),
        hostname: [reported, recorded].into_iter().find(|name| !name.is_empty()).unwrap_or(id.as_str()).into(),
        state: node.map_or("removed", |node| node.status.state.as_str()).into(),
        availability: node.map_or("", |node| node.spec.availability.as_str()).into(),
    }
}
