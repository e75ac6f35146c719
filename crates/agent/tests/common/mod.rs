//! A mock manager on in-memory connections, and a test fixture around an agent.

pub(crate) mod docker;
pub(crate) mod registry;

use rpc::proto::dispatcher as proto;
use rpc::proto::dispatcher::dispatcher_server::{Dispatcher, DispatcherServer};
use rpc::proto::dispatcher::session_request::Body;
use rpc::proto::exec::exec_server::{Exec, ExecServer};
use rpc::proto::exec::{self as exec_proto, agent_message};
use rpc::proto::logs::logs_server::{Logs, LogsServer};
use rpc::proto::logs::{self as log_proto, subscription_message};
use swarmlite_agent::{
    Agent, AgentConfig, ManagerConnector, ManagerUnreachable, NODE_LABEL, NodeNetworks, Position, SessionInfo,
};

use async_trait::async_trait;
use bytes::Bytes;
use engine::embedded::{EmbeddedEngine, EmbeddedOptions, TokioClock};
use engine::{ContainerPhase, ContainerState};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use hyper_util::rt::TokioIo;
use model::{
    DataChannel, NodeDescription, NodeId, NodeTls, Payload, PayloadId, Task, TaskId, TaskSpec, TaskState, TaskStatus,
    VolumeFailure, testing,
};
use parking_lot::Mutex;
use seams::{Disk, Env, Rand, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream};
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

// === Mock manager ===

/// The mock manager's state: its assignments, and the messages that it received.
#[derive(Default)]
pub(crate) struct ManagerState {
    pub(crate) position: Position,
    pub(crate) tasks: BTreeMap<TaskId, Task>,
    pub(crate) descriptions: Vec<NodeDescription>,
    pub(crate) heartbeats: usize,
    pub(crate) goodbyes: usize,
    pub(crate) requested_positions: Vec<Option<Position>>,
    /// The secret and config payloads to send with the tasks.
    pub(crate) payloads: BTreeMap<PayloadId, Payload>,
    pub(crate) statuses: Vec<(TaskId, TaskStatus)>,
    pub(crate) reports: usize,
    /// The number of status reports to reject before accepting one.
    pub(crate) reports_to_reject: usize,
    /// While set, session requests hang, and their times are recorded here.
    pub(crate) unanswered_sessions: Option<Vec<tokio::time::Instant>>,
    /// The manager rejects every report that includes this task.
    pub(crate) rejected_task: Option<TaskId>,
    pub(crate) published: Vec<log_proto::PublishRequest>,
    /// The response to image checks. If `None`, the call fails as unimplemented.
    pub(crate) images: Option<proto::CheckImagesResponse>,
    /// The IDs of the services that no longer exist.
    pub(crate) removed_services: Vec<String>,
    pub(crate) service_watches: usize,
}

/// The channels to and from an agent that serves an exec call.
type CallChannels = (mpsc::Receiver<exec_proto::ManagerMessage>, mpsc::Sender<agent_message::Body>);

#[derive(Clone)]
pub(crate) struct MockManager {
    pub(crate) state: Arc<Mutex<ManagerState>>,
    name: &'static str,
    updates: broadcast::Sender<proto::AssignmentsMessage>,
    subscriptions: broadcast::Sender<log_proto::SubscriptionMessage>,
    calls: broadcast::Sender<exec_proto::Call>,
    pending_calls: Arc<Mutex<BTreeMap<String, CallChannels>>>,
    connections: mpsc::Sender<io::Result<DuplexStream>>,
    alive: watch::Sender<bool>,
    sessions: Arc<AtomicUsize>,
    calls_made: Arc<AtomicUsize>,
}

impl MockManager {
    pub(crate) fn start(name: &'static str, tasks: &Tasks) -> MockManager {
        let (connections, incoming) = mpsc::channel(16);
        let manager = MockManager {
            state: Arc::default(),
            name,
            updates: broadcast::Sender::new(64),
            subscriptions: broadcast::Sender::new(64),
            calls: broadcast::Sender::new(256),
            pending_calls: Arc::default(),
            connections,
            alive: watch::Sender::new(true),
            sessions: Arc::default(),
            calls_made: Arc::default(),
        };
        let server = Server::builder()
            .add_service(DispatcherServer::new(manager.clone()))
            .add_service(LogsServer::new(manager.clone()))
            .add_service(ExecServer::new(manager.clone()))
            .serve_with_incoming(ReceiverStream::new(incoming));
        tasks.spawn("manager", async move { server.await.unwrap() });
        manager
    }

