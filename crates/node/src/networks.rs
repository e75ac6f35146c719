//! The node's networks: its engine's driver for them on a socket, and the kernel behind it. They are kept by a process of their own, for
//! the engine asks as long as it has containers, whether a daemon runs or not.

use crate::api_listener::{bind_socket, remove_socket};
use crate::daemon_error::DaemonError;
use crate::data_dir::lock_file;
use crate::state::Layout;
use agent::NodeNetworks;
use network::driver::{self, Addresses};
use network::keeper::{self, Daemons, Follow, Keeper, StandIn};
use network::linux::LinuxFabric;
use network::{DataPath, Fabric, Wanted};
use seams::{Seams, Tasks};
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
const NAME: &str = "swarmlite";
/// Who knows the names that are not the swarm's.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// For the data path before this one to end.
const TURN_LIMIT: Duration = Duration::from_secs(30);
/// Between two looks whether it has.
const TURN_PAUSE: Duration = Duration::from_millis(10);
/// For what the engine has asked when the data path ends: it may wait for an address.
const REQUESTS_LIMIT: Duration = Duration::from_secs(25);
/// For the rest of what is under way then.
const END_LIMIT: Duration = Duration::from_secs(5);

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
    if let Err(why) = connect(engine, config, &mut networks, tasks).await {
        tracing::warn!("containers on this node cannot be on networks of the swarm: {why}");
        networks.unavailable = Some(why);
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
    let (wanted, heard) = (networks.for_data_path(tasks), networks.heard.subscribe());
    let layout = Layout::new(&dir);
    let stand_in = stand_in(layout.networks(), wanted.clone(), tasks.clone());
    let keeper = Keeper { socket: layout.networks_socket(), start: Box::new(move || spawn(&command)), stand_in };
    let connection = keeper.connect(wanted, heard, networks.plain.clone(), tasks).await?;
    networks.plain.follow(networks.wanted.subscribe(), connection.state);
    networks.trouble = Some(connection.trouble);
    networks.underlay = Some(Arc::new(LinuxFabric::new(NAME, tasks.clone())));
    Ok(())
}

/// Lets the daemon answer containers' DNS queries while the data path is replaced. The driver's `state` file is only read.
fn stand_in(state: PathBuf, wanted: watch::Receiver<Option<Arc<Wanted>>>, tasks: Tasks) -> StandIn {
    Box::new(move |pid| {
        let (state, wanted, tasks) = (state.clone(), wanted.clone(), tasks.child());
        Box::pin(async move {
            let fabric = Arc::new(LinuxFabric::new(NAME, tasks.clone()));
            let standby =
                DataPath::open(fabric, seams::real::seams(), state, RESOLV_CONF.into(), wanted, &tasks).await?;
            standby.stand_in_for(pid).await
        })
    })
}

/// Starts a process that outlives this one, and that a terminal's Ctrl-C does not reach.
pub(crate) fn spawn(command: &[OsString]) -> io::Result<()> {
    let (program, args) = command.split_first().ok_or_else(|| io::Error::other("nobody has said how"))?;
    let mut command = Command::new(program);
    command.args(args);
    for meant_for_this_process in ["NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID", "INVOCATION_ID"] {
        command.env_remove(meant_for_this_process);
    }
    command.stdin(Stdio::null()).process_group(0).spawn().map(drop)
}

// === The data path's side ===

/// How a data path is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeepDataPath {
    /// Where it keeps what it remembers, and is reached by daemons.
    pub dir: PathBuf,
    /// Where the engine looks for its driver.
    pub driver_socket: PathBuf,
    /// A service manager starts it again when it says that it is [`Ended::Replaced`].
    pub is_supervised: bool,
}

