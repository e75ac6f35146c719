//! Supplies the health port with the node's status. This HTTP port serves health checks and metrics. It opens before
//! the node starts and closes after the node has stopped.

use crate::manager::Manager;
use crate::node::Node;
use api::LocalState;
use async_trait::async_trait;
use features::backup_health;
use health::{HealthSource, ManagerMetrics, Metrics, NodeHealth, NodeLifecycle, VolumeMetrics};
use model::{NodeState, TaskState, Timestamp};
use seams::{Net, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::{Snapshot, StoreClient as _};

/// How long responses in flight may take when the port closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The label values of the backup health metrics.
const BACKUP_HEALTH: &[&str] = &["not-configured", "pending", "ok", "overdue", "failed"];
/// The label values of the metric for volume operations.
const OPERATION_KINDS: &[&str] = &["move", "backup", "restore", "state-backup", "remove", "repository-check"];

/// The port that reports a node's health. Clones refer to the same port.
#[derive(Clone, Default)]
pub struct HealthPort {
    source: Arc<NodeSource>,
    tasks: Tasks,
}

#[derive(Default)]
struct NodeSource {
    node: OnceLock<Node>,
    stopping: AtomicBool,
}

// === impl HealthPort ===

impl HealthPort {
    /// Starts serving at `addr`. Returns the bound address. If the port in `addr` is 0, the system chooses a port.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn open(&self, addr: SocketAddr, net: &dyn Net) -> io::Result<SocketAddr> {
        let listener = net.listen(addr).await?;
        let bound = listener.local_addr()?;
        self.tasks.spawn("health port", health::serve(listener, self.source.clone(), self.tasks.clone()));
        Ok(bound)
    }

    /// Sets the node to report on. Later calls have no effect.
    pub fn set_node(&self, node: &Node) {
        let _already_set = self.source.node.set(node.clone());
    }

    /// Reports that the node is about to stop, so that load balancers can send traffic elsewhere.
    pub fn set_stopping(&self) {
        self.source.stopping.store(true, Ordering::Relaxed);
    }

    /// Stops serving.
    pub async fn close(&self) {
        self.tasks.shutdown(CLOSE_TIMEOUT).await;
    }
}

// === impl NodeSource ===

#[async_trait]
impl HealthSource for NodeSource {
    fn health(&self) -> NodeHealth {
        let node = self.node.get();
        let standing = match node {
            _ if self.stopping.load(Ordering::Relaxed) => NodeLifecycle::Stopping,
            None => NodeLifecycle::Starting,
            Some(node) => node_status(node),
        };
        let session = node.and_then(Node::watch_session).map(|session| session.borrow().clone()).unwrap_or_default();
        let networks = node.map(|node| &node.context().networks);
        NodeHealth {
            state: standing,
            availability: session.availability,
            is_unreachable: session.is_unreachable,
            since_leader_contact: session.disconnected_for(),
            engine_lost: networks.is_some_and(|networks| *networks.engine_lost.borrow()),
            has_networks: networks.is_some_and(|networks| {
                let has_error = networks.fabric_error.as_ref().is_some_and(|trouble| trouble.borrow().is_some());
                networks.unavailable.borrow().is_none() && !has_error
            }),
        }
    }

    async fn leader_responds(&self) -> bool {
        let manager = self.node.get().and_then(Node::member).and_then(|member| member.manager());
        match manager {
            // A linearizable read needs the same quorum as a write, so it shows whether writes can succeed.
            Some(manager) => manager.client.current().await.is_ok(),
            None => false,
        }
    }

    fn metrics(&self) -> Metrics {
        let Some(node) = self.node.get() else { return Metrics::default() };
        let member = node.member();
        let route_requests = member.as_ref().and_then(|member| member.route_requests());
        Metrics {
            manager: member.as_ref().and_then(|member| member.manager()).map(|manager| manager_metrics(&manager)),
            engine_latency: member.and_then(|member| member.engine_latency()),
            api_requests: node.api_counts().get(),
            route_requests,
        }
    }
}

