//! Tests that a dispatcher delivers overlay network state to agents. The agents are real, and each uses an in-process
//! engine instead of Docker.

use crate::common::{Manager, id, task};
use agent::{Agent, AgentConfig, ManagerConnector, ManagerUnreachable};
use async_trait::async_trait;
use engine::embedded::{EmbeddedEngine, EmbeddedOptions, TokioClock};
use hyper_util::rt::TokioIo;
use model::{Attachment, Network, Task, TaskId, TaskState, testing};
use network::DesiredNetworks;
use parking_lot::Mutex;
use rpc::proto::dispatcher::dispatcher_server::DispatcherServer;
use seams::{Env, MemoryDisk, Tasks};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::{Change, StoreClient as _, Transaction};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::transport::{Channel, Endpoint, Server};

/// An in-memory connection from a node to its manager.
struct TestConnector {
    connections: mpsc::Sender<io::Result<DuplexStream>>,
    is_open: AtomicBool,
}

#[async_trait]
impl ManagerConnector for TestConnector {
    async fn channel(&self) -> Result<Channel, ManagerUnreachable> {
        if !self.is_open.load(Ordering::SeqCst) {
            return Err(ManagerUnreachable("the manager is unreachable".into()));
        }
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        self.connections.send(Ok(theirs)).await.map_err(|e| ManagerUnreachable(e.to_string()))?;
        let ours = Mutex::new(Some(ours));
        let connector = tower::service_fn(move |_| {
            let ours = ours.lock().take();
            async move { ours.map(TokioIo::new).ok_or_else(|| io::Error::other("already connected")) }
        });
        let endpoint = Endpoint::from_static("http://manager.test");
        endpoint.connect_with_connector(connector).await.map_err(|e| ManagerUnreachable(e.to_string()))
    }

    fn failed(&self, _: &str) {}
}

/// A node whose agent can be restarted with the same disk and engine.
struct TestNode {
    config: AgentConfig,
    env: Env,
    engine: EmbeddedEngine,
    connection: Arc<TestConnector>,
    tasks: Tasks,
    agent: Option<Agent>,
}

impl TestNode {
    async fn start(manager: &Manager, n: u8) -> TestNode {
        let (connections, incoming) = mpsc::channel(16);
        let peer = ca::Peer { node_id: id(n.into()), role: model::Role::Worker, cluster_id: id(1) };
        let as_node = move |mut request: Request<()>| {
            request.extensions_mut().insert(peer.clone());
            Ok(request)
        };
        let service = DispatcherServer::with_interceptor(manager.dispatcher.clone(), as_node);
        let server = Server::builder().add_service(service).serve_with_incoming(ReceiverStream::new(incoming));
        manager.tasks.spawn("server", async move { server.await.expect("the server runs") });
        let clock = Arc::new(TokioClock::start());
        let env = Env { clock: clock.clone(), disk: Arc::new(MemoryDisk::default()), ..seams::real::env() };
        let mut node = TestNode {
            config: AgentConfig {
                data_path: Some(([10, 0, 0, n], 1).into()),
                ..AgentConfig::new(id(n.into()), "/agent".into())
            },
            engine: EmbeddedEngine::new(EmbeddedOptions::default(), clock, env.rand.clone()),
            env,
            connection: Arc::new(TestConnector { connections, is_open: AtomicBool::new(true) }),
            tasks: manager.tasks.child(),
            agent: None,
        };
        node.boot().await;
        node
    }

    async fn boot(&mut self) {
        let engine = Arc::new(self.engine.clone());
        let (config, env, connection) = (self.config.clone(), self.env.clone(), self.connection.clone());
        let agent = Agent::start(config, env, engine, connection, Arc::default(), &self.tasks).await;
        self.agent = Some(agent.expect("the agent starts"));
    }

    async fn halt(&mut self) {
        assert!(self.agent.take().expect("it runs").stop(Duration::from_secs(5)).await);
    }

    /// Waits until the node's network state satisfies a condition, and returns it.
    async fn wait_for_networks(
        &self,
        description: &str,
        mut condition: impl FnMut(&Arc<DesiredNetworks>) -> bool,
    ) -> Arc<DesiredNetworks> {
        let mut networks = self.agent.as_ref().expect("it runs").networks();
        let condition = networks.wait_for(|state| state.as_ref().is_some_and(&mut condition));
        let state = tokio::time::timeout(Duration::from_secs(60), condition).await;
        state
            .unwrap_or_else(|_| panic!("timed out waiting until {description}"))
            .expect("the agent runs")
            .clone()
            .expect("the state was received")
    }
}

