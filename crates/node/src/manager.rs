//! The manager role of a node: Raft, the store, and the services that other nodes call.

pub(crate) mod accept_removed;
pub(crate) mod cluster_service;
pub(crate) mod compaction;
mod instances;
mod usage;

use crate::context::{HistoryBugs, RaftLogOpener, StoreBugs};
use crate::history::{HistoryExchange, HistoryService, RunningHistory};
use crate::image_rpc::{self, ImageService};
use crate::leader::volume_executor::ManagerExecutor;
use crate::leader::{LeaderParts, run_while_leader};
use crate::manager::accept_removed::AcceptRemovedNodes;
use crate::manager::cluster_service::{ClusterService, report_locally};
use crate::manager::usage::{UsageParts, UsageService};
use crate::recovery::backup_source::BackupSource;
use crate::recovery::image_backups::ImageBackups;
use crate::storage::raft_store::{RaftStore, cluster_client, stay_connected};
use crate::storage::state::{Layout, Membership};
use crate::storage::store_machine::StoreMachine;
use crate::threads::ManagerThreads;
use async_trait::async_trait;
use control::load::SharedLoad;
use dispatcher::{
    Dispatcher, DispatcherParts, ExecCalls, LeaderClient, LeaderReports, OtherManagers, Relay, ReportError, TaskLogs,
};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use identity::{CaService, CertificateSigner, StoreAdmission};
use images::{ImagePeer, Repository};
use model::limits::{KEPT_FOR_SLOW_FOLLOWERS_MAX, SNAPSHOT_INTERVAL_MAX};
use model::{BugSwitch, NodeId};
use raft::{LogStore, OpenLogError, Raft, RaftConfig, RaftView, TokioRuntime};
use restic::Restic;
use rpc::proto::cluster::{self as pb, Accepted, ReportRequest};
use rpc::proto::exec::{AgentMessage, ManagerMessage};
use rpc::proto::logs::{LogBatch, Subscription};
use rpc::volume_data::DataRelay;
use rpc::{Admission, Channels, ServeConfig, ServerLimits};
use seams::{DedicatedRuntime, Disk, Env, RandExt as _, Tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use store::{Changes, Delta, Event, Object, Store, StoreClient};
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// How long a graceful stop may take to transfer leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one report to the leader. For a task status report, this includes the time to commit it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// A running manager.
pub(crate) struct Manager {
    pub(crate) raft: Raft<TokioRuntime>,
    pub(crate) views: watch::Receiver<RaftView>,
    pub(crate) client: Arc<RaftStore>,
    pub(crate) reports: Arc<LeaderReports>,
    pub(crate) history: Arc<HistoryExchange>,
    pub(crate) logs: Relay<TaskLogs>,
    pub(crate) calls: Relay<ExecCalls>,
    pub(crate) backups: BackupSource,
    pub(crate) images: Arc<Repository>,
    pub(crate) load: SharedLoad,
    /// Wakes the autoscaler when a node reports that an HTTP request is waiting for a task.
    pub(crate) wakes: watch::Sender<()>,
    pub(crate) env: Env,
    /// The number of leader elections that this manager has observed.
    pub(crate) elections: Arc<AtomicU64>,
    /// The certificate signers.
    pub(crate) signers: CertificateSigner,
    /// The Raft log, until the manager stops.
    log: tokio::sync::Mutex<Option<Arc<dyn LogStore>>>,
    tasks: Tasks,
}

/// The components of a manager.
pub(crate) struct ManagerParts {
    pub(crate) node_id: NodeId,
    pub(crate) raft_id: u64,
    /// Describes this daemon to a node that looks for its original.
    pub(crate) own_instance: instances::OwnInstance,
    pub(crate) membership: watch::Receiver<Membership>,
    pub(crate) layout: Layout,
    pub(crate) listen_addr: SocketAddr,
    pub(crate) advertise_addr: SocketAddr,
    pub(crate) restic: Option<Arc<Restic>>,
    pub(crate) env: Env,
    /// The disk without encryption at rest, for pushed images.
    pub(crate) plain_disk: Arc<dyn Disk>,
    pub(crate) logs: Arc<dyn RaftLogOpener>,
    pub(crate) threads: ManagerThreads,
    pub(crate) identity: watch::Receiver<Option<Arc<ca::Identity>>>,
    pub(crate) channels: Channels,
    /// The nodes that should be visible through gossip but are not.
    pub(crate) suspects: watch::Receiver<BTreeSet<NodeId>>,
    /// The nodes whose fast gossip heartbeats have stopped.
    pub(crate) unresponsive: watch::Receiver<BTreeSet<NodeId>>,
    /// The metadata that nodes publish through gossip.
    pub(crate) gossip_metadata: watch::Receiver<Arc<gossip::NodeMetadata>>,
    /// The channel on which the manager publishes which nodes take part in gossip.
    pub(crate) members: watch::Sender<BTreeSet<NodeId>>,
    pub(crate) raft: RaftConfig,
    pub(crate) store_bugs: StoreBugs,
    pub(crate) control_bug: control::InjectedBugs,
    pub(crate) dispatcher_bug: dispatcher::DispatcherBugs,
    pub(crate) accept_removed: BugSwitch,
    pub(crate) history_bugs: HistoryBugs,
}

/// An error from starting a manager.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The control port cannot be bound.
    #[error("cannot listen on {addr}, this node's saved listen address: {source}{}", listen_advice(source))]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The Raft log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenLogError),
    /// Raft cannot start.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
    /// The files of the only manager are missing or damaged.
    #[error(
        "{0}. No other manager has the swarm's state, so nothing was changed. Put a copy of the files back, or reset \
         this host and run `swarmlite restore` with a backup (see \"Full or damaged disks\" in the manual)"
    )]
    LastCopy(String),
}

