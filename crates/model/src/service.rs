//! Services and their specs. Optional fields distinguish "unset" from "set to the default", because the API must echo
//! what the user sent.

use crate::text::checked_text;
use crate::{
    Backoff, CronSpec, DependencyCondition, Endpoint, GenericRequest, Meta, Mode, NativeRoute, NetworkRequest,
    Placement, RouteLimits, Runtime, ServiceId, ServiceProgress, Timestamp, UpdateDetails, limits,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// A service: the desired state of a group of tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service ID.
    pub id: ServiceId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The desired state.
    pub spec: ServiceSpec,
    /// Increases with every spec change. Each task records the version that it was created from.
    pub spec_version: u64,
    /// The spec before the last change, used for rollback.
    pub previous_spec: Option<ServiceSpec>,
    /// The status of the last update. `None` if the service was never updated, or if its last change, such as scaling,
    /// did not need an update. A spec change must reset this field. A status that refers to another `spec_version` is
    /// treated as `None`.
    #[serde(default)]
    pub update_status: Option<UpdateStatus>,
    /// Other orchestration state.
    pub progress: ServiceProgress,
    /// The allocated VIPs and published ports.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub endpoint: Endpoint,
}

/// The progress of an update or rollback, written by the updater. A manual rollback starts with
/// [`UpdateState::RollbackStarted`] and the message `manually requested rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "crate::update_details::StoredStatus")]
pub struct UpdateStatus {
    /// The current state.
    pub state: UpdateState,
    /// When the update started.
    pub started_at: Timestamp,
    /// When the update completed. `None` until then.
    pub completed_at: Option<Timestamp>,
    /// The status message, which matches Docker's.
    pub message: String,
    /// The `spec_version` that the update rolls out.
    pub spec_version: u64,
    /// The facts that the message describes. They are stored even if empty, because their absence identifies a status
    /// of an earlier release.
    pub details: UpdateDetails,
}

/// The state of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateState {
    /// Tasks are being replaced.
    Updating,
    /// Paused by a failure. The next change to the service resumes it.
    Paused,
    /// All tasks are up to date.
    Completed,
    /// Tasks are being rolled back to the previous spec.
    RollbackStarted,
    /// The rollback was paused by a failure.
    RollbackPaused,
    /// All tasks are rolled back.
    RollbackCompleted,
}

/// The user-specified desired state of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// The name, unique in the cluster.
    pub name: ServiceName,
    /// User labels of the service.
    pub labels: BTreeMap<String, String>,
    /// The task template.
    pub task: Arc<TaskSpec>,
    /// The mode, which determines the number of tasks.
    pub mode: Mode,
    /// The update settings.
    pub update: Option<UpdateConfig>,
    /// The rollback settings.
    pub rollback: Option<UpdateConfig>,
    /// The endpoint mode and published ports.
    pub endpoint: Option<EndpointSpec>,
    /// The schedule of a job. Parsed from labels.
    pub cron: Option<CronSpec>,
    /// The restart backoff. Parsed from labels.
    pub backoff: Backoff,
    /// Whether a node prefers its own ready tasks when it forwards connections from a published port. Parsed from
    /// labels.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefer_local: bool,
    /// How long a task keeps running between its removal from load balancing and its stop signal. `None` means
    /// [`limits::SHUTDOWN_DELAY_DEFAULT`]. Parsed from labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_delay: Option<Duration>,
    /// The services that this service depends on. Creating or updating this service waits until each dependency meets
    /// its condition. Parsed from labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub after: BTreeMap<ServiceName, DependencyCondition>,
    /// The HTTP routes. Parsed from labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<NativeRoute>,
    /// Whether the service also has routes in Traefik labels, which the built-in proxy reads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_traefik_routes: bool,
    /// The limits on routed requests. Parsed from labels.
    #[serde(default, skip_serializing_if = "RouteLimits::is_none")]
    pub route_limits: RouteLimits,
}

/// A service name: a DNS label, `^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`, at most 63 characters (SwarmKit controlapi).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceName(String);
checked_text!(ServiceName, 0);

/// An error from parsing a service name. The messages match SwarmKit's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidServiceName {
    /// The name is empty.
    #[error("meta: name must be provided")]
    Empty,
    /// Not a DNS label.
    #[error("name must be valid as a DNS name component")]
    NotALabel,
    /// Too long.
    #[error("name must be 63 characters or fewer")]
    TooLong,
}

/// The template for a service's tasks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(from = "crate::runtime::StoredTaskSpec")]
pub struct TaskSpec {
    /// A container, or a plugin.
    pub runtime: Runtime,
    /// Resource reservations and limits.
    pub resources: Option<ResourceRequirements>,
    /// The restart policy.
    pub restart: Option<RestartPolicy>,
    /// The placement rules.
    pub placement: Option<Placement>,
    /// The log driver.
    pub log_driver: Option<LogDriver>,
    /// The networks that the container joins.
    pub networks: Vec<NetworkRequest>,
    /// Incremented to replace all tasks without any other change.
    pub force_update: u64,
}

