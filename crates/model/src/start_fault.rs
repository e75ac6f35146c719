//! The reasons of its own why a node cannot start containers, and their remedies.

use crate::ServiceId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A problem of a node that makes containers fail to start. It is displayed as the cause, followed by the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum StartFault {
    /// The engine does not respond.
    EngineDown,
    /// The engine's iptables chains are missing.
    Firewall,
    /// The engine's file system is read-only.
    ReadOnly,
    /// The engine cannot load or apply its AppArmor profile.
    AppArmor,
    /// containerd, its shim or runc does not work.
    Runtime,
    /// The runtime cannot create cgroups.
    Cgroups,
    /// One of the engine's file systems has no free space or inodes.
    NoSpace,
    /// The engine cannot create processes.
    NoMemory,
    /// The engine cannot reach the swarm's network driver.
    NetworkDriver,
    /// The engine has no free subnets or addresses for its own networks.
    AddressPools,
    /// The errors do not reveal the cause, or only a later release knows it.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A node's report that containers fail to start on it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StartFailures {
    /// The cause.
    pub cause: StartFault,
    /// Whether the last failure is so old that the node should get tasks again, to find out if it was repaired.
    pub is_on_trial: bool,
    /// If the cause is unknown, the services that failed, each with its spec version. The node is at fault only if
    /// they run on other nodes, which only a manager can tell.
    pub services: Vec<(ServiceId, u64)>,
}

impl StartFailures {
    /// The number of services that must fail for an unknown cause before their node is suspected.
    pub const SERVICES_MIN: usize = 2;
    /// The maximum number of services in a report.
    pub const SERVICES_MAX: usize = 8;
}

impl StartFault {
    /// Returns the node's status message, which also completes a sentence that starts with the node's name.
    pub fn message(self) -> String {
        format!("cannot start tasks: {self}")
    }
}

impl fmt::Display for StartFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StartFault::EngineDown => "Docker does not respond; run `systemctl status docker` on that node",
            StartFault::Firewall => {
                "Docker's iptables chains are missing; run `systemctl restart docker` on that node, and avoid \
                 `flush ruleset` in /etc/nftables.conf"
            }
            StartFault::ReadOnly => {
                "Docker's file system is read-only; check `dmesg` on that node for disk errors, repair the file \
                 system, and run `systemctl restart docker`"
            }
            StartFault::AppArmor => {
                "Docker cannot apply its AppArmor profile; install the apparmor package on that node, and run \
                 `systemctl restart docker`"
            }
            StartFault::Runtime => {
                "containerd or runc does not work; check `journalctl -u containerd` on that node, and run \
                 `systemctl restart containerd docker`"
            }
            StartFault::Cgroups => {
                "Docker cannot create cgroups; check `journalctl -u docker` on that node, and run \
                 `systemctl restart docker` or reboot it"
            }
            StartFault::NoSpace => {
                "a file system of Docker or Swarmlite is full; find it with `df -h` and `df -i` on that node, and free \
                 some space"
            }
            StartFault::NoMemory => {
                "Docker lacks the memory or process IDs to create a process; stop some processes on that node, or \
                 add memory"
            }
            StartFault::NetworkDriver => {
                "Docker cannot reach the swarm's network driver; check `journalctl -u swarmlite` on that node, and \
                 run `systemctl restart swarmlite`"
            }
            StartFault::AddressPools => {
                "Docker's address pools are exhausted; run `docker network prune` on that node, or extend \
                 default-address-pools in /etc/docker/daemon.json"
            }
            StartFault::Unknown => {
                "several services fail to start there but run on other nodes; see their errors with \
                 `swarmlite node ps --no-trunc NODE`, and check `journalctl -u docker` on that node"
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_of_a_later_release_is_unknown() {
        let decode =
            |name: &str| crate::persisted::decode::<StartFault>(&crate::persisted::encode(name).unwrap()).unwrap();
        assert_eq!((decode("Firewall"), decode("Later")), (StartFault::Firewall, StartFault::Unknown));
    }
}
