//! The `Cluster` gRPC service, which other managers call on the leader. It never forwards: a manager that is not the
//! leader responds with the leader's address, if known. The search for clones works on every manager.

use super::instances::{self, InstanceFinder};
use crate::storage::raft_store::{RaftStore, not_leader, propose_locally};
use crate::storage::store_machine::encode_conflict;
use control::alert_kind::one_line;
use dispatcher::{LeaderReports, ReportError};
use model::{DiskIncident, ManagerStatus, NodeId, Role, Timestamp};
use raft::{Raft, RaftView, TokioRuntime};
use rpc::proto::cluster as pb;
use rpc::proto::cluster::cluster_server::Cluster;
use seams::Clock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::{ProposeError, Snapshot, StoreClient, Transaction};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

/// How long the leader waits for a join or leave to complete. After this time, the caller must retry.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for confirming a read with a majority.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum interval between two records of a node's clones, which limits the writes that a worker can cause.
const CLONE_RECORD_INTERVAL: Duration = Duration::from_secs(60);

/// Serves `Cluster` on a manager.
pub(crate) struct ClusterService {
    pub(crate) raft: Raft<TokioRuntime>,
    pub(crate) views: watch::Receiver<RaftView>,
    pub(crate) store: Arc<RaftStore>,
    pub(crate) reports: Arc<LeaderReports>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) instances: InstanceFinder,
}

// === impl ClusterService ===

impl ClusterService {
    fn ensure_leader(&self) -> Result<(), pb::NotLeader> {
        let view = self.raft.view();
        if view.role == raft::Role::Leader { Ok(()) } else { Err(not_leader(view.leader_member())) }
    }

    /// Updates a node in the store. If its manager status changes, the leader's membership loop changes the Raft group.
    /// `state` must come from a linearizable read.
    async fn update_node(
        &self,
        mut state: Snapshot,
        node_id: &NodeId,
        change: impl Fn(&mut model::Node) -> Result<bool, String>,
    ) -> Result<(), String> {
        loop {
            let before =
                state.node(node_id).ok_or_else(|| format!("this node ({node_id}) is not part of this swarm"))?;
            let mut node = model::Node::clone(before);
            if !change(&mut node)? {
                return Ok(());
            }
            let mut tx = Transaction::new(Timestamp::from_unix(self.clock.unix_now()));
            let raft_id = |node: &model::Node| node.manager.as_ref().map(|manager| manager.raft_id);
            if let (Some(old), Some(cluster)) =
                (raft_id(before).filter(|old| Some(*old) != raft_id(&node)), state.cluster())
            {
                let mut cluster = model::Cluster::clone(cluster);
                cluster.retire_raft_id(old, node_id);
                tx.update(cluster);
            }
            tx.update(node);
            match self.store.propose(tx).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::Conflict(_)) => state = self.store.current().await.map_err(|e| e.to_string())?,
                Err(e) => return Err(e.to_string()),
            }
        }
    }

    /// Waits until the Raft group meets a condition. Returns the last applied log index, or `Ok(None)` if this manager
    /// loses leadership first.
    async fn wait_for_group(&self, met: impl Fn(&RaftView) -> bool) -> Result<Option<u64>, String> {
        let mut views = self.views.clone();
        let waited =
            tokio::time::timeout(MEMBERSHIP_TIMEOUT, views.wait_for(|v| met(v) || v.role != raft::Role::Leader));
        match waited.await {
            Ok(Ok(view)) if met(&view) => Ok(Some(view.last_applied.unwrap_or_default())),
            Ok(Ok(_)) => Ok(None),
            Ok(Err(_)) => Err("the leader is stopping".into()),
            Err(_) => Err(format!("the Raft membership change is still in progress after {MEMBERSHIP_TIMEOUT:?}")),
        }
    }

    async fn join_group(&self, node_id: &NodeId, request: &pb::JoinRequest) -> Result<Option<u64>, String> {
        let pb::JoinRequest { raft_id, ref addr, ref lost_state } = *request;
        let state = self.store.current().await.map_err(|e| e.to_string())?;
        if is_replaced(&state, node_id, raft_id) {
            return Err(format!("this node has replaced its Raft id {raft_id}, so its disk is an older copy"));
        }
        let member = self.raft.view().nodes.get(&raft_id).map(|m| m.node_id.clone());
        if is_raft_id_taken(&state, member.as_deref(), node_id, raft_id) {
            return Err(format!("Raft id {raft_id} belongs or belonged to another node, and ids are never reused"));
        }
        self.update_node(state, node_id, |node| {
            if node.spec.role != Role::Manager {
                return Err(format!("this node ({}) is a worker, and only managers can join the Raft group", node.id));
            }
            // A manager that was interrupted while it joined has no log either, but has lost nothing.
            let has_voted =
                |old: &ManagerStatus| old.raft_id != raft_id && self.raft.view().voters.contains(&old.raft_id);
            if !lost_state.is_empty() && node.manager.as_ref().is_some_and(has_voted) {
                let healed = DiskIncident::Healed { cause: one_line(lost_state) };
                node.status.disk_incident = Some((healed, Timestamp::from_unix(self.clock.unix_now())));
            }
            let manager = Some(ManagerStatus { raft_id, addr: addr.to_owned() });
            let changed = node.manager != manager;
            node.manager = manager;
            Ok(changed)
        })
        .await?;
        self.wait_for_group(|v| v.voters.contains(&raft_id)).await
    }

    async fn leave_group(&self, node_id: &NodeId, force: bool) -> Result<Option<u64>, String> {
        let state = self.store.current().await.map_err(|e| e.to_string())?;
        let Some(raft_id) = state.node(node_id).and_then(|n| n.manager.as_ref()).map(|m| m.raft_id) else {
            return Ok(Some(state.index()));
        };
        if self.raft.view().voters.iter().all(|v| *v == raft_id) {
            return Err("it is the last manager of the swarm".into());
        }
        if !force && self.raft.failures_tolerated() == 0 && self.raft.view().voters.len() > 2 {
            return Err("can't remove member from the raft: this would result in a loss of quorum".into());
        }
        self.update_node(state, node_id, |node| {
            let changed = node.spec.role != Role::Worker;
            node.spec.role = Role::Worker;
            Ok(changed)
        })
        .await?;
        self.wait_for_group(|v| !v.nodes.contains_key(&raft_id)).await
    }
}

