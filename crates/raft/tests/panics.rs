//! Tests that a panic stops the Raft member and is reported. The member must not remain as an unresponsive leader.

use crate::support::{LIMIT, ListMachine, PlainDialer};
use async_trait::async_trait;
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use swarmlite_raft::{
    ApplyError, LogStore, Member, MemoryLog, MetaKey, ProposeError, Raft, RaftConfig, RaftParts, Role, SnapshotFn,
    StateMachine, SyncCallback,
};

/// Switches that inject panics.
#[derive(Default)]
struct Fault {
    log: AtomicBool,
    snapshot: AtomicBool,
}

/// A log that panics when openraft's core calls it.
struct FaultyLog(MemoryLog, Arc<Fault>);

struct FaultyMachine(ListMachine, Arc<Fault>);

#[async_trait]
impl LogStore for FaultyLog {
    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        self.0.bounds().await
    }
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        self.0.read(range, bytes_max).await
    }
    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        assert!(!self.1.log.load(Ordering::Relaxed), "injected log panic");
        self.0.append(first, entries, synced).await
    }
    async fn truncate(&self, from: u64) -> io::Result<()> {
        self.0.truncate(from).await
    }
    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        self.0.purge(up_to, purged).await
    }
    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        self.0.read_meta(key).await
    }
    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.0.write_meta(key, value).await
    }
    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.0.write_meta_lazily(key, value).await
    }
}

impl StateMachine for FaultyMachine {
    fn apply(&self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        assert_ne!(command, b"panic", "injected state machine panic");
        self.0.apply(index, command)
    }
    fn advance(&self, index: u64) {
        self.0.advance(index);
    }
    fn snapshot(&self) -> SnapshotFn {
        match self.1.snapshot.load(Ordering::Relaxed) {
            true => Box::new(|| panic!("injected snapshot panic")),
            false => self.0.snapshot(),
        }
    }
    fn restore(&self, bytes: &[u8]) -> Result<(), String> {
        self.0.restore(bytes)
    }
}

/// Starts the leader of a single-member group.
async fn leader(dir: &std::path::Path) -> (Raft, Arc<Fault>) {
    let fault = Arc::new(Fault::default());
    let parts = RaftParts {
        raft_id: 1,
        config: RaftConfig::default(),
        log: Arc::new(FaultyLog(MemoryLog::new(), fault.clone())),
        machine: Arc::new(FaultyMachine(ListMachine::default(), fault.clone())),
        disk: Arc::new(seams::real::FileDisk),
        snapshot_dir: dir.to_owned(),
    };
    let raft = Raft::start(parts, Arc::new(PlainDialer)).await.unwrap();
    raft.initialize(Member { addr: "127.0.0.1:1".into(), node_id: "n".into() }).await.unwrap();
    raft.wait_view("to lead", LIMIT, |v| v.role == Role::Leader).await.unwrap();
    raft.propose(Bytes::from("fine"), LIMIT).await.unwrap();
    (raft, fault)
}

/// Asserts that both the current and the watched view report the failure and its reason.
async fn assert_stopped(raft: &Raft, expected: &str) {
    let tasks = seams::Tasks::new();
    let mut views = raft.watch(&tasks);
    let watched = tokio::time::timeout(LIMIT, views.wait_for(|v| v.broken)).await;
    let watched = watched.expect("the view reports the failure").expect("the channel is open").clone();
    for view in [raft.view(), watched] {
        assert_eq!((view.role, view.broken, view.leader), (Role::Stopped, true, None));
        let reason = view.stopped.unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
    assert_eq!(raft.leading_term(), None);
    let rejected = raft.propose(Bytes::from("more"), LIMIT).await.unwrap_err();
    assert!(matches!(rejected, ProposeError::Stopped(_)), "{rejected}");
    raft.shutdown(LIMIT).await;
}

// Promise: raft-panic
#[tokio::test(flavor = "multi_thread")]
async fn openraft_core_panic_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, fault) = leader(dir.path()).await;
    fault.log.store(true, Ordering::Relaxed);
    let lost = raft.propose(Bytes::from("lost"), LIMIT).await.unwrap_err();
    assert!(matches!(lost, ProposeError::Unknown { .. }), "{lost}");
    assert_stopped(&raft, "Raft has panicked").await;
}

// Promise: raft-panic
#[tokio::test(flavor = "multi_thread")]
async fn state_machine_panic_stops_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, _) = leader(dir.path()).await;
    let lost = raft.propose(Bytes::from("panic"), LIMIT).await.unwrap_err();
    assert!(matches!(lost, ProposeError::Unknown { .. }), "{lost}");
    assert_stopped(&raft, "injected state machine panic").await;
}

// Promise: raft-panic
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_panic_stops_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, fault) = leader(dir.path()).await;
    fault.snapshot.store(true, Ordering::Relaxed);
    raft.trigger_snapshot().await.unwrap();
    assert_stopped(&raft, "injected snapshot panic").await;
}
