//! Keeps the end of a task's log after its container is removed.
//!
//! Each task has one compressed file. Its name holds everything that listings and cleanups need, so the directory is
//! the only record, and an interrupted operation leaves nothing inconsistent.

use super::line;
use super::lines::LogStream;
use crate::AgentContext;
use engine::{EngineError, LogChunk, LogOptions};
use futures::stream::{self, StreamExt as _};
use model::{SavedLog, SavedLogsQuery, ServiceId, Task, TaskId, Timestamp};
use prost::Message as _;
use rpc::proto::dispatcher::WatchServicesRequest;
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use rpc::proto::logs as proto;
use seams::{Backoff, Tasks};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;

/// The number of lines that are saved for one task.
const TASK_LINES_MAX: u64 = 5_000;
/// The size of the lines that are saved for one task, before compression.
const TASK_BYTES_MAX: usize = 1 << 20;
/// The limit on a decompressed file, which also has the times and details of the lines.
const DECODED_BYTES_MAX: usize = 4 << 20;
/// The size of all files of a node.
const NODE_BYTES_MAX: u64 = 128 << 20;
/// A smaller file counts as this size, which limits the number of files to 2,048.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// How long a file is kept.
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// How often the age of the files is checked.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// The longest time by which saving delays the removal of a container.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of logs that are saved at once, which bounds the memory that they take.
const MAX_CONCURRENT_SAVES: usize = 16;
/// The zstd level. The fastest is used, because compression runs on the runtime's threads.
const COMPRESSION_LEVEL: i32 = 1;
/// The delay between two requests for the services that were removed. It grows while the requests fail.
const WATCH_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(60) };

/// The state that the saving and the cleanup of logs share.
pub(crate) struct SavedLogs {
    group: Tasks,
    permits: Arc<Semaphore>,
    /// Notified when the directory may have new files.
    changed: Notify,
}

/// The content of a file.
pub(super) struct SavedOutput {
    chunks: Vec<LogChunk>,
    pub(super) details: BTreeMap<String, String>,
}

/// A file in the directory, as its name describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LogFile {
    path: PathBuf,
    log: SavedLog,
    saved_at: Timestamp,
    bytes: u64,
    /// False for the temporary file of a write that is in progress or was interrupted.
    is_complete: bool,
}

// === impl SavedLogs ===

impl SavedLogs {
    pub(crate) fn new(group: Tasks) -> SavedLogs {
        SavedLogs {
            group: group.isolated(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_SAVES)),
            changed: Notify::new(),
        }
    }

    /// Reads a container's output in a separate async task, so that neither a panic nor a hang delays the caller beyond
    /// the deadline. Returns `None` after either.
    pub(crate) async fn read_aside<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, output) = oneshot::channel();
        let reading = self.group.spawn("agent log reader", async move { drop(sender.send(read.await)) });
        let output = timeout_at(deadline, output).await;
        reading.abort();
        output.ok()?.ok()
    }
}

// === impl SavedOutput ===

impl SavedOutput {
    /// Returns the lines that an engine would return for these options.
    pub(super) fn stream(&self, options: LogOptions) -> LogStream {
        let tail = options.tail.map_or(usize::MAX, |tail| usize::try_from(tail).unwrap_or(usize::MAX));
        let is_selected = |chunk: &&LogChunk| {
            (if chunk.stderr { options.stderr } else { options.stdout }) && chunk.at_unix_ns > options.since_unix_ns
        };
        let last = &self.chunks[self.chunks.len().saturating_sub(tail)..];
        let selected: Vec<Result<LogChunk, EngineError>> = last.iter().filter(is_selected).cloned().map(Ok).collect();
        stream::iter(selected).boxed()
    }
}

// === impl LogFile ===

impl LogFile {
    fn name(log: &SavedLog, saved_at: Timestamp, bytes: usize) -> String {
        let SavedLog { service, task, slot, first_unix_ns, last_unix_ns } = log;
        format!("{service}.{task}.{slot}.{first_unix_ns}.{last_unix_ns}.{}.{bytes}.zst", saved_at.0)
    }

