//! Validates requests for moves, backups and restores, and creates their operations.
//!
//! A volume can have a copy on several nodes. A copy is current if it holds a service's latest data, and stale
//! otherwise. Volumes that the same task mounts are linked: one operation handles them together.

use super::{foreign, records, settings};
use control::backup_settings::ServiceBackup;
use control::backup_settings::{credentials, require_writable};
use control::volume_location::{host, node_name};
use control::volume_moves::OperationError::{self, Conflict, Invalid, NotFound};
use control::volume_moves::choose_target;
use control::volume_moves::group::{Group, current_copies, hosts, locate, unfinished_tasks, used_copies, users};
use control::volume_moves::{Targets, require_no_bound_paths, require_reachable};
use model::DataSource;
use model::{
    BackupMethod, Meta, NodeId, OperationKind, OperationOutcome, OperationPhase, OperationTrigger, OperationVolume,
    RestoreFrom, ServiceName, Timestamp, Volume, VolumeCopy, VolumeName, VolumeOperation, VolumeOperationId,
    VolumeUsage,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Object, Snapshot, Transaction};

/// The assumed time that a task needs to stop and to start again.
const RESTART_TIME: Duration = Duration::from_secs(5);
/// The assumed number of files that the final copy pass examines per second.
const FILES_PER_SECOND: u64 = 10_000;
/// The assumed number of bytes that the final copy pass examines per second.
const BYTES_PER_SECOND: u64 = 500 << 20;
/// The length of a full backup ID.
const BACKUP_ID_LENGTH: usize = 64;

/// A valid request. The operation exists once the transaction is committed.
#[derive(Debug, Clone)]
pub struct Started {
    /// The new operation.
    pub operation: VolumeOperation,
    /// The transaction that creates it.
    pub transaction: Transaction,
}

/// The choices of a restore. The default restores the volume's own newest backup.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// Selects the newest backup that was taken at or before this time.
    pub at: Option<Timestamp>,
    /// Selects the backup whose ID starts with this text. Linked volumes get their backups of the same time.
    pub backup_id: Option<String>,
    /// The node to restore the volume on.
    pub node: Option<NodeId>,
    /// The names under which the volumes' backups are stored. A volume with `None` is restored empty. A listed volume
    /// that has no data yet is restored too if it is linked. Other entries are ignored.
    pub backup_names: BTreeMap<VolumeName, Option<VolumeName>>,
    /// The data that takes the place of backups.
    pub from: RestoreFrom,
    /// The cause of the restore, if it is not a user's request.
    pub trigger: Option<OperationTrigger>,
}

impl Started {
    /// Sets the cause of the operation.
    #[must_use]
    pub fn with_trigger(mut self, trigger: OperationTrigger) -> Started {
        self.operation.trigger = trigger;
        for change in &mut self.transaction.changes {
            if let Change::Put(Object::VolumeOperation(operation)) = change
                && operation.id == self.operation.id
            {
                Arc::make_mut(operation).trigger = trigger;
            }
        }
        self
    }
}

