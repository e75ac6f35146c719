//! Lists the places to which services write data, each with the reason why scheduled backups omit it.

use super::{NAMED_MAX, Risk, SETUP_COMMAND};
use crate::why::format::join_list;
use compact::Collect;
use control::backup_settings::{SCHEDULE_LABEL, ServiceBackup, SwarmBackup, schedule_of};
use control::volume_location::anonymous::anonymous_paths;
use control::volume_location::is_tmpfs_volume;
use features::backup_health;
use model::{DataSource, MountKind, Service, ServiceName, Task, Volume, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// A place to which services write data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataMount {
    /// The place. A volume whose name depends on the node or the task has its template as its name.
    pub source: DataSource,
    /// The services that write to it.
    pub services: BTreeSet<ServiceName>,
    /// The reason why scheduled backups omit it.
    pub omission: Option<Omission>,
}

/// The reason why scheduled backups omit some data. If services that share the data differ, the first in this list counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Omission {
    /// Each node has separate data, because the service is global or has several replicas.
    Unpinned,
    /// The volume is on a network file system, or belongs to a plugin.
    External,
    /// The data is in a bind mount.
    HostPath,
    /// The data is in an anonymous volume that the swarm does not keep.
    Anonymous,
    /// The swarm has no repository, or neither it nor a service has a schedule.
    NoSchedule,
    /// The service's label turns backups off.
    OptedOut,
    /// The service belongs to a stack copy.
    StackCopy,
}

/// Returns the writable mounts of the services, except sockets, system files and file systems in memory.
pub fn data_mounts<'a>(snapshot: &Snapshot, services: impl Iterator<Item = &'a Service>) -> Vec<DataMount> {
    // Anonymous volumes at the same path are separate data for each service.
    let mut all: BTreeMap<(DataSource, Option<&ServiceName>), DataMount> = BTreeMap::new();
    for service in services.filter(|service| service.progress.one_off.is_none()) {
        let name = &service.spec.name;
        for (source, limit) in written_by(snapshot, service) {
            let omission = omission(snapshot, service, &source, limit);
            let key = (source.clone(), matches!(source, DataSource::Anonymous(_)).then_some(name));
            let mount = all.entry(key).or_insert(DataMount { source, services: BTreeSet::new(), omission });
            mount.services.insert(name.clone());
            mount.omission = mount.omission.into_iter().chain(omission).min();
        }
    }
    all.into_values().collect()
}

/// Returns the data of a service, each with the reason why no backup can include it.
fn written_by(snapshot: &Snapshot, service: &Service) -> BTreeMap<DataSource, Option<Omission>> {
    let spec = &service.spec.task;
    let tasks: Vec<&Task> =
        snapshot.tasks_of_service(&service.id).filter(|task| task.should_run()).map(AsRef::as_ref).collect();
    let mut all = BTreeMap::new();
    let slots = tasks.iter().map(|task| task.slot).chain(tasks.is_empty().then_some(1)).collect_set();
    for mount in slots.into_iter().flat_map(|slot| service.local_mounts(slot)).filter(|mount| !mount.read_only) {
        let has_one_copy = mount.is_pinned_in(service) || share_pinned_copy(snapshot, &mount.name, &tasks);
        let limit = (!has_one_copy).then_some(Omission::Unpinned);
        all.insert(DataSource::Volume(mount.name), limit);
    }
    let volume = |name: &str| name.parse::<VolumeName>().ok().map(DataSource::Volume);
    for mount in spec.mounts().iter().filter(|m| m.kind == MountKind::Volume && !m.read_only && !is_tmpfs_volume(m)) {
        if mount.source.is_empty() {
            all.insert(DataSource::Anonymous(mount.target.clone()), Some(Omission::Anonymous));
        } else if !mount.is_local_volume() {
            all.extend(volume(&mount.source).map(|source| (source, Some(Omission::External))));
        } else if !service.has_fixed_name(mount) {
            all.extend(volume(&mount.source).map(|source| (source, Some(Omission::Unpinned))));
        }
    }
    for task in &tasks {
        // A user may have created a volume with other options than the spec has.
        for name in task.status.container.iter().flat_map(|container| &container.non_local_volumes) {
            if let Some(limit) = volume(name).and_then(|source| all.get_mut(&source)) {
                *limit = Some(Omission::External);
            }
        }
        let paths = anonymous_paths(task).into_iter().filter(|path| spec.mount_at(path).is_none());
        all.extend(paths.map(|path| (DataSource::Anonymous(path.to_owned()), Some(Omission::Anonymous))));
    }
    for (path, _) in service.kept_volumes() {
        all.remove(&DataSource::Anonymous(path.clone()));
    }
    all.extend(spec.data_binds().map(|path| (DataSource::Bind(path.to_owned()), Some(Omission::HostPath))));
    all
}

