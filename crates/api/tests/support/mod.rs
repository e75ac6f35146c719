//! Shared fixtures of the API tests. [`World`] runs the API server on an in-memory store instead of Raft, and
//! [`FakeSwarm`] replaces the rest of the node.
#![allow(dead_code, missing_docs, unreachable_pub)] // shared test fixtures, not a public API

pub mod docker;
pub mod transfers;

use async_trait::async_trait;
use bytes::Bytes;
use engine::embedded::EmbeddedOptions;
use engine::{EmbeddedEngine, Engine, EngineError, ExecIo, Execs as _};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use model::{
    Cluster, ContainerStatus, JoinTokens, ManagerStatus, Node, NodeDescription, NodeId, NodeSpec, NodeState,
    NodeStatus, ProbeReport, ProbeRequest, Role, RootCa, RootRotation, Service, Task, TaskId, TaskState, TaskStatus,
    Timestamp, VolumeFailure, VolumeRequest, VolumeResponse, testing,
};
use parking_lot::Mutex;
use seams::{BoxStream as Stream, Clock, Env, Listener, Rand, Tasks};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::{LocalStore, Object, StoreClient, Transaction};
use swarmlite_api::{
    Api, ApiDeps, EngineDial, ExecCall, ExecError, ExecInput, ExecRequest, ExecResponse, ExecTunnel, GossipView,
    InitOptions, JoinOptions, LocalState, LocalView, LogError, LogLine, LogRequest, ManagerView, NetworkView, NewRoot,
    NotManager, RaftView, Reachability, ServerVersion, Swarm, SwarmError, TlsInfo,
};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixListener;

/// A fixed clock and a deterministic random number generator.
pub struct FixedEnv(Mutex<u64>);

impl Clock for FixedEnv {
    fn unix_now(&self) -> Duration {
        Duration::from_secs(1_700_000_000)
    }
}

impl Rand for FixedEnv {
    fn fill(&self, buf: &mut [u8]) {
        let mut state = self.0.lock();
        for b in buf {
            // xorshift64
            *state ^= *state << 13;
            *state ^= *state >> 7;
            *state ^= *state << 17;
            *b = *state as u8;
        }
    }
}

/// A Unix socket listener, like the node's API socket.
struct Socket(UnixListener);

#[async_trait]
impl Listener for Socket {
    async fn accept(&self) -> std::io::Result<(Stream, SocketAddr)> {
        let (stream, _) = self.0.accept().await?;
        Ok((Box::new(stream), self.local_addr()?))
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        Ok(SocketAddr::from(([127, 0, 0, 1], 0)))
    }
}

/// A scriptable implementation of `Swarm` that records its calls.
pub struct FakeSwarm {
    pub load: control::load::SharedLoad,
    pub view: Mutex<LocalView>,
    pub hostname: Mutex<Option<String>>,
    pub store: Mutex<Result<Arc<dyn StoreClient>, NotManager>>,
    pub raft: Mutex<Option<RaftView>>,
    /// The result that `init`, `join`, `leave`, `unlock`, `backup` and the CA methods return.
    pub outcome: Mutex<Result<(), SwarmError>>,
    pub inits: Mutex<Vec<InitOptions>>,
    pub joins: Mutex<Vec<JoinOptions>>,
    pub leaves: Mutex<Vec<bool>>,
    /// The unlock keys received, as text.
    pub unlocks: Mutex<Vec<String>>,
    pub rotations: Mutex<Vec<NewRoot>>,
    /// The root certificate.
    pub trust_root: Mutex<String>,
    /// The CA URLs that were passed to `check_external_cas`, one list per call.
    pub checked_cas: Mutex<Vec<Vec<String>>>,
    pub logs: Mutex<BTreeMap<TaskId, Result<Vec<LogLine>, LogError>>>,
    pub log_requests: Mutex<Vec<LogRequest>>,
    /// The saved logs that each node lists, whatever the query. Nodes without an entry are not available.
    pub saved_logs: Mutex<BTreeMap<NodeId, Vec<model::SavedLog>>>,
    /// The engines of other nodes.
    pub engines: Mutex<BTreeMap<NodeId, EmbeddedEngine>>,
    pub exec_requests: Mutex<Vec<ExecRequest>>,
    /// If set, replaces the inspect output of every remote container.
    pub inspect_override: Mutex<Option<Bytes>>,
    /// The networks that this node received from its manager.
    pub networks: Mutex<Vec<NetworkView>>,
    /// The probe report that each node returns.
    pub reports: Mutex<BTreeMap<NodeId, ProbeReport>>,
    pub probes: Mutex<Vec<(NodeId, ProbeRequest)>>,
    /// The result that each node returns for every volume request. Nodes without an entry never respond.
    pub volume_results: Mutex<BTreeMap<NodeId, Result<VolumeResponse, VolumeFailure>>>,
    /// The reasons why tasks cannot start, which every node reports.
    pub start_obstacles: Mutex<Vec<String>>,
    pub volume_requests: Mutex<Vec<(NodeId, VolumeRequest)>>,
    /// The number of times that a node was searched for data.
    pub data_searches: Mutex<usize>,
    /// Each node's answer about every image. Nodes without an entry never respond.
    pub image_access: Mutex<BTreeMap<NodeId, model::ImageAccess>>,
    /// The managers' answer to `find_pushed_image`.
    pub pushed_image: Mutex<Result<Option<PushedImage>, String>>,
}

