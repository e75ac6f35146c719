//! Watches the container engine and forwards its events to the agent's worker. Because events can be lost, the watcher
//! also lists the node's containers periodically. It sets the `engine_unavailable` flag once the engine has not
//! responded for `UNAVAILABLE_AFTER`.

use crate::handle::{WorkerHandle, WorkerMessage};
use crate::{AgentContext, names};
use futures::StreamExt as _;
use seams::{Backoff, RandExt as _, RetryLog};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Backoff after an engine failure.
const RETRY: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };
/// The engine is considered unavailable after this long without a response. Without an engine, the agent can neither
/// start nor stop tasks. It therefore ends its manager session, and the node is marked down. The timeout is long enough
/// to allow for an engine restart or upgrade.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(60);

/// Watches the engine. Never returns.
pub(crate) async fn run(context: Arc<AgentContext>, worker: WorkerHandle) {
    let (mut failures, mut last_response) = (0, Instant::now());
    let mut log = RetryLog::default();
    loop {
        // A hung engine may still accept connections, so require a response before following its events again.
        let is_unavailable = *context.engine_unavailable.borrow();
        let is_unresponsive = is_unavailable && !is_responsive(&context).await;
        let followed = if is_unresponsive { None } else { Some(follow(&context, &worker, &mut log).await) };
        context.engine_losses.fetch_add(1, Ordering::Relaxed);
        seams::send_if_changed(&context.networks.node.engine_lost, true);
        let responds = match followed {
            None => false,
            // The stream worked and then ended, so the engine stopped or is restarting.
            Some(Ok(())) => {
                failures = 0;
                true
            }
            Some(Err(error)) => {
                if let Some(error) = log.failed(&error) {
                    tracing::info!("failed to follow the engine's events: {error}");
                }
                failures += 1;
                // Listing containers can time out on an engine that is only busy. Probe the engine with a different
                // call before marking it unavailable.
                !error.is_unavailable() || last_response.elapsed() >= UNAVAILABLE_AFTER && is_responsive(&context).await
            }
        };
        if responds {
            last_response = Instant::now();
        }
        seams::send_if_changed(&context.engine_unavailable, last_response.elapsed() >= UNAVAILABLE_AFTER);
        let jitter = Duration::from_millis(context.env.rand.below(50));
        tokio::time::sleep(RETRY.delay(failures) + jitter).await;
    }
}

async fn is_responsive(context: &AgentContext) -> bool {
    !context.engine.describe().await.is_err_and(|error| error.is_unavailable())
}

/// Forwards events until the engine disconnects or hangs. Listing runs concurrently, because it may be slow or fail.
async fn follow(context: &AgentContext, worker: &WorkerHandle, log: &mut RetryLog) -> Result<(), engine::EngineError> {
    let label = names::node_label_filter(&context.config.node_id);
    // Subscribe before listing, so that no change falls between the two.
    let mut events = context.engine.events(&label).await?;
    if let Some(outage) = log.succeeded() {
        tracing::info!("reconnected to the container engine {outage}");
    }
    seams::send_if_changed(&context.engine_unavailable, false);
    seams::send_if_changed(&context.networks.node.engine_lost, false);
    worker.send(WorkerMessage::EngineReconnected).await;
    let forward = async {
        while let Some(event) = events.next().await {
            // Skip `create` events: the agent already knows about the containers that it creates.
            if event.action != "create" {
                worker.send(WorkerMessage::Event(event)).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = forward => Ok(()),
        error = list_periodically(context, worker, &label) => Err(error),
        () = clean_up_periodically(context) => Ok(()),
    }
}

/// Cleans up after interrupted backups. It starts with each connection, because the end of the daemon or of the engine
/// can leave containers that the engine shows as paused. Never returns.
async fn clean_up_periodically(context: &AgentContext) {
    let mut log = RetryLog::default();
    loop {
        match context.engine.clean_up_frozen_backups().await {
            Ok(()) => _ = log.succeeded(),
            Err(error) => {
                if let Some(error) = log.failed(&error) {
                    tracing::warn!("failed to clean up after an interrupted backup (retrying): {error}");
                }
            }
        }
        tokio::time::sleep(context.config.resync_period).await;
    }
}

/// Lists the containers periodically, and returns once the engine has not responded for `UNAVAILABLE_AFTER`. The event
/// stream cannot reveal a hung engine, because the stream stays open.
async fn list_periodically(context: &AgentContext, worker: &WorkerHandle, label: &str) -> engine::EngineError {
    let (mut last_response, mut log) = (Instant::now(), RetryLog::default());
    loop {
        let delay = match context.engine.list(label).await {
            Ok(containers) => {
                if let Some(outage) = log.succeeded() {
                    tracing::info!("listed the engine's containers {outage}");
                }
                worker.send(WorkerMessage::ContainersListed(containers)).await;
                last_response = Instant::now();
                context.config.resync_period
            }
            Err(error) if error.is_unavailable() && last_response.elapsed() >= UNAVAILABLE_AFTER => return error,
            Err(error) => {
                if let Some(error) = log.failed(error) {
                    tracing::info!("failed to list the engine's containers: {error}");
                }
                RETRY.max
            }
        };
        tokio::time::sleep(delay).await;
    }
}
