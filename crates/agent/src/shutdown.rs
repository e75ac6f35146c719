//! Stops containers without their tasks' specs: at a shutdown of the host, and when a task no longer exists.

use crate::names;
use engine::{ContainerPhase, Engine, EngineError};
use model::limits::STOP_GRACE_PERIOD_DEFAULT;

/// Stops the containers of all tasks on this engine concurrently, each within its own grace period. A failure does not
/// affect the other containers.
pub async fn stop_tasks(engine: &dyn Engine) -> Result<(), EngineError> {
    let mut containers = engine.list(names::NODE_LABEL).await?;
    containers.retain(|c| c.phase == ContainerPhase::Running && !names::has_copied_labels(&c.name, &c.labels));
    tracing::info!(containers = containers.len(), "stopping the tasks of this host");
    futures::future::join_all(containers.iter().map(|c| stop_gracefully(engine, &c.id))).await.into_iter().collect()
}

/// Stops a container within the grace period that it was created with.
pub(crate) async fn stop_gracefully(engine: &dyn Engine, id: &str) -> Result<(), EngineError> {
    let grace = engine.inspect(id).await?.and_then(|state| state.stop_grace);
    engine.stop(id, grace.unwrap_or(STOP_GRACE_PERIOD_DEFAULT)).await
}
