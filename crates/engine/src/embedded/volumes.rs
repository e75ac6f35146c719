//! In-memory volumes for the embedded engine. A volume's content is a list of strings, called writes. Each write counts
//! as one file.
//!
//! As in Docker, creating a container creates its named volumes, and volumes survive a restart of the engine or its
//! host.

use super::backups::BackupStorage;
use model::{
    BackupPoint, Capture, CapturedVolume, Consistency, CopyPass, Download, Expiry, Mount, MountKind, NewPoint,
    RetiredVolume, SavedPoint, StandbyId, Timestamp, VolumeFailure, VolumeName,
};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use super::faults::EngineCall;
use super::{EmbeddedEngine, State, summary};
use crate::retirement::{no_such_entry, not_empty};
use crate::volumes::{FreeSpace, no_such_volume, unsupported_reason};
use crate::{
    ContainerPhase, NewContainer, RepositoryAccess, VolumeDirectory, VolumePlace, VolumeSize, VolumeState, VolumeUser,
    VolumeWork, Volumes,
};
use async_trait::async_trait;
use seams::BoxStream;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Simulated latency of each call.
const LATENCY: Duration = Duration::from_millis(2);
/// The free space that the engine reports unless a test sets it.
const DEFAULT_FREE_BYTES: u64 = 100 << 30;
/// The size limit for the encoded content of a transferred volume.
const MAX_TRANSFER_BYTES: u64 = 256 << 20;

/// All volumes, and the settings that tests can change.
#[derive(Default)]
pub(crate) struct VolumeTable {
    by_name: BTreeMap<String, VolumeRecord>,
    last_directory_id: u64,
    free_bytes: Option<u64>,
    unreadable: Option<String>,
    transfer_time: Duration,
    backups: BackupStorage,
    /// The token and the data of each standby's last capture.
    captures: BTreeMap<StandbyId, (String, BTreeMap<VolumeName, Vec<String>>)>,
    /// The data of deleted volumes, by ID.
    retired: BTreeMap<String, (RetiredVolume, Vec<String>)>,
}

struct VolumeRecord {
    state: VolumeState,
    directory: Directory,
    /// The owners of its keepers, and whether each keeper is running.
    keepers: BTreeMap<String, bool>,
    /// The host directory that it binds.
    bound: Option<String>,
    mark: Option<Timestamp>,
}

#[derive(Clone)]
struct Directory {
    id: u64,
    writes: Vec<String>,
}

// === impl VolumeTable ===

impl VolumeTable {
    /// Creates the volumes of a new container, unless they exist.
    pub(crate) fn create_for(&mut self, container: &NewContainer) {
        for mount in container.spec.mounts.iter().filter(|m| m.kind == MountKind::Volume && !m.source.is_empty()) {
            let has_options = !mount.volume_driver_opts.is_empty();
            let unsupported = unsupported_reason(&mount.source, &mount.volume_driver, has_options);
            self.create(
                &mount.source,
                VolumeState { labels: mount.volume_labels.clone(), unsupported, directory: None, is_adopted: false },
            );
        }
    }

    /// Creates a volume that binds a host directory with these writes, unless the volume exists.
    pub(super) fn bind(&mut self, name: &str, path: &str, labels: &BTreeMap<String, String>, writes: Vec<String>) {
        if !self.by_name.contains_key(name) {
            let record = self.create(
                name,
                VolumeState { labels: labels.clone(), is_adopted: true, unsupported: None, directory: None },
            );
            (record.bound, record.directory.writes) = (Some(path.to_owned()), writes);
        }
    }

    /// Returns the place of a volume, with a directory only if the volume binds one.
    pub(super) fn place(&self, name: &str) -> Option<VolumePlace> {
        let VolumeRecord { state, bound, .. } = self.by_name.get(name)?;
        let is_shared = bound.is_none() && state.unsupported.is_some();
        Some(VolumePlace { labels: state.labels.clone(), directory: bound.clone(), is_shared })
    }

