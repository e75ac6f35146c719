//! Gives the volumes of a copy their data: backs up the source if the user asked for that, and restores its newest
//! backups under the names of the copy.

use super::pass::{Pass, Step, is_connecting, shortened, store_copy};
use super::{mounts, search};
use crate::volume_operations::{
    RestoreOptions, Started, start_backup_for_copy, start_restore_with, stopped_by_backup_for_copy,
};
use control::backup_settings::{MethodChoice, ServiceBackup};
use control::change::stack_copy::{is_in_stack, require_new_volume};
use control::eligibility::is_down;
use control::volume_moves::OperationError;
use control::volume_moves::group::{current_copies, locate, users};
use model::{
    BackupInfo, BackupMethod, CopiedData, CopiedVolume, CopyPhase, NodeId, OperationKind, OperationOutcome,
    OperationTrigger, RestoreFrom, ServiceName, StackCopy, VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// Decides the next step for a copy that is not being removed.
pub(super) fn next_step(pass: &Pass<'_>) -> Step {
    let mut copy = pass.copy.clone();
    record_results(pass.snapshot, &mut copy);
    let mut obstacle = list_new_volumes(pass, &mut copy).err();
    if copy != *pass.copy {
        return pass.store(copy);
    }
    if let Some(step) = search::next_step(pass) {
        return step;
    }
    for (name, volume) in pass.copy.volumes.iter().filter(|(name, _)| !pass.copy.operations.contains_key(*name)) {
        let started = match (&volume.data, &volume.from) {
            (CopiedData::Ready(_) | CopiedData::Failed(_), _) => continue,
            (CopiedData::AwaitingBackup(_), Some(from)) => back_up(pass, name, from).map(Some),
            (CopiedData::AwaitingBackup(_), None) => Ok(Some(settle(pass, [name], &CopiedData::Pending))),
            (CopiedData::Pending, _) => restore(pass, name),
        };
        match started {
            Ok(Some(step)) => return step,
            Ok(None) => {}
            Err(reason) => obstacle = obstacle.or(Some(reason)),
        }
    }
    pass.wait(&obstacle.unwrap_or_default(), None)
}

/// Returns the services whose tasks stop for the backups that the volumes of `copy` wait for.
pub fn stopped_services(snapshot: &Snapshot, copy: &StackCopy) -> BTreeSet<ServiceName> {
    let waiting = copy.volumes.values().filter(|volume| matches!(volume.data, CopiedData::AwaitingBackup(_)));
    let origins = waiting.filter_map(|volume| volume.from.as_ref());
    origins.flat_map(|from| stopped_by_backup_for_copy(snapshot, from)).collect()
}

/// Advances the volumes whose operation has ended.
fn record_results(snapshot: &Snapshot, copy: &mut StackCopy) {
    let volumes = &mut copy.volumes;
    copy.operations.retain(|name, id| {
        let (Some(operation), Some(volume)) = (snapshot.volume_operation(id), volumes.get_mut(name)) else {
            return false;
        };
        let kind = operation.kind.as_str();
        volume.data = match &operation.outcome {
            None => return true,
            Some(OperationOutcome::Succeeded) if matches!(operation.kind, OperationKind::Backup(_)) => {
                CopiedData::Pending
            }
            Some(OperationOutcome::Succeeded) => {
                CopiedData::Ready(operation.volumes.get(name).and_then(|restored| restored.backup.clone()))
            }
            Some(OperationOutcome::Failed(error)) => failed(&format!("the {kind} failed: {error}")),
            Some(OperationOutcome::Canceled) => failed(&format!("the {kind} was canceled")),
        };
        if let (Some(from), CopiedData::Ready(Some(backup))) = (&volume.from, &volume.data) {
            volume.is_live = is_live(snapshot, from, backup);
        }
        false
    });
}

/// Returns true if tasks could write during a backup of the volume. Once its operation has left the history, the present
/// settings decide.
fn is_live(snapshot: &Snapshot, name: &VolumeName, backup: &BackupInfo) -> bool {
    let recorded = snapshot.operations_of(name).find_map(|operation| {
        let OperationKind::Backup(method) = &operation.kind else { return None };
        (operation.volumes.get(name)?.backup.as_ref()?.time == backup.time)
            .then_some(!matches!(method, BackupMethod::Stop | BackupMethod::Freeze))
    });
    recorded.unwrap_or_else(|| {
        let volume = locate(snapshot, name);
        let users = current_copies(&volume).flat_map(|copy| users(snapshot, &volume, Some(&copy.node)));
        let mut settings = users.filter_map(|user| ServiceBackup::of(&user.service.spec));
        settings.any(|settings| settings.method == MethodChoice::Live || settings.command.is_some())
    })
}

/// Lists the volumes that have appeared since the deployment, for example in a new slot. They start empty. Fails with
/// the reason why one of them cannot be listed.
fn list_new_volumes(pass: &Pass<'_>, copy: &mut StackCopy) -> Result<(), String> {
    let (snapshot, stack, mut result) = (pass.snapshot, pass.stack, Ok(()));
    if copy.phase != CopyPhase::Deployed || copy.is_drill {
        return result;
    }
    for task in snapshot.unplaced_tasks().filter(|task| task.spec.has_local_volumes()) {
        if snapshot.service(&task.service_id).is_none_or(|service| !is_in_stack(&service.spec.labels, stack)) {
            continue;
        }
        for name in task.local_mounts().map(|mount| mount.name) {
            if !StackCopy::is_own_name(stack, name.as_str()) || copy.volumes.contains_key(&name) {
                continue;
            }
            mounts::check_count(&pass.cluster.stack_copies, stack, copy.volumes.len() + 1)?;
            match require_new_volume(snapshot, stack, &name) {
                Ok(()) => {
                    copy.unchecked.insert(name.clone());
                    copy.volumes.insert(name, CopiedVolume { data: CopiedData::Ready(None), ..Default::default() });
                }
                Err(reason) => result = Err(reason),
            }
        }
    }
    result
}

/// Starts the backup of `from` for the volume `name`. Fails with the reason why it has to wait.
fn back_up(pass: &Pass<'_>, name: &VolumeName, from: &VolumeName) -> Result<Step, String> {
    let snapshot = pass.snapshot;
    let is_up = || nodes_of(snapshot, from).iter().all(|node| !is_down(snapshot.node(node)));
    let started = match start_backup_for_copy(snapshot, from, (pass.inputs.new_id)(), pass.inputs.now) {
        Ok(started) => started,
        Err(OperationError::Conflict(_)) if is_up() => {
            return Err(format!("the backup of volume {from} waits for another operation or for its node"));
        }
        Err(error) => return Ok(settle(pass, [name], &failed(&error.to_string()))),
    };
    // The backup also covers the volumes that are linked to `from`.
    let covered = pass.copy.volumes.iter().filter(|(_, volume)| {
        matches!(volume.data, CopiedData::AwaitingBackup(_))
            && volume.from.as_ref().is_some_and(|from| started.operation.volumes.contains_key(from))
    });
    let names = covered.map(|(name, _)| name.clone()).collect();
    Ok(await_operation(pass, names, started))
}

/// Starts one restore for a volume and the pending volumes that are linked to it, so that they get one node and backups
/// from the same time. Returns `None` while one of them waits for an operation, and fails with any other reason to wait.
fn restore(pass: &Pass<'_>, name: &VolumeName) -> Result<Option<Step>, String> {
    let (snapshot, copy) = (pass.snapshot, pass.copy);
    let group = mounts::linked(snapshot, pass.stack, name);
    let mut batch: BTreeMap<VolumeName, Option<VolumeName>> = BTreeMap::new();
    for (name, volume) in copy.volumes.iter().filter(|(name, _)| group.contains(*name)) {
        let is_busy = copy.operations.contains_key(name) || snapshot.operations_of(name).any(|o| !o.has_result());
        match volume.data {
            CopiedData::AwaitingBackup(_) => return Ok(None),
            CopiedData::Pending if is_busy => return Ok(None),
            // Never replace data, such as that of a user's own restore.
            CopiedData::Pending if !nodes_of(snapshot, name).is_empty() => {
                return Ok(Some(settle(pass, [name], &CopiedData::Ready(None))));
            }
            CopiedData::Pending => {
                batch.insert(name.clone(), volume.from.clone());
            }
            CopiedData::Ready(_) | CopiedData::Failed(_) => {}
        }
    }
    let Some(first) = batch.iter().find_map(|(name, from)| from.is_some().then_some(name)) else {
        return Ok(Some(settle(pass, batch.keys(), &CopiedData::Ready(None))));
    };
    let (backup_names, trigger) = (batch.clone(), Some(OperationTrigger::Copy));
    let lost = batch.iter().filter_map(|(name, from)| Some((name, from.as_ref()?))).map(|(name, from)| {
        let (stale, ..) = snapshot.volume(from).and_then(|volume| volume.lost_writes()).ok_or(from)?;
        Ok::<_, &VolumeName>((name.clone(), (stale.node.clone(), stale.name.clone())))
    });
    let from = match copy.has_lost_writes.then(|| lost.collect()) {
        None => RestoreFrom::Backup,
        Some(Ok(copies)) => RestoreFrom::OtherVolumes(copies),
        Some(Err(from)) => {
            return Ok(Some(settle(pass, batch.keys(), &failed(&format!("volume {from} no longer has lost writes")))));
        }
    };
    let options = RestoreOptions { backup_names, from, trigger, ..RestoreOptions::default() };
    match start_restore_with(snapshot, first, options, (pass.inputs.new_id)(), pass.inputs.now) {
        Ok(started) => {
            let names = started.operation.volumes.keys().cloned().collect();
            Ok(Some(await_operation(pass, names, started)))
        }
        Err(OperationError::Conflict(_)) if is_connecting(snapshot) => {
            Err(format!("the restore of volume {first} waits for a node to connect"))
        }
        Err(error) => Ok(Some(settle(pass, batch.keys(), &failed(&error.to_string())))),
    }
}

/// Starts an operation, and records in the same transaction that the volumes wait for it.
fn await_operation(pass: &Pass<'_>, names: Vec<VolumeName>, started: Started) -> Step {
    let Started { operation, transaction: start } = started;
    let mut copy = pass.copy.clone();
    copy.operations.extend(names.into_iter().map(|name| (name, operation.id.clone())));
    let mut transaction = store_copy(pass.cluster, pass.stack, copy, pass.inputs.now);
    transaction.checks.extend(start.checks);
    transaction.changes.extend(start.changes);
    Step::Commit(transaction)
}

/// Returns the nodes that have a volume's current data.
fn nodes_of(snapshot: &Snapshot, name: &VolumeName) -> Vec<NodeId> {
    current_copies(&locate(snapshot, name)).map(|copy| copy.node.clone()).collect()
}

fn failed(reason: &str) -> CopiedData {
    CopiedData::Failed(shortened(reason))
}

/// Sets the state of some volumes.
fn settle<'a>(pass: &Pass<'_>, names: impl IntoIterator<Item = &'a VolumeName>, data: &CopiedData) -> Step {
    let mut copy = pass.copy.clone();
    for name in names {
        if let Some(volume) = copy.volumes.get_mut(name) {
            volume.data.clone_from(data);
        }
    }
    pass.store(copy)
}
