//! Replaces the content of a host directory or file with restored data, and keeps the previous content.
//!
//! The directory can be a mount point, and other programs may have it open, so it stays, and its entries are renamed. The
//! data is staged in a *work directory* on the same file system: beside the directory, or inside it if it is a mount
//! point. The names in the work directory show how far an exchange has come, so it can be interrupted and repeated:
//!
//! | Names | State |
//! |---|---|
//! | `data` with the staged ID | Staged. With `previous`, the old entries are being moved there |
//! | `incoming` and `previous` | The new entries are being moved in |
//! | `previous` | Only its renaming to `data` remains |
//! | `data` with another ID | Exchanged. `data` has the previous content |
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the host's paths

use super::directories::{create_private, failed, free_space, identify, remove_tree};
use super::probes::MountTable;
use super::threads::blocking;
use crate::docker::DockerEngine;
use crate::{Host, VolumeSize, VolumeWork};
use model::RESTORE_DIR_PREFIX;
use model::{DirectoryStep, Mount, StagingVolume, VolumeFailure, VolumeName, VolumeResponse};
use rustix::fs::{AtFlags, CWD, RenameFlags, StatxAttributes, StatxFlags};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The only entry of the directory that stands for a host path that is a file.
pub(super) const FILE_ENTRY: &str = ".swarmlite-file";

/// A host directory and its work directory. All methods block.
struct Replacement {
    path: PathBuf,
    work: PathBuf,
    /// The real paths that volumes bind. The engine keeps such a directory mounted, so it must stay where it is.
    bound: Vec<PathBuf>,
}

/// Returns the real path of a host path that must exist.
pub(super) async fn resolve(engine: &DockerEngine, path: &str) -> Result<PathBuf, VolumeFailure> {
    let resolved = locate(engine, path).await?;
    let own = resolved.clone();
    blocking(&VolumeWork::default(), move |_| own.metadata().map_err(failed("access", &own))).await.map(|_| resolved)
}

/// Returns the real path of a host path. Fails if it is no place for data.
async fn locate(engine: &DockerEngine, path: &str) -> Result<PathBuf, VolumeFailure> {
    let refuse = |reason: &str| Err(VolumeFailure::permanent(format!("cannot use {path} for backups: {reason}")));
    if !engine.sees(Path::new(path)).await {
        return refuse("the daemon does not see it; mount it into Swarmlite's container at the same path");
    }
    let own = PathBuf::from(path);
    let work = VolumeWork::default();
    let resolved = blocking(&work, move |_| match own.canonicalize() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(own),
        resolved => resolved.map_err(failed("access", &own)),
    });
    let resolved = resolved.await?;
    if engine.volumes_dir().await?.starts_with(&resolved) || !Mount::is_data_path(&resolved.to_string_lossy()) {
        return refuse(
            "it has the files of the system or of Docker; name it in the service label swarmlite.backup.exclude",
        );
    }
    Ok(resolved)
}

/// Fails unless a restore can replace the content of this real path.
pub(super) fn check(path: &Path, mounts: &MountTable) -> Result<(), VolumeFailure> {
    let Some(inner) = mounts.below(path).into_iter().next() else { return Ok(()) };
    Err(VolumeFailure::permanent(format!(
        "a restore cannot replace {}, because another file system is mounted at its {inner}; let the service mount each \
         file system on its own",
        path.display()
    )))
}

/// Returns the directory that receives the download.
pub(super) async fn staged_dir(
    engine: &DockerEngine,
    directory: &str,
    staging: &StagingVolume,
) -> Result<PathBuf, VolumeFailure> {
    let (path, staging) = (locate(engine, directory).await?, staging.clone());
    blocking(&VolumeWork::default(), move |_| {
        let own = Replacement::new(path, &staging.name);
        own.is_staged(&staging.directory_id).then(|| own.entry("data")).ok_or_else(|| own.is_gone())
    })
    .await
}

/// See [`crate::Volumes::replace_directory`].
pub(super) async fn run(
    engine: &DockerEngine,
    directory: &str,
    staging: &VolumeName,
    step: DirectoryStep,
    work: &VolumeWork,
) -> Result<VolumeResponse, VolumeFailure> {
    let (path, name) = (locate(engine, directory).await?, staging.clone());
    if matches!(step, DirectoryStep::Stage { .. } | DirectoryStep::Reuse) {
        check(&path, &MountTable::read().await)?;
    }
    let mark = if let DirectoryStep::Activate { mark, .. } = step { Some(mark) } else { None };
    let bound = engine.bound_dirs().await?;
    let response = blocking(work, move |_| {
        let bound = bound.iter().filter_map(|dir| Path::new(dir).canonicalize().ok()).collect();
        let own = Replacement { bound, ..Replacement::new(path, &name) };
        let staged = || {
            Ok(VolumeResponse::Staged(StagingVolume {
                name: name.clone(),
                directory_id: own.id().ok_or_else(|| own.is_gone())?,
            }))
        };
        match step {
            DirectoryStep::Stage { required_bytes: bytes, required_files: files } => {
                own.stage(VolumeSize { bytes, files }).and_then(|()| staged())
            }
            DirectoryStep::Reuse => staged(),
            DirectoryStep::Activate { directory_id, .. } => own.exchange(&directory_id),
            DirectoryStep::Discard { directory_id } => own.discard(directory_id.as_deref()),
        }
    });
    let response = response.await?;
    if let Some(mark) = mark {
        engine.set_path_mark(directory, mark).await;
    }
    Ok(response)
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|own| own.is_dir())
}

