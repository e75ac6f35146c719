//! Relays calls to a node's containers: single requests such as inspect, and interactive commands.

use super::{MESSAGE_BUFFER, Relay, RelayError, RelayProtocol, RelayedRequest, ResponseProgress, first_message};
use crate::peer::Caller;
use crate::server::ResponseStream;
use futures::{StreamExt as _, stream};
use model::NodeId;
use rpc::proto::exec::exec_server::Exec;
use rpc::proto::exec::{AgentMessage, Call, Failure, ListenRequest, ManagerMessage, agent_message, manager_message};
use std::future::ready;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// A forwarded connection or a copy is rejected if this many calls are in flight. That leaves room for other calls, and
/// the flow-control windows of that many stalled streams do not fill the window of a connection between two managers.
pub(super) const TRANSFERS_MAX: usize = 128;

/// The [`RelayProtocol`] for calls to a node's containers.
#[derive(Clone)]
pub struct ExecCalls;

impl RelayProtocol for ExecCalls {
    type Request = Call;
    type Notification = Call;
    type Input = ManagerMessage;
    type Output = AgentMessage;
    type Relayed = ReceiverStream<ManagerMessage>;

    const MAX_IN_FLIGHT: usize = 256;
    const TOO_MANY: RelayError = RelayError::TooManyCalls;
    const ACK_TIMEOUT: Duration = Duration::from_secs(5);
    const TIMEOUT_TEXT: &'static str = "did not respond in time";

    fn admit(call: &Call, in_flight: usize) -> Result<(), RelayError> {
        if call.is_transfer() && in_flight >= TRANSFERS_MAX { Err(RelayError::TooManyTransfers) } else { Ok(()) }
    }

    fn open(call: Call) -> Call {
        call
    }

    /// No notification is needed, because a cancellation closes the agent's `Answer` stream.
    fn close(_: &str) -> Option<Call> {
        None
    }

    fn relayed(
        node: &NodeId,
        call: Call,
        input: &mpsc::Sender<ManagerMessage>,
        for_agent: mpsc::Receiver<ManagerMessage>,
    ) -> (Self::Relayed, Option<ManagerMessage>) {
        let message = |body| ManagerMessage { body: Some(body) };
        // The channel is new, so it has capacity.
        let _ = input.try_send(message(manager_message::Body::NodeId(node.to_string())));
        (ReceiverStream::new(for_agent), Some(message(manager_message::Body::Call(call))))
    }

    fn progress(message: &AgentMessage) -> ResponseProgress {
        use agent_message::Body;
        match message.body {
            Some(Body::CallId(_)) => ResponseProgress::Acknowledged,
            Some(Body::Started(_) | Body::PathStat(_) | Body::Output(_) | Body::VolumeProgress(_)) => {
                ResponseProgress::Streaming
            }
            _ => ResponseProgress::Finished,
        }
    }
}

impl Relay<ExecCalls> {
    /// Sends a call to a node's agent, through the manager that holds the agent's session. Generates the call's ID.
    ///
    /// # Errors
    /// [`RelayError`] if the call did not reach the agent. Later errors appear in the response stream.
    pub async fn call(&self, node: &NodeId, call: Call) -> Result<RelayedRequest<ExecCalls>, RelayError> {
        self.send_request(node, |id| Call { id, ..call.clone() }).await
    }

    /// Forwards messages in both directions between another manager and an agent that is connected to this manager.
    async fn serve_relay(
        &self,
        node: &NodeId,
        mut messages: Streaming<ManagerMessage>,
        out: &mpsc::Sender<Result<AgentMessage, Status>>,
    ) {
        // The calling manager opens a stream to every other manager, but sends the `Call` message only to the first
        // that accepts. Return if this manager was not chosen.
        let Ok(ManagerMessage { body: Some(manager_message::Body::Call(call)) }) = first_message(&mut messages).await
        else {
            return;
        };
        // The agent may have moved to another manager since this one accepted. A manager that still has its listener
        // passes nothing on, so a call cannot go back and forth.
        let has_moved = !self.state.lock().listeners.contains_key(node);
        let sent = if has_moved { self.call(node, call).await } else { self.send_local(node, call.id.clone(), call) };
        let RelayedRequest { input, mut output } = match sent {
            Ok(relayed_request) => relayed_request,
            Err(error) => {
                let failure = agent_message::Body::Failure(Failure { status: 503, message: error.to_string() });
                let _receiver_dropped = out.send(Ok(AgentMessage { body: Some(failure) })).await;
                return;
            }
        };
        let inputs = async {
            while let Some(Ok(message)) = messages.next().await {
                if input.send(message).await.is_err() {
                    // The agent accepts no more input, but its responses may still be in flight. Stay pending, so that
                    // the `select!` below keeps forwarding them.
                    std::future::pending::<()>().await;
                }
            }
        };
        let outputs = async {
            while let Some(message) = output.next().await {
                if out.send(message).await.is_err() {
                    return;
                }
            }
        };
        // The calling manager keeps its input stream open while it wants responses. Closing that stream cancels the
        // call.
        tokio::select! {
            biased;
            () = outputs => {}
            () = inputs => {}
        }
    }
}

#[tonic::async_trait]
impl Exec for Relay<ExecCalls> {
    type ListenStream = ResponseStream<Call>;
    type AnswerStream = ResponseStream<ManagerMessage>;
    type RelayStream = ResponseStream<AgentMessage>;

    async fn listen(&self, request: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        let node = Caller::from_request(&request)?.node;
        self.register_listener(node, &request.into_inner().session_id).await
    }

    async fn answer(&self, request: Request<Streaming<AgentMessage>>) -> Result<Response<Self::AnswerStream>, Status> {
        let node = Caller::from_request(&request)?.node;
        let mut messages = request.into_inner();
        let first = first_message(&mut messages).await?;
        let Some(agent_message::Body::CallId(id)) = &first.body else {
            return Err(Status::invalid_argument("protocol error: the node's response does not start with a call ID"));
        };
        let call = self.claim(id, &node)?;
        let relay = self.clone();
        self.tasks.spawn("exec answer", async move {
            relay.forward_responses(stream::once(ready(Ok(first))).chain(messages), call.responses).await;
        });
        Ok(Response::new(ReceiverStream::new(call.input).map(Ok).boxed()))
    }

    async fn relay(&self, request: Request<Streaming<ManagerMessage>>) -> Result<Response<Self::RelayStream>, Status> {
        let mut messages = request.into_inner();
        let Some(manager_message::Body::NodeId(node)) = first_message(&mut messages).await?.body else {
            return Err(Status::invalid_argument("protocol error: the forwarded exec request has no node ID"));
        };
        let node: NodeId = node.parse().map_err(|_| Status::invalid_argument("invalid node ID"))?;
        if !self.state.lock().listeners.contains_key(&node) {
            return Err(RelayError::NodeUnavailable(node).into());
        }
        let (out, responses) = mpsc::channel(MESSAGE_BUFFER);
        let relay = self.clone();
        self.tasks.spawn("exec relay", async move {
            tokio::select! {
                biased;
                () = out.closed() => {}
                () = relay.serve_relay(&node, messages, &out) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(responses).boxed()))
    }
}
