//! Receives the nodes' reports of resource usage and HTTP traffic, adds them to this manager's [`SharedLoad`], and
//! passes them on to the other managers. At startup, a manager copies the usage history from the other managers.

use async_trait::async_trait;
use bytes::Bytes;
use control::load::{HistoryRecord, Intervals, SharedLoad, Subject};
use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use model::{NodeId, Timestamp, TrafficSample, UsageReport, persisted};
use raft::RaftView;
use rpc::Channels;
use rpc::proto::usage as pb;
use seams::{Clock, DedicatedRuntime, Tasks};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Event, Snapshot, StoreClient};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The size limit for one report.
const MAX_REPORT_BYTES: usize = 1 << 20;
/// A batch of this size is sent immediately, and accepts no more reports.
const FULL_BATCH_BYTES: usize = 512 << 10;
/// The extra bytes that each report takes in a batch, for its node ID and framing.
const ENTRY_OVERHEAD_BYTES: usize = 40;
/// The number of reports that can be queued for the [`Recorder`]. While the queue is full, gRPC calls wait.
const QUEUE_CAPACITY: usize = 64;
/// The minimum time between two reads of the store's change stream. It keeps a burst of commits from waking the
/// recorder's thread once per commit.
const COMMIT_INTERVAL: Duration = Duration::from_millis(20);
/// How long reports are collected before they are forwarded. The delay is skipped if a report shows that a proxied
/// request is waiting for a task.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// The minimum time between two batches. Together with `FORWARD_TIMEOUT`, it limits the number of batches in flight.
const MIN_BATCH_GAP: Duration = Duration::from_millis(20);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for copying the history of one subject, such as a node, a service or a route.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of attempts to copy the history, and the delay between them.
const HISTORY_ATTEMPTS: u32 = 3;
const HISTORY_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The components of the usage service.
pub(crate) struct UsageParts {
    pub(crate) load: SharedLoad,
    pub(crate) wakes: watch::Sender<()>,
    pub(crate) store: Arc<dyn StoreClient>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) views: watch::Receiver<RaftView>,
    pub(crate) channels: Channels,
    /// The runtime for all updates of `load`. An update may scan all tasks or wait for the lock on `load`, and must not
    /// delay Raft.
    pub(crate) runtime: DedicatedRuntime,
}

/// The gRPC handler.
pub(crate) struct UsageService {
    store: Arc<dyn StoreClient>,
    queue: mpsc::Sender<Received>,
    load: SharedLoad,
    runtime: DedicatedRuntime,
}

struct Received {
    node: NodeId,
    report: Bytes,
    is_from_agent: bool,
}

/// Records reports and store changes in the [`SharedLoad`]. No other task writes to it.
struct Recorder {
    load: SharedLoad,
    wakes: watch::Sender<()>,
    store: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    peers: Peers,
    batch: watch::Sender<Batch>,
}

/// The other managers.
#[derive(Clone)]
struct Peers {
    views: watch::Receiver<RaftView>,
    channels: Channels,
}

/// The reports that the other managers have not received yet.
#[derive(Default)]
struct Batch {
    reports: Vec<pb::NodeReport>,
    bytes: usize,
    is_urgent: bool,
}

// === impl UsageService ===

impl UsageService {
    /// Starts recording and forwarding in `tasks`.
    pub(crate) fn start(parts: UsageParts, tasks: &Tasks) -> UsageService {
        let UsageParts { load, wakes, store, clock, views, channels, runtime } = parts;
        let (queue, received) = mpsc::channel(QUEUE_CAPACITY);
        let service = UsageService { store: store.clone(), queue, load: load.clone(), runtime: runtime.clone() };
        let peers = Peers { views, channels };
        let recorder = Recorder { load, wakes, store: store.clone(), clock, peers, batch: watch::Sender::default() };
        tasks.spawn("usage forwarding", forward(recorder.batch.clone(), recorder.peers.clone(), tasks.clone()));
        let recording = recorder.run(received, store.changes());
        tasks.spawn("usage", async move { runtime.run(recording).await });
        service
    }

