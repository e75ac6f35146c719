//! Reserves space in a repository that is a directory. All functions block.
//!
//! restic writes a lock and a new index before it deletes anything, so it cannot prune a completely full repository.
//! Deleting the reserve makes room for them.

use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::{Errno, Result};
use std::path::Path;

/// The name of the file in the repository's directory, where restic ignores it.
const FILE: &str = "swarmlite-reserve";
const BYTES_MAX: u64 = 32 << 20;
/// The reserve takes at most one part in this many of the file system.
const SHARE: u64 = 16;

/// Creates the reserve, or replaces one that is much smaller than the free space now allows.
pub(crate) fn create(repository: &Path) -> Result<()> {
    let (path, disk) = (repository.join(FILE), rustix::fs::statvfs(repository)?);
    let bytes = (disk.f_blocks / SHARE).min(disk.f_bavail / 2).saturating_mul(disk.f_frsize).min(BYTES_MAX);
    if bytes == 0 || rustix::fs::lstat(&path).is_ok_and(|file| file.st_size.unsigned_abs() > bytes / 2) {
        return Ok(());
    }
    release(repository)?;
    // Other nodes can write to the directory. `EXCL` does not follow a link that one of them has put there.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP) => {
            let block = [0; 4096];
            (0..bytes / 4096).try_for_each(|_| rustix::io::write(&file, &block).map(drop))
        }
        result => result,
    }
}

/// Deletes the reserve if it exists.
pub(crate) fn release(repository: &Path) -> Result<()> {
    match rustix::fs::unlink(repository.join(FILE)) {
        Err(Errno::NOENT) => Ok(()),
        result => result,
    }
}
