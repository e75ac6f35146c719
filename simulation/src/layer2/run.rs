//! Runs one seed through its phases (bootstrap, faults, recovery, final writes) and returns the result. IDs such as L1
//! refer to `docs/internals/specification.md`.

use super::faults::{FaultKind, RELIABLE_NETWORK, Scenario, inject_faults, restore_membership};
use super::manager::Manager;
use super::node_removal::{find_task_of_removed_node, remove_node};
use super::partial::{Topology, majority_recovers};
use super::route_dns::SimDns;
use super::runtime::{panic_text, sleep, within};
use super::user::{LABEL, LABEL_VALUES, SERVICE_NAMES, User};
use super::worker::{CrashScope, HEARTBEAT};
use super::world::{Phase, World};
use crate::coverage::Coverage;
use crate::layer3::{Bug, RunOptions};
use crate::rng::SeededRand;
use crate::sim_runtime::SimRuntime;
use crate::trace::{self, Fingerprint};
use control::unmet_dependency;
use invariants::{Violation, check_converged, check_drained, check_node_suitability};
use model::{Cluster, ClusterSpec, Node, NodeSpec, NodeStatus, RebalancePolicy, TaskId, Timestamp, testing};
use openraft_rt::AsyncRuntime as _;
use raft::Role;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Snapshot, Store, StoreClient as _, Transaction};

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long faults and user operations may take to finish after the fault phase.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// L1: how long a healed cluster may take to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// L2, L4, L5, L7: how long the cluster may take to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// L3: how long a new write may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The statistics of a run that passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The fingerprint of the trace.
    pub fingerprint: Fingerprint,
    /// Simulated time.
    pub elapsed: Duration,
    /// The number of user operations.
    pub operations: usize,
    /// The number of commits.
    pub commits: u64,
    /// The number of leader changes.
    pub leader_changes: u64,
    /// The number of faults of each kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// M3: which kinds of control-loop actions occurred during the run.
    pub coverage: Coverage,
}

/// A run that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("at {:.3} s: {}", at.as_secs_f64(), violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub struct Failure {
    /// The simulated time of the failure.
    pub at: Duration,
    /// The violated invariants.
    pub violations: Vec<Violation>,
}

/// Runs one seed and records its trace in [`trace`].
///
/// # Errors
/// Returns the violations if an invariant does not hold or a task panics.
pub fn run(seed: u64, options: RunOptions) -> Result<Summary, Failure> {
    trace::begin(options.print);
    let scenario = Scenario::generate(seed);
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
        SimRuntime::with_seed(seed).block_on(async {
            let world = World::new(seed, scenario, options.bug);
            let outcome = run_phases(&world, seed).await;
            world.shut_down();
            outcome
        })
    }));
    result.unwrap_or_else(|payload| {
        let what = Violation { invariant: "panic", message: panic_text(&*payload) };
        Err(Failure { at: trace::now(), violations: vec![what] })
    })
}

async fn run_phases(world: &Arc<World>, seed: u64) -> Result<Summary, Failure> {
    let scenario = &world.scenario;
    world.event(
        "world",
        format_args!("{} managers, {} workers, {:?}", scenario.managers, scenario.workers, scenario.fault_kinds),
    );
    if within(BOOTSTRAP_TIMEOUT, bootstrap(world)).await.is_none() {
        world.report_panic("the cluster was not initialized in time");
    }
    check_violations(world)?;
    run_fault_phase(world, seed).await?;
    run_recovery_phase(world, seed).await?;
    check_final_writes(world, seed).await?;
    if scenario.managers >= 5 {
        let rand = SeededRand::new(seed, "partial partition");
        majority_recovers(world, Topology::random(&rand), &rand).await?;
    }
    let run_state = world.run_state.lock();
    if let Err(e) = run_state.history.check() {
        let what = vec![Violation { invariant: "S9", message: e.to_string() }];
        return Err(Failure { at: world.elapsed(), violations: what });
    }
    let checker = world.checker.lock();
    Ok(Summary {
        fingerprint: trace::fingerprint(),
        elapsed: world.elapsed(),
        operations: run_state.history.len(),
        commits: checker.commits,
        leader_changes: checker.leader_changes,
        faults: run_state.faults.clone(),
        coverage: checker.coverage.clone(),
    })
}

