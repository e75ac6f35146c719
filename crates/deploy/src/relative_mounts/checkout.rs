//! The facts about the project on the user's machine.

use super::content::Content;
use async_trait::async_trait;
use model::FileVersions;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The project's files, and its Git repository. All paths are absolute.
#[async_trait(?Send)]
pub trait Checkout {
    /// Returns whether a path is something else than a directory, or `None` if it does not exist.
    fn is_file(&self, path: &str) -> Option<bool>;
    /// Reads a source. Its untracked files may exceed a config only if it `is_read_only`: they are probably data otherwise.
    async fn read(&self, path: &str, is_read_only: bool) -> LocalSource;
    /// Reads the tracked files of a source as Git's index has them. Returns `None` if the working tree has the same.
    async fn read_staged(&self, path: &str) -> Option<Result<Content, String>>;
    /// Returns the contents that the files of a source had in recent commits.
    async fn history(&self, path: &str) -> FileVersions;
}

/// A source on the user's machine.
pub struct LocalSource {
    /// Everything but metadata, or the reason why it cannot be sent.
    pub content: Result<Content, String>,
    /// Whether it is a directory with more than subdirectories and metadata.
    pub has_files: bool,
    /// `None` if it is outside the project's repository, or if there is none.
    pub git: Option<TrackedSource>,
}

/// The state of a source in Git.
pub struct TrackedSource {
    /// The tracked files and the empty directories, or the reason why they cannot be sent.
    pub content: Result<Content, String>,
    /// The first of the files and directories that `content` lacks.
    pub untracked: BTreeSet<PathBuf>,
    /// Whether Git ignores the source as a whole.
    pub is_ignored: bool,
    /// Whether the project's `.gitignore` files name something inside it, so its authors expect new files there.
    pub has_ignore_rules: bool,
    /// Whether the umask hides all tracked files from other users. They are then read with Git's own modes.
    pub has_strict_umask: bool,
}
