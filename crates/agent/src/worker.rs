//! The agent's central loop, which owns the assignment set and every task's status.
//!
//! The assignment set ("the set") holds the tasks, secrets and configs that the managers have assigned to this node.
//! For each task, the worker spawns a runner that manages the task's container or plugin. The worker writes each change
//! to disk before acting on the change or reporting it to a manager.

use crate::assignment::Assignment;
use crate::assignment_set::{ApplyOutcome, AssignmentSet};
use crate::handle::{WorkerHandle, WorkerMessage, is_newer};
use crate::kept_volumes::Holder;
use crate::networks::{NetworksDelta, ReceivedNetworks};
use crate::plugin::{self, PluginRunner};
use crate::plugin_owners::{ClaimOutcome, OwnedPlugins, PluginClaim};
use crate::runner::{self, Runner, TaskDirective, TaskPayloads};
use crate::state_file::{self, SavedState};
use crate::step::TaskGoal;
use crate::{AgentContext, attach, names};
use engine::{ContainerSummary, FileSetId};
use model::{Task, TaskId, TaskState, TaskStatus};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

/// The worker's initial state and output channels.
pub(crate) struct WorkerInit {
    pub(crate) saved: SavedState,
    /// Publishes the network state received from the managers. The agent saves this state to disk. It also includes the
    /// state's versions in assignment requests, so that a manager can send only the changes.
    pub(crate) network_state: watch::Sender<ReceivedNetworks>,
    pub(crate) view: Arc<Mutex<Vec<Task>>>,
}

pub(crate) struct Worker {
    context: Arc<AgentContext>,
    group: Tasks,
    handle: WorkerHandle,
    inputs: mpsc::Receiver<WorkerMessage>,
    set: AssignmentSet,
    network_state: watch::Sender<ReceivedNetworks>,
    /// Every task that has a runner.
    runners: BTreeMap<TaskId, RunnerHandle>,
    /// Whether a manager has confirmed the set since startup. Only then may anything outside the set be removed.
    synced: bool,
    /// Whether the leftover secret and config files of deleted tasks have been cleaned up.
    files_swept: bool,
    /// The orphaned containers (those without a task) whose removal is in progress.
    orphans: BTreeSet<String>,
    /// The plugins that were installed for tasks of this node.
    plugins: OwnedPlugins,
    change_permits: Arc<Semaphore>,
}

struct RunnerHandle {
    directives: watch::Sender<TaskDirective>,
    wakeup: Arc<Notify>,
    status: TaskStatus,
}

/// The effects of a batch of messages, applied once the state is on disk.
#[derive(Default)]
struct Effects {
    dirty: bool,
    replies: Vec<(oneshot::Sender<ApplyOutcome>, ApplyOutcome)>,
    claim_replies: Vec<(oneshot::Sender<ClaimOutcome>, ClaimOutcome)>,
    flushes: Vec<oneshot::Sender<()>>,
    reports: Vec<(TaskId, TaskStatus)>,
    /// Tasks that a manager sent.
    put: Vec<TaskId>,
    set_changed: bool,
    listed: Option<Vec<ContainerSummary>>,
}

// === impl Worker ===

impl Worker {
    pub(crate) fn new(context: Arc<AgentContext>, init: WorkerInit, group: Tasks) -> (Worker, WorkerHandle) {
        let WorkerInit { saved, network_state, view } = init;
        let (handle, inputs) =
            WorkerHandle::new(saved.position, saved.plugins.clone(), network_state.subscribe(), view);
        let worker = Worker {
            context,
            group,
            handle: handle.clone(),
            inputs,
            set: AssignmentSet::restored(saved.position, saved.tasks),
            network_state,
            runners: BTreeMap::new(),
            synced: false,
            files_swept: false,
            orphans: BTreeSet::new(),
            plugins: saved.plugins,
            change_permits: Arc::new(Semaphore::new(runner::MAX_CONCURRENT_CHANGES)),
        };
        (worker, handle)
    }

    /// Processes messages until the agent stops.
    pub(crate) async fn run(mut self) {
        // Queue the saved statuses, because the agent may have stopped before it reported them. Skip `Orphaned`,
        // because the managers set that state themselves.
        let ours = |t: &Task| t.status.state > TaskState::Assigned && t.status.state != TaskState::Orphaned;
        for task in self.set.tasks().filter(|t| ours(t)) {
            self.handle.outbox.push(task.id.clone(), task.status.clone());
        }
        self.publish_view();
        self.update_runners();
        while let Some(first) = self.inputs.recv().await {
            let mut effects = Effects::default();
            self.handle_message(first, &mut effects);
            while let Ok(more) = self.inputs.try_recv() {
                self.handle_message(more, &mut effects);
            }
            if effects.dirty {
                seams::must_finish("agent worker", self.save()).await;
            }
            self.apply_effects(effects);
        }
    }

