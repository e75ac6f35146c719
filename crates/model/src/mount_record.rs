//! The record of which data each mount of a Compose service is. `control::volumes::mounts` keeps it up to date, and
//! `features::data_gate` compares changes with it.

use crate::{DataSource, Meta, Mount, MountKind, NodeId, ServiceName, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The mounts of a service, by their path in the container.
pub type RecordedMounts = BTreeMap<String, RecordedMount>;

/// The mounts in which a Compose service has data. The record outlives the service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountRecord {
    /// The service's name.
    pub id: ServiceName,
    /// Version and timestamps.
    pub meta: Meta,
    /// The service's stack. A service of the same name in another stack is unrelated.
    pub stack: String,
    /// The mounts.
    pub mounts: RecordedMounts,
    /// The [numbers](crate::PortConfig::number) of the ports that the service has had on every node. Its clients may
    /// use any node's address, so the next service of this name opens them there too.
    #[serde(default, skip_serializing_if = "std::collections::BTreeSet::is_empty")]
    pub mesh_ports: std::collections::BTreeSet<u16>,
    /// The service's latest ports, if one of them has ever been restricted. The next service of this name keeps their
    /// restrictions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub latest_ports: Vec<crate::PortConfig>,
}

/// The data at one path of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedMount {
    /// The data. The name of a volume can be a template.
    pub source: DataSource,
    /// The mounted directory of a volume, or empty for all of it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subpath: String,
    /// Whether the data is in volumes that have a [`crate::Volume`] record, which tells whether it still exists.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub has_volume_record: bool,
    /// Whether only the image declares this anonymous volume, so that the spec need not.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_of_image: bool,
    /// The only node that has the files of a host path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The [mark](crate::Volume::marks) that tasks have left on a host path of each node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub marks: BTreeMap<NodeId, Timestamp>,
}

// === impl RecordedMount ===

impl RecordedMount {
    /// Returns a mount of all of `source`, about which nothing else is known.
    pub fn new(source: DataSource) -> RecordedMount {
        RecordedMount {
            source,
            subpath: String::new(),
            has_volume_record: false,
            is_of_image: false,
            node: None,
            marks: BTreeMap::new(),
        }
    }

    /// Returns true if `mount` has this data, whatever its path in the container.
    pub fn is_source_of(&self, mount: &Mount) -> bool {
        mount.data_source().as_ref() == Some(&self.source) && mount.volume_subpath == self.subpath
    }

    /// Returns true if a container has this data when `mount` is at the recorded path.
    pub fn is_kept_by(&self, mount: Option<&Mount>) -> bool {
        mount.map_or(self.is_of_image, |mount| self.is_source_of(mount))
    }
}

// === impl Mount ===

impl Mount {
    /// Returns the data behind the mount, or `None` if it has none: a socket, a system path, or files in memory.
    pub fn data_source(&self) -> Option<DataSource> {
        match self.kind {
            MountKind::Bind => Mount::is_data_path(&self.source).then(|| DataSource::Bind(plain_path(&self.source))),
            MountKind::Volume if self.volume_driver_opts.get("type").is_some_and(|kind| kind == "tmpfs") => None,
            MountKind::Volume if self.source.is_empty() => Some(DataSource::Anonymous(self.plain_target())),
            MountKind::Volume => self.source.parse().ok().map(DataSource::Volume),
            _ => None,
        }
    }

    /// Returns the path in the container without redundant slashes.
    pub fn plain_target(&self) -> String {
        plain_path(&self.target)
    }
}

fn plain_path(path: &str) -> String {
    std::path::PathBuf::from_iter(std::path::Path::new(path).components()).to_string_lossy().into_owned()
}
