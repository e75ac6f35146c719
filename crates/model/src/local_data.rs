//! The data that a task keeps on its node outside named volumes: in anonymous volumes and in bind mounts.

use crate::{
    Mount, MountKind, NodeId, OnNodeLoss, PathPresence, Placement, PublishMode, Service, ServiceName, ServiceSpec,
    Task, TaskSpec, UpdateOrder, VolumeName,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Host paths that hold the system's own files, not the data of a service.
const SYSTEM_PATHS: [&str; 10] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/tmp/.X11-unix",
    "/lib/modules",
    "/etc/localtime",
    "/etc/timezone",
    "/var/lib/docker/containers",
];
/// The directories among those in which services do keep data: shared memory, and the mount points of removable disks.
const DATA_PATHS: [&str; 2] = ["/dev/shm", "/run/media"];
/// Directories that all programs of a host share. Only a path inside one of them can belong to a service.
const SHARED_PATHS: [&str; 14] = [
    "/",
    "/bin",
    "/boot",
    "/dev/shm",
    "/etc",
    "/lib",
    "/sbin",
    "/tmp",
    "/usr",
    "/var",
    "/var/lib",
    "/var/lib/docker",
    "/var/lib/docker/volumes",
    "/var/log",
];

/// The names of anonymous volumes, by their path in the container.
pub type AnonymousVolumes = BTreeMap<String, VolumeName>;

/// The reason why a task is kept after a scale-down removed its slot. If the slot returns, its next task continues with
/// this task's data. A service that scales up fills the slots with the highest value first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Parked {
    /// Other replicas remained.
    Surplus,
    /// A user scaled the service to zero.
    Stopped,
    /// The autoscaler scaled the service to zero. The node protects the task's volumes from pruning.
    Asleep,
}

/// The facts about a service's data that neither its spec nor the records of volumes have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceData {
    /// Whether `swarmlite deploy` has deployed the service. It then has Compose's behavior until it is removed,
    /// whichever client updates it.
    pub is_compose: bool,
    /// The anonymous volumes that are recorded, pinned, moved and backed up like named ones.
    pub kept_volumes: AnonymousVolumes,
    /// The sources of the bind mounts for which the nodes were searched, and the volumes that a user has prepared on
    /// only some nodes.
    pub paths: BTreeMap<String, PathLocation>,
    /// The node on which Docker Compose ran the project.
    pub project_node: Option<NodeId>,
    /// Whether no foreign container wrote to the data when the service first used it.
    pub is_exclusive: bool,
    /// Whether the replicas of a Compose service have never had separate copies of their volumes. See
    /// [`Service::pins_replicas`].
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub has_one_copy: bool,
    /// The host name of the first replica of a Compose service or of its copy, unless its spec sets one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
}

/// The nodes that had the source of a bind mount when they were searched.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathLocation {
    /// The nodes that had files there, unless the service only reads them and no node lacked the path. For a single
    /// replica of a Compose service that writes there, the node on which it last started.
    pub with_data: BTreeSet<NodeId>,
    /// The nodes that lacked the path, if others had it.
    pub lacking: BTreeSet<NodeId>,
    /// Whether the nodes that had the path all saw the same files.
    pub is_shared: bool,
    /// The nodes that are known to have the path, unless none is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub presence: Option<Arc<PathPresence>>,
    /// The time at which a restore brought the files to another node. Earlier tasks do not show where they are.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub relocated_at: crate::Timestamp,
}

/// The facts about a task's data that its spec does not have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskData {
    /// [`ServiceData::is_compose`] at the time of the assignment.
    pub is_compose: bool,
    /// Whether the node creates the sources of bind mounts that it lacks. They were never known to have data there.
    pub creates_paths: bool,
    /// Whether the task waits while a container of Docker Compose writes to its data.
    pub is_exclusive: bool,
    /// The task's part of [`ServiceData::kept_volumes`]. The node never deletes these with a container.
    pub kept_volumes: AnonymousVolumes,
    /// The named volumes whose data is in a directory of the task's node ([`CopyOrigin::Directory`]).
    pub directories: BTreeMap<VolumeName, String>,
    /// The slot's data on other nodes, without which the task starts.
    pub left_behind: Vec<LeftData>,
    /// The lowest [mark](crate::Volume::marks) that each pinned volume may have. The node raises each to the task's
    /// creation time.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub marks: BTreeMap<VolumeName, crate::Timestamp>,
    /// The same for the host paths to which the task writes ([`crate::RecordedMount::marks`]).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub path_marks: BTreeMap<String, crate::Timestamp>,
    /// The container's host name, if the task has that of [`ServiceData::hostname`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
}

