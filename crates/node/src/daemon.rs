//! The daemon: runs a [`Node`] on a real host. It locks the data directory, connects to the container engine and serves
//! the API.

mod access_socket;
pub(crate) mod api_listener;
pub(crate) mod dashboard_port;
pub(crate) mod data_dir;
pub(crate) mod data_path;
pub(crate) mod error;
mod grants;
pub(crate) mod health_port;
pub(crate) mod host_interfaces;
pub(crate) mod proxy;
mod socket_mounts;
mod ssh_keys;
pub(crate) mod supervision;

use crate::context::{NodeConfig, NodeContext, ReservingLogOpener};
use crate::daemon::api_listener::{ApiAccess, adopt_socket, bind_socket, bind_tcp, remove_socket, socket_path};
use crate::daemon::dashboard_port::DashboardPort;
use crate::daemon::data_dir::lock;
use crate::daemon::data_path::DataPathConfig;
use crate::daemon::error::DaemonError;
use crate::daemon::grants::GrantFollower;
use crate::daemon::health_port::HealthPort;
use crate::daemon::host_interfaces::HostInterfaces;
use crate::daemon::proxy::ProxyConfig;
use crate::daemon::supervision::{FaultFile, kill_when_hung, publish_faults};
use crate::node::Node;
use crate::storage::state::Layout;
use crate::threads::ManagerThreads;
use api::{EngineDial, UnixEngine};
use async_trait::async_trait;
use engine::embedded::EmbeddedOptions;
use engine::{DockerEngine, DockerOptions, EmbeddedEngine, Engine};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use model::GenericResource;
use seams::{BoxStream, Tasks};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The configuration of `swarmlite daemon`.
#[derive(Debug, Clone)]
pub struct DaemonConfig {
    /// The directory for the node's state.
    pub data_dir: PathBuf,
    /// The disk space that a manager reserves for its Raft log.
    pub raft_reserve_bytes: u64,
    /// The path of the API's Unix socket.
    pub socket: PathBuf,
    /// The socket's group and the additional listeners.
    pub access: ApiAccess,
    /// The address of the unauthenticated health port, if enabled.
    pub health_addr: Option<SocketAddr>,
    /// The control port's address, as `ip[:port]` or `interface[:port]`.
    pub listen_addr: String,
    /// The address that other nodes use, or empty to detect it.
    pub advertise_addr: String,
    /// The UDP port for gossip, on the listen address.
    pub gossip_port: u16,
    /// The UDP port of the data path, on the listen address.
    pub data_path_port: u16,
    /// Overrides the engine's host name, for running several nodes on one host.
    pub hostname: Option<String>,
    /// The host's generic resources, in addition to those that the engine reports.
    pub generic: Vec<GenericResource>,
    /// The container engine.
    pub engine: EngineChoice,
}

/// The engine that runs the containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineChoice {
    /// A Docker Engine.
    Docker {
        /// The engine's endpoint, such as `unix:///var/run/docker.sock`.
        host: String,
        /// The in-memory directory for the containers' secrets and configs.
        run_dir: PathBuf,
        /// The data path process, which runs the host's container networking. `None` for a node without swarm networks.
        data_path: Option<DataPathConfig>,
        /// The host's HTTP proxy process.
        proxy: ProxyConfig,
        /// See [`DockerOptions::watchdog`].
        watchdog: Vec<std::ffi::OsString>,
    },
    /// The embedded engine, which simulates containers in memory.
    Embedded,
}

/// The reason why the daemon is asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The containers keep running.
    Daemon,
    /// The whole host is shutting down.
    Host,
}

/// How long open API connections and the node may take to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping manager waits for in-flight API requests to finish.
const API_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a daemon until `stop` resolves. Calls `ready` once the API is serving.
pub async fn run(
    config: DaemonConfig,
    ready: impl FnOnce() + Send,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), DaemonError> {
    run_with_socket(None, config, Box::new(ready), Box::pin(stop.map(|()| Stop::Daemon))).await
}