/// The ID and the platforms of a pushed image.
type PushedImage = (model::Digest, Vec<model::Platform>);

fn exec_error(e: EngineError) -> ExecError {
    let status = match &e {
        EngineError::NotFound(_) => 404,
        EngineError::Conflict(_) => 409,
        _ => 500,
    };
    ExecError { status, message: e.to_string() }
}

/// Converts the input and output of an exec into an `ExecTunnel`, as if the command ran on another node.
fn tunnel(io: ExecIo) -> ExecTunnel {
    let input = futures::sink::unfold(io.input, |mut input, next: ExecInput| async move {
        match next {
            ExecInput::Bytes(bytes) => input.write_all(&bytes).await,
            ExecInput::End => input.shutdown().await,
        }
        .map_err(|e| ExecError { status: 410, message: e.to_string() })?;
        Ok(input)
    });
    let output = io.output.map(|chunk| chunk.map_err(|e| ExecError { status: 500, message: e.to_string() }));
    ExecTunnel { input: Box::pin(input), output: output.boxed() }
}

#[async_trait]
impl Swarm for FakeSwarm {
    fn local(&self) -> LocalView {
        self.view.lock().clone()
    }
    fn hostname(&self) -> Option<String> {
        self.hostname.lock().clone()
    }
    fn store(&self) -> Result<Arc<dyn StoreClient>, NotManager> {
        self.store.lock().clone()
    }
    async fn find_pushed_image(&self, _name: &str) -> Result<Option<(model::Digest, Vec<model::Platform>)>, String> {
        self.pushed_image.lock().clone()
    }
    fn raft(&self) -> Option<RaftView> {
        self.raft.lock().clone()
    }
    fn tls_info(&self) -> Option<TlsInfo> {
        let trust_root_pem = self.trust_root.lock().clone();
        Some(TlsInfo { trust_root_pem, issuer_subject_der: vec![1, 2], issuer_public_key_der: vec![3] })
    }
    async fn check_external_cas(&self, cluster: &Cluster) -> Result<(), SwarmError> {
        self.checked_cas.lock().push(cluster.spec.external_cas.iter().map(|ca| ca.url.clone()).collect());
        self.outcome.lock().clone()
    }
    async fn begin_rotation(&self, cluster: &Cluster, new_root: NewRoot) -> Result<Cluster, SwarmError> {
        self.outcome.lock().clone()?;
        let mut cluster = cluster.clone();
        let (cert_pem, key_pem) = match &new_root {
            NewRoot::Generated => ("NEXT PEM".to_owned(), "SECRET-NEXT-KEY".to_owned()),
            NewRoot::Given { cert_pem, .. } => (cert_pem.clone(), "SECRET-NEXT-KEY".to_owned()),
            NewRoot::External { cert_pem } => (cert_pem.clone(), String::new()),
        };
        let new = RootCa { cert_pem, key_pem };
        let (cross_signed_pem, started_at) = ("CROSSED".into(), Timestamp(1));
        cluster.security.root_rotation = Some(RootRotation { new, cross_signed_pem, started_at });
        self.rotations.lock().push(new_root);
        Ok(cluster)
    }
    async fn init(&self, options: InitOptions) -> Result<NodeId, SwarmError> {
        self.inits.lock().push(options);
        self.outcome.lock().clone().map(|()| node_id(1))
    }
    async fn join(&self, options: JoinOptions) -> Result<(), SwarmError> {
        self.joins.lock().push(options);
        self.outcome.lock().clone()
    }
    async fn leave(&self, force: bool) -> Result<(), SwarmError> {
        self.leaves.lock().push(force);
        self.outcome.lock().clone()
    }
    async fn unlock(&self, key: seal::Key) -> Result<(), SwarmError> {
        self.unlocks.lock().push(key.to_text(seal::KeyFormat::Unlock));
        self.outcome.lock().clone()
    }
    async fn backup(&self, key: seal::Key) -> Result<Bytes, SwarmError> {
        self.outcome.lock().clone().map(|()| Bytes::from(key.seal(&FixedEnv(Mutex::new(1)), b"backup", b"the state")))
    }
    fn gossip(&self) -> Option<GossipView> {
        let counters = BTreeMap::from([("Forged", 3)]);
        let view = GossipView { keys: vec![2, 1], live: vec![node_id(1)], counters, ..GossipView::default() };
        (self.view.lock().state != LocalState::Inactive).then_some(view)
    }
    fn networks(&self) -> Vec<NetworkView> {
        self.networks.lock().clone()
    }
    fn load(&self) -> Option<control::load::SharedLoad> {
        Some(self.load.clone())
    }
    async fn logs(&self, request: LogRequest) -> Result<BoxStream<'static, Result<LogLine, LogError>>, LogError> {
        self.log_requests.lock().push(request.clone());
        let lines = self.logs.lock().get(&request.task).cloned().unwrap_or(Ok(Vec::new()))?;
        Ok(futures::stream::iter(lines.into_iter().map(Ok)).boxed())
    }
    async fn saved_logs(&self, node: NodeId, _: model::SavedLogsQuery) -> Result<Vec<model::SavedLog>, ExecError> {
        let logs = self.saved_logs.lock().get(&node).cloned();
        logs.ok_or_else(|| ExecError { status: 503, message: format!("node {node} is not available") })
    }
    async fn image_access(
        &self,
        node: &NodeId,
        query: &model::ImageQuery,
    ) -> Result<Vec<model::ImageAccess>, ExecError> {
        let Some(access) = self.image_access.lock().get(node).cloned() else { return std::future::pending().await };
        Ok(vec![access; query.images.len()])
    }
    async fn probe(&self, node: NodeId, request: ProbeRequest) -> Result<ProbeReport, ExecError> {
        self.probes.lock().push((node.clone(), request));
        let report = self.reports.lock().get(&node).cloned();
        report.ok_or_else(|| ExecError { status: 503, message: format!("node {node} is not available") })
    }
    async fn call_volume(&self, node: &NodeId, request: VolumeRequest) -> Result<VolumeResponse, VolumeFailure> {
        if matches!(request, VolumeRequest::CheckTasks { .. }) {
            return Ok(VolumeResponse::Obstacles(self.start_obstacles.lock().clone()));
        }
        if matches!(request, VolumeRequest::FindData(_)) {
            *self.data_searches.lock() += 1;
            return Ok(VolumeResponse::Data(Default::default()));
        }
        self.volume_requests.lock().push((node.clone(), request));
        let Some(result) = self.volume_results.lock().get(node).cloned() else { return std::future::pending().await };
        result
    }
    async fn exec(&self, request: ExecRequest) -> Result<ExecResponse, ExecError> {
        self.exec_requests.lock().push(request.clone());
        let engine = self.engines.lock().get(&request.node).cloned();
        let unavailable = || ExecError { status: 503, message: format!("node {} is not available", request.node) };
        let engine = engine.ok_or_else(unavailable)?;
        let none = || ExecError { status: 404, message: "none".into() };
        Ok(match request.call {
            ExecCall::Inspect { container } => {
                let found = engine.describe_container(&container, 1 << 20).await.map_err(exec_error)?;
                ExecResponse::Container(self.inspect_override.lock().clone().or(found).ok_or_else(none)?)
            }
            ExecCall::Stats { container } => {
                ExecResponse::Container(engine::Usage::container_stats(&engine, &container).await.map_err(exec_error)?)
            }
            ExecCall::Create { container, exec } => {
                ExecResponse::Created(engine.exec_create(&container, &exec).await.map_err(exec_error)?)
            }
            ExecCall::Start { exec, start } => {
                ExecResponse::Started(engine.exec_start(&exec, start).await.map_err(exec_error)?.map(tunnel))
            }
            ExecCall::Attach { container } => {
                ExecResponse::Started(Some(tunnel(engine.attach_streams(&container).await.map_err(exec_error)?)))
            }
            ExecCall::ResizeContainer { container, size } => {
                engine.resize_terminal(&container, size).await.map(|()| ExecResponse::Resized).map_err(exec_error)?
            }
            ExecCall::Connect { container, port } => transfers::connect(&engine, &container, port).await?,
            ExecCall::Archive { container, path, action } => {
                transfers::archive(engine, container, path, action).await?
            }
            ExecCall::InspectExec { exec } => {
                ExecResponse::State(engine.exec_inspect(&exec).await.map_err(exec_error)?.ok_or_else(none)?)
            }
            ExecCall::Resize { exec, size } => {
                engine.exec_resize(&exec, size).await.map_err(exec_error)?;
                ExecResponse::Resized
            }
        })
    }
}

