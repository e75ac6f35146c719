//! Docker volumes. They are created and removed through the engine's API, and their data is accessed directly on disk.
//!
//! The `local` driver keeps a volume's data in `ROOT/volumes/NAME/_data` (moby daemon/volume/local/local.go). The
//! driver resolves that path whenever a container starts. A move or restore can therefore fill a temporary staging
//! volume and then exchange the two `_data` directories, as long as no running container uses the volume. The driver
//! ignores other entries in `ROOT/volumes/NAME` and deletes them with the volume. A transfer between nodes therefore
//! stores its index of received files next to `_data`.

mod changes;
pub(super) mod compose_guard;
mod directories;
mod frozen;
mod host;
mod keeper;
mod mark;
mod probes;
mod project_files;
mod replacement;
mod retired;
mod threads;

pub(super) use frozen::capture::Captures;

use super::{DockerEngine, Endpoint, READ_TIMEOUT, WRITE_TIMEOUT, label_filters, observe};
use crate::volumes::{FreeSpace, check_volume_name, no_such_volume, unsupported_reason};
use crate::{
    DiskSpace, Engine as _, EngineError, RepositoryAccess, VolumeDirectory, VolumeSize, VolumeState, VolumeUser,
    VolumeWork, Volumes,
};
use async_trait::async_trait;
use bollard::models::{ContainerSummary as Listed, MountPoint, Volume, VolumeCreateRequest};
use bollard::query_parameters as query;
use model::{BackupPoint, DirectoryStep, Download, Expiry, NewPoint, SavedPoint, VolumeResponse};
use model::{CopyPass, VolumeFailure, VolumeName};
use restic::Restic;
use seams::BoxStream;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use threads::{blocking, restic_writing, sync_failure, transfer};
use volume_sync::Pass;

/// Timeout for removing a volume. The engine responds only after it has deleted every file.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The default directory of the containerd image store. The engine does not report it.
const CONTAINERD_ROOT: &str = "/var/lib/containerd";

// === impl DockerEngine ===

