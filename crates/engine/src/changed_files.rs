//! Decides which of a stopped container's changed files its successor gets.
//!
//! A *companion* lies beside a mounted single file and continues its name, as SQLite's `app.db-wal` does for `app.db`.
//! It belongs to the content that the file had when the container stopped, and would damage any other.

use compact::Collect;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The paths that the engine creates for each container.
const ENGINE_PATHS: [&str; 7] =
    ["/dev", "/proc", "/sys", "/.dockerenv", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];

/// The files that [`crate::Engine::copy_changed_files`] copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyScope {
    /// All changes outside mounts if both containers have the same image, and otherwise the companions.
    All,
    /// Only the companions of mounted single files, such as `app.db-wal`.
    Companions,
}

/// How a path differs from the container's image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Added,
    Modified,
    Deleted,
}

/// The mounts of both containers, by their paths without symbolic links.
#[derive(Debug, Default)]
pub(crate) struct MountedPaths {
    pub(crate) all: Vec<PathBuf>,
    /// The stopped container's writable single files, and whether the successor mounts each as it was left.
    pub(crate) files: BTreeMap<PathBuf, bool>,
}

/// The changes to repeat in the successor.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The paths to copy, and whether everything below each one is to be copied too.
    pub(crate) copied: BTreeMap<PathBuf, bool>,
    pub(crate) deleted: Vec<PathBuf>,
    /// The companions of files that have changed since.
    pub(crate) outdated: Vec<PathBuf>,
}

/// Returns true if `path` is a companion of `file`, or lies in a directory that is one.
pub(crate) fn is_companion(path: &Path, file: &Path) -> bool {
    let rest = path.to_str().zip(file.to_str()).and_then(|(path, file)| path.strip_prefix(file));
    rest.is_some_and(|rest| rest.starts_with(['-', '.']))
}

/// Selects from a container's changes. Nothing that is selected can reach into a mount or replace one.
pub(crate) fn select(changes: &BTreeMap<PathBuf, Change>, mounts: &MountedPaths, scope: CopyScope) -> Selection {
    let provided: Vec<&Path> = mounts.all.iter().map(PathBuf::as_path).chain(ENGINE_PATHS.map(Path::new)).collect();
    let mut selection = Selection::default();
    for (path, change) in changes.iter().filter(|(path, _)| !provided.iter().any(|mount| path.starts_with(mount))) {
        let has_mount = provided.iter().any(|mount| mount.starts_with(path));
        // The last match has the longest name.
        let owner = mounts.files.iter().rfind(|(file, _)| !has_mount && is_companion(path, file));
        match (owner.map(|(_, is_unchanged)| *is_unchanged), change) {
            (None, _) if scope == CopyScope::Companions => {}
            (_, Change::Deleted) => selection.deleted.extend((!has_mount).then(|| path.clone())),
            (Some(false), _) => selection.outdated.push(path.clone()),
            (_, change) => drop(selection.copied.insert(path.clone(), *change == Change::Added && !has_mount)),
        }
    }
    selection
}

// === impl Selection ===

impl Selection {
    /// Returns the fewest paths whose archives have all copied files, and whether to read beyond the first entry.
    pub(crate) fn roots(&self) -> BTreeMap<PathBuf, bool> {
        let is_covered = |path: &Path| path.parent().is_some_and(|parent| self.copied.get(parent) == Some(&true));
        self.copied.iter().filter(|(path, _)| !is_covered(path)).map(|(path, all)| (path.clone(), *all)).collect_map()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(is_unchanged: bool, scope: CopyScope) -> Selection {
        let changes = "A/app A/app/app.db A/app/app.db-wal A/app/app.dbx A/app/cache A/app/cache/page A/data \
                       A/data/row C/etc C/etc/hosts D/etc/first-run D/srv C/var C/var/log";
        let change = |text: &str| {
            let kind = [Change::Added, Change::Modified, Change::Deleted]["ACD".find(&text[..1]).unwrap()];
            (PathBuf::from(&text[1..]), kind)
        };
        let mounts = MountedPaths {
            all: ["/app/app.db", "/data", "/srv/uploads"].map(PathBuf::from).into(),
            files: [("/app/app.db".into(), is_unchanged)].into(),
        };
        select(&changes.split_whitespace().map(change).collect(), &mounts, scope)
    }

    fn text<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
        paths.into_iter().map(|path| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn restart_repeats_all_changes_outside_mounts() {
        let all = selected(true, CopyScope::All);
        let expected = "/app /app/app.db-wal /app/app.dbx /app/cache /app/cache/page /etc /var /var/log";
        assert_eq!((text(all.copied.keys()), text(&all.deleted)), (expected.into(), "/etc/first-run".into()));
        assert_eq!(text(all.roots().keys()), expected.replace(" /app/cache/page", ""));
        assert_eq!((all.roots()[Path::new("/app")], all.roots()[Path::new("/app/cache")]), (false, true));
    }

    #[test]
    fn companion_is_copied_only_beside_an_unchanged_file() {
        let update = selected(true, CopyScope::Companions);
        assert_eq!((text(update.copied.keys()), update.deleted.len()), ("/app/app.db-wal".into(), 0));
        for scope in [CopyScope::All, CopyScope::Companions] {
            let restored = selected(false, scope);
            assert_eq!(text(&restored.outdated), "/app/app.db-wal");
            assert!(!restored.copied.contains_key(Path::new("/app/app.db-wal")));
        }
    }
}
