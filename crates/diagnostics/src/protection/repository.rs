//! The risks to all backups: a swarm's state that is missing from them, and a repository that a node takes with it.

use super::{Risk, SETUP_COMMAND};
use control::backup_settings::{SwarmBackup, credentials};
use features::backup_health::{self, BackupHealth};
use model::{BackupStatus, OperationKind, OperationPhase, Timestamp, Volume, VolumeOperation};
use std::time::Duration;
use store::Snapshot;

/// The time after a volume's backup within which the backup of the state that follows it normally ends.
const STATE_BACKUP_GRACE: Duration = Duration::from_mins(5);

/// Returns the time of the last backup of the swarm's state in the present repository.
pub fn state_backup_time(snapshot: &Snapshot) -> Option<Timestamp> {
    last_time(&snapshot.cluster()?.state_backup, &SwarmBackup::of(snapshot)?)
}

fn last_time(status: &BackupStatus, settings: &SwarmBackup) -> Option<Timestamp> {
    status.last_success.as_ref().filter(|_| status.repository == settings.location).map(|backup| backup.time)
}

/// Returns true if one of the volumes has a newer backup than the swarm's state.
fn is_state_behind(snapshot: &Snapshot, volumes: &[&Volume]) -> bool {
    let Some(settings) = SwarmBackup::of(snapshot) else { return false };
    volumes.iter().filter_map(|volume| last_time(&volume.backup, &settings)).max() > state_backup_time(snapshot)
}

/// Returns true if the swarm's state has a good backup that is at least as new as those of the volumes.
pub(super) fn has_current_state(snapshot: &Snapshot, volumes: &[&Volume], now: Timestamp) -> bool {
    backup_health::of_state(snapshot, now) == BackupHealth::Ok && !is_state_behind(snapshot, volumes)
}

pub(super) fn missing_key(snapshot: &Snapshot) -> Option<Risk> {
    credentials(snapshot).ok()?.state_key.is_none().then(|| Risk {
        check: "state-backup",
        message: "the backup secret has no SWARM_BACKUP_KEY, so no backup has the services, secrets and configs".into(),
        remedy: format!("run {SETUP_COMMAND} to add one"),
    })
}

/// A backup of the state that is in progress or about to start is no risk, and one that has failed has an alert.
pub(super) fn outdated_state(snapshot: &Snapshot, volumes: &[&Volume], now: Timestamp) -> Option<Risk> {
    let is_recent = |operation: &VolumeOperation| {
        matches!(operation.kind, OperationKind::Backup(_))
            && (operation.phase != OperationPhase::Finished || now.since(operation.phase_since) < STATE_BACKUP_GRACE)
    };
    let is_expected = snapshot.volume_operations().any(|o| o.kind == OperationKind::StateBackup && o.is_in_progress())
        || volumes.iter().flat_map(|volume| snapshot.operations_of(&volume.id)).any(|operation| is_recent(operation));
    let has_failed = matches!(backup_health::of_state(snapshot, now), BackupHealth::Failed { .. });
    (is_state_behind(snapshot, volumes) && !is_expected && !has_failed).then(|| Risk {
        check: "state-backup",
        message: "the swarm's services, secrets and configs have no backup as new as those of the volumes".into(),
        remedy: "run `swarmlite backup upload`".into(),
    })
}

/// Returns the risk if the last backup of the state, or of one of the volumes, went to the disk of its own node.
pub(super) fn own_disk(snapshot: &Snapshot, volumes: &[&Volume]) -> Option<Risk> {
    let (location, state) = (SwarmBackup::of(snapshot)?.location, &snapshot.cluster()?.state_backup);
    let mut all = volumes.iter().map(|volume| &volume.backup).chain([state]);
    all.any(|status| status.is_on_own_disk() && status.repository == location).then(|| Risk {
        check: "backup-disk",
        message: format!("the backup repository {location} is on a node's own disk, and is lost with that node"),
        remedy: format!("mount other storage there, or choose another place with {SETUP_COMMAND}"),
    })
}
