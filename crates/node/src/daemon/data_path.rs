//! Starts and runs the node's networking: the network driver that the engine calls over a socket, and the kernel
//! configuration behind it. Both run in a separate data path process, because the engine calls the driver whenever it
//! has containers, whether or not a daemon is running.

use crate::daemon::api_listener::{bind_socket, remove_socket};
use crate::daemon::data_dir::lock_file;
use crate::daemon::error::DaemonError;
use crate::storage::state::Layout;
use agent::NodeNetworks;
use futures::future::BoxFuture;
use model::EncryptionStage;
use network::driver::AddressAllocator;
use network::driver_server;
use network::ipc::{self, DaemonSessions, DataPathConnection, DataPathLauncher, DataPathStatus, StandIn};
use network::linux::LinuxFabric;
use network::{DataPath, DesiredNetworks, Fabric, FabricError};
use seams::{Env, Tasks};
use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The prefix for the names of Swarmlite's kernel objects.
const KERNEL_NAME_PREFIX: &str = "swarmlite";
/// Lists the upstream DNS servers for names outside the swarm.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The delay after the first failed attempt to connect to the data path process. It doubles with each failure.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest delay between attempts. Each attempt may start a process, which checks the host again.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long to wait for the previous data path process to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval for checking whether the previous data path process has exited.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long shutdown waits for the engine's pending requests to the network driver. A request may be waiting for the
/// managers to allocate an IP address.
const REQUEST_DRAIN_TIMEOUT: Duration = Duration::from_secs(25);
/// How long all other work may take at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The location of a host's data path process. Nodes that share a host and its engine also share this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPathConfig {
    /// The directory for its state and for the socket that daemons connect to.
    pub dir: PathBuf,
    /// The command that starts it.
    pub command: Vec<OsString>,
}

// === Daemon side ===

/// Starts the node's networking. If that fails, the node still runs containers, tasks that need a network report the
/// reason, and the daemon keeps trying.
pub(crate) async fn start(engine: &str, config: Option<&DataPathConfig>, tasks: &Tasks) -> Arc<NodeNetworks> {
    let config = match usable_config(engine, config) {
        Ok(config) => config,
        Err(reason) => {
            tracing::warn!(
                "containers on this node cannot use swarm networks (fix the cause, then restart the daemon): {reason}"
            );
            return Arc::new(NodeNetworks { unavailable: watch::Sender::new(Some(reason)), ..NodeNetworks::default() });
        }
    };
    let (errors, fabric_error) = watch::channel(None);
    let (encryption, applied_encryption) = watch::channel(EncryptionStage::Off);
    let networks = Arc::new(NodeNetworks {
        fabric_error: Some(fabric_error),
        applied_encryption: Some(applied_encryption),
        underlay: Some(Arc::new(LinuxFabric::new(KERNEL_NAME_PREFIX, tasks.clone()))),
        ..NodeNetworks::default()
    });
    let connector = Connector {
        config,
        desired: networks.for_data_path(tasks),
        networks: networks.clone(),
        encryption,
        tasks: tasks.clone(),
    };
    let first = connector.connect().await;
    tasks.spawn("data path connection", connector.run(first, errors));
    networks
}

fn usable_config(engine: &str, config: Option<&DataPathConfig>) -> Result<DataPathConfig, String> {
    if engine.contains("://") && !engine.starts_with("unix://") {
        return Err(format!(
            "Docker Engine at {engine} may be on another host; run the swarmlite daemon on the engine's host and set \
             --docker-host to a Unix socket"
        ));
    }
    config
        .cloned()
        .ok_or_else(|| "the daemon's --network-socket setting is empty, which disables swarm networks".into())
}

/// Makes the first connection to the data path process. That connection then restores itself whenever it is lost.
struct Connector {
    config: DataPathConfig,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    networks: Arc<NodeNetworks>,
    /// The sender of [`NodeNetworks::applied_encryption`].
    encryption: watch::Sender<EncryptionStage>,
    tasks: Tasks,
}

