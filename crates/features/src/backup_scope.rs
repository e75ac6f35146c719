//! Lists the places to which services write data, and decides which of them backups include.

use crate::backup_health;
use control::backup_settings::{ServiceBackup, SwarmBackup, schedule_of};
use control::volume_location::anonymous::anonymous_paths;
use control::volume_location::{is_tmpfs_volume, names_of_path, path_nodes};
use model::{BackupStatus, DataSource, MountKind, NodeId, STACK_LABEL, Service, ServiceName, Task, Volume, VolumeName};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use store::Snapshot;

/// A place to which services write data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataMount {
    /// The place. A volume whose name depends on the node or the task has its template as its name.
    pub source: DataSource,
    /// The stack of the first of its services.
    pub stack: Option<String>,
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
    /// The data is in a bind mount of a service that does not follow Compose, or in one whose path is too long.
    HostPath,
    /// The data is in a bind mount, and the swarm's policy does not include those.
    PathsAreOff,
    /// The data is in an anonymous volume that the swarm does not keep.
    Anonymous,
    /// The swarm has no repository, or neither it nor a service has a schedule.
    NoSchedule,
    /// The service's labels turn backups off, or exclude this data.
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
            let stack = service.spec.labels.get(STACK_LABEL).cloned();
            let mount = all.entry(key).or_insert(DataMount { source, stack, services: BTreeSet::new(), omission });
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
    let slots = tasks.iter().map(|task| task.slot).chain(tasks.is_empty().then_some(1)).collect::<BTreeSet<_>>();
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
    let is_off = SwarmBackup::of(snapshot).is_some_and(|swarm| !swarm.includes_host_paths);
    for path in spec.data_binds() {
        let limit = path_limit(snapshot, service, path).or(is_off.then_some(Omission::PathsAreOff));
        all.insert(DataSource::Bind(path.to_owned()), limit);
    }
    all
}

/// Returns the reason why no backup can include a host path of the service.
fn path_limit(snapshot: &Snapshot, service: &Service, path: &str) -> Option<Omission> {
    let name = service.spec.labels.get(STACK_LABEL).and_then(|stack| VolumeName::of_path(stack, Path::new(path)));
    if !service.progress.data.is_compose || name.is_none() {
        Some(Omission::HostPath)
    } else if service.progress.data.paths.get(path).is_some_and(|location| location.is_shared) {
        Some(Omission::External)
    } else {
        (path.contains("{{") || path_nodes(snapshot, service, path).len() > 1).then_some(Omission::Unpinned)
    }
}

/// Returns the host paths of the services that backups can include, each with its node. A path inside another is a part
/// of that one. The swarm's policy is not considered.
pub fn host_paths<'a>(
    snapshot: &Snapshot,
    services: impl Iterator<Item = &'a Service>,
) -> BTreeMap<VolumeName, NodeId> {
    let mut all = BTreeMap::new();
    for service in services.filter(|service| service.progress.one_off.is_none()) {
        for path in service.spec.task.data_binds() {
            let is_wanted = !ServiceBackup::is_opted_out(&service.spec)
                && !ServiceBackup::excludes(service, &DataSource::Bind(path.to_owned()))
                && !snapshot.is_of_stack_copy(service)
                && path_limit(snapshot, service, path).is_none();
            let stack = service.spec.labels.get(STACK_LABEL).filter(|_| is_wanted);
            let name = stack.and_then(|stack| VolumeName::of_path(stack, Path::new(path)));
            all.extend(name.zip(path_nodes(snapshot, service, path).pop_first().cloned()));
        }
    }
    let is_outermost = |(name, node): &(&VolumeName, &NodeId)| {
        let (stack, path) = name.stack_and_path().unwrap_or_default();
        names_of_path(stack, path).skip(1).all(|parent| all.get(&parent) != Some(*node))
    };
    all.iter().filter(is_outermost).map(|(name, node)| (name.clone(), node.clone())).collect()
}

/// Like [`host_paths`], if the swarm's policy includes them.
pub fn included_paths<'a>(
    snapshot: &Snapshot,
    services: impl Iterator<Item = &'a Service>,
) -> BTreeMap<VolumeName, NodeId> {
    let is_on = snapshot.is_upgraded() && SwarmBackup::of(snapshot).is_some_and(|swarm| swarm.includes_host_paths);
    host_paths(snapshot, services.filter(|_| is_on))
}

/// Returns the results of the backups of a volume or a host path.
pub fn status_of<'a>(snapshot: &'a Snapshot, name: &VolumeName) -> Option<&'a BackupStatus> {
    match name.host_path() {
        Some(_) => snapshot.cluster()?.backups.paths.get(name),
        None => snapshot.volume(name).map(|volume| &volume.backup),
    }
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
    } else if ServiceBackup::excludes(service, source) {
        Some(Omission::OptedOut)
    } else if limit.is_none() && is_scheduled() {
        None
    } else if ServiceBackup::is_opted_out(&service.spec) {
        Some(Omission::OptedOut)
    } else {
        limit.or(Some(Omission::NoSchedule))
    }
}

impl DataMount {
    /// Returns the names under which backups could have this data, from the most specific one.
    pub fn backup_names(&self) -> Vec<VolumeName> {
        match (&self.source, &self.stack) {
            (DataSource::Volume(name), _) => vec![name.clone()],
            (DataSource::Bind(path), Some(stack)) => names_of_path(stack, path).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the name under which the data is backed up, and the results.
    pub fn status<'a>(&self, snapshot: &'a Snapshot) -> Option<(VolumeName, &'a BackupStatus)> {
        self.backup_names().into_iter().find_map(|name| status_of(snapshot, &name).map(|status| (name, status)))
    }

    /// Returns the reason and the remedy if backups omit the data although the user has not chosen that.
    pub fn gap(&self) -> Option<String> {
        let omission = self.omission?;
        Some(format!("{}; {}", omission.reason(), omission.remedy()?))
    }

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
            Omission::HostPath | Omission::PathsAreOff => "host-path",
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
            Omission::HostPath => "only the host paths of Compose projects are backed up",
            Omission::PathsAreOff => "the swarm's backups do not include host paths yet",
            Omission::Anonymous => "an anonymous volume that is not kept",
            Omission::NoSchedule => "no backups are scheduled",
            Omission::OptedOut => "opted out",
            Omission::StackCopy => "stack copies have no backups",
        }
    }

    /// Returns true if the user has decided that the data needs no backup.
    pub fn is_chosen(self) -> bool {
        matches!(self, Omission::OptedOut | Omission::StackCopy)
    }

    /// Returns the step that gets the data backed up, unless the omission is chosen.
    pub fn remedy(self) -> Option<String> {
        let step = match self {
            Omission::Unpinned => "run one replica, or put {{.Task.Slot}} in the volume's name",
            Omission::External => "back it up on its storage",
            Omission::HostPath => "mount a volume with `driver_opts: {type: none, o: bind, device: PATH}` instead",
            Omission::Anonymous => "mount a named volume there",
            Omission::NoSchedule | Omission::PathsAreOff => "run `swarmlite backup setup REPOSITORY`",
            Omission::OptedOut | Omission::StackCopy => return None,
        };
        Some(format!("{step}, or opt out by naming it in the service label {}", labels::BACKUP_EXCLUDE))
    }
}
