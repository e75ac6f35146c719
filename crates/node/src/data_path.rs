//! The node's networks: its engine's driver for them on a socket, and the kernel behind it. They are kept by a process of their own, for
//! the engine asks as long as it has containers, whether a daemon runs or not.

use crate::api_listener::{bind_socket, remove_socket};
use crate::data_dir::lock_file;
use crate::error::DaemonError;
use crate::state::Layout;
use agent::NodeNetworks;
use network::driver::{self, AddressAllocator};
use network::ipc::{self, DaemonSessions, DataPathLauncher, DataPathStatus, StandIn};
use network::linux::LinuxFabric;
use network::{DataPath, DesiredNetworks, Fabric};
use seams::{Env, Tasks};
use std::ffi::OsString;
use std::fs::{File, TryLockError};
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// What the names of our things in the kernel begin with.
const KERNEL_NAME_PREFIX: &str = "swarmlite";
/// Who knows the names that are not the swarm's.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// For the data path before this one to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two looks whether it has.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// For what the engine has asked when the data path ends: it may wait for an address.
const REQUEST_DRAIN_TIMEOUT: Duration = Duration::from_secs(25);
/// For the rest of what is under way then.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a machine's data path is. Nodes that share a machine and its engine share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPathConfig {
    /// Where it keeps what it remembers, and is reached by daemons.
    pub dir: PathBuf,
    /// What starts it.
    pub command: Vec<OsString>,
}

// === The daemon's side ===

/// Starts a node's part of networks. A node that cannot have any runs containers all the same, and says why to those that need one.
pub(crate) async fn start(engine: &str, config: Option<&DataPathConfig>, tasks: &Tasks) -> Arc<NodeNetworks> {
    let mut networks = NodeNetworks::default();
    if let Err(reason) = connect(engine, config, &mut networks, tasks).await {
        tracing::warn!("containers on this node cannot be on networks of the swarm: {reason}");
        networks.unavailable = Some(reason);
    }
    Arc::new(networks)
}

async fn connect(
    engine: &str,
    config: Option<&DataPathConfig>,
    networks: &mut NodeNetworks,
    tasks: &Tasks,
) -> Result<(), String> {
    if engine.contains("://") && !engine.starts_with("unix://") {
        return Err(format!("its engine, {engine}, may be on another machine: run the daemon beside it"));
    }
    let DataPathConfig { dir, command } = config.cloned().ok_or("its daemon was started without a --network-socket")?;
    let (desired, heard) = (networks.for_data_path(tasks), networks.synced.subscribe());
    let layout = Layout::new(&dir);
    let stand_in = stand_in(layout.networks(), desired.clone(), tasks.clone());
    let launcher =
        DataPathLauncher { socket: layout.networks_socket(), start: Box::new(move || spawn(&command)), stand_in };
    let connection = launcher.connect(desired, heard, networks.standalone.clone(), tasks).await?;
    networks.standalone.follow(networks.desired.subscribe(), connection.state);
    networks.fabric_error = Some(connection.last_error);
    networks.underlay = Some(Arc::new(LinuxFabric::new(KERNEL_NAME_PREFIX, tasks.clone())));
    Ok(())
}

/// Lets the daemon answer containers' DNS queries while the data path is replaced. The driver's `state` file is only read.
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

/// Starts a process that outlives this one, and that a terminal's Ctrl-C does not reach.
pub(crate) fn spawn(command: &[OsString]) -> io::Result<()> {
    let (program, args) = command.split_first().ok_or_else(|| io::Error::other("nobody has said how"))?;
    let mut command = Command::new(program);
    command.args(args);
    for variable in ["NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID", "INVOCATION_ID"] {
        command.env_remove(variable);
    }
    command.stdin(Stdio::null()).process_group(0).spawn().map(drop)
}

// === The data path's side ===

/// How a data path is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPathOptions {
    /// Where it keeps what it remembers, and is reached by daemons.
    pub dir: PathBuf,
    /// Where the engine looks for its driver.
    pub driver_socket: PathBuf,
    /// A service manager starts it again when it says that it is [`DataPathExit::Replaced`].
    pub is_supervised: bool,
}

/// Why a data path has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataPathExit {
    /// Nobody needs it, or it was told to.
    Done,
    /// A daemon of another program wants its own.
    Replaced,
}

