//! Runs tasks that are engine plugins. A service's plugin passes from one task to the next and stays installed in
//! between. It is removed when the service has no tasks left on this node.
//!
//! Plugins have no labels, so the agent cannot mark the plugins that it installed. Instead, [`crate::plugin_owners`]
//! records them, and the agent saves those records with its assignments. A manually installed plugin is never touched.

pub(crate) mod step;

use crate::AgentContext;
use crate::call_log::CallLog;
use crate::handle::{WorkerHandle, WorkerMessage};
use crate::plugin_owners::{ClaimOutcome, OwnedPlugin, PluginClaim};
use crate::runner::{TaskDirective, park_if_orphaned};
use crate::step::{ErrorOutcome, FailureCounts, RETRY};
use engine::{EngineError, PluginSource, PluginState};
use model::{ImageReference, PluginSpec, Task, TaskCause, TaskStatus, Timestamp};
use parking_lot::Mutex;
use seams::RandExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use step::{Action, NextStep, ObservedPlugin, StepInput, name_taken};
use tokio::sync::{Notify, OwnedMutexGuard, watch};

/// Poll interval for a plugin that should be running. Polling is needed because the container event stream does not
/// report plugin changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Per-plugin locks that serialize disabling, upgrading and removing.
#[derive(Default)]
pub(crate) struct PluginLocks(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

/// The runner of one plugin task.
pub(crate) struct PluginRunner {
    context: Arc<AgentContext>,
    directives: watch::Receiver<TaskDirective>,
    /// Notified when the plugin may have changed.
    wakeup: Arc<Notify>,
    worker: WorkerHandle,
    status: TaskStatus,
    observed: ObservedPlugin,
    /// Whether the plugin is installed as this task specifies.
    prepared: bool,
    /// The action that failed last, and how often it has failed in a row. A successful `Inspect` between two attempts
    /// does not reset the count.
    failing: Option<(Action, FailureCounts)>,
    call_log: CallLog<Action>,
}

// === impl PluginLocks ===

impl PluginLocks {
    pub(crate) async fn lock(&self, name: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            // Drop unused locks. They are recreated on demand.
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(name.to_owned()).or_default())
        };
        lock.lock_owned().await
    }
}

// === impl PluginRunner ===

impl PluginRunner {
    pub(crate) fn new(
        context: Arc<AgentContext>,
        directives: watch::Receiver<TaskDirective>,
        wakeup: Arc<Notify>,
        worker: WorkerHandle,
        status: TaskStatus,
    ) -> PluginRunner {
        PluginRunner {
            context,
            directives,
            wakeup,
            worker,
            status,
            observed: ObservedPlugin::Unknown,
            prepared: false,
            failing: None,
            call_log: CallLog::new(),
        }
    }

    /// Runs until the task is deleted.
    pub(crate) async fn run(mut self) {
        loop {
            let directive = self.directives.borrow_and_update().clone();
            // The worker gives this runner only plugin tasks.
            let Some(spec) = directive.task.spec.plugin() else { return };
            let name = spec.local_name();
            if directive.task.status.state > self.status.state {
                self.status = directive.task.status.clone();
            }
            match step::step(self.view(&directive, spec), self.now()) {
                NextStep::SetStatus(status) => self.set_status(&directive.task, status).await,
                NextStep::Do(Action::Wait) => self.wait().await,
                NextStep::Do(Action::Finish) => {
                    self.worker.send(WorkerMessage::Finished(directive.task.id.clone())).await;
                    return;
                }
                NextStep::Do(action) => match self.act(&directive.task, spec, &name, action).await {
                    Ok(()) => {
                        self.failing = self.failing.filter(|(failed, _)| *failed != action);
                        self.call_log.succeeded(&directive.task.id, action);
                    }
                    Err(error) => {
                        let before = self.failing.filter(|(failed, _)| *failed == action);
                        let mut failures = before.map(|(_, failures)| failures).unwrap_or_default();
                        let attempts = failures.add(&error);
                        self.failing = Some((action, failures));
                        self.call_log.failed(&directive.task.id, action, &error);
                        let outcome = step::on_error(self.view(&directive, spec), action, &error, attempts, self.now());
                        self.handle_failure(&directive.task, outcome).await;
                    }
                },
            }
        }
    }