/// Like [`run`], but serves the API on a socket from a service manager, if one is given. That socket outlives the
/// daemon, and the configured path is ignored.
pub fn run_with_socket<'a>(
    inherited: Option<UnixListener>,
    config: DaemonConfig,
    ready: Box<dyn FnOnce() + Send + 'a>,
    stop: BoxFuture<'a, Stop>,
) -> BoxFuture<'a, Result<(), DaemonError>> {
    Box::pin(async move {
        let _lock = lock(&config.data_dir)?;
        let env = seams::real::env();
        let health = HealthPort::default();
        if let Some(addr) = config.health_addr {
            health.open(addr, &*env.net).await.map_err(|source| DaemonError::HealthAddr { addr, source })?;
        }
        let (engine, engine_api) = open_engine(&config, &env).await?;
        let tasks = Tasks::new();
        // Open the TCP ports before the Unix socket, so that a failure to open a port leaves no socket file behind.
        let port = match &config.access.tcp {
            Some(tcp) => Some(bind_tcp(tcp, &env).await?),
            None => None,
        };
        let dashboard = match &config.access.dashboard {
            Some(tcp) => Some(DashboardPort::open(tcp, &env).await?),
            None => None,
        };
        let group = config.access.socket_group.as_deref();
        let own_socket = inherited.is_none().then(|| config.socket.clone());
        let served_socket = inherited.as_ref().map_or_else(|| std::path::absolute(&config.socket).ok(), socket_path);
        let api_socket = served_socket.clone().filter(|_| can_mount_socket(&config.engine));
        let listener = match inherited {
            Some(inherited) => adopt_socket(inherited, group)?,
            None => bind_socket(&config.socket, group).await?,
        };
        if let Some(path) = api_socket.clone() {
            tasks.spawn("API socket mounts", socket_mounts::refresh(engine.clone(), path));
        }
        // Networking starts before the node, because the node's containers may need networks immediately. Networking
        // stops only after the node has stopped.
        let mut dirs = vec![config.data_dir.clone()];
        let networks = match &config.engine {
            EngineChoice::Docker { host, data_path, proxy, .. } => {
                let dir = &proxy.options.dir;
                let layout = Layout::new(dir);
                for (socket, process) in
                    [(layout.networks_socket(), FaultFile::DATA_PATH), (layout.proxy_socket(), FaultFile::PROXY)]
                {
                    tasks.spawn("process watchdog", kill_when_hung(socket, FaultFile::open(dir, process)));
                }
                dirs.extend((*dir != config.data_dir).then(|| dir.clone()));
                let networks = data_path::start(host, data_path.as_ref(), &tasks).await;
                proxy::supervise(&networks, proxy.clone(), env.disk.clone(), &tasks);
                tasks.spawn(
                    "watch the engine's firewall rules",
                    crate::member::host_facts::watch_engine_rules(networks.clone()),
                );
                networks
            }
            EngineChoice::Embedded => Arc::default(),
        };
        tasks.spawn("faults", publish_faults(dirs, env.clone(), networks.last_fault.clone()));
        let remove_own_socket = || own_socket.as_deref().into_iter().for_each(remove_socket);
        let context = NodeContext {
            env,
            engine,
            engine_api,
            networks,
            interfaces: Arc::new(HostInterfaces::subscribe()),
            raft_logs: Arc::new(ReservingLogOpener { reserve_bytes: config.raft_reserve_bytes }),
            threads: ManagerThreads::real(),
            restic: Some(Arc::new(restic::Restic::new(Layout::new(&config.data_dir).backup_cache()))),
        };
        let node_config = NodeConfig {
            listen_addr: config.listen_addr,
            advertise_addr: config.advertise_addr,
            gossip_port: config.gossip_port,
            data_path_port: config.data_path_port,
            hostname: config.hostname,
            api_socket,
            ..NodeConfig::new(config.data_dir)
        };
        let node = Node::open(node_config, context).await.inspect_err(|_| remove_own_socket())?;
        health.set_node(&node);
        let api_tasks = tasks.child();
        let api = node.serve_api(Box::new(listener), &api_tasks);
        if let Some((listener, gate)) = port {
            let (api, listening) = (api.for_another_listener(), api_tasks.child());
            api_tasks
                .spawn_graceful("gated api", async move { api.serve_authenticated(listener, gate, listening).await });
        }
        if let Some(dashboard) = dashboard {
            api_tasks.spawn(
                "dashboard",
                dashboard.serve(node.clone(), api.for_another_listener(), api_tasks.child().isolated()),
            );
        }
        if let Some(path) = served_socket {
            api_tasks.spawn("grants", GrantFollower::new(&node, &api, &config.access, &path, &api_tasks).run());
        }
        ready();
        let broken = tokio::select! {
            biased;
            stop = stop => {
                if stop == Stop::Host {
                    node.hand_over().await;
                }
                None
            }
            reason = node.raft_broken() => Some(reason),
        };
        health.set_stopping();
        match &broken {
            None => tracing::info!("the daemon is stopping; this stops no container"),
            Some(reason) => {
                tracing::error!(reason, "Raft has stopped, so the daemon is stopping; this stops no container");
            }
        }
        // The API closes before the manager stops, so that new requests queue on systemd's socket until the next daemon
        // starts. Failed requests would be harmful: Traefik, for example, drops a service's routes when it cannot read
        // the service from the API.
        api_tasks.shutdown(API_DRAIN_TIMEOUT).await;
        node.shutdown().await;
        if !tasks.shutdown(SHUTDOWN_TIMEOUT).await {
            tracing::warn!("some of the daemon's background tasks did not stop in time");
        }
        remove_own_socket();
        health.close().await;
        broken.map_or(Ok(()), |reason| Err(DaemonError::Raft(reason)))
    })
}

