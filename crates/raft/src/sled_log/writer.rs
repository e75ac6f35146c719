//! Writes the Raft log to the sled database, and syncs before unsynced data can fill one of sled's 512 KiB segments.
//! With more unsynced data, a power cut can also destroy older data. The parent module has the details.

use super::db::{Db, RowInfo};
use super::reserve::Reserve;
use super::rows;
use crate::log::MetaKey;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::sync::Arc;

/// The size of sled's segments.
pub(super) const SEGMENT_BYTES: u64 = 512 << 10;
/// The maximum estimated bytes that sled may write to its log between two syncs.
const MAX_UNSYNCED_BYTES: usize = 256 << 10;
/// The estimated number of bytes that sled writes to its log for each byte of a row. The number is above 1 because sled
/// also rewrites the whole page that holds the row. It does so on every tenth change to the page, and whenever it moves
/// the page to another segment.
const COST_PER_BYTE: usize = 4;
/// The estimated fixed cost of a row.
const COST_PER_ROW: usize = 256;

/// The only writer to sled while the log is open.
pub(super) struct Writer {
    db: Arc<Db>,
    /// A separate descriptor for sled's file, because sled's `flush` writes without making the data durable. It is
    /// opened for appending, so it cannot overwrite sled's data.
    file: File,
    /// The length of the file at the last check of the disk reserve, unless the length has changed since.
    checked_len: Option<u64>,
    unsynced: usize,
    disk_reserve: Reserve,
}

// === impl Writer ===

impl Writer {
    /// Creates a writer for the database in `dir`.
    pub(super) fn new(db: Arc<Db>, dir: &Path, mut disk_reserve: Reserve) -> io::Result<Writer> {
        let file = File::options().append(true).open(dir.join("db"))?;
        disk_reserve.prepare_write(&file)?;
        Ok(Writer { db, file, checked_len: None, unsynced: 0, disk_reserve })
    }

    /// Returns the log's disk reserve.
    pub(super) fn disk_reserve(&mut self) -> &mut Reserve {
        &mut self.disk_reserve
    }

    /// Refills the disk reserve as far as the free space allows.
    pub(super) fn refill_disk_reserve(&mut self) -> io::Result<()> {
        self.disk_reserve.refill(&self.file)
    }

    /// Makes all written data durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.db.flush()?;
        if let Err(error) = self.fill_last_segment() {
            tracing::debug!(%error, "cannot extend the Raft log's file in advance");
        }
        self.file.sync_data()?;
        self.unsynced = 0;
        Ok(())
    }

    /// Extends the file with zeros to the end of its last segment, as sled does at startup. sled's next writes then
    /// change neither the file's length nor its blocks, so a sync has no file system metadata to commit.
    fn fill_last_segment(&mut self) -> io::Result<()> {
        let len = self.file_len()?;
        let missing = len.next_multiple_of(SEGMENT_BYTES) - len;
        if missing == 0 {
            return Ok(());
        }
        self.checked_len = None;
        self.file.write_all(&vec![0; missing as usize])
    }

    /// Returns the length of the file. It avoids `stat`, after which Linux gives the next write a new modification
    /// time, which is metadata again.
    fn file_len(&mut self) -> io::Result<u64> {
        self.file.seek(SeekFrom::End(0))
    }

    /// Ensures that sled can write until the next sync. A complete reserve stays so while the file keeps its length.
    fn check_disk_reserve(&mut self) -> io::Result<()> {
        let len = self.file_len()?;
        if self.checked_len != Some(len) || !self.disk_reserve.is_complete() {
            self.checked_len = None;
            self.disk_reserve.prepare_write(&self.file)?;
            self.checked_len = Some(len);
        }
        Ok(())
    }

    /// Returns whether a row of this size may be written or removed before the next sync.
    fn fits_before_sync(&self, bytes: usize) -> bool {
        self.unsynced == 0 || self.unsynced + cost(bytes) <= MAX_UNSYNCED_BYTES
    }

    fn reserve(&mut self, bytes: usize) -> io::Result<()> {
        if !self.fits_before_sync(bytes) {
            self.sync()?;
        }
        if self.unsynced == 0 {
            self.check_disk_reserve()?;
        }
        self.unsynced += cost(bytes);
        Ok(())
    }

    /// Writes an entry.
    pub(super) fn append(&mut self, index: u64, entry: &[u8]) -> io::Result<()> {
        for (key, row) in rows::rows(index, entry) {
            self.reserve(row.len())?;
            self.db.put_row(key, row)?;
        }
        Ok(())
    }

    /// Writes a metadata record, such as the vote. In a vote record, `number` counts how often the vote has been
    /// written. In a purge record, it is the last purged log index.
    pub(super) fn record(&mut self, key: MetaKey, number: u64, value: &[u8]) -> io::Result<()> {
        let row = rows::record(number, value);
        if row.len() > rows::PIECE_BYTES {
            let size = row.len();
            let text = format!("internal error: a Raft metadata record of {size} bytes is too large; report this bug");
            return Err(io::Error::other(text));
        }
        self.reserve(row.len())?;
        self.db.put_record(key, row)
    }

    fn remove(&mut self, (key, bytes): RowInfo) -> io::Result<()> {
        self.reserve(bytes)?;
        self.db.remove_row(&key)
    }

    /// Removes the entries starting at index `from`. It works backward from the end, so that a crash leaves no gap.
    pub(super) fn remove_from(&mut self, from: u64) -> io::Result<()> {
        while let Some(row) = self.db.last_row(from)? {
            self.remove(row)?;
        }
        Ok(())
    }

    /// Removes `bytes` of the entries through `up_to`, without a final sync. Returns true if none is left.
    pub(super) fn remove_oldest(&mut self, up_to: u64, mut bytes: usize) -> io::Result<bool> {
        while bytes > 0 {
            let Some(row) = self.db.first_row(up_to)? else { return Ok(true) };
            bytes = bytes.saturating_sub(row.1);
            self.remove(row)?;
        }
        Ok(false)
    }

    /// Removes one batch of the oldest entries, and syncs. Only entries with an index of at most `up_to` are removed.
    /// Returns true if no such entry is left.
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
