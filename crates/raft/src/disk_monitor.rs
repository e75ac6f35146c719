//! Observes a member's log: how long its writes take, what is durable, how large it is, and whether it is damaged.

use crate::disk_full::DiskFull;
use crate::log::{LogStore, MetaKey, SyncCallback};
use crate::runtime::ClockHandle;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A disk is hung if it has had work, but has completed none, for this long.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(10);
/// The number of writes whose median is the sync latency.
const SAMPLES: usize = 9;
/// A larger write may need several syncs, so it is no sample.
const SAMPLE_BYTES_MAX: usize = 32 << 10;
/// Smaller entries do not count toward the size of the log. The limit on the number of entries bounds them.
const LARGE_ENTRY_BYTES: usize = 2 << 10;

/// The health of a member's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskHealth {
    /// The median duration of the last syncs, or for a hung disk, the time since it last made progress.
    pub sync_latency: Duration,
    /// Whether the disk has stopped completing writes.
    pub is_hung: bool,
}

/// The observations. Times exclude stalls of the process, which are not the disk's fault.
pub(crate) struct DiskMonitor {
    clock: Arc<ClockHandle>,
    state: Mutex<Observations>,
}

#[derive(Default)]
struct Observations {
    pending_writes: usize,
    last_progress: Duration,
    samples: VecDeque<Duration>,
    durable_index: Option<u64>,
    /// The sizes of the large entries, by index.
    sizes: BTreeMap<u64, u64>,
    is_damaged: bool,
    failure: Option<String>,
}

/// A write that the disk has not completed. Dropping it records the completion.
struct PendingWrite {
    monitor: Arc<DiskMonitor>,
    /// The start time, if the write is a sample.
    sampled_since: Option<Duration>,
}

/// A log that reports to a [`DiskMonitor`].
pub(crate) struct MonitoredLog {
    pub(crate) inner: Arc<dyn LogStore>,
    pub(crate) monitor: Arc<DiskMonitor>,
}

// === impl DiskMonitor ===

impl DiskMonitor {
    pub(crate) fn new(clock: Arc<ClockHandle>, durable_index: Option<u64>) -> Arc<DiskMonitor> {
        Arc::new(DiskMonitor { clock, state: Mutex::new(Observations { durable_index, ..Default::default() }) })
    }

    fn hung_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        let waited = (state.pending_writes > 0).then(|| self.clock.now().running.saturating_sub(state.last_progress));
        waited.filter(|waited| *waited >= HUNG_AFTER)
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.hung_for().is_some()
    }

    pub(crate) fn health(&self) -> DiskHealth {
        let hung_for = self.hung_for();
        let mut samples = Vec::from(self.state.lock().samples.clone());
        samples.sort();
        let median = samples.get(samples.len().saturating_sub(1) / 2).copied().unwrap_or_default();
        DiskHealth { sync_latency: hung_for.unwrap_or(median), is_hung: hung_for.is_some() }
    }

    /// Returns the last index that would survive a power cut.
    pub(crate) fn durable_index(&self) -> Option<u64> {
        self.state.lock().durable_index
    }

    /// Records a failed write of which openraft knows nothing.
    pub(crate) fn record_failure(&self, error: &io::Error) {
        self.state.lock().failure = Some(format!("failed to write to the Raft log: {error}"));
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.state.lock().is_damaged
    }

    /// Returns the highest index from which the entries through `last` have more than `bytes`, if there is one.
    pub(crate) fn index_exceeding(&self, last: u64, bytes: u64) -> Option<u64> {
        let mut total = 0;
        self.state.lock().sizes.range(..=last).rev().find_map(|(index, size)| {
            total += size;
            (total > bytes).then_some(*index)
        })
    }

    fn record_sizes(&self, first: u64, entries: &[Bytes]) {
        let large = entries.iter().zip(first..).filter(|(entry, _)| entry.len() >= LARGE_ENTRY_BYTES);
        self.state.lock().sizes.extend(large.map(|(entry, index)| (index, entry.len() as u64)));
    }

    fn begin_write(self: &Arc<Self>, needs_one_sync: bool) -> PendingWrite {
        let (now, mut state) = (self.clock.now().running, self.state.lock());
        let is_first = state.pending_writes == 0;
        if is_first {
            state.last_progress = now;
        }
        state.pending_writes += 1;
        PendingWrite { monitor: self.clone(), sampled_since: (is_first && needs_one_sync).then_some(now) }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let (now, mut state) = (self.monitor.clock.now().running, self.monitor.state.lock());
        (state.pending_writes, state.last_progress) = (state.pending_writes - 1, now);
        if let Some(since) = self.sampled_since {
            state.samples.truncate(SAMPLES - 1);
            state.samples.push_front(now.saturating_sub(since));
        }
    }
}

// === impl MonitoredLog ===

#[async_trait]
impl LogStore for MonitoredLog {
    fn disk_full(&self) -> DiskFull {
        self.inner.disk_full()
    }

    async fn close(&self) {
        self.inner.close().await;
    }

    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        self.inner.bounds().await
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        let read = self.inner.read(range.clone(), bytes_max).await;
        // A concurrent purge can make entries seem to be missing.
        let is_in_log = self.inner.bounds().await?.is_some_and(|(first, _)| first <= range.start);
        match &read {
            Ok(entries) if is_in_log => self.monitor.record_sizes(range.start, entries),
            Err(error) if is_in_log && crate::error::is_damage(error) => {
                tracing::error!("{error}; check this manager's disk");
                self.monitor.state.lock().is_damaged = true;
            }
            Ok(_) | Err(_) => {}
        }
        read
    }

    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        self.monitor.record_sizes(first, &entries);
        let write = self.monitor.begin_write(entries.iter().map(Bytes::len).sum::<usize>() <= SAMPLE_BYTES_MAX);
        let last = (first + entries.len() as u64).checked_sub(1);
        let record = move |result: io::Result<()>| {
            if result.is_ok() {
                let mut state = write.monitor.state.lock();
                state.durable_index = state.durable_index.max(last);
            }
            drop(write);
            synced(result);
        };
        self.inner.append(first, entries, Box::new(record)).await
    }

    async fn truncate(&self, from: u64) -> io::Result<()> {
        let _write = self.monitor.begin_write(false);
        let truncated = self.inner.truncate(from).await;
        let mut state = self.monitor.state.lock();
        state.durable_index = state.durable_index.min(from.checked_sub(1));
        state.sizes.split_off(&from);
        truncated
    }

    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        let _write = self.monitor.begin_write(true);
        self.inner.purge(up_to, purged).await?;
        let mut state = self.monitor.state.lock();
        state.durable_index = state.durable_index.max(Some(up_to));
        state.sizes = state.sizes.split_off(&up_to.saturating_add(1));
        Ok(())
    }

    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        self.inner.read_meta(key).await
    }

    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        let _write = self.monitor.begin_write(true);
        if key != MetaKey::Vote {
            return self.inner.write_meta(key, value).await;
        }
        // An election is a chain of votes that the members sync in turn, and it must not time out meanwhile. The next
        // message can be two syncs away, and the peers' disks are probably as slow as this one.
        let clock = &self.monitor.clock;
        let started = clock.now();
        clock.hold(HUNG_AFTER);
        let written = self.inner.write_meta(key, value).await;
        clock.hold((clock.now().running_since(&started) * 2).min(HUNG_AFTER));
        written
    }

    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        self.inner.write_meta_lazily(key, value).await
    }
}
