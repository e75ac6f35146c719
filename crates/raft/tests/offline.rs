//! Tests disaster recovery: reading a stopped Raft member's disk, and creating a new single-member group from its
//! state.

use crate::support::{Cluster, LIMIT, ListMachine, PlainDialer};
use async_trait::async_trait;
use bytes::Bytes;
use seams::Disk;
use seams::real::FileDisk;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use swarmlite_raft::{
    LogPosition, LogStore, Member, MemoryLog, MetaKey, OfflineError, OfflineStorage, Raft, RaftConfig, RaftParts, Role,
    SledLog, StateMachine as _, SyncCallback,
};

/// Storage that fails after a given number of writes, to simulate a crash.
#[derive(Clone)]
struct FailingStorage {
    log: Arc<dyn LogStore>,
    left: Arc<AtomicUsize>,
}

impl FailingStorage {
    fn write(&self) -> io::Result<()> {
        let left = self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
        left.map(drop).map_err(|_| io::Error::other("the disk is gone"))
    }
}

#[async_trait]
impl LogStore for FailingStorage {
    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        self.log.bounds().await
    }
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        self.log.read(range, bytes_max).await
    }
    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        self.write()?;
        self.log.append(first, entries, synced).await
    }
    async fn truncate(&self, from: u64) -> io::Result<()> {
        self.write()?;
        self.log.truncate(from).await
    }
    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        self.write()?;
        self.log.purge(up_to, purged).await
    }
    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        self.log.read_meta(key).await
    }
    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.write()?;
        self.log.write_meta(key, value).await
    }
    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.write()?;
        self.log.write_meta_lazily(key, value).await
    }
}

#[async_trait]
impl Disk for FailingStorage {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        FileDisk.read(path).await
    }
    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        self.write()?;
        FileDisk.write_atomic(path, bytes, mode).await
    }
    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.write()?;
        FileDisk.remove(path).await
    }
    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        FileDisk.list(dir).await
    }
    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        FileDisk.create_dir(dir).await
    }
    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        FileDisk.remove_dir(dir).await
    }
}

/// A time in 2027.
const NOW: Duration = Duration::from_secs(1_800_000_000);

fn me(n: u64) -> Member {
    Member { addr: format!("127.0.0.1:{n}"), node_id: format!("node{n}") }
}

async fn start(raft_id: u64, log: Arc<dyn LogStore>, dir: &Path) -> (Raft, Arc<ListMachine>) {
    let list = Arc::new(ListMachine::default());
    let (machine, disk) = (list.clone(), Arc::new(FileDisk));
    let parts = RaftParts { raft_id, config: RaftConfig::default(), log, machine, disk, snapshot_dir: dir.to_owned() };
    (Raft::start(parts, Arc::new(PlainDialer)).await.unwrap(), list)
}

/// Runs a single member, proposes `commands` commands, stops it and returns its log.
async fn stopped(dir: &Path, commands: usize) -> MemoryLog {
    let log = MemoryLog::new();
    let (raft, _) = start(1, Arc::new(log.clone()), dir).await;
    raft.initialize(me(1)).await.unwrap();
    raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
    for n in 0..commands {
        raft.propose(format!("command {n}").into(), LIMIT).await.unwrap();
    }
    raft.abort().await;
    log
}

fn commands(list: &ListMachine) -> Vec<Bytes> {
    list.0.lock().commands.iter().map(|(_, c)| c.clone()).collect()
}

/// Replays the disk and forces a new group. Returns its starting position and the replayed commands.
async fn force_new_group(offline: &OfflineStorage, raft_id: u64) -> Result<(LogPosition, Vec<Bytes>), OfflineError> {
    let list = ListMachine::default();
    let at = offline.replay(&list).await?.of_next_group(NOW);
    list.advance(at.index);
    let state = Bytes::from((list.snapshot())());
    offline.force_new_group(raft_id, me(raft_id), at, &state).await?;
    Ok((at, commands(&list)))
}

/// Asserts that the member leads alone, has the commands, and can write and restart normally.
async fn assert_single_member_group(
    raft_id: u64,
    log: Arc<dyn LogStore>,
    dir: &Path,
    at: LogPosition,
    expected: &[Bytes],
) {
    for run in 0..2 {
        let (raft, list) = start(raft_id, log.clone(), dir).await;
        let view = raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
        assert!(view.term > at.term, "{view:?}");
        assert_eq!(view.voters, [raft_id].into());
        assert_eq!(view.nodes, [(raft_id, me(raft_id))].into());
        let applied = raft.propose(format!("life {run}").into(), LIMIT).await.unwrap();
        assert!(applied.index > at.index);
        let mut all = expected.to_vec();
        all.extend((0..=run).map(|n| Bytes::from(format!("life {n}"))));
        assert_eq!(commands(&list), all);
        raft.abort().await;
    }
}

// Promise: force-new
#[tokio::test]
async fn new_group_keeps_all_commands() {
    let dir = tempfile::tempdir().unwrap();
    let log = stopped(dir.path(), 50).await;
    let offline = OfflineStorage::new(Arc::new(log.clone()), Arc::new(FileDisk), dir.path().to_owned());
    let (at, replayed) = force_new_group(&offline, 7).await.unwrap();
    assert_eq!(replayed, (0..50).map(|n| Bytes::from(format!("command {n}"))).collect::<Vec<_>>());
    assert_single_member_group(7, Arc::new(log), dir.path(), at, &replayed).await;
}

