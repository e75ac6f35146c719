//! The [`Host`] implementation for Docker.

use super::{changes, host_dir, keeper, mark, probes, threads};
use crate::data_search::can_bind;
use crate::docker::file_link;
use crate::docker::{DockerEngine, Endpoint, READ_TIMEOUT, WRITE_TIMEOUT, observe};
use crate::{EngineError, ForeignSettings, ForeignSummary, Host, VolumePlace, bind_options};
use async_trait::async_trait;
use bollard::models::{
    ContainerUpdateBody, MountPoint, PortMap, RestartPolicy, RestartPolicyNameEnum as Policy, VolumeCreateRequest,
};
use bollard::query_parameters as query;
use futures::{StreamExt as _, stream};
use model::{
    ForeignImage, ForeignMount, FoundData, Mount, MountKind, PortConfig, Protocol, PublishMode, Timestamp,
    VolumeFailure, VolumeName,
};
use probes::{MountTable, Probe};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The time after which the file systems that have not answered count as hung. Managers wait for at least 3 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_PROBES: usize = 32;

/// The part of the engine's host that this process sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum View {
    All,
    /// This process runs in a container, which may mount some of the host's directories.
    Mounts,
    Nothing,
}

// === impl DockerEngine ===

impl DockerEngine {
    /// Returns true if this process sees the same files at this path as the engine.
    pub(super) async fn sees(&self, path: &Path) -> bool {
        match self.view().await {
            View::All => true,
            View::Mounts => MountTable::read().await.is_mounted(path),
            View::Nothing => false,
        }
    }

    /// Returns true if this process sees all these host paths, and they are on the host's own disks.
    async fn are_local(&self, paths: impl IntoIterator<Item = impl AsRef<Path>>) -> bool {
        let (view, mounts) = (self.view().await, MountTable::read().await);
        let is_local = |path: &Path| {
            (view == View::All || view == View::Mounts && mounts.is_mounted(path)) && !mounts.is_shared(path)
        };
        paths.into_iter().all(|path| is_local(path.as_ref()))
    }

    #[allow(clippy::disallowed_methods)] // this crate is the I/O boundary to the engine
    async fn view(&self) -> View {
        let Endpoint::Unix(path) = &self.endpoint else { return View::Nothing };
        // A connection to a Unix socket never waits. The peer's process ID is 0 if it is outside this PID namespace.
        let peer = tokio::net::UnixStream::connect(path).await.and_then(|socket| socket.peer_cred());
        if peer.is_ok_and(|peer| peer.pid() == Some(0)) { View::Mounts } else { View::All }
    }

    /// Describes a path, unless it is known not to exist. The engine has the last word on that.
    async fn examine_path(
        &self,
        path: String,
        view: View,
        mounts: &MountTable,
        deadline: Instant,
    ) -> Option<(String, FoundData)> {
        let unknown =
            FoundData { has_data: true, is_shared: mounts.is_shared(Path::new(&path)), ..FoundData::default() };
        // The mount table is evidence for a network file system, even a hung one.
        let unanswered = FoundData { is_unanswered: !unknown.is_shared, ..unknown.clone() };
        let is_visible = view == View::All || view == View::Mounts && mounts.is_mounted(Path::new(&path));
        let probe = if is_visible { probes::run(&path, true, deadline).await } else { Some(Probe::Unreadable) };
        // The engine would hang on this path too.
        let Some(probe) = probe else { return Some((path, unanswered)) };

        let exists = timeout_at(deadline, can_bind(self, &path)).await.ok().and_then(Result::ok);
        match (probe, exists) {
            // The engine may have other reasons to reject the check, so data that this process sees always counts.
            (Probe::Found(resolved, found), exists) if found.has_data || exists != Some(false) => {
                let (is_shared, mount_points) = (mounts.is_shared(&resolved), mounts.below(&resolved));
                Some((path, FoundData { is_shared, mount_points, ..found }))
            }
            (_, Some(false)) | (Probe::Missing, None) => None,
            (_, None) => Some((path, unanswered)),
            (_, Some(true)) => Some((path, unknown)),
        }
    }
}

fn foreign_mount(mount: MountPoint) -> Option<ForeignMount> {
    let (kind, source) = match mount.typ.as_deref()? {
        "bind" => (MountKind::Bind, mount.source?),
        "volume" => (MountKind::Volume, mount.name?),
        _ => return None,
    };
    Some(ForeignMount { kind, source, target: mount.destination?, read_only: mount.rw == Some(false) })
}

fn host_ports(bindings: PortMap) -> Vec<PortConfig> {
    let (bindings, mut ports): (BTreeMap<_, _>, _) = (bindings.into_iter().collect::<BTreeMap<_, _>>(), Vec::new());
    for (key, bindings) in bindings {
        let (target, protocol) = key.split_once('/').unwrap_or((&key, "tcp"));
        let protocol = [Protocol::Udp, Protocol::Sctp].into_iter().find(|known| known.as_str() == protocol);
        ports.extend(bindings.into_iter().flatten().filter_map(|binding| {
            Some(PortConfig {
                protocol: protocol.unwrap_or(Protocol::Tcp),
                target_port: target.parse().ok()?,
                published_port: binding.host_port?.parse().ok().filter(|port: &u16| *port != 0)?,
                mode: PublishMode::Host,
                host_ips: binding.host_ip.iter().filter_map(|ip| ip.parse().ok()).collect(),
                name: String::new(),
                allow_from: Vec::new(),
            })
        }));
    }
    ports
}