    fn create(&mut self, name: &str, state: VolumeState) -> &mut VolumeRecord {
        self.by_name.entry(name.to_owned()).or_insert_with(|| {
            self.last_directory_id += 1;
            let directory = Directory { id: self.last_directory_id, writes: Vec::new() };
            VolumeRecord { state, directory, keepers: BTreeMap::new(), bound: None, mark: None }
        })
    }

    /// Returns the directory of a volume that can be moved and restored.
    fn directory(&mut self, name: &VolumeName) -> Result<&mut Directory, VolumeFailure> {
        let record = self.by_name.get_mut(name.as_str()).ok_or_else(|| no_such_volume(name))?;
        match &record.state.unsupported {
            Some(reason) => Err(VolumeFailure::permanent(reason)),
            None => Ok(&mut record.directory),
        }
    }

    /// Replaces a volume's content, and returns the number of bytes that differed.
    fn replace(&mut self, name: &VolumeName, writes: Vec<String>) -> Result<u64, VolumeFailure> {
        let free_bytes = self.free_bytes.unwrap_or(DEFAULT_FREE_BYTES);
        let directory = self.directory(name)?;
        let unchanged = directory.writes.iter().zip(&writes).take_while(|(old, new)| old == new).count();
        let bytes = size(&writes[unchanged..]);
        if bytes > free_bytes {
            return Err(VolumeFailure::permanent(format!("failed to write to volume {name}: no space left on device")));
        }
        directory.writes = writes;
        Ok(bytes)
    }
}

fn size(writes: &[String]) -> u64 {
    writes.iter().map(|write| write.len() as u64).sum()
}

/// Returns whether a container mounts a volume read-write, or `None` if it does not mount it.
fn can_write(state: &State, container: &str, volume: &str) -> Option<bool> {
    let is_of_volume = |mount: &&Mount| mount.kind == MountKind::Volume && mount.source == volume;
    state.containers.created(container)?.spec.mounts.iter().filter(is_of_volume).map(|m| !m.read_only).max()
}

fn users(state: &State, volume: &VolumeName, now: Duration) -> Vec<VolumeUser> {
    let containers = state.containers.all(now).into_iter().map(summary);
    let user = |container: crate::ContainerSummary| {
        Some(VolumeUser { can_write: can_write(state, &container.id, volume.as_str())?, container })
    };
    containers.filter_map(user).collect()
}

fn connection_failed(error: impl Into<io::Error>) -> VolumeFailure {
    VolumeFailure::transient(format!("volume transfer between nodes failed: {}", error.into()))
}

// === impl EmbeddedEngine ===

impl EmbeddedEngine {
    /// Appends a write to a volume on behalf of a container. The container must be running and mount the volume
    /// read-write. Otherwise, this does nothing and returns `false`.
    pub fn write_volume(&self, container: &str, volume: &str, write: &str) -> bool {
        self.inner.with(|s, now| {
            let is_running = s.containers.get(container, now).is_some_and(|c| c.phase == ContainerPhase::Running);
            let is_allowed =
                is_running && !s.is_suspended(container, now) && can_write(s, container, volume) == Some(true);
            let Some(record) = s.volumes.by_name.get_mut(volume).filter(|_| is_allowed) else { return false };
            record.directory.writes.push(write.to_owned());
            if let Some(path) = &record.bound {
                s.host.put(path, record.directory.writes.clone());
            }
            true
        })
    }

    /// Sets a volume's content and creates the volume if necessary, as a user could do manually.
    pub fn put_volume(&self, volume: &str, writes: &[&str]) {
        let writes = writes.iter().map(|write| (*write).to_owned()).collect();
        self.inner.with(|s, _| s.volumes.create(volume, VolumeState::default()).directory.writes = writes);
    }

    /// Returns a volume's writes, oldest first, or `None` if it does not exist. Bypasses injected faults.
    pub fn volume_content(&self, volume: &str) -> Option<Vec<String>> {
        self.inner.with(|s, _| s.volumes.by_name.get(volume).map(|record| record.directory.writes.clone()))
    }

