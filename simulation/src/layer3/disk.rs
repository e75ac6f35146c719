//! A simulated disk that holds a node's files and Raft log. In a power loss, the unsynced log writes survive up to a
//! random point, and the later ones are lost.

use crate::log_content::{LogChange, LogContent};
use crate::rng::SeededRand;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::{LogStore, MetaKey, SyncCallback};
use seams::{Disk, Tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// One host's disk, which survives daemon crashes.
#[derive(Clone)]
pub struct SimDisk {
    shared: Arc<SharedDisk>,
}

struct SharedDisk {
    rand: SeededRand,
    state: Mutex<DiskState>,
    /// The sequence number up to which log writes are durable.
    synced: watch::Sender<u64>,
}

#[derive(Default)]
struct DiskState {
    files: BTreeMap<PathBuf, Bytes>,
    logs: BTreeMap<PathBuf, LogState>,
    /// The factor by which the duration of each sync is multiplied.
    slowdown: u32,
    /// Whether writes wait until the disk recovers.
    is_hung: bool,
    /// Whether writes fail for lack of space.
    is_full: bool,
    /// Injected bug: log writes are acknowledged before they are durable.
    acknowledges_before_sync: bool,
    /// The sequence number of the latest log write.
    calls: u64,
}

#[derive(Default)]
struct LogState {
    durable: LogContent,
    current: LogContent,
    /// The writes that are in `current` but not yet in `durable`, in order.
    unsynced: Vec<(u64, LogChange)>,
    /// Whether a sync task is running. A crash ends that task together with its runtime.
    syncing: bool,
    waiting: Vec<(u64, SyncCallback)>,
}

/// A Raft log on a [`SimDisk`].
pub struct SimLog {
    dir: PathBuf,
    disk: SimDisk,
    tasks: Tasks,
    disk_full: raft::DiskFull,
}

/// The effect of a power loss on unsynced log writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CrashOutcome {
    /// Writes that reached the disk although they had not been acknowledged.
    pub kept: usize,
    /// Writes that were lost.
    pub lost: usize,
}

