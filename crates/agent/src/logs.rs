//! Streams task logs to the clients that subscribed through a manager.

mod lines;
pub(crate) mod saved;

use crate::AgentContext;
use crate::requests::{RequestContext, RequestLimiter};
use engine::{ContainerPhase, ContainerState, EngineError, LogChunk, LogFilter, LogOptions};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use lines::{LineAssembler, LogStream, MAX_TAIL_BYTES};
use model::{Task, TaskId, TaskState};
use rpc::proto::logs as proto;
use rpc::proto::logs::logs_client::LogsClient;
use rpc::proto::logs::subscription_message::Body;
use saved::SavedOutput;
use seams::Tasks;
use std::collections::{BTreeMap, VecDeque};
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
/// Poll interval for a task whose container has not started yet.
const CONTAINER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The error for a task that has neither an assignment nor a saved log.
const TASK_NOT_FOUND: &str = "the task was not found on its node";

/// The place from which a task's logs are read.
enum Source {
    /// The container with this ID.
    Container(String),
    /// The log that was saved when the container was removed.
    Saved(SavedOutput),
}

/// The part of a task's logs that a subscription asks for.
struct Selection {
    filter: LogFilter,
    /// The number of lines to keep from the end, after the filter.
    filtered_tail: Option<usize>,
    details: bool,
}

// === impl Source ===

impl Source {
    async fn open(&self, context: &AgentContext, options: LogOptions) -> Result<LogStream, EngineError> {
        match options.tail {
            Some(tail) if !options.follow => lines::tail(|options| self.fetch(context, options), options, tail).await,
            _ if options.follow => self.fetch(context, options).await,
            // Fail now if the container is gone, while its saved log can still take its place.
            _ => {
                let mut output = self.fetch(context, options).await?.fuse();
                let first = output.try_next().await?;
                Ok(futures::stream::iter(first.map(Ok)).chain(output).boxed())
            }
        }
    }

    fn fetch<'a>(
        &'a self,
        context: &'a AgentContext,
        options: LogOptions,
    ) -> BoxFuture<'a, Result<LogStream, EngineError>> {
        match self {
            Source::Container(id) => context.engine.logs(id, options),
            Source::Saved(saved) => ready(Ok(saved.stream(options))).boxed(),
        }
    }

    async fn details(&self, context: &AgentContext) -> BTreeMap<String, String> {
        match self {
            // If the details cannot be read, send the lines without them.
            Source::Container(id) => context.engine.log_details(id).await.unwrap_or_default(),
            Source::Saved(saved) => saved.details.clone(),
        }
    }
}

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

