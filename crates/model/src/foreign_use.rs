//! The Compose projects on a node, and the ports of foreign containers and of its SSH server.

use crate::{ComposeMember, ForeignContainer, NodeDescription, PortConfig, Protocol, ServiceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The most Compose projects that a node's description lists.
const PROJECTS_MAX: usize = 100;
/// The most foreign ports that a node's description lists.
const PORTS_MAX: usize = 64;
/// The most second writers that a node's description lists.
const WRITERS_MAX: usize = 64;
/// The maximum number of Compose's services in a node's description.
const SERVICES_MAX: usize = 500;
/// The longest name of a project or container in a node's description.
const NAME_BYTES_MAX: usize = 128;

/// The use of an engine by others than the swarm. It is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForeignUse {
    /// The Compose projects that have containers or volumes.
    pub projects: BTreeSet<String>,
    /// See [`NodeDescription::compose_services`].
    pub services: BTreeMap<String, BTreeSet<String>>,
    /// The fixed ports of the containers that run, are paused or are restarting.
    pub ports: BTreeSet<ForeignPort>,
    /// The fixed TCP ports of all containers, including stopped ones.
    pub claimed_ports: BTreeSet<u16>,
    /// The addresses and TCP ports on which the host's SSH server listens.
    pub ssh_listeners: BTreeSet<(IpAddr, u16)>,
    /// The containers that write to the data of running tasks.
    pub second_writers: BTreeSet<SecondWriter>,
}

/// A running container of Docker Compose that writes to the data of a running task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecondWriter {
    /// The task's service.
    pub service: ServiceId,
    /// The container's name.
    pub container: String,
    /// The container's Compose project, unless it is a one-off container, which does not stop with its project.
    pub project: Option<String>,
}

/// A host port that a foreign container publishes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignPort {
    /// The port on the host.
    pub port: u16,
    /// The protocol.
    pub protocol: Protocol,
    /// The address that the port is bound to. `None` for all addresses.
    pub address: Option<IpAddr>,
    /// The container's name.
    pub container: String,
    /// The container's Compose project.
    pub project: Option<String>,
    /// Whether the node needs this port to serve routes. Set only in a node's description.
    pub is_proxy_port: bool,
}

// === impl ForeignPort ===

impl ForeignPort {
    /// Returns true if a service with this published port competes for the same connections.
    pub fn overlaps(&self, published: &PortConfig) -> bool {
        let covers = |own: IpAddr| {
            let is_match = |ip: &IpAddr| {
                *ip == own || ip.is_ipv4() == own.is_ipv4() && (ip.is_unspecified() || own.is_unspecified())
            };
            published.host_ips.is_empty() || published.host_ips.iter().any(is_match)
        };
        published.fixed() == Some((self.protocol, self.port)) && self.address.is_none_or(covers)
    }

    /// Returns the command that frees the port on its node.
    pub fn stop_command(&self) -> String {
        stop_command(&self.container, self.project.as_deref())
    }
}

fn stop_command(container: &str, project: Option<&str>) -> String {
    let compose = project.map(|project| ComposeMember { project: project.to_owned(), ..ComposeMember::default() });
    ForeignContainer { name: container.to_owned(), compose, ..ForeignContainer::default() }.stop_command()
}

// === impl SecondWriter ===

impl SecondWriter {
    /// The label with which a service allows such containers.
    pub const CONSENT_LABEL: &str = labels::VOLUME_SHARED;

    /// Returns the command that stops the container on its node.
    pub fn stop_command(&self) -> String {
        stop_command(&self.container, self.project.as_deref())
    }
}

// === impl NodeDescription ===

impl NodeDescription {
    /// Lists the projects and ports of `found`, for a node whose proxy has these TCP ports.
    pub fn set_foreign_use(&mut self, found: &ForeignUse, proxy_ports: &[u16]) {
        let marked = |own: &ForeignPort| {
            let is_proxy_port = own.protocol == Protocol::Tcp && proxy_ports.contains(&own.port);
            ForeignPort { is_proxy_port, ..own.clone() }
        };
        self.ssh_listeners = found.ssh_listeners.iter().copied().collect();
        self.proxy_ports = <[u16; 2]>::try_from(proxy_ports).ok().filter(|ports| *ports != [0, 0]);
        self.compose_projects = found.projects.iter().cloned().collect();
        self.compose_services.clone_from(&found.services);
        self.foreign_ports = found.ports.iter().map(marked).collect();
        self.foreign_ports.sort_by_key(|own| (!own.is_proxy_port, own.port));
        self.second_writers = found.second_writers.iter().cloned().collect();
        self.limit_foreign_use();
    }

    /// Drops the projects, ports and writers that exceed the limits, or whose names neither Compose nor Docker would accept.
    pub fn limit_foreign_use(&mut self) {
        let is_name = |name: &String| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        };
        self.compose_projects.retain(is_name);
        self.compose_projects.truncate(PROJECTS_MAX);
        let mut room = SERVICES_MAX;
        self.compose_services.retain(|project, services| {
            services.retain(is_name);
            is_name(project) && room.checked_sub(services.len().max(1)).map(|rest| room = rest).is_some()
        });
        self.foreign_ports.retain(|port| is_name(&port.container) && port.project.iter().all(is_name));
        self.foreign_ports.truncate(PORTS_MAX);
        self.ssh_listeners.truncate(PORTS_MAX);
        self.second_writers.retain(|writer| is_name(&writer.container) && writer.project.iter().all(is_name));
        self.second_writers.truncate(WRITERS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn site(port: u16) -> ForeignPort {
        ForeignPort { port, container: "site".into(), ..ForeignPort::default() }
    }

    #[test]
    fn ports_overlap_if_their_addresses_do() {
        for (foreign, published, overlaps) in [
            ("", "", true),
            ("", "::1", true),
            ("127.0.0.1", "", true),
            ("127.0.0.1", "0.0.0.0", true),
            ("0.0.0.0", "10.0.0.1", true),
            ("127.0.0.1", "10.0.0.1", false),
            ("127.0.0.1", "::", false),
        ] {
            let port = PortConfig { host_ips: published.parse::<IpAddr>().into_iter().collect(), ..testing::port(80) };
            let own = ForeignPort { address: foreign.parse().ok(), ..site(80) };
            assert_eq!(own.overlaps(&port), overlaps, "{foreign} {published}");
        }
        assert!(!site(81).overlaps(&testing::port(80)));
        assert!(!ForeignPort { protocol: Protocol::Udp, ..site(80) }.overlaps(&testing::port(80)));
    }

    #[test]
    fn description_is_bounded_and_keeps_the_ports_of_the_proxy() {
        let invalid = [String::new(), "a\u{1b}".into(), "a".repeat(129)];
        let projects = (100..300).map(|n| format!("p{n}")).chain(invalid).collect();
        let found = ForeignUse { projects, ports: (1..500).map(site).collect(), ..ForeignUse::default() };
        let mut node = NodeDescription::default();
        node.set_foreign_use(&found, &[443]);
        assert_eq!((node.compose_projects.len(), node.compose_projects[0].as_str()), (PROJECTS_MAX, "p100"));
        assert_eq!(node.foreign_ports.len(), PORTS_MAX);
        assert_eq!(node.foreign_ports[0], ForeignPort { is_proxy_port: true, ..site(443) });
    }
}
