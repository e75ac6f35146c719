//! Extracts a tar archive in a running container. A file takes its place only once it is complete.

use super::tree::{self, Tree};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use tar::{Entry, EntryType};

/// The limit on the directories whose times are restored at the end.
const TIMED_DIRECTORIES_MAX: usize = 100_000;

/// Where and how an archive is extracted.
pub(super) struct Destination<'a> {
    pub(super) tree: &'a Tree,
    /// An existing directory, as an absolute path without `..`.
    pub(super) path: PathBuf,
    /// See [`crate::ExtractOptions::keeps_file_types`].
    pub(super) keeps_file_types: bool,
    /// The user and group that replace those in the archive.
    pub(super) owner: Option<(u32, u32)>,
}

/// The properties that an entry's header gives its file.
struct Properties {
    uid: Option<Uid>,
    gid: Option<Gid>,
    mode: Mode,
    times: Timestamps,
}

impl Destination<'_> {
    pub(super) fn unpack(&self, archive: impl Read) -> io::Result<()> {
        let (mut archive, mut directories) = (tar::Archive::new(archive), Vec::new());
        for entry in archive.entries()? {
            let mut entry = entry.map_err(header_error)?;
            if entry.header().entry_type().is_pax_global_extensions() {
                continue;
            }
            let path = self.path_of(&entry.path()?)?;
            if path == self.path {
                continue;
            }
            let properties = self.properties(entry.header())?;
            self.extract(&mut entry, &path, &properties).map_err(|error| entry_error(&path, &error))?;
            if entry.header().entry_type().is_dir() && directories.len() < TIMED_DIRECTORIES_MAX {
                directories.push((path, properties.times));
            }
        }
        for (path, times) in directories {
            // The container may have removed it meanwhile.
            if let Ok(directory) = self.tree.directory(&path, false) {
                rustix::fs::utimensat(directory, ".", &times, AtFlags::empty())?;
            }
        }
        self.tree.check_running()
    }

    /// Returns the path in the container for a name in the archive.
    fn path_of(&self, name: &Path) -> io::Result<PathBuf> {
        let path = tree::clean(&self.path.join(name.strip_prefix("/").unwrap_or(name)));
        let outside = || invalid(&format!("the archive's entry {name:?} is outside the destination"));
        path.starts_with(&self.path).then_some(path).ok_or_else(outside)
    }

    /// Returns the directory that has a path, and the name in it.
    fn split<'p>(&self, path: &'p Path, creates: bool) -> io::Result<(File, &'p OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::ISDIR)?;
        Ok((self.tree.directory(parent, creates)?, name))
    }

    fn properties(&self, header: &tar::Header) -> io::Result<Properties> {
        // Some programs leave these fields empty, which Docker reads as zero. The ID -1 would mean "unchanged".
        let id = |id: io::Result<u64>| u32::try_from(id.unwrap_or_default()).ok().filter(|id| *id != u32::MAX);
        let owner = self.owner.or_else(|| id(header.uid()).zip(id(header.gid())));
        let (uid, gid) = owner.ok_or_else(|| invalid("the archive has an invalid user or group ID"))?;
        let time = Timespec { tv_sec: header.mtime().unwrap_or_default().try_into().unwrap_or_default(), tv_nsec: 0 };
        Ok(Properties {
            uid: Some(Uid::from_raw(uid)),
            gid: Some(Gid::from_raw(gid)),
            mode: Mode::from_raw_mode(header.mode().unwrap_or_default() & 0o7777),
            times: Timestamps { last_access: time, last_modification: time },
        })
    }

    fn extract(&self, entry: &mut Entry<'_, impl Read>, path: &Path, properties: &Properties) -> io::Result<()> {
        self.tree.check_running()?;
        let (parent, name) = self.split(path, true)?;
        let is_directory = entry.header().entry_type().is_dir();
        if tree::handle(&parent, name).and_then(|old| old.metadata()).is_ok_and(|old| old.is_dir() != is_directory) {
            if self.keeps_file_types {
                return Err(invalid("a directory and another kind of file cannot replace each other"));
            }
            rustix::fs::unlinkat(&parent, name, if is_directory { AtFlags::empty() } else { AtFlags::REMOVEDIR })?;
        }
        if is_directory {
            let directory = tree::open(self.tree.directory(path, true)?, ".", OFlags::RDONLY | OFlags::DIRECTORY)?;
            return properties.apply(&directory);
        }
        let temporary = format!(".swarmlite-copy-{}", rustix::thread::gettid().as_raw_nonzero());
        let placed = self.create(entry, &parent, &temporary, properties).and_then(|()| {
            self.tree.check_running()?;
            Ok(rustix::fs::renameat(&parent, &temporary, &parent, name)?)
        });
        // It remains after a failure, and if both names were links to one file.
        let _usually_missing = rustix::fs::unlinkat(&parent, &temporary, AtFlags::empty());
        placed
    }

    /// Creates the file of an entry that is not a directory.
    fn create(
        &self,
        entry: &mut Entry<'_, impl Read>,
        parent: &File,
        name: &str,
        properties: &Properties,
    ) -> io::Result<()> {
        let (header, target) = (entry.header(), entry.link_name()?.unwrap_or_default());
        let node = |kind: FileType| {
            let number = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or_default();
            let device = rustix::fs::makedev(number(header.device_major()), number(header.device_minor()));
            rustix::fs::mknodat(parent, name, kind, properties.mode, device)
        };
        match header.entry_type() {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                return write_file(entry, parent, name, properties);
            }
            EntryType::Link => {
                let original = self.path_of(&target)?;
                let (directory, original) = self.split(&original, false)?;
                return Ok(rustix::fs::linkat(directory, original, parent, name, AtFlags::empty())?);
            }
            EntryType::Symlink => rustix::fs::symlinkat(&*target, parent, name)?,
            EntryType::Fifo => node(FileType::Fifo)?,
            EntryType::Char => node(FileType::CharacterDevice)?,
            EntryType::Block => node(FileType::BlockDevice)?,
            _ => return Err(invalid("its type is unknown")),
        }
        rustix::fs::chownat(parent, name, properties.uid, properties.gid, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(rustix::fs::utimensat(parent, name, &properties.times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

fn write_file(entry: &mut Entry<'_, impl Read>, parent: &File, name: &str, properties: &Properties) -> io::Result<()> {
    let mut file = tree::open(parent, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    if io::copy(entry, &mut file)? < entry.size() {
        return Err(invalid("the archive is incomplete"));
    }
    properties.apply(&file)?;
    // Changing the owner would remove a file's capabilities, so the attributes come last.
    for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
        if let Some(name) = extension.key_bytes().strip_prefix(b"SCHILY.xattr.")
            && name != b"security.selinux"
        {
            match rustix::fs::fsetxattr(&file, name, extension.value_bytes(), XattrFlags::empty()) {
                Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
    Ok(())
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

/// Replaces the errors of the `tar` crate, which quote the raw bytes of the header.
fn header_error(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::Other { invalid("the data is not a valid tar archive") } else { error }
}

/// Adds the path to an error, and keeps its kind for [`is_rejection`].
fn entry_error(path: &Path, error: &io::Error) -> io::Error {
    let reason = match error.kind() {
        ErrorKind::ReadOnlyFilesystem => "the file system is read-only; copy to a writable volume or tmpfs".to_owned(),
        ErrorKind::ResourceBusy => "it is a mount point, which a copy cannot replace".to_owned(),
        _ => error.to_string(),
    };
    // `Debug` escapes the control characters that a name may have.
    io::Error::new(error.kind(), format!("{path:?}: {reason}"))
}

/// Returns whether the archive or its destination is the cause of an error, so that a retry would fail too.
pub(super) fn is_rejection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidData
            | ErrorKind::InvalidFilename
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::ResourceBusy
            | ErrorKind::DirectoryNotEmpty
            | ErrorKind::NotADirectory
            | ErrorKind::IsADirectory
            | ErrorKind::CrossesDevices
    )
}

impl Properties {
    fn apply(&self, file: &File) -> io::Result<()> {
        rustix::fs::fchown(file, self.uid, self.gid)?;
        rustix::fs::fchmod(file, self.mode)?;
        Ok(rustix::fs::futimens(file, &self.times)?)
    }
}
