//! Tests Raft members with encrypted disks: restarts, data key rotation and tampering.
#![allow(clippy::disallowed_methods)] // reads the files directly

use crate::support::{AtRest, Cluster, LIMIT, ListMachine, PlainDialer, Stores};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_raft::{Raft, RaftConfig, RaftParts, Role};

const MARKER: &str = "a known marker";

fn compacting() -> RaftConfig {
    RaftConfig { snapshot_every: 20, keep_behind_snapshot: 5, ..RaftConfig::default() }
}

/// Starts a standalone member, outside any test cluster.
async fn member(dir: &Path, stores: &Stores) -> Result<Raft, String> {
    let parts = RaftParts {
        raft_id: 1,
        config: compacting(),
        log: stores.log.clone(),
        machine: Arc::new(ListMachine::default()),
        disk: stores.disk.clone(),
        snapshot_dir: dir.join("snapshots"),
    };
    Raft::start(parts, Arc::new(PlainDialer)).await.map_err(|e| e.to_string())
}

/// Writes enough to trigger a snapshot, then stops the member.
async fn written() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::with(1, compacting(), AtRest::Encrypted).await;
    for i in 0..60 {
        cluster.write(format!("{MARKER} {i}")).await;
    }
    let compacted = |v: &swarmlite_raft::RaftView| v.snapshot.is_some_and(|s| s > 55);
    cluster.node(0).raft.wait_view("a snapshot", LIMIT, compacted).await.unwrap();
    cluster.node(0).raft.shutdown(LIMIT).await;
    cluster.kill(0);
    let dir = cluster.dir.path().join("node0");
    (cluster, dir)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

// Promise: rest-sealed
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_25_member_disks_hold_no_plaintext() {
    let mut cluster = Cluster::with(3, compacting(), AtRest::Encrypted).await;
    for i in 0..50 {
        cluster.write(format!("{MARKER} {i}")).await;
    }
    let follower = (cluster.leader().await + 1) % 3;
    let member_info = cluster.kill(follower);
    for i in 50..100 {
        cluster.write(format!("{MARKER} {i}")).await;
    }
    cluster.restart(follower, member_info).await;
    cluster.assert_consistent().await;
    let all = files(cluster.dir.path());
    assert!(all.iter().any(|f| f.extension().is_some_and(|e| e == "snapshot")), "{all:?}");
    for file in all {
        let bytes = std::fs::read(&file).unwrap_or_default();
        assert!(!bytes.windows(MARKER.len()).any(|w| w == MARKER.as_bytes()), "{} shows the marker", file.display());
    }
}