    /// Applies network changes and publishes them to the data path. The first update is published even if it is empty.
    fn apply_network_delta(&self, delta: NetworksDelta, index: u64) {
        let network_state = self.network_state.borrow().apply(delta, index);
        let node = &self.context.networks.node;
        if network_state.is_some() || node.desired.borrow().is_none() {
            let network_state = network_state.unwrap_or_else(|| self.network_state.borrow().clone());
            node.desired.send_replace(Some(Arc::clone(&network_state.desired)));
            self.network_state.send_replace(network_state);
        }
        seams::send_if_changed(&node.synced, true);
    }

    fn handle_message(&mut self, input: WorkerMessage, effects: &mut Effects) {
        match input {
            WorkerMessage::Update(mut update, reply) => {
                let (delta, index) = (std::mem::take(&mut update.networks), update.position.index);
                let put: Vec<TaskId> = update.put.iter().filter_map(Assignment::task).map(|t| t.id.clone()).collect();
                let outcome =
                    self.set.apply(update, self.context.config.injected_bugs.accept_stale_assignments.is_on());
                if let ApplyOutcome::Applied { changed } = outcome {
                    self.synced = true;
                    effects.set_changed |= changed;
                    effects.dirty |= changed;
                    effects.put.extend(put);
                    self.apply_network_delta(delta, index);
                }
                effects.replies.push((reply, outcome));
            }
            WorkerMessage::ForgetPosition => (self.set.position, effects.dirty) = (None, true),
            WorkerMessage::Status(id, status) => {
                if let Some(runner_handle) = self.runners.get_mut(&id) {
                    runner_handle.status = status.clone();
                    effects.dirty = true;
                    effects.reports.push((id, status));
                }
            }
            WorkerMessage::Flush(reply) => effects.flushes.push(reply),
            WorkerMessage::Finished(id) => {
                // A runner finishes after its task has left the set. If a stale update has since added the task back,
                // the task will get a new runner. Copy the terminal status into the set for that runner to start from.
                if let Some(ended) = self.runners.remove(&id)
                    && let Some(task) = self.set.task_mut(&id)
                {
                    task.status = ended.status;
                    effects.set_changed = true;
                }
            }
            WorkerMessage::Event(event) => {
                let has_container = |r: &&RunnerHandle| runner::container_of(&r.status) == Some(event.id.as_str());
                let users = self.runners.values().filter(has_container).inspect(|r| r.wakeup.notify_one()).count();
                // An unknown container has started. The agent did not create it, because the agent records a
                // container's ID before starting it. Wake all runners, in case it replaced a task's container.
                if users == 0 && event.action == "start" {
                    self.runners.values().for_each(|r| r.wakeup.notify_one());
                }
            }
            WorkerMessage::EngineReconnected => self.runners.values().for_each(|r| r.wakeup.notify_one()),
            WorkerMessage::ContainersListed(containers) => {
                let by_task =
                    self.owners(&containers).filter_map(|(task, c)| Some((task?, c))).collect::<BTreeMap<_, _>>();
                for (id, runner_handle) in &self.runners {
                    let (task, listed) =
                        (Arc::clone(&runner_handle.directives.borrow().task), by_task.get(id).copied());
                    if runner::is_out_of_sync(&task, &runner_handle.status, listed) {
                        runner_handle.wakeup.notify_one();
                    }
                    // A status that release 0.2.0 stored lacks the names, and no manager sends its task again.
                    if self.set.task(id).is_some_and(|task| lacks_names(&task.status, &runner_handle.status)) {
                        effects.put.push(id.clone());
                    }
                }
                effects.listed = Some(containers);
            }
            WorkerMessage::OrphanDone(id) => {
                self.orphans.remove(&id);
            }
            WorkerMessage::FilesListed(tasks) => self.sweep_files(tasks),
            WorkerMessage::Claim(claim, reply) => {
                let claim_outcome = self.claim(claim);
                effects.dirty |= claim_outcome == ClaimOutcome::Granted;
                effects.claim_replies.push((reply, claim_outcome));
            }
            WorkerMessage::PluginFound { name, task, id } => {
                self.plugins.record_install(&name, &task, id);
                effects.dirty = true;
            }
            WorkerMessage::PluginRemovalDone { name, removed: true } => {
                effects.dirty |= self.plugins.0.remove(&name).is_some()
            }
            // The removal failed. Clear the flag so that it is retried after the next container listing.
            WorkerMessage::PluginRemovalDone { name, removed: false } => {
                self.plugins.0.get_mut(&name).into_iter().for_each(|o| o.removing = false);
            }
        }
    }