/// Returns advice for a failed bind. `--listen-addr` is no remedy, because a member keeps its saved address.
fn listen_advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => "; stop the process that is using the port",
        std::io::ErrorKind::AddrNotAvailable => "; this host does not have that address: assign it to an interface",
        _ => "",
    }
}

// === impl Manager ===

impl Manager {
    /// Starts Raft from disk and serves the control port. With an empty disk, the manager waits to be initialized or
    /// added to a group.
    pub(crate) async fn start(parts: ManagerParts, tasks: &Tasks) -> Result<Arc<Manager>, ManagerError> {
        let tasks = tasks.child();
        // The start may be retried, so a failed one must leave no tasks behind.
        Self::start_parts(parts, &tasks).await.inspect_err(|_| tasks.stop())
    }

    async fn start_parts(parts: ManagerParts, tasks: &Tasks) -> Result<Arc<Manager>, ManagerError> {
        let addr = parts.listen_addr;
        let listener = parts.env.net.listen(addr).await.map_err(|source| ManagerError::Listen { addr, source })?;
        let log = parts.logs.open(&parts.layout.raft()).await?;
        let store = Arc::new(Store::new());
        let raft_parts = raft::RaftParts {
            raft_id: parts.raft_id,
            // The cluster's spec controls snapshots (see `compaction`). These values are only Raft's fallback.
            config: RaftConfig {
                snapshot_every: SNAPSHOT_INTERVAL_MAX,
                keep_behind_snapshot: KEPT_FOR_SLOW_FOLLOWERS_MAX,
                ..parts.raft
            },
            log: log.clone(),
            machine: Arc::new(
                StoreMachine::new(store.clone(), parts.store_bugs).with_threads(parts.threads.snapshots.clone()),
            ),
            disk: parts.env.disk.clone(),
            snapshot_dir: parts.layout.snapshots(),
        };
        let generation = channel_generations(parts.identity.clone(), parts.channels.watch_attestation_key(), tasks);
        let dial = PeerDial { channels: parts.channels.clone(), generation };
        let raft = Raft::start(raft_parts, Arc::new(dial)).await?;
        let views = raft.watch(tasks);
        let client =
            RaftStore::new(raft.clone(), views.clone(), store, parts.channels.clone(), parts.env.rand.next_u64());
        let history = RunningHistory::new(
            (raft.clone(), views.clone()),
            client.clone(),
            parts.membership,
            parts.channels.clone(),
        );
        let reports = LeaderReports::new(parts.env.clock.clone(), parts.dispatcher_bug);
        let manager_client = Arc::new(ManagerClient {
            store: client.clone(),
            raft: raft.clone(),
            views: views.clone(),
            channels: parts.channels.clone(),
            reports: reports.clone(),
        });
        let elections = Arc::default();
        let dispatcher = Dispatcher::start(
            DispatcherParts {
                store: client.clone(),
                leader: manager_client.clone(),
                term: leader_terms(views.clone(), Arc::clone(&elections), tasks),
                search: history.exchange.clone(),
                rand: parts.env.rand.clone(),
                clock: parts.env.clock.clone(),
                injected_bugs: parts.dispatcher_bug,
            },
            tasks,
        );
        let logs = Relay::new(dispatcher.clone(), manager_client.clone(), parts.env.rand.clone(), tasks);
        let calls = Relay::new(dispatcher.clone(), manager_client, parts.env.rand.clone(), tasks);
        let backups = BackupSource {
            node_id: parts.node_id.clone(),
            client: client.clone(),
            views: views.clone(),
            env: parts.env.clone(),
            threads: parts.threads.snapshots,
        };
        let peers = image_peers(views.clone(), parts.channels.clone(), parts.threads.transfers.clone());
        let images = Arc::new(Repository::new(
            parts.plain_disk.clone(),
            parts.layout.images(),
            client.clone(),
            parts.node_id.clone(),
            Box::new(peers),
        ));
        let maintained = Arc::clone(&images);
        tasks.spawn("images", async move { maintained.maintain().await });
        let image_backups = Arc::new(ImageBackups::new(images.clone(), parts.plain_disk.clone(), &parts.layout));
        if let Some(restic) = parts.restic.clone() {
            tasks.spawn("image recovery", image_backups.clone().run(restic, client.clone(), views.clone()));
        }
        let volumes = Arc::new(ManagerExecutor {
            calls: calls.clone(),
            data: DataRelay::default(),
            initial_addr: parts.advertise_addr,
            source: backups.clone(),
            restic: parts.restic,
            images: image_backups,
        });
        let manager = Arc::new(Manager {
            raft,
            views,
            client,
            reports,
            history: history.exchange.clone(),
            logs,
            calls,
            backups,
            images,
            load: SharedLoad::default(),
            wakes: watch::Sender::default(),
            log: Some(log).into(),
            elections,
            env: parts.env.clone(),
            signers: CertificateSigner::new(parts.env.clone(), parts.identity.clone()),
            tasks: tasks.clone(),
        });
        let usage = UsageParts {
            load: manager.load.clone(),
            wakes: manager.wakes.clone(),
            store: manager.client.clone(),
            clock: manager.env.clock.clone(),
            views: manager.views.clone(),
            channels: parts.channels.clone(),
            runtime: parts.threads.control.clone(),
        };
        let usage = UsageService::start(usage, tasks);
        let admission: Arc<dyn Admission> = Arc::new(StoreAdmission(manager.client.clone()));
        let admission = if parts.accept_removed.is_on() { Arc::new(AcceptRemovedNodes(admission)) } else { admission };
        let comparisons = HistoryService { exchange: history.exchange.clone(), dispatcher: Some(dispatcher.clone()) };
        tasks.spawn("history", history.run(parts.env.clock.clone(), parts.history_bugs));
        let serve = ServeConfig {
            identity: parts.identity,
            admission: comparisons.admission(Some(admission)),
            clock: parts.env.clock,
            limits: ServerLimits::default(),
            workers: parts.threads.workers,
            transfers: parts.threads.transfers,
        };
        let instances = instances::InstanceFinder {
            own_id: parts.node_id.clone(),
            own_instance: parts.own_instance,
            dispatcher: dispatcher.clone(),
            channels: parts.channels.clone(),
        };
        let routes = manager.routes(dispatcher, instances, volumes.data.clone(), usage);
        rpc::serve(listener, serve, routes.add_service(rpc::history_server(comparisons)), tasks);
        tasks.spawn("connections", stay_connected(parts.channels.clone(), manager.views.clone()));
        tasks.spawn("members", publish_gossip_members(manager.client.clone(), parts.members));
        tasks.spawn(
            "snapshots",
            crate::manager::compaction::run(
                manager.raft.clone(),
                manager.views.clone(),
                manager.client.clone(),
                parts.plain_disk,
                parts.layout.raft(),
            ),
        );
        tasks.spawn("marks", identity::attestation::sync_attestation_key(manager.client.clone(), parts.channels));
        let leader = LeaderParts {
            raft: manager.raft.clone(),
            views: manager.views.clone(),
            client: manager.client.clone(),
            reports: manager.reports.clone(),
            history: manager.history.clone(),
            env: manager.env.clone(),
            suspects: parts.suspects,
            unresponsive: parts.unresponsive,
            gossip: parts.gossip_metadata,
            control: parts.threads.control,
            load: manager.load.clone(),
            wakes: manager.wakes.clone(),
            volumes,
            calls: manager.calls.clone(),
            injected_bug: parts.control_bug,
        };
        tasks.spawn("leader", run_while_leader(leader));
        let (store, env, own_id) = (manager.client.clone(), manager.env.clone(), parts.node_id);
        tasks.spawn("quorum alert", async move {
            alerts::watch_quorum(&*store, &*env.clock, &own_id, &alerts::HttpSender(env.clone())).await;
        });
        Ok(manager)
    }