// === impl SimDisk ===

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(rand: SeededRand) -> SimDisk {
        let state = Mutex::new(DiskState { slowdown: 1, ..DiskState::default() });
        SimDisk { shared: Arc::new(SharedDisk { rand, state, synced: watch::Sender::new(0) }) }
    }

    /// Multiplies the duration of every later sync by `factor`.
    pub fn set_slowdown(&self, factor: u32) {
        self.shared.state.lock().slowdown = factor.max(1);
    }

    /// Turns on the injected bug that acknowledges writes before they are durable.
    pub fn acknowledge_before_sync(&self) {
        self.shared.state.lock().acknowledges_before_sync = true;
    }

    /// Returns the file with this name anywhere below a directory. Used by the checker.
    pub fn find_file(&self, below: &Path, name: &str) -> Option<Bytes> {
        let state = self.shared.state.lock();
        let matches_name = |p: &&PathBuf| p.file_name().is_some_and(|n| n == name) && p.starts_with(below);
        state.files.keys().find(matches_name).map(|p| state.files[p].clone())
    }

    /// Simulates a power loss. A random prefix of the unsynced writes survives.
    pub fn crash(&self) -> CrashOutcome {
        let mut lost = CrashOutcome::default();
        let mut state = self.shared.state.lock();
        for log in state.logs.values_mut() {
            let kept = self.shared.rand.between(0, log.unsynced.len() as u64) as usize;
            lost.kept += kept;
            lost.lost += log.unsynced.len() - kept;
            for (_, change) in log.unsynced.drain(..).take(kept) {
                log.durable.apply(&change);
            }
            log.current = log.durable.clone();
            log.syncing = false;
            log.waiting.clear();
        }
        lost
    }

    /// Simulates a process exit. Unsynced writes are in the page cache, so they all reach the disk.
    pub fn process_exited(&self) {
        let mut state = self.shared.state.lock();
        for log in state.logs.values_mut() {
            for (_, change) in log.unsynced.drain(..) {
                log.durable.apply(&change);
            }
            log.syncing = false;
            log.waiting.clear();
        }
    }

    /// Opens a log, creating it if necessary. Its syncs run on `tasks`.
    pub fn open_log(&self, dir: &Path, tasks: &Tasks) -> Arc<SimLog> {
        // The sync of a daemon that has stopped cleanly ends with its tasks. The next write syncs what it has left.
        self.shared.state.lock().logs.entry(dir.to_owned()).or_default().syncing = false;
        Arc::new(SimLog {
            dir: dir.to_owned(),
            disk: self.clone(),
            tasks: tasks.clone(),
            disk_full: Default::default(),
        })
    }

    /// Returns a disk with the durable content of this one, like a provider's snapshot.
    pub fn copy(&self) -> SimDisk {
        let copy = SimDisk::new(SeededRand::new(0, "copy"));
        copy.restore(self);
        copy
    }

    /// Replaces the content with the durable content of another disk.
    pub fn restore(&self, from: &SimDisk) {
        let (from, mut state) = (from.shared.state.lock(), self.shared.state.lock());
        let synced = |log: &LogState| LogState {
            durable: log.durable.clone(),
            current: log.durable.clone(),
            ..LogState::default()
        };
        state.files = from.files.clone();
        state.logs = from.logs.iter().map(|(path, log)| (path.clone(), synced(log))).collect();
    }

    /// Makes all writes wait, or lets them continue.
    pub fn set_hung(&self, is_hung: bool) {
        self.shared.state.lock().is_hung = is_hung;
    }

    /// Makes all writes fail for lack of space, or frees space.
    pub fn set_full(&self, is_full: bool) {
        self.shared.state.lock().is_full = is_full;
    }

    /// Fails if the disk is full.
    pub(super) fn check_space(&self) -> io::Result<()> {
        if self.shared.state.lock().is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Flips a bit in the newest snapshot or in the last entry of the log below `raft`.
    pub fn damage(&self, raft: &Path) {
        let flip = |bytes: &Bytes| {
            let mut bytes = bytes.to_vec();
            let at = self.shared.rand.between(0, bytes.len() as u64 - 1);
            bytes[at as usize] ^= 4;
            Bytes::from(bytes)
        };
        let DiskState { files, logs, .. } = &mut *self.shared.state.lock();
        let log = logs.get_mut(&raft.join("log")).expect("a manager has a log");
        let snapshot = files.iter_mut().rfind(|(path, _)| path.starts_with(raft.join("snapshots")));
        match (log.durable.bounds().filter(|_| snapshot.is_none() || self.shared.rand.chance(500)), snapshot) {
            (Some((_, last)), _) => {
                let entry = flip(&log.durable.read(last..last + 1, usize::MAX)[0]);
                log.durable.apply(&LogChange::Truncate(last));
                log.durable.apply(&LogChange::Append(last, vec![entry]));
                log.current = log.durable.clone();
            }
            (None, snapshot) => snapshot.into_iter().for_each(|(_, file)| *file = flip(file)),
        }
    }

    /// Waits for as long as one sync takes.
    async fn sync(&self) {
        tokio::time::sleep(self.latency()).await;
        while self.shared.state.lock().is_hung {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Renames a directory.
    pub fn move_dir(&self, from: &Path, to: &Path) {
        let mut state = self.shared.state.lock();
        let moved = |path: PathBuf| path.strip_prefix(from).map_or_else(|_| path.clone(), |rest| to.join(rest));
        state.files = std::mem::take(&mut state.files).into_iter().map(|(path, file)| (moved(path), file)).collect();
        state.logs = std::mem::take(&mut state.logs).into_iter().map(|(path, log)| (moved(path), log)).collect();
    }

    /// Returns the duration of one sync: 0.1 to 3 ms, with an occasional stall.
    fn latency(&self) -> Duration {
        let rand = &self.shared.rand;
        let base = Duration::from_micros(rand.between(100, 3000));
        let stall = if rand.chance(5) { rand.millis(20, 200) } else { Duration::ZERO };
        (base + stall) * self.shared.state.lock().slowdown
    }
}

#[async_trait]
impl Disk for SimDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        Ok(self.shared.state.lock().files.get(path).cloned())
    }

    async fn write_atomic(&self, path: &Path, bytes: Bytes, _mode: u32) -> io::Result<()> {
        // The `insert` below simulates an atomic rename. A crash before the rename leaves the old file. A crash after
        // it leaves the new one, even if the write was not acknowledged.
        self.check_space()?;
        self.sync().await;
        self.shared.state.lock().files.insert(path.to_owned(), bytes);
        self.sync().await;
        Ok(())
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.shared.state.lock().files.remove(path);
        Ok(())
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.shared.state.lock();
        let below = state.files.keys().chain(state.logs.keys()).filter_map(|p| p.strip_prefix(dir).ok());
        let entries: BTreeSet<PathBuf> = below.filter_map(|p| p.components().next()).map(|c| dir.join(c)).collect();
        Ok(entries.into_iter().collect())
    }

    async fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.files.retain(|path, _| !path.starts_with(dir));
        state.logs.retain(|path, _| !path.starts_with(dir));
        Ok(())
    }
}

