//! Delivers a project's files into a volume, as `git pull` updates a directory that an application also writes to.
//!
//! A manifest in the volume lists what was delivered, so it is moved, backed up and restored with the data. A file is
//! replaced or deleted only while it has the delivered content. The manifest is written last, so the next start
//! completes an interrupted delivery.
//!
//! The archive, the manifest and the volume are not trusted. The kernel is only given a directory handle and one name,
//! never follows a symbolic link, and opens no device.

#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

#[cfg(test)]
mod tests;

use super::threads::blocking;
use crate::VolumeWork;
use crate::docker::DockerEngine;
use crate::docker::describe::ContainerRoot;
use model::limits::{ARCHIVE_BYTES_MAX, CONFIG_BYTES_LIMIT};
use model::{Data, FileVersions, PROJECT_FILES_NAME, VolumeFailure, VolumeName};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;
use tar::EntryType;
use text::content_id;

/// The name under which a file is written before it takes its place.
const SCRATCH_NAME: &str = ".swarmlite-new";
/// The bytes that each entry takes in an archive, apart from its content.
const HEADER_BYTES: usize = 512;
/// The limit on the levels of directories.
const DEPTH_MAX: usize = 64;
/// The limit on the bytes of the files that one request hashes.
const HASHED_BYTES_MAX: usize = 4 * CONFIG_BYTES_LIMIT;
/// The time that a delivery may take, including the wait for others.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Held during a delivery, because the tasks that share a volume start concurrently.
static DELIVERY_LOCK: Mutex<()> = Mutex::new(());

/// The ID of each delivered file's content, and whether it is executable.
type Manifest = BTreeMap<String, (String, bool)>;

/// The content of an archive.
#[derive(Default)]
struct Delivery {
    /// The root has the empty path.
    entries: BTreeMap<PathBuf, Entry>,
    /// The files of earlier commits. They stand in for the manifest in a directory that was taken over.
    earlier: FileVersions,
}

struct Entry {
    kind: EntryType,
    access: Access,
    /// The content of a file, or the target of a link.
    data: Vec<u8>,
}

#[derive(Clone, Copy)]
struct Access {
    uid: u32,
    gid: u32,
    mode: u32,
}

/// Refers to any kind of file, without opening it.
struct Handle {
    file: File,
    metadata: Metadata,
}

pub(super) async fn deliver(engine: &DockerEngine, name: &VolumeName, archive: &Data) -> Result<(), VolumeFailure> {
    let failed = |error: io::Error| VolumeFailure::permanent(error.to_string());
    let root = engine.root().await?;
    let delivery = Delivery::parse(archive.expose(), root).map_err(failed)?;
    let directory = match engine.readable_dir(name).await {
        Ok(Some(directory)) => directory,
        // A volume without files also works if the daemon cannot access it.
        Ok(None) | Err(VolumeFailure { retryable: false, .. }) if delivery.files().next().is_none() => return Ok(()),
        Ok(None) => return Err(VolumeFailure::permanent("it is not on the node's disk; add `:ro` to the mount")),
        Err(error) => return Err(error),
    };
    let is_own = engine.inspect_volume(name).await?.is_some_and(|volume| volume.options.is_empty());
    let late = || VolumeFailure::permanent(format!("it took more than {TIMEOUT:?}; check the node's disk"));
    let write = move |_: &_| {
        let _guard = DELIVERY_LOCK.try_lock_for(TIMEOUT / 2).ok_or_else(late)?;
        delivery.write(&directory, is_own.then_some(root)).map_err(failed)
    };
    let kept = tokio::time::timeout(TIMEOUT, blocking(&VolumeWork::default(), write)).await.map_err(|_| late())??;
    if let Some(first) = kept.first() {
        tracing::warn!(volume = %name, count = kept.len(), ?first, "did not update project files that were changed here");
    }
    Ok(())
}

pub(super) async fn hash(
    engine: &DockerEngine,
    paths: Vec<String>,
) -> Result<BTreeMap<String, FileVersions>, VolumeFailure> {
    // This fails unless the daemon sees the engine's host.
    engine.volumes_dir().await?;
    blocking(&VolumeWork::default(), move |_| {
        let mut total = HASHED_BYTES_MAX;
        let hashed = paths.into_iter().filter_map(|path| {
            let (mut files, limit) = (FileVersions::new(), total.min(CONFIG_BYTES_LIMIT));
            let mut budget = limit;
            Handle::open(Path::new(&path)).ok()?.hash_all(Path::new(""), &mut budget, &mut files)?;
            total -= limit - budget;
            Some((path, files))
        });
        Ok(hashed.collect::<BTreeMap<_, _>>())
    })
    .await
}

