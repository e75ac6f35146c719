//! The [`Engine`] implementation for Docker, based on bollard.

mod archive;
mod companions;
mod connect;
mod create;
mod describe;
mod exec;
mod file_link;
mod foreign_use;
mod images;
mod kernel_counters;
mod log_rotation;
mod logs;
mod networks;
mod observe;
mod plugins;
mod pull;
mod raw;
pub(crate) mod registry;
mod remount;
mod sockets;
mod start_check;
pub(crate) mod suspension;
mod thread;
mod tmpfs;
mod usage;
mod volumes;

use crate::{
    ContainerEvent, ContainerState, ContainerSummary, Engine, EngineError, HostFiles, LogChunk, LogOptions,
    NewContainer,
};
use async_trait::async_trait;
use bollard::errors::Error as Bollard;
use bollard::models::SystemInfo;
use bollard::query_parameters as query;
use bollard::{API_DEFAULT_VERSION, ClientVersion, Docker};
use describe::ContainerRoot;
use futures::stream::{self, BoxStream, StreamExt as _};
use model::{GenericResource, NodeDescription};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The oldest supported API version (Docker 20.10).
const MIN_API_VERSION: ClientVersion = ClientVersion { major_version: 1, minor_version: 41 };
/// Maximum number of running containers whose start time `is_outlived` inspects.
const MAX_INSPECTED_CONTAINERS: usize = 8;
/// Timeout for read-only calls.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for calls that change state.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for creating and starting containers. It is long because the engine sends nothing while it copies image
/// files into volumes or waits for mounts. As long as the connection is open, the engine is still working. A timeout
/// closes the connection, which makes newer engines abort the operation.
const CREATE_START_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time beyond the grace period for the engine to kill a container and respond.
const STOP_MARGIN: Duration = Duration::from_secs(20);
/// Effectively disables bollard's timeout, because each call has its own.
const NO_TIMEOUT_SECS: u64 = 24 * 3600;

/// Configuration of a [`DockerEngine`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerOptions {
    /// `unix:///path`, an absolute path, or `tcp://host:port` (without TLS).
    pub host: String,
    /// Docker's `DOCKER_SERVICE_PREFER_OFFLINE_IMAGE`: do not pull an image that is already present.
    pub prefer_offline_images: bool,
    /// Directory for files that must never reach a disk (secrets and configs). Each node mounts a tmpfs below it.
    pub run_dir: PathBuf,
    /// Generic resources of the host, in addition to those that the engine reports.
    pub generic: Vec<GenericResource>,
    /// Path of Docker's `config.json`, which holds the node's own registry logins. They are tried when a registry
    /// rejects a pull.
    pub docker_config: Option<PathBuf>,
    /// The command that calls [`crate::run_watchdog`] with the file that is appended to it. Without one, the engine cannot
    /// suspend containers.
    pub watchdog: Vec<std::ffi::OsString>,
}

/// A client for a Docker Engine. It connects on the first call, and clones share their state.
///
/// The negotiated API version is discarded when the connection fails or an event stream ends, because the engine may
/// have been replaced by another version. With systemd socket activation, connections succeed even while the engine
/// restarts, so the end of the event stream may be the only sign of a restart. Use `describe` to check reachability.
#[derive(Debug, Clone)]
pub struct DockerEngine {
    endpoint: Endpoint,
    prefer_offline_images: bool,
    run_dir: PathBuf,
    generic: Vec<GenericResource>,
    docker_config: Option<PathBuf>,
    client: Arc<Mutex<Option<Docker>>>,
    /// The host user and group that root in a container maps to, cached from the most recent system info.
    root: Arc<Mutex<Option<ContainerRoot>>>,
    /// See [`crate::Networks::hosts_dir`].
    hosts_dir: Arc<Mutex<Option<std::path::PathBuf>>>,
    pulls: Arc<pull::RecentPulls>,
    registry_settings: Arc<registry::SettingsCache>,
    /// The results of probing the engine's log options on this connection.
    missing_rotation: Arc<Mutex<log_rotation::MissingOptions>>,
    /// The lock of the container creation that adds to `missing_rotation`.
    logging_probe: Arc<tokio::sync::Mutex<()>>,
    /// The directories whose free space is measured. `None` if they are not known for this connection.
    data_dirs: Arc<Mutex<Option<Vec<PathBuf>>>>,
    /// Each backup holds a read lock while it has paused containers.
    freezes: Arc<tokio::sync::RwLock<()>>,
    /// Held for the duration of a freeze.
    freezer: Arc<tokio::sync::Mutex<()>>,
    /// The Unix times of each container's latest freezes.
    frozen_periods: Arc<Mutex<BTreeMap<String, Vec<std::ops::Range<Duration>>>>>,
    captures: Arc<volumes::Captures>,
    watchdog: Vec<std::ffi::OsString>,
    suspension: Arc<Mutex<suspension::State>>,
    /// The last point of each series.
    parents: Arc<Mutex<BTreeMap<PointSeries, restic::Parent>>>,
    /// The services that Compose may not start.
    guarded: Arc<Mutex<Vec<model::ServiceName>>>,
}