    fn routes(
        &self,
        dispatcher: Dispatcher,
        instances: instances::InstanceFinder,
        data: DataRelay,
        usage: UsageService,
    ) -> tonic::service::Routes {
        let cluster = ClusterService {
            instances,
            raft: self.raft.clone(),
            views: self.views.clone(),
            store: self.client.clone(),
            reports: self.reports.clone(),
            clock: self.env.clock.clone(),
        };
        tonic::service::Routes::new(self.raft.service())
            .add_service(rpc::node_ca_server(CaService::new(
                self.client.clone(),
                self.env.clone(),
                self.signers.clone(),
                self.tasks.clone(),
            )))
            .add_service(rpc::cluster_server(cluster))
            .add_service(rpc::dispatcher_server(dispatcher))
            .add_service(rpc::logs_server(self.logs.clone()))
            .add_service(rpc::exec_server(self.calls.clone()))
            .add_service(rpc::usage_server(usage))
            .add_service(rpc::volume_data_server(data))
            .add_service(rpc::image_data_server(ImageService {
                repository: self.images.clone(),
                store: self.client.clone(),
            }))
    }

    /// Returns whether Raft has stopped for a reason from which the member recovers without a restart of the daemon.
    pub(crate) fn can_recover(&self) -> bool {
        self.raft.ran_out_of_space() || self.raft.state_loss().is_some()
    }

