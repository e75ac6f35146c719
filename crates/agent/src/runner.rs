//! The runner of one container task. It executes the actions that [`step`] decides on. The agent's central loop is
//! called the worker. It sends directives to the runner and receives the runner's status updates.

mod anonymous;
mod chosen_name;
mod early_checks;
pub(crate) mod existing_data;
mod files;
mod interrupted;
mod listeners;
mod networks;
mod output;
mod predecessor;
mod readiness;
mod resume;
mod socket;
mod start;
mod variables;
mod volumes;
mod without_quorum;

use crate::AgentContext;
use crate::call_log::CallLog;
use crate::handle::{WorkerHandle, WorkerMessage};
use crate::names;
use crate::step::{self, Action, ErrorOutcome, FailureCounts, NextStep, ObservedContainer, StepInput, TaskGoal};
use crate::validate;
use early_checks::EarlyChecks;
use engine::{Blame, ContainerPhase, ContainerState, ContainerSummary, EngineError};
use files::FileState;
use futures::FutureExt as _;
use interrupted::ExitTracker;
use model::{ContainerStatus, StartFault, Task, TaskCause, TaskState, TaskStatus, TemplateContext, Timestamp};
use readiness::Readiness;
use seams::{RandExt as _, must_finish};
use start::StartAttempts;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

pub(crate) use files::TaskPayloads;
pub(crate) use socket::substitute_api_socket;

/// Maximum number of concurrent container creations and starts per node. The engine serializes much of that work
/// anyway.
pub(crate) const MAX_CONCURRENT_CHANGES: usize = 16;
/// A create or start call releases its concurrency permit after this long. Such a slow call is waiting for something,
/// such as a mount or a volume copy, and must not block other tasks.
const PERMIT_HOLD_LIMIT: Duration = Duration::from_secs(10);
/// If an engine call takes this long, the task's status reports that the engine is still working.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(60);
/// The name of a runner in the report of a hang.
const NAME: &str = "agent task";

/// The worker's instructions to a runner.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TaskDirective {
    pub(crate) task: Arc<Task>,
    pub(crate) goal: TaskGoal,
    /// The task's secret and config payloads that the node has received.
    pub(crate) payloads: TaskPayloads,
}

/// One task's runner.
pub(crate) struct Runner {
    pub(crate) context: Arc<AgentContext>,
    pub(crate) directives: watch::Receiver<TaskDirective>,
    /// Notified when the engine reports an event for the container.
    pub(crate) wakeup: Arc<Notify>,
    pub(crate) worker: WorkerHandle,
    pub(crate) change_permits: Arc<Semaphore>,
    pub(crate) status: TaskStatus,
    pub(crate) observed: ObservedContainer,
    /// The container's ID, once it is known.
    pub(crate) container: Option<String>,
    pub(crate) was_unhealthy: bool,
    pub(crate) exit_tracker: ExitTracker,
    pub(crate) readiness: Readiness,
    pub(crate) early_checks: EarlyChecks,
    /// Consecutive failures of the current action.
    pub(crate) failures: FailureCounts,
    pub(crate) call_log: CallLog<Action>,
    pub(crate) files: FileState,
    /// Whether the container may still mount the API socket of a previous daemon process.
    pub(crate) has_stale_socket: bool,
    pub(crate) attempts: StartAttempts,
    /// Whether a later task has resumed the container, which is then no longer this task's to stop or remove.
    pub(crate) has_passed_on: bool,
    /// The number of times that the container was restarted because the managers did not answer.
    pub(crate) own_restarts: u32,
}

/// Waits forever if the worker is gone. The runner is then dropped with the agent.
pub(crate) async fn park_if_orphaned(orphaned: bool) {
    if orphaned {
        std::future::pending::<()>().await;
    }
}

// === impl Runner ===

impl Runner {
    /// Creates a runner. The runner first searches for an existing container, unless the task was never accepted.
    /// Simulation tests can disable the search with the injected bug `adopt_nothing`.
    pub(crate) fn new(
        context: Arc<AgentContext>,
        directives: watch::Receiver<TaskDirective>,
        wakeup: Arc<Notify>,
        worker: WorkerHandle,
        change_permits: Arc<Semaphore>,
        status: TaskStatus,
    ) -> Runner {
        let may_have_container =
            status.state > TaskState::Assigned && !context.config.injected_bugs.adopt_nothing.is_on();
        let container = status.container.as_ref().filter(|_| may_have_container).map(|c| c.id.clone());
        let observed = if may_have_container { ObservedContainer::Unknown } else { ObservedContainer::Absent };
        let files = FileState::default();
        let (was_unhealthy, exit_tracker) = (false, ExitTracker::default());
        let (readiness, failures) = (Readiness::default(), FailureCounts::default());
        Runner {
            context,
            directives,
            wakeup,
            worker,
            change_permits,
            status,
            observed,
            container,
            was_unhealthy,
            exit_tracker,
            readiness,
            early_checks: EarlyChecks::default(),
            failures,
            call_log: CallLog::new(),
            files,
            has_stale_socket: may_have_container,
            attempts: StartAttempts::default(),
            has_passed_on: false,
            own_restarts: 0,
        }
    }