// Promise: rest-moved
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_20_tampered_snapshot_is_rejected() {
    let (_cluster, dir) = written().await;
    let snapshot = std::fs::read_dir(dir.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let good = std::fs::read(&snapshot).unwrap();
    let stores = Stores::open(&dir, AtRest::Encrypted).await;
    for at in [good.len() - 1, good.len() / 2, 40] {
        let mut corrupted = good.clone();
        corrupted[at] ^= 1;
        std::fs::write(&snapshot, corrupted).unwrap();
        let message = member(&dir, &stores).await.unwrap_err();
        assert!(message.contains("is damaged or unusable: it failed authentication"), "{message}");
    }
    // A snapshot's file name contains its log position. A renamed snapshot would be loaded at the wrong position, so it
    // must be rejected even if its content is intact.
    std::fs::rename(&snapshot, snapshot.with_file_name(format!("{:020}-{:020}.snapshot", 99, 1))).unwrap();
    std::fs::write(snapshot.with_file_name(format!("{:020}-{:020}.snapshot", 99, 1)), &good).unwrap();
    let message = member(&dir, &stores).await.unwrap_err();
    assert!(message.contains("it failed authentication"), "{message}");
}

// Promise: rest-data-keys
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_rotation_during_writes_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let stores = Stores::open(dir.path(), AtRest::Encrypted).await;
    let raft = member(dir.path(), &stores).await.unwrap();
    let me = swarmlite_raft::Member { addr: "127.0.0.1:1".into(), node_id: "one".into() };
    raft.initialize(me).await.unwrap();
    raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
    let writer = {
        let raft = raft.clone();
        async move |from: u64, to: u64| {
            for i in from..to {
                raft.propose(Bytes::from(format!("{i}")), LIMIT).await.unwrap();
            }
        }
    };
    writer(0, 30).await;
    let (keys, log, disk) = stores.encrypted.as_ref().expect("the stores are encrypted");
    let new = keys.rotate(Duration::from_secs(9)).await.unwrap();
    let old_through = log.last_entry_with_old_key().expect("earlier entries use the old key");
    let retired = async {
        disk.reencrypt(&[dir.path().join("raft")], &[]).await.unwrap();
        log.reencrypt_records().await.unwrap();
        while let Some(through) = log.last_entry_with_old_key() {
            raft.compact_through(through, LIMIT).await.unwrap();
        }
        keys.retire_older(new).await.unwrap();
    };
    tokio::join!(retired, writer(30, 130));
    assert_eq!(log.last_entry_with_old_key(), None);
    assert!(raft.view().snapshot.is_some_and(|s| s >= old_through));
    // With no write in progress, compact the whole log, including its last entry.
    let last = raft.view().last_log.unwrap();
    raft.compact_through(last, LIMIT).await.unwrap();
    writer(130, 131).await;
    raft.shutdown(LIMIT).await;
    drop((raft, writer, stores));

    let stores = Stores::open(dir.path(), AtRest::Encrypted).await;
    assert!(!stores.encrypted.as_ref().expect("the stores are encrypted").0.keyring().has_older());
    let list = Arc::new(ListMachine::default());
    let parts = RaftParts {
        raft_id: 1,
        config: compacting(),
        log: stores.log.clone(),
        machine: list.clone(),
        disk: stores.disk.clone(),
        snapshot_dir: dir.path().join("snapshots"),
    };
    let raft = Raft::start(parts, Arc::new(PlainDialer)).await.unwrap();
    raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
    raft.propose(Bytes::from("131"), LIMIT).await.unwrap();
    let commands: Vec<_> = list.0.lock().commands.iter().map(|(_, c)| c.clone()).collect();
    let expected: Vec<_> = (0..132).map(|i| Bytes::from(i.to_string())).collect();
    assert_eq!(commands, expected);
    raft.shutdown(LIMIT).await;
}

/// Rotates a member's data key and retires the old one.
async fn rotate_key(cluster: &Cluster, at: usize) {
    let node = cluster.node(at);
    let (keys, log, disk) = node.encrypted.as_ref().expect("the stores are encrypted");
    let new = keys.rotate(Duration::from_secs(9)).await.unwrap();
    disk.reencrypt(&[cluster.dir.path().join(format!("node{at}/raft"))], &[]).await.unwrap();
    log.reencrypt_records().await.unwrap();
    while let Some(through) = log.last_entry_with_old_key() {
        node.raft.compact_through(through, LIMIT).await.unwrap();
    }
    keys.retire_older(new).await.unwrap();
}

// Promise: rest-data-keys
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offline_member_catches_up_after_key_rotation() {
    let mut cluster = Cluster::with(3, RaftConfig::default(), AtRest::Encrypted).await;
    for i in 0..20 {
        cluster.write(format!("before {i}")).await;
    }
    let away = (cluster.leader().await + 1) % 3;
    let member_info = cluster.kill(away);
    for i in 0..20 {
        cluster.write(format!("meanwhile {i}")).await;
    }
    for at in (0..3).filter(|at| *at != away) {
        rotate_key(&cluster, at).await;
    }
    cluster.write("after").await;
    cluster.restart(away, member_info).await;
    cluster.assert_consistent().await;
    rotate_key(&cluster, away).await;
    cluster.assert_consistent().await;
}
