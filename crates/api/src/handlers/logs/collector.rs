//! Merges the logs of many tasks into one stream.

use super::format::{LogFormat, Origin};
use super::removed;
use super::tail_buffer::{self, TailBuffer, TaskCursor};
use crate::Api;
use crate::swarm::{LogError, LogLine, LogRequest};
use crate::transport::reply::Completion;
use bytes::Bytes;
use engine::{LogFilter, LogOptions};
use futures::StreamExt as _;
use futures::stream::{BoxStream, FuturesUnordered};
use model::{NodeId, SavedLogsQuery, ServiceId, Task, TaskId, Timestamp};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Event, Object, Snapshot, StoreClient};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

/// The maximum number of tasks in one request.
const TASKS_MAX: usize = 1000;
/// The maximum number of concurrent reads without `follow`. This is below the limit of 64 concurrent log streams that
/// each agent enforces.
const MAX_CONCURRENT_READS: usize = 50;
/// The delay before reopening the broken stream of a task that is still running.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The idle timeout for each task's log stream while the `tail` lines of all tasks are being collected, and
/// for a saved log.
const TAIL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The same timeout with a filter. A node sends nothing while it searches a log.
const FILTERED_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of removed tasks whose logs are requested at once. They are sent to the client one after the other.
const REMOVED_READ_AHEAD: usize = 8;
/// How long `follow` continues after the time `until`, for lines that are still on their way.
const UNTIL_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long to wait for the readers to stop after the request has ended.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

type LineResult = Result<LogLine, LogError>;

/// The services or the task whose logs are read.
#[derive(Debug, Clone)]
pub(super) enum LogSource {
    Services(BTreeSet<ServiceId>),
    Task(TaskId),
}

/// The lines that a request asks for.
pub(super) struct LogSelection {
    pub(super) source: LogSource,
    pub(super) options: LogOptions,
    /// Applies before `options.tail`.
    pub(super) filter: LogFilter,
    /// Whether to include the tasks that the task history has dropped.
    pub(super) has_removed: bool,
    /// Whether the request is for a stack. Docker has no such request, so its messages need not match SwarmKit's.
    pub(super) is_for_stack: bool,
}

/// Collects the logs for one request.
pub(super) struct LogCollector {
    shared: Arc<Shared>,
    source: LogSource,
    /// The tasks whose logs have been opened. A deleted task is removed, so that it does not count toward `TASKS_MAX`.
    opened: BTreeSet<TaskId>,
    has_removed: bool,
    /// The tasks whose saved logs are read. The change stream may still report one of them.
    removed: BTreeSet<TaskId>,
    readers: Tasks,
    reading: FuturesUnordered<JoinHandle<()>>,
}

/// The state shared by the readers of a request.
struct Shared {
    api: Api,
    options: LogOptions,
    filter: LogFilter,
    format: LogFormat,
    out: mpsc::Sender<Bytes>,
    /// Limits the number of concurrent reads without the `follow` option.
    permits: Semaphore,
    /// The reasons why some logs could not be retrieved.
    missing: Mutex<BTreeSet<String>>,
    /// The reasons that say nothing against the other nodes' logs: unavailable nodes, and tasks without a node.
    absent: Mutex<BTreeSet<Absence>>,
    is_for_stack: bool,
    /// Whether the request names a single task.
    is_for_task: bool,
    /// The nodes that were removed from the swarm with the logs of some tasks.
    removed_nodes: Mutex<BTreeSet<NodeId>>,
}

/// A source of logs that cannot be asked.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Absence {
    UnavailableNode(NodeId),
    UnscheduledTask(TaskId),
}

// === impl LogCollector ===

impl LogCollector {
    pub(super) fn new(api: Api, selection: LogSelection, format: LogFormat, out: mpsc::Sender<Bytes>) -> LogCollector {
        let LogSelection { source, options, filter, has_removed, is_for_stack } = selection;
        let readers = api.deps().tasks.child();
        let shared = Arc::new(Shared {
            api,
            options,
            filter,
            format,
            out,
            permits: Semaphore::new(MAX_CONCURRENT_READS),
            missing: Mutex::default(),
            absent: Mutex::default(),
            is_for_stack,
            is_for_task: matches!(source, LogSource::Task(_)),
            removed_nodes: Mutex::default(),
        });
        let (opened, removed) = (BTreeSet::new(), BTreeSet::new());
        LogCollector { shared, source, opened, has_removed, removed, readers, reading: FuturesUnordered::new() }
    }

