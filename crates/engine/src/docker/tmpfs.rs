//! Stores container files (secrets and configs) on a tmpfs of this host. Each node has a directory, called a space. A
//! space has one subdirectory per owner. An owner is the task or other object that the files belong to.
//!
//! ```text
//! <run dir>/<space>/          a dedicated tmpfs (nodev, nosuid), 0700
//!   <owner>/                  0700
//!     note                    metadata, not visible to containers
//!     secrets/…               mounted at /run/secrets, 0755
//!     files/<n>               each mounted at its own target
//! ```
//!
//! If the daemon is not allowed to mount a tmpfs, the space is a plain directory. That directory must already be on a
//! tmpfs, such as /run. If it is on a disk, storing files fails.
//!
//! With SELinux, a container can open only files that have its label. An owner's files get that label just before the
//! container starts, as Docker does it (moby daemon/container_operations_unix.go, `remountSecretDir`).
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary, and these files are not durable state

mod directory;

use super::describe::ContainerRoot;
use super::{DockerEngine, READ_TIMEOUT};
use crate::EngineError;
use crate::files::{FileLocation, FileMount, FileSetId, HostFile, HostFiles, check_name, mounts};
use async_trait::async_trait;
use bollard::query_parameters::InspectContainerOptions;
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, OFlags, XattrFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The flags of a space's tmpfs. They exclude `noexec`, because a config may be a script, and containers inherit the
/// flags on recent engines.
const MOUNT_FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);
/// Linux's `TMPFS_MAGIC` and `RAMFS_MAGIC` (magic.h).
const MEMORY_FS_MAGIC: [i64; 2] = [0x0102_1994, 0x8584_58f6];
/// The extended attribute that holds a file's SELinux label.
const LABEL: &str = "security.selinux";

/// Held while checking for a mount and creating it. Without the lock, two tasks that start concurrently could each
/// mount a tmpfs. The second mount would hide the files in the first, and they would never be removed.
static MOUNT_LOCK: Mutex<()> = Mutex::new(());

/// The container files of a local engine.
#[derive(Debug, Clone)]
pub(super) struct TmpfsFiles {
    base: Arc<Path>,
    /// The engine, used to look up its user namespace mapping. With `None` (in tests), IDs are not remapped.
    engine: Option<DockerEngine>,
}

/// The implementation for a remote engine, which cannot mount this host's files.
#[derive(Debug)]
pub(super) struct RemoteEngineFiles {
    pub(super) endpoint: String,
}

/// Returns a function that adds the operation and path to an I/O error.
fn io_error<'a>(operation: &'a str, path: &'a Path) -> impl Fn(io::Error) -> EngineError + 'a {
    move |e| EngineError::Failed(format!("failed to {operation} {}: {e}", path.display()))
}

// === impl TmpfsFiles ===

impl TmpfsFiles {
    pub(super) fn for_engine(engine: &DockerEngine) -> TmpfsFiles {
        TmpfsFiles { engine: Some(engine.clone()), ..TmpfsFiles::new(&engine.run_dir) }
    }

    fn new(base: &Path) -> TmpfsFiles {
        TmpfsFiles { base: base.into(), engine: None }
    }

    fn space(&self, space: &str) -> PathBuf {
        self.base.join(space)
    }

    fn dir(&self, id: &FileSetId) -> PathBuf {
        self.space(id.space()).join(id.owner())
    }

