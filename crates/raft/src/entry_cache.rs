//! A cache of the newest log entries. Every entry is read back immediately, by the state machine and once per follower.
//! Without the cache, each read would fetch, decrypt and decode it again.

use crate::types::Entry;
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The maximum encoded size of the cached entries. A follower that is further behind is served from disk.
const MAX_BYTES: usize = 2 << 20;
/// The maximum number of cached entries. `MAX_BYTES` alone is not enough, because a small entry uses more memory than
/// its encoded size.
const MAX_ENTRIES: usize = 1024;

/// The tail of the log: a run of consecutive entries that ends with the log's last entry. The cache may also be empty.
pub(crate) struct EntryCache<RT: AsyncRuntime>(Arc<Mutex<CacheState<RT>>>);

struct CacheState<RT: AsyncRuntime> {
    entries_max: usize,
    /// The entries with their encoded sizes.
    entries: VecDeque<(Entry<RT>, usize)>,
    bytes: usize,
}

// === impl EntryCache ===

impl<RT: AsyncRuntime> Clone for EntryCache<RT> {
    fn clone(&self) -> Self {
        EntryCache(self.0.clone())
    }
}

impl<RT: AsyncRuntime> EntryCache<RT> {
    pub(crate) fn new() -> EntryCache<RT> {
        EntryCache::with_capacity(MAX_ENTRIES)
    }

    /// Creates a cache for up to `entries_max` entries. With zero, every read goes to disk.
    pub(crate) fn with_capacity(entries_max: usize) -> EntryCache<RT> {
        EntryCache(Arc::new(Mutex::new(CacheState { entries_max, entries: VecDeque::new(), bytes: 0 })))
    }

    /// Adds entries that are being appended, with their encoded sizes.
    pub(crate) fn append(&self, entries: impl IntoIterator<Item = (Entry<RT>, usize)>) {
        let mut state = self.0.lock();
        for (entry, bytes) in entries {
            if state.entries.back().is_some_and(|(last, _)| last.log_id.index + 1 != entry.log_id.index) {
                state.clear();
            }
            state.bytes += bytes;
            state.entries.push_back((entry, bytes));
            while state.bytes > MAX_BYTES || state.entries.len() > state.entries_max {
                state.drop_first();
            }
        }
    }

    /// Empties the cache. Call this when the log's last entry is unknown, such as after a failed append.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Evicts the entries starting at index `from`.
    pub(crate) fn truncate(&self, from: u64) {
        let mut state = self.0.lock();
        while state.entries.back().is_some_and(|(last, _)| last.log_id.index >= from) {
            let dropped = state.entries.pop_back().map_or(0, |(_, bytes)| bytes);
            state.bytes -= dropped;
        }
    }

    /// Evicts the entries through index `up_to`.
    pub(crate) fn purge(&self, up_to: u64) {
        let mut state = self.0.lock();
        while state.entries.front().is_some_and(|(first, _)| first.log_id.index <= up_to) {
            state.drop_first();
        }
    }

