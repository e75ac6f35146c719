//! The flush thread, the only writer of the Raft log. It drains the queue, syncs once, and runs all callbacks in order.
//! It also updates the fence file, which records two numbers: the count of votes written, and the last durable log
//! index (the floor). At startup, the log is compared with the fence to detect data loss.

use super::Shared;
use super::fence::{Fence, FenceFile};
use super::writer::Writer;
use crate::disk_full::is_out_of_space;
use crate::log::{MetaKey, SyncCallback};
use bytes::Bytes;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

/// The fence is normally updated while the thread is idle. Under load, it is updated once the log is this many entries
/// ahead of it.
const FLOOR_STEP: u64 = 1024;
/// Under load, the fence is also updated once it has lagged for this long, or for [`FENCE_LAG_SYNCS`] syncs of a slow
/// disk. After a crash, damage to the entries beyond the fence looks like a torn write.
const FENCE_LAG_MAX: Duration = Duration::from_secs(1);
const FENCE_LAG_SYNCS: u32 = 20;
/// How long the thread must be idle before it updates the fence to match the durable state. An election writes several
/// votes in quick succession. Without this delay, each vote would start a fence write, and the next vote would have to
/// wait for that write. On a slow disk, the votes are further apart, and the delay grows with the time of a sync.
const FENCE_IDLE_DELAY: Duration = Duration::from_millis(250);
/// How often the idle thread tries to refill an incomplete disk reserve.
const REFILL_INTERVAL: Duration = Duration::from_secs(5);

/// A write operation.
pub(super) enum WriteOp {
    /// Appends entries starting at index `first`.
    Append { first: u64, entries: Vec<Bytes>, synced: SyncCallback },
    /// Writes a metadata record. `number` is the vote count for the vote record, and the last purged index for the
    /// purge record. The purged entries are removed later, while the thread is idle. `synced` is `None` for a lazy
    /// write, which nothing waits for.
    Record { key: MetaKey, number: u64, value: Bytes, synced: Option<SyncCallback> },
    /// Removes the entries starting at index `from`.
    Truncate { from: u64, synced: SyncCallback },
}

pub(super) struct Flusher {
    shared: Arc<Shared>,
    writer: Writer,
    fence_file: FenceFile,
    fence: Fence,
    /// The vote count and log index as of the last sync. When idle, the thread writes them to the fence file.
    durable: Fence,
    /// The last time at which the fence was up to date.
    fenced_at: Instant,
    /// Whether the fence file exists. It must be created before the first acknowledgment.
    fence_exists: bool,
    /// The entries through this index await removal.
    remove_up_to: Option<u64>,
    /// Set after a failed sync. It is then unknown what is durable, and a later successful sync would prove nothing.
    failed: Option<String>,
    /// The duration of the last sync.
    sync_time: Duration,
}

// === impl Flusher ===

impl Flusher {
    pub(super) fn new(
        shared: Arc<Shared>,
        writer: Writer,
        fence_file: FenceFile,
        fence: Option<Fence>,
        remove_up_to: Option<u64>,
    ) -> Flusher {
        let fence_exists = fence.is_some();
        let fence = fence.unwrap_or_default();
        Flusher {
            shared,
            writer,
            fence_file,
            fence,
            durable: fence,
            fenced_at: Instant::now(),
            fence_exists,
            remove_up_to,
            failed: None,
            sync_time: Duration::ZERO,
        }
    }

    pub(super) fn run(mut self, queue: &Receiver<WriteOp>) {
        while let Some(batch) = self.next_batch(queue) {
            self.commit(batch);
        }
        if self.failed.is_some() {
            return;
        }
        // Sync once more before exiting, because lazy writes do not trigger a sync.
        match self.writer.sync() {
            Ok(()) => self.raise_fence(),
            Err(e) => {
                tracing::warn!(error = %e, "failed to sync the Raft log at shutdown; all acknowledged data is on disk")
            }
        }
    }

    /// Returns all queued operations. While there are none, removes purged rows or sleeps.
    fn next_batch(&mut self, queue: &Receiver<WriteOp>) -> Option<Vec<WriteOp>> {
        let first = loop {
            match (queue.try_recv(), self.remove_up_to) {
                (Ok(op), _) => break op,
                (Err(TryRecvError::Disconnected), _) => return None,
                (Err(TryRecvError::Empty), Some(up_to)) => self.remove_some(up_to),
                (Err(TryRecvError::Empty), None) if self.fence == self.durable => break self.wait_idle(queue)?,
                (Err(TryRecvError::Empty), None) => {
                    match queue.recv_timeout(FENCE_IDLE_DELAY.max(self.sync_time * 4)) {
                        Ok(op) => break op,
                        Err(RecvTimeoutError::Timeout) => self.raise_fence(),
                        Err(RecvTimeoutError::Disconnected) => return None,
                    }
                }
            }
        };
        let mut batch = vec![first];
        while let Ok(op) = queue.try_recv() {
            batch.push(op);
        }
        Some(batch)
    }