    fn parse(path: PathBuf) -> Option<LogFile> {
        let parts: Vec<&str> = path.file_name()?.to_str()?.split('.').collect();
        let [service, task, slot, first, last, saved_at, bytes, extensions @ ..] = &parts[..] else { return None };
        let log = SavedLog {
            service: service.parse().ok()?,
            task: task.parse().ok()?,
            slot: slot.parse().ok()?,
            first_unix_ns: first.parse().ok()?,
            last_unix_ns: last.parse().ok()?,
        };
        let (saved_at, bytes) = (Timestamp(saved_at.parse().ok()?), bytes.parse().ok()?);
        let is_complete = matches!(extensions, ["zst"]);
        Some(LogFile { path, log, saved_at, bytes, is_complete })
    }

    /// Returns the size with which the file counts toward the node's limit.
    fn counted_bytes(&self) -> u64 {
        self.bytes.clamp(FILE_BYTES_MIN, NODE_BYTES_MAX)
    }
}

/// Returns the directory in which an agent with this state file saves the logs of removed tasks.
pub fn directory(state_file: &Path) -> PathBuf {
    state_file.with_extension("logs")
}

fn now(context: &AgentContext) -> Timestamp {
    Timestamp::from_unix(context.env.clock.unix_now())
}

/// Lists the files. An unreadable directory counts as empty.
async fn files(context: &AgentContext) -> Vec<LogFile> {
    let dir = directory(&context.config.state_file);
    let paths = context.env.disk.list(&dir).await.unwrap_or_else(|error| {
        tracing::warn!("failed to list the saved logs of removed tasks in {}: {error}", dir.display());
        Vec::new()
    });
    paths.into_iter().filter_map(LogFile::parse).collect()
}

async fn find(context: &AgentContext, task: &TaskId) -> Option<LogFile> {
    files(context).await.into_iter().find(|file| file.is_complete && file.log.task == *task)
}

// === Saving ===

/// Saves the end of a stopped container's log. Gives up after a failure or after [`SAVE_TIMEOUT`].
pub(crate) async fn save(context: &Arc<AgentContext>, task: &Task, container: &str) {
    if *context.disk_full.borrow() {
        return;
    }
    let deadline = Instant::now() + SAVE_TIMEOUT;
    let (own_context, container) = (Arc::clone(context), container.to_owned());
    let read = async move {
        // The semaphore is never closed.
        let permit = Arc::clone(&own_context.saved_logs.permits).acquire_owned().await;
        read_tail(&own_context, &container).await.map(|lines| (permit, lines))
    };
    let (permit, lines) = match context.saved_logs.read_aside(deadline, read).await {
        Some(Ok(read)) => read,
        // Some log drivers cannot be read.
        Some(Err(error)) => return tracing::debug!(task = %task.id, "not saving the task's log: {error}"),
        None => return tracing::info!(task = %task.id, "not saving the task's log: reading it did not finish in time"),
    };
    let times = || lines.iter().map(|line| line.at_unix_ns);
    let (Some(first_unix_ns), Some(last_unix_ns)) = (times().min(), times().max()) else { return };
    let (service, slot) = (task.service_id.clone(), task.slot);
    let log = SavedLog { service, task: task.id.clone(), slot, first_unix_ns, last_unix_ns };
    let own_context = Arc::clone(context);
    // The write continues after the deadline, so that the cleanup always follows it.
    let written = context.saved_logs.group.spawn("agent saved log", async move {
        if let Err(error) = write(&own_context, &log, lines).await {
            tracing::warn!(task = %log.task, "failed to save the log of a removed task: {error}");
        }
        prune(&own_context).await;
        drop(permit);
    });
    let _ = timeout_at(deadline, written).await;
}

