//! Ties versions to their data: `deploy --backup` and `rollback --with-data`.
//!
//! Such a rollback is a restore of the stack, which commits the earlier version while the stack is stopped.
//! Neither version therefore runs on the other's data, unless something returns to the newer one. [`forget_newer`]
//! removes every way back.

use control::change::stop::services_of;
use control::stack_record;
use model::{
    BackupInfo, Config, OperationKind, OperationOutcome, StackRollouts, Timestamp, VolumeName, VolumeOperation,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Snapshot, Transaction};

/// Returns the backups that an operation has taken of the stack as it is in `state`.
///
/// # Errors
/// Fails with the reason if it has taken none.
pub fn verified_backups(
    state: &Snapshot,
    stack: &str,
    operation: &VolumeOperation,
) -> Result<BTreeMap<VolumeName, BackupInfo>, &'static str> {
    if !matches!(operation.kind, OperationKind::Backup(_)) || operation.outcome != Some(OperationOutcome::Succeeded) {
        return Err("it is not a backup that has succeeded");
    }
    if operation.details.stack.as_deref() != Some(stack) {
        return Err("it is not a backup of this stack");
    }
    if !operation.gaps().is_empty() {
        return Err("it is incomplete");
    }
    let rollouts = stack_record(state, stack).and_then(|record| record.rollouts.clone());
    if rollouts.is_some_and(|all| all.latest.index >= operation.meta.version) {
        return Err("another deployment has begun since");
    }
    Ok(operation.volumes.iter().filter_map(|(name, volume)| Some((name.clone(), volume.backup.clone()?))).collect())
}

/// Records that `backups` were taken before `version`, while the version `replaced` ran.
pub fn record_backups(
    state: &Snapshot,
    stack: &str,
    [version, replaced]: [u64; 2],
    backups: BTreeMap<VolumeName, BackupInfo>,
    now: Timestamp,
) -> Transaction {
    change_rollouts(state, stack, now, |all| {
        let outcome = all.versions.entry(version).or_default();
        (outcome.backups, outcome.backed_up_version) = (backups, replaced);
    })
}

/// Makes sure that nothing but the present specs of a stopped stack can start.
pub fn forget_newer(state: &Snapshot, stack: &str, now: Timestamp) -> Transaction {
    let mut tx = change_rollouts(state, stack, now, |all| {
        all.latest.restore = None;
        all.latest.newer.clear();
        all.latest.answered.clear();
    });
    for stored in services_of(state, stack).filter(|service| service.is_stopped()) {
        let mut service = stored.clone();
        // A failure action returns to the previous spec, and a paused update keeps the specs of its tasks.
        (service.previous_spec, service.update_status, service.progress.canary) = (None, None, None);
        if let Some(earlier) = stored.revision_before_pending_change() {
            service.spec_version = service.spec_version.max(earlier.spec_version + 1);
            service.progress.waits = None;
        }
        // The run of a scheduled job that the stop has interrupted would continue with its own spec.
        if let Some(schedule) = &mut service.progress.cron {
            schedule.started = None;
            schedule.open.clear();
        }
        if service != *stored {
            tx.update(service);
        }
    }
    tx
}

fn change_rollouts(
    state: &Snapshot,
    stack: &str,
    now: Timestamp,
    change: impl FnOnce(&mut StackRollouts),
) -> Transaction {
    let mut tx = Transaction::new(now);
    if let Some(record) = stack_record(state, stack) {
        let mut changed = Config::clone(&record);
        if let Some(all) = &mut changed.rollouts {
            change(Arc::make_mut(all));
        }
        if changed.rollouts != record.rollouts {
            tx.update(changed);
        }
    }
    tx
}
