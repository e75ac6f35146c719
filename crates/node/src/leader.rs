//! The work that a manager does only as the leader: the control loops, failure detection, Raft membership, volume
//! operations, and the background jobs in [`leader_tasks`].

mod default_encryption;
mod dns_handover;
pub(crate) mod leader_tasks;
mod proxy_probes;
pub(crate) mod task_runner;
pub(crate) mod volume_executor;

use crate::history::HistoryExchange;
use crate::leader::leader_tasks::LEADER_TASKS;
use crate::storage::raft_store::{LeaderStore, RaftStore};
use control::membership::{MembershipChange, RaftMembers, clear_manager, next_step};
use control::{ManagerHealth, RaftGroup, outdated_state};
use control_drivers::volume_operations::{self, VolumeExecutor};
use dispatcher::LeaderReports;
use model::{ManagerStatus, Node, NodeId, Timestamp};
use raft::{Member, MembershipError, Raft, RaftView, TokioRuntime};
use seams::{DedicatedRuntime, Env, RetryLog, restart_on_panic};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;
use tokio::sync::watch;

/// The timeout for one Raft membership step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed step.
const STEP_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum interval between two membership checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for a new leader's first confirmation by a majority.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum interval between two checks for an outdated state.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long the first leader after a start waits for nodes that have joined after its state. Agents retry every two
/// seconds.
const UNKNOWN_WITNESS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the previous leader's machine may take to accept or refuse a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// After a longer election, the network or the hosts are in trouble, and the previous leader's silence proves nothing.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(2);

/// The components that a leader uses.
pub(crate) struct LeaderParts {
    pub(crate) raft: Raft<TokioRuntime>,
    pub(crate) views: watch::Receiver<RaftView>,
    pub(crate) client: Arc<RaftStore>,
    pub(crate) reports: Arc<LeaderReports>,
    pub(crate) history: Arc<HistoryExchange>,
    pub(crate) env: Env,
    /// The nodes that should be visible through gossip but are not.
    pub(crate) suspects: watch::Receiver<BTreeSet<NodeId>>,
    /// The nodes whose fast gossip heartbeats have stopped.
    pub(crate) unresponsive: watch::Receiver<BTreeSet<NodeId>>,
    /// The metadata that nodes publish through gossip.
    pub(crate) gossip: watch::Receiver<Arc<gossip::NodeMetadata>>,
    /// The dedicated runtime of the control loops. A pass over 100,000 tasks takes as long as Raft's heartbeat
    /// interval, so the loops would delay heartbeats if they shared Raft's thread.
    pub(crate) control: DedicatedRuntime,
    /// The measured load of the swarm.
    pub(crate) load: control::load::SharedLoad,
    /// Wakes the autoscaler.
    pub(crate) wakes: watch::Sender<()>,
    /// Performs the I/O of volume operations.
    pub(crate) volumes: Arc<dyn VolumeExecutor>,
    /// Sends requests to agents.
    pub(crate) calls: dispatcher::Relay<dispatcher::ExecCalls>,
    /// Injected bugs, for the simulation only.
    pub(crate) injected_bug: control::InjectedBugs,
}

/// Runs the leader's work whenever this manager is the leader, until the manager stops.
pub(crate) async fn run_while_leader(leader: LeaderParts) {
    let mut views = leader.views.clone();
    loop {
        let Ok(view) = views.wait_for(|v| v.role == raft::Role::Leader).await.map(|v| v.clone()) else { return };
        let term = view.term;
        tracing::info!(term, "this manager is now the leader");
        let mut until = views.clone();
        tokio::select! {
            biased;
            lost = until.wait_for(|v| !v.leads_in(term)) => if lost.is_err() { return },
            () = lead(&leader, term) => {}
        }
        tracing::info!(term, "this manager is no longer the leader");
    }
}

