//! The file system of a running container, as its own processes see it.
//!
//! The container is not trusted, and may change its files at any time. The kernel is therefore only ever given a
//! directory handle and one name, and never follows a symbolic link. Only regular files and directories are opened,
//! because opening a device can have an effect on the node.

use crate::docker::connect::open_process;
use crate::{ContainerPhase, ContainerState};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, LinkNameSpaceType, UnshareFlags};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

/// The limit on the levels of directories, each of which takes a handle.
pub(super) const DEPTH_MAX: usize = 256;
/// The limit on the symbolic links in one path, as in Linux.
const LINKS_MAX: usize = 40;
/// Linux's `PROC_SUPER_MAGIC` and `SYSFS_MAGIC` (magic.h). These show the daemon more than they show the container.
const KERNEL_FS_MAGIC: [i64; 2] = [0x9fa0, 0x6265_6572];

/// The main process of a container whose mounts this process can enter.
pub(super) struct Process {
    directory: OwnedFd,
    mounts: File,
}

/// The files of a container, for the thread that has entered its mounts.
pub(super) struct Tree {
    process: Process,
    root: File,
    /// The daemon's `/proc/self/fd`.
    handles: File,
}

// === impl Process ===

impl Process {
    /// Returns `None` if the container is not running on this kernel, has user IDs of its own, or the daemon lacks the
    /// privileges.
    pub(super) fn of(container: &ContainerState) -> Option<Process> {
        let needed = CapabilitySet::SYS_ADMIN | CapabilitySet::SYS_CHROOT;
        let is_privileged = rustix::thread::capabilities(None).ok()?.effective.contains(needed);
        if !is_privileged || container.phase != ContainerPhase::Running || container.is_sandboxed {
            return None;
        }
        let directory = open_process(container.pid, &container.id).ok()?;
        let is_shared = |kind: &str| {
            let own = rustix::fs::stat(format!("/proc/self/ns/{kind}")).ok()?;
            Some(rustix::fs::statat(&directory, format!("ns/{kind}"), AtFlags::empty()).ok()?.st_ino == own.st_ino)
        };
        if !is_shared("user")? || is_shared("mnt")? {
            return None;
        }
        Some(Process { mounts: open(&directory, "ns/mnt", OFlags::RDONLY).ok()?, directory })
    }

    /// Moves the calling thread into the container's mounts for good. From outside, replacing a file that is a mount
    /// point would succeed, and unmount it in the container.
    pub(super) fn enter(self) -> io::Result<Tree> {
        let handles = open(CWD, "/proc/self/fd", OFlags::PATH)?;
        #[allow(deprecated)] // only unsharing the file descriptor table is unsafe
        rustix::thread::unshare(UnshareFlags::FS)?;
        rustix::thread::move_into_link_name_space(self.mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
        rustix::process::umask(Mode::empty());
        Ok(Tree { process: self, root: open(CWD, "/", OFlags::PATH)?, handles })
    }
}

// === impl Tree ===

impl Tree {
    /// Fails once the container has stopped. Its files may then be deleted, and its volumes moved or backed up.
    pub(super) fn check_running(&self) -> io::Result<()> {
        let found = rustix::fs::statat(&self.process.directory, "ns/mnt", AtFlags::empty());
        found.map(drop).map_err(|_| io::Error::other("the container stopped during the copy; run it again"))
    }

    /// Returns the user and group of the container's main process.
    pub(super) fn user(&self) -> io::Result<(u32, u32)> {
        let status = io::read_to_string(open(&self.process.directory, "status", OFlags::RDONLY)?)?;
        let id = |key: &str| status.lines().find_map(|l| l.strip_prefix(key)?.split_whitespace().next()?.parse().ok());
        id("Uid:").zip(id("Gid:")).ok_or_else(|| io::Error::other("the container's user is unknown"))
    }

    /// Returns a handle of a directory. With `creates`, missing directories are created.
    pub(super) fn directory(&self, path: &Path, creates: bool) -> io::Result<File> {
        self.resolve(path, creates).1
    }

