//! Writes to sled, which must never have much that is not synced: see the module above for the rule and its reason.

use super::db::{Db, RowInfo};
use super::rows;
use crate::log::MetaKey;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Bytes that sled may write to its log between two syncs, as they are estimated here.
const MAX_UNSYNCED_BYTES: usize = 256 << 10;
/// What a row costs in sled's log for each of its bytes: it is written itself, with its page after every tenth change of that, and
/// with a page that makes room for another.
const COST_PER_BYTE: usize = 4;
/// And whatever its size is.
const COST_PER_ROW: usize = 256;

/// The only one who writes to sled, for as long as the log is open.
pub(super) struct Writer {
    db: Arc<Db>,
    /// Our own descriptor of sled's file: sled's `flush` writes, but asks nobody to make it durable.
    file: File,
    unsynced: usize,
}

// === impl Writer ===

impl Writer {
    /// Writes to the database that lies in `dir`.
    pub(super) fn new(db: Arc<Db>, dir: &Path) -> io::Result<Writer> {
        Ok(Writer { db, file: File::open(dir.join("db"))?, unsynced: 0 })
    }

    /// Makes durable whatever was written.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.db.flush()?;
        self.file.sync_data()?;
        self.unsynced = 0;
        Ok(())
    }

    /// Whether a row may be written, or removed, before the next sync.
    fn fits_before_sync(&self, bytes: usize) -> bool {
        self.unsynced == 0 || self.unsynced + cost(bytes) <= MAX_UNSYNCED_BYTES
    }

    fn reserve(&mut self, bytes: usize) -> io::Result<()> {
        if !self.fits_before_sync(bytes) {
            self.sync()?;
        }
        self.unsynced += cost(bytes);
        Ok(())
    }

    /// Puts an entry.
    pub(super) fn append(&mut self, index: u64, entry: &[u8]) -> io::Result<()> {
        for (key, row) in rows::rows(index, entry) {
            self.reserve(row.len())?;
            self.db.put_row(key, row)?;
        }
        Ok(())
    }

    /// Puts a record with a number in front.
    pub(super) fn record(&mut self, key: MetaKey, number: u64, value: &[u8]) -> io::Result<()> {
        let row = rows::record(number, value);
        if row.len() > rows::PIECE_BYTES {
            return Err(io::Error::other(format!("a record of {} bytes is too large", row.len())));
        }
        self.reserve(row.len())?;
        self.db.put_record(key, row)
    }

    fn remove(&mut self, (key, bytes): RowInfo) -> io::Result<()> {
        self.reserve(bytes)?;
        self.db.remove_row(&key)
    }

    /// Removes the entries from an index on: from the end backwards, so that a crash in between leaves no hole.
    pub(super) fn remove_from(&mut self, from: u64) -> io::Result<()> {
        while let Some(row) = self.db.last_row(from)? {
            self.remove(row)?;
        }
        Ok(())
    }

    /// Removes some of the entries up to and including an index, and syncs. True when none is left.
    pub(super) fn remove_some(&mut self, up_to: u64) -> io::Result<bool> {
        loop {
            match self.db.first_row(up_to)? {
                Some(row) if self.fits_before_sync(row.1) => self.remove(row)?,
                more => return self.sync().map(|()| more.is_none()),
            }
        }
    }
}

fn cost(bytes: usize) -> usize {
    bytes * COST_PER_BYTE + COST_PER_ROW
}
