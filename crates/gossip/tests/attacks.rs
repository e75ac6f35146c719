//! Tests of attacks on gossip: datagrams from outsiders or from a malicious member. The prefix `attack_21` refers to
//! attack 21 in `docs/internals/security.md`.

use crate::common::{self, TestCluster, addr, key, node_id, wait_for_live, wait_until};
use model::SharedKey;
use std::time::Duration;
use swarmlite_gossip::METADATA_ENTRIES_MAX;

const EVIL: u8 = 99;

/// Rewrites a datagram's header. The third byte is the version, and the next four are the key ID.
fn with_header(datagram: &[u8], version: u8, key_id: u32) -> Vec<u8> {
    let mut changed = datagram.to_vec();
    changed[2] = version;
    changed[3..7].copy_from_slice(&key_id.to_be_bytes());
    changed
}

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn attack_21_bad_datagrams_are_dropped_and_counted() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(3).await;
    wait_for_live(&nodes[0], 0..3).await;
    let (_, _, genuine) =
        cluster.net.captured().into_iter().find(|(from, to, _)| (*from, *to) == (addr(1), addr(0))).unwrap();
    let before = nodes[0].gossip.counters();
    // Flip each bit in turn. The header is authenticated too.
    let bits = genuine.len() * 8;
    for bit in 0..bits {
        let mut forged = genuine.clone();
        forged[bit / 8] ^= 1 << (bit % 8);
        cluster.net.inject(&forged, addr(EVIL), addr(0));
        if bit % 1000 == 999 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
    cluster.net.inject(&genuine, addr(EVIL), addr(0));
    cluster.net.inject(&vec![b'S'; 60_000], addr(EVIL), addr(0));
    let count = || nodes[0].gossip.counters();
    wait_until("all were processed", || count().oversized > before.oversized && count().replayed > before.replayed)
        .await;
    let after = count();
    let by_bits = |head: usize| head as u64 * 8;
    assert_eq!(after.malformed - before.malformed, by_bits(3), "magic and version");
    assert_eq!(after.unknown_key - before.unknown_key, by_bits(4), "key id");
    assert_eq!(after.forged - before.forged, bits as u64 - by_bits(7), "nonce, ciphertext and tag");
    assert_eq!((after.replayed - before.replayed, after.oversized - before.oversized), (1, 1));
    wait_for_live(&nodes[0], 0..3).await;
}

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn attack_21_old_key_or_version_is_rejected() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(2).await;
    wait_for_live(&nodes[0], 0..2).await;
    let (_, _, old) =
        cluster.net.captured().into_iter().find(|(from, to, _)| (*from, *to) == (addr(1), addr(0))).unwrap();
    for keys in [vec![key(1), key(2)], vec![key(2), key(1)], vec![key(2)]] {
        for node in &nodes {
            node.keys.send_replace(keys.clone());
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    let before = nodes[0].gossip.counters();
    assert_eq!(before.unknown_key, 0, "all nodes rotated in step");
    // Replay a datagram that was encrypted with the old key. Send it unchanged, then with the new key's ID in its
    // header, and then with two unsupported protocol versions.
    cluster.net.inject(&old, addr(1), addr(0));
    cluster.net.inject(&with_header(&old, 1, 2), addr(1), addr(0));
    cluster.net.inject(&with_header(&old, 0, 1), addr(1), addr(0));
    cluster.net.inject(&with_header(&old, 2, 2), addr(1), addr(0));
    let count = || nodes[0].gossip.counters();
    wait_until("all were processed", || count().malformed == before.malformed + 2).await;
    assert_eq!(count().unknown_key, 1, "the old key is gone");
    assert_eq!(count().forged - before.forged, 1, "the key ID is authenticated");
    wait_for_live(&nodes[0], 0..2).await;
}

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn attack_21_outsider_without_key_is_isolated() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(2).await;
    wait_for_live(&nodes[0], 0..2).await;
    cluster.net.clear_captured();
    // The outsider has a member's ID and the right cluster, but not the key.
    let wrong = vec![SharedKey { id: 1, key: [0; 32] }];
    let outsider = cluster.node_in(2, common::id('c'), wrong, Duration::ZERO).await;
    wait_until("the outsider is rejected", || nodes[0].gossip.counters().forged > 5).await;
    wait_for_live(&outsider, [2]).await;
    assert!(cluster.net.captured().iter().all(|(_, to, _)| *to != addr(2)), "no node responds to it");
    wait_for_live(&nodes[0], 0..2).await;
}

// Promise: gossip-flood
#[tokio::test(start_paused = true)]
async fn attack_21_metadata_flood_takes_bounded_memory() {
    let mut cluster = TestCluster::new();
    cluster.timings.state_entries_max = 2000;
    let nodes = cluster.nodes(3).await;
    wait_for_live(&nodes[0], 0..3).await;
    // Node 2 keeps adding and removing entries until their tombstones exceed `state_entries_max`.
    let value = "x".repeat(900);
    let mut n = 0;
    while nodes.iter().all(|node| node.gossip.counters().state_overflows == 0) {
        for _ in 0..METADATA_ENTRIES_MAX {
            nodes[2].gossip.set_metadata(&format!("flood.{n}"), &value).unwrap();
            n += 1;
        }
        tokio::time::sleep(Duration::from_millis(600)).await;
        for k in n - METADATA_ENTRIES_MAX..n {
            nodes[2].gossip.remove_metadata(&format!("flood.{k}"));
        }
        tokio::time::sleep(Duration::from_millis(600)).await;
        assert!(n < 10_000, "the state grew without limit");
    }
    // Exceeding the limit restarts gossip with empty state. All nodes must then be live again.
    for node in &nodes {
        wait_for_live(node, 0..3).await;
    }
    assert!(nodes[0].gossip.metadata()[&node_id(2)].len() <= METADATA_ENTRIES_MAX);
}