    /// Returns the names of all volumes, sorted. Bypasses injected faults.
    pub fn volume_names(&self) -> Vec<String> {
        self.inner.with(|s, _| s.volumes.by_name.keys().cloned().collect())
    }

    /// Removes the containers that are not running and then the unused volumes, as `docker system prune --volumes`
    /// does.
    pub fn prune_volumes(&self) {
        self.inner.with(|s, now| {
            let (running, stopped): (Vec<_>, Vec<_>) =
                s.containers.all(now).into_iter().partition(|c| c.phase == ContainerPhase::Running);
            stopped.iter().for_each(|container| s.containers.remove(&container.id, now));
            let mounts = running.iter().filter_map(|c| s.containers.created(&c.id)).flat_map(|c| &c.spec.mounts);
            let used: BTreeSet<&String> = mounts.map(|mount| &mount.source).collect();
            s.volumes
                .by_name
                .retain(|name, record| used.contains(name) || record.keepers.values().any(|is_running| *is_running));
        });
    }

    /// Stops all keepers, as a reboot does.
    pub fn stop_keepers(&self) {
        self.inner.with(|s, _| {
            let keepers = s.volumes.by_name.values_mut().flat_map(|record| record.keepers.values_mut());
            keepers.for_each(|is_running| *is_running = false);
        });
    }

    /// Sets the free space that the engine reports. A transfer or restore fails if it needs more space than this.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.inner.with(|s, _| s.volumes.free_bytes = Some(bytes));
    }

    /// Makes every measurement of this volume fail.
    pub fn break_measurement(&self, volume: &str) {
        self.inner.with(|s, _| s.volumes.unreadable = Some(volume.to_owned()));
    }

    /// Sets how long the engine takes to send, receive, back up or restore a volume.
    pub fn set_transfer_time(&self, time: Duration) {
        self.inner.with(|s, _| s.volumes.transfer_time = time);
    }

    /// Makes the engine use these backup repositories. By default, each engine has its own.
    pub fn set_backup_storage(&self, storage: BackupStorage) {
        self.inner.with(|s, _| s.volumes.backups = storage);
    }

    async fn volume_call<T>(
        &self,
        work: impl FnOnce(&mut VolumeTable) -> Result<T, VolumeFailure> + Send,
    ) -> Result<T, VolumeFailure> {
        self.call(EngineCall::Volume, LATENCY, |s, _| Ok(work(&mut s.volumes))).await?
    }

    /// Sends the writes as length-prefixed JSON. The receiver responds with the number of bytes that differed from its copy.
    async fn send_writes(
        &self,
        writes: Vec<String>,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        self.simulate_transfer(&writes, work).await;
        let exchange = async {
            let json = serde_json::to_vec(&writes)?;
            stream.write_u64(json.len() as u64).await?;
            stream.write_all(&json).await?;
            stream.flush().await?;
            stream.read_u64().await
        };
        exchange.await.map_err(connection_failed)
    }

    /// Reports 50% progress, sleeps for `transfer_time`, then reports 100%.
    async fn simulate_transfer(&self, writes: &[String], work: &VolumeWork) {
        work.set_done_bytes(size(writes) / 2);
        tokio::time::sleep(self.inner.with(|s, _| s.volumes.transfer_time)).await;
        work.set_done_bytes(size(writes));
    }
}

#[async_trait]
impl crate::Retirement for EmbeddedEngine {
    async fn retire(&self, name: &VolumeName, entry: &RetiredVolume) -> Result<bool, VolumeFailure> {
        self.volume_call(|table| {
            let owns_data = |record: &&mut VolumeRecord| {
                record.state.unsupported.is_none() && !record.state.is_adopted && !record.directory.writes.is_empty()
            };
            let Some(record) = table.by_name.get_mut(name.as_str()).filter(owns_data) else { return Ok(false) };
            table.retired.insert(entry.id.clone(), (entry.clone(), std::mem::take(&mut record.directory.writes)));
            Ok(true)
        })
        .await
    }