impl Connector {
    /// Makes one attempt, and publishes whether networks are available.
    async fn connect(&self) -> Option<DataPathConnection> {
        let Connector { config, desired, networks, encryption, tasks } = self;
        let (layout, command) = (Layout::new(&config.dir), config.command.clone());
        let stand_in = stand_in(layout.networks(), desired.clone(), tasks.clone());
        let launcher =
            DataPathLauncher { socket: layout.networks_socket(), start: Box::new(move || spawn(&command)), stand_in };
        match launcher.connect(desired.clone(), networks.synced.subscribe(), networks.standalone.clone(), tasks).await {
            Ok(connection) => {
                networks.standalone.follow(networks.desired.subscribe(), connection.state.clone());
                networks.path_checker.get_or_init(|| connection.paths.clone());
                encryption.send_replace(*connection.encryption.borrow());
                if seams::send_if_changed(&networks.unavailable, None) {
                    tracing::info!("containers on this node can now use swarm networks");
                }
                Some(connection)
            }
            Err(reason) => {
                if seams::send_if_changed(&networks.unavailable, Some(reason.clone())) {
                    tracing::warn!("containers on this node cannot use swarm networks (retrying): {reason}");
                }
                None
            }
        }
    }

    /// Repeats a failed first attempt until it succeeds, and then forwards the data path's errors and its stage.
    async fn run(self, mut connected: Option<DataPathConnection>, errors: watch::Sender<Option<FabricError>>) {
        let mut delay = FIRST_RETRY_DELAY;
        let mut reported = loop {
            if let Some(reported) = connected {
                break reported;
            }
            sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(delay * 2);
            connected = self.connect().await;
        };
        loop {
            errors.send_replace(reported.last_error.borrow_and_update().clone());
            self.encryption.send_replace(*reported.encryption.borrow_and_update());
            let changed = tokio::select! {
                biased;
                changed = reported.last_error.changed() => changed,
                changed = reported.encryption.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

/// Returns a callback to run while the data path process is being replaced. It lets the daemon answer containers' DNS
/// queries in the meantime. The callback reads the driver's `state` file but never writes it.
fn stand_in(state: PathBuf, desired: watch::Receiver<Option<Arc<DesiredNetworks>>>, tasks: Tasks) -> StandIn {
    Box::new(move |pid| {
        let (state, desired, tasks) = (state.clone(), desired.clone(), tasks.child());
        Box::pin(async move {
            let fabric = Arc::new(LinuxFabric::new(KERNEL_NAME_PREFIX, tasks.clone()));
            let standby =
                DataPath::open(fabric, seams::real::env(), state, RESOLV_CONF.into(), desired, &tasks).await?;
            standby.stand_in_for(pid).await
        })
    })
}

/// Starts a process that outlives this one and does not receive the terminal's Ctrl-C.
pub(crate) fn spawn(command: &[OsString]) -> io::Result<()> {
    let empty = || io::Error::other("internal error: the command that starts the data path or HTTP proxy is empty");
    let (program, args) = command.split_first().ok_or_else(empty)?;
    let mut command = Command::new(program);
    command.args(args);
    for variable in ["NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID", "INVOCATION_ID"] {
        command.env_remove(variable);
    }
    let failed = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", Path::new(program).display()));
    command.stdin(Stdio::null()).process_group(0).spawn().map(drop).map_err(failed)
}

// === Data path process side ===

/// The options of the data path process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPathOptions {
    /// The directory for its state and for the socket that daemons connect to.
    pub dir: PathBuf,
    /// The socket at which the engine expects its network driver.
    pub driver_socket: PathBuf,
    /// Whether a service manager restarts the process when it exits with [`DataPathExit::Replaced`].
    pub is_supervised: bool,
}

/// The reason why the data path process exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataPathExit {
    /// It is no longer needed, or was asked to stop.
    Done,
    /// A daemon from a different build asked the process to exit, so that a data path of the daemon's build can take
    /// over.
    Replaced,
}

/// Runs the host's data path until `stop` resolves, or until no daemon or container needs it. Calls `ready` once it
/// serves daemons and the engine. If the host lacks a prerequisite for networking, the process keeps running and
/// reports the problem to the daemons and the engine.
///
/// # Errors
/// Fails if the socket for daemons cannot be opened.
pub fn run_data_path<'a>(
    options: DataPathOptions,
    ready: Box<dyn FnOnce() + Send + 'a>,
    stop: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<DataPathExit, DaemonError>> {
    Box::pin(async move {
        let layout = Layout::new(&options.dir);
        let Some(_lock) = acquire_lock(&layout).await? else {
            tracing::info!(dir = %options.dir.display(), "another data path process is running; this one is exiting");
            ready();
            return Ok(DataPathExit::Done);
        };
        let (env, tasks, daemons) = (seams::real::env(), Tasks::new(), Arc::<DaemonSessions>::default());
        // Only root may connect, because a client can change the host's networks.
        let listener = bind_socket(&layout.networks_socket(), Some("0")).await?;
        let (driver, driver_tasks) = (listen(&options.driver_socket).await, Tasks::new());
        // Leave the kernel state alone if the driver socket could not be bound. Another process may be the engine's
        // driver, and would then own that state.
        let backend = match &driver {
            Ok(_) => open_on_kernel(&layout, &env, &daemons, &tasks).await,
            Err(reason) => Err(reason.clone()),
        };
        let mut follow = DataPathStatus { is_supervised: options.is_supervised, ..DataPathStatus::default() };
        match &backend {
            Ok(data_path) => {
                (follow.state, follow.last_error) = (data_path.state(), data_path.last_error());
                follow.encryption = data_path.applied_encryption();
                let data_path = Arc::clone(data_path);
                follow.check_paths = Arc::new(move |peers| {
                    let data_path = Arc::clone(&data_path);
                    Box::pin(async move { data_path.check_paths(&peers).await })
                });
            }
            Err(reason) => follow.unavailable = Some(reason.clone()),
        }
        let is_driver = driver.is_ok();
        if let Ok(driver) = driver {
            driver_tasks.spawn("network driver", driver_server::serve(driver, backend.clone(), driver_tasks.clone()));
        }
        let state = follow.state.clone();
        tasks.spawn("daemons", Arc::clone(&daemons).serve(listener.into(), follow, tasks.clone()));
        ready();
        let (is_replaced, reason) = tokio::select! {
            biased;
            () = stop => (false, "it was asked to stop"),
            is_replaced = daemons.wait_until_unneeded(state) => {
                (is_replaced, if is_replaced { "it is being replaced" } else { "no daemon or swarm network needs it" })
            }
        };
        tracing::info!(reason, "the data path process is stopping");
        // Drains the engine's requests while the daemons are still connected, because a request may be waiting for a
        // daemon to supply an IP address.
        if !driver_tasks.shutdown(REQUEST_DRAIN_TIMEOUT).await {
            tracing::warn!("the network driver is stopping before it has answered all of Docker Engine's requests");
        }
        if let Ok(data_path) = &backend
            && let Err(error) = data_path.reconcile().await
        {
            tracing::warn!(%error, "the data path process is exiting with network changes left for its next start");
        }
        if !tasks.shutdown(SHUTDOWN_TIMEOUT).await {
            tracing::warn!("some of the data path's background tasks did not stop in time");
        }
        if is_driver {
            remove_socket(&options.driver_socket);
        }
        remove_socket(&layout.networks_socket());
        Ok(if is_replaced { DataPathExit::Replaced } else { DataPathExit::Done })
    })
}

/// Stops the data path process that uses `dir` and reverts its changes to the host. Call it once the daemons that used
/// the process are permanently gone. Returns `false` if containers still need the process.
///
/// # Errors
/// Fails if the process cannot be reached.
pub fn retire_data_path(dir: &Path) -> BoxFuture<'_, io::Result<bool>> {
    Box::pin(async move { ipc::retire(&Layout::new(dir).networks_socket()).await })
}

/// Acquires the data path lock, waiting for the previous data path process to exit if necessary. Returns `None` if that
/// process keeps running. The lock is released when this process exits, even if it crashes.
async fn acquire_lock(layout: &Layout) -> Result<Option<File>, DaemonError> {
    let (file, since) = (lock_file(layout.root(), &layout.networks_lock())?, Instant::now());
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => {
                let is_running = UnixStream::connect(layout.networks_socket()).await.is_ok();
                if is_running || since.elapsed() >= LOCK_TIMEOUT {
                    return Ok(None);
                }
                sleep(LOCK_POLL_INTERVAL).await;
            }
            Err(TryLockError::Error(source)) => {
                return Err(DaemonError::DataDir { path: layout.root().to_owned(), source });
            }
        }
    }
}

