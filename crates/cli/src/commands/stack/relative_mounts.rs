//! Reads the sources of relative mounts from this machine. `deploy::relative_mounts` decides what they become.

mod repository;
#[cfg(test)]
mod tests;

use async_trait::async_trait;
use deploy::relative_mounts::{Checkout, Content, Entry, Kind, LocalSource, TrackedSource, is_metadata, too_large};
use model::limits::{ARCHIVE_BYTES_MAX, CONFIG_BYTES_LIMIT};
use model::{FileVersions, PROJECT_FILES_NAME};
use repository::Repository;
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use tokio::sync::OnceCell;

/// The size of an entry's header in a tar archive.
const HEADER_BYTES: usize = 512;
/// Git's mode of a symbolic link.
const LINK_MODE: u32 = 0o120_000;
/// The most untracked, empty directories that a source keeps.
const EMPTY_DIRECTORIES_MAX: usize = 200;
/// The most untracked entries that a note names.
const UNTRACKED_NAMES_MAX: usize = 8;

/// A project's directory on this machine.
pub(super) struct DiskCheckout<'a> {
    directory: &'a Path,
    repository: OnceCell<Option<Repository>>,
}

/// The number of bytes that may still be read.
struct Budget(usize);

/// Returns true if the directory is unreadable, or has more than subdirectories and metadata. Reads no file.
fn has_files(directory: &Path) -> bool {
    let Ok(children) = fs::read_dir(directory) else { return directory.is_dir() };
    let mut children = children.flatten().filter(|child| !is_metadata(&child.path()));
    children.any(|child| !child.file_type().is_ok_and(|kind| kind.is_dir()) || has_files(&child.path()))
}

/// Reads the entries that `selects` accepts. Fails as soon as they exceed the budget.
fn read_tree(
    root: &Path,
    mut budget: Budget,
    selects: &mut dyn FnMut(&Path, &Metadata) -> bool,
) -> io::Result<Content> {
    let mut content = Content::default();
    let found = match fs::metadata(root) {
        Err(error) if error.kind() == ErrorKind::NotFound && !root.is_symlink() => return Ok(content),
        found => found?,
    };
    let mut unread = Vec::from_iter(selects(Path::new(""), &found).then(|| (PathBuf::new(), root.to_owned(), found)));
    while let Some((name, path, found)) = unread.pop() {
        let (kind, data) = if found.is_symlink() {
            (Kind::Link, fs::read_link(path)?.into_os_string().into_vec())
        } else if found.is_dir() {
            for child in fs::read_dir(path)? {
                let child = child?;
                let (name, found) = match child.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    found => (name.join(child.file_name()), found?),
                };
                if selects(&name, &found) {
                    budget.spend(HEADER_BYTES)?;
                    unread.push((name, child.path(), found));
                }
            }
            (Kind::Directory, Vec::new())
        } else {
            (Kind::File, budget.read_file(&path, &found)?)
        };
        content
            .entries
            .insert(name, Entry { kind, mode: found.mode() & 0o777, owner: (found.uid(), found.gid()), data });
    }
    Ok(content)
}

/// Gives tracked files the modes that Git records, if the umask has hidden them from other users.
fn without_umask(mut content: Content, repository: &Repository, place: &Path) -> Content {
    for (name, entry) in &mut content.entries {
        if repository.has_strict_umask && repository.tracks(&place.join(name)) {
            entry.mode |= if entry.mode & 0o100 == 0 { 0o044 } else { 0o055 };
        }
    }
    content
}

/// Reads the tracked files and the empty directories, and names the first entries that are left out.
fn read_tracked(root: &Path, repository: &Repository, place: &Path) -> (io::Result<Content>, BTreeSet<PathBuf>) {
    let (mut untracked, mut empty) = (BTreeSet::new(), 0);
    let content = read_tree(root, Budget(ARCHIVE_BYTES_MAX), &mut |name, found| {
        if repository.tracks(&place.join(name)) || is_metadata(name) {
            return repository.tracks(&place.join(name)) && !name.ends_with(PROJECT_FILES_NAME);
        }
        if found.is_dir() && !has_files(&root.join(name)) {
            empty += 1;
            return empty <= EMPTY_DIRECTORIES_MAX;
        }
        if name.file_name().is_some() && untracked.insert(name.to_owned()) && untracked.len() > UNTRACKED_NAMES_MAX {
            untracked.pop_last();
        }
        false
    });
    (content.map(|content| without_umask(content, repository, place)), untracked)
}