fn is_mount_point(path: &Path) -> bool {
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    let device = |path: &Path| path.metadata().map(|own| own.dev()).ok();
    found.is_ok_and(|own| {
        own.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) || device(path) != path.parent().and_then(device)
    })
}

/// Renames durably, and never replaces anything.
fn rename(from: &Path, to: &Path) -> Result<(), VolumeFailure> {
    rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).map_err(failed("move", from))?;
    to.parent().map_or(Ok(()), flush)
}

fn flush(dir: &Path) -> Result<(), VolumeFailure> {
    File::open(dir).and_then(|file| file.sync_all()).map_err(failed("flush", dir))
}

/// Moves all entries except work directories, and gives `to` the owner and the mode of `from`. A directory that leads to
/// one of `fixed`, or that `to` has already, stays, and only its entries move.
fn move_entries(from: &Path, to: &Path, fixed: &[PathBuf]) -> Result<(), VolumeFailure> {
    for entry in fs::read_dir(from).map_err(failed("list", from))? {
        let name = entry.map_err(failed("list", from))?.file_name();
        let (source, target) = (from.join(&name), to.join(&name));
        if is_directory(&source) && (is_directory(&target) || fixed.iter().any(|own| own.starts_with(&source))) {
            create_private(&target)?;
            move_entries(&source, &target, fixed)?;
        } else if !name.to_string_lossy().starts_with(RESTORE_DIR_PREFIX) {
            rustix::fs::renameat_with(CWD, &source, CWD, &target, RenameFlags::NOREPLACE)
                .map_err(failed("move", &source))?;
        }
    }
    let root = from.metadata().map_err(failed("access", from))?;
    std::os::unix::fs::chown(to, Some(root.uid()), Some(root.gid())).map_err(failed("set the owner of", to))?;
    fs::set_permissions(to, root.permissions()).map_err(failed("set the mode of", to))?;
    flush(to).and_then(|()| flush(from))
}

impl Replacement {
    fn new(path: PathBuf, staging: &VolumeName) -> Replacement {
        let name = format!("{RESTORE_DIR_PREFIX}{}", staging.as_str().rsplit('.').next().unwrap_or_default());
        let beside = path.with_file_name(format!("{}{name}", path.file_name().unwrap_or_default().display()));
        Replacement {
            work: if path.is_dir() && is_mount_point(&path) { path.join(name) } else { beside },
            path,
            bound: Vec::new(),
        }
    }

    fn entry(&self, name: &str) -> PathBuf {
        self.work.join(name)
    }

    fn id(&self) -> Option<String> {
        identify(&self.entry("data")).ok().map(|directory| directory.id)
    }

    fn is_staged(&self, id: &str) -> bool {
        self.id().is_some_and(|own| own == id)
    }

    fn is_gone(&self) -> VolumeFailure {
        VolumeFailure::permanent(format!(
            "the directory {} no longer has the data to restore; start the restore again",
            self.work.display()
        ))
    }

    fn stage(&self, required: VolumeSize) -> Result<(), VolumeFailure> {
        if let Some(parent) = self.work.parent() {
            fs::create_dir_all(parent).map_err(failed("create", parent))?;
        }
        create_private(&self.entry("data"))?;
        crate::staging::check_space(
            &self.path.to_string_lossy(),
            required,
            VolumeSize::default(),
            free_space(&self.work)?,
        )?;
        // This finds a file system that cannot rename in this way before any task is stopped.
        create_private(&self.entry("probe"))?;
        rename(&self.entry("probe"), &self.entry("probed")).and_then(|()| remove_tree(&self.entry("probed")))
    }

    fn exchange(&self, id: &str) -> Result<VolumeResponse, VolumeFailure> {
        let [data, incoming, previous] = ["data", "incoming", "previous"].map(|name| self.entry(name));
        if self.is_staged(id) {
            create_private(&previous)?;
            match self.path.symlink_metadata() {
                Ok(found) if found.is_dir() => move_entries(&self.path, &previous, &self.bound)?,
                Ok(_) => rename(&self.path, &previous.join(FILE_ENTRY))?,
                Err(_) => {}
            }
            rename(&data, &incoming)?;
        }
        if exists(&incoming.join(FILE_ENTRY)) {
            // The engine creates a directory in place of a missing file.
            if self.path.is_dir() {
                fs::remove_dir(&self.path).map_err(failed("remove", &self.path))?;
            }
            rename(&incoming.join(FILE_ENTRY), &self.path)?;
        } else if exists(&incoming) && self.path.is_dir() {
            move_entries(&incoming, &self.path, &[])?;
        } else if exists(&incoming) && !exists(&self.path) {
            rename(&incoming, &self.path)?;
        }
        if exists(&previous) {
            remove_tree(&incoming)?;
            rename(&previous, &data)?;
        }
        let has_replaced_data = !identify(&data).map_err(|_| self.is_gone())?.is_empty;
        Ok(VolumeResponse::Staging { activated: true, has_replaced_data })
    }

