//! Validates the restore of a stack and its undo, and creates their operations: one for each node that has the data now.
//! [`super::stack_switch`] takes them through the outage together.

use super::backup_choice::require_no_hidden_backup;
use super::revert::stale_nodes;
use super::stack_backup::{backed_up_services, running_version};
use super::staging::staging_name;
use super::start::{Started, create, new_operation, only_copy, relevant_copies, require_idle};
use super::{Batch, foreign, records};
use crate::backup_scope::{Omission, data_mounts, host_paths};
use control::backup_settings::credentials;
use control::change::stop::services_of;
use control::eligibility::is_down;
use control::volume_location::{node_name, path_nodes, path_writers, with_paths_on};
use control::volume_moves::OperationError::{self, Conflict, Invalid};
use control::volume_moves::group::{Group, locate};
use control::volume_moves::{Targets, choose_target, require_reachable};
use model::{
    BackupInfo, BackupPoint, DataSource, NodeId, OperationKind, OperationOutcome, OperationPhase, PendingRollback,
    PreviousData, RestoreFrom, Timestamp, VolumeName, VolumeOperation, VolumeOperationId,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Draft, Snapshot, Transaction};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// The points of a stack's nodes count as one backup if they are at most this far apart.
const RUN_SPREAD_MAX: Duration = Duration::from_mins(10);

/// The backup for each volume and host path.
pub type Backups = BTreeMap<VolumeName, BackupInfo>;

/// A request to replace the data of a stack.
pub struct StackRestore<'a> {
    /// The state.
    pub snapshot: &'a Snapshot,
    /// The stack.
    pub stack: &'a str,
    /// The preferred node for the data whose own node is lost.
    pub node: Option<NodeId>,
    /// The JSON of the change that returns to the code of that data.
    pub rollback: Option<String>,
    /// Returns the ID of a new operation.
    pub new_id: &'a (dyn Fn() -> VolumeOperationId + Sync),
    /// The current time.
    pub now: Timestamp,
}

/// Returns the volumes and host paths whose backups a restore of the stack looks for.
///
/// # Errors
/// Fails if the stack is not deployed.
pub fn restorable_names(snapshot: &Snapshot, stack: &str) -> Result<BTreeSet<VolumeName>, OperationError> {
    let services = backed_up_services(snapshot, stack)?;
    let mut names = host_paths(snapshot, services.iter().copied()).into_keys().collect::<BTreeSet<_>>();
    for mount in data_mounts(snapshot, services.into_iter()) {
        let DataSource::Volume(name) = mount.source else { continue };
        if matches!(mount.omission, None | Some(Omission::NoSchedule)) && !names.contains(&name) {
            let group = Group::of(snapshot, &name, location(snapshot, &name)?.as_ref())?;
            names.extend(group.volumes.iter().filter(|own| !super::start::is_excluded(&group, own)).cloned());
        }
    }
    Ok(names)
}

/// Returns the node that has the data now.
fn location(snapshot: &Snapshot, name: &VolumeName) -> Result<Option<NodeId>, OperationError> {
    if name.host_path().is_some() {
        let mut nodes =
            path_writers(snapshot, name).into_iter().flat_map(|(own, path)| path_nodes(snapshot, own, path));
        return Ok(nodes.next().cloned());
    }
    let volume = locate(snapshot, name);
    match &relevant_copies(snapshot, &volume)[..] {
        [] => Ok(None),
        copies => {
            Ok(Some(only_copy(snapshot, &volume, copies, "restore it with `swarmlite volume restore`")?.node.clone()))
        }
    }
}

/// Returns true if the data is on a node that is down or removed.
pub fn is_lost(snapshot: &Snapshot, name: &VolumeName) -> bool {
    location(snapshot, name).ok().flatten().is_some_and(|node| is_down(snapshot.node(&node)))
}