fn node_status(node: &Node) -> NodeLifecycle {
    match node.local_view().state {
        _ if node.is_leaving() => NodeLifecycle::Leaving,
        LocalState::Inactive => NodeLifecycle::NoSwarm,
        LocalState::Pending => NodeLifecycle::Joining,
        LocalState::Locked => NodeLifecycle::Locked,
        LocalState::Error(_) => NodeLifecycle::Broken,
        LocalState::Worker => NodeLifecycle::Worker,
        LocalState::Manager => NodeLifecycle::Manager,
    }
}

fn manager_metrics(manager: &Manager) -> ManagerMetrics {
    let (state, view) = (manager.client.local(), manager.raft.view());
    let mut nodes = [NodeState::Unknown, NodeState::Down, NodeState::Ready, NodeState::Disconnected].map(|s| (s, 0));
    for node in state.nodes() {
        nodes.iter_mut().filter(|(of, _)| *of == node.status.state).for_each(|(_, count)| *count += 1);
    }
    let mut tasks = TaskState::ALL.map(|s| (s, 0));
    for task in state.tasks() {
        tasks.iter_mut().filter(|(of, _)| *of == task.status.state).for_each(|(_, count)| *count += 1);
    }
    let failing = diagnostics::certificate_health::failing(&state);
    let first_expiry = failing.first().and_then(|(_, order)| order.expires_at);
    let missing = diagnostics::alerts::missing_capacity(&state);
    ManagerMetrics {
        missing_tasks: missing.tasks,
        missing_cpus: missing.nano_cpus as f64 / 1e9,
        missing_memory_bytes: missing.memory_bytes,
        failing_certificates: failing.len() as u64,
        failing_certificate_expiry: first_expiry.map(|at| at.since(Timestamp(0))),
        nodes: nodes.map(|(state, count)| (state.as_str(), count)).to_vec(),
        nodes_disk_full: state.nodes().filter(|n| n.status.state == NodeState::Ready && n.is_disk_full()).count()
            as u64,
        tasks: tasks.map(|(state, count)| (state.as_str(), count)).to_vec(),
        term: view.term,
        is_leader: view.role == raft::Role::Leader,
        lag: view.last_log.unwrap_or_default().saturating_sub(view.last_applied.unwrap_or_default()),
        elections: manager.elections.load(Ordering::Relaxed),
        sync_latency: manager.raft.member_health()[&view.raft_id].disk.sync_latency,
        volumes: volume_metrics(&state, Timestamp::from_unix(manager.env.clock.unix_now())),
    }
}

fn volume_metrics(state: &Snapshot, now: Timestamp) -> VolumeMetrics {
    let volumes = || state.volumes();
    let scheduled = volumes().filter(|volume| !volume.backup.schedule.is_empty());
    let stale = volumes().map(|v| v.replaced.len() + v.copies.iter().filter(|copy| copy.services.is_empty()).count());
    let in_progress = state.volume_operations().filter(|operation| operation.is_in_progress());
    let last_state_backup = state.cluster().and_then(|cluster| cluster.state_backup.last_success.as_ref());
    VolumeMetrics {
        by_backup_health: count(BACKUP_HEALTH, volumes().map(|v| backup_health::of_volume(state, v, now).as_str())),
        by_drill_health: count(BACKUP_HEALTH, volumes().map(|v| features::drills::health(state, v, now).as_str())),
        oldest_backup_age: scheduled.filter_map(|v| Some(now.since(v.backup.last_success.as_ref()?.time))).max(),
        stale_copies: stale.sum::<usize>() as u64,
        operations: count(OPERATION_KINDS, in_progress.map(|operation| operation.kind.as_str())),
        state_backup_health: count(BACKUP_HEALTH, [backup_health::of_state(state, now).as_str()]),
        state_backup_time: last_state_backup.map(|backup| backup.time.since(Timestamp(0))),
    }
}

/// Counts how often each value occurs. The `known` values are reported even if they do not occur.
fn count(known: &[&'static str], values: impl IntoIterator<Item = &'static str>) -> Vec<(&'static str, u64)> {
    let mut counts: BTreeMap<_, _> = known.iter().map(|value| (*value, 0)).collect();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    counts.into_iter().collect()
}