/// A place in which a task keeps data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataSource {
    /// A volume with a name or a record.
    Volume(VolumeName),
    /// The anonymous volume at this path in the container.
    Anonymous(String),
    /// The source of a bind mount.
    Bind(String),
}

/// Data that stayed on one node when its slot continued on another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeftData {
    /// The node that has the data, which may have been removed since.
    pub node: NodeId,
    /// The node's host name, kept for messages.
    pub hostname: String,
    /// The data.
    pub source: DataSource,
}

/// The creator of the data in a copy of a volume. The swarm never replaces or deletes foreign data on its own.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CopyOrigin {
    /// The swarm.
    #[default]
    Swarm,
    /// The engine had the volume before a service used it.
    Volume,
    /// The node had this directory, such as `./data` of a Compose project. The engine's volume binds it.
    Directory(String),
}

/// The mount for which an engine created an anonymous volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnonymousMount {
    /// The service, which may have been removed.
    pub service: ServiceName,
    /// The service's stack, or empty. The volume itself has no label that names it.
    pub stack: String,
    /// The path in the container.
    pub path: String,
}

impl fmt::Display for DataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataSource::Volume(name) => write!(f, "volume {name}"),
            DataSource::Anonymous(path) => write!(f, "the anonymous volume at {path}"),
            DataSource::Bind(path) => write!(f, "host path {path}"),
        }
    }
}

// === impl Service ===

impl Service {
    /// Returns the kept anonymous volumes that a new task of the only replica would mount, each with its path.
    pub fn kept_volumes(&self) -> impl Iterator<Item = (&String, &VolumeName)> {
        let all = self.progress.data.kept_volumes.iter();
        all.filter(|(path, _)| self.spec.mode.has_single_slot() && self.spec.task.allows_anonymous_volume(path))
    }

    /// Returns true if all replicas use one copy of their local volumes, as they do under Compose.
    pub fn pins_replicas(&self) -> bool {
        self.progress.data.has_one_copy && !self.spec.asks_for_separate_copies()
    }

    /// Returns true if no replica is replaced while its old task may still run. A user asks for that with a label.
    /// Without one, it holds for the only replica of a Compose service on shared storage, unless its spec shows that
    /// two tasks may overlap.
    pub fn never_runs_twice(&self) -> bool {
        let (spec, data) = (&self.spec, &self.progress.data);
        if OnNodeLoss::is_requested(spec) {
            return OnNodeLoss::is_explicit_wait(spec);
        }
        let is_shared_path = |path: &str| data.paths.get(path).is_some_and(|at| at.is_shared);
        data.is_compose
            && spec.replicas().is_some_and(|replicas| replicas <= 1)
            && spec.update.as_ref().is_none_or(|update| update.order == UpdateOrder::StopFirst)
            && !spec.labels.contains_key(labels::AUTOSCALE)
            && (spec.task.mounts().iter().any(Mount::writes_shared_storage)
                || spec.task.data_binds().any(is_shared_path))
    }

    /// Returns true if all tasks of the service run on one node.
    pub fn has_one_node(&self) -> bool {
        self.spec.mode.has_single_slot() || self.pins_replicas() && self.local_mounts(1).any(|mount| !mount.per_slot)
    }

    /// Returns true if the service's label lets it start without the data of this name.
    pub fn releases_data(&self, name: &str) -> bool {
        self.spec.labels.get(labels::VOLUME_RELEASE).is_some_and(|list| list.split(',').any(|own| own.trim() == name))
    }

    /// Returns true if the service's label allows foreign containers to write to its data.
    pub fn shares_data(&self) -> bool {
        self.spec.labels.get(labels::VOLUME_SHARED).is_some_and(|value| value.trim() == "true")
    }
}

// === impl ServiceSpec ===

impl ServiceSpec {
    /// Returns true if the spec puts replicas on several nodes, or accepts that they start without their data.
    pub fn asks_for_separate_copies(&self) -> bool {
        let spreads = |rules: &Placement| rules.max_replicas > 0 || !rules.preferences.is_empty();
        let mut ports = self.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        self.mode.is_global()
            || self.task.placement.as_ref().is_some_and(spreads)
            || ports.any(|port| port.mode == PublishMode::Host)
            || OnNodeLoss::from_labels(Some(self), None) == Some(OnNodeLoss::StartEmpty)
    }
}

// === impl VolumeName ===

impl VolumeName {
    /// Returns true if the name has the form that the engine gives to anonymous volumes: 64 hexadecimal digits.
    pub fn is_anonymous(&self) -> bool {
        self.as_str().len() == 64 && self.as_str().bytes().all(|b| b.is_ascii_hexdigit())
    }
}