/// The API server under test, with its fake dependencies and methods for sending requests.
pub struct World {
    pub api: Api,
    pub swarm: Arc<FakeSwarm>,
    pub store: Arc<LocalStore>,
    pub engine: EmbeddedEngine,
    pub tasks: Tasks,
}

/// A fully read response.
#[derive(Debug)]
pub struct TestResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

pub fn id(kind: char, n: usize) -> String {
    format!("{kind}{n:024}")
}

pub fn node_id(n: usize) -> NodeId {
    id('n', n).parse().expect("an id")
}

/// Returns a running task of the service on the first node. `n` determines the task's ID and slot.
pub fn task(service: &Service, n: usize) -> Task {
    Task {
        id: id('t', n).parse().expect("an id"),
        service_id: service.id.clone(),
        service_name: service.spec.name.clone(),
        slot: n as u64,
        spec: Arc::clone(&service.spec.task),
        spec_version: service.spec_version,
        node_id: Some(node_id(1)),
        status: TaskStatus {
            state: TaskState::Running,
            at: model::Timestamp(1_600_000_000_000_000_000),
            message: "started".into(),
            container: Some(ContainerStatus { id: "abc".into(), pid: 7, ..Default::default() }),
            ..TaskStatus::default()
        },
        ..testing::task()
    }
}