// Promise: force-new
#[tokio::test(flavor = "multi_thread")]
async fn one_survivor_of_three_continues_alone() {
    let mut cluster = Cluster::new(3, RaftConfig { snapshot_every: 40, ..RaftConfig::default() }).await;
    for n in 0..100 {
        cluster.write(format!("command {n}")).await;
    }
    let last = cluster.write("last").await;
    cluster.wait_all_applied(last.index).await;
    let survivor = (cluster.leader().await + 1) % 3;
    let dir = cluster.dir.path().join(format!("node{survivor}"));
    let before = commands(&cluster.node(survivor).list);
    for n in 0..3 {
        cluster.kill(n);
    }
    let log: Arc<dyn LogStore> = Arc::new(SledLog::open(&dir.join("raft")).await.unwrap());
    let offline = OfflineStorage::new(log.clone(), Arc::new(FileDisk), dir.join("snapshots"));
    let (at, replayed) = force_new_group(&offline, 9).await.unwrap();
    assert_eq!(replayed, before);
    drop(offline);
    assert_single_member_group(9, log, &dir.join("snapshots"), at, &replayed).await;
    // Restarts from disk, as a new process would.
    let log: Arc<dyn LogStore> = Arc::new(SledLog::open(&dir.join("raft")).await.unwrap());
    let (raft, list) = start(9, log, &dir.join("snapshots")).await;
    raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
    assert_eq!(commands(&list)[..before.len()], before);
    raft.abort().await;
}

// Promise: force-new-crash
#[tokio::test]
async fn crash_leaves_the_old_or_the_new_group() {
    let mut interrupted = 0;
    for writes in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let log = stopped(dir.path(), 5).await;
        let failing = FailingStorage { log: Arc::new(log.clone()), left: Arc::new(AtomicUsize::new(writes)) };
        let offline = OfflineStorage::new(Arc::new(failing.clone()), Arc::new(failing.clone()), dir.path().to_owned());
        let result = force_new_group(&offline, 7).await;
        let expected: Vec<_> = (0..5).map(|n| Bytes::from(format!("command {n}"))).collect();
        let again = OfflineStorage::new(Arc::new(log.clone()), Arc::new(FileDisk), dir.path().to_owned());
        let list = ListMachine::default();
        again.replay(&list).await.unwrap();
        assert_eq!(commands(&list), expected, "after {writes} writes");
        if let Ok((at, _)) = result {
            // The log purge may have failed, in which case the next start completes it.
            assert_single_member_group(7, Arc::new(log), dir.path(), at, &expected).await;
            if failing.left.load(Ordering::Relaxed) > 0 {
                break;
            }
            continue;
        }
        interrupted += 1;
        assert!(matches!(result, Err(OfflineError::Write(_))), "{result:?}");
        // Without a retry, the old group still starts.
        let (raft, _) = start(1, Arc::new(log.clone()), dir.path()).await;
        raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
        raft.abort().await;
        // A retry creates the new group.
        let (at, replayed) = force_new_group(&again, 7).await.unwrap();
        assert_single_member_group(7, Arc::new(log), dir.path(), at, &replayed).await;
    }
    assert_eq!(interrupted, 2, "only a failed vote write or snapshot write aborts the recovery");
}

// Promise: force-new-order
#[tokio::test]
async fn empty_disk_accepts_an_external_state() {
    let dir = tempfile::tempdir().unwrap();
    let log: Arc<dyn LogStore> = Arc::new(SledLog::open(&dir.path().join("raft")).await.unwrap());
    let offline = OfflineStorage::new(log.clone(), Arc::new(FileDisk), dir.path().join("snapshots"));
    assert!(matches!(offline.replay(&ListMachine::default()).await, Err(OfflineError::Empty)));
    let list = ListMachine::default();
    list.apply(41, b"from elsewhere").unwrap();
    let at = LogPosition { term: 3, index: 41 }.of_next_group(NOW);
    list.advance(at.index);
    offline.force_new_group(5, me(5), at, &Bytes::from((list.snapshot())())).await.unwrap();
    let again = offline.force_new_group(6, me(6), at, &Bytes::new()).await;
    assert!(matches!(again, Err(OfflineError::NotAhead { .. })), "{again:?}");
    drop(offline);
    assert_single_member_group(5, log, &dir.path().join("snapshots"), at, &["from elsewhere".into()]).await;
}

// Promise: raft-old, force-new-refused
#[tokio::test]
async fn replay_reports_missing_or_damaged_data() {
    let dir = tempfile::tempdir().unwrap();
    let log = stopped(dir.path(), 5).await;
    // The start of the log is purged, and no snapshot covers it.
    let purge = async |index| {
        let at = std::collections::BTreeMap::from([("leader_id", 1), ("index", index)]);
        log.purge(index, msgpack::encode(&at).unwrap().into()).await.unwrap();
    };
    purge(3).await;
    let offline = OfflineStorage::new(Arc::new(log.clone()), Arc::new(FileDisk), dir.path().to_owned());
    let error = offline.replay(&ListMachine::default()).await.unwrap_err();
    assert!(matches!(error, OfflineError::Gap { first: 4, snapshot: 0 }), "{error}");
    // Replay must also detect the gap if the whole log is purged. Otherwise it would return an incomplete state without
    // an error.
    let (_, last) = log.bounds().await.unwrap().unwrap();
    purge(last).await;
    let error = offline.replay(&ListMachine::default()).await.unwrap_err();
    assert!(matches!(error, OfflineError::Gap { first, snapshot: 0 } if first == last + 1), "{error}");
    FileDisk.write_atomic(&dir.path().join("1.snapshot"), Bytes::from_static(b"noise"), 0o600).await.unwrap();
    let error = offline.replay(&ListMachine::default()).await.unwrap_err();
    assert!(matches!(error, OfflineError::Read(_)), "{error}");
    assert!(error.to_string().contains("1.snapshot"), "{error}");
}
