//! Scans a volume before a backup, and restores the metadata of its root directory. All functions block.

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::{Errno, Result};
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Weak;

/// The maximum number of nested directories that a scan keeps open.
const DEPTH_MAX: usize = 256;

const OPEN_DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// The metadata of a volume's root directory. restic does not store it if the content is at the root of the snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Root {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: u32,
    /// The modification time in seconds and nanoseconds.
    pub(crate) mtime: (i64, i64),
    /// The names and values of the extended attributes, which include the ACLs.
    pub(crate) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The result of [`prepare`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// The size of the files without their holes. Hard links count once.
    pub(crate) bytes: u64,
    /// The size of the files with their holes.
    pub(crate) apparent_bytes: u64,
    /// The number of files, directories and links. Hard links count once.
    pub(crate) files: u64,
    /// Whether the scan missed files, in which case restic must read every file.
    pub(crate) is_partial: bool,
    /// A checksum of the entries' names, sizes and change times. It differs between two scans if anything was written,
    /// created or removed between them.
    pub(crate) version: u64,
    /// The Unix time of the latest change that an entry had before the scan.
    pub(crate) changed_at: i64,
}

// === impl Root ===

impl Root {
    pub(crate) fn apply(&self, path: &Path) -> Result<()> {
        let dir = open(path)?;
        // Reject `u32::MAX` (-1), which tells `fchown` to leave the owner or group unchanged.
        let id = |id: u32| (id != u32::MAX).then_some(id).ok_or(Errno::INVAL);
        rustix::fs::fchown(&dir, Some(Uid::from_raw(id(self.uid)?)), Some(Gid::from_raw(id(self.gid)?)))?;
        for (name, value) in &self.xattrs {
            rustix::fs::fsetxattr(&dir, &name[..], value, XattrFlags::empty())?;
        }
        rustix::fs::fchmod(&dir, Mode::from_raw_mode(self.mode))?;
        let time = Timespec { tv_sec: self.mtime.0, tv_nsec: self.mtime.1 };
        rustix::fs::futimens(&dir, &Timestamps { last_access: time, last_modification: time })
    }
}

fn open(path: &Path) -> Result<OwnedFd> {
    rustix::fs::open(path, OPEN_DIRECTORY, Mode::empty())
}

/// Writes the file system that contains `path` to disk.
pub(crate) fn sync(path: &Path) -> Result<()> {
    rustix::fs::syncfs(open(path)?)
}

/// Measures a volume, and ensures that restic does not skip any file that was modified at or after the Unix time
/// `since`.
///
/// restic skips a file whose times are the same as in the previous backup. However, a write through `mmap` updates the
/// times only if the memory page was clean (already written to disk). The previous backup made all pages clean by
/// calling [`sync`] at about `since`. A file that was modified later can have dirty pages, and further writes to those
/// pages leave its times unchanged. The scan therefore sets the access time of such a file. This also updates the
/// change time, so restic reads the file again.
///
/// The scan never follows a symbolic link. It is canceled when the last strong reference to `caller` is dropped.
pub(crate) fn prepare(path: &Path, since: Option<i64>, caller: &Weak<()>) -> Result<Scan> {
    let mut scan = Scan::default();
    let mut linked = BTreeSet::new();
    let root = open(path)?;
    // A file that was created and removed again shows only here.
    scan.add_version(c".", &rustix::fs::fstat(&root)?);
    let mut stack = vec![Dir::new(root)?];
    loop {
        let depth = stack.len();
        let Some(dir) = stack.last_mut() else { return Ok(scan) };
        if caller.strong_count() == 0 {
            return Err(Errno::CANCELED);
        }
        let Some(entry) = dir.next() else {
            stack.pop();
            continue;
        };
        let visited = entry.and_then(|entry| {
            let (parent, name) = (dir.fd()?, entry.file_name());
            if matches!(name.to_bytes(), b"." | b"..") {
                return Ok(None);
            }
            let read_stat = || rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW);
            let mut stat = read_stat()?;
            scan.changed_at = scan.changed_at.max(stat.st_ctime);
            let file_type = FileType::from_raw_mode(stat.st_mode);
            if file_type == FileType::RegularFile && (stat.st_nlink == 1 || linked.insert((stat.st_dev, stat.st_ino))) {
                scan.count(&stat);
                if since.is_some_and(|since| stat.st_mtime >= since) {
                    match set_access_time(parent, name) {
                        Ok(()) | Err(Errno::NOENT) => stat = read_stat()?,
                        Err(_) => scan.is_partial = true,
                    }
                }
            }
            scan.add_version(name, &stat);
            scan.files += u64::from(file_type != FileType::RegularFile);
            match file_type {
                FileType::Directory if depth >= DEPTH_MAX => Err(Errno::LOOP),
                FileType::Directory => {
                    let child = rustix::fs::openat(parent, name, OPEN_DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
                    Dir::new(child).map(Some)
                }
                _ => Ok(None),
            }
        });
        match visited {
            Ok(child) => stack.extend(child),
            Err(Errno::NOENT) => {}
            Err(_) => scan.is_partial = true,
        }
    }
}

fn set_access_time(parent: impl AsFd, name: &CStr) -> Result<()> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW },
        last_modification: Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT },
    };
    rustix::fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)
}

// === impl Scan ===

impl Scan {
    fn add_version(&mut self, name: &CStr, entry: &Stat) {
        let mut hasher = DefaultHasher::new();
        (name, entry.st_size, entry.st_ctime, entry.st_ctime_nsec).hash(&mut hasher);
        // Combine the hashes by addition, so that the result does not depend on the order of the directory entries.
        self.version = self.version.wrapping_add(hasher.finish());
    }

    fn count(&mut self, file: &Stat) {
        self.files += 1;
        let size = u64::try_from(file.st_size).unwrap_or(0);
        let allocated = u64::try_from(file.st_blocks).unwrap_or(0).saturating_mul(512);
        self.bytes = self.bytes.saturating_add(size.min(allocated));
        self.apparent_bytes = self.apparent_bytes.saturating_add(size);
    }
}