    /// Finishes an exchange that has begun, because half of one is of no use.
    fn discard(&self, id: Option<&str>) -> Result<VolumeResponse, VolumeFailure> {
        let has_begun = |id: &&str| exists(&self.work) && (exists(&self.entry("previous")) || !self.is_staged(id));
        let outcome = match id.filter(has_begun) {
            Some(id) => self.exchange(id)?,
            None => VolumeResponse::Staging { activated: false, has_replaced_data: false },
        };
        if matches!(outcome, VolumeResponse::Staging { has_replaced_data: false, .. }) {
            remove_tree(&self.work)?;
        }
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a directory with the file `old`, for which the file `new` is staged.
    fn staged(root: &Path) -> (Replacement, String) {
        let own = Replacement::new(root.join("db"), &"shop:/srv/db.12345678".parse().unwrap());
        fs::create_dir(&own.path).unwrap();
        fs::write(own.path.join("old"), "").unwrap();
        own.stage(VolumeSize::default()).unwrap();
        fs::write(own.entry("data").join("new"), "").unwrap();
        let id = own.id().unwrap();
        (own, id)
    }

    fn names(dir: &Path) -> Vec<String> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn an_exchange_continues_after_each_step_and_can_be_reversed() {
        for done in 0..=5 {
            let root = tempfile::tempdir().unwrap();
            let (own, id) = staged(root.path());
            let [data, incoming, previous] = ["data", "incoming", "previous"].map(|name| own.entry(name));
            let steps: [&dyn Fn(); 5] = [
                &|| fs::create_dir(&previous).unwrap(),
                &|| move_entries(&own.path, &previous, &[]).unwrap(),
                &|| rename(&data, &incoming).unwrap(),
                &|| move_entries(&incoming, &own.path, &[]).unwrap(),
                &|| remove_tree(&incoming).unwrap(),
            ];
            steps[..done].iter().for_each(|step| step());
            let exchanged = VolumeResponse::Staging { activated: true, has_replaced_data: true };
            for outcome in [own.exchange(&id), own.exchange(&id), own.discard(Some(&id))] {
                assert_eq!(outcome.as_ref(), Ok(&exchanged), "{done}");
                assert_eq!((names(&own.path), names(&data)), (vec!["new".into()], vec!["old".into()]), "{done}");
            }
            own.exchange(&own.id().unwrap()).unwrap();
            assert_eq!((names(&own.path), names(&data)), (vec!["old".into()], vec!["new".into()]), "{done}");
        }
    }

    #[test]
    fn a_discarded_download_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let (own, id) = staged(root.path());
        own.discard(Some(&id)).unwrap();
        assert_eq!((names(root.path()), names(&own.path)), (vec!["db".into()], vec!["old".into()]));
    }

    #[test]
    fn a_file_replaces_a_file() {
        let root = tempfile::tempdir().unwrap();
        let own = Replacement::new(root.path().join("app.db"), &"shop:/app.db.12345678".parse().unwrap());
        fs::write(&own.path, "old").unwrap();
        own.stage(VolumeSize::default()).unwrap();
        fs::write(own.entry("data").join(FILE_ENTRY), "new").unwrap();
        own.exchange(&own.id().unwrap()).unwrap();
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!([read(&own.path), read(&own.entry("data").join(FILE_ENTRY))], ["new", "old"]);
    }

    #[test]
    fn directory_that_a_volume_binds_stays_in_place_and_gets_the_new_content() {
        let dir = tempfile::tempdir().unwrap();
        let (path, inner) = (dir.path().join("app"), dir.path().join("app/a/media"));
        let own = Replacement { bound: vec![inner.clone()], ..Replacement::new(path.clone(), &"x.1".parse().unwrap()) };
        own.stage(VolumeSize::default()).unwrap();
        for (root, text) in [(&path, "old"), (&own.entry("data"), "new")] {
            fs::create_dir_all(root.join("a/media")).unwrap();
            fs::write(root.join("a/media").join(text), "").unwrap();
        }
        let names = |root: &Path| {
            Vec::from_iter(fs::read_dir(root.join("a/media")).unwrap().map(|entry| entry.unwrap().file_name()))
        };
        let (id, inode) = (own.id().unwrap(), inner.metadata().unwrap().ino());
        // The second exchange repeats the request, and the third is an undo.
        for (id, current, kept) in [(Some(&id), "new", "old"), (Some(&id), "new", "old"), (None, "old", "new")] {
            own.exchange(id.unwrap_or(&own.id().unwrap())).unwrap();
            assert_eq!([names(&path), names(&own.entry("data"))], [[current], [kept]]);
            assert_eq!(inner.metadata().unwrap().ino(), inode);
        }
    }
}
