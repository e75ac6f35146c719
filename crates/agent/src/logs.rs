//! Streams task logs to the clients that subscribed through a manager.

mod lines;

use crate::AgentContext;
use crate::handle::WorkerHandle;
use crate::requests::{RequestContext, RequestLimiter};
use engine::{EngineError, LogChunk, LogOptions};
use futures::{StreamExt as _, TryStreamExt as _};
use lines::{LineAssembler, LogStream};
use model::TaskId;
use rpc::proto::logs as proto;
use rpc::proto::logs::logs_client::LogsClient;
use rpc::proto::logs::subscription_message::Body;
use seams::Tasks;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

/// Maximum number of concurrent subscriptions.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Maximum number of rejections in flight. The agent rejects each subscription beyond `MAX_SUBSCRIPTIONS` by sending an
/// error to the manager in a separate call. This limit is high enough to reject every subscription that a manager can
/// have open.
const MAX_REJECTIONS: usize = 1_000;
/// Batches buffered between the engine and the manager. A slow manager applies backpressure to the engine's stream.
const BATCH_BUFFER: usize = 4;
/// A batch is sent when it has this many lines.
const BATCH_LINES: usize = 200;
/// A batch is sent when it has this many bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// A batch is sent when its first line has waited this long.
const BATCH_WAIT: Duration = Duration::from_millis(20);
/// How long a partial line waits for its remainder.
const PARTIAL_LINE_TIMEOUT: Duration = Duration::from_secs(1);
/// Poll interval for a task that has no container yet.
const CONTAINER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Serves subscriptions for as long as the manager sends them.
pub(crate) async fn listen(node: &RequestContext, session_id: &str, group: &Tasks) -> Result<(), tonic::Status> {
    let mut client = LogsClient::new(node.channel.clone());
    let messages = client.listen(proto::ListenRequest { session_id: session_id.to_owned() }).await?.into_inner();
    let messages = messages.try_filter_map(|message| {
        ready(Ok(message.body.map(|body| match body {
            Body::Open(subscription) => (subscription.id.clone(), Some(subscription)),
            Body::Close(id) => (id, None),
        })))
    });
    let publish = |subscription, over_limit| publish(node.clone(), subscription, over_limit);
    let limiter = &RequestLimiter::new(MAX_SUBSCRIPTIONS, MAX_REJECTIONS);
    RequestLimiter::serve(|_| limiter, messages, group, "agent log", publish).await
}

/// Publishes the logs for one subscription until they end.
async fn publish(node: RequestContext, subscription: proto::Subscription, over_limit: bool) {
    let (batches, batch_rx) = mpsc::channel(BATCH_BUFFER);
    let id = subscription.id.clone();
    let request = ReceiverStream::new(batch_rx)
        .map(move |batch| proto::PublishRequest { subscription_id: id.clone(), batch: Some(batch) });
    let mut client = LogsClient::new(node.channel.clone());
    let mut send = pin!(client.publish(request));
    // Send an empty batch immediately, so that a task without output is not mistaken for an unresponsive agent.
    let _ = batches.try_send(proto::LogBatch::default());
    let read = async {
        let error = if over_limit {
            Some(format!("its node is already serving {MAX_SUBSCRIPTIONS} `service logs` requests; try again later"))
        } else {
            read_logs(&node, &subscription, &batches).await.err()
        };
        let last = proto::LogBatch { lines: Vec::new(), error: error.unwrap_or_default(), end: true };
        // If the manager has disconnected, there is no one to notify.
        let _ = batches.send(last).await;
        drop(batches);
    };
    let sent = tokio::select! {
        biased;
        // The manager ends the call when the client disconnects.
        sent = &mut send => sent,
        () = read => send.await,
    };
    if let Err(status) = sent {
        let reason = rpc::describe(&status);
        tracing::debug!(subscription = subscription.id, "the manager stopped accepting task logs: {reason}");
    }
}

