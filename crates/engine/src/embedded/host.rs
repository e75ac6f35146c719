//! The simulated host paths and the foreign containers of the embedded engine.
//!
//! Every path can be bound unless a test has removed it, but a search finds only those that a test has put there. Like a
//! volume, a path holds a list of writes.

use super::faults::EngineCall;
use super::{EmbeddedEngine, summary};
use crate::host::DIRECTORY_LABEL;
use crate::{EngineError, ForeignSettings, ForeignSummary, Host, NewContainer, VolumePlace};
use async_trait::async_trait;
use model::{
    ComposeMember, ForeignContainer, ForeignImage, ForeignMount, FoundData, Mount, MountKind, VolumeFailure, VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

const LATENCY: Duration = Duration::from_millis(2);
/// The simulated directory of the volumes that bind no other directory.
const VOLUMES_DIR: &str = "/embedded/volumes/";

#[derive(Default)]
pub(super) struct HostTable {
    /// The writes in each directory, or `None` if it has been removed.
    paths: BTreeMap<PathBuf, Option<Vec<String>>>,
    /// The IDs of the containers with the restart policy `always`.
    restarting_always: BTreeSet<String>,
}

// === impl HostTable ===

impl HostTable {
    fn content(&self, path: &str) -> Option<Vec<String>> {
        self.paths.get(Path::new(path)).cloned().unwrap_or(Some(Vec::new()))
    }

    pub(super) fn put(&mut self, path: &str, writes: Vec<String>) {
        self.paths.insert(path.into(), Some(writes));
    }

    /// Describes the first bind mount whose source is missing and is not going to be created.
    pub(super) fn missing_source(&self, container: &NewContainer) -> Option<String> {
        let mut binds = container.spec.mounts.iter().filter(|m| m.kind == MountKind::Bind && !m.bind_create_mountpoint);
        let missing = binds.find(|mount| self.content(&mount.source).is_none())?;
        Some(format!("invalid mount config for type \"bind\": bind source path does not exist: {}", missing.source))
    }

    pub(super) fn create_sources(&mut self, container: &NewContainer) -> Result<(), EngineError> {
        if let Some(reason) = self.missing_source(container) {
            return Err(EngineError::Rejected(reason));
        }
        let is_mounted = |path: &Path| container.spec.mounts.iter().any(|mount| Path::new(&mount.source) == path);
        self.paths.retain(|path, content| content.is_some() || !is_mounted(path));
        Ok(())
    }
}

// === impl EmbeddedEngine ===

impl EmbeddedEngine {
    /// Sets the content of a host directory.
    pub fn put_path(&self, path: &str, writes: &[&str]) {
        self.inner.with(|s, _| s.host.put(path, writes.iter().map(|write| (*write).to_owned()).collect()));
    }

    /// Removes a host directory.
    pub fn remove_path(&self, path: &str) {
        self.inner.with(|s, _| s.host.paths.insert(path.into(), None));
    }

    /// Returns the writes in a host directory, or `None` if it has been removed.
    pub fn path_content(&self, path: &str) -> Option<Vec<String>> {
        self.inner.with(|s, _| s.host.content(path))
    }

    /// Creates a foreign container with its missing volumes, and returns its ID. Bypasses injected faults.
    ///
    /// # Errors
    /// Fails if the name or a port is taken.
    pub fn put_foreign(&self, container: &ForeignContainer, settings: ForeignSettings) -> Result<String, EngineError> {
        let mut new =
            NewContainer { name: container.name.clone(), ports: settings.host_ports, ..NewContainer::default() };
        (new.spec.hostname, new.spec.image) = (container.hostname.clone(), container.image.name.clone());
        let mut volume_labels = BTreeMap::new();
        if let Some(ComposeMember { project, service, directory, .. }) = container.compose.clone() {
            volume_labels.insert(ComposeMember::PROJECT_LABEL.to_owned(), project);
            new.labels.clone_from(&volume_labels);
            new.labels
                .extend([(ComposeMember::SERVICE_LABEL.to_owned(), service), (DIRECTORY_LABEL.to_owned(), directory)]);
        }
        for ForeignMount { kind, source, target, read_only } in container.mounts.clone() {
            let volume_labels = volume_labels.clone();
            new.spec.mounts.push(Mount { kind, source, target, read_only, volume_labels, ..Mount::default() });
        }
        let id = self.new_id();
        self.inner.with(|s, now| {
            let id = s.containers.create(id, &new)?;
            s.containers.created(&id).into_iter().for_each(|created| s.volumes.create_for(created));
            if settings.restarts_always {
                s.host.restarting_always.insert(id.clone());
            }
            if container.is_running {
                s.containers.start(&id, now)?;
            }
            Ok(id)
        })
    }
}

fn foreign_mount(mount: &Mount) -> Option<ForeignMount> {
    let Mount { kind, source, target, read_only, .. } = mount.clone();
    matches!(kind, MountKind::Bind | MountKind::Volume).then_some(ForeignMount { kind, source, target, read_only })
}

#[async_trait]
impl Host for EmbeddedEngine {
    async fn foreign_containers(&self) -> Result<Vec<ForeignSummary>, EngineError> {
        self.call(EngineCall::List, LATENCY, |s, now| {
            let found = s.containers.all(now).into_iter().filter_map(|container| {
                let mounts = s.containers.created(&container.id)?.spec.mounts.iter().filter_map(foreign_mount);
                ForeignSummary::new(summary(container), mounts.collect())
            });
            Ok(found.collect())
        })
        .await
    }

    async fn foreign_settings(&self, id: &str) -> Result<Option<ForeignSettings>, EngineError> {
        self.call(EngineCall::Inspect, LATENCY, |s, _| {
            Ok(s.containers.created(id).map(|created| ForeignSettings {
                host_ports: created.ports.iter().filter(|port| port.published_port != 0).cloned().collect(),
                restarts_always: s.host.restarting_always.contains(id),
                started_at: None,
                variables: ForeignContainer::hash_variables(&created.spec.env),
                hostname: created.spec.hostname.clone(),
                image: ForeignImage { name: created.spec.image.clone(), ..ForeignImage::default() },
            }))
        })
        .await
    }

    async fn restart_unless_stopped(&self, id: &str) -> Result<(), EngineError> {
        self.call(EngineCall::Stop, LATENCY, |s, _| Ok(s.host.restarting_always.remove(id))).await.map(drop)
    }

    async fn volume_place(&self, name: &VolumeName) -> Result<Option<VolumePlace>, VolumeFailure> {
        let place = self.call(EngineCall::Volume, LATENCY, |s, _| Ok(s.volumes.place(name.as_str()))).await?;
        Ok(place.map(|place| {
            let own = (!place.is_shared).then(|| format!("{VOLUMES_DIR}{name}"));
            VolumePlace { directory: place.directory.or(own), ..place }
        }))
    }

    async fn volume_bind(
        &self,
        name: &VolumeName,
        directory: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), VolumeFailure> {
        let bind = self.call(EngineCall::Volume, LATENCY, |s, _| {
            s.volumes.bind(name.as_str(), directory, labels, s.host.content(directory).unwrap_or_default());
            Ok(())
        });
        Ok(bind.await?)
    }

    async fn examine_paths(&self, paths: &BTreeSet<String>) -> BTreeMap<String, FoundData> {
        let found = paths.iter().filter_map(|path| {
            let writes = match path.strip_prefix(VOLUMES_DIR) {
                Some(volume) => self.volume_content(volume)?,
                None => self.inner.with(|s, _| s.host.paths.get(Path::new(path)).cloned())??,
            };
            Some((path.clone(), FoundData { has_data: !writes.is_empty(), ..FoundData::default() }))
        });
        found.collect()
    }

    /// There are no symbolic links.
    async fn resolve_paths(&self, _paths: &BTreeSet<String>) -> BTreeMap<String, PathBuf> {
        BTreeMap::new()
    }
}