    /// Returns the task group that stops with the manager.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Transfers leadership, if possible, and stops.
    pub(crate) async fn stop(&self) {
        self.raft.shutdown(TRANSFER_TIMEOUT).await;
        if !self.tasks.shutdown(TRANSFER_TIMEOUT).await {
            tracing::warn!("some of the manager's background tasks did not stop in time");
        }
        // openraft's tasks can hold the log for a moment longer, and the caller may remove or replace its directory.
        if let Some(log) = self.log.lock().await.take()
            && tokio::time::timeout(TRANSFER_TIMEOUT, log.close()).await.is_err()
        {
            tracing::warn!("the Raft log did not finish its writes in time; check this manager's disk");
        }
    }
}

// --- connections to other managers ---

/// Returns a function that creates image clients for the voting managers.
fn image_peers(
    views: watch::Receiver<RaftView>,
    channels: Channels,
    runtime: DedicatedRuntime,
) -> impl Fn() -> BTreeMap<NodeId, Arc<dyn ImagePeer>> {
    move || {
        let view = views.borrow();
        let voters = view.nodes.iter().filter(|(id, _)| view.voters.contains(id));
        voters
            .filter_map(|(_, member)| {
                Some((member.node_id.parse().ok()?, image_rpc::client(member.addr.parse().ok()?, &channels, &runtime)))
            })
            .collect::<BTreeMap<_, _>>()
    }
}

