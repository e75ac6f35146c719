//! One task: asks [`step`] what to do, and does it.

mod files;
mod interrupted;
mod listeners;
mod networks;
mod reach;
mod socket;
mod start;
mod volumes;

use crate::Context;
use crate::facts;
use crate::handle::{Handle, Input};
use crate::names;
use crate::step::{self, Action, Failures, Seen, Step, Verdict, View, Wanted};
use engine::{ContainerPhase, ContainerState, ContainerSummary, EngineError};
use files::Files;
use interrupted::Life;
use model::{ContainerStatus, NodeFacts, Task, TaskId, TaskState, TaskStatus, Timestamp};
use reach::Reach;
use seams::RandExt as _;
use start::StartAttempts;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

pub(crate) use files::Granted;

/// Containers created or started at once on one node: an engine serialises much of that work.
pub(crate) const CHANGES_AT_ONCE: usize = 16;
/// A call that takes longer waits for something (a mount, a volume that is filled) and must not keep others from theirs.
const CHANGE_COUNTS_FOR: Duration = Duration::from_secs(10);
/// When people are told that the engine is still at it.
const TOLD_AFTER: Duration = Duration::from_secs(60);

/// What the worker tells a runner.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Order {
    pub(crate) task: Arc<Task>,
    pub(crate) wanted: Wanted,
    /// What it needs of secrets and configs, as far as it is here.
    pub(crate) granted: Granted,
}

/// One task's runner.
pub(crate) struct Runner {
    pub(crate) context: Arc<Context>,
    pub(crate) orders: watch::Receiver<Order>,
    /// Notified when the engine says that something happened to the container.
    pub(crate) poke: Arc<Notify>,
    pub(crate) worker: Handle,
    pub(crate) changes: Arc<Semaphore>,
    pub(crate) status: TaskStatus,
    pub(crate) seen: Seen,
    /// The container, once it is known.
    pub(crate) container: Option<String>,
    pub(crate) was_unhealthy: bool,
    pub(crate) life: Life,
    pub(crate) reach: Reach,
    /// Of the current action.
    pub(crate) failures: Failures,
    pub(crate) files: Files,
    /// Its container may have the socket of a daemon that is gone.
    pub(crate) has_old_socket: bool,
    pub(crate) attempts: StartAttempts,
}

// === impl Runner ===

impl Runner {
    /// A runner for a task. A task that was never begun has no container, so that none is looked for; neither is one with the
    /// deliberate bug of the simulation.
    pub(crate) fn new(
        context: Arc<Context>,
        orders: watch::Receiver<Order>,
        poke: Arc<Notify>,
        worker: Handle,
        changes: Arc<Semaphore>,
        status: TaskStatus,
    ) -> Runner {
        let look = status.state > TaskState::Assigned && !context.config.canaries.adopt_nothing.is_on();
        let container = status.container.as_ref().filter(|_| look).map(|c| c.id.clone());
        let seen = if look { Seen::Unknown } else { Seen::Absent };
        let files = Files::default();
        let (was_unhealthy, life) = (false, Life::default());
        let (reach, failures) = (Reach::default(), Failures::default());
        Runner {
            context,
            orders,
            poke,
            worker,
            changes,
            status,
            seen,
            container,
            was_unhealthy,
            life,
            reach,
            failures,
            files,
            has_old_socket: look,
            attempts: StartAttempts::default(),
        }
    }