/// Reads the container's logs into batches. The error message is shown to the client.
async fn read_logs(
    node: &RequestContext,
    subscription: &proto::Subscription,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<(), String> {
    let requested = subscription.options.unwrap_or_default();
    let options = LogOptions {
        stdout: requested.stdout,
        stderr: requested.stderr,
        follow: requested.follow,
        tail: u64::try_from(requested.tail).ok(),
        since_unix_ns: requested.since_unix_ns,
    };
    let Some(container) = wait_for_container(&node.worker, subscription, options.follow, batches).await? else {
        return Ok(());
    };
    match send_logs(&node.context, &container, options, requested.details, batches).await {
        // The container was removed manually. As in Docker, the logs simply end.
        Err(_) if matches!(node.context.engine.inspect(&container).await, Ok(None)) => Ok(()),
        sent => sent.map_err(|e| e.to_string()),
    }
}

async fn send_logs(
    context: &AgentContext,
    container: &str,
    options: LogOptions,
    mut send_details: bool,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<(), EngineError> {
    let mut output = match options.tail {
        Some(tail) if !options.follow => {
            lines::tail(|engine_options| context.engine.logs(container, engine_options), options, tail).await?
        }
        _ => context.engine.logs(container, options).await?,
    };
    let mut assembler = LineAssembler::default();
    loop {
        let (mut lines, ended) = next_lines(&mut output, &mut assembler).await;
        if let Some(first) = lines.first_mut().filter(|_| std::mem::take(&mut send_details)) {
            // If the details cannot be read, send the lines without them.
            first.details = context.engine.log_details(container).await.unwrap_or_default().into_iter().collect();
        }
        let batch = proto::LogBatch { lines, error: String::new(), end: false };
        if !batch.lines.is_empty() && batches.send(batch).await.is_err() {
            return Ok(());
        }
        if let Some(result) = ended {
            return result;
        }
    }
}

/// Returns the container of the subscription's task. With `follow`, waits for the container to be created, and returns
/// `None` if the client disconnects first.
async fn wait_for_container(
    worker: &WorkerHandle,
    subscription: &proto::Subscription,
    follow: bool,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<Option<String>, String> {
    let id: TaskId = subscription.task_id.parse().map_err(|e: model::InvalidId| e.to_string())?;
    loop {
        let task = worker.task(&id).ok_or("the task was not found on its node")?;
        match task.status.container {
            Some(container) => return Ok(Some(container.id)),
            None if !follow || task.status.state.is_terminal() => return Err("the task has no container".into()),
            None => tokio::select! {
                biased;
                () = batches.closed() => return Ok(None),
                () = tokio::time::sleep(CONTAINER_POLL_INTERVAL) => {}
            },
        }
    }
}

/// Returns the next batch of lines, and the stream's result if it ended.
async fn next_lines(
    output: &mut LogStream,
    assembler: &mut LineAssembler,
) -> (Vec<proto::LogLine>, Option<Result<(), EngineError>>) {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    let mut deadline = assembler.has_partial().then(|| Instant::now() + PARTIAL_LINE_TIMEOUT);
    while lines.len() < BATCH_LINES && bytes < BATCH_BYTES {
        let next = match deadline {
            None => output.next().await,
            Some(deadline) => match timeout_at(deadline, output.next()).await {
                Ok(next) => next,
                Err(_) if lines.is_empty() => return (assembler.flush().map(line).collect(), None),
                Err(_) => break,
            },
        };
        match next {
            Some(Ok(chunk)) => {
                let is_first = lines.is_empty();
                if let Some(complete) = assembler.push(chunk) {
                    bytes += complete.data.len();
                    lines.push(line(complete));
                }
                if is_first {
                    deadline = Some(Instant::now() + if lines.is_empty() { PARTIAL_LINE_TIMEOUT } else { BATCH_WAIT });
                }
            }
            ended => {
                lines.extend(assembler.flush().map(line));
                return (lines, Some(ended.map_or(Ok(()), |failed| failed.map(drop))));
            }
        }
    }
    (lines, None)
}

fn line(chunk: LogChunk) -> proto::LogLine {
    proto::LogLine {
        stream: if chunk.stderr { 2 } else { 1 },
        at_unix_ns: chunk.at_unix_ns,
        data: chunk.data.into(),
        details: Default::default(),
    }
}
