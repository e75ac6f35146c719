//! The agent of one node. It makes the node's containers match the tasks that the managers assigned to it.
//!
//! The agent keeps a session with a manager ([`ManagerConnector`]) and receives a versioned set of assignments
//! ([`Position`]). A state machine ([`step`]) drives each task's container or plugin. The agent resends status reports
//! until a manager acknowledges them. It also streams logs and serves `exec`, but only for the containers of its own
//! tasks.
//!
//! The agent also stores the swarm's network state for the node's data path ([`Agent::networks`]), and keeps it across
//! restarts. It holds secrets and configs only in process memory and on a tmpfs (`runner::files`), for as long as a
//! task needs them.
//!
//! Only a stack with a standby needs the managers' permission to keep running (`lease`). Assignments are on disk, so
//! the agent continues without managers, and after a restart it adopts its containers instead of restarting them. It
//! never touches a container that lacks its node's label ([`NODE_LABEL`]), except that `takeover` changes a restart
//! policy, and a backup briefly pauses every container that can write to its volumes.
//!
//! # Components
//! - `worker` holds the assignment set and every task's status, and writes them to disk before acting on them.
//! - One `runner` per task (or `plugin` runner for a plugin task) executes the decisions of the pure [`step`] function.
//! - `watcher` follows the engine's events.
//! - `volumes` serves the managers' requests to move, back up, restore and remove volumes.
//! - `keepers` protects volumes from pruning while their task is not running.
//! - `collector` deletes volumes, and keeps their data for a while. `marks` notices a volume that has gone back in time.
//! - `images` removes unused images that the swarm pulled, and `disk` watches the free disk space.
//! - `logs` streams the output of tasks, and saves it when their containers are removed.
//! - `start_faults` reports when containers fail to start because of the node.
//! - `usage` reports the resource usage of the node and its tasks, and the HTTP proxy's traffic samples.
//! - `session` communicates with the managers while the engine is available.

#![forbid(unsafe_code)]

mod assignment;
mod assignment_set;
mod attach;
mod attachable;
mod call_log;
pub mod calls;
mod collector;
mod connector;
mod disk;
mod exec;
mod foreign_use;
mod handle;
mod images;
mod keepers;
mod kept_volumes;
mod lease;
mod logs;
mod marks;
mod names;
mod networks;
mod outbox;
mod own_data;
mod past_projects;
mod plugin;
mod plugin_owners;
mod requests;
mod route_probes;
mod runner;
mod session;
mod shutdown;
mod standalone;
mod start_faults;
mod state_file;
pub mod step;
mod takeover;
#[cfg(test)]
mod testing;
mod traffic;
mod usage;
mod validate;
mod volumes;
mod watcher;
mod worker;

pub use assignment_set::Position;
pub use attach::{NodeNetworks, ProxyError, RoutedService, Routing};
pub use connector::{ManagerConnector, ManagerUnreachable, SessionInfo};
pub use logs::saved::directory as saved_logs_directory;
pub use names::{NODE_LABEL, TASK_LABEL};
pub use own_data::data_known_to_managers;
pub use shutdown::stop_tasks;
pub use standalone::StandaloneContainers;
pub use state_file::StateFileError;
pub use traffic::TrafficInbox;

use engine::{ContainerSummary, Engine, EngineError};
use futures::future::BoxFuture;
use model::{BugSwitch, NodeDescription, NodeId, NodeTls, PayloadId, Task, persisted};
use network::{DesiredNetworks, driver};
use parking_lot::Mutex;
use seams::{Env, Tasks};
use standalone::OutwardAddresses;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The agent's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentConfig {
    /// The ID of the agent's node.
    pub node_id: NodeId,
    /// The file that stores the assignments.
    pub state_file: PathBuf,
    /// The hostname to report instead of the engine's. Required when several nodes share one engine.
    pub hostname: Option<String>,
    /// The address at which this node receives overlay traffic. The port applies only until a manager sends the
    /// cluster's data path port. If `None`, the node receives no network state and its containers cannot join swarm
    /// networks.
    pub data_path: Option<SocketAddr>,
    /// This node's API socket, at a path that the engine can mount. Containers that mount Docker's socket get this one
    /// instead. If `None`, they get the engine's socket.
    pub api_socket: Option<PathBuf>,
    /// How often to compare the engine's containers with the agent's state, in case an event was lost.
    pub resync_period: Duration,
    /// Injected bugs. Only the simulation enables any.
    pub injected_bugs: AgentBugs,
}

