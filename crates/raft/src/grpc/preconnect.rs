//! Opens connections to the other Raft members before they are needed.
//!
//! On hosts that are short of CPU, a TLS handshake can take seconds, because every step waits for a process to be
//! scheduled. Without open connections, the handshakes would delay a new leader's first heartbeats by that long.

use super::client::GrpcNetwork;
use super::error::C;
use openraft::alias::WatchReceiverOf;
use openraft::metrics::RaftServerMetrics;
use openraft_rt::WatchReceiver as _;
use std::time::Duration;

/// The interval for re-establishing lost connections.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains connections to all other members until this member stops.
pub(crate) async fn maintain_connections(network: GrpcNetwork, mut metrics: WatchReceiverOf<C, RaftServerMetrics<C>>) {
    loop {
        let (own_id, members) = {
            let m = metrics.borrow_watched();
            (m.id, m.membership_config.clone())
        };
        network.retain_channels(|id| members.membership().get_node(id).is_some());
        let mut calls = Vec::new();
        for (id, member) in members.membership().nodes().filter(|(id, _)| **id != own_id) {
            calls.push(network.connect(*id, member));
        }
        futures::future::join_all(calls).await;
        let deadline = tokio::time::Instant::now() + RECONNECT_INTERVAL;
        while metrics.borrow_and_update().membership_config == members {
            match tokio::time::timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_stopped)) => return,
                Err(_elapsed) => break,
            }
        }
    }
}
