//! Holds the assignment set and every task's status; the only one that changes either. What changed is on disk before
//! anything is done about it, and before a manager hears of it.

use crate::assignment::Assignment;
use crate::handle::{Handle, Input, is_newer};
use crate::networks::{News, Told};
use crate::owned::{Claim, Claimed, OwnedPlugins};
use crate::plugin::{self, PluginRunner};
use crate::runner::{self, Granted, Order, Runner};
use crate::saved::{self, Saved};
use crate::set::{AssignmentSet, Outcome};
use crate::step::Wanted;
use crate::{Context, attach, names};
use engine::{ContainerSummary, FilePlace};
use model::{Task, TaskId, TaskState, TaskStatus};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

/// What a worker begins with, and whom it tells.
pub(crate) struct Parts {
    pub(crate) saved: Saved,
    /// For whoever writes it down, and asks managers with it.
    pub(crate) told: watch::Sender<Told>,
    pub(crate) view: Arc<Mutex<Vec<Task>>>,
}

pub(crate) struct Worker {
    context: Arc<Context>,
    group: Tasks,
    handle: Handle,
    inputs: mpsc::Receiver<Input>,
    set: AssignmentSet,
    told: watch::Sender<Told>,
    /// Every task that has a runner.
    running: BTreeMap<TaskId, Running>,
    /// A manager confirmed the set since the start: what it does not contain really should not be here.
    synced: bool,
    /// Files of tasks that are not here any more were looked for.
    files_swept: bool,
    /// Containers being removed because no task explains them.
    orphans: BTreeSet<String>,
    /// The plugins that were installed for tasks of this node.
    plugins: OwnedPlugins,
    changes: Arc<Semaphore>,
}

struct Running {
    orders: watch::Sender<Order>,
    poke: Arc<Notify>,
    status: TaskStatus,
}

/// What a batch of inputs asks for once it is on disk.
#[derive(Default)]
struct Effects {
    dirty: bool,
    replies: Vec<(oneshot::Sender<Outcome>, Outcome)>,
    claimed: Vec<(oneshot::Sender<Claimed>, Claimed)>,
    reports: Vec<(TaskId, TaskStatus)>,
    /// Tasks that a manager sent.
    put: Vec<TaskId>,
    set_changed: bool,
    listed: Option<Vec<ContainerSummary>>,
}

// === impl Worker ===

impl Worker {
    pub(crate) fn new(context: Arc<Context>, parts: Parts, group: Tasks) -> (Worker, Handle) {
        let Parts { saved, told, view } = parts;
        let (handle, inputs) = Handle::new(saved.position, saved.plugins.clone(), told.subscribe(), view);
        let worker = Worker {
            context,
            group,
            handle: handle.clone(),
            inputs,
            set: AssignmentSet::restored(saved.position, saved.tasks),
            told,
            running: BTreeMap::new(),
            synced: false,
            files_swept: false,
            orphans: BTreeSet::new(),
            plugins: saved.plugins,
            changes: Arc::new(Semaphore::new(runner::CHANGES_AT_ONCE)),
        };
        (worker, handle)
    }

    /// Never ends.
    pub(crate) async fn run(mut self) {
        // What was on disk may not have been reported. (Who gave a task up as orphaned knows it.)
        let ours = |t: &Task| t.status.state > TaskState::Assigned && t.status.state != TaskState::Orphaned;
        for task in self.set.tasks().filter(|t| ours(t)) {
            self.handle.outbox.push(task.id.clone(), task.status.clone());
        }
        self.give_orders();
        self.publish_view();
        while let Some(first) = self.inputs.recv().await {
            let mut effects = Effects::default();
            self.take(first, &mut effects);
            while let Ok(more) = self.inputs.try_recv() {
                self.take(more, &mut effects);
            }
            if effects.dirty {
                self.save().await;
            }
            self.act(effects);
        }
    }

    /// Tells the node's data path what is new of networks, and that nothing is the first time.
    fn tell(&self, news: News, index: u64) {
        let told = self.told.borrow().after(news, index);
        let node = &self.context.networks.node;
        if told.is_some() || node.wanted.borrow().is_none() {
            let told = told.unwrap_or_else(|| self.told.borrow().clone());
            node.wanted.send_replace(Some(Arc::clone(&told.wanted)));
            self.told.send_replace(told);
        }
        node.heard.send_if_modified(|heard| !std::mem::replace(heard, true));
    }

