//! Stops containers without their tasks' specs: at a shutdown of the host, and when a task no longer exists.

use crate::names;
use engine::{ContainerPhase, Engine, EngineError};
use model::limits::STOP_GRACE_PERIOD_DEFAULT;
use std::time::Duration;

/// How long the other nodes need to miss the heartbeats of a stopped daemon, and to send their traffic elsewhere.
const NOTICE_TIME: Duration = Duration::from_secs(2);
/// How long open connections may delay the stop after that. Those of a pool never close, and the node must stop its
/// tasks well before it is marked down.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Stops the containers of all tasks on this engine concurrently, each within its own grace period, once their traffic
/// has moved to other replicas. A failure does not affect the other containers.
pub async fn stop_tasks(engine: &dyn Engine) -> Result<(), EngineError> {
    let mut containers = engine.list(names::NODE_LABEL).await?;
    containers.retain(|c| c.phase == ContainerPhase::Running && !model::has_copied_labels(&c.name, &c.labels));
    tracing::info!(containers = containers.len(), "stopping the tasks of this host");
    // All containers wait for each other, because a request to one may need another.
    let drained = futures::future::join_all(containers.iter().map(|c| wait_for_traffic_to_end(engine, &c.id)));
    drop(tokio::time::timeout(NOTICE_TIME + CONNECTIONS_TIMEOUT, drained).await);
    futures::future::join_all(containers.iter().map(|c| stop_gracefully(engine, &c.id))).await.into_iter().collect()
}

async fn wait_for_traffic_to_end(engine: &dyn Engine, id: &str) {
    let Ok(Some(container)) = engine.inspect(id).await else { return };
    if engine.sockets(&container).await.is_some_and(|sockets| !sockets.listens) {
        return;
    }
    tokio::time::sleep(NOTICE_TIME).await;
    while engine.sockets(&container).await.is_some_and(|sockets| !sockets.clients.is_empty()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Stops a container within the grace period that it was created with.
pub(crate) async fn stop_gracefully(engine: &dyn Engine, id: &str) -> Result<(), EngineError> {
    let grace = engine.inspect(id).await?.and_then(|state| state.stop_grace);
    engine.stop(id, grace.unwrap_or(STOP_GRACE_PERIOD_DEFAULT)).await
}
