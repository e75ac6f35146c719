//! Removes deleted snapshots from restic's cache.
//!
//! A listing caches every snapshot of the repository. Older releases of restic remove such a file only on the node that
//! deletes the snapshot (restic's issue 4934), so every other node would keep one for each backup ever taken.
//!
//! restic can write to the cache, so nothing here follows a symbolic link in it. All functions block.

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, mknodat, openat, statat, unlinkat};
use rustix::io::Result;
use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// An empty file with the time of the last cleanup.
const MARKER: &str = "cleaned";
/// The number of newly cached snapshots that makes a cleanup due. Each cleanup costs a run of restic.
const NEW_SNAPSHOTS_MAX: usize = 16;
/// The length of the ID of a repository or a snapshot.
const ID_BYTES: usize = 64;

pub(crate) fn needs_cleanup(cache: &Path) -> Result<bool> {
    let modified = |dir: &OwnedFd, name: &str| {
        statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok().map(|file| (file.st_mtime, file.st_mtime_nsec))
    };
    let cache = open(CWD, cache)?;
    let (cleaned, mut new) = (modified(&cache, MARKER), 0);
    visit_snapshots(&cache, |dir, id| new += usize::from(modified(dir, id) > cleaned));
    Ok(new >= NEW_SNAPSHOTS_MAX)
}

/// Removes all snapshots except `existing`. If restic needs a removed one after all, it downloads it again.
pub(crate) fn clean_up(cache: &Path, existing: &BTreeSet<String>) -> Result<()> {
    let cache = open(CWD, cache)?;
    visit_snapshots(&cache, |dir, id| {
        if !existing.contains(id) {
            let _ = unlinkat(dir, id, AtFlags::empty());
        }
    });
    let _ = unlinkat(&cache, MARKER, AtFlags::empty());
    mknodat(&cache, MARKER, FileType::RegularFile, Mode::RUSR, 0)
}

/// Visits the files `REPOSITORY/snapshots/PREFIX/ID`.
fn visit_snapshots(cache: &OwnedFd, mut visit: impl FnMut(&OwnedFd, &str)) {
    for repository in hex_names(cache, ID_BYTES) {
        let Ok(snapshots) = open(cache, repository).and_then(|dir| open(dir, "snapshots")) else { continue };
        for dir in hex_names(&snapshots, 2).into_iter().filter_map(|prefix| open(&snapshots, prefix).ok()) {
            hex_names(&dir, ID_BYTES).iter().for_each(|id| visit(&dir, id));
        }
    }
}

fn open(parent: impl AsFd, name: impl AsRef<Path>) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name.as_ref(), flags, Mode::empty())
}

fn hex_names(dir: &OwnedFd, length: usize) -> Vec<String> {
    let entries = Dir::read_from(dir).into_iter().flatten().map_while(Result::ok);
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.len() == length && name.bytes().all(|byte| byte.is_ascii_hexdigit())).collect()
}
