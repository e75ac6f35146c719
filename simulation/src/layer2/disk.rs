//! A manager's simulated disk. Writes take time to become durable, and a crash loses unsynced writes.
//!
//! The disk also checks that the Raft log has no gaps (invariant S2), and that a snapshot covers every purged entry
//! (invariant S7).

use super::runtime::{sleep, spawn_outside};
use super::world::World;
use crate::log_content::{LogChange, LogContent};
use crate::rng::SeededRand;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::{LogStore, MetaKey, SyncCallback};
use seams::Disk;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// The current latency and faults of a disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskBehavior {
    /// The minimum duration of a sync.
    pub(super) sync_min: Duration,
    /// The maximum duration of a sync.
    pub(super) sync_max: Duration,
    /// Whether the next sync fails.
    pub(super) fail_next: bool,
    /// Injected bug: appends are acknowledged before they are durable.
    pub(super) ack_early: bool,
}

/// The disk of one manager. Clones share the same state.
#[derive(Clone)]
pub(super) struct SimDisk(Arc<Mutex<DiskState>>);

struct DiskState {
    name: String,
    world: Weak<World>,
    rand: SeededRand,
    behavior: DiskBehavior,
    /// The log that reads return, including unsynced writes.
    visible: LogContent,
    /// The log as it would be after a crash.
    durable: LogContent,
    unsynced: VecDeque<(LogChange, Option<SyncCallback>)>,
    flushing: bool,
    /// Incremented on every crash, which invalidates syncs in progress.
    generation: u64,
    /// Whether a sync has failed in this generation.
    failed: bool,
    files: BTreeMap<PathBuf, Bytes>,
}

// === impl SimDisk ===

impl SimDisk {
    pub(super) fn new(name: String, world: Weak<World>, rand: SeededRand, behavior: DiskBehavior) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(DiskState {
            name,
            world,
            rand,
            behavior,
            visible: LogContent::default(),
            durable: LogContent::default(),
            unsynced: VecDeque::new(),
            flushing: false,
            generation: 0,
            failed: false,
            files: BTreeMap::new(),
        })))
    }

    pub(super) fn configure(&self, f: impl FnOnce(&mut DiskBehavior)) {
        f(&mut self.0.lock().behavior);
    }

    /// Returns whether a sync has failed since the process started.
    pub(super) fn has_failed(&self) -> bool {
        self.0.lock().failed
    }

    /// Simulates a power loss. A random prefix of the unsynced writes survives. Returns the number of lost writes.
    pub(super) fn crash(&self) -> usize {
        let mut state = self.0.lock();
        let state = &mut *state;
        let kept = usize::try_from(state.rand.between(0, state.unsynced.len() as u64)).unwrap_or(0);
        let kept = if state.rand.chance(500) { 0 } else { kept };
        let lost = state.unsynced.len() - kept;
        for (op, _) in state.unsynced.drain(..kept) {
            state.durable.apply(&op);
        }
        state.next_generation();
        lost
    }

    /// Simulates a process crash without a power loss, so all writes survive.
    pub(super) fn process_exited(&self) {
        let mut state = self.0.lock();
        let state = &mut *state;
        for (op, _) in state.unsynced.drain(..) {
            state.durable.apply(&op);
        }
        state.next_generation();
    }

    /// Erases the disk.
    pub(super) fn wipe(&self) {
        let mut state = self.0.lock();
        state.durable = LogContent::default();
        state.files.clear();
        state.next_generation();
    }

    /// Queues a write, and calls `synced` once it is durable.
    fn write(&self, op: LogChange, synced: SyncCallback) {
        let mut state = self.0.lock();
        state.visible.apply(&op);
        let mut synced = Some(synced);
        if state.behavior.ack_early
            && matches!(op, LogChange::Append(..))
            && let Some(synced) = synced.take()
        {
            synced(Ok(()));
        }
        state.unsynced.push_back((op, synced));
        if !std::mem::replace(&mut state.flushing, true) {
            let (disk, generation, world) = (self.clone(), state.generation, state.world.clone());
            spawn_outside(async move { disk.flush(generation).await }, move |panic| {
                world.upgrade().into_iter().for_each(|w| w.report_panic(&panic));
            });
        }
    }

    async fn write_durably(&self, op: LogChange) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        self.write(
            op,
            Box::new(move |result| {
                let _receiver_dropped = done.send(result);
            }),
        );
        outcome.await.unwrap_or_else(|_| Err(io::Error::other("the disk is gone")))
    }

    /// Syncs until no writes are pending. Writes that arrive during a sync are batched into the next one.
    async fn flush(&self, generation: u64) {
        loop {
            let (batch, latency) = {
                let mut state = self.0.lock();
                if state.generation != generation {
                    return;
                }
                if state.unsynced.is_empty() || state.failed {
                    state.flushing = false;
                    return;
                }
                let (low, high) = (state.behavior.sync_min.as_micros(), state.behavior.sync_max.as_micros());
                let micros = |n: u128| u64::try_from(n).unwrap_or(u64::MAX);
                let latency = Duration::from_micros(state.rand.between(micros(low), micros(high)));
                (state.unsynced.len(), latency)
            };
            sleep(latency).await;
            let synced = self.complete_sync(generation, batch);
            for (synced, result) in synced {
                synced(result);
            }
        }
    }

    /// Makes the oldest `batch` writes durable, and returns the callbacks to run.
    fn complete_sync(&self, generation: u64, batch: usize) -> Vec<(SyncCallback, io::Result<()>)> {
        let mut state = self.0.lock();
        let state = &mut *state;
        if state.generation != generation {
            return Vec::new();
        }
        let fails = std::mem::take(&mut state.behavior.fail_next);
        if fails {
            state.failed = true;
            if let Some(world) = state.world.upgrade() {
                world.event(&state.name, format_args!("its disk fails to sync {batch} writes"));
            }
            // After a failed sync no write becomes durable, so every waiter gets an error.
            let waiters = state.unsynced.iter_mut().filter_map(|(_, synced)| synced.take());
            return waiters.map(|s| (s, Err(io::Error::other("the disk failed to sync")))).collect();
        }
        let mut callbacks = Vec::new();
        for (op, synced) in state.unsynced.drain(..batch) {
            state.durable.apply(&op);
            callbacks.extend(synced.map(|s| (s, Ok(()))));
        }
        callbacks
    }

    // Promise: S2
    fn check_append(&self, first: u64) -> Option<String> {
        let state = self.0.lock();
        let last = state.visible.last()?;
        (first != last + 1).then(|| format!("{} appends {first} after {last}", state.name))
    }

    // Promise: S7
    fn check_purge(&self, up_to: u64) -> Option<String> {
        let state = self.0.lock();
        let name = |p: &PathBuf| p.file_name().map(|n| n.to_string_lossy().into_owned());
        let index = |p: &PathBuf| name(p).and_then(|n| n.split('-').next().and_then(|n| n.parse::<u64>().ok()));
        let newest = state.files.keys().filter_map(index).max();
        (newest < Some(up_to)).then(|| format!("{} purges up to {up_to} with a snapshot of {newest:?}", state.name))
    }

    fn report_violation(&self, invariant: &'static str, message: Option<String>) {
        let world = self.0.lock().world.upgrade();
        if let (Some(message), Some(world)) = (message, world) {
            world.report_violation(invariant, message);
        }
    }
}

