//! Small container files that must never reach a disk. They are kept in the host's memory and mounted into containers
//! read-only.

use crate::EngineError;
use async_trait::async_trait;
use model::{Data, SECRETS_DIR};

/// Identifies a set of files by its directory, `space/owner`. Each node has a separate `space` directory, because
/// several nodes may share a host. `owner` names the object that the files belong to, such as a task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileSetId {
    space: String,
    owner: String,
}

/// A file to mount into a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFile {
    /// The absolute path in the container, resolved from a [`model::TargetPath`].
    pub path: String,
    /// The owner's user ID inside the container.
    pub uid: u32,
    /// The group ID inside the container.
    pub gid: u32,
    /// Its permissions.
    pub mode: u32,
    /// Whether the content is a tar archive, which is mounted as a directory. It is never updated in place.
    pub is_directory: bool,
    /// The content. `None` keeps the current content, and is an error if the file does not exist yet.
    pub data: Option<Data>,
}

/// A read-only bind mount of a host path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileMount {
    /// The path on the host.
    pub source: String,
    /// The path in the container.
    pub target: String,
}

/// Stores container files in the memory of the engine's host. They survive a daemon restart, but not a reboot.
#[async_trait]
pub trait HostFiles: Send + Sync + 'static {
    /// Writes the files and returns the mounts for them. Unchanged files are left alone, and changed ones are updated
    /// so that running containers see the new content. Every call with the same `id` must pass the same paths.
    async fn put(&self, id: &FileSetId, files: &[HostFile]) -> Result<Vec<FileMount>, EngineError>;
    /// Stores a note (free-form metadata for the caller) with the file set. Containers cannot see it.
    async fn set_note(&self, id: &FileSetId, note: &str) -> Result<(), EngineError>;
    /// Returns the file set's note, if any.
    async fn note(&self, id: &FileSetId) -> Result<Option<String>, EngineError>;
    /// Removes a file set. Succeeds if it does not exist.
    async fn remove(&self, id: &FileSetId) -> Result<(), EngineError>;
    /// Lists the owners that have a file set in this space.
    async fn list(&self, space: &str) -> Result<Vec<String>, EngineError>;
    /// Removes a space and its contents. Succeeds if it does not exist.
    async fn clear(&self, space: &str) -> Result<(), EngineError>;
}

/// Where a file is stored on the host.
pub(crate) enum FileLocation<'a> {
    /// At this relative path in the directory that is mounted at [`SECRETS_DIR`].
    Secrets(&'a str),
    /// In a separately mounted file. The value is the file's index in its set.
    Single(usize),
}

// === impl FileSetId ===

impl FileSetId {
    /// Returns the ID of `owner`'s file set in `space`.
    ///
    /// # Errors
    /// Fails unless both are 1 to 64 characters of `0-9a-z`, because they become directory names.
    pub fn new(space: &str, owner: &str) -> Result<FileSetId, EngineError> {
        check_name(space)?;
        check_name(owner)?;
        Ok(FileSetId { space: space.to_owned(), owner: owner.to_owned() })
    }

    /// Returns the name of the node's space.
    pub fn space(&self) -> &str {
        &self.space
    }

    /// Returns the name of the file set's owner.
    pub fn owner(&self) -> &str {
        &self.owner
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), EngineError> {
    let ok = (1..=64).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase());
    if ok {
        Ok(())
    } else {
        Err(EngineError::Rejected(format!("internal error: invalid node or task ID {name:?} for a secrets directory")))
    }
}

// === impl FileLocation ===

impl<'a> FileLocation<'a> {
    pub(crate) fn of(number: usize, file: &'a HostFile) -> FileLocation<'a> {
        match file.path.strip_prefix(SECRETS_DIR).and_then(|rest| rest.strip_prefix('/')) {
            Some(relative) => FileLocation::Secrets(relative),
            None => FileLocation::Single(number),
        }
    }
}

/// Returns the mounts for these files: one for the secrets directory, and one for each other file. `source(Some(n))`
/// must return the host path of `files[n]`, and `source(None)` the host path of the secrets directory.
pub(crate) fn mounts(files: &[HostFile], source: impl Fn(Option<usize>) -> String) -> Vec<FileMount> {
    let mut mounts = Vec::new();
    let locations = || files.iter().enumerate().map(|(n, f)| (FileLocation::of(n, f), f));
    if locations().any(|(location, _)| matches!(location, FileLocation::Secrets(_))) {
        mounts.push(FileMount { source: source(None), target: SECRETS_DIR.to_owned() });
    }
    for (location, file) in locations() {
        if let FileLocation::Single(n) = location {
            mounts.push(FileMount { source: source(Some(n)), target: file.path.clone() });
        }
    }
    mounts
}
