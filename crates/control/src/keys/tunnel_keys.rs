//! Decides the next step in the key rotation for encrypted networks (see `key_ring`).
//!
//! One key ring serves all networks. The ring itself stays on the managers. Each network's keys are derived from the
//! ring and sent only to the nodes on that network.

use crate::keys::key_ring::{KeyReport, KeyRing, ROTATION_INTERVAL, RotationStep, apply_to_keys, elapsed};
use model::{Cluster, EncryptionStage, Network, NodeId, NodeState, Timestamp};
use std::collections::BTreeSet;
use store::{ObjectId, Snapshot};

/// Returns true if the network's nodes need keys, because of its own option or the policy `encryption=all`.
pub fn has_keys(cluster: &Cluster, network: &Network) -> bool {
    network.spec.is_encrypted() || cluster.encryption != EncryptionStage::Off
}

/// Returns the next rotation step, if one is due. `held` returns the keys that a node reports. These reports travel by
/// gossip, so a node without gossip has an empty report. A step waits for such a node until `ACK_TIMEOUT`, as it does
/// for an unresponsive node.
pub fn next_step(state: &Snapshot, held: impl Fn(&NodeId) -> KeyReport, now: Timestamp) -> Option<RotationStep> {
    let cluster = state.cluster()?;
    // A swarm of the first release needs no keys until it has a network.
    if cluster.newest_vni.is_none() && !cluster.spec.policy.encrypts_all {
        return None;
    }
    let ring = &cluster.tunnel_keys;
    let (staged, age) = (elapsed(ring.staged_at, now), elapsed(ring.since, now));
    let is_used = || state.networks().any(|network| has_keys(cluster, network));
    // Create the first key even if no network is encrypted yet, so that no container has to wait for the key.
    let is_due = ring.keys.is_empty() || (ring.asked || age >= ROTATION_INTERVAL) && is_used();
    let ring = KeyRing { keys: &ring.keys, staged, age };
    // The iterator is lazy, so the nodes are looked up only while a rotation is waiting for their reports.
    let reported = std::iter::once_with(|| nodes_with_keys(state, cluster)).flatten().map(|node| held(&node));
    ring.next_step(reported, is_due)
}

/// Returns the ready nodes that have a task on a network with keys. If the ingress network or an attachable network has
/// keys, returns all ready nodes.
fn nodes_with_keys(state: &Snapshot, cluster: &Cluster) -> BTreeSet<NodeId> {
    let networks = || state.networks().filter(|network| has_keys(cluster, network));
    let is_ready = |id: &NodeId| state.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
    if networks().any(|network| network.spec.attachable || network.spec.ingress) {
        return state.nodes().map(|node| node.id.clone()).filter(is_ready).collect::<BTreeSet<_>>();
    }
    let on = |network: &Network| -> Vec<NodeId> {
        let id = ObjectId::from(&network.id);
        let tasks =
            state.users_of(&id).filter_map(|user| if let ObjectId::Task(id) = user { state.task(id) } else { None });
        tasks.filter_map(|task| task.node_id.clone()).collect()
    };
    networks().flat_map(|network| on(network)).filter(is_ready).collect()
}