    fn view(&self, directive: &TaskDirective, spec: &PluginSpec) -> StepInput<'_> {
        let (goal, observed, prepared) = (directive.goal, self.observed, self.prepared);
        StepInput { goal, status: &self.status, observed, prepared, disabled: spec.disabled }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.context.env.clock.unix_now())
    }

    async fn set_status(&mut self, task: &Task, status: TaskStatus) {
        tracing::debug!(task = %task.id, state = %status.state, err = status.err, "task status changed");
        self.status = status;
        self.worker.send(WorkerMessage::Status(task.id.clone(), self.status.clone())).await;
    }

    /// Waits for a new directive, a notification or the next poll.
    async fn wait(&mut self) {
        let is_terminal = self.status.state.is_terminal();
        tokio::select! {
            biased;
            changed = self.directives.changed() => park_if_orphaned(changed.is_err()).await,
            () = self.wakeup.notified() => {}
            () = tokio::time::sleep(POLL_INTERVAL), if !is_terminal => {}
        }
        self.observed = ObservedPlugin::Unknown;
    }

    async fn handle_failure(&mut self, task: &Task, outcome: ErrorOutcome) {
        // The failed call may have had an effect, so inspect the plugin again.
        self.observed = ObservedPlugin::Unknown;
        match outcome {
            ErrorOutcome::SetStatus(status) => {
                self.failing = None;
                self.set_status(task, status).await;
            }
            ErrorOutcome::Retry { after, note } => {
                if let Some(err) = note.filter(|n| *n != self.status.err && !self.status.state.is_terminal()) {
                    self.set_status(task, self.status.with_err(TaskCause::Other, err)).await;
                }
                self.pause(after + Duration::from_millis(self.context.env.rand.below(100))).await;
            }
        }
    }

    async fn pause(&mut self, time: Duration) {
        tokio::select! {
            biased;
            changed = self.directives.changed() => park_if_orphaned(changed.is_err()).await,
            () = self.wakeup.notified() => {}
            () = tokio::time::sleep(time) => {}
        }
    }

    async fn act(&mut self, task: &Task, spec: &PluginSpec, name: &str, action: Action) -> Result<(), EngineError> {
        let context = Arc::clone(&self.context);
        let engine = &context.engine;
        match action {
            Action::Inspect => {
                let found = engine.plugin(name).await?;
                self.observed = self.classify(task, name, found.as_ref());
            }
            Action::Prepare => self.prepare(task, spec, name).await?,
            Action::Start | Action::Stop => {
                let _lock = context.plugins.lock(name).await;
                self.observed = ObservedPlugin::Unknown;
                // A newer task may have taken over the plugin while this one waited for the lock.
                let found = engine.plugin(name).await?;
                match (self.classify(task, name, found.as_ref()), action == Action::Start && !spec.disabled) {
                    (ObservedPlugin::Present { enabled: false }, true) => engine.plugin_enable(name).await?,
                    (ObservedPlugin::Present { enabled: true }, false) => engine.plugin_disable(name).await?,
                    // Nothing to change. The engine would reject a redundant enable or disable call.
                    _ => {}
                }
            }
            Action::Wait | Action::Finish => {}
        }
        Ok(())
    }

    /// Classifies the engine's plugin with this name from the task's point of view.
    fn classify(&self, task: &Task, name: &str, found: Option<&PluginState>) -> ObservedPlugin {
        let owned = self.worker.plugin(name).filter(|o| o.service == task.service_id);
        let is_terminal = self.status.state.is_terminal();
        match (owned, found) {
            (Some(owned), _) if owned.task != task.id && self.worker.supersedes(&owned.task, task) => {
                ObservedPlugin::Superseded
            }
            // This task failed to prepare the plugin, and an earlier task keeps running it.
            (Some(_), _) if is_terminal && self.worker.has_other_plugin_task(task, name) => ObservedPlugin::Superseded,
            (Some(owned), Some(plugin)) if owned.matches(Some(plugin)) => {
                ObservedPlugin::Present { enabled: plugin.enabled }
            }
            (_, Some(_)) => ObservedPlugin::Foreign,
            (_, None) => ObservedPlugin::Absent,
        }
    }

    async fn prepare(&mut self, task: &Task, spec: &PluginSpec, name: &str) -> Result<(), EngineError> {
        let context = Arc::clone(&self.context);
        let found = context.engine.plugin(name).await?;
        let claim = PluginClaim {
            name: name.to_owned(),
            service: task.service_id.clone(),
            task: task.id.clone(),
            remote: spec.remote.clone(),
            found,
        };
        match self.worker.claim(claim).await {
            Some(ClaimOutcome::Granted) => {}
            Some(ClaimOutcome::Taken) => return Err(name_taken(name)),
            Some(ClaimOutcome::Superseded) => {
                self.observed = ObservedPlugin::Superseded;
                return Ok(());
            }
            Some(ClaimOutcome::Removing) | None => {
                self.pause(RETRY.initial).await;
                return Ok(());
            }
        }
        let mut directives = self.directives.clone();
        tokio::select! {
            biased;
            // Cancel if the task is stopped, because a pull can take an hour. `wait_for` fails only when the agent is
            // stopping.
            _ = directives.wait_for(|o| !o.goal.is_live()) => {
                self.observed = ObservedPlugin::Unknown;
                Ok(())
            }
            done = install_or_upgrade(&context, &self.worker, task, spec, name) => {
                done?;
                (self.prepared, self.observed) = (true, ObservedPlugin::Unknown);
                Ok(())
            }
        }
    }
}