/// Starts to move a volume and its linked volumes to `target`, which defaults to the best suitable node. If several
/// nodes have a current copy, `from` selects the source node.
///
/// # Errors
/// Fails if the volume has no single location, is busy, or cannot be read, or if there is no suitable target.
pub fn start_move(
    snapshot: &Snapshot,
    name: &VolumeName,
    target: Option<&NodeId>,
    from: Option<&NodeId>,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    let volume = locate(snapshot, name);
    let copies: Vec<_> = current_copies(&volume).filter(|copy| from.is_none_or(|node| copy.node == *node)).collect();
    if let (Some(from), [], [_, ..]) = (from, &copies[..], &volume.copies[..]) {
        let node = node_name(snapshot, from);
        return Err(Invalid(format!(
            "node {node} has no current copy of volume {name}; `swarmlite volume inspect {name}` lists the copies"
        )));
    }
    let source = only_copy(snapshot, &volume, &copies, "select one with --from")?;
    let group = Group::of(snapshot, name, Some(&source.node))?;
    group.require_pinned()?;
    require_idle(snapshot, &group.volumes)?;
    require_reachable(snapshot, &source.node, host(source)).map_err(|reason| {
        Conflict(format!(
            "cannot move volume {name}: {reason}, or run `swarmlite volume restore {name}` if the volume has a backup"
        ))
    })?;
    if target == Some(&source.node) {
        return Err(Invalid(format!("volume {name} is already on node {}; choose another node", host(source))));
    }
    require_no_bound_paths(snapshot, &group, &source.node)
        .map_err(|reason| Conflict(format!("cannot move volume {name}: {reason}")))?;
    let is_named = target.is_some();
    let targets = Targets::new(snapshot, &group, Some(&source.node), |_| true);
    let target = match target {
        Some(target) => targets.validate(target).map(|()| target.clone()),
        None => targets.choose(&failed_targets(snapshot, name)),
    }?;
    if !is_named {
        foreign::check_choice(snapshot, &group, &target).map_err(Conflict)?;
    }
    let operation = new_operation(id, OperationKind::Move, &group.volumes, now);
    create(snapshot, VolumeOperation { source: Some(source.node.clone()), target: Some(target), ..operation }, now)
}

/// Starts to back up a volume and the volumes that are linked to it.
///
/// # Errors
/// Fails if the backup settings are missing or invalid, or if the volume has no single location, is busy, or cannot be
/// read.
pub fn start_backup(
    snapshot: &Snapshot,
    name: &VolumeName,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    create(snapshot, plan_backup(snapshot, name, id, now)?, now)
}

/// Like [`start_backup`], for a stack copy.
pub(crate) fn start_backup_for_copy(
    snapshot: &Snapshot,
    name: &VolumeName,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    let mut operation = VolumeOperation { trigger: OperationTrigger::Copy, ..plan_backup(snapshot, name, id, now)? };
    if matches!(&operation.kind, OperationKind::Backup(method) if stops_for_copy(method)) {
        operation.kind = OperationKind::Backup(BackupMethod::Stop);
    }
    create(snapshot, operation, now)
}

/// Returns the services whose tasks [`start_backup_for_copy`] stops, even if it first has to wait for another
/// operation. A backup does not stop a job, but waits for it.
pub(crate) fn stopped_by_backup_for_copy(snapshot: &Snapshot, name: &VolumeName) -> BTreeSet<ServiceName> {
    let Ok((source, group)) = backup_source(snapshot, name) else { return BTreeSet::new() };
    if !settings::method(snapshot, &group.services).is_ok_and(|method| stops_for_copy(&method)) {
        return BTreeSet::new();
    }
    let tasks = group.volumes.iter().flat_map(|volume| snapshot.tasks_mounting(volume));
    tasks
        .filter(|task| task.node_id.as_ref() == Some(&source.node) && task.job_iteration.is_none())
        .filter(|task| task.should_run() && !task.status.state.is_terminal())
        .map(|task| task.service_name.clone())
        .collect()
}

/// A stack copy starts on the files and not on the dump that a backup command writes, so its backup stops the tasks
/// instead of running that command.
fn stops_for_copy(method: &BackupMethod) -> bool {
    matches!(method, BackupMethod::Stop | BackupMethod::Command { .. })
}

/// Returns the copy of the volume that a backup reads, and its group.
fn backup_source<'a>(snapshot: &'a Snapshot, name: &VolumeName) -> Result<(VolumeCopy, Group<'a>), OperationError> {
    let volume = locate(snapshot, name);
    let remedy = "backups are stored by volume name, so give each service's volume its own name";
    let source = only_copy(snapshot, &volume, &relevant_copies(snapshot, &volume), remedy)?;
    let group = Group::of(snapshot, name, Some(&source.node))?;
    Ok((source.clone(), group))
}

