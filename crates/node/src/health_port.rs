//! What the health port knows of its node. It answers before there is a node, and until after it.

use crate::manager::Manager;
use crate::node::Node;
use api::LocalState;
use async_trait::async_trait;
use health::{Facts, ManagerMetrics, Metrics, Source, Standing};
use model::{NodeState, TaskState};
use seams::{Net, Tasks};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::StoreClient as _;

/// How long answers that are under way have to end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Says how its node is. Clones are the same port.
#[derive(Clone, Default)]
pub struct HealthPort {
    known: Arc<Known>,
    tasks: Tasks,
}

#[derive(Default)]
struct Known {
    node: OnceLock<Node>,
    stopping: AtomicBool,
}

// === impl HealthPort ===

impl HealthPort {
    /// Answers at this address from now on, and returns it with the port that the system chose where it is 0.
    ///
    /// # Errors
    /// The address is not to be had.
    pub async fn open(&self, addr: SocketAddr, net: &dyn Net) -> io::Result<SocketAddr> {
        let listener = net.listen(addr).await?;
        let bound = listener.local_addr()?;
        self.tasks.spawn("health port", health::serve(listener, self.known.clone(), self.tasks.clone()));
        Ok(bound)
    }

    /// There is a node now. It stays the one that there is.
    pub fn speak_for(&self, node: &Node) {
        let _the_first_stays = self.known.node.set(node.clone());
    }

    /// The node is about to stop: whoever asks hears so, and can send its traffic elsewhere.
    pub fn say_stopping(&self) {
        self.known.stopping.store(true, Ordering::Relaxed);
    }

    /// Answers no more.
    pub async fn close(&self) {
        self.tasks.shutdown(CLOSE_TIMEOUT).await;
    }
}

// === impl Known ===

#[async_trait]
impl Source for Known {
    fn facts(&self) -> Facts {
        let node = self.node.get();
        let standing = match node {
            _ if self.stopping.load(Ordering::Relaxed) => Standing::Stopping,
            None => Standing::Starting,
            Some(node) => standing(node),
        };
        let session = node.and_then(Node::watch_session).map(|session| session.borrow().clone()).unwrap_or_default();
        let networks = node.map(|node| &node.world().networks);
        Facts {
            standing,
            availability: session.availability,
            leader_silent_for: session.silent_for(),
            engine_lost: networks.is_some_and(|networks| *networks.engine_lost.borrow()),
            has_networks: networks.is_some_and(|networks| {
                let is_troubled = networks.trouble.as_ref().is_some_and(|trouble| trouble.borrow().is_some());
                networks.unavailable.is_none() && !is_troubled
            }),
        }
    }

    async fn leader_answers(&self) -> bool {
        let manager = self.node.get().and_then(Node::member).and_then(|member| member.manager());
        match manager {
            // What a linearizable read needs, a change needs, too.
            Some(manager) => manager.client.current().await.is_ok(),
            None => false,
        }
    }

    fn metrics(&self) -> Metrics {
        let Some(node) = self.node.get() else { return Metrics::default() };
        let member = node.member();
        let route_requests = member.as_ref().and_then(|member| member.route_requests());
        Metrics {
            manager: member.as_ref().and_then(|member| member.manager()).map(|manager| figures(&manager)),
            engine_latency: member.and_then(|member| member.engine_latency()),
            api_requests: node.api_counts().get(),
            route_requests,
        }
    }
}

fn standing(node: &Node) -> Standing {
    match node.local_view().state {
        _ if node.is_leaving() => Standing::Leaving,
        LocalState::Inactive => Standing::Alone,
        LocalState::Pending => Standing::Joining,
        LocalState::Locked => Standing::Locked,
        LocalState::Error(_) => Standing::Broken,
        LocalState::Worker => Standing::Worker,
        LocalState::Manager => Standing::Manager,
    }
}

fn figures(manager: &Manager) -> ManagerMetrics {
    let (state, view) = (manager.client.local(), manager.raft.view());
    let mut nodes = [NodeState::Unknown, NodeState::Down, NodeState::Ready, NodeState::Disconnected].map(|s| (s, 0));
    for node in state.nodes() {
        nodes.iter_mut().filter(|(of, _)| *of == node.status.state).for_each(|(_, count)| *count += 1);
    }
    let mut tasks = TaskState::ALL.map(|s| (s, 0));
    for task in state.tasks() {
        tasks.iter_mut().filter(|(of, _)| *of == task.status.state).for_each(|(_, count)| *count += 1);
    }
    let failing = control::certificate_health::failing(&state);
    let first_expiry = failing.first().and_then(|(_, order)| order.expires_at);
    ManagerMetrics {
        failing_certificates: failing.len() as u64,
        failing_certificate_expiry: first_expiry.map(|at| at.since(model::Timestamp(0))),
        nodes: nodes.map(|(state, count)| (state.as_str(), count)).to_vec(),
        tasks: tasks.map(|(state, count)| (state.as_str(), count)).to_vec(),
        term: view.term,
        leads: view.role == raft::Role::Leader,
        lag: view.last_log.unwrap_or_default().saturating_sub(view.last_applied.unwrap_or_default()),
        elections: manager.elections.load(Ordering::Relaxed),
    }
}
