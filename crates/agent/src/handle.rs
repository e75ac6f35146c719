//! The handle and messages through which the agent's other components reach the worker. Here, "worker" is not the node
//! role but the agent's central loop, which owns the node's assignments and saves them to disk. A `Position` is the
//! version of those assignments.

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

/// Capacity of the worker's queue. Senders wait when it is full.
const QUEUE_CAPACITY: usize = 1024;

/// A message to the worker.
pub(crate) enum WorkerMessage {
    /// A message from the assignment stream. The worker replies once it is on disk.
    Update(AssignmentUpdate, oneshot::Sender<ApplyOutcome>),
    /// The assignments may be from a history that the swarm does not have, so any complete set replaces them.
    ForgetPosition,
    /// A task has a new status.
    Status(TaskId, TaskStatus),
    /// The worker replies once all earlier statuses are on disk and published.
    Flush(oneshot::Sender<()>),
    /// A task was stopped and its container removed, so its record can be deleted.
    Finished(TaskId),
    /// An engine event for a container.
    Event(ContainerEvent),
    /// The engine became reachable, so any container may have changed.
    EngineReconnected,
    /// All containers of this node.
    ContainersListed(Vec<ContainerSummary>),
    /// An attempt to remove an orphaned container finished, successfully or not.
    OrphanDone(String),
    /// The tasks that have secret or config files on this host.
    FilesListed(Vec<String>),
    /// A task claims a plugin name before installing the plugin. The worker replies once the claim is on disk.
    Claim(PluginClaim, oneshot::Sender<ClaimOutcome>),
    /// A task tried to install a plugin. `id` is the ID of the plugin that now has this name, if any.
    PluginFound { name: String, task: TaskId, id: Option<String> },
    /// An attempt to remove an unneeded plugin has finished.
    PluginRemovalDone { name: String, removed: bool },
}