    /// Runs until the task is deleted. A panic restarts only this runner, so that one container cannot restart the
    /// daemon again and again.
    pub(crate) async fn run(mut self) {
        while seams::catch_panic(self.run_steps()).await.is_none() {
            tracing::error!(task = %self.directives.borrow().task.id, "inspecting the task again after a panic");
            self.observed = ObservedContainer::Unknown;
            tokio::time::sleep(seams::RESTART_DELAY).await;
        }
    }

    async fn run_steps(&mut self) {
        loop {
            let directive = self.directives.borrow_and_update().clone();
            // The managers may report a later state than the local one, for example if they marked the task orphaned or
            // this agent lost its saved state.
            if directive.task.status.state > self.status.state {
                self.status = self.status.or_later(&directive.task.status);
            }
            let pause = must_finish(NAME, self.transition_delay(&directive)).await;
            match step::step(StepInput { pause, ..self.step_input(&directive) }, self.now()) {
                NextStep::SetStatus(status) => {
                    if self.restart_without_quorum(&directive, &status).await {
                        continue;
                    }
                    if status.state.is_terminal() {
                        self.save_companions(&directive.task).await;
                    }
                    let status = self.with_last_lines(status).await;
                    let status = must_finish(NAME, self.with_listeners(&directive, status)).await;
                    self.set_status(&directive, status).await;
                }
                NextStep::Do(Action::Wait) => match must_finish(NAME, self.refresh_mounts(&directive)).await {
                    Ok(()) => {
                        self.call_log.succeeded(&directive.task.id, Action::Wait);
                        match self.status.state {
                            TaskState::Starting => self.wait_and_check_health(&directive).await,
                            _ => self.wait_and_report_listeners(&directive).await,
                        }
                    }
                    Err(error) => {
                        // The refresh may have failed because it sent a signal to a container that has exited. Inspect
                        // the container again.
                        self.observed = ObservedContainer::Unknown;
                        self.handle_failure(&directive, Action::Wait, error).await;
                    }
                },
                NextStep::Do(Action::Finish) => {
                    if let Err(error) = self.remove_files(&directive).await {
                        self.handle_failure(&directive, Action::Finish, error).await;
                        continue;
                    }
                    self.remove_anonymous_volumes(&directive.task).await;
                    self.worker.send(WorkerMessage::Finished(directive.task.id.clone())).await;
                    return;
                }
                NextStep::Do(action) => match self.act(&directive, action).await {
                    Ok(()) => {
                        self.failures = FailureCounts::default();
                        self.call_log.succeeded(&directive.task.id, action);
                    }
                    Err(error) => self.handle_failure(&directive, action, error).await,
                },
            }
        }
    }

    fn step_input<'a>(&'a self, directive: &'a TaskDirective) -> StepInput<'a> {
        StepInput {
            task: &directive.task,
            goal: directive.goal,
            status: &self.status,
            observed: &self.observed,
            was_unhealthy: self.was_unhealthy,
            is_spared: self.early_checks.was_spared,
            was_interrupted: self.exit_tracker.was_interrupted,
            is_unstarted: self.attempts.is_unstarted,
            may_resume: self.may_resume(&directive.task),
            pause: Duration::ZERO,
        }
    }