    async fn retired(&self) -> Result<Vec<RetiredVolume>, VolumeFailure> {
        self.volume_call(|table| Ok(table.retired.values().map(|(entry, _)| entry.clone()).collect())).await
    }

    async fn unretire(&self, id: &str, name: &VolumeName) -> Result<(), VolumeFailure> {
        self.volume_call(|table| {
            if !table.directory(name)?.writes.is_empty() {
                return Err(not_empty(name));
            }
            let (_, writes) = table.retired.remove(id).ok_or_else(|| no_such_entry(id))?;
            table.directory(name)?.writes = writes;
            Ok(())
        })
        .await
    }

    async fn purge_retired(&self, id: &str) -> Result<(), VolumeFailure> {
        self.volume_call(|table| Ok(table.retired.remove(id))).await.map(drop)
    }
}

#[async_trait]
impl Volumes for EmbeddedEngine {
    fn has_durable_volumes(&self) -> bool {
        !self.inner.options.ends_with_daemon
    }

    async fn volume(&self, name: &VolumeName) -> Result<Option<VolumeState>, VolumeFailure> {
        self.volume_call(|table| Ok(table.by_name.get(name.as_str()).map(|record| record.state.clone()))).await
    }

    async fn volumes_with_label(
        &self,
        key: &str,
        value: &str,
    ) -> Result<Vec<(VolumeName, VolumeState)>, VolumeFailure> {
        self.volume_call(|table| {
            let found = table.by_name.iter().filter(|(_, v)| v.state.labels.get(key).is_some_and(|own| own == value));
            Ok(found.filter_map(|(name, v)| Some((name.parse::<VolumeName>().ok()?, v.state.clone()))).collect())
        })
        .await
    }

    async fn volume_create(&self, name: &VolumeName, labels: &BTreeMap<String, String>) -> Result<(), VolumeFailure> {
        self.volume_call(|table| {
            table.create(name.as_str(), VolumeState { labels: labels.clone(), ..VolumeState::default() });
            Ok(())
        })
        .await
    }

    async fn volume_keep(&self, owner: &str, name: &VolumeName) -> Result<(), VolumeFailure> {
        self.inner.with(|s, _| s.volumes.by_name.get_mut(name.as_str()).map(|v| v.keepers.insert(owner.into(), true)));
        Ok(())
    }

    async fn volume_release(&self, owner: &str, name: &VolumeName) -> Result<(), VolumeFailure> {
        self.inner.with(|s, _| s.volumes.by_name.get_mut(name.as_str()).map(|v| v.keepers.remove(owner)));
        Ok(())
    }

    async fn kept_volumes(&self, owner: &str) -> Result<Vec<VolumeName>, VolumeFailure> {
        Ok(self.inner.with(|s, _| {
            let kept = s.volumes.by_name.iter().filter(|(_, record)| record.keepers.contains_key(owner));
            kept.filter_map(|(name, _)| name.parse().ok()).collect()
        }))
    }

    async fn volume_mark(&self, name: &VolumeName) -> Result<Option<Timestamp>, VolumeFailure> {
        self.volume_call(|table| Ok(table.by_name.get(name.as_str()).and_then(|record| record.mark))).await
    }

    async fn volume_set_mark(&self, name: &VolumeName, mark: Timestamp) -> Result<(), VolumeFailure> {
        self.volume_call(|table| {
            table.by_name.get_mut(name.as_str()).into_iter().for_each(|record| record.mark = Some(mark));
            Ok(())
        })
        .await
    }

    async fn volume_remove(&self, name: &VolumeName) -> Result<(), VolumeFailure> {
        self.call(EngineCall::Volume, LATENCY, |s, now| {
            if let Some(user) = users(s, name, now).first() {
                let message = format!("remove {name}: volume is in use - [{}]", user.container.id);
                return Err(crate::EngineError::Conflict(message));
            }
            s.volumes.by_name.remove(name.as_str());
            Ok(())
        })
        .await
        .map_err(VolumeFailure::from)
    }