/// Deliberate bugs that the simulation must detect. All are off outside the simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AgentBugs {
    /// Ignore existing containers after a restart.
    pub adopt_nothing: BugSwitch,
    /// Accept an assignment set that is older than the current one.
    pub accept_stale_assignments: BugSwitch,
    /// Use a volume although its mark shows that it has gone back in time.
    pub ignore_marks: BugSwitch,
}

/// A running agent.
pub struct Agent {
    group: Tasks,
    info: watch::Receiver<SessionInfo>,
    view: Arc<Mutex<Vec<Task>>>,
    networks: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    handle: handle::WorkerHandle,
    context: Arc<AgentContext>,
}

/// State shared by all components of an agent.
pub(crate) struct AgentContext {
    pub(crate) config: AgentConfig,
    pub(crate) env: Env,
    pub(crate) engine: Arc<dyn Engine>,
    /// Set by the watcher when the engine has been unreachable for so long that the node is unusable.
    pub(crate) engine_unavailable: watch::Sender<bool>,
    /// How many times the watcher lost its connection to the engine or failed to connect.
    pub(crate) engine_losses: AtomicU64,
    /// Whether the engine's disk is nearly full.
    pub(crate) disk_full: watch::Sender<bool>,
    /// Whether writes to a disk of the engine fail for lack of space.
    pub(crate) disk_exhausted: watch::Sender<bool>,
    /// The size and free space of whichever engine disk had the least free space when last measured.
    pub(crate) fullest_disk: Mutex<Option<engine::DiskSpace>>,
    pub(crate) start_faults: start_faults::StartFaults,
    pub(crate) images: images::PulledImages,
    pub(crate) saved_logs: logs::saved::SavedLogs,
    pub(crate) connector: Arc<dyn ManagerConnector>,
    pub(crate) exec_limiter: requests::RequestLimiter,
    pub(crate) transfer_limiter: requests::RequestLimiter,
    pub(crate) volume_calls: volumes::VolumeCalls,
    pub(crate) keepers: keepers::Keepers,
    pub(crate) lease: lease::LeaseHolder,
    pub(crate) kept_volumes: kept_volumes::KeptVolumes,
    pub(crate) takeovers: takeover::Takeovers,
    /// Held while a mark is read and raised. Otherwise, the older of two tasks that share data could lower it.
    pub(crate) marking: tokio::sync::Mutex<()>,
    /// Shared while a task takes over a container, and exclusive while an ended task removes its secret and config files.
    pub(crate) handover: tokio::sync::RwLock<()>,
    pub(crate) plugins: plugin::PluginLocks,
    pub(crate) networks: attach::EngineNetworks,
}

// === impl AgentConfig ===

impl AgentConfig {
    /// Returns the default configuration.
    pub fn new(node_id: NodeId, state_file: PathBuf) -> AgentConfig {
        AgentConfig {
            node_id,
            state_file,
            hostname: None,
            data_path: None,
            api_socket: None,
            resync_period: Duration::from_secs(20),
            injected_bugs: AgentBugs::default(),
        }
    }

    /// Returns whether other nodes of the cluster may share this engine. This is assumed if the node has both an
    /// explicit hostname and a loopback data path address. Only nodes on the same host can reach such an address.
    pub(crate) fn shares_engine(&self) -> bool {
        self.hostname.is_some() && self.data_path.is_some_and(|at| at.ip().is_loopback())
    }

    /// Builds the node description for the managers from the engine's description and the node's own settings.
    pub fn describe(&self, engine: NodeDescription, tls: Option<NodeTls>) -> NodeDescription {
        let mut node = engine;
        if let Some(hostname) = &self.hostname {
            node.hostname.clone_from(hostname);
        }
        // Hide Swarmlite's own network driver. It is an implementation detail of overlay networks, so users must not
        // select it.
        node.engine.plugins.retain(|(kind, name)| (kind.as_str(), name.as_str()) != ("Network", driver::DRIVER));
        if self.data_path.is_none() {
            node.engine.plugins.retain(|(kind, name)| (kind.as_str(), name.as_str()) != ("Network", "overlay"));
        }
        let data_path = self.data_path.map(|addr| addr.ip());
        NodeDescription { tls, data_path, reads_format: persisted::FORMAT, ..node }
    }
}

