//! The files of a relative source, and their form as the data of a config.

use docker_api::FileTarget;
use model::limits::{ARCHIVE_BYTES_MAX, CONFIG_BYTES_LIMIT};
use model::{FileVersions, PROJECT_FILES_NAME};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use tar::EntryType;

/// The metadata files of version control, file managers and nodes. They do not count as content.
const METADATA: [&str; 6] = [".git", ".gitignore", ".gitkeep", ".keep", ".DS_Store", PROJECT_FILES_NAME];
/// The permissions that matter in a read-only mount. The others depend on the umask.
pub(super) const READ_ONLY_BITS: u32 = 0o755;
/// The end of the first and last line of a private key.
pub(super) const KEY_MARK: &str = "PRIVATE KEY-----";

/// A file or a directory tree.
#[derive(Debug, Clone, Default)]
pub struct Content {
    /// The root has the empty path. There are no entries if it does not exist.
    pub entries: BTreeMap<PathBuf, Entry>,
}

/// A file, a link, or a directory without its children.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Its kind.
    pub kind: Kind,
    /// Its permissions.
    pub mode: u32,
    /// Its user and group.
    pub owner: (u32, u32),
    /// The content of a file, or the target of a link.
    pub data: Vec<u8>,
}

/// The kind of an [`Entry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link. As in a bind mount, the container resolves it, so nothing outside the directory is sent.
    Link,
}

/// Returns the error for content that cannot be sent.
pub fn too_large() -> io::Error {
    io::Error::other("it is too large, so copy it into the image if it is not data")
}

/// Returns true for a file such as `.gitkeep`.
pub fn is_metadata(path: &Path) -> bool {
    METADATA.iter().any(|name| path.ends_with(name))
}

/// Returns true if two archives of read-only directories differ only in the permissions outside `mask`.
pub(super) fn are_equivalent(one: &[u8], other: &[u8], mask: u32) -> bool {
    let list = |archive: &[u8]| -> io::Result<Vec<_>> {
        let mut entries = Vec::new();
        for entry in tar::Archive::new(archive).entries()? {
            let mut entry = entry?;
            let mut data = entry.link_name_bytes().unwrap_or_default().into_owned();
            entry.read_to_end(&mut data)?;
            entries.push((
                entry.path()?.into_owned(),
                entry.header().entry_type(),
                entry.header().mode()? & mask,
                data,
            ));
        }
        Ok(entries)
    };
    matches!((list(one), list(other)), (Ok(one), Ok(other)) if one == other)
}

/// Packs entries without their times. Only those for a volume have owners and all permissions.
fn archive(entries: &mut dyn Iterator<Item = (&PathBuf, &Entry)>, is_for_volume: bool) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, entry) in entries {
        let mode = if is_for_volume { entry.mode } else { entry.mode & READ_ONLY_BITS };
        let (kind, mode, data) = match entry.kind {
            Kind::File => (EntryType::Regular, mode, &entry.data[..]),
            Kind::Directory => (EntryType::Directory, mode, &[][..]),
            Kind::Link => (EntryType::Symlink, 0o777, &[][..]),
        };
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(data.len() as u64);
        if is_for_volume {
            header.set_uid(entry.owner.0.into());
            header.set_gid(entry.owner.1.into());
        }
        let name = if name.as_os_str().is_empty() { Path::new(".") } else { name };
        match entry.kind {
            Kind::Link => archive.append_link(&mut header, name, OsStr::from_bytes(&entry.data))?,
            _ => archive.append_data(&mut header, name, data)?,
        }
    }
    Some(archive.into_inner()?).filter(|data| data.len() <= ARCHIVE_BYTES_MAX).ok_or_else(too_large)
}

// === impl Entry ===

impl Entry {
    pub(super) fn empty(kind: Kind) -> Entry {
        Entry { kind, mode: if kind == Kind::Directory { 0o755 } else { 0o444 }, owner: (0, 0), data: Vec::new() }
    }

    /// Returns the ID that Git gives to the content.
    pub(super) fn id(&self) -> String {
        text::content_id(&self.data)
    }
}

// === impl Content ===

impl Content {
    pub(super) fn root(&self) -> Option<&Entry> {
        self.entries.get(Path::new(""))
    }