    fn take(&mut self, input: Input, effects: &mut Effects) {
        match input {
            Input::Update(mut update, reply) => {
                let (news, index) = (std::mem::take(&mut update.networks), update.position.index);
                let put: Vec<TaskId> = update.put.iter().filter_map(Assignment::task).map(|t| t.id.clone()).collect();
                let outcome = self.set.apply(update, self.context.config.canaries.accept_stale_assignments.is_on());
                if let Outcome::Applied { changed } = outcome {
                    self.synced = true;
                    effects.set_changed |= changed;
                    effects.dirty |= changed;
                    effects.put.extend(put);
                    self.tell(news, index);
                }
                effects.replies.push((reply, outcome));
            }
            Input::Status(id, status) => {
                if let Some(running) = self.running.get_mut(&id) {
                    running.status = status.clone();
                    effects.dirty = true;
                    effects.reports.push((id, status));
                }
            }
            Input::Finished(id) => {
                // Put back into the set in the meantime (only a stale set does that): the runner has ended, so the task gets
                // another one, which finds a task that has ended.
                if let Some(ended) = self.running.remove(&id)
                    && let Some(task) = self.set.task_mut(&id)
                {
                    task.status = ended.status;
                    effects.set_changed = true;
                }
            }
            Input::Event(event) => {
                let of = |r: &&Running| runner::container_of(&r.status) == Some(event.id.as_str());
                match self.running.values().find(of) {
                    Some(running) => running.poke.notify_one(),
                    // Ours are known before they are started: it may have been made anew in the place of any of them.
                    None if event.action == "start" => self.running.values().for_each(|r| r.poke.notify_one()),
                    None => {}
                }
            }
            Input::EngineIsBack => self.running.values().for_each(|r| r.poke.notify_one()),
            Input::Listed(containers) => {
                let node = &self.context.config.node_id;
                let by_task: BTreeMap<TaskId, &ContainerSummary> =
                    containers.iter().filter_map(|c| Some((names::task_of(&c.name, &c.labels, node)?, c))).collect();
                for (id, running) in &self.running {
                    if runner::disagrees(id, &running.status, &by_task) {
                        running.poke.notify_one();
                    }
                }
                effects.listed = Some(containers);
            }
            Input::OrphanDone(id) => {
                self.orphans.remove(&id);
            }
            Input::FilesListed(tasks) => self.sweep_files(tasks),
            Input::Claim(claim, reply) => {
                let claimed = self.claim(claim);
                effects.dirty |= claimed == Claimed::Granted;
                effects.claimed.push((reply, claimed));
            }
            Input::PluginFound { name, task, id } => {
                self.plugins.found(&name, &task, id);
                effects.dirty = true;
            }
            Input::PluginLeft { name, removed: true } => effects.dirty |= self.plugins.0.remove(&name).is_some(),
            // Tried again when the engine is looked at next.
            Input::PluginLeft { name, removed: false } => {
                self.plugins.0.get_mut(&name).into_iter().for_each(|o| o.leaving = false);
            }
        }
    }

    /// Writes the set with the agent's statuses. A disk that fails must not stop tasks: what cannot be written is only
    /// missing after a restart without managers.
    async fn save(&self) {
        let Context { config, seams, .. } = &*self.context;
        let (tasks, plugins) = (self.tasks(), self.plugins.clone());
        if let Err(error) = saved::write(&*seams.disk, &config.state_file, self.set.position, tasks, plugins).await {
            tracing::error!("cannot write the agent's state file {}: {error}", config.state_file.display());
        }
    }

    /// The set's tasks with the agent's statuses, by id.
    fn tasks(&self) -> Vec<Task> {
        let own = |task: &Arc<Task>| {
            let status = self.running.get(&task.id).map_or(&task.status, |r| newer(&r.status, &task.status));
            Task { status: status.clone(), ..Task::clone(task) }
        };
        self.set.tasks().map(own).collect()
    }

