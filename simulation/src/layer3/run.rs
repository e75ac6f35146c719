//! Runs one simulation of a cluster of complete nodes. A seed determines the cluster's size, the workloads and the
//! faults. The run creates the cluster, injects faults, repairs them and waits for convergence. Safety invariants are
//! checked after every step. IDs such as L3 name invariants in `docs/internals/specification.md`.

use super::bugs::Bug;
use super::checker::{ActiveFaults, Checker};
use super::clock::{EPOCH, set_elapsed};
use super::drills::{self, DRILL_SEEDS, DrillChecker, DrillUser};
use super::encryption::{self, ENCRYPTION_SEEDS, EncryptionChecker};
use super::faults::{FaultInjector, FaultKind, NORMAL_LATENCY};
use super::host::SimHost;
use super::http::{ApiResponse, send_request};
use super::image_user::ImageUser;
use super::intruder::Intruder;
use super::network_user::NetworkUser;
use super::operator::{Operator, OperatorPlan};
use super::release_checker::ReleaseChecker;
use super::release_user::ReleaseUser;
use super::secret_user::SecretUser;
use super::stack_copies::{COPY_SEEDS, CopyChecker, CopyUser};
use super::user::{Phase, RunState, User, bootstrap};
use super::volume_checker::VolumeChecker;
use super::volume_user::VolumeUser;
use super::workload_coverage::{RETURN_SEEDS, WorkloadCoverage, WorkloadEvent};
use crate::event;
use crate::rng::SeededRand;
use crate::trace::{self, Fingerprint};
use engine::embedded::BackupStorage;
use invariants::Violation;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use turmoil::Sim;

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit for recovery after the last fault. By then, the simulated users must have finished and the cluster
/// must have converged. The limit covers restart delays, timeouts of half-open connections after a partition, and a
/// hung engine call. The hung call is the longest single wait, at 15 s.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the cluster must stay converged.
const STABLE_PERIOD: Duration = Duration::from_secs(2);
/// How long the final writes and reads may take.
const FINAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between runs of the expensive checks.
const FULL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which each database container writes, in milliseconds.
const WRITE_INTERVAL_MS: u128 = 50;
/// One of every `RELEASE_SEEDS` runs tests autoscaling and canary deployments. Such a run takes longer, because it
/// waits for the services to scale down.
const RELEASE_SEEDS: u64 = 4;
/// About how long the first releases of such a run take. Its faults end that much earlier.
const FIRST_RELEASES_TIME: Duration = Duration::from_secs(2);

/// The options for a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct RunOptions {
    /// Whether to print the trace.
    pub print: bool,
    /// The bug to inject, if any.
    pub bug: Option<Bug>,
}

/// The statistics of a run that passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The fingerprint of the trace.
    pub fingerprint: Fingerprint,
    /// Simulated time.
    pub elapsed: Duration,
    /// The number of user operations.
    pub operations: usize,
    /// The number of leader changes.
    pub leader_changes: u64,
    /// The number of times that a node was marked down while its daemon was running, as in a partition.
    pub running_marked_down: usize,
    /// The number of faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How often each workload event, such as a volume move, occurred.
    pub coverage: WorkloadCoverage,
}

/// The reason why a run failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A safety invariant was violated.
    #[error("at {:.3} s: {}", at.as_secs_f64(), violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Safety {
        /// The violated invariants.
        violations: Vec<Violation>,
        /// The simulated time of the failure.
        at: Duration,
    },
    /// A liveness property did not hold in time.
    #[error("at {:.3} s, {} s after the last fault: {}", at.as_secs_f64(), after.as_secs(), problems.join("; "))]
    Liveness {
        /// The conditions that were not met.
        problems: Vec<String>,
        /// The simulated time of the failure.
        at: Duration,
        /// How long the phase had lasted.
        after: Duration,
    },
    /// The users' history is not linearizable.
    #[error(transparent)]
    History(#[from] crate::history::NotLinearizable),
    /// The simulation itself failed.
    #[error("the simulation failed: {0}")]
    Simulator(String),
}

