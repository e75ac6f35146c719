//! Opens and verifies the Raft log, so that any damage is detected before this Raft member votes.
//!
//! The log is a sled database. A separate file, `FENCE`, records how many votes were written and which index the log
//! had reached (the floor). A log that falls short of either number has lost data.

use super::db::Db;
use super::fence::{Fence, FenceFile};
use super::flush::Flusher;
use super::reserve::Reserve;
use super::rows::{self, RowError};
use super::writer::Writer;
use super::{MAX_QUEUED_OPS, Shared, SledLog, State};
use crate::disk_full::{DiskFull, is_out_of_space};
use crate::error::OpenLogError;
use crate::log::MetaKey;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How many times to retry opening the log while it is locked. A member that was just stopped in this process releases
/// the lock shortly afterward.
const LOCK_RETRIES: u32 = 40;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The log's directories.
struct LogPaths {
    dir: PathBuf,
    sled: PathBuf,
}

/// The indexes of the first and last entry, or `None` if the log is empty.
type Bounds = Option<(u64, u64)>;

/// Verifies that entries are consecutive and complete, with valid checksums.
#[derive(Default)]
struct EntryVerifier {
    /// The index that must come next. If the log was never purged, this starts as `None`, which accepts any first
    /// index.
    next: Option<u64>,
    bounds: Bounds,
    /// The index of an incomplete entry. No other entry may follow it.
    cut_off: Option<u64>,
}

pub(super) async fn open(dir: &Path, reserve_bytes: u64) -> Result<SledLog, OpenLogError> {
    let paths = LogPaths { dir: dir.to_owned(), sled: dir.join("log") };
    let reserve = paths.prepare(reserve_bytes).map_err(|e| paths.open_error(e))?;
    let mut retries = 0;
    let db = loop {
        match paths.open_db() {
            Err(OpenLogError::InUse { .. }) if retries < LOCK_RETRIES => {
                retries += 1;
                tokio::time::sleep(LOCK_RETRY_DELAY).await;
            }
            result => break result?,
        }
    };
    paths.finish(Arc::new(db), reserve)
}

/// Syncs a directory and everything in it.
pub(super) fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        match path.is_dir() {
            true => sync_tree(&path)?,
            false => File::open(&path)?.sync_all()?,
        }
    }
    File::open(dir)?.sync_all()
}

// === impl LogPaths ===

impl LogPaths {
    fn open_error(&self, source: io::Error) -> OpenLogError {
        match source.kind() {
            io::ErrorKind::InvalidData => self.damaged(source),
            io::ErrorKind::WouldBlock => OpenLogError::InUse { dir: self.dir.clone() },
            _ if is_out_of_space(&source) => OpenLogError::DiskFull { dir: self.dir.clone() },
            _ => OpenLogError::Io { dir: self.dir.clone(), source },
        }
    }

    fn damaged(&self, reason: impl ToString) -> OpenLogError {
        OpenLogError::Damaged { dir: self.dir.clone(), reason: reason.to_string() }
    }

