//! Selects the service that a volume's drill starts, and tells whether the drills are succeeding on schedule.

use crate::backup_health::BackupHealth;
use control::backup_settings::{BackupSchedule, DrillSettings, ServiceBackup, VERIFY_COMMAND_LABEL};
use control::volume_moves::group::{User, current_copies, users};
use model::{NodeId, Service, Timestamp, Volume, VolumeName};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// The grace period after a drill's scheduled time. A drill waits for backups and for other drills.
pub const OVERDUE_AFTER: Duration = Duration::from_hours(12);

/// The replica that a drill imitates.
pub(super) struct Subject<'a> {
    pub(super) service: &'a Service,
    pub(super) slot: u64,
    /// The node with the replica's data.
    pub(super) node: NodeId,
    pub(super) settings: DrillSettings,
}

impl<'a> Subject<'a> {
    /// Selects one of the replicas that the volume pins. It prefers a service outside stack copies, then one with
    /// drill labels, then one that writes to the volume, and then one with a health check.
    pub(super) fn of(snapshot: &'a Snapshot, volume: &Volume) -> Option<Subject<'a>> {
        let mut candidates = Vec::new();
        for copy in current_copies(volume) {
            for User { service, slot } in users(snapshot, volume, Some(&copy.node)) {
                let mut pinned = service.local_mounts(slot).filter(|mount| mount.is_pinned_in(service));
                if let Some(mount) = pinned.find(|mount| mount.name == volume.id)
                    && let Some(container) = service.spec.task.container()
                    && let Some(ServiceBackup { drill: settings, .. }) = ServiceBackup::of(&service.spec)
                    && !is_drill(snapshot, service)
                {
                    let is_unchecked = container.healthcheck.is_none();
                    let rank = (settings.schedule.is_none(), settings.command.is_none(), mount.read_only, is_unchecked);
                    let service: &'a Service = service;
                    let is_in_copy = snapshot.cluster().and_then(|all| all.stack_copy_of(&service.spec)).is_some();
                    candidates.push(((is_in_copy, rank), Subject { service, slot, node: copy.node.clone(), settings }));
                }
            }
        }
        candidates.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, subject)| subject)
    }

    /// Fails if a drill would prove nothing. With a backup command, the backup is what the command wrote, and a
    /// database can be healthy on the corrupt files next to it.
    pub(super) fn check_test(&self, snapshot: &Snapshot) -> Result<(), String> {
        let has_command = |name: &VolumeName| {
            let mut users =
                snapshot.volume(name).into_iter().flat_map(|volume| users(snapshot, volume, Some(&self.node)));
            users.any(|user| ServiceBackup::of(&user.service.spec).is_some_and(|backup| backup.command.is_some()))
        };
        match self.volumes(snapshot).into_iter().find(has_command).filter(|_| self.settings.command.is_none()) {
            Some(name) => Err(format!(
                "volume {name} has the backup method command, and nothing would test the dump; give service {} the \
                 label {VERIFY_COMMAND_LABEL}, with a command that loads the dump",
                self.service.spec.name
            )),
            None => Ok(()),
        }
    }

    /// Returns the volumes to restore: those that a backup of the replica covers.
    pub(super) fn volumes(&self, snapshot: &Snapshot) -> BTreeSet<VolumeName> {
        let is_recorded = |name: &VolumeName| {
            snapshot.volume(name).is_some_and(|volume| current_copies(volume).any(|copy| copy.node == self.node))
        };
        let pinned = self.service.local_mounts(self.slot).filter(|mount| mount.is_pinned_in(self.service));
        pinned.map(|mount| mount.name).filter(is_recorded).collect()
    }
}

/// Returns true if the service is the temporary service of a drill.
pub fn is_drill(snapshot: &Snapshot, service: &Service) -> bool {
    snapshot.cluster().and_then(|cluster| cluster.stack_copy_of(&service.spec)).is_some_and(|copy| copy.is_drill)
}

/// Returns the schedule that the volume's drills must follow.
pub(super) fn schedule(snapshot: &Snapshot, volume: &Volume) -> Option<BackupSchedule> {
    Subject::of(snapshot, volume)?.settings.schedule
}

/// Returns the first scheduled time for which no drill has started. It is in the past while that drill waits.
pub fn next_time(snapshot: &Snapshot, volume: &Volume) -> Option<Timestamp> {
    if volume.drill.schedule.is_empty() {
        return None;
    }
    let followed = schedule(snapshot, volume).filter(|schedule| schedule.key() == volume.drill.schedule)?;
    followed.next_after(volume.drill.scheduled_until)
}

/// Returns the health of a volume's drills.
pub fn health(snapshot: &Snapshot, volume: &Volume, now: Timestamp) -> BackupHealth {
    let status = &volume.drill;
    if let Some(failure) = &status.last_failure {
        return BackupHealth::Failed { error: failure.error.clone() };
    }
    match next_time(snapshot, volume).filter(|due| now.since(*due) > OVERDUE_AFTER) {
        Some(due) => BackupHealth::Overdue { due },
        None if status.last_success.is_some() => BackupHealth::Ok,
        None if status.is_empty() => BackupHealth::NotConfigured,
        None => BackupHealth::Pending,
    }
}