/// Fails if the checker has found a violation or a task has panicked.
pub(super) fn check_violations(world: &World) -> Result<(), Failure> {
    let panics = world.managers.iter().filter_map(Manager::process).filter_map(|l| l.group.panic());
    let mut what: Vec<Violation> = panics.map(|what| Violation { invariant: "panic", message: what }).collect();
    what.extend_from_slice(world.checker.lock().violations());
    if what.is_empty() { Ok(()) } else { Err(Failure { at: world.elapsed(), violations: what }) }
}

pub(super) fn liveness_failure(world: &World, invariant: &'static str, what: &str) -> Failure {
    let what = Violation { invariant, message: what.to_owned() };
    world.event("judge", format_args!("{what}"));
    Failure { at: world.elapsed(), violations: vec![what] }
}

// --- bootstrap ---

pub(super) async fn bootstrap(world: &Arc<World>) {
    world.net.set_conditions(RELIABLE_NETWORK);
    for manager in &world.managers {
        manager.start(world).await;
    }
    let Some(first) = world.manager(0).process() else { return };
    let initialize = async {
        first.raft.initialize(world.manager(0).member()).await.map_err(|e| e.to_string())?;
        let leads = first.raft.wait_view("leadership", BOOTSTRAP_TIMEOUT, |v| v.role == Role::Leader).await;
        leads.map_err(|e| e.to_string())?;
        for manager in &world.managers[1..] {
            let (id, member) = (manager.raft_id(), manager.member());
            first.raft.add_learner(id, member, BOOTSTRAP_TIMEOUT).await.map_err(|e| e.to_string())?;
            first.raft.promote_to_voter(id, BOOTSTRAP_TIMEOUT).await.map_err(|e| e.to_string())?;
        }
        first.client.propose(initial_objects(world)).await.map_err(|e| e.to_string())
    };
    if let Err(error) = initialize.await {
        return world.report_panic(&format!("failed to initialize the cluster: {error}"));
    }
    for worker in &world.workers {
        worker.start(world);
    }
    loop {
        let state = world.checker.lock().state();
        if nodes_in_wrong_state(world, &state).is_empty() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a transaction that creates the cluster object, the ingress network and a node for each worker.
fn initial_objects(world: &World) -> Transaction {
    let mut tx = Transaction::new(world.wall_time());
    let mut spec = ClusterSpec { heartbeat_period: HEARTBEAT, ..ClusterSpec::default() };
    if world.scenario.rebalance_on_join {
        spec.policy.rebalance = RebalancePolicy::OnJoin;
    }
    if world.dns.is_some() {
        SimDns::enable(&mut spec);
    }
    let cluster = Cluster { spec, ..testing::cluster() };
    let (cluster, ingress) = control::change::network::initial_ingress(&cluster, testing::id(1))
        .expect("the default address pool is large enough");
    tx.create(cluster);
    tx.create(ingress);
    for (n, worker) in world.workers.iter().enumerate() {
        let mut node = Node {
            id: worker.id.clone(),
            spec: NodeSpec {
                labels: [(LABEL.to_owned(), LABEL_VALUES[n % LABEL_VALUES.len()].to_owned())].into(),
                ..NodeSpec::default()
            },
            status: NodeStatus::default(),
            ..testing::node(&worker.name)
        };
        if world.dns.is_some() {
            SimDns::advertise(&mut node, n);
        }
        tx.create(node);
    }
    tx
}

// --- fault phase ---

async fn run_fault_phase(world: &Arc<World>, seed: u64) -> Result<(), Failure> {
    world.net.set_conditions(world.scenario.conditions);
    world.set_phase(Phase::Storm);
    for n in 0..world.scenario.users {
        let rand = SeededRand::new(seed, &format!("user {n}"));
        world.spawn(Arc::new(User { name: format!("u{n}"), rand }).run(world.clone()));
    }
    world.spawn(inject_faults(world.clone(), seed));
    let started = world.elapsed();
    while world.elapsed() - started < world.scenario.fault_duration {
        sleep(POLL_INTERVAL).await;
        check_violations(world)?;
    }
    world.set_phase(Phase::Calm);
    world.net.set_conditions(RELIABLE_NETWORK);
    let started = world.elapsed();
    loop {
        let (active_faults, finished_users) = {
            let run_state = world.run_state.lock();
            (run_state.active_faults, run_state.finished_users)
        };
        if active_faults == 0 && finished_users == world.scenario.users {
            return Ok(());
        }
        if world.elapsed() - started > FINISH_TIMEOUT {
            return Err(liveness_failure(
                world,
                "L3",
                &format!("{active_faults} faults and {} users have not ended", world.scenario.users - finished_users),
            ));
        }
        sleep(POLL_INTERVAL).await;
        check_violations(world)?;
    }
}

// --- recovery phase ---

async fn run_recovery_phase(world: &Arc<World>, seed: u64) -> Result<(), Failure> {
    world.end_task_failures();
    let behavior = world.scenario.disk_behavior(world.bug == Some(Bug::AckBeforeSync));
    for manager in &world.managers {
        manager.disk.configure(|m| (m.sync_min, m.sync_max) = (behavior.sync_min, behavior.sync_max));
        if manager.process().is_none() {
            manager.start(world).await;
        }
    }
    for (n, worker) in world.workers.iter().enumerate() {
        if n < world.scenario.permanently_down {
            let _was_running = worker.crash(world, CrashScope::Containers);
        } else {
            worker.restart(world);
        }
    }
    world.run_state.lock().active_faults += 1;
    world.spawn(restore_membership(world.clone(), seed));
    wait_for_convergence(world).await?;
    if let Some(lost) = world.workers[..world.scenario.permanently_down].first() {
        let removed = remove_node(world, lost.id.clone()).await;
        removed.map_err(|error| liveness_failure(world, "L3", &format!("the removal of {}: {error}", lost.name)))?;
        wait_for_convergence(world).await?;
    }
    Ok(())
}

async fn wait_for_convergence(world: &World) -> Result<(), Failure> {
    let started = world.elapsed();
    loop {
        sleep(POLL_INTERVAL).await;
        check_violations(world)?;
        let waited = world.elapsed() - started;
        if world.leader().is_none() && waited > ELECTION_TIMEOUT {
            return Err(liveness_failure(world, "L1", "there is no leader"));
        }
        match first_unmet_condition(world) {
            None => return Ok(()),
            Some((invariant, what)) if waited > CONVERGENCE_TIMEOUT => {
                return Err(liveness_failure(world, invariant, &what));
            }
            Some(_) => {}
        }
    }
}

/// Returns the first convergence condition that does not hold yet.
// Promise: L1, L2, L4, L7
fn first_unmet_condition(world: &World) -> Option<(&'static str, String)> {
    let Some(leader) = world.leader() else { return Some(("L1", "there is no leader".into())) };
    if world.run_state.lock().active_faults > 0 {
        return Some(("L2", "not all managers have rejoined the Raft group".into()));
    }
    let state = world.manager(leader).process()?.store.snapshot();
    let wrong = nodes_in_wrong_state(world, &state);
    if !wrong.is_empty() {
        return Some(("L7", format!("these nodes have the wrong status: {wrong:?}")));
    }
    if let Err(all) = check_converged(&state)
        && let Some(first) = all.iter().find(|u| !u.explained)
    {
        return Some(("L4", first.to_string()));
    }
    if let Some(idle) = state.services().find(|s| s.progress.waits.is_some() && unmet_dependency(&state, s).is_none()) {
        return Some(("L4", format!("service {} still waits although its dependencies are met", idle.spec.name)));
    }
    if let Some(misplaced) = find_misplaced_task(&state) {
        return Some((misplaced.invariant, misplaced.message));
    }
    if let Some(what) = find_task_of_removed_node(&state) {
        return Some(("node-lost", what));
    }
    if let Some(what) = find_orphan(world, &state) {
        return Some(("S29", what));
    }
    if let Some(what) = world.dns.as_ref().and_then(|dns| dns.divergence(&state)) {
        return Some(("dns-converged", what));
    }
    // Every manager must have the same state as the leader (S4, L2).
    let states = world.managers.iter().map(|m| m.process().map(|l| l.store.snapshot()));
    for (manager, other) in world.managers.iter().zip(states) {
        let same = other.is_some_and(|o| o.index() == state.index() && Store::encode(&o) == Store::encode(&state));
        if !same {
            return Some(("L2", format!("{} is not in the leader's state", manager.name)));
        }
    }
    None
}

fn nodes_in_wrong_state(world: &World, state: &Snapshot) -> Vec<String> {
    let removed = state.cluster().map_or(0, |cluster| cluster.removed_nodes.len());
    if state.nodes().len() + removed < world.workers.len() {
        return vec!["all".into()];
    }
    let gone: BTreeSet<_> = world.workers.iter().filter(|w| w.down_since().is_some()).map(|w| w.id.clone()).collect();
    let checker = world.checker.lock();
    checker.nodes_in_wrong_state(state, |id| gone.contains(id)).into_iter().map(|id| world.name_of(id)).collect()
}

/// Finds a task on a drained or otherwise unsuitable node (S18). Allows no grace period.
fn find_misplaced_task(state: &Snapshot) -> Option<Violation> {
    let end_of_time = Timestamp(u64::MAX);
    let mut found = check_drained(state, end_of_time, Duration::ZERO, &BTreeMap::new());
    found.extend(check_node_suitability(state, end_of_time, Duration::ZERO));
    found.into_iter().next()
}

/// Finds a running container whose task has been removed or should have stopped.
fn find_orphan(world: &World, state: &Snapshot) -> Option<String> {
    let wanted = |id: &TaskId| state.task(id).is_some_and(|t| t.should_run());
    let alive = world.workers.iter().filter(|w| w.down_since().is_none());
    alive
        .flat_map(|w| w.running_tasks().into_iter().map(move |t| (w, t)))
        .find(|(_, t)| !wanted(t))
        .map(|(w, t)| format!("{} runs task {t}, which should have stopped", w.name))
}

/// Checks that a write through every manager is acknowledged (L3). Then reads every service, so that the
/// linearizability check covers the final state.
// Promise: L3
async fn check_final_writes(world: &Arc<World>, seed: u64) -> Result<(), Failure> {
    for (n, manager) in world.managers.iter().enumerate() {
        let Some(process) = manager.process() else { continue };
        let written = process
            .run(|process| async move { write_cluster_label(&process.client.current().await, &process, n).await });
        match within(WRITE_TIMEOUT, written).await {
            Some(Some(Ok(()))) => {}
            outcome => {
                return Err(liveness_failure(world, "L3", &format!("a write through {}: {outcome:?}", manager.name)));
            }
        }
        check_violations(world)?;
    }
    let user = User { name: "last".into(), rand: SeededRand::new(seed, "last") };
    for name in SERVICE_NAMES {
        let _recorded = user.read(world, name).await;
    }
    check_violations(world)
}

/// Makes a test write through `process`: sets a label of the cluster object to `n`.
pub(super) async fn write_cluster_label(
    current: &Result<Snapshot, store::ReadError>,
    process: &super::manager::ManagerProcess,
    n: usize,
) -> Result<(), String> {
    let current = current.as_ref().map_err(ToString::to_string)?;
    let mut cluster = Cluster::clone(current.cluster().ok_or("the cluster object is gone")?);
    cluster.spec.labels.insert("fresh".into(), n.to_string());
    let mut tx = Transaction::new(Timestamp::default());
    tx.changes.push(Change::Put(cluster.into()));
    process.client.propose(tx).await.map(drop).map_err(|e| e.to_string())
}
