//! What managers have told a node, as the difference from what was said before: of a large network, one container comes or goes.

use crate::Wanted;
use crate::wanted::{Difference, differences};
use model::{EndpointRecord, KeysRecord, Network, NetworkId, NodeId, NodeRecord, ServiceId, ServiceRecord, TaskId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct News {
    data_path: IpAddr,
    port: u16,
    networks: Part<NetworkId, Network>,
    services: Part<(NetworkId, ServiceId), ServiceRecord>,
    endpoints: Part<(NetworkId, TaskId), EndpointRecord>,
    keys: Part<NetworkId, KeysRecord>,
    nodes: Part<(NetworkId, NodeId), NodeRecord>,
    /// All of them: most nodes have none.
    #[serde(default)]
    outward: BTreeSet<(NetworkId, IpAddr)>,
    #[serde(default)]
    mapped_hosts_dir: Option<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Part<K, V> {
    put: Vec<(K, Arc<V>)>,
    gone: Vec<K>,
}

// === impl News ===

impl News {
    pub(super) fn between(before: &Wanted, now: &Wanted) -> News {
        News {
            data_path: now.data_path,
            port: now.port,
            networks: Part::between(&before.networks, &now.networks),
            services: Part::between(&before.services, &now.services),
            endpoints: Part::between(&before.endpoints, &now.endpoints),
            keys: Part::between(&before.keys, &now.keys),
            nodes: Part::between(&before.nodes, &now.nodes),
            outward: now.outward.clone(),
            mapped_hosts_dir: now.mapped_hosts_dir.clone(),
        }
    }

    pub(super) fn apply(self, wanted: &mut Wanted) {
        (wanted.data_path, wanted.port) = (self.data_path, self.port);
        self.networks.apply(&mut wanted.networks);
        self.services.apply(&mut wanted.services);
        self.endpoints.apply(&mut wanted.endpoints);
        self.keys.apply(&mut wanted.keys);
        self.nodes.apply(&mut wanted.nodes);
        wanted.outward = self.outward;
        wanted.mapped_hosts_dir = self.mapped_hosts_dir;
    }
}

// === impl Part ===

impl<K: Ord + Clone, V: Eq> Part<K, V> {
    fn between(before: &BTreeMap<K, Arc<V>>, now: &BTreeMap<K, Arc<V>>) -> Part<K, V> {
        let (mut put, mut gone) = (Vec::new(), Vec::new());
        for Difference { key, new, .. } in differences(Some(before), now) {
            match new {
                Some(value) => put.push((key.clone(), Arc::clone(value))),
                None => gone.push(key.clone()),
            }
        }
        Part { put, gone }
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
    use crate::testing::{nothing, put_container, put_network, put_service};

    #[test]
    fn the_difference_makes_one_of_the_other() {
        let mut before = nothing();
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
        now.endpoints.retain(|(_, task), _| *task != crate::testing::id(11));
        now.port = 4000;
        now.mapped_hosts_dir = Some("/var/lib/docker/containers".into());
        now.outward.insert((back, "10.0.2.9".parse().unwrap()));

        let size = |news: &News| (news.endpoints.put.len(), news.endpoints.gone.len(), news.networks.put.len());
        for (from, to, expected) in [(&before, &now, (3, 1, 1)), (&now, &before, (2, 2, 0)), (&now, &now, (0, 0, 0))] {
            let news = News::between(from, to);
            assert_eq!(size(&news), expected);
            let bytes = rmp_serde::to_vec_named(&news).unwrap();
            let mut made = from.clone();
            rmp_serde::from_slice::<News>(&bytes).unwrap().apply(&mut made);
            assert_eq!(made, *to);
        }
    }
}
