//! The state that `swarmlite migrate` exports from a Docker swarm, and the encrypted file format that stores it.

use crate::ReadError;
use bytes::Bytes;
use docker_api::{ClusterInfo, Network, Node, PortConfig, Secret, SecretOrConfig, Service, Task};
use seal::Key;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};

/// The beginning of an encrypted file. The number changes if the format changes incompatibly.
const MAGIC: &[u8] = b"swarmlite-migration-1\n";

/// Everything that a migration needs to know about a Docker swarm. All IDs are Docker's.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DockerSwarm {
    /// The swarm's settings.
    pub cluster: ClusterInfo,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The swarm networks, and the predefined networks that services use.
    pub networks: Vec<Network>,
    /// The secrets, with their data.
    pub secrets: Vec<SecretOrConfig>,
    /// The configs.
    pub configs: Vec<SecretOrConfig>,
    /// The services.
    pub services: Vec<Service>,
    /// The tasks, including their history.
    pub tasks: Vec<Task>,
    /// The registry logins of each service's current and previous spec, by service ID.
    pub logins: BTreeMap<String, [Secret; 2]>,
    /// The volumes, networks and containers of each node, by node ID. Empty if the export read only a manager's state
    /// and did not query the nodes' engines.
    pub inventories: BTreeMap<String, Inventory>,
}

/// Information from one node's engine that the managers do not have, such as its volumes and local networks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The volumes whose data is on the node's disk.
    pub local_volumes: BTreeSet<String>,
    /// All other volumes.
    pub shared_volumes: BTreeSet<String>,
    /// The names of the networks that do not belong to the swarm.
    pub local_networks: BTreeSet<String>,
    /// The running containers.
    pub containers: Vec<Container>,
    /// The standalone containers that are stopped.
    pub stopped_containers: Vec<Container>,
    /// The image ID of each task's running container, by task ID.
    pub task_images: BTreeMap<String, String>,
    /// The image ID that each tag refers to, by [`model::image_key`].
    pub image_tags: BTreeMap<String, String>,
    /// The output of `iptables -S`, or `None` if the command failed.
    pub firewall: Option<String>,
    /// The subnets of [`crate::GATEWAY_BRIDGE`].
    pub gateway_subnets: Vec<String>,
}

/// A container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// Its name.
    pub name: String,
    /// The name of its service, unless it is a standalone container.
    pub service: Option<String>,
    /// The names or IDs of its networks.
    pub networks: Vec<String>,
    /// Its anonymous volumes that contain files, by mount point.
    pub anonymous_volumes: BTreeMap<String, String>,
    /// Whether it mounts the engine's socket.
    pub mounts_engine_socket: bool,
}

impl Inventory {
    /// Adds a volume with this driver and these options.
    pub fn add_volume(&mut self, name: String, driver: &str, options: &BTreeMap<String, String>) {
        let is_local = model::Mount::is_on_local_disk(driver, options);
        if is_local { &mut self.local_volumes } else { &mut self.shared_volumes }.insert(name);
    }

    /// Adds a tag of an image.
    pub fn add_image_tag(&mut self, tag: &str, image_id: String) {
        self.image_tags.insert(model::image_key(tag), image_id);
    }
}

impl DockerSwarm {
    /// Returns a node's hostname, or its ID if the node is unknown.
    pub fn hostname<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes.iter().find(|node| node.id == id).map_or(id, |node| &node.description.hostname)
    }

    /// Returns the ports of the routing mesh, each with the name of its service.
    pub(crate) fn ingress_ports(&self) -> impl Iterator<Item = (&str, &PortConfig)> {
        let ports = self.services.iter().flat_map(|s| s.endpoint.ports.iter().map(|port| (s.spec.name.as_str(), port)));
        ports.filter(|(_, port)| port.publish_mode != "host")
    }

    /// Returns the tasks of a service.
    pub fn tasks_of<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Task> {
        self.tasks.iter().filter(|task| task.service_id == service.id)
    }
}

/// Serializes and encrypts `value`. Returns the bytes to write to the file.
///
/// # Errors
/// Fails if the value has no JSON form.
pub fn encrypt(value: &impl Serialize, key: &Key, rand: &dyn seams::Rand) -> serde_json::Result<Vec<u8>> {
    Ok([MAGIC, &key.seal(rand, MAGIC, &serde_json::to_vec(value)?)].concat())
}

/// Reads the output of [`encrypt`].
///
/// # Errors
/// Fails if the file has another format, was modified, or needs another key.
pub fn decrypt<T: DeserializeOwned>(file: &[u8], key: &Key) -> Result<T, ReadError> {
    let sealed = file.strip_prefix(MAGIC).ok_or(ReadError::Malformed("not written by `swarmlite migrate`"))?;
    let json = key.open(MAGIC, Bytes::copy_from_slice(sealed)).map_err(|_| ReadError::WrongKey)?;
    // Discard the parser's error, because it may quote a secret.
    serde_json::from_slice(&json).map_err(|_| ReadError::Malformed("the same Swarmlite version must write and read it"))
}