/// Keeps a machine's data path until `stop` resolves, or until no daemon and no container needs it any more. `ready` is called when daemons
/// and the engine are answered. What this machine lacks for networks is told to them.
///
/// # Errors
/// Daemons cannot reach it.
pub async fn run_data_path(
    options: DataPathOptions,
    ready: impl FnOnce(),
    stop: impl Future<Output = ()>,
) -> Result<DataPathExit, DaemonError> {
    let layout = Layout::new(&options.dir);
    let Some(_lock) = acquire_lock(&layout).await? else {
        tracing::info!(dir = %options.dir.display(), "another process keeps the data path");
        ready();
        return Ok(DataPathExit::Done);
    };
    let (env, tasks, daemons) = (seams::real::env(), Tasks::new(), Arc::<DaemonSessions>::default());
    // For root alone: whoever speaks to it changes the machine's networks.
    let listener = bind_socket(&layout.networks_socket(), Some("0")).await?;
    let (driver, driver_tasks) = (listen(&options.driver_socket).await, Tasks::new());
    // Where another process is the engine's driver, what there is in the kernel is that one's.
    let backend = match &driver {
        Ok(_) => open_on_kernel(&layout, &env, &daemons, &tasks).await,
        Err(reason) => Err(reason.clone()),
    };
    let mut follow = DataPathStatus { is_supervised: options.is_supervised, ..DataPathStatus::default() };
    match &backend {
        Ok(data_path) => (follow.state, follow.last_error) = (data_path.state(), data_path.last_error()),
        Err(reason) => follow.unavailable = Some(reason.clone()),
    }
    let is_driver = driver.is_ok();
    if let Ok(driver) = driver {
        driver_tasks.spawn("network driver", driver::serve(driver, backend.clone(), driver_tasks.clone()));
    }
    let state = follow.state.clone();
    tasks.spawn("daemons", Arc::clone(&daemons).serve(listener.into(), follow, tasks.clone()));
    ready();
    let is_replaced = tokio::select! {
        biased;
        () = stop => false,
        is_replaced = daemons.wait_until_unneeded(state) => is_replaced,
    };
    tracing::info!(is_replaced, "this data path ends");
    // While daemons are there: the engine may wait for an address.
    if !driver_tasks.shutdown(REQUEST_DRAIN_TIMEOUT).await {
        tracing::warn!("some of the engine's requests were not answered in time");
    }
    if let Ok(data_path) = &backend
        && let Err(error) = data_path.reconcile().await
    {
        tracing::warn!(%error, "networks are left as they are");
    }
    if !tasks.shutdown(SHUTDOWN_TIMEOUT).await {
        tracing::warn!("some of the data path did not end in time");
    }
    if is_driver {
        remove_socket(&options.driver_socket);
    }
    remove_socket(&layout.networks_socket());
    Ok(if is_replaced { DataPathExit::Replaced } else { DataPathExit::Done })
}

/// Ends the data path in a directory whose daemons are gone for good, and takes back what it has done. `false` when containers still need it.
///
/// # Errors
/// It does not listen to this process.
pub async fn retire_data_path(dir: &Path) -> io::Result<bool> {
    ipc::retire(&Layout::new(dir).networks_socket()).await
}

/// Waits for a data path that ends; `None` when the one that is there goes on. The turn ends with this process, however that ends.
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

/// Listens where the engine looks for its driver.
async fn listen(path: &Path) -> Result<UnixListener, String> {
    match bind_socket(path, Some("0")).await {
        Ok(socket) => Ok(socket.into()),
        Err(DaemonError::SocketInUse { path }) => {
            Err(format!("another process is the engine's driver for them at {}", path.display()))
        }
        Err(DaemonError::Socket { path, source }) => Err(format!(
            "its daemon cannot listen at {}, where the engine looks for the driver: {source}; run the daemon as root",
            path.display()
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

/// Keeps a fabric in the node's own process, as managers tell the node, until `tasks` stop.
///
/// # Errors
/// What the driver remembers cannot be read.
pub async fn start_data_path(
    fabric: Arc<dyn Fabric>,
    data_dir: &Path,
    env: &Env,
    networks: &mut NodeNetworks,
    tasks: &Tasks,
) -> io::Result<Arc<DataPath>> {
    let (state, desired) = (Layout::new(data_dir).networks(), networks.for_data_path(tasks));
    let data_path = open_data_path(fabric, state, env, desired, networks.standalone.clone(), tasks).await?;
    networks.standalone.follow(networks.desired.subscribe(), data_path.state());
    networks.fabric_error = Some(data_path.last_error());
    Ok(data_path)
}
