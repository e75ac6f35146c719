//! Types for containers, their events and their logs.

use bytes::Bytes;
use model::{ContainerSpec, Limits, LogDriver, PortConfig, PortStatus};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// A container to be created.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NewContainer {
    /// Its name.
    pub name: String,
    /// The container spec, including the user's labels.
    pub spec: ContainerSpec,
    /// System labels, which override the user's.
    pub labels: BTreeMap<String, String>,
    /// Resource limits.
    pub limits: Limits,
    /// Swap in bytes, in addition to the memory limit. -1 means unlimited, and `None` the engine's default.
    pub swap_bytes: Option<i64>,
    /// The kernel's swappiness, 0 to 100; `None` for the engine's default.
    pub memory_swappiness: Option<i64>,
    /// Memory reservation in bytes, as a hint for the engine; 0 for none.
    pub memory_reservation_bytes: i64,
    /// The log driver; the engine's default when `None`.
    pub log_driver: Option<LogDriver>,
    /// Whether to rotate a `json-file` log whose size neither `log_driver` nor the engine limits.
    pub rotates_logs: bool,
    /// Whether standard input ends with the input of the first attached client.
    pub stdin_once: bool,
    /// The pause between health checks until the first one passes, unless the check has its own, or the engine is too old.
    pub start_interval: Option<Duration>,
    /// Ports to publish on the node.
    pub ports: Vec<PortConfig>,
    /// The networks to join; the engine's default if empty. Creation attaches only the first. The caller must connect
    /// the others before starting the container.
    pub networks: Vec<crate::NetworkEndpoint>,
    /// Host files to mount read-only, in addition to the mounts in `spec`.
    pub files: Vec<crate::FileMount>,
}

/// The inspected state of a container.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ContainerState {
    /// The engine's id.
    pub id: String,
    /// Its name, without the leading slash.
    pub name: String,
    /// All its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether the engine has begun to remove it, so that it cannot start again.
    pub is_dead: bool,
    /// Its lifecycle phase.
    pub phase: ContainerPhase,
    /// The process ID on the host; 0 if it is not running.
    pub pid: i64,
    /// The time of its last start, or zero.
    pub started_at: model::Timestamp,
    /// The names of the networks that it is connected to, or will be when it starts.
    pub networks: Vec<String>,
    /// The exit code, once it has exited.
    pub exit_code: Option<i64>,
    /// The engine's error message for the container, or empty.
    pub error: String,
    /// Whether the OOM killer killed it.
    pub oom_killed: bool,
    /// The stop grace period, if one was set at creation.
    pub stop_grace: Option<Duration>,
    /// Its exposed TCP port, if it has exactly one.
    pub exposed_port: Option<u16>,
    /// Whether its runtime may run a separate kernel, as gVisor and Kata do. The node then cannot see its sockets.
    pub is_sandboxed: bool,
    /// Its health.
    pub health: Health,
    /// Its health check, which may be the image's.
    pub health_check: Option<Box<HealthCheck>>,
    /// The exit code and the output of a recent health check, if the latest one failed.
    pub failed_check: Option<(i64, model::LastLines)>,
    /// Published ports.
    pub ports: Vec<PortStatus>,
    /// Its writable anonymous volumes.
    pub anonymous_volumes: model::AnonymousVolumes,
    /// Names of its volumes whose data is not on this node's disk, sorted.
    pub non_local_volumes: Vec<String>,
}

/// An entry of the container list. The engine returns the list promptly even if a container is hung.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ContainerSummary {
    /// The engine's id.
    pub id: String,
    /// Its name, without the leading slash.
    pub name: String,
    /// All its labels.
    pub labels: BTreeMap<String, String>,
    /// Its lifecycle phase.
    pub phase: ContainerPhase,
    /// Whether the list shows it as unhealthy. A paused container can be listed that way too, so confirm with its
    /// [`ContainerState`].
    pub maybe_unhealthy: bool,
    /// Published ports.
    pub ports: Vec<PortStatus>,
}

/// The lifecycle phase of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ContainerPhase {
    /// Never started.
    #[default]
    Created,
    /// Running, paused or restarting.
    Running,
    /// No longer running.
    Exited,
}

/// The result of a container's health check. Docker reports `unhealthy` for any container that it has stopped checking
/// (paused or exited), but here only failed checks count as unhealthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Health {
    /// It has no health check.
    #[default]
    None,
    /// Not known yet.
    Starting,
    /// The health check passes.
    Healthy,
    /// The health check fails.
    Unhealthy,
}

/// A container's health check, with the engine's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HealthCheck {
    /// The command, with its shell if it has one.
    pub command: Vec<String>,
    /// The pause before each check.
    pub interval: Duration,
    /// The time after which a check counts as failed.
    pub timeout: Duration,
    /// The time after the start in which failures do not count.
    pub start_period: Duration,
    /// The pause during the start period, if one is set.
    pub start_interval: Option<Duration>,
}

/// A notification that a container changed and should be inspected again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEvent {
    /// The container's ID.
    pub id: String,
    /// The engine's action: `start`, `die`, `oom`, `destroy`, `health_status: healthy`, …
    pub action: String,
}

/// Selects which logs of a container to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOptions {
    /// Standard output.
    pub stdout: bool,
    /// Standard error.
    pub stderr: bool,
    /// Keep streaming new output.
    pub follow: bool,
    /// Lines from the end; `None` for all.
    pub tail: Option<u64>,
    /// Only after this time, nanoseconds since the Unix epoch; 0 for all.
    pub since_unix_ns: u64,
}

/// One log record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// Whether it was written to standard error.
    pub stderr: bool,
    /// The timestamp, in nanoseconds since the Unix epoch.
    pub at_unix_ns: u64,
    /// One line, including its line ending, as the engine sent it.
    pub data: Bytes,
}

/// A container's attachment to a network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NetworkEndpoint {
    /// The name of a user-defined network, or `host`, `bridge` or `none`.
    pub network: String,
    /// The container's addresses, at most one per IP family. If a family has no address here, the engine assigns one.
    pub addresses: Vec<IpAddr>,
    /// Options for the network's driver.
    pub options: BTreeMap<String, String>,
}