async fn open_on_kernel(
    layout: &Layout,
    env: &Env,
    daemons: &Arc<DaemonSessions>,
    tasks: &Tasks,
) -> Result<Arc<DataPath>, String> {
    let fabric = Arc::new(LinuxFabric::new(KERNEL_NAME_PREFIX, tasks.clone()));
    fabric.check().await.map_err(|error| error.to_string())?;
    let opened = open_data_path(fabric, layout.networks(), env, daemons.desired(), daemons.clone(), tasks).await;
    opened.map_err(|error| error.to_string())
}

/// Binds the socket at which the engine expects its driver.
async fn listen(path: &Path) -> Result<UnixListener, String> {
    match bind_socket(path, Some("0")).await {
        Ok(socket) => Ok(socket.into()),
        Err(DaemonError::SocketInUse { path }) => Err(format!(
            "another process, probably another swarmlite instance, is listening on the network driver socket {}; \
             stop that process",
            path.display()
        )),
        Err(DaemonError::Socket { path, source }) => Err(format!(
            "cannot listen on the network driver socket {}: {source}{}",
            path.display(),
            if source.kind() == io::ErrorKind::PermissionDenied { "; run the daemon as root" } else { "" }
        )),
        Err(error) => Err(error.to_string()),
    }
}

async fn open_data_path(
    fabric: Arc<dyn Fabric>,
    state: PathBuf,
    env: &Env,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    addresses: Arc<dyn AddressAllocator>,
    tasks: &Tasks,
) -> io::Result<Arc<DataPath>> {
    let data_path = DataPath::open(fabric, env.clone(), state, RESOLV_CONF.into(), desired, tasks).await?;
    data_path.set_allocator(addresses);
    let runner = data_path.clone();
    tasks.spawn("data path", async move { runner.run().await });
    Ok(data_path)
}