    /// Until the task is forgotten.
    pub(crate) async fn run(mut self) {
        loop {
            let order = self.orders.borrow_and_update().clone();
            // The managers may know more: they gave the task up as orphaned, or this agent's disk was lost.
            if order.task.status.state > self.status.state {
                self.status = order.task.status.clone();
            }
            let pause = self.pause(&order).await;
            match step::step(View { pause, ..self.view(&order) }, self.now()) {
                Step::Move(status) => self.moved(&order, self.with_listeners(&order, status).await).await,
                Step::Do(Action::Wait) => match self.keep_mounted(&order).await {
                    Ok(()) => self.wait_and_report_listeners(&order).await,
                    Err(error) => {
                        // Perhaps it runs no more, and that is why it cannot be told.
                        self.seen = Seen::Unknown;
                        self.failed(&order, Action::Wait, error).await;
                    }
                },
                Step::Do(Action::Finish) => {
                    if let Err(error) = self.remove_files(&order).await {
                        self.failed(&order, Action::Finish, error).await;
                        continue;
                    }
                    self.worker.send(Input::Finished(order.task.id.clone())).await;
                    return;
                }
                Step::Do(action) => match self.act(&order, action).await {
                    Ok(()) => self.failures = Failures::default(),
                    Err(error) => self.failed(&order, action, error).await,
                },
            }
        }
    }

    fn view<'a>(&'a self, order: &'a Order) -> View<'a> {
        View {
            task: &order.task,
            wanted: order.wanted,
            status: &self.status,
            seen: &self.seen,
            was_unhealthy: self.was_unhealthy,
            was_interrupted: self.life.was_interrupted,
            is_unstarted: self.attempts.is_unstarted,
            pause: Duration::ZERO,
        }
    }

