//! Incremental updates of the desired network state, which a daemon sends to the data path process. In a large network,
//! a typical update adds or removes one container.

use crate::DesiredNetworks;
use crate::desired::{Difference, differences};
use model::{
    EncryptionStage, KeysRecord, Network, NetworkId, NodeId, NodeRecord, PackedEndpoint, ServiceId, ServiceRecord,
    TaskId,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DesiredUpdate {
    data_path: IpAddr,
    port: u16,
    #[serde(default)]
    encryption: EncryptionStage,
    networks: MapDelta<NetworkId, Network>,
    services: MapDelta<(NetworkId, ServiceId), ServiceRecord>,
    endpoints: EndpointDelta,
    keys: MapDelta<NetworkId, KeysRecord>,
    nodes: MapDelta<(NetworkId, NodeId), NodeRecord>,
    /// The whole of [`DesiredNetworks::has_egress`], not a delta. It is empty on most nodes.
    #[serde(default)]
    outward: BTreeSet<(NetworkId, IpAddr)>,
    #[serde(default, rename = "mapped_hosts_dir")]
    hosts_dir: Option<PathBuf>,
    /// Whether another part follows. The state takes effect only after the last part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_more: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct EndpointDelta {
    put: Vec<((NetworkId, TaskId), PackedEndpoint)>,
    gone: Vec<(NetworkId, TaskId)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct MapDelta<K, V> {
    put: Vec<(K, Arc<V>)>,
    gone: Vec<K>,
}

// === impl DesiredUpdate ===

impl DesiredUpdate {
    /// Returns the update from `before` to `now` in one or more parts, each with at most `max_endpoints` endpoints.
    pub(super) fn parts(
        before: &DesiredNetworks,
        now: &DesiredNetworks,
        max_endpoints: usize,
    ) -> impl Iterator<Item = DesiredUpdate> + use<> {
        let mut changes = now.endpoints.changes_from(&before.endpoints).into_iter();
        let empty = DesiredNetworks::empty(now.data_path, now.port);
        let mut last = Some(DesiredUpdate::without_endpoints(before, now));
        std::iter::from_fn(move || {
            let mut part = if changes.len() > max_endpoints {
                DesiredUpdate { has_more: true, ..DesiredUpdate::without_endpoints(&empty, &empty) }
            } else {
                last.take()?
            };
            let key = |endpoint: &PackedEndpoint| (endpoint.network.clone(), endpoint.task());
            for (old, new) in changes.by_ref().take(max_endpoints) {
                match new {
                    Some(new) => part.endpoints.put.push((key(&new), new)),
                    None => part.endpoints.gone.extend(old.as_ref().map(key)),
                }
            }
            Some(part)
        })
    }

    /// Returns the update of everything except the endpoints.
    pub(super) fn without_endpoints(before: &DesiredNetworks, now: &DesiredNetworks) -> DesiredUpdate {
        DesiredUpdate {
            data_path: now.data_path,
            port: now.port,
            encryption: now.encryption,
            networks: MapDelta::between(&before.networks, &now.networks),
            services: MapDelta::between(&before.services, &now.services),
            endpoints: EndpointDelta::default(),
            keys: MapDelta::between(&before.keys, &now.keys),
            nodes: MapDelta::between(&before.nodes, &now.nodes),
            outward: now.has_egress.clone(),
            hosts_dir: now.hosts_dir.clone(),
            has_more: false,
        }
    }

    /// Deduplicates endpoints: if `current` has an identical endpoint, the update reuses that allocation.
    ///
    /// A restarted daemon resends every endpoint, but the DNS server keeps its existing copy of each unchanged
    /// endpoint. Without sharing, the process would permanently hold two copies of those endpoints.
    pub(super) fn share_endpoints(&mut self, current: &DesiredNetworks) {
        for ((network, task), endpoint) in &mut self.endpoints.put {
            if let Some(known) = current.endpoints.get(network, task)
                && *known == *endpoint
            {
                endpoint.clone_from(known);
            }
        }
    }

    pub(super) fn apply(self, desired: &mut DesiredNetworks) {
        (desired.data_path, desired.port, desired.encryption) = (self.data_path, self.port, self.encryption);
        self.networks.apply(&mut desired.networks);
        self.services.apply(&mut desired.services);
        self.endpoints.gone.iter().for_each(|(network, task)| desired.endpoints.remove(network, task));
        desired.endpoints.extend(self.endpoints.put.into_iter().map(|(_, endpoint)| endpoint));
        self.keys.apply(&mut desired.keys);
        self.nodes.apply(&mut desired.nodes);
        desired.has_egress = self.outward;
        desired.hosts_dir = self.hosts_dir;
    }
}

// === impl MapDelta ===

impl<K: Ord + Clone, V: Eq> MapDelta<K, V> {
    fn between(before: &BTreeMap<K, Arc<V>>, now: &BTreeMap<K, Arc<V>>) -> MapDelta<K, V> {
        let (mut put, mut gone) = (Vec::new(), Vec::new());
        for Difference { key, new, .. } in differences(Some(before), now) {
            match new {
                Some(value) => put.push((key.clone(), Arc::clone(value))),
                None => gone.push(key.clone()),
            }
        }
        MapDelta { put, gone }
    }

    fn apply(self, to: &mut BTreeMap<K, Arc<V>>) {
        for key in &self.gone {
            to.remove(key);
        }
        to.extend(self.put);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{no_networks, put_container, put_network, put_service};

    #[test]
    fn update_reproduces_the_new_state() {
        let mut before = no_networks();
        let front = put_network(&mut before, 1, "front", "10.0.1.0/24");
        put_service(&mut before, &front, 1, "web", "10.0.1.2");
        for number in [11, 12, 14] {
            put_container(&mut before, &front, (1, number), "c", "10.0.1.9", true);
        }
        let mut now = before.clone();
        let back = put_network(&mut now, 2, "back", "10.0.2.0/24");
        put_container(&mut now, &front, (1, 13), "c", "10.0.1.10", true);
        put_container(&mut now, &front, (1, 12), "c", "10.0.1.11", true);
        put_container(&mut now, &back, (1, 15), "c", "10.0.2.9", true);
        now.endpoints.remove(&front, &crate::testing::id(11));
        now.port = 4000;
        now.encryption = EncryptionStage::Sending;
        now.hosts_dir = Some("/var/lib/docker/containers".into());
        now.has_egress.insert((back, "10.0.2.9".parse().unwrap()));

        let size = |update: &DesiredUpdate| {
            (update.endpoints.put.len(), update.endpoints.gone.len(), update.networks.put.len())
        };
        for (from, to, expected) in [(&before, &now, (3, 1, 1)), (&now, &before, (2, 2, 0)), (&now, &now, (0, 0, 0))] {
            let whole: Vec<_> = DesiredUpdate::parts(from, to, usize::MAX).map(|update| size(&update)).collect();
            assert_eq!(whole, [expected]);
            for max_endpoints in 1..=5 {
                let mut applied = from.clone();
                for part in DesiredUpdate::parts(from, to, max_endpoints) {
                    assert!(part.endpoints.put.len() + part.endpoints.gone.len() <= max_endpoints);
                    let bytes = model::persisted::encode(&part).unwrap();
                    model::persisted::decode::<DesiredUpdate>(&bytes).unwrap().apply(&mut applied);
                    assert_eq!(part.has_more, applied != *to);
                }
                assert_eq!(applied, *to);
            }
        }
    }
}
