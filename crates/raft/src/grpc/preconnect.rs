//! Opens connections before they are needed.
//!
//! Between members that are short of CPU, each step of a TLS handshake waits until both ends are scheduled. If a new
//! leader had to connect first, its followers would learn of it only seconds after the election.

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