    /// Runs `work` on the blocking pool. It takes only microseconds, but makes blocking system calls.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TmpfsFiles) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let this = self.clone();
        let done = seams::spawn_blocking(move || work(&this)).await;
        done.map_err(|e| {
            EngineError::Failed(if e.is_cancelled() {
                "cannot access secret and config files: the node's daemon is stopping".to_owned()
            } else {
                format!("internal error in secret and config I/O: background {e}")
            })
        })?
    }

    /// Ensures that the space's directory exists and is backed by memory.
    fn ensure_space(&self, space: &str) -> Result<(), EngineError> {
        let dir = self.space(space);
        let _guard = MOUNT_LOCK.lock();
        ensure_dir(&self.base, 0o755).and_then(|()| ensure_dir(&dir, 0o700)).map_err(|error| {
            let advice = if matches!(error, EngineError::Rejected(_)) {
                "move it away, or "
            } else if rustix::process::geteuid().is_root() {
                ""
            } else {
                "run the daemon as root, or "
            };
            EngineError::Rejected(format!(
                "cannot store secrets and configs: {error}; {advice}set --run-dir to a writable directory on a tmpfs"
            ))
        })?;
        let device = |path: &Path| fs::metadata(path).map(|m| m.dev()).map_err(io_error("stat", path));
        if device(&dir)? != device(&self.base)? && is_in_memory(&dir)? {
            // Release 0.2.0 mounted it with `noexec`. If the remount fails, only executable files are affected.
            if rustix::fs::statvfs(&dir).is_ok_and(|fs| fs.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC)) {
                let _kept = rustix::mount::mount_remount(&dir, MountFlags::BIND | MOUNT_FLAGS, "");
            }
            return Ok(());
        }
        match mount(&dir) {
            Ok(()) => {
                fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).map_err(io_error("set the mode of", &dir))
            }
            Err(_) if is_in_memory(&dir)? => Ok(()),
            Err(error) => Err(EngineError::Rejected(format!(
                "cannot store secrets and configs in memory: {dir} is on a disk, and mounting a tmpfs there failed ({error}); run the daemon as root, or set --run-dir to a directory on a tmpfs",
                dir = dir.display()
            ))),
        }
    }

    /// Labels the file sets that have one of these mount sources.
    fn label(&self, sources: &[String], label: &[u8]) {
        let file_set = |source: &String| {
            let names: Option<Vec<&str>> =
                Path::new(source).strip_prefix(&self.base).ok()?.iter().map(|n| n.to_str()).collect();
            let ([space, owner, "secrets"] | [space, owner, "files", _]) = names?[..] else { return None };
            FileSetId::new(space, owner).ok()
        };
        for id in sources.iter().filter_map(file_set).collect::<BTreeSet<_>>() {
            set_label(&self.dir(&id), label);
        }
    }

    fn put_blocking(&self, id: &FileSetId, files: &[HostFile]) -> Result<Vec<FileMount>, EngineError> {
        self.ensure_space(id.space())?;
        let dir = self.dir(id);
        let (secrets, singles) = (dir.join("secrets"), dir.join("files"));
        ensure_dir(&dir, 0o700)?;
        ensure_dir(&singles, 0o700)?;
        ensure_dir(&secrets, 0o755)?;
        for (n, file) in files.iter().enumerate() {
            let location = FileLocation::of(n, file);
            let path = match location {
                FileLocation::Secrets(relative) => {
                    let parents = Path::new(relative).ancestors().skip(1).filter(|p| *p != Path::new(""));
                    for parent in parents.collect::<Vec<_>>().into_iter().rev() {
                        ensure_dir(&secrets.join(parent), 0o755)?;
                    }
                    secrets.join(relative)
                }
                FileLocation::Single(n) => singles.join(n.to_string()),
            };
            write(&path, file, &location, &dir.join("new"))?;
        }
        let source = |n: Option<usize>| n.map_or_else(|| secrets.clone(), |n| singles.join(n.to_string()));
        Ok(mounts(files, |n| source(n).display().to_string()))
    }
}

/// Gives the files that a container mounts its SELinux label. Does nothing on a host without SELinux.
pub(super) async fn label_for_container(engine: &DockerEngine, id: &str) -> Result<(), EngineError> {
    if label_of(&engine.run_dir).is_none() {
        return Ok(());
    }
    let client = engine.client().await?;
    let call = client.inspect_container(id, None::<InspectContainerOptions>);
    let container = engine.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
    let Some(label) = container.mount_label.filter(|label| !label.is_empty()) else { return Ok(()) };
    let sources: Vec<String> = container.mounts.into_iter().flatten().filter_map(|mount| mount.source).collect();
    TmpfsFiles::new(&engine.run_dir)
        .blocking(move |this| {
            this.label(&sources, label.as_bytes());
            Ok(())
        })
        .await
}

fn label_of(path: &Path) -> Option<Vec<u8>> {
    let mut label = [0; 4096];
    rustix::fs::getxattr(path, LABEL, &mut label[..]).ok().map(|length| label[..length].to_vec())
}