// === impl Agent ===

impl Agent {
    /// Starts an agent, which immediately resumes its saved assignments even if no manager is reachable. It runs in a
    /// child group of `tasks`.
    ///
    /// # Errors
    /// Fails if the state file is unreadable or corrupt. The error explains how to recover.
    pub fn start(
        config: AgentConfig,
        env: Env,
        engine: Arc<dyn Engine>,
        connector: Arc<dyn ManagerConnector>,
        networks: Arc<NodeNetworks>,
        tasks: &Tasks,
    ) -> BoxFuture<'_, Result<Agent, StateFileError>> {
        Box::pin(async move {
            let saved = state_file::read(&*env.disk, &config.state_file).await?;
            let (disk, networks_file) = (env.disk.clone(), networks::file_path(&config.state_file));
            let network_state = networks::read(&*disk, &networks_file, config.data_path).await;
            if let Some(network_state) = &network_state {
                networks.desired.send_replace(Some(Arc::clone(&network_state.desired)));
            }
            let network_state = network_state.unwrap_or_else(|| networks::ReceivedNetworks::empty(config.data_path));
            let networks_rx = networks.desired.subscribe();
            networks.standalone.follow_engine(networks.engine_lost.subscribe());
            let (exec_limiter, plugins) = (exec::new_limiter(), plugin::PluginLocks::default());
            let (engine_unavailable, networks) = (watch::Sender::new(false), attach::EngineNetworks::new(networks));
            let engine_losses = AtomicU64::new(0);
            let images = images::PulledImages::read(&*disk, &config.state_file).await;
            let group = tasks.child();
            let context = AgentContext {
                kept_volumes: kept_volumes::KeptVolumes::new(saved.kept_volumes.clone()),
                takeovers: takeover::Takeovers::default(),
                lease: lease::LeaseHolder::read(&*disk, &config.state_file).await,
                marking: tokio::sync::Mutex::default(),
                handover: tokio::sync::RwLock::default(),
                keepers: keepers::Keepers::new(Arc::clone(&engine), config.node_id.clone()),
                config,
                env,
                engine,
                engine_unavailable,
                engine_losses,
                disk_full: watch::Sender::new(false),
                disk_exhausted: watch::Sender::new(false),
                fullest_disk: Mutex::default(),
                start_faults: start_faults::StartFaults::default(),
                images,
                saved_logs: logs::saved::SavedLogs::new(group.clone()),
                connector,
                exec_limiter,
                transfer_limiter: exec::new_limiter(),
                volume_calls: volumes::VolumeCalls::new(group.clone()),
                plugins,
                networks,
            };
            let context = Arc::new(context);
            let view = Arc::new(Mutex::new(Vec::new()));
            let (network_state, network_state_rx) = watch::channel(network_state);
            let parts = worker::WorkerInit { saved, network_state, view: Arc::clone(&view) };
            let (worker, handle) = worker::Worker::new(Arc::clone(&context), parts, group.clone());
            let (info, info_rx) = watch::channel(SessionInfo::default());
            let own_handle = handle.clone();
            let connector = Arc::clone(&context.connector);
            group.spawn("agent worker", async move {
                connector.cleared().await;
                worker.run().await;
            });
            let own_context = Arc::clone(&context);
            group.spawn("agent volume keepers", async move { own_context.keepers.maintain().await });
            let (own, worker) = (Arc::clone(&context), handle.clone());
            group.spawn("agent takeovers", async move { own.takeovers.maintain(&*own.engine, &worker).await });
            group.spawn_graceful(
                "agent networks",
                networks::persist(disk, networks_file, network_state_rx, group.clone()),
            );
            group.spawn(
                "agent attachable networks",
                attachable::maintain_attachable_networks(Arc::clone(&context), handle.clone()),
            );
            group.spawn("agent standalone containers", standalone::report(Arc::clone(&context)));
            group.spawn("agent standalone restarts", standalone::restart_failed_containers(Arc::clone(&context)));
            let (own, worker) = (Arc::clone(&context), handle.clone());
            group.spawn("agent lease", async move { lease::maintain(&own, &worker).await });
            group.spawn("agent collector", collector::collect(Arc::clone(&context)));
            let own = Arc::clone(&context);
            group.spawn("agent compose guards", async move { takeover::maintain_guards(&own).await });
            group.spawn("agent disk space", disk::watch(Arc::clone(&context)));
            group.spawn("agent foreign use", foreign_use::watch(Arc::clone(&context), handle.clone()));
            group.spawn("agent saved logs", logs::saved::expire(Arc::clone(&context)));
            group.spawn("agent start faults", start_faults::maintain(Arc::clone(&context)));
            group.spawn("agent engine watcher", watcher::run(Arc::clone(&context), handle.clone()));
            group.spawn_graceful("agent session", session::run(Arc::clone(&context), handle, info, group.clone()));
            Ok(Agent { group, info: info_rx, view, networks: networks_rx, handle: own_handle, context })
        })
    }

    /// Runs `delete`, a user's request to the engine, while the volume has no keeper. If that returns true, the managers
    /// learn that the volume was deleted on purpose.
    pub fn let_delete<'a>(&self, volume: model::VolumeName, delete: BoxFuture<'a, bool>) -> BoxFuture<'a, ()> {
        let context = Arc::clone(&self.context);
        Box::pin(async move { context.keepers.let_delete(&volume, delete).await })
    }

    /// Moves the node's stacks to their standbys, because the host is shutting down.
    pub fn hand_over(&self) -> BoxFuture<'static, ()> {
        let (context, worker) = (Arc::clone(&self.context), self.handle.clone());
        Box::pin(async move { lease::hand_over(&context, &worker).await })
    }

    /// Gives the node's lease back for good, so that its containers keep running after the agent has stopped.
    pub fn release_lease(&self) -> BoxFuture<'static, ()> {
        let (context, worker) = (Arc::clone(&self.context), self.handle.clone());
        Box::pin(async move { lease::release(&context, &worker).await })
    }

    /// Makes the agent accept the next complete set of assignments, even if it seems older than the current one.
    pub fn forget_position(&self) -> impl Future<Output = ()> + use<> {
        let handle = self.handle.clone();
        async move { handle.send(handle::WorkerMessage::ForgetPosition).await }
    }

    /// Subscribes to the cluster information from the manager session.
    pub fn session(&self) -> watch::Receiver<SessionInfo> {
        self.info.clone()
    }

    /// Returns this node's tasks with the agent's local status, sorted by ID.
    pub fn tasks(&self) -> Vec<Task> {
        self.view.lock().clone()
    }

    /// Subscribes to the desired state of this node's networks. It keeps its last value while no manager is reachable,
    /// and is `None` until a manager has sent one.
    pub fn networks(&self) -> watch::Receiver<Option<Arc<DesiredNetworks>>> {
        self.networks.clone()
    }

    /// Returns the IDs of the secret and config payloads in memory. Tests use this to check that unneeded payloads are
    /// dropped.
    pub fn payload_ids(&self) -> Vec<PayloadId> {
        self.handle.payload_ids()
    }

    /// Closes the session and stops the agent, leaving containers running. Returns `false` if it has not finished after
    /// `timeout`.
    pub async fn stop(self, timeout: Duration) -> bool {
        self.group.shutdown(timeout).await
    }
}

