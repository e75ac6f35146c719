//! Saves the companions of a single file in that file's volume, so that moves, backups and copies have them.
//!
//! A program that is stopped without closing its SQLite database leaves committed writes in `app.db-wal`, which is in the
//! container. The archive of the companions gets the modification time of the file. It is outdated, and never used
//! again, once the file has another one. Moves and backups preserve both times.
#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the engine's volumes

use super::transfer::Sink;
use super::{accepts_files, within_limit};
use crate::companions::{MountedPaths, Selection, select};
use crate::docker::archive::{BACKLOG, CHUNK_BYTES, ChunkWriter};
use crate::docker::{DockerEngine, observe, thread};
use crate::{ContainerPhase, EngineError};
use bollard::models::ContainerInspectResponse;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// The name of the archive, beside the file in its volume.
const ARCHIVE_NAME: &str = "swarmlite-companions.tar";
const PARTIAL_NAME: &str = "swarmlite-companions.partial";

/// The endings of SQLite's companions, which come and go too quickly for a list of a running container's changes.
const SQLITE_ENDINGS: [&str; 3] = ["-journal", "-shm", "-wal"];

/// The companions that a running container may have beside the file of a volume.
pub(in crate::docker) struct Companions {
    pub(in crate::docker) volume: String,
    container: String,
    candidates: Selection,
}

fn failed(file: &Path) -> impl Fn(io::Error) -> EngineError + use<> {
    let archive = file.with_file_name(ARCHIVE_NAME);
    move |error| EngineError::Failed(format!("failed to access {}: {error}", archive.display()))
}

async fn blocking<T: Send + 'static>(
    file: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, EngineError> {
    let own = file.to_owned();
    let done = seams::spawn_blocking(move || work(&own)).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error.to_string()))).map_err(failed(file))
}

fn remove(path: PathBuf) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Creates the next archive of a file. Like the other functions, it follows no symbolic link in the volume.
fn begin(file: &Path) -> io::Result<File> {
    remove(file.with_file_name(PARTIAL_NAME))?;
    File::options().write(true).create_new(true).mode(0o600).open(file.with_file_name(PARTIAL_NAME))
}

/// Puts the next archive in place. An equal one stays, because a rollback asks whether a task has changed its data.
fn commit(file: &Path, next: &File) -> io::Result<()> {
    let partial = file.with_file_name(PARTIAL_NAME);
    if let Some(current) = open_current(file)?
        && have_same_content(current, File::open(&partial)?)?
    {
        return remove(partial);
    }
    next.set_modified(file.symlink_metadata()?.modified()?)?;
    next.sync_all()?;
    fs::rename(partial, file.with_file_name(ARCHIVE_NAME))?;
    File::open(file.parent().unwrap_or(file))?.sync_all()
}

/// Opens the archive of a file, unless there is none or it is outdated.
fn open_current(file: &Path) -> io::Result<Option<File>> {
    let path = file.with_file_name(ARCHIVE_NAME);
    let Ok(archive) = path.symlink_metadata() else { return Ok(None) };
    let is_current = archive.is_file() && archive.modified()? == file.symlink_metadata()?.modified()?;
    is_current.then(|| File::open(path)).transpose()
}

/// Makes `archive` the current one of a file in a temporary copy of its volume. With `None`, the file has no companions.
pub(in crate::docker) fn install(file: &Path, archive: Option<&Path>) -> io::Result<()> {
    let Some(archive) = archive else { return remove(file.with_file_name(ARCHIVE_NAME)) };
    File::open(archive)?.set_modified(file.symlink_metadata()?.modified()?)?;
    fs::rename(archive, file.with_file_name(ARCHIVE_NAME))
}

fn have_same_content(first: File, second: File) -> io::Result<bool> {
    let (mut first, mut second) = (BufReader::new(first), BufReader::new(second));
    loop {
        let (one, other) = (first.fill_buf()?, second.fill_buf()?);
        let count = one.len().min(other.len());
        if count == 0 || one[..count] != other[..count] {
            return Ok(one.is_empty() && other.is_empty());
        }
        first.consume(count);
        second.consume(count);
    }
}

// === impl DockerEngine ===

impl DockerEngine {
    /// See [`crate::Engine::save_companions`].
    pub(in crate::docker) async fn save_to_volumes(&self, id: &str) -> Result<(), EngineError> {
        within_limit(async {
            let container = self.inspect_fully(id).await?;
            if observe::state(container.clone()).phase != ContainerPhase::Exited {
                return Ok(());
            }
            let (unchanged, changes) =
                (self.mounted_files(&container, &container, id).await?, self.written_paths(id).await?);
            let all = self.resolve_mounts(id, &container, &changes).await?;
            let files = self.files_in_volumes(&container).await?;
            for (target, file) in files.into_iter().filter(|(target, _)| unchanged.get(target) == Some(&true)) {
                let files = [(self.resolve_target(id, Path::new(&target), &changes).await?, true)].into();
                let selection = select(&changes, &MountedPaths { all: all.clone(), files });
                if selection.copied.is_empty() {
                    blocking(&file, |file| remove(file.with_file_name(ARCHIVE_NAME))).await?;
                    continue;
                }
                let next = blocking(&file, begin).await?;
                self.transfer(id, Sink::Archive(&next), &selection).await?;
                blocking(&file, move |file| commit(file, &next)).await?;
            }
            Ok(())
        })
        .await
    }

