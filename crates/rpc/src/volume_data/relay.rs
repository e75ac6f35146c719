//! Relays a volume transfer between two nodes. The leader issues a ticket, which is an access token for one transfer.
//! Both nodes connect with that ticket, and the relay forwards each node's messages to the other node.

use crate::proto::volume::DataMessage;
use crate::proto::volume::data_message::Body;
use crate::proto::volume::volume_data_server::VolumeData;
use crate::status::caller;
use futures::stream::{self, BoxStream, StreamExt as _};
use model::NodeId;
use parking_lot::Mutex;
use seams::{Rand, RandExt as _};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// How long a node may take to send its ticket.
const TICKET_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node waits for the other node to connect.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(20);

/// Forwards volume data between pairs of nodes. Clones are cheap and share their state.
///
/// The relay has no queue: it reads a message from one node only when the other node's connection can take it.
#[derive(Clone, Default)]
pub struct DataRelay {
    /// The transfers by ticket.
    transfers: Arc<Mutex<BTreeMap<String, Transfer>>>,
}

/// Keeps a ticket valid. Dropping it revokes the ticket and aborts its transfer.
pub struct TicketGuard {
    relay: DataRelay,
    ticket: String,
}

struct Transfer {
    /// The sides whose nodes have not connected yet.
    unclaimed: Vec<Side>,
    revoked: CancellationToken,
}

/// One node's part in a transfer. The two sides exchange their request streams.
struct Side {
    node: NodeId,
    own_messages: oneshot::Sender<Streaming<DataMessage>>,
    peer_messages: oneshot::Receiver<Streaming<DataMessage>>,
}

// === impl DataRelay ===

impl DataRelay {
    /// Issues a ticket that `sender` and `receiver` can each use once.
    pub fn issue(&self, sender: &NodeId, receiver: &NodeId, rand: &dyn Rand) -> TicketGuard {
        let ((sender_tx, sender_rx), (receiver_tx, receiver_rx)) = (oneshot::channel(), oneshot::channel());
        let unclaimed = vec![
            Side { node: sender.clone(), own_messages: sender_tx, peer_messages: receiver_rx },
            Side { node: receiver.clone(), own_messages: receiver_tx, peer_messages: sender_rx },
        ];
        let ticket = rand.id25();
        self.transfers.lock().insert(ticket.clone(), Transfer { unclaimed, revoked: CancellationToken::new() });
        TicketGuard { relay: self.clone(), ticket }
    }

    /// Takes the node's side of a transfer. Also returns the token that signals the ticket's revocation.
    fn claim(&self, ticket: &str, node: &NodeId) -> Option<(Side, CancellationToken)> {
        let mut transfers = self.transfers.lock();
        let transfer = transfers.get_mut(ticket)?;
        let index = transfer.unclaimed.iter().position(|side| side.node == *node)?;
        Some((transfer.unclaimed.swap_remove(index), transfer.revoked.clone()))
    }
}

#[tonic::async_trait]
impl VolumeData for DataRelay {
    type ConnectStream = BoxStream<'static, Result<DataMessage, Status>>;

    async fn connect(&self, request: Request<Streaming<DataMessage>>) -> Result<Response<Self::ConnectStream>, Status> {
        let node = caller(&request)?.node_id;
        let mut messages = request.into_inner();
        let first = timeout(TICKET_TIMEOUT, messages.message()).await;
        let first =
            first.map_err(|_elapsed| Status::deadline_exceeded("this node did not start the transfer in time"))??;
        let Some(DataMessage { body: Some(Body::Ticket(ticket)) }) = first else {
            return Err(Status::invalid_argument("protocol error: this node did not identify the transfer"));
        };
        let (side, revoked) = self.claim(&ticket, &node).ok_or_else(|| {
            Status::permission_denied("the transfer's access token expired, was already used, or is for another node")
        })?;
        side.own_messages.send(messages).map_err(|_messages| peer_disconnected())?;
        match timeout(PEER_TIMEOUT, side.peer_messages).await {
            Ok(Ok(messages)) => Ok(Response::new(forward(messages, revoked))),
            // The ticket was revoked before the other node connected. That dropped the other node's `Side`, which holds
            // the sender of this channel.
            Ok(Err(_dropped)) => Err(canceled()),
            Err(_elapsed) => Err(Status::deadline_exceeded(format!(
                "the other node did not connect within {} s; check that it can reach this manager's control port",
                PEER_TIMEOUT.as_secs()
            ))),
        }
    }
}

impl fmt::Debug for DataRelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataRelay").finish_non_exhaustive()
    }
}

/// Turns one node's request stream into the other node's response, which ends at the first error.
fn forward(
    messages: Streaming<DataMessage>,
    revoked: CancellationToken,
) -> BoxStream<'static, Result<DataMessage, Status>> {
    stream::unfold(Some((messages, revoked)), |state| async move {
        let (mut messages, revoked) = state?;
        let next = tokio::select! {
            biased;
            () = revoked.cancelled() => Err(canceled()),
            message = messages.next() => message?.map_err(|status| {
                tracing::debug!(%status, "a node's data connection failed");
                peer_disconnected()
            }),
        };
        let state = next.is_ok().then_some((messages, revoked));
        Some((next, state))
    })
    .boxed()
}

fn canceled() -> Status {
    Status::aborted("the leader canceled the transfer")
}

fn peer_disconnected() -> Status {
    Status::unavailable("the other node disconnected from the leader")
}

// === impl TicketGuard ===

impl TicketGuard {
    /// Returns the ticket.
    pub fn ticket(&self) -> &str {
        &self.ticket
    }
}

impl Drop for TicketGuard {
    fn drop(&mut self) {
        if let Some(transfer) = self.relay.transfers.lock().remove(&self.ticket) {
            transfer.revoked.cancel();
        }
    }
}

impl fmt::Debug for TicketGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TicketGuard").finish_non_exhaustive()
    }
}