/// The location of a repository, a swarm, and the volumes that it backs up together.
type PointSeries = (String, model::ClusterId, Vec<model::VolumeName>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Endpoint {
    Unix(String),
    Tcp(String),
}

/// The error for a malformed Docker host address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid Docker host `{0}`: use unix:///path/to/docker.sock, an absolute path, or tcp://host:port")]
pub struct InvalidDockerHost(pub String);

// === impl DockerOptions ===

impl Default for DockerOptions {
    fn default() -> Self {
        DockerOptions {
            host: "unix:///var/run/docker.sock".into(),
            prefer_offline_images: false,
            run_dir: "/run/swarmlite".into(),
            generic: Vec::new(),
            docker_config: None,
            watchdog: Vec::new(),
        }
    }
}

// === impl Endpoint ===

impl std::str::FromStr for Endpoint {
    type Err = InvalidDockerHost;
    fn from_str(host: &str) -> Result<Self, InvalidDockerHost> {
        let invalid = || InvalidDockerHost(host.chars().take(200).collect());
        if let Some(address) = host.strip_prefix("tcp://").or_else(|| host.strip_prefix("http://")) {
            let (name, port) = address.trim_end_matches('/').rsplit_once(':').ok_or_else(invalid)?;
            let port: u16 = port.parse().map_err(|_| invalid())?;
            let clean = !name.is_empty() && !name.contains(['/', '@', '?', '#', ' ']);
            return if clean { Ok(Endpoint::Tcp(format!("tcp://{name}:{port}"))) } else { Err(invalid()) };
        }
        let path = host.strip_prefix("unix://").unwrap_or(host);
        if path.starts_with('/') && path.len() > 1 { Ok(Endpoint::Unix(path.to_owned())) } else { Err(invalid()) }
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Endpoint::Unix(path) => write!(f, "unix://{path}"),
            Endpoint::Tcp(address) => f.write_str(address),
        }
    }
}

// === impl DockerEngine ===

impl DockerEngine {
    /// Creates a client without connecting to the engine.
    pub fn new(options: &DockerOptions) -> Result<DockerEngine, InvalidDockerHost> {
        Ok(DockerEngine {
            endpoint: options.host.parse()?,
            prefer_offline_images: options.prefer_offline_images,
            run_dir: options.run_dir.clone(),
            generic: options.generic.clone(),
            docker_config: options.docker_config.clone(),
            client: Arc::default(),
            root: Arc::default(),
            hosts_dir: Arc::default(),
            pulls: Arc::default(),
            registry_settings: Arc::default(),
            missing_rotation: Arc::default(),
            logging_probe: Arc::default(),
            data_dirs: Arc::default(),
            freezes: Arc::default(),
            freezer: Arc::default(),
            frozen_periods: Arc::default(),
            captures: Arc::default(),
            watchdog: options.watchdog.clone(),
            suspension: Arc::default(),
            parents: Arc::default(),
            guarded: Arc::default(),
        })
    }

    /// Returns the engine's address as a URL.
    pub fn endpoint(&self) -> String {
        self.endpoint.to_string()
    }

    async fn client(&self) -> Result<Docker, EngineError> {
        if let Some(client) = self.client.lock().clone() {
            return Ok(client);
        }
        let client = match &self.endpoint {
            Endpoint::Unix(path) => Docker::connect_with_unix(path, NO_TIMEOUT_SECS, API_DEFAULT_VERSION),
            Endpoint::Tcp(address) => Docker::connect_with_http(address, NO_TIMEOUT_SECS, API_DEFAULT_VERSION),
        }
        .map_err(|e| self.error("accept a connection", READ_TIMEOUT, e))?;
        let client = self.call_with_timeout("report its version", READ_TIMEOUT, client.negotiate_version()).await?;
        let version = client.client_version();
        if version < MIN_API_VERSION {
            return Err(EngineError::Rejected(format!(
                "the Docker Engine at {} has API version {version}; upgrade it to Docker 20.10 \
                 (API {MIN_API_VERSION}) or newer",
                self.endpoint
            )));
        }
        // The engine may have restarted with another configuration.
        self.missing_rotation.lock().clear();
        *self.data_dirs.lock() = None;
        *self.client.lock() = Some(client.clone());
        Ok(client)
    }