impl TestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("invalid JSON ({e}): {:?}", self.body))
    }
    pub fn message(&self) -> String {
        self.json()["message"].as_str().unwrap_or_default().to_owned()
    }
    /// Asserts the status code and the error message.
    #[track_caller]
    pub fn is(&self, status: u16, message: &str) {
        assert_eq!((self.status.as_u16(), self.message().as_str()), (status, message));
    }
    /// Asserts the status code, which may be an error status, and returns the response.
    #[track_caller]
    pub fn ok(self, status: u16) -> TestResponse {
        assert_eq!(self.status.as_u16(), status, "{}", String::from_utf8_lossy(&self.body));
        self
    }
}

/// Creates a single manager with the embedded engine.
pub async fn manager() -> World {
    manager_with_engine(None).await
}

/// Creates a single manager that proxies engine requests to `engine_api`.
pub async fn manager_with_engine(engine_api: Option<Arc<dyn EngineDial>>) -> World {
    let world = World::new(engine_api);
    world.put(cluster()).await;
    world.add_node(1, Role::Manager).await;
    *world.swarm.view.lock() = LocalView {
        state: LocalState::Manager,
        node_id: Some(node_id(1)),
        node_addr: "10.0.0.1".into(),
        cluster_id: Some(id('c', 1).parse().expect("an id")),
        remote_managers: vec![(node_id(1), "10.0.0.1:2377".into())],
    };
    world
}