    /// Reads all logs. With `follow`, continues until no more output is possible or the client disconnects.
    pub(super) async fn run(
        mut self,
        store: Arc<dyn StoreClient>,
        snapshot: Snapshot,
        changes: Changes,
        completion: Completion,
    ) {
        let shared = self.shared.clone();
        let work = async {
            let removed = self.find_removed(&snapshot).await;
            match shared.options.tail {
                Some(limit @ 1..=tail_buffer::LINES_MAX) => self.send_tail(&store, &snapshot, &removed, limit).await,
                _ => {
                    shared.send_removed(&removed).await;
                    self.open_all(&store, &snapshot, shared.options);
                }
            }
            drop(snapshot);
            if shared.options.follow {
                let has_ended = tokio::select! {
                    biased;
                    () = self.follow_new_tasks(&store, changes) => false,
                    () = shared.until_passed() => true,
                };
                if has_ended {
                    if shared.out.capacity() == 0 {
                        shared.record_missing("the client had not read all lines at the time `until`".into());
                    }
                    self.readers.stop();
                }
            }
            // The output of a terminal has no frame for an error, so only an aborted response makes the client fail.
            let is_reported = self.finish().await || !shared.format.tty;
            // A stopping daemon cancels the readers.
            if is_reported && !shared.api.deps().tasks.is_stopped() {
                completion.confirm();
            }
        };
        tokio::select! {
            biased;
            () = shared.out.closed() => {}
            () = work => {}
        }
        self.readers.shutdown(SHUTDOWN_TIMEOUT).await;
    }

    fn concerns(&self, task: &Task) -> bool {
        match &self.source {
            LogSource::Services(ids) => ids.contains(&task.service_id),
            LogSource::Task(id) => task.id == *id,
        }
    }

    fn tasks(&self, snapshot: &Snapshot) -> Vec<Arc<Task>> {
        match &self.source {
            LogSource::Services(ids) => ids.iter().flat_map(|id| snapshot.tasks_of_service(id)).cloned().collect(),
            LogSource::Task(id) => snapshot.task(id).cloned().into_iter().collect(),
        }
    }

    /// Returns the removed tasks whose saved logs the request includes.
    async fn find_removed(&mut self, snapshot: &Snapshot) -> Vec<Origin> {
        let options = self.shared.options;
        let services = match &self.source {
            LogSource::Services(ids) if self.has_removed && options.tail != Some(0) => ids.clone(),
            _ => return Vec::new(),
        };
        let until_unix_ns = self.shared.filter.until_unix_ns();
        let query = SavedLogsQuery { services, since_unix_ns: options.since_unix_ns, until_unix_ns };
        let (mut found, skipped) = removed::find(&self.shared.api, snapshot, &query).await;
        // This is not an error, because the nodes may never have run the services.
        self.shared.warn_about(&skipped, "the logs of removed tasks may be incomplete", "did not list them").await;
        // Each log has at least one selected line, so the older logs have none of the last lines.
        if let Some(tail @ 1..=tail_buffer::LINES_MAX) = options.tail
            && options.stdout
            && options.stderr
            && !self.shared.filter.is_active()
        {
            found.drain(..found.len().saturating_sub(usize::try_from(tail).unwrap_or(usize::MAX)));
        }
        self.removed.extend(found.iter().map(|origin| origin.task.clone()));
        found
    }

    /// Sends the last `limit` lines of all tasks combined, oldest first. If `follow` is set, this also starts reading
    /// the lines that come after them.
    async fn send_tail(&mut self, store: &Arc<dyn StoreClient>, snapshot: &Snapshot, removed: &[Origin], limit: u64) {
        let history = LogOptions { follow: false, ..self.shared.options };
        let tasks = self.tasks(snapshot);
        let selected: Vec<_> = tasks.iter().filter(|task| self.admit(task, history)).collect();
        let buffer = Mutex::new(TailBuffer::new(limit));
        let origins: Vec<Origin> =
            selected.iter().map(|task| Origin::of(task)).chain(removed.iter().cloned()).collect();
        let reading = origins.iter().enumerate().map(|(number, origin)| {
            self.shared.read_tail(origin, history, TaskCursor::new(Arc::new(origin.clone()), number), &buffer)
        });
        let last_times = futures::future::join_all(reading).await;
        let buffer = buffer.into_inner();
        if buffer.is_truncated {
            self.shared.record_missing(
                "too much log data for one request: use a smaller --tail, or request a single task".into(),
            );
        }
        for (origin, line) in buffer.into_lines() {
            if self.shared.out.send(self.shared.format.line(&origin, &line)).await.is_err() {
                return;
            }
        }
        if !self.shared.options.follow {
            return;
        }
        let last_times: BTreeMap<&TaskId, Option<u64>> = selected.iter().map(|task| &task.id).zip(last_times).collect();
        for task in &tasks {
            let options = LogOptions { tail: None, ..self.shared.options };
            match last_times.get(&task.id) {
                None => self.open(store, task, options),
                Some(_) if task.status.state.is_terminal() => {}
                Some(Some(last)) => self.read(store, task, LogOptions { since_unix_ns: *last, ..options }),
                // The task's node did not respond. Retry with the original options, including `tail`.
                Some(None) => self.read(store, task, self.shared.options),
            }
        }
    }