/// Returns true if another service pins the volume to the node of all these tasks, so that its backups have their writes.
fn share_pinned_copy(snapshot: &Snapshot, name: &VolumeName, tasks: &[&Task]) -> bool {
    let pins = |service: &ServiceName| snapshot.service_named(service).is_some_and(|s| s.spec.mode.has_single_slot());
    let mut copies = snapshot.volume(name).into_iter().flat_map(|volume| &volume.copies);
    copies.any(|copy| {
        copy.services.iter().any(pins) && tasks.iter().flat_map(|task| &task.node_id).all(|node| *node == copy.node)
    })
}

fn omission(snapshot: &Snapshot, service: &Service, source: &DataSource, limit: Option<Omission>) -> Option<Omission> {
    // A volume is backed up if any of its services has a schedule.
    let is_shared_with_schedule = || match source {
        DataSource::Volume(name) => {
            snapshot.volume(name).is_some_and(|volume| !backup_health::schedules(snapshot, volume).is_empty())
        }
        DataSource::Anonymous(_) | DataSource::Bind(_) => false,
    };
    let is_scheduled = || {
        SwarmBackup::of(snapshot).is_some() && (schedule_of(snapshot, service).is_some() || is_shared_with_schedule())
    };
    if snapshot.is_of_stack_copy(service) {
        Some(Omission::StackCopy)
    } else if limit.is_none() && is_scheduled() {
        None
    } else if ServiceBackup::is_opted_out(&service.spec) {
        Some(Omission::OptedOut)
    } else {
        limit.or(Some(Omission::NoSchedule))
    }
}

/// Returns one risk for each reason that the user has not chosen.
pub(super) fn risks(mounts: &[DataMount]) -> Vec<Risk> {
    let omissions = mounts.iter().filter_map(|mount| mount.omission).collect_set();
    let risk = |omission: Omission| {
        let omitted = mounts.iter().filter(|mount| mount.omission == Some(omission));
        let places = Vec::from_iter(omitted.map(|mount| mount.source.to_string()).collect_set());
        Some(Risk {
            check: "no-backup",
            message: format!("no scheduled backup includes {}", join_list(&places, "or", NAMED_MAX)),
            remedy: format!("{}, or opt out with the service label {SCHEDULE_LABEL}=off", omission.remedy()?),
        })
    };
    omissions.into_iter().filter_map(risk).collect()
}

impl DataMount {
    /// Returns the record of the volume, if this is one that has been used.
    pub fn record<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Volume> {
        let DataSource::Volume(name) = &self.source else { return None };
        snapshot.volume(name).map(AsRef::as_ref)
    }
}

impl Omission {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Omission::Unpinned => "unpinned",
            Omission::External => "external",
            Omission::HostPath => "host-path",
            Omission::Anonymous => "anonymous",
            Omission::NoSchedule => "no-schedule",
            Omission::OptedOut => "opted-out",
            Omission::StackCopy => "stack-copy",
        }
    }

    /// Returns the reason in a few words.
    pub fn reason(self) -> &'static str {
        match self {
            Omission::Unpinned => "each node has separate data",
            Omission::External => "on a network file system or a plugin",
            Omission::HostPath => "only volumes are backed up",
            Omission::Anonymous => "an anonymous volume that is not kept",
            Omission::NoSchedule => "no backups are scheduled",
            Omission::OptedOut => "opted out",
            Omission::StackCopy => "stack copies have no backups",
        }
    }

    /// Returns true if the user has decided that the data needs no backup.
    pub(super) fn is_chosen(self) -> bool {
        matches!(self, Omission::OptedOut | Omission::StackCopy)
    }

    /// Returns the step that gets the data backed up, unless the omission is chosen.
    fn remedy(self) -> Option<String> {
        Some(match self {
            Omission::Unpinned => "run one replica, or put {{.Task.Slot}} in the volume's name".into(),
            Omission::External => "back it up on its storage".into(),
            Omission::HostPath => {
                "mount a volume with `driver_opts: {type: none, o: bind, device: PATH}` instead".into()
            }
            Omission::Anonymous => "mount a named volume there".into(),
            Omission::NoSchedule => format!("run {SETUP_COMMAND}"),
            Omission::OptedOut | Omission::StackCopy => return None,
        })
    }
}