pub(super) fn plan_backup(
    snapshot: &Snapshot,
    name: &VolumeName,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<VolumeOperation, OperationError> {
    let (source, group) = backup_source(snapshot, name)?;
    require_idle(snapshot, &group.volumes)?;
    credentials(snapshot).map_err(Invalid)?;
    require_reachable(snapshot, &source.node, host(&source))
        .map_err(|reason| Conflict(format!("cannot back up volume {name}: {reason}")))?;
    let kind = OperationKind::Backup(settings::method(snapshot, &group.services).map_err(Invalid)?);
    Ok(VolumeOperation { source: Some(source.node), ..new_operation(id, kind, &group.volumes, now) })
}

/// Starts to restore a volume, and the volumes that are linked to it, from the newest backup at or before `at`. Without
/// `node`, the volume stays on its node if that node accepts tasks. Otherwise, the volume goes to the best suitable
/// node.
///
/// # Errors
/// Fails if the backup settings are missing or invalid, if the volume has no single location or is busy, or if there
/// is no suitable node.
pub fn start_restore(
    snapshot: &Snapshot,
    name: &VolumeName,
    at: Option<Timestamp>,
    node: Option<&NodeId>,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    start_restore_with(snapshot, name, RestoreOptions { at, node: node.cloned(), ..RestoreOptions::default() }, id, now)
}

/// Like [`start_restore_with`], but uses the backups that are stored under the name `from`. The backups of a linked
/// volume are found by replacing the prefix in which `name` and `from` differ.
///
/// # Errors
/// Also fails if a linked volume's name lacks that prefix.
pub fn start_restore_from(
    snapshot: &Snapshot,
    name: &VolumeName,
    from: &VolumeName,
    mut options: RestoreOptions,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    if name == from {
        return start_restore_with(snapshot, name, options, id, now);
    }
    // This plan only finds the linked volumes.
    let Started { operation, .. } = start_restore_with(snapshot, name, options.clone(), id.clone(), now)?;
    let (new, old) = differing_prefixes(name.as_str(), from.as_str());
    let is_in_place = operation.source == operation.target;
    for linked in operation.volumes.into_keys().filter(|v| v == name || !is_in_place || !is_kept(snapshot, v)) {
        let stored =
            linked.as_str().strip_prefix(new).and_then(|rest| format!("{old}{rest}").parse::<VolumeName>().ok());
        let stored = stored.ok_or_else(|| {
            Invalid(format!(
                "cannot restore volume {name} from the backups of {from}: the same tasks mount volume {linked}, and \
                 the name of its backups cannot be derived by replacing {new:?} with {old:?}; remove the services that \
                 mount both, and restore each volume with its own --from and the same --node"
            ))
        })?;
        options.backup_names.insert(linked, Some(stored));
    }
    start_restore_with(snapshot, name, options, id, now)
}

fn is_kept(snapshot: &Snapshot, name: &VolumeName) -> bool {
    snapshot.volume(name).is_some_and(|volume| volume.anonymous.is_some())
}

/// Returns both names without their common suffix.
fn differing_prefixes<'a>(one: &'a str, other: &'a str) -> (&'a str, &'a str) {
    let common = one.chars().rev().zip(other.chars().rev()).take_while(|(a, b)| a == b);
    let length: usize = common.map(|(c, _)| c.len_utf8()).sum();
    (&one[..one.len() - length], &other[..other.len() - length])
}