/// Selects a point, and returns it with the backups of `names`. `points` is sorted, oldest first.
///
/// A time that names a point selects it, whichever swarm took it. Any other time selects the newest point up to then,
/// and prefers this swarm's. Data that the point lacks gets the nearest backup from the same history,
/// which is an earlier one unless the same run has saved it.
///
/// # Errors
/// Fails if there is no such point, or if this swarm's backups may hide those of an earlier one.
pub fn choose_point<'p>(
    snapshot: &Snapshot,
    stack: &str,
    names: &BTreeSet<VolumeName>,
    points: &'p [BackupPoint],
    at: Option<Timestamp>,
    now: Timestamp,
) -> Result<(&'p BackupPoint, Backups), OperationError> {
    let is_own = |point: &BackupPoint| snapshot.cluster().is_some_and(|cluster| cluster.has_in_history(&point.info));
    let eligible = || points.iter().rev().filter(|point| at.is_none_or(|at| point.info.time <= at));
    let is_named =
        |point: &&BackupPoint| at.is_some_and(|at| point.info.time.0 / NANOS_PER_SECOND == at.0 / NANOS_PER_SECOND);
    // A point that a wrong clock dated in the future must not hide the one that was taken last.
    // Nor must a later backup of a single volume hide one of the whole stack.
    let is_part = |point: &BackupPoint| point.label.stack.is_none();
    let newest = eligible().min_by_key(|point| (!is_own(point), point.info.is_dated_after(now), is_part(point)));
    let point = eligible().find(is_named).or(newest).ok_or_else(|| {
        Conflict(match points.first() {
            Some(oldest) => format!(
                "stack {stack} has no backup from that time or earlier: the oldest is from {}; see `swarmlite backup ls`",
                oldest.info.time.to_utc_text()
            ),
            None => format!("the repository has no backups of stack {stack}: run `swarmlite backup run {stack}`"),
        })
    })?;
    for volume in names.iter().filter_map(|name| snapshot.volume(name)).filter(|_| at.is_none()) {
        if require_no_hidden_backup(snapshot, volume, &BackupPoint::backups_in(points, &volume.id)).is_err() {
            let other = points.iter().rfind(|point| !is_own(point)).map(|point| point.info.time.to_utc_text());
            return Err(Conflict(format!(
                "this swarm's backups of volume {} may lack the data of an earlier swarm: choose a time from `swarmlite \
                 backup ls {stack}`, such as the other swarm's last with --at {}",
                volume.id,
                other.unwrap_or_default()
            )));
        }
    }
    let is_of_same_run = |other: &BackupPoint| {
        (is_named(&point) || at.is_none_or(|at| other.info.time <= at))
            && other.info.time.since(point.info.time) <= RUN_SPREAD_MAX
            && !other.volumes.keys().any(|name| point.volumes.contains_key(name))
    };
    let is_related = |other: &&BackupPoint| {
        (other.info.time <= point.info.time || is_of_same_run(other))
            && if is_own(point) { is_own(other) } else { other.info.swarm == point.info.swarm }
    };
    let backup = |name: &VolumeName| {
        let all =
            [point].into_iter().chain(points.iter().rev().filter(is_related)).filter_map(|own| own.backup_of(name));
        Some((name.clone(), all.min_by_key(|own| own.time.0.abs_diff(point.info.time.0))?))
    };
    Ok((point, names.iter().filter_map(backup).collect::<BTreeMap<_, _>>()))
}

/// Returns the backups that were taken just before the stack last left the version `to`. `after` has that version.
///
/// # Errors
/// Fails if there are none, or if they lack data that has not opted out.
pub fn backups_of_version(
    before: &Snapshot,
    after: &Snapshot,
    stack: &str,
    to: u64,
) -> Result<Backups, OperationError> {
    let refuse = |reason: String| Conflict(format!("cannot roll back stack {stack} with its data: {reason}"));
    let all = control::stack_record(before, stack).and_then(|record| record.rollouts.clone()).unwrap_or_default();
    let outcome = all.versions.values().rfind(|own| own.backed_up_version == to && !own.backups.is_empty());
    let backups =
        outcome.ok_or_else(|| refuse(format!("no deployment has backed up the data of version {to}")))?.backups.clone();
    let time = backups.values().map(|backup| backup.time).max().unwrap_or_default();
    // The labels of a recorded version cannot be edited, so those of the present one count too.
    let present = data_mounts(before, services_of(before, stack));
    let is_chosen = |source: &DataSource| {
        present.iter().any(|mount| mount.source == *source && mount.omission.is_some_and(Omission::is_chosen))
    };
    for mount in data_mounts(after, services_of(after, stack)) {
        let has_had_data = mount.omission.is_some()
            || matches!(mount.source, DataSource::Bind(_))
            || mount.record(before).is_some_and(|volume| volume.meta.created_at < time);
        let is_saved = mount.backup_names().iter().any(|name| backups.contains_key(name));
        if has_had_data && !is_saved && !mount.omission.is_some_and(Omission::is_chosen) && !is_chosen(&mount.source) {
            return Err(refuse(format!(
                "the backup lacks {}; to roll back without it, name it in the service label {} first",
                mount.source,
                labels::BACKUP_EXCLUDE
            )));
        }
    }
    Ok(backups)
}