    /// Returns the host user and group that root in a container maps to.
    async fn root(&self) -> Result<ContainerRoot, EngineError> {
        if let Some(cached) = *self.root.lock() {
            return Ok(cached);
        }
        let client = self.client().await?;
        let info = self.call_with_timeout("report system info", READ_TIMEOUT, client.info()).await?;
        Ok(self.cache_root(&info))
    }

    /// Takes a map from volume name to driver and returns the volumes whose data is not on this node's disk. Volumes of
    /// the `local` driver are inspected, because a volume that predates the service may have driver options (such as
    /// NFS) that are not in the service spec.
    async fn non_local_volumes(
        &self,
        client: &Docker,
        volumes: BTreeMap<String, String>,
    ) -> Result<Vec<String>, EngineError> {
        let mut non_local = Vec::new();
        for (name, driver) in volumes {
            let mut options = BTreeMap::new();
            if driver == "local" {
                match self.call_with_timeout("inspect a volume", READ_TIMEOUT, client.inspect_volume(&name)).await {
                    Ok(volume) => options.extend(volume.options),
                    // The container was removed after it was inspected, and its volume has been removed too.
                    Err(EngineError::NotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            if !model::Mount::is_on_local_disk(&driver, &options) {
                non_local.push(name);
            }
        }
        Ok(non_local)
    }

    /// Returns whether another container started before container `id` exited and is still running. If so, `id` was not
    /// stopped by an engine shutdown, which would have stopped the other container too. `now` is the engine's time.
    async fn is_outlived(&self, client: &Docker, id: &str, now: &str) -> bool {
        let state = async |id: &str| {
            let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
            self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await.ok()?.state
        };
        let Some(ended) = state(id).await.and_then(|state| state.finished_at) else { return false };
        // After a boot with the clock in the past, every new container seems to have started before the exit.
        if observe::is_later(&ended, now) {
            return false;
        }
        let call = client.list_containers(None::<query::ListContainersOptions>);
        let running = self.call_with_timeout("list containers", READ_TIMEOUT, call).await.unwrap_or_default();
        // The engine lists the newest container first. Reverse the list to inspect the oldest containers.
        for other in running.iter().rev().filter_map(|other| other.id.as_deref()).take(MAX_INSPECTED_CONTAINERS) {
            if state(other).await.and_then(|state| state.started_at).is_some_and(|started| started < ended) {
                return true;
            }
        }
        false
    }

    async fn create_container(&self, container: &NewContainer) -> Result<String, EngineError> {
        let client = self.client().await?;
        let mut body = create::create_body(container, client.client_version())?;
        if let Some(pause) =
            container.start_interval.filter(|_| client.client_version() >= create::START_INTERVAL_VERSION)
        {
            let image = self.inspect_image(body.image.as_deref().unwrap_or_default(), "").await?.unwrap_or_default();
            let of_image = serde_json::from_value(image["Config"]["Healthcheck"].clone()).unwrap_or_default();
            create::check_early(body.healthcheck.get_or_insert_default(), &of_image, pause);
        }
        let options = query::CreateContainerOptionsBuilder::new().name(&container.name).build();
        let call = client.create_container(Some(options), body);
        let created = match self.call_with_timeout("create a container", CREATE_START_TIMEOUT, call).await {
            // If the name is taken but no container has it, an earlier create call is still running. The engine
            // reserves the name before the container becomes visible (moby daemon/create.go).
            Err(EngineError::Conflict(message))
                if is_name_taken(&message) && self.inspect(&container.name).await?.is_none() =>
            {
                return Err(EngineError::Busy(format!(
                    "the engine is still creating the container: the name {} is already in use by an earlier request",
                    container.name
                )));
            }
            created => created?,
        };
        for warning in created.warnings {
            let names = model::secret_env::names_in(&container.labels);
            let warning = model::secret_env::hide(&warning, names, &container.spec.env);
            tracing::warn!(container = container.name, "engine warning: {warning}");
        }
        Ok(created.id)
    }

    async fn remove_container(&self, id: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = query::RemoveContainerOptionsBuilder::new().force(true).build();
        let call = client.remove_container(id, Some(options));
        match self.call_with_timeout("remove a container", WRITE_TIMEOUT, call).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            // "removal of container … is already in progress" is transient, so the caller should retry.
            Err(EngineError::Conflict(message)) => Err(EngineError::Failed(message)),
            done => done,
        }
    }

    fn cache_root(&self, info: &SystemInfo) -> ContainerRoot {
        *self.root.lock().insert(ContainerRoot::from_info(info))
    }

    /// Runs one call with a timeout and converts its error.
    async fn call_with_timeout<T>(
        &self,
        call: &'static str,
        after: Duration,
        future: impl Future<Output = Result<T, Bollard>>,
    ) -> Result<T, EngineError> {
        match tokio::time::timeout(after, future).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(e)) => Err(self.error(call, after, e)),
            Err(_) => Err(EngineError::Timeout { call, after }),
        }
    }