/// A cloneable handle for messaging the worker and reading its published state.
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
    /// Describes the tasks that the node should run, even if a reboot has ended them, and those that have used a volume.
    pub(crate) fn task_summaries(&self) -> Vec<model::TaskSummary> {
        self.view
            .lock()
            .iter()
            .filter(|task| task.should_run() || task.has_started() && task.has_local_volumes())
            .map(model::TaskSummary::from)
            .collect()
    }

    /// Creates a handle with the initial state, and the worker's receiver.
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

    /// Publishes the current position, payload IDs and plugins.
    pub(crate) fn publish(&self, set: &AssignmentSet, plugins: &OwnedPlugins) {
        // Publish the payload IDs before the position. A session sends both to the manager when it resumes. In the
        // opposite order, it could send the new position with the old IDs, and so claim to have a payload that was just
        // revoked.
        *self.payload_ids.lock() = set.payloads().into_keys().collect();
        *self.position.lock() = set.position;
        self.plugins.lock().clone_from(plugins);
    }

    /// Publishes the current tasks.
    pub(crate) fn publish_tasks(&self, tasks: Vec<Task>) {
        *self.view.lock() = tasks;
    }

    pub(crate) async fn send(&self, input: WorkerMessage) {
        // The worker is gone only when the agent stops.
        let _ = self.inputs.send(input).await;
    }

    /// Sends an update to the worker and returns its outcome, or `None` if the agent is stopping.
    pub(crate) async fn update(&self, update: AssignmentUpdate) -> Option<ApplyOutcome> {
        let (reply, outcome) = oneshot::channel();
        self.send(WorkerMessage::Update(update, reply)).await;
        outcome.await.ok()
    }

    /// Waits until the statuses that were sent so far are on disk, and other runners see them.
    pub(crate) async fn flush(&self) {
        let (reply, flushed) = oneshot::channel();
        self.send(WorkerMessage::Flush(reply)).await;
        // The worker is gone only when the agent stops.
        let _ = flushed.await;
    }

    /// Returns the position of the latest applied update.
    pub(crate) fn position(&self) -> Option<Position> {
        *self.position.lock()
    }

    /// Returns the IDs of the secret and config payloads that the node holds.
    pub(crate) fn payload_ids(&self) -> Vec<PayloadId> {
        self.payload_ids.lock().clone()
    }

    /// Returns the node's network versions, from which a manager computes the changes to send.
    pub(crate) fn known_networks(&self) -> KnownNetworks {
        self.network_state.borrow().known()
    }

    /// Claims a plugin. Returns `None` if the agent is stopping.
    pub(crate) async fn claim(&self, claim: PluginClaim) -> Option<ClaimOutcome> {
        let (reply, claimed) = oneshot::channel();
        self.send(WorkerMessage::Claim(claim, reply)).await;
        claimed.await.ok()
    }

    /// Returns the ownership record of the plugin with this name.
    pub(crate) fn plugin(&self, name: &str) -> Option<OwnedPlugin> {
        self.plugins.lock().0.get(name).cloned()
    }

    /// Returns whether `other` is active and newer than `task`.
    pub(crate) fn supersedes(&self, other: &TaskId, task: &Task) -> bool {
        self.task(other).is_some_and(|other| is_newer(&other, task))
    }

    /// Returns whether another active task of the same service provides the plugin with this name.
    pub(crate) fn has_other_plugin_task(&self, task: &Task, name: &str) -> bool {
        let is_active_sibling = |t: &Task| t.id != task.id && t.service_id == task.service_id && t.is_active();
        self.view.lock().iter().any(|t| is_active_sibling(t) && t.spec.plugin().is_some_and(|p| p.local_name() == name))
    }

    /// Returns whether a task other than `task` has this anonymous volume.
    pub(crate) fn has_other_task_with(&self, volume: &model::VolumeName, task: &TaskId) -> bool {
        self.view.lock().iter().any(|t| t.id != *task && t.anonymous_volumes().values().any(|name| name == volume))
    }

    /// Returns this node's other tasks that fill or have filled the task's slot.
    pub(crate) fn other_tasks_of_slot(&self, task: &Task) -> Vec<Task> {
        let is_other = |t: &&Task| t.id != task.id && t.service_id == task.service_id && t.one_off().is_none();
        self.view.lock().iter().filter(is_other).filter(|t| t.slot_key() == task.slot_key()).cloned().collect()
    }

    /// Returns the tasks that have used a container, in that order. The last one owns it.
    pub(crate) fn tasks_with(&self, container: &str) -> Vec<Task> {
        let has_it = |task: &&Task| task.status.container.as_ref().is_some_and(|own| own.id == container);
        let mut tasks = Vec::from_iter(self.view.lock().iter().filter(has_it).cloned());
        tasks.sort_by_key(|task| task.status.container_turn());
        tasks
    }

    /// Returns the assigned task that owns a container. `named` is the result of [`crate::names::task_of`].
    pub(crate) fn owner(&self, container: &str, named: &TaskId) -> Option<Task> {
        self.tasks_with(container).pop().or_else(|| self.task(named))
    }

    /// Returns the selected tasks that have not ended, each with its container.
    pub(crate) fn live_tasks(
        &self,
        select: impl Fn(&Task) -> bool,
    ) -> std::collections::BTreeMap<TaskId, Option<String>> {
        let view = self.view.lock();
        let live = view.iter().filter(|t| !t.status.state.is_terminal() && select(t));
        live.map(|t| (t.id.clone(), t.status.container.as_ref().map(|own| own.id.clone()).filter(|id| !id.is_empty())))
            .collect()
    }

    /// Returns the networks of all non-terminal tasks.
    pub(crate) fn networks(&self) -> BTreeSet<NetworkId> {
        let view = self.view.lock();
        let live = view.iter().filter(|t| !t.status.state.is_terminal());
        live.flat_map(|t| &t.attachments).map(|at| at.network.clone()).collect()
    }

    /// Returns the `model::image_key` of every task's image, including tasks that have ended.
    pub(crate) fn image_keys(&self) -> BTreeSet<String> {
        self.view.lock().iter().filter_map(|t| t.spec.container()).map(|c| model::image_key(&c.image)).collect()
    }

    /// Returns the sorted IDs of the selected running tasks, and their containers in the same order.
    pub(crate) fn running_containers(&self, select: impl Fn(&Task) -> bool) -> (Vec<TaskId>, Vec<engine::UsageTarget>) {
        let view = self.view.lock();
        let running = view.iter().filter(|t| t.status.state == model::TaskState::Running && select(t));
        let containers = running.filter_map(|t| Some((t.id.clone(), t.status.container.as_ref()?)));
        containers.map(|(id, c)| (id, engine::UsageTarget { id: c.id.clone(), pid: c.pid })).unzip()
    }

    /// Returns one of this node's tasks, with its local status.
    pub(crate) fn task(&self, id: &TaskId) -> Option<Task> {
        let view = self.view.lock();
        view.binary_search_by(|t| t.id.cmp(id)).ok().map(|i| view[i].clone())
    }
}

/// Returns whether `other` is active and newer than `task`. Both must belong to the same service. The higher spec
/// version wins. Creation times only break ties, because the clocks of successive leaders may differ.
pub(crate) fn is_newer(other: &Task, task: &Task) -> bool {
    let age = |t: &Task| (t.spec_version, t.meta.created_at, t.id.clone());
    other.is_active() && age(other) > age(task)
}
