//! Combines the backup settings of the services that share volumes.

use control::backup_settings::{MethodChoice, ServiceBackup, SwarmBackup};
use control::volume_moves::group::Group;
use model::{BackupMethod, BackupRetention, BackupStatus, Service, Timestamp, VolumeName};
use std::time::Duration;
use store::Snapshot;

/// Returns the backup method for data that these services share. If they disagree, a backup command takes
/// precedence over `live`, `live` over `stop`, and `stop` over `freeze`.
pub(super) fn method(snapshot: &Snapshot, services: &[&std::sync::Arc<Service>]) -> Result<BackupMethod, String> {
    let mut choice = MethodChoice::Default;
    for service in services {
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
    let manual = crate::backup_scope::status_of(snapshot, volume).into_iter().flat_map(|status| &status.manual);
    of_versions.chain(manual.copied()).collect()
}

/// Updates [`BackupStatus::manual`] after a backup. Retention runs only then.
pub(super) fn record_manual(status: &mut BackupStatus, is_manual: bool) {
    let Some(newest) = status.last_success.as_ref().map(|backup| backup.time) else { return };
    status.manual.retain(|time| newest.since(*time) <= MANUAL_BACKUP_TIME && *time != newest);
    status.manual.extend(is_manual.then_some(newest));
    status.manual.drain(..status.manual.len().saturating_sub(MANUAL_BACKUPS_MAX));
}

/// Merges the retention policies of the services whose data a backup has: a backup is kept if any policy keeps it. If any
/// service has backup labels, the services without them are ignored. Without services, every backup is kept.
///
/// # Errors
/// Fails if a service's backup labels are invalid.
pub fn retention(group: &Group<'_>) -> Result<BackupRetention, String> {
    let has_labels = |service: &Service| ServiceBackup::is_requested(&service.spec);
    let any_has_labels = group.services.iter().any(|service| has_labels(service));
    let deciding = group.services.iter().filter(|service| has_labels(service) || !any_has_labels);
    let policies: Result<Vec<_>, _> =
        deciding.map(|own| ServiceBackup::read(&own.spec).map(|own| own.retention)).collect();
    Ok(policies?.into_iter().reduce(union).unwrap_or_default())
}

/// Returns the policy for the points of a backup: one that keeps whatever the policy of any of its volumes keeps.
///
/// # Errors
/// Fails if a service's backup labels are invalid.
pub fn retention_of_points(snapshot: &Snapshot, operation: &model::VolumeOperation) -> Result<BackupRetention, String> {
    let (mut seen, mut merged) = (std::collections::BTreeSet::new(), None);
    for name in operation.volumes.keys() {
        if seen.insert(name.clone()) {
            let mut group = Group::of(snapshot, name, operation.source.as_ref()).map_err(|error| error.to_string())?;
            group
                .services
                .extend(control::volume_location::path_writers(snapshot, name).into_iter().map(|(own, _)| own));
            let own = retention(&group)?;
            merged = Some(merged.map_or(own, |others| union(others, own)));
            seen.extend(group.volumes);
        }
    }
    Ok(merged.unwrap_or_default())
}

fn union(one: BackupRetention, other: BackupRetention) -> BackupRetention {
    let keep_all = BackupRetention::default();
    if one == keep_all || other == keep_all {
        return keep_all;
    }
    BackupRetention {
        last: one.last.max(other.last),
        hourly: one.hourly.max(other.hourly),
        daily: one.daily.max(other.daily),
        weekly: one.weekly.max(other.weekly),
        monthly: one.monthly.max(other.monthly),
        yearly: one.yearly.max(other.yearly),
    }
}

/// Returns whether a backup may create the repository at `location`. It may only if no successful backup to that
/// location is recorded. After the first successful backup, a missing repository is an error: either the repository was
/// lost, or it is a local directory that the nodes do not share.
pub fn may_create_repository(snapshot: &Snapshot, location: &str) -> bool {
    let used = |status: &BackupStatus| status.last_success.is_some() && status.repository == location;
    !snapshot.volumes().any(|volume| used(&volume.backup))
        && !snapshot.cluster().is_some_and(|c| used(&c.state_backup) || c.backups.paths.values().any(used))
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