    /// Converts a bollard error, using the status code if the engine responded. After a connection failure, the next
    /// call renegotiates the API version.
    fn error(&self, call: &'static str, after: Duration, error: Bollard) -> EngineError {
        match error {
            Bollard::DockerResponseServerError { status_code, message } => {
                self.status_error(status_code, message.trim().to_owned())
            }
            Bollard::DockerStreamError { error } => EngineError::Failed(error.trim().to_owned()),
            e @ Bollard::InvalidRequestPathError { .. } => EngineError::Rejected(format!("cannot {call}: {e}")),
            Bollard::RequestTimeoutError => EngineError::Timeout { call, after },
            Bollard::SocketNotFoundError(_) => self.unreachable("no such socket".into()),
            e @ (Bollard::HyperLegacyError { .. } | Bollard::HyperResponseError { .. } | Bollard::IOError { .. }) => {
                self.unreachable(root_cause(&e))
            }
            e => EngineError::Failed(format!("invalid response from the Docker Engine to a request to {call}: {e}")),
        }
    }

    /// Converts an error status. If the engine rejects the negotiated API version, it has been upgraded or downgraded
    /// since the negotiation. This rejection is reported as an unreachable engine, so that the next call renegotiates
    /// the version.
    fn status_error(&self, status: u16, message: String) -> EngineError {
        let other_version = status == 400 && message.starts_with("client version ");
        if other_version { self.unreachable(message) } else { error_from_status(status, message) }
    }

    fn unreachable(&self, reason: String) -> EngineError {
        *self.client.lock() = None;
        EngineError::Unreachable { endpoint: self.endpoint.to_string(), reason }
    }
}

/// Maps an HTTP error status to an [`EngineError`].
fn error_from_status(status: u16, message: String) -> EngineError {
    match status {
        404 => EngineError::NotFound(message),
        409 => EngineError::Conflict(message),
        400..=499 | 501 => EngineError::Rejected(message),
        _ => EngineError::Failed(message),
    }
}

/// Returns whether a conflict is about the container's name (moby daemon/errors.go, `nameConflictError`). The engine
/// also reports a conflict for a volume that belongs to another driver, but a retry cannot resolve that conflict.
fn is_name_taken(conflict: &str) -> bool {
    conflict.contains("The container name")
}

/// Returns the innermost error's message, because an HTTP client's outer errors have no detail.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn label_filters(label: &str) -> BTreeMap<&'static str, Vec<String>> {
    BTreeMap::from([("label", vec![label.to_owned()])])
}

#[async_trait]
impl Engine for DockerEngine {
    async fn is_in_swarm_mode(&self) -> Result<bool, EngineError> {
        use bollard::models::LocalNodeState::{EMPTY, INACTIVE};
        let client = self.client().await?;
        let info = self.call_with_timeout("report system info", READ_TIMEOUT, client.info()).await?;
        Ok(!matches!(info.swarm.and_then(|swarm| swarm.local_node_state), None | Some(EMPTY | INACTIVE)))
    }

    async fn describe(&self) -> Result<NodeDescription, EngineError> {
        let client = self.client().await?;
        let info = self.call_with_timeout("report system info", READ_TIMEOUT, client.info()).await?;
        self.cache_root(&info);
        *self.hosts_dir.lock() = networks::hosts_dir(&info);
        Ok(describe::node_description(info, self.enabled_plugins().await?, &self.generic))
    }

    async fn pull(&self, image: &str, registry_auth: Option<&str>) -> Result<(), EngineError> {
        self.pull_image(image, registry_auth).await
    }

