//! The gRPC transport between members (`proto/raft.proto`).

mod append_stream;
mod batcher;
mod client;
mod error;
mod fast_failover;
mod heartbeat_stream;
mod preconnect;
mod receipts;
mod send_window;
mod server;
mod snapshots;

pub(crate) use client::GrpcNetwork;
pub(crate) use preconnect::maintain_connections;
pub use server::RaftService;

use crate::error::StartError;
use crate::handle::{Raft, RaftParts};
use crate::peer::TransportState;
use crate::types::Member;
use fast_failover::FastFailover;
use futures::future::BoxFuture;
use openraft_rt::AsyncRuntime as _;
use openraft_rt_tokio::TokioRuntime;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::transport::Channel;

/// Opens channels to other members. The implementation handles TLS, verifies the peer against the member's `node_id`,
/// and configures keep-alive. Keep-alive must detect connections broken by a network partition. Otherwise, replication
/// to a follower could stall indefinitely.
pub trait Dial: Send + Sync + 'static {
    /// Returns a new channel that connects on first use and reconnects after a failure. Each call yields a separate
    /// connection, so that heartbeats do not queue behind bulk data. The transport caches and shares the channels.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    fn channel(&self, raft_id: u64, member: &Member) -> std::io::Result<Channel>;

    /// Returns a counter that changes when the TLS certificate is renewed. The transport then replaces its channels,
    /// even though they still work. Calls in flight continue; streams end cleanly and restart on a new channel. Returns
    /// `None` if channels never need to be replaced.
    fn generation(&self) -> Option<watch::Receiver<u64>> {
        None
    }
}

/// The metadata key for the Raft ID of the intended recipient.
const TARGET_HEADER: &str = "swarmlite-raft-target";
/// The metadata key that negotiates receipts (messages that report how many bytes the server has received). A client
/// sets the key to request receipts, and a server sets it to confirm support.
const RECEIPTS_HEADER: &str = "swarmlite-raft-receipts";

// === impl Raft ===

impl Raft<TokioRuntime> {
    /// Starts a member with the gRPC transport. Serve its [`Raft::service`] at the address that peers dial.
    ///
    /// This function returns a boxed future. With an `async fn`, every binary that awaits it would compile all of
    /// openraft's generic code again.
    ///
    /// # Errors
    /// As for [`Raft::start_with_transport`].
    pub fn start(parts: RaftParts, dial: Arc<dyn Dial>) -> BoxFuture<'static, Result<Raft, StartError>> {
        Box::pin(async move {
            let shared = TransportState::new(&parts.config);
            let network = GrpcNetwork::new(&parts.config, dial, shared.clone());
            let mut raft =
                Raft::start_with_network(parts, network.clone(), shared, network.clone().report_sender()).await?;
            raft.awaited_commit = network.awaited_commit.clone();
            let (clock, config) = (raft.clock.clone(), raft.config.clone());
            let failover = FastFailover { network: network.clone(), raft: raft.inner.clone(), clock, config };
            drop(TokioRuntime::spawn(seams::essential("raft failover", failover.run(raft.stream_ends.subscribe()))));
            let connections = maintain_connections(network, raft.inner.server_metrics());
            drop(TokioRuntime::spawn(seams::essential("raft connections", connections)));
            Ok(raft)
        })
    }

    /// Returns the gRPC service through which peers reach this member.
    pub fn service(&self) -> rpc::proto::raft::raft_server::RaftServer<RaftService> {
        RaftService::new(self.clone()).into_server()
    }
}