/// The resource reservations and limits of a task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ResourceRequirements {
    /// Enforced by the engine.
    pub limits: Option<Limits>,
    /// Reserved by the scheduler.
    pub reservations: Option<crate::Resources>,
    /// Reserved generic resources.
    pub generic: Vec<GenericRequest>,
    /// Generic resources requested by name. The scheduler supports only requests for an amount, so a task that requests
    /// a resource by name stays pending indefinitely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub named: Vec<crate::GenericResource>,
    /// The swap limit in bytes. -1 is unlimited, and `None` is unset.
    pub swap_bytes: Option<i64>,
    /// The kernel's swappiness, from 0 to 100. `None` if unset.
    pub memory_swappiness: Option<i64>,
}

/// Limits of a container; zero means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Limits {
    /// Billionths of a CPU.
    pub nano_cpus: i64,
    /// Bytes.
    pub memory_bytes: i64,
    /// Processes.
    pub pids: i64,
}

/// The behavior when a task ends. Fields that are `None` use Docker's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// When to restart. Default: any.
    pub condition: Option<RestartCondition>,
    /// The delay before a restart. Default: 5 s.
    pub delay: Option<Duration>,
    /// The maximum number of restarts within the window, or 0 for no limit. Default: 0.
    pub max_attempts: Option<u64>,
    /// The window for `max_attempts`, or zero for unbounded. Default: 0.
    pub window: Option<Duration>,
}

/// When a task is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartCondition {
    /// Never.
    None,
    /// When it failed.
    OnFailure,
    /// Always.
    Any,
}

/// A logging driver.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogDriver {
    /// The driver name. Empty selects the engine's default.
    pub name: String,
    /// The driver options.
    pub options: BTreeMap<String, String>,
}

/// The settings of an update or rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateConfig {
    /// The number of tasks updated concurrently. 0 means all.
    pub parallelism: u64,
    /// The delay between batches.
    pub delay: Duration,
    /// The action to take on failure.
    pub failure_action: FailureAction,
    /// How long a new task is monitored for failure.
    pub monitor: Option<Duration>,
    /// The tolerated failure ratio, in parts per million.
    pub max_failure_ratio_ppm: u32,
    /// The order of stopping and starting tasks.
    pub order: UpdateOrder,
}

/// The action to take when an update fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FailureAction {
    /// Pause the update.
    #[default]
    Pause,
    /// Continue the update.
    Continue,
    /// Roll back to the previous spec.
    Rollback,
}

/// The order in which an update stops and starts tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// The old task stops before the new task starts.
    #[default]
    StopFirst,
    /// The new task runs before the old task stops.
    StartFirst,
}

/// The endpoint mode and published ports of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EndpointSpec {
    /// VIP or DNS round robin.
    pub mode: EndpointMode,
    /// Published ports.
    pub ports: Vec<PortConfig>,
}

/// How a service's name resolves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum EndpointMode {
    /// To a VIP.
    #[default]
    Vip,
    /// To its tasks' addresses.
    DnsRr,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "StoredPort", into = "StoredPort")]
pub struct PortConfig {
    /// An optional name.
    pub name: String,
    /// Protocol.
    pub protocol: Protocol,
    /// Port in the container.
    pub target_port: u16,
    /// The published port. In host mode, 0 lets the engine choose the port.
    pub published_port: u16,
    /// The publish mode.
    pub mode: PublishMode,
    /// The node addresses that the port is bound to, sorted. Empty means all addresses. `0.0.0.0` and `::` match every
    /// address of their family. Parsed from labels.
    pub host_ips: Vec<IpAddr>,
    /// The source addresses that may use the port, sorted. Empty means all sources. Only an ingress port with a fixed
    /// number can have them. Parsed from labels.
    pub allow_from: Vec<IpNet>,
}

/// The persisted form of a [`PortConfig`].
///
/// Older releases drop unknown fields, so they would ignore `host_ips` and open the port on every address. To prevent
/// this, a port with `host_ips` stores its target and published port numbers in `bound`. The top-level `target_port`
/// and `published_port` are 0, so an older node does not publish the port. For the same reason, a port with
/// `allow_from` stores its numbers only in `restricted`, which the releases that know `bound` also drop.
#[derive(Serialize, Deserialize)]
struct StoredPort {
    name: String,
    protocol: Protocol,
    target_port: u16,
    published_port: u16,
    mode: PublishMode,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bound: Option<BoundPort>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restricted: Option<RestrictedPort>,
}

