//! A scenario in which users deploy good and bad releases of one stack concurrently, while their commands and the
//! leader are killed. It is separate from the main run, whose faults end before a few deployments could be judged.

use super::checker::{ActiveFaults, Checker};
use super::clock::set_elapsed;
use super::deployment_user::{DeploymentUser, SharedState};
use super::faults::{FaultInjector, FaultKind};
use super::host::SimHost;
use super::run::{Failure, Summary, begin_simulation};
use super::stack_data::StackDataChecker;
use super::user::{Phase, bootstrap_with_spec};
use super::workload_coverage::WorkloadEvent;
use crate::rng::SeededRand;
use crate::trace;
use model::RolloutState;
use node::InjectedBugs;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

const MANAGERS: usize = 3;
const USERS: usize = 2;
const TICK: Duration = Duration::from_millis(5);
const DATA_CHECK_INTERVAL_MS: u128 = 250;
const FAULT_DURATION: Duration = Duration::from_secs(120);
/// Runs with an odd seed also have these faults on any node, for [`RANDOM_FAULT_DURATION`].
const RANDOM_FAULTS: [FaultKind; 5] =
    [FaultKind::Kill, FaultKind::Power, FaultKind::Partition, FaultKind::Latency, FaultKind::SlowDisk];
const RANDOM_FAULT_DURATION: Duration = Duration::from_secs(30);
/// The time limit for the first deployment, and for recovery. It covers a last command, its deployment and a rollback.
const PHASE_TIMEOUT: Duration = Duration::from_secs(180);

/// All state of a run except turmoil's network.
struct DeploymentRun {
    rand: SeededRand,
    shared: Arc<Mutex<SharedState>>,
    injector: FaultInjector,
    checker: Checker,
    data: StackDataChecker,
    has_random_faults: bool,
    /// The number of commit requests and the state of the deployment in the previous step.
    progress: (u64, Option<RolloutState>),
    /// The times at which the leader is killed.
    kills: BTreeSet<Duration>,
}

/// Runs the deployment scenario. Call this at most once per process.
///
/// # Errors
/// Returns the violated property.
pub fn run_deployment_scenario(seed: u64, print: bool) -> Result<Summary, Failure> {
    seams::run_blocking_work_inline();
    let mut sim = begin_simulation(seed, print, TICK);
    let mut run = DeploymentRun::new(seed, &mut sim);
    run.drive(&mut sim)?;
    let mut shared = run.shared.lock();
    run.checker.events.iter().for_each(|event| shared.coverage.count(*event, true));
    Ok(Summary {
        fingerprint: trace::fingerprint(),
        elapsed: sim.elapsed(),
        operations: shared.commits as usize,
        leader_changes: run.checker.leader_changes(),
        running_marked_down: run.checker.running_marked_down(),
        faults: run.injector.counts().clone().into_iter().collect(),
        coverage: shared.coverage.clone(),
    })
}

impl DeploymentRun {
    fn new(seed: u64, sim: &mut Sim<'_>) -> DeploymentRun {
        let mut hosts = Vec::new();
        for name in (1..=MANAGERS).map(|n| format!("n{n}")) {
            let host = SimHost::new(seed, &name, sim.lookup(name.as_str()), InjectedBugs::default());
            hosts.push(host.clone());
            sim.host(name.as_str(), move || host.clone().run_daemon());
        }
        let shared: Arc<Mutex<SharedState>> = Arc::default();
        let user = |name: &str| DeploymentUser {
            name: name.to_owned(),
            rand: SeededRand::new(seed, name),
            managers: hosts.iter().map(|host| host.ip).collect(),
            shared: shared.clone(),
        };
        let first = user("setup");
        sim.client("setup", async move {
            let spec = serde_json::json!({ "Labels": { "swarmlite.route.nodes": "managers" } });
            bootstrap_with_spec(Some(spec), first.managers[0], &first.managers[1..], &[]).await?;
            Ok(first.set_up().await?)
        });
        for name in (1..=USERS).map(|n| format!("u{n}")) {
            sim.client(name.as_str(), user(&name).run());
        }
        DeploymentRun {
            rand: SeededRand::new(seed, "leader kills"),
            shared,
            injector: FaultInjector::new(seed, hosts.clone(), MANAGERS, &RANDOM_FAULTS),
            data: StackDataChecker::new(hosts.clone(), seed as usize % MANAGERS),
            checker: Checker::new(hosts),
            has_random_faults: !seed.is_multiple_of(2),
            progress: (0, None),
            kills: BTreeSet::new(),
        }
    }