/// Cleans up after the node has left its cluster: removes its containers with their files and networks, the plugins
/// installed for its tasks, and its saved assignments and logs. The agent must already be stopped.
///
/// # Errors
/// Returns the first engine error, after removing as much as possible.
pub async fn remove_everything(config: &AgentConfig, env: &Env, engine: &dyn Engine) -> Result<(), EngineError> {
    let (disk, file) = (&*env.disk, config.state_file.as_path());
    // The state file holds the only list of the plugins that the agent installed. Keep that list until the plugins are
    // removed, so that an interrupted cleanup can be repeated. Read errors are ignored, because they were already
    // reported when the agent started.
    let plugins = state_file::read(disk, file).await.map(|saved| saved.plugins).unwrap_or_default();
    let cleared = if plugins.0.is_empty() {
        disk.remove(file).await
    } else {
        state_file::write(disk, file, None, Vec::new(), plugins.clone(), Default::default()).await
    };
    let cleared = cleared.and(images::forget_all(disk, file).await).and(disk.remove(&lease::file_path(file)).await);
    // A leftover file is harmless: it only names tasks that no longer exist.
    if let Err(error) = cleared.and(disk.remove(&networks::file_path(file)).await) {
        let dir = file.parent().unwrap_or(file);
        tracing::warn!("failed to delete the agent's obsolete state files in {}: {error}", dir.display());
    }
    let logs_dir = logs::saved::directory(file);
    if let Err(error) = disk.remove_dir(&logs_dir).await {
        tracing::warn!("failed to delete the saved logs of removed tasks in {}: {error}", logs_dir.display());
    }
    let mut first_error = None;
    let removals = Semaphore::new(runner::MAX_CONCURRENT_CHANGES);
    let containers = task_containers(&config.node_id, engine).await?;
    let remove = |container| stop_and_remove(engine, container, &removals);
    // Stop all containers concurrently, so that this takes only one grace period.
    let removed = futures::future::join_all(containers.iter().map(remove)).await;
    for (container, removed) in containers.iter().zip(removed) {
        if let Err(error) = removed {
            tracing::warn!(container = container.name, "failed to remove the container: {error}");
            first_error.get_or_insert(error);
        }
    }
    if first_error.is_none() {
        first_error = engine.cancel_suspension(config.node_id.as_str()).await.err();
    }
    if let Err(error) = keepers::remove_all(engine, &config.node_id).await {
        tracing::warn!("failed to remove the keeper containers of this node's volumes: {error}");
        first_error.get_or_insert(EngineError::Failed(error.message));
    }
    if let Err(error) = engine.guard_compose_services(config.node_id.as_str(), &Default::default()).await {
        tracing::warn!("failed to let Compose start the containers that tasks had taken over: {error}");
        first_error.get_or_insert(error);
    }
    if let Err(error) = attach::remove_all(config, engine).await {
        tracing::warn!("failed to remove the swarm's networks from the engine (remove them manually): {error}");
        first_error.get_or_insert(error);
    }
    for (name, owned) in &plugins.0 {
        if let Err(error) = plugin::remove(engine, name, owned).await {
            tracing::warn!(plugin = name, "failed to remove the plugin: {error}");
            first_error.get_or_insert(error);
        }
    }
    if first_error.is_none()
        && let Err(error) = disk.remove(file).await
    {
        tracing::warn!("failed to remove {}: {error}", file.display());
    }
    if let Err(error) = engine.files().clear(config.node_id.as_str()).await {
        tracing::warn!("failed to remove the secret and config files of this node's containers: {error}");
        first_error.get_or_insert(error);
    }
    first_error.map_or(Ok(()), Err)
}

