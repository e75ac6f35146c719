//! Opens a temporary copy of the Raft log. sled has no read-only mode, and while it opens a damaged database, it erases
//! everything after the damage. The original is therefore opened only once a copy has proved to be intact.

use super::SledLog;
use super::reserve::SPARE_FILE;
use crate::disk_full::is_out_of_space;
use crate::error::{OpenLogError, is_damage};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use tempfile::TempDir;

/// A file system in memory, which works even if the disk is slow or full. The log's content is encrypted.
const MEMORY_DIR: &str = "/dev/shm";
/// A larger database is copied to memory only if the disk has no space.
const MEMORY_BYTES_MAX: u64 = 128 << 20;
pub(super) const PREFIX: &str = "swarmlite-log-check-";

impl SledLog {
    /// Opens a copy of the log in `dir`, which must exist. The copy is removed when it is dropped.
    ///
    /// # Errors
    /// As for [`SledLog::open_with_reserve`].
    pub async fn open_copy(dir: &Path) -> Result<SledLog, OpenLogError> {
        let mut places = [Path::new(MEMORY_DIR), dir];
        if fs::metadata(dir.join("log/db")).is_ok_and(|db| db.len() > MEMORY_BYTES_MAX) {
            places.reverse();
        }
        match open_in(places[0], dir).await {
            Err(OpenLogError::Io { .. } | OpenLogError::DiskFull { .. }) => open_in(places[1], dir).await,
            opened => opened,
        }
    }

    /// Frees the disk space that a closed log in `dir` has reserved.
    ///
    /// # Errors
    /// Fails if a file cannot be changed.
    pub fn release_reserve(dir: &Path) -> io::Result<()> {
        // Truncating a file to its own length frees the blocks beyond its end.
        let headroom =
            fs::File::options().write(true).open(dir.join("log/db")).and_then(|db| db.set_len(db.metadata()?.len()));
        let errors = [headroom, fs::remove_file(dir.join(SPARE_FILE))].into_iter().filter_map(Result::err);
        errors.filter(|error| error.kind() != io::ErrorKind::NotFound).try_for_each(Err)
    }
}

async fn open_in(place: &Path, dir: &Path) -> Result<SledLog, OpenLogError> {
    let dir = dir.to_owned();
    let scratch = match copy_to(place, &dir) {
        Ok(scratch) => scratch,
        Err(error) if is_out_of_space(&error) => return Err(OpenLogError::DiskFull { dir }),
        Err(error) if is_damage(&error) => return Err(OpenLogError::Damaged { dir, reason: error.to_string() }),
        Err(source) => return Err(OpenLogError::Io { dir, source }),
    };
    let mut log = SledLog::open(scratch.path()).await.map_err(|error| match error {
        OpenLogError::Damaged { reason, .. } => OpenLogError::Damaged { dir, reason },
        other => other,
    })?;
    log.scratch = Some(scratch);
    Ok(log)
}

fn copy_to(place: &Path, dir: &Path) -> io::Result<TempDir> {
    // A crash can leave a copy behind. Other daemons use the memory directory too.
    let prefix = fs::metadata(dir).map(|own| format!("{PREFIX}{}-{}-", own.dev(), own.ino()))?;
    let in_memory = fs::read_dir(MEMORY_DIR).into_iter().flatten().flatten();
    let in_memory = in_memory.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    for entry in fs::read_dir(dir)?.flatten().filter(is_copy).chain(in_memory) {
        if let Err(error) = fs::remove_dir_all(entry.path()) {
            tracing::warn!(%error, "failed to delete {}, a temporary copy of the Raft log", entry.path().display());
        }
    }
    let scratch =
        tempfile::Builder::new().prefix(&prefix).permissions(fs::Permissions::from_mode(0o700)).tempdir_in(place)?;
    copy_files(dir, scratch.path())?;
    Ok(scratch)
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if is_copy(&entry) || entry.file_name() == SPARE_FILE {
            continue;
        }
        if entry.path().is_dir() {
            fs::create_dir(&target)?;
            copy_files(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn is_copy(entry: &fs::DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with(PREFIX)
}