/// Identifies the code of a stack.
pub(super) fn revision(snapshot: &Snapshot, stack: &str) -> String {
    let record = control::stack_record(snapshot, stack).map_or(0, |record| record.data_version);
    let versions = Vec::from_iter(services_of(snapshot, stack).map(|service| service.spec_version));
    format!("{record}.{}.{}", versions.len(), versions.iter().sum::<u64>())
}

/// Returns the operations that an undo reverses, oldest first: those of the stack's last restore that has replaced data,
/// and of the attempts before it that did so only in part.
fn undone<'a>(snapshot: &'a Snapshot, stack: &str) -> Vec<&'a VolumeOperation> {
    let mut batches: BTreeMap<&VolumeOperationId, Vec<&VolumeOperation>> = BTreeMap::new();
    for operation in snapshot.volume_operations().filter(|operation| operation.restored_stack() == Some(stack)) {
        batches.entry(operation.details.batch.first().unwrap_or(&operation.id)).or_default().push(operation);
    }
    let has_effect = |operation: &&VolumeOperation| {
        operation.volumes.values().any(|volume| volume.previous.is_some()) || committed_rollback(operation).is_some()
    };
    let is_partial = |batch: &[&VolumeOperation]| batch.iter().any(|o| o.outcome != Some(OperationOutcome::Succeeded));
    // The next undo continues one that has failed.
    let is_failed_undo =
        |batch: &[&VolumeOperation]| batch[0].details.restore_from != RestoreFrom::Backup && is_partial(batch);
    let mut batches =
        Vec::from_iter(batches.into_values().filter(|batch| batch.iter().any(has_effect) && !is_failed_undo(batch)));
    batches.sort_by_key(|batch| Reverse(batch[0].meta.created_at));
    let count = 1 + batches.iter().skip(1).take_while(|batch| is_partial(batch)).count();
    batches.into_iter().take(count).rev().flatten().collect()
}

fn committed_rollback(operation: &VolumeOperation) -> Option<&PendingRollback> {
    operation.details.rollback.as_ref().filter(|rollback| rollback.request.is_empty())
}

/// Returns the time of the data to which an undo returns, and the version if the code has to return too.
pub fn undo_target(snapshot: &Snapshot, stack: &str) -> Option<(Timestamp, Option<u64>)> {
    let operations = undone(snapshot, stack);
    let version = operations.iter().find_map(|operation| committed_rollback(operation)).map(|own| own.replaces);
    Some((operations.first()?.stopped_at?, version))
}