#[derive(Serialize, Deserialize)]
struct RestrictedPort {
    port: BoundPort,
    allow_from: Vec<IpNet>,
}

#[derive(Serialize, Deserialize)]
struct BoundPort {
    target_port: u16,
    published_port: u16,
    host_ips: Vec<IpAddr>,
}

/// Transport protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// Where a port is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum PublishMode {
    /// On every node (the routing mesh).
    #[default]
    Ingress,
    /// On the node of the task.
    Host,
}

// === impl Protocol ===

impl Protocol {
    /// Returns the name as in `53/udp`.
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

// === impl ServiceName ===

impl ServiceName {
    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::str::FromStr for ServiceName {
    type Err = InvalidServiceName;
    fn from_str(s: &str) -> Result<Self, InvalidServiceName> {
        if s.is_empty() {
            return Err(InvalidServiceName::Empty);
        }
        // Equivalent to the pattern: letters, digits, `-` and `_`, starting and ending with a letter or digit.
        let inner = s.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        let ends = [s.as_bytes()[0], s.as_bytes()[s.len() - 1]].iter().all(u8::is_ascii_alphanumeric);
        if !(inner && ends) {
            return Err(InvalidServiceName::NotALabel);
        }
        if s.len() > limits::SERVICE_NAME_CHARS_MAX {
            return Err(InvalidServiceName::TooLong);
        }
        Ok(ServiceName(s.to_owned()))
    }
}

// === impl PortConfig ===

impl PortConfig {
    /// The service label that sets [`PortConfig::allow_from`].
    pub const ALLOW_FROM_LABEL: &str = labels::PUBLISH_ALLOW_FROM;
}

impl From<PortConfig> for StoredPort {
    fn from(port: PortConfig) -> StoredPort {
        let PortConfig { name, protocol, target_port, published_port, mode, host_ips, allow_from } = port;
        let closed =
            StoredPort { name, protocol, target_port: 0, published_port: 0, mode, bound: None, restricted: None };
        let port = BoundPort { target_port, published_port, host_ips };
        if !allow_from.is_empty() {
            StoredPort { restricted: Some(RestrictedPort { port, allow_from }), ..closed }
        } else if !port.host_ips.is_empty() {
            StoredPort { bound: Some(port), ..closed }
        } else {
            StoredPort { target_port, published_port, ..closed }
        }
    }
}

impl From<StoredPort> for PortConfig {
    fn from(port: StoredPort) -> PortConfig {
        let StoredPort { name, protocol, target_port, published_port, mode, bound, restricted } = port;
        let (bound, allow_from) = match restricted {
            Some(RestrictedPort { port, allow_from }) => (Some(port), allow_from),
            None => (bound, Vec::new()),
        };
        let BoundPort { target_port, published_port, host_ips } =
            bound.unwrap_or(BoundPort { target_port, published_port, host_ips: Vec::new() });
        PortConfig { name, protocol, target_port, published_port, mode, host_ips, allow_from }
    }
}

// === impl RestartPolicy ===

impl RestartPolicy {
    /// Returns the condition, or the default if unset.
    pub fn condition(&self) -> RestartCondition {
        self.condition.unwrap_or(RestartCondition::Any)
    }

    /// Returns the delay, or the default if unset.
    pub fn delay(&self) -> Duration {
        self.delay.unwrap_or(limits::RESTART_DELAY_DEFAULT)
    }
}

// === impl UpdateConfig ===

impl UpdateConfig {
    /// Returns how long a new task is monitored. As in Docker, zero stands for the default.
    pub fn monitor_period(&self) -> Duration {
        self.monitor.filter(|period| !period.is_zero()).unwrap_or(crate::limits::UPDATE_MONITOR_DEFAULT)
    }
}

impl Default for UpdateConfig {
    fn default() -> Self {
        UpdateConfig {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: None,
            max_failure_ratio_ppm: 0,
            order: UpdateOrder::StopFirst,
        }
    }
}

// === impl UpdateState ===

impl UpdateState {
    /// Returns Docker's name for the state.
    pub fn as_str(self) -> &'static str {
        match self {
            UpdateState::Updating => "updating",
            UpdateState::Paused => "paused",
            UpdateState::Completed => "completed",
            UpdateState::RollbackStarted => "rollback_started",
            UpdateState::RollbackPaused => "rollback_paused",
            UpdateState::RollbackCompleted => "rollback_completed",
        }
    }

    /// Returns true for the states of a rollback.
    pub fn is_rollback(self) -> bool {
        matches!(self, UpdateState::RollbackStarted | UpdateState::RollbackPaused | UpdateState::RollbackCompleted)
    }

