//! A Docker Engine, through bollard.

mod create;
mod describe;
mod exec;
mod logs;
mod networks;
mod observe;
mod plugins;
mod pull;
mod raw;
mod remount;
mod sockets;
mod tmpfs;

use crate::{
    ContainerEvent, ContainerState, ContainerSummary, Engine, EngineError, HostFiles, LogChunk, LogOptions,
    NewContainer,
};
use async_trait::async_trait;
use bollard::errors::Error as Bollard;
use bollard::models::SystemInfo;
use bollard::query_parameters as query;
use bollard::{API_DEFAULT_VERSION, BollardRequest, ClientVersion, Docker};
use describe::ContainerRoot;
use futures::stream::{self, BoxStream, StreamExt as _};
use model::{GenericResource, NodeDescription};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Oldest API version that has all we need (Docker 20.10).
const MIN_API_VERSION: ClientVersion = ClientVersion { major_version: 1, minor_version: 41 };
/// Running containers that are asked how long they have been there.
const MAX_INSPECTED_CONTAINERS: usize = 8;
/// For calls that only read.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// For calls that change something.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// For creating and starting containers. Creating copies an image's files into volumes, starting waits for mounts: the engine says
/// nothing meanwhile, and as long as it holds the connection open it works. Newer ones give up what their caller gave up.
const CREATE_START_TIMEOUT: Duration = Duration::from_secs(3600);
/// What the engine gets beyond the grace period to kill a container and answer.
const STOP_MARGIN: Duration = Duration::from_secs(20);
/// bollard's own timeout is switched off with this: each call has one of ours.
const NO_TIMEOUT_SECS: u64 = 24 * 3600;

/// How to reach a Docker Engine, and how to treat it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerOptions {
    /// `unix:///path`, an absolute path, or `tcp://host:port` (without TLS).
    pub host: String,
    /// Docker's `DOCKER_SERVICE_PREFER_OFFLINE_IMAGE`: an image that is there is not asked for again.
    pub prefer_offline_images: bool,
    /// Where files for containers that must never be on a disk are kept (secrets and configs): a tmpfs is mounted in it for
    /// each node.
    pub run_dir: PathBuf,
    /// What its machine has beyond CPU and memory, besides what the engine itself says of that.
    pub generic: Vec<GenericResource>,
    /// Docker's `config.json` with the node's own registry logins, for pulls that a registry rejects.
    pub docker_config: Option<PathBuf>,
}

/// A Docker Engine. Connects at the first call. What was learned of it (the API version) is forgotten when it is lost, and when a
/// stream of its events ends: another version may have taken its place, with no connection refused meanwhile when systemd holds
/// the socket. `describe` asks whether it is reachable. Clones are one engine.
#[derive(Debug, Clone)]
pub struct DockerEngine {
    endpoint: Endpoint,
    prefer_offline_images: bool,
    run_dir: PathBuf,
    generic: Vec<GenericResource>,
    docker_config: Option<PathBuf>,
    client: Arc<Mutex<Option<Docker>>>,
    /// By its last description.
    root: Arc<Mutex<Option<ContainerRoot>>>,
    /// See [`crate::Networks::mapped_hosts_dir`].
    mapped_hosts_dir: Arc<Mutex<Option<std::path::PathBuf>>>,
    pulls: Arc<pull::RecentPulls>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Endpoint {
    Unix(String),
    Tcp(String),
}

/// A Docker host that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a Docker host: give unix:///path/to/docker.sock, an absolute path, or tcp://host:port")]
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
    /// An engine at this host. Does not connect yet.
    pub fn new(options: &DockerOptions) -> Result<DockerEngine, InvalidDockerHost> {
        Ok(DockerEngine {
            endpoint: options.host.parse()?,
            prefer_offline_images: options.prefer_offline_images,
            run_dir: options.run_dir.clone(),
            generic: options.generic.clone(),
            docker_config: options.docker_config.clone(),
            client: Arc::default(),
            root: Arc::default(),
            mapped_hosts_dir: Arc::default(),
            pulls: Arc::default(),
        })
    }