    /// Resolves the symbolic links of a path, as far as it exists.
    pub(super) fn real_path(&self, path: &Path) -> PathBuf {
        self.resolve(path, false).0
    }

    /// Opens the regular file that a [`handle`] refers to.
    pub(super) fn read(&self, handle: &File) -> io::Result<File> {
        // Without `NONBLOCK`, the container could delay the call with a lease.
        open(&self.handles, handle.as_raw_fd().to_string(), OFlags::RDONLY | OFlags::NONBLOCK)
    }

    fn resolve(&self, path: &Path, creates: bool) -> (PathBuf, io::Result<File>) {
        let (mut real, mut rest) = (PathBuf::from("/"), reversed(path));
        let directory = self.walk(&mut real, &mut rest, creates);
        real.extend(rest.iter().rev());
        (clean(&real), directory)
    }

    /// Moves the names from the end of `rest` to `real`, until one is neither a directory nor a symbolic link.
    fn walk(&self, real: &mut PathBuf, rest: &mut Vec<OsString>, creates: bool) -> io::Result<File> {
        let (mut parents, mut links) = (Vec::<File>::new(), 0);
        while let Some(name) = rest.pop() {
            if name == ".." {
                parents.pop();
                real.pop();
                continue;
            }
            real.push(&name);
            let parent = parents.last().unwrap_or(&self.root);
            let next = match handle(parent, &name) {
                Err(error) if creates && error.kind() == io::ErrorKind::NotFound => {
                    rustix::fs::mkdirat(parent, &name, Mode::from_raw_mode(0o755))?;
                    handle(parent, &name)?
                }
                next => next?,
            };
            let metadata = next.metadata()?;
            if metadata.is_symlink() {
                links += 1;
                if links > LINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                let target = link_target(&next)?;
                real.pop();
                if target.has_root() {
                    parents.clear();
                    *real = "/".into();
                }
                rest.extend(reversed(&target));
            } else if !metadata.is_dir() {
                return Err(Errno::NOTDIR.into());
            } else if is_of_kernel(&next)? {
                let real = real.display();
                return Err(io::Error::other(format!("{real} is a view of the kernel; use `swarmlite service exec`")));
            } else if parents.len() == DEPTH_MAX {
                return Err(Errno::NAMETOOLONG.into());
            } else {
                parents.push(next);
            }
        }
        parents.pop().map_or_else(|| self.root.try_clone(), Ok)
    }
}

pub(super) fn open(directory: impl AsFd, name: impl rustix::path::Arg, flags: OFlags) -> io::Result<File> {
    Ok(rustix::fs::openat(directory, name, flags | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns a handle of any kind of file, without opening the file itself.
pub(super) fn handle(directory: &File, name: &OsStr) -> io::Result<File> {
    open(directory, name, OFlags::PATH | OFlags::NOFOLLOW)
}

pub(super) fn link_target(handle: &File) -> io::Result<PathBuf> {
    Ok(OsString::from_vec(rustix::fs::readlinkat(handle, "", Vec::new())?.into_bytes()).into())
}

/// Returns whether a file belongs to `/proc` or `/sys`.
pub(super) fn is_of_kernel(handle: &File) -> io::Result<bool> {
    #[allow(clippy::unnecessary_cast)] // the type differs between architectures
    Ok(KERNEL_FS_MAGIC.contains(&(rustix::fs::fstatfs(handle)?.f_type as i64)))
}

/// Returns the absolute path without `.` and `..`, regardless of symbolic links.
pub(super) fn clean(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::from("/");
    for name in reversed(path).into_iter().rev() {
        if name == ".." {
            cleaned.pop();
        } else {
            cleaned.push(name);
        }
    }
    cleaned
}

/// Returns the names of a path, including `..`, last first.
fn reversed(path: &Path) -> Vec<OsString> {
    let names = path.components().rev().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    names.map(|name| name.as_os_str().to_owned()).collect()
}
