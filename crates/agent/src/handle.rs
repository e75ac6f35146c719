//! How the other parts of an agent reach its worker, and what they tell it.

use crate::assignment_set::{ApplyOutcome, AssignmentSet, AssignmentUpdate, Position};
use crate::networks::ReceivedNetworks;
use crate::outbox::Outbox;
use crate::plugin_owners::{ClaimOutcome, OwnedPlugin, OwnedPlugins, PluginClaim};
use engine::{ContainerEvent, ContainerSummary};
use model::{NetworkId, PayloadId, Task, TaskId, TaskStatus};
use parking_lot::Mutex;
use rpc::proto::dispatcher::KnownNetworks;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// Inputs waiting for the worker; senders wait when it is full.
const QUEUE_CAPACITY: usize = 1024;

/// What the worker is told.
pub(crate) enum WorkerMessage {
    /// A message of the assignment stream; the outcome goes back once it is on disk.
    Update(AssignmentUpdate, oneshot::Sender<ApplyOutcome>),
    /// A task has a new status.
    Status(TaskId, TaskStatus),
    /// A task was stopped, removed and can be forgotten.
    Finished(TaskId),
    /// Something happened to a container.
    Event(ContainerEvent),
    /// The engine was lost, or never seen, before: anything may have happened.
    EngineReconnected,
    /// All containers of this node.
    ContainersListed(Vec<ContainerSummary>),
    /// An orphan was removed, or could not be.
    OrphanDone(String),
    /// The tasks whose files are on this machine.
    FilesListed(Vec<String>),
    /// A task wants to install a plugin; the answer comes once it is on disk.
    Claim(PluginClaim, oneshot::Sender<ClaimOutcome>),
    /// What a task found of a plugin that it tried to install.
    PluginFound { name: String, task: TaskId, id: Option<String> },
    /// A plugin that no task needs was removed, or could not be.
    PluginRemovalDone { name: String, removed: bool },
}

/// How others reach the worker.
#[derive(Clone)]
pub(crate) struct WorkerHandle {
    inputs: mpsc::Sender<WorkerMessage>,
    pub(crate) outbox: Arc<Outbox>,
    position: Arc<Mutex<Option<Position>>>,
    payload_ids: Arc<Mutex<Vec<PayloadId>>>,
    network_state: watch::Receiver<ReceivedNetworks>,
    view: Arc<Mutex<Vec<Task>>>,
    plugins: Arc<Mutex<OwnedPlugins>>,
}

// === impl WorkerHandle ===

impl WorkerHandle {
    /// What was known at the start, and the worker's end.
    pub(crate) fn new(
        position: Option<Position>,
        plugins: OwnedPlugins,
        network_state: watch::Receiver<ReceivedNetworks>,
        view: Arc<Mutex<Vec<Task>>>,
    ) -> (WorkerHandle, mpsc::Receiver<WorkerMessage>) {
        let (sender, inputs) = mpsc::channel(QUEUE_CAPACITY);
        let (position, plugins) = (Arc::new(Mutex::new(position)), Arc::new(Mutex::new(plugins)));
        let (outbox, payload_ids) = (Arc::default(), Arc::default());
        (WorkerHandle { inputs: sender, outbox, position, payload_ids, network_state, view, plugins }, inputs)
    }

    /// Shows what is here now.
    pub(crate) fn publish(&self, set: &AssignmentSet, plugins: &OwnedPlugins) {
        // In this order: a session that asks from this position must not say that it has what was revoked before it.
        *self.payload_ids.lock() = set.payloads().into_keys().collect();
        *self.position.lock() = set.position;
        self.plugins.lock().clone_from(plugins);
    }

    /// Shows the tasks as they are now.
    pub(crate) fn publish_tasks(&self, tasks: Vec<Task>) {
        *self.view.lock() = tasks;
    }

    pub(crate) async fn send(&self, input: WorkerMessage) {
        // The worker is gone only when the agent stops.
        let _ = self.inputs.send(input).await;
    }

    /// Gives an update to the worker; `None` when the agent stops.
    pub(crate) async fn update(&self, update: AssignmentUpdate) -> Option<ApplyOutcome> {
        let (reply, outcome) = oneshot::channel();
        self.send(WorkerMessage::Update(update, reply)).await;
        outcome.await.ok()
    }

    /// The newest position that was taken.
    pub(crate) fn position(&self) -> Option<Position> {
        *self.position.lock()
    }

    /// The data of secrets and configs that is here.
    pub(crate) fn payload_ids(&self) -> Vec<PayloadId> {
        self.payload_ids.lock().clone()
    }

    /// What a manager is asked with for news of networks.
    pub(crate) fn known_networks(&self) -> KnownNetworks {
        self.network_state.borrow().known()
    }

    /// Asks for a plugin; `None` when the agent stops.
    pub(crate) async fn claim(&self, claim: PluginClaim) -> Option<ClaimOutcome> {
        let (reply, claimed) = oneshot::channel();
        self.send(WorkerMessage::Claim(claim, reply)).await;
        claimed.await.ok()
    }

    /// Whose the plugin of that name is.
    pub(crate) fn plugin(&self, name: &str) -> Option<OwnedPlugin> {
        self.plugins.lock().0.get(name).cloned()
    }

    /// True when the other task is active, and newer than this one.
    pub(crate) fn supersedes(&self, other: &TaskId, task: &Task) -> bool {
        self.task(other).is_some_and(|other| is_newer(&other, task))
    }

    /// True when another active task of the same service is the plugin of that name.
    pub(crate) fn has_other_plugin_task(&self, task: &Task, name: &str) -> bool {
        let is_active_sibling = |t: &Task| t.id != task.id && t.service_id == task.service_id && t.is_active();
        self.view.lock().iter().any(|t| is_active_sibling(t) && t.spec.plugin().is_some_and(|p| p.local_name() == name))
    }

    /// The networks of tasks that have not ended.
    pub(crate) fn networks(&self) -> BTreeSet<NetworkId> {
        let view = self.view.lock();
        let live = view.iter().filter(|t| !t.status.state.is_terminal());
        live.flat_map(|t| &t.attachments).map(|at| at.network.clone()).collect()
    }

    /// A task of this node with the agent's status.
    pub(crate) fn task(&self, id: &TaskId) -> Option<Task> {
        let view = self.view.lock();
        view.binary_search_by(|t| t.id.cmp(id)).ok().map(|i| view[i].clone())
    }
}

/// True when `other` is active and was made after `task` of its service. By the clock only where the spec does not tell: leaders
/// have clocks of their own.
pub(crate) fn is_newer(other: &Task, task: &Task) -> bool {
    let age = |t: &Task| (t.spec_version, t.meta.created_at, t.id.clone());
    other.is_active() && age(other) > age(task)
}