#[async_trait]
impl Host for DockerEngine {
    async fn foreign_containers(&self) -> Result<Vec<ForeignSummary>, EngineError> {
        let mut found = Vec::new();
        for mut listed in self.list_all_containers().await? {
            let mut mounts: Vec<_> = listed.mounts.take().into_iter().flatten().filter_map(foreign_mount).collect();
            mounts.sort_by(|a, b| a.target.cmp(&b.target));
            let networks = listed.network_settings.take().and_then(|settings| settings.networks).unwrap_or_default();
            let listed = observe::summary(listed);
            if !listed.labels.contains_key(keeper::VOLUME_LABEL)
                && !listed.labels.contains_key(super::compose_guard::SERVICE_LABEL)
                && let Some(mut summary) = ForeignSummary::new(listed, mounts)
            {
                summary.container.networks = networks.into_keys().collect();
                found.push(summary);
            }
        }
        found.sort_by(|a: &ForeignSummary, b| a.container.name.cmp(&b.container.name));
        Ok(found)
    }

    async fn foreign_settings(&self, id: &str) -> Result<Option<ForeignSettings>, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
        let found = match self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await {
            Err(EngineError::NotFound(_)) => return Ok(None),
            found => found?,
        };
        let (host, config) = (found.host_config.unwrap_or_default(), found.config.unwrap_or_default());
        // A container that has never run has a start time before 1970.
        let times = [found.state.and_then(|state| state.started_at), found.created];
        let started_at = times.iter().flatten().find_map(|text| observe::since_epoch(text)).map(Timestamp::from_unix);
        let (name, image_id) = (config.image.unwrap_or_default(), found.image.unwrap_or_default());
        Ok(Some(ForeignSettings {
            host_ports: host.port_bindings.map(host_ports).unwrap_or_default(),
            restarts_always: host.restart_policy.is_some_and(|policy| policy.name == Some(Policy::ALWAYS)),
            started_at,
            variables: model::ForeignContainer::hash_variables(&config.env.unwrap_or_default()),
            hostname: config.hostname.unwrap_or_default(),
            image: ForeignImage { name, id: image_id, ..ForeignImage::default() },
        }))
    }

    async fn guard_compose_services(
        &self,
        owner: &str,
        services: &BTreeMap<model::ServiceName, Option<String>>,
    ) -> Result<(), EngineError> {
        super::compose_guard::apply(self, owner, services).await
    }

    async fn restart_unless_stopped(&self, id: &str) -> Result<(), EngineError> {
        let restart_policy = Some(RestartPolicy { name: Some(Policy::UNLESS_STOPPED), maximum_retry_count: None });
        let client = self.client().await?;
        let call =
            client.update_container(id, ContainerUpdateBody { restart_policy, ..ContainerUpdateBody::default() });
        match self.call_with_timeout("update a container", WRITE_TIMEOUT, call).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            done => done,
        }
    }

    async fn volume_place(&self, name: &VolumeName) -> Result<Option<VolumePlace>, VolumeFailure> {
        Ok(self.inspect_volume(name).await?.map(|volume| VolumePlace {
            directory: host_dir(&volume).map(|dir| dir.display().to_string()),
            is_shared: !Mount::is_on_local_disk(
                &volume.driver,
                &volume.options.into_iter().collect::<BTreeMap<_, _>>(),
            ),
            labels: volume.labels.into_iter().collect(),
        }))
    }

    async fn volume_bind(
        &self,
        name: &VolumeName,
        directory: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), VolumeFailure> {
        let request = VolumeCreateRequest {
            name: Some(name.to_string()),
            driver: Some("local".into()),
            driver_opts: Some(bind_options(directory).into_iter().collect()),
            labels: Some(labels.clone().into_iter().collect()),
            ..VolumeCreateRequest::default()
        };
        let client = self.client().await?;
        self.call_with_timeout("create a volume", WRITE_TIMEOUT, client.create_volume(request)).await?;
        Ok(())
    }

    async fn link_file(&self, file: &str) -> Result<String, VolumeFailure> {
        // This fails unless the daemon sees the engine's host.
        self.volumes_dir().await?;
        let file = file.to_owned();
        threads::blocking(&crate::VolumeWork::default(), move |_| file_link::link(&file)).await
    }

    async fn path_mark(&self, path: &str) -> Option<Timestamp> {
        if self.are_local([path]).await { mark::read_of_path(path).await } else { None }
    }

    async fn set_path_mark(&self, path: &str, mark: Timestamp) {
        if self.are_local([path]).await {
            mark::write_of_path(path, mark).await;
        }
    }

    async fn examine_paths(&self, paths: &BTreeSet<String>) -> BTreeMap<String, FoundData> {
        let view = self.view().await;
        let mounts = if view == View::Nothing { MountTable::default() } else { MountTable::read().await };
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let found = stream::iter(paths.clone()).map(|path| self.examine_path(path, view, &mounts, deadline));
        found.buffer_unordered(MAX_CONCURRENT_PROBES).collect::<Vec<_>>().await.into_iter().flatten().collect()
    }

    async fn are_unchanged_since(&self, paths: &BTreeSet<String>, since: Timestamp) -> bool {
        // Another host's clock stamps the files of a network file system.
        self.are_local(paths).await && changes::are_unchanged(paths, since).await
    }

    async fn resolve_paths(&self, paths: &BTreeSet<String>) -> BTreeMap<String, PathBuf> {
        if let Endpoint::Tcp(_) = self.endpoint {
            return BTreeMap::new();
        }
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let found = stream::iter(paths.clone()).map(|path| async move {
            let Probe::Found(resolved, _) = probes::run(&path, false, deadline).await? else { return None };
            Some((path, resolved))
        });
        found.buffer_unordered(MAX_CONCURRENT_PROBES).collect::<Vec<_>>().await.into_iter().flatten().collect()
    }
}
