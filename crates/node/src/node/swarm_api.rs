//! The node's implementation of the API's [`Swarm`] trait.

use crate::agent_calls;
use crate::keys::gossip_keys;
use crate::manager::Manager;
use crate::member::join::certificate_error;
use crate::node::{JOIN_TIMEOUT, Node};
use api::{
    Api, ApiDeps, ExecError, ExecRequest, ExecResponse, InitOptions, JoinOptions, LocalState, LocalView, LogError,
    LogLine, LogRequest, ManagerView, NetworkView, NewRoot, NotManager, RaftView, Reachability, ServerVersion, Swarm,
    SwarmError, TlsInfo,
};
use async_trait::async_trait;
use dispatcher::RelayError;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use identity::CertificateSigner;
use model::{
    Cluster, Network, NetworkId, NodeId, ProbeReport, ProbeRequest, VolumeCall, VolumeFailure, VolumeRequest,
    VolumeResponse,
};
use rpc::proto::logs::LogOptions;
use seams::{Listener, Tasks};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::StoreClient;

// Promise: join-wait
const _: () = assert!(JOIN_TIMEOUT.as_secs() >= 20, "Docker's clients expect a join timeout of at least 20 s");

#[async_trait]
impl Swarm for Node {
    fn local(&self) -> LocalView {
        self.local_view()
    }

    fn fork(&self) -> Option<String> {
        let member = self.member()?;
        member.contested_fork().or_else(|| control::history::recorded_fork(&member.manager()?.client.local()))
    }

    fn hostname(&self) -> Option<String> {
        self.config().hostname.clone()
    }

    fn store(&self) -> Result<Arc<dyn StoreClient>, NotManager> {
        if self.is_leaving() {
            return Err(NotManager::Leaving);
        }
        if self.member().is_some_and(|member| member.is_waiting_for_space()) {
            return Err(NotManager::DiskFull);
        }
        if let Some(text) = self.member().and_then(|member| member.state_error()) {
            return Err(NotManager::Stopped(text));
        }
        let not_manager = || match self.local_view().state {
            LocalState::Inactive => NotManager::NoSwarm,
            LocalState::Worker => NotManager::Worker,
            LocalState::Locked => NotManager::Locked,
            LocalState::Error(_) if self.member().is_some_and(|m| m.expiry_error().is_some()) => {
                NotManager::CertificatesExpired
            }
            LocalState::Error(text) => NotManager::Stopped(text),
            LocalState::Pending | LocalState::Manager => NotManager::NotReady,
        };
        let manager = self.member().and_then(|m| m.manager()).ok_or_else(not_manager)?;
        // A manager has no state to serve until it is in the Raft group.
        if manager.client.local().cluster().is_none() {
            return Err(NotManager::NotReady);
        }
        Ok(manager.client.clone())
    }

    async fn send_test_alert(&self, webhook: &diagnostics::alerts::Webhook) -> Result<(), String> {
        check_may_notify(self)?;
        alerts::send_test(&self.context().env, webhook).await.map_err(|error| error.reason)
    }

    async fn send_heartbeat(&self, url: &str) -> Result<(), String> {
        check_may_notify(self)?;
        alerts::Sender::send_heartbeat(&alerts::HttpSender(self.context().env.clone()), url).await
    }

    fn raft(&self) -> Option<RaftView> {
        let member = self.member()?;
        let manager = member.manager()?;
        let view = manager.raft.view();
        let ids: Vec<NodeId> = view.nodes.values().filter_map(|m| m.node_id.parse().ok()).collect();
        let liveness = member.gossip_liveness(ids.iter());
        let (me, health) = (&member.identity().node_id, manager.raft.member_health());
        let managers = view.nodes.iter().filter_map(|(raft_id, m)| {
            let node: NodeId = m.node_id.parse().ok()?;
            let health = health.get(raft_id).map(crate::leader::manager_health);
            let reachability = if view.hung.contains(raft_id) {
                Reachability::Unreachable
            } else if node == *me {
                Reachability::Reachable
            } else if view.role == raft::Role::Leader {
                to_reachability(view.keeps_up(*raft_id, manager.raft.config().unreachable_after))
            } else {
                // A follower exchanges Raft messages only with the leader. It therefore relies on the leader to report
                // lagging members, and on gossip to report live members.
                let is_alive = liveness.get(&node).copied().flatten();
                reachability_from_follower(is_alive, manager.client.lag(*raft_id).is_some())
            };
            // Users and scripts count the reachable managers to decide whether one can stop.
            let is_joining = reachability == Reachability::Reachable && !manager.raft.is_established_voter(*raft_id);
            let reachability = if is_joining { Reachability::Unknown } else { reachability };
            let manager_view =
                ManagerView { addr: m.addr.clone(), voter: view.voters.contains(raft_id), reachability, health };
            Some((node, manager_view))
        });
        Some(RaftView {
            leader: view.leader_member().and_then(|(_, m)| m.node_id.parse().ok()),
            managers: managers.collect(),
        })
    }

