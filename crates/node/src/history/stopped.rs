//! The comparisons of a manager that has stopped voting. Its state may still be the newest, so it keeps answering.

use super::{HistoryExchange, HistoryService, LocalHistory};
use crate::context::{NodeContext, StoreBugs};
use crate::storage::state::{Layout, Membership};
use crate::storage::store_machine::StoreMachine;
use control::history::{HistoryReport, NodeCondition};
use raft::{OfflineStorage, StateLoss};
use rpc::{Channels, ServeConfig, ServerLimits};
use seams::Tasks;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Store};
use tokio::sync::watch;

/// How long the server may take to release its port.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

type StartError = Box<dyn Error + Send + Sync>;

/// The history of a stopped manager, and the server that reports it.
pub(crate) struct StoppedHistory {
    pub(crate) exchange: Arc<HistoryExchange>,
    server: Tasks,
}

impl StoppedHistory {
    /// Reads the state from a copy of the manager's files, and serves `History` on the manager's port.
    pub(crate) async fn start(
        loss: &StateLoss,
        (layout, context): (&Layout, &NodeContext),
        membership: watch::Receiver<Membership>,
        identity: watch::Receiver<Option<Arc<ca::Identity>>>,
        channels: Channels,
        tasks: &Tasks,
    ) -> Result<StoppedHistory, StartError> {
        let condition = match loss {
            StateLoss::Missing | StateLoss::Damaged => NodeCondition::Unreadable,
            StateLoss::Outdated { .. } => NodeCondition::Outdated,
            StateLoss::Contested { .. } => NodeCondition::Contested,
            StateLoss::Diverged | StateLoss::Yielded { .. } | StateLoss::Revoked { .. } | StateLoss::Outnumbered => {
                NodeCondition::Stopped
            }
        };
        let (state, committed) = match read_state(layout, context).await {
            Err(_) if condition == NodeCondition::Unreadable => Default::default(),
            read => read?,
        };
        let own = membership.borrow().clone();
        let mut report =
            HistoryReport::of_manager(own.node_id, own.raft_id, own.advertise_addr.to_string(), condition, &state);
        // A restored leader appends users' requests that it can never commit. Nobody was told that they succeeded.
        let uncommitted = report.history.epochs.iter_mut().filter(|epoch| committed.is_some_and(|at| at < epoch.first));
        uncommitted.for_each(|epoch| epoch.changed = 0);
        if let Some(cluster) = state.cluster() {
            channels.set_attestation_key(cluster.security.attestation.clone());
        }
        let local =
            move || LocalHistory { state: state.clone(), report: Some(report.clone()), voters: BTreeSet::new() };
        let exchange = HistoryExchange::new(Box::new(local), membership, channels);
        let (listener, server) = (context.env.net.listen(own.listen_addr).await?, tasks.child());
        let service = HistoryService { exchange: exchange.clone(), dispatcher: None };
        let config = ServeConfig {
            identity,
            admission: service.admission(None),
            clock: context.env.clock.clone(),
            limits: ServerLimits::default(),
            workers: context.threads.workers.clone(),
            transfers: context.threads.transfers.clone(),
        };
        rpc::serve(listener, config, tonic::service::Routes::new(rpc::history_server(service)), &server);
        Ok(StoppedHistory { exchange, server })
    }

    /// Releases the port.
    pub(crate) async fn stop(&self) {
        self.server.shutdown(STOP_TIMEOUT).await;
    }
}

/// Returns the state after the whole log, which is what a new group would start from, and the last committed index.
async fn read_state(layout: &Layout, context: &NodeContext) -> Result<(Snapshot, Option<u64>), StartError> {
    let (store, log) = (Arc::new(Store::new()), context.raft_logs.inspect(&layout.raft()).await?);
    let files = OfflineStorage::new(log, context.env.disk.clone(), layout.snapshots());
    files.replay(&StoreMachine::new(store.clone(), StoreBugs::default())).await?;
    Ok((store.snapshot(), files.committed().await?))
}
