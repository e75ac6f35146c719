//! Decides which backup schedule applies to a service and to a volume.

use super::labels::{BackupSchedule, ServiceBackup, SwarmBackup};
use model::Service;
use store::Snapshot;

/// Returns the schedule on which the service's pinned volumes are backed up: its own, or else the swarm's default.
pub fn schedule_of(snapshot: &Snapshot, service: &Service) -> Option<BackupSchedule> {
    schedules_of(snapshot, &[service]).pop()
}

/// Returns the schedules of a volume that these services use. If some have their own, the default does not apply.
/// Otherwise it does, unless all have opted out.
pub fn schedules_of(snapshot: &Snapshot, services: &[&Service]) -> Vec<BackupSchedule> {
    if snapshot.is_rehearsal() {
        return Vec::new();
    }
    let own: Vec<_> = services.iter().filter_map(|service| ServiceBackup::of(&service.spec)?.schedule).collect();
    if own.is_empty() && services.iter().any(|service| follows_default(snapshot, service)) {
        return Vec::from_iter(SwarmBackup::of(snapshot).and_then(|swarm| swarm.volumes));
    }
    own
}

/// Like [`schedules_of`], without the services that exclude this volume.
pub fn schedules_of_volume(
    snapshot: &Snapshot,
    volume: &model::VolumeName,
    services: &[&Service],
) -> Vec<BackupSchedule> {
    let data = model::DataSource::Volume(volume.clone());
    let including = services.iter().copied().filter(|service| !ServiceBackup::excludes(service, &data));
    schedules_of(snapshot, &Vec::from_iter(including))
}

/// The data of a stack copy is disposable, and a one-off command only borrows the volumes of its service.
fn follows_default(snapshot: &Snapshot, service: &Service) -> bool {
    !ServiceBackup::is_opted_out(&service.spec)
        && !snapshot.is_of_stack_copy(service)
        && service.progress.one_off.is_none()
        && (service.local_mounts(1).any(|mount| mount.is_pinned_in(service))
            || service.progress.data.is_compose && service.spec.task.data_binds().next().is_some())
}
