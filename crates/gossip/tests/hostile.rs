//! Tests that invalid gossip datagrams are dropped and have no effect.

use crate::common::{TestCluster, addr, id, key, node_id, wait_for_live, wait_until};
use chitchat::{ChitchatId, Serializable as _};
use model::{ClusterId, SharedKey};
use std::collections::BTreeSet;
use std::time::Duration;
use swarmlite_gossip::fuzzing::FuzzReceiver;
use swarmlite_gossip::{GossipConfig, GossipError, GossipTimings};
use tokio::sync::watch;
use tokio::time::Instant;

const EVIL: u8 = 99;

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn invalid_datagrams_are_counted_by_reason() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(3).await;
    wait_for_live(&nodes[0], 0..3).await;
    let (_, _, genuine) =
        cluster.net.captured().into_iter().find(|(from, to, _)| (*from, *to) == (addr(1), addr(0))).unwrap();
    let before = nodes[0].gossip.counters();

    let mut damaged = genuine.clone();
    *damaged.last_mut().unwrap() ^= 1;
    let mut other_key = genuine.clone();
    other_key[3..7].copy_from_slice(&77_u32.to_be_bytes());
    for _ in 0..3 {
        cluster.net.inject(&genuine, addr(1), addr(0));
        cluster.net.inject(&genuine, addr(EVIL), addr(0));
        cluster.net.inject(&damaged, addr(EVIL), addr(0));
        cluster.net.inject(&other_key, addr(EVIL), addr(0));
        cluster.net.inject(&[0; 1201], addr(EVIL), addr(0));
        cluster.net.inject(&[0; 65_000], addr(EVIL), addr(0));
        cluster.net.inject(b"hello", addr(EVIL), addr(0));
        cluster.net.inject(&[], addr(EVIL), addr(0));
    }
    let count = || nodes[0].gossip.counters();
    wait_until("all were processed", || count().malformed >= before.malformed + 6).await;
    let after = count();
    assert_eq!(after.replayed - before.replayed, 6);
    assert_eq!(after.forged - before.forged, 3);
    assert_eq!(after.unknown_key - before.unknown_key, 3);
    assert_eq!(after.oversized - before.oversized, 6);
    assert_eq!(after.malformed - before.malformed, 6);
    // Later, the same datagram is dropped as stale.
    tokio::time::sleep(Duration::from_secs(121)).await;
    cluster.net.inject(&genuine, addr(1), addr(0));
    wait_until("it was processed", || count().stale == 1).await;
    wait_for_live(&nodes[0], 0..3).await;
}

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn datagrams_reveal_no_plaintext() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(2).await;
    nodes[1].gossip.set_metadata("engine.version", "a-very-visible-text").unwrap();
    wait_until("it arrived", || format!("{:?}", nodes[0].gossip.metadata()).contains("a-very-visible-text")).await;
    let contains = |bytes: &[u8], text: &str| bytes.windows(text.len()).any(|w| w == text.as_bytes());
    for (_, _, bytes) in cluster.net.captured() {
        assert!(!contains(&bytes, "a-very-visible-text") && !contains(&bytes, node_id(1).as_str()));
    }
}

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn non_members_are_ignored() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(3).await;
    wait_for_live(&nodes[0], 0..3).await;
    let members: BTreeSet<_> = (0..2).map(node_id).collect();
    cluster.members.send_replace(members);
    wait_for_live(&nodes[0], 0..2).await;
    wait_for_live(&nodes[1], 0..2).await;
    wait_until("the removed node's datagrams are dropped", || nodes[0].gossip.counters().foreign > 0).await;
    assert!(!nodes[0].gossip.metadata().contains_key(&node_id(2)));
    cluster.members.send_replace((0..3).map(node_id).collect());
    wait_for_live(&nodes[0], 0..3).await;
}

// Promise: gossip-sealed
#[tokio::test(start_paused = true)]
async fn other_cluster_with_same_key_is_ignored() {
    let cluster = TestCluster::new();
    let ours = cluster.node(0).await;
    let theirs = cluster.node_in(1, id('x'), vec![key(1)], Duration::ZERO).await;
    let wrong_key = vec![SharedKey { id: 1, key: [9; 32] }];
    let _outsider = cluster.node_in(2, id('c'), wrong_key, Duration::ZERO).await;
    wait_until("their datagrams are dropped", || ours.gossip.counters().forged > 10).await;
    wait_for_live(&ours, [0]).await;
    wait_for_live(&theirs, [1]).await;
}

// Promise: gossip-clocks
#[tokio::test(start_paused = true)]
async fn clocks_may_differ_by_a_minute_but_not_by_an_hour() {
    let cluster = TestCluster::new();
    let first = cluster.node(0).await;
    let minute = cluster.node_in(1, id('c'), vec![key(1)], Duration::from_secs(60)).await;
    let hour = cluster.node_in(2, id('c'), vec![key(1)], Duration::from_secs(3600)).await;
    wait_for_live(&first, 0..2).await;
    wait_for_live(&minute, 0..2).await;
    wait_until("node 2 is rejected", || first.gossip.counters().stale > 0 && hour.gossip.counters().received == 0)
        .await;
    wait_for_live(&hour, [2]).await;
}