    async fn wait_for_role(&self, node: &NodeId, role: model::Role) -> Result<(), String> {
        let member = self.member().ok_or("the manager that received the request has left the swarm")?;
        member.wait_for_role(node, role).await
    }

    async fn wait_for_own_demotion(&self) -> Result<(), SwarmError> {
        let Some(member) = self.member() else { return Ok(()) };
        member.wait_for_own_demotion().await.map_err(SwarmError::Unavailable)
    }

    fn tls_info(&self) -> Option<TlsInfo> {
        let member = self.member()?;
        // A manager knows the cluster's root CA. Any other node knows only its own trusted root certificates.
        let state = member.manager().map(|m| m.client.local());
        let cluster = state.as_ref().and_then(|s| s.cluster());
        let (trusted, signing) = match cluster {
            Some(c) => (c.root_ca.cert_pem.clone(), c.signing_root().cert_pem.clone()),
            None => (member.identity().root_pem.clone(), member.identity().root_pem.clone()),
        };
        let root = ca::describe_root(&signing)?;
        Some(TlsInfo {
            trust_root_pem: trusted,
            issuer_subject_der: root.subject_der,
            issuer_public_key_der: root.public_key_der,
        })
    }

    async fn begin_rotation(&self, cluster: &Cluster, new_root: NewRoot) -> Result<Cluster, SwarmError> {
        self.signers()?.begin_rotation(cluster, new_root).await.map_err(certificate_error)
    }

    async fn check_external_cas(&self, cluster: &Cluster) -> Result<(), SwarmError> {
        self.signers()?.check_external_cas(cluster).await.map_err(certificate_error)
    }

    async fn init(&self, options: InitOptions) -> Result<NodeId, SwarmError> {
        self.init_swarm(options).await
    }

    async fn join(&self, options: JoinOptions) -> Result<(), SwarmError> {
        self.join_swarm(options).await
    }

    async fn leave(&self, force: bool) -> Result<(), SwarmError> {
        self.leave_swarm(force).await
    }

    async fn own_data(&self) -> Vec<String> {
        if let (Ok(store), Some(id)) = (Swarm::store(self), self.local().node_id) {
            return control::node_data::of_node(&store.local(), &id);
        }
        let Some(member) = self.member() else { return Vec::new() };
        let known = agent::data_known_to_managers(&self.context().networks).await;
        known.unwrap_or_else(|| control::node_data::of_own_tasks(&member.assigned_tasks()))
    }

    async fn unlock(&self, key: seal::Key) -> Result<(), SwarmError> {
        self.unlock_swarm(&key).await
    }

    async fn backup(&self, key: seal::Key) -> Result<bytes::Bytes, SwarmError> {
        self.create_backup(&key).await
    }

    fn gossip(&self) -> Option<api::GossipView> {
        let member = self.member()?;
        Some(gossip_keys::view(member.gossip(), &member.membership()))
    }

    fn networks(&self) -> Vec<NetworkView> {
        let Some(desired) = self.context().networks.desired.borrow().clone() else { return Vec::new() };
        let nodes = |id: &NetworkId| desired.nodes.values().filter(|n| n.network == *id).cloned().collect();
        let known = |(id, network): (&NetworkId, &Arc<Network>)| NetworkView {
            network: network.clone(),
            services: desired.services_on(id).cloned().collect(),
            endpoints: desired.endpoints_on(id).cloned().collect(),
            nodes: nodes(id),
        };
        desired.networks.iter().map(known).collect()
    }

