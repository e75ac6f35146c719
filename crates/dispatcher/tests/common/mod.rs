//! Shared test fixtures: an in-process dispatcher on a store without Raft.
#![allow(dead_code, unreachable_pub)] // each test uses only some of the helpers

use async_trait::async_trait;
pub use model::testing::{cluster, id};
use model::{
    Node, NodeDescription, NodeId, NodeState, NodeStatus, Task, TaskId, TaskState, TaskStatus, Timestamp, testing,
};
use parking_lot::Mutex;
use rpc::proto::cluster::{Accepted, ReportRequest};
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use rpc::proto::dispatcher::dispatcher_server::DispatcherServer;
use rpc::proto::dispatcher::session_request::Body;
use rpc::proto::dispatcher::{Heartbeat, SessionMessage, SessionRequest};
use seams::{Clock, Rand, Tasks};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use store::{LocalStore, StoreClient, Transaction};
use swarmlite_dispatcher::{Dispatcher, DispatcherBugs, DispatcherParts, LeaderClient, LeaderReports, ReportError};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status, Streaming};

pub fn node(n: u64, state: NodeState) -> Node {
    Node { id: id(n), status: NodeStatus { state, ..Default::default() }, ..testing::node("h1") }
}

pub fn task(n: u64, on: u64, state: TaskState) -> Task {
    let status = TaskStatus { state, ..Default::default() };
    Task { id: id(n), slot: n, node_id: Some(id(on)), status, ..testing::task() }
}

pub struct FixedClock;

impl Clock for FixedClock {
    fn unix_now(&self) -> Duration {
        Duration::from_secs(1_000_000)
    }
}

#[derive(Default)]
pub struct CountingRng(AtomicU64);

impl Rand for CountingRng {
    fn fill(&self, buf: &mut [u8]) {
        let n = self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        buf.iter_mut().enumerate().for_each(|(i, b)| *b = n[i % n.len()]);
    }
}

/// A leader client that calls the local leader, unless the test disconnects it.
pub struct TestLeaderClient {
    pub reports: Arc<LeaderReports>,
    pub disconnected: Mutex<bool>,
    /// Makes the leader reject this manager as demoted.
    pub denied: Mutex<bool>,
    pub requests: Mutex<Vec<ReportRequest>>,
}

#[async_trait]
impl LeaderClient for TestLeaderClient {
    fn lag(&self, _: u64) -> Option<Duration> {
        None
    }

    async fn report(&self, request: ReportRequest) -> Result<Accepted, ReportError> {
        if *self.disconnected.lock() {
            return Err(ReportError::Unavailable { reason: "cut".into() });
        }
        if *self.denied.lock() {
            return Err(ReportError::Denied { reason: "not a manager".into() });
        }
        self.requests.lock().push(request.clone());
        self.reports.report(request).await
    }
}

pub struct Manager {
    pub store: Arc<LocalStore>,
    pub dispatcher: Dispatcher,
    pub leader_client: Arc<TestLeaderClient>,
    pub term: watch::Sender<u64>,
    pub suspects: watch::Sender<BTreeSet<NodeId>>,
    pub unresponsive: watch::Sender<BTreeSet<NodeId>>,
    pub tasks: Tasks,
}

type Intercept = Box<dyn FnMut(Request<()>) -> Result<Request<()>, Status> + Send + Sync>;
pub type Client = DispatcherClient<InterceptedService<DispatcherServer<Dispatcher>, Intercept>>;

pub fn as_node(n: u64) -> Intercept {
    let peer = ca::Peer { node_id: id(n), role: model::Role::Worker, cluster_id: id(1) };
    Box::new(move |mut request| {
        request.extensions_mut().insert(peer.clone());
        Ok(request)
    })
}

impl Manager {
    /// Starts a manager with nodes 1, 2 and 3.
    pub async fn start() -> Manager {
        Manager::start_with(|store| store).await
    }

