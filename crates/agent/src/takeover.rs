//! Keeps the containers of a Compose project stopped once tasks have taken it over.
//!
//! When the engine starts, it starts every container with the restart policy `always`, even one that a user has stopped
//! (moby daemon/internal/restartmanager). That container would then open the task's data a second time. The agent
//! therefore changes the policy to `unless-stopped`. That change is permanent.
//!
//! While the swarm runs a service, the agent also *guards* its containers, so that `docker compose up` fails instead of
//! starting a second instance ([`engine::Host::guard_compose_services`]). The leader says which services those are.

use crate::handle::WorkerHandle;
use crate::{AgentContext, past_projects};
use engine::{Engine, EngineError};
use model::{ComposeMember, ServiceName, TaskId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Notify;

/// The interval at which an unfinished takeover is continued.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which the guards are renewed.
const GUARD_INTERVAL: Duration = Duration::from_secs(30);
/// The longest time that one attempt may take, and so delay the start of a task.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The takeovers that are unfinished, because a container still runs or the engine failed.
#[derive(Default)]
pub(crate) struct Takeovers {
    /// The projects of each task.
    unfinished: Mutex<BTreeMap<TaskId, BTreeSet<String>>>,
    added: Notify,
    /// The services to guard. `None` until the leader has named them, so that a restart lifts no guard.
    guarded: Mutex<Option<BTreeSet<ServiceName>>>,
    /// Signals that the guards may be outdated.
    guards_changed: Notify,
    /// Held while the engine's guards change.
    guarding: tokio::sync::Mutex<()>,
}

// === impl Takeovers ===

impl Takeovers {
    /// Replaces the services to guard.
    pub(crate) fn guard(&self, services: BTreeSet<ServiceName>) {
        if self.guarded.lock().replace(services.clone()) != Some(services) {
            self.guards_changed.notify_one();
        }
    }

    /// Takes note that Compose may have created or removed a container.
    pub(crate) fn containers_changed(&self) {
        if self.guarded.lock().as_ref().is_some_and(|services| !services.is_empty()) {
            self.guards_changed.notify_one();
        }
    }

    /// Takes over these projects for a task that is about to start.
    pub(crate) async fn begin(&self, engine: &dyn Engine, task: &TaskId, projects: BTreeSet<String>) {
        if !attempt(engine, &projects).await {
            self.unfinished.lock().insert(task.clone(), projects);
            self.added.notify_one();
        }
    }

    /// Continues each unfinished takeover for as long as its task is active. Never returns.
    pub(crate) async fn maintain(&self, engine: &dyn Engine, worker: &WorkerHandle) {
        loop {
            self.added.notified().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
            let mut unfinished = std::mem::take(&mut *self.unfinished.lock());
            unfinished.retain(|task, _| worker.task(task).is_some_and(|task| task.is_active()));
            let projects: BTreeSet<String> = unfinished.values().flatten().cloned().collect();
            if !attempt(engine, &projects).await {
                self.unfinished.lock().append(&mut unfinished);
                self.added.notify_one();
            }
        }
    }
}

/// Keeps the guards up to date. Never returns.
pub(crate) async fn maintain_guards(context: &AgentContext) {
    let mut must_repeat = false;
    loop {
        let changed = context.takeovers.guards_changed.notified();
        if tokio::time::timeout(GUARD_INTERVAL, changed).await.is_ok() || must_repeat {
            must_repeat = update_guards(context).await;
        }
    }
}

/// Stops guarding a service, and waits until Compose can start it.
pub(crate) async fn lift(context: &AgentContext, service: &ServiceName) {
    let was_guarded = context.takeovers.guarded.lock().as_mut().is_some_and(|services| services.remove(service));
    if was_guarded {
        context.takeovers.guards_changed.notify_one();
    }
    // The leader's list may have arrived first, and its guard may still be there.
    if was_guarded || context.takeovers.guarding.try_lock().is_err() {
        _ = tokio::time::timeout(ATTEMPT_TIMEOUT, update_guards(context)).await;
    }
}

/// Returns true if the update must be repeated: it has failed, or a restart of the engine may undo it.
async fn update_guards(context: &AgentContext) -> bool {
    let _guarding = context.takeovers.guarding.lock().await;
    let Some(services) = context.takeovers.guarded.lock().clone() else { return false };
    let remembered = past_projects::read(context).await;
    let last_name = |service: &ServiceName| {
        let is_own =
            |member: &ComposeMember| model::compose_service_name(&member.project, &member.service) == service.as_str();
        remembered.iter().find(|old| old.compose.as_ref().is_some_and(is_own)).map(|old| old.name.clone())
    };
    let names: BTreeMap<_, _> = services.iter().map(|service| (service.clone(), last_name(service))).collect();
    let outcome = context.engine.guard_compose_services(context.config.node_id.as_str(), &names).await;
    if let Err(error) = &outcome {
        tracing::warn!("failed to guard the containers of Compose against a start, will retry: {error}");
    }
    outcome.is_err() || !names.is_empty()
}

/// Returns true if nothing remains to be done for these projects.
async fn attempt(engine: &dyn Engine, projects: &BTreeSet<String>) -> bool {
    if projects.is_empty() {
        return true;
    }
    let timed_out = EngineError::Timeout { call: "update the containers", after: ATTEMPT_TIMEOUT };
    let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, keep_stopped(engine, projects)).await;
    outcome.unwrap_or(Err(timed_out)).unwrap_or_else(|error| {
        tracing::warn!(?projects, "failed to change the restart policy of Compose's containers, will retry: {error}");
        false
    })
}

/// Changes the policy of the projects' stopped containers. Returns false if a running one has the policy `always`.
async fn keep_stopped(engine: &dyn Engine, projects: &BTreeSet<String>) -> Result<bool, EngineError> {
    let mut outcome = Ok(true);
    for found in engine.foreign_containers().await? {
        let is_member = found.project().is_some_and(|project| projects.contains(project));
        if !is_member || !engine.foreign_settings(&found.id).await?.is_some_and(|settings| settings.restarts_always) {
            continue;
        }
        if found.container.is_running {
            outcome = outcome.and(Ok(false));
        } else if let Err(error) = engine.restart_unless_stopped(&found.id).await {
            outcome = Err(error);
        } else {
            tracing::info!(
                container = found.container.name,
                "changed the restart policy from `always` to `unless-stopped`, because a task has taken over the \
                 container's Compose project"
            );
        }
    }
    outcome
}