// === impl SimLog ===

impl SimLog {
    fn check_space(&self) -> io::Result<()> {
        self.disk.check_space().inspect_err(|error| self.disk_full.record(error))
    }

    fn with_state<T>(&self, f: impl FnOnce(&mut LogState) -> T) -> T {
        let mut state = self.disk.shared.state.lock();
        f(state.logs.get_mut(&self.dir).unwrap_or(&mut LogState::default()))
    }

    /// Makes a write visible, and calls `synced` once it is durable. Returns its sequence number.
    fn queue_write(&self, change: LogChange, synced: Option<SyncCallback>) -> u64 {
        let mut state = self.disk.shared.state.lock();
        state.calls += 1;
        let (call, early) = (state.calls, state.acknowledges_before_sync);
        let log = state.logs.entry(self.dir.clone()).or_default();
        log.current.apply(&change);
        log.unsynced.push((call, change));
        let now = match synced {
            Some(synced) if early => Some(synced),
            Some(synced) => {
                log.waiting.push((call, synced));
                None
            }
            None => None,
        };
        let start = !std::mem::replace(&mut log.syncing, true);
        drop(state);
        if let Some(synced) = now {
            synced(Ok(()));
        }
        if start {
            self.start_sync();
        }
        call
    }

    async fn write_durably(&self, change: LogChange) -> io::Result<()> {
        self.check_space()?;
        let mut synced = self.disk.shared.synced.subscribe();
        let call = self.queue_write(change, None);
        if self.disk.shared.state.lock().acknowledges_before_sync {
            return Ok(());
        }
        synced.wait_for(|done| *done >= call).await.map(drop).map_err(io::Error::other)
    }

    /// Syncs until no writes are pending. Writes that arrive during a sync are batched into the next one (group
    /// commit).
    fn start_sync(&self) {
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        self.tasks.spawn("model disk sync", async move {
            loop {
                let up_to = disk.shared.state.lock().calls;
                disk.sync().await;
                let (done, more) = {
                    let mut state = disk.shared.state.lock();
                    let Some(log) = state.logs.get_mut(&dir) else { return };
                    let count = log.unsynced.partition_point(|(call, _)| *call <= up_to);
                    for (_, change) in log.unsynced.drain(..count) {
                        log.durable.apply(&change);
                    }
                    let count = log.waiting.partition_point(|(call, _)| *call <= up_to);
                    let done: Vec<_> = log.waiting.drain(..count).collect();
                    log.syncing = !log.unsynced.is_empty();
                    (done, log.syncing)
                };
                disk.shared.synced.send_if_modified(|s| std::mem::replace(s, up_to.max(*s)) < up_to);
                for (_, synced) in done {
                    synced(Ok(()));
                }
                if !more {
                    return;
                }
            }
        });
    }
}