    /// Simulates the manager going down or coming back. While it is down, open sessions fail and new ones are rejected.
    pub(crate) fn set_alive(&self, alive: bool) {
        self.alive.send_replace(alive);
    }

    /// Replaces the node's assignments with `tasks`. The update carries the Raft term `term` and the next log index.
    pub(crate) fn assign(&self, term: u64, tasks: Vec<Task>) {
        let message = {
            let mut state = self.state.lock();
            state.position = Position { term, index: state.position.index + 1, ..Default::default() };
            state.tasks = tasks.into_iter().map(|t| (t.id.clone(), t)).collect();
            complete_message(&state)
        };
        // If no stream is open, the next one starts with the complete set.
        let _ = self.updates.send(message);
    }

    pub(crate) fn send(&self, message: proto::AssignmentsMessage) {
        self.updates.send(message).unwrap();
    }

    pub(crate) fn subscribe(&self, message: subscription_message::Body) {
        self.subscriptions.send(log_proto::SubscriptionMessage { body: Some(message) }).unwrap();
    }

    /// Sends the agent an exec call and returns its channels.
    pub(crate) async fn call(&self, operation: exec_proto::call::What) -> ExecCall {
        let (input, input_rx) = mpsc::channel(8);
        let (output_tx, output) = mpsc::channel(8);
        let id = {
            let mut pending_calls = self.pending_calls.lock();
            let id = format!("call-{}", self.calls_made.fetch_add(1, Ordering::SeqCst));
            pending_calls.insert(id.clone(), (input_rx, output_tx));
            id
        };
        // Wait until the agent listens for calls.
        let call = exec_proto::Call { id, what: Some(operation) };
        while self.calls.receiver_count() == 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.calls.send(call).unwrap();
        ExecCall { input, output }
    }

    /// Returns the latest status of a task.
    pub(crate) fn status(&self, id: &TaskId) -> TaskStatus {
        let state = self.state.lock();
        state.statuses.iter().rev().find(|(t, _)| t == id).map(|(_, s)| s.clone()).unwrap_or_default()
    }

    pub(crate) fn states(&self, id: &TaskId) -> Vec<TaskState> {
        let mut states: Vec<_> =
            self.state.lock().statuses.iter().filter(|(t, _)| t == id).map(|(_, s)| s.state).collect();
        states.dedup();
        states
    }

    fn check(&self) -> Result<(), Status> {
        if *self.alive.borrow() { Ok(()) } else { Err(Status::unavailable("dead")) }
    }

    /// Wraps a stream so that it fails when the manager dies.
    fn until_killed<T: Send + 'static>(
        &self,
        stream: BoxStream<'static, Result<T, Status>>,
    ) -> BoxStream<'static, Result<T, Status>> {
        let mut alive = self.alive.subscribe();
        let death = async move {
            let _ = alive.wait_for(|a| !*a).await;
            Err(Status::unavailable("died"))
        };
        futures::stream::select(stream, futures::stream::once(death))
            .scan(false, |failed, item| {
                let before = std::mem::replace(failed, item.is_err());
                std::future::ready((!before).then_some(item))
            })
            .boxed()
    }
}

pub(crate) fn complete_message(state: &ManagerState) -> proto::AssignmentsMessage {
    proto::AssignmentsMessage {
        position: Some(state.position.into()),
        kind: proto::assignments_message::Kind::Complete.into(),
        put: state.tasks.values().map(|t| model::persisted::encode(t).unwrap().into()).collect(),
        grant: state.payloads.values().map(|p| model::persisted::encode(p).unwrap().into()).collect(),
        ..proto::AssignmentsMessage::default()
    }
}