    /// Returns this node's containers, each with the task that owns it, unless that has no runner.
    fn owners<'a>(
        &self,
        containers: &'a [ContainerSummary],
    ) -> impl Iterator<Item = (Option<TaskId>, &'a ContainerSummary)> {
        let mut users = Vec::from_iter(self.runners.iter());
        users.sort_by_key(|(_, runner)| runner.status.container_turn());
        // The last user of a container replaces the earlier ones.
        let by_id = users
            .into_iter()
            .filter_map(|(task, r)| Some((runner::container_of(&r.status)?, task)))
            .collect::<BTreeMap<_, _>>();
        containers.iter().filter_map(move |container| {
            let named = names::task_of(&container.name, &container.labels, &self.context.config.node_id)?;
            // A container gets a chosen name only after a status has its ID.
            let is_chosen = container.labels.get(labels::CONTAINER_NAME) == Some(&container.name);
            let named = Some(named).filter(|task| !is_chosen && self.runners.contains_key(task));
            Some((by_id.get(container.id.as_str()).copied().cloned().or(named), container))
        })
    }

    /// Wakes the tasks that may be waiting for the name of an ended task's container.
    fn offer_name(&self, ended: &TaskId) {
        let name = |r: &RunnerHandle| r.directives.borrow().task.chosen_container_name().map(str::to_owned);
        let Some(freed) = self.runners.get(ended).and_then(name) else { return };
        let waiting = self.runners.values().filter(|r| r.status.state == TaskState::Running);
        waiting.filter(|r| name(r).as_ref() == Some(&freed)).for_each(|r| r.wakeup.notify_one());
    }

    /// Saves the set with the agent's statuses. A write error is only logged, and tasks keep running. The file is
    /// needed only if the agent restarts while no manager is reachable.
    async fn save(&self) {
        let AgentContext { config, env, .. } = &*self.context;
        let (tasks, plugins) = (self.tasks(), self.plugins.clone());
        let holders = self.runners.iter().map(|(id, runner)| Holder {
            task: Arc::clone(&runner.directives.borrow().task),
            status: &runner.status,
            is_deleted: self.set.task(id).is_none(),
        });
        let kept = self.context.kept_volumes.update(&tasks, holders);
        let written = state_file::write(&*env.disk, &config.state_file, self.set.position, tasks, plugins, kept);
        if let Err(error) = written.await {
            tracing::error!("failed to write the agent's state file {}: {error}", config.state_file.display());
        }
    }

    /// Returns the set's tasks with the agent's statuses, sorted by ID.
    fn tasks(&self) -> Vec<Task> {
        let own = |task: &Arc<Task>| {
            let status =
                self.runners.get(&task.id).map_or_else(|| task.status.clone(), |r| r.status.or_later(&task.status));
            Task { status, ..Task::clone(task) }
        };
        self.set.tasks().map(own).collect()
    }

    fn apply_effects(&mut self, effects: Effects) {
        self.handle.publish(&self.set, &self.plugins);
        let payloads = &self.context.networks.node.payloads;
        if self.synced && (effects.set_changed || payloads.borrow().is_none()) {
            payloads.send_replace(Some(Arc::new(self.set.payloads())));
        }
        // Publish first: a runner that is told to stop must see the task that needs its volumes next.
        if effects.set_changed || effects.dirty {
            self.publish_view();
        }
        if effects.set_changed {
            self.update_runners();
        }
        self.resend_newer_statuses(effects.put);
        for (id, status) in effects.reports {
            if status.state.is_terminal() {
                self.offer_name(&id);
            }
            self.handle.outbox.push(id, status);
        }
        for reply in effects.flushes {
            // The runner ends only with the agent.
            let _ = reply.send(());
        }
        for (reply, outcome) in effects.replies {
            // The session may have ended meanwhile.
            let _ = reply.send(outcome);
        }
        for (reply, claim_outcome) in effects.claim_replies {
            // The task may have been stopped meanwhile.
            let _ = reply.send(claim_outcome);
        }
        if effects.set_changed || effects.dirty || effects.listed.is_some() {
            self.sweep_plugins();
        }
        if let Some(containers) = effects.listed {
            self.sweep_containers(containers);
            self.sweep_networks();
        }
    }

    fn publish_view(&self) {
        let tasks = self.tasks();
        self.context.keepers.observe(&tasks);
        self.handle.publish_tasks(tasks);
    }

    /// Sends every runner its directive, starts missing runners, and marks tasks outside the set for deletion.
    fn update_runners(&mut self) {
        for (id, runner_handle) in &self.runners {
            if self.set.task(id).is_none() {
                runner_handle
                    .directives
                    .send_if_modified(|o| std::mem::replace(&mut o.goal, TaskGoal::Deleted) != TaskGoal::Deleted);
            }
        }
        let data = self.set.payloads();
        for task in self.set.tasks() {
            // Removing the container of a parked task would delete its anonymous volumes, and the container that a
            // sleeping Compose service resumes.
            let keeps_container = task.parked.is_some() && !task.anonymous_volumes().is_empty()
                || task.parked == Some(model::Parked::Asleep) && task.data().is_compose;
            let goal = if keeps_container { TaskGoal::Stopped } else { TaskGoal::from_desired(task.desired) };
            let payloads = TaskPayloads::for_task(task, &data, self.synced);
            let directive = TaskDirective { task: Arc::clone(task), goal, payloads };
            match self.runners.get(&task.id) {
                Some(runner_handle) => {
                    seams::send_if_changed(&runner_handle.directives, directive);
                }
                None => {
                    let runner_handle = self.start_runner(directive);
                    self.runners.insert(task.id.clone(), runner_handle);
                }
            }
        }
    }

    fn start_runner(&self, directive: TaskDirective) -> RunnerHandle {
        let status = directive.task.status.clone();
        let is_plugin = directive.task.spec.plugin().is_some();
        let (directives, directive_rx) = watch::channel(directive);
        let wakeup = Arc::new(Notify::new());
        if is_plugin {
            let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
            let runner = PluginRunner::new(context, directive_rx, Arc::clone(&wakeup), handle, status.clone());
            self.group.spawn("agent plugin", runner.run());
            return RunnerHandle { directives, wakeup, status };
        }
        let runner = Runner::new(
            Arc::clone(&self.context),
            directive_rx,
            Arc::clone(&wakeup),
            self.handle.clone(),
            Arc::clone(&self.change_permits),
            status.clone(),
        );
        self.group.spawn("agent task", runner.run());
        RunnerHandle { directives, wakeup, status }
    }

    /// Checks the tasks that a manager just sent. If a task arrived with an outdated status, the manager missed a
    /// report, and the current status is sent again.
    fn resend_newer_statuses(&self, put: Vec<TaskId>) {
        for id in put {
            let (Some(runner_handle), Some(task)) = (self.runners.get(&id), self.set.task(&id)) else { continue };
            // A status that an earlier release stored can lack the task's listening ports. Resend it then too.
            let lacks_listeners = runner_handle.status.listeners.is_some() && task.status.listeners.is_none();
            let lacks_names = lacks_names(&task.status, &runner_handle.status);
            let is_newer = (runner_handle.status.state, lacks_listeners || lacks_names) > (task.status.state, false);
            if is_newer && !self.handle.outbox.has(&id) {
                self.handle.outbox.push(id, runner_handle.status.clone());
            }
        }
    }

    /// Removes this node's containers that have no task. Does nothing until a manager has confirmed the set: an agent
    /// that lost its state file starts with an empty set, and would remove containers that are still needed.
    fn sweep_containers(&mut self, containers: Vec<ContainerSummary>) {
        if !self.synced || self.context.config.injected_bugs.adopt_nothing.is_on() {
            return;
        }
        if !std::mem::replace(&mut self.files_swept, true) {
            let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
            self.group.spawn("agent files", async move {
                match context.engine.files().list(context.config.node_id.as_str()).await {
                    Ok(tasks) if tasks.is_empty() => {}
                    Ok(tasks) => handle.send(WorkerMessage::FilesListed(tasks)).await,
                    Err(error) => tracing::warn!("failed to list leftover secret and config files: {error}"),
                }
            });
        }
        let orphans =
            Vec::from_iter(self.owners(&containers).filter(|(task, _)| task.is_none()).map(|(_, c)| c.clone()));
        for container in orphans {
            if !self.orphans.insert(container.id.clone()) {
                continue;
            }
            tracing::info!(container = container.name, "removing an orphaned container that has no task");
            let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
            self.group.spawn("agent orphan", async move {
                let removed = async {
                    crate::shutdown::stop_gracefully(&*context.engine, &container.id).await?;
                    // Without the task, it is unknown whether the anonymous volumes are kept.
                    context.engine.remove(&container.id).await
                };
                if let Err(error) = removed.await {
                    tracing::warn!(
                        container = container.name,
                        "failed to remove the orphaned container, will retry: {error}"
                    );
                }
                handle.send(WorkerMessage::OrphanDone(container.id)).await;
            });
        }
    }
}

