//! Lock files in the data directory. One ensures that only one daemon uses the directory at a time. Another does the
//! same for the networking (data path) process.

use crate::daemon::error::DaemonError;
use crate::storage::state::Layout;
use std::fs::{File, TryLockError};
use std::path::Path;

/// Opens a lock file, creating the data directory with owner-only access if needed.
#[allow(clippy::disallowed_methods)] // locking needs an open file handle, which seams::Disk does not provide
pub(crate) fn lock_file(data_dir: &Path, path: &Path) -> Result<File, DaemonError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let failed = |source| DaemonError::DataDir { path: data_dir.to_owned(), source };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(data_dir).map_err(failed)?;
    File::options().read(true).write(true).create(true).truncate(false).open(path).map_err(failed)
}

/// Locks the data directory for this process. The lock is released when the process exits, even if it crashes.
pub(crate) fn lock(data_dir: &Path) -> Result<File, DaemonError> {
    use std::io::{Read as _, Write as _};
    let failed = |source| DaemonError::DataDir { path: data_dir.to_owned(), source };
    let mut file = lock_file(data_dir, &Layout::new(data_dir).lock())?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            // The other process may have taken the lock without having written its PID yet.
            let known = file.read_to_string(&mut pid).is_ok() && !pid.trim().is_empty();
            let pid = if known { format!(" (process {})", pid.trim()) } else { String::new() };
            return Err(DaemonError::Locked { path: data_dir.to_owned(), pid });
        }
        Err(TryLockError::Error(source)) => return Err(failed(source)),
    }
    // The PID only improves an error message, so a full disk must not keep the daemon from starting.
    if let Err(error) = file.set_len(0).and_then(|()| write!(file, "{}", std::process::id())) {
        tracing::warn!(%error, "failed to write the daemon's process ID to the lock file in its data directory");
    }
    Ok(file)
}
