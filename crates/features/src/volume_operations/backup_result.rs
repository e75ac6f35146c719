//! Records the results of a backup that has saved something.

use super::phase_result::PhaseResult;
use super::{records, settings};
use model::{BackupInfo, BackupStatus, OperationKind, OperationTrigger, VolumeOperation};
use store::{Snapshot, Transaction};

/// Updates the status of each volume, and that of the swarm's state. A volume with a problem counts as failed.
pub(super) fn record(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    operation: &mut VolumeOperation,
    result: &PhaseResult,
) {
    let now = transaction.at;
    let succeed = |status: &mut BackupStatus, backup: Option<&BackupInfo>| {
        (status.last_success, status.last_failure) = (backup.cloned().or(status.last_success.take()), None);
        status.repository.clone_from(&result.repository);
        status.secret.clone_from(&result.secret);
    };
    for (name, volume) in operation.volumes.iter().filter(|_| matches!(operation.kind, OperationKind::Backup(_))) {
        records::change_status(snapshot, transaction, name, |status| match &volume.problem {
            Some(problem) => status.last_failure = Some((now, problem.clone())),
            None => {
                succeed(status, volume.backup.as_ref());
                settings::record_manual(status, operation.trigger == OperationTrigger::User && snapshot.is_upgraded());
                status.long_freeze = result.long_freeze.filter(|_| snapshot.is_upgraded());
            }
        });
    }
    let Some(state) = &result.state_backup else { return };
    records::change_cluster(snapshot, transaction, |cluster| match state {
        Ok(backup) => {
            succeed(&mut cluster.state_backup, Some(backup));
            cluster.state_backup.images = result.images;
            // Every backup of the state is read back. One on its own records that in its cleanup.
            if operation.kind != OperationKind::StateBackup {
                cluster.state_backup.verified_after =
                    result.verified_after.unwrap_or(cluster.state_backup.verified_after);
            }
        }
        Err(error) => cluster.state_backup.last_failure = Some((now, error.clone())),
    });
    operation.details.state_failure = state.clone().err().filter(|_| snapshot.is_upgraded());
}
