//! Access to small files that are read and written whole.

use async_trait::async_trait;
use bytes::Bytes;
use std::io;
use std::path::{Path, PathBuf};

/// Reads and writes whole files. Every write is durable when the call returns.
#[async_trait]
pub trait Disk: Send + Sync + 'static {
    /// Returns the file's content, or `None` if the file does not exist.
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>>;
    /// Like [`Disk::read`], but returns only the first `limit` bytes. Use it for a path that a user supplies.
    async fn read_prefix(&self, path: &Path, limit: u64) -> io::Result<Option<Bytes>> {
        Ok(self.read(path).await?.map(|bytes| bytes.slice(..limit.min(bytes.len() as u64) as usize)))
    }
    /// Replaces a file atomically, so that a crash leaves either the old or the new content. Writes and syncs a
    /// temporary file, renames it, and syncs the directory. `mode` is the Unix permission (0o600 for secrets). Creates
    /// the parent directory.
    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()>;
    /// Removes a file. Succeeds if the file does not exist.
    async fn remove(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted entries of a directory, or an empty list if it does not exist.
    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Creates a directory and its parents with mode 0700.
    async fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Removes a directory recursively. Succeeds if the directory does not exist.
    async fn remove_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the free space on a directory's file system, or `None` if it is unknown.
    async fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }
}

/// The host's file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileDisk;

// === impl FileDisk ===

#[allow(clippy::disallowed_methods)] // this implements the I/O trait
async fn blocking<T: Send + 'static>(f: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    crate::spawn_blocking(f).await.map_err(io::Error::other)?
}

fn default_if_missing<T>(r: io::Result<T>, default: T) -> io::Result<T> {
    match r {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(default),
        r => r,
    }
}

#[async_trait]
#[allow(clippy::disallowed_methods)] // this implements the I/O trait
impl Disk for FileDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        let path = path.to_owned();
        blocking(move || default_if_missing(std::fs::read(path).map(|b| Some(b.into())), None)).await
    }

    async fn read_prefix(&self, path: &Path, limit: u64) -> io::Result<Option<Bytes>> {
        use std::io::Read as _;
        let path = path.to_owned();
        let read = blocking(move || {
            let mut bytes = Vec::new();
            std::fs::File::open(path)?.take(limit).read_to_end(&mut bytes)?;
            Ok(Some(Bytes::from(bytes)))
        });
        default_if_missing(read.await, None)
    }

    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        let path = path.to_owned();
        blocking(move || write_atomic(&path, &bytes, mode)).await
    }

    async fn remove(&self, path: &Path) -> io::Result<()> {
        let path = path.to_owned();
        blocking(move || default_if_missing(std::fs::remove_file(path), ())).await
    }

    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let dir = dir.to_owned();
        blocking(move || {
            let Some(entries) = default_if_missing(std::fs::read_dir(dir).map(Some), None)? else {
                return Ok(Vec::new());
            };
            let mut paths = entries.map(|e| e.map(|e| e.path())).collect::<io::Result<Vec<_>>>()?;
            paths.sort();
            Ok(paths)
        })
        .await
    }

    async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        blocking(move || {
            use std::os::unix::fs::DirBuilderExt as _;
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
        })
        .await
    }

    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        blocking(move || default_if_missing(std::fs::remove_dir_all(dir), ())).await
    }

    async fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let dir = dir.to_owned();
        let stats = blocking(move || Ok(rustix::fs::statvfs(dir)?)).await.ok()?;
        Some(stats.f_bavail.saturating_mul(stats.f_frsize))
    }
}

#[allow(clippy::disallowed_methods)] // this implements the I/O trait
fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
    let dir = path.parent().ok_or_else(|| io::Error::other("the file path has no parent directory"))?;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut tmp = path.as_os_str().to_owned();
    tmp.push(".tmp");
    let tmp = PathBuf::from(tmp);
    // Remove any temporary file that a crash left behind. It may have different permissions, and `mode` applies only
    // when a file is created.
    default_if_missing(std::fs::remove_file(&tmp), ())?;
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&tmp)?;
    let written = file.write_all(bytes).and_then(|()| sync(&file)).and_then(|()| std::fs::rename(&tmp, path));
    if let Err(e) = written {
        // If the disk is full, a partial file would keep it full.
        let _ = std::fs::remove_file(&tmp);
        return Err(e);
    }
    sync(&std::fs::File::open(dir)?)
}

/// Flushes a file or a directory. On macOS, `sync_all` uses `F_FULLFSYNC`, which file systems such as SMB lack.
fn sync(file: &std::fs::File) -> io::Result<()> {
    file.sync_all().or_else(|error| if is_unsupported(&error) { Ok(rustix::fs::fsync(file)?) } else { Err(error) })
}

/// Returns whether a file system lacks an operation. After any other error, a repeated flush could hide lost data.
fn is_unsupported(error: &io::Error) -> bool {
    use rustix::io::Errno;
    Errno::from_io_error(error).is_some_and(|errno| errno == Errno::NOTSUP || errno == Errno::NOTTY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn only_an_unsupported_flush_is_repeated() {
        let errors = [Errno::NOTSUP, Errno::NOTTY, Errno::IO, Errno::NOSPC];
        assert_eq!(errors.map(|errno| is_unsupported(&errno.into())), [true, true, false, false]);
    }
}