/// Labels a file, or a directory and its contents. As in Docker, a failure is only logged, because the policy may not
/// be enforced.
fn set_label(path: &Path, label: &[u8]) {
    if let Err(error) = rustix::fs::lsetxattr(path, LABEL, label, XattrFlags::empty()) {
        return tracing::warn!("failed to set the SELinux label of {}: {error}", path.display());
    }
    if fs::symlink_metadata(path).is_ok_and(|found| found.is_dir()) {
        fs::read_dir(path).into_iter().flatten().flatten().for_each(|entry| set_label(&entry.path(), label));
    }
}

/// Translates the file's UID and GID to host IDs by adding the host UID and GID of the container's root user.
fn with_host_ids(file: &HostFile, root: ContainerRoot) -> HostFile {
    HostFile { uid: root.uid.saturating_add(file.uid), gid: root.gid.saturating_add(file.gid), ..file.clone() }
}

/// Mounts a tmpfs, with `noswap` if the kernel supports it (Linux 6.4).
fn mount(dir: &Path) -> io::Result<()> {
    let with = |options: &std::ffi::CStr| rustix::mount::mount("swarmlite", dir, "tmpfs", MOUNT_FLAGS, options);
    Ok(with(c"mode=0700,noswap").or_else(|_| with(c"mode=0700"))?)
}

fn is_in_memory(path: &Path) -> Result<bool, EngineError> {
    let found = rustix::fs::statfs(path).map_err(|e| io_error("stat", path)(e.into()))?;
    #[allow(clippy::unnecessary_cast)] // the type differs between architectures
    Ok(MEMORY_FS_MAGIC.contains(&(found.f_type as i64)))
}

/// Ensures that `path` is a directory and not a symlink to one.
/// Fails with [`EngineError::Rejected`] only if another kind of file is in the way.
fn ensure_dir(path: &Path, mode: u32) -> Result<(), EngineError> {
    match fs::DirBuilder::new().recursive(false).mode(mode).create(path) {
        // Override the umask, which could remove permissions that containers need.
        Ok(()) => {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(io_error("set the mode of", path))
        }
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => match fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => Ok(()),
            Ok(_) => Err(EngineError::Rejected(format!("{} exists but is not a directory", path.display()))),
            Err(e) => Err(io_error("stat", path)(e)),
        },
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let parent = path.parent().ok_or_else(|| io_error("create", path)(e))?;
            ensure_dir(parent, 0o755)?;
            fs::DirBuilder::new().mode(mode).create(path).map_err(io_error("create", path))
        }
        Err(e) => Err(io_error("create", path)(e)),
    }
}

/// Writes one file. A file in a mounted directory is replaced atomically. A file that is itself a bind mount is
/// overwritten in place, because after a rename the container would still see the old inode.
fn write(path: &Path, file: &HostFile, location: &FileLocation<'_>, scratch: &Path) -> Result<(), EngineError> {
    let exists = fs::symlink_metadata(path).is_ok();
    let Some(data) = &file.data else {
        let gone = || {
            EngineError::Failed(format!(
                "{} is missing, and this node has no copy of that secret or config to restore it from",
                path.display()
            ))
        };
        return if exists { Ok(()) } else { Err(gone()) };
    };
    if file.is_directory {
        return if exists {
            Ok(())
        } else {
            directory::unpack(data.expose(), file, path, &scratch.with_extension("d"))
        };
    }
    if exists && read(path).map_err(io_error("read", path))? == data.expose() {
        return set_owner_and_mode(path, file);
    }
    let target = if exists && matches!(location, FileLocation::Single(_)) { path } else { scratch };
    let create_flags = if target == path { OFlags::TRUNC } else { OFlags::CREATE | OFlags::TRUNC };
    let flags = create_flags | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = rustix::fs::openat(CWD, target, flags, Mode::RUSR | Mode::WUSR);
    let mut out = fs::File::from(opened.map_err(|e| io_error("write", target)(e.into()))?);
    out.write_all(data.expose()).map_err(io_error("write", target))?;
    set_owner_and_mode(target, file)?;
    if target == path {
        return Ok(());
    }
    // A running container must be able to open the replacement, too.
    if let Some(label) = label_of(path) {
        set_label(target, &label);
    }
    fs::rename(target, path).map_err(io_error("write", path))
}