impl StackRestore<'_> {
    /// Starts to restore these backups. The data stays on its node, unless that is lost.
    ///
    /// # Errors
    /// Fails if the data is busy, or if no node can take the lost data.
    pub fn start(self, backups: &Backups) -> Result<Batch, OperationError> {
        credentials(self.snapshot).map_err(Invalid)?;
        let mut by_source: BTreeMap<Reverse<Option<NodeId>>, BTreeSet<VolumeName>> = BTreeMap::new();
        for name in backups.keys() {
            by_source.entry(Reverse(location(self.snapshot, name)?)).or_default().insert(name.clone());
        }
        let mut operations: Vec<VolumeOperation> = Vec::new();
        for (Reverse(source), names) in by_source {
            let mut operation = self.operation(source, &names);
            operation.volumes.iter_mut().for_each(|(name, volume)| volume.backup = backups.get(name).cloned());
            match operation.source.as_ref().filter(|node| !is_down(self.snapshot.node(node))) {
                Some(node) => operation.target = Some(node.clone()),
                None => self.relocate(&mut operation, operations.iter().rev().find_map(|o| o.target.as_ref()))?,
            }
            operations.push(operation);
        }
        self.create(operations)
    }

    /// Starts to return to the data that the last restore has replaced.
    ///
    /// # Errors
    /// Fails if there is no such restore, if its previous data is gone, or if the code would not fit that data.
    pub fn undo(self) -> Result<Batch, OperationError> {
        let (snapshot, stack) = (self.snapshot, self.stack);
        let refuse = |reason: String| Conflict(format!("cannot undo the restore of stack {stack}: {reason}"));
        let (_, version) =
            undo_target(snapshot, stack).ok_or_else(|| refuse("no recent restore has replaced data".into()))?;
        if version.is_some() != self.rollback.is_some() {
            return Err(refuse("the code must return exactly if that restore has changed it".into()));
        }
        let (mut operations, all): (Vec<VolumeOperation>, _) = (Vec::new(), undone(snapshot, stack));
        let last_at = all.iter().map(|own| own.meta.created_at).max().unwrap_or_default();
        // The ID of a staged directory tells the node whether an earlier attempt has already exchanged it.
        let staged = |name: &VolumeName| {
            let attempts = snapshot
                .volume_operations()
                .filter(|own| own.restored_stack() == Some(stack) && own.meta.created_at > last_at);
            attempts
                .filter(|own| own.details.restore_from != RestoreFrom::Backup)
                .find_map(|own| own.volumes.get(name)?.staging.clone())
        };
        for earlier in all {
            if earlier.phase != OperationPhase::Finished {
                return Err(refuse("it is still cleaning up; try again when it has finished".into()));
            }
            let is_in_place = earlier.source.is_none() || earlier.source == earlier.target;
            let target = earlier.source.as_ref().or(earlier.target.as_ref());
            for (name, volume) in &earlier.volumes {
                let is_planned = operations.iter().any(|other| other.volumes.contains_key(name));
                let (Some(previous), Some(node), false) = (volume.previous, target, is_planned) else { continue };
                let copy = if is_in_place { staging_name(earlier, name) } else { name.clone() };
                let is_empty = is_in_place && previous == PreviousData::Empty;
                let directory = volume.directory.clone().filter(|_| is_in_place);
                let staging = staged(name);
                let is_recorded = !is_empty && volume.directory.is_none() && staging.is_none();
                if is_recorded && !stale_nodes(&locate(snapshot, name), &copy).contains(node) {
                    return Err(refuse(format!("the previous data of volume {name} was removed")));
                }
                let source = location(snapshot, name)?;
                let at = operations.iter().position(|other| other.source == source && other.target.as_ref() == target);
                if at.is_none() {
                    operations
                        .push(VolumeOperation { target: target.cloned(), ..self.operation(source, &BTreeSet::new()) });
                }
                let last = operations.len() - 1;
                let volume = model::OperationVolume { directory, staging, ..model::OperationVolume::default() };
                add_copy(&mut operations[at.unwrap_or(last)], name, copy, volume, is_empty);
            }
        }
        if operations.is_empty() {
            return Err(refuse("it has replaced only the code; use `swarmlite rollback`, or restore again".into()));
        }
        self.create(operations)
    }

    fn operation(&self, source: Option<NodeId>, names: &BTreeSet<VolumeName>) -> VolumeOperation {
        let kind = OperationKind::Restore { at: None };
        VolumeOperation { source, ..new_operation((self.new_id)(), kind, names, self.now) }
    }

    /// Chooses the target for data that has no usable node. `beside` has other data of the stack.
    fn relocate(&self, operation: &mut VolumeOperation, beside: Option<&NodeId>) -> Result<(), OperationError> {
        // The restore brings the host paths along.
        let (mut draft, mut step) = (Draft::new(self.snapshot.clone()), Transaction::new(self.now));
        with_paths_on(self.snapshot, operation.volumes.keys(), None, self.now)
            .into_iter()
            .for_each(|own| _ = step.update(own));
        draft.apply(step).map_err(|conflict| Conflict(conflict.to_string()))?;
        let (state, source) = (&draft.snapshot(), operation.source.clone());

        // The services would otherwise wait for the volumes that have opted out, and for linked ones without a backup.
        let mounts = data_mounts(state, services_of(state, self.stack));
        let opted_out = mounts.iter().filter(|mount| mount.omission == Some(Omission::OptedOut));
        let opted_out = opted_out.filter_map(|mount| Some(mount.record(state)?.id.clone()));
        let is_there = |name: &VolumeName| source.is_some() && location(state, name).is_ok_and(|node| node == source);
        for name in opted_out.filter(is_there).chain(Group::of_operation(state, operation)?.volumes) {
            if !operation.volumes.contains_key(&name) {
                operation.volumes.insert(name.clone(), model::OperationVolume::default());
                operation.details.backup_names.insert(name, None);
            }
        }

        let group = Group::of_operation(state, operation)?;
        let targets = || Targets::new(state, &group, source.as_ref(), |_| true);
        let preferred = self.node.iter().chain(beside).find(|node| targets().validate(node).is_ok()).cloned();
        let with_project = || choose_target(state, &group, source.as_ref()?, &[]).ok();
        let target = preferred.or_else(with_project).map_or_else(|| targets().choose(&BTreeSet::new()), Ok)?;
        foreign::check_choice(state, &group, &target).map_err(Conflict)?;
        operation.target = Some(target);
        Ok(())
    }

    fn create(self, mut operations: Vec<VolumeOperation>) -> Result<Batch, OperationError> {
        let (snapshot, stack) = (self.snapshot, self.stack);
        snapshot.require_upgrade("restores of whole stacks").map_err(|error| Conflict(error.to_string()))?;
        if let Some(other) =
            snapshot.volume_operations().find(|o| o.is_in_progress() && o.restored_stack() == Some(stack))
        {
            return Err(Conflict(format!(
                "stack {stack} is already being restored; wait until that has finished, or run `swarmlite volume cancel {}`",
                other.id
            )));
        }
        let batch = Vec::from_iter(operations.iter().map(|operation| operation.id.clone()));
        for operation in &mut operations {
            require_idle(snapshot, &operation.volumes.keys().cloned().collect::<BTreeSet<_>>())?;
            if let Some(node) = &operation.target {
                require_reachable(snapshot, node, node_name(snapshot, node))
                    .map_err(|reason| Conflict(format!("cannot restore stack {stack}: {reason}")))?;
            }
            (operation.details.stack, operation.details.batch) = (Some(stack.to_owned()), batch.clone());
        }
        if let (Some(lead), Some(request)) = (operations.first_mut(), self.rollback) {
            let (revision, replaces) = (revision(snapshot, stack), running_version(snapshot, stack));
            lead.details.rollback = Some(PendingRollback { request, revision, replaces });
        }
        Batch::of(snapshot, &operations, self.now, |state, operation, now| {
            let Started { operation, mut transaction } = create(state, operation, now)?;
            // A host path has no record on which concurrent requests would conflict.
            records::fence_nodes(state, &mut transaction, &operation.target);
            Ok(Started { operation, transaction })
        })
    }
}

/// Makes an undo continue a volume from one of its copies.
fn add_copy(
    operation: &mut VolumeOperation,
    name: &VolumeName,
    copy: VolumeName,
    volume: model::OperationVolume,
    is_empty: bool,
) {
    operation.volumes.insert(name.clone(), volume);
    operation.details.backup_names.extend(is_empty.then(|| (name.clone(), None)));
    match &mut operation.details.restore_from {
        RestoreFrom::StaleCopies(copies) => _ = copies.insert(name.clone(), copy),
        other => *other = RestoreFrom::StaleCopies([(name.clone(), copy)].into()),
    }
}
