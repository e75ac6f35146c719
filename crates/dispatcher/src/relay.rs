//! The way of a request to the agent of a node, and of its answers back to whoever asked, on any manager.
//!
//! Agents dial out. One that listens is told of a request, which waits until the agent answers it on a call of its own. When the
//! agent listens to another manager, that one relays.
//!
//! What is carried is a [`RelayProtocol`]: the output of tasks (`logs`), or calls and all that is said in them (`exec`). A small question
//! with a small answer is a call: one more variant of `Call` and of `AgentMessage` in `proto/exec.proto`, which nothing here reads.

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
use tonic::{Response, Status, Streaming};

/// Messages that wait for a slow reader, in each direction; then the sender waits too.
const MESSAGE_BUFFER: usize = 8;
/// How long whoever asks waits for the node's agent to be found.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two looks for it.
const FIND_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long another manager may take to say whether it has the agent.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an agent that has heard of a request may take to answer it: it asks its engine before.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// For the first message of a stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a relay carries: the messages of a service in `proto/`, and its bounds.
pub trait RelayProtocol: Clone + Send + Sync + 'static {
    /// What an agent is asked.
    type Request: Send + 'static;
    /// What an agent that listens is told.
    type Notification: Send + 'static;
    /// What an agent is sent while it answers.
    type Input: Send + 'static;
    /// What it answers.
    type Output: Send + 'static;
    /// What another manager's `Relay` is called with.
    type Relayed: Send + 'static;

    /// Requests under way on one manager: those of its own users, and those that other managers relay to agents here.
    const MAX_IN_FLIGHT: usize;
    /// The answer to one more.
    const TOO_MANY: RelayError;
    /// How long the agent may take to show that it has heard of a request, ...
    const ACK_TIMEOUT: Duration;
    /// ... and what is said of one that takes longer.
    const TIMEOUT_TEXT: &'static str;

    /// Tells an agent of a request.
    fn open(request: Self::Request) -> Self::Notification;
    /// Tells it that nobody wants the answer any more, unless it sees that by itself.
    fn close(id: &str) -> Option<Self::Notification>;
    /// Asks another manager for the node's agent. Several may say that they have it: the first is sent what else is returned.
    fn relayed(
        node: &NodeId,
        request: Self::Request,
        input: &mpsc::Sender<Self::Input>,
        for_agent: mpsc::Receiver<Self::Input>,
    ) -> (Self::Relayed, Option<Self::Input>);
    /// How far an agent has come with this answer.
    fn progress(response: &Self::Output) -> ResponseProgress;
}

/// How far an agent has come with its answer.
pub enum ResponseProgress {
    /// It has heard of the request; this says nothing else.
    Acknowledged,
    /// There may be more.
    Streaming,
    /// This was the last message.
    Finished,
}

/// The other managers, for requests to agents that have their session there. The node implements it.
#[async_trait]
pub trait OtherManagers<P: RelayProtocol>: Send + Sync + 'static {
    /// Their addresses.
    fn addrs(&self) -> Vec<String>;
    /// Calls `Relay` of the payload's service on one of them.
    async fn relay(&self, addr: &str, message: P::Relayed) -> Result<ResponseStream<P::Output>, Status>;
}

/// A request that did not reach the node's agent, or an answer that is not whole.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    /// No manager has a session of the node's agent. (SwarmKit's words.)
    #[error("node {0} is not available")]
    NodeUnavailable(NodeId),
    /// Too many readers of output.
    #[error("{} readers follow task output on this manager already; try again later", TaskLogs::MAX_IN_FLIGHT)]
    TooManyReaders,
    /// Too many calls.
    #[error(
        "{} commands run through this manager already; try again later, or on another manager",
        ExecCalls::MAX_IN_FLIGHT
    )]
    TooManyCalls,
    /// A task's output ended early.
    #[error("log stream of task {task} ended early: {reason}")]
    Incomplete {
        /// Which task.
        task: TaskId,
        /// Why.
        reason: String,
    },
}

/// A request under way. Dropping it ends the request; a command that was begun may go on without.
pub struct RelayedRequest<P: RelayProtocol> {
    /// Input for the agent.
    pub input: mpsc::Sender<P::Input>,
    /// What it answers. It ends after the last message, or with the error that ended it early.
    pub output: ResponseStream<P::Output>,
}

/// Connects managers' users and agents. Cheap to clone; the clones are one.
#[derive(Clone)]
pub struct Relay<P: RelayProtocol> {
    dispatcher: Dispatcher,
    others: Arc<dyn OtherManagers<P>>,
    rand: Arc<dyn Rand>,
    tasks: Tasks,
    state: Arc<Mutex<RelayState<P>>>,
}

struct RelayState<P: RelayProtocol> {
    /// The agents that listen here.
    listeners: BTreeMap<NodeId, mpsc::Sender<Result<P::Notification, Status>>>,
    /// Requests that no agent has taken yet.
    pending: BTreeMap<String, PendingRequest<P>>,
    in_flight: usize,
}

struct PendingRequest<P: RelayProtocol> {
    node: NodeId,
    input: mpsc::Receiver<P::Input>,
    responses: mpsc::Sender<Result<P::Output, Status>>,
}