#[async_trait]
impl Dispatcher for MockManager {
    type SessionStream = BoxStream<'static, Result<proto::SessionMessage, Status>>;
    type AssignmentsStream = BoxStream<'static, Result<proto::AssignmentsMessage, Status>>;
    type WatchServicesStream = BoxStream<'static, Result<proto::WatchServicesResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<proto::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        self.check()?;
        let noted = self.state.lock().unanswered_sessions.as_mut().map(|all| all.push(tokio::time::Instant::now()));
        if noted.is_some() {
            return std::future::pending().await;
        }
        let number = self.sessions.fetch_add(1, Ordering::SeqCst);
        let state = Arc::clone(&self.state);
        let requests = request.into_inner().filter_map(move |request| {
            let mut state = state.lock();
            match request.map(|r| r.body) {
                Ok(Some(Body::Description(d))) => state.descriptions.push(model::persisted::decode(&d).unwrap()),
                Ok(Some(Body::Heartbeat(_))) => state.heartbeats += 1,
                Ok(Some(Body::Goodbye(_))) => state.goodbyes += 1,
                Ok(None) | Err(_) => {}
            }
            std::future::ready(None)
        });
        let hello = proto::SessionMessage {
            forget_position: false,
            session_id: format!("{}-{number}", self.name),
            managers: vec![proto::Manager { node_id: self.name.into(), addr: "10.0.0.1:2377".into() }],
            heartbeat_period_ms: 500,
            desired_role: "worker".into(),
            gossip_keys: vec![proto::GossipKey { id: 1, key: vec![7; 32] }, proto::GossipKey { id: 2, key: vec![1] }],
            root_certificate_pem: "PEM".into(),
            node_cert_expiry_s: 3600,
            certificate_after: 0,
            cluster_version: 1,
            certificate_marked: false,
            raft_heartbeat_tick: 2,
            raft_election_tick: 30,
            gossip_off: false,
            availability: "drain".into(),
            routing: None,
            unreachable: false,
        };
        let stream = futures::stream::once(async { Ok(hello) }).chain(requests);
        Ok(Response::new(self.until_killed(stream.boxed())))
    }

    async fn assignments(
        &self,
        request: Request<proto::AssignmentsRequest>,
    ) -> Result<Response<Self::AssignmentsStream>, Status> {
        self.check()?;
        let updates = BroadcastStream::new(self.updates.subscribe()).filter_map(|m| std::future::ready(m.ok().map(Ok)));
        let mut state = self.state.lock();
        let request = request.into_inner();
        let have = request.have.map(Into::into);
        state.requested_positions.push(have);
        let now = complete_message(&state);
        let first = if have == Some(state.position) {
            use proto::assignments_message::Kind::Incremental;
            let kind = Incremental.into();
            let has = |p: &&Payload| request.granted.contains(&model::persisted::encode(&p.id).unwrap());
            let lacks = state.payloads.values().filter(|p| !has(p));
            let grant = lacks.map(|p| model::persisted::encode(p).unwrap().into()).collect();
            proto::AssignmentsMessage { kind, follows: now.position, put: Vec::new(), grant, ..now }
        } else {
            now
        };
        Ok(Response::new(self.until_killed(futures::stream::once(async { Ok(first) }).chain(updates).boxed())))
    }

    async fn update_task_status(
        &self,
        request: Request<proto::UpdateTaskStatusRequest>,
    ) -> Result<Response<proto::UpdateTaskStatusResponse>, Status> {
        self.check()?;
        let mut state = self.state.lock();
        state.reports += 1;
        if state.reports_to_reject > 0 {
            state.reports_to_reject -= 1;
            return Err(Status::unavailable("no leader"));
        }
        let updates = request.into_inner().updates;
        if updates.iter().any(|u| state.rejected_task.as_ref().is_some_and(|t| t.as_str() == u.task_id)) {
            return Err(Status::permission_denied("the task is not assigned to this node"));
        }
        for update in updates {
            state.statuses.push((update.task_id.parse().unwrap(), model::persisted::decode(&update.status).unwrap()));
        }
        Ok(Response::new(proto::UpdateTaskStatusResponse {}))
    }

    async fn give_address(
        &self,
        _: Request<proto::GiveAddressRequest>,
    ) -> Result<Response<proto::GiveAddressResponse>, Status> {
        Err(Status::unavailable("no leader"))
    }

    async fn report_places(
        &self,
        _: Request<proto::ReportPlacesRequest>,
    ) -> Result<Response<proto::ReportPlacesResponse>, Status> {
        Ok(Response::new(proto::ReportPlacesResponse {}))
    }

    async fn renew_lease(
        &self,
        _: Request<proto::RenewLeaseRequest>,
    ) -> Result<Response<proto::RenewLeaseResponse>, Status> {
        Err(Status::unimplemented("this manager grants no leases"))
    }

    async fn list_data(&self, _: Request<proto::ListDataRequest>) -> Result<Response<proto::ListDataResponse>, Status> {
        Ok(Response::new(proto::ListDataResponse::default()))
    }

    async fn watch_services(
        &self,
        request: Request<proto::WatchServicesRequest>,
    ) -> Result<Response<Self::WatchServicesStream>, Status> {
        self.check()?;
        self.state.lock().service_watches += 1;
        let (state, watched) = (Arc::clone(&self.state), request.into_inner().service_ids);
        let response = async move {
            loop {
                let removed = state.lock().removed_services.clone();
                if removed.iter().any(|id| watched.contains(id)) {
                    return Ok(proto::WatchServicesResponse { removed });
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        Ok(Response::new(self.until_killed(futures::stream::once(response).boxed())))
    }

    async fn check_images(
        &self,
        _: Request<proto::CheckImagesRequest>,
    ) -> Result<Response<proto::CheckImagesResponse>, Status> {
        self.check()?;
        self.state.lock().images.clone().map(Response::new).ok_or_else(|| Status::unimplemented("unknown call"))
    }
}

#[async_trait]
impl Logs for MockManager {
    type ListenStream = BoxStream<'static, Result<log_proto::SubscriptionMessage, Status>>;
    type RelayStream = BoxStream<'static, Result<log_proto::LogBatch, Status>>;

    async fn listen(&self, _: Request<log_proto::ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        self.check()?;
        let stream =
            BroadcastStream::new(self.subscriptions.subscribe()).filter_map(|m| std::future::ready(m.ok().map(Ok)));
        Ok(Response::new(self.until_killed(stream.boxed())))
    }

    async fn publish(
        &self,
        request: Request<Streaming<log_proto::PublishRequest>>,
    ) -> Result<Response<log_proto::PublishResponse>, Status> {
        let mut stream = request.into_inner();
        while let Some(batch) = stream.message().await? {
            self.state.lock().published.push(batch);
        }
        Ok(Response::new(log_proto::PublishResponse {}))
    }

    async fn relay(&self, _: Request<log_proto::Subscription>) -> Result<Response<Self::RelayStream>, Status> {
        Err(Status::unimplemented("agents do not call this"))
    }
}

/// The test's side of an exec call.
pub(crate) struct ExecCall {
    pub(crate) input: mpsc::Sender<exec_proto::ManagerMessage>,
    pub(crate) output: mpsc::Receiver<agent_message::Body>,
}

#[async_trait]
impl Exec for MockManager {
    type ListenStream = BoxStream<'static, Result<exec_proto::Call, Status>>;
    type AnswerStream = BoxStream<'static, Result<exec_proto::ManagerMessage, Status>>;
    type RelayStream = BoxStream<'static, Result<exec_proto::AgentMessage, Status>>;

    async fn listen(&self, _: Request<exec_proto::ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        self.check()?;
        let stream = BroadcastStream::new(self.calls.subscribe()).filter_map(|m| std::future::ready(m.ok().map(Ok)));
        Ok(Response::new(self.until_killed(stream.boxed())))
    }

    async fn answer(
        &self,
        request: Request<Streaming<exec_proto::AgentMessage>>,
    ) -> Result<Response<Self::AnswerStream>, Status> {
        let mut messages = request.into_inner();
        let first = messages.message().await?.and_then(|m| m.body);
        let Some(agent_message::Body::CallId(id)) = first else { return Err(Status::invalid_argument("no call")) };
        let (input, output_tx) =
            self.pending_calls.lock().remove(&id).ok_or_else(|| Status::not_found("no such call"))?;
        let received = messages.filter_map(move |message| {
            let output_tx = output_tx.clone();
            async move {
                if let Some(body) = message.ok().and_then(|m| m.body) {
                    let _receiver_dropped = output_tx.send(body).await;
                }
                None
            }
        });
        // The stream ends when the caller drops its sender.
        let inputs = ReceiverStream::new(input).map(Some).chain(futures::stream::once(async { None }));
        let stream = futures::stream::select(inputs, received).take_while(|m| std::future::ready(m.is_some()));
        Ok(Response::new(stream.filter_map(|m| std::future::ready(m.map(Ok))).boxed()))
    }

    async fn relay(
        &self,
        _: Request<Streaming<exec_proto::ManagerMessage>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        Err(Status::unimplemented("agents do not call this"))
    }
}

// === Connector ===

/// Connects to the managers in turn, moving to the next after a failure.
pub(crate) struct RoundRobinConnector {
    managers: Vec<MockManager>,
    next: AtomicUsize,
    pub(crate) session_infos: Mutex<Vec<SessionInfo>>,
    pub(crate) failures: Mutex<Vec<String>>,
    /// Makes the agent move its session to the next manager.
    pub(crate) moves: tokio::sync::Notify,
    /// This node's TLS information.
    pub(crate) tls: watch::Sender<Option<NodeTls>>,
    /// The streams for `connect_volume_data` to return, keyed by the transfer's ticket.
    pub(crate) data_streams: Mutex<BTreeMap<String, DuplexStream>>,
}

#[async_trait]
impl ManagerConnector for RoundRobinConnector {
    async fn channel(&self) -> Result<Channel, ManagerUnreachable> {
        let next = self.next.load(Ordering::SeqCst);
        let manager = self
            .managers
            .get(next % self.managers.len().max(1))
            .ok_or_else(|| ManagerUnreachable("the fixture has no managers".into()))?;
        if !*manager.alive.borrow() {
            return Err(ManagerUnreachable(format!("{} is dead", manager.name)));
        }
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        manager.connections.send(Ok(theirs)).await.map_err(|e| ManagerUnreachable(e.to_string()))?;
        let ours = Mutex::new(Some(ours));
        let connector = tower::service_fn(move |_| {
            let ours = ours.lock().take();
            async move { ours.map(TokioIo::new).ok_or_else(|| io::Error::other("the connection was already used")) }
        });
        let endpoint = Endpoint::from_static("http://manager.test");
        endpoint.connect_with_connector(connector).await.map_err(|e| ManagerUnreachable(e.to_string()))
    }

    fn tls(&self) -> Option<watch::Receiver<Option<NodeTls>>> {
        Some(self.tls.subscribe())
    }

    async fn connect_volume_data(&self, channel: &DataChannel) -> Result<seams::BoxStream, VolumeFailure> {
        let stream = self.data_streams.lock().remove(&channel.ticket);
        Ok(Box::new(stream.ok_or_else(|| VolumeFailure::transient("unknown ticket"))?))
    }

    async fn outdated(&self) {
        self.moves.notified().await;
        self.next.fetch_add(1, Ordering::SeqCst);
    }

    fn failed(&self, reason: &str) {
        self.next.fetch_add(1, Ordering::SeqCst);
        self.failures.lock().push(reason.to_owned());
    }

    fn on_session_info(&self, info: &SessionInfo) {
        self.session_infos.lock().push(info.clone());
    }
}

// === Fixture ===

/// An in-memory disk. Setting `broken` makes every write fail.
#[derive(Default)]
pub(crate) struct MemoryDisk {
    pub(crate) files: Mutex<BTreeMap<PathBuf, Bytes>>,
    pub(crate) broken: Mutex<bool>,
}

#[async_trait]
impl Disk for MemoryDisk {
    async fn read(&self, path: &Path) -> io::Result<Option<Bytes>> {
        Ok(self.files.lock().get(path).cloned())
    }
    async fn write_atomic(&self, path: &Path, bytes: Bytes, mode: u32) -> io::Result<()> {
        assert_eq!(mode, 0o600, "assignments may hold passwords");
        if *self.broken.lock() {
            return Err(io::Error::other("disk full"));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        self.files.lock().insert(path.to_owned(), bytes);
        Ok(())
    }
    async fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }
    async fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.files.lock().keys().filter(|path| path.parent() == Some(dir)).cloned().collect())
    }
    async fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
    async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.lock().retain(|path, _| !path.starts_with(dir));
        Ok(())
    }
}