/// The parameters of a run, derived from its seed.
struct Scenario {
    managers: usize,
    workers: usize,
    users: usize,
    fault_duration: Duration,
    forces_return: bool,
    stay_down: BTreeSet<usize>,
    plan: OperatorPlan,
}

// === impl Scenario ===

impl Scenario {
    fn generate(seed: u64, bug: Option<Bug>) -> Scenario {
        let rand = SeededRand::new(seed, "shape");
        let managers = if rand.chance(150) { 1 } else { 3 };
        let workers = rand.between(if managers == 1 { 2 } else { 1 }, 2) as usize;
        let mut stay_down = BTreeSet::new();
        if rand.chance(400) {
            // Pick the host that stays down. It can be a manager only if there are three managers, so that a quorum
            // remains.
            let first = if managers == 3 { 0 } else { 1 };
            stay_down.insert(rand.between(first, (managers + workers - 1) as u64) as usize);
        }
        let (users, duration) = (rand.between(2, 3) as usize, rand.millis(15_000, 35_000));
        let duration = if seed.is_multiple_of(RELEASE_SEEDS) { duration - FIRST_RELEASES_TIME } else { duration };
        // Two of the three managers must remain. If one manager stays down permanently, do not demote another.
        let spare = managers == 3 && stay_down.iter().all(|i| *i >= managers);
        let demoted = (spare && rand.chance(300)).then(|| rand.between(0, 2) as usize);
        let remove_node = rand.chance(500) || bug == Some(Bug::AcceptRemoved);
        let plan = OperatorPlan {
            demoted,
            removed: remove_node.then_some(managers + workers),
            rotates_root: rand.chance(350),
            rotates_gossip: rand.chance(350),
        };
        let forces_return = seed % RETURN_SEEDS == RETURN_SEEDS - 1;
        Scenario { managers, workers, users, fault_duration: duration, forces_return, stay_down, plan }
    }

    /// Returns the number of hosts, including the extra worker that the operator removes in some runs.
    fn host_count(&self) -> usize {
        self.managers + self.workers + usize::from(self.plan.removed.is_some())
    }
}

// === the run ===

/// All state of a run except turmoil's network.
struct SimRun {
    hosts: Vec<Arc<SimHost>>,
    scenario: Scenario,
    run_state: Arc<Mutex<RunState>>,
    injector: FaultInjector,
    checker: Checker,
    volumes: VolumeChecker,
    copies: CopyChecker,
    releases: ReleaseChecker,
    drills: DrillChecker,
    encryption: EncryptionChecker,
    images: Arc<ImageUser>,
    phase_started: Duration,
    settled_since: Option<Duration>,
    last_full_check: Duration,
    /// The violations that the attacker has found.
    intruder_violations: Arc<Mutex<Vec<Violation>>>,
}

/// Seeds the process, starts the trace, and returns a network without hosts.
pub(super) fn begin_simulation<'a>(seed: u64, print: bool, tick: Duration) -> Sim<'a> {
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(Duration::ZERO);
    turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(SystemTime::UNIX_EPOCH + EPOCH)
        .simulation_duration(Duration::from_secs(3600))
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(NORMAL_LATENCY)
        .tcp_capacity(65_536)
        .udp_capacity(4096)
        .enable_random_order()
        .tick_duration(tick)
        .build()
}

/// Runs one seed. Call this at most once per process.
///
/// # Errors
/// Returns the violated property. The trace shows the events that led to it.
pub fn run(seed: u64, options: RunOptions) -> Result<Summary, Failure> {
    let mut sim = begin_simulation(seed, options.print, Duration::from_millis(1));
    let mut run = SimRun::new(seed, options, &mut sim);
    let outcome = run.drive(&mut sim);
    let mut coverage = run.volumes.coverage().clone();
    let returns = coverage.occurrences(WorkloadEvent::Return);
    coverage.count(WorkloadEvent::UnforcedReturn, returns > u64::from(run.scenario.forces_return));
    (0..run.images.checked_pushes()).for_each(|_| coverage.count(WorkloadEvent::ImagePush, true));
    run.checker.events.iter().chain(&run.releases.events).for_each(|event| coverage.count(*event, true));
    run.drills.events.iter().for_each(|event| coverage.count(*event, true));
    let summary = Summary {
        fingerprint: trace::fingerprint(),
        elapsed: sim.elapsed(),
        operations: run.run_state.lock().history.len(),
        leader_changes: run.checker.leader_changes(),
        running_marked_down: run.checker.running_marked_down(),
        faults: run.injector.counts().iter().map(|(k, n)| (*k, *n)).collect(),
        coverage,
    };
    outcome.map(|()| summary)
}

