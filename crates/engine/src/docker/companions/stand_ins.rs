//! Replaces the deleted secrets and configs of a stopped container with empty files while it is read.
//!
//! The engine serves a path of a container only if the sources of all its mounts exist. Otherwise, a copy has to read the
//! container's export, which takes time in proportion to its image.
#![allow(clippy::disallowed_methods)] // the files are on a tmpfs, so these calls do not wait

use bollard::models::{ContainerInspectResponse, MountPoint};
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The file sets that were created (see [`crate::docker::tmpfs`]). Dropping the value removes them.
pub(super) struct StandIns(Vec<PathBuf>);

impl StandIns {
    /// Creates what `old` lacks below `run_dir`. A failure only makes the copy slower.
    pub(super) fn create(run_dir: &Path, old: &ContainerInspectResponse, new: &ContainerInspectResponse) -> StandIns {
        let mut sets = Vec::new();
        for mount in old.mounts.iter().flatten() {
            let Some(source) = source(mount) else { continue };
            let Some(set) = source.ancestors().find(|dir| dir.ancestors().nth(2) == Some(run_dir)) else { continue };
            // A set that exists belongs to its task.
            if DirBuilder::new().mode(0o700).create(set).is_ok() {
                sets.push(set.to_owned());
            }
            if !sets.iter().any(|own| own == set) {
                continue;
            }
            let next = new.mounts.iter().flatten().find(|next| next.destination == mount.destination);
            let is_dir = source.parent() == Some(set) || next.and_then(self::source).is_some_and(Path::is_dir);
            let dir = if is_dir { source } else { source.parent().unwrap_or(set) };
            if fs::create_dir_all(dir).is_ok() && !is_dir {
                _ = File::create_new(source);
            }
        }
        StandIns(sets)
    }
}

impl Drop for StandIns {
    fn drop(&mut self) {
        self.0.iter().for_each(|set| _ = fs::remove_dir_all(set));
    }
}

fn source(mount: &MountPoint) -> Option<&Path> {
    mount.source.as_deref().map(Path::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_file_sets_are_created_and_removed() {
        let run_dir = tempfile::tempdir().unwrap();
        let path = |name: &str| run_dir.path().join("node").join(name);
        fs::create_dir_all(path("new/files/1")).unwrap();
        let container = |sources: &[&str]| {
            let mount = |(target, name): (usize, &&str)| MountPoint {
                source: Some(path(name).display().to_string()),
                destination: Some(format!("/{target}")),
                ..MountPoint::default()
            };
            let mounts = Some(sources.iter().enumerate().map(mount).collect());
            ContainerInspectResponse { mounts, ..ContainerInspectResponse::default() }
        };
        let old = container(&["old/files/0", "old/files/1", "old/secrets", "new/files/2"]);
        let stand_ins = StandIns::create(run_dir.path(), &old, &container(&["new/files/0", "new/files/1"]));
        assert!(path("old/files/0").is_file() && path("old/files/1").is_dir() && path("old/secrets").is_dir());
        drop(stand_ins);
        assert!(!path("old").exists() && !path("new/files/2").exists() && path("new/files/1").exists());
    }
}