/// A deterministic xorshift64 RNG.
pub(crate) struct SeededRng(Mutex<u64>);

impl Rand for SeededRng {
    fn fill(&self, buf: &mut [u8]) {
        let mut state = self.0.lock();
        for byte in buf {
            *state ^= *state << 13;
            *state ^= *state >> 7;
            *state ^= *state << 17;
            *byte = state.to_le_bytes()[3];
        }
    }
}

/// Mock managers, an embedded engine, a disk, and optionally an agent.
pub(crate) struct Fixture {
    pub(crate) tasks: Tasks,
    pub(crate) engine: EmbeddedEngine,
    pub(crate) disk: Arc<MemoryDisk>,
    pub(crate) managers: Vec<MockManager>,
    pub(crate) connector: Arc<RoundRobinConnector>,
    pub(crate) config: AgentConfig,
    pub(crate) agent: Option<Agent>,
    pub(crate) networks: Arc<NodeNetworks>,
    pub(crate) env: Env,
}

impl Fixture {
    /// Creates a fixture with this many managers and no agent.
    pub(crate) fn new(managers: usize) -> Fixture {
        let tasks = Tasks::new();
        let rand: Arc<dyn Rand> = Arc::new(SeededRng(Mutex::new(0x1234_5678_9abc_def1)));
        let clock = Arc::new(TokioClock::start());
        let disk = Arc::new(MemoryDisk::default());
        let managers: Vec<_> =
            ["m0", "m1", "m2"].into_iter().take(managers).map(|n| MockManager::start(n, &tasks)).collect();
        let env =
            Env { clock: clock.clone(), rand: Arc::clone(&rand), net: seams::real::env().net, disk: disk.clone() };
        Fixture {
            engine: EmbeddedEngine::new(EmbeddedOptions::default(), clock, rand),
            disk,
            connector: Arc::new(RoundRobinConnector {
                managers: managers.clone(),
                next: AtomicUsize::new(0),
                session_infos: Mutex::default(),
                failures: Mutex::default(),
                moves: tokio::sync::Notify::new(),
                tls: watch::Sender::default(),
                data_streams: Mutex::default(),
            }),
            managers,
            config: AgentConfig::new(node_id(1), "/agent/state".into()),
            agent: None,
            networks: Arc::default(),
            env,
            tasks,
        }
    }