/// Like [`start_restore`], with more options.
///
/// # Errors
/// Also fails if the options are invalid or need a newer release, or if a stack copy would replace a volume that
/// `backup_names` does not list.
pub fn start_restore_with(
    snapshot: &Snapshot,
    name: &VolumeName,
    options: RestoreOptions,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    check_restore_options(name, &options)?;
    let RestoreOptions { at, backup_id, node, mut backup_names, from, trigger } = options;
    let (node, trigger) = (node.as_ref(), trigger.unwrap_or(OperationTrigger::User));
    if from == RestoreFrom::Backup {
        credentials(snapshot).map_err(Invalid)?;
    }
    let volume = locate(snapshot, name);
    let copies = relevant_copies(snapshot, &volume);
    let source = match current_copies(&volume).find(|copy| Some(&copy.node) == node) {
        None if copies.is_empty() => None,
        None => Some(only_copy(snapshot, &volume, &copies, "select the copy to replace with --node")?),
        selected => selected,
    };
    let source = source.map(|copy| &copy.node);
    let group = Group::with_new_volumes(snapshot, name, source, |linked| backup_names.contains_key(linked))?;
    if trigger == OperationTrigger::Copy
        && let Some(shared) = group.volumes.iter().find(|linked| !backup_names.contains_key(*linked))
    {
        return Err(Conflict(format!(
            "cannot restore volume {name}: that would also replace the data of volume {shared}, which does not belong \
             to the stack copy; remove the copy, and deploy it again"
        )));
    }
    backup_names.retain(|linked, _| group.volumes.contains(linked));
    require_idle(snapshot, &group.volumes)?;
    let beside = |linked: &VolumeName| node_of_linked_volume(snapshot, &locate(snapshot, linked));
    let usual = source.cloned().or_else(|| group.volumes.iter().find_map(beside));
    let usual = usual.filter(|id| snapshot.node(id).is_some_and(|node| node.is_schedulable()));
    let targets = Targets::new(snapshot, &group, source, |_| true);
    let target = match node.cloned().or(usual) {
        Some(target) if Some(&target) == source => require_reachable(snapshot, &target, node_name(snapshot, &target))
            .map(|()| target)
            .map_err(|reason| Conflict(format!("cannot restore volume {name}: {reason}, or choose another node"))),
        Some(target) => targets.validate(&target).map(|()| target),
        None => {
            // The volumes of a Compose project meet on one node, even if they are restored one by one.
            let failed = Vec::from_iter(snapshot.operations_of(name).filter(|other| other.error().is_some()));
            let with_project = source.and_then(|source| choose_target(snapshot, &group, source, &failed).ok());
            with_project.map_or_else(|| targets.choose(&failed_targets(snapshot, name)), Ok)
        }
    }?;
    group.require_restorable(snapshot, source, &target)?;
    if node.is_none() {
        foreign::check_choice(snapshot, &group, &target).map_err(Conflict)?;
    }
    let mut operation = new_operation(id, OperationKind::Restore { at }, &group.volumes, now);
    // A linked anonymous volume keeps its data if it has no such backup, as in a new swarm, where it has a new name.
    let has_backup = |volume: &Arc<Volume>| match backup_names.is_empty() {
        true => volume.backup.last_success.is_some() && at.is_none_or(|at| at >= volume.meta.created_at),
        false => backup_names.contains_key(&volume.id),
    };
    if source == Some(&target) {
        operation
            .volumes
            .retain(|v, _| v == name || !is_kept(snapshot, v) || snapshot.volume(v).is_some_and(has_backup));
    }
    // A linked volume that is excluded from backups keeps its data, or else starts empty.
    for excluded in group.volumes.iter().filter(|linked| *linked != name && is_excluded(&group, linked)) {
        if source == Some(&target) {
            operation.volumes.remove(excluded);
        } else {
            backup_names.entry(excluded.clone()).or_insert(None);
        }
    }
    (operation.details.backup_names, operation.details.restore_from) = (backup_names, from);
    operation.details.backup_id = backup_id.map(|prefix| (name.clone(), prefix.to_ascii_lowercase()));
    create(snapshot, VolumeOperation { trigger, source: source.cloned(), target: Some(target), ..operation }, now)
}

fn check_restore_options(name: &VolumeName, options: &RestoreOptions) -> Result<(), OperationError> {
    if let Some(id) = &options.backup_id {
        if !(1..=BACKUP_ID_LENGTH).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Invalid(format!(
                "cannot restore volume {name}: a backup ID has 1 to {BACKUP_ID_LENGTH} hexadecimal digits; use an ID \
                 from `swarmlite volume backups`"
            )));
        }
        if options.at.is_some() {
            return Err(Invalid(format!("cannot restore volume {name}: select the backup by ID or by time, not both")));
        }
    }
    Ok(())
}