impl SimRun {
    fn new(seed: u64, options: RunOptions, sim: &mut Sim<'_>) -> SimRun {
        let scenario = Scenario::generate(seed, options.bug);
        let bugs = options.bug.map(Bug::switches).unwrap_or_default();
        let run_state: Arc<Mutex<RunState>> = Arc::default();
        let backups = BackupStorage::default();
        let mut hosts = Vec::new();
        for n in 1..=scenario.host_count() {
            let name = format!("n{n}");
            let ip = sim.lookup(name.as_str());
            let host = SimHost::new(seed, &name, ip, bugs);
            host.engine.set_backup_storage(backups.clone());
            if options.bug == Some(Bug::AckBeforeSync) {
                host.disk.acknowledge_before_sync();
            }
            let daemon_host = host.clone();
            sim.host(name.as_str(), move || daemon_host.clone().run_daemon());
            hosts.push(host);
        }
        let ips: Vec<IpAddr> = hosts.iter().map(|m| m.ip).collect();
        for n in 1..=scenario.users {
            let name = format!("u{n}");
            let user = User {
                rand: SeededRand::new(seed, &name),
                name: name.clone(),
                managers: ips[..scenario.managers].to_vec(),
                run_state: run_state.clone(),
            };
            sim.client(name.as_str(), user.run());
        }
        let volume_user = Arc::new(VolumeUser {
            rand: SeededRand::new(seed, "dba"),
            hosts: hosts.clone(),
            managers: ips[..scenario.managers].to_vec(),
            backups: backups.clone(),
            forces_return: scenario.forces_return,
            run_state: run_state.clone(),
        });
        sim.client("dba", volume_user.clone().run());
        let release_user = seed.is_multiple_of(RELEASE_SEEDS).then(|| {
            let (rand, managers) = (SeededRand::new(seed, "releaser"), hosts[..scenario.managers].to_vec());
            Arc::new(ReleaseUser { rand, managers, run_state: run_state.clone() })
        });
        if let Some(user) = &release_user {
            sim.client("releaser", user.clone().run());
        }
        sim.client("setup", set_up(ips.clone(), scenario.managers, volume_user, release_user, run_state.clone()));
        let operator = Operator {
            rand: SeededRand::new(seed, "operator"),
            plan: scenario.plan,
            hosts: hosts.clone(),
            managers: ips[..scenario.managers].to_vec(),
            run_state: run_state.clone(),
        };
        sim.client("operator", operator.run());
        let secret_user = SecretUser {
            rand: SeededRand::new(seed, "keeper"),
            managers: ips[..scenario.managers].to_vec(),
            run_state: run_state.clone(),
        };
        sim.client("keeper", secret_user.run());
        if seed % DRILL_SEEDS == DRILL_SEEDS - 1 {
            let (rand, managers) = (SeededRand::new(seed, "driller"), ips[..scenario.managers].to_vec());
            sim.client("driller", DrillUser { rand, managers, run_state: run_state.clone() }.run());
        }
        let network_user = NetworkUser {
            rand: SeededRand::new(seed, "fitter"),
            managers: ips[..scenario.managers].to_vec(),
            run_state: run_state.clone(),
        };
        sim.client("fitter", network_user.run());
        if seed % ENCRYPTION_SEEDS == ENCRYPTION_SEEDS - 1 || options.bug == Some(Bug::SkipEncryptionStages) {
            let (rand, managers) = (SeededRand::new(seed, "encrypter"), ips[..scenario.managers].to_vec());
            sim.client("encrypter", encryption::toggle(rand, managers, run_state.clone()));
        }
        if seed % COPY_SEEDS == 1 {
            let (rand, managers) = (SeededRand::new(seed, "copier"), ips[..scenario.managers].to_vec());
            sim.client("copier", CopyUser { rand, managers, run_state: run_state.clone() }.run());
        }
        let images = Arc::new(ImageUser {
            rand: SeededRand::new(seed, "pusher"),
            managers: hosts[..scenario.managers].to_vec(),
            run_state: run_state.clone(),
            pushes: Mutex::default(),
        });
        sim.client("pusher", images.clone().run());
        let intruder_violations: Arc<Mutex<Vec<Violation>>> = Arc::default();
        let intruder = Intruder {
            rand: SeededRand::new(seed, "intruder"),
            ip: sim.lookup("intruder"),
            hosts: hosts.clone(),
            run_state: run_state.clone(),
            violations: intruder_violations.clone(),
        };
        sim.client("intruder", intruder.run());
        let kinds = options.bug.map_or(&[][..], Bug::exposing_faults);
        let mut injector = FaultInjector::new(seed, hosts.clone(), scenario.managers, kinds);
        if scenario.plan.removed.is_some() || scenario.plan.demoted.is_some() {
            // `BigCut` separates most nodes from a majority of the managers. It uses the initial numbers of nodes and
            // managers, which are wrong after a removal or demotion.
            injector.disable(FaultKind::BigCut);
        }
        event!(
            "world",
            "seed {seed}: {} managers, {} workers, {} users, faults {:?}",
            scenario.managers,
            scenario.workers,
            scenario.users,
            injector.kinds()
        );
        let checker = Checker::new(hosts.clone());
        SimRun {
            copies: CopyChecker::default(),
            volumes: VolumeChecker::new(seed, hosts.clone(), backups),
            releases: ReleaseChecker::default(),
            drills: DrillChecker::default(),
            encryption: EncryptionChecker::default(),
            images,
            hosts,
            scenario,
            run_state,
            injector,
            checker,
            phase_started: Duration::ZERO,
            settled_since: None,
            last_full_check: Duration::ZERO,
            intruder_violations,
        }
    }