struct PeerDial {
    channels: Channels,
    generation: watch::Receiver<u64>,
}

impl raft::Dial for PeerDial {
    fn channel(&self, _raft_id: u64, member: &raft::Member) -> std::io::Result<tonic::transport::Channel> {
        let node: NodeId = member.node_id.parse().map_err(std::io::Error::other)?;
        self.channels.dedicated_manager_node(&member.addr, &node).map_err(std::io::Error::other)
    }

    fn generation(&self) -> Option<watch::Receiver<u64>> {
        Some(self.generation.clone())
    }
}

/// A client for the leader and the other managers.
struct ManagerClient {
    store: Arc<RaftStore>,
    raft: Raft<TokioRuntime>,
    views: watch::Receiver<RaftView>,
    channels: Channels,
    reports: Arc<LeaderReports>,
}

#[async_trait]
impl LeaderClient for ManagerClient {
    fn lag(&self, raft_id: u64) -> Option<Duration> {
        self.store.lag(raft_id)
    }

    async fn report(&self, request: ReportRequest) -> Result<Accepted, ReportError> {
        use pb::report_response::Outcome;
        let view = self.views.borrow().clone();
        let unavailable = |reason: String| ReportError::Unavailable { reason };
        let (id, member) = view.leader_member().ok_or_else(|| unavailable("there is no leader".into()))?;
        if id == view.raft_id {
            return report_locally(&self.raft, &self.reports, request).await;
        }
        let mut client = cluster_client(&self.channels, &member).ok_or_else(|| {
            unavailable(format!("the leader's address `{}` or node ID `{}` is invalid", member.addr, member.node_id))
        })?;
        // A leader that has lost power never answers, and its successor needs the heartbeats at once.
        let mut views = self.views.clone();
        let response = tokio::select! {
            biased;
            response = tokio::time::timeout(REPORT_TIMEOUT, client.report(request)) => response,
            _ = views.wait_for(|now| now.leader != view.leader) => return Err(unavailable("the leader changed".into())),
        };
        match response {
            Err(_) => Err(unavailable(format!("the leader at {} did not answer in time", member.addr))),
            Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => {
                Err(ReportError::Denied { reason: status.message().to_owned() })
            }
            Ok(Err(status)) => Err(unavailable(rpc::describe(&status))),
            Ok(Ok(response)) => match response.into_inner().outcome {
                Some(Outcome::Accepted(accepted)) => Ok(accepted),
                Some(Outcome::NotLeader(n)) => Err(ReportError::NotLeader { leader_addr: n.leader_addr }),
                None => Err(unavailable("the leader sent an invalid response".into())),
            },
        }
    }
}

#[async_trait]
impl OtherManagers<TaskLogs> for ManagerClient {
    fn addrs(&self) -> Vec<String> {
        let view = self.views.borrow();
        view.nodes.iter().filter(|(id, _)| **id != view.raft_id).map(|(_, m)| m.addr.clone()).collect()
    }

    async fn relay(
        &self,
        addr: &str,
        what: Subscription,
    ) -> Result<BoxStream<'static, Result<LogBatch, Status>>, Status> {
        let channel = self.channels.manager(addr).map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(rpc::logs_client(channel).relay(what).await?.into_inner().boxed())
    }
}

#[async_trait]
impl OtherManagers<ExecCalls> for ManagerClient {
    fn addrs(&self) -> Vec<String> {
        OtherManagers::<TaskLogs>::addrs(self)
    }

    async fn relay(
        &self,
        addr: &str,
        messages: ReceiverStream<ManagerMessage>,
    ) -> Result<BoxStream<'static, Result<AgentMessage, Status>>, Status> {
        let channel = self.channels.manager(addr).map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(rpc::exec_client(channel).relay(messages).await?.into_inner().boxed())
    }
}

// --- derived watches ---