/// Starts to back up the swarm's state to the repository.
///
/// # Errors
/// Fails if the backup settings or the key are missing, or if a user has already requested such a backup.
pub fn start_state_backup(
    snapshot: &Snapshot,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    create(snapshot, plan_state_backup(snapshot, id, now)?, now)
}

pub(super) fn plan_state_backup(
    snapshot: &Snapshot,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<VolumeOperation, OperationError> {
    // A request queues behind a scheduled backup.
    let mut requested = snapshot.volume_operations().filter(|o| o.trigger == OperationTrigger::User);
    if let Some(other) = requested.find(|o| o.kind == OperationKind::StateBackup && o.is_in_progress()) {
        return Err(Conflict(format!(
            "a backup of the swarm's state is already in progress (operation {}); wait until it has finished",
            other.id
        )));
    }
    state_key(credentials(snapshot).map_err(Invalid)?.state_key).map_err(Invalid)?;
    Ok(new_operation(id, OperationKind::StateBackup, &BTreeSet::new(), now))
}

/// Returns the key that encrypts the swarm's state.
///
/// # Errors
/// Fails if the backup secret contains no such key.
pub fn state_key(key: Option<String>) -> Result<String, String> {
    key.ok_or_else(|| {
        "cannot back up the swarm's state: the backup secret has no SWARM_BACKUP_KEY; create a key with \
         `swarmlite backup generate-key` and add it with `swarmlite secret update`"
            .into()
    })
}

/// Estimates how long the operation keeps tasks from running. The last successful operation of the same kind on the
/// same volumes is the best guide. Without one, the estimate comes from the size of the volumes.
pub fn estimate_downtime(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    usage: &BTreeMap<VolumeName, VolumeUsage>,
) -> Duration {
    let has_last_pass = matches!(operation.kind, OperationKind::Move | OperationKind::Backup(BackupMethod::Stop));
    let stops_tasks = has_last_pass || matches!(operation.kind, OperationKind::Restore { .. });
    if !stops_tasks || unfinished_tasks(snapshot, operation).next().is_none() {
        return Duration::ZERO;
    }
    let earlier = operation.volumes.keys().take(1).flat_map(|name| snapshot.operations_of(name));
    let earlier = earlier.filter(|o| o.kind == operation.kind && o.outcome == Some(OperationOutcome::Succeeded));
    if let Some(held) = earlier.max_by_key(|o| o.meta.created_at).and_then(|o| o.hold_duration()) {
        return held.saturating_add(RESTART_TIME / 2);
    }
    let seconds =
        usage.values().filter(|_| has_last_pass).map(|u| u.files / FILES_PER_SECOND + u.bytes / BYTES_PER_SECOND);
    RESTART_TIME.saturating_add(Duration::from_secs(seconds.fold(0, u64::saturating_add)))
}

/// Returns the copies that existing services use. If there are none, returns all current copies.
pub(super) fn relevant_copies<'v>(snapshot: &Snapshot, volume: &'v Volume) -> Vec<&'v VolumeCopy> {
    let used = used_copies(snapshot, volume);
    if used.is_empty() { current_copies(volume).collect() } else { used }
}

pub(super) fn only_copy<'v>(
    snapshot: &Snapshot,
    volume: &Volume,
    copies: &[&'v VolumeCopy],
    remedy: &str,
) -> Result<&'v VolumeCopy, OperationError> {
    let name = &volume.id;
    match copies {
        [copy] => Ok(copy),
        [] => {
            // No location is recorded for a volume that a global service or several replicas mount. Report that cause
            // if it applies, because it is more useful than "not found".
            Group::of(snapshot, name, None)?.require_pinned()?;
            Err(NotFound(format!(
                "volume {name} not found: no node has a current copy that a service has used; `swarmlite volume ls` \
                 lists the volumes"
            )))
        }
        _ => Err(Invalid(format!("volume {name} has current copies on several nodes ({}); {remedy}", hosts(copies)))),
    }
}