/// Reads the last lines of a container. The first of them carries the details.
async fn read_tail(context: &AgentContext, container: &str) -> Result<Vec<proto::LogLine>, EngineError> {
    let options = LogOptions { stdout: true, stderr: true, tail: Some(TASK_LINES_MAX), ..LogOptions::default() };
    let mut output = context.engine.logs(container, options).await?;
    let (mut lines, mut bytes) = (VecDeque::new(), 0);
    while let Some(chunk) = output.next().await {
        let next = line(chunk?);
        bytes += next.data.len();
        lines.push_back(next);
        while bytes > TASK_BYTES_MAX
            && let Some(oldest) = lines.pop_front()
        {
            bytes -= oldest.data.len();
        }
    }
    if let Some(first) = lines.front_mut() {
        first.details = context.engine.log_details(container).await.unwrap_or_default().into_iter().collect();
    }
    Ok(lines.into())
}

async fn write(context: &AgentContext, log: &SavedLog, lines: Vec<proto::LogLine>) -> io::Result<()> {
    // An earlier attempt to remove the container has saved its log.
    if find(context, &log.task).await.is_some() {
        return Ok(());
    }
    let encoded = proto::LogBatch { lines, error: String::new(), end: true }.encode_to_vec();
    let compressed = zstd::bulk::compress(&encoded, COMPRESSION_LEVEL)?;
    let path = directory(&context.config.state_file).join(LogFile::name(log, now(context), compressed.len()));
    context.env.disk.write_atomic(&path, compressed.into(), 0o600).await
}

// === Reading ===

/// Returns the newest logs that a query selects.
pub(crate) async fn list(context: &AgentContext, query: &SavedLogsQuery) -> Vec<SavedLog> {
    let complete = files(context).await.into_iter().filter(|file| file.is_complete);
    let mut logs: Vec<SavedLog> = complete.map(|file| file.log).filter(|log| query.selects(log)).collect();
    logs.sort_by_key(|log| Reverse(log.last_unix_ns));
    logs.truncate(SavedLogsQuery::LOGS_MAX);
    logs
}

/// Reads a task's saved log, if there is one.
pub(super) async fn read(context: &AgentContext, task: &TaskId) -> io::Result<Option<SavedOutput>> {
    let Some(file) = find(context, task).await else { return Ok(None) };
    let Some(compressed) = context.env.disk.read(&file.path).await? else { return Ok(None) };
    let encoded = zstd::bulk::decompress(&compressed, DECODED_BYTES_MAX)?;
    let lines = proto::LogBatch::decode(&encoded[..]).map_err(io::Error::other)?.lines;
    let details =
        lines.first().map(|first| first.details.clone()).unwrap_or_default().into_iter().collect::<BTreeMap<_, _>>();
    let chunk = |l: proto::LogLine| LogChunk { stderr: l.stream == 2, at_unix_ns: l.at_unix_ns, data: l.data.into() };
    Ok(Some(SavedOutput { chunks: lines.into_iter().map(chunk).collect(), details }))
}

// === Cleanup ===

