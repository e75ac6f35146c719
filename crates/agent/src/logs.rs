//! The output of tasks, for whoever subscribed to it at a manager.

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

/// Subscriptions served at once.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Subscriptions refused at once because there are so many: all that a manager may have.
const MAX_REJECTIONS: usize = 1_000;
/// Batches between the engine and the manager: a manager that reads slowly slows the engine's stream.
const BATCH_BUFFER: usize = 4;
/// A batch is sent when it has so many lines, ...
const BATCH_LINES: usize = 200;
/// ... so many bytes, ...
const BATCH_BYTES: usize = 256 * 1024;
/// ... or when its first line has waited so long.
const BATCH_WAIT: Duration = Duration::from_millis(20);
/// How long a piece of a line waits for the rest of it.
const PARTIAL_LINE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a task that has no container yet is looked at again.
const CONTAINER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Serves subscriptions for as long as the manager hands them out.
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
    RequestLimiter::new(MAX_SUBSCRIPTIONS, MAX_REJECTIONS).serve(messages, group, "agent log", publish).await
}

/// Sends the output for one subscription, to its end.
async fn publish(node: RequestContext, subscription: proto::Subscription, over_limit: bool) {
    let (batches, batch_rx) = mpsc::channel(BATCH_BUFFER);
    let id = subscription.id.clone();
    let request = ReceiverStream::new(batch_rx)
        .map(move |batch| proto::PublishRequest { subscription_id: id.clone(), batch: Some(batch) });
    let mut client = LogsClient::new(node.channel.clone());
    let mut send = pin!(client.publish(request));
    // Empty, and at once: a task that is silent must not look like an agent that does not answer.
    let _ = batches.try_send(proto::LogBatch::default());
    let read = async {
        let error = if over_limit {
            Some(format!("this node already serves {MAX_SUBSCRIPTIONS} log subscriptions; try again later"))
        } else {
            read_logs(&node, &subscription, &batches).await.err()
        };
        let last = proto::LogBatch { lines: Vec::new(), error: error.unwrap_or_default(), end: true };
        // When nobody listens any more, nobody needs to know.
        let _ = batches.send(last).await;
        drop(batches);
    };
    let sent = tokio::select! {
        biased;
        // The manager ends the call when nobody reads any more.
        sent = &mut send => sent,
        () = read => send.await,
    };
    if let Err(status) = sent {
        tracing::debug!(subscription = subscription.id, "the manager stopped taking output: {status}");
    }
}

/// Reads the engine's output into batches. The error is for the reader of the log.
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
        // Somebody removed it by hand: then there is no more output, as in Docker.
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
            // Lines without them are better than none.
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

/// The container of the subscription's task. Who follows a task that has none yet waits for it; `None` when nobody follows
/// any more.
async fn wait_for_container(
    worker: &WorkerHandle,
    subscription: &proto::Subscription,
    follow: bool,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<Option<String>, String> {
    let id: TaskId = subscription.task_id.parse().map_err(|e: model::InvalidId| e.to_string())?;
    loop {
        let task = worker.task(&id).ok_or_else(|| format!("task {id} is not on this node"))?;
        match task.status.container {
            Some(container) => return Ok(Some(container.id)),
            None if !follow || task.status.state.is_terminal() => return Err(format!("task {id} has no container")),
            None => tokio::select! {
                biased;
                () = batches.closed() => return Ok(None),
                () = tokio::time::sleep(CONTAINER_POLL_INTERVAL) => {}
            },
        }
    }
}

/// The next lines, and how the output ended if it did.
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