/// Runs the data path inside the node's own process, for the simulation. The data path applies the managers' updates
/// until `tasks` stops.
///
/// # Errors
/// Fails if the driver's saved state cannot be read.
pub fn start_data_path<'a>(
    fabric: Arc<dyn Fabric>,
    data_dir: &'a Path,
    env: &'a Env,
    networks: &'a mut NodeNetworks,
    tasks: &'a Tasks,
) -> BoxFuture<'a, io::Result<Arc<DataPath>>> {
    Box::pin(async move {
        let (state, desired) = (Layout::new(data_dir).networks(), networks.for_data_path(tasks));
        let data_path = open_data_path(fabric, state, env, desired, networks.standalone.clone(), tasks).await?;
        networks.standalone.follow(networks.desired.subscribe(), data_path.state());
        networks.fabric_error = Some(data_path.last_error());
        networks.applied_encryption = Some(data_path.applied_encryption());
        Ok(data_path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn networks_become_available_after_a_failed_first_connection() {
        let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
        let config = DataPathConfig { dir: dir.path().into(), command: vec![dir.path().join("missing").into()] };
        let networks = start("unix:///engine.sock", Some(&config), &tasks).await;
        let mut unavailable = networks.unavailable.subscribe();
        assert!(unavailable.borrow().as_ref().is_some_and(|reason| reason.contains("failed to run")));

        let listener = UnixListener::bind(Layout::new(dir.path()).networks_socket()).unwrap();
        let last_error =
            watch::Sender::new(Some(FabricError { what: "add a link".into(), why: "no kernel module".into() }));
        let status = DataPathStatus { last_error: last_error.subscribe(), ..DataPathStatus::default() };
        tasks.spawn("daemons", Arc::<DaemonSessions>::default().serve(listener, status, tasks.clone()));
        let mut errors = networks.fabric_error.clone().unwrap();
        let recovered = async {
            unavailable.wait_for(Option::is_none).await.unwrap();
            errors.wait_for(Option::is_some).await.unwrap();
        };
        tokio::time::timeout(2 * MAX_RETRY_DELAY, recovered).await.expect("the daemon connects");
        tasks.stop();
    }
}
