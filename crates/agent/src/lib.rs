//! The agent of one node: it makes the node's containers match the tasks that managers assigned to it.
//!
//! **Owns** the way from assignments to containers and plugins of the engine: a session with some manager ([`ManagerConnector`]), the assignment set and how new it
//! is ([`Position`]), the state machine of each task ([`step`]), adoption and clean-up of containers, status reports that
//! are resent until they are acknowledged, and the output of tasks for whoever asked for it, and the commands that managers
//! run in the containers of its own tasks, and in no others (`exec`).
//!
//! What managers say of the swarm's networks it keeps for the node's data path ([`Agent::networks`]), over a restart as well.
//!
//! It keeps secrets and configs in memory only, its own and the machine's (`runner::files`): for as long as a task needs them.
//!
//! **Must never** ask a manager for permission to keep running. What was assigned is on disk, so an agent carries on without
//! managers, and after its own restart it adopts its containers instead of restarting them. It never touches a container
//! that does not carry the label of its node ([`NODE_LABEL`]).
//!
//! How it is put together: a `worker` holds the set and every task's status, writes them to disk, and only then acts; one
//! `runner` for each task (for one that is a plugin, that of `plugin`) asks the pure [`step`] function what to do and does it; a `watcher` follows the engine's
//! events; a `session` talks to the managers, as long as there is an engine.

#![forbid(unsafe_code)]

mod assignment;
mod assignment_set;
mod attach;
mod connector;
mod exec;
mod handle;
mod logs;
mod names;
mod networks;
mod outbox;
mod plugin;
mod plugin_owners;
mod requests;
mod runner;
mod session;
mod standalone;
mod state_file;
pub mod step;
#[cfg(test)]
mod testing;
mod validate;
mod watcher;
mod worker;

pub use assignment_set::Position;
pub use attach::{NodeNetworks, RoutedService, Routing};
pub use connector::{ManagerConnector, ManagerUnreachable, SessionInfo};
pub use names::{NODE_LABEL, TASK_LABEL};
pub use standalone::StandaloneContainers;
pub use state_file::StateFileError;

use engine::{ContainerSummary, Engine, EngineError};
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

/// How an agent is set up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentConfig {
    /// The node it works for.
    pub node_id: NodeId,
    /// The file in which it keeps its assignments.
    pub state_file: PathBuf,
    /// The host name that it gives the managers, instead of the engine's. Several nodes on one engine need it.
    pub hostname: Option<String>,
    /// Where this node takes packets from other nodes, on the swarm's networks: its port is that of the cluster, once managers have
    /// said which. `None`: it is told nothing of them, and its containers are on none.
    pub data_path: Option<SocketAddr>,
    /// Why its containers cannot be on networks of the swarm.
    pub no_networks: Option<String>,
    /// The socket of this node's API, where the engine can mount it: what containers find where they want Docker's. `None` leaves them
    /// the engine's.
    pub api_socket: Option<PathBuf>,
    /// How often it compares the engine's containers with what it believes, in case an event was lost.
    pub resync_period: Duration,
    /// Deliberate bugs. Only the simulation sets any.
    pub injected_bugs: AgentBugs,
}

/// Deliberate bugs, each of which the simulation must catch. **Simulation only**: all are off unless it turns one on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AgentBugs {
    /// After a restart, take no notice of the containers that are there.
    pub adopt_nothing: BugSwitch,
    /// Let a lower position replace a higher one.
    pub accept_stale_assignments: BugSwitch,
}

/// A running agent.
pub struct Agent {
    group: Tasks,
    info: watch::Receiver<SessionInfo>,
    view: Arc<Mutex<Vec<Task>>>,
    networks: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    handle: handle::WorkerHandle,
}

