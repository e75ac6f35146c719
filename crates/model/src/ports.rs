//! Matching of a service's requested ports with the ports allocated to it.

use crate::{PortConfig, Service, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

impl PortConfig {
    /// Returns the number by which the spec knows the port: the published one, or the target if the swarm chooses.
    pub fn number(&self) -> u16 {
        if self.published_port == 0 { self.target_port } else { self.published_port }
    }

    /// Returns true if the port is open only on some addresses of a node.
    pub fn is_bound(&self) -> bool {
        !self.host_ips.is_empty() && self.host_ips.iter().all(|address| !address.is_unspecified())
    }

    /// Returns true if the port rejects some source addresses.
    pub fn limits_sources(&self) -> bool {
        !self.allow_from.is_empty() && self.allow_from.iter().all(|source| source.prefix_len() > 0)
    }
}

impl Service {
    /// Returns the [numbers](PortConfig::number) of the ports that are open on all addresses of every node.
    pub fn ports_on_every_node(&self) -> impl Iterator<Item = u16> {
        let is_local = |number: &u16| self.spec.mode.has_single_slot() && self.progress.local_ports.contains(number);
        self.spec.mesh_ports().filter(|port| !port.is_bound()).map(PortConfig::number).filter(move |n| !is_local(n))
    }

    /// Returns the published numbers of the ingress-mode ports that are open only on the node of the service's task.
    pub fn local_ports(&self) -> BTreeSet<u16> {
        let spec = self.effective_spec();
        if self.progress.local_ports.is_empty() || !spec.mode.has_single_slot() {
            return BTreeSet::new();
        }
        let local = spec
            .match_mesh_ports(&self.endpoint.ports)
            .filter(|(asked, _)| self.progress.local_ports.contains(&asked.number()));
        local.map(|(asked, allocated)| allocated.unwrap_or(asked).published_port).collect()
    }
}

impl ServiceSpec {
    /// Returns the published ports of all modes.
    pub fn ports(&self) -> &[PortConfig] {
        self.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports)
    }

    /// Returns the ports that only some source addresses may use.
    pub fn restricted_ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.mesh_ports().filter(|port| !port.allow_from.is_empty())
    }

    /// Pairs each ingress port of the spec with its entry in `allocated`, if it has one. A fixed port requests a
    /// specific published number, and a dynamic port lets the swarm choose. Fixed ports take priority: if one requests
    /// 8080, the entry for 8080 is never paired with a dynamic port.
    pub fn match_mesh_ports<'a>(
        &'a self,
        allocated: &'a [PortConfig],
    ) -> impl Iterator<Item = (&'a PortConfig, Option<&'a PortConfig>)> {
        let fixed: BTreeSet<_> = self.mesh_ports().filter_map(PortConfig::fixed).collect();
        let key = |port: &'a PortConfig, number: u16| (port.protocol, number, port.target_port, &port.name, port.mode);
        let mut unmatched: BTreeMap<_, VecDeque<&PortConfig>> = BTreeMap::new();
        for port in allocated {
            let number = if fixed.contains(&(port.protocol, port.published_port)) { port.published_port } else { 0 };
            unmatched.entry(key(port, number)).or_default().push_back(port);
        }
        self.mesh_ports()
            .map(move |port| (port, unmatched.get_mut(&key(port, port.published_port)).and_then(VecDeque::pop_front)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persisted::decode;
    use crate::{EndpointSpec, Protocol, PublishMode, testing};

    #[test]
    fn dynamic_port_does_not_take_a_requested_number() {
        let mut spec = testing::service("web").spec;
        let ports = [0, 8080, 0, 9090].map(testing::port).into();
        spec.endpoint = Some(EndpointSpec { ports, ..EndpointSpec::default() });
        let allocated = [8080, 30000].map(testing::port);
        let matched = spec.match_mesh_ports(&allocated).map(|(_, port)| port.map(|port| port.published_port));
        assert_eq!(matched.collect::<Vec<_>>(), [Some(30000), Some(8080), None, None]);
    }

    // Promise: network-host-ip
    #[test]
    fn older_release_reads_a_bound_port_as_closed() {
        #[derive(Debug, PartialEq, serde::Deserialize)]
        struct ReleasedPort {
            name: String,
            protocol: Protocol,
            target_port: u16,
            published_port: u16,
            mode: PublishMode,
        }
        let bound = PortConfig { host_ips: vec![[127, 0, 0, 1].into(), "::1".parse().unwrap()], ..testing::port(8080) };
        for (port, numbers) in [(bound, (0, 0)), (testing::port(8080), (8080, 80))] {
            let bytes = crate::persisted::encode(&port).unwrap();
            assert_eq!(decode::<PortConfig>(&bytes).unwrap(), port);
            let old: ReleasedPort = decode(&bytes).unwrap();
            assert_eq!((old.published_port, old.target_port), numbers);
        }
    }

    // Promise: network-allow-from
    #[test]
    fn older_release_reads_a_restricted_port_as_closed() {
        /// The fields from which release 0.2.0 takes a port's numbers.
        #[derive(serde::Deserialize)]
        struct ReleasedPort {
            target_port: u16,
            published_port: u16,
            bound: Option<serde::de::IgnoredAny>,
        }
        let allow_from = vec!["203.0.113.0/24".parse().unwrap(), "2001:db8::/32".parse().unwrap()];
        let restricted = PortConfig { allow_from, ..testing::port(8080) };
        let also_bound = PortConfig { host_ips: vec![[10, 0, 0, 5].into()], ..restricted.clone() };
        for port in [restricted, also_bound] {
            let bytes = crate::persisted::encode(&port).unwrap();
            assert_eq!(decode::<PortConfig>(&bytes).unwrap(), port);
            let old: ReleasedPort = decode(&bytes).unwrap();
            assert_eq!((old.published_port, old.target_port, old.bound.is_some()), (0, 0, false));
        }
    }
}
