//! The container spec of a service's tasks.

use crate::Data;
use crate::go::{GoDuration, omit};
use serde_json::Value;
use std::collections::BTreeMap;

bodies! {
    /// The container that each task of a service runs.
    pub struct ContainerSpec {
        /// Image reference.
        "Image" image: String, "omit";
        /// Labels of the container.
        "Labels" labels: BTreeMap<String, String>, "omit";
        /// The entrypoint.
        "Command" command: Vec<String>, "omit";
        /// The arguments of the entrypoint.
        "Args" args: Vec<String>, "omit";
        /// Host name in the container.
        "Hostname" hostname: String, "omit";
        /// `KEY=value`.
        "Env" env: Vec<String>, "omit";
        /// Working directory.
        "Dir" dir: String, "omit";
        /// `user[:group]`.
        "User" user: String, "omit";
        /// Additional groups.
        "Groups" groups: Vec<String>, "omit";
        /// Security options.
        "Privileges" privileges: Option<Privileges>, "omit";
        /// Whether to run an init process in the container.
        "Init" init: Option<bool>, "omit";
        /// The signal that stops the container.
        "StopSignal" stop_signal: String, "omit";
        /// Whether to allocate a pseudo-terminal.
        "TTY" tty: bool, "omit";
        /// Keep standard input open.
        "OpenStdin" open_stdin: bool, "omit";
        /// Read-only root file system.
        "ReadOnly" read_only: bool, "omit";
        /// File systems.
        "Mounts" mounts: Vec<Mount>, "omit";
        /// Time between the stop signal and the kill.
        "StopGracePeriod" stop_grace_period: Option<GoDuration>, "omit";
        /// The health check.
        "Healthcheck" healthcheck: Option<HealthConfig>, "omit";
        /// `/etc/hosts` lines, each `IP name [name…]`.
        "Hosts" hosts: Vec<String>, "omit";
        /// Resolver settings.
        "DNSConfig" dns_config: Option<DnsConfig>, "omit";
        /// Secrets.
        "Secrets" secrets: Vec<SecretReference>, "omit";
        /// Configs.
        "Configs" configs: Vec<ConfigReference>, "omit";
        /// Isolation technology (Windows); `default` elsewhere.
        "Isolation" isolation: String, "omit";
        /// Kernel parameters.
        "Sysctls" sysctls: BTreeMap<String, String>, "omit";
        /// Capabilities to add.
        "CapabilityAdd" capability_add: Vec<String>, "omit";
        /// Capabilities to drop.
        "CapabilityDrop" capability_drop: Vec<String>, "omit";
        /// Resource limits of the processes.
        "Ulimits" ulimits: Vec<Ulimit>, "omit";
        /// The score adjustment for the kernel's OOM killer.
        "OomScoreAdj" oom_score_adj: i64, "omit";
    }

    /// Security options of a container.
    pub struct Privileges {
        /// Credentials of a managed service account (Windows).
        "CredentialSpec" credential_spec: Option<CredentialSpec>;
        /// The container's SELinux context.
        "SELinuxContext" selinux_context: Option<SeLinuxContext>;
        /// The seccomp settings.
        "Seccomp" seccomp: Option<SeccompOptions>, "omit";
        /// The AppArmor settings.
        "AppArmor" apparmor: Option<AppArmorOptions>, "omit";
        /// Whether processes are prevented from gaining privileges, for example through setuid.
        "NoNewPrivileges" no_new_privileges: bool;
    }

    /// The source of a managed service account's credentials. Exactly one field is set.
    pub struct CredentialSpec {
        /// The ID of the config that holds the credentials. The service's `ConfigReference` to it must set `Runtime`.
        "Config" config: String;
        /// A file in the engine's credential spec directory.
        "File" file: String;
        /// A value in the Windows registry.
        "Registry" registry: String;
    }

    /// The SELinux context of a container.
    pub struct SeLinuxContext {
        /// Whether SELinux confinement is disabled.
        "Disable" disable: bool;
        /// The context's user.
        "User" user: String;
        /// The context's role.
        "Role" role: String;
        /// The context's type.
        "Type" kind: String;
        /// The context's level.
        "Level" level: String;
    }

    /// The seccomp settings of a container.
    pub struct SeccompOptions {
        /// `default`, `unconfined` or `custom`.
        "Mode" mode: String, "omit";
        /// The JSON profile, for the mode `custom`.
        "Profile" profile: Data, "omit";
    }

    /// The AppArmor settings of a container.
    pub struct AppArmorOptions {
        /// `default` or `disabled`.
        "Mode" mode: String, "omit";
    }

    /// A mount in a container.
    pub struct Mount {
        /// `bind`, `volume`, `tmpfs`, `npipe`, `cluster` or `image`.
        "Type" kind: String, "omit";
        /// A path or a volume's name.
        "Source" source: String, "omit";
        /// The path in the container.
        "Target" target: String, "omit";
        /// Whether the mount is read-only.
        "ReadOnly" read_only: bool, "omit";
        /// `default`, `consistent`, `cached` or `delegated`.
        "Consistency" consistency: String, "omit";
        /// Options for a bind mount.
        "BindOptions" bind_options: Option<BindOptions>, "omit";
        /// Options for a volume mount.
        "VolumeOptions" volume_options: Option<VolumeOptions>, "omit";
        /// Options for an image mount.
        "ImageOptions" image_options: Option<ImageOptions>, "omit";
        /// Options for a tmpfs mount.
        "TmpfsOptions" tmpfs_options: Option<TmpfsOptions>, "omit";
        /// Options for a cluster volume. Not supported; parsed only so that it can be rejected.
        "ClusterOptions" cluster_options: Option<ClusterOptions>, "omit";
    }

    /// Options for a bind mount.
    pub struct BindOptions {
        /// `private`, `rprivate`, `shared`, `rshared`, `slave` or `rslave`.
        "Propagation" propagation: String, "omit";
        /// Do not bind sub-mounts.
        "NonRecursive" non_recursive: bool, "omit";
        /// Create the source if it does not exist.
        "CreateMountpoint" create_mountpoint: bool, "omit";
        /// Make the mount read-only, but not its sub-mounts.
        "ReadOnlyNonRecursive" read_only_non_recursive: bool, "omit";
        /// Fail unless the sub-mounts can also be made read-only.
        "ReadOnlyForceRecursive" read_only_force_recursive: bool, "omit";
    }

    /// Options for a volume mount.
    pub struct VolumeOptions {
        /// Do not copy the image's files into a new volume.
        "NoCopy" no_copy: bool, "omit";
        /// Labels of a new volume.
        "Labels" labels: BTreeMap<String, String>, "omit";
        /// A path inside the volume.
        "Subpath" subpath: String, "omit";
        /// Driver of a new volume.
        "DriverConfig" driver_config: Option<MountDriver>, "omit";
    }

    /// The driver of a volume.
    pub struct MountDriver {
        /// The driver name.
        "Name" name: String, "omit";
        /// The driver options.
        "Options" options: BTreeMap<String, String>, "omit";
    }

    /// Options for a tmpfs mount.
    pub struct TmpfsOptions {
        /// The size in bytes, or 0 for no limit.
        "SizeBytes" size_bytes: i64, "omit";
        /// Permission bits.
        "Mode" mode: u32, "omit";
        /// Mount options: `["noexec"]` for a flag, `["uid", "1000"]` for a value.
        "Options" options: Vec<Vec<String>>, "omit";
    }

    /// Options for an image mount.
    pub struct ImageOptions {
        /// A path inside the image.
        "Subpath" subpath: String, "omit";
    }

    /// Options for a cluster volume mount. Empty, as in Docker.
    pub struct ClusterOptions {
    }

    /// A container's health check.
    pub struct HealthConfig {
        /// `["CMD", …]`, `["CMD-SHELL", …]` or `["NONE"]`. An empty list inherits the image's check.
        "Test" test: Vec<String>, "omit";
        /// The time between checks. 0 inherits the image's value.
        "Interval" interval: GoDuration, "omit";
        /// The timeout of one check. 0 inherits the image's value.
        "Timeout" timeout: GoDuration, "omit";
        /// The initial period during which failures do not count. 0 inherits the image's value.
        "StartPeriod" start_period: GoDuration, "omit";
        /// The time between checks during the start period. 0 inherits the image's value.
        "StartInterval" start_interval: GoDuration, "omit";
        /// The number of consecutive failures that make the container unhealthy. 0 inherits the image's value.
        "Retries" retries: i64, "omit";
    }

    /// Resolver settings.
    pub struct DnsConfig {
        /// DNS servers.
        "Nameservers" nameservers: Vec<String>, "omit";
        /// Search domains.
        "Search" search: Vec<String>, "omit";
        /// Resolver options.
        "Options" options: Vec<String>, "omit";
    }

    /// A process limit.
    pub struct Ulimit {
        /// The limit's name, such as `nofile`.
        "Name" name: String;
        /// Hard limit.
        "Hard" hard: i64;
        /// Soft limit.
        "Soft" soft: i64;
    }

    /// A secret that a service uses.
    pub struct SecretReference {
        /// The file in the container.
        "File" file: Option<FileTarget>;
        /// The secret ID.
        "SecretID" secret_id: String;
        /// The secret name.
        "SecretName" secret_name: String;
    }

    /// A config that a service uses.
    pub struct ConfigReference {
        /// The file in the container.
        "File" file: Option<FileTarget>, "omit";
        /// Set if the config is used by the container runtime instead of being mounted.
        "Runtime" runtime: Option<Value>, "omit";
        /// The config ID.
        "ConfigID" config_id: String;
        /// The config name.
        "ConfigName" config_name: String;
    }

    /// A file in a container.
    pub struct FileTarget {
        /// The file name or path.
        "Name" name: String;
        /// Owner.
        "UID" uid: String;
        /// Group.
        "GID" gid: String;
        /// Permission bits.
        "Mode" mode: u32;
    }
}

// === impl FileTarget ===

impl FileTarget {
    /// Go's `fs.ModeDir`. In Swarmlite, this bit of the mode says that the data is the tar archive of a directory.
    pub const DIRECTORY: u32 = 1 << 31;
}