    /// What the container has of this machine is as it should be.
    async fn keep_mounted(&mut self, order: &Order) -> Result<(), EngineError> {
        self.keep_files(order).await?;
        self.keep_socket(order).await
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.context.seams.clock.unix_now())
    }

    async fn moved(&mut self, order: &Order, status: TaskStatus) {
        tracing::debug!(task = %order.task.id, state = %status.state, err = status.err, "task moved");
        self.status = status;
        self.worker.send(Input::Status(order.task.id.clone(), self.status.clone())).await;
    }

    /// Until the engine reports something of the container, or something else is wanted.
    async fn wait(&mut self) {
        tokio::select! {
            biased;
            changed = self.orders.changed() => self.stop_if_orphaned(changed.is_err()).await,
            () = self.poke.notified() => self.seen = Seen::Unknown,
        }
    }

    /// Without a worker there is nothing left to do but to be dropped with the agent.
    async fn stop_if_orphaned(&self, orphaned: bool) {
        if orphaned {
            std::future::pending::<()>().await;
        }
    }

    async fn act(&mut self, order: &Order, action: Action) -> Result<(), EngineError> {
        match action {
            Action::Look => {
                let losses = self.engine_losses();
                let seen = self.look(&order.task).await?;
                self.follow_life(&seen, losses).await?;
                self.seen = seen;
            }
            Action::Prepare => self.prepare(order).await?,
            Action::Start => self.start(order).await?,
            Action::Stop { grace, unhealthy } => {
                self.was_unhealthy |= unhealthy;
                let Some(id) = self.container.clone() else { return Ok(()) };
                self.seen = Seen::Unknown;
                self.context.engine.stop(&id, grace).await?;
            }
            Action::Remove => {
                let Some(id) = self.container.clone() else { return Ok(()) };
                self.seen = Seen::Unknown;
                self.context.engine.remove(&id).await?;
                self.seen = Seen::Absent;
            }
            Action::Pause(time) => drop(timeout(time, self.wait()).await),
            Action::Wait | Action::Finish => {}
        }
        Ok(())
    }

    async fn slot(&self) -> Option<OwnedSemaphorePermit> {
        // Never closed.
        Arc::clone(&self.changes).acquire_owned().await.ok()
    }

    /// Lets the engine work for as long as it takes, and tells people when that is long. `None` when the task is not wanted any more:
    /// a pull can take an hour. What has a `slot` is short as a rule, and left to its end for as long as it counts.
    async fn patiently<T>(
        &mut self,
        order: &Order,
        doing: &str,
        slot: Option<OwnedSemaphorePermit>,
        call: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<Option<T>, EngineError> {
        let mut orders = self.orders.clone();
        // An error here is a stopping agent.
        let mut unwanted = pin!(async { drop(orders.wait_for(|o| !o.wanted.is_live()).await) });
        let mut call = pin!(call);
        let (mut slot, mut told) = (slot, false);
        let began = Instant::now();
        loop {
            let next = if slot.is_some() { CHANGE_COUNTS_FOR } else { TOLD_AFTER };
            tokio::select! {
                biased;
                () = &mut unwanted, if slot.is_none() => return Ok(None),
                done = &mut call => {
                    if told {
                        self.moved(order, TaskStatus { err: String::new(), ..self.status.clone() }).await;
                    }
                    return done.map(Some);
                }
                () = tokio::time::sleep_until(began + next), if !told => {
                    if slot.take().is_none() {
                        told = true;
                        let err = format!("the engine is still {doing}, for more than {} s", TOLD_AFTER.as_secs());
                        self.moved(order, TaskStatus { err, ..self.status.clone() }).await;
                    }
                }
            }
        }
    }

    /// Finds the task's container: by its id when that is known, by its labels otherwise.
    async fn look(&mut self, task: &Task) -> Result<Seen, EngineError> {
        if let Some(id) = &self.container {
            let known = self.context.engine.inspect(id).await?;
            // Somebody may have made it anew (Watchtower does), from whatever image: the task does not go on in that
            // one, and once it has ended, nothing may run in its name.
            let runs = known.as_ref().is_some_and(|container| container.phase == ContainerPhase::Running);
            if runs || !self.status.state.is_terminal() {
                return Ok(known.map_or(Seen::Absent, Seen::Present));
            }
            if let Some(known) = known {
                let other = self.find(task).await?.filter(|other| other.phase == ContainerPhase::Running);
                let found = other.unwrap_or(known);
                self.container = Some(found.id.clone());
                return Ok(Seen::Present(found));
            }
        }
        let found = self.find(task).await?;
        self.container = found.as_ref().map(|c| c.id.clone());
        Ok(found.map_or(Seen::Absent, Seen::Present))
    }

    /// The container with this task's labels and name, if it is this node's.
    async fn find(&self, task: &Task) -> Result<Option<ContainerState>, EngineError> {
        let label = format!("{}={}", names::TASK_ID_LABEL, task.id);
        let node = &self.context.config.node_id;
        let is_ours = |c: &ContainerSummary| {
            names::task_of(&c.name, &c.labels, node).as_ref() == Some(&task.id) && c.name == task.name()
        };
        match self.context.engine.list(&label).await?.into_iter().find(is_ours) {
            Some(found) => self.context.engine.inspect(&found.id).await,
            None => Ok(None),
        }
    }

    /// What templates may say of the node; the engine is asked only when a template asks.
    pub(crate) async fn node_facts(&self, order: &Order) -> Result<NodeFacts, EngineError> {
        let config = &self.context.config;
        let id = config.node_id.to_string();
        let spec = &order.task.spec;
        let asked = spec.granted_files().any(|f| f.given.templating.is_some())
            || spec.container().is_some_and(|c| c.asks_for(facts::is_of_engine));
        if !asked {
            return Ok(NodeFacts { id, ..NodeFacts::default() });
        }
        let found = self.context.engine.describe().await?;
        let hostname = config.hostname.clone().unwrap_or(found.hostname);
        Ok(NodeFacts { id, hostname, platform: found.platform })
    }

    async fn prepare(&mut self, order: &Order) -> Result<(), EngineError> {
        let context = Arc::clone(&self.context);
        let Context { engine, config, .. } = &*context;
        let Some(spec) = order.task.spec.container() else {
            return Err(EngineError::Refused("the task is no container".into()));
        };
        let node = self.node_facts(order).await?;
        let spec = node.filled(&order.task, spec).map_err(|e| EngineError::Refused(e.to_string()))?;
        let mut container = names::new_container(&order.task, &config.node_id, spec.into_owned());
        socket::give(&order.task, config.api_socket.as_deref(), &mut container.spec);
        let auth = container.spec.registry_auth.as_ref().map(|a| a.0.as_str());
        let pull = engine.pull(&container.spec.image, auth);
        if self.patiently(order, "pulling the image", None, pull).await?.is_none() {
            return Ok(());
        }
        let Some(places) = self.place_on_networks(order).await? else { return Ok(()) };
        names::put_on_networks(&mut container, places);
        let Some(files) = self.place_files(order).await? else {
            self.wait().await;
            return Ok(());
        };
        container.files = files;
        let slot = self.slot().await;
        if !self.orders.borrow().wanted.is_live() {
            return Ok(());
        }
        let made = match self.patiently(order, "creating the container", slot, engine.create(&container)).await {
            // Not wanted any more. The engine may make it all the same.
            Ok(None) => {
                self.seen = Seen::Unknown;
                return Ok(());
            }
            Ok(Some(id)) => {
                let (name, phase) = (container.name, ContainerPhase::Created);
                ContainerState { id, name, phase, ..ContainerState::default() }
            }
            // Made by an attempt whose answer was lost, or before this agent lost its disk.
            Err(conflict @ EngineError::Conflict(_)) => self.find(&order.task).await?.ok_or(conflict)?,
            // The image or a network was pruned since this attempt provided it: the next attempt provides it again.
            Err(EngineError::NotFound(why)) if self.attempts.may_recreate(&order.task, &why) => return Ok(()),
            Err(e) => return Err(e),
        };
        self.container = Some(made.id.clone());
        // The engine's events are matched by the id in the status.
        if container_of(&self.status).is_some_and(|id| id != made.id) {
            let container = Some(ContainerStatus { id: made.id.clone(), ..ContainerStatus::default() });
            self.moved(order, TaskStatus { container, ..self.status.clone() }).await;
        }
        self.seen = Seen::Present(made);
        Ok(())
    }

    async fn failed(&mut self, order: &Order, action: Action, error: EngineError) {
        let attempts = self.failures.add(&error);
        tracing::info!(task = %order.task.id, ?action, attempts, "the engine failed: {error}");
        match step::on_error(self.view(order), action, &error, attempts, self.now()) {
            Verdict::Move(status) => {
                self.failures = Failures::default();
                self.moved(order, status).await;
            }
            Verdict::Retry { after, note } => {
                if let Some(err) = note.filter(|n| *n != self.status.err && !self.status.state.is_terminal()) {
                    self.moved(order, TaskStatus { err, ..self.status.clone() }).await;
                }
                let jitter = Duration::from_millis(self.context.seams.rand.below(100));
                tokio::select! {
                    biased;
                    changed = self.orders.changed() => self.stop_if_orphaned(changed.is_err()).await,
                    // The engine is back, for one.
                    () = self.poke.notified() => {}
                    () = tokio::time::sleep(after + jitter) => {}
                }
            }
        }
    }
}

/// The id of the container that a status names.
pub(crate) fn container_of(status: &TaskStatus) -> Option<&str> {
    status.container.as_ref().map(|c| c.id.as_str())
}

/// True when what the engine lists does not agree with what is believed of a task.
pub(crate) fn disagrees(id: &TaskId, status: &TaskStatus, listed: &BTreeMap<TaskId, &ContainerSummary>) -> bool {
    let container = listed.get(id);
    let running = container.is_some_and(|c| c.phase == ContainerPhase::Running);
    match status.state {
        TaskState::Starting => true,
        TaskState::Running => {
            // An engine that lists none may have left them to the network.
            let other_ports = |c: &ContainerSummary| {
                !c.ports.is_empty() && BTreeSet::from_iter(&c.ports) != BTreeSet::from_iter(&status.ports)
            };
            let is_other = |c: &ContainerSummary| container_of(status) != Some(c.id.as_str());
            !running || container.is_some_and(|c| is_other(c) || c.maybe_unhealthy || other_ports(c))
        }
        TaskState::Ready => container.is_none(),
        state => state.is_terminal() && running,
    }
}
