//! Keeps the data of deleted volumes in the directory of the volume [`RETIRED_VOLUME`], with one subdirectory for each.
//!
//! That place is on the file system of all other volumes, so retiring only renames a directory. The volume has driver
//! options, because a prune skips such volumes (moby volume/service/service.go), even before its keeper runs. The entries
//! are beside its `_data`, which nothing mounts.

#![allow(clippy::disallowed_methods)] // this module is the I/O boundary to the retired data

use super::directories::{create_private, failed, remove_tree, sync_parents};
use super::threads::blocking;
use crate::docker::{DockerEngine, WRITE_TIMEOUT};
use crate::retirement::{no_such_entry, not_empty};
use crate::{RETIRED_VOLUME, Retirement, VolumeWork};
use async_trait::async_trait;
use bollard::models::{Volume, VolumeCreateRequest};
use model::{RetiredVolume, VolumeFailure, VolumeName, persisted};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The directory of all entries, beside the volume's `_data`.
const ENTRIES_DIR: &str = "entries";
/// The file with the encoded [`RetiredVolume`], in an entry.
const FACTS_FILE: &str = "facts";
/// The directory that was the volume's `_data`, in an entry.
const DATA_DIR: &str = "data";
/// The name of that directory while it is being freed, so that half of it is never brought back.
const PURGED_DIR: &str = "purged";

impl DockerEngine {
    /// Returns the directory of the entries, unless nothing has ever been retired.
    async fn entries_dir(&self) -> Result<Option<PathBuf>, VolumeFailure> {
        let name = RETIRED_VOLUME.parse().expect("the name is valid");
        Ok(self.inspect_volume(&name).await?.map(|volume| Path::new(&volume.mountpoint).with_file_name(ENTRIES_DIR)))
    }

    async fn entry_dir(&self, id: &str) -> Result<Option<PathBuf>, VolumeFailure> {
        let is_id = id.len() == RetiredVolume::ID_CHARS && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        Ok(self.entries_dir().await?.filter(|_| is_id).map(|dir| dir.join(id)))
    }
}

#[async_trait]
impl Retirement for DockerEngine {
    async fn retire(&self, name: &VolumeName, entry: &RetiredVolume) -> Result<bool, VolumeFailure> {
        let owns_data = |volume: &Volume| volume.driver == "local" && !volume.options.contains_key("device");
        let Some(volume) = self.inspect_volume(name).await?.filter(owns_data) else { return Ok(false) };
        self.volumes_dir().await?;
        let (data, listed) = (PathBuf::from(&volume.mountpoint), PathBuf::from(volume.mountpoint));
        if !blocking(&VolumeWork::default(), move |_| has_files(&listed)).await? {
            return Ok(false);
        }
        let options = [("type", "tmpfs"), ("device", "tmpfs")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let request = VolumeCreateRequest {
            name: Some(RETIRED_VOLUME.into()),
            driver: Some("local".into()),
            driver_opts: Some(options.into()),
            ..VolumeCreateRequest::default()
        };
        let client = self.client().await?;
        self.call_with_timeout("create a volume", WRITE_TIMEOUT, client.create_volume(request)).await?;
        let dir = self.entry_dir(&entry.id).await?.ok_or_else(|| no_such_entry(&entry.id))?;
        // Encoding plain data cannot fail.
        let facts = persisted::encode(entry).unwrap_or_default();
        blocking(&VolumeWork::default(), move |_| move_in(&data, &dir, &facts)).await.map(|()| true)
    }

    async fn retired(&self) -> Result<Vec<RetiredVolume>, VolumeFailure> {
        let Some(dir) = self.entries_dir().await? else { return Ok(Vec::new()) };
        blocking(&VolumeWork::default(), move |_| list(&dir)).await
    }

    async fn unretire(&self, id: &str, name: &VolumeName) -> Result<(), VolumeFailure> {
        let (dir, data) = (self.entry_dir(id).await?.ok_or_else(|| no_such_entry(id))?, self.data_dir(name).await?);
        let (id, name) = (id.to_owned(), name.clone());
        blocking(&VolumeWork::default(), move |_| {
            // A rename replaces a directory only if that is empty.
            fs::rename(dir.join(DATA_DIR), &data).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => no_such_entry(&id),
                io::ErrorKind::DirectoryNotEmpty => not_empty(&name),
                _ => failed("move the retired data to", &data)(error),
            })?;
            sync_parents(&data)?;
            remove_tree(&dir)
        })
        .await
    }

    async fn purge_retired(&self, id: &str) -> Result<(), VolumeFailure> {
        let Some(dir) = self.entry_dir(id).await? else { return Ok(()) };
        blocking(&VolumeWork::default(), move |_| purge(&dir)).await
    }
}

/// The directory is missing if [`move_in`] was interrupted.
fn has_files(data: &Path) -> Result<bool, VolumeFailure> {
    match fs::read_dir(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        entries => Ok(entries.map_err(failed("list", data))?.next().is_some()),
    }
}

/// Creates an entry, and moves the directory `data` there. An empty one takes its place, as the engine expects.
fn move_in(data: &Path, entry: &Path, facts: &[u8]) -> Result<(), VolumeFailure> {
    let (facts_file, retired) = (entry.join(FACTS_FILE), entry.join(DATA_DIR));
    create_private(entry)?;
    let written =
        File::create_new(&facts_file).and_then(|mut file| file.write_all(facts).and_then(|()| file.sync_all()));
    let moved = written.map_err(failed("write", &facts_file)).and_then(|()| {
        sync_parents(&facts_file)?;
        sync_parents(entry)?;
        fs::rename(data, &retired).map_err(failed("retire", data))
    });
    if moved.is_err() && !retired.exists() {
        remove_tree(entry)?;
    }
    moved?;
    fs::create_dir(data).map_err(failed("create", data))?;
    // The engine deletes the volume next. A power cut must not keep that, and undo the rename.
    sync_parents(&retired).and_then(|()| sync_parents(data))
}

/// Lists the entries with data, and finishes the purges that were interrupted.
fn list(dir: &Path) -> Result<Vec<RetiredVolume>, VolumeFailure> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("list", dir))?,
    };
    let mut all = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed("list", dir))?.path();
        if entry.join(PURGED_DIR).exists() {
            remove_tree(&entry.join(PURGED_DIR)).and_then(|()| remove_tree(&entry))?;
        } else if entry.join(DATA_DIR).exists() {
            match fs::read(entry.join(FACTS_FILE)).ok().and_then(|bytes| persisted::decode(&bytes).ok()) {
                Some(retired) => all.push(retired),
                None => tracing::warn!("failed to read the retired volume in {}; it is kept", entry.display()),
            }
        }
    }
    Ok(all)
}

fn purge(entry: &Path) -> Result<(), VolumeFailure> {
    match fs::rename(entry.join(DATA_DIR), entry.join(PURGED_DIR)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("free", entry)(error)),
        _ => remove_tree(&entry.join(PURGED_DIR)).and_then(|()| remove_tree(entry)),
    }
}