/// A place among the requests of this manager.
struct InFlightGuard<P: RelayProtocol> {
    id: String,
    node: NodeId,
    state: Arc<Mutex<RelayState<P>>>,
}

// === impl RelayError ===

impl From<RelayError> for Status {
    fn from(error: RelayError) -> Status {
        match error {
            RelayError::NodeUnavailable(_) => Status::not_found(error.to_string()),
            _ => Status::resource_exhausted(error.to_string()),
        }
    }
}

// === impl RelayState ===

impl<P: RelayProtocol> RelayState<P> {
    /// Tells the node's agent something; false when it does not listen here, or does not read at the moment. One that does not
    /// read is not forgotten for that: its stream stays open, so it would not come again.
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
    /// What the agent answers, as long as somebody listens.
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
    /// A relay; its loops and streams stop with `tasks`.
    pub fn new(
        dispatcher: Dispatcher,
        others: Arc<dyn OtherManagers<P>>,
        rand: Arc<dyn Rand>,
        tasks: &Tasks,
    ) -> Relay<P> {
        let state = RelayState { listeners: BTreeMap::new(), pending: BTreeMap::new(), in_flight: 0 };
        Relay { dispatcher, others, rand, tasks: tasks.child(), state: Arc::new(Mutex::new(state)) }
    }

    /// Gives a request to the agent of a node, wherever its session is. Its id is chosen here.
    async fn send_request(
        &self,
        node: &NodeId,
        request: impl Fn(String) -> P::Request,
    ) -> Result<RelayedRequest<P>, RelayError> {
        // The agent may be between two sessions.
        let deadline = Instant::now() + FIND_TIMEOUT;
        loop {
            let id = self.rand.id25();
            let unavailable = match self.send_local(node, id.clone(), request(id)) {
                Err(unavailable @ RelayError::NodeUnavailable(_)) => unavailable,
                result => return result,
            };
            if let Some(relayed_request) = self.send_via_other_managers(node, &request).await {
                return Ok(relayed_request);
            }
            if Instant::now() >= deadline {
                return Err(unavailable);
            }
            tokio::time::sleep(FIND_RETRY_DELAY).await;
        }
    }

    /// Gives it to the agent if that listens here.
    fn send_local(&self, node: &NodeId, id: String, request: P::Request) -> Result<RelayedRequest<P>, RelayError> {
        let mut state = self.state.lock();
        if state.listeners.contains_key(node) && state.in_flight >= P::MAX_IN_FLIGHT {
            return Err(P::TOO_MANY);
        }
        // Still locked: the agent answers, and finds the request waiting.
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

    /// Asks all other managers at once whether they have the agent, and gives the request to one that has.
    async fn send_via_other_managers(
        &self,
        node: &NodeId,
        request: &impl Fn(String) -> P::Request,
    ) -> Option<RelayedRequest<P>> {
        let addrs = self.others.addrs();
        let query = |addr| {
            let (input, for_agent) = mpsc::channel(MESSAGE_BUFFER);
            let (relayed, first) = P::relayed(node, request(self.rand.id25()), &input, for_agent);
            async move {
                let output = timeout(RELAY_TIMEOUT, self.others.relay(addr, relayed)).await.ok()?.ok()?;
                Some((RelayedRequest { input, output }, first))
            }
        };
        let mut queries: FuturesUnordered<_> = addrs.iter().map(|addr| query(addr)).collect();
        while let Some(response) = queries.next().await {
            let Some((relayed_request, first)) = response else { continue };
            let is_open = match first {
                Some(first) => relayed_request.input.send(first).await.is_ok(),
                None => true,
            };
            if is_open {
                return Some(relayed_request);
            }
        }
        None
    }

    /// Lets a node's agent listen until its session ends or it goes.
    async fn register_listener(
        &self,
        node: NodeId,
        session_id: &str,
    ) -> Result<Response<ResponseStream<P::Notification>>, Status> {
        let dispatcher = self.dispatcher.shared();
        dispatcher.check_member(&node).await?;
        let ended = dispatcher.sessions.lock().end_token(&node, session_id).ok_or_else(session_invalid)?;
        // Of all that there may be, so many wait for one agent to hear of them.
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

    /// Takes the request that an agent answers; only its node's agent may, and once.
    fn claim(&self, id: &str, node: &NodeId) -> Result<PendingRequest<P>, Status> {
        match self.state.lock().pending.entry(id.to_owned()) {
            Entry::Occupied(pending) if pending.get().node == *node => Ok(pending.remove()),
            Entry::Occupied(_) => Err(Status::permission_denied("this request is for another node")),
            Entry::Vacant(_) => {
                Err(Status::not_found("no such request: nobody waits for it, or it is answered already"))
            }
        }
    }

    /// Passes an agent's answers on until they are over, or nobody listens any more.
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
                let _receiver_dropped = to.try_send(Err(Status::unavailable("this manager is stopping")));
            }
            () = to.closed() => {}
            () = forward => {}
        }
    }
}

async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let first = timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await;
    first
        .map_err(|_| Status::deadline_exceeded("the first message did not come"))??
        .ok_or_else(|| Status::invalid_argument("the first message did not come"))
}
