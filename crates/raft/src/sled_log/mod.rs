//! [`SledLog`] stores the Raft log in sled, an embedded key-value database, and makes it survive power cuts.
//!
//! sled's own `flush` does not guarantee that data is on disk. After a power cut, the database can lose all its data
//! and still open without an error. This module therefore takes these precautions:
//!
//! 1. One thread writes and syncs: it drains the queue, calls sled's `flush`, calls `fdatasync` on its own descriptor
//!    for sled's file, and runs the completion callbacks in order.
//! 2. That thread syncs before the unsynced data can fill a sled segment (see below).
//! 3. sled's periodic flush is disabled.
//! 4. Every file and directory is synced after opening.
//! 5. Entries are split into rows (key-value pairs) below 6.5 KiB, so that sled never writes a separate blob file.
//! 6. Every entry has a checksum, which is verified on every read and at every start.
//! 7. A file outside sled (the fence) records the last log index and how often the Raft vote has been written. If the
//!    database has lower values, it has lost data.
//! 8. A panic in sled becomes an I/O error.
//!
//! The log also reserves disk space for itself (see [`reserve`]).
//!
//! # Why unsynced data must be limited
//!
//! sled (0.34.7) stores its pages in one file that is divided into segments of 512 KiB. It constantly moves pages to
//! the newest segment. A page moves after every tenth change to it, and when sled empties the old segment that holds
//! it.
//!
//! sled considers data "stable" once `sync_file_range` has returned, and relies on this in two ways:
//!
//! * It reuses an emptied segment as soon as the pages that it moved out are stable.
//! * It records in the header of each new segment how much of the earlier data is stable.
//!
//! However, `sync_file_range` persists neither a file's new length nor the location of its new blocks. A power cut can
//! therefore lose a "stable" segment at the end of the file, yet keep a later write to a reused segment in the middle.
//! This destroys data in one of two ways:
//!
//! * The new copy of a moved page is lost, and its old copy has already been overwritten.
//! * A surviving header claims that the lost segment is stable. When recovery cannot find that segment, it treats the
//!   database as empty and wipes the remaining segments.
//!
//! Even one unsynced segment is dangerous. The next segment's header can already declare it stable, and sled can reuse
//! an emptied segment after writing just two more segments. The rule is therefore: **call `fdatasync` before a
//! segment's worth of data has been written**. Removing rows also counts as writing. [`writer::Writer`] estimates how
//! many bytes sled writes for each row, and syncs in time. It also syncs after the last removal, in case no other write
//! follows.
//!
//! The relevant functions in sled's `pagecache` module are:
//!
//! * Moving pages: `link`, `replace` and `rewrite_page` in `mod.rs`.
//! * Reusing segments: `stabilize` in `segment.rs`.
//! * Marking data as stable: `write_to_log` in `iobuf.rs`.
//! * Recovery: `check_contiguity_in_unstable_tail` in `iterator.rs`.
#![allow(clippy::disallowed_methods)] // real disk I/O is intended here; the simulation has its own `LogStore`

mod copy;
mod db;
mod fence;
mod flush;
mod open;
mod reserve;
mod rows;
mod shrink;
#[cfg(test)]
mod tests;
mod writer;

use crate::disk_full::DiskFull;
use crate::error::{OpenLogError, damaged};
use crate::log::{LogStore, MetaKey, SyncCallback};
use async_trait::async_trait;
use bytes::Bytes;
use db::Db;
use flush::WriteOp;
use parking_lot::Mutex;
use rows::RowError;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use tokio::sync::oneshot;

/// The production log. The module documentation explains how it achieves durability.
pub struct SledLog {
    shared: Arc<Shared>,
    /// The flush thread and its queue, until the log is closed.
    flusher: Mutex<Option<(JoinHandle<()>, SyncSender<WriteOp>)>>,
    /// The latest `write_meta_lazily` write of each metadata record. These writes are held back until another operation
    /// is submitted, and are then queued ahead of it. A lazy write alone therefore never wakes the flush thread.
    deferred: Mutex<BTreeMap<MetaKey, WriteOp>>,
    /// The directory of a copy, which is removed last.
    scratch: Option<tempfile::TempDir>,
}

/// The state shared by callers and the flush thread. Only that thread writes to the database.
struct Shared {
    db: Arc<Db>,
    state: Mutex<State>,
    disk_full: DiskFull,
}