// === Unneeded files and networks ===

impl Worker {
    fn sweep_networks(&self) {
        if !self.synced {
            return;
        }
        let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
        self.group.spawn("agent networks", async move {
            if let Err(error) = attach::sweep(&context, || handle.networks()).await {
                tracing::warn!("failed to clean up unneeded networks: {error}");
            }
        });
    }

    /// Removes the secret and config files of tasks that were deleted while this agent was not running.
    fn sweep_files(&self, tasks: Vec<String>) {
        let node = self.context.config.node_id.as_str();
        let creators = self.runners.values().filter_map(|runner| Some(&runner.status.resumption()?.creator));
        let owners = self.runners.keys().chain(creators).map(TaskId::as_str).collect::<BTreeSet<_>>();
        let known = |task: &String| owners.contains(task.as_str());
        let set_ids = tasks.iter().filter(|t| !known(t)).filter_map(|task| FileSetId::new(node, task).ok());
        let set_ids: Vec<FileSetId> = set_ids.collect();
        let context = Arc::clone(&self.context);
        self.group.spawn("agent files", async move {
            for set_id in set_ids {
                match context.engine.files().remove(&set_id).await {
                    Ok(()) => tracing::info!(task = set_id.owner(), "removed a deleted task's secret and config files"),
                    Err(error) => {
                        tracing::warn!(
                            task = set_id.owner(),
                            "failed to remove a deleted task's secret and config files: {error}"
                        )
                    }
                }
            }
        });
    }
}

