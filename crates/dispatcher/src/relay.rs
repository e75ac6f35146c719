//! Relays requests and responses between any manager and a node's agent.
//!
//! Agents only make outgoing connections. Each agent therefore keeps a `Listen` stream open to one manager. The manager
//! announces each request on that stream, and the agent opens a separate gRPC call to send the response. A request that
//! arrives at a different manager is forwarded to the agent's manager first.
//!
//! A [`RelayProtocol`] defines the messages: task logs (`logs`) or exec calls (`exec`). To add a simple request with
//! one response, reuse the exec protocol: see `agent/src/calls.rs`. The relay does not interpret the request.

mod exec;
mod logs;

pub use exec::ExecCalls;
pub use logs::TaskLogs;

use crate::Dispatcher;
use crate::server::{ResponseStream, session_invalid};
use async_trait::async_trait;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _};
use model::{NodeId, TaskId};
use parking_lot::Mutex;
use seams::{Rand, RandExt as _, Tasks};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status, Streaming};

/// Messages buffered in each direction before a slow reader blocks the sender.
const MESSAGE_BUFFER: usize = 8;
/// How long a request waits for the node's agent to be found.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts to find the agent.
const FIND_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long another manager may take to report whether it holds the agent's listen stream.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an agent may take to respond after acknowledging a request. It has to query its engine first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the first message of a stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The details of the status that a manager returns when its relay is full. The status code is not enough, because the
/// transport also returns `ResourceExhausted`.
const RELAY_FULL: &[u8] = b"relay-full";

/// The message types and limits of a relayed service in `proto/`.
pub trait RelayProtocol: Clone + Send + Sync + 'static {
    /// A request to an agent.
    type Request: Send + 'static;
    /// A message on the agent's listen stream.
    type Notification: Send + 'static;
    /// A message to the agent while it is responding.
    type Input: Send + 'static;
    /// A response message from the agent.
    type Output: Send + 'static;
    /// The argument of another manager's `Relay` call.
    type Relayed: Send + 'static;

    /// Maximum number of in-flight requests to the agents of one manager. Requests relayed by other managers count too.
    const MAX_IN_FLIGHT: usize;
    /// The error for a request over that limit.
    const TOO_MANY: RelayError;
    /// How long the agent may take to acknowledge a request.
    const ACK_TIMEOUT: Duration;
    /// The error text for an agent that misses `ACK_TIMEOUT`. It completes the sentence `node ID …`.
    const TIMEOUT_TEXT: &'static str;

    /// Checks whether a request may be added to `in_flight` others, which are fewer than `MAX_IN_FLIGHT`.
    ///
    /// # Errors
    /// Fails if this kind of request has a lower limit, and that limit is reached.
    fn admit(_request: &Self::Request, _in_flight: usize) -> Result<(), RelayError> {
        Ok(())
    }
    /// Builds the notification that announces a request.
    fn open(request: Self::Request) -> Self::Notification;
    /// Builds the notification that cancels a request, or `None` if the agent detects the cancellation without one.
    fn close(id: &str) -> Option<Self::Notification>;
    /// Builds the argument of a `Relay` call to another manager, and an optional first input message. The `Relay` call
    /// goes to all other managers, and several may accept it. Only the first manager that accepts receives the input
    /// message. The exec protocol puts its command in that message, so that the command cannot run twice.
    fn relayed(
        node: &NodeId,
        request: Self::Request,
        input: &mpsc::Sender<Self::Input>,
        for_agent: mpsc::Receiver<Self::Input>,
    ) -> (Self::Relayed, Option<Self::Input>);
    /// Returns the progress that a response message indicates.
    fn progress(response: &Self::Output) -> ResponseProgress;
}

/// The progress of an agent's response.
pub enum ResponseProgress {
    /// The message only acknowledges the request.
    Acknowledged,
    /// More messages may follow.
    Streaming,
    /// This was the last message.
    Finished,
}

/// A client for the other managers. It relays requests to agents whose session is with one of those managers. The
/// `node` crate implements this trait.
#[async_trait]
pub trait OtherManagers<P: RelayProtocol>: Send + Sync + 'static {
    /// Returns the addresses of the other managers.
    fn addrs(&self) -> Vec<String>;
    /// Calls the protocol's `Relay` method on the manager at `addr`.
    async fn relay(&self, addr: &str, message: P::Relayed) -> Result<ResponseStream<P::Output>, Status>;
}