impl DiskState {
    fn next_generation(&mut self) {
        self.unsynced.clear();
        self.visible = self.durable.clone();
        self.flushing = false;
        self.failed = false;
        self.behavior.fail_next = false;
        self.generation += 1;
    }
}

#[async_trait]
impl LogStore for SimDisk {
    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        Ok(self.0.lock().visible.bounds())
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        Ok(self.0.lock().visible.read(range, bytes_max))
    }

    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        self.report_violation("S2", self.check_append(first));
        self.write(LogChange::Append(first, entries), synced);
        Ok(())
    }

    async fn truncate(&self, from: u64) -> io::Result<()> {
        self.write_durably(LogChange::Truncate(from)).await
    }

    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        self.report_violation("S7", self.check_purge(up_to));
        self.write_durably(LogChange::Purge(up_to, purged)).await
    }

    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().visible.meta(key))
    }

    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.write_durably(LogChange::Record(key, value)).await
    }

    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        let mut state = self.0.lock();
        let op = LogChange::Record(key, value);
        state.visible.apply(&op);
        state.unsynced.push_back((op, None));
        Ok(())
    }
}

#[async_trait]
impl Disk for SimDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().files.get(path).cloned())
    }

    async fn write_atomic(&self, path: &Path, bytes: Bytes, _mode: u32) -> io::Result<()> {
        let latency = self.0.lock().behavior.sync_max;
        sleep(latency).await;
        self.0.lock().files.insert(path.to_owned(), bytes);
        Ok(())
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.lock().files.remove(path);
        Ok(())
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.0.lock().files.keys().filter(|p| p.parent() == Some(dir)).cloned().collect())
    }

    async fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.lock().files.retain(|p, _| !p.starts_with(dir));
        Ok(())
    }
}
