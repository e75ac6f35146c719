//! The desired network state that a node receives from the managers.

use crate::endpoints::EndpointTable;
use model::{
    EncryptionStage, EndpointRecord, KeysRecord, Network, NetworkId, NodeId, NodeRecord, PackedEndpoint, ServiceId,
    ServiceRecord,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The networks that this node's containers are attached to, and their members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredNetworks {
    /// This node's data path address, to which other nodes send tunnel packets. It may belong to a NAT router.
    pub data_path: IpAddr,
    /// The UDP port for tunnel packets, the same on every node.
    pub port: u16,
    /// The encryption of the ingress network, and of the networks without the option `encrypted`.
    pub encryption: EncryptionStage,
    /// The networks by ID.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// The services on each network.
    pub services: BTreeMap<(NetworkId, ServiceId), Arc<ServiceRecord>>,
    /// The containers on each network, including this node's.
    pub endpoints: EndpointTable,
    /// The keys of encrypted networks, and of all networks unless `encryption` is `Off`.
    pub keys: BTreeMap<NetworkId, Arc<KeysRecord>>,
    /// All nodes of the swarm, as members of the ingress network.
    pub nodes: BTreeMap<(NetworkId, NodeId), Arc<NodeRecord>>,
    /// The local containers that are on an internal network but have external connectivity through another engine
    /// network. Each entry is the internal network and the container's address on it.
    pub has_egress: BTreeSet<(NetworkId, IpAddr)>,
    /// The engine's `containers` directory, which has the containers' hosts files.
    pub hosts_dir: Option<PathBuf>,
}

/// A record that differs between two maps.
pub(crate) struct Difference<'a, K, T> {
    pub(crate) key: &'a K,
    pub(crate) old: Option<&'a Arc<T>>,
    pub(crate) new: Option<&'a Arc<T>>,
}

