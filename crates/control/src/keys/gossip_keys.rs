//! Decides the next step in the rotation of the gossip encryption keys. A rotation stages a new key, makes it the
//! primary (encrypting) key, and then retires the old key (see `key_ring`).

use crate::keys::key_ring::{KeyReport, KeyRing, ROTATION_INTERVAL, RotationStep, apply_to_keys, elapsed, newest_id};
use model::{Cluster, NodeId, NodeState, SharedKey, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// A node reports a key as exhausted when it has encrypted too much data with it. Such reports are ignored until the
/// key reaches this age, so that nodes cannot force rapid rotations.
const MIN_AGE_IF_EXHAUSTED: Duration = Duration::from_secs(600);

/// Returns the next rotation step, if one is due. The order of the cluster's keys shows how far the rotation has
/// progressed. `held` returns the keys that a node reports, or `None` for a node that does not take part in gossip and
/// therefore needs no key.
pub fn next_step(
    state: &Snapshot,
    held: impl Fn(&NodeId) -> Option<KeyReport>,
    now: Timestamp,
) -> Option<RotationStep> {
    let cluster = state.cluster()?;
    let first = cluster.gossip_keys.first()?;
    let ready = || state.nodes().filter(|n| n.status.state == NodeState::Ready).filter_map(|n| held(&n.id));
    let rotation = &cluster.security.gossip_rotation;
    let (staged, age) = (elapsed(rotation.staged_at, now), elapsed(primary_since(cluster), now));
    let is_exhausted = || ready().any(|node| node.exhausted == Some(first.id));
    let is_due = rotation.asked || age >= ROTATION_INTERVAL || (age >= MIN_AGE_IF_EXHAUSTED && is_exhausted());
    KeyRing { keys: &cluster.gossip_keys, staged, age }.next_step(ready(), is_due)
}

/// Returns the cluster after a rotation step. `key` is used only by the step that creates a key.
pub fn apply_step(cluster: &Cluster, step: RotationStep, key: [u8; 32], now: Timestamp) -> Cluster {
    let mut next = cluster.clone();
    apply_to_keys(&mut next.gossip_keys, step, key);
    match step {
        RotationStep::Stage => {
            (next.security.gossip_rotation.asked, next.security.gossip_rotation.staged_at) = (false, now)
        }
        RotationStep::Activate => next.security.gossip_key_since = now,
        RotationStep::Retire => {}
    }
    next
}

/// Returns the time at which the current primary key was activated.
fn primary_since(cluster: &Cluster) -> Timestamp {
    cluster.security.gossip_key_since.max(cluster.meta.created_at)
}

/// Returns true if the keys that a manager sent may replace a node's keys. A lagging manager has older keys, which
/// would cut the node off from peers that have already rotated.
pub fn may_replace(have: &[SharedKey], sent: &[SharedKey]) -> bool {
    let age = |keys: &[SharedKey]| (newest_id(keys), keys.first().map_or(0, |k| k.id));
    !sent.is_empty() && age(sent) >= age(have)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::key_ring::{ACK_TIMEOUT, MAX_KEYS};
    use model::testing::{self, id};
    use model::{CustomJoinToken, Node, NodeStatus, Role};
    use store::{Store, Transaction};

    const T0: Timestamp = Timestamp(1_700_000_000_000_000_000);

    /// The keys that each node reports, by node number.
    type Reports<'a> = &'a [(u64, KeyReport)];

    fn key(id: u32) -> SharedKey {
        SharedKey { id, key: [id as u8; 32] }
    }

    fn node(n: u64, state: NodeState) -> Node {
        Node { id: id(n), status: NodeStatus { state, ..Default::default() }, ..testing::node("h1") }
    }

    fn cluster(keys: &[u32]) -> Cluster {
        let mut cluster = testing::cluster();
        cluster.gossip_keys = keys.iter().map(|n| key(*n)).collect();
        cluster.security.gossip_key_since = T0;
        cluster
    }

    fn state(cluster: &Cluster, nodes: &[Node]) -> Snapshot {
        let store = Store::new();
        let mut tx = Transaction::new(T0);
        tx.create(cluster.clone());
        nodes.iter().for_each(|n| _ = tx.create(n.clone()));
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    /// Returns the report of a node that has these keys and encrypts with the first.
    fn has(keys: &[u32]) -> KeyReport {
        KeyReport { installed: keys.to_vec(), primary: keys.first().copied(), exhausted: None }
    }

    /// Returns the next step when only these nodes report keys.
    fn step(state: &Snapshot, reports: Reports<'_>, now: Timestamp) -> Option<RotationStep> {
        let held =
            |node: &NodeId| reports.iter().find(|(n, _)| id::<NodeId>(*n) == *node).map(|(_, held)| held.clone());
        next_step(state, |node| Some(held(node).unwrap_or_default()), now)
    }

    /// A clock that is ahead makes a rotation due, and makes valid tokens look expired.
    #[test]
    fn rotation_deletes_no_join_token() {
        let token = CustomJoinToken {
            role: Role::Worker,
            digest: [0; 32],
            created_at: T0,
            expires_at: Some(T0),
            uses_left: None,
            labels: Default::default(),
            root_digest: String::new(),
        };
        let mut before = cluster(&[1]);
        before.security.tokens.insert("ci".into(), token);
        for apply in [apply_step, crate::keys::tunnel_keys::apply_step] {
            let after = apply(&before, RotationStep::Stage, [2; 32], T0.plus(ROTATION_INTERVAL));
            assert_eq!(after.security.tokens, before.security.tokens);
        }
    }

    // Promise: gossip-keys
    #[test]
    fn step_waits_for_all_nodes_or_timeout() {
        use NodeState::{Down, Ready};
        let two = [node(1, Ready), node(2, Ready), node(3, Down)];
        let minute = Duration::from_secs(60);
        type Case<'a> = (&'a str, &'a [u32], Reports<'a>, Duration, Option<RotationStep>);
        let cases: [Case<'_>; 9] = [
            ("single fresh key", &[1], &[], minute, None),
            ("key has expired", &[1], &[], ROTATION_INTERVAL, Some(RotationStep::Stage)),
            ("staged key has not reached all nodes", &[1, 2], &[(1, has(&[1, 2])), (2, has(&[1]))], minute, None),
            ("a node without a report is awaited", &[1, 2], &[(1, has(&[1, 2]))], minute, None),
            (
                "all ready nodes have the staged key",
                &[1, 2],
                &[(1, has(&[1, 2])), (2, has(&[1, 2]))],
                minute,
                Some(RotationStep::Activate),
            ),
            ("distribution timed out", &[1, 2], &[], ACK_TIMEOUT, Some(RotationStep::Activate)),
            ("a node still encrypts with the old key", &[2, 1], &[(1, has(&[2, 1])), (2, has(&[1, 2]))], minute, None),
            (
                "all nodes encrypt with the new key",
                &[2, 1],
                &[(1, has(&[2, 1])), (2, has(&[2]))],
                minute,
                Some(RotationStep::Retire),
            ),
            ("switch timed out", &[2, 1], &[], ACK_TIMEOUT, Some(RotationStep::Retire)),
        ];
        for (case, held, reports, later, expected) in cases {
            let mut cluster = cluster(held);
            cluster.security.gossip_rotation.staged_at = T0;
            assert_eq!(step(&state(&cluster, &two), reports, T0.plus(later)), expected, "{case}");
        }
        let mut cluster = cluster(&[1, 2]);
        cluster.security.gossip_rotation.staged_at = T0;
        let one = |node: &NodeId| (*node == id(1)).then(|| has(&[1, 2]));
        let found = next_step(&state(&cluster, &two), one, T0.plus(minute));
        assert_eq!(found, Some(RotationStep::Activate), "nodes outside gossip are not awaited");
    }

    // Promise: gossip-back
    #[test]
    fn future_timestamp_does_not_block_rotation() {
        let year = Duration::from_secs(365 * 86_400);
        let nodes = [node(1, NodeState::Ready)];
        for (held, expected) in
            [(&[1][..], RotationStep::Stage), (&[1, 2], RotationStep::Activate), (&[2, 1], RotationStep::Retire)]
        {
            let mut cluster = cluster(held);
            cluster.security.gossip_key_since = T0.plus(year);
            cluster.security.gossip_rotation.staged_at = T0.plus(year);
            let now = T0.plus(ROTATION_INTERVAL);
            assert_eq!(step(&state(&cluster, &nodes), &[], now), Some(expected), "{held:?}");
            cluster.security.gossip_key_since = now.plus(ACK_TIMEOUT);
            cluster.security.gossip_rotation.staged_at = now.plus(ACK_TIMEOUT);
            assert_eq!(step(&state(&cluster, &nodes), &[], now), None, "small clock skew is tolerated: {held:?}");
        }
    }

    // Promise: gossip-worn
    #[test]
    fn exhausted_key_rotation_is_rate_limited() {
        let nodes = [node(1, NodeState::Ready), node(2, NodeState::Down)];
        let state = state(&cluster(&[4]), &nodes);
        let worn = |n, id| [(n, KeyReport { exhausted: Some(id), ..KeyReport::default() })];
        let soon = T0.plus(Duration::from_secs(60));
        let later = T0.plus(MIN_AGE_IF_EXHAUSTED);
        assert_eq!(step(&state, &worn(1, 4), later), Some(RotationStep::Stage));
        assert_eq!(step(&state, &worn(1, 4), soon), None, "too soon after the last rotation");
        assert_eq!(step(&state, &worn(1, 3), later), None, "the report is about another key");
        assert_eq!(step(&state, &worn(2, 4), later), None, "the reporting node is down");
    }

    // Promise: gossip-keys
    #[test]
    fn requested_rotation_runs_exactly_once() {
        let nodes = [node(1, NodeState::Ready)];
        let mut cluster = cluster(&[1]);
        cluster.security.gossip_rotation.asked = true;
        let mut orders = Vec::new();
        for _ in 0..10 {
            let Some(step) = step(&state(&cluster, &nodes), &[(1, has(&ids(&cluster)))], T0) else { break };
            cluster = apply_step(&cluster, step, [9; 32], T0);
            assert!(cluster.gossip_keys.len() <= MAX_KEYS);
            orders.push(ids(&cluster));
        }
        assert_eq!(orders, [vec![1, 2], vec![2, 1], vec![2]]);
        assert_eq!(cluster.gossip_keys, [SharedKey { id: 2, key: [9; 32] }]);
        assert_eq!(cluster.security.gossip_key_since, T0);
    }

    fn ids(cluster: &Cluster) -> Vec<u32> {
        cluster.gossip_keys.iter().map(|k| k.id).collect()
    }

    // Promise: gossip-back
    #[test]
    fn stale_keys_never_replace_newer_ones() {
        let keys = |ids: &[u32]| ids.iter().map(|n| key(*n)).collect::<Vec<_>>();
        // Key lists in the order in which the leader writes them. A list may replace earlier lists, but never later
        // lists.
        let order = [keys(&[1]), keys(&[1, 2]), keys(&[2, 1]), keys(&[2, 3]), keys(&[3, 2]), keys(&[70_000, 3])];
        for (n, earlier) in order.iter().enumerate() {
            assert!(may_replace(earlier, earlier));
            for later in &order[n + 1..] {
                assert!(may_replace(earlier, later) && !may_replace(later, earlier), "{earlier:?} {later:?}");
            }
        }
        assert!(may_replace(&[], &keys(&[1])) && !may_replace(&keys(&[1]), &[]));
    }

    proptest::proptest! {
        /// Whatever the nodes report and however much time passes, there is always a primary key and never more than
        /// three keys.
        // Promise: gossip-keys
        #[test]
        fn key_ring_is_never_empty_or_oversized(rounds in proptest::collection::vec((0_u64..50_000, 0_u8..4, proptest::bool::ANY), 1..40)) {
            let nodes = [node(1, NodeState::Ready), node(2, NodeState::Ready)];
            let (mut cluster, mut now) = (cluster(&[1]), T0);
            for (seconds, reporters, asked) in rounds {
                now = now.plus(Duration::from_secs(seconds));
                cluster.security.gossip_rotation.asked |= asked;
                let reports: Vec<_> = (1..=2).filter(|n| reporters & n != 0).map(|n| (u64::from(n), has(&ids(&cluster)))).collect();
                let before = cluster.clone();
                if let Some(step) = step(&state(&cluster, &nodes), &reports, now) {
                    cluster = apply_step(&cluster, step, [7; 32], now);
                }
                let keys = &cluster.gossip_keys;
                proptest::prop_assert!((1..=MAX_KEYS).contains(&keys.len()));
                proptest::prop_assert!(may_replace(&before.gossip_keys, keys));
                // The primary key was already in the previous list, so nodes that have that list can decrypt.
                let known = before.gossip_keys.iter().any(|k| k.id == keys[0].id);
                proptest::prop_assert!(known);
                let unique: std::collections::BTreeSet<_> = keys.iter().map(|k| k.id).collect();
                proptest::prop_assert_eq!(unique.len(), keys.len());
            }
        }
    }
}