/// What all parts of an agent share.
pub(crate) struct AgentContext {
    pub(crate) config: AgentConfig,
    pub(crate) env: Env,
    pub(crate) engine: Arc<dyn Engine>,
    /// The engine has not answered for so long that the node is of no use; the watcher says so.
    pub(crate) engine_unavailable: watch::Sender<bool>,
    /// How often the engine was lost, or could not be reached; the watcher counts.
    pub(crate) engine_losses: AtomicU64,
    pub(crate) connector: Arc<dyn ManagerConnector>,
    pub(crate) exec_limiter: requests::RequestLimiter,
    pub(crate) plugins: plugin::PluginLocks,
    pub(crate) networks: attach::EngineNetworks,
}

// === impl AgentConfig ===

impl AgentConfig {
    /// The usual settings.
    pub fn new(node_id: NodeId, state_file: PathBuf) -> AgentConfig {
        AgentConfig {
            node_id,
            state_file,
            hostname: None,
            data_path: None,
            no_networks: None,
            api_socket: None,
            resync_period: Duration::from_secs(20),
            injected_bugs: AgentBugs::default(),
        }
    }

    /// Whether other nodes of the cluster may have the same engine: on a loopback address none but this machine's are reached, and where
    /// there are several, each was given a name.
    pub(crate) fn shares_engine(&self) -> bool {
        self.hostname.is_some() && self.data_path.is_some_and(|at| at.ip().is_loopback())
    }

    /// What managers are told of this node: what its engine says, and what only the node knows.
    pub fn describe(&self, engine: NodeDescription, tls: Option<NodeTls>) -> NodeDescription {
        let mut node = engine;
        if let Some(hostname) = &self.hostname {
            node.hostname.clone_from(hostname);
        }
        // It is how the engine has the swarm's overlay networks, and nothing to ask for.
        node.engine.plugins.retain(|(kind, name)| (kind.as_str(), name.as_str()) != ("Network", driver::DRIVER));
        if self.data_path.is_none() {
            node.engine.plugins.retain(|(kind, name)| (kind.as_str(), name.as_str()) != ("Network", "overlay"));
        }
        let data_path = self.data_path.map(|addr| addr.ip());
        let no_networks = self.no_networks.clone();
        NodeDescription { tls, data_path, no_networks, reads_format: persisted::FORMAT, ..node }
    }
}

// === impl Agent ===

impl Agent {
    /// Starts an agent: reads what it was assigned before, and carries on with it at once, managers or not. Its tasks run in
    /// a group of their own that also stops with `tasks`.
    ///
    /// # Errors
    /// When the state file cannot be read or is damaged; it says what to do.
    pub async fn start(
        config: AgentConfig,
        env: Env,
        engine: Arc<dyn Engine>,
        connector: Arc<dyn ManagerConnector>,
        networks: Arc<NodeNetworks>,
        tasks: &Tasks,
    ) -> Result<Agent, StateFileError> {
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
        let context = AgentContext {
            config,
            env,
            engine,
            engine_unavailable,
            engine_losses,
            connector,
            exec_limiter,
            plugins,
            networks,
        };
        let context = Arc::new(context);
        let group = tasks.child();
        let view = Arc::new(Mutex::new(Vec::new()));
        let (network_state, network_state_rx) = watch::channel(network_state);
        let parts = worker::WorkerInit { saved, network_state, view: Arc::clone(&view) };
        let (worker, handle) = worker::Worker::new(Arc::clone(&context), parts, group.clone());
        let (info, info_rx) = watch::channel(SessionInfo::default());
        let own_handle = handle.clone();
        group.spawn("agent worker", worker.run());
        group.spawn_graceful("agent networks", networks::persist(disk, networks_file, network_state_rx, group.clone()));
        group.spawn(
            "agent attachable networks",
            standalone::maintain_attachable_networks(Arc::clone(&context), handle.clone()),
        );
        group.spawn("agent plain containers", standalone::report(Arc::clone(&context)));
        group.spawn("agent containers left out", standalone::restart_failed_containers(Arc::clone(&context)));
        group.spawn("agent engine watcher", watcher::run(Arc::clone(&context), handle.clone()));
        group.spawn_graceful("agent session", session::run(context, handle, info, group.clone()));
        Ok(Agent { group, info: info_rx, view, networks: networks_rx, handle: own_handle })
    }