/// Installs or upgrades the plugin as the task specifies, and leaves it disabled. Holds the plugin's lock throughout.
async fn install_or_upgrade(
    context: &AgentContext,
    worker: &WorkerHandle,
    task: &Task,
    spec: &PluginSpec,
    name: &str,
) -> Result<(), EngineError> {
    let _lock = context.plugins.lock(name).await;
    let engine = &context.engine;
    let source = PluginSource {
        remote: spec.remote.clone(),
        privileges: spec.privileges.clone(),
        registry_auth: spec.registry_auth.as_ref().map(|a| a.0.clone()),
    };
    match engine.plugin(name).await? {
        // A different plugin was installed under this name after the task claimed the name.
        Some(plugin) if !worker.plugin(name).is_some_and(|o| o.matches(Some(&plugin))) => return Err(name_taken(name)),
        Some(plugin) => upgrade(context, &plugin, name, &source).await?,
        None => {
            let installed = engine.plugin_install(name, &source).await;
            // Report the outcome to the worker only if it is known. A call that timed out may still have succeeded, and
            // reporting a failure would release the task's claim on the plugin name.
            if !installed.as_ref().is_err_and(EngineError::is_unavailable) {
                // A rejected call installed nothing, so any plugin that exists now was installed manually.
                let rejected = matches!(installed, Err(EngineError::Rejected(_) | EngineError::Conflict(_)));
                let present = if rejected { None } else { engine.plugin(name).await? };
                let id = present.filter(|p| p.is_from(&source.remote)).map(|p| p.id);
                worker.send(WorkerMessage::PluginFound { name: name.to_owned(), task: task.id.clone(), id }).await;
            }
            installed?;
        }
    }
    engine.plugin_set(name, &spec.env).await
}

/// Upgrades the installed plugin. If the upgrade fails, the old plugin is enabled again.
async fn upgrade(
    context: &AgentContext,
    plugin: &PluginState,
    name: &str,
    source: &PluginSource,
) -> Result<(), EngineError> {
    let engine = &context.engine;
    engine.plugin_disable(name).await?;
    let same = plugin.is_from(&source.remote);
    if same && ImageReference::new(&source.remote).is_pinned() {
        return Ok(());
    }
    match engine.plugin_upgrade(name, source).await {
        // As with images, use the local copy if the registry is unreachable.
        Err(error @ (EngineError::Failed(_) | EngineError::NotFound(_))) if same => {
            tracing::warn!(plugin = name, "pull failed, using the installed plugin: {error}");
            Ok(())
        }
        Err(error) => {
            if plugin.enabled
                && let Err(enable_error) = engine.plugin_enable(name).await
            {
                tracing::warn!(plugin = name, "failed to re-enable the plugin after a failed upgrade: {enable_error}");
            }
            Err(error)
        }
        done => done,
    }
}

/// Removes a plugin that no task needs, provided that it is still the one that the agent installed.
///
/// # Errors
/// Fails if an engine call fails.
pub(crate) async fn remove(engine: &dyn engine::Engine, name: &str, owned: &OwnedPlugin) -> Result<(), EngineError> {
    match engine.plugin(name).await? {
        Some(plugin) if owned.matches(Some(&plugin)) => {
            tracing::info!(plugin = name, "removing a plugin that no task needs");
            engine.plugin_remove(name).await
        }
        _ => Ok(()),
    }
}
