//! The gRPC transport between members (`proto/raft.proto`).

mod append_stream;
mod client;
mod preconnect;
mod receipts;
mod send_window;
mod server;
mod snapshots;

pub(crate) use client::GrpcNetwork;
pub(crate) use preconnect::maintain_connections;
pub use server::RaftService;

use crate::types::Member;
use tokio::sync::watch;
use tonic::transport::Channel;

/// Opens channels to other members. The implementation handles TLS, verifies the peer against the member's `node_id`,
/// and configures keep-alive. It must detect a connection that a partition has cut, or a follower stays behind
/// indefinitely.
pub trait Dial: Send + Sync + 'static {
    /// Returns a new channel that connects on first use and reconnects after a failure. Each call yields a separate
    /// connection, so that heartbeats do not queue behind bulk data. The transport caches and shares the channels.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    fn channel(&self, raft_id: u64, member: &Member) -> std::io::Result<Channel>;

    /// Returns a value that changes when existing channels should be replaced even though they still work, because
    /// their certificate was renewed. Calls in flight continue; streams end cleanly and restart on a new channel.
    /// Returns `None` if this never happens.
    fn generation(&self) -> Option<watch::Receiver<u64>> {
        None
    }
}

/// The metadata key for the Raft ID of the intended recipient.
const TARGET_HEADER: &str = "swarmlite-raft-target";
/// The metadata key with which a client requests receipts and a server confirms that it sends them.
const RECEIPTS_HEADER: &str = "swarmlite-raft-receipts";
