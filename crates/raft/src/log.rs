//! Raft log storage. [`LogStore`] is the trait for storage backends, and [`LogAdapter`] implements openraft's storage
//! traits on top of it.

use crate::disk_full::DiskFull;
use crate::entry_cache::EntryCache;
use crate::error::damaged;
use crate::types::{Entry, LogId, TypeConfig, Vote, decode, encode};
use async_trait::async_trait;
use bytes::Bytes;
use openraft::alias::LogIdOf;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use openraft_rt::AsyncRuntime;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

/// A callback that runs once, on any thread, when appended data is durable or could not be made durable.
pub type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The key of a metadata record stored alongside the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetaKey {
    /// The current term and vote.
    Vote,
    /// The last entry known to be committed.
    Committed,
    /// The last purged entry.
    Purged,
    /// The positions that the other members' logs have reached.
    Floors,
}

impl MetaKey {
    pub(crate) const ALL: [MetaKey; 4] = [MetaKey::Vote, MetaKey::Committed, MetaKey::Purged, MetaKey::Floors];
}

/// An ordered log of byte strings with consecutive indexes, plus a few metadata records. It is deliberately minimal:
/// callers define what an entry means, and implementations define how to make it durable.
///
/// An implementation must preserve order: writes become durable in the order of the calls, and callbacks run in the
/// order of the appends. If a write survives a crash, all earlier writes must survive too.
#[async_trait]
pub trait LogStore: Send + Sync + 'static {
    /// Returns the indexes of the first and last entry, or `None` if the log is empty.
    async fn bounds(&self) -> io::Result<Option<(u64, u64)>>;
    /// Returns the entries of a range in order, stopping at the end of the log or at a total size of `bytes_max`. The
    /// first entry is returned even if it exceeds that size. A checksum mismatch is an error.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Bytes>>;
    /// Appends entries starting at index `first`. They are readable when this returns and durable when `synced` is
    /// called.
    async fn append(&self, first: u64, entries: Vec<Bytes>, synced: SyncCallback) -> io::Result<()>;
    /// Durably removes the entries starting at index `from`.
    async fn truncate(&self, from: u64) -> io::Result<()>;
    /// Durably writes the `purged` record. The entries through `up_to` may be removed later.
    async fn purge(&self, up_to: u64, purged: Bytes) -> io::Result<()>;
    /// Reads a record.
    async fn read_meta(&self, key: MetaKey) -> io::Result<Option<Bytes>>;
    /// Durably writes a record.
    async fn write_meta(&self, key: MetaKey, value: Bytes) -> io::Result<()>;
    /// Writes a record that becomes durable with the next sync. Losing the record in a crash causes extra work but does
    /// not affect correctness.
    async fn write_meta_lazily(&self, key: MetaKey, value: Bytes) -> io::Result<()>;
    /// Finishes the queued writes, and rejects later ones. Afterward, the log's directory may be removed or replaced,
    /// even if some task still holds the log.
    async fn close(&self) {}
    /// Returns the flag that this log sets when a write fails for lack of space.
    fn disk_full(&self) -> DiskFull {
        DiskFull::default()
    }
}

/// The maximum total size of the entries in one append to a follower. A single entry may exceed this limit, but still
/// fits in a gRPC message. The limit is low because an interrupted append is resent in full. On a slow link, large
/// appends might never complete.
const MAX_READ_BYTES: usize = 128 << 10;

/// openraft's log storage and reader over a [`LogStore`].
pub(crate) struct LogAdapter<RT: AsyncRuntime> {
    store: Arc<dyn LogStore>,
    cache: EntryCache<RT>,
}

// === impl LogAdapter ===

impl<RT: AsyncRuntime> Clone for LogAdapter<RT> {
    fn clone(&self) -> Self {
        LogAdapter { store: self.store.clone(), cache: self.cache.clone() }
    }
}

impl<RT: AsyncRuntime> LogAdapter<RT> {
    pub(crate) fn new(store: Arc<dyn LogStore>) -> LogAdapter<RT> {
        LogAdapter { store, cache: EntryCache::new() }
    }