    fn drive(&mut self, sim: &mut Sim<'_>) -> Result<(), Failure> {
        loop {
            let now = sim.elapsed();
            set_elapsed(now);
            let phase = self.run_state.lock().phase;
            match phase {
                Phase::Bootstrap => self.check_deadline(now, BOOTSTRAP_TIMEOUT, || {
                    vec!["L3: the cluster did not bootstrap in time".into()]
                })?,
                Phase::Faults => self.step_fault_phase(sim, now),
                Phase::Recovery => self.step_recovery_phase(now)?,
                Phase::FinalChecks => {
                    self.check_deadline(now, FINAL_TIMEOUT, || vec!["L3: the final writes and reads timed out".into()])?
                }
                Phase::Done => {}
            }
            let finished = sim.step().map_err(|e| Failure::Simulator(e.to_string()))?;
            self.check_safety(now)?;
            if self.run_state.lock().phase != phase {
                self.phase_started = now;
            }
            if finished {
                break;
            }
        }
        event!("world", "the run is complete");
        self.run_state.lock().history.check()?;
        Ok(())
    }

    fn step_fault_phase(&mut self, sim: &mut Sim<'_>, now: Duration) {
        if now < self.phase_started + self.scenario.fault_duration {
            self.injector.tick(sim, now);
            return;
        }
        self.injector.repair_all(sim, &self.scenario.stay_down);
        self.run_state.lock().phase = Phase::Recovery;
    }