/// The log as callers see it. The database lags behind it.
#[derive(Debug, Default)]
struct State {
    /// The indexes of the first and last entries, not counting purged entries.
    bounds: Option<(u64, u64)>,
    /// The tail of the log that is not in the database yet.
    pending: BTreeMap<u64, Bytes>,
    /// The metadata records as `(number, value)`. For `Vote`, the number counts the votes written so far. For `Purged`,
    /// it is the last purged index.
    records: BTreeMap<MetaKey, (u64, Bytes)>,
}

/// Collects consecutive entries for a read, up to a byte limit.
struct ReadBuffer {
    first: u64,
    entries: Vec<Bytes>,
    bytes: usize,
    bytes_max: usize,
    damage: Option<String>,
}

/// The maximum number of queued operations. A full queue blocks the caller's thread. This is acceptable, because the
/// disk has then stalled and the Raft member cannot make progress anyway.
const MAX_QUEUED_OPS: usize = 4096;
const WRITER_STOPPED: &str = "cannot write to the Raft log: its writer thread has stopped";

// === impl State ===

impl State {
    /// Records new entries.
    fn append(&mut self, first: u64, entries: &[Bytes]) -> io::Result<()> {
        let begin = match self.bounds {
            Some((_, last)) if first > last + 1 => {
                return Err(io::Error::other(format!(
                    "internal error: entry {first} would leave a hole in the Raft log, which ends at entry {last}; \
                     report this as a bug"
                )));
            }
            Some((_, last)) if first <= last => {
                return Err(io::Error::other(format!(
                    "internal error: cannot append entry {first}: the Raft log already has entries up to {last}"
                )));
            }
            Some((begin, _)) => begin,
            None => first,
        };
        for (entry, index) in entries.iter().zip(first..) {
            self.pending.insert(index, entry.clone());
            self.bounds = Some((begin, index));
        }
        Ok(())
    }

    /// Records that the entries through `last` are in the database.
    fn mark_written(&mut self, last: u64) {
        self.pending = self.pending.split_off(&last.saturating_add(1));
    }

    fn truncate(&mut self, from: u64) {
        self.bounds = self.bounds.filter(|(first, _)| *first < from).map(|(first, last)| (first, last.min(from - 1)));
    }

    fn purge(&mut self, up_to: u64) {
        let kept = self.bounds.filter(|(_, last)| *last > up_to);
        self.bounds = kept.map(|(first, last)| (first.max(up_to + 1), last));
    }

    /// Stores a metadata record and returns its `number` (see `records`).
    fn record(&mut self, key: MetaKey, value: &Bytes) -> u64 {
        let before = self.records.get(&key).map_or(0, |(number, _)| *number);
        let number = if key == MetaKey::Vote { before + 1 } else { before };
        self.records.insert(key, (number, value.clone()));
        number
    }
}

// === impl ReadBuffer ===

impl ReadBuffer {
    /// Adds the next entry. Returns false if the read is complete or the entry is damaged.
    fn push(&mut self, index: u64, entry: Result<Bytes, RowError>) -> bool {
        let next = self.first + self.entries.len() as u64;
        let entry = match entry {
            _ if self.damage.is_some() => return false,
            Ok(entry) if index == next => entry,
            Ok(_) => {
                self.damage = Some(format!("log entry {next} is missing"));
                return false;
            }
            Err(e) => {
                self.damage = Some(e.to_string());
                return false;
            }
        };
        self.bytes = self.bytes.saturating_add(entry.len());
        let fits = self.bytes <= self.bytes_max || self.entries.is_empty();
        if fits {
            self.entries.push(entry);
        }
        fits && self.bytes < self.bytes_max
    }

    fn is_full(&self) -> bool {
        self.damage.is_some() || (self.bytes >= self.bytes_max && !self.entries.is_empty())
    }
}

// === impl SledLog ===

impl SledLog {
    /// Opens the log in a dedicated directory, creating both if needed.
    ///
    /// # Errors
    /// [`OpenLogError::Damaged`] if data is missing or damaged; the member must then rejoin with a new ID.
    /// [`OpenLogError::InUse`] if the log is already open elsewhere.
    pub async fn open(dir: &Path) -> Result<SledLog, OpenLogError> {
        open::open(dir, 0).await
    }

    /// Like [`SledLog::open`], but reserves `reserve_bytes` of disk space that only this log can use. It also returns
    /// the space of purged entries to the file system.
    ///
    /// # Errors
    /// As for [`SledLog::open`], and [`OpenLogError::DiskFull`] if the disk is full and the reserve is used up.
    pub async fn open_with_reserve(dir: &Path, reserve_bytes: u64) -> Result<SledLog, OpenLogError> {
        shrink::open(dir, reserve_bytes, shrink::FILE_BYTES_MIN).await
    }