    async fn enqueue(&self, received: Received) -> Result<(), Status> {
        if received.report.len() > MAX_REPORT_BYTES {
            return Err(Status::out_of_range(format!("the resource usage report exceeds {MAX_REPORT_BYTES} bytes")));
        }
        self.queue.send(received).await.map_err(|_| Status::unavailable("the manager is stopping"))
    }
}

#[async_trait]
impl pb::usage_server::Usage for UsageService {
    async fn report(&self, request: Request<pb::ReportRequest>) -> Result<Response<pb::Schedule>, Status> {
        let node = rpc::caller(&request)?.node_id;
        self.enqueue(Received { node: node.clone(), report: request.into_inner().report, is_from_agent: true }).await?;
        Ok(Response::new(schedule(&self.store.local(), &node)))
    }

    async fn forward(&self, request: Request<pb::ForwardRequest>) -> Result<Response<pb::ForwardResponse>, Status> {
        for pb::NodeReport { node_id, report } in request.into_inner().reports {
            let node = node_id.parse::<NodeId>().map_err(|error| Status::invalid_argument(error.to_string()))?;
            self.enqueue(Received { node, report, is_from_agent: false }).await?;
        }
        Ok(Response::new(pb::ForwardResponse {}))
    }

    async fn get_history(&self, request: Request<pb::HistoryRequest>) -> Result<Response<pb::HistoryResponse>, Status> {
        let after: Option<Subject> =
            persisted::decode(&request.get_ref().after).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let load = self.load.clone();
        let export = async move { persisted::encode(&load.read(|load| load.export_history(after.as_ref()))) };
        let record = self.runtime.run(export).await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(pb::HistoryResponse { record: record.into() }))
    }
}

fn schedule(snapshot: &Snapshot, node: &NodeId) -> pb::Schedule {
    let intervals = Intervals::of(snapshot);
    let ids: BTreeSet<_> = snapshot.tasks_on_node(node).map(|task| &task.service_id).collect();
    let services = ids.into_iter().filter_map(|id| snapshot.service(id));
    let autoscaled = services.filter(|service| control::autoscale::is_requested(&service.spec));
    pb::Schedule {
        normal_interval_ms: intervals.normal.as_millis() as u64,
        fast_interval_ms: intervals.fast.as_millis() as u64,
        fast_service_ids: autoscaled.map(|service| service.id.to_string()).collect(),
    }
}

// === impl Recorder ===

impl Recorder {
    async fn run(self, mut queue: mpsc::Receiver<Received>, mut changes: Changes) {
        let mut next_point = Instant::now() + Intervals::default().normal;
        let mut restoring = self.restore_history().boxed().fuse();
        let mut next_read = None;
        loop {
            let next_event = async {
                if let Some(event) = changes.try_next() {
                    return event;
                }
                if let Some(at) = next_read {
                    sleep_until(at).await;
                }
                changes.next().await
            };
            tokio::select! {
                biased;
                () = sleep_until(next_point) => {
                    let snapshot = self.store.local();
                    self.load.update(|load| load.advance(&snapshot, self.now()));
                    next_point = Instant::now() + Intervals::of(&snapshot).history;
                }
                event = next_event => match event {
                    Event::Commit(commit) => {
                        self.load.update(|load| {
                            commit.deltas.iter().for_each(|d| load.observe(d.before.as_ref(), d.after.as_ref()));
                        });
                        next_read = restoring.is_terminated().then(|| Instant::now() + COMMIT_INTERVAL);
                        // Yield only when tokio's cooperative budget runs out. `yield_now` would cost a system call for
                        // each commit.
                        tokio::task::coop::consume_budget().await;
                        continue;
                    }
                    Event::Resync => {}
                    Event::Closed => return,
                },
                // Pending commits take priority over copying the history. Otherwise, a task restart could be counted
                // twice: first from the copied history, and then from its commit.
                () = &mut restoring => {}
                Some(received) = queue.recv() => self.record(received),
            }
            // Yield to the control loops, which run on the same thread.
            tokio::task::yield_now().await;
        }
    }