/// Reads the tracked files with the `changes` undone.
async fn read_index(
    root: &Path,
    repository: &Repository,
    place: &Path,
    changes: Vec<(PathBuf, u32, String)>,
) -> io::Result<Content> {
    let is_changed = |name: &Path| changes.iter().any(|(changed, ..)| changed == name);
    let is_wanted = |name: &Path| repository.tracks(&place.join(name)) && !name.ends_with(PROJECT_FILES_NAME);
    let content = read_tree(root, Budget(ARCHIVE_BYTES_MAX), &mut |name, _| is_wanted(name) && !is_changed(name))?;
    let (mut content, mut budget) = (without_umask(content, repository, place), Budget(ARCHIVE_BYTES_MAX));
    let owner = root.metadata().map(|found| (found.uid(), found.gid())).unwrap_or_default();
    // A file that is only intended to be added has no mode.
    for (name, mode, id) in changes.into_iter().filter(|(name, mode, _)| *mode != 0 && is_wanted(name)) {
        let data =
            repository.content(&id).await.ok_or_else(|| io::Error::other(format!("Git cannot read {name:?}")))?;
        budget.spend(HEADER_BYTES + data.len())?;
        for parent in name.ancestors().skip(1) {
            let directory = Entry { kind: Kind::Directory, mode: 0o755, owner, data: Vec::new() };
            content.entries.entry(parent.to_owned()).or_insert(directory);
        }
        let (kind, mode) = if mode == LINK_MODE { (Kind::Link, 0o777) } else { (Kind::File, mode & 0o777) };
        content.entries.insert(name, Entry { kind, mode, owner, data });
    }
    Ok(content)
}

// === impl Budget ===

impl Budget {
    fn spend(&mut self, bytes: usize) -> io::Result<()> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }

    #[allow(clippy::disallowed_methods)] // reads the user's files
    fn read_file(&mut self, path: &Path, found: &Metadata) -> io::Result<Vec<u8>> {
        if !found.is_file() {
            return Err(io::Error::other(format!("{} is not a regular file", path.display())));
        }
        let mut data = Vec::new();
        let read = fs::File::open(path).and_then(|file| file.take(self.0 as u64 + 1).read_to_end(&mut data));
        self.spend(read.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?)?;
        Ok(data)
    }
}

// === impl DiskCheckout ===

impl<'a> DiskCheckout<'a> {
    pub(super) fn new(directory: &'a Path) -> DiskCheckout<'a> {
        DiskCheckout { directory, repository: OnceCell::new() }
    }

    /// Returns the project's repository and the place of a path in it. A repository in a data directory does not count.
    async fn locate(&self, path: &str) -> Option<(&Repository, PathBuf)> {
        let repository = self.repository.get_or_init(|| Repository::open(self.directory)).await.as_ref()?;
        Some((repository, repository.locate(Path::new(path))?))
    }
}

#[async_trait(?Send)]
impl Checkout for DiskCheckout<'_> {
    fn is_file(&self, path: &str) -> Option<bool> {
        fs::metadata(path).ok().map(|found| !found.is_dir())
    }

    async fn read(&self, path: &str, is_read_only: bool) -> LocalSource {
        let (root, budget) =
            (Path::new(path), Budget(if is_read_only { ARCHIVE_BYTES_MAX } else { CONFIG_BYTES_LIMIT - 1 }));
        let content = read_tree(root, budget, &mut |name, _| !is_metadata(name)).map_err(|error| error.to_string());
        let has_files = has_files(root);
        let Some((repository, place)) = self.locate(path).await else {
            return LocalSource { content, has_files, git: None };
        };
        let (tracked, untracked) = read_tracked(root, repository, &place);
        let git = TrackedSource {
            content: match tracked {
                Err(error) if repository.tracks(&place) => Err(error.to_string()),
                tracked => Ok(tracked.unwrap_or_default()),
            },
            untracked,
            is_ignored: (has_files || root.is_file()) && repository.ignores(&place).await,
            has_ignore_rules: repository.has_ignore_rules(&place),
            has_strict_umask: repository.has_strict_umask,
        };
        LocalSource { content: content.map(|all| without_umask(all, repository, &place)), has_files, git: Some(git) }
    }

    async fn read_staged(&self, path: &str) -> Option<Result<Content, String>> {
        let (repository, place) = self.locate(path).await.filter(|(repository, place)| repository.tracks(place))?;
        match repository.changes(&place).await {
            None => Some(Err("`git diff` failed".to_owned())),
            Some(changes) if changes.is_empty() => None,
            Some(changes) => {
                Some(read_index(Path::new(path), repository, &place, changes).await.map_err(|e| e.to_string()))
            }
        }
    }

    async fn history(&self, path: &str) -> FileVersions {
        let Some((repository, place)) = self.locate(path).await else { return FileVersions::new() };
        repository.history(&place).await
    }
}
