//! The contents of a Raft log on a simulated disk. The `layer2` and `layer3` simulations both use these types.

use bytes::Bytes;
use raft::MetaKey;
use std::collections::BTreeMap;
use std::ops::Range;

/// The entries and metadata of one log. A value holds either the content that readers see, or the content that would
/// survive a crash.
#[derive(Debug, Default, Clone)]
pub(crate) struct LogContent {
    entries: BTreeMap<u64, Bytes>,
    meta: BTreeMap<MetaKey, Bytes>,
}

/// One write to a log.
#[derive(Debug, Clone)]
pub(crate) enum LogChange {
    /// Appends entries, starting at an index.
    Append(u64, Vec<Bytes>),
    /// Deletes all entries from an index onward.
    Truncate(u64),
    /// Deletes all entries up to an index, and stores the purge marker.
    Purge(u64, Bytes),
    /// Replaces a metadata record.
    Record(MetaKey, Bytes),
}

// === impl LogContent ===

impl LogContent {
    /// Applies a write. Panics if an append would leave a gap, which is a bug in the caller.
    pub(crate) fn apply(&mut self, change: &LogChange) {
        match change {
            LogChange::Append(first, entries) => {
                if let Some(last) = self.last() {
                    assert!(*first <= last + 1, "append at {first} after {last}");
                }
                self.entries.extend((*first..).zip(entries.iter().cloned()));
            }
            LogChange::Truncate(from) => drop(self.entries.split_off(from)),
            LogChange::Purge(up_to, marker) => {
                self.meta.insert(MetaKey::Purged, marker.clone());
                self.entries = self.entries.split_off(&up_to.saturating_add(1));
            }
            LogChange::Record(key, value) => drop(self.meta.insert(*key, value.clone())),
        }
    }

    /// Returns the last index.
    pub(crate) fn last(&self) -> Option<u64> {
        self.entries.last_key_value().map(|(index, _)| *index)
    }

    /// Returns the first and the last index.
    pub(crate) fn bounds(&self) -> Option<(u64, u64)> {
        self.entries.first_key_value().map(|(index, _)| *index).zip(self.last())
    }

    /// Returns entries up to the first gap or the byte limit. The first entry is returned even if it exceeds the limit.
    pub(crate) fn read(&self, range: Range<u64>, bytes_max: usize) -> Vec<Bytes> {
        let mut bytes = 0_usize;
        let mut out = Vec::new();
        for (expected, (index, entry)) in (range.start..).zip(self.entries.range(range)) {
            bytes = bytes.saturating_add(entry.len());
            if *index != expected || (bytes > bytes_max && !out.is_empty()) {
                break;
            }
            out.push(entry.clone());
        }
        out
    }

    /// Returns a metadata record.
    pub(crate) fn meta(&self, key: MetaKey) -> Option<Bytes> {
        self.meta.get(&key).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_with(entries: Range<u64>) -> LogContent {
        let mut content = LogContent::default();
        content.apply(&LogChange::Append(entries.start, entries.map(|i| Bytes::from(i.to_string())).collect()));
        content
    }

    #[test]
    fn truncate_and_purge_limit_the_readable_range() {
        let mut content = log_with(1..11);
        content.apply(&LogChange::Truncate(9));
        content.apply(&LogChange::Purge(2, Bytes::from("mark")));
        assert_eq!(content.bounds(), Some((3, 8)));
        assert_eq!(content.meta(MetaKey::Purged), Some(Bytes::from("mark")));
        assert_eq!(content.read(3..6, usize::MAX), ["3", "4", "5"].map(Bytes::from));
        assert_eq!(content.read(3..6, 0), [Bytes::from("3")], "the first entry ignores the byte limit");
        assert_eq!(content.read(1..6, usize::MAX), Vec::<Bytes>::new(), "a read stops at a gap");
        content.apply(&LogChange::Purge(8, Bytes::from("mark")));
        content.apply(&LogChange::Append(20, vec![Bytes::from("20")]));
        assert_eq!(content.bounds(), Some((20, 20)), "after a snapshot, the log may start at any index");
    }

    #[test]
    #[should_panic(expected = "append at 7 after 5")]
    fn append_after_a_gap_panics() {
        log_with(1..6).apply(&LogChange::Append(7, vec![Bytes::new()]));
    }
}
