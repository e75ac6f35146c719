//! Answers a node's requests about its lease, which `features::standby::lease` decides.

use crate::LeaderClient;
use features::standby::lease;
use features::volume_operations::{Handover, hand_over};
use model::{LeaseIntent, LeaseRequest, NodeId, Timestamp, persisted};
use rpc::proto::dispatcher::{RenewLeaseRequest, RenewLeaseResponse};
use seams::{Clock, Rand, RandExt as _};
use std::sync::Arc;
use store::StoreClient;
use tonic::Status;

/// The parts of a manager that the leases need.
pub(crate) struct LeaseHandler {
    pub(crate) store: Arc<dyn StoreClient>,
    pub(crate) leader: Arc<dyn LeaderClient>,
    pub(crate) rand: Arc<dyn Rand>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl LeaseHandler {
    /// Answers from the newest state. After a conflict, the node asks again.
    pub(crate) async fn answer(&self, node: &NodeId, sent: &RenewLeaseRequest) -> Result<RenewLeaseResponse, Status> {
        let request: LeaseRequest = persisted::decode(&sent.request)
            .map_err(|_| Status::invalid_argument("protocol error: the node sent a malformed request for a lease"))?;
        let snapshot = self.store.current().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (now, lag) = (Timestamp::from_unix(self.clock.unix_now()), |raft_id| self.leader.lag(raft_id));
        let (mut response, transaction) = lease::answer(&snapshot, node, &request, &lag, now);
        let mut transactions = Vec::from_iter(transaction);
        if request.intent == LeaseIntent::HandOver && response.is_granted {
            let step = hand_over(&snapshot, node, self.rand.id25().parse().expect("id25 returns a valid ID"), now);
            response.is_handing_over = !matches!(step, Handover::Done);
            if let Handover::Start(transaction) = step {
                transactions.push(transaction);
            }
        }
        for transaction in transactions {
            self.store.propose(transaction).await.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let response = persisted::encode(&response).map_err(|error| Status::internal(error.to_string()))?;
        Ok(RenewLeaseResponse { response })
    }
}
