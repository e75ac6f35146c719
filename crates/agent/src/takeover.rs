//! Keeps the containers of a Compose project stopped once tasks have taken it over.
//!
//! When the engine starts, it starts every container with the restart policy `always`, even one that a user has stopped
//! (moby daemon/internal/restartmanager). That container would then open the task's data a second time. The agent
//! therefore changes the policy to `unless-stopped`. This is the only change that it makes to such a container.

use crate::handle::WorkerHandle;
use engine::{Engine, EngineError};
use model::TaskId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Notify;

/// The interval at which an unfinished takeover is continued.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The longest time that one attempt may take, and so delay the start of a task.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The takeovers that are unfinished, because a container still runs or the engine failed.
#[derive(Default)]
pub(crate) struct Takeovers {
    /// The projects of each task.
    unfinished: Mutex<BTreeMap<TaskId, BTreeSet<String>>>,
    added: Notify,
}

// === impl Takeovers ===

impl Takeovers {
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