    async fn logs(&self, request: LogRequest) -> Result<BoxStream<'static, Result<LogLine, LogError>>, LogError> {
        let manager = self.member().and_then(|m| m.manager());
        let manager =
            manager.ok_or_else(|| LogError::Failed("the node that you are connected to is not a manager".into()))?;
        let options = LogOptions {
            stdout: request.options.stdout,
            stderr: request.options.stderr,
            follow: request.options.follow,
            tail: request.options.tail.map_or(-1, |n| i64::try_from(n).unwrap_or(i64::MAX)),
            since_unix_ns: request.options.since_unix_ns,
            details: request.details,
            until_unix_ns: request.until_unix_ns,
            pattern: request.pattern,
            filtered_tail: request.filtered_tail,
        };
        let stream = manager.logs.subscribe(request.task, request.node, options);
        let mut details = Arc::default();
        let lines = stream.flat_map(move |batch| {
            futures::stream::iter(match batch {
                Ok(lines) => lines.into_iter().map(|l| Ok(convert_line(l, &mut details))).collect::<Vec<_>>(),
                Err(e) => vec![Err(log_error(e))],
            })
        });
        Ok(lines.boxed())
    }

    async fn exec(&self, request: ExecRequest) -> Result<ExecResponse, ExecError> {
        let manager = self.relay_manager()?;
        agent_calls::call_container(&manager.calls, request).await
    }

    async fn saved_logs(&self, node: NodeId, query: model::SavedLogsQuery) -> Result<Vec<model::SavedLog>, ExecError> {
        let manager = self.relay_manager()?;
        agent_calls::call(&manager.calls, &node, &query).await
    }

    async fn access_log(&self, node: NodeId, query: proxy::AccessLogQuery) -> Result<proxy::AccessLogPage, ExecError> {
        let manager = self.relay_manager()?;
        agent_calls::call(&manager.calls, &node, &query).await
    }

    async fn probe(&self, node: NodeId, request: ProbeRequest) -> Result<ProbeReport, ExecError> {
        let manager = self.relay_manager()?;
        agent_calls::call(&manager.calls, &node, &request).await
    }

    async fn host_facts(&self, node: NodeId) -> Result<model::HostFacts, ExecError> {
        // This node answers for itself, because its agent has no session while the swarm has no leader.
        if let Some(own) = self.member().map(|member| member.membership()).filter(|own| own.node_id == node) {
            let context = self.context();
            let (disk, dir) = (&*context.env.disk, &self.config().data_dir);
            let facts = crate::member::host_facts::collect(&own, &context.networks, &*context.interfaces, disk, dir);
            return Ok(facts.await);
        }
        let manager = self.relay_manager()?;
        agent_calls::call(&manager.calls, &node, &agent::calls::HostFactsRequest {}).await
    }

    async fn image_access(
        &self,
        node: &NodeId,
        query: &model::ImageQuery,
    ) -> Result<Vec<model::ImageAccess>, ExecError> {
        agent_calls::call(&self.relay_manager()?.calls, node, query).await
    }

    async fn probe_routes(&self, plan: rollouts::ProbePlan) -> rollouts::ProbeRound {
        let Ok(manager) = self.relay_manager() else { return rollouts::ProbeRound::default() };
        let nodes = agent_calls::RelayedObserver(manager.calls.clone());
        control_drivers::rollouts::probe_routes(plan, &nodes, &*self.context().env.clock).await
    }

    async fn has_data_changed(&self, node: &NodeId, query: &model::DataChangeQuery) -> bool {
        let Ok(manager) = self.relay_manager() else { return true };
        agent_calls::call(&manager.calls, node, query).await.unwrap_or(true)
    }

    fn load(&self) -> Option<control::load::SharedLoad> {
        Some(self.member()?.manager()?.load.clone())
    }

    fn images(&self) -> Option<Arc<images::Repository>> {
        Some(self.member()?.manager()?.images.clone())
    }

    async fn find_pushed_image(&self, name: &str) -> Result<Option<(model::Digest, Vec<model::Platform>)>, String> {
        let member = self.member().ok_or("this node is locked or has not finished joining the swarm")?;
        let managers = member.membership().managers.iter().map(|manager| manager.addr).collect();
        crate::image_rpc::find(managers, member.channels(), name).await.map_err(|error| error.to_string())
    }

    async fn let_delete(&self, volume: model::VolumeName, delete: futures::future::BoxFuture<'_, bool>) {
        match self.member() {
            Some(member) => member.let_delete(volume, delete).await,
            None => _ = delete.await,
        }
    }

    async fn call_volume(&self, node: &NodeId, request: VolumeRequest) -> Result<VolumeResponse, VolumeFailure> {
        let manager = self.relay_manager().map_err(|error| VolumeFailure::transient(error.message))?;
        agent_calls::call_volume(&manager.calls, node, &VolumeCall { fence: None, request }).await
    }
}

