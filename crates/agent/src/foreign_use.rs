//! Keeps track of the Compose projects and foreign ports on the node, for its description and its proxy.

use crate::AgentContext;
use std::sync::Arc;
use std::time::Duration;

/// The delay before the engine is watched again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Publishes every change. The last result stays while the engine is unavailable. Never returns.
pub(crate) async fn watch(context: Arc<AgentContext>) {
    let found = &context.networks.node.foreign_use;
    let (latest, mut scans) = tokio::sync::watch::channel(Vec::new());
    let report = |new: model::ForeignUse, containers: Vec<engine::ForeignSummary>| {
        if !new.projects.is_empty() {
            latest.send_replace(containers);
        }
        seams::send_if_changed(found, Some(new));
    };
    let remember = async {
        while scans.changed().await.is_ok() {
            let containers = scans.borrow_and_update().clone();
            crate::past_projects::remember(&context, containers).await;
        }
    };
    let follow = async {
        loop {
            if let Err(error) = context.engine.watch_foreign_use(&report).await {
                tracing::debug!("failed to list the containers outside the swarm, retrying: {error}");
                // The session and the proxy must not wait for an engine that refuses the request.
                if !error.is_unavailable() && found.borrow().is_none() {
                    report(model::ForeignUse::default(), Vec::new());
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    let ((), ()) = futures::future::join(follow, remember).await;
}
