//! The files of a Compose project that a node delivers into a volume.
//!
//! A directory config whose target is [`PROJECT_FILES_NAME`] in a volume's mount is not mounted. The node merges its
//! archive into the volume before the container starts. The archive's entry `.` describes the volume's root.

use crate::{ContainerSpec, DependencyFile, DependencyKind, Mount, MountKind};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The last part of the config's target. In the archive, this entry has the earlier [`FileVersions`] as JSON. In the
/// volume, this file lists what was delivered.
pub const PROJECT_FILES_NAME: &str = ".swarmlite-files";
/// The name of a single writable file in its volume, and so the subpath of its mount.
pub const FILE_SUBPATH: &str = "swarmlite-file";

/// The IDs that Git gives to the contents of files, by the path in a directory. A single file has the empty path.
pub type FileVersions = BTreeMap<String, BTreeSet<String>>;

impl ContainerSpec {
    /// Returns the mount of the volume into which this config is delivered, or `None` if it is mounted.
    pub fn delivery_mount(&self, file: &DependencyFile<'_>) -> Option<&Mount> {
        let is_archive = file.target.is_directory && file.id.kind() == DependencyKind::Config;
        let target = file.path.strip_suffix(PROJECT_FILES_NAME)?.strip_suffix('/').filter(|_| is_archive)?;
        let mut volumes =
            self.mounts.iter().filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty());
        volumes.find(|mount| Path::new(&mount.target) == Path::new(target))
    }
}