    /// Queues the deferred writes, and then `op`.
    fn submit(&self, op: Option<WriteOp>) -> io::Result<()> {
        // The lock is held while sending, so that a deferred write cannot overwrite a newer value of the same record.
        let mut deferred = self.deferred.lock();
        let mut ops = std::mem::take(&mut *deferred).into_values().chain(op);
        let sent = self.flusher.lock().as_ref().is_some_and(|(_, queue)| ops.all(|op| queue.send(op).is_ok()));
        sent.then_some(()).ok_or_else(|| io::Error::other(WRITER_STOPPED))
    }

    async fn submit_and_wait(&self, op: impl FnOnce(SyncCallback) -> WriteOp) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        self.submit(Some(op(Box::new(move |result| {
            // The caller may have been dropped. The write is durable either way.
            done.send(result).ok();
        }))))?;
        synced.await.unwrap_or_else(|_| Err(io::Error::other(WRITER_STOPPED)))
    }

    /// Ends the queue, and returns a function that waits for the flush thread to finish it.
    fn end_queue(&self) -> impl FnOnce() + Send + 'static {
        // This fails only if the log is closed, or if the thread has panicked, which is reported below.
        self.submit(None).ok();
        let thread = self.flusher.lock().take().map(|(thread, _)| thread);
        move || {
            if thread.is_some_and(|thread| thread.join().is_err()) {
                tracing::error!("the thread that writes the Raft log has panicked: please report this bug");
            }
        }
    }
}

impl Drop for SledLog {
    /// Waits for the flush thread to finish its queue, so that the log can be reopened immediately.
    fn drop(&mut self) {
        self.end_queue()();
    }
}

#[async_trait]
impl LogStore for SledLog {
    fn disk_full(&self) -> DiskFull {
        self.shared.disk_full.clone()
    }

    async fn close(&self) {
        // This fails only if the runtime is shutting down.
        tokio::task::spawn_blocking(self.end_queue()).await.ok();
    }

    async fn bounds(&self) -> io::Result<Option<(u64, u64)>> {
        Ok(self.shared.state.lock().bounds)
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>> {
        // Any entry that is not pending at this point is in the database.
        let pending: Vec<(u64, Bytes)> = {
            let state = self.shared.state.lock();
            match state.bounds {
                Some((first, last)) if (first..=last).contains(&range.start) && !range.is_empty() => {}
                _ => return Ok(Vec::new()),
            }
            state.pending.range(range.clone()).map(|(index, entry)| (*index, entry.clone())).collect()
        };
        let mut buffer = ReadBuffer { first: range.start, entries: Vec::new(), bytes: 0, bytes_max, damage: None };
        let in_db = range.start..pending.first().map_or(range.end, |(index, _)| *index);
        if !in_db.is_empty() {
            self.shared.db.scan(in_db, |index, entry| buffer.push(index, entry))?;
        }
        for (index, entry) in pending {
            if buffer.is_full() || !buffer.push(index, Ok(entry)) {
                break;
            }
        }
        match buffer.damage {
            None => Ok(buffer.entries),
            Some(reason) => Err(damaged(reason)),
        }
    }

    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()> {
        self.shared.state.lock().append(first, &entries)?;
        self.submit(Some(WriteOp::Append { first, entries, synced }))
    }

    async fn truncate(&self, from: u64) -> io::Result<()> {
        if self.shared.state.lock().bounds.is_none_or(|(_, last)| last < from) {
            return Ok(());
        }
        self.submit_and_wait(|synced| WriteOp::Truncate { from, synced }).await
    }

    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()> {
        {
            let mut state = self.shared.state.lock();
            state.records.insert(MetaKey::Purged, (up_to, purged.clone()));
            state.purge(up_to);
        }
        self.submit_and_wait(|synced| WriteOp::Record {
            key: MetaKey::Purged,
            number: up_to,
            value: purged,
            synced: Some(synced),
        })
        .await
    }

    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        Ok(self.shared.state.lock().records.get(&key).map(|(_, value)| value.clone()))
    }

    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        let number = self.shared.state.lock().record(key, &value);
        self.submit_and_wait(|synced| WriteOp::Record { key, number, value, synced: Some(synced) }).await
    }

    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()> {
        let number = self.shared.state.lock().record(key, &value);
        self.deferred.lock().insert(key, WriteOp::Record { key, number, value, synced: None });
        Ok(())
    }
}