    async fn volume_users(&self, name: &VolumeName) -> Result<Vec<VolumeUser>, VolumeFailure> {
        Ok(self.call(EngineCall::Volume, LATENCY, |s, now| Ok(users(s, name, now))).await?)
    }

    async fn volume_free_space(&self) -> Result<FreeSpace, VolumeFailure> {
        let bytes = self.volume_call(|table| Ok(table.free_bytes.unwrap_or(DEFAULT_FREE_BYTES))).await?;
        Ok(FreeSpace { bytes, inodes: None })
    }

    async fn volume_measure(&self, name: &VolumeName, _: &VolumeWork) -> Result<VolumeSize, VolumeFailure> {
        self.volume_call(|table| {
            if table.unreadable.as_deref() == Some(name.as_str()) {
                return Err(VolumeFailure::permanent(format!("volume {name} cannot be read")));
            }
            let writes = &table.by_name.get(name.as_str()).ok_or_else(|| no_such_volume(name))?.directory.writes;
            Ok(VolumeSize { bytes: size(writes), files: writes.len() as u64 })
        })
        .await
    }

    async fn volume_directory(&self, name: &VolumeName) -> Result<Option<VolumeDirectory>, VolumeFailure> {
        self.volume_call(|table| {
            if !table.by_name.contains_key(name.as_str()) {
                return Ok(None);
            }
            let directory = table.directory(name)?;
            Ok(Some(VolumeDirectory { id: directory.id.to_string(), is_empty: directory.writes.is_empty() }))
        })
        .await
    }

    async fn volume_prepare_exchange(&self, staging: &VolumeName, _: &VolumeWork) -> Result<(), VolumeFailure> {
        self.volume_call(|table| table.directory(staging).map(drop)).await
    }

    async fn volume_exchange(
        &self,
        volume: &VolumeName,
        staging: &VolumeName,
        _: &VolumeWork,
    ) -> Result<(), VolumeFailure> {
        self.volume_call(|table| {
            let staged = table.directory(staging)?.clone();
            let previous = std::mem::replace(table.directory(volume)?, staged);
            *table.directory(staging)? = previous;
            Ok(())
        })
        .await
    }

    async fn volume_finish_exchange(
        &self,
        volume: &VolumeName,
        _staging: &VolumeName,
        _: &VolumeWork,
    ) -> Result<(), VolumeFailure> {
        self.volume_call(|table| table.directory(volume).map(drop)).await
    }

    async fn volume_send(
        &self,
        name: &VolumeName,
        _: CopyPass,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        let writes = self.volume_call(|table| Ok(table.directory(name)?.writes.clone())).await?;
        self.send_writes(writes, stream, work).await
    }

