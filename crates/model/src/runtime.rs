//! What a task is: a container, or a plugin of its node's engine.

use crate::{
    ContainerSpec, DependencyFile, DependencyId, DependencyRef, LogDriver, NetworkId, NetworkRequest, NetworkTarget,
    PayloadId, Placement, RegistryAuth, ResourceRequirements, RestartPolicy, TaskSpec, limits,
};
use serde::{Deserialize, Serialize, Serializer};
use std::time::Duration;

/// What each task of a service is. One of several, so that no task can be both or none.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // nearly all are containers, and one spec is shared by all tasks that have it
pub enum Runtime {
    /// A container.
    Container(ContainerSpec),
    /// A plugin that is installed in the engine of the task's node.
    Plugin(PluginSpec),
}

/// A plugin, in the engine's terms.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PluginSpec {
    /// The name that it gets on the node; that of `remote` when empty.
    pub name: String,
    /// Where it comes from: a reference in a registry.
    pub remote: String,
    /// What it is allowed. The engine installs it only when that is just what it asks for.
    pub privileges: Vec<PluginPrivilege>,
    /// Installed, and not to be enabled.
    pub disabled: bool,
    /// `KEY=value` settings.
    pub env: Vec<String>,
    /// What the registry asks for before it gives the plugin.
    pub registry_auth: Option<RegistryAuth>,
}

/// Something that a plugin is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PluginPrivilege {
    /// What kind: `network`, `mount`, `device`, `capabilities` …
    pub name: String,
    /// The engine's words for it.
    pub description: String,
    /// Which.
    pub value: Vec<String>,
}

// === impl Runtime ===

impl Runtime {
    /// Docker's word.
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
    /// The name that the engine gives it: without what every name has (`docker.io/library/`), and with the tag that it means.
    pub fn local_name(&self) -> String {
        let name = if self.name.is_empty() { &self.remote } else { &self.name };
        let name = name.split('@').next().unwrap_or(name);
        let hub = name.strip_prefix("docker.io/").or_else(|| name.strip_prefix("index.docker.io/"));
        let name = hub.unwrap_or(name);
        let name = name.strip_prefix("library/").unwrap_or(name);
        let last = name.rsplit('/').next().unwrap_or(name);
        if last.contains(':') { name.to_owned() } else { format!("{name}:latest") }
    }
}

// === impl TaskSpec ===

impl TaskSpec {
    /// The container, when it is one.
    pub fn container(&self) -> Option<&ContainerSpec> {
        match &self.runtime {
            Runtime::Container(container) => Some(container),
            Runtime::Plugin(_) => None,
        }
    }

    /// The same, to be changed.
    pub fn container_mut(&mut self) -> Option<&mut ContainerSpec> {
        match &mut self.runtime {
            Runtime::Container(container) => Some(container),
            Runtime::Plugin(_) => None,
        }
    }

    /// The plugin, when it is one.
    pub fn plugin(&self) -> Option<&PluginSpec> {
        match &self.runtime {
            Runtime::Plugin(plugin) => Some(plugin),
            Runtime::Container(_) => None,
        }
    }

    /// The same, to be changed.
    pub fn plugin_mut(&mut self) -> Option<&mut PluginSpec> {
        match &mut self.runtime {
            Runtime::Plugin(plugin) => Some(plugin),
            Runtime::Container(_) => None,
        }
    }

    /// Where what it runs comes from: the container's image, or the plugin's remote reference.
    pub fn image_reference(&self) -> &str {
        match &self.runtime {
            Runtime::Container(container) => &container.image,
            Runtime::Plugin(plugin) => &plugin.remote,
        }
    }

    /// What the registry asks for before it gives the image or the plugin.
    pub fn registry_auth(&self) -> Option<&RegistryAuth> {
        match &self.runtime {
            Runtime::Container(container) => container.registry_auth.as_ref(),
            Runtime::Plugin(plugin) => plugin.registry_auth.as_ref(),
        }
    }

    /// Puts other credentials in their place.
    pub fn set_registry_auth(&mut self, auth: Option<RegistryAuth>) {
        match &mut self.runtime {
            Runtime::Container(container) => container.registry_auth = auth,
            Runtime::Plugin(plugin) => plugin.registry_auth = auth,
        }
    }

    /// The networks of the swarm that its container is on.
    pub fn swarm_networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.networks.iter().filter_map(|n| match &n.network {
            NetworkTarget::Swarm(id) => Some(id),
            NetworkTarget::Host | NetworkTarget::Bridge | NetworkTarget::None => None,
        })
    }

    /// What it is granted of secrets and configs. (A plugin is granted nothing.)
    pub fn dependency_refs(&self) -> impl Iterator<Item = DependencyRef<'_>> {
        self.container().into_iter().flat_map(ContainerSpec::dependency_refs)
    }

    /// The secrets and configs that it is granted.
    pub fn dependencies(&self) -> impl Iterator<Item = DependencyId> + '_ {
        self.dependency_refs().map(|g| g.id)
    }

    /// The versions of their data that it is given; without those for which the control loops have chosen none yet.
    pub fn payloads(&self) -> impl Iterator<Item = PayloadId> + '_ {
        self.dependency_refs().filter_map(|g| g.payload())
    }

    /// The files that it is given of them.
    pub fn dependency_files(&self) -> impl Iterator<Item = DependencyFile<'_>> {
        self.container().into_iter().flat_map(ContainerSpec::dependency_files)
    }

    /// Time between the signal that asks it to stop and the kill, with the default filled in.
    pub fn stop_grace_period(&self) -> Duration {
        self.container().and_then(|c| c.stop_grace_period).unwrap_or(limits::STOP_GRACE_PERIOD_DEFAULT)
    }
}

// === the persisted form ===

/// A task spec as it is persisted. Every release expects a container there: beside a plugin it is empty.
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

/// The same, of a spec that stays where it is.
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
