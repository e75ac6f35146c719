//! The runtime of a task: a container or an engine plugin.

use crate::{
    ContainerSpec, DependencyFile, DependencyId, DependencyRef, ImageReference, LogDriver, NetworkId, NetworkRequest,
    NetworkTarget, PayloadId, Placement, RegistryAuth, ResourceRequirements, RestartPolicy, TaskSpec, limits,
};
use serde::{Deserialize, Serialize, Serializer};
use std::time::Duration;

/// The runtime of a service's tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // the large variant is the common one, and tasks share one spec
pub enum Runtime {
    /// A container.
    Container(ContainerSpec),
    /// A plugin that is installed in the engine of the task's node.
    Plugin(PluginSpec),
}

/// An engine plugin specification.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PluginSpec {
    /// The local name on the node. If empty, `remote` is used.
    pub name: String,
    /// The reference in a registry.
    pub remote: String,
    /// The granted privileges. The engine installs the plugin only if the plugin requests exactly these privileges.
    pub privileges: Vec<PluginPrivilege>,
    /// Whether to install the plugin without enabling it.
    pub disabled: bool,
    /// `KEY=value` settings.
    pub env: Vec<String>,
    /// Registry credentials for pulling the plugin.
    pub registry_auth: Option<RegistryAuth>,
}

/// A privilege that is granted to a plugin.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PluginPrivilege {
    /// The kind, such as `network`, `mount`, `device` or `capabilities`.
    pub name: String,
    /// The engine's description.
    pub description: String,
    /// The granted values.
    pub value: Vec<String>,
}

// === impl Runtime ===

impl Runtime {
    /// Returns Docker's name for the runtime.
    pub fn as_str(&self) -> &'static str {
        match self {
            Runtime::Container(_) => "container",
            Runtime::Plugin(_) => "plugin",
        }
    }
}

impl Default for Runtime {
    fn default() -> Self {
        Runtime::Container(ContainerSpec::default())
    }
}

impl From<ContainerSpec> for Runtime {
    fn from(container: ContainerSpec) -> Runtime {
        Runtime::Container(container)
    }
}

impl From<PluginSpec> for Runtime {
    fn from(plugin: PluginSpec) -> Runtime {
        Runtime::Plugin(plugin)
    }
}

// === impl PluginSpec ===

impl PluginSpec {
    /// Returns the plugin's name in the engine: without the `docker.io/library/` prefix, and with an explicit tag.
    pub fn local_name(&self) -> String {
        let name = if self.name.is_empty() { &self.remote } else { &self.name };
        ImageReference::new(name).short_tagged()
    }
}

// === impl TaskSpec ===

impl TaskSpec {
    /// Returns the container spec, if the task is a container.
    pub fn container(&self) -> Option<&ContainerSpec> {
        match &self.runtime {
            Runtime::Container(container) => Some(container),
            Runtime::Plugin(_) => None,
        }
    }

    /// Returns the container spec for modification, if the task is a container.
    pub fn container_mut(&mut self) -> Option<&mut ContainerSpec> {
        match &mut self.runtime {
            Runtime::Container(container) => Some(container),
            Runtime::Plugin(_) => None,
        }
    }

    /// Returns the plugin spec, if the task is a plugin.
    pub fn plugin(&self) -> Option<&PluginSpec> {
        match &self.runtime {
            Runtime::Plugin(plugin) => Some(plugin),
            Runtime::Container(_) => None,
        }
    }

    /// Returns the plugin spec for modification, if the task is a plugin.
    pub fn plugin_mut(&mut self) -> Option<&mut PluginSpec> {
        match &mut self.runtime {
            Runtime::Plugin(plugin) => Some(plugin),
            Runtime::Container(_) => None,
        }
    }

    /// Returns the container's image or the plugin's remote reference.
    pub fn image_reference(&self) -> &str {
        match &self.runtime {
            Runtime::Container(container) => &container.image,
            Runtime::Plugin(plugin) => &plugin.remote,
        }
    }

    /// Returns the registry credentials for the image or plugin.
    pub fn registry_auth(&self) -> Option<&RegistryAuth> {
        match &self.runtime {
            Runtime::Container(container) => container.registry_auth.as_ref(),
            Runtime::Plugin(plugin) => plugin.registry_auth.as_ref(),
        }
    }

    /// Like [`TaskSpec::is_equivalent_to`], but ignores the registry credentials.
    pub fn is_equivalent_ignoring_auth(&self, other: &TaskSpec) -> bool {
        if self.registry_auth() == other.registry_auth() {
            return self.is_equivalent_to(other);
        }
        let mut spec = self.clone();
        spec.set_registry_auth(other.registry_auth().cloned());
        spec.is_equivalent_to(other)
    }