/// Returns the index of the Git checkout around a directory, or nothing if there is none that can be read.
fn checkout_index(directory: &Path) -> Vec<u8> {
    let index = directory
        .ancestors()
        .find_map(|parent| Handle::open(&parent.join(".git")).ok()?.child("index".as_ref()).ok()?);
    index.and_then(|index| index.content().ok()?).unwrap_or_default()
}

/// Returns true if the index has this version of a file. In its versions 2 and 3, an entry ends with the ID of the
/// content, two bytes of flags, the path and a NUL byte (see gitformat-index).
fn is_checked_out(index: &[u8], name: &str, id: &str) -> bool {
    let Some(id) = hex::decode(id).ok().filter(|id| !id.is_empty()) else { return false };
    let starts = index.windows(id.len()).enumerate().filter(|(_, bytes)| *bytes == id).map(|(at, _)| at + id.len() + 2);
    let mut paths = starts.filter_map(|at| index.get(at..)?.split(|byte| *byte == 0).next());
    paths.any(|path| Path::new(&*String::from_utf8_lossy(path)).ends_with(name))
}

fn is_plain(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_))) && path.iter().count() <= DEPTH_MAX
}

fn located(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{path:?}: {error}"))
}

// === impl Delivery ===

impl Delivery {
    fn parse(archive: &[u8], root: ContainerRoot) -> io::Result<Delivery> {
        let mut delivery = Delivery::default();
        for entry in tar::Archive::new(archive).entries()? {
            let mut entry = entry?;
            let path: PathBuf = entry.path()?.components().filter(|part| *part != Component::CurDir).collect();
            let header = entry.header();
            let kind = header.entry_type();
            if !is_plain(&path) || !matches!(kind, EntryType::Regular | EntryType::Directory | EntryType::Symlink) {
                return Err(io::Error::other(format!("its entry {path:?} is not a file, directory or link in it")));
            }
            let id = |id: u64, base: u32| id.saturating_add(base.into()).min((u32::MAX - 1).into()) as u32;
            let mode = header.mode()? & 0o777;
            let access = Access { uid: id(header.uid()?, root.uid), gid: id(header.gid()?, root.gid), mode };
            let mut data = entry.link_name_bytes().unwrap_or_default().into_owned();
            entry.read_to_end(&mut data)?;
            if path == Path::new(PROJECT_FILES_NAME) {
                delivery.earlier = serde_json::from_slice(&data)?;
            } else {
                delivery.entries.insert(path, Entry { kind, access, data });
            }
        }
        Ok(delivery)
    }