    async fn create(&self, container: &NewContainer) -> Result<String, EngineError> {
        if container.rotates_logs {
            self.create_with_log_rotation(container).await
        } else {
            self.create_container(container).await
        }
    }

    async fn start_obstacle(&self, container: &NewContainer) -> Result<Option<String>, EngineError> {
        start_check::obstacle(self, container).await
    }

    async fn copy_companions(&self, from: &str, to: &str) -> Result<(), EngineError> {
        self.copy_from(from, to).await
    }

    async fn has_current_companions(&self, id: &str) -> Result<bool, EngineError> {
        self.are_companions_current(id).await
    }

    async fn rename(&self, id: &str, name: &str) -> Result<(), EngineError> {
        volumes::compose_guard::rename(self, id, name).await
    }

    async fn save_companions(&self, id: &str) -> Result<(), EngineError> {
        self.save_to_volumes(id).await
    }

    async fn load_companions(&self, id: &str) -> Result<(), EngineError> {
        self.load_from_volumes(id).await
    }

    async fn start(&self, id: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        tmpfs::label_for_container(self, id).await?;
        // bollard treats "Not Modified" (already running) as success.
        let call = client.start_container(id, None::<query::StartContainerOptions>);
        self.call_with_timeout("start a container", CREATE_START_TIMEOUT, call).await.map(drop)
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), EngineError> {
        let client = self.client().await?;
        let secs = i32::try_from(grace.as_millis().div_ceil(1000)).unwrap_or(i32::MAX);
        let options = query::StopContainerOptionsBuilder::new().t(secs).build();
        let call = client.stop_container(id, Some(options));
        match self.call_with_timeout("stop a container", grace.saturating_add(STOP_MARGIN), call).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            done => done.map(drop),
        }
    }

    async fn remove(&self, id: &str) -> Result<(), EngineError> {
        self.remove_container(id).await
    }

    async fn inspect(&self, id: &str) -> Result<Option<ContainerState>, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
        match self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await {
            Ok(response) => {
                let non_local_volumes = self.non_local_volumes(&client, observe::named_volumes(&response)).await?;
                let own = response.id.as_deref().unwrap_or_default();
                let mut frozen = self.frozen_periods.lock().get(own).cloned().unwrap_or_default();
                frozen.extend(self.suspended_period(own));
                Ok(Some(ContainerState { non_local_volumes, ..observe::state_after_freeze(response, &frozen) }))
            }
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    async fn exited_on_its_own(&self, id: &str) -> Result<bool, EngineError> {
        let client = self.client().await?;
        let info = self.call_with_timeout("report its time", READ_TIMEOUT, client.info()).await?;
        let Some(now) = info.system_time.as_deref().and_then(observe::unix_seconds) else { return Ok(false) };
        let ends =
            self.call_with_timeout("list past events", READ_TIMEOUT, observe::exit_events(&client, id, &now)).await?;
        // A `stop` event means that the container did not exit on its own. This also covers an engine crash: the
        // restarted engine stops the remaining containers and records `stop` events for them.
        if ends.iter().any(|action| action == "stop") {
            return Ok(false);
        }
        // The engine keeps only a few hundred events, so health check events may have evicted the `die` event. If the
        // container has no exit event left, use `is_outlived` to rule out an engine shutdown.
        Ok(!ends.is_empty() || self.is_outlived(&client, id, info.system_time.as_deref().unwrap_or_default()).await)
    }

    async fn list(&self, label: &str) -> Result<Vec<ContainerSummary>, EngineError> {
        let client = self.client().await?;
        let filters = label_filters(label).into_iter().collect();
        let options = query::ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let found =
            self.call_with_timeout("list containers", READ_TIMEOUT, client.list_containers(Some(options))).await?;
        let mut containers: Vec<ContainerSummary> = found.into_iter().map(observe::summary).collect();
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(containers)
    }

    async fn volume_writers(&self, label: &str, volume: &str) -> Result<Vec<ContainerSummary>, EngineError> {
        let client = self.client().await?;
        let filters = label_filters(label).into_iter().chain([("volume", vec![volume.to_owned()])]).collect();
        let options = query::ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let found =
            self.call_with_timeout("list containers", READ_TIMEOUT, client.list_containers(Some(options))).await?;
        Ok(found.into_iter().filter(|c| observe::writes_to(c, volume)).map(observe::summary).collect())
    }

    async fn events(&self, label: &str) -> Result<BoxStream<'static, ContainerEvent>, EngineError> {
        let client = self.client().await?;
        // bollard does not send the request until the stream is first polled. Request all events since the engine's
        // current time, so that events before the first poll are not missed.
        let info = self.call_with_timeout("report its time", READ_TIMEOUT, client.info()).await?;
        self.cache_root(&info);
        let since = info.system_time.as_deref().and_then(observe::unix_seconds);
        let cached = Arc::clone(&self.client);
        let reset_client = stream::once(async move { *cached.lock() = None }).filter_map(|()| std::future::ready(None));
        Ok(observe::events(&client, label, since).chain(reset_client).boxed())
    }

    async fn watch_foreign_use(&self, report: &crate::ForeignUseReport<'_>) -> Result<(), EngineError> {
        foreign_use::watch(self, report).await
    }

    async fn logs(
        &self,
        id: &str,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<LogChunk, EngineError>>, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
        let container = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
        logs::stream(self.endpoint.clone(), client.client_version(), &container, options)
    }

    async fn log_details(&self, id: &str) -> Result<BTreeMap<String, String>, EngineError> {
        self.read_log_details(id).await
    }

    async fn signal(&self, id: &str, signal: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = query::KillContainerOptionsBuilder::new().signal(signal).build();
        self.call_with_timeout("signal a container", READ_TIMEOUT, client.kill_container(id, Some(options))).await
    }

    async fn containers_mounting(&self, path: &Path) -> Result<Vec<ContainerSummary>, EngineError> {
        let client = self.client().await?;
        let filters = [("volume", vec![path.display().to_string()])].into();
        let options = query::ListContainersOptionsBuilder::new().filters(&filters).build();
        let found =
            self.call_with_timeout("list containers", READ_TIMEOUT, client.list_containers(Some(options))).await?;
        Ok(found.into_iter().map(observe::summary).collect())
    }

    async fn remount(&self, id: &str, path: &Path) -> Result<(), EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
        let container = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
        match remount::BindMounts::find(container, path) {
            Some(mounted) => mounted.remount().await,
            None => Ok(()),
        }
    }

    fn files(&self) -> Arc<dyn HostFiles> {
        match &self.endpoint {
            Endpoint::Unix(_) => Arc::new(tmpfs::TmpfsFiles::for_engine(self)),
            Endpoint::Tcp(_) => Arc::new(tmpfs::RemoteEngineFiles { endpoint: self.endpoint.to_string() }),
        }
    }

    fn kind(&self) -> &'static str {
        "docker"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn engine(host: &str) -> Result<DockerEngine, InvalidDockerHost> {
        DockerEngine::new(&DockerOptions { host: host.into(), ..DockerOptions::default() })
    }

    #[test]
    fn docker_host_parses_as_socket_or_tcp_address() {
        for (host, endpoint) in [
            ("unix:///var/run/docker.sock", "unix:///var/run/docker.sock"),
            ("/run/d.sock", "unix:///run/d.sock"),
            ("tcp://127.0.0.1:2375", "tcp://127.0.0.1:2375"),
            ("tcp://[::1]:2375/", "tcp://[::1]:2375"),
        ] {
            assert_eq!(engine(host).unwrap().endpoint(), endpoint);
        }
        for bad in [
            "",
            "/",
            "unix://",
            "docker.sock",
            "tcp://",
            "tcp://host",
            "tcp://:1",
            "tcp://a:b",
            "ssh://x",
            "tcp://a/b:1",
        ] {
            assert_eq!(engine(bad).unwrap_err(), InvalidDockerHost(bad.into()));
        }
    }

    #[test]
    fn status_code_determines_error_kind() {
        let engine = engine("/nowhere").unwrap();
        let map = |status_code| {
            let message = " text\n".to_owned();
            engine.error("x", READ_TIMEOUT, Bollard::DockerResponseServerError { status_code, message })
        };
        assert_eq!(map(404), EngineError::NotFound("text".into()));
        assert_eq!(map(409), EngineError::Conflict("text".into()));
        assert_eq!(map(400), EngineError::Rejected("text".into()));
        assert_eq!(map(403), EngineError::Rejected("text".into()));
        assert_eq!(map(500), EngineError::Failed("text".into()));
        assert_eq!(map(503), EngineError::Failed("text".into()));
    }

    #[tokio::test]
    async fn unreachable_engine_error_names_the_endpoint() {
        let error = engine("/nowhere/docker.sock").unwrap().describe().await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "cannot reach the container engine at unix:///nowhere/docker.sock: no such socket; is the engine running?"
        );
        assert!(error.is_unavailable());
    }
}