    /// Like [`Manager::start`], with a wrapper around the dispatcher's store.
    pub async fn start_with(wrap: fn(Arc<LocalStore>) -> Arc<dyn StoreClient>) -> Manager {
        let store = Arc::new(LocalStore::default());
        let mut tx = Transaction::new(Timestamp(1));
        tx.create(cluster());
        for n in 1..=3 {
            tx.create(node(n, NodeState::Unknown));
        }
        store.propose(tx).await.expect("the initial state commits");
        let reports = LeaderReports::new(Arc::new(FixedClock), DispatcherBugs::default());
        let leader_client = Arc::new(TestLeaderClient {
            reports: reports.clone(),
            disconnected: Mutex::new(false),
            denied: Mutex::new(false),
            requests: Mutex::default(),
        });
        let (term, term_rx) = watch::channel(1);
        let (suspects, suspects_rx) = watch::channel(BTreeSet::new());
        let (unresponsive, unresponsive_rx) = watch::channel(BTreeSet::new());
        let tasks = Tasks::new();
        let leader_store = store.clone();
        tasks.spawn("lead", async move { reports.lead(leader_store, suspects_rx, unresponsive_rx).await });
        let parts = DispatcherParts {
            search: Arc::new(NoOtherManagers),
            store: wrap(store.clone()),
            leader: leader_client.clone(),
            term: term_rx,
            rand: Arc::new(CountingRng::default()),
            clock: Arc::new(FixedClock),
            injected_bugs: DispatcherBugs::default(),
        };
        let dispatcher = Dispatcher::start(parts, &tasks);
        Manager { store, dispatcher, leader_client, term, suspects, unresponsive, tasks }
    }

    pub fn client(&self, n: u64) -> Client {
        DispatcherClient::new(DispatcherServer::with_interceptor(self.dispatcher.clone(), as_node(n)))
    }

    pub async fn put(&self, tasks: impl IntoIterator<Item = Task>) -> u64 {
        let mut tx = Transaction::new(Timestamp(2));
        for task in tasks {
            tx.changes.push(store::Change::Put(task.into()));
        }
        self.store.propose(tx).await.expect("the transaction commits")
    }

    pub async fn remove(&self, task: u64) -> u64 {
        let mut tx = Transaction::new(Timestamp(2));
        tx.changes.push(store::Change::Remove(id::<TaskId>(task).into()));
        self.store.propose(tx).await.expect("the transaction commits")
    }

    pub fn state(&self, n: u64) -> NodeState {
        self.store.local().node(&id(n)).expect("the node exists").status.state
    }

    /// Waits until the store satisfies a condition.
    pub async fn until(&self, mut condition: impl FnMut(&store::Snapshot) -> bool) {
        let mut changes = self.store.changes();
        while !condition(&self.store.local()) {
            changes.next().await;
        }
    }
}

/// One agent's session.
pub struct Session {
    pub id: String,
    pub first: SessionMessage,
    pub messages: Streaming<SessionMessage>,
    pub requests: mpsc::Sender<SessionRequest>,
}

pub fn description(hostname: &str) -> SessionRequest {
    let description =
        NodeDescription { hostname: hostname.into(), reads_format: model::persisted::FORMAT, ..Default::default() };
    SessionRequest {
        body: Some(Body::Description(model::persisted::encode(&description).expect("encodes"))),
        ..Default::default()
    }
}

pub fn heartbeat() -> SessionRequest {
    SessionRequest { body: Some(Body::Heartbeat(Heartbeat {})), ..Default::default() }
}

impl Session {
    pub async fn open(client: &mut Client) -> Result<Session, Status> {
        let (requests, receiver) = mpsc::channel(16);
        requests.send(description("host")).await.expect("the channel has capacity");
        let mut messages = client.session(ReceiverStream::new(receiver)).await?.into_inner();
        let first = messages.message().await?.ok_or_else(|| Status::internal("ended"))?;
        Ok(Session { id: first.session_id.clone(), first, messages, requests })
    }

    /// Sends heartbeats in the background.
    pub fn keep_alive(&self, tasks: &Tasks) {
        let requests = self.requests.clone();
        tasks.spawn("heartbeats", async move {
            while requests.send(heartbeat()).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }
}

struct NoOtherManagers;

#[async_trait::async_trait]
impl swarmlite_dispatcher::HistorySearch for NoOtherManagers {
    async fn is_held_by_manager(&self, _: &model::History) -> bool {
        false
    }
}
