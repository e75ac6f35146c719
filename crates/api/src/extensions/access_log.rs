//! `GET /swarmlite/routes/logs`: reads the access logs of all proxy nodes page by page, and merges them by time. A
//! *pass* reads and sends the new entries of every node. A request with `follow` repeats the pass until the client
//! disconnects.

use crate::Api;
use crate::handlers::logs::tail;
use crate::transport::reply::{Reply, confirmed};
use crate::transport::request::{Request, unix_ns};
use bytes::Bytes;
use convert::lookup;
use docker_api::{AccessLogMessage, AccessLogRecord, Failure};
use futures::future::{BoxFuture, join_all};
use model::{Node, NodeId, NodeState, Timestamp};
use proxy::{AccessLogCursor, AccessLogEntry, AccessLogPage, AccessLogQuery};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The maximum number of nodes in one request. The manager buffers one page per node.
const MAX_NODES: usize = 100;
/// The maximum value of the `tail` parameter. The manager buffers that many entries in memory.
const MAX_TAIL: u64 = 10_000;
/// The maximum number of pages read from a node per pass. This is enough for a full log. The limit ensures that a pass
/// ends even if the log grows faster than it is read.
const MAX_PAGES: usize = 32;
/// The number of lines buffered for a slow client.
const BACKLOG: usize = 256;
const PAGE_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long an unavailable node is skipped, so that its timeouts do not delay every pass.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

type PageResult = Result<AccessLogPage, String>;
type PageReader = Box<dyn Fn(NodeId, AccessLogQuery) -> BoxFuture<'static, PageResult> + Send + Sync>;

/// The state of one request.
struct LogMerger {
    read_page: PageReader,
    query: AccessLogQuery,
    out: mpsc::Sender<Bytes>,
    logs: BTreeMap<NodeId, NodeLog>,
    /// The next unread sequence number of each log, by log ID. This prevents duplicates in a development cluster, whose
    /// nodes share one proxy process and return the same log.
    positions: BTreeMap<u64, u64>,
}

/// The progress in one node's log.
#[derive(Default)]
struct NodeLog {
    hostname: String,
    cursor: Option<AccessLogCursor>,
    entries: VecDeque<AccessLogEntry>,
    /// The number of pages that the current pass may still read.
    pages_left: usize,
    /// Set while the node is unavailable.
    retry_at: Option<Instant>,
}

/// `GET /swarmlite/routes/logs`
pub(crate) async fn stream(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let (tail, follows) = (tail(request.query.get("tail"))?, request.query.is_on("follow"));
    if tail.is_some_and(|tail| tail > MAX_TAIL) {
        return Err(Failure::bad_request(format_args!("invalid tail: it must be at most {MAX_TAIL}, or all")));
    }
    let since = unix_ns("since", request.query.get("since"))?.map(Duration::from_nanos);
    let (store, snapshot) = (api.store()?, api.read(request).await?);
    let service = match request.query.get("service") {
        "" => None,
        target => Some(lookup::service(&snapshot, target)?.spec.name.to_string()),
    };
    let only = match request.query.get("node") {
        "" => None,
        target => Some(lookup::node(&snapshot, target)?.id.clone()),
    };
    let nodes = proxy_nodes(&snapshot, only.as_ref())?;
    let (swarm, started) = (api.deps().swarm.clone(), api.deps().env.clock.unix_now());
    let read_page: PageReader = Box::new(move |node, query| {
        let swarm = swarm.clone();
        Box::pin(async move { swarm.access_log(node, query).await.map_err(|error| error.message) })
    });
    let query = AccessLogQuery { cursor: None, since, tail: tail.and_then(|n| usize::try_from(n).ok()), service };
    let (out, body) = mpsc::channel(BACKLOG);
    let mut merger = LogMerger::new(read_page, query, out.clone());
    let merge = async move {
        merger.pass(&nodes).await;
        if !follows {
            return;
        }
        if merger.query.tail.take().is_some() {
            // The first pass has sent the last `tail` entries. A node that missed this pass must not send its whole log
            // later, so read only the entries logged since the request started.
            merger.query.since = since.max(Some(started));
        }
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let nodes = proxy_nodes(&store.local(), only.as_ref());
            match nodes {
                Ok(nodes) => merger.pass(&nodes).await,
                Err(failure) => return merger.warn(failure.message).await,
            }
        }
    };
    let (reply, completion) = confirmed(body);
    api.deps().tasks.spawn("access log request", async move {
        tokio::select! {
            biased;
            () = out.closed() => {}
            () = merge => completion.confirm(),
        }
    });
    Ok(reply)
}