/// Returns the cluster after a rotation step. `key` is used only by the step that creates a key.
pub fn apply_step(cluster: &Cluster, step: RotationStep, key: [u8; 32], now: Timestamp) -> Cluster {
    let mut next = cluster.clone();
    let ring = &mut next.tunnel_keys;
    let is_first = ring.keys.is_empty();
    apply_to_keys(&mut ring.keys, step, key);
    match step {
        RotationStep::Stage => (ring.asked, ring.staged_at) = (false, now),
        RotationStep::Activate | RotationStep::Retire => {}
    }
    if is_first || step == RotationStep::Activate {
        ring.since = now;
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::key_ring::{ACK_TIMEOUT, MAX_KEYS};
    use model::testing::{self, id};
    use model::{Attachment, NetworkSpec, Node, NodeStatus, SharedKey, Task, TunnelKeys, Vni};
    use std::time::Duration;
    use store::{Object, Store, Transaction};

    const T0: Timestamp = Timestamp(1_700_000_000_000_000_000);

    fn cluster(keys: &[u32]) -> Cluster {
        let keys = keys.iter().map(|id| SharedKey { id: *id, key: [0; 32] }).collect();
        let tunnel_keys = TunnelKeys { keys, since: T0, staged_at: T0, asked: false };
        Cluster { newest_vni: Some(Vni::FIRST), tunnel_keys, ..testing::cluster() }
    }

    fn network(is_encrypted: bool) -> Network {
        let mut network = testing::network("front");
        network.spec.options.extend(is_encrypted.then(|| (NetworkSpec::ENCRYPTED.into(), String::new())));
        network
    }

    /// Returns nodes 1 to 3 with one task each. Node 2 is down, and the task on node 3 has no network.
    fn nodes() -> Vec<Object> {
        let mut objects = Vec::new();
        for n in 1..=3 {
            let state = if n == 2 { NodeState::Down } else { NodeState::Ready };
            objects.push(
                Node { id: id(n), status: NodeStatus { state, ..Default::default() }, ..testing::node("h") }.into(),
            );
            let on = Attachment { network: network(true).id, addresses: Vec::new(), aliases: Vec::new() };
            let attachments = if n == 3 { Vec::new() } else { vec![on] };
            objects.push(Task { id: id(10 + n), slot: n, node_id: Some(id(n)), attachments, ..testing::task() }.into());
        }
        objects
    }

    fn state(objects: impl IntoIterator<Item = Object>) -> Snapshot {
        let store = Store::new();
        let changes = objects.into_iter().map(store::Change::Put).collect();
        store.apply(1, &Transaction { changes, ..Transaction::new(T0) }).unwrap();
        store.snapshot()
    }

    /// Returns the next step when every node on the network reports these keys.
    fn step(cluster: &Cluster, network: Network, reported: &[u32], later: Duration) -> Option<RotationStep> {
        let state = state([cluster.clone().into(), network.into()].into_iter().chain(nodes()));
        let held = |node: &NodeId| {
            assert_eq!(*node, id(1), "the other nodes are down or need no keys");
            KeyReport { installed: reported.to_vec(), primary: reported.first().copied(), exhausted: None }
        };
        next_step(&state, held, T0.plus(later))
    }

    // Promise: network-keys
    #[test]
    fn first_key_is_created_in_advance() {
        let minute = Duration::from_secs(60);
        let old = Cluster { newest_vni: None, ..cluster(&[]) };
        assert_eq!(
            step(&old, network(false), &[], minute),
            None,
            "a manager without network support would drop the key"
        );
        assert_eq!(step(&cluster(&[]), network(false), &[], minute), Some(RotationStep::Stage));
        let first = apply_step(&cluster(&[]), RotationStep::Stage, [9; 32], T0.plus(minute)).tunnel_keys;
        assert_eq!((first.keys.len(), first.since), (1, T0.plus(minute)));
        assert_eq!(step(&cluster(&[1]), network(false), &[], ROTATION_INTERVAL), None, "no network uses the key");
        assert_eq!(step(&cluster(&[1]), network(true), &[], ROTATION_INTERVAL), Some(RotationStep::Stage));
    }

    // Promise: network-keys
    #[test]
    fn step_waits_for_network_members_or_timeout() {
        let minute = Duration::from_secs(60);
        type Case<'a> = (&'a [u32], &'a [u32], Duration, Option<RotationStep>);
        let cases: [Case<'_>; 8] = [
            (&[1], &[1], minute, None),
            (&[1, 2], &[1], minute, None),
            (&[1, 2], &[], ACK_TIMEOUT, Some(RotationStep::Activate)),
            (&[1, 2], &[1, 2], minute, Some(RotationStep::Activate)),
            (&[2, 1], &[1, 2], minute, None),
            (&[2, 1], &[1, 2], ACK_TIMEOUT, Some(RotationStep::Retire)),
            (&[2, 1], &[2, 1], minute, Some(RotationStep::Retire)),
            (&[2], &[2], minute, None),
        ];
        for (keys, reported, later, expected) in cases {
            assert_eq!(
                step(&cluster(keys), network(true), reported, later),
                expected,
                "{keys:?} {reported:?} {later:?}"
            );
        }
    }

    #[test]
    fn policy_rotates_keys_and_waits_for_all_ready_nodes() {
        let mut first = Cluster { newest_vni: None, ..cluster(&[]) };
        first.spec.policy.encrypts_all = true;
        assert_eq!(step(&first, network(false), &[], Duration::ZERO), Some(RotationStep::Stage));
        let required = |keys: &[u32]| Cluster { encryption: EncryptionStage::Required, ..cluster(keys) };
        assert_eq!(step(&required(&[1]), network(false), &[1], ROTATION_INTERVAL), Some(RotationStep::Stage));

        let mut ingress = network(false);
        ingress.spec.ingress = true;
        let state = state([required(&[1, 2]).into(), ingress.into()].into_iter().chain(nodes()));
        for (lagging, expected) in [(3, None), (2, Some(RotationStep::Activate))] {
            let held = |node: &NodeId| {
                let installed = if *node == id(lagging) { vec![1] } else { vec![1, 2] };
                KeyReport { installed, primary: Some(1), exhausted: None }
            };
            assert_eq!(next_step(&state, held, T0), expected, "node {lagging} lacks the key");
        }
    }

    // Promise: network-keys
    #[test]
    fn requested_rotation_runs_exactly_once() {
        let mut cluster = cluster(&[1]);
        cluster.tunnel_keys.asked = true;
        let ids = |cluster: &Cluster| cluster.tunnel_keys.keys.iter().map(|key| key.id).collect::<Vec<_>>();
        let mut orders = Vec::new();
        while let Some(step) = step(&cluster, network(true), &ids(&cluster), Duration::ZERO) {
            cluster = apply_step(&cluster, step, [9; 32], T0);
            assert!(cluster.tunnel_keys.keys.len() <= MAX_KEYS);
            orders.push(ids(&cluster));
        }
        assert_eq!(orders, [vec![1, 2], vec![2, 1], vec![2]]);
    }
}