    /// Copies the history from all other managers. Asking only one is not enough, because that manager may also have
    /// restarted and lost its history.
    async fn restore_history(&self) {
        // Wait for the store to catch up. Until then, it may not contain all managers, or the objects that the history
        // describes.
        while self.store.current().await.is_err() {
            sleep(HISTORY_RETRY_DELAY).await;
        }
        let mut copied = BTreeSet::new();
        for _ in 0..HISTORY_ATTEMPTS {
            let mut peers = self.peers.list();
            peers.retain(|(node, _)| !copied.contains(node));
            for (node, channel) in peers {
                match self.copy_history(channel).await {
                    Ok(()) => _ = copied.insert(node),
                    Err(error) => {
                        tracing::debug!(%node, "failed to copy resource usage history from another manager: {error}")
                    }
                }
            }
            sleep(HISTORY_RETRY_DELAY).await;
        }
    }

    async fn copy_history(&self, channel: Channel) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let (mut client, mut after) = (rpc::usage_client(channel), None::<Subject>);
        loop {
            let request = pb::HistoryRequest { after: persisted::encode(&after)?.into() };
            let response = timeout(HISTORY_TIMEOUT, client.get_history(request)).await??.into_inner();
            let Some(record) = persisted::decode::<Option<HistoryRecord>>(&response.record)? else { return Ok(()) };
            after = Some(record.subject.clone());
            self.load.update(|load| load.import_history(record, self.now()));
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }

    fn record(&self, received: Received) {
        let snapshot = self.store.local();
        let Some(node) = snapshot.node(&received.node) else { return };
        let mut report: UsageReport = match persisted::decode(&received.report) {
            Ok(report) => report,
            Err(error) => return tracing::debug!(node = %node.id, "ignoring an invalid resource usage report: {error}"),
        };
        // Traffic reports can trigger the scaling or rollback of any service, so they are accepted only from nodes that
        // serve routes.
        if !snapshot.cluster().is_some_and(|cluster| cluster.spec.policy.is_route_node(node)) {
            report.traffic = TrafficSample::default();
        }
        self.load.update(|load| load.record(&snapshot, &node.id, &report, self.now()));
        let is_waiting = report.traffic.services.values().any(|service| service.waiting > 0);
        if is_waiting {
            self.wakes.send_replace(());
        }
        if received.is_from_agent && self.batch.borrow().bytes < FULL_BATCH_BYTES {
            self.batch.send_modify(|batch| {
                batch.bytes += received.report.len() + ENTRY_OVERHEAD_BYTES;
                batch.is_urgent |= is_waiting || batch.bytes >= FULL_BATCH_BYTES;
                batch.reports.push(pb::NodeReport { node_id: node.id.to_string(), report: received.report });
            });
        }
    }
}

// === impl Peers ===

impl Peers {
    fn list(&self) -> Vec<(NodeId, Channel)> {
        let view = self.views.borrow().clone();
        let others = view.nodes.iter().filter(|(id, _)| **id != view.raft_id);
        others
            .filter_map(|(_, member)| {
                let node = member.node_id.parse::<NodeId>().ok()?;
                let channel = self.channels.manager_node(&member.addr, &node).ok()?;
                Some((node, channel))
            })
            .collect()
    }
}

/// Sends each batch to every other manager, without retries. An unreachable manager misses the batch, which leaves a
/// gap in its history, but does not delay delivery to the others.
async fn forward(batch: watch::Sender<Batch>, peers: Peers, tasks: Tasks) {
    let mut pending = batch.subscribe();
    while pending.wait_for(|batch| !batch.reports.is_empty()).await.is_ok() {
        let _ = timeout(BATCH_DELAY, pending.wait_for(|batch| batch.is_urgent)).await;
        let request = pb::ForwardRequest { reports: batch.send_replace(Batch::default()).reports };
        for (node, channel) in peers.list() {
            let request = request.clone();
            tasks.spawn("usage batch", async move {
                if let Ok(Err(status)) = timeout(FORWARD_TIMEOUT, rpc::usage_client(channel).forward(request)).await {
                    let reason = rpc::describe(&status);
                    tracing::debug!(%node, "failed to forward resource usage reports to another manager: {reason}");
                }
            });
        }
        sleep(MIN_BATCH_GAP).await;
    }
}
