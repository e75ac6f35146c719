//! The forwarding table of an encrypted tunnel.

use crate::Mac;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Maps the MAC addresses of a network's remote containers to their nodes.
#[derive(Debug, Default)]
pub(super) struct Peers {
    nodes: BTreeMap<Mac, IpAddr>,
    /// The number of containers on each node.
    counts: BTreeMap<IpAddr, usize>,
}

// === impl Peers ===

impl Peers {
    pub(super) fn put(&mut self, mac: Mac, node: IpAddr) {
        self.remove(mac);
        self.nodes.insert(mac, node);
        *self.counts.entry(node).or_default() += 1;
    }

    pub(super) fn remove(&mut self, mac: Mac) {
        let Some(node) = self.nodes.remove(&mac) else { return };
        let left = self.counts.get_mut(&node).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if left == 0 {
            self.counts.remove(&node);
        }
    }

    /// Returns the node that hosts a container.
    pub(super) fn node(&self, mac: Mac) -> Option<IpAddr> {
        self.nodes.get(&mac).copied()
    }

    /// Returns the nodes that have a container on the network.
    pub(super) fn nodes(&self) -> impl Iterator<Item = IpAddr> {
        self.counts.keys().copied()
    }

    /// Returns the number of those nodes.
    pub(super) fn count(&self) -> usize {
        self.counts.len()
    }

    /// Returns true if the node has a container on the network.
    pub(super) fn has(&self, node: IpAddr) -> bool {
        self.counts.contains_key(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_peer_while_it_has_a_container() {
        let [one, two]: [IpAddr; 2] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().unwrap());
        let [a, b] = [1, 2].map(|n| Mac([2, 0, 0, 0, 0, n]));
        let mut peers = Peers::default();
        peers.put(a, one);
        peers.put(b, one);
        peers.put(b, two);
        assert_eq!((peers.node(a), peers.node(b)), (Some(one), Some(two)));
        peers.remove(a);
        peers.remove(a);
        assert_eq!((peers.has(one), peers.has(two), peers.node(a)), (false, true, None));
    }
}
