//! Decides which files of a stopped container are the companions that its successor gets.
//!
//! A *companion* lies beside a mounted single file and continues its name, as SQLite's `app.db-wal` does for `app.db`.
//! It belongs to the content that the file had when the container stopped, and would damage any other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The paths that the engine creates for each container.
const ENGINE_PATHS: [&str; 7] =
    ["/dev", "/proc", "/sys", "/.dockerenv", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];

/// The mounts of both containers, by their paths without symbolic links.
#[derive(Debug, Default)]
pub(crate) struct MountedPaths {
    pub(crate) all: Vec<PathBuf>,
    /// The stopped container's writable single files, and whether the successor mounts each as it was left.
    pub(crate) files: BTreeMap<PathBuf, bool>,
}

/// The companions among a container's files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The paths to copy.
    pub(crate) copied: BTreeSet<PathBuf>,
    /// The companions of files that have changed since.
    pub(crate) outdated: Vec<PathBuf>,
}

/// Returns true if `path` is a companion of `file`, or lies in a directory that is one.
pub(crate) fn is_companion(path: &Path, file: &Path) -> bool {
    let rest = path.to_str().zip(file.to_str()).and_then(|(path, file)| path.strip_prefix(file));
    rest.is_some_and(|rest| rest.starts_with(['-', '.']))
}

/// Selects from the paths that a container has written. Nothing that is selected can reach into a mount or replace one.
pub(crate) fn select(written: &BTreeSet<PathBuf>, mounts: &MountedPaths) -> Selection {
    let provided: Vec<&Path> = mounts.all.iter().map(PathBuf::as_path).chain(ENGINE_PATHS.map(Path::new)).collect();
    let is_apart = |path: &&PathBuf| !provided.iter().any(|mount| path.starts_with(mount) || mount.starts_with(path));
    let mut selection = Selection::default();
    for path in written.iter().filter(is_apart) {
        // The last match has the longest name.
        match mounts.files.iter().rfind(|(file, _)| is_companion(path, file)) {
            Some((_, true)) => drop(selection.copied.insert(path.clone())),
            Some((_, false)) => selection.outdated.push(path.clone()),
            None => {}
        }
    }
    selection
}

// === impl Selection ===

impl Selection {
    /// Returns the fewest paths whose archives have all copied files.
    pub(crate) fn roots(&self) -> Vec<PathBuf> {
        let is_covered = |path: &Path| path.parent().is_some_and(|parent| self.copied.contains(parent));
        self.copied.iter().filter(|path| !is_covered(path)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(is_unchanged: bool) -> Selection {
        let written = "/app /app/app.db /app/app.db-wal /app/app.db.d /app/app.db.d/part /app/app.db.mounted \
                       /app/app.dbx /app/cache /data/row /etc/hosts";
        let mounts = MountedPaths {
            all: ["/app/app.db", "/app/app.db.mounted/inner", "/data"].map(PathBuf::from).into(),
            files: [("/app/app.db".into(), is_unchanged)].into(),
        };
        select(&written.split_whitespace().map(PathBuf::from).collect(), &mounts)
    }

    #[test]
    fn companion_is_copied_only_beside_an_unchanged_file() {
        let (update, restored) = (selected(true), selected(false));
        assert_eq!(update.roots(), ["/app/app.db-wal", "/app/app.db.d"].map(PathBuf::from));
        assert_eq!((update.copied.len(), update.outdated.len()), (3, 0));
        assert_eq!((restored.copied.len(), restored.outdated), (0, Vec::from_iter(update.copied)));
    }
}