// === Plugins ===

impl Worker {
    fn claim(&mut self, claim: PluginClaim) -> ClaimOutcome {
        let Some(task) = self.set.task(&claim.task).cloned() else { return ClaimOutcome::Removing };
        let supersedes = |other: &TaskId| {
            let runner_handle = self.runners.get(other).map(|r| &r.status);
            let other = self.set.task(other);
            other
                .zip(runner_handle)
                .is_some_and(|(other, status)| !status.state.is_terminal() && is_newer(other, &task))
        };
        self.plugins.claim(claim, supersedes)
    }

    /// Removes the plugins that no task needs. An assigned task needs its plugin unless the task is being removed. The
    /// plugin is also kept while its task is stopping, because the runner must disable it.
    fn sweep_plugins(&mut self) {
        if !self.synced || self.plugins.0.is_empty() {
            return;
        }
        let kept = self.set.tasks().filter(|t| t.desired != TaskState::Remove && t.spec.plugin().is_some());
        let active = self.runners.values().filter(|r| !r.status.state.is_terminal());
        let active = active.map(|r| Arc::clone(&r.directives.borrow().task)).filter(|t| t.spec.plugin().is_some());
        let needing: Vec<Arc<Task>> = kept.cloned().chain(active).collect();
        for name in self.plugins.unneeded(needing.iter().map(|t| &**t)) {
            let Some(owned) = self.plugins.0.get_mut(&name) else { continue };
            owned.removing = true;
            let (owned, context, handle) = (owned.clone(), Arc::clone(&self.context), self.handle.clone());
            self.group.spawn("agent plugin", async move {
                let _lock = context.plugins.lock(&name).await;
                let removed = plugin::remove(&*context.engine, &name, &owned).await;
                if let Err(error) = &removed {
                    tracing::warn!(plugin = name, "failed to remove the plugin, will retry: {error}");
                }
                handle.send(WorkerMessage::PluginRemovalDone { name, removed: removed.is_ok() }).await;
            });
        }
    }
}

/// Returns true if the managers' status of a task lacks the names of anonymous volumes that the agent knows.
fn lacks_names(stored: &TaskStatus, own: &TaskStatus) -> bool {
    let has_names = |status: &TaskStatus| status.container.as_ref().is_some_and(|c| !c.anonymous_names.is_empty());
    has_names(own) && !has_names(stored)
}
