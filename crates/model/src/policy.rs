//! Cluster policies: automatic behavior and the host access that services may have. Rebalancing and autopilot are off
//! by default, and host access is denied.

use crate::{AcmePolicy, Constraint, DockerSocket, Host, HostAccess, Node, RouteSettings};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The cluster policies that Swarmlite adds to Docker's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterPolicy {
    /// The host access that services may have.
    pub host: HostPolicy,
    /// When services are rebalanced automatically.
    pub rebalance: RebalancePolicy,
    /// Whether lost managers are replaced by spare ones.
    pub autopilot: Autopilot,
    /// The constraints that select route nodes, which run the HTTP proxy. `None` disables the proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_nodes: Option<Vec<Constraint>>,
    /// The settings of the HTTP proxy.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub routes: RoutePolicy,
    /// The ACME server that issues certificates for the host names in routes. `None` if users provide their own
    /// certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<AcmePolicy>,
    /// Image cleanup and log rotation.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub disk: crate::DiskPolicy,
    /// Whether all traffic between nodes must be encrypted. [`crate::Cluster::encryption`] has the progress.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub encrypts_all: bool,
    /// The names that point to the healthy proxy nodes. `None` if DNS failover is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_dns: Option<crate::RouteDnsPolicy>,
}

/// The settings of the HTTP proxy on route nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutePolicy {
    /// Whether the proxy ignores Traefik labels.
    pub ignores_traefik: bool,
    /// Whether the access log is enabled.
    pub is_logged: bool,
    /// The load balancers in front of the nodes. They use the PROXY protocol to pass on the client's address.
    pub balancers: Vec<IpNet>,
    /// The HTTP proxies in front of the nodes. Forwarding headers from these proxies are trusted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<IpNet>,
    /// Host names that are reserved for the routes of services with a certain label.
    pub reserved: Vec<ReservedHost>,
    /// The settings that replace Traefik's own configuration.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub traefik: RouteSettings,
}

/// A reserved host name. A service may use it in a route only if the service has the given label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "the host {host} is reserved for services with the label {label}={value}; see the swarm label swarmlite.route.reserved"
)]
pub struct ReservedHost {
    /// The host.
    pub host: Host,
    /// The label name.
    pub label: String,
    /// The label value.
    pub value: String,
}

/// The host access that services may have. By default, they may only have a modest `/dev/shm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HostPolicy {
    /// Services may be privileged.
    pub privileged: bool,
    /// Devices that services may have, by their path on the node.
    pub devices: AllowedDevices,
    /// The maximum size of `/dev/shm` in bytes. `None` for the default.
    pub shm_size_bytes_max: Option<u64>,
    /// Services may have GPUs.
    pub gpus: bool,
    /// The API that containers reach by default through a mounted Docker socket.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub docker_socket: DockerSocket,
}

/// The devices that services may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllowedDevices {
    /// Any device.
    All,
    /// Only the devices with these paths.
    These(Vec<String>),
}

/// When services are rebalanced automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RebalancePolicy {
    /// Never.
    #[default]
    Off,
    /// When a node joins or comes back.
    OnJoin,
}

/// Whether lost managers are replaced by spare ones: nodes with the label [`SPARE_MANAGER_LABEL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autopilot {
    /// Whether autopilot is enabled.
    pub on: bool,
    /// How long a manager must be unreachable before it is replaced.
    pub after: Duration,
}

/// The label of nodes that autopilot may promote; its value is `true`.
pub const SPARE_MANAGER_LABEL: &str = labels::SPARE_MANAGER;

/// The restart backoff of a task that keeps failing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// Whether the restart delay grows.
    pub on: bool,
    /// The maximum delay.
    pub max: Duration,
}

/// Host access that a service requests and the cluster policy denies. The message names the swarm label that allows it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostAccessDenied {
    /// Privileged mode.
    #[error(
        "the swarm's policy does not allow privileged services; to allow them, set the swarm label \
         swarmlite.policy.privileged=allow with `swarmlite swarm update --policy privileged=allow`"
    )]
    Privileged,
    /// One or more devices.
    #[error(
        "the swarm's policy does not allow the device {0}; to allow it, add it to the swarm label \
         swarmlite.policy.devices with `swarmlite swarm update --policy devices=PATH,...` (replaces the list)"
    )]
    Device(String),
    /// A `/dev/shm` size above the maximum.
    #[error(
        "the swarm's policy limits /dev/shm to at most {max} bytes, but the service requests {requested}; to allow \
         more, raise the swarm label swarmlite.policy.shm-size with `swarmlite swarm update --policy shm-size=SIZE`"
    )]
    ShmSizeTooLarge {
        /// The requested size in bytes.
        requested: u64,
        /// The maximum size in bytes.
        max: u64,
    },
    /// GPUs.
    #[error(
        "the swarm's policy does not allow GPUs; to allow them, set the swarm label swarmlite.policy.gpus=allow \
         with `swarmlite swarm update --policy gpus=allow`"
    )]
    Gpus,
    /// Two or more of the others.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; also, "))]
    Several(Vec<HostAccessDenied>),
}