/// Returns a counter that increases whenever the identity or the attestation key changes. Existing channels must then
/// be replaced.
///
/// The attestation key is used to verify that a peer's certificate was approved by a manager. A starting manager
/// connects to its peers before it has read that key from its log. Once it has the key, it must reconnect to verify the
/// peers' certificates.
fn channel_generations(
    mut identity: watch::Receiver<Option<Arc<ca::Identity>>>,
    mut attestation_key: watch::Receiver<Option<model::AttestationKey>>,
    tasks: &Tasks,
) -> watch::Receiver<u64> {
    let (sender, receiver) = watch::channel(0);
    identity.mark_unchanged();
    attestation_key.mark_unchanged();
    tasks.spawn("channel generations", async move {
        loop {
            let changed = tokio::select! {
                biased;
                identity = identity.changed() => identity,
                attestation_key = attestation_key.changed() => attestation_key,
            };
            if changed.is_err() {
                return;
            }
            sender.send_modify(|n| *n += 1);
        }
    });
    receiver
}

/// Watches the term of the newest known leader. The value never decreases, and `elections` counts each increase.
fn leader_terms(
    mut views: watch::Receiver<RaftView>,
    elections: Arc<AtomicU64>,
    tasks: &Tasks,
) -> watch::Receiver<u64> {
    let (sender, receiver) = watch::channel(0);
    tasks.spawn("leader terms", async move {
        loop {
            let leader_term = {
                let view = views.borrow_and_update();
                view.leader.map(|_| view.term)
            };
            if let Some(term) = leader_term
                && sender.send_if_modified(|known| std::mem::replace(known, term.max(*known)) < term)
            {
                elections.fetch_add(1, Ordering::Relaxed);
            }
            if views.changed().await.is_err() {
                return;
            }
        }
    });
    receiver
}

/// Publishes the set of nodes that take part in gossip, and keeps it up to date.
async fn publish_gossip_members(client: Arc<RaftStore>, members: watch::Sender<BTreeSet<NodeId>>) {
    let mut changes = client.changes().of_cluster_and_nodes();
    loop {
        // One pass covers all pending changes.
        while changes.try_next().is_some_and(|event| !matches!(event, Event::Closed)) {}
        let state = client.local();
        let nodes =
            state.nodes().map(|n| &n.id).filter(|id| dispatcher::gossips(&state, id)).cloned().collect::<BTreeSet<_>>();
        seams::send_if_changed(&members, nodes);
        if !wait_for_node_change(&mut changes).await {
            return;
        }
    }
}

/// Waits until a node is added, removed or changes its role. Returns false if the change stream has closed. Commits
/// without such a change are skipped, because the caller scans all nodes whenever this function returns. Most commits
/// concern tasks, and a scan after each one would be costly in a large cluster.
async fn wait_for_node_change(changes: &mut Changes) -> bool {
    loop {
        match changes.next().await {
            Event::Commit(commit) => {
                let is_node_change = |d: &Delta| match (&d.before, &d.after) {
                    (None, Some(object)) | (Some(object), None) => matches!(object, Object::Node(_)),
                    (Some(Object::Node(before)), Some(Object::Node(after))) => before.spec.role != after.spec.role,
                    _ => false,
                };
                if commit.deltas.iter().any(is_node_change) {
                    return true;
                }
            }
            Event::Resync => return true,
            Event::Closed => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rpc::ChannelTimings;

    // Promise: ca-marks
    #[tokio::test]
    async fn new_attestation_key_replaces_peer_channels() {
        let (_identity, identity) = watch::channel(None);
        let channels = Channels::new(seams::real::env(), identity.clone(), ChannelTimings::default());
        let tasks = Tasks::new();
        let mut generation = channel_generations(identity, channels.watch_attestation_key(), &tasks);
        let key = ca::generate_attestation_key(&seams::real::OsRand);
        for (n, attestation_key) in [(1, key.clone()), (2, model::AttestationKey { required: true, ..key })] {
            channels.set_attestation_key(Some(attestation_key.clone()));
            generation.wait_for(|now| *now == n).await.expect("the counter task is running");
            channels.set_attestation_key(Some(attestation_key));
            assert!(!generation.has_changed().expect("the counter task is running"), "the same key changes nothing");
        }
        tasks.stop();
    }
}