/// The error for a request that did not reach the agent, or for an incomplete response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    /// No manager has a session with the node's agent. The message is SwarmKit's.
    #[error("node {0} is not available")]
    NodeUnavailable(NodeId),
    /// Too many log subscriptions.
    #[error(
        "the manager that the node is connected to is already serving {} log streams; try again later",
        TaskLogs::MAX_IN_FLIGHT
    )]
    TooManyReaders,
    /// Too many exec calls.
    #[error(
        "the manager that the node is connected to is already relaying {} commands, such as exec; try again later",
        ExecCalls::MAX_IN_FLIGHT
    )]
    TooManyCalls,
    /// Too many exec calls to add one that carries bulk data.
    #[error(
        "the manager that the node is connected to is already relaying {} connections, copies or commands; try again later",
        exec::TRANSFERS_MAX
    )]
    TooManyTransfers,
    /// A task's log stream ended early. The message omits the task, because the API names it.
    #[error("{reason}")]
    Incomplete {
        /// The task's ID.
        task: TaskId,
        /// The cause.
        reason: String,
    },
}

/// An in-flight request. Dropping it cancels the request, but a command that has started may keep running.
pub struct RelayedRequest<P: RelayProtocol> {
    /// Input for the agent.
    pub input: mpsc::Sender<P::Input>,
    /// The agent's responses. The stream ends after the last message or the first error.
    pub output: ResponseStream<P::Output>,
}

/// Relays users' requests to agents. Clones are cheap and share their state.
#[derive(Clone)]
pub struct Relay<P: RelayProtocol> {
    dispatcher: Dispatcher,
    others: Arc<dyn OtherManagers<P>>,
    rand: Arc<dyn Rand>,
    tasks: Tasks,
    state: Arc<Mutex<RelayState<P>>>,
}

struct RelayState<P: RelayProtocol> {
    /// The agents that listen on this manager.
    listeners: BTreeMap<NodeId, mpsc::Sender<Result<P::Notification, Status>>>,
    /// Requests that no agent has picked up yet.
    pending: BTreeMap<String, PendingRequest<P>>,
    in_flight: usize,
}

struct PendingRequest<P: RelayProtocol> {
    node: NodeId,
    input: mpsc::Receiver<P::Input>,
    responses: mpsc::Sender<Result<P::Output, Status>>,
}

/// Counts a request as in flight on this manager, and cancels it when dropped.
struct InFlightGuard<P: RelayProtocol> {
    id: String,
    node: NodeId,
    state: Arc<Mutex<RelayState<P>>>,
}

// === impl RelayError ===

impl From<RelayError> for Status {
    fn from(error: RelayError) -> Status {
        let text = error.to_string();
        match error {
            RelayError::NodeUnavailable(_) => Status::not_found(text),
            RelayError::Incomplete { .. } | RelayError::TooManyTransfers => Status::resource_exhausted(text),
            RelayError::TooManyReaders | RelayError::TooManyCalls => {
                Status::with_details(Code::ResourceExhausted, text, RELAY_FULL.into())
            }
        }
    }
}

/// Returns whether another manager rejected a request because its relay is full.
fn is_full(status: &Status) -> bool {
    status.details() == RELAY_FULL
}

// === impl RelayState ===

impl<P: RelayProtocol> RelayState<P> {
    /// Sends a notification to the node's agent. Returns `false` if the agent does not listen on this manager, or if
    /// its buffer is full. An agent with a full buffer stays in `listeners`. Removing it would make it unreachable,
    /// because it does not register again while its stream is open.
    fn notify(&self, node: &NodeId, message: P::Notification) -> bool {
        self.listeners.get(node).is_some_and(|listener| listener.try_send(Ok(message)).is_ok())
    }
}

// === impl InFlightGuard ===

impl<P: RelayProtocol> Drop for InFlightGuard<P> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.in_flight -= 1;
        state.pending.remove(&self.id);
        if let Some(close) = P::close(&self.id) {
            let _best_effort = state.notify(&self.node, close);
        }
    }
}