    fn act(&mut self, effects: Effects) {
        self.handle.publish(&self.set, &self.plugins);
        let granted = &self.context.networks.node.granted;
        if self.synced && (effects.set_changed || granted.borrow().is_none()) {
            granted.send_replace(Some(Arc::new(self.set.data())));
        }
        if effects.set_changed {
            self.give_orders();
        }
        self.report_what_is_newer(effects.put);
        if effects.set_changed || effects.dirty {
            self.publish_view();
        }
        for (id, status) in effects.reports {
            self.handle.outbox.push(id, status);
        }
        for (reply, outcome) in effects.replies {
            // A session that ended meanwhile does not need it.
            let _ = reply.send(outcome);
        }
        for (reply, claimed) in effects.claimed {
            // A task that is not wanted any more has stopped waiting.
            let _ = reply.send(claimed);
        }
        if effects.set_changed || effects.dirty || effects.listed.is_some() {
            self.sweep_plugins();
        }
        if let Some(containers) = effects.listed {
            self.sweep(containers);
            self.sweep_networks();
        }
    }

    fn publish_view(&self) {
        self.handle.publish_tasks(self.tasks());
    }

    /// Tells every runner what is wanted, starts those that are missing, and lets go of tasks that are not in the set.
    fn give_orders(&mut self) {
        for (id, running) in &self.running {
            if self.set.task(id).is_none() {
                running
                    .orders
                    .send_if_modified(|o| std::mem::replace(&mut o.wanted, Wanted::Forgotten) != Wanted::Forgotten);
            }
        }
        let data = self.set.data();
        for task in self.set.tasks() {
            let wanted = Wanted::of(task.desired);
            let granted = Granted::of(task, &data, self.synced);
            let order = Order { task: Arc::clone(task), wanted, granted };
            match self.running.get(&task.id) {
                Some(running) => {
                    running.orders.send_if_modified(|o| std::mem::replace(o, order.clone()) != order);
                }
                None => {
                    let running = self.start_runner(order);
                    self.running.insert(task.id.clone(), running);
                }
            }
        }
    }

    fn start_runner(&self, order: Order) -> Running {
        let status = order.task.status.clone();
        let is_plugin = order.task.spec.plugin().is_some();
        let (orders, order_rx) = watch::channel(order);
        let poke = Arc::new(Notify::new());
        if is_plugin {
            let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
            let runner = PluginRunner::new(context, order_rx, Arc::clone(&poke), handle, status.clone());
            self.group.spawn("agent plugin", runner.run());
            return Running { orders, poke, status };
        }
        let runner = Runner::new(
            Arc::clone(&self.context),
            order_rx,
            Arc::clone(&poke),
            self.handle.clone(),
            Arc::clone(&self.changes),
            status.clone(),
        );
        self.group.spawn("agent task", runner.run());
        Running { orders, poke, status }
    }

    /// A manager that sent a task and knows less of it than this agent missed a report.
    fn report_what_is_newer(&self, put: Vec<TaskId>) {
        for id in put {
            let (Some(running), Some(task)) = (self.running.get(&id), self.set.task(&id)) else { continue };
            // A manager of an earlier release drops the listeners.
            let lacks_listeners = running.status.listeners.is_some() && task.status.listeners.is_none();
            let is_newer = (running.status.state, lacks_listeners) > (task.status.state, false);
            if is_newer && !self.handle.outbox.has(&id) {
                self.handle.outbox.push(id, running.status.clone());
            }
        }
    }