    /// Returns the files and links.
    pub(super) fn files(&self) -> impl Iterator<Item = (&PathBuf, &Entry)> {
        self.entries.iter().filter(|(_, entry)| entry.kind != Kind::Directory)
    }

    /// Returns true for a file, or a directory with more than subdirectories and metadata.
    pub(super) fn has_files(&self) -> bool {
        self.files().any(|(name, _)| !is_metadata(name))
    }

    pub(super) fn is_empty_file(&self) -> bool {
        self.root().is_some_and(|root| root.kind == Kind::File && root.data.is_empty())
    }

    /// Returns true for a file that has content, and no NUL byte. Git tells text from binary files in the same way.
    pub(super) fn is_text_file(&self) -> bool {
        self.root().is_some_and(|root| root.kind == Kind::File && !root.data.is_empty() && !root.data.contains(&0))
    }

    pub(super) fn contains(&self, text: &str) -> bool {
        self.files().any(|(_, file)| String::from_utf8_lossy(&file.data).contains(text))
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.contains(KEY_MARK) || self.files().any(|(name, file)| file.kind == Kind::File && name.ends_with(".env"))
    }

    pub(super) fn has_wireguard_key(&self) -> bool {
        let is_key = |line: &str| line.split_once('=').is_some_and(|(name, _)| name.trim() == "PrivateKey");
        self.files().any(|(_, file)| String::from_utf8_lossy(&file.data).lines().any(is_key))
    }

    /// Returns true if it has a private key outside a comment.
    pub(super) fn has_active_key(&self) -> bool {
        let is_key = |line: &str| line.contains(KEY_MARK) && !line.trim_start().starts_with(['#', ';', '/', '*']);
        self.files().any(|(_, file)| String::from_utf8_lossy(&file.data).lines().any(is_key))
    }

    /// Returns true if some of it is not readable by everyone.
    pub(super) fn is_private(&self) -> bool {
        self.entries.values().any(|entry| entry.kind != Kind::Link && entry.mode & 0o004 == 0)
    }

    /// Leaves out a file or a subdirectory.
    pub(super) fn omit(&mut self, path: &Path) {
        self.entries.retain(|name, _| !name.starts_with(path));
    }

    /// Leaves out the directories that a new checkout would lack, and then the metadata.
    pub(super) fn trim(&mut self) {
        let files: Vec<PathBuf> = self.files().map(|(name, _)| name.clone()).collect();
        self.entries.retain(|name, _| !is_metadata(name) && files.iter().any(|file| file.starts_with(name)));
    }

    /// Adds an empty file or directory with its parents, unless they exist.
    pub(super) fn add(&mut self, path: &Path, kind: Kind) {
        if self.root().is_some_and(|root| root.kind != Kind::Directory) {
            return;
        }
        let owner = self.root().map(|root| root.owner).unwrap_or_default();
        for name in path.ancestors() {
            let kind = if name == path { kind } else { Kind::Directory };
            self.entries.entry(name.to_owned()).or_insert(Entry { owner, ..Entry::empty(kind) });
        }
    }

    /// Returns the data of a config to mount, and the mode of its target. Every checkout of the same files gives the
    /// same result, so that it replaces no task.
    pub(super) fn pack(&self) -> io::Result<(Vec<u8>, u32)> {
        let root = self.root().ok_or(io::ErrorKind::NotFound)?;
        let mode = root.mode & READ_ONLY_BITS;
        if (1..CONFIG_BYTES_LIMIT).contains(&root.data.len()) {
            return Ok((root.data.clone(), mode));
        }
        // A file that is empty, or too large for a config, is the root of an archive.
        let mut entries = self.entries.iter().skip(usize::from(root.kind == Kind::Directory));
        Ok((archive(&mut entries, false)?, mode | FileTarget::DIRECTORY))
    }

    /// Returns the data of a config that nodes deliver into a volume.
    pub(super) fn pack_for_volume(&self, mut earlier: FileVersions) -> io::Result<Vec<u8>> {
        earlier.retain(|name, _| self.entries.contains_key(Path::new(name)));
        let name = PathBuf::from(PROJECT_FILES_NAME);
        let versions = Entry { data: serde_json::to_vec(&earlier)?, ..Entry::empty(Kind::File) };
        archive(&mut self.entries.iter().chain([(&name, &versions)]), true)
    }
}
