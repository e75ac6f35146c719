//! Renews a running container's bind mount of a file after that file was replaced on the host. A bind mount otherwise
//! keeps showing the original file.

use crate::EngineError;
use bollard::models::{ContainerInspectResponse, MountPoint};
use rustix::fs::{CWD, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, UnshareFlags};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use tokio::sync::oneshot;

/// The bind mounts of one host path in a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BindMounts {
    /// The container's main process.
    pid: i64,
    source: PathBuf,
    targets: Vec<MountTarget>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct MountTarget {
    path: String,
    read_only: bool,
}

// === impl BindMounts ===

impl BindMounts {
    /// Finds the container's bind mounts of `source`. Returns `None` if it has none or is not running.
    pub(super) fn find(container: ContainerInspectResponse, source: &Path) -> Option<BindMounts> {
        let pid = container.state.and_then(|state| state.pid).filter(|pid| *pid > 0)?;
        let is_match = |mount: &MountPoint| {
            mount.typ.as_deref() == Some("bind") && mount.source.as_deref().map(Path::new) == Some(source)
        };
        let mounts = container.mounts.unwrap_or_default().into_iter().filter(is_match);
        let targets: Vec<MountTarget> = mounts
            .filter_map(|mount| Some(MountTarget { path: mount.destination?, read_only: mount.rw == Some(false) }))
            .collect();
        (!targets.is_empty()).then(|| BindMounts { pid, source: source.to_owned(), targets })
    }

    /// Replaces each mount with a mount of the file that is now at the source path.
    pub(super) async fn remount(self) -> Result<(), EngineError> {
        let context = format!("failed to remount {} in the container", self.source.display());
        let (done, outcome) = oneshot::channel();
        // Use a dedicated thread, because a thread that has entered a container's mount namespace must not be reused.
        let thread = std::thread::Builder::new().name("swarmlite-mount".into());
        let spawned = thread.spawn(move || drop(done.send(self.remount_blocking())));
        let outcome = match spawned {
            Ok(_) => outcome.await.unwrap_or_else(|_| Err(io::Error::other("internal error (thread panicked)"))),
            Err(error) => Err(error),
        };
        outcome.map_err(|error| EngineError::Failed(format!("{context}: {error}")))
    }

    fn remount_blocking(self) -> io::Result<()> {
        let source_stat = rustix::fs::stat(&self.source)?;
        let clone = || {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            rustix::mount::open_tree(CWD, &self.source, flags)
        };
        // Clone the mounts in the host's namespace, then attach them in the container's.
        let new: Result<Vec<OwnedFd>, Errno> = self.targets.iter().map(|_| clone()).collect();
        let new = new?;
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let container = rustix::fs::open(format!("/proc/{}/ns/mnt", self.pid), flags, Mode::empty())?;
        let own = rustix::fs::stat("/proc/self/ns/mnt")?;
        if is_same_file(&rustix::fs::fstat(&container)?, &own) {
            return Err(io::Error::other("the container shares the host's mounts, so a remount would change the host"));
        }
        #[allow(deprecated)]
        // `unshare` is deprecated in favor of `unshare_unsafe`, because unsharing the file descriptor table is unsafe.
        // This call does not unshare that table, so it is safe.
        rustix::thread::unshare(UnshareFlags::FS)?;
        rustix::thread::move_into_link_name_space(container.as_fd(), Some(LinkNameSpaceType::Mount))?;
        self.targets.iter().zip(new).try_for_each(|(target, new)| target.replace(&source_stat, &new))
    }
}

// === impl MountTarget ===

impl MountTarget {
    fn replace(&self, source_stat: &Stat, new: &OwnedFd) -> io::Result<()> {
        let path = self.path.as_str();
        let target_stat = rustix::fs::lstat(path)?;
        if is_same_file(&target_stat, source_stat) {
            return Ok(());
        }
        // The container may have put something else at this path, so check the file type before unmounting. Unmounting
        // an unrelated mount could expose the host files beneath it to the container.
        if FileType::from_raw_mode(target_stat.st_mode) != FileType::from_raw_mode(source_stat.st_mode) {
            return Err(io::Error::other(format!("{path} in the container is not the same file type as on the host")));
        }
        rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
        rustix::mount::move_mount(new, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        rustix::mount::mount_change(path, MountPropagationFlags::PRIVATE)?;
        if self.read_only {
            rustix::mount::mount_remount(path, MountFlags::BIND | MountFlags::RDONLY, "")?;
        }
        Ok(())
    }
}

fn is_same_file(a: &Stat, b: &Stat) -> bool {
    (a.st_dev, a.st_ino) == (b.st_dev, b.st_ino)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn find_matches_bind_mounts_of_running_container() {
        let mount = |kind: &str, source: &str, target: &str| json!({"Type": kind, "Source": source, "Destination": target, "RW": target != "/ro"});
        let found = |pid: i64, mounts: serde_json::Value| {
            let container = serde_json::from_value(json!({"State": {"Pid": pid}, "Mounts": mounts})).unwrap();
            BindMounts::find(container, Path::new("/run/s.sock")).map(|m| m.targets)
        };
        let mount_target = |path: &str, read_only| MountTarget { path: path.into(), read_only };
        let all = json!([
            mount("bind", "/run/s.sock", "/a"),
            mount("bind", "/run/other.sock", "/b"),
            mount("volume", "/run/s.sock", "/c"),
            mount("bind", "/run/s.sock", "/ro"),
        ]);
        assert_eq!(found(7, all.clone()), Some(vec![mount_target("/a", false), mount_target("/ro", true)]));
        assert_eq!(found(0, all), None);
        assert_eq!(found(7, json!([mount("bind", "/run", "/run")])), None);
        assert_eq!(found(7, json!([])), None);
    }
}
