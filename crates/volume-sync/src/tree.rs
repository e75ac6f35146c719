//! Measures the size of a local directory tree, and deletes its contents.

use std::fs::File;
use std::path::Path;

use rustix::fs::{AtFlags, unlinkat};
use rustix::io::Errno;

use crate::error::{Context as _, Result, SyncError};
use crate::links::LinkTable;
use crate::metadata::{Stat, open_dir, open_root};
use crate::progress::Progress;
use crate::walk::{Step, Walk};

/// The size of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The bytes of file content, without holes. A file with several hard links counts once.
    pub bytes: u64,
    /// The number of entries of all types below the root.
    pub files: u64,
}

/// Measures the tree at `root`, which may be in use.
///
/// # Errors
///
/// Fails if the tree cannot be read, if it exceeds the maximum depth or directory size, or on cancellation.
pub fn measure(root: &Path, progress: &Progress) -> Result<Usage> {
    let mut walk = Walk::new(&open_root(root)?, progress)?;
    let (mut usage, mut links) = (Usage::default(), LinkTable::default());
    while let Some(step) = walk.next()? {
        let (Step::Entry(_, stat) | Step::Enter(_, stat)) = step else { continue };
        usage.files += 1;
        if !stat.metadata.is_dir() && links.find(&stat).is_none() {
            // Ignore the error if the link table is full. Such a volume cannot be copied, but it must still be measured
            // for a backup. A file that did not fit in the table is counted once per hard link.
            let _ = links.insert(&stat, 0);
            let bytes = stat.metadata.size.min(stat.allocated);
            usage.bytes = usage.bytes.saturating_add(bytes);
            progress.add(bytes);
        }
    }
    Ok(usage)
}

/// Removes everything inside `root`, without following links.
///
/// # Errors
///
/// Fails if an entry cannot be removed, for example because it is a mount point.
pub fn clear(root: &Path) -> Result<()> {
    empty(&open_root(root)?, &Progress::new())
}

fn empty(dir: &File, progress: &Progress) -> Result<()> {
    let mut walk = Walk::new(dir, progress)?;
    while let Some(step) = walk.next()? {
        let (name, flags) = match step {
            Step::Entry(name, _) => (name, AtFlags::empty()),
            Step::Leave(name, ..) if walk.depth() > 0 => (name, AtFlags::REMOVEDIR),
            _ => continue,
        };
        match unlinkat(walk.dir(), &*name, flags) {
            Err(Errno::NOENT) => {}
            result => result.cannot("remove the file").map_err(|error| error.at(&walk.path(&name)))?,
        }
    }
    // Check that nothing remains, because the walk omits files that are mount points.
    let mut is_empty = true;
    crate::walk::list(dir, progress, |_| is_empty = false)?;
    if is_empty { Ok(()) } else { Err(mount_point()) }
}

fn mount_point() -> SyncError {
    SyncError::permanent("the directory is in use or contains a mount point; unmount it and try again")
}

/// Opens a subdirectory for modification. Fails if it is a mount point.
pub(crate) fn enter(dir: &File, name: &[u8]) -> Result<File> {
    let child = open_dir(dir, name).cannot("open the directory")?;
    if Stat::of(&child)?.is_mount_point(&Stat::of(dir)?) { Err(mount_point()) } else { Ok(child) }
}

/// Removes an entry of any type, if it exists.
pub(crate) fn remove(dir: &File, name: &[u8], progress: &Progress) -> Result<()> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => {
            empty(&enter(dir, name)?, progress)?;
            unlinkat(dir, name, AtFlags::REMOVEDIR).cannot("remove the directory")
        }
        result => result.cannot("remove the file"),
    }
}
