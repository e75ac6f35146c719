//! The disk space that the Raft log reserves, so that it can still be written when something else fills the disk.
//!
//! Half of the reserve is the *headroom*: blocks that are allocated to sled's file beyond its end. sled grows into them
//! without asking the file system for space, so no other process can take them. The other half is the *spare file*,
//! which is shrunk to make room. It replaces headroom that sled frees when it truncates its file, and it provides the
//! space for the small files that are needed to open the log.
//!
//! If both halves are used up, a write fails before it reaches sled. sled then never sees a full disk, and can be
//! closed and reopened normally.

use crate::disk_full::is_out_of_space;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The headroom that a write needs. sled writes less than one segment (512 KiB) between two syncs, but may start a new
/// segment beyond the end of its file.
const MIN_HEADROOM_BYTES: u64 = 2 << 20;
/// The smallest amount by which the reserve is refilled, and the amount by which the spare file is shrunk.
const STEP_BYTES: u64 = 1 << 20;
/// The reserve takes at most this fraction of a small disk.
const DISK_FRACTION: u64 = 8;
pub(super) const SPARE_FILE: &str = "RESERVE";

/// The reserve of one log.
pub(super) struct Reserve {
    spare: File,
    /// The desired size of each half.
    half_bytes: u64,
    /// Whether the file system can allocate space in advance. ZFS, for example, cannot.
    is_supported: bool,
    /// Whether the disk was too full to refill the reserve at the last attempt.
    is_short: bool,
}

// === impl Reserve ===

impl Reserve {
    /// Opens the reserve in the log's directory. It will hold up to `bytes`.
    pub(super) fn open(dir: &Path, bytes: u64) -> io::Result<Reserve> {
        let spare = File::options().write(true).create(true).truncate(false).open(dir.join(SPARE_FILE))?;
        let disk = fstatvfs(&spare)?;
        let limit = Some(disk.f_blocks.saturating_mul(disk.f_frsize) / DISK_FRACTION).filter(|limit| *limit > 0);
        let half_bytes = bytes.min(limit.unwrap_or(u64::MAX)) / 2;
        Ok(Reserve { spare, half_bytes, is_supported: true, is_short: false })
    }

    /// Returns whether the reserve is waiting for free space to be refilled.
    pub(super) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Returns whether all of the reserve was allocated at the last attempt.
    pub(super) fn is_complete(&self) -> bool {
        self.is_supported && !self.is_short
    }

    /// Makes room for a small file outside sled's main file. Fails if neither the disk nor the spare file has space.
    pub(super) fn make_room(&mut self) -> io::Result<()> {
        if self.free_bytes()? >= STEP_BYTES {
            return Ok(());
        }
        // The reported free space excludes the blocks that only root may use, so find out by allocating.
        if self.spare_bytes()? < STEP_BYTES && !allocate(&self.spare, FallocateFlags::empty(), STEP_BYTES)? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.shrink_spare()
    }

    /// Ensures that sled can write to `db` until the next sync. Fails if the disk is full and the reserve is used up.
    pub(super) fn prepare_write(&mut self, db: &File) -> io::Result<()> {
        self.refill(db)?;
        while self.is_supported && headroom(db)? < MIN_HEADROOM_BYTES {
            let end = db.metadata()?.len() + MIN_HEADROOM_BYTES + STEP_BYTES / 2;
            match allocate(db, FallocateFlags::KEEP_SIZE, end) {
                Ok(is_supported) => {
                    self.is_supported = is_supported;
                    break;
                }
                Err(error) if is_out_of_space(&error) && self.spare_bytes()? > 0 => self.shrink_spare()?,
                Err(error) => return Err(error),
            }
        }
        if !self.is_supported && self.free_bytes()? < MIN_HEADROOM_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Refills the reserve as far as the free space allows.
    pub(super) fn refill(&mut self, db: &File) -> io::Result<()> {
        let (headroom, spare) = (headroom(db)?, self.spare_bytes()?);
        if spare > self.half_bytes {
            self.spare.set_len(self.half_bytes)?;
        }
        let mut is_short = false;
        let halves = [
            (db, FallocateFlags::KEEP_SIZE, db.metadata()?.len(), headroom),
            (&self.spare, FallocateFlags::empty(), 0, spare),
        ];
        for (file, flags, start, held) in halves {
            let missing = self.half_bytes.saturating_sub(held);
            if missing < STEP_BYTES || !self.is_supported {
                continue;
            }
            // Leave a little, so that the room that was made for a small file is not taken back.
            let added = missing.min(self.free_bytes()?.saturating_sub(STEP_BYTES));
            is_short |= added < missing;
            if added < STEP_BYTES {
                continue;
            }
            match allocate(file, flags, start + held + added) {
                Ok(true) => {}
                Ok(false) => {
                    tracing::warn!(
                        "cannot reserve disk space for the Raft log, because the file system does not support \
                         fallocate; this manager stops accepting changes while its disk is full"
                    );
                    self.is_supported = false;
                }
                Err(error) if is_out_of_space(&error) => is_short = true,
                Err(error) => return Err(error),
            }
        }
        match (std::mem::replace(&mut self.is_short, is_short), is_short) {
            (false, true) => tracing::warn!(
                "this manager's disk is full, so the Raft log is using its reserve; free some space before the \
                 reserve runs out"
            ),
            (true, false) => tracing::info!("the Raft log's disk reserve is complete again"),
            _ => {}
        }
        Ok(())
    }

    fn shrink_spare(&self) -> io::Result<()> {
        self.spare.set_len(self.spare_bytes()?.saturating_sub(STEP_BYTES))?;
        // A journaling file system reuses the blocks only after it has committed their release.
        self.spare.sync_all()
    }

    /// Returns the space that the spare file holds. A copy of the file may be sparse, so its length is not enough.
    fn spare_bytes(&self) -> io::Result<u64> {
        self.spare.metadata().map(|file| file.len().min(file.blocks() * 512))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = fstatvfs(&self.spare)?;
        // A file system without a size limit reports no blocks.
        Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
    }
}

/// Returns the space that is allocated to a file beyond its length.
fn headroom(db: &File) -> io::Result<u64> {
    db.metadata().map(|file| (file.blocks() * 512).saturating_sub(file.len()))
}

/// Allocates the first `bytes` of a file, without changing its data. Returns false if the file system cannot do so.
fn allocate(file: &File, flags: FallocateFlags, bytes: u64) -> io::Result<bool> {
    match rustix::io::retry_on_intr(|| fallocate(file, flags, 0, bytes)) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
