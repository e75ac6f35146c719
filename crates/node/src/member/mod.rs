//! A node as a member of a swarm. Every [`Member`] has a TLS identity, a gossip endpoint and an agent. It also runs a
//! manager while its certificate grants the manager role.

mod certificate;
mod clock;
pub(crate) mod clone_guard;
mod data_keys;
mod deleted_files;
mod full_disk;
pub(crate) mod healing;
pub(crate) mod host_facts;
pub(crate) mod join;
pub(crate) mod manager_link;
mod moved_managers;
mod probation;
pub(crate) mod probe;
mod proxy_probe;
mod raft_group;
mod role_change;
mod session;
mod traffic_probe;

use crate::context::{InjectedBugs, NodeContext};
use crate::keys::{gossip_keys, tunnel_keys};
use crate::manager::{Manager, ManagerError, ManagerParts};
use crate::member::clone_guard::CloneGuard;
use crate::member::join::{NewCluster, internal};
use crate::member::manager_link::ManagerLink;
use crate::member::probe::Prober;
use crate::storage::disk_keys::DiskKeys;
use crate::storage::state::{Layout, Membership};
use features::standby::lease;
use futures::future::OptionFuture;

use agent::{Agent, AgentConfig, NodeNetworks, SessionInfo, StateFileError};
use api::{LocalState, LocalView, NotManager, SwarmError};
use ca::Identity;
use control::change::{Rejection, network};
use gossip::{Gossip, GossipConfig, GossipError, GossipTimings, metadata_key};
use model::{NodeDescription, NodeId, NodeState, RaftTicks, Role, Timestamp};
use raft::RaftConfig;
use rpc::{ChannelTimings, Channels};
use seams::{RandExt as _, Tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;
use store::{StoreClient as _, Transaction};
use tokio::sync::watch;
use tokio::time::Instant;

/// The delay between attempts to get a certificate or to join the Raft group.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The timeout for one request to one manager.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `init` waits for the engine to describe the node.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `init` waits for this node to become the leader.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval for refreshing the node's metadata from the engine, the same as in SwarmKit's agent.
const METADATA_INTERVAL: Duration = Duration::from_secs(20);
/// How long a node must be missing from gossip before a follower reports it as unreachable. This gives a new node time
/// to appear.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// How long a stopping follower waits for the leader to record that it is stopping.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a stopping manager waits until the leases that depend on it have ended.
const LEASES_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the member's background tasks may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The components of a member.
pub(crate) struct MemberParts {
    pub(crate) membership: Membership,
    pub(crate) identity: Identity,
    /// The node's context, with an encrypted disk and encrypted Raft logs.
    pub(crate) context: NodeContext,
    pub(crate) keys: DiskKeys,
    pub(crate) data_key_max_age: Duration,
    pub(crate) layout: Layout,
    pub(crate) hostname: Option<String>,
    pub(crate) api_socket: Option<PathBuf>,
    pub(crate) raft: RaftConfig,
    pub(crate) injected_bugs: InjectedBugs,
    /// Whether a manager on a full disk waits for space instead of failing to start. `init` and `join` fail.
    pub(crate) waits_for_space: bool,
    /// The random number of this start, and that of the previous start in this process.
    pub(crate) runs: (u64, Option<u64>),
    /// The condition of a manager's Raft files.
    pub(crate) storage: healing::StorageCondition,
}

/// A running member.
pub struct Member {
    /// The context whose disk and Raft logs are encrypted.
    context: NodeContext,
    keys: DiskKeys,
    data_key_max_age: Duration,
    layout: Layout,
    raft: RaftConfig,
    injected_bugs: InjectedBugs,
    membership: watch::Sender<Membership>,
    identity: watch::Sender<Option<Arc<Identity>>>,
    channels: Channels,
    gossip: Gossip,
    gossip_members: watch::Sender<BTreeSet<NodeId>>,
    agent: Mutex<Option<Agent>>,
    agent_config: AgentConfig,
    link: Arc<ManagerLink>,
    pub(crate) clone_guard: Arc<CloneGuard>,
    session: watch::Receiver<SessionInfo>,
    manager: RwLock<Option<Arc<Manager>>>,
    /// Whether the manager is stopped because the disk is full.
    waiting_for_space: AtomicBool,
    healing: parking_lot::Mutex<healing::Healing>,
    /// The duration of the last engine info call, or `None` if it failed.
    engine_latency: Mutex<Option<Duration>>,
    /// The time at which `gossip_liveness` first found each node missing from gossip.
    missing_since: Mutex<BTreeMap<NodeId, Instant>>,
    tasks: Tasks,
}

/// An error from starting a member.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The manager failed to start.
    #[error(transparent)]
    Manager(#[from] ManagerError),
    /// Gossip failed to start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// The agent failed to start.
    #[error(transparent)]
    Agent(#[from] StateFileError),
    /// Another copy of this disk is the node.
    #[error("this node gives way to its copy at {}, because {}", .0.addr, .0.rule)]
    Clone(clone_guard::Winner),
}

// === impl Member ===

impl Member {
    pub(crate) async fn start(parts: MemberParts, tasks: &Tasks) -> Result<Arc<Member>, MemberError> {
        let tasks = tasks.child();
        match Self::start_parts(parts, &tasks).await {
            Ok(member) => Ok(member),
            Err(e) => {
                tasks.shutdown(STOP_TIMEOUT).await;
                Err(e)
            }
        }
    }

    async fn start_parts(parts: MemberParts, tasks: &Tasks) -> Result<Arc<Member>, MemberError> {
        let MemberParts {
            membership,
            identity,
            context,
            keys,
            data_key_max_age,
            layout,
            hostname,
            api_socket,
            raft,
            injected_bugs,
            waits_for_space,
            storage,
            runs,
        } = parts;
        let is_manager = identity.role == Role::Manager;
        let (identity, _) = watch::channel(Some(Arc::new(identity)));
        let channels = Channels::new(context.env.clone(), identity.subscribe(), ChannelTimings::default());
        let (membership, _) = watch::channel(membership);
        let record = (layout.clone(), keys.plain_disk());
        let clone_guard = CloneGuard::start(runs, membership.subscribe(), channels.clone(), &context, record, tasks);
        let clone_guard = clone_guard.await.map_err(MemberError::Clone)?;
        let (gossip_members, members) = watch::channel(BTreeSet::new());
        // A manager always takes part in gossip. A worker starts with gossip disabled. When it opens a session, the
        // manager tells it whether to take part.
        let gossip = start_gossip(&membership, &context, members, is_manager, tasks).await?;
        let tls = derive(identity.subscribe(), tasks, "publish certificate", |i| i.as_ref().map(|i| i.tls()));
        let (interfaces, env) = (context.interfaces.clone(), context.env.clone());
        let prober = Prober {
            membership: membership.subscribe(),
            channels: channels.clone(),
            gossip: gossip.clone(),
            networks: context.networks.clone(),
            env: env.clone(),
            data_dir: layout.root().to_owned(),
        };
        let link =
            ManagerLink::new(membership.subscribe(), identity.subscribe(), tls, interfaces, channels.clone(), env)
                .with_prober(prober)
                .with_clone_guard(clone_guard.clone())
                .with_transfer_runtime(context.threads.transfers.clone());
        let agent_config = AgentConfig {
            hostname,
            api_socket,
            data_path: Some(membership.borrow().data_path()),
            injected_bugs: injected_bugs.agent,
            ..AgentConfig::new(membership.borrow().node_id.clone(), layout.agent_state())
        };
        let (engine, networks, env) = (context.engine.clone(), context.networks.clone(), context.env.clone());
        let link = Arc::new(link);
        let agent = Agent::start(agent_config.clone(), env, engine, link.clone(), networks, tasks).await?;
        let member = Arc::new(Member {
            context,
            keys,
            data_key_max_age,
            layout,
            raft,
            injected_bugs,
            membership,
            identity,
            channels,
            gossip,
            gossip_members,
            session: agent.session(),
            agent: Mutex::new(Some(agent)),
            agent_config,
            link,
            clone_guard,
            manager: RwLock::new(None),
            waiting_for_space: AtomicBool::new(false),
            healing: Default::default(),
            engine_latency: Mutex::default(),
            missing_since: Mutex::default(),
            tasks: tasks.clone(),
        });
        if is_manager && member.accept_storage(storage) {
            if waits_for_space {
                member.start_manager_if_space().await?;
            } else {
                member.start_manager().await?;
            }
        }
        tasks.spawn("session updates", member.clone().follow_session());
        tasks.spawn("moved managers", member.clone().follow_moved_managers());
        tasks.spawn("search for a successor", member.clone().search_while_pending());
        tasks.spawn("search for the original", member.clone().search_until_move_is_final());
        tasks.spawn("watch the clock", member.clone().watch_clock());
        tasks.spawn_graceful("data keys", member.clone().maintain_data_keys());
        tasks.spawn("publish node metadata", member.clone().publish_metadata());
        tasks.spawn(
            "forward unresponsive nodes",
            forward_unresponsive(member.gossip.unresponsive(), member.context.networks.clone()),
        );
        tasks.spawn("publish gossip keys", gossip_keys::publish(member.membership.subscribe(), member.gossip.clone()));
        let (mut lost, gossip) = (member.context.networks.engine_lost.subscribe(), member.gossip.clone());
        tasks.spawn("watch the engine to mute gossip", async move {
            loop {
                gossip.set_muted(*lost.borrow_and_update());
                if lost.changed().await.is_err() {
                    return;
                }
            }
        });
        let wanted = member.context.networks.desired.subscribe();
        tasks.spawn("publish network keys", tunnel_keys::publish(wanted, member.gossip.clone()));
        Ok(member)
    }

    // --- accessors ---

    /// Returns the manager, if this node is running one.
    pub(crate) fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn disk_keys(&self) -> DiskKeys {
        self.keys.clone()
    }

    pub(crate) fn membership(&self) -> Membership {
        self.membership.borrow().clone()
    }

    pub(crate) fn channels(&self) -> &Channels {
        &self.channels
    }

    pub(crate) fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    pub(crate) fn session(&self) -> watch::Receiver<SessionInfo> {
        self.session.clone()
    }

    /// Calls [`Agent::let_delete`], or only runs `delete` if the agent has stopped.
    pub(crate) async fn let_delete(&self, volume: model::VolumeName, delete: futures::future::BoxFuture<'_, bool>) {
        let guarded = match &*self.agent.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(agent) => agent.let_delete(volume, delete),
            None => Box::pin(async { _ = delete.await }),
        };
        guarded.await;
    }

    /// Returns the agent's tasks, or none if it has stopped.
    pub(crate) fn assigned_tasks(&self) -> Vec<model::Task> {
        self.agent.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(Agent::tasks).unwrap_or_default()
    }

    /// Returns the secret and config payloads in the agent's memory, or `None` if it has stopped.
    pub(crate) fn cached_payloads(&self) -> Option<Vec<model::PayloadId>> {
        self.agent.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(Agent::payload_ids)
    }

    pub(crate) fn engine_latency(&self) -> Option<Duration> {
        *self.engine_latency.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of routed HTTP requests that this node has served, by status class. Returns `None` if this
    /// node serves no routes.
    pub(crate) fn route_requests(&self) -> Option<[u64; 5]> {
        *self.context.networks.route_requests.borrow()
    }

    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.identity.borrow().clone().expect("the identity is set when the member starts")
    }

    /// Returns whether gossip sees each of these nodes as alive. The result is `None` for a missing node that may have
    /// only just joined.
    pub(crate) fn gossip_liveness<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeId>,
    ) -> BTreeMap<NodeId, Option<bool>> {
        let live = self.gossip.live().borrow().clone();
        let mut missing_since = self.missing_since.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::take(&mut *missing_since);
        let liveness = |node: &NodeId| {
            if live.contains(node) {
                return (node.clone(), Some(true));
            }
            let since = before.get(node).copied().unwrap_or_else(Instant::now);
            missing_since.insert(node.clone(), since);
            (node.clone(), (since.elapsed() >= UNREACHABLE_AFTER).then_some(false))
        };
        nodes.map(liveness).collect()
    }

    /// Records when each manager disappears from gossip, so that the first `node ls` afterward knows for how long.
    async fn track_missing_managers(self: Arc<Self>, manager: Arc<Manager>) {
        let mut live = self.gossip.live();
        loop {
            live.mark_unchanged();
            let view = manager.raft.view();
            let ids: Vec<NodeId> = view.nodes.values().filter_map(|member| member.node_id.parse().ok()).collect();
            self.gossip_liveness(ids.iter());
            if live.changed().await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn local_view(&self) -> LocalView {
        let error = self.expiry_error().or_else(|| self.state_error());
        let membership = self.membership.borrow();
        LocalView {
            state: match (error, self.identity().role) {
                (Some(message), _) => LocalState::Error(message),
                (None, Role::Manager) if self.is_waiting_for_space() => {
                    LocalState::Error(NotManager::DiskFull.to_string())
                }
                (None, Role::Manager) => LocalState::Manager,
                (None, Role::Worker) => {
                    self.session.borrow().outdated_state.clone().map_or(LocalState::Worker, LocalState::Error)
                }
            },
            node_id: Some(membership.node_id.clone()),
            node_addr: membership.advertise_addr.ip().to_string(),
            cluster_id: Some(membership.cluster_id.clone()),
            remote_managers: membership.managers.iter().map(|m| (m.node_id.clone(), m.addr.to_string())).collect(),
        }
    }

    /// Resolves when the node has a session and, if it is a manager, is a voter in the Raft group.
    pub(crate) async fn wait_until_ready(&self) {
        let mut session = self.session.clone();
        if session.wait_for(|s| s.connected).await.is_err() {
            return std::future::pending().await;
        }
        while let Some(manager) = self.manager() {
            let mut views = manager.views.clone();
            if views.wait_for(|v| manager.raft.is_established_voter(v.raft_id)).await.is_ok() {
                return;
            }
            // The manager has stopped, and is about to be removed or replaced.
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    // --- manager ---

    async fn start_manager(self: &Arc<Self>) -> Result<(), ManagerError> {
        let Membership { node_id, raft_id, listen_addr, advertise_addr, raft_ticks, .. } =
            self.membership.borrow().clone();
        let ticks = RaftTicks::clamped(raft_ticks.heartbeat, raft_ticks.election);
        let clone_guard = self.clone_guard.clone();
        let parts = ManagerParts {
            node_id,
            raft_id,
            own_instance: Box::new(move |caller| clone_guard.answer(caller)),
            listen_addr,
            advertise_addr,
            restic: self.context.restic.clone(),
            membership: self.membership.subscribe(),
            layout: self.layout.clone(),
            env: self.context.env.clone(),
            plain_disk: self.keys.plain_disk(),
            logs: self.context.raft_logs.clone(),
            threads: self.context.threads.clone(),
            identity: self.identity.subscribe(),
            channels: self.channels.clone(),
            suspects: self.gossip.suspects(),
            unresponsive: self.gossip.unresponsive(),
            gossip_metadata: self.gossip.metadata_changes(),
            members: self.gossip_members.clone(),
            raft: self.raft.clone().with_ticks(ticks.heartbeat, ticks.election),
            store_bugs: self.injected_bugs.store,
            control_bug: self.injected_bugs.control,
            dispatcher_bug: self.injected_bugs.dispatcher,
            accept_removed: self.injected_bugs.accept_removed,
            history_bugs: self.injected_bugs.history,
        };
        let manager = Manager::start(parts, &self.tasks).await?;
        *self.manager.write().unwrap_or_else(PoisonError::into_inner) = Some(manager.clone());
        self.link.set_own_store(Arc::downgrade(&manager.client) as _);
        manager.tasks().spawn_graceful("autolock", self.clone().follow_autolock(manager.clone()));
        manager.tasks().spawn_graceful("deleted files", self.clone().watch_for_deleted_files(manager.clone()));
        manager.tasks().spawn("missing managers", self.clone().track_missing_managers(manager.clone()));
        let member = self.clone();
        manager.tasks().spawn("join Raft group", member.stay_in_group(manager.clone()));
        Ok(())
    }

    async fn stop_manager(&self) {
        let manager = self.manager.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(manager) = manager {
            manager.stop().await;
        }
    }

    /// Initializes a new cluster with this node as its first manager.
    pub(crate) async fn init_cluster(&self, new_cluster: &NewCluster) -> Result<(), SwarmError> {
        let manager = self.manager().ok_or_else(|| internal("internal error: the manager did not start"))?;
        let me = raft::Member {
            addr: new_cluster.membership.advertise_addr.to_string(),
            node_id: new_cluster.membership.node_id.to_string(),
        };
        manager.raft.initialize(me).await.map_err(internal)?;
        let leads = manager.raft.wait_view("to lead", INIT_TIMEOUT, |v| v.role == raft::Role::Leader);
        leads.await.map_err(internal)?;
        let mut tx = Transaction::new(Timestamp::from_unix(self.context.env.clock.unix_now()));
        let id = self.context.env.rand.id25().parse().expect("id25 returns a valid ID");
        let created = network::initial_ingress(&new_cluster.cluster, id);
        let (cluster, ingress) = created.map_or_else(
            |rejection| {
                let reason = match rejection {
                    Rejection::NoSubnet(error) => error.to_string(),
                    other => format!("{other:?}"),
                };
                tracing::warn!(
                    reason,
                    "failed to create the ingress network, so services can publish ports only in host mode; create \
                     it with `swarmlite network create --driver overlay --ingress --subnet SUBNET ingress`"
                );
                (new_cluster.cluster.clone(), None)
            },
            |(cluster, ingress)| (cluster, Some(ingress)),
        );
        tx.create(cluster);
        ingress.into_iter().for_each(|network| _ = tx.create(network));
        let mut node = new_cluster.node.clone();
        if let Some(description) = self.describe_node().await {
            // Store the values that the agent will report in its first session, so that the leader does not have to
            // write the node again.
            node.description = Some(description);
            node.status.state = NodeState::Ready;
            node.status.addr = new_cluster.membership.advertise_addr.ip().to_string();
            (node.status.since, node.status.takes_tasks_since) = (tx.at, tx.at);
        }
        tx.create(node);
        manager.client.propose(tx).await.map(drop).map_err(internal)
    }

    /// Returns the node's description as the agent reports it, or `None` if the engine does not respond.
    async fn describe_node(&self) -> Option<NodeDescription> {
        let response = tokio::time::timeout(DESCRIBE_TIMEOUT, self.context.engine.describe()).await;
        let described = self.agent_config.describe(response.ok()?.ok()?, Some(self.identity().tls()));
        let no_networks = self.context.networks.unavailable.borrow().clone();
        Some(NodeDescription { routes: self.context.networks.routes().await, no_networks, ..described })
    }

    // --- gossip ---

    /// Publishes this node's metadata through gossip: address, resources, engine and version.
    async fn publish_metadata(self: Arc<Self>) {
        let addr = self.membership.borrow().advertise_addr.to_string();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let mut metadata = vec![
            (metadata_key::ADDR, addr),
            (metadata_key::VERSION, version),
            (metadata_key::FAST_HEARTBEAT, String::new()),
            (metadata_key::PACED, String::new()),
        ];
        let static_entries = metadata.len();
        loop {
            let started = Instant::now();
            let described = self.context.engine.describe().await;
            *self.engine_latency.lock().unwrap_or_else(PoisonError::into_inner) =
                described.is_ok().then(|| started.elapsed());
            if let Ok(d) = described {
                metadata.truncate(static_entries);
                metadata.push((metadata_key::HOSTNAME, self.agent_config.hostname.clone().unwrap_or(d.hostname)));
                metadata.push((metadata_key::NANO_CPUS, d.resources.nano_cpus.to_string()));
                metadata.push((metadata_key::MEMORY_BYTES, d.resources.memory_bytes.to_string()));
                metadata.push((metadata_key::ENGINE, d.engine.version));
            }
            for (key, value) in &metadata {
                if let Err(e) = self.gossip.set_metadata(key, value) {
                    tracing::warn!(error = %e, "failed to publish this node's metadata through gossip; retrying");
                }
            }
            tokio::time::sleep(METADATA_INTERVAL).await;
        }
    }

    // --- shutdown ---

    /// Removes all of this node's containers, after the member has stopped permanently.
    pub(crate) async fn remove_containers(&self) -> Result<(), engine::EngineError> {
        agent::remove_everything(&self.agent_config, &self.context.env, &*self.context.engine).await
    }

    async fn stop_agent(&self) {
        let agent = self.agent.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(agent) = agent
            && !agent.stop(STOP_TIMEOUT).await
        {
            tracing::warn!("this node's agent did not stop in time; continuing without waiting for it");
        }
    }

    /// Calls [`Agent::hand_over`], unless the agent has stopped.
    pub(crate) async fn hand_over(&self) {
        let handover = self.agent.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(Agent::hand_over);
        OptionFuture::from(handover).await;
    }

    /// Stops the member. Leadership is transferred, and containers keep running.
    pub(crate) async fn stop(&self) {
        let release = self.agent.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(Agent::release_lease);
        OptionFuture::from(release).await;
        // A follower forwards its own agent's goodbye, without which the restart would look like a power cut. A new
        // leader gives the previous one enough time anyway, but the holders of leases must learn of it while it still votes.
        let has_leases = |manager: &Manager| manager.client.local().nodes().any(|node| node.status.lease.is_some());
        let says_goodbye = |manager: &Arc<Manager>| manager.raft.leading_term().is_none() || has_leases(manager);
        if let Some(manager) = self.manager().filter(|manager| says_goodbye(manager) && self.session.borrow().connected)
        {
            self.stop_agent().await;
            let (id, mut views) = (self.membership().node_id, manager.views.clone());
            let is_needed = || {
                let state = manager.client.local();
                state.node(&id).is_some_and(|node| node.status.state == NodeState::Ready)
                    || lease::is_any_at_risk(&state)
            };
            let recorded = views.wait_for(|view| view.leader.is_none() || !is_needed());
            drop(
                tokio::time::timeout(if has_leases(&manager) { LEASES_TIMEOUT } else { GOODBYE_TIMEOUT }, recorded)
                    .await,
            );
        }
        let manager = self.manager();
        self.stop_manager().await;
        if let Some(manager) = manager {
            self.replace_deleted_files(&manager).await;
        }
        self.stop_agent().await;
        self.gossip.stop().await;
        if !self.tasks.shutdown(STOP_TIMEOUT).await {
            tracing::warn!(
                "some of the node's background work did not stop in time; continuing without waiting for it"
            );
        }
    }
}

/// Forwards the set of nodes that are unresponsive in gossip to the node's networks.
async fn forward_unresponsive(mut silent: watch::Receiver<BTreeSet<NodeId>>, networks: Arc<NodeNetworks>) {
    loop {
        let now = silent.borrow_and_update().clone();
        networks.unresponsive.send_replace(now);
        if silent.changed().await.is_err() {
            return;
        }
    }
}

async fn start_gossip(
    membership: &watch::Sender<Membership>,
    context: &NodeContext,
    members: watch::Receiver<BTreeSet<NodeId>>,
    takes_part: bool,
    tasks: &Tasks,
) -> Result<Gossip, GossipError> {
    let now = membership.borrow().clone();
    let on = |addr: SocketAddr| SocketAddr::new(addr.ip(), now.gossip_port);
    let config = GossipConfig {
        node_id: now.node_id.clone(),
        cluster_id: now.cluster_id.clone(),
        listen_addr: on(now.listen_addr),
        advertise_addr: on(now.advertise_addr),
        keys: derive(membership.subscribe(), tasks, "gossip keys", |m| m.gossip_keys.clone()),
        members,
        seeds: seeds(&now),
        enabled: takes_part,
        timings: GossipTimings::default(),
    };
    Gossip::start(config, context.env.clone(), tasks).await
}

/// Returns the managers' gossip addresses. All nodes use the same port, as in Docker.
fn seeds(m: &Membership) -> BTreeSet<SocketAddr> {
    let others = m.managers.iter().filter(|k| k.addr != m.advertise_addr);
    others.map(|k| SocketAddr::new(k.addr.ip(), m.gossip_port)).collect()
}

/// Returns a watch whose value is derived from another watch.
fn derive<A: Send + Sync + 'static, B: PartialEq + Send + Sync + 'static>(
    mut source: watch::Receiver<A>,
    tasks: &Tasks,
    name: &'static str,
    map: impl Fn(&A) -> B + Send + 'static,
) -> watch::Receiver<B> {
    let (sender, receiver) = watch::channel(map(&source.borrow_and_update()));
    tasks.spawn(name, async move {
        while source.changed().await.is_ok() {
            let value = map(&source.borrow_and_update());
            seams::send_if_changed(&sender, value);
        }
    });
    receiver
}