/// Why a data path has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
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
pub async fn keep_data_path(
    how: KeepDataPath,
    ready: impl FnOnce(),
    stop: impl Future<Output = ()>,
) -> Result<Ended, DaemonError> {
    let layout = Layout::new(&how.dir);
    let Some(_turn) = turn(&layout).await? else {
        tracing::info!(dir = %how.dir.display(), "another process keeps the data path");
        ready();
        return Ok(Ended::Done);
    };
    let (seams, tasks, daemons) = (seams::real::seams(), Tasks::new(), Arc::<Daemons>::default());
    // For root alone: whoever speaks to it changes the machine's networks.
    let listener = bind_socket(&layout.networks_socket(), Some("0")).await?;
    let (driver, asked) = (listen(&how.driver_socket).await, Tasks::new());
    // Where another process is the engine's driver, what there is in the kernel is that one's.
    let answerer = match &driver {
        Ok(_) => open_on_kernel(&layout, &seams, &daemons, &tasks).await,
        Err(why) => Err(why.clone()),
    };
    let mut follow = Follow { is_supervised: how.is_supervised, ..Follow::default() };
    match &answerer {
        Ok(data_path) => (follow.state, follow.trouble) = (data_path.state(), data_path.trouble()),
        Err(why) => follow.unavailable = Some(why.clone()),
    }
    let is_driver = driver.is_ok();
    if let Ok(driver) = driver {
        asked.spawn("network driver", driver::serve(driver, answerer.clone(), asked.clone()));
    }
    let state = follow.state.clone();
    tasks.spawn("daemons", Arc::clone(&daemons).serve(listener.into(), follow, tasks.clone()));
    ready();
    let is_replaced = tokio::select! {
        biased;
        () = stop => false,
        is_replaced = daemons.unneeded(state) => is_replaced,
    };
    tracing::info!(is_replaced, "this data path ends");
    // While daemons are there: the engine may wait for an address.
    if !asked.shutdown(REQUESTS_LIMIT).await {
        tracing::warn!("some of the engine's requests were not answered in time");
    }
    if let Ok(data_path) = &answerer
        && let Err(error) = data_path.reconcile().await
    {
        tracing::warn!(%error, "networks are left as they are");
    }
    if !tasks.shutdown(END_LIMIT).await {
        tracing::warn!("some of the data path did not end in time");
    }
    if is_driver {
        remove_socket(&how.driver_socket);
    }
    remove_socket(&layout.networks_socket());
    Ok(if is_replaced { Ended::Replaced } else { Ended::Done })
}

/// Ends the data path in a directory whose daemons are gone for good, and takes back what it has done. `false` when containers still need it.
///
/// # Errors
/// It does not listen to this process.
pub async fn retire_data_path(dir: &Path) -> io::Result<bool> {
    keeper::retire(&Layout::new(dir).networks_socket()).await
}

/// Waits for a data path that ends; `None` when the one that is there goes on. The turn ends with this process, however that ends.
async fn turn(layout: &Layout) -> Result<Option<File>, DaemonError> {
    let (file, since) = (lock_file(layout.root(), &layout.networks_lock())?, Instant::now());
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => {
                let is_there = UnixStream::connect(layout.networks_socket()).await.is_ok();
                if is_there || since.elapsed() >= TURN_LIMIT {
                    return Ok(None);
                }
                sleep(TURN_PAUSE).await;
            }
            Err(TryLockError::Error(source)) => {
                return Err(DaemonError::DataDir { path: layout.root().to_owned(), source });
            }
        }
    }
}

async fn open_on_kernel(
    layout: &Layout,
    seams: &Seams,
    daemons: &Arc<Daemons>,
    tasks: &Tasks,
) -> Result<Arc<DataPath>, String> {
    let fabric = Arc::new(LinuxFabric::new(NAME, tasks.clone()));
    fabric.check().await.map_err(|error| error.to_string())?;
    let opened = open_data_path(fabric, layout.networks(), seams, daemons.wanted(), daemons.clone(), tasks).await;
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
    seams: &Seams,
    wanted: watch::Receiver<Option<Arc<Wanted>>>,
    addresses: Arc<dyn Addresses>,
    tasks: &Tasks,
) -> io::Result<Arc<DataPath>> {
    let data_path = DataPath::open(fabric, seams.clone(), state, RESOLV_CONF.into(), wanted, tasks).await?;
    data_path.ask_for_addresses(addresses);
    let runs = data_path.clone();
    tasks.spawn("data path", async move { runs.run().await });
    Ok(data_path)
}

/// Keeps a fabric in the node's own process, as managers tell the node, until `tasks` stop.
///
/// # Errors
/// What the driver remembers cannot be read.
pub async fn start_data_path(
    fabric: Arc<dyn Fabric>,
    data_dir: &Path,
    seams: &Seams,
    networks: &mut NodeNetworks,
    tasks: &Tasks,
) -> io::Result<Arc<DataPath>> {
    let (state, wanted) = (Layout::new(data_dir).networks(), networks.for_data_path(tasks));
    let data_path = open_data_path(fabric, state, seams, wanted, networks.plain.clone(), tasks).await?;
    networks.plain.follow(networks.wanted.subscribe(), data_path.state());
    networks.trouble = Some(data_path.trouble());
    Ok(data_path)
}