/// Returns the records that differ, in one pass over both maps. If two entries point to the same record, their keys are
/// assumed to be equal. Each record must therefore contain its own key.
pub(crate) fn differences<'a, K: Ord, T: Eq>(
    old: Option<&'a BTreeMap<K, Arc<T>>>,
    new: &'a BTreeMap<K, Arc<T>>,
) -> Vec<Difference<'a, K, T>> {
    let mut found = Vec::new();
    let mut old = old.into_iter().flatten().peekable();
    for (key, record) in new {
        // Most records are unchanged, and comparing pointers avoids the cache misses of comparing keys.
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
    /// Creates a state without networks.
    pub fn empty(data_path: IpAddr, port: u16) -> DesiredNetworks {
        DesiredNetworks {
            data_path,
            port,
            encryption: EncryptionStage::Off,
            networks: BTreeMap::new(),
            services: BTreeMap::new(),
            endpoints: EndpointTable::default(),
            keys: BTreeMap::new(),
            nodes: BTreeMap::new(),
            has_egress: BTreeSet::new(),
            hosts_dir: None,
        }
    }

    /// Returns a copy in which containers on these nodes get no new connections, as long as their service has ready
    /// containers elsewhere.
    pub fn avoiding(self: &Arc<Self>, nodes: &BTreeSet<NodeId>) -> Arc<DesiredNetworks> {
        let mut desired = Arc::clone(self);
        if nodes.is_empty() {
            return desired;
        }
        let (mut avoided, mut others) = (Vec::new(), BTreeSet::new());
        for endpoint in self.endpoints.values().filter(|endpoint| endpoint.is_ready) {
            if nodes.contains(endpoint.node()) {
                avoided.push(endpoint);
            } else {
                others.insert((&endpoint.network, &endpoint.service));
            }
        }
        for endpoint in avoided.into_iter().filter(|e| others.contains(&(&e.network, &e.service))) {
            let endpoint = EndpointRecord { is_ready: false, ..endpoint.unpack() };
            Arc::make_mut(&mut desired).endpoints.insert(endpoint.into());
        }
        desired
    }

    /// Returns the data path addresses of the other known nodes, possibly with duplicates.
    pub(crate) fn peer_addresses(&self) -> impl Iterator<Item = IpAddr> {
        // Without an ingress network, nodes are known only through their containers.
        let nodes =
            self.nodes.values().map(|node| node.data_path).chain(self.endpoints.values().map(|e| e.data_path()));
        nodes.filter(|node| node.is_ipv4() == self.data_path.is_ipv4() && *node != self.data_path)
    }

    /// Returns the containers on a network.
    pub fn endpoints_on(&self, network: &NetworkId) -> impl Iterator<Item = &PackedEndpoint> {
        self.endpoints.on(network)
    }

    /// Returns true if the address belongs to a task on this node. The network driver grants such an address without
    /// asking the allocator.
    pub fn is_local_task_address(&self, network: &NetworkId, address: IpAddr) -> bool {
        let is_here = |e: &PackedEndpoint| !e.is_standalone && e.data_path() == self.data_path;
        self.endpoints_on(network).any(|endpoint| is_here(endpoint) && endpoint.addresses().contains(&address))
    }

    /// Returns true if the address belongs to a ready container on this node.
    pub(crate) fn is_ready_local_address(&self, network: &NetworkId, address: IpAddr) -> bool {
        let is_serving = |e: &PackedEndpoint| e.is_ready && e.data_path() == self.data_path;
        self.endpoints_on(network).any(|endpoint| is_serving(endpoint) && endpoint.addresses().contains(&address))
    }

    /// Returns true if any service on the ingress network has published ports or reverse proxy routes. With
    /// encryption, the network is always in use, because its tunnel keeps a path open between every pair of nodes. So
    /// is an internal one, whose rules must exist before its first container and after its last.
    pub(crate) fn uses_ingress(&self, ingress: &NetworkId) -> bool {
        self.encryption != EncryptionStage::Off
            || self.has_internal_ingress()
            || self.services_on(ingress).any(|service| !service.ports.is_empty() || service.has_routes)
    }

    /// Returns true if containers may only answer on the ingress network, as in a rehearsal.
    pub(crate) fn has_internal_ingress(&self) -> bool {
        self.networks.values().any(|network| network.spec.ingress && network.spec.internal)
    }

    /// Returns true if a container of this node must be kept from the outside.
    pub(crate) fn isolates_containers(&self) -> bool {
        let ingress = self.networks.values().filter(|network| network.spec.ingress);
        let mut endpoints = ingress.flat_map(|network| self.endpoints_on(&network.id));
        self.has_internal_ingress() || endpoints.any(|own| own.is_confined && own.data_path() == self.data_path)
    }

    /// Returns a network that lacks the keys that `encryption` needs.
    pub(crate) fn network_without_keys(&self) -> Option<&NetworkId> {
        let lacks_keys = |network: &&NetworkId| self.keys.get(*network).is_none_or(|of| of.keys.is_empty());
        if self.encryption == EncryptionStage::Off { None } else { self.networks.keys().find(lacks_keys) }
    }

    /// Returns the services on a network.
    pub fn services_on(&self, network: &NetworkId) -> impl Iterator<Item = &Arc<ServiceRecord>> {
        self.services.values().filter(move |s| s.network == *network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{edit_container, id, no_networks, put_container, put_network};

    // Promise: rollout-lost
    #[test]
    fn nodes_are_avoided_only_if_others_are_ready() {
        let mut desired = no_networks();
        let front = put_network(&mut desired, 1, "front", "10.0.1.0/24");
        let services = [(1, 11, 1), (1, 12, 2), (2, 21, 1), (3, 31, 1), (3, 32, 2)];
        for (service, number, node) in services {
            let is_ready = number != 32;
            put_container(&mut desired, &front, (service, number), "c", "10.0.1.9", is_ready);
            edit_container(&mut desired, &front, number, |record| record.node = id(node));
        }
        let desired = Arc::new(desired);
        let ready = |nodes: &[usize]| {
            let avoiding = desired.avoiding(&nodes.iter().map(|node| id(*node)).collect());
            let is_ready = |number: &usize| avoiding.endpoints.get(&front, &id(*number)).unwrap().is_ready;
            [11, 12, 21, 31, 32].into_iter().filter(is_ready).collect::<Vec<_>>()
        };
        assert_eq!(ready(&[]), [11, 12, 21, 31]);
        assert_eq!(ready(&[1]), [12, 21, 31], "services 2 and 3 have no other ready task");
        assert_eq!(ready(&[2]), [11, 21, 31]);
        assert_eq!(ready(&[1, 2]), [11, 12, 21, 31], "avoiding all nodes has no effect");
        assert!(Arc::ptr_eq(&desired, &desired.avoiding(&BTreeSet::new())));
    }
}