// Promise: gossip-flood
#[tokio::test(start_paused = true)]
async fn flood_is_limited_without_blocking_members() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(3).await;
    wait_for_live(&nodes[0], 0..3).await;
    let mut live = nodes[0].gossip.live();
    live.mark_unchanged();
    let (_, _, genuine) = cluster.net.captured().into_iter().find(|(_, to, _)| *to == addr(0)).unwrap();
    let mut forged = genuine;
    *forged.last_mut().unwrap() ^= 1;
    for second in 0..10_u16 {
        for n in 0..5000_u16 {
            let from = ([10, 9, (n >> 8) as u8, n as u8], second + 1).into();
            cluster.net.inject(&forged, from, addr(0));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let counters = nodes[0].gossip.counters();
    assert!(counters.rate_limited > 20_000, "{counters:?}");
    assert!(counters.forged < 30_000, "{counters:?}");
    assert!(!live.has_changed().unwrap(), "the live set is unchanged");
}

// Promise: daemon-errors
#[tokio::test(start_paused = true)]
async fn address_in_use_and_bad_timings_are_reported() {
    let cluster = TestCluster::new();
    let node = cluster.node(0).await;
    let seams = seams::Env { net: std::sync::Arc::new(cluster.net.clone()), ..seams::real::env() };
    let config = |timings| GossipConfig {
        node_id: node_id(0),
        cluster_id: id('c'),
        listen_addr: addr(0),
        advertise_addr: addr(0),
        keys: node.keys.subscribe(),
        members: cluster.members.subscribe(),
        seeds: BTreeSet::new(),
        enabled: true,
        timings,
    };
    let start = async |timings| swarmlite_gossip::Gossip::start(config(timings), seams.clone(), &cluster.tasks).await;
    let error = start(GossipTimings::default()).await.unwrap_err();
    assert!(error.to_string().starts_with("cannot bind the gossip address 10.0.0.0:7946/udp"), "{error}");
    for timings in [
        GossipTimings { interval: Duration::ZERO, ..GossipTimings::default() },
        GossipTimings { phi_threshold: f64::NAN, ..GossipTimings::default() },
        GossipTimings { sampling_window: 0, ..GossipTimings::default() },
    ] {
        assert!(matches!(start(timings).await, Err(GossipError::Timings(_))));
    }
    // The address is free as soon as `stop` returns.
    node.gossip.stop().await;
    start(GossipTimings::default()).await.unwrap();
}

/// Builds the encrypted datagrams of a SYN message, which starts a gossip round. The message comes from node 1 and
/// lists the made-up nodes `from..to`.
fn syn_datagrams(cluster: &TestCluster, keys: &watch::Receiver<Vec<SharedKey>>, from: u16, to: u16) -> Vec<Vec<u8>> {
    let mut message = vec![0x53, 0xb0, 0, 0];
    (to - from).serialize(&mut message);
    for n in from..to {
        let addr = ([10, 7, (n >> 8) as u8, n as u8], 7946).into();
        ChitchatId::new(format!("{n:025}"), 1, addr).serialize(&mut message);
        // The rest of the node's entry: a heartbeat counter and two version numbers, 8 bytes each.
        [1_u8; 24].serialize(&mut message);
    }
    id::<ClusterId>('c').to_string().serialize(&mut message);
    let config = GossipConfig {
        node_id: node_id(1),
        cluster_id: id('c'),
        listen_addr: addr(1),
        advertise_addr: addr(1),
        keys: keys.clone(),
        members: cluster.members.subscribe(),
        seeds: BTreeSet::new(),
        enabled: true,
        timings: GossipTimings::default(),
    };
    let receiver = FuzzReceiver::new(config, Instant::now());
    let now_ms = (Duration::from_secs(1_800_000_000) + cluster.start.elapsed()).as_millis() as u64;
    let parts: Vec<&[u8]> = message.chunks(1000).collect();
    let seal = |(n, fragment): (usize, &&[u8])| {
        let at = (now_ms, u64::from(from));
        receiver.seal(node_id(1), &key(1), at, (n as u8, parts.len() as u8), fragment).expect("it fits")
    };
    parts.iter().enumerate().map(seal).collect()
}

// Promise: gossip-large
#[tokio::test(start_paused = true)]
async fn too_many_nodes_cause_no_restart_or_suspicion() {
    let cluster = TestCluster::new();
    let nodes = cluster.nodes(3).await;
    cluster.members.send_replace((0..3).map(node_id).collect());
    for node in &nodes {
        wait_for_live(node, 0..3).await;
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    let mut watched: Vec<_> = nodes.iter().map(|n| (n.gossip.live(), n.gossip.suspects())).collect();
    watched.iter_mut().for_each(|(live, suspects)| {
        live.mark_unchanged();
        suspects.mark_unchanged();
    });
    let keys = nodes[0].keys.subscribe();
    for from in [0, 850, 1700] {
        for fragment in syn_datagrams(&cluster, &keys, from, from + 850) {
            cluster.net.inject(&fragment, addr(1), addr(0));
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(nodes[0].gossip.counters().omitted_nodes > 1700, "{:?}", nodes[0].gossip.counters());
    tokio::time::sleep(Duration::from_secs(30)).await;
    for (node, (live, suspects)) in nodes.iter().zip(&watched) {
        assert_eq!(node.gossip.counters().restarts, 0);
        assert!(!live.has_changed().unwrap() && !suspects.has_changed().unwrap(), "the live or suspect set changed");
    }
}