/// Returns the nodes on which a move or a restore of the volume has failed since the last one that succeeded.
fn failed_targets(snapshot: &Snapshot, name: &VolumeName) -> BTreeSet<NodeId> {
    let ended = || snapshot.operations_of(name).filter(|o| o.target.is_some() && o.has_result());
    let succeeded = ended().filter(|o| o.outcome == Some(OperationOutcome::Succeeded) && o.error().is_none());
    let since = succeeded.map(|o| o.meta.created_at).max();
    ended()
        .filter(|o| o.error().is_some() && Some(o.meta.created_at) >= since)
        .filter_map(|o| o.target.clone())
        .collect()
}

/// Returns the node of a linked volume: another volume mounted by one of this volume's services.
fn node_of_linked_volume(snapshot: &Snapshot, volume: &Volume) -> Option<NodeId> {
    let users = users(snapshot, volume, None);
    let mut mounts = users.iter().flat_map(|user| user.service.local_mounts(user.slot));
    mounts.find_map(|mount| current_copies(&locate(snapshot, &mount.name)).last().map(|copy| copy.node.clone()))
}

/// Fails if one of the volumes has an operation without a result. An operation that is cleaning up does not count.
pub(super) fn require_idle(snapshot: &Snapshot, volumes: &BTreeSet<VolumeName>) -> Result<(), OperationError> {
    for name in volumes {
        if let Some(other) = snapshot.operations_of(name).find(|other| !other.has_result()) {
            return Err(Conflict(format!(
                "{} has an unfinished {} operation ({}); wait until it has finished, or try \
                 `swarmlite volume cancel {name}`",
                name.described(),
                other.kind.as_str(),
                other.id
            )));
        }
    }
    Ok(())
}

/// Returns a queued operation that a user requested, without a source or a target.
pub(super) fn new_operation(
    id: VolumeOperationId,
    kind: OperationKind,
    volumes: &BTreeSet<VolumeName>,
    now: Timestamp,
) -> VolumeOperation {
    VolumeOperation {
        id,
        meta: Meta::default(),
        kind,
        trigger: OperationTrigger::User,
        volumes: volumes.iter().map(|name| (name.clone(), OperationVolume::default())).collect(),
        source: None,
        target: None,
        phase: OperationPhase::Queued,
        phase_since: now,
        live_passes: 0,
        failures: 0,
        last_failure: None,
        stopped_at: None,
        released_at: None,
        outcome: None,
        details: model::OperationDetails::default(),
    }
}

/// Creates the operation. The transaction also rewrites the record of each volume, or the cluster object for a state
/// backup. Concurrent requests for the same object therefore conflict, and only one succeeds.
pub(super) fn create(
    snapshot: &Snapshot,
    mut operation: VolumeOperation,
    now: Timestamp,
) -> Result<Started, OperationError> {
    if super::queue::is_backup(&operation) {
        require_writable(snapshot).map_err(Conflict)?;
    }
    let mut transaction = Transaction::new(now);
    if operation.kind == OperationKind::StateBackup {
        records::change_backup_status(snapshot, &mut transaction, &operation, |_, _| {});
    }
    for name in operation.volumes.keys() {
        records::write(snapshot, &mut transaction, records::read(snapshot, name));
    }
    crate::standby::close_for(snapshot, &mut operation, &mut transaction);
    transaction.create(operation.clone());
    Ok(Started { operation, transaction })
}

/// Returns true if all services of the group that mount the volume exclude it from backups.
pub(super) fn is_excluded(group: &Group<'_>, name: &VolumeName) -> bool {
    let data = DataSource::Volume(name.clone());
    let mut users = group.services.iter().filter(|service| service.local_mounts(1).any(|m| m.name == *name)).peekable();
    users.peek().is_some() && users.all(|service| ServiceBackup::excludes(service, &data))
}