    fn open_all(&mut self, store: &Arc<dyn StoreClient>, snapshot: &Snapshot, options: LogOptions) {
        for task in self.tasks(snapshot) {
            self.open(store, &task, options);
        }
    }

    /// Starts reading a task's logs, unless they are already open.
    fn open(&mut self, store: &Arc<dyn StoreClient>, task: &Arc<Task>, options: LogOptions) {
        if self.admit(task, options) {
            self.read(store, task, options);
        }
    }

    fn read(&mut self, store: &Arc<dyn StoreClient>, task: &Arc<Task>, options: LogOptions) {
        let (shared, store, origin) = (self.shared.clone(), store.clone(), Origin::of(task));
        let reading = self.readers.spawn("task log", async move { shared.read_task(&*store, &origin, options).await });
        self.reading.push(reading);
    }

    /// Returns whether the caller should start reading the task's logs. If so, adds the task to `opened`.
    fn admit(&mut self, task: &Task, options: LogOptions) -> bool {
        if self.opened.contains(&task.id) || self.removed.contains(&task.id) {
            return false;
        }
        if task.node_id.is_none() {
            // Such a task has no lines. Docker's endpoints report it nevertheless.
            if !self.shared.options.follow && task.should_run() && !self.shared.is_for_stack {
                self.shared.absent.lock().insert(Absence::UnscheduledTask(task.id.clone()));
            }
            return false;
        }
        // A task without a container has no logs, but with `follow` it may get a container later.
        let is_final = task.status.state.is_terminal() || !options.follow;
        if is_final && task.status.container.as_ref().is_none_or(|c| c.id.is_empty()) {
            return false;
        }
        if self.opened.len() >= TASKS_MAX {
            self.shared.record_missing(format!(
                "one request can read the logs of at most {TASKS_MAX} tasks: request the logs of a single task"
            ));
            return false;
        }
        self.opened.insert(task.id.clone());
        true
    }

    /// Watches for new tasks and streams their logs from the first line. Returns when no more output is possible.
    async fn follow_new_tasks(&mut self, store: &Arc<dyn StoreClient>, mut changes: Changes) {
        let options = LogOptions { tail: None, ..self.shared.options };
        while !self.reading.is_empty() || self.may_continue(&store.local()) {
            let event = tokio::select! {
                biased;
                event = changes.next() => event,
                Some(_) = self.reading.next() => continue,
            };
            match event {
                Event::Commit(commit) => {
                    for delta in &commit.deltas {
                        match (&delta.before, &delta.after) {
                            (_, Some(Object::Task(task))) if self.concerns(task) => self.open(store, task, options),
                            (Some(Object::Task(task)), None) => _ = self.opened.remove(&task.id),
                            _ => {}
                        }
                    }
                }
                Event::Resync => {
                    let snapshot = store.local();
                    self.opened.retain(|id| snapshot.task(id).is_some());
                    self.open_all(store, &snapshot, options);
                }
                Event::Closed => {
                    self.shared.record_missing("the node that you are connected to is no longer a manager".into());
                    return self.reading.clear();
                }
            }
        }
    }

    /// Returns whether more output is possible: the task has not ended, or a service still exists.
    fn may_continue(&self, snapshot: &Snapshot) -> bool {
        match &self.source {
            LogSource::Services(ids) => ids.iter().any(|id| snapshot.service(id).is_some()),
            LogSource::Task(id) => snapshot.task(id).is_some_and(|t| !t.status.state.is_terminal()),
        }
    }

