//! Creates the attachable networks on the engine, for standalone containers.

use crate::handle::WorkerHandle;
use crate::standalone::RETRY_DELAY;
use crate::{AgentContext, attach};
use engine::EngineError;
use model::{Network, NetworkId};
use seams::RetryLog;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Keeps all attachable networks on the engine, so that standalone containers can join them. Never returns.
pub(crate) async fn maintain_attachable_networks(context: Arc<AgentContext>, worker: WorkerHandle) {
    let mut desired = context.networks.node.desired.subscribe();
    let mut unavailable = context.networks.node.unavailable.subscribe();
    let (mut created, mut is_first) = (None, true);
    let mut log = RetryLog::default();
    loop {
        desired.mark_unchanged();
        let attachable = context.networks.node.attachable();
        let ids: BTreeSet<NetworkId> = attachable.iter().map(|network| network.id.clone()).collect();
        let mut delay = context.config.resync_period;
        if created.as_ref() != Some(&ids) {
            // The first pass removes no networks, because it may be using stale state that was saved before a restart.
            let is_synced = !std::mem::take(&mut is_first);
            let result = sync_networks(&context, &worker, &attachable, is_synced).await;
            if let Err(error) = &result {
                if let Some(error) = log.failed(error) {
                    tracing::warn!("failed to sync attachable networks to the engine, will retry: {error}");
                }
                delay = RETRY_DELAY;
            } else if let Some(outage) = log.succeeded() {
                tracing::info!("synced attachable networks to the engine {outage}");
            }
            created = result.is_ok().then_some(ids);
        }
        tokio::select! {
            biased;
            // The context owns the sender, so this cannot fail.
            _ = desired.changed() => {}
            _ = unavailable.changed() => {}
            // Sync again even if nothing has changed, because a user may have removed a network from the engine.
            () = tokio::time::sleep(delay) => created = None,
        }
    }
}

async fn sync_networks(
    context: &AgentContext,
    worker: &WorkerHandle,
    attachable: &[Arc<Network>],
    is_synced: bool,
) -> Result<(), EngineError> {
    if !attachable.is_empty() {
        attach::ensure_networks(context, attachable).await?;
    }
    if is_synced { attach::sweep(context, || worker.networks()).await } else { Ok(()) }
}