fn front() -> Network {
    testing::network("front")
}

fn on_front(n: u64, node: u64) -> Task {
    let addresses = vec![format!("10.0.1.{n}/24").parse().expect("an address")];
    let attachments = vec![Attachment { network: front().id, addresses, aliases: Vec::new() }];
    let mut task = Task { attachments, ..task(n, node, TaskState::Assigned) };
    Arc::make_mut(&mut task.spec).container_mut().expect("a container").image = "web".into();
    task
}

/// Returns whether each endpoint is ready.
fn ready(state: &DesiredNetworks) -> Vec<(TaskId, bool)> {
    state.endpoints.values().map(|e| (e.task(), e.is_ready)).collect()
}

// Promise: network-told, network-resume
#[tokio::test(start_paused = true)]
async fn network_state_survives_restart_without_manager() {
    let manager = Manager::start().await;
    let (mut first, second) = (TestNode::start(&manager, 1).await, TestNode::start(&manager, 2).await);
    let outsider = TestNode::start(&manager, 3).await;
    manager.until(|s| s.nodes().all(|n| n.description.as_ref().is_some_and(|own| own.data_path.is_some()))).await;
    let mut tx = Transaction::new(model::Timestamp(2));
    tx.changes =
        vec![Change::Put(front().into()), Change::Put(on_front(5, 1).into()), Change::Put(on_front(6, 2).into())];
    manager.store.propose(tx).await.expect("the transaction commits");

    let both = [(id(5), true), (id(6), true)];
    let state = first.wait_for_networks("both tasks run", |w| ready(w) == both).await;
    assert_eq!((state.networks.len(), state.port), (1, 4789), "the port is the cluster's");
    let data_paths: Vec<String> = state.endpoints.values().map(|e| e.data_path().to_string()).collect();
    assert_eq!(data_paths, ["10.0.0.1", "10.0.0.2"]);
    second.wait_for_networks("both tasks run", |w| ready(w) == both).await;

    // Restart without a manager, then reconnect.
    first.halt().await;
    first.connection.is_open.store(false, Ordering::SeqCst);
    first.boot().await;
    let mut networks = first.agent.as_ref().expect("it runs").networks();
    assert_eq!(*networks.borrow_and_update(), Some(state));
    let running = manager.store.local().task(&id(6)).expect("the task exists").clone();
    manager.put([Task { desired: TaskState::Shutdown, ..Task::clone(&running) }]).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(!networks.has_changed().expect("the agent runs"));
    first.connection.is_open.store(true, Ordering::SeqCst);
    first.wait_for_networks("task 6 has ended", |w| ready(w) == both[..1]).await;

    // The node's last task leaves the network.
    manager.remove(5).await;
    first.wait_for_networks("nothing is left", |w| w.networks.is_empty() && w.endpoints.is_empty()).await;
    let state = outsider.agent.as_ref().expect("it runs").networks().borrow().clone().expect("the state was received");
    assert!(state.networks.is_empty() && state.endpoints.is_empty(), "a node receives only its own networks");
}

// Promise: network-ready
#[tokio::test(start_paused = true)]
async fn stopping_container_is_not_ready() {
    let manager = Manager::start().await;
    let (first, _second) = (TestNode::start(&manager, 1).await, TestNode::start(&manager, 2).await);
    manager.until(|s| s.node(&id(2)).is_some_and(|n| n.data_path().is_some())).await;
    let mut slow = on_front(6, 2);
    // A container of the `stubborn` image keeps running until its stop grace period ends.
    Arc::make_mut(&mut slow.spec).container_mut().expect("a container").image = "stubborn".into();
    let mut tx = Transaction::new(model::Timestamp(2));
    tx.changes = vec![Change::Put(front().into()), Change::Put(on_front(5, 1).into()), Change::Put(slow.into())];
    manager.store.propose(tx).await.expect("the transaction commits");
    first.wait_for_networks("both tasks run", |w| ready(w) == [(id(5), true), (id(6), true)]).await;
    let running = manager.store.local().task(&id(6)).expect("the task exists").clone();
    manager.put([Task { desired: TaskState::Shutdown, ..Task::clone(&running) }]).await;
    first.wait_for_networks("the endpoint is no longer ready", |w| ready(w) == [(id(5), true), (id(6), false)]).await;
    assert_eq!(manager.store.local().task(&id(6)).expect("the task exists").status.state, TaskState::Running);
    first.wait_for_networks("task 6 has ended", |w| ready(w) == [(id(5), true)]).await;
}
