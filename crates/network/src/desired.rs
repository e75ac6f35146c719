//! What this node was told of networks.

use model::{EndpointRecord, KeysRecord, Network, NetworkId, NodeId, NodeRecord, ServiceId, ServiceRecord, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The networks that this node's containers are on, and who else is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredNetworks {
    /// Where other nodes send packets for this one. That may be a router's address.
    pub data_path: IpAddr,
    /// The UDP port for them, the same on every node.
    pub port: u16,
    /// The networks.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// The services on them.
    pub services: BTreeMap<(NetworkId, ServiceId), Arc<ServiceRecord>>,
    /// The containers on them, this node's among them.
    pub endpoints: BTreeMap<(NetworkId, TaskId), Arc<EndpointRecord>>,
    /// The keys of those that are encrypted.
    pub keys: BTreeMap<NetworkId, Arc<KeysRecord>>,
    /// All nodes, on the ingress network.
    pub nodes: BTreeMap<(NetworkId, NodeId), Arc<NodeRecord>>,
    /// Where this node has containers on internal networks that its engine has on others, too, which lead out.
    pub has_egress: BTreeSet<(NetworkId, IpAddr)>,
    /// The engine's directory of containers, if the engine writes IPv4-mapped addresses into their hosts files.
    pub mapped_hosts_dir: Option<PathBuf>,
}

/// A record that is not the same in two maps.
pub(crate) struct Difference<'a, K, T> {
    pub(crate) key: &'a K,
    pub(crate) old: Option<&'a Arc<T>>,
    pub(crate) new: Option<&'a Arc<T>>,
}

/// The records that are not the same in both, by one walk through both. A record says its own key.
pub(crate) fn differences<'a, K: Ord, T: Eq>(
    old: Option<&'a BTreeMap<K, Arc<T>>>,
    new: &'a BTreeMap<K, Arc<T>>,
) -> Vec<Difference<'a, K, T>> {
    let mut found = Vec::new();
    let mut old = old.into_iter().flatten().peekable();
    for (key, record) in new {
        // Nearly all are the same, and their keys far apart in memory.
        if old.next_if(|(_, before)| Arc::ptr_eq(before, record)).is_some() {
            continue;
        }
        while let Some((key, gone)) = old.next_if(|(other, _)| *other < key) {
            found.push(Difference { key, old: Some(gone), new: None });
        }
        let before = old.next_if(|(other, _)| *other == key).map(|(_, record)| record);
        if before != Some(record) {
            found.push(Difference { key, old: before, new: Some(record) });
        }
    }
    found.extend(old.map(|(key, gone)| Difference { key, old: Some(gone), new: None }));
    found
}

// === impl DesiredNetworks ===

impl DesiredNetworks {
    /// What a node knows that was told nothing yet but where its data path is.
    pub fn empty(data_path: IpAddr, port: u16) -> DesiredNetworks {
        DesiredNetworks {
            data_path,
            port,
            networks: BTreeMap::new(),
            services: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            keys: BTreeMap::new(),
            nodes: BTreeMap::new(),
            has_egress: BTreeSet::new(),
            mapped_hosts_dir: None,
        }
    }

    /// The same, where new connections do not go to the containers of these nodes as long as their service has others that are ready.
    pub fn avoiding(self: &Arc<Self>, nodes: &BTreeSet<NodeId>) -> Arc<DesiredNetworks> {
        let ready = || self.endpoints.iter().filter(|(_, endpoint)| endpoint.is_ready);
        let (avoided, others): (Vec<_>, Vec<_>) = ready().partition(|(_, endpoint)| nodes.contains(&endpoint.node));
        let others: BTreeSet<_> = others.iter().map(|(_, other)| (&other.network, &other.service)).collect();
        let mut desired = Arc::clone(self);
        for (id, endpoint) in avoided.into_iter().filter(|(_, e)| others.contains(&(&e.network, &e.service))) {
            let endpoint = EndpointRecord { is_ready: false, ..EndpointRecord::clone(endpoint) };
            Arc::make_mut(&mut desired).endpoints.insert(id.clone(), Arc::new(endpoint));
        }
        desired
    }

    /// Where the other nodes take packets from this one, as far as it is told of them. Some are said more than once.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = IpAddr> {
        // A swarm without an ingress network tells of nodes by their containers alone.
        let nodes = self.nodes.values().map(|node| node.data_path).chain(self.endpoints.values().map(|e| e.data_path));
        nodes.filter(|node| node.is_ipv4() == self.data_path.is_ipv4() && *node != self.data_path)
    }

    /// The containers on a network.
    pub fn endpoints_on(&self, network: &NetworkId) -> impl Iterator<Item = &Arc<EndpointRecord>> {
        self.endpoints.values().filter(move |e| e.network == *network)
    }

    /// Whether a task of this node has the address: its container is being started, and needs nobody's leave for it.
    pub fn is_local_task_address(&self, network: &NetworkId, address: IpAddr) -> bool {
        let is_here = |e: &EndpointRecord| !e.is_standalone && e.data_path == self.data_path;
        self.endpoints_on(network).any(|endpoint| is_here(endpoint) && endpoint.addresses.contains(&address))
    }

    /// Whether a container of this node has the address, and takes connections there.
    pub(crate) fn is_ready_local_address(&self, network: &NetworkId, address: IpAddr) -> bool {
        let is_serving = |e: &Arc<EndpointRecord>| e.is_ready && e.data_path == self.data_path;
        self.endpoints_on(network).any(|endpoint| is_serving(endpoint) && endpoint.addresses.contains(&address))
    }

    /// Whether nodes lead to containers on the ingress network, by published ports or by routes.
    pub(crate) fn uses_ingress(&self, ingress: &NetworkId) -> bool {
        self.services_on(ingress).any(|service| !service.ports.is_empty() || service.has_routes)
    }

    /// The services on a network.
    pub fn services_on(&self, network: &NetworkId) -> impl Iterator<Item = &Arc<ServiceRecord>> {
        self.services.values().filter(move |s| s.network == *network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{id, no_networks, put_container, put_network};

    // Promise: rollout-lost
    #[test]
    fn nodes_are_avoided_only_if_others_are_ready() {
        let mut desired = no_networks();
        let front = put_network(&mut desired, 1, "front", "10.0.1.0/24");
        let services = [(1, 11, 1), (1, 12, 2), (2, 21, 1), (3, 31, 1), (3, 32, 2)];
        for (service, number, node) in services {
            let is_ready = number != 32;
            put_container(&mut desired, &front, (service, number), "c", "10.0.1.9", is_ready);
            let endpoint = desired.endpoints.get_mut(&(front.clone(), id(number))).unwrap();
            Arc::make_mut(endpoint).node = id(node);
        }
        let desired = Arc::new(desired);
        let ready = |nodes: &[usize]| {
            let avoiding = desired.avoiding(&nodes.iter().map(|node| id(*node)).collect());
            let is_ready = |number: &usize| avoiding.endpoints[&(front.clone(), id(*number))].is_ready;
            [11, 12, 21, 31, 32].into_iter().filter(is_ready).collect::<Vec<_>>()
        };
        assert_eq!(ready(&[]), [11, 12, 21, 31]);
        assert_eq!(ready(&[1]), [12, 21, 31], "the others have nobody else");
        assert_eq!(ready(&[2]), [11, 21, 31]);
        assert_eq!(ready(&[1, 2]), [11, 12, 21, 31], "all are as good as none");
        assert!(Arc::ptr_eq(&desired, &desired.avoiding(&BTreeSet::new())));
    }
}