fn set_owner_and_mode(path: &Path, file: &HostFile) -> Result<(), EngineError> {
    let found = fs::symlink_metadata(path).map_err(io_error("stat", path))?;
    if (found.uid(), found.gid()) != (file.uid, file.gid) {
        std::os::unix::fs::lchown(path, Some(file.uid), Some(file.gid))
            .map_err(io_error("change the owner of", path))?;
    }
    // Set the mode last, because changing the owner may clear mode bits.
    fs::set_permissions(path, fs::Permissions::from_mode(file.mode)).map_err(io_error("set the mode of", path))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = fs::File::from(rustix::fs::openat(CWD, path, flags, Mode::empty())?);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn ignore_not_found(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

#[async_trait]
impl HostFiles for TmpfsFiles {
    async fn put(&self, id: &FileSetId, files: &[HostFile]) -> Result<Vec<FileMount>, EngineError> {
        let root = match &self.engine {
            Some(engine) => engine.root().await?,
            None => ContainerRoot::default(),
        };
        let id = id.clone();
        let files: Vec<HostFile> = files.iter().map(|file| with_host_ids(file, root)).collect();
        self.blocking(move |this| this.put_blocking(&id, &files)).await
    }

    async fn set_note(&self, id: &FileSetId, note: &str) -> Result<(), EngineError> {
        let (path, note) = (self.dir(id).join("note"), note.to_owned());
        self.blocking(move |_| fs::write(&path, note).map_err(io_error("write", &path))).await
    }

    async fn note(&self, id: &FileSetId) -> Result<Option<String>, EngineError> {
        let path = self.dir(id).join("note");
        self.blocking(move |_| match fs::read_to_string(&path) {
            Ok(note) => Ok(Some(note)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(io_error("read", &path)(e)),
        })
        .await
    }

    async fn remove(&self, id: &FileSetId) -> Result<(), EngineError> {
        let dir = self.dir(id);
        self.blocking(move |_| ignore_not_found(fs::remove_dir_all(&dir)).map_err(io_error("remove", &dir))).await
    }

    async fn list(&self, space: &str) -> Result<Vec<String>, EngineError> {
        check_name(space)?;
        let dir = self.space(space);
        self.blocking(move |_| {
            let entries = match fs::read_dir(&dir) {
                Ok(entries) => entries,
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                Err(e) => return Err(io_error("list", &dir)(e)),
            };
            let mut owners: Vec<String> = entries
                .filter_map(|e| e.ok()?.file_name().into_string().ok())
                .filter(|n| check_name(n).is_ok())
                .collect();
            owners.sort();
            Ok(owners)
        })
        .await
    }

    async fn clear(&self, space: &str) -> Result<(), EngineError> {
        for owner in self.list(space).await? {
            self.remove(&FileSetId::new(space, &owner)?).await?;
        }
        let dir = self.space(space);
        self.blocking(move |_| {
            // If nothing was mounted here, this fails and only the directory needs removing.
            let _not_a_mount = rustix::mount::unmount(&dir, UnmountFlags::DETACH);
            ignore_not_found(fs::remove_dir(&dir)).map_err(io_error("remove", &dir))
        })
        .await
    }
}

// === impl RemoteEngineFiles ===

#[async_trait]
impl HostFiles for RemoteEngineFiles {
    async fn put(&self, _id: &FileSetId, _files: &[HostFile]) -> Result<Vec<FileMount>, EngineError> {
        Err(EngineError::Rejected(format!(
            "cannot mount secrets and configs from this host's memory: the Docker Engine at {} may be on another host; \
             set --docker-host to the engine's Unix socket",
            self.endpoint
        )))
    }

    async fn set_note(&self, _id: &FileSetId, _note: &str) -> Result<(), EngineError> {
        Ok(())
    }

    async fn note(&self, _id: &FileSetId) -> Result<Option<String>, EngineError> {
        Ok(None)
    }

    async fn remove(&self, _id: &FileSetId) -> Result<(), EngineError> {
        Ok(())
    }

    async fn list(&self, _space: &str) -> Result<Vec<String>, EngineError> {
        Ok(Vec::new())
    }

    async fn clear(&self, _space: &str) -> Result<(), EngineError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