    /// Keeps the container's name, secrets, configs and API socket up to date.
    async fn refresh_mounts(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        self.claim_name(directive).await;
        self.refresh_files(directive).await?;
        self.refresh_socket(directive).await
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.context.env.clock.unix_now())
    }

    async fn set_status(&mut self, directive: &TaskDirective, status: TaskStatus) {
        tracing::debug!(task = %directive.task.id, state = %status.state, err = status.err, "task status changed");
        self.status = status;
        self.worker.send(WorkerMessage::Status(directive.task.id.clone(), self.status.clone())).await;
    }

    /// Waits for an engine event for the container or a new directive.
    async fn wait(&mut self) {
        tokio::select! {
            biased;
            changed = self.directives.changed() => park_if_orphaned(changed.is_err()).await,
            () = self.wakeup.notified() => self.observed = ObservedContainer::Unknown,
        }
    }

    async fn act(&mut self, directive: &TaskDirective, action: Action) -> Result<(), EngineError> {
        match action {
            Action::Inspect => {
                // This inspection covers the events so far, such as that of the container's start.
                let _ = self.wakeup.notified().now_or_never();
                let losses = self.engine_losses();
                let mut observed = must_finish(NAME, self.inspect(&directive.task)).await?;
                self.hide_other_runs(&directive.task, &mut observed);
                self.apply_early_check(&mut observed);
                self.track_exit(&directive.task, &observed, losses).await?;
                self.observed = observed;
                self.spare_start(&directive.task).await;
            }
            Action::Prepare => self.prepare(directive).await?,
            Action::Start => self.start(directive).await?,
            Action::Stop { grace, unhealthy } => {
                self.was_unhealthy |= unhealthy;
                let Some(id) = self.container.clone() else { return Ok(()) };
                self.observed = ObservedContainer::Unknown;
                self.context.keepers.before_stop(&directive.task).await;
                self.lift_compose_guard(directive).await;
                self.context.engine.stop(&id, grace).await?;
            }
            Action::Remove if self.has_passed_on(&directive.task) => self.observed = ObservedContainer::Absent,
            Action::Remove => {
                let Some(id) = self.container.clone() else { return Ok(()) };
                self.save_companions(&directive.task).await;
                self.save_log(&directive.task, &id).await;
                self.observed = ObservedContainer::Unknown;
                // A later task may have resumed the container meanwhile.
                if !self.has_passed_on(&directive.task) {
                    self.context.engine.remove(&id).await?;
                }
                self.observed = ObservedContainer::Absent;
            }
            Action::Pause(time) => drop(timeout(time, self.wait()).await),
            Action::Wait | Action::Finish => {}
        }
        Ok(())
    }

    async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        // The semaphore is never closed.
        Arc::clone(&self.change_permits).acquire_owned().await.ok()
    }

    /// Awaits a long-running engine call. If the call is slow, reports that in the task's status.
    ///
    /// If the task is stopped meanwhile, cancels the call and returns `None`, because a pull can take an hour. Create
    /// and start calls, which pass a `permit`, are usually short. They are not canceled until they have run for
    /// `PERMIT_HOLD_LIMIT`, which is when the permit is released.
    async fn await_slow_call<T>(
        &mut self,
        directive: &TaskDirective,
        activity: &str,
        permit: Option<OwnedSemaphorePermit>,
        call: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<Option<T>, EngineError> {
        let mut directives = self.directives.clone();
        // `wait_for` fails only when the agent is stopping.
        let mut stopped = pin!(async { drop(directives.wait_for(|o| !o.goal.is_live()).await) });
        let mut call = pin!(call);
        let (mut permit, mut reported) = (permit, false);
        let started_at = Instant::now();
        loop {
            let next = if permit.is_some() { PERMIT_HOLD_LIMIT } else { SLOW_CALL_THRESHOLD };
            tokio::select! {
                biased;
                () = &mut stopped, if permit.is_none() => return Ok(None),
                done = &mut call => {
                    if reported {
                        self.set_status(directive, self.status.without_err()).await;
                    }
                    return done.map(Some);
                }
                () = tokio::time::sleep_until(started_at + next), if !reported => {
                    if permit.take().is_none() {
                        reported = true;
                        let err = format!("the engine is still {activity} after {} s", SLOW_CALL_THRESHOLD.as_secs());
                        self.set_status(directive, self.status.with_err(TaskCause::Other, err)).await;
                    }
                }
            }
        }
    }

    /// Finds and inspects the task's container: by ID if that is known, otherwise by its labels.
    async fn inspect(&mut self, task: &Task) -> Result<ObservedContainer, EngineError> {
        if self.has_passed_on(task) {
            return Ok(ObservedContainer::Absent);
        }
        if let Some(id) = &self.container {
            let known = self.context.engine.inspect(id).await?;
            // A tool such as Watchtower may have replaced the container with a new container of the same name, possibly
            // from another image. While the task is live, the runner does not adopt the replacement. Once the task has
            // ended, the runner looks for the replacement and stops it, because no container may run under the name of
            // a task that has ended.
            let is_running = known.as_ref().is_some_and(|container| container.phase == ContainerPhase::Running);
            if is_running || !self.status.state.is_terminal() {
                return Ok(known.map_or(ObservedContainer::Absent, ObservedContainer::Present));
            }
            if let Some(known) = known {
                let other = self.find(task).await?.filter(|other| other.phase == ContainerPhase::Running);
                let found = other.unwrap_or(known);
                self.container = Some(found.id.clone());
                return Ok(ObservedContainer::Present(found));
            }
        }
        let found = self.find(task).await?;
        self.container = found.as_ref().map(|c| c.id.clone());
        Ok(found.map_or(ObservedContainer::Absent, ObservedContainer::Present))
    }

    /// Finds this node's container with the task's labels and name.
    async fn find(&self, task: &Task) -> Result<Option<ContainerState>, EngineError> {
        let creator = self.status.resumption().map_or(&task.id, |resumption| &resumption.creator);
        let label = format!("{}={creator}", names::TASK_ID_LABEL);
        let node = &self.context.config.node_id;
        let is_ours = |c: &ContainerSummary| {
            names::task_of(&c.name, &c.labels, node).as_ref() == Some(&task.id) && c.name == task.name()
        };
        match self.context.engine.list(&label).await?.into_iter().find(is_ours) {
            Some(found) => self.context.engine.inspect(&found.id).await,
            None => Ok(None),
        }
    }

    /// Returns the node information that templates can refer to, such as the hostname. Queries the engine only if a
    /// template needs it.
    pub(crate) async fn node_info(&self, directive: &TaskDirective) -> Result<TemplateContext, EngineError> {
        let config = &self.context.config;
        let id = config.node_id.to_string();
        let spec = &directive.task.spec;
        let needs_engine = spec.dependency_files().any(|f| f.selection.templating.is_some())
            || spec.container().is_some_and(|c| c.references_template_value(validate::needs_engine_info));
        if !needs_engine {
            return Ok(TemplateContext { id, ..TemplateContext::default() });
        }
        let found = self.context.engine.describe().await?;
        let hostname = config.hostname.clone().unwrap_or(found.hostname);
        Ok(TemplateContext { id, hostname, platform: found.platform })
    }

    async fn prepare(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        let context = Arc::clone(&self.context);
        let AgentContext { engine, config, .. } = &*context;
        let Some(spec) = directive.task.spec.container() else {
            return Err(EngineError::Rejected("internal error: a plugin task cannot run as a container".into()));
        };
        let node = self.node_info(directive).await?;
        let spec = node.expand(&directive.task, spec).map_err(|e| EngineError::Rejected(e.to_string()))?;
        let mut container = names::new_container(&directive.task, &config.node_id, spec.into_owned());
        existing_data::mount_directories(&directive.task, &mut container.spec.mounts);
        socket::substitute_api_socket(&directive.task, config.api_socket.as_deref(), &mut container.spec);
        if !self.required_volumes_exist(directive, &container.spec.mounts).await? {
            return Ok(());
        }
        if self.status.state == TaskState::Starting && self.resume(directive).await? {
            return Ok(());
        }
        container.spec.image = container.spec.engine_image();
        let pull = crate::images::pull_for_task(&context, &directive.task, &container.spec);
        self.attempts.is_pulling = true;
        if self.await_slow_call(directive, "pulling the image", None, pull).await?.is_none() {
            return Ok(());
        }
        self.attempts.is_pulling = false;
        match self.mount_inherited(&directive.task, &mut container.spec).await {
            // The image was pruned right after the pull.
            Err(EngineError::NotFound(reason)) if self.attempts.may_recreate(&directive.task, &reason) => return Ok(()),
            mounted => mounted?,
        }
        self.check_command(&directive.task, &container.spec).await?;
        let Some(endpoints) = self.prepare_networks(directive).await? else { return Ok(()) };
        names::set_networks(&mut container, endpoints);
        // A resumed container was removed, and its replacement has the files of this task.
        if self.status.resumption().is_some() {
            self.remove_files(directive).await?;
            self.status.container.iter_mut().for_each(|container| container.resumption = None);
        }
        let Some(files) = self.write_files(directive).await? else {
            self.wait().await;
            return Ok(());
        };
        container.files = files;
        let Some(secret_variables) = variables::resolve(directive)? else {
            self.wait().await;
            return Ok(());
        };
        container.spec.env.extend(secret_variables);
        // Check again, because the inherited volumes are now known, and a volume may have been pruned during the pull.
        // Wait here, so that the image is not pulled for each check.
        while !self.required_volumes_exist(directive, &container.spec.mounts).await? {
            if *self.directives.borrow() != *directive {
                return Ok(());
            }
        }
        let permit = self.acquire_permit().await;
        if !self.directives.borrow().goal.is_live() {
            return Ok(());
        }
        let created =
            self.await_slow_call(directive, "creating the container", permit, engine.create(&container)).await;
        let created = match created.map_err(|error| variables::hide(directive, error)) {
            // The task was stopped. The engine may still create the container.
            Ok(None) => {
                self.observed = ObservedContainer::Unknown;
                return Ok(());
            }
            Ok(Some(id)) => {
                let (name, phase) = (container.name, ContainerPhase::Created);
                ContainerState { id, name, phase, ..ContainerState::default() }
            }
            // The container already exists. Either the response to an earlier attempt was lost, or this agent lost its
            // saved state.
            Err(conflict @ EngineError::Conflict(_)) => self.find(&directive.task).await?.ok_or(conflict)?,
            // The image or a network was pruned during this attempt. The next attempt pulls or creates it again.
            Err(EngineError::NotFound(reason)) if self.attempts.may_recreate(&directive.task, &reason) => return Ok(()),
            Err(e) => return Err(e),
        };
        self.container = Some(created.id.clone());
        // The status of a task that is past `Preparing` needs the new ID. The worker uses it to match engine events to
        // tasks.
        if self.status.state > TaskState::Preparing && container_of(&self.status) != Some(&created.id) {
            let container = Some(ContainerStatus { id: created.id.clone(), ..ContainerStatus::default() });
            self.set_status(directive, TaskStatus { container, ..self.status.clone() }).await;
        }
        self.observed = ObservedContainer::Present(created);

        Ok(())
    }

    async fn handle_failure(&mut self, directive: &TaskDirective, action: Action, error: EngineError) {
        let attempts = self.failures.add(&error);
        self.call_log.failed(&directive.task.id, action, &error);
        match step::on_error(self.step_input(directive), action, &error, attempts, self.now()) {
            ErrorOutcome::SetStatus(mut status) => {
                if let Some(fault) = self.record_failure(&directive.task, &error) {
                    status.err = step::truncate_status_text(format!("{} ({fault})", status.err));
                }
                self.failures = FailureCounts::default();
                self.set_status(directive, status).await;
            }
            ErrorOutcome::Retry { after, note } => {
                if let Some(err) = note.filter(|n| *n != self.status.err && !self.status.state.is_terminal()) {
                    let is_of_driver = error.blame() == Blame::Host(StartFault::NetworkDriver);
                    let cause = if is_of_driver { TaskCause::NetworkDriver } else { TaskCause::Other };
                    self.set_status(directive, self.status.with_err(cause, err)).await;
                }
                let jitter = Duration::from_millis(self.context.env.rand.below(100));
                tokio::select! {
                    biased;
                    changed = self.directives.changed() => park_if_orphaned(changed.is_err()).await,
                    // A wakeup ends the backoff early, for example when the engine is reachable again.
                    () = self.wakeup.notified() => {}
                    () = tokio::time::sleep(after + jitter) => {}
                }
            }
        }
    }
}