    /// Removes this node's containers that no task explains. Only once a manager confirmed the set: an agent that lost its
    /// disk must not take its tasks' containers for orphans.
    fn sweep(&mut self, containers: Vec<ContainerSummary>) {
        if !self.synced || self.context.config.canaries.adopt_nothing.is_on() {
            return;
        }
        if !std::mem::replace(&mut self.files_swept, true) {
            let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
            self.group.spawn("agent files", async move {
                match context.engine.files().list(context.config.node_id.as_str()).await {
                    Ok(tasks) if tasks.is_empty() => {}
                    Ok(tasks) => handle.send(Input::FilesListed(tasks)).await,
                    Err(error) => tracing::warn!("cannot look for files that no task needs: {error}"),
                }
            });
        }
        for container in containers {
            let node = &self.context.config.node_id;
            let Some(task) = names::task_of(&container.name, &container.labels, node) else { continue };
            if self.running.contains_key(&task) || !self.orphans.insert(container.id.clone()) {
                continue;
            }
            tracing::info!(container = container.name, "no task explains this container: it is stopped and removed");
            let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
            self.group.spawn("agent orphan", async move {
                let removed = async {
                    // Its task is forgotten; what it needs to end well is not.
                    let state = context.engine.inspect(&container.id).await?;
                    let grace = state.and_then(|s| s.stop_grace).unwrap_or(model::limits::STOP_GRACE_PERIOD_DEFAULT);
                    context.engine.stop(&container.id, grace).await?;
                    context.engine.remove(&container.id).await
                };
                if let Err(error) = removed.await {
                    tracing::warn!(container = container.name, "cannot remove it yet: {error}");
                }
                handle.send(Input::OrphanDone(container.id)).await;
            });
        }
    }
}

// === Files and networks that no task needs ===

impl Worker {
    fn sweep_networks(&self) {
        if !self.synced {
            return;
        }
        let (context, handle) = (Arc::clone(&self.context), self.handle.clone());
        self.group.spawn("agent networks", async move {
            if let Err(error) = attach::sweep(&context, || handle.networks()).await {
                tracing::warn!("cannot look for networks that no task needs: {error}");
            }
        });
    }

    /// Removes files of tasks that are not here: this agent did not run when they went.
    fn sweep_files(&self, tasks: Vec<String>) {
        let node = self.context.config.node_id.as_str();
        let known = |task: &String| self.running.keys().any(|id| id.as_str() == task);
        let places = tasks.iter().filter(|t| !known(t)).filter_map(|task| FilePlace::new(node, task).ok());
        let places: Vec<FilePlace> = places.collect();
        let context = Arc::clone(&self.context);
        self.group.spawn("agent files", async move {
            for place in places {
                match context.engine.files().remove(&place).await {
                    Ok(()) => tracing::info!(task = place.owner(), "files that no task needs were removed"),
                    Err(error) => tracing::warn!(task = place.owner(), "cannot remove files no task needs: {error}"),
                }
            }
        });
    }
}

// === Plugins ===

impl Worker {
    fn claim(&mut self, claim: Claim) -> Claimed {
        let Some(task) = self.set.task(&claim.task).cloned() else { return Claimed::Leaving };
        let outlives = |other: &TaskId| {
            let running = self.running.get(other).map(|r| &r.status);
            let other = self.set.task(other);
            other.zip(running).is_some_and(|(other, status)| !status.state.is_terminal() && is_newer(other, &task))
        };
        self.plugins.claim(claim, outlives)
    }

    /// Removes the plugins that no task of this node needs: none in the set that is to be kept, and none that still has to
    /// disable its own.
    fn sweep_plugins(&mut self) {
        if !self.synced || self.plugins.0.is_empty() {
            return;
        }
        let kept = self.set.tasks().filter(|t| t.desired != TaskState::Remove && t.spec.plugin().is_some());
        let ends = self.running.values().filter(|r| !r.status.state.is_terminal());
        let ends = ends.map(|r| Arc::clone(&r.orders.borrow().task)).filter(|t| t.spec.plugin().is_some());
        let needing: Vec<Arc<Task>> = kept.cloned().chain(ends).collect();
        for name in self.plugins.unneeded(needing.iter().map(|t| &**t)) {
            let Some(owned) = self.plugins.0.get_mut(&name) else { continue };
            owned.leaving = true;
            let (owned, context, handle) = (owned.clone(), Arc::clone(&self.context), self.handle.clone());
            self.group.spawn("agent plugin", async move {
                let _lock = context.plugins.of(&name).await;
                let removed = plugin::remove(&*context.engine, &name, &owned).await;
                if let Err(error) = &removed {
                    tracing::warn!(plugin = name, "cannot remove it yet: {error}");
                }
                handle.send(Input::PluginLeft { name, removed: removed.is_ok() }).await;
            });
        }
    }
}

fn newer<'a>(a: &'a TaskStatus, b: &'a TaskStatus) -> &'a TaskStatus {
    if b.state > a.state { b } else { a }
}