    /// Waits for all readers, then reports any missing logs. Returns whether none are missing.
    async fn finish(&mut self) -> bool {
        while self.reading.next().await.is_some() {}
        // This is not an error, because no later request could retrieve them.
        let nodes = std::mem::take(&mut *self.shared.removed_nodes.lock());
        self.shared.warn_about(&nodes, "the logs of some tasks are gone", "left the swarm").await;
        let mut missing = std::mem::take(&mut *self.shared.missing.lock());
        let absent = std::mem::take(&mut *self.shared.absent.lock());
        let lacks_only_nodes = missing.is_empty() && matches!(absent.first(), Some(Absence::UnavailableNode(_)));
        missing.extend(absent.iter().take(TASKS_MAX).map(|absence| self.shared.describe(absence)));
        if missing.is_empty() {
            return true;
        }
        let mut reasons = missing.into_iter().collect::<Vec<_>>().join(", ");
        if lacks_only_nodes && self.shared.is_for_stack {
            reasons += "; the lines of the other nodes are complete";
        }
        let text = incomplete(&reasons);
        let _client_is_gone = self.shared.out.send(self.shared.format.error(&text)).await;
        false
    }
}

// === impl Shared ===

impl Shared {
    fn record_missing(&self, reason: String) {
        let mut missing = self.missing.lock();
        // Bound the memory of a `follow` request, which can see any number of tasks over time.
        if missing.len() <= TASKS_MAX {
            missing.insert(reason);
        }
    }

    /// Returns the node's host name for a stack, and otherwise its ID.
    fn node_name(&self, node: &NodeId) -> String {
        let store = self.api.store().ok().filter(|_| self.is_for_stack);
        let hostname = store.map(|store| convert::node_with_hostname(&store.local(), node, "").hostname);
        hostname.filter(|name| !name.is_empty()).unwrap_or_else(|| node.to_string())
    }

    fn describe(&self, absence: &Absence) -> String {
        match absence {
            Absence::UnavailableNode(node) => format!("node {} is not available", self.node_name(node)),
            Absence::UnscheduledTask(task) => format!("task {task} has not been scheduled"),
        }
    }

    fn reason(&self, origin: &Origin, e: &LogError) -> String {
        match e {
            LogError::NodeUnavailable(node) => self.describe(&Absence::UnavailableNode(node.clone())),
            LogError::Failed(text) => format!("task {}: {text}", origin.task),
        }
    }

    /// Sends a warning that names the first of these nodes, if there are any.
    async fn warn_about(&self, nodes: &BTreeSet<NodeId>, effect: &str, cause: &str) {
        if let Some(node) = nodes.first().filter(|_| self.options.stderr) {
            let others = if nodes.len() > 1 { format!(" and {} more", nodes.len() - 1) } else { String::new() };
            let text = format!("warning: {effect}, because node {}{others} {cause}\n", self.node_name(node));
            let _client_is_gone = self.out.send(self.format.warning(self.api.now().0, &text)).await;
        }
    }

    /// Resolves when no more lines can arrive that are from before the time `until`.
    async fn until_passed(&self) {
        let Some(until) = self.filter.until_unix_ns() else { return std::future::pending().await };
        tokio::time::sleep(Timestamp(until).since(self.api.now()) + UNTIL_GRACE_PERIOD).await;
    }