/// Returns the container ID in a status.
pub(crate) fn container_of(status: &TaskStatus) -> Option<&str> {
    status.container.as_ref().map(|c| c.id.as_str())
}

/// Returns whether the engine's container list contradicts the task's status.
pub(crate) fn is_out_of_sync(task: &Task, status: &TaskStatus, container: Option<&ContainerSummary>) -> bool {
    let running = container.is_some_and(|c| c.phase == ContainerPhase::Running);
    match status.state {
        TaskState::Starting => true,
        TaskState::Running => {
            // An empty port list is not a mismatch, because the engine does not list ports that the network driver
            // publishes.
            let other_ports = |c: &ContainerSummary| {
                !c.ports.is_empty()
                    && c.ports.iter().collect::<BTreeSet<_>>() != status.ports.iter().collect::<BTreeSet<_>>()
            };
            let is_other = |c: &ContainerSummary| container_of(status) != Some(c.id.as_str());
            let lacks_name = |c: &ContainerSummary| task.chosen_container_name().is_some_and(|name| name != c.name);
            !running || container.is_some_and(|c| is_other(c) || lacks_name(c) || c.maybe_unhealthy || other_ports(c))
        }
        TaskState::Ready => container.is_none(),
        state => state.is_terminal() && running,
    }
}
