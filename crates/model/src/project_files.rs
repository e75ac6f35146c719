//! The files of a Compose project that a node delivers into a volume.
//!
//! A directory config whose target is [`PROJECT_FILES_NAME`] in a volume's mount is not mounted. The node merges its
//! archive into the volume before the container starts. The archive's entry `.` describes the volume's root.

use crate::{ContainerSpec, DependencyFile, DependencyKind, Digest, Mount, MountKind};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The last part of the config's target. In the archive, this entry has the earlier [`FileVersions`] as JSON. In the
/// volume, this file lists what was delivered.
pub const PROJECT_FILES_NAME: &str = ".swarmlite-files";
/// The name of a single writable file in its volume, and so the subpath of its mount.
pub const FILE_SUBPATH: &str = "swarmlite-file";

/// The IDs that Git gives to the contents of files, by the path in a directory. A single file has the empty path.
pub type FileVersions = BTreeMap<String, BTreeSet<String>>;

/// The data of a directory config whose archive is too large for the Raft log. The archive is the only layer of a pushed
/// image. It is encrypted, so that only those who may read the config can read it.
#[derive(Clone, PartialEq, Eq)]
pub struct ArchiveLink {
    /// The ID of the image.
    pub image: Digest,
    /// The key of the archive.
    pub key: [u8; 32],
}

impl ArchiveLink {
    /// No tar archive starts with this, because a member's name cannot be empty.
    const PREFIX: &[u8] = b"\0swarmlite archive\0";

    /// Returns the config's data.
    pub fn encode(&self) -> Vec<u8> {
        [Self::PREFIX, &self.key, self.image.as_str().as_bytes()].concat()
    }

    /// Reads a config's data. Returns `None` if that is the archive itself.
    pub fn decode(data: &[u8]) -> Option<ArchiveLink> {
        let (key, image) = data.strip_prefix(Self::PREFIX)?.split_first_chunk()?;
        Some(ArchiveLink { image: str::from_utf8(image).ok()?.parse().ok()?, key: *key })
    }
}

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
