//! Blocking file system operations on the directories of Docker's `local` volume driver. A parameter named `data` is a
//! volume's data directory, `ROOT/volumes/NAME/_data`.
//!
//! A move or restore writes to a temporary staging volume. The data directories of the staging volume and the real
//! volume are then exchanged atomically.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

use crate::volumes::{FreeSpace, VolumeDirectory};
use model::VolumeFailure;
use rustix::fs::{AtFlags, CWD, RenameFlags, StatxFlags};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// The directory for the index of files received from another node. It is a sibling of a staging volume's `_data`.
const INDEX_DIR: &str = "swarmlite-index";
/// The directory in which the atomic exchange is tested. It is a sibling of a staging volume's `_data`.
const PROBE_DIR: &str = "swarmlite-probe";

/// Returns the volumes directory of the engine with this root directory and ID. Fails if this process cannot see it.
pub(super) fn volumes_dir(root: &Path, engine_id: &str) -> Result<PathBuf, VolumeFailure> {
    let dir = root.join("volumes");
    let invisible = |reason: &str| {
        VolumeFailure::permanent(format!(
            "cannot access the Docker Engine's volumes in {}: {reason}; run Swarmlite as root on the engine's host, or \
             mount that directory into Swarmlite's container at the same path",
            dir.display()
        ))
    };
    fs::read_dir(&dir).map_err(|error| invisible(&error.to_string()))?;
    // An engine in a container or a virtual machine can report the same path as an engine on this host. To detect that,
    // compare the engine's ID with the `engine-id` file, which Docker 23 and later write. Skip the check if the ID
    // contains a colon. Such an ID comes from an earlier Docker release, which ignores the file.
    let stored_id = fs::read_to_string(root.join("engine-id")).ok().filter(|_| !engine_id.contains(':'));
    if stored_id.is_some_and(|id| id.trim() != engine_id) {
        return Err(invisible("the directory belongs to a Docker Engine other than the one at --docker-host"));
    }
    Ok(dir)
}

/// Resolves the symbolic links in the path of a directory that must exist.
pub(super) fn resolve(dir: &Path) -> Result<PathBuf, VolumeFailure> {
    fs::canonicalize(dir).map_err(failed("access the volume's data in", dir))
}

/// Returns the space that is available to unprivileged users. The same limit applies to most containers.
pub(super) fn free_space(dir: &Path) -> Result<FreeSpace, VolumeFailure> {
    let stats = rustix::fs::statvfs(dir).map_err(failed("read the free space of", dir))?;
    // Btrfs allocates inodes on demand, and reports a total of 0.
    let inodes = (stats.f_files > 0).then_some(stats.f_favail);
    Ok(FreeSpace { bytes: stats.f_bavail.saturating_mul(stats.f_frsize), inodes })
}

/// Measures the file system of a directory. Returns `None` if it is not accessible or reports no size.
pub(super) fn disk_space(dir: &Path) -> Option<crate::DiskSpace> {
    let stats = rustix::fs::statvfs(dir).ok().filter(|stats| stats.f_blocks > 0)?;
    let blocks = stats.f_blocks.saturating_sub(stats.f_bfree).saturating_add(stats.f_bavail);
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Some(crate::DiskSpace { total_bytes: bytes(blocks), free_bytes: bytes(stats.f_bavail) })
}

/// Returns a data directory's ID and whether it is empty. Fails if the directory cannot be exchanged.
pub(super) fn describe(data: &Path) -> Result<VolumeDirectory, VolumeFailure> {
    let metadata = fs::symlink_metadata(data).map_err(failed("access the target node's volume data in", data))?;
    let volumes = data.ancestors().nth(2).unwrap_or(data);
    if !metadata.is_dir() || metadata.dev() != fs::metadata(volumes).map_err(failed("access", volumes))?.dev() {
        return Err(VolumeFailure::permanent(format!(
            "cannot replace the data in {}: it is a symbolic link or on a separate file system; choose another node, \
             or remove the target node's copy if you do not need its data",
            data.display()
        )));
    }
    identify(data)
}

/// Returns a directory's ID and whether it is empty.
pub(super) fn identify(data: &Path) -> Result<VolumeDirectory, VolumeFailure> {
    let metadata = fs::symlink_metadata(data).map_err(failed("access", data))?;
    // The ID uses the inode number but not the device number, which can change at a reboot. A later directory can reuse
    // the inode number, so the ID also includes the creation time if the file system records it.
    let created = match rustix::fs::statx(CWD, data, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BTIME) {
        Ok(stat) if stat.stx_mask & StatxFlags::BTIME.bits() != 0 => (stat.stx_btime.tv_sec, stat.stx_btime.tv_nsec),
        Ok(_) | Err(rustix::io::Errno::NOSYS) => (0, 0),
        Err(error) => return Err(failed("access", data)(error)),
    };
    let is_empty = fs::read_dir(data).map_err(failed("list", data))?.next().is_none();
    Ok(VolumeDirectory { id: format!("{}-{}.{:09}", metadata.ino(), created.0, created.1), is_empty })
}

/// Checks that the file system supports atomic exchange, by exchanging two temporary directories next to `data`. This
/// detects an unsuitable file system before any task is stopped. Then syncs the parent directories of `data`.
pub(super) fn prepare_exchange(data: &Path) -> Result<(), VolumeFailure> {
    let probe = data.with_file_name(PROBE_DIR);
    let (first, second) = (probe.join("first"), probe.join("second"));
    create_private(&first)?;
    create_private(&second)?;
    let exchanged = exchange(&first, &second);
    remove_tree(&probe)?;
    exchanged?;
    sync_parents(data)
}

/// Atomically exchanges two directories.
pub(super) fn exchange(first: &Path, second: &Path) -> Result<(), VolumeFailure> {
    rustix::fs::renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE).map_err(|error| match error {
        rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS => VolumeFailure::permanent(
            "the file system of the Docker Engine's volumes cannot exchange directories atomically; choose a node that \
             keeps its volumes on ext4, XFS or Btrfs",
        ),
        error => failed("exchange the directory", first)(error),
    })
}

/// Makes the directory entries that lead to `data` durable.
pub(super) fn sync_parents(data: &Path) -> Result<(), VolumeFailure> {
    let sync = |dir| File::open(dir).and_then(|file| file.sync_all()).map_err(failed("flush", dir));
    data.ancestors().skip(1).take(2).try_for_each(sync)
}

/// Creates `INDEX_DIR` next to `data` if it is missing, and returns its path.
pub(super) fn create_index(data: &Path) -> Result<PathBuf, VolumeFailure> {
    let dir = data.with_file_name(INDEX_DIR);
    create_private(&dir)?;
    Ok(dir)
}

/// Removes the `INDEX_DIR` next to `data`, if there is one.
pub(super) fn remove_index(data: &Path) -> Result<(), VolumeFailure> {
    remove_tree(&data.with_file_name(INDEX_DIR))
}

pub(super) fn create_private(dir: &Path) -> Result<(), VolumeFailure> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed("create", dir))
}

pub(super) fn remove_tree(dir: &Path) -> Result<(), VolumeFailure> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", dir)(error)),
        _ => Ok(()),
    }
}

pub(super) fn failed<E: Into<io::Error>>(verb: &str, path: &Path) -> impl FnOnce(E) -> VolumeFailure {
    move |error| VolumeFailure::permanent(format!("failed to {verb} {}: {}", path.display(), error.into()))
}