/// Acts as the leader of `term` until the future is dropped. This manager notices the end of its term only after a
/// delay. Every decision therefore goes through [`LeaderStore`], which rejects proposals once `term` has ended.
async fn lead(leader: &LeaderParts, term: u64) {
    // Before this leader decides anything, it must apply everything that earlier leaders committed. Applying the log up
    // to a read index is enough: that index covers this term's first entry, and therefore all entries of earlier terms.
    while let Err(reason) = catch_up(leader).await {
        tracing::debug!(reason, "this manager was elected leader but is not ready to lead; retrying");
        tokio::time::sleep(STEP_RETRY_DELAY).await;
    }
    let store = Arc::new(LeaderStore::new(leader.client.clone(), term));
    let settings = control_drivers::reconcile::DriverSettings { bugs: leader.injected_bug, ..Default::default() };
    let (env, bugs) = (&leader.env, leader.injected_bug);
    let group = || managers(&leader.raft);
    let duties = || {
        let (load, gossip) = (leader.load.clone(), leader.gossip.clone());
        task_runner::run_all(
            LEADER_TASKS,
            task_runner::LeaderContext { load, store: &*store, env, gossip, managers: &group },
        )
    };
    let loops = || control_drivers::reconcile::run(store.clone(), env.clock.clone(), settings);
    let operations =
        || volume_operations::run(store.clone(), env.clock.clone(), env.rand.clone(), leader.volumes.clone(), bugs);
    let copies = || {
        let (clock, rand, executor) = (env.clock.clone(), env.rand.clone(), leader.volumes.clone());
        control_drivers::stack_copies::run(store.clone(), clock, rand, executor, api::certificate_scope, bugs)
    };
    let alerts = || send_alerts(store.clone(), leader.raft.clone(), leader.load.clone(), env.clone());
    let autoscaling = || {
        let (load, wakes) = (leader.load.clone(), leader.wakes.subscribe());
        control_drivers::autoscale::run(store.clone(), env.clock.clone(), load, wakes, bugs)
    };
    let drills = || control_drivers::drills::run(store.clone(), env.clock.clone(), env.rand.clone(), bugs);
    let paths = || control_drivers::host_paths::run(store.clone(), env.clock.clone(), leader.volumes.clone());
    let protection = || control_drivers::protection::run(store.clone(), env.clock.clone(), leader.volumes.clone());
    let standbys = || {
        let (clock, rand, executor) = (env.clock.clone(), env.rand.clone(), leader.volumes.clone());
        control_drivers::standby::Driver { store: store.clone(), clock, rand, executor, bugs }.run()
    };
    let rollouts = || {
        let nodes = Arc::new(crate::agent_calls::RelayedObserver(leader.calls.clone()));
        control_drivers::rollouts::run(store.clone(), env.clock.clone(), env.rand.clone(), nodes, leader.load.clone())
    };
    let probes = || proxy_probes::run(store.clone(), env.clock.clone(), leader.calls.clone());
    let dns = || fail_over_dns(store.clone(), leader.raft.clone(), leader.suspects.clone(), env.clone());
    let handover = || dns_handover::run(&*store, &leader.raft, &leader.calls, &*env.net);
    // The parts that act on what users store restart alone. An object that makes one of them panic would otherwise
    // restart every manager in turn, and nobody would send the alert.
    let act = || async {
        // In a rehearsal, the host names and the accounts at the CA and the DNS provider are the live swarm's.
        let manage_host_names = async {
            if !store.local().is_rehearsal() {
                tokio::join!(
                    restart_on_panic("certificates", || acme::run(&*store, env)),
                    restart_on_panic("proxy probes", || leader.control.run(probes())),
                    restart_on_panic("DNS failover", || leader.control.run(dns())),
                    restart_on_panic("DNS handover", handover),
                );
            }
        };
        tokio::join!(
            restart_on_panic("control loops", || leader.control.run(loops())),
            restart_on_panic("volume operations", || leader.control.run(operations())),
            restart_on_panic("stack copies", || leader.control.run(copies())),
            restart_on_panic("autoscaling", || leader.control.run(autoscaling())),
            restart_on_panic("restore drills", || leader.control.run(drills())),
            restart_on_panic("host paths", || leader.control.run(paths())),
            restart_on_panic("protection of data", || leader.control.run(protection())),
            restart_on_panic("standbys", || leader.control.run(standbys())),
            restart_on_panic("deployments", || leader.control.run(rollouts())),
            restart_on_panic("leader tasks", duties),
            restart_on_panic("default encryption", || default_encryption::run(&*store, &leader.calls, env)),
            manage_host_names,
        )
    };
    let act_unless_outdated = async {
        let _some_node_is_off =
            tokio::time::timeout(outdated_state::WITNESS_TIMEOUT, wait_for_witnesses(leader, &store)).await;
        loop {
            wait_for_pause(&store, env, false).await;
            tokio::select! {
                biased;
                () = wait_for_pause(&store, env, true) => if outdated_state::is_paused(&store.local()) {
                    tracing::error!("{}", outdated_state::MESSAGE);
                },
                _ = act() => return,
            }
        }
    };
    tokio::join!(
        act_unless_outdated,
        restart_on_panic("alerts", || leader.control.run(alerts())),
        leader.reports.lead(store.clone(), leader.suspects.clone(), leader.unresponsive.clone()),
        probe_previous_leader(leader),
        reconcile_group(leader, &store, term),
    );
}