    /// Creates a log without a cache, which reads every entry from the store.
    #[cfg(test)]
    pub(crate) fn uncached(store: Arc<dyn LogStore>) -> LogAdapter<RT> {
        LogAdapter { store, cache: EntryCache::with_capacity(0) }
    }

    async fn entries(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry<RT>>> {
        if let Some(entries) = self.cache.read(&range, bytes_max) {
            return Ok(entries);
        }
        let first = range.start;
        let rows = self.store.read(range, bytes_max).await?;
        rows.iter().zip(first..).map(|(row, index)| decode_entry::<RT>(index, row)).collect()
    }

    pub(crate) async fn meta<T: serde::de::DeserializeOwned>(&self, key: MetaKey, what: &str) -> io::Result<Option<T>> {
        self.store.read_meta(key).await?.map(|bytes| decode(what, &bytes)).transpose()
    }
}

fn decode_entry<RT: AsyncRuntime>(index: u64, row: &[u8]) -> io::Result<Entry<RT>> {
    let entry: Entry<RT> = decode(&format!("Raft log entry {index}"), row)?;
    match entry.log_id.index == index {
        true => Ok(entry),
        false => {
            Err(damaged(format_args!("expected entry {index}, but found entry {} in its place", entry.log_id.index)))
        }
    }
}

fn half_open(range: impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(i) => *i,
        Bound::Excluded(i) => i.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(i) => i.saturating_add(1),
        Bound::Excluded(i) => *i,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}

impl<RT: AsyncRuntime> RaftLogReader<TypeConfig<RT>> for LogAdapter<RT> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry<RT>>, io::Error> {
        let Some((first, _)) = self.store.bounds().await? else { return Ok(Vec::new()) };
        let range = half_open(range);
        self.entries(range.start.max(first)..range.end.max(first), usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry<RT>>, io::Error> {
        self.entries(start..end, MAX_READ_BYTES).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<RT>>, io::Error> {
        self.meta(MetaKey::Vote, "the Raft vote").await
    }
}

impl<RT: AsyncRuntime> RaftLogStorage<TypeConfig<RT>> for LogAdapter<RT> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig<RT>>, io::Error> {
        let purged: Option<LogId<RT>> = self.meta(MetaKey::Purged, "the ID of the last purged Raft log entry").await?;
        let last = match self.store.bounds().await? {
            Some((_, last)) => self.entries(last..last + 1, usize::MAX).await?.pop().map(|e| e.log_id()),
            None => None,
        };
        // The store may still hold purged entries, so its last entry can be older than `purged`.
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.max(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<RT>) -> Result<(), io::Error> {
        self.store.write_meta(MetaKey::Vote, encode(vote)?.into()).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<TypeConfig<RT>>>) -> Result<(), io::Error> {
        self.store.write_meta_lazily(MetaKey::Committed, encode(&committed)?.into()).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<RT>>, io::Error> {
        Ok(self.meta::<Option<LogId<RT>>>(MetaKey::Committed, "the committed index").await?.flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig<RT>>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry<RT>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut cached, mut rows) = (Vec::new(), Vec::new());
        for entry in entries {
            let row = Bytes::from(encode(&entry)?);
            cached.push((entry, row.len()));
            rows.push(row);
        }
        let Some(first) = cached.first().map(|(entry, _)| entry.log_id.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        // It is safe to cache the entries before storing them: openraft reads them only after this call returns.
        self.cache.append(cached);
        let appended = self.store.append(first, rows, Box::new(move |result| callback.io_completed(result))).await;
        if appended.is_err() {
            self.cache.clear();
        }
        appended
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId<RT>>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        self.cache.truncate(from);
        self.store.truncate(from).await
    }

    async fn purge(&mut self, log_id: LogId<RT>) -> Result<(), io::Error> {
        self.cache.purge(log_id.index);
        self.store.purge(log_id.index, encode(&log_id)?.into()).await
    }
}