pub fn cluster() -> Cluster {
    Cluster {
        id: id('c', 1).parse().expect("an id"),
        root_ca: RootCa { cert_pem: "PEM".into(), key_pem: "SECRET-KEY".into() },
        join_tokens: JoinTokens {
            worker: format!("SWMTKN-1-digest-{}", id('w', 1)),
            manager: format!("SWMTKN-1-digest-{}", id('m', 1)),
        },
        ..testing::cluster()
    }
}

impl World {
    /// Returns all objects. Unlike the store's index, they stay the same when the audit log records a refusal.
    pub fn objects(&self) -> Vec<store::Object> {
        self.store.local().objects().collect()
    }

    /// Makes a node answer that it has saved no logs.
    pub fn without_saved_logs(self, node: usize) -> World {
        self.swarm.saved_logs.lock().entry(node_id(node)).or_default();
        self
    }

    pub fn new(engine_api: Option<Arc<dyn EngineDial>>) -> World {
        let store = Arc::new(LocalStore::default());
        let swarm = Arc::new(FakeSwarm {
            view: Mutex::default(),
            hostname: Mutex::default(),
            store: Mutex::new(Ok(store.clone() as Arc<dyn StoreClient>)),
            raft: Mutex::new(Some(RaftView::default())),
            outcome: Mutex::new(Ok(())),
            load: Default::default(),
            inits: Mutex::default(),
            joins: Mutex::default(),
            leaves: Mutex::default(),
            unlocks: Mutex::default(),
            rotations: Mutex::default(),
            checked_cas: Mutex::default(),
            trust_root: Mutex::new("PEM".into()),
            logs: Mutex::default(),
            log_requests: Mutex::default(),
            saved_logs: Mutex::default(),
            engines: Mutex::default(),
            exec_requests: Mutex::default(),
            inspect_override: Mutex::default(),
            networks: Mutex::default(),
            reports: Mutex::default(),
            probes: Mutex::default(),
            volume_results: Mutex::default(),
            start_obstacles: Mutex::default(),
            volume_requests: Mutex::default(),
            data_searches: Mutex::default(),
            image_access: Mutex::default(),
            pushed_image: Mutex::new(Ok(None)),
        });
        let fixed = Arc::new(FixedEnv(Mutex::new(0x1234_5678_9abc_def0)));
        let real = seams::real::env();
        let engine = EmbeddedEngine::new(EmbeddedOptions::default(), fixed.clone(), fixed.clone());
        let tasks = Tasks::new();
        let api = Api::new(ApiDeps {
            swarm: swarm.clone(),
            env: Env { clock: fixed.clone(), rand: fixed, ..real },
            engine: Arc::new(engine.clone()) as Arc<dyn Engine>,
            engine_api,
            version: ServerVersion { version: "0.1.0".into(), git_commit: "abc".into(), build_time: String::new() },
            counts: Arc::default(),
            deployments: swarmlite_api::DeploymentLimit::default(),
            tasks: tasks.clone(),
        });
        World { api, swarm, store, engine, tasks }
    }

    pub async fn put(&self, object: impl Into<Object>) {
        let mut tx = Transaction::new(model::Timestamp(1_600_000_000_000_000_000));
        tx.create(object);
        self.store.propose(tx).await.expect("a new object");
    }