// === impl ClusterPolicy ===

impl ClusterPolicy {
    /// Returns true if the node is a route node.
    pub fn is_route_node(&self, node: &Node) -> bool {
        self.route_nodes.as_ref().is_some_and(|constraints| constraints.iter().all(|c| c.is_met_by(node)))
    }
}

// === impl HostPolicy ===

impl HostPolicy {
    /// Checks that the policy allows all requested access. The check runs only when a spec is submitted, so tightening
    /// the policy does not stop running services.
    pub fn check(&self, requested: &HostAccess) -> Result<(), HostAccessDenied> {
        let mut denied = Vec::new();
        if requested.privileged && !self.privileged {
            denied.push(HostAccessDenied::Privileged);
        }
        let paths = requested.devices.iter().map(|device| device.on_host.as_str());
        let paths: Vec<&str> = paths.filter(|path| !self.devices.allows(path)).collect();
        if !paths.is_empty() {
            denied.push(HostAccessDenied::Device(paths.join(" or ")));
        }
        let max = self.shm_size_bytes_max.unwrap_or(crate::limits::SHM_BYTES_MAX_DEFAULT);
        if let Some(requested) = requested.shm_size_bytes.filter(|requested| *requested > max) {
            denied.push(HostAccessDenied::ShmSizeTooLarge { requested, max });
        }
        if requested.gpus.is_some() && !self.gpus {
            denied.push(HostAccessDenied::Gpus);
        }
        if denied.len() > 1 { Err(HostAccessDenied::Several(denied)) } else { denied.pop().map_or(Ok(()), Err) }
    }
}

impl AllowedDevices {
    /// Returns true if the device with this host path is allowed.
    pub fn allows(&self, path: &str) -> bool {
        match self {
            AllowedDevices::All => true,
            AllowedDevices::These(paths) => paths.iter().any(|p| p == path),
        }
    }
}

impl Default for AllowedDevices {
    fn default() -> Self {
        AllowedDevices::These(Vec::new())
    }
}

impl Default for Autopilot {
    fn default() -> Self {
        Autopilot { on: false, after: crate::limits::AUTOPILOT_AFTER_DEFAULT }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { on: true, max: crate::limits::RESTART_BACKOFF_MAX_DEFAULT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Device, Gpus};

    // Promise: api-policy
    #[test]
    fn host_access_is_denied_unless_allowed() {
        let device = |path: &str| Device { on_host: path.into(), in_container: path.into(), permissions: "rwm".into() };
        let closed = HostPolicy::default();
        let open = HostPolicy {
            privileged: true,
            devices: AllowedDevices::These(vec!["/dev/fuse".into()]),
            shm_size_bytes_max: Some(1 << 20),
            gpus: true,
            ..HostPolicy::default()
        };
        let none = HostAccess::default();
        let privileged = HostAccess { privileged: true, ..none.clone() };
        let fuse = HostAccess { devices: vec![device("/dev/fuse")], ..none.clone() };
        let both = HostAccess { devices: vec![device("/dev/fuse"), device("/dev/kvm")], ..none.clone() };
        let shm = |bytes| HostAccess { shm_size_bytes: Some(bytes), ..HostAccess::default() };
        let gpus = HostAccess { gpus: Some(Gpus::All), ..none.clone() };
        let kvm = HostAccessDenied::Device("/dev/kvm".into());
        let too_large = HostAccessDenied::ShmSizeTooLarge { requested: (1 << 20) + 1, max: 1 << 20 };
        for (requested, when_closed, when_open) in [
            (&none, Ok(()), Ok(())),
            (&privileged, Err(HostAccessDenied::Privileged), Ok(())),
            (&fuse, Err(HostAccessDenied::Device("/dev/fuse".into())), Ok(())),
            (&both, Err(HostAccessDenied::Device("/dev/fuse or /dev/kvm".into())), Err(kvm)),
            (&shm(1 << 20), Ok(()), Ok(())),
            (&shm((1 << 20) + 1), Ok(()), Err(too_large)),
            (&gpus, Err(HostAccessDenied::Gpus), Ok(())),
        ] {
            assert_eq!(closed.check(requested), when_closed, "{requested:?}");
            assert_eq!(open.check(requested), when_open, "{requested:?}");
        }
        let any = HostPolicy { devices: AllowedDevices::All, ..HostPolicy::default() };
        assert_eq!(any.check(&both), Ok(()));
        let all = HostAccess { privileged: true, shm_size_bytes: Some((1 << 30) + 1), ..fuse };
        let message = closed.check(&all).unwrap_err().to_string();
        assert!(["privileged=allow", "/dev/fuse", "shm-size="].iter().all(|part| message.contains(part)), "{message}");
    }
}
