//! Relays task logs from agents to clients.

use super::{Relay, RelayError, RelayProtocol, ResponseProgress, first_message};
use crate::peer::Caller;
use crate::server::ResponseStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use model::{NodeId, TaskId};
use rpc::proto::logs::logs_server::Logs;
use rpc::proto::logs::subscription_message::Body;
use rpc::proto::logs::{
    ListenRequest, LogBatch, LogLine, LogOptions, PublishRequest, PublishResponse, Subscription, SubscriptionMessage,
};
use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The number of batches that are buffered for a slow reader. When the buffer is full, the agent has to wait.
const BATCH_BUFFER: usize = 16;

/// The [`RelayProtocol`] for task logs.
#[derive(Clone)]
pub struct TaskLogs;

impl RelayProtocol for TaskLogs {
    type Request = Subscription;
    type Notification = SubscriptionMessage;
    type Input = Infallible;
    type Output = LogBatch;
    type Relayed = Subscription;

    const MAX_IN_FLIGHT: usize = 1_000;
    const TOO_MANY: RelayError = RelayError::TooManyReaders;
    const ACK_TIMEOUT: Duration = Duration::from_secs(10);
    const TIMEOUT_TEXT: &'static str = "did not begin to send logs in time";

    fn open(request: Subscription) -> SubscriptionMessage {
        SubscriptionMessage { body: Some(Body::Open(request)) }
    }

    /// Without this notification, an agent that is waiting for a task's output would not notice the cancellation.
    fn close(id: &str) -> Option<SubscriptionMessage> {
        Some(SubscriptionMessage { body: Some(Body::Close(id.to_owned())) })
    }

    fn relayed(
        _: &NodeId,
        request: Subscription,
        _: &mpsc::Sender<Infallible>,
        _: mpsc::Receiver<Infallible>,
    ) -> (Subscription, Option<Infallible>) {
        (request, None)
    }

    fn progress(batch: &LogBatch) -> ResponseProgress {
        if batch.end { ResponseProgress::Finished } else { ResponseProgress::Streaming }
    }
}

impl Relay<TaskLogs> {
    /// Streams the logs of a task on `node`, in batches of lines. The stream ends after the last line or an error.
    /// Dropping it cancels the subscription.
    pub fn subscribe(
        &self,
        task: TaskId,
        node: NodeId,
        options: LogOptions,
    ) -> stream::BoxStream<'static, Result<Vec<LogLine>, RelayError>> {
        let (lines, reader) = mpsc::channel(BATCH_BUFFER);
        let relay = self.clone();
        let (report, outcome) = oneshot::channel();
        let reason = "the manager that you are connected to is stopping".to_owned();
        let stopped = RelayError::Incomplete { task: task.clone(), reason };
        self.tasks.spawn("task output", async move {
            tokio::select! {
                biased;
                () = lines.closed() => {}
                result = relay.read(&task, &node, options, &lines) => drop(report.send(result)),
            }
        });
        let failure = stream::once(async move { outcome.await.unwrap_or(Err(stopped)).err().map(Err) });
        ReceiverStream::new(reader).chain(failure.filter_map(ready)).boxed()
    }

    async fn read(
        &self,
        task: &TaskId,
        node: &NodeId,
        options: LogOptions,
        lines: &mpsc::Sender<Result<Vec<LogLine>, RelayError>>,
    ) -> Result<(), RelayError> {
        let incomplete = |reason: &str| RelayError::Incomplete { task: task.clone(), reason: reason.to_owned() };
        let (task_id, node_id) = (task.to_string(), node.to_string());
        let subscription = |id| Subscription {
            id,
            task_id: task_id.clone(),
            node_id: node_id.clone(),
            options: Some(options.clone()),
        };
        let mut batches = self.send_request(node, subscription).await?.output;
        while let Some(batch) = batches.next().await {
            let batch = batch.map_err(|status| incomplete(status.message()))?;
            if !batch.lines.is_empty() && lines.send(Ok(batch.lines)).await.is_err() {
                return Ok(());
            }
            if batch.end {
                return if batch.error.is_empty() { Ok(()) } else { Err(incomplete(&batch.error)) };
            }
        }
        Err(incomplete(&format!("the connection to node {node} was lost")))
    }
}

#[tonic::async_trait]
impl Logs for Relay<TaskLogs> {
    type ListenStream = ResponseStream<SubscriptionMessage>;
    type RelayStream = ResponseStream<LogBatch>;

    async fn listen(&self, request: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        let node = Caller::from_request(&request)?.node;
        self.register_listener(node, &request.into_inner().session_id).await
    }

    async fn publish(&self, request: Request<Streaming<PublishRequest>>) -> Result<Response<PublishResponse>, Status> {
        let node = Caller::from_request(&request)?.node;
        let mut requests = request.into_inner();
        let first = first_message(&mut requests).await?;
        let reader = self.claim(&first.subscription_id, &node)?.responses;
        let stopped = Status::unavailable(format!("node {node} stopped sending"));
        let batches = stream::once(ready(Ok(first)))
            .chain(requests)
            .map_ok(|request| request.batch.unwrap_or_default())
            .map_err(|status| Status::new(status.code(), format!("node {node}: {}", status.message())))
            .chain(stream::once(ready(Err(stopped))));
        self.forward_responses(batches, reader).await;
        Ok(Response::new(PublishResponse {}))
    }

    async fn relay(&self, request: Request<Subscription>) -> Result<Response<Self::RelayStream>, Status> {
        let subscription = request.into_inner();
        let node: NodeId = subscription.node_id.parse().map_err(|_| Status::invalid_argument("invalid node ID"))?;
        let batches = self.send_local(&node, subscription.id.clone(), subscription)?.output;
        let ended = |status: Status| LogBatch { error: status.message().to_owned(), end: true, ..Default::default() };
        Ok(Response::new(batches.map(move |batch| Ok(batch.unwrap_or_else(ended))).boxed()))
    }
}