    fn step_recovery_phase(&mut self, now: Duration) -> Result<(), Failure> {
        if !now.as_millis().is_multiple_of(100) {
            return Ok(());
        }
        let removed = self.run_state.lock().removed.clone();
        let mut unsettled = self.checker.unmet_conditions(&self.scenario.stay_down, &removed);
        unsettled.extend(self.volumes.unmet_conditions(&self.checker.state(), &self.scenario.stay_down));
        unsettled.extend(self.releases.unmet_conditions());
        unsettled.extend(drills::unmet_conditions(&self.checker.state()));
        unsettled.extend(encryption::unmet_condition(&self.checker.state()));
        let down = &self.scenario.stay_down;
        unsettled.extend(self.copies.unmet_conditions(&self.checker.state(), &self.hosts, down, &removed));
        if !self.run_state.lock().operator_is_done {
            unsettled.push("L3: the operator is still waiting for responses".into());
        }
        if self.run_state.lock().finished_users < self.scenario.users {
            unsettled.push("L3: users are still waiting for responses".into());
        }
        if !unsettled.is_empty() {
            self.settled_since = None;
            return self.check_deadline(now, CONVERGENCE_TIMEOUT, || unsettled);
        }
        let since = *self.settled_since.get_or_insert(now);
        if now >= since + STABLE_PERIOD {
            event!("world", "the cluster has converged");
            self.run_state.lock().phase = Phase::FinalChecks;
        }
        Ok(())
    }

    fn check_deadline(
        &self,
        now: Duration,
        bound: Duration,
        describe: impl FnOnce() -> Vec<String>,
    ) -> Result<(), Failure> {
        let after = now.saturating_sub(self.phase_started);
        if after <= bound { Ok(()) } else { Err(Failure::Liveness { problems: describe(), at: now, after }) }
    }

    fn check_safety(&mut self, now: Duration) -> Result<(), Failure> {
        let injector = &self.injector;
        let faults = ActiveFaults { down: injector.down(), big_cut: injector.big_cut(), reach: injector.reach(), now };
        let mut found = self.checker.check_step(&faults);
        found.append(&mut self.intruder_violations.lock());
        found.extend(self.encryption.step(&self.checker.state(), &self.hosts));
        if now.as_millis().is_multiple_of(WRITE_INTERVAL_MS) {
            found.extend(self.drills.step(&self.checker.state(), self.checker.leader_changes()));
            self.releases.step(self.checker.state(), self.checker.leader_changes());
            found.extend(self.copies.step(&self.checker.state()));
            found.extend(self.volumes.step(&self.checker.state(), self.checker.leader_changes()));
        }
        let is_full = now >= self.last_full_check + FULL_CHECK_INTERVAL;
        found.extend(self.images.check(&self.checker.state(), is_full));
        if is_full {
            self.last_full_check = now;
            found.extend(self.checker.check_full());
            assert_eq!(self.hosts.len(), self.scenario.host_count());
        }
        if found.is_empty() { Ok(()) } else { Err(Failure::Safety { violations: found, at: now }) }
    }
}

/// Creates the cluster and the database, and checks at the end of the run that the cluster accepts a write.
// Promise: L3
async fn set_up(
    ips: Vec<IpAddr>,
    managers: usize,
    volume_user: Arc<VolumeUser>,
    release_user: Option<Arc<ReleaseUser>>,
    run_state: Arc<Mutex<RunState>>,
) -> turmoil::Result {
    bootstrap(ips[0], &ips[1..managers], &ips[managers..]).await?;
    event!("setup", "the cluster is ready");
    volume_user.set_up().await?;
    if let Some(user) = release_user {
        user.set_up().await?;
    }
    run_state.lock().phase = Phase::Faults;
    while run_state.lock().phase < Phase::FinalChecks {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let spec = serde_json::json!({
        "Name": "fresh",
        "TaskTemplate": { "ContainerSpec": { "Image": "web:1" } },
        "Mode": { "Replicated": { "Replicas": 1 } },
    });
    // One manager may be down permanently, so try the others.
    for ip in ips[..managers].iter().cycle().take(3 * managers) {
        let response = send_request(*ip, ::http::Method::POST, "/v1.44/services/create", Some(&spec)).await;
        event!("setup", "final write at {ip}: {}", response.message());
        if matches!(&response, ApiResponse::Received(status, _) if status.is_success()) {
            run_state.lock().phase = Phase::Done;
            return Ok(());
        }
    }
    Err("L3: no manager accepts a write although all faults are repaired".into())
}