    fn files(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| !entry.kind.is_dir())
    }

    /// Updates the directory, and returns the files that keep other content. `creator` owns a new volume, and is `None`
    /// for a directory that was taken over.
    fn write(&self, directory: &Path, creator: Option<ContainerRoot>) -> io::Result<Vec<String>> {
        let root = Handle::open(directory)?;
        // The archive's owners apply only once, and not if the image has made the directory writable for its user.
        let is_new = creator.is_some_and(|creator| creator.uid == root.metadata.uid())
            && root.metadata.mode() & 0o022 == 0
            && fs::read_dir(root.path())?.next().is_none();
        if let Some(entry) = self.entries.get(Path::new("")).filter(|_| is_new) {
            root.set_access(entry.access)?;
        }
        let (root, manifest_name) = (Handle::of(root.file)?, OsStr::new(PROJECT_FILES_NAME));
        let stored = root.child(manifest_name)?.map(|file| file.content()).transpose()?.flatten();
        let before: Manifest = stored.and_then(|data| serde_json::from_slice(&data).ok()).unwrap_or_default();
        for (name, (id, _)) in &before {
            let path = Path::new(name);
            if self.entries.get(path).is_none_or(|entry| entry.kind.is_dir()) {
                self.delete(&root, path, id).map_err(located(path))?;
            }
        }
        // Where the checkout already had a version, the application has made any difference, even a deletion.
        let index = if creator.is_none() && before.is_empty() { checkout_index(directory) } else { Vec::new() };
        let (mut after, mut kept) = (Manifest::new(), Vec::new());
        for (path, entry) in &self.entries {
            if entry.kind.is_dir() {
                root.ensure_directory(path, entry, is_new).map_err(located(path))?;
                continue;
            }
            let name = path.to_string_lossy().into_owned();
            let (old, new) = (before.get(&name), (content_id(&entry.data), entry.is_executable()));
            if old == Some(&new)
                || is_checked_out(&index, &name, &new.0)
                || self.update(&root, path, old, is_new).map_err(located(path))?
            {
                after.insert(name, new);
            } else {
                after.extend(old.map(|old| (name.clone(), old.clone())));
                kept.push(name);
            }
        }
        if after != before {
            let (access, data) = (Access { mode: 0o644, ..root.access() }, serde_json::to_vec(&after)?);
            root.replace(manifest_name, &Entry { kind: EntryType::Regular, access, data }, access)?;
        }
        Ok(kept)
    }

    /// Writes a file or link, unless something else than a known version is in its place. Returns whether it is there.
    fn update(&self, root: &Handle, path: &Path, old: Option<&(String, bool)>, is_new: bool) -> io::Result<bool> {
        let (Some((parent, name)), Some(entry)) = (root.parent(path)?, self.entries.get(path)) else {
            return Ok(false);
        };
        let mut access = entry.access_in(&parent, is_new);
        if let Some(found) = parent.child(name)? {
            let Some(content) = found.content()? else { return Ok(false) };
            let changes_mode = old.is_some_and(|(_, was_executable)| *was_executable != entry.is_executable());
            if content == entry.data && !changes_mode {
                return Ok(true);
            }
            let id = content_id(&content);
            let is_known = match old {
                Some((delivered, _)) => *delivered == id || content == entry.data,
                None => self.earlier.get(&*path.to_string_lossy()).is_some_and(|ids| ids.contains(&id)),
            };
            if !is_known {
                return Ok(false);
            }
            if found.metadata.is_file() {
                access = found.access();
                if entry.is_executable() {
                    access.mode |= (access.mode & 0o444) >> 2;
                } else if changes_mode {
                    access.mode &= !0o111;
                }
            }
        }
        parent.replace(name, entry, access).map(|()| true)
    }

    /// Deletes a file that still has the content `id`, and the directories that only it needed.
    fn delete(&self, root: &Handle, path: &Path, id: &str) -> io::Result<()> {
        let Some((parent, name)) = root.parent(path)? else { return Ok(()) };
        let Some(found) = parent.child(name)? else { return Ok(()) };
        if found.content()?.is_none_or(|content| content_id(&content) != id) {
            return Ok(());
        }
        rustix::fs::unlinkat(&parent.file, name, AtFlags::empty())?;
        let is_unused = |path: &&Path| self.entries.get(*path).is_none_or(|entry| !entry.kind.is_dir());
        for directory in path.ancestors().skip(1).take_while(is_unused) {
            if let Some((parent, name)) = root.parent(directory)? {
                let _not_empty = rustix::fs::unlinkat(&parent.file, name, AtFlags::REMOVEDIR);
            }
        }
        Ok(())
    }
}

// === impl Entry ===

impl Entry {
    fn is_executable(&self) -> bool {
        self.access.mode & 0o100 != 0
    }

    /// Returns the access to a new entry. In a volume that is in use, its directory's writers can write to it.
    fn access_in(&self, parent: &Handle, is_new: bool) -> Access {
        let outer = parent.access();
        let writers = if self.kind.is_dir() { outer.mode & 0o022 } else { 0 };
        if is_new { self.access } else { Access { mode: self.access.mode | writers, ..outer } }
    }
}

// === impl Handle ===

impl Handle {
    fn of(file: File) -> io::Result<Handle> {
        Ok(Handle { metadata: file.metadata()?, file })
    }

    fn open(path: &Path) -> io::Result<Handle> {
        Handle::of(rustix::fs::openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// Returns a path that leads to this very file, whatever has its name by now.
    fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }

    fn access(&self) -> Access {
        Access { uid: self.metadata.uid(), gid: self.metadata.gid(), mode: self.metadata.mode() & 0o777 }
    }

    fn set_access(&self, access: Access) -> io::Result<()> {
        ignore_denial(chown(self.path(), Some(access.uid), Some(access.gid)))?;
        fs::set_permissions(self.path(), Permissions::from_mode(access.mode))
    }

    fn child(&self, name: &OsStr) -> io::Result<Option<Handle>> {
        match rustix::fs::openat(&self.file, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
            Err(Errno::NOENT) => Ok(None),
            opened => Handle::of(opened?.into()).map(Some),
        }
    }

    /// Returns the directory and the last name of a path. Returns `None` unless only directories lead there.
    fn parent<'p>(&self, path: &'p Path) -> io::Result<Option<(Handle, &'p OsStr)>> {
        let Some((names, last)) = path.parent().zip(path.file_name()).filter(|_| is_plain(path)) else {
            return Ok(None);
        };
        let mut directory = Handle::of(self.file.try_clone()?)?;
        for name in names {
            match directory.child(name)? {
                Some(next) if next.metadata.is_dir() => directory = next,
                _ => return Ok(None),
            }
        }
        Ok(Some((directory, last)))
    }