    pub(crate) async fn started(managers: usize) -> Fixture {
        let mut fixture = Fixture::new(managers);
        fixture.start().await;
        fixture
    }

    pub(crate) async fn start(&mut self) {
        self.agent = Some(self.agent(self.config.clone()).await);
    }

    pub(crate) async fn agent(&self, config: AgentConfig) -> Agent {
        self.agent_on(config, Arc::new(self.engine.clone())).await
    }

    /// Starts an agent on another engine.
    pub(crate) async fn agent_on(&self, config: AgentConfig, engine: Arc<dyn engine::Engine>) -> Agent {
        let networks = Arc::clone(&self.networks);
        Agent::start(config, self.env.clone(), engine, self.connector.clone(), networks, &self.tasks).await.unwrap()
    }

    /// Stops the agent gracefully.
    pub(crate) async fn stop(&mut self) {
        assert!(self.agent.take().unwrap().stop(Duration::from_secs(5)).await, "the agent did not stop in time");
    }

    pub(crate) fn manager(&self) -> &MockManager {
        &self.managers[0]
    }

    /// Waits for a condition, for at most a minute of virtual time.
    pub(crate) async fn until(&self, description: &str, condition: impl Fn(&Fixture) -> bool) {
        let started_at = Instant::now();
        while !condition(self) {
            assert!(
                started_at.elapsed() < Duration::from_secs(60),
                "timed out waiting until {description}\n{:#?}\n{:?}\n{:?}",
                self.managers.iter().map(|m| m.state.lock().statuses.clone()).collect::<Vec<_>>(),
                self.engine.containers(),
                self.connector.failures.lock(),
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn until_state(&self, n: u8, state: TaskState) {
        self.until(&format!("task {n} is {state}"), |w| {
            w.managers.iter().any(|m| m.status(&task_id(n)).state == state)
        })
        .await;
    }

    /// Names of the running containers.
    pub(crate) fn running(&self) -> Vec<String> {
        let running = |c: &ContainerState| c.phase == ContainerPhase::Running;
        self.engine.containers().into_iter().filter(running).map(|c| c.name).collect()
    }
}

pub(crate) fn node_id(n: u8) -> NodeId {
    format!("n{n:024}").parse().unwrap()
}

pub(crate) fn task_id(n: u8) -> TaskId {
    testing::id(n.into())
}

/// A task of the service `web` that should run this image.
pub(crate) fn task(n: u8, image: &str) -> Task {
    let mut spec = TaskSpec::default();
    spec.container_mut().unwrap().image = image.into();
    Task {
        id: task_id(n),
        service_id: format!("s{:024}", 1).parse().unwrap(),
        slot: u64::from(n),
        spec: Arc::new(spec),
        node_id: Some(node_id(1)),
        status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        ..testing::task()
    }
}

pub(crate) fn with_desired(task: Task, desired: TaskState) -> Task {
    Task { desired, ..task }
}

pub(crate) fn node_label(n: u8) -> (String, String) {
    (NODE_LABEL.to_owned(), node_id(n).to_string())
}