    /// Returns the entries in `range`, limited to a total size of `bytes_max`. The first entry is returned even if it
    /// exceeds that limit. Returns `None` if the start of the range is not cached.
    pub(crate) fn read(&self, range: &Range<u64>, bytes_max: usize) -> Option<Vec<Entry<RT>>> {
        let state = self.0.lock();
        let first = state.entries.front()?.0.log_id.index;
        let skip = usize::try_from(range.start.checked_sub(first)?).ok()?;
        if skip >= state.entries.len() {
            return None;
        }
        let mut found = Vec::new();
        let mut total = 0_usize;
        for (entry, bytes) in state.entries.iter().skip(skip).take_while(|(e, _)| e.log_id.index < range.end) {
            total = total.saturating_add(*bytes);
            if total > bytes_max && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Some(found)
    }
}

// === impl CacheState ===

impl<RT: AsyncRuntime> CacheState<RT> {
    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    fn drop_first(&mut self) {
        let dropped = self.entries.pop_front().map_or(0, |(_, bytes)| bytes);
        self.bytes -= dropped;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryLog;
    use crate::log::LogAdapter;
    use crate::types::{Command, LeaderId, LogId};
    use bytes::Bytes;
    use openraft::RaftLogReader as _;
    use openraft::entry::RaftEntry as _;
    use openraft::storage::{IOFlushed, RaftLogStorage as _};
    use openraft::vote::RaftLeaderIdExt as _;
    use openraft_rt_tokio::TokioRuntime;
    use proptest::prelude::*;

    type Rt = TokioRuntime;

    #[derive(Debug, Clone)]
    enum Op {
        /// The number of entries and their size.
        Append(u64, usize),
        /// The number of entries to remove from the end.
        Truncate(u64),
        /// The number of entries to remove from the start.
        Purge(u64),
        /// The distance from the end and the number of entries.
        Read(u64, u64),
    }

    fn ops() -> impl Strategy<Value = Vec<Op>> {
        let op = prop_oneof![
            4 => (1..40_u64, 0..60_000_usize).prop_map(|(n, bytes)| Op::Append(n, bytes)),
            1 => (0..50_u64).prop_map(Op::Truncate),
            1 => (0..50_u64).prop_map(Op::Purge),
            6 => (0..90_u64, 0..90_u64).prop_map(|(behind, n)| Op::Read(behind, n)),
        ];
        prop::collection::vec(op, 1..40)
    }

    fn log_id(index: u64) -> LogId<Rt> {
        LogId::<Rt>::new(LeaderId::new_committed(1, 1), index)
    }

    fn entry(index: u64, bytes: usize) -> Entry<Rt> {
        Entry::<Rt>::new_normal(log_id(index), Command(Bytes::from(vec![index as u8; bytes])))
    }

    fn summarize(entries: Vec<Entry<Rt>>) -> Vec<(u64, String)> {
        entries.into_iter().map(|e| (e.log_id.index, format!("{:?}", e.payload))).collect()
    }

    async fn compare_with_uncached(ops: Vec<Op>) {
        let store = || Arc::new(MemoryLog::new());
        let (mut with, mut without) = (LogAdapter::<Rt>::new(store()), LogAdapter::<Rt>::uncached(store()));
        let (mut first, mut end) = (1_u64, 1_u64);
        for op in ops {
            for log in [&mut with, &mut without] {
                match op {
                    Op::Append(n, bytes) => {
                        let entries = (end..end + n).map(|index| entry(index, bytes));
                        log.append(entries, IOFlushed::noop()).await.unwrap();
                    }
                    Op::Truncate(n) => {
                        let last = end.saturating_sub(n + 1).max(first - 1);
                        log.truncate_after((last > 0).then(|| log_id(last))).await.unwrap();
                    }
                    Op::Purge(n) if end > first => log.purge(log_id((first + n).min(end - 1))).await.unwrap(),
                    Op::Purge(_) | Op::Read(..) => {}
                }
            }
            match op {
                Op::Append(n, _) => end += n,
                Op::Truncate(n) => end = end.saturating_sub(n).max(first),
                Op::Purge(n) if end > first => first = (first + n).min(end - 1) + 1,
                Op::Purge(_) => {}
                Op::Read(behind, n) => {
                    let from = end.saturating_sub(behind).max(first);
                    let to = (from + n).min(end);
                    let limited = with.limited_get_log_entries(from, to).await.unwrap();
                    assert_eq!(summarize(limited), summarize(without.limited_get_log_entries(from, to).await.unwrap()));
                    let all = with.try_get_log_entries(from..to).await.unwrap();
                    assert_eq!(summarize(all), summarize(without.try_get_log_entries(from..to).await.unwrap()));
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn cached_reads_match_uncached_reads(ops in ops()) {
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(compare_with_uncached(ops));
        }
    }

    #[test]
    fn cache_size_is_bounded() {
        let cache = EntryCache::<Rt>::new();
        cache.append((1..=5_000).map(|index| (entry(index, 1), 100)));
        assert_eq!(cache.0.lock().entries.len(), MAX_ENTRIES);
        cache.append((5_001..=5_010).map(|index| (entry(index, 1), MAX_BYTES / 4)));
        assert_eq!(cache.0.lock().bytes, MAX_BYTES / 4 * 4);
        assert_eq!(summarize(cache.read(&(5_010..5_011), usize::MAX).unwrap()).len(), 1);
        assert!(cache.read(&(5_000..5_011), usize::MAX).is_none(), "the range starts before the cache");
        assert!(cache.read(&(5_011..5_012), usize::MAX).is_none(), "the range starts after the cache");
    }
}