    /// What the managers say of the cluster, whenever it changes.
    pub fn session(&self) -> watch::Receiver<SessionInfo> {
        self.info.clone()
    }

    /// The tasks that this node has, with the agent's own idea of their status, by id.
    pub fn tasks(&self) -> Vec<Task> {
        self.view.lock().clone()
    }

    /// What managers say of the networks that this node needs, whenever it changes; what they said last, while none can be reached.
    /// `None` until they have said something.
    pub fn networks(&self) -> watch::Receiver<Option<Arc<DesiredNetworks>>> {
        self.networks.clone()
    }

    /// The data of secrets and configs that it has in memory, for whoever checks that it has no more than it needs.
    pub fn payload_ids(&self) -> Vec<PayloadId> {
        self.handle.payload_ids()
    }

    /// Says goodbye to the manager and stops, at most after `timeout`; false when something was still running then.
    /// Containers are left running.
    pub async fn stop(self, timeout: Duration) -> bool {
        self.group.shutdown(timeout).await
    }
}

/// Stops and removes every container of this node with the files and networks it was given, removes the plugins that were installed for its
/// tasks, and forgets its assignments: what is left to do once a node has left its
/// cluster. The agent must be stopped before.
///
/// # Errors
/// The first failure of the engine; what could be removed is removed all the same.
pub async fn remove_everything(config: &AgentConfig, env: &Env, engine: &dyn Engine) -> Result<(), EngineError> {
    let (disk, file) = (&*env.disk, config.state_file.as_path());
    // Only the state file knows of them, and does until they are gone: whoever is interrupted does all of this again. One that
    // cannot be read was said so of when the agent was started.
    let plugins = state_file::read(disk, file).await.map(|saved| saved.plugins).unwrap_or_default();
    let cleared = if plugins.0.is_empty() {
        disk.remove(file).await
    } else {
        state_file::write(disk, file, None, Vec::new(), plugins.clone()).await
    };
    // One that stays as it was only names tasks that are not there any more.
    if let Err(error) = cleared.and(disk.remove(&networks::file_path(file)).await) {
        tracing::warn!("cannot forget the assignments in {}: {error}", file.display());
    }
    let mut first_error = None;
    let removals = Semaphore::new(runner::MAX_CONCURRENT_CHANGES);
    let mut containers = engine.list(&names::node_label_filter(&config.node_id)).await?;
    containers.retain(|c| !names::has_copied_labels(&c.name, &c.labels));
    // All are told to stop at once, so that it takes one grace period however many there are.
    let removed = futures::future::join_all(containers.iter().map(|c| stop_and_remove(engine, c, &removals))).await;
    for (container, removed) in containers.iter().zip(removed) {
        if let Err(error) = removed {
            tracing::warn!(container = container.name, "cannot remove it: {error}");
            first_error.get_or_insert(error);
        }
    }
    if let Err(error) = attach::remove_all(config, engine).await {
        tracing::warn!("cannot remove the engine's parts of the swarm's networks: {error}");
        first_error.get_or_insert(error);
    }
    for (name, owned) in &plugins.0 {
        if let Err(error) = plugin::remove(engine, name, owned).await {
            tracing::warn!(plugin = name, "cannot remove it: {error}");
            first_error.get_or_insert(error);
        }
    }
    if first_error.is_none()
        && let Err(error) = disk.remove(file).await
    {
        tracing::warn!("cannot remove {}: {error}", file.display());
    }
    if let Err(error) = engine.files().clear(config.node_id.as_str()).await {
        tracing::warn!("cannot remove the files of this node's containers: {error}");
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
    // Never closed.
    let _permit = removals.acquire().await;
    engine.remove(&container.id).await
}