impl<P: RelayProtocol> InFlightGuard<P> {
    /// Returns the stream of the agent's responses. The acknowledgment and the first response each have a timeout, and
    /// later responses have none.
    fn output(self, responses: mpsc::Receiver<Result<P::Output, Status>>) -> ResponseStream<P::Output> {
        let ack_deadline = Some(Instant::now() + P::ACK_TIMEOUT);
        futures::stream::unfold(Some((self, responses, ack_deadline)), |state| async move {
            let (guard, mut responses, mut deadline) = state?;
            loop {
                let response = match deadline {
                    Some(deadline) => timeout_at(deadline, responses.recv()).await,
                    None => Ok(responses.recv().await),
                };
                let response = match response {
                    Ok(Some(response)) => response,
                    Ok(None) => Err(Status::unavailable(format!("the connection to node {} was lost", guard.node))),
                    Err(_elapsed) => Err(Status::deadline_exceeded(format!("node {} {}", guard.node, P::TIMEOUT_TEXT))),
                };
                match response.as_ref().map(P::progress) {
                    Ok(ResponseProgress::Acknowledged) => deadline = Some(Instant::now() + RESPONSE_TIMEOUT),
                    Ok(ResponseProgress::Streaming) => return Some((response, Some((guard, responses, None)))),
                    Ok(ResponseProgress::Finished) | Err(_) => return Some((response, None)),
                }
            }
        })
        .boxed()
    }
}

// === impl Relay ===

impl<P: RelayProtocol> Relay<P> {
    /// Creates a relay whose loops and streams stop with `tasks`.
    pub fn new(
        dispatcher: Dispatcher,
        others: Arc<dyn OtherManagers<P>>,
        rand: Arc<dyn Rand>,
        tasks: &Tasks,
    ) -> Relay<P> {
        let state = RelayState { listeners: BTreeMap::new(), pending: BTreeMap::new(), in_flight: 0 };
        Relay { dispatcher, others, rand, tasks: tasks.child().isolated(), state: Arc::new(Mutex::new(state)) }
    }

    /// Sends a request to a node's agent, through the manager that holds the agent's session. Generates the request's
    /// ID.
    async fn send_request(
        &self,
        node: &NodeId,
        request: impl Fn(String) -> P::Request,
    ) -> Result<RelayedRequest<P>, RelayError> {
        // Retry for a while, because the agent may be reconnecting.
        let deadline = Instant::now() + FIND_TIMEOUT;
        loop {
            let id = self.rand.id25();
            match self.send_local(node, id.clone(), request(id)) {
                Err(RelayError::NodeUnavailable(_)) => {}
                result => return result,
            }
            match self.send_via_other_managers(node, &request).await {
                Err(_) if Instant::now() < deadline => {}
                result => return result,
            }
            tokio::time::sleep(FIND_RETRY_DELAY).await;
        }
    }

    /// Sends the request if the agent listens on this manager.
    fn send_local(&self, node: &NodeId, id: String, request: P::Request) -> Result<RelayedRequest<P>, RelayError> {
        let mut state = self.state.lock();
        if state.listeners.contains_key(node) {
            if state.in_flight >= P::MAX_IN_FLIGHT {
                return Err(P::TOO_MANY);
            }
            P::admit(&request, state.in_flight)?;
        }
        // The lock is held until the request is registered, so even an immediate response from the agent finds the
        // request in `pending`.
        if !state.notify(node, P::open(request)) {
            return Err(RelayError::NodeUnavailable(node.clone()));
        }
        let (input, for_agent) = mpsc::channel(MESSAGE_BUFFER);
        let (responses, from_agent) = mpsc::channel(MESSAGE_BUFFER);
        state.pending.insert(id.clone(), PendingRequest { node: node.clone(), input: for_agent, responses });
        state.in_flight += 1;
        let guard = InFlightGuard { id, node: node.clone(), state: self.state.clone() };
        Ok(RelayedRequest { input, output: guard.output(from_agent) })
    }

