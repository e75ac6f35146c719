//! The data that a task keeps on its node outside named volumes: in anonymous volumes and in bind mounts.

use crate::{Mount, MountKind, Task, TaskSpec, VolumeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// Host paths that hold the system's own files, not the data of a service.
const SYSTEM_PATHS: [&str; 9] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/tmp/.X11-unix", "/lib/modules", "/etc/localtime", "/etc/timezone"];
/// The directories among those in which services do keep data: shared memory, and the mount points of removable disks.
const DATA_PATHS: [&str; 2] = ["/dev/shm", "/run/media"];
/// Scratch directories that all programs of a host share. Only a path inside one of them belongs to a service.
const SCRATCH_PATHS: [&str; 2] = ["/tmp", "/dev/shm"];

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

// === impl VolumeName ===

impl VolumeName {
    /// Returns true if the name has the form that the engine gives to anonymous volumes: 64 hexadecimal digits.
    pub fn is_anonymous(&self) -> bool {
        self.as_str().len() == 64 && self.as_str().bytes().all(|b| b.is_ascii_hexdigit())
    }
}

// === impl TaskSpec ===

impl TaskSpec {
    /// Returns the host paths of the writable bind mounts, except sockets and system files.
    pub fn data_binds(&self) -> impl Iterator<Item = &str> {
        let mounts = self.container().into_iter().flat_map(|c| &c.mounts);
        let sources = mounts.filter(|m| m.kind == MountKind::Bind && !m.read_only).map(|m| m.source.as_str());
        sources.filter(|source| {
            let is_in = |paths: &[&str]| paths.iter().any(|path| Path::new(source).starts_with(path));
            let is_scratch = SCRATCH_PATHS.iter().any(|path| Path::new(source) == Path::new(path));
            !source.ends_with(".sock") && !is_scratch && (is_in(&DATA_PATHS) || !is_in(&SYSTEM_PATHS))
        })
    }

    /// Returns true if the spec has a writable volume or a bind mount with data.
    pub fn writes_data(&self) -> bool {
        let mut mounts = self.container().into_iter().flat_map(|c| &c.mounts);
        mounts.any(|m| m.kind == MountKind::Volume && !m.read_only) || self.data_binds().next().is_some()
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
        let data = ["/srv/wiki", "/tmp/wiki", "/dev/shm/cache", "/run/media/disk/wiki", "/running"];
        let others = ["/tmp", "/tmp/", "/dev/shm", "/dev/ttyUSB0", "/run/dbus", "/srv/app.sock", "/tmp/.X11-unix"];
        let mut spec = TaskSpec::clone(&testing::task().spec);
        let bind = |source: &&str| Mount { kind: MountKind::Bind, source: (*source).into(), ..Mount::default() };
        spec.container_mut().unwrap().mounts = data.iter().chain(&others).map(bind).collect();
        assert_eq!(spec.data_binds().collect::<Vec<_>>(), data);
    }
}