    /// Creates the directories, and ensures that sled has the space that it needs to open the database.
    fn prepare(&self, reserve_bytes: u64) -> io::Result<Reserve> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.sled)?;
        // While it opens, sled writes its page table to a temporary file. If a crash or a full disk interrupts that,
        // sled takes the partial file for the page table at the next start, and reports the database as corrupt.
        for entry in std::fs::read_dir(&self.sled)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "generating") {
                std::fs::remove_file(path)?;
            }
        }
        let mut reserve = Reserve::open(&self.dir, reserve_bytes)?;
        match File::options().write(true).open(self.sled.join("db")) {
            Ok(db) => reserve.prepare_write(&db)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        reserve.make_room()?;
        Ok(reserve)
    }

    fn open_db(&self) -> Result<Db, OpenLogError> {
        Db::open(&self.sled).map_err(|e| self.open_error(e))
    }

    fn finish(&self, db: Arc<Db>, reserve: Reserve) -> Result<SledLog, OpenLogError> {
        let open_error = |e| self.open_error(e);
        db.flush().and_then(|()| self.sync_files()).map_err(open_error)?;
        let fence_file = FenceFile::new(&self.dir);
        let fence = fence_file.read().map_err(open_error)?;
        let records = self.records(&db)?;
        let number = |key| records.get(&key).map(|(number, _)| *number);
        let (purged, votes) = (number(MetaKey::Purged), number(MetaKey::Vote).unwrap_or_default());
        let mut writer = Writer::new(db.clone(), &self.sled, reserve).map_err(open_error)?;
        let bounds = self.verify(&db, &mut writer, purged, fence.unwrap_or_default())?;
        if let Some(fence) = fence {
            self.check_fence(fence, votes, bounds, purged)?;
        }
        let state = State { bounds, records, pending: BTreeMap::new() };
        let shared = Arc::new(Shared { db, state: Mutex::new(state), disk_full: DiskFull::default() });
        let (queue, operations) = std::sync::mpsc::sync_channel(MAX_QUEUED_OPS);
        let flusher = Flusher::new(shared.clone(), writer, fence_file, fence, purged);
        let thread = std::thread::Builder::new()
            .name("raft-flush".into())
            .spawn(move || flusher.run(&operations))
            .map_err(open_error)?;
        Ok(SledLog { shared, flusher: Mutex::new(Some((thread, queue))), deferred: Default::default(), scratch: None })
    }

    /// Syncs all files that sled has created, and the directories that lead to them.
    fn sync_files(&self) -> io::Result<()> {
        sync_tree(&self.sled)?;
        File::open(&self.dir)?.sync_all()?;
        self.dir.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    fn records(&self, db: &Db) -> Result<BTreeMap<MetaKey, (u64, Bytes)>, OpenLogError> {
        let mut records = BTreeMap::new();
        for key in MetaKey::ALL {
            let Some(row) = db.record(key).map_err(|e| self.open_error(e))? else { continue };
            let record = rows::parse_record(&row);
            records
                .insert(key, record.ok_or_else(|| self.damaged(format!("its metadata record `{key:?}` is corrupt")))?);
        }
        Ok(records)
    }

    /// Verifies every entry. A crash can leave the last entry incomplete. If the FENCE file shows that this entry was
    /// once complete, the log is damaged. Otherwise, the entry was never acknowledged, and is removed.
    fn verify(&self, db: &Db, writer: &mut Writer, purged: Option<u64>, fence: Fence) -> Result<Bounds, OpenLogError> {
        let mut verifier = EntryVerifier { next: purged.map(|p| p.saturating_add(1)), ..EntryVerifier::default() };
        let mut bad = None;
        let scanned = db.scan(verifier.next.unwrap_or_default()..u64::MAX, |index, entry| {
            bad = verifier.check(index, entry).err();
            bad.is_none()
        });
        scanned.map_err(|e| self.open_error(e))?;
        if let Some(reason) = bad {
            return Err(self.damaged(reason));
        }
        if let Some(index) = verifier.cut_off {
            if index <= fence.floor {
                return Err(self.damaged(RowError::Truncated(index)));
            }
            tracing::info!(index, "removed an unacknowledged Raft log entry that a crash left incomplete");
            writer.remove_from(index).and_then(|()| writer.sync()).map_err(|e| self.open_error(e))?;
        }
        Ok(verifier.bounds)
    }

    fn check_fence(&self, fence: Fence, votes: u64, bounds: Bounds, purged: Option<u64>) -> Result<(), OpenLogError> {
        let last = bounds.map(|(_, last)| last).max(purged).unwrap_or_default();
        if votes == 0 && bounds.is_none() && purged.is_none() {
            return Err(self.damaged("it is empty, although data had been written to it"));
        }
        if votes < fence.votes {
            return Err(self.damaged(format!(
                "it has only {votes} of the {} leader election records that were written to it",
                fence.votes
            )));
        }
        if last < fence.floor {
            return Err(self.damaged(format!(
                "it ends at entry {last}, although entries up to {} had been written to it",
                fence.floor
            )));
        }
        Ok(())
    }
}

// === impl EntryVerifier ===

impl EntryVerifier {
    fn check(&mut self, index: u64, entry: Result<Bytes, RowError>) -> Result<(), String> {
        if let Some(before) = self.cut_off {
            return Err(RowError::Truncated(before).to_string());
        }
        if let Some(missing) = self.next.filter(|next| *next != index) {
            return Err(format!("entry {missing} is missing"));
        }
        match entry {
            Ok(_) => self.bounds = Some((self.bounds.map_or(index, |(first, _)| first), index)),
            Err(RowError::Truncated(index)) => self.cut_off = Some(index),
            Err(e @ RowError::Checksum(_)) => return Err(e.to_string()),
        }
        self.next = Some(index.saturating_add(1));
        Ok(())
    }
}
