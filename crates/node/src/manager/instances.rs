//! Finds the daemons that use a node's ID, so that a clone can recognize its original. This needs no leader.

use crate::storage::raft_store::cluster_client;
use dispatcher::Dispatcher;
use futures::future::join_all;
use model::{IdentityClaim, NodeId, NodeState, persisted};
use raft::RaftView;
use rpc::Channels;
use rpc::proto::cluster::{FindInstancesRequest, FindLocalInstancesRequest, Instance};
use std::time::Duration;
use store::Snapshot;

/// The timeout for asking another manager. It is short, because a starting node waits for the result.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(500);

/// Describes this daemon, after it has heard the caller, if that has the same node ID.
pub(crate) type OwnInstance = Box<dyn Fn(Option<&Instance>) -> Instance + Send + Sync>;

/// One manager's part of the search.
pub(crate) struct InstanceFinder {
    pub(crate) own_id: NodeId,
    /// Describes this daemon, which has no session while the swarm has no leader.
    pub(crate) own_instance: OwnInstance,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) channels: Channels,
}

/// Describes the daemon that last carried on at a new address.
pub(crate) fn moved_instance(state: &Snapshot, node: &NodeId) -> Option<Instance> {
    let claim = state.node(node)?.status.moved_claim.as_deref()?;
    Some(Instance { claim: persisted::encode(claim).ok()?, addr: claim.host?.to_string(), silent_ms: 0 })
}

impl InstanceFinder {
    /// Passes a request on to this daemon if it has the caller's ID. Otherwise, returns the caller's claim if it shows
    /// a move that the state lacks.
    pub(crate) fn hear(
        &self,
        node: &NodeId,
        request: &FindInstancesRequest,
        state: &Snapshot,
    ) -> Option<IdentityClaim> {
        if *node == self.own_id {
            (self.own_instance)(request.caller.as_ref());
            return None;
        }
        let claim: IdentityClaim = persisted::decode(&request.caller.as_ref()?.claim).ok()?;
        let known = state.node(node)?.status.moved_claim.as_ref().and_then(|known| known.moved_at);
        let is_new = claim.moved_at.is_some() && claim.moved_at != known;
        (request.is_recorded && is_new && claim.past.len() <= IdentityClaim::RUNS_MAX).then_some(claim)
    }

    pub(crate) fn find_local(&self, node: &NodeId) -> Vec<Instance> {
        let own = (*node == self.own_id).then(|| (self.own_instance)(None));
        own.into_iter().chain(self.dispatcher.instance(node)).collect()
    }

    pub(crate) async fn find(&self, node: &NodeId, view: &RaftView, state: &Snapshot) -> Vec<Instance> {
        let mut calls = Vec::new();
        for (manager, status) in
            state.managers().filter(|(m, _)| m.id != self.own_id && m.status.state != NodeState::Down)
        {
            let Some(mut client) =
                view.nodes.get(&status.raft_id).and_then(|member| cluster_client(&self.channels, member))
            else {
                continue;
            };
            let request = FindLocalInstancesRequest { node_id: node.to_string() };
            calls.push(async move {
                let response = tokio::time::timeout(TIMEOUT, client.find_local_instances(request)).await;
                response
                    .inspect_err(|_| tracing::debug!(manager = %manager.id, "no answer to the search for clones"))
                    .ok()?
                    .ok()
            });
        }
        let remote = join_all(calls).await.into_iter().flatten().flat_map(|response| response.into_inner().instances);
        remote.chain(self.find_local(node)).collect()
    }
}