#[async_trait]
impl LogStore for SimLog {
    fn disk_full(&self) -> raft::DiskFull {
        self.disk_full.clone()
    }

    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        Ok(self.with_state(|log| log.current.bounds()))
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        Ok(self.with_state(|log| log.current.read(range, bytes_max)))
    }

    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        self.check_space()?;
        self.queue_write(LogChange::Append(first, entries), Some(synced));
        Ok(())
    }

    async fn truncate(&self, from: u64) -> io::Result<()> {
        self.write_durably(LogChange::Truncate(from)).await
    }

    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        self.write_durably(LogChange::Purge(up_to, purged)).await
    }

    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        Ok(self.with_state(|log| log.current.meta(key)))
    }

    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.write_durably(LogChange::Record(key, value)).await
    }

    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.queue_write(LogChange::Record(key, value), None);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn disk(seed: u64) -> SimDisk {
        SimDisk::new(SeededRand::new(seed, "disk"))
    }

    async fn append(log: &SimLog, index: u64, acknowledged: &Arc<AtomicUsize>) {
        let acknowledged = acknowledged.clone();
        let synced: SyncCallback = Box::new(move |result| {
            result.expect("simulated syncs succeed");
            acknowledged.fetch_add(1, Ordering::Relaxed);
        });
        log.append(index, vec![Bytes::from(index.to_string())], synced).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn crash_keeps_acknowledged_writes_and_a_prefix() {
        let mut some_lost = false;
        for seed in 0..50 {
            let (disk, tasks) = (disk(seed), Tasks::new());
            let log = disk.open_log(Path::new("raft"), &tasks);
            let acknowledged = Arc::new(AtomicUsize::new(0));
            log.write_meta(MetaKey::Vote, Bytes::from("vote")).await.unwrap();
            for index in 1..=20 {
                append(&log, index, &acknowledged).await;
                tokio::time::sleep(Duration::from_micros(700)).await;
            }
            tasks.shutdown(Duration::from_secs(1)).await;
            let safe = acknowledged.load(Ordering::Relaxed) as u64;
            disk.crash();
            let log = disk.open_log(Path::new("raft"), &Tasks::new());
            let last = log.bounds().await.unwrap().map_or(0, |(_, last)| last);
            assert!((safe..=20).contains(&last), "{safe} entries acknowledged, {last} on disk");
            assert_eq!(log.read(1..21, usize::MAX).await.unwrap().len() as u64, last);
            assert_eq!(log.read_meta(MetaKey::Vote).await.unwrap(), Some(Bytes::from("vote")));
            some_lost |= last < 20;
        }
        assert!(some_lost, "no seed lost a write, so the test proves nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn ack_before_sync_bug_loses_acknowledged_writes() {
        let lost = |seed| async move {
            let (disk, tasks) = (disk(seed), Tasks::new());
            disk.acknowledge_before_sync();
            let log = disk.open_log(Path::new("raft"), &tasks);
            let acknowledged = Arc::new(AtomicUsize::new(0));
            append(&log, 1, &acknowledged).await;
            disk.crash();
            acknowledged.load(Ordering::Relaxed) == 1 && log.bounds().await.unwrap().is_none()
        };
        assert!(lost(1).await || lost(2).await || lost(3).await || lost(4).await);
    }

    #[tokio::test(start_paused = true)]
    async fn files_are_listed_and_removed_by_directory() {
        let disk = disk(1);
        let path = |p: &str| PathBuf::from(p);
        for file in ["a/x", "a/y", "a/sub/z", "b/x"] {
            disk.write_atomic(&path(file), Bytes::from(file.to_owned()), 0o600).await.unwrap();
        }
        assert_eq!(disk.list(&path("a")).await.unwrap(), [path("a/sub"), path("a/x"), path("a/y")]);
        disk.remove_dir(&path("a")).await.unwrap();
        disk.remove(&path("b/none")).await.unwrap();
        assert_eq!(disk.list(&path("a")).await.unwrap(), Vec::<PathBuf>::new());
        assert_eq!(disk.read(&path("b/x")).await.unwrap(), Some(Bytes::from("b/x")));
    }
}