    /// Where the engine is, as a URL.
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
        .map_err(|e| self.error("answer", READ_TIMEOUT, e))?;
        let client = self.call_with_timeout("say its version", READ_TIMEOUT, client.negotiate_version()).await?;
        let version = client.client_version();
        if version < MIN_API_VERSION {
            return Err(EngineError::Rejected(format!(
                "the Docker Engine at {} speaks API version {version}; {MIN_API_VERSION} (Docker 20.10) or newer is needed",
                self.endpoint
            )));
        }
        // bollard leaves the version out of its paths, which means the newest that the engine has.
        let client = client.with_request_modifier(move |request| versioned(request, version));
        *self.client.lock() = Some(client.clone());
        Ok(client)
    }

    /// Who the root of its containers is on this machine.
    async fn root(&self) -> Result<ContainerRoot, EngineError> {
        if let Some(cached) = *self.root.lock() {
            return Ok(cached);
        }
        let client = self.client().await?;
        let info = self.call_with_timeout("describe itself", READ_TIMEOUT, client.info()).await?;
        Ok(self.cache_root(&info))
    }

    /// Returns the volumes, given with their drivers, whose data is not on this node's disk. A volume that existed before its
    /// service has options that only the engine knows.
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
                    // The container has just been removed, and the volume after it.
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

    /// Whether a container runs that was there before this one ended: an engine stops all of them, or none.
    async fn is_outlived(&self, client: &Docker, id: &str) -> bool {
        let state = async |id: &str| {
            let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
            self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await.ok()?.state
        };
        let Some(ended) = state(id).await.and_then(|state| state.finished_at) else { return false };
        let call = client.list_containers(None::<query::ListContainersOptions>);
        let running = self.call_with_timeout("list containers", READ_TIMEOUT, call).await.unwrap_or_default();
        // The oldest come last.
        for other in running.iter().rev().filter_map(|other| other.id.as_deref()).take(MAX_INSPECTED_CONTAINERS) {
            if state(other).await.and_then(|state| state.started_at).is_some_and(|started| started < ended) {
                return true;
            }
        }
        false
    }

    fn cache_root(&self, info: &SystemInfo) -> ContainerRoot {
        *self.root.lock().insert(ContainerRoot::from_info(info))
    }

    /// Runs one call with a timeout, and its error in our terms.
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

    /// An error in our terms, by status code where the engine answered. A lost connection is negotiated anew.
    fn error(&self, call: &'static str, after: Duration, error: Bollard) -> EngineError {
        match error {
            Bollard::DockerResponseServerError { status_code, message } => {
                self.status_error(status_code, message.trim().to_owned())
            }
            Bollard::DockerStreamError { error } => EngineError::Failed(error.trim().to_owned()),
            Bollard::RequestTimeoutError => EngineError::Timeout { call, after },
            Bollard::SocketNotFoundError(_) => self.unreachable("no such socket".into()),
            e @ (Bollard::HyperLegacyError { .. } | Bollard::HyperResponseError { .. } | Bollard::IOError { .. }) => {
                self.unreachable(root_cause(&e))
            }
            e => EngineError::Failed(format!(
                "cannot understand what the Docker Engine answered when asked to {call}: {e}"
            )),
        }
    }

    /// An error status in our terms. An engine that does not speak the version that was negotiated is another one than before.
    fn status_error(&self, status: u16, message: String) -> EngineError {
        let other_version = status == 400 && message.starts_with("client version ");
        if other_version { self.unreachable(message) } else { error_from_status(status, message) }
    }

    fn unreachable(&self, reason: String) -> EngineError {
        *self.client.lock() = None;
        EngineError::Unreachable { endpoint: self.endpoint.to_string(), reason }
    }
}

/// The request with the API version in its path.
fn versioned(mut request: BollardRequest, version: ClientVersion) -> BollardRequest {
    let mut parts = request.uri().clone().into_parts();
    let path = parts.path_and_query.as_ref().map_or("/", |p| p.as_str());
    parts.path_and_query = format!("/v{version}{path}").parse().ok();
    // Both were valid before.
    if let Ok(uri) = http::Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    request
}

/// What an error status of the engine's means.
fn error_from_status(status: u16, message: String) -> EngineError {
    match status {
        404 => EngineError::NotFound(message),
        409 => EngineError::Conflict(message),
        400..=499 | 501 => EngineError::Rejected(message),
        _ => EngineError::Failed(message),
    }
}

/// Whether a container's name is taken (moby daemon/errors.go, `nameConflictError`). A volume that another driver has
/// is a conflict as well, and one that time does not solve.
fn is_name_taken(conflict: &str) -> bool {
    conflict.contains("The container name")
}

