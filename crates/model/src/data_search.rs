//! The search for the data that a node has before a service first uses it. The swarm's state has none of these types.
//!
//! A container or data is *foreign* if the swarm did not create it.

use crate::{MountKind, Timestamp, VolumeName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The data to look for on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataQuery {
    /// Named volumes.
    pub volumes: BTreeSet<VolumeName>,
    /// Absolute paths on the engine's host.
    pub paths: BTreeSet<String>,
    /// The Compose project whose containers to list.
    pub project: Option<String>,
    /// Further projects whose containers to list, because they may be the same project under another name.
    pub similar_projects: BTreeSet<String>,
}

/// A node's answer to a [`DataQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataFindings {
    /// The volumes that exist, among those that were requested or that `containers` mount.
    pub volumes: BTreeMap<VolumeName, FoundData>,
    /// The paths that exist, among those that were requested or that `containers` mount.
    pub paths: BTreeMap<String, FoundData>,
    /// The requested paths about which the host did not answer in time.
    pub unanswered: BTreeSet<String>,
    /// The project's containers, running or not, except those of `docker compose run`.
    pub containers: Vec<ForeignContainer>,
    /// The containers of [`DataQuery::similar_projects`]. `volumes` and `paths` include their mounts.
    pub similar: Vec<ForeignContainer>,
    /// The running containers of others that share a network with `containers`.
    pub neighbors: Vec<NetworkNeighbor>,
}

/// A volume or path that exists on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FoundData {
    /// Whether it is or contains a file. Also true if the node cannot tell.
    pub has_data: bool,
    /// Whether the host did not answer in time, so that the path may not even exist.
    pub is_unanswered: bool,
    /// Whether it is known not to be a directory.
    pub is_file: bool,
    /// Whether it is on a network file system, or is a volume whose data is not on the node's disk.
    pub is_shared: bool,
    /// Identifies the kernel and the inode. Nodes on one machine that report the same value see the same files.
    pub identity: Option<String>,
    /// The directories below it at which another file system is mounted, relative to it.
    pub mount_points: Vec<String>,
    /// The labels of a volume.
    pub labels: BTreeMap<String, String>,
    /// The running foreign containers that mount exactly this data for writing.
    pub writers: Vec<ForeignContainer>,
}

/// A container that is neither a task nor a helper of the swarm.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignContainer {
    /// The container's name.
    pub name: String,
    /// Whether it runs, is paused or is restarting.
    pub is_running: bool,
    /// Present if Docker Compose created it.
    pub compose: Option<ComposeMember>,
    /// Its volumes and bind mounts.
    pub mounts: Vec<ForeignMount>,
    /// The names of its networks.
    pub networks: BTreeSet<String>,
    /// When it was last started, or else created. Like `hostname` and `image`, it is empty unless a node of release
    /// 0.6.0 or later has inspected the container.
    pub started_at: Option<Timestamp>,
    /// Its host name.
    pub hostname: String,
    /// Its variables, from [`ForeignContainer::hash_variables`]. A node does not remember them.
    pub variables: BTreeMap<String, String>,
    /// The image that it was created from. Empty once a task has continued with another one.
    pub image: ForeignImage,
    /// Whether the node only remembers the container, because a user or `docker compose down` has removed it.
    pub is_removed: bool,
    /// Whether a task has run in its place since it last ran. It then no longer tells where the service has its data.
    pub is_taken_over: bool,
}

/// The image of a foreign container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignImage {
    /// The name with which the container was created, such as `postgres:17`.
    pub name: String,
    /// The engine's ID of the image.
    pub id: String,
    /// The digests under which the repository of `name` has served it. Empty if it was built, loaded or deleted.
    pub digests: Vec<String>,
    /// Whether `name` now stands for another image on the node.
    pub is_replaced: bool,
}

/// A running container that shares a network with a Compose project to which it does not belong.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkNeighbor {
    /// The engine's name of the network.
    pub network: String,
    /// The container's name.
    pub container: String,
}

/// The place of a container in a Compose project, according to its labels.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ComposeMember {
    /// The project's name.
    pub project: String,
    /// The service's key in the Compose file.
    pub service: String,
    /// The project's directory on the node, or empty if it is unknown.
    pub directory: String,
    /// The Compose files, relative to that directory if they are in it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
}

/// A mount of a foreign container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignMount {
    /// A bind mount or a volume.
    pub kind: MountKind,
    /// The host path, or the name of the volume, even an anonymous one.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
}

impl ComposeMember {
    /// The label with the project's name, on its containers and volumes.
    pub const PROJECT_LABEL: &str = "com.docker.compose.project";
    /// The label with the service's key in the Compose file.
    pub const SERVICE_LABEL: &str = "com.docker.compose.service";
    /// The label with the number of a replica. Unlike the project's name, no image has it.
    pub const NUMBER_LABEL: &str = "com.docker.compose.container-number";
    /// The label with the ports that a task's container would expose under Compose.
    pub const EXPOSE_LABEL: &str = labels::CONTAINER_EXPOSE;
}

impl ForeignContainer {
    /// The suffix of a container's name while the swarm keeps Compose from starting it.
    pub const GUARDED_SUFFIX: &str = ".taken-over";

    /// Returns the name that Compose gave the container.
    pub fn compose_name(&self) -> &str {
        self.name.strip_suffix(Self::GUARDED_SUFFIX).unwrap_or(&self.name)
    }

    /// Returns a hash of the value of each `NAME=VALUE`, because many values are passwords.
    pub fn hash_variables(env: &[String]) -> BTreeMap<String, String> {
        let pairs = env.iter().filter_map(|variable| variable.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), ::text::content_id(value.as_bytes()))).collect()
    }

    /// Returns the command that stops the container on its node, together with its Compose project.
    pub fn stop_command(&self) -> String {
        match &self.compose {
            Some(member) => format!("docker compose -p {} stop", ::text::shell_word(&member.project)),
            None => format!("docker stop {}", ::text::shell_word(&self.name)),
        }
    }
}
