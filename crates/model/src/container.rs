//! The specification of a task's container: its image, command, mounts, health check and security options.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A container specification.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Image reference.
    pub image: String,
    /// Labels of the container.
    pub labels: BTreeMap<String, String>,
    /// The entrypoint.
    pub command: Vec<String>,
    /// The arguments to the entrypoint (the engine's `Cmd`).
    pub args: Vec<String>,
    /// Host name in the container.
    pub hostname: String,
    /// `KEY=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub dir: String,
    /// `user[:group]`.
    pub user: String,
    /// Additional groups.
    pub groups: Vec<String>,
    /// The signal that stops the container.
    pub stop_signal: String,
    /// The time between the stop signal and `SIGKILL`.
    pub stop_grace_period: Option<Duration>,
    /// Whether to allocate a pseudo-terminal.
    pub tty: bool,
    /// Keep standard input open.
    pub open_stdin: bool,
    /// Read-only root file system.
    pub read_only: bool,
    /// Whether to run an init process in the container.
    pub init: Option<bool>,
    /// File system mounts.
    pub mounts: Vec<Mount>,
    /// The health check.
    pub healthcheck: Option<Healthcheck>,
    /// `/etc/hosts` lines, each `IP name [name…]`.
    pub hosts: Vec<String>,
    /// Resolver settings.
    pub dns: Option<DnsConfig>,
    /// Kernel parameters.
    pub sysctls: BTreeMap<String, String>,
    /// Capabilities to add.
    pub cap_add: Vec<String>,
    /// Capabilities to drop.
    pub cap_drop: Vec<String>,
    /// Resource limits of the processes.
    pub ulimits: Vec<Ulimit>,
    /// Registry credentials for pulling the image.
    pub registry_auth: Option<RegistryAuth>,
    /// Secret references, validated by [`ContainerSpec::check_targets`].
    pub secrets: Vec<crate::SecretReference>,
    /// Config references, validated by [`ContainerSpec::check_targets`].
    pub configs: Vec<crate::ConfigReference>,
    /// The OOM score adjustment, from -1000 to 1000. 0 if unset.
    pub oom_score_adj: i64,
    /// Security options.
    pub privileges: Option<Privileges>,
    /// Host access that Docker does not offer to services. Parsed from service labels and subject to the cluster
    /// policy.
    pub host_access: HostAccess,
    /// Whether the digest in `image` identifies a [`crate::Image`] that was pushed to the swarm. Nodes download such an
    /// image from the managers.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_image_pushed: bool,
}

/// Security options of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Privileges {
    /// SELinux labels.
    pub selinux: Option<SeLinux>,
    /// The seccomp profile.
    pub seccomp: Option<Seccomp>,
    /// The AppArmor profile.
    pub apparmor: Option<AppArmor>,
    /// Whether processes are prevented from gaining privileges.
    pub no_new_privileges: bool,
}

/// SELinux labels of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SeLinux {
    /// Disables SELinux confinement.
    pub disable: bool,
    /// User.
    pub user: String,
    /// Role.
    pub role: String,
    /// Type.
    pub kind: String,
    /// Level.
    pub level: String,
}

/// The seccomp profile of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Seccomp {
    /// The engine's default profile.
    #[default]
    Default,
    /// No system call filtering.
    Unconfined,
    /// A custom profile, as JSON in the engine's format.
    Custom(String),
}

/// The AppArmor profile of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum AppArmor {
    /// The engine's default profile.
    #[default]
    Default,
    /// No AppArmor profile.
    Disabled,
}

/// Host access that Docker does not offer to services. Each setting comes from a service label and must be allowed by
/// the cluster's [`HostPolicy`](crate::HostPolicy).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostAccess {
    /// Whether the container is privileged.
    pub privileged: bool,
    /// Host devices to map into the container.
    pub devices: Vec<Device>,
    /// The size of `/dev/shm` in bytes. `None` uses the engine's default.
    pub shm_size_bytes: Option<u64>,
    /// GPUs.
    pub gpus: Option<Gpus>,
    /// The API that the container reaches through a mounted Docker socket. `None` uses the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_socket: Option<crate::DockerSocket>,
}

/// A host device that is mapped into a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Path on the node, absolute.
    pub on_host: String,
    /// Path in the container, absolute.
    pub in_container: String,
    /// Any of `r`, `w` and `m`.
    pub permissions: String,
}

/// The GPUs that a container requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gpus {
    /// All GPUs of the node.
    All,
    /// This number of GPUs.
    Count(u32),
    /// The GPUs with these IDs.
    Ids(Vec<String>),
}

/// Docker's `X-Registry-Auth` value: credentials as encoded by the client. `Debug` omits them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RegistryAuth(pub String);

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryAuth(..)")
    }
}

/// A file system mount in a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Mount {
    /// The mount type.
    pub kind: MountKind,
    /// The host path of a bind mount, or the name of a volume. Empty for tmpfs and anonymous volumes.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// `default`, `consistent`, `cached`, `delegated`; empty when not given.
    pub consistency: String,
    /// The propagation mode of a bind mount, stored unchanged.
    pub bind_propagation: String,
    /// Do not bind sub-mounts.
    pub bind_non_recursive: bool,
    /// Do not copy the image's files into a new volume.
    pub volume_no_copy: bool,
    /// Labels of a new volume.
    pub volume_labels: BTreeMap<String, String>,
    /// Driver name of a new volume; empty for the default.
    pub volume_driver: String,
    /// Options for that driver.
    pub volume_driver_opts: BTreeMap<String, String>,
    /// A path inside the volume.
    pub volume_subpath: String,
    /// The size of a tmpfs in bytes; 0 for no limit.
    pub tmpfs_size_bytes: i64,
    /// Mode of a tmpfs; 0 for the default.
    pub tmpfs_mode: u32,
    /// Further options of a tmpfs, each `[name]` or `[name, value]`.
    pub tmpfs_options: Vec<Vec<String>>,
    /// Create the host path if it does not exist.
    pub bind_create_mountpoint: bool,
    /// Make only the mount itself read-only, not its sub-mounts.
    pub bind_read_only_non_recursive: bool,
    /// Fail if the kernel cannot make the sub-mounts read-only.
    pub bind_read_only_force_recursive: bool,
    /// A path inside the image.
    pub image_subpath: String,
}

/// The type of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum MountKind {
    /// A host path.
    Bind,
    /// An engine volume.
    #[default]
    Volume,
    /// An in-memory file system.
    Tmpfs,
    /// The files of an image.
    Image,
}

/// A container health check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Healthcheck {
    /// `["CMD", …]`, `["CMD-SHELL", …]`, `["NONE"]`; empty inherits the image's.
    pub test: Vec<String>,
    /// The time between checks.
    pub interval: Option<Duration>,
    /// The timeout of one check.
    pub timeout: Option<Duration>,
    /// The number of consecutive failures that make the container unhealthy.
    pub retries: Option<i64>,
    /// The initial period during which failures are not counted.
    pub start_period: Option<Duration>,
    /// The time between checks during the start period.
    pub start_interval: Option<Duration>,
}

/// Resolver settings of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DnsConfig {
    /// Servers.
    pub nameservers: Vec<String>,
    /// Search domains.
    pub search: Vec<String>,
    /// Options.
    pub options: Vec<String>,
}

/// A process limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// Its name, such as `nofile`.
    pub name: String,
    /// Soft limit.
    pub soft: i64,
    /// Hard limit.
    pub hard: i64,
}