/// Returns the nodes whose logs to read.
fn proxy_nodes(snapshot: &Snapshot, only: Option<&NodeId>) -> Result<Vec<Arc<Node>>, Failure> {
    let policy = snapshot.cluster().map(|cluster| &cluster.spec.policy).filter(|policy| policy.routes.is_logged);
    let policy = policy
        .ok_or_else(|| Failure::new(409, "the access log is off: run `swarmlite swarm update --route-log on`"))?;
    let selected = snapshot.nodes().filter(|node| only.is_none_or(|id| *id == node.id) && policy.is_route_node(node));
    let nodes: Vec<Arc<Node>> = selected.cloned().collect();
    let reason = match nodes.len() {
        0 if only.is_some() => "the selected node does not run the HTTP proxy: select another node".to_owned(),
        0 => "no node runs the HTTP proxy: run `swarmlite swarm update --route-nodes managers`".to_owned(),
        1..=MAX_NODES => return Ok(nodes),
        _ => format!("more than {MAX_NODES} nodes run the HTTP proxy: select one with --node"),
    };
    Err(Failure::new(409, format_args!("failed to read the access log, because {reason}")))
}

fn record(entry: AccessLogEntry, node: &str) -> AccessLogRecord {
    AccessLogRecord {
        time: convert::time(Timestamp::from_unix(entry.time)),
        node: node.to_owned(),
        client: entry.client.to_canonical().to_string(),
        method: entry.method,
        host: entry.host,
        path: entry.path,
        status: entry.status,
        duration_ms: u64::try_from(entry.duration.as_millis()).unwrap_or(u64::MAX),
        service: entry.service,
        route: entry.route,
        backend: entry.backend.map(|address| address.to_string()).unwrap_or_default(),
    }
}

// === impl LogMerger ===

impl LogMerger {
    fn new(read_page: PageReader, query: AccessLogQuery, out: mpsc::Sender<Bytes>) -> LogMerger {
        LogMerger { read_page, query, out, logs: BTreeMap::new(), positions: BTreeMap::new() }
    }

    /// Sends the entries that the nodes have added since the previous pass, oldest first.
    async fn pass(&mut self, nodes: &[Arc<Node>]) {
        let mut previous = std::mem::take(&mut self.logs);
        for node in nodes {
            let mut log = previous.remove(&node.id).unwrap_or_default();
            log.hostname = node.description.as_ref().map_or_else(|| node.id.to_string(), |d| d.hostname.clone());
            log.pages_left = if log.retry_at.is_some_and(|at| at > Instant::now()) { 0 } else { MAX_PAGES };
            self.logs.insert(node.id.clone(), log);
            if node.status.state == NodeState::Down {
                self.accept(&node.id, Err("the node is down".to_owned())).await;
            }
        }
        let mut last = VecDeque::new();
        while let Some(record) = self.next_record().await {
            let message = AccessLogMessage { entry: Some(record), warning: String::new() };
            match self.query.tail {
                None => self.send(&message).await,
                Some(tail) => {
                    last.push_back(message);
                    last.drain(..last.len().saturating_sub(tail));
                }
            }
        }
        for message in last {
            self.send(&message).await;
        }
    }

    async fn next_record(&mut self) -> Option<AccessLogRecord> {
        while self.logs.values().any(NodeLog::needs_page) {
            let mut reads = Vec::new();
            for (id, log) in &self.logs {
                if log.needs_page() {
                    reads.push(self.read(id.clone(), log.cursor));
                }
            }
            let pages = join_all(reads).await;
            for (id, page) in pages {
                self.accept(&id, page).await;
            }
        }
        let heads = self.logs.values_mut().filter_map(|log| Some((log.entries.front()?.time, log)));
        let (_, oldest) = heads.min_by_key(|(time, _)| *time)?;
        Some(record(oldest.entries.pop_front()?, &oldest.hostname))
    }

    async fn read(&self, node: NodeId, cursor: Option<AccessLogCursor>) -> (NodeId, PageResult) {
        // Apply `since` only to the first page. Later pages continue from the cursor. Filtering them by time could skip
        // entries if the node's clock is behind.
        let since = self.query.since.filter(|_| cursor.is_none());
        let page = (self.read_page)(node.clone(), AccessLogQuery { cursor, since, ..self.query.clone() });
        let page = tokio::time::timeout(PAGE_TIMEOUT, page).await;
        (node, page.unwrap_or_else(|_| Err(format!("timed out after {} s", PAGE_TIMEOUT.as_secs()))))
    }