/// Returns whether the node once had this Raft ID, and has another now.
fn is_replaced(state: &Snapshot, node_id: &NodeId, raft_id: u64) -> bool {
    let retired = state.cluster().map_or(&[][..], |c| &c.security.certificates.retired_raft_ids);
    let current = state.node(node_id).and_then(|node| node.manager.as_ref());
    current.is_some_and(|current| current.raft_id != raft_id) && retired.contains(&(raft_id, node_id.clone()))
}

/// Returns whether a Raft ID belongs, or belonged, to another node. A member that reused an ID would be credited with
/// votes and acknowledgments that it never gave. `member` is the node that has the ID in the Raft group.
fn is_raft_id_taken(state: &Snapshot, member: Option<&str>, node_id: &NodeId, raft_id: u64) -> bool {
    let is_other_owner =
        |node: &model::Node| node.id != *node_id && node.manager.as_ref().is_some_and(|m| m.raft_id == raft_id);
    let retired = state.cluster().map_or(&[][..], |c| &c.security.certificates.retired_raft_ids);
    member.is_some_and(|member| member != node_id.as_str())
        || state.nodes().any(|node| is_other_owner(node))
        || retired.iter().any(|(id, node)| *id == raft_id && node != node_id)
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Result<Response<pb::ProposeResponse>, Status> {
        let transaction = request.into_inner().transaction;
        // An undecodable transaction must not reach the log, where it would stop every manager.
        let read = Transaction::decode(&transaction).map_err(|e| Status::invalid_argument(e.to_string()))?;
        if self.ensure_leader().is_ok()
            && let Err(full) = control::check_state_quota(&self.store.local(), &read)
        {
            let outcome = Some(pb::propose_response::Outcome::Conflict(encode_conflict(&full).to_vec()));
            return Ok(Response::new(pb::ProposeResponse { outcome }));
        }
        Ok(Response::new(propose_locally(&self.store, &transaction).await))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        use pb::read_index_response::Outcome;
        let pb::ReadIndexRequest { raft_id, term } = request.into_inner();
        let outcome = match self.raft.read_index_for(raft::Witness { raft_id, term }, READ_TIMEOUT).await {
            Ok(index) => Outcome::Index(index),
            Err(raft::ReadError::NotLeader { leader }) => Outcome::NotLeader(not_leader(leader)),
            Err(e @ (raft::ReadError::NoQuorum { .. } | raft::ReadError::Stopped(_))) => {
                return Err(Status::unavailable(e.to_string()));
            }
        };
        let behind = self.raft.lagging_members().into_iter().collect();
        Ok(Response::new(pb::ReadIndexResponse { outcome: Some(outcome), behind }))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinResponse>, Status> {
        use pb::join_response::Outcome;
        let peer = rpc::caller(&request)?;
        let pb::JoinRequest { raft_id, ref addr, .. } = *request.get_ref();
        if raft_id == 0 || addr.parse::<SocketAddr>().is_err() {
            return Err(Status::invalid_argument(format!(
                "cannot join as a manager: expected IP:PORT and a nonzero Raft ID, got `{addr}` and {raft_id}"
            )));
        }
        let outcome = match self.ensure_leader() {
            Err(other) => Outcome::NotLeader(other),
            Ok(()) => match self.join_group(&peer.node_id, request.get_ref()).await {
                Ok(Some(index)) => Outcome::Joined(pb::Joined { index }),
                Ok(None) => Outcome::NotLeader(not_leader(self.raft.view().leader_member())),
                Err(reason) => Outcome::Refused(reason),
            },
        };
        let replaced =
            matches!(outcome, Outcome::Refused(_)) && is_replaced(&self.store.local(), &peer.node_id, raft_id);
        Ok(Response::new(pb::JoinResponse { outcome: Some(outcome), replaced }))
    }

    async fn leave(&self, request: Request<pb::LeaveRequest>) -> Result<Response<pb::LeaveResponse>, Status> {
        use pb::leave_response::Outcome;
        let peer = rpc::caller(&request)?;
        let outcome = match self.ensure_leader() {
            Err(other) => Outcome::NotLeader(other),
            Ok(()) => match self.leave_group(&peer.node_id, request.into_inner().force).await {
                Ok(Some(index)) => Outcome::Index(index),
                Ok(None) => Outcome::NotLeader(not_leader(self.raft.view().leader_member())),
                Err(reason) => Outcome::Refused(reason),
            },
        };
        Ok(Response::new(pb::LeaveResponse { outcome: Some(outcome) }))
    }

    async fn find_instances(
        &self,
        request: Request<pb::FindInstancesRequest>,
    ) -> Result<Response<pb::Instances>, Status> {
        let node_id = rpc::caller(&request)?.node_id;
        let caller_addr = rpc::remote_addr(&request).map(|addr| addr.ip().to_string()).unwrap_or_default();
        if request.get_ref().is_clone {
            let now = Timestamp::from_unix(self.clock.unix_now());
            let record = |node: &mut model::Node| {
                let (addr, reason) = (caller_addr.clone(), one_line(&request.get_ref().reason));
                let before = node.status.disk_incident.replace((DiskIncident::Cloned { addr, reason }, now));
                Ok(!matches!(before, Some((DiskIncident::Cloned { .. }, at)) if now.since(at) < CLONE_RECORD_INTERVAL))
            };
            let state = self.store.current().await.map_err(|e| Status::unavailable(e.to_string()))?;
            self.update_node(state, &node_id, record).await.map_err(Status::unavailable)?;
        }
        let state = self.store.local();
        if let Some(claim) = self.instances.hear(&node_id, request.get_ref(), &state).map(Box::new) {
            let record =
                |node: &mut model::Node| Ok(node.status.moved_claim.replace(claim.clone()).as_ref() != Some(&claim));
            // The search needs no leader, and the caller's next request repeats the claim.
            drop(tokio::time::timeout(instances::TIMEOUT, self.update_node(state.clone(), &node_id, record)).await);
        }
        let moved = instances::moved_instance(&state, &node_id);
        let instances = self.instances.find(&node_id, &self.raft.view(), &state).await;
        Ok(Response::new(pb::Instances { instances, caller_addr, moved }))
    }

    async fn find_local_instances(
        &self,
        request: Request<pb::FindLocalInstancesRequest>,
    ) -> Result<Response<pb::Instances>, Status> {
        let node_id = request.get_ref().node_id.parse().map_err(|_| Status::invalid_argument("invalid node ID"))?;
        Ok(Response::new(pb::Instances { instances: self.instances.find_local(&node_id), ..Default::default() }))
    }

    async fn report(&self, request: Request<pb::ReportRequest>) -> Result<Response<pb::ReportResponse>, Status> {
        use pb::report_response::Outcome;
        let outcome = match report_locally(&self.raft, &self.reports, request.into_inner()).await {
            Ok(accepted) => Outcome::Accepted(accepted),
            Err(ReportError::NotLeader { .. }) => Outcome::NotLeader(not_leader(self.raft.view().leader_member())),
            // Send only the reason, because the caller wraps it in `ReportError::Unavailable` again.
            Err(ReportError::Unavailable { reason }) => return Err(Status::unavailable(reason)),
            Err(e @ ReportError::Denied { .. }) => {
                return Err(Status::unavailable(e.to_string()));
            }
        };
        Ok(Response::new(pb::ReportResponse { outcome: Some(outcome) }))
    }
}

/// Handles a manager's report about its agents. A leader that is cut off from the majority keeps its role, but cannot
/// commit anything. Such a leader rejects reports, so that the affected agents move to a manager that has a quorum.
pub(crate) async fn report_locally(
    raft: &Raft<TokioRuntime>,
    reports: &LeaderReports,
    request: pb::ReportRequest,
) -> Result<pb::Accepted, ReportError> {
    let view = raft.view();
    if view.role == raft::Role::Leader && !view.leads_with_quorum(raft.config().quorum_timeout()) {
        return Err(ReportError::Unavailable { reason: "the leader cannot reach a majority of the managers".into() });
    }
    reports.report(request).await
}