    /// Replaces the registry credentials.
    pub fn set_registry_auth(&mut self, auth: Option<RegistryAuth>) {
        match &mut self.runtime {
            Runtime::Container(container) => container.registry_auth = auth,
            Runtime::Plugin(plugin) => plugin.registry_auth = auth,
        }
    }

    /// Returns the swarm networks that the container joins.
    pub fn swarm_networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.networks.iter().filter_map(|n| match &n.network {
            NetworkTarget::Swarm(id) => Some(id),
            NetworkTarget::Host | NetworkTarget::Bridge | NetworkTarget::None => None,
        })
    }

    /// Returns the secret and config references. A plugin has none.
    pub fn dependency_refs(&self) -> impl Iterator<Item = DependencyRef<'_>> {
        self.container().into_iter().flat_map(ContainerSpec::dependency_refs)
    }

    /// Returns the IDs of the referenced secrets and configs.
    pub fn dependencies(&self) -> impl Iterator<Item = DependencyId> + '_ {
        self.dependency_refs().map(|g| g.id)
    }

    /// Returns the IDs of the payloads that the task receives. A payload is one version of the data of a secret or
    /// config. Skips any secret or config whose version has not been selected yet.
    pub fn payloads(&self) -> impl Iterator<Item = PayloadId> + '_ {
        self.dependency_refs().filter_map(|g| g.payload())
    }

    /// Returns the secret and config files.
    pub fn dependency_files(&self) -> impl Iterator<Item = DependencyFile<'_>> {
        self.container().into_iter().flat_map(ContainerSpec::dependency_files)
    }

    /// Returns the time between the stop signal and `SIGKILL`, or the default if unset.
    pub fn stop_grace_period(&self) -> Duration {
        self.container().and_then(|c| c.stop_grace_period).unwrap_or(limits::STOP_GRACE_PERIOD_DEFAULT)
    }
}

// === Persisted format ===

/// The persisted form of a task spec. Every release needs the `container` field to decode the spec, so a plugin's task
/// spec is stored with an empty container spec.
#[derive(Deserialize)]
pub(crate) struct StoredTaskSpec {
    container: ContainerSpec,
    plugin: Option<PluginSpec>,
    resources: Option<ResourceRequirements>,
    restart: Option<RestartPolicy>,
    placement: Option<Placement>,
    log_driver: Option<LogDriver>,
    #[serde(default)]
    networks: Vec<NetworkRequest>,
    force_update: u64,
}

/// A borrowed [`StoredTaskSpec`], for serialization.
#[derive(Serialize)]
struct StoredTaskSpecRef<'a> {
    container: &'a ContainerSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    plugin: Option<&'a PluginSpec>,
    resources: &'a Option<ResourceRequirements>,
    restart: &'a Option<RestartPolicy>,
    placement: &'a Option<Placement>,
    log_driver: &'a Option<LogDriver>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    networks: &'a [NetworkRequest],
    force_update: u64,
}

impl From<StoredTaskSpec> for TaskSpec {
    fn from(stored: StoredTaskSpec) -> TaskSpec {
        let StoredTaskSpec { container, plugin, resources, restart, placement, log_driver, networks, force_update } =
            stored;
        let runtime = plugin.map_or(Runtime::Container(container), Runtime::Plugin);
        TaskSpec { runtime, resources, restart, placement, log_driver, networks, force_update }
    }
}

impl Serialize for TaskSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let TaskSpec { runtime, resources, restart, placement, log_driver, networks, force_update } = self;
        let empty;
        let (container, plugin) = match runtime {
            Runtime::Container(container) => (container, None),
            Runtime::Plugin(plugin) => {
                empty = ContainerSpec::default();
                (&empty, Some(plugin))
            }
        };
        let force_update = *force_update;
        StoredTaskSpecRef { container, plugin, resources, restart, placement, log_driver, networks, force_update }
            .serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_local_name_matches_the_engine() {
        for (name, remote, local) in [
            ("net", "registry:5000/a/net:1", "net:latest"),
            ("net:2", "registry:5000/a/net:1", "net:2"),
            ("", "registry:5000/a/net", "registry:5000/a/net:latest"),
            ("", "docker.io/library/net:1", "net:1"),
            ("", "docker.io/vieux/sshfs", "vieux/sshfs:latest"),
            ("", "index.docker.io/vieux/sshfs:1", "vieux/sshfs:1"),
            ("", "a/net:1@sha256:00", "a/net:1"),
        ] {
            let spec = PluginSpec { name: name.into(), remote: remote.into(), ..PluginSpec::default() };
            assert_eq!(spec.local_name(), local, "{name} {remote}");
        }
    }
}