    async fn resolve_mounts(
        &self,
        id: &str,
        container: &ContainerInspectResponse,
        changes: &BTreeSet<PathBuf>,
    ) -> Result<Vec<PathBuf>, EngineError> {
        let mut all = Vec::new();
        for target in container.mounts.iter().flatten().filter_map(|mount| mount.destination.as_ref()) {
            all.push(self.resolve_target(id, Path::new(target), changes).await?);
        }
        Ok(all)
    }

    /// Prepares [`DockerEngine::capture_companions`] while the container runs, because the engine needs seconds to list
    /// the changes to a large image.
    pub(in crate::docker) async fn find_companions(&self, id: &str) -> Result<Vec<Companions>, EngineError> {
        let container = self.inspect_fully(id).await?;
        let files = self.files_in_volumes(&container).await?;
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let mut changes = self.written_paths(id).await?;
        let all = self.resolve_mounts(id, &container, &changes).await?;
        let mut found = Vec::new();
        for (target, _) in files {
            let file = self.resolve_target(id, Path::new(&target), &changes).await?;
            for ending in SQLITE_ENDINGS {
                changes.insert(format!("{}{ending}", file.display()).into());
            }
            let mounts = MountedPaths { all: all.clone(), files: [(file, true)].into() };
            let mount = container.mounts.iter().flatten().find(|mount| mount.destination.as_ref() == Some(&target));
            found.push(Companions {
                volume: mount.and_then(|mount| mount.name.clone()).unwrap_or_default(),
                container: id.to_owned(),
                candidates: select(&changes, &mounts),
            });
        }
        Ok(found)
    }

    /// Writes the companions in a paused container to `archive`. Returns false if there are none.
    pub(in crate::docker) async fn capture_companions(
        &self,
        companions: &Companions,
        archive: &Path,
    ) -> Result<bool, EngineError> {
        let Companions { container, candidates, .. } = companions;
        let mut selection = Selection { copied: candidates.copied.clone(), ..Selection::default() };
        for root in candidates.roots() {
            if self.stat(container, &root).await?.is_none() {
                selection.copied.retain(|path| !path.starts_with(&root));
            }
        }
        if selection.copied.is_empty() {
            return Ok(false);
        }
        let create = |path: &Path| {
            remove(path.to_owned())?;
            File::options().write(true).create_new(true).mode(0o600).open(path)
        };
        let file = blocking(archive, create).await?;
        self.transfer(container, Sink::Archive(&file), &selection).await.map(|()| true)
    }

    /// See [`crate::Engine::load_companions`].
    pub(in crate::docker) async fn load_from_volumes(&self, id: &str) -> Result<(), EngineError> {
        within_limit(async {
            let container = self.inspect_fully(id).await?;
            if !accepts_files(&container) {
                return Ok(());
            }
            for (_, file) in self.files_in_volumes(&container).await? {
                let Some(mut archive) = blocking(&file, open_current).await? else { continue };
                let ((output, chunks), failed) = (mpsc::channel(BACKLOG), failed(&file));
                let (_, read) = thread::spawn("swarmlite-copy", move || {
                    let mut writer = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(output));
                    io::copy(&mut archive, &mut writer).and_then(|_| writer.flush()).map_err(failed)
                })?;
                self.extract(id, chunks, read).await?;
                self.flush_containers().await?;
            }
            Ok(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;
    use std::time::UNIX_EPOCH;

    #[test]
    fn archive_is_current_until_its_file_changes() {
        let volume = tempfile::tempdir().unwrap();
        let file = volume.path().join(model::FILE_SUBPATH);
        File::create(&file).unwrap().set_modified(UNIX_EPOCH).unwrap();
        let save = |text: &str| {
            let mut next = begin(&file).unwrap();
            next.write_all(text.as_bytes()).unwrap();
            commit(&file, &next).unwrap();
            open_current(&file).unwrap().unwrap()
        };
        assert!(open_current(&file).unwrap().is_none());
        let first = save("log");
        assert_eq!(save("log").metadata().unwrap().ino(), first.metadata().unwrap().ino());
        assert_eq!(io::read_to_string(save("longer log")).unwrap(), "longer log");
        fs::write(&file, "checkpoint").unwrap();
        assert!(open_current(&file).unwrap().is_none());
    }
}