/// Stops the containers of all tasks on this host, and waits until each has exited or used its stop grace period. The
/// daemon must not be running.
pub fn stop_tasks(config: &DaemonConfig) -> BoxFuture<'_, Result<(), DaemonError>> {
    Box::pin(async move {
        let (engine, _) = open_engine(config, &seams::real::env()).await?;
        agent::stop_tasks(&*engine).await.map_err(|source| DaemonError::Engine { source })
    })
}

/// Returns whether the engine can mount the API socket in containers. A remote engine sees another host's files.
fn can_mount_socket(engine: &EngineChoice) -> bool {
    matches!(engine, EngineChoice::Docker { host, .. } if !host.starts_with("tcp://"))
}

async fn open_engine(
    config: &DaemonConfig,
    env: &seams::Env,
) -> Result<(Arc<dyn Engine>, Option<Arc<dyn EngineDial>>), DaemonError> {
    let (engine, engine_api): (Arc<dyn Engine>, Option<Arc<dyn EngineDial>>) = match &config.engine {
        EngineChoice::Docker { host, run_dir, watchdog, .. } => {
            let prefer_offline_images = std::env::var("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE").is_ok_and(|v| v == "1");
            let (engine_host, run_dir, generic) = (host.clone(), run_dir.clone(), config.generic.clone());
            let (docker_config, watchdog) = (logins::config_path(), watchdog.clone());
            let options =
                DockerOptions { host: engine_host, prefer_offline_images, run_dir, generic, docker_config, watchdog };
            let engine = DockerEngine::new(&options)?;
            // This cannot wait for the agent, because the node may be locked.
            if let Err(error) = engine.resume_suspensions().await {
                tracing::error!(
                    "failed to start the process that suspends containers when this node's lease expires: {error}"
                );
            }
            (Arc::new(engine), Some(engine_dial(host)))
        }
        EngineChoice::Embedded => {
            let generic = config.generic.clone();
            let options =
                EmbeddedOptions { hostname: hostname(), generic, ends_with_daemon: true, ..EmbeddedOptions::default() };
            (Arc::new(EmbeddedEngine::new(options, env.clock.clone(), env.rand.clone())), None)
        }
    };
    engine.describe().await.map_err(|source| DaemonError::Engine { source })?;
    Ok((engine, engine_api))
}

/// Returns a dialer for the API of the engine at `host`, which [`DockerEngine::new`] has already validated.
fn engine_dial(host: &str) -> Arc<dyn EngineDial> {
    match host.strip_prefix("tcp://") {
        Some(addr) => Arc::new(TcpEngine(addr.to_owned())),
        None => Arc::new(UnixEngine { path: host.strip_prefix("unix://").unwrap_or(host).into() }),
    }
}

/// Dials an engine on a TCP port.
struct TcpEngine(String);

#[async_trait]
impl EngineDial for TcpEngine {
    #[allow(clippy::disallowed_methods)] // daemon only; the engine's address may be a host name
    async fn connect(&self) -> io::Result<BoxStream> {
        Ok(Box::new(tokio::net::TcpStream::connect(&self.0).await?))
    }

    fn endpoint(&self) -> String {
        format!("tcp://{}", self.0)
    }
}

#[allow(clippy::disallowed_methods)] // daemon only; reads the host name once
fn hostname() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if name.is_empty() { "localhost".into() } else { name.into() }
}