/// Managers that have just started may have been restored, and would then start tasks on volumes that have moved. Waits
/// until every node has accepted or rejected their state. One is not enough, because it may have been restored too.
async fn wait_for_witnesses(leader: &LeaderParts, store: &LeaderStore) {
    if leader.raft.previous_leader().is_some() || !outdated_state::has_data_at_stake(&store.local()) {
        return;
    }
    tokio::time::sleep(UNKNOWN_WITNESS_TIMEOUT).await;
    // A node that the state lists as down may have returned since, and taken a volume.
    let is_heard = |node: &Arc<Node>| node.status.newer_state.is_some() || leader.reports.has_heard(&node.id);
    while !store.local().nodes().all(is_heard) || leader.history.has_unknown_caller() {
        tokio::time::sleep(PAUSE_CHECK_INTERVAL).await;
    }
}

/// Waits until the control loops must pause, or may run.
async fn wait_for_pause(store: &LeaderStore, env: &Env, is_paused: bool) {
    let mut changes = store.changes().of_cluster_and_nodes();
    loop {
        let state = store.local();
        let awaits_witnesses = outdated_state::awaits_witnesses(&state, Timestamp::from_unix(env.clock.unix_now()));
        if (awaits_witnesses || outdated_state::is_paused(&state)) == is_paused {
            return;
        }
        drop(state);
        // That wait also ends without a change.
        if !awaits_witnesses {
            changes.next().await;
        }
        // The check reads every node, so one covers all changes of an interval.
        tokio::time::sleep(PAUSE_CHECK_INTERVAL).await;
        while changes.try_next().is_some_and(|event| !matches!(event, store::Event::Closed)) {}
    }
}

/// Tells failure detection if the previous leader's machine is gone. Its kernel would accept or refuse a connection even
/// if the daemon were starved of CPU, paused or restarting.
async fn probe_previous_leader(leader: &LeaderParts) {
    let Some((member, silence)) = leader.raft.previous_leader().filter(|(_, silence)| *silence < ELECTION_TIME_MAX)
    else {
        return;
    };
    let (Ok(node), Ok(addr)) = (member.node_id.parse(), member.addr.parse()) else { return };
    let silent_since = tokio::time::Instant::now() - silence;
    let is_gone = match tokio::time::timeout(PROBE_TIMEOUT, leader.env.net.connect(addr)).await {
        Ok(connected) => connected.is_err_and(|error| error.kind() == std::io::ErrorKind::HostUnreachable),
        Err(_elapsed) => true,
    };
    if is_gone {
        leader.reports.record_lost_leader(node, silent_since);
    }
}