// === impl Mount ===

impl Mount {
    /// Returns true unless the host path is a socket, a device or one of the system's own files.
    pub fn is_data_path(source: &str) -> bool {
        let is_in = |paths: &[&str]| paths.iter().any(|path| Path::new(source).starts_with(path));
        let is_shared = SHARED_PATHS.iter().any(|path| Path::new(source) == Path::new(path));
        !source.ends_with(".sock") && !is_shared && (is_in(&DATA_PATHS) || !is_in(&SYSTEM_PATHS))
    }
}

// === impl TaskSpec ===

impl TaskSpec {
    /// Returns the host paths of the writable bind mounts, except sockets and system files.
    pub fn data_binds(&self) -> impl Iterator<Item = &str> {
        let mounts = self.container().into_iter().flat_map(|c| &c.mounts);
        let sources = mounts.filter(|m| m.kind == MountKind::Bind && !m.read_only).map(|m| m.source.as_str());
        sources.filter(|source| Mount::is_data_path(source))
    }

    /// Returns the container's mounts.
    pub fn mounts(&self) -> &[Mount] {
        self.container().map_or(&[], |container| &container.mounts)
    }

    /// Returns the sources of the bind mounts that are the same for all tasks, except the Docker socket.
    pub fn bind_sources(&self) -> impl Iterator<Item = &str> {
        let binds = self.mounts().iter().filter(|m| m.kind == MountKind::Bind && !m.is_docker_socket());
        binds.map(|mount| mount.source.as_str()).filter(|source| !source.contains("{{"))
    }

    /// Returns the volumes and host paths to which a task can write data. An anonymous volume has an empty name.
    pub fn written_sources(&self) -> impl Iterator<Item = &str> {
        let volumes = self.mounts().iter().filter(|m| m.kind == MountKind::Volume && !m.read_only);
        volumes.map(|mount| mount.source.as_str()).chain(self.data_binds())
    }

    /// Returns true if the spec has a writable volume or a bind mount with data.
    pub fn writes_data(&self) -> bool {
        self.written_sources().next().is_some()
    }

    /// Returns true unless the spec mounts something else than an anonymous volume at this path in the container.
    pub fn allows_anonymous_volume(&self, path: &str) -> bool {
        self.mount_at(path).is_none_or(|mount| mount.kind == MountKind::Volume && mount.source.is_empty())
    }

    /// Returns the mount at this path in the container.
    pub fn mount_at(&self, path: &str) -> Option<&Mount> {
        self.container()?.mounts.iter().find(|mount| Path::new(&mount.target) == Path::new(path))
    }
}

// === impl Task ===

impl Task {
    /// Returns true if the task has anonymous volumes, including those of its image's `VOLUME` instructions.
    pub fn has_anonymous_volumes(&self) -> bool {
        !self.anonymous_volumes().is_empty() || self.status.container.iter().any(|c| !c.anonymous_volumes.is_empty())
    }

    /// Returns true if the task can write data that outlasts it.
    pub fn writes_data(&self) -> bool {
        self.spec.writes_data() || self.has_anonymous_volumes()
    }

    /// Returns the task's anonymous volumes: those that its node reported, or else those that it is going to inherit.
    pub fn anonymous_volumes(&self) -> &AnonymousVolumes {
        let reported = self.status.container.as_ref().map(|c| &c.anonymous_names);
        reported.filter(|names| !names.is_empty()).unwrap_or(&self.inherited_volumes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn only_system_files_and_shared_scratch_directories_are_not_data() {
        let data = [
            "/srv/wiki",
            "/tmp/wiki",
            "/dev/shm/cache",
            "/run/media/disk/wiki",
            "/running",
            "/var/lib/wiki",
            "/etc/wiki",
        ];
        let others = [
            "/tmp",
            "/tmp/",
            "/dev/shm",
            "/dev/ttyUSB0",
            "/run/dbus",
            "/srv/app.sock",
            "/tmp/.X11-unix",
            "/",
            "/etc",
            "/var/log/",
            "/var/lib/docker",
            "/var/lib/docker/containers/1",
        ];
        let mut spec = TaskSpec::clone(&testing::task().spec);
        let bind = |source: &&str| Mount { kind: MountKind::Bind, source: (*source).into(), ..Mount::default() };
        spec.container_mut().unwrap().mounts = data.iter().chain(&others).map(bind).collect();
        assert_eq!(spec.data_binds().collect::<Vec<_>>(), data);
    }
}
