//! Follows the engine's events, and looks at everything now and then in case one was lost. Says when the engine is away
//! for long.

use crate::handle::{WorkerHandle, WorkerMessage};
use crate::{AgentContext, names};
use futures::StreamExt as _;
use seams::{Backoff, RandExt as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Before the engine is asked again after it failed.
const RETRY: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };
/// An engine that has not answered for so long is away: its node can neither start nor stop anything, and others wait for it
/// in vain. A restart or an upgrade of an engine takes less.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(60);

/// Never ends.
pub(crate) async fn run(context: Arc<AgentContext>, worker: WorkerHandle) {
    let (mut failures, mut last_response) = (0, Instant::now());
    loop {
        // One that hangs may take connections all the same: until it has said something, nothing is expected of it.
        let is_unavailable = *context.engine_unavailable.borrow();
        let is_unresponsive = is_unavailable && !is_responsive(&context).await;
        let followed = if is_unresponsive { None } else { Some(follow(&context, &worker).await) };
        context.engine_losses.fetch_add(1, Ordering::Relaxed);
        set_flag(&context.networks.node.engine_lost, true);
        let responds = match followed {
            None => false,
            // The stream worked and ended: the engine stopped, or is being restarted.
            Some(Ok(())) => {
                failures = 0;
                true
            }
            Some(Err(error)) => {
                tracing::info!("the engine does not tell what happens: {error}");
                failures += 1;
                // A busy one may be slow to tell it: it is asked something else before it counts as away.
                !error.is_unavailable() || last_response.elapsed() >= UNAVAILABLE_AFTER && is_responsive(&context).await
            }
        };
        if responds {
            last_response = Instant::now();
        }
        set_flag(&context.engine_unavailable, last_response.elapsed() >= UNAVAILABLE_AFTER);
        let jitter = Duration::from_millis(context.env.rand.below(50));
        tokio::time::sleep(RETRY.delay(failures) + jitter).await;
    }
}

async fn is_responsive(context: &AgentContext) -> bool {
    !context.engine.describe().await.is_err_and(|error| error.is_unavailable())
}

fn set_flag(flag: &watch::Sender<bool>, value: bool) {
    flag.send_if_modified(|was| std::mem::replace(was, value) != value);
}

/// Until the engine is lost, or hangs. Listing never stands in the way of events: it may take long, and fail.
async fn follow(context: &AgentContext, worker: &WorkerHandle) -> Result<(), engine::EngineError> {
    let label = names::node_label_filter(&context.config.node_id);
    // Events first, then a look at everything: what happens in between is in both, never in neither.
    let mut events = context.engine.events(&label).await?;
    set_flag(&context.engine_unavailable, false);
    set_flag(&context.networks.node.engine_lost, false);
    worker.send(WorkerMessage::EngineReconnected).await;
    let forward = async {
        while let Some(event) = events.next().await {
            // Our own creating and starting is no news.
            if event.action != "create" {
                worker.send(WorkerMessage::Event(event)).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = forward => Ok(()),
        error = list_periodically(context, worker, &label) => Err(error),
    }
}

/// Lists the containers now and then, until the engine has not answered that for long: a stream of events stays open, and silent,
/// when the engine hangs.
async fn list_periodically(context: &AgentContext, worker: &WorkerHandle, label: &str) -> engine::EngineError {
    let mut last_response = Instant::now();
    loop {
        let delay = match context.engine.list(label).await {
            Ok(containers) => {
                worker.send(WorkerMessage::ContainersListed(containers)).await;
                last_response = Instant::now();
                context.config.resync_period
            }
            Err(error) if error.is_unavailable() && last_response.elapsed() >= UNAVAILABLE_AFTER => return error,
            Err(error) => {
                tracing::info!("cannot list the engine's containers: {error}");
                RETRY.max
            }
        };
        tokio::time::sleep(delay).await;
    }
}