/// Removes the files that are too old, until the agent stops.
pub(crate) async fn expire(context: Arc<AgentContext>) {
    loop {
        prune(&context).await;
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}

async fn prune(context: &AgentContext) {
    let files = files(context).await;
    for file in surplus(files, now(context)) {
        remove(context, &file).await;
    }
    context.saved_logs.changed.notify_one();
}

/// Returns the files that exceed the limits. The service that takes the most space loses its oldest file first, so that
/// a crash loop displaces only its own logs.
fn surplus(mut files: Vec<LogFile>, now: Timestamp) -> Vec<LogFile> {
    files.sort_by_key(|file| file.saved_at);
    let mut surplus = Vec::new();
    let mut services: BTreeMap<ServiceId, (u64, VecDeque<LogFile>)> = BTreeMap::new();
    for file in files {
        // A file from the future stays, because the host may have booted with its clock in the past.
        if now.since(file.saved_at) > AGE_MAX {
            surplus.push(file);
            continue;
        }
        let (bytes, own) = services.entry(file.log.service.clone()).or_default();
        *bytes += file.counted_bytes();
        own.push_back(file);
    }
    let mut total: u64 = services.values().map(|(bytes, _)| bytes).sum();
    while total > NODE_BYTES_MAX {
        let largest =
            services.values_mut().max_by_key(|(bytes, own)| (*bytes, Reverse(own.front().map(|f| f.saved_at))));
        let Some((bytes, own)) = largest else { break };
        let Some(oldest) = own.pop_front() else { break };
        *bytes -= oldest.counted_bytes();
        total -= oldest.counted_bytes();
        surplus.push(oldest);
    }
    surplus
}

/// Returns whether the file is gone.
async fn remove(context: &AgentContext, file: &LogFile) -> bool {
    let removed = context.env.disk.remove(&file.path).await;
    if let Err(error) = &removed {
        tracing::warn!("failed to delete the saved log {}: {error}", file.path.display());
    }
    removed.is_ok()
}

/// Deletes the logs of removed services for as long as the session lasts. The manager responds only when a service was
/// removed, so an idle node does not poll.
pub(crate) async fn forget_removed_services(
    context: &AgentContext,
    mut client: DispatcherClient<Channel>,
    session_id: &str,
) -> Infallible {
    let changed = &context.saved_logs.changed;
    let mut failures = 0_u32;
    loop {
        let files = files(context).await;
        if files.is_empty() {
            changed.notified().await;
            continue;
        }
        let services: BTreeSet<String> = files.iter().map(|file| file.log.service.to_string()).collect();
        let request =
            WatchServicesRequest { session_id: session_id.to_owned(), service_ids: services.into_iter().collect() };
        let watch = async { client.watch_services(request).await.ok()?.into_inner().message().await.ok().flatten() };
        let outdated = async {
            changed.notified().await;
            // Leave time for a response, even if logs are saved all the time.
            tokio::time::sleep(WATCH_BACKOFF.initial).await;
        };
        let response = tokio::select! {
            biased;
            response = watch => response,
            () = outdated => continue,
        };
        let removed = response.unwrap_or_default().removed.into_iter().collect::<BTreeSet<_>>();
        let mut has_deleted = false;
        for file in &files {
            if removed.contains(file.log.service.as_str()) {
                has_deleted |= remove(context, file).await;
            }
        }
        failures = if has_deleted { 0 } else { failures.saturating_add(1) };
        tokio::time::sleep(WATCH_BACKOFF.delay(failures)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::id;

    /// Returns the file of a task that was saved `task` nanoseconds after the epoch.
    fn file(service: u64, task: u64, bytes: usize) -> LogFile {
        let log = SavedLog { service: id(service), task: id(task), slot: 3, first_unix_ns: 4, last_unix_ns: 5 };
        let file = LogFile::parse(LogFile::name(&log, Timestamp(task), bytes).into()).unwrap();
        assert_eq!((&file.log, file.saved_at, file.bytes), (&log, Timestamp(task), bytes as u64));
        file
    }

    #[test]
    fn temporary_file_is_known_but_incomplete() {
        let complete = file(1, 2, 100);
        let temporary = LogFile::parse(format!("{}.tmp", complete.path.display()).into()).unwrap();
        assert_eq!((complete.is_complete, temporary.is_complete, &temporary.log), (true, false, &complete.log));
        assert_eq!(LogFile::parse("notes.txt".into()), None);
    }

    // Promise: logs-saved
    #[test]
    fn crash_loop_displaces_only_its_own_oldest_logs() {
        let quiet = (1..=4).map(|task| file(1, task, 1 << 20));
        let crashing: Vec<LogFile> = (10..3000).map(|task| file(2, task, 100)).collect();
        let removed = surplus(quiet.chain(crashing.clone()).collect(), Timestamp(3000));
        assert!(removed == crashing[..crashing.len() - (2048 - 4 * 16)]);
    }

    // Promise: logs-saved
    #[test]
    fn old_logs_expire() {
        let files = vec![file(1, 1, 100), file(1, 2, 100)];
        assert_eq!(surplus(files, Timestamp(2).plus(AGE_MAX)), [file(1, 1, 100)]);
    }

    #[test]
    fn clock_in_the_past_expires_nothing() {
        let saved_at = Timestamp(1).plus(AGE_MAX * 100);
        assert_eq!(surplus(vec![LogFile { saved_at, ..file(1, 1, 100) }], Timestamp(1)), []);
    }
}
