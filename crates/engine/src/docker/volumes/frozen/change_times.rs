//! Finds out whether the change times in a directory reveal every write. All functions block.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

use rustix::fs::{Mode, OFlags};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Longer than a tick of the kernel's timer, by which change times advance.
const TICK: Duration = Duration::from_millis(20);

/// Returns true if no write below `dir` can leave the change times as they are, once the file system has been flushed.
///
/// Only some file systems promise that for writes through `mmap`. Any other qualifies if a test write changes the time,
/// and if no process has a file in the directory mapped for writing.
pub(super) fn show_all_writes(dir: &Path, has_mounts: bool) -> bool {
    !has_mounts && volume_sync::tracks_mapped_writes(dir)
        || shows_plain_writes(dir).unwrap_or(false) && !is_mapped(dir, has_mounts)
}

/// Writes twice to a file without a name, which leaves no trace in the directory.
fn shows_plain_writes(dir: &Path) -> io::Result<bool> {
    let mut file =
        File::from(rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?);
    let mut write = || file.write_all(b"x").and_then(|()| file.metadata()).map(|own| (own.ctime(), own.ctime_nsec()));
    let first = write()?;
    std::thread::sleep(TICK);
    Ok(write()? > first)
}

/// Returns true unless it is certain that no process has a shared, writable mapping of a file on the directory's device.
/// With `has_mounts`, that of any named file counts.
fn is_mapped(dir: &Path, has_mounts: bool) -> bool {
    let (Ok(device), Ok(processes)) = (dir.metadata().map(|own| own.dev()), fs::read_dir("/proc")) else { return true };
    let device = format!("{:02x}:{:02x}", rustix::fs::major(device), rustix::fs::minor(device));
    // See proc_pid_maps(5).
    let is_of_dir = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "rw-s" | "rwxs", _, own, ..] => own == device || has_mounts && !line.ends_with("(deleted)"),
        _ => false,
    };
    let mut maps = processes.flatten().filter_map(|process| fs::read(process.path().join("maps")).ok());
    maps.any(|maps| String::from_utf8_lossy(&maps).lines().any(is_of_dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_file_system_is_tested() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        assert!(!volume_sync::tracks_mapped_writes(dir.path()));
        assert!(shows_plain_writes(dir.path()).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(!show_all_writes(Path::new("/proc"), false));
    }
}
