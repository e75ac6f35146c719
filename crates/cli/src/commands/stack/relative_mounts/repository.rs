//! The Git repository of a project. Paths are relative to its root.

use crate::commands::stack::git;
use model::FileVersions;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The number of tracked files from which the umask is inferred.
const SAMPLED_FILES: usize = 100;
/// The option that limits the search for the earlier contents of a source.
const COMMITS_MAX: &str = "--max-count=500";

pub(super) struct Repository {
    root: PathBuf,
    tracked: BTreeSet<PathBuf>,
    pub(super) has_strict_umask: bool,
}

fn path_of(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes).into()
}

fn fields(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    output.split(|byte| *byte == 0).filter(|field| !field.is_empty())
}

fn pathspec(path: &Path) -> String {
    format!(":(literal)./{}", path.display())
}

impl Repository {
    /// Returns `None` unless Git tracks something in the directory.
    pub(super) async fn open(directory: &Path) -> Option<Repository> {
        let root = path_of(git::output(directory, &["rev-parse", "--show-toplevel"]).await?.strip_suffix(b"\n")?);
        let listed = git::output(&root, &["ls-files", "-z", "--recurse-submodules"]).await?;
        let tracked = fields(&listed).map(path_of).collect::<BTreeSet<_>>();
        let sample = tracked.iter().take(SAMPLED_FILES).filter_map(|path| root.join(path).symlink_metadata().ok());
        let is_hidden = |found: fs::Metadata| found.mode() & 0o004 == 0;
        // These directories keep the umask of the clone, even if a pull or an editor has used another one since.
        let is_strict_clone = [".", ".git/objects"].iter().all(|name| root.join(name).metadata().is_ok_and(is_hidden));
        let has_strict_umask = is_strict_clone || sample.filter(|found| found.is_file()).all(is_hidden);
        let repository = Repository { root: root.canonicalize().ok()?, tracked, has_strict_umask };
        repository.tracks(&repository.locate(directory)?).then_some(repository)
    }

    /// Returns the place of an absolute path in the repository. The path need not exist.
    pub(super) fn locate(&self, absolute: &Path) -> Option<PathBuf> {
        let resolve = |start: &Path| Some(start.canonicalize().ok()?.join(absolute.strip_prefix(start).ok()?));
        Some(absolute.ancestors().find_map(resolve)?.strip_prefix(&self.root).ok()?.to_owned())
    }

    /// Returns the tracked files at or below a path.
    fn files<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
        self.tracked.range(path.to_owned()..).take_while(move |file| file.starts_with(path))
    }

    pub(super) fn tracks(&self, path: &Path) -> bool {
        self.files(path).next().is_some()
    }

    /// Returns true if Git ignores this file, or would ignore a new file in this directory.
    pub(super) async fn ignores(&self, path: &Path) -> bool {
        let probe = format!("./{}", path.join("file").display());
        git::output(&self.root, &["check-ignore", "--quiet", "--", &probe]).await.is_some()
    }

    /// Returns true if a tracked `.gitignore` is in the directory, or names a path in it.
    #[allow(clippy::disallowed_methods)] // reads the user's files
    pub(super) fn has_ignore_rules(&self, path: &Path) -> bool {
        let names_it = |parent: &Path| {
            let file = parent.join(".gitignore");
            let is_listed = self.tracked.contains(&file) && !self.root.join(&file).is_symlink();
            let rules = is_listed.then(|| fs::read_to_string(self.root.join(file)).ok()).flatten().unwrap_or_default();
            rules.lines().any(|rule| parent.join(rule.trim_end().trim_start_matches(['!', '/'])).starts_with(path))
        };
        self.files(path).any(|file| file.ends_with(".gitignore")) || path.ancestors().skip(1).any(names_it)
    }

    /// Returns the files that differ from the index, each with its mode and the ID of its content there.
    pub(super) async fn changes(&self, path: &Path) -> Option<Vec<(PathBuf, u32, String)>> {
        let listed = self.raw_diff(&["diff", "--ignore-submodules"], path).await?;
        let parse = |(name, line): (PathBuf, Vec<String>)| {
            Some((name, u32::from_str_radix(line.first()?, 8).ok()?, line.get(2)?.clone()))
        };
        listed.into_iter().map(parse).collect()
    }

    pub(super) async fn content(&self, id: &str) -> Option<Vec<u8>> {
        git::output(&self.root, &["cat-file", "blob", id]).await
    }

    pub(super) async fn history(&self, path: &Path) -> FileVersions {
        let mut versions = FileVersions::new();
        let command = ["log", COMMITS_MAX, "--format=", "--root", "--no-show-signature"];
        for (name, line) in self.raw_diff(&command, path).await.unwrap_or_default() {
            let ids = line.into_iter().skip(2).take(2).filter(|id| id.bytes().any(|digit| digit != b'0'));
            versions.entry(name.to_string_lossy().into_owned()).or_default().extend(ids);
        }
        versions
    }

    /// Returns each changed file, relative to `path`, with its old and new mode, and its old and new ID.
    async fn raw_diff(&self, command: &[&str], path: &Path) -> Option<Vec<(PathBuf, Vec<String>)>> {
        let options = ["--raw", "-z", "--no-abbrev", "--no-renames", "--no-color", "--", &pathspec(path)];
        let output = git::output(&self.root, &[command, &options].concat()).await?;
        let (mut fields, mut changes) = (fields(&output), Vec::new());
        while let Some((line, name)) = fields.next().zip(fields.next()) {
            let line = String::from_utf8_lossy(line);
            let words = line.trim_start_matches(['\n', ':']).split(' ').map(str::to_owned).collect();
            changes.extend(path_of(name).strip_prefix(path).ok().map(|name| (name.to_owned(), words)));
        }
        Some(changes)
    }
}