    /// Queries all other managers concurrently, and sends the request through one that is connected to the agent.
    async fn send_via_other_managers(
        &self,
        node: &NodeId,
        request: &impl Fn(String) -> P::Request,
    ) -> Result<RelayedRequest<P>, RelayError> {
        let addrs = self.others.addrs();
        let query = |addr| {
            let (input, for_agent) = mpsc::channel(MESSAGE_BUFFER);
            let (relayed, first) = P::relayed(node, request(self.rand.id25()), &input, for_agent);
            async move {
                let output = timeout(RELAY_TIMEOUT, self.others.relay(addr, relayed)).await.ok()?;
                Some(output.map(|output| (RelayedRequest { input, output }, first)))
            }
        };
        let mut queries: FuturesUnordered<_> = addrs.iter().map(|addr| query(addr)).collect();
        let mut error = RelayError::NodeUnavailable(node.clone());
        while let Some(response) = queries.next().await {
            let (relayed_request, first) = match response {
                Some(Ok(accepted)) => accepted,
                Some(Err(status)) if is_full(&status) => {
                    error = P::TOO_MANY;
                    continue;
                }
                _ => continue,
            };
            let is_open = match first {
                Some(first) => relayed_request.input.send(first).await.is_ok(),
                None => true,
            };
            if is_open {
                return Ok(relayed_request);
            }
        }
        Err(error)
    }

    /// Registers an agent's listen stream until its session ends or it disconnects.
    async fn register_listener(
        &self,
        node: NodeId,
        session_id: &str,
    ) -> Result<Response<ResponseStream<P::Notification>>, Status> {
        let dispatcher = self.dispatcher.shared();
        dispatcher.check_member(&node).await?;
        let ended = dispatcher.sessions.lock().end_token(&node, session_id).ok_or_else(session_invalid)?;
        // Limit the queue, so that requests that one agent has not read take up at most a quarter of `MAX_IN_FLIGHT`.
        let (sender, receiver) = mpsc::channel(P::MAX_IN_FLIGHT / 4);
        self.state.lock().listeners.insert(node.clone(), sender.clone());
        let state = self.state.clone();
        self.tasks.spawn("relay listener", async move {
            tokio::select! {
                biased;
                () = ended.cancelled() => {}
                () = sender.closed() => {}
            }
            let listeners = &mut state.lock().listeners;
            if listeners.get(&node).is_some_and(|newest| newest.same_channel(&sender)) {
                listeners.remove(&node);
            }
            let _agent_disconnected = sender.try_send(Err(session_invalid()));
        });
        Ok(Response::new(ReceiverStream::new(receiver).boxed()))
    }

    /// Claims the request that an agent is responding to. Only the addressed node may do so, and only once.
    fn claim(&self, id: &str, node: &NodeId) -> Result<PendingRequest<P>, Status> {
        match self.state.lock().pending.entry(id.to_owned()) {
            Entry::Occupied(pending) if pending.get().node == *node => Ok(pending.remove()),
            Entry::Occupied(_) => Err(Status::permission_denied("the request is for another node")),
            Entry::Vacant(_) => Err(Status::not_found("the request was canceled or already answered")),
        }
    }

    /// Forwards an agent's responses until the last one, or until the requester disconnects.
    async fn forward_responses(
        &self,
        responses: impl Stream<Item = Result<P::Output, Status>>,
        to: mpsc::Sender<Result<P::Output, Status>>,
    ) {
        let mut responses = pin!(responses);
        let forward = async {
            while let Some(response) = responses.next().await {
                let is_last = !matches!(
                    response.as_ref().map(P::progress),
                    Ok(ResponseProgress::Acknowledged | ResponseProgress::Streaming)
                );
                if to.send(response).await.is_err() || is_last {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.tasks.stopped() => {
                let stopping = Status::unavailable("the manager that the node is connected to is stopping");
                let _receiver_dropped = to.try_send(Err(stopping));
            }
            () = to.closed() => {}
            () = forward => {}
        }
    }
}

async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let first = timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await;
    first
        .map_err(|_| Status::deadline_exceeded("the manager timed out waiting for the stream's first message"))??
        .ok_or_else(|| Status::invalid_argument("the stream ended before the manager got a message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_relay_is_recognized_by_its_details() {
        assert!(is_full(&RelayError::TooManyCalls.into()) && is_full(&RelayError::TooManyReaders.into()));
        assert!(!is_full(&RelayError::TooManyTransfers.into()));
    }
}