    async fn request_logs(
        &self,
        origin: &Origin,
        mut options: LogOptions,
    ) -> Result<BoxStream<'static, LineResult>, LogError> {
        let Some(node) = origin.node.clone() else { return Ok(futures::stream::empty().boxed()) };
        // The tail counts the lines that pass the filter.
        let filtered_tail = options.tail.take_if(|tail| *tail > 0 && self.filter.is_active() && !options.follow);
        let request = LogRequest {
            task: origin.task.clone(),
            node,
            options,
            details: self.format.details,
            until_unix_ns: self.filter.until_unix_ns(),
            pattern: self.filter.pattern().to_owned(),
            filtered_tail,
        };
        self.api.deps().swarm.logs(request).await
    }

    /// Forwards the saved logs of removed tasks, in the given order.
    async fn send_removed(&self, removed: &[Origin]) {
        let options = LogOptions { follow: false, ..self.options };
        for origins in removed.chunks(REMOVED_READ_AHEAD) {
            let mut opened = Vec::new();
            for origin in origins {
                match self.request_logs(origin, options).await {
                    Ok(lines) => opened.push((origin, lines)),
                    Err(e) => self.record_failure(origin, &e),
                }
            }
            for (origin, mut lines) in opened {
                loop {
                    match tokio::time::timeout(TAIL_IDLE_TIMEOUT, lines.next()).await {
                        Ok(None) => break,
                        Ok(Some(Ok(line))) => drop(self.out.send(self.format.line(origin, &line)).await),
                        Ok(Some(Err(e))) => self.record_failure(origin, &e),
                        Err(_) => {
                            self.record_missing(timed_out(origin, TAIL_IDLE_TIMEOUT));
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Reads a task's existing logs into the tail buffer. Returns the timestamp at which `follow` should resume, or
    /// `None` if the node did not respond.
    async fn read_tail(
        &self,
        origin: &Origin,
        options: LogOptions,
        mut cursor: TaskCursor,
        buffer: &Mutex<TailBuffer>,
    ) -> Option<u64> {
        let _permit = self.permits.acquire().await;
        let idle_timeout = if self.filter.is_active() { FILTERED_IDLE_TIMEOUT } else { TAIL_IDLE_TIMEOUT };
        let (mut last, mut failed) = (None, false);
        let mut lines = match self.request_logs(origin, options).await {
            Ok(lines) => lines,
            Err(e) => {
                self.record_failure(origin, &e);
                return None;
            }
        };
        loop {
            match tokio::time::timeout(idle_timeout, lines.next()).await {
                Ok(None) => return last.or((!failed).then_some(options.since_unix_ns)),
                Ok(Some(Ok(line))) => {
                    last = last.max(Some(line.at_unix_ns));
                    buffer.lock().push(&mut cursor, line);
                }
                Ok(Some(Err(e))) => {
                    failed = true;
                    self.record_failure(origin, &e);
                }
                Err(_) => {
                    self.record_missing(timed_out(origin, idle_timeout));
                    return last;
                }
            }
        }
    }

    /// Forwards a task's logs. With `follow`, reopens the stream if it breaks while the task is still running, for
    /// example because its node lost its manager. Warns if the retry also fails.
    async fn read_task(&self, store: &dyn StoreClient, origin: &Origin, mut options: LogOptions) {
        let _permit = if options.follow { None } else { self.permits.acquire().await.ok() };
        let mut failures = 0_u32;
        loop {
            let mut failure = None;
            match self.request_logs(origin, options).await {
                Ok(mut lines) => {
                    while let Some(line) = lines.next().await {
                        match line {
                            Ok(line) => {
                                // If the stream must be reopened, resume after this line.
                                options.since_unix_ns = options.since_unix_ns.max(line.at_unix_ns);
                                options.tail = None;
                                failures = 0;
                                if self.out.send(self.format.line(origin, &line)).await.is_err() {
                                    return;
                                }
                            }
                            Err(e) => failure = Some(e),
                        }
                    }
                }
                Err(e) => failure = Some(e),
            }
            let is_running = store.local().task(&origin.task).is_some_and(|t| !t.status.state.is_terminal());
            if !options.follow || !is_running {
                failure.iter().for_each(|e| self.record_failure(origin, e));
                return;
            }
            failures = if failure.is_some() { failures + 1 } else { 0 };
            if let Some(e) = failure.filter(|_| failures == 2) {
                self.send_warning(origin, &e).await;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn record_failure(&self, origin: &Origin, e: &LogError) {
        let is_removed = |node: &&NodeId| self.api.store().is_ok_and(|store| store.local().node(node).is_none());
        match origin.node.as_ref().filter(is_removed) {
            Some(node) if self.is_for_task => self.record_missing(format!("node {node} left the swarm with the log")),
            Some(node) => _ = self.removed_nodes.lock().insert(node.clone()),
            None => match e {
                LogError::NodeUnavailable(node) => {
                    _ = self.absent.lock().insert(Absence::UnavailableNode(node.clone()))
                }
                LogError::Failed(_) => self.record_missing(self.reason(origin, e)),
            },
        }
    }

    /// Reports in mid-stream that a task's logs are unavailable. The warning is sent as an ordinary log line, because
    /// an error frame would make the client stop reading.
    async fn send_warning(&self, origin: &Origin, e: &LogError) {
        let data = incomplete(&self.reason(origin, e)).into();
        let line = LogLine { stderr: true, at_unix_ns: self.api.now().0, data, ..LogLine::default() };
        let _client_is_gone = self.out.send(self.format.line(origin, &line)).await;
    }
}

fn timed_out(origin: &Origin, idle_timeout: Duration) -> String {
    format!("task {}: timed out: its node sent no logs for {idle_timeout:?}", origin.task)
}

/// Formats SwarmKit's warning about missing logs.
fn incomplete(reasons: &str) -> String {
    format!("warning: incomplete log stream. some logs could not be retrieved for the following reasons: {reasons}\n")
}