impl Node {
    /// Returns the manager, which relays calls to agents.
    fn relay_manager(&self) -> Result<Arc<Manager>, ExecError> {
        let manager = self.member().and_then(|m| m.manager());
        manager.ok_or_else(|| ExecError {
            status: 503,
            message: "this node is not a manager: send the request to a manager".into(),
        })
    }

    fn signers(&self) -> Result<CertificateSigner, SwarmError> {
        let manager = self.member().and_then(|m| m.manager()).ok_or(SwarmError::NotInSwarm)?;
        Ok(manager.signers.clone())
    }
}

/// Combines gossip's result for a manager, if it has one yet, with whether the leader reports the manager as lagging.
fn reachability_from_follower(is_alive: Option<bool>, is_lagging: bool) -> Reachability {
    if is_lagging { Reachability::Unreachable } else { is_alive.map_or(Reachability::Unknown, to_reachability) }
}

fn to_reachability(is_reachable: bool) -> Reachability {
    if is_reachable { Reachability::Reachable } else { Reachability::Unreachable }
}

/// Converts a log line. A line without details inherits those of the previous line.
fn convert_line(l: rpc::proto::logs::LogLine, details: &mut Arc<BTreeMap<String, String>>) -> LogLine {
    if !l.details.is_empty() {
        *details = Arc::new(l.details.into_iter().collect::<BTreeMap<_, _>>());
    }
    LogLine { stderr: l.stream == 2, at_unix_ns: l.at_unix_ns, data: l.data.into(), details: details.clone() }
}

fn log_error(e: RelayError) -> LogError {
    match e {
        RelayError::NodeUnavailable(node) => LogError::NodeUnavailable(node),
        // The API adds the task ID.
        RelayError::Incomplete { reason, .. } => LogError::Failed(format!("log stream ended early: {reason}")),
        e => LogError::Failed(e.to_string()),
    }
}

impl Node {
    /// Serves the Docker Engine HTTP API on a listener until `tasks` stops. Any client that can connect has full
    /// access. Returns the API, from which those of further listeners are derived.
    pub fn serve_api(&self, listener: Box<dyn Listener>, tasks: &Tasks) -> Api {
        let (api, listening) = (self.api(tasks), tasks.child());
        let serving = api.clone();
        tasks.spawn_graceful("api", async move { serving.serve(listener, listening).await });
        api
    }

    fn api(&self, tasks: &Tasks) -> Api {
        let context = self.context();
        Api::new(ApiDeps {
            swarm: Arc::new(self.clone()),
            env: context.env.clone(),
            engine: context.engine.clone(),
            engine_api: context.engine_api.clone(),
            version: ServerVersion { version: env!("CARGO_PKG_VERSION").into(), ..ServerVersion::default() },
            counts: self.api_counts().clone(),
            deployments: self.inner.deployments.clone(),
            tasks: tasks.clone(),
        })
    }
}

/// Fails in a rehearsal, whose webhook and monitor are those of the live swarm.
fn check_may_notify(node: &Node) -> Result<(), String> {
    let manager = node.member().and_then(|member| member.manager()).ok_or("this node is no longer a manager")?;
    if manager.client.local().is_rehearsal() {
        return Err("this swarm is a rehearsal, which sends no alerts or heartbeats; test the live swarm".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_trusts_the_leader_before_gossip_has_a_result() {
        for (is_alive, is_lagging, expected) in [
            (None, true, Reachability::Unreachable),
            (None, false, Reachability::Unknown),
            (Some(true), true, Reachability::Unreachable),
            (Some(true), false, Reachability::Reachable),
            (Some(false), false, Reachability::Unreachable),
        ] {
            assert_eq!(reachability_from_follower(is_alive, is_lagging), expected, "{is_alive:?} {is_lagging}");
        }
    }
}