async fn send_alerts(store: Arc<LeaderStore>, raft: Raft<TokioRuntime>, load: control::load::SharedLoad, env: Env) {
    let inputs = || diagnostics::alerts::AlertInputs {
        managers: managers(&raft),
        load: load.clone(),
        parse_certificate: api::certificate_scope,
    };
    alerts::run(&*store, &*env.clock, inputs, &alerts::HttpSender(env.clone())).await;
}

async fn fail_over_dns(
    store: Arc<LeaderStore>,
    raft: Raft<TokioRuntime>,
    suspects: watch::Receiver<BTreeSet<NodeId>>,
    env: Env,
) {
    let lost = || -> BTreeSet<NodeId> {
        let group = managers(&raft);
        let unreachable = &group.voters - &group.reachable;
        &unreachable & &*suspects.borrow()
    };
    acme::route_dns::run(&*store, &env, &lost).await;
}

async fn catch_up(leader: &LeaderParts) -> Result<(), String> {
    let index = leader.raft.read_index(CONFIRM_TIMEOUT).await.map_err(|e| e.to_string())?;
    leader.raft.wait_applied(index, CONFIRM_TIMEOUT).await.map_err(|e| e.to_string())
}

/// Reconciles the Raft group's membership with the store.
async fn reconcile_group(leader: &LeaderParts, store: &LeaderStore, term: u64) {
    let mut changes = store.changes().of_cluster_and_nodes();
    let mut views = leader.views.clone();
    // Learners whose promotion failed. They are skipped until no other step is left, and then retried.
    let mut deferred = BTreeSet::new();
    // The steps that have failed since a step last succeeded.
    let (mut failed_steps, mut log) = (BTreeSet::new(), RetryLog::default());
    loop {
        let lagging = leader.raft.lagging_members();
        let group = members(&views.borrow_and_update(), lagging);
        let Some(step) = next_step(&store.local(), &group, &deferred) else {
            // An interrupted promotion leaves no step, because the view already lists the new voter.
            if leader.raft.resume_interrupted_change(STEP_TIMEOUT).await {
                tokio::time::sleep(STEP_RETRY_DELAY).await;
                continue;
            }
            update_addresses(leader, store).await;
            let wait = if deferred.is_empty() { POLL_INTERVAL } else { STEP_RETRY_DELAY };
            deferred.clear();
            tokio::select! {
                biased;
                _ = changes.next() => {}
                _ = views.changed() => {}
                () = tokio::time::sleep(wait) => {}
            }
            continue;
        };
        let text = describe_step(&step, &leader.raft.view());
        if !failed_steps.contains(&text) {
            tracing::info!(step = text, "changing the managers' Raft membership");
        }
        if let Err(reason) = apply_step(leader, store, term, &step).await {
            if let Some(reason) = log.failed(reason) {
                tracing::warn!(step = text, reason, "failed to change the managers' Raft membership; retrying");
            }
            failed_steps.insert(text);
            if let MembershipChange::Promote { raft_id } = step {
                deferred.insert(raft_id);
            }
            // The step may need a member that is reachable only at its new address.
            update_addresses(leader, store).await;
            tokio::time::sleep(STEP_RETRY_DELAY).await;
        } else if let Some(outage) = log.succeeded() {
            failed_steps.clear();
            tracing::info!(step = text, "changed the managers' Raft membership {outage}");
        }
    }
}

/// Copies the managers' changed addresses from the store to the Raft group. A wrong address cannot confuse two members,
/// because every Raft connection verifies the peer's node ID.
async fn update_addresses(leader: &LeaderParts, store: &LeaderStore) {
    let view = leader.raft.view();
    let is_changed = |m: &ManagerStatus| view.nodes.get(&m.raft_id).is_some_and(|known| known.addr != m.addr);
    let changed: Vec<ManagerStatus> =
        store.local().managers().filter(|(_, m)| is_changed(m)).map(|(_, m)| m.clone()).collect();
    for ManagerStatus { raft_id, addr } in changed {
        tracing::info!(raft_id, addr, "changing a manager's address in the Raft group");
        if let Err(error) = leader.raft.set_addr(raft_id, addr, STEP_TIMEOUT).await {
            tracing::warn!(raft_id, %error, "failed to change a manager's address in the Raft group; retrying");
            tokio::time::sleep(STEP_RETRY_DELAY).await;
        }
    }
}