    fn drive(&mut self, sim: &mut Sim<'_>) -> Result<(), Failure> {
        self.wait_for(sim, |checker, _| match checker.deployments.latest() {
            Some(RolloutState::Succeeded) => Vec::new(),
            other => vec![format!("the first deployment is {other:?}")],
        })?;
        self.shared.lock().phase = Phase::Faults;
        let start = sim.elapsed();
        while sim.elapsed() < start + FAULT_DURATION {
            let now = sim.elapsed();
            if self.has_random_faults && now < start + RANDOM_FAULT_DURATION {
                self.injector.tick(sim, now);
            }
            self.injector.repair_due(sim, now);
            self.kill_leader_if_due(sim, now);
            self.step(sim)?;
        }
        self.injector.repair_all(sim, &BTreeSet::new());
        self.shared.lock().phase = Phase::Recovery;
        self.wait_for(sim, |checker, users_are_done| {
            let mut unmet = checker.deployments.unmet_conditions(&checker.state());
            unmet.extend(checker.unmet_conditions(&BTreeSet::new(), &BTreeSet::new()));
            unmet.extend((!users_are_done).then(|| "L3: users are still waiting for responses".into()));
            unmet
        })
    }

    /// Kills the leader soon after some of the commit requests and decisions. Random times would rarely hit those.
    fn kill_leader_if_due(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let (commits, state) = (self.shared.lock().commits, self.checker.deployments.latest());
        let is_rolling_back = state == Some(RolloutState::RollingBack);
        let has_progressed = std::mem::replace(&mut self.progress, (commits, state)) != (commits, state);
        if has_progressed && self.rand.chance(if is_rolling_back { 500 } else { 200 }) {
            self.kills.insert(now + self.rand.millis(0, if self.rand.chance(600) { 60 } else { 8000 }));
        }
        let is_due = self.kills.first().is_some_and(|at| *at <= now) && self.kills.pop_first().is_some();
        if is_due && let Some(leader) = self.checker.leader() {
            self.injector.kill(sim, now, leader);
            let coverage = &mut self.shared.lock().coverage;
            coverage.count(WorkloadEvent::LeaderKilledDuringDeployment, state == Some(RolloutState::InProgress));
            coverage.count(WorkloadEvent::LeaderKilledDuringRollback, is_rolling_back);
        }
    }

    /// Runs until `unmet` returns nothing. Its second argument tells whether all users have finished.
    fn wait_for(&mut self, sim: &mut Sim<'_>, unmet: fn(&Checker, bool) -> Vec<String>) -> Result<(), Failure> {
        let deadline = sim.elapsed() + PHASE_TIMEOUT;
        loop {
            let (users_are_done, now) = (self.step(sim)?, sim.elapsed());
            if !now.as_millis().is_multiple_of(500) {
                continue;
            }
            let problems = unmet(&self.checker, users_are_done);
            if problems.is_empty() {
                return Ok(());
            }
            if now >= deadline {
                return Err(Failure::Liveness { problems, at: now, after: PHASE_TIMEOUT });
            }
        }
    }

    /// Runs and checks one step. Returns whether all users have finished.
    fn step(&mut self, sim: &mut Sim<'_>) -> Result<bool, Failure> {
        let now = sim.elapsed();
        set_elapsed(now);
        let users_are_done = sim.step().map_err(|error| Failure::Simulator(error.to_string()))?;
        let faults = ActiveFaults { down: self.injector.down(), big_cut: None, reach: self.injector.reach(), now };
        let mut violations = self.checker.check_step(&faults);
        if now.as_millis().is_multiple_of(DATA_CHECK_INTERVAL_MS) {
            violations.extend(self.data.step(&mut self.shared.lock().coverage));
        }
        if violations.is_empty() { Ok(users_are_done) } else { Err(Failure::Safety { violations, at: now }) }
    }
}
