//! Detection of Docker API fields that Swarmlite does not support yet. Such a field is never silently dropped: the user
//! gets a message that names it.

use crate::{ContainerSpec, EndpointSettings, Mount, NetworkAttachmentConfig, NetworkCreate, ServiceSpec, TaskSpec};

/// A field that is not supported yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} is not supported by this release of Swarmlite: {reason}; {alternative}")]
pub struct Unsupported {
    /// The field's path, as Docker names it.
    pub field: &'static str,
    /// The reason why the field is not supported.
    pub reason: &'static str,
    /// The suggested alternative.
    pub alternative: &'static str,
}

/// A rule for one unsupported field: (predicate that detects the field, field path, reason, alternative).
type Rule<T> = (fn(&T) -> bool, &'static str, &'static str, &'static str);

const TASK: &[Rule<TaskSpec>] = &[(
    |t| t.network_attachment_spec.is_some() || t.runtime == "attachment",
    "TaskTemplate.NetworkAttachmentSpec",
    "only the swarm itself creates network attachment tasks",
    "use ContainerSpec or PluginSpec",
)];

const CONTAINER: &[Rule<ContainerSpec>] = &[(
    |c| c.privileges.as_ref().is_some_and(|p| p.credential_spec.is_some()),
    "ContainerSpec.Privileges.CredentialSpec",
    "it is for Windows only",
    "remove the field",
)];

const MOUNT: &[Rule<Mount>] = &[
    (
        |m| m.kind.eq_ignore_ascii_case("npipe"),
        "ContainerSpec.Mounts.Type npipe",
        "it is for Windows only",
        "use bind, volume, tmpfs or image",
    ),
    (
        |m| m.kind.eq_ignore_ascii_case("cluster") || m.cluster_options.is_some(),
        "ContainerSpec.Mounts.Type cluster",
        "cluster volumes are not implemented",
        "use a volume driver that is installed on every node",
    ),
];

/// The endpoint option for the interface's name. Engines apply it only for their built-in drivers.
const IFNAME: &str = "com.docker.network.endpoint.ifname";
const IFNAME_FIELD: &str = "DriverOpts com.docker.network.endpoint.ifname";
const IFNAME_REASON: &str = "the Docker Engine chooses the interface names on swarm networks";
const IFNAME_ALTERNATIVE: &str = "remove the option (interface_name in Compose), and find the interface by its subnet";

const NETWORK: &[Rule<NetworkCreate>] = &[
    (
        |n| n.ipam.as_ref().and_then(|ipam| ipam.options.as_ref()).is_some_and(|options| !options.is_empty()),
        "IPAM.Options",
        "the swarm's address allocator has no options",
        "remove --ipam-opt",
    ),
    (
        |n| n.options.contains_key("com.docker.network.driver.overlay.vxlanid_list"),
        "Options com.docker.network.driver.overlay.vxlanid_list",
        "the swarm assigns VXLAN IDs, so that a new network never receives the packets of a removed one",
        "remove the option; to avoid a conflict with another VXLAN, use swarm init --data-path-port",
    ),
    (
        |n| n.options.keys().any(|name| name.starts_with("swarmlite.")),
        "a network option named swarmlite.*",
        "this prefix is reserved for Swarmlite's network driver",
        "remove the option",
    ),
];

const ATTACHMENT: &[Rule<NetworkAttachmentConfig>] = &[
    (
        |a| {
            matches!(a.target.as_str(), "host" | "bridge" | "none")
                && !(a.aliases.is_empty() && a.driver_opts.is_empty())
        },
        "Networks.Aliases or Networks.DriverOpts on the network host, bridge or none",
        "the swarm does not manage these networks",
        "remove the option, or use an overlay network",
    ),
    (|a| a.driver_opts.contains_key(IFNAME), IFNAME_FIELD, IFNAME_REASON, IFNAME_ALTERNATIVE),
];

const ENDPOINT: &[Rule<EndpointSettings>] = &[
    (
        |e| e.driver_opts.as_ref().is_some_and(|o| o.contains_key(IFNAME)),
        IFNAME_FIELD,
        IFNAME_REASON,
        IFNAME_ALTERNATIVE,
    ),
    (
        |e| e.ipam_config.as_ref().is_some_and(|ipam| !ipam.link_local_ips.is_empty()),
        "IPAMConfig.LinkLocalIPs",
        "a swarm network carries only the addresses that the swarm has assigned",
        "remove --link-local-ip, and use --ip for a fixed address",
    ),
];

/// Returns the first unsupported field of a new swarm network.
pub fn unsupported_in_network(network: &NetworkCreate) -> Option<Unsupported> {
    first_match(network, NETWORK)
}

/// Returns the first unsupported field of a service's attachment to a network.
pub fn unsupported_in_attachment(attachment: &NetworkAttachmentConfig) -> Option<Unsupported> {
    first_match(attachment, ATTACHMENT)
}

/// Returns the first unsupported field of a standalone container's endpoint on a swarm network.
pub fn unsupported_in_endpoint(endpoint: &EndpointSettings) -> Option<Unsupported> {
    first_match(endpoint, ENDPOINT)
}

/// Returns the first unsupported field of a service.
pub fn unsupported_in_service_spec(spec: &ServiceSpec) -> Option<Unsupported> {
    let container = spec.task_template.container_spec.as_ref();
    first_match(&spec.task_template, TASK)
        .or_else(|| container.and_then(|c| first_match(c, CONTAINER)))
        .or_else(|| container.and_then(|c| c.mounts.iter().find_map(|m| first_match(m, MOUNT))))
}

fn first_match<T>(value: &T, rules: &[Rule<T>]) -> Option<Unsupported> {
    let (_, field, reason, alternative) = rules.iter().find(|(used, ..)| used(value))?;
    Some(Unsupported { field, reason, alternative })
}