/// Describes a membership change for the log.
fn describe_step(step: &MembershipChange, view: &RaftView) -> String {
    let name = |raft_id: &u64| match view.nodes.get(raft_id) {
        Some(member) => format!("node {} ({})", member.node_id, member.addr),
        None => format!("the manager with Raft id {raft_id}"),
    };
    match step {
        MembershipChange::TransferLeadership => "transfer leadership".to_owned(),
        MembershipChange::Remove { raft_id } => format!("remove {}", name(raft_id)),
        MembershipChange::AddLearner { raft_id, addr, node_id } => {
            format!("add node {node_id} ({addr}) as a non-voter with Raft id {raft_id}")
        }
        MembershipChange::Promote { raft_id } => format!("make {} a voter", name(raft_id)),
        MembershipChange::ClearManager { node_id } => format!("clear the manager status of node {node_id}"),
    }
}

fn members(view: &RaftView, lagging: BTreeSet<u64>) -> RaftMembers {
    RaftMembers { own_id: view.raft_id, voters: view.voters.clone(), learners: view.learners.clone(), lagging }
}

/// Returns the leader's view of the managers. An unresponsive or stalled voter counts as unreachable.
fn managers(raft: &Raft) -> RaftGroup {
    let (view, unreachable_after) = (raft.view(), raft.config().unreachable_after);
    let id = |raft_id: &u64| view.nodes.get(raft_id).and_then(|m| m.node_id.parse::<NodeId>().ok());
    let reached = |raft_id: &&u64| view.keeps_up(**raft_id, unreachable_after);
    let reachable: BTreeSet<NodeId> = view.voters.iter().filter(reached).filter_map(id).collect();
    let health = raft
        .member_health()
        .iter()
        .filter_map(|(raft_id, member)| Some((id(raft_id)?, manager_health(member))))
        .collect::<BTreeMap<_, _>>();
    RaftGroup { voters: view.voters.iter().filter_map(id).collect(), reachable, health }
}

pub(crate) fn manager_health(member: &raft::MemberHealth) -> ManagerHealth {
    ManagerHealth { sync_latency: member.disk.sync_latency, is_disk_hung: member.disk.is_hung, differs: member.differs }
}

async fn apply_step(
    leader: &LeaderParts,
    store: &LeaderStore,
    term: u64,
    step: &MembershipChange,
) -> Result<(), String> {
    let failed = |e: MembershipError| e.to_string();
    // Raft does not check which term a step was computed in, so a step from an ended term must be rejected here.
    if !leader.raft.view().leads_in(term) {
        return Err(format!("term {term} has ended"));
    }
    match step {
        MembershipChange::TransferLeadership => {
            leader.raft.transfer_leadership(STEP_TIMEOUT).await.map(drop).map_err(failed)
        }
        MembershipChange::Remove { raft_id } => {
            leader.raft.remove_member(*raft_id, STEP_TIMEOUT).await.map(drop).map_err(failed)
        }
        MembershipChange::AddLearner { raft_id, addr, node_id } => {
            let member = Member { addr: addr.clone(), node_id: node_id.to_string() };
            leader.raft.add_learner(*raft_id, member, STEP_TIMEOUT).await.map(drop).map_err(failed)
        }
        MembershipChange::Promote { raft_id } => {
            leader.raft.promote_to_voter(*raft_id, STEP_TIMEOUT).await.map(drop).map_err(failed)
        }
        MembershipChange::ClearManager { node_id } => {
            let now = Timestamp::from_unix(leader.env.clock.unix_now());
            let Some(tx) = clear_manager(&store.local(), node_id, now) else { return Ok(()) };
            store.propose(tx).await.map(drop).map_err(|e| e.to_string())
        }
    }
}
