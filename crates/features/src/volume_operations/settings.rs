//! Combines the backup settings of the services that share volumes.

use control::backup_settings::{MethodChoice, ServiceBackup, SwarmBackup};
use control::volume_moves::group::Group;
use model::{BackupMethod, BackupRetention, BackupStatus, Service, Timestamp, VolumeName};
use std::time::Duration;
use store::Snapshot;

/// Returns the backup method for the group's volumes. If its services disagree, a backup command takes
/// precedence over `live`, `live` over `stop`, and `stop` over `freeze`.
pub(super) fn method(snapshot: &Snapshot, group: &Group<'_>) -> Result<BackupMethod, String> {
    let mut choice = MethodChoice::Default;
    for service in &group.services {
        let settings = ServiceBackup::read(&service.spec)?;
        if let Some(command) = settings.command {
            return Ok(BackupMethod::Command { service: service.spec.name.clone(), command });
        }
        choice = choice.max(settings.method);
    }
    let has_defaults = SwarmBackup::of(snapshot).is_some_and(|swarm| swarm.volumes.is_some());
    match choice {
        MethodChoice::Live => Ok(BackupMethod::Live),
        MethodChoice::Freeze => Ok(BackupMethod::Freeze),
        MethodChoice::Default if has_defaults => Ok(BackupMethod::Freeze),
        MethodChoice::Default | MethodChoice::Stop => Ok(BackupMethod::Stop),
    }
}

/// How long retention spares a backup that a user has asked for, and how many of those a volume can have.
const MANUAL_BACKUP_TIME: Duration = Duration::from_hours(30 * 24);
const MANUAL_BACKUPS_MAX: usize = 1000;

/// Returns the times of the volume's backups that `rollback --with-data` would need, and of its recent manual ones.
pub fn spared_backups(snapshot: &Snapshot, volume: &VolumeName) -> Vec<Timestamp> {
    let of_versions = snapshot.deployment_backups().filter(|(name, _)| *name == volume).map(|(_, backup)| backup.time);
    of_versions.chain(snapshot.volume(volume).into_iter().flat_map(|own| own.backup.manual.iter().copied())).collect()
}

/// Updates [`BackupStatus::manual`] after a backup. Retention runs only then.
pub(super) fn record_manual(status: &mut BackupStatus, is_manual: bool) {
    let Some(newest) = status.last_success.as_ref().map(|backup| backup.time) else { return };
    status.manual.retain(|time| newest.since(*time) <= MANUAL_BACKUP_TIME && *time != newest);
    status.manual.extend(is_manual.then_some(newest));
    status.manual.drain(..status.manual.len().saturating_sub(MANUAL_BACKUPS_MAX));
}

/// Merges the retention policies of the group's services: a backup is kept if any policy keeps it. If any service has
/// backup labels, the services without them are ignored. If the group has no services, every backup is kept.
///
/// # Errors
/// Fails if a service's backup labels are invalid.
pub fn retention(group: &Group<'_>) -> Result<BackupRetention, String> {
    let has_labels = |service: &Service| ServiceBackup::is_requested(&service.spec);
    let any_has_labels = group.services.iter().any(|service| has_labels(service));
    let keep_all = BackupRetention::default();
    let mut kept = keep_all;
    for service in group.services.iter().filter(|service| has_labels(service) || !any_has_labels) {
        let own = ServiceBackup::read(&service.spec)?.retention;
        if own == keep_all {
            return Ok(keep_all);
        }
        kept = BackupRetention {
            last: kept.last.max(own.last),
            hourly: kept.hourly.max(own.hourly),
            daily: kept.daily.max(own.daily),
            weekly: kept.weekly.max(own.weekly),
            monthly: kept.monthly.max(own.monthly),
            yearly: kept.yearly.max(own.yearly),
        };
    }
    Ok(kept)
}

/// Returns whether a backup may create the repository at `location`. It may only if no successful backup to that
/// location is recorded. After the first successful backup, a missing repository is an error: either the repository was
/// lost, or it is a local directory that the nodes do not share.
pub fn may_create_repository(snapshot: &Snapshot, location: &str) -> bool {
    let used = |status: &BackupStatus| status.last_success.is_some() && status.repository == location;
    !snapshot.volumes().any(|volume| used(&volume.backup)) && !snapshot.cluster().is_some_and(|c| used(&c.state_backup))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_backup_is_spared_for_30_days() {
        let day = |number: u64| Timestamp::from_unix(Duration::from_hours(24 * number));
        let mut status = BackupStatus::default();
        for (number, is_manual, spared) in
            [(1, true, &[1][..]), (2, false, &[1]), (3, true, &[1, 3]), (31, false, &[1, 3]), (32, false, &[3])]
        {
            status.last_success = Some(model::BackupInfo { time: day(number), ..Default::default() });
            record_manual(&mut status, is_manual);
            assert_eq!(status.manual, Vec::from_iter(spared.iter().map(|number| day(*number))), "day {number}");
        }
    }
}
