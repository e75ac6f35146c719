//! The risks to all backups: a swarm's state that is missing from them, and a repository that a node takes with it.

use super::{Risk, SETUP_COMMAND};
use control::backup_settings::{SwarmBackup, credentials};
use model::{BackupStatus, Timestamp, Volume};
use store::Snapshot;

/// Returns the time of the last backup of the swarm's state in the present repository.
pub fn state_backup_time(snapshot: &Snapshot) -> Option<Timestamp> {
    last_time(&snapshot.cluster()?.state_backup, &SwarmBackup::of(snapshot)?)
}

fn last_time(status: &BackupStatus, settings: &SwarmBackup) -> Option<Timestamp> {
    status.last_success.as_ref().filter(|_| status.repository == settings.location).map(|backup| backup.time)
}

pub(super) fn missing_key(snapshot: &Snapshot) -> Option<Risk> {
    credentials(snapshot).ok()?.state_key.is_none().then(|| Risk {
        check: "state-backup",
        message: "the backup secret has no SWARM_BACKUP_KEY, so no backup has the services, secrets and configs".into(),
        remedy: format!("run {SETUP_COMMAND} to add one"),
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