impl DockerEngine {
    async fn inspect_volume(&self, name: &VolumeName) -> Result<Option<Volume>, VolumeFailure> {
        check_volume_name(name)?;
        let client = self.client().await?;
        let call = client.inspect_volume(name.as_str());
        match self.call_with_timeout("inspect a volume", READ_TIMEOUT, call).await {
            Err(EngineError::NotFound(_)) => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    /// Returns the directory that holds the engine's volumes. Fails if this process cannot see it.
    async fn volumes_dir(&self) -> Result<PathBuf, VolumeFailure> {
        if let Endpoint::Tcp(address) = &self.endpoint {
            return Err(VolumeFailure::permanent(format!(
                "cannot access the volumes of the remote Docker Engine at {address}; run Swarmlite on the engine's \
                 host and connect it to the engine's Unix socket"
            )));
        }
        // The first of these is an entry of the engine's root directory. Without them, the check below names the cause.
        if let Some(dir) = self.find_engine_dirs().await?.first() {
            return Ok(dir.with_file_name("volumes"));
        }
        let client = self.client().await?;
        let info = self.call_with_timeout("report system info", READ_TIMEOUT, client.info()).await?;
        let (root, id) = (PathBuf::from(info.docker_root_dir.unwrap_or_default()), info.id.unwrap_or_default());
        blocking(&VolumeWork::default(), move |_| directories::volumes_dir(&root, &id)).await
    }

    /// Measures the file systems of the engine's images and containers. Empty if this process cannot see them.
    pub(super) async fn measure_disks(&self) -> Result<Vec<DiskSpace>, EngineError> {
        if let Endpoint::Tcp(_) = self.endpoint {
            return Ok(Vec::new());
        }
        let dirs = self.find_engine_dirs().await?;
        let measure = move |_: &_| Ok(dirs.iter().filter_map(|dir| directories::disk_space(dir)).collect::<Vec<_>>());
        Ok(blocking(&VolumeWork::default(), measure).await.unwrap_or_default())
    }

    /// Returns the directories of the engine's images and containers. Empty if this process cannot see them. The paths
    /// come from the engine's system info. They are cached, because each request for that info makes the engine start
    /// several processes.
    pub(super) async fn find_engine_dirs(&self) -> Result<Vec<PathBuf>, EngineError> {
        // Connect first, because a new connection discards the cached result.
        let client = self.client().await?;
        let cached = self.data_dirs.lock().clone();
        if let Some(dirs) = cached {
            return Ok(dirs);
        }
        let info = self.call_with_timeout("report system info", READ_TIMEOUT, client.info()).await?;
        let uses_containerd = info.driver_status.iter().flatten().flatten().any(|s| s.starts_with("io.containerd."));
        let (root, id) = (PathBuf::from(info.docker_root_dir.unwrap_or_default()), info.id.unwrap_or_default());
        let find = move |_: &_| {
            // This fails if the directory is not accessible or belongs to another engine.
            directories::volumes_dir(&root, &id)?;
            let containerd = uses_containerd.then(|| PathBuf::from(CONTAINERD_ROOT));
            Ok([root.join("containers"), root].into_iter().chain(containerd).collect::<Vec<_>>())
        };
        let dirs = blocking(&VolumeWork::default(), find).await.unwrap_or_default();
        *self.data_dirs.lock() = Some(dirs.clone());
        Ok(dirs)
    }

    /// Returns a volume's data directory, or `None` if the volume does not exist. Fails if the volume does not support
    /// moves and restores.
    async fn find_data_dir(&self, name: &VolumeName) -> Result<Option<PathBuf>, VolumeFailure> {
        self.volumes_dir().await?;
        let Some(volume) = self.inspect_volume(name).await? else { return Ok(None) };
        match unsupported(&volume) {
            Some(reason) => Err(VolumeFailure::permanent(reason)),
            None => Ok(Some(volume.mountpoint.into())),
        }
    }

    async fn data_dir(&self, name: &VolumeName) -> Result<PathBuf, VolumeFailure> {
        self.find_data_dir(name).await?.ok_or_else(|| no_such_volume(name))
    }

    /// Returns the directory from which a volume's data can be read, or `None` if the data is not in a directory of
    /// this node.
    async fn readable_dir(&self, name: &VolumeName) -> Result<Option<PathBuf>, VolumeFailure> {
        self.volumes_dir().await?;
        if let Some(path) = name.host_path() {
            return replacement::resolve(self, path).await.map(Some);
        }
        let volume = self.inspect_volume(name).await?.ok_or_else(|| no_such_volume(name))?;
        let Some(dir) = host_dir(&volume) else { return Ok(None) };
        blocking(&VolumeWork::default(), move |_| directories::resolve(&dir)).await.map(Some)
    }

    async fn list_all_containers(&self) -> Result<Vec<Listed>, EngineError> {
        let client = self.client().await?;
        let call = client.list_containers(Some(query::ListContainersOptionsBuilder::new().all(true).build()));
        self.call_with_timeout("list containers", READ_TIMEOUT, call).await
    }
}

/// The ways in which a container can mount the data of a volume or a host path.
#[derive(Debug, Clone)]
struct Target {
    volume: Option<String>,
    dir: Option<PathBuf>,
}

impl Target {
    fn of(volume: &Volume) -> Target {
        Target { volume: Some(volume.name.clone()), dir: host_dir(volume) }
    }

    /// Returns whether a container can write to the data, or `None` if it does not use it.
    ///
    /// A container that bind-mounts a volume's data directory also counts as a user of the volume. A container that mounts
    /// a parent directory does not count, because monitoring agents commonly mount the whole host.
    fn can_write(&self, container: &Listed) -> Option<bool> {
        let is_of_data = |mount: &&MountPoint| {
            let source = Path::new(mount.source.as_deref().unwrap_or_default());
            mount.name.is_some() && mount.name == self.volume
                || self.dir.as_ref().is_some_and(|dir| source.starts_with(dir))
        };
        container.mounts.iter().flatten().filter(is_of_data).map(|mount| mount.rw != Some(false)).max()
    }
}

impl DockerEngine {
    /// Returns the host directories that volumes bind.
    async fn bound_dirs(&self) -> Result<Vec<String>, VolumeFailure> {
        let client = self.client().await?;
        let call = client.list_volumes(None::<query::ListVolumesOptions>);
        let listed = self.call_with_timeout("list volumes", READ_TIMEOUT, call).await?.volumes.unwrap_or_default();
        Ok(listed.iter().filter_map(bound_dir).collect())
    }
}

/// Returns the host directory that a user has bound as this volume.
fn bound_dir(volume: &Volume) -> Option<String> {
    let options = volume.options.clone().into_iter().collect::<BTreeMap<_, _>>();
    model::Mount::bound_directory(&volume.driver, &options).filter(|_| adopted_dir(volume).is_none()).map(str::to_owned)
}

fn state_of(volume: Volume) -> VolumeState {
    let is_adopted = adopted_dir(&volume).is_some();
    let unsupported = unsupported(&volume).filter(|_| !is_adopted);
    VolumeState { unsupported, is_adopted, directory: bound_dir(&volume), labels: volume.labels.into_iter().collect() }
}

/// Returns the adopted directory that the volume binds. The label alone proves nothing, because a user can set it.
fn adopted_dir(volume: &Volume) -> Option<PathBuf> {
    host_dir(volume).filter(|_| !volume.options.is_empty() && volume.labels.contains_key(crate::staging::ADOPTED_LABEL))
}

fn unsupported(volume: &Volume) -> Option<String> {
    unsupported_reason(&volume.name, &volume.driver, !volume.options.is_empty())
}

/// Returns the host directory that holds a volume's data: the volume's mount point, or the source of the bind mount in
/// its driver options.
fn host_dir(volume: &Volume) -> Option<PathBuf> {
    if unsupported(volume).is_none() {
        return Some(PathBuf::from(&volume.mountpoint));
    }
    model::Mount::bound_directory(&volume.driver, &volume.options.clone().into_iter().collect::<BTreeMap<_, _>>())
        .map(PathBuf::from)
}

fn restic(access: RepositoryAccess<'_>) -> Restic {
    Restic::new(access.cache_dir.to_owned())
}

#[async_trait]
impl Volumes for DockerEngine {
    async fn volume(&self, name: &VolumeName) -> Result<Option<VolumeState>, VolumeFailure> {
        if let Some(path) = name.host_path() {
            let state = VolumeState { directory: Some(path.to_owned()), ..VolumeState::default() };
            return Ok(self.readable_dir(name).await.ok().map(|_| state));
        }
        Ok(self.inspect_volume(name).await?.map(state_of))
    }

    async fn volume_deliver(&self, name: &VolumeName, archive: &model::Data) -> Result<(), VolumeFailure> {
        project_files::deliver(self, name, archive).await
    }

    async fn hash_files(&self, paths: Vec<String>) -> Result<BTreeMap<String, model::FileVersions>, VolumeFailure> {
        project_files::hash(self, paths).await
    }

    async fn volumes_with_label(
        &self,
        key: &str,
        value: &str,
    ) -> Result<Vec<(VolumeName, VolumeState)>, VolumeFailure> {
        let client = self.client().await?;
        let filters = label_filters(&format!("{key}={value}")).into_iter().collect();
        let call = client.list_volumes(Some(query::ListVolumesOptionsBuilder::new().filters(&filters).build()));
        let listed = self.call_with_timeout("list volumes", READ_TIMEOUT, call).await?.volumes.unwrap_or_default();
        Ok(listed.into_iter().filter_map(|v| Some((v.name.parse::<VolumeName>().ok()?, state_of(v)))).collect())
    }

    async fn volume_create(&self, name: &VolumeName, labels: &BTreeMap<String, String>) -> Result<(), VolumeFailure> {
        let request = VolumeCreateRequest {
            name: Some(name.to_string()),
            driver: Some("local".into()),
            labels: Some(labels.clone().into_iter().collect()),
            ..VolumeCreateRequest::default()
        };
        let client = self.client().await?;
        self.call_with_timeout("create a volume", WRITE_TIMEOUT, client.create_volume(request)).await?;
        Ok(())
    }

    async fn volume_remove(&self, name: &VolumeName) -> Result<(), VolumeFailure> {
        check_volume_name(name)?;
        for keeper in self.list(&format!("{}={name}", keeper::VOLUME_LABEL)).await? {
            self.remove(&keeper.id).await?;
        }
        let client = self.client().await?;
        let call = client.remove_volume(name.as_str(), None::<query::RemoveVolumeOptions>);
        match self.call_with_timeout("remove a volume", REMOVE_TIMEOUT, call).await {
            Ok(()) | Err(EngineError::NotFound(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn volume_mark(&self, name: &VolumeName) -> Result<Option<model::Timestamp>, VolumeFailure> {
        mark::read(self, name).await
    }

    async fn volume_set_mark(&self, name: &VolumeName, mark: model::Timestamp) -> Result<(), VolumeFailure> {
        mark::write(self, name, mark).await
    }

    async fn volume_keep(&self, owner: &str, name: &VolumeName) -> Result<(), VolumeFailure> {
        // A plugin's volume is not on this node's disk.
        if self.inspect_volume(name).await?.is_some_and(|volume| volume.driver == "local") {
            self.start_keeper(owner, name).await?;
        }
        Ok(())
    }

    async fn volume_release(&self, owner: &str, name: &VolumeName) -> Result<(), VolumeFailure> {
        // A volume with an invalid name cannot have a keeper.
        if check_volume_name(name).is_ok() {
            self.remove(&keeper::container_name(owner, name)).await?;
        }
        Ok(())
    }

    async fn kept_volumes(&self, owner: &str) -> Result<Vec<VolumeName>, VolumeFailure> {
        let keepers = self.list(&format!("{}={owner}", keeper::OWNER_LABEL)).await?;
        Ok(keepers.iter().filter_map(|c| c.labels.get(keeper::VOLUME_LABEL)?.parse().ok()).collect())
    }

    async fn volume_users(&self, name: &VolumeName) -> Result<Vec<VolumeUser>, VolumeFailure> {
        let Some(volume) = self.inspect_volume(name).await? else { return Ok(Vec::new()) };
        let users = self.list_all_containers().await?.into_iter().filter_map(|listed| {
            Some(VolumeUser { can_write: Target::of(&volume).can_write(&listed)?, container: observe::summary(listed) })
        });
        Ok(users.filter(|user| !user.container.labels.contains_key(keeper::VOLUME_LABEL)).collect())
    }

    async fn volume_free_space(&self) -> Result<FreeSpace, VolumeFailure> {
        let dir = self.volumes_dir().await?;
        blocking(&VolumeWork::default(), move |_| directories::free_space(&dir)).await
    }

    async fn volume_measure(&self, name: &VolumeName, work: &VolumeWork) -> Result<VolumeSize, VolumeFailure> {
        let Some(dir) = self.readable_dir(name).await? else { return Ok(VolumeSize::default()) };
        let measure = move |progress: &_| match dir.metadata() {
            Ok(file) if file.is_file() => Ok(volume_sync::Usage { bytes: file.len(), files: 1 }),
            _ => volume_sync::measure(&dir, progress).map_err(|e| sync_failure(&e)),
        };
        let usage = blocking(work, measure).await?;
        Ok(VolumeSize { bytes: usage.bytes, files: usage.files })
    }

    async fn volume_directory(&self, name: &VolumeName) -> Result<Option<VolumeDirectory>, VolumeFailure> {
        let Some(dir) = self.find_data_dir(name).await? else { return Ok(None) };
        blocking(&VolumeWork::default(), move |_| directories::describe(&dir)).await.map(Some)
    }

    async fn volume_prepare_exchange(&self, staging: &VolumeName, work: &VolumeWork) -> Result<(), VolumeFailure> {
        let dir = self.data_dir(staging).await?;
        blocking(work, move |_| directories::prepare_exchange(&dir)).await
    }

    async fn volume_exchange(
        &self,
        volume: &VolumeName,
        staging: &VolumeName,
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure> {
        let (current, staged) = (self.data_dir(volume).await?, self.data_dir(staging).await?);
        blocking(work, move |_| directories::exchange(&current, &staged)).await
    }

    async fn volume_finish_exchange(
        &self,
        volume: &VolumeName,
        staging: &VolumeName,
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure> {
        let (current, previous) = (self.data_dir(volume).await?, self.find_data_dir(staging).await?);
        blocking(work, move |_| {
            directories::sync_parents(&current)?;
            let Some(previous) = previous else { return Ok(()) };
            directories::sync_parents(&previous)?;
            directories::remove_index(&previous)
        })
        .await
    }

    async fn volume_send(
        &self,
        name: &VolumeName,
        pass: CopyPass,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        let dir = match self.inspect_volume(name).await?.as_ref().and_then(adopted_dir) {
            Some(dir) => self.volumes_dir().await.map(|_| dir)?,
            None => self.data_dir(name).await?,
        };
        let pass = match pass {
            CopyPass::Live => Pass::Live,
            CopyPass::Final => Pass::Final,
        };
        transfer(stream, work, move |reader, writer, progress| {
            let sent = volume_sync::send(&directories::resolve(&dir)?, pass, reader, writer, progress);
            sent.map(|summary| summary.bytes).map_err(|e| sync_failure(&e))
        })
        .await
    }

    async fn volume_receive(
        &self,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        let dir = self.data_dir(name).await?;
        transfer(stream, work, move |reader, writer, progress| {
            let received = volume_sync::receive(&dir, &directories::create_index(&dir)?, reader, writer, progress);
            received.map(|summary| summary.bytes).map_err(|e| sync_failure(&e))
        })
        .await
    }

    async fn save_point(
        &self,
        access: RepositoryAccess<'_>,
        point: &NewPoint,
        work: &VolumeWork,
    ) -> Result<SavedPoint, VolumeFailure> {
        frozen::save(self, access, point, work).await
    }

    async fn capture(
        &self,
        standby: &model::StandbyId,
        token: &str,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<(model::Capture, Duration), VolumeFailure> {
        self.captures.take(self, standby, token, volumes).await
    }

    async fn send_captured(
        &self,
        standby: &model::StandbyId,
        token: &str,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        self.captures.send(standby, token, name, stream, work).await
    }

    fn keep_captures(&self, standbys: &BTreeSet<model::StandbyId>) {
        self.captures.keep(standbys);
    }

    async fn clean_up_frozen_backups(&self) -> Result<(), VolumeFailure> {
        frozen::clean_up(self).await
    }

    async fn list_points(
        &self,
        access: RepositoryAccess<'_>,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<Vec<BackupPoint>, VolumeFailure> {
        restic(access).list_points(access.repository, volumes).await
    }

    async fn download(
        &self,
        access: RepositoryAccess<'_>,
        downloads: &[Download],
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure> {
        let mut dirs = Vec::new();
        for Download { staging, directory, .. } in downloads {
            let dir = match directory {
                Some(directory) => replacement::staged_dir(self, directory, staging).await?,
                None => self.data_dir(&staging.name).await?,
            };
            dirs.push(dir.clone());
            blocking(work, move |_| {
                directories::remove_index(&dir)?;
                volume_sync::clear(&dir).map_err(|e| sync_failure(&e))
            })
            .await?;
        }
        let volumes = Vec::from_iter(
            downloads.iter().zip(&dirs).map(|(own, dir)| (&own.stored, own.backup.id.as_str(), dir.as_path())),
        );
        match restic_writing(work, restic(access).restore(access.repository, &volumes, work.counter())).await {
            // restic cannot recreate a hard link between two of the directories.
            Err(error) if !error.retryable && downloads.len() > 1 => {
                for download in downloads {
                    self.download(access, std::slice::from_ref(download), work).await?;
                }
                Ok(())
            }
            result => result,
        }
    }

    async fn replace_directory(
        &self,
        directory: &str,
        staging: &VolumeName,
        step: DirectoryStep,
        work: &VolumeWork,
    ) -> Result<VolumeResponse, VolumeFailure> {
        replacement::run(self, directory, staging, step, work).await
    }

    async fn probe_repository(
        &self,
        access: RepositoryAccess<'_>,
        create: bool,
    ) -> Result<model::RepositoryProbe, VolumeFailure> {
        restic(access).probe(access.repository, create).await
    }

    async fn expire_points(&self, cache_dir: &Path, expiry: &Expiry) -> Result<(), VolumeFailure> {
        Restic::new(cache_dir.to_owned()).expire(expiry).await
    }
}