    async fn capture(
        &self,
        standby: &StandbyId,
        token: &str,
        volumes: &BTreeSet<VolumeName>,
    ) -> Result<(Capture, Duration), VolumeFailure> {
        self.volume_call(|table| {
            let (mut capture, mut contents) = (Capture::default(), BTreeMap::new());
            for name in volumes {
                let Directory { id, writes } = table.directory(name)?.clone();
                let digest = Some(format!("{:x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(&writes)));
                capture.volumes.insert(
                    name.clone(),
                    CapturedVolume { directory_id: id.to_string(), is_empty: writes.is_empty(), digest },
                );
                contents.insert(name.clone(), writes);
            }
            table.captures.insert(standby.clone(), (token.to_owned(), contents));
            Ok((capture, Duration::ZERO))
        })
        .await
    }

    async fn send_captured(
        &self,
        standby: &StandbyId,
        token: &str,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        let read = |table: &mut VolumeTable| {
            let found = table.captures.get(standby).filter(|(own, _)| own == token);
            found.and_then(|(_, contents)| contents.get(name).cloned()).ok_or_else(crate::volumes::capture_is_gone)
        };
        self.send_writes(self.volume_call(read).await?, stream, work).await
    }

    fn keep_captures(&self, standbys: &BTreeSet<StandbyId>) {
        self.inner.with(|s, _| s.volumes.captures.retain(|id, _| standbys.contains(id)));
    }

    async fn volume_receive(
        &self,
        name: &VolumeName,
        stream: &mut BoxStream,
        work: &VolumeWork,
    ) -> Result<u64, VolumeFailure> {
        let length = stream.read_u64().await.map_err(connection_failed)?;
        let mut json = Vec::new();
        (&mut *stream).take(length.min(MAX_TRANSFER_BYTES)).read_to_end(&mut json).await.map_err(connection_failed)?;
        let writes: Vec<String> = serde_json::from_slice(&json).map_err(connection_failed)?;
        self.simulate_transfer(&writes, work).await;
        let bytes = self.volume_call(|table| table.replace(name, writes)).await?;
        stream.write_u64(bytes).await.map_err(connection_failed)?;
        stream.flush().await.map_err(connection_failed)?;
        Ok(bytes)
    }

    async fn save_point(
        &self,
        access: RepositoryAccess<'_>,
        point: &NewPoint,
        work: &VolumeWork,
    ) -> Result<SavedPoint, VolumeFailure> {
        // One call reads all volumes, so no container can write in between.
        let read = |table: &mut VolumeTable| {
            let content = |name: &VolumeName| (name.clone(), table.directory(name).map(|own| own.writes.clone()));
            Ok(point.volumes.keys().map(content).collect::<BTreeMap<_, _>>())
        };
        let (mut contents, mut problems) = (BTreeMap::new(), BTreeMap::new());
        for (name, writes) in self.volume_call(read).await? {
            match writes {
                Ok(writes) => _ = contents.insert(name, writes),
                Err(error) if point.label.stack.is_none() || point.volumes.len() == problems.len() + 1 => {
                    return Err(error);
                }
                Err(error) => _ = problems.insert(name, error.message),
            }
        }
        self.simulate_transfer(&contents.values().flatten().cloned().collect::<Vec<_>>(), work).await;
        let mut label = point.label.clone();
        label.missing.extend(problems.keys().map(VolumeName::described));
        self.volume_call(|table| {
            for (name, writes) in contents.iter().filter(|(name, _)| point.volumes[*name] == Consistency::Stopped) {
                if table.directory(name)?.writes != *writes {
                    return Err(VolumeFailure::permanent(
                        "the volume changed during the backup; stop the containers that write to it, and try again",
                    ));
                }
            }
            let point = table.backups.add(access.repository, &NewPoint { label, ..point.clone() }, contents)?;
            Ok(SavedPoint { point, problems, long_freeze: None })
        })
        .await
    }

    async fn list_points(
        &self,
        access: RepositoryAccess<'_>,
        volumes: &std::collections::BTreeSet<VolumeName>,
    ) -> Result<Vec<BackupPoint>, VolumeFailure> {
        let mut points = self.volume_call(|table| table.backups.list(access.repository)).await?;
        points.retain(|point| point.volumes.keys().any(|name| volumes.contains(name)));
        Ok(points)
    }

    async fn download(
        &self,
        access: RepositoryAccess<'_>,
        downloads: &[Download],
        work: &VolumeWork,
    ) -> Result<(), VolumeFailure> {
        for Download { stored, backup, staging, .. } in downloads {
            let writes = self.volume_call(|table| table.backups.read(access.repository, &backup.id, stored)).await?;
            self.simulate_transfer(&writes, work).await;
            self.volume_call(|table| table.replace(&staging.name, writes).map(drop)).await?;
        }
        Ok(())
    }

    async fn probe_repository(
        &self,
        access: RepositoryAccess<'_>,
        create: bool,
    ) -> Result<model::RepositoryProbe, VolumeFailure> {
        self.volume_call(|table| table.backups.probe(access.repository, create)).await
    }

    async fn expire_points(&self, _cache_dir: &std::path::Path, expiry: &Expiry) -> Result<(), VolumeFailure> {
        self.volume_call(|table| table.backups.expire(expiry)).await
    }
}
