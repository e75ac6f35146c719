//! Simulated nodes that subscribe to network membership updates, to measure how much traffic the updates cause. A real
//! node keeps its own list of a network's members. The lists of a thousand nodes would not fit in one host's memory, so
//! a simulated node only counts the bytes of each update.

use agent::{ManagerConnector, SessionInfo};
use bytes::Bytes;
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use rpc::proto::dispatcher::{AssignmentsRequest, KnownNetworks, NetworkChange};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tonic::Status;

const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The total size of the updates that all listeners have received.
#[derive(Default)]
pub(super) struct ReceivedBytes(AtomicU64);

// === impl ReceivedBytes ===

impl ReceivedBytes {
    pub(super) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Subscribes to network updates and counts their bytes. `session` belongs to the node's agent, which has networks
/// disabled and does not subscribe itself.
pub(super) async fn count_network_updates(
    mut session: watch::Receiver<SessionInfo>,
    link: Arc<dyn ManagerConnector>,
    received: Arc<ReceivedBytes>,
) {
    loop {
        let connected = session.wait_for(|info| info.connected).await.map(|info| info.session_id.clone());
        let Ok(session_id) = connected else { return };
        let _ended = read_stream(session_id, &*link, &received).await;
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

async fn read_stream(session_id: String, link: &dyn ManagerConnector, received: &ReceivedBytes) -> Result<(), Status> {
    let channel = link.channel().await.map_err(|e| Status::unavailable(e.to_string()))?;
    let mut client = DispatcherClient::new(channel).max_decoding_message_size(model::limits::RPC_MESSAGE_BYTES_MAX);
    let networks = Some(KnownNetworks::default());
    let request = AssignmentsRequest { session_id, networks, ..AssignmentsRequest::default() };
    let mut messages = client.assignments(request).await?.into_inner();
    while let Some(message) = messages.message().await? {
        received.0.fetch_add(message.networks.iter().map(encoded_size).sum(), Ordering::Relaxed);
    }
    Ok(())
}

fn encoded_size(change: &NetworkChange) -> u64 {
    let records = change.services.iter().chain(&change.endpoints).chain(&change.nodes).chain([&change.network]);
    let gone = change.gone.iter().map(String::len).sum::<usize>();
    (records.map(Bytes::len).sum::<usize>() + gone) as u64
}
