//! The facts that a node collects about its host for `doctor`. These types are never stored. They are sent as
//! MessagePack, the same encoding as the stored state.

use crate::Protocol;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// A node's report about its host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFacts {
    /// The addresses of the host's interfaces, except those of containers.
    pub addresses: Vec<IpAddr>,
    /// The advertised address, if the host once had it and no longer does. The address of a NAT router never counts.
    pub lost_address: Option<IpAddr>,
    /// The state of the operating system. `None` if the node's engine is simulated.
    pub system: Option<SystemFacts>,
}

/// The state of a host that runs Docker. An `Err` holds the reason why a fact is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemFacts {
    /// The node's UDP gossip port.
    pub gossip_port: u16,
    /// The HTTP port and the HTTPS port of the proxy, whether or not it runs.
    pub proxy_ports: [u16; 2],
    /// Whether the engine is unreachable.
    pub is_engine_lost: bool,
    /// The active firewall, if it is ufw or firewalld.
    pub firewall: Result<Option<HostFirewall>, String>,
    /// The state of the engine's own firewall rules.
    pub engine_rules: Result<EngineRules, String>,
    /// The state of the backup program.
    pub restic: Result<ResticState, String>,
    /// The free space in the daemon's data directory, if it is known.
    pub data_dir_free_bytes: Option<u64>,
}

/// An active firewall.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFirewall {
    /// The program that manages it.
    pub kind: FirewallKind,
    /// The incoming traffic that a rule accepts. Rules that deny traffic are not considered, so a port is closed if it
    /// has no opening, but may also be closed if it has one.
    pub openings: Vec<Opening>,
    /// The firewalld zone of the interface with the advertised address. `None` for the default zone.
    pub swarm_zone: Option<String>,
    /// The firewalld zone of the interface with the default route. `None` for the default zone.
    pub public_zone: Option<String>,
}

/// A program that manages a host's firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirewallKind {
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
}

/// Incoming traffic that a firewall accepts. `None` matches everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Opening {
    /// The protocol.
    pub protocol: Option<Protocol>,
    /// The first and the last port.
    pub ports: Option<(u16, u16)>,
    /// The source addresses.
    pub source: Option<IpNet>,
}

/// The state of the firewall rules that Docker creates when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineRules {
    /// The kernel has Docker's iptables chains or its nftables table.
    Present,
    /// Docker is configured to create no rules.
    Unmanaged,
    /// Another program has removed the rules.
    Missing,
}

/// The state of the `restic` program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResticState {
    /// It can take backups.
    Supported,
    /// Its release is too old for backups.
    TooOld,
    /// It is not installed.
    Missing,
}

impl FirewallKind {
    /// Returns the program's name.
    pub fn as_str(self) -> &'static str {
        match self {
            FirewallKind::Ufw => "ufw",
            FirewallKind::Firewalld => "firewalld",
        }
    }
}

impl Opening {
    /// Returns true if the opening includes the port, for at least one source address.
    pub fn covers(&self, protocol: Protocol, port: u16) -> bool {
        self.protocol.is_none_or(|own| own == protocol)
            && self.ports.is_none_or(|(first, last)| (first..=last).contains(&port))
    }
}
