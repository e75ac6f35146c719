//! The audit log: a bounded part of the state that is no object, so that an entry costs a transaction almost nothing.

use model::{AuditSection, PackedAuditEntry};
use rpds::QueueSync;

/// The newest audit entries of each section.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuditLog {
    changes: QueueSync<PackedAuditEntry>,
    commands: QueueSync<PackedAuditEntry>,
    rejections: QueueSync<PackedAuditEntry>,
}

impl AuditLog {
    /// Appends an entry, and drops the oldest one of its section if the section is full.
    pub(crate) fn push(&mut self, entry: PackedAuditEntry) {
        let section = match entry.section() {
            AuditSection::Changes => &mut self.changes,
            AuditSection::Commands => &mut self.commands,
            AuditSection::Rejections => &mut self.rejections,
        };
        if section.len() >= entry.section().capacity() {
            section.dequeue_mut();
        }
        section.enqueue_mut(entry);
    }

    /// Returns a log with exactly `entries`. If they continue this log, as in a follower that installs a snapshot, both
    /// logs share their common entries. A copy would take several megabytes, which the allocator then keeps.
    pub(crate) fn replaced_with(&self, entries: &[PackedAuditEntry<&str>]) -> AuditLog {
        let newest = [&self.changes, &self.commands, &self.rejections].map(|section| section.iter().last());
        let is_known = |entry: &PackedAuditEntry<&str>| newest.iter().flatten().any(|own| own.convert() == *entry);
        let mut log = self.clone();
        for section in entries.chunk_by(|a, b| a.section() == b.section()) {
            section.rsplit(is_known).take(1).flatten().for_each(|entry| log.push(entry.convert()));
        }
        if !log.iter().map(PackedAuditEntry::convert::<&str>).eq(entries.iter().cloned()) {
            log = AuditLog::default();
            entries.iter().for_each(|entry| log.push(entry.convert()));
        }
        log
    }

    /// Returns the entries, section by section, each in log order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PackedAuditEntry> {
        self.changes.iter().chain(&self.commands).chain(&self.rejections)
    }
}

#[cfg(test)]
mod tests {
    use crate::{Check, Store, Transaction};
    use model::{AuditEntry, AuditSection, ServiceId, Timestamp, testing};

    fn recording(section: AuditSection, at: u64) -> Transaction {
        let audit = vec![AuditEntry { section, at: Timestamp(at), ..AuditEntry::default() }.pack()];
        Transaction { audit, ..Transaction::default() }
    }

    // Promise: audit-log
    #[test]
    fn flood_of_rejections_displaces_only_rejections() {
        let (store, kept) = (Store::new(), AuditSection::Rejections.capacity() as u64);
        store.apply(1, &recording(AuditSection::Changes, 1)).unwrap();
        for index in 2..=3 * kept {
            store.apply(index, &recording(AuditSection::Rejections, index)).unwrap();
        }
        let restored = Store::new();
        restored.restore(&Store::encode(&store.snapshot())).unwrap();
        let times: Vec<u64> = restored.snapshot().audit_entries().map(|entry| entry.at.0).collect();
        assert_eq!(times, std::iter::once(1).chain(2 * kept + 1..=3 * kept).collect::<Vec<_>>());
    }

    #[test]
    fn restore_yields_the_entries_of_the_snapshot_and_shares_those_that_it_has() {
        let store_with = |times: &[u64]| {
            let store = Store::new();
            for (index, at) in (1..).zip(times) {
                let section = if *at == 0 { AuditSection::Changes } else { AuditSection::Rejections };
                store.apply(index, &recording(section, *at)).unwrap();
            }
            store
        };
        let overflowing: Vec<u64> = (0..=AuditSection::Rejections.capacity() as u64 + 1).collect();
        for (times, shared) in [
            (&[0, 1, 2][..], 3),
            (&[0, 1, 2, 3], 3),
            (&overflowing, 2),
            (&[0, 1, 2, 2], 0),
            (&[0, 7, 2, 3], 0),
            (&[0, 1], 0),
            (&[], 0),
        ] {
            let (follower, leader) = (store_with(&[0, 1, 2]), store_with(times).snapshot());
            let before = follower.snapshot();
            follower.restore(&Store::encode(&leader)).unwrap();
            let after = follower.snapshot();
            assert!(after.audit.iter().eq(leader.audit.iter()), "{times:?}");
            let kept = before.audit.iter().filter(|old| after.audit.iter().any(|new| std::ptr::eq(*old, new)));
            assert_eq!(kept.count(), shared, "{times:?}");
        }
    }

    #[test]
    fn failed_transaction_records_nothing() {
        let (store, mut change) = (Store::new(), recording(AuditSection::Changes, 1));
        change.check(Check::Exists { id: testing::id::<ServiceId>(1).into() });
        assert!(store.apply(1, &change).is_err());
        assert_eq!(store.snapshot().audit_entries().count(), 0);
    }
}