/// The innermost error: the outer ones of an HTTP client say only that something failed.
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
        let info = self.call_with_timeout("describe itself", READ_TIMEOUT, client.info()).await?;
        Ok(!matches!(info.swarm.and_then(|swarm| swarm.local_node_state), None | Some(EMPTY | INACTIVE)))
    }

    async fn describe(&self) -> Result<NodeDescription, EngineError> {
        let client = self.client().await?;
        let info = self.call_with_timeout("describe itself", READ_TIMEOUT, client.info()).await?;
        self.cache_root(&info);
        *self.mapped_hosts_dir.lock() = networks::mapped_hosts_dir(&info);
        Ok(describe::node_description(info, self.enabled_plugins().await?, &self.generic))
    }

    async fn pull(&self, image: &str, registry_auth: Option<&str>) -> Result<(), EngineError> {
        self.pull_image(image, registry_auth).await
    }

    async fn create(&self, container: &NewContainer) -> Result<String, EngineError> {
        let client = self.client().await?;
        let body = create::create_body(container, client.client_version())?;
        let options = query::CreateContainerOptionsBuilder::new().name(&container.name).build();
        let call = client.create_container(Some(options), body);
        let created = match self.call_with_timeout("create a container", CREATE_START_TIMEOUT, call).await {
            // The engine reserves the name first and shows the container last (moby daemon/create.go).
            Err(EngineError::Conflict(message))
                if is_name_taken(&message) && self.inspect(&container.name).await?.is_none() =>
            {
                return Err(EngineError::Busy(format!("the engine is still creating the container: {message}")));
            }
            created => created?,
        };
        for warning in created.warnings {
            tracing::warn!(container = container.name, "the engine warns: {warning}");
        }
        Ok(created.id)
    }

    async fn start(&self, id: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        // "Not modified" (it runs already) is a success for bollard too.
        self.call_with_timeout(
            "start a container",
            CREATE_START_TIMEOUT,
            client.start_container(id, None::<query::StartContainerOptions>),
        )
        .await
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), EngineError> {
        let client = self.client().await?;
        let secs = i32::try_from(grace.as_millis().div_ceil(1000)).unwrap_or(i32::MAX);
        let options = query::StopContainerOptionsBuilder::new().t(secs).build();
        let call = client.stop_container(id, Some(options));
        match self.call_with_timeout("stop a container", grace.saturating_add(STOP_MARGIN), call).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            done => done,
        }
    }

    async fn remove(&self, id: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = query::RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        match self
            .call_with_timeout("remove a container", WRITE_TIMEOUT, client.remove_container(id, Some(options)))
            .await
        {
            Err(EngineError::NotFound(_)) => Ok(()),
            // "removal of container … is already in progress": not done yet, and not refused either.
            Err(EngineError::Conflict(message)) => Err(EngineError::Failed(message)),
            done => done,
        }
    }

    async fn inspect(&self, id: &str) -> Result<Option<ContainerState>, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
        match self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await {
            Ok(response) => {
                let non_local_volumes = self.non_local_volumes(&client, observe::named_volumes(&response)).await?;
                Ok(Some(ContainerState { non_local_volumes, ..observe::state(response) }))
            }
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    async fn exited_on_its_own(&self, id: &str) -> Result<bool, EngineError> {
        let client = self.client().await?;
        let info = self.call_with_timeout("say its time", READ_TIMEOUT, client.info()).await?;
        let Some(now) = info.system_time.as_deref().and_then(observe::unix_seconds) else { return Ok(false) };
        let ends = self
            .call_with_timeout("tell its past events", READ_TIMEOUT, observe::exit_events(&client, id, &now))
            .await?;
        // After a crash it stops what still runs as soon as it is back, and remembers that.
        if ends.iter().any(|action| action == "stop") {
            return Ok(false);
        }
        // It remembers a few hundred events: health checks alone may have filled that since.
        Ok(!ends.is_empty() || self.is_outlived(&client, id).await)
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
        // bollard sends the request when the stream is first polled; the engine's own time of now closes the gap.
        let info = self.call_with_timeout("say its time", READ_TIMEOUT, client.info()).await?;
        self.cache_root(&info);
        let since = info.system_time.as_deref().and_then(observe::unix_seconds);
        let cached = Arc::clone(&self.client);
        let reset_client = stream::once(async move { *cached.lock() = None }).filter_map(|()| std::future::ready(None));
        Ok(observe::events(&client, label, since).chain(reset_client).boxed())
    }

    async fn logs(
        &self,
        id: &str,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<LogChunk, EngineError>>, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(id, None::<query::InspectContainerOptions>);
        let container = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
        let tty = container.config.and_then(|c| c.tty).unwrap_or_default();
        let id = container.id.unwrap_or_default();
        Ok(logs::stream(self.endpoint.clone(), client.client_version(), exec::path_segment(&id)?, tty, options))
    }

    async fn log_details(&self, id: &str) -> Result<BTreeMap<String, String>, EngineError> {
        self.read_log_details(id).await
    }

    async fn signal(&self, id: &str, signal: &str) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = query::KillContainerOptionsBuilder::new().signal(signal).build();
        self.call_with_timeout("signal a container", READ_TIMEOUT, client.kill_container(id, Some(options))).await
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
            "cannot reach the container engine at unix:///nowhere/docker.sock: no such socket; is it running?"
        );
        assert!(error.is_unavailable());
    }
}
