//! A scenario in which managers are starved of CPU time. The managers stall in turn, and the cluster must still keep a
//! leader.

use super::faults::{RELIABLE_NETWORK, Scenario};
use super::manager::ManagerProcess;
use super::net::Addr;
use super::run::{Failure, bootstrap, check_violations, write_cluster_label};
use super::runtime::{TaskGroup, sleep, within};
use super::world::{Phase, World};
use crate::sim_runtime::SimRuntime;
use crate::trace;
use openraft_rt::AsyncRuntime as _;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

/// The pattern in which managers on an overloaded host stall.
#[derive(Debug, Clone, Copy)]
pub struct StallSchedule {
    /// How long each manager stalls in each period.
    pub stall: Duration,
    /// The time between the starts of two stalls of one manager.
    pub period: Duration,
}

/// The results of one client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientStats {
    /// The number of acknowledged writes.
    pub writes: u32,
    /// The longest time without an acknowledgement.
    pub longest_gap: Duration,
    /// The number of leader changes during the stalls.
    pub leader_changes: u64,
    /// The latency of a write after the stalls have ended.
    pub latency_after: Duration,
}

// === impl StallSchedule ===

impl StallSchedule {
    /// Stalls one manager once per period, starting after `offset`.
    async fn stall_repeatedly(self, group: &TaskGroup, offset: Duration, duration: Duration) {
        sleep(offset).await;
        let rounds = duration.as_millis() / self.period.as_millis().max(1);
        for _ in 0..rounds {
            group.pause();
            sleep(self.stall).await;
            group.resume();
            sleep(self.period - self.stall).await;
        }
    }

    /// Stalls all managers, with their stalls spread evenly over the period.
    async fn apply(self, processes: &[Arc<ManagerProcess>], duration: Duration) {
        let share = self.period / u32::try_from(processes.len()).unwrap_or(1).max(1);
        let stalls = processes
            .iter()
            .zip(1_u32..)
            .map(|(process, n)| self.stall_repeatedly(&process.group, share * n, duration));
        futures::future::join_all(stalls).await;
    }
}

/// Stalls three managers in turn while a client writes through each of them.
pub fn run(seed: u64, schedule: StallSchedule, duration: Duration) -> Result<Vec<ClientStats>, Failure> {
    trace::begin(false);
    let scenario = Scenario {
        managers: 3,
        fault_kinds: Vec::new(),
        conditions: RELIABLE_NETWORK,
        permanently_down: 0,
        ..Scenario::generate(seed)
    };
    SimRuntime::with_seed(seed).block_on(async {
        let world = World::new(seed, scenario, None);
        let stats = run_scenario(&world, schedule, duration).await;
        world.shut_down();
        stats
    })
}

async fn run_scenario(
    world: &Arc<World>,
    schedule: StallSchedule,
    duration: Duration,
) -> Result<Vec<ClientStats>, Failure> {
    if within(BOOTSTRAP_TIMEOUT, bootstrap(world)).await.is_none() {
        world.report_panic("the cluster was not initialized in time");
    }
    check_violations(world)?;
    world.set_phase(Phase::Storm);
    let processes: Vec<Arc<ManagerProcess>> = world.managers.iter().filter_map(|m| m.process()).collect();
    let leaders = world.checker.lock().leader_changes;
    let until = world.elapsed() + duration;
    let clients = futures::future::join_all((0..processes.len()).map(|n| run_client(world, &processes[n], n, until)));
    let (mut stats, ()) = futures::future::join(clients, schedule.apply(&processes, duration)).await;
    world.set_phase(Phase::Calm);
    for (n, stats) in stats.iter_mut().enumerate() {
        stats.leader_changes = world.checker.lock().leader_changes - leaders;
        let started = world.elapsed();
        while !try_to_write(&processes[n], n).await {}
        stats.latency_after = world.elapsed() - started;
    }
    check_violations(world)?;
    Ok(stats)
}

async fn run_client(world: &World, process: &Arc<ManagerProcess>, n: Addr, until: Duration) -> ClientStats {
    let mut stats = ClientStats::default();
    let mut last = world.elapsed();
    while world.elapsed() < until {
        if try_to_write(process, n).await {
            stats.writes += 1;
            stats.longest_gap = stats.longest_gap.max(world.elapsed() - last);
            last = world.elapsed();
        }
        sleep(WRITE_INTERVAL).await;
    }
    stats.longest_gap = stats.longest_gap.max(world.elapsed() - last);
    stats
}

async fn try_to_write(process: &Arc<ManagerProcess>, n: Addr) -> bool {
    let written = process
        .run(move |process| async move { write_cluster_label(&process.client.current().await, &process, n).await });
    matches!(within(WRITE_TIMEOUT, written).await, Some(Some(Ok(()))))
}