/// Reads the task's logs into batches. The error message is shown to the client.
async fn read_logs(
    node: &RequestContext,
    subscription: &proto::Subscription,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<(), String> {
    let context = &*node.context;
    let requested = subscription.options.clone().unwrap_or_default();
    let options = LogOptions {
        stdout: requested.stdout,
        stderr: requested.stderr,
        follow: requested.follow,
        tail: u64::try_from(requested.tail).ok(),
        since_unix_ns: requested.since_unix_ns,
    };
    let selection = |until_unix_ns, filtered_tail: Option<u64>| {
        Ok::<_, String>(Selection {
            filter: LogFilter::new(until_unix_ns, &requested.pattern).map_err(|e| e.to_string())?,
            filtered_tail: filtered_tail.and_then(|n| usize::try_from(n).ok()),
            details: requested.details,
        })
    };
    let filtered_tail = requested.filtered_tail.filter(|_| !options.follow);
    let id: TaskId = subscription.task_id.parse().map_err(|e: model::InvalidId| e.to_string())?;
    let is_assigned = node.worker.task(&id).is_some();
    if is_assigned {
        let Some(container) = wait_for_container(node, &id, options.follow, batches).await? else {
            return Ok(());
        };
        let (since, until) = own_period(&node.worker.tasks_with(&container), &id);
        let mut options = LogOptions { since_unix_ns: options.since_unix_ns.max(since), ..options };
        let selection = match until {
            None => selection(requested.until_unix_ns, filtered_tail)?,
            // The engine's tail would count the lines of the later tasks.
            Some(until) => {
                options.follow = false;
                let until = requested.until_unix_ns.map_or(until, |own| own.min(until));
                selection(Some(until), options.tail.take().or(filtered_tail))?
            }
        };
        let source = Source::Container(container.clone());
        let (was_opened, sent) = match source.open(context, options).await {
            Ok(output) => (true, send_logs(context, &source, output, &selection, batches).await),
            Err(error) => (false, Err(error)),
        };
        if sent.is_ok() || !matches!(context.engine.inspect(&container).await, Ok(None)) {
            return sent.map_err(|e| e.to_string());
        }
        // The container was removed. Its saved log would repeat the lines that were already sent.
        if was_opened {
            let reason = "its container was removed while the log was read; try again";
            return if options.follow { Ok(()) } else { Err(reason.into()) };
        }
    }
    let source = match saved::read(context, &id).await.map_err(|e| format!("its saved log is unreadable: {e}"))? {
        Some(saved) => Source::Saved(saved),
        // The container was removed manually. As in Docker, the logs simply end.
        None if is_assigned => return Ok(()),
        None => return Err(TASK_NOT_FOUND.into()),
    };
    let output = source.open(context, options).await.map_err(|e| e.to_string())?;
    let selection = selection(requested.until_unix_ns, filtered_tail)?;
    send_logs(context, &source, output, &selection, batches).await.map_err(|e| e.to_string())
}

/// Returns the start and the end of a task's part in the log of a container that `users` have run in turn. The first of
/// them also has the lines of the tasks that were deleted.
fn own_period(users: &[Task], id: &TaskId) -> (u64, Option<u64>) {
    let start = |at: usize| Some(users.get(at).filter(|_| at > 0)?.status.resumption()?.at.0);
    let Some(at) = users.iter().position(|task| task.id == *id) else { return (0, None) };
    (start(at).unwrap_or_default(), start(at + 1))
}

async fn send_logs(
    context: &AgentContext,
    source: &Source,
    mut output: LogStream,
    selection: &Selection,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<(), EngineError> {
    let (mut assembler, mut send_details) = (LineAssembler::default(), selection.details);
    let mut selected: VecDeque<proto::LogLine> = VecDeque::new();
    loop {
        let (read, ended) = next_lines(&mut output, &mut assembler).await;
        for line in read {
            if selection.filter.selects(line.at_unix_ns, &line.data).await {
                selected.push_back(line);
            }
        }
        if let Some(tail) = selection.filtered_tail {
            selected.drain(..selected.len().saturating_sub(tail));
            // Lines that are too large to hold are sent early. The manager drops those that turn out to be surplus.
            if ended.is_none() && selected.iter().map(|line| line.data.len()).sum::<usize>() <= MAX_TAIL_BYTES {
                continue;
            }
        }
        if let Some(first) = selected.front_mut().filter(|_| std::mem::take(&mut send_details)) {
            first.details = source.details(context).await.into_iter().collect();
        }
        while !selected.is_empty() {
            if batches.send(take_batch(&mut selected)).await.is_err() {
                return Ok(());
            }
        }
        if let Some(result) = ended {
            return result;
        }
    }
}

/// Removes the first lines, as many as fit into one batch.
fn take_batch(lines: &mut VecDeque<proto::LogLine>) -> proto::LogBatch {
    let (mut batch, mut bytes) = (proto::LogBatch::default(), 0);
    while batch.lines.len() < BATCH_LINES
        && bytes < BATCH_BYTES
        && let Some(line) = lines.pop_front()
    {
        bytes += line.data.len();
        batch.lines.push(line);
    }
    batch
}

/// Returns the container of the subscription's task. With `follow`, waits for the container to start, because the engine
/// follows only a running container. Returns `None` if the task has none, or if the client disconnects first.
async fn wait_for_container(
    node: &RequestContext,
    id: &TaskId,
    follow: bool,
    batches: &mpsc::Sender<proto::LogBatch>,
) -> Result<Option<String>, String> {
    loop {
        let task = node.worker.task(id).ok_or(TASK_NOT_FOUND)?;
        let is_final = !follow || task.status.state >= TaskState::Running;
        let has_started = async |container: &str| {
            let earlier_start = task.status.resumption().map(|resumption| resumption.earlier_start);
            let is_created = |found: ContainerState| {
                found.phase == ContainerPhase::Created || Some(found.started_at) == earlier_start
            };
            task.status.state == TaskState::Starting
                && !node.context.engine.inspect(container).await.is_ok_and(|found| found.is_some_and(is_created))
        };
        match &task.status.container {
            Some(container) if is_final || has_started(&container.id).await => return Ok(Some(container.id.clone())),
            // A task that has not started has no lines.
            None if is_final => return Ok(None),
            _ => tokio::select! {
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