    /// Waits for the next operation. Meanwhile, refills the disk reserve when space becomes free.
    fn wait_idle(&mut self, queue: &Receiver<WriteOp>) -> Option<WriteOp> {
        loop {
            if let Err(error) = self.writer.refill_disk_reserve() {
                tracing::warn!(%error, "failed to refill the Raft log's disk reserve; retrying at the next write");
            } else if self.writer.disk_reserve().is_short() {
                match queue.recv_timeout(REFILL_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => continue,
                    received => return received.ok(),
                }
            }
            return queue.recv().ok();
        }
    }

    fn commit(&mut self, batch: Vec<WriteOp>) {
        if self.fence == self.durable {
            self.fenced_at = Instant::now();
        }
        let result = match &self.failed {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None => self.make_durable(&batch).inspect_err(|e| self.fail(e)),
        };
        for synced in batch.into_iter().filter_map(WriteOp::into_synced) {
            synced(match &result {
                Ok(()) => Ok(()),
                Err(e) => Err(io::Error::new(e.kind(), e.to_string())),
            });
        }
        // Runs after the acknowledgments, so that it does not delay them.
        let is_overdue = self.fenced_at.elapsed() >= FENCE_LAG_MAX.max(self.sync_time * FENCE_LAG_SYNCS);
        if result.is_ok() && (is_overdue || self.durable.floor >= self.fence.floor + FLOOR_STEP) {
            self.raise_fence();
        }
    }

    fn fail(&mut self, error: &io::Error) {
        self.shared.disk_full.record(error);
        tracing::error!(%error, "failed to sync the Raft log; this manager is stopping");
        self.failed = Some(format!("the Raft log could not be written to disk: {error}"));
        self.remove_up_to = None;
        self.durable = self.fence;
    }

    fn make_durable(&mut self, batch: &[WriteOp]) -> io::Result<()> {
        let (mut durable, mut purged) = (self.durable, None);
        for op in batch {
            match op {
                WriteOp::Append { first, entries, .. } => {
                    for (entry, index) in entries.iter().zip(*first..) {
                        self.writer.append(index, entry)?;
                        // A thread that is never idle must still free as much as it writes.
                        if let Some(up_to) = self.remove_up_to
                            && self.writer.remove_oldest(up_to, entry.len())?
                        {
                            self.remove_up_to = None;
                        }
                        durable.floor = index;
                    }
                    self.shared.state.lock().mark_written(durable.floor);
                }
                WriteOp::Truncate { from, .. } => {
                    durable.floor = durable.floor.min(from.saturating_sub(1));
                    self.truncate(*from)?;
                }
                WriteOp::Record { key, number, value, synced } => {
                    self.writer.record(*key, *number, value)?;
                    match key {
                        MetaKey::Vote => durable.votes = *number,
                        MetaKey::Purged if synced.is_some() => purged = Some(*number),
                        MetaKey::Purged | MetaKey::Committed | MetaKey::Floors => {}
                    }
                }
            }
        }
        if batch.iter().all(WriteOp::is_lazy) {
            return Ok(());
        }
        let started = Instant::now();
        self.writer.sync()?;
        (self.durable, self.sync_time) = (durable, started.elapsed());
        self.remove_up_to = self.remove_up_to.max(purged);
        match self.fence_exists {
            true => Ok(()),
            false => self.write_required_fence(durable),
        }
    }

    /// Writes a fence without which the log cannot continue. Uses the disk reserve if necessary.
    fn write_required_fence(&mut self, fence: Fence) -> io::Result<()> {
        match self.write_fence(fence) {
            Err(error) if is_out_of_space(&error) => self.writer.disk_reserve().make_room()?,
            written => return written,
        }
        self.write_fence(fence)
    }

    fn write_fence(&mut self, fence: Fence) -> io::Result<()> {
        self.fence_file.write(fence)?;
        self.fence = fence;
        self.fence_exists = true;
        Ok(())
    }

    /// Removes the entries starting at index `from`. Lowers the index in the fence file first, so that the removed
    /// entries are not mistaken for lost data after a crash.
    fn truncate(&mut self, from: u64) -> io::Result<()> {
        if self.fence.floor >= from {
            self.write_required_fence(Fence { floor: from.saturating_sub(1), ..self.fence })?;
        }
        self.writer.remove_from(from)?;
        self.shared.state.lock().truncate(from);
        Ok(())
    }

    fn remove_some(&mut self, up_to: u64) {
        match self.writer.remove_some(up_to) {
            Ok(true) => self.remove_up_to = None,
            Ok(false) => {}
            Err(e) => self.fail(&e),
        }
    }

    fn raise_fence(&mut self) {
        if self.failed.is_some() || self.fence == self.durable {
            return;
        }
        if let Err(e) = self.write_fence(self.durable) {
            // The reserve reports a full disk once, whereas this write would fail after every change.
            if !is_out_of_space(&e) {
                tracing::warn!(error = %e, "failed to update the Raft log's integrity check file (FENCE); retrying later");
            }
            // Treat the fence as up to date, so that the write is not retried after every batch.
            self.fence = self.durable;
        }
    }
}

// === impl WriteOp ===

impl WriteOp {
    fn is_lazy(&self) -> bool {
        matches!(self, WriteOp::Record { synced: None, .. })
    }

    fn into_synced(self) -> Option<SyncCallback> {
        match self {
            WriteOp::Append { synced, .. } | WriteOp::Truncate { synced, .. } => Some(synced),
            WriteOp::Record { synced, .. } => synced,
        }
    }
}
