//! Tells whether the backups of a volume, or of the swarm's state, are succeeding on schedule.

use control::backup_settings::schedules_of_volume;
use control::backup_settings::{BackupSchedule, REPOSITORY_REMEDY, SwarmBackup, schedules_of, secret_version};
use model::VolumeName;
use model::{BackupStatus, Timestamp, Volume};
use std::time::Duration;
use store::Snapshot;

/// The grace period after a backup's scheduled time. Backups run one at a time, so a backup may have to wait for others
/// that are scheduled for the same time.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(3600);

/// The backup health of a volume or of the swarm's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupHealth {
    /// There is no schedule, and no backup was taken with the present settings.
    NotConfigured,
    /// No backup is overdue, but none has been taken and verified with the present settings.
    Pending,
    /// The last backup succeeded, and none is overdue.
    Ok,
    /// A scheduled time passed at least [`OVERDUE_AFTER`] ago, and no backup has succeeded since that time.
    Overdue {
        /// The first scheduled time without a backup.
        due: Timestamp,
    },
    /// The last backup failed, the repository is damaged, or the scheduled backups cannot run.
    Failed {
        /// The reason.
        error: String,
    },
}

impl BackupHealth {
    /// The name that the API and the metrics use.
    pub fn as_str(&self) -> &'static str {
        match self {
            BackupHealth::NotConfigured => "not-configured",
            BackupHealth::Pending => "pending",
            BackupHealth::Ok => "ok",
            BackupHealth::Overdue { .. } => "overdue",
            BackupHealth::Failed { .. } => "failed",
        }
    }
}

/// Returns the health of a volume's backups, given the schedules of the services that use it.
pub fn of_volume(snapshot: &Snapshot, volume: &Volume, now: Timestamp) -> BackupHealth {
    evaluate(snapshot, &volume.backup, &schedules(snapshot, volume), SwarmBackup::of(snapshot).as_ref(), now)
}

/// Returns the backup schedules of the services that use a volume.
pub fn schedules(snapshot: &Snapshot, volume: &Volume) -> Vec<BackupSchedule> {
    let names = volume.copies.iter().flat_map(|copy| &copy.services);
    let services = names.filter_map(|name| snapshot.service_named(name)).filter(|service| {
        let mut mounts = service.local_mounts(1).filter(|mount| mount.is_pinned_in(service));
        mounts.any(|mount| mount.per_slot || mount.name == volume.id)
    });
    schedules_of_volume(snapshot, &volume.id, &Vec::from_iter(services.map(AsRef::as_ref)))
}

/// Returns the health of the backups of a volume or a host path.
pub fn of_data(snapshot: &Snapshot, name: &VolumeName, now: Timestamp) -> BackupHealth {
    match (snapshot.volume(name), snapshot.cluster().and_then(|cluster| cluster.backups.paths.get(name))) {
        (Some(volume), _) => of_volume(snapshot, volume, now),
        (None, Some(status)) => {
            evaluate(snapshot, status, &schedules_of_path(snapshot, name), SwarmBackup::of(snapshot).as_ref(), now)
        }
        (None, None) => BackupHealth::NotConfigured,
    }
}

/// Returns the backup schedules of the services that write to a host path.
pub(crate) fn schedules_of_path(snapshot: &Snapshot, name: &VolumeName) -> Vec<BackupSchedule> {
    let writers = control::volume_location::path_writers(snapshot, name);
    schedules_of(snapshot, &Vec::from_iter(writers.into_iter().map(|(service, _)| service.as_ref())))
}

/// Returns the health of the backups of the swarm's state.
pub fn of_state(snapshot: &Snapshot, now: Timestamp) -> BackupHealth {
    match (snapshot.cluster(), SwarmBackup::of(snapshot)) {
        (Some(cluster), Some(swarm)) => {
            evaluate(snapshot, &cluster.state_backup, swarm.schedule.as_slice(), Some(&swarm), now)
        }
        _ => BackupHealth::NotConfigured,
    }
}

fn evaluate(
    snapshot: &Snapshot,
    status: &BackupStatus,
    schedules: &[BackupSchedule],
    swarm: Option<&SwarmBackup>,
    now: Timestamp,
) -> BackupHealth {
    let Some(swarm) = swarm else {
        let error = format!("the swarm has no backup repository: {REPOSITORY_REMEDY}");
        return if schedules.is_empty() { BackupHealth::NotConfigured } else { BackupHealth::Failed { error } };
    };
    if let Some((_, error)) = &status.last_failure {
        return BackupHealth::Failed { error: error.clone() };
    }
    // The last backup counts only if it is in the current repository, and its schedule has not ended since. The leader
    // may not have recorded that end yet.
    let last = status.last_success.as_ref().filter(|last| {
        let has_ended =
            if status.schedule.is_empty() { last.time < status.scheduled_since } else { schedules.is_empty() };
        status.repository == swarm.location && !has_ended
    });
    let damage = snapshot.cluster().and_then(|cluster| cluster.backup_damage_in(&swarm.location));
    if let Some(damage) = damage.filter(|damage| last.is_some() && !damage.is_repaired) {
        return BackupHealth::Failed { error: damage.error.clone() };
    }
    // A changed secret may not open the repository.
    let is_proven = damage.is_none_or(|damage| damage.number == status.verified_after)
        && (status.secret.is_none() || status.secret == secret_version(snapshot));
    // Services that share a volume may have different schedules. The leader follows one of them, and records it in
    // `status.schedule`. Check only that schedule for overdue backups.
    let followed = schedules.iter().find(|schedule| schedule.key() == status.schedule);
    let covered_until = status.last_success.as_ref().map(|last| last.time).unwrap_or_default();
    let due = followed.and_then(|schedule| schedule.next_after(covered_until.max(status.scheduled_since)));
    match due.filter(|due| now.since(*due) > OVERDUE_AFTER) {
        Some(due) => BackupHealth::Overdue { due },
        None if last.is_some() && is_proven => BackupHealth::Ok,
        None if last.is_none() && schedules.is_empty() => BackupHealth::NotConfigured,
        None => BackupHealth::Pending,
    }
}