async fn stop_and_remove(
    engine: &dyn Engine,
    container: &ContainerSummary,
    removals: &Semaphore,
) -> Result<(), EngineError> {
    engine.stop(&container.id, model::limits::STOP_GRACE_PERIOD_DEFAULT).await?;
    // The semaphore is never closed.
    let _permit = removals.acquire().await;
    // `leave` names the anonymous volumes, so that the user can still copy their data.
    engine.remove(&container.id).await
}

/// Stops the containers of a node whose agent is not running. The containers and their data stay.
///
/// # Errors
/// Returns the engine's first error.
pub async fn stop_containers(node: &NodeId, engine: &dyn Engine) -> Result<(), EngineError> {
    let containers = task_containers(node, engine).await?;
    let stops = containers.iter().map(|container| engine.stop(&container.id, model::limits::STOP_GRACE_PERIOD_DEFAULT));
    futures::future::join_all(stops).await.into_iter().collect()
}

/// Returns whether the engine reports a running container of this node.
pub async fn has_running_containers(node: &NodeId, engine: &dyn Engine) -> bool {
    let is_running = |container: &ContainerSummary| container.phase == engine::ContainerPhase::Running;
    task_containers(node, engine).await.is_ok_and(|containers| containers.iter().any(is_running))
}

async fn task_containers(node: &NodeId, engine: &dyn Engine) -> Result<Vec<ContainerSummary>, EngineError> {
    let mut containers = engine.list(&names::node_label_filter(node)).await?;
    containers.retain(|c| !model::has_copied_labels(&c.name, &c.labels));
    Ok(containers)
}