    /// Returns the target of a link, or the content of a file that is small enough to have been delivered.
    fn content(&self) -> io::Result<Option<Vec<u8>>> {
        if self.metadata.is_symlink() {
            return Ok(Some(rustix::fs::readlinkat(&self.file, "", Vec::new())?.into_bytes()));
        }
        if !self.metadata.is_file() || self.metadata.len() > ARCHIVE_BYTES_MAX as u64 {
            return Ok(None);
        }
        // Without `NONBLOCK`, a container could delay the call with a lease.
        let file = rustix::fs::open(self.path(), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        let mut data = Vec::new();
        File::from(file).take(ARCHIVE_BYTES_MAX as u64 + 1).read_to_end(&mut data)?;
        Ok(Some(data))
    }

    fn ensure_directory(&self, path: &Path, entry: &Entry, is_new: bool) -> io::Result<()> {
        let Some((parent, name)) = self.parent(path)? else { return Ok(()) };
        match rustix::fs::mkdirat(&parent.file, name, Mode::RWXU) {
            Err(Errno::EXIST) => return Ok(()),
            created => created?,
        }
        let created = parent.child(name)?.filter(|created| created.metadata.is_dir());
        created.map_or(Ok(()), |created| created.set_access(entry.access_in(&parent, is_new)))
    }

    /// Puts a file or link into this directory, atomically and durably.
    fn replace(&self, name: &OsStr, entry: &Entry, access: Access) -> io::Result<()> {
        let _absent = rustix::fs::unlinkat(&self.file, SCRATCH_NAME, AtFlags::empty());
        if entry.kind.is_symlink() {
            rustix::fs::symlinkat(entry.data.as_slice(), &self.file, SCRATCH_NAME)?;
            let (uid, gid) = (Some(Uid::from_raw(access.uid)), Some(Gid::from_raw(access.gid)));
            let changed = rustix::fs::chownat(&self.file, SCRATCH_NAME, uid, gid, AtFlags::SYMLINK_NOFOLLOW);
            ignore_denial(changed.map_err(io::Error::from))?;
        } else {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            let mut file = File::from(rustix::fs::openat(&self.file, SCRATCH_NAME, flags, Mode::RUSR | Mode::WUSR)?);
            file.write_all(&entry.data)?;
            ignore_denial(fchown(&file, Some(access.uid), Some(access.gid)))?;
            file.set_permissions(Permissions::from_mode(access.mode))?;
            file.sync_all()?;
        }
        rustix::fs::renameat(&self.file, SCRATCH_NAME, &self.file, name)?;
        File::open(self.path())?.sync_all()
    }

    /// Adds this file, or the files in this directory. Returns `None` if one is unreadable or exceeds the budget.
    fn hash_all(&self, path: &Path, budget: &mut usize, files: &mut FileVersions) -> Option<()> {
        *budget = budget.checked_sub(HEADER_BYTES).filter(|_| is_plain(path))?;
        if !self.metadata.is_dir() {
            let content = (self.metadata.len() <= *budget as u64).then(|| self.content())?.ok()??;
            *budget = budget.checked_sub(content.len() + path.as_os_str().len())?;
            files.entry(path.to_string_lossy().into_owned()).or_default().insert(content_id(&content));
            return Some(());
        }
        for child in fs::read_dir(self.path()).ok()? {
            let name = child.ok()?.file_name();
            if name != ".git" {
                self.child(&name).ok()??.hash_all(&path.join(name), budget, files)?;
            }
        }
        Some(())
    }
}

/// Accepts that the daemon cannot give files away: it is not root, or its user namespace lacks the ID.
fn ignore_denial(changed: io::Result<()>) -> io::Result<()> {
    match changed {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => Ok(()),
        changed => changed,
    }
}
