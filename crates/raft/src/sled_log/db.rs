//! A thin wrapper around the sled database that stores the Raft log. Every call to sled goes through the wrapper, so
//! that sled's panics become ordinary errors. Each log entry is stored as one or more rows (sled key-value pairs).

use super::rows::{self, EntryAssembler, RowError};
use crate::log::MetaKey;
use crate::panics::catch_expected_panic;
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// The size of sled's page cache. It can be small, because the log has its own cache of recent entries. Older entries
/// are read only to send them to a lagging follower or to purge them.
const CACHE_BYTES: u64 = 1 << 20;

/// An open database with two sled trees: one for log entries and one for metadata records.
pub(super) struct Db {
    /// Taken in `drop`.
    trees: Option<Trees>,
    /// Whether sled has panicked. Its state is then unknown, and further calls may deadlock.
    panicked: AtomicBool,
}

struct Trees {
    log: sled::Tree,
    meta: sled::Tree,
    db: sled::Db,
}

/// A row's key and the size of its value.
pub(super) type RowInfo = (sled::IVec, usize);

// === impl Db ===

impl Db {
    /// Opens or creates the database. The error kind is `WouldBlock` if it is already open elsewhere, and `InvalidData`
    /// if it is damaged.
    pub(super) fn open(dir: &Path) -> io::Result<Db> {
        let config = sled::Config::new()
            .path(dir)
            .flush_every_ms(None)
            .cache_capacity(CACHE_BYTES)
            .mode(sled::Mode::HighThroughput);
        let opened = call_sled(|| {
            let db = config.open()?;
            let trees = Trees { log: db.open_tree("log")?, meta: db.open_tree("meta")?, db };
            collect_garbage();
            Ok(trees)
        });
        match opened {
            Ok(trees) => Ok(Db { trees: Some(trees), panicked: AtomicBool::new(false) }),
            Err(e) if e.to_string().contains("could not acquire lock") => {
                Err(io::Error::new(io::ErrorKind::WouldBlock, e))
            }
            Err(e) => Err(e),
        }
    }

    fn with_trees<T>(&self, call: impl FnOnce(&Trees) -> sled::Result<T>) -> io::Result<T> {
        let trees = self.trees.as_ref().filter(|_| !self.panicked.load(Ordering::Acquire));
        let Some(trees) = trees else { return Err(io::Error::other("sled has panicked")) };
        let mut returned = false;
        let response = call_sled(|| {
            let response = call(trees);
            returned = true;
            response
        });
        if !returned {
            self.panicked.store(true, Ordering::Release);
        }
        response
    }

    /// Passes written data to the kernel, without making it durable.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.with_trees(|trees| trees.db.flush().map(drop))
    }

    pub(super) fn put_row(&self, key: [u8; 12], row: Vec<u8>) -> io::Result<()> {
        self.with_trees(|trees| trees.log.insert(key, row).map(drop))
    }

    pub(super) fn remove_row(&self, key: &[u8]) -> io::Result<()> {
        self.with_trees(|trees| trees.log.remove(key).map(drop))
    }

    /// Returns the first row whose entry index is at most `up_to`.
    pub(super) fn first_row(&self, up_to: u64) -> io::Result<Option<RowInfo>> {
        self.with_trees(|trees| row_info(trees.log.range(..rows::key(up_to.saturating_add(1), 0)).next()))
    }

    /// Returns the last row whose entry index is at least `from`.
    pub(super) fn last_row(&self, from: u64) -> io::Result<Option<RowInfo>> {
        self.with_trees(|trees| row_info(trees.log.range(rows::key(from, 0)..).next_back()))
    }

    pub(super) fn put_record(&self, key: MetaKey, row: Vec<u8>) -> io::Result<()> {
        self.with_trees(|trees| trees.meta.insert(record_key(key), row).map(drop))
    }

    pub(super) fn record(&self, key: MetaKey) -> io::Result<Option<Bytes>> {
        let row = self.with_trees(|trees| trees.meta.get(record_key(key)))?;
        Ok(row.map(|row| Bytes::copy_from_slice(&row)))
    }

    /// Passes the entries of a range to `visit`, in order, until it returns false.
    pub(super) fn scan(
        &self,
        range: Range<u64>,
        mut visit: impl FnMut(u64, Result<Bytes, RowError>) -> bool,
    ) -> io::Result<()> {
        self.with_trees(|trees| {
            let mut open: Option<(u64, Result<EntryAssembler, RowError>)> = None;
            for row in trees.log.range(rows::key(range.start, 0)..rows::key(range.end, 0)) {
                let (key, value) = row?;
                let Some((index, piece)) = rows::parse_key(&key) else {
                    let text = "a record in the Raft log has a corrupt entry number";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text).into());
                };
                if let Some((before, _)) = &open
                    && *before != index
                    && let Some((before, entry)) = open.take()
                    && !visit(before, entry.and_then(EntryAssembler::finish))
                {
                    return Ok(());
                }
                let (_, entry) = open.take().unwrap_or_else(|| (index, Ok(EntryAssembler::new(index))));
                open = Some((index, entry.and_then(|mut a| a.push(piece, &value).map(|()| a))));
            }
            if let Some((index, entry)) = open {
                visit(index, entry.and_then(EntryAssembler::finish));
            }
            Ok(())
        })
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        let trees = self.trees.take();
        if self.panicked.load(Ordering::Acquire) {
            // Closing could deadlock, and the process is about to exit anyway.
            std::mem::forget(trees);
        } else if let Err(error) = call_sled(|| {
            drop(trees);
            collect_garbage();
            Ok(())
        }) {
            tracing::error!(%error, "failed to close the Raft log cleanly; all acknowledged data is on disk");
        }
    }
}

/// Frees the buffers that sled has retired on this thread, which can hold a segment of 512 KiB each. Otherwise they stay
/// until the thread ends or uses sled many more times, and the threads that open and close a database do neither.
fn collect_garbage() {
    // crossbeam frees garbage once its epoch has advanced twice, and each call advances it at most once.
    (0..3).for_each(|_| sled::crossbeam_pin().flush());
}

fn row_info(row: Option<sled::Result<(sled::IVec, sled::IVec)>>) -> sled::Result<Option<RowInfo>> {
    row.transpose().map(|row| row.map(|(key, value)| (key, value.len())))
}

fn record_key(key: MetaKey) -> &'static [u8] {
    match key {
        MetaKey::Vote => b"vote",
        MetaKey::Committed => b"committed",
        MetaKey::Purged => b"purged",
        MetaKey::Floors => b"floors",
    }
}

/// Calls sled and catches its panics, which occur on some kinds of damage and on unexpected system errors.
fn call_sled<T>(call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    let damaged = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    match catch_expected_panic(call) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(e))) => Err(e),
        Ok(Err(e)) => damaged(e.to_string()),
        Err(message) => damaged(format!("sled panicked: {message}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: raft-panic
    #[test]
    fn panic_becomes_an_error_and_poisons_the_db() {
        let dir = tempfile::tempdir().unwrap();
        let db = Db::open(dir.path()).unwrap();
        db.put_record(MetaKey::Vote, b"vote".to_vec()).unwrap();
        let error = db.with_trees::<()>(|_| panic!("page {} is gone", 7)).unwrap_err();
        assert_eq!(error.to_string(), "sled panicked: page 7 is gone");
        assert_eq!(db.record(MetaKey::Vote).unwrap_err().to_string(), "sled has panicked");
        assert!(db.scan(0..9, |_, _| true).is_err() && db.flush().is_err());
        // Dropping must not hang, whatever locks sled holds.
        drop(db);
    }
}
