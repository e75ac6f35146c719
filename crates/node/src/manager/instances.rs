//! Finds the daemons that use a node's ID, so that a clone can recognize its original. This needs no leader.

use crate::storage::raft_store::cluster_client;
use dispatcher::Dispatcher;
use futures::future::join_all;
use model::{NodeId, NodeState};
use raft::RaftView;
use rpc::Channels;
use rpc::proto::cluster::{FindLocalInstancesRequest, Instance};
use std::time::Duration;
use store::Snapshot;

/// The timeout for asking another manager. It is short, because a starting node waits for the result.
const TIMEOUT: Duration = Duration::from_millis(500);

/// One manager's part of the search.
pub(crate) struct InstanceFinder {
    pub(crate) own_id: NodeId,
    /// Describes this daemon, which has no session while the swarm has no leader.
    pub(crate) own_instance: Box<dyn Fn() -> Instance + Send + Sync>,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) channels: Channels,
}

impl InstanceFinder {
    pub(crate) fn find_local(&self, node: &NodeId) -> Vec<Instance> {
        (*node == self.own_id).then(&self.own_instance).into_iter().chain(self.dispatcher.instance(node)).collect()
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