    /// True while tasks are being replaced.
    pub fn is_in_progress(self) -> bool {
        matches!(self, UpdateState::Updating | UpdateState::RollbackStarted)
    }
}

// === impl Service ===

impl Service {
    /// Returns true if the service's tasks must be on the ingress network. This applies if the service has a port in
    /// the routing mesh, has an HTTP route, or authenticates requests for a route (the `forwardauth` middleware).
    pub fn needs_ingress(&self) -> bool {
        self.spec.is_exposed_via_ingress() || self.progress.is_authenticator
    }

    /// Returns the update status if it refers to the current spec.
    pub fn current_update(&self) -> Option<&UpdateStatus> {
        self.update_status.as_ref().filter(|u| u.spec_version == self.spec_version)
    }

    /// Returns how many tasks must complete in the given run of a replicated job. For a scheduled job, this is the
    /// number that was configured when the run started.
    pub fn completions_of(&self, run: u64) -> u64 {
        let at_start = self.progress.cron.as_ref().and_then(|c| c.open.get(&run));
        at_start.copied().unwrap_or_else(|| self.spec.mode.completions())
    }

    /// Returns the host-mode ports that each task publishes on its node.
    pub fn host_ports(&self) -> Vec<PortConfig> {
        let ports = self.spec.endpoint.iter().flat_map(|e| &e.ports);
        ports.filter(|p| p.mode == PublishMode::Host).cloned().collect()
    }
}

// === impl TaskSpec ===

impl TaskSpec {
    /// Returns true if the specs are equivalent apart from the data versions of secrets and configs.
    pub fn matches_ignoring_data_versions(&self, other: &TaskSpec) -> bool {
        let mut with_same_data = other.clone();
        with_same_data.copy_data_selections(self);
        self.is_equivalent_to(&with_same_data)
    }

    /// Copies the data version of each secret and config from `from`. A version is cleared if `from` does not have it.
    pub fn copy_data_selections(&mut self, from: &TaskSpec) {
        if let (Some(container), Some(from)) = (self.container_mut(), from.container()) {
            container.copy_data_selections(from);
        }
    }

    /// Returns true if the node satisfies the placement constraints.
    pub fn is_allowed_on(&self, node: &crate::Node) -> bool {
        self.placement.iter().flat_map(|p| &p.constraints).all(|c| c.is_met_by(node))
    }

    /// Returns the resources that the scheduler must reserve for a task.
    pub fn reservations(&self) -> crate::Resources {
        self.resources.as_ref().and_then(|r| r.reservations).unwrap_or_default()
    }

    /// Returns the restart policy, or the default if unset.
    pub fn restart_policy(&self) -> RestartPolicy {
        self.restart.clone().unwrap_or_default()
    }
}

// === impl ServiceSpec ===

impl ServiceSpec {
    /// Returns the ports that are published on every node (the routing mesh).
    pub fn mesh_ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.endpoint.iter().flat_map(|e| &e.ports).filter(|p| p.mode == PublishMode::Ingress)
    }

    /// Returns true if the service has HTTP routes.
    pub fn has_routes(&self) -> bool {
        !self.routes.is_empty() || self.has_traefik_routes
    }

    /// Returns true if every node can forward traffic to the service's tasks, for a published port or a route.
    pub fn is_exposed_via_ingress(&self) -> bool {
        self.mesh_ports().next().is_some() || self.has_routes()
    }

    /// Returns true if the specs are equal apart from the data versions of secrets and configs, which users do not see.
    pub fn matches_ignoring_data_versions(&self, other: &ServiceSpec) -> bool {
        let mut candidate = self.clone();
        Arc::make_mut(&mut candidate.task).copy_data_selections(&other.task);
        candidate == *other
    }

    /// Copies the data versions of secrets and configs from `old` into a user-submitted spec, which has no versions.
    /// Without this, the task template would appear changed, and even scaling or new registry credentials would replace
    /// the tasks. Does nothing if the template differs in more than data versions and credentials.
    pub fn keep_data_versions(&mut self, old: &ServiceSpec) {
        if self.task.payloads().next().is_some() {
            return;
        }
        let mut with_same_auth = self.task.as_ref().clone();
        with_same_auth.set_registry_auth(old.task.registry_auth().cloned());
        if !with_same_auth.matches_ignoring_data_versions(&old.task) {
            return;
        }
        Arc::make_mut(&mut self.task).copy_data_selections(&old.task);
        if self.task == old.task {
            self.task = old.task.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_name_must_be_a_dns_label() {
        for good in ["a", "web", "my-web_1", "A9"] {
            assert!(good.parse::<ServiceName>().is_ok(), "{good}");
        }
        for bad in ["", "-web", "web-", "_a", "we b", "wéb", "a.b"] {
            assert!(bad.parse::<ServiceName>().is_err(), "{bad}");
        }
        assert_eq!("x".repeat(64).parse::<ServiceName>(), Err(InvalidServiceName::TooLong));
    }
}