    /// Adds a ready node. A manager also becomes a reachable voter.
    pub async fn add_node(&self, n: usize, role: Role) {
        let addr = format!("10.0.0.{n}:2377");
        let mut description = NodeDescription {
            hostname: format!("host{n}"),
            reads_format: model::persisted::FORMAT,
            ..NodeDescription::default()
        };
        description.engine.labels = BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]);
        self.put(Node {
            id: node_id(n),
            spec: NodeSpec { role, ..NodeSpec::default() },
            description: Some(description),
            status: NodeStatus { state: NodeState::Ready, addr: format!("10.0.0.{n}"), ..NodeStatus::default() },
            manager: (role == Role::Manager).then(|| ManagerStatus { raft_id: n as u64, addr: addr.clone() }),
            ..testing::node("")
        })
        .await;
        if role == Role::Manager {
            let mut raft = self.swarm.raft.lock();
            let view = raft.get_or_insert_default();
            view.leader.get_or_insert(node_id(n));
            view.managers.insert(
                node_id(n),
                ManagerView { addr, health: None, voter: true, reachability: Reachability::Reachable },
            );
        }
    }

    /// Adds a task of the service on the first node. `n` determines the task's ID and slot.
    pub async fn add_task(&self, service: &str, n: usize, state: TaskState, desired: TaskState) {
        let snapshot = self.store.local();
        let service = snapshot.services().find(|s| s.spec.name.as_str() == service).expect("a service of that name");
        let mut task = task(service, n);
        (task.desired, task.status.state) = (desired, state);
        self.put(task).await;
    }

    /// Opens a connection to the API.
    pub fn connect(&self) -> tokio::io::DuplexStream {
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let api = self.api.clone();
        self.tasks.spawn("connection", async move { api.serve_connection(Box::new(theirs)).await });
        ours
    }

    /// Serves the API on a socket at this path.
    pub fn listen(&self, path: &Path) {
        let listener = Box::new(Socket(UnixListener::bind(path).expect("a socket")));
        let (api, tasks) = (self.api.clone(), self.tasks.clone());
        self.tasks.spawn("serve", async move { api.serve(listener, tasks).await });
    }

    pub async fn send(&self, request: Request<Full<Bytes>>) -> TestResponse {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(self.connect())).await.expect("a connection");
        self.tasks.spawn("client", async move { drop(connection.await) });
        let (parts, body) = sender.send_request(request).await.expect("a reply").into_parts();
        let body = body.collect().await.expect("a whole body").to_bytes();
        TestResponse { status: parts.status, headers: parts.headers, body }
    }

    pub async fn call(&self, method: &str, path: &str, body: Option<&Value>) -> TestResponse {
        let method: Method = method.parse().expect("a method");
        let request = Request::builder().method(method).uri(path).header("host", "docker");
        let request = match body {
            Some(body) => request.header("content-type", "application/json").body(Full::new(body.to_string().into())),
            None => request.body(Full::default()),
        };
        self.send(request.expect("a request")).await
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.call("GET", path, None).await
    }

    /// Reads the swarm without its join tokens, so that no audit entry follows in the background.
    pub async fn swarm_settings(&self) -> Value {
        let request =
            Request::get("/swarm").header("host", "docker").header(docker_api::client::TOKENS_ON_REQUEST_HEADER, "1");
        self.send(request.body(Full::default()).expect("a valid request")).await.json()
    }

    pub async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.call("POST", path, Some(body)).await
    }

    pub async fn delete(&self, path: &str) -> TestResponse {
        self.call("DELETE", path, None).await
    }

    /// Creates a service and returns its id.
    pub async fn service(&self, name: &str, replicas: u64) -> String {
        let reply = self.post("/services/create", &minimal(name, replicas)).await.ok(201);
        reply.json()["ID"].as_str().expect("an id").to_owned()
    }

    pub async fn version_of(&self, path: &str) -> u64 {
        self.get(path).await.ok(200).json()["Version"]["Index"].as_u64().expect("a version")
    }
}

/// Returns the spec that `docker service create --name NAME --replicas N IMAGE` sends.
pub fn minimal(name: &str, replicas: u64) -> Value {
    serde_json::json!({
        "Name": name, "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "nginx:1.25", "Init": false, "DNSConfig": {}},
            "Resources": {"Limits": {}, "Reservations": {}}, "Placement": {}, "ForceUpdate": 0
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Mode": "vip"}
    })
}

/// Percent-encodes a query value.
pub fn escape(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