    /// Stores a page, or warns once that the node is unavailable.
    async fn accept(&mut self, node: &NodeId, page: PageResult) {
        let Some(log) = self.logs.get_mut(node) else { return };
        let warning = match page {
            Ok(page) => {
                let position = self.positions.entry(page.cursor.log_id).or_default();
                log.entries.extend(page.entries.into_iter().filter(|entry| entry.sequence >= *position));
                *position = page.cursor.next.max(*position);
                (log.cursor, log.retry_at) = (Some(page.cursor), None);
                log.pages_left = if page.has_more { log.pages_left.saturating_sub(1) } else { 0 };
                let (missed, hostname) = (page.missed, &log.hostname);
                (missed > 0).then(|| format!("the access log of node {hostname} overflowed: {missed} entries are lost"))
            }
            Err(error) => {
                log.pages_left = 0;
                let is_first = log.retry_at.replace(Instant::now() + RETRY_INTERVAL).is_none();
                is_first.then(|| format!("the access log of node {} is unavailable: {error}", log.hostname))
            }
        };
        if let Some(warning) = warning {
            self.warn(warning).await;
        }
    }

    async fn warn(&self, warning: String) {
        self.send(&AccessLogMessage { entry: None, warning }).await;
    }

    async fn send(&self, message: &AccessLogMessage) {
        // Serializing this type cannot fail.
        let mut line = serde_json::to_vec(message).unwrap_or_default();
        line.push(b'\n');
        let _disconnected = self.out.send(line.into()).await;
    }
}

// === impl NodeLog ===

impl NodeLog {
    fn needs_page(&self) -> bool {
        self.entries.is_empty() && self.pages_left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;

    /// Returns the next page of a fake log with three entries, one per page. The entries of log 1 have the timestamps
    /// 1, 3 and 5 s, and those of log 2 have 2, 4 and 6 s.
    fn page(log_id: u64, query: &AccessLogQuery) -> AccessLogPage {
        let sequence = query.cursor.map_or(0, |cursor| cursor.next);
        let second = log_id + sequence * 2;
        let entry = (sequence < 3).then(|| AccessLogEntry {
            sequence,
            time: Duration::from_secs(second),
            client: [192, 0, 2, 7].into(),
            method: "GET".into(),
            host: "a.org".into(),
            path: format!("/{second}"),
            status: 200,
            duration: Duration::ZERO,
            service: "web".into(),
            route: "web".into(),
            backend: None,
        });
        let cursor = AccessLogCursor { log_id, next: (sequence + 1).min(3) };
        AccessLogPage { entries: entry.into_iter().collect(), cursor, has_more: sequence < 2, missed: 0 }
    }

    /// Runs two passes over four nodes: a and b share a proxy, c has its own, and d never responds.
    async fn merged(tail: Option<usize>) -> Vec<String> {
        let node = |name: &str| Arc::new(Node { id: name.repeat(25).parse().unwrap(), ..testing::node(name) });
        let read_page: PageReader = Box::new(|node, query| {
            Box::pin(async move {
                match &node.as_str()[..1] {
                    "a" | "b" => Ok(page(1, &query)),
                    "c" => Ok(page(2, &query)),
                    _ => std::future::pending().await,
                }
            })
        });
        let (out, mut body) = mpsc::channel(BACKLOG);
        let mut merger = LogMerger::new(read_page, AccessLogQuery { tail, ..AccessLogQuery::default() }, out);
        for _ in 0..2 {
            merger.pass(&["a", "b", "c", "d"].map(node)).await;
            tokio::time::advance(RETRY_INTERVAL).await;
        }
        let lines = std::iter::from_fn(|| body.try_recv().ok());
        let messages = lines.map(|line| serde_json::from_slice::<AccessLogMessage>(&line).unwrap());
        messages.map(|message| message.entry.map_or(message.warning, |entry| entry.path)).collect()
    }

    // Promise: route-logs
    #[tokio::test(start_paused = true)]
    async fn logs_merge_by_time_with_one_warning_per_node() {
        let warning = "the access log of node d is unavailable: timed out after 8 s";
        assert_eq!(merged(None).await, [warning, "/1", "/2", "/3", "/4", "/5", "/6"]);
        assert_eq!(merged(Some(2)).await, [warning, "/5", "/6"]);
        assert_eq!(merged(Some(0)).await, [warning]);
    }
}
