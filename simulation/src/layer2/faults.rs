//! Injects faults into the simulated cluster during the fault phase of a run (`Phase::Storm`).
//!
//! The seed selects which kinds of fault are enabled, and their intensity. A *slot* is a manager's index.

use super::disk::DiskBehavior;
use super::manager::ManagerProcess;
use super::net::{Addr, FIRST_WORKER_ADDR, NetworkConditions};
use super::partial::Topology;
use super::runtime::{sleep, within};
use super::worker::CrashScope;
use super::world::{Phase, World};
use crate::rng::{PerMille, SeededRand};
use parking_lot::Mutex;
use raft::{Member, MembershipError, RaftView};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The timeout for one step of a membership change.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one attempt at a membership change. An attempt has at most two steps.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(7);
/// The maximum number of attempts at a membership change.
const STEPS_MAX: usize = 40;

/// The parameters of a run, derived from its seed.
#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) managers: usize,
    pub(super) workers: usize,
    pub(super) users: usize,
    pub(super) fault_duration: Duration,
    pub(super) snapshot_every: u64,
    pub(super) keep_behind_snapshot: u64,
    pub(super) conditions: NetworkConditions,
    /// The minimum and maximum duration of a disk sync.
    pub(super) sync: (Duration, Duration),
    /// The probability that a task fails each time its node polls it.
    pub(super) task_failures: PerMille,
    /// The fault kinds that are enabled.
    pub(super) fault_kinds: Vec<FaultKind>,
    /// The minimum and maximum time between two faults.
    pub(super) fault_interval_ms: (u64, u64),
    /// The number of workers that stay down after the fault phase.
    pub(super) permanently_down: usize,
    /// Whether services are rebalanced when a node becomes available.
    pub(super) rebalance_on_join: bool,
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Two managers cannot reach each other.
    CutPair,
    /// One manager cannot reach another, in one direction only.
    CutOneWay,
    /// The leader cannot reach any other manager.
    IsolateLeader,
    /// The managers are partitioned into two groups.
    Split,
    /// A manager's process is killed.
    Kill,
    /// A manager's host loses power.
    PowerLoss,
    /// All managers' hosts lose power.
    PowerCut,
    /// A manager's process is paused temporarily.
    Pause,
    /// The leader transfers leadership.
    Transfer,
    /// A manager is replaced by a new host.
    Replace,
    /// A manager's wall clock jumps.
    SetClock,
    /// A manager's disk becomes slow.
    SlowDisk,
    /// A manager's disk fails to sync.
    FailSync,
    /// A worker crashes.
    WorkerCrash,
    /// A worker cannot reach any manager.
    WorkerCut,
    /// Most workers cannot reach any manager.
    Blackout,
    /// A manager's host loses power during or just after log compaction.
    // Promise: raft-compaction
    CutCompaction,
    /// The leader loses its majority but still reaches some managers.
    PartialPartition,
}

/// All fault kinds.
pub const FAULT_KINDS: [FaultKind; 18] = [
    FaultKind::CutPair,
    FaultKind::CutOneWay,
    FaultKind::IsolateLeader,
    FaultKind::Split,
    FaultKind::Kill,
    FaultKind::PowerLoss,
    FaultKind::PowerCut,
    FaultKind::Pause,
    FaultKind::Transfer,
    FaultKind::Replace,
    FaultKind::SetClock,
    FaultKind::SlowDisk,
    FaultKind::FailSync,
    FaultKind::WorkerCrash,
    FaultKind::WorkerCut,
    FaultKind::Blackout,
    FaultKind::CutCompaction,
    FaultKind::PartialPartition,
];

/// The hosts that are currently being crashed, paused or replaced by a fault. Only one such fault may target a host at
/// a time. Network, clock and slow-disk faults take no lock.
#[derive(Default)]
pub(super) struct FaultLocks(Mutex<BTreeSet<Addr>>);

struct FaultLockGuard<'a>(&'a FaultLocks, Addr);

// === impl Scenario ===

impl Scenario {
    pub(super) fn generate(seed: u64) -> Scenario {
        let rand = SeededRand::new(seed, "shape");
        let one_of = |options: &[u64]| *rand.pick(options).expect("the list is not empty");
        let managers = *rand.pick(&[3, 3, 3, 3, 3, 3, 5, 5, 5, 7]).expect("the list is not empty");
        let workers = usize::try_from(rand.between(3, 8)).expect("the count fits in usize");
        let unreliable = rand.chance(500);
        let maybe = |chance: PerMille| if unreliable && rand.chance(600) { rand.between(0, chance) } else { 0 };
        let conditions = NetworkConditions {
            loss: maybe(150),
            duplicate: maybe(200),
            straggle: maybe(100),
            delay_max: Duration::from_millis(one_of(&[1, 2, 5, 20])),
        };
        let slow_disk = rand.chance(250);
        let sync_max = if slow_disk { rand.millis(20, 120) } else { rand.millis(1, 5) };
        let kind_chance = rand.between(200, 800);
        Scenario {
            managers,
            workers,
            users: usize::try_from(rand.between(2, 5)).expect("the count fits in usize"),
            fault_duration: rand.millis(6_000, 16_000),
            snapshot_every: one_of(&[10, 25, 60, 200, 10_000]),
            keep_behind_snapshot: one_of(&[0, 3, 20, 100]),
            conditions,
            sync: (sync_max / 4, sync_max),
            task_failures: if rand.chance(500) { rand.between(1, 20) } else { 0 },
            fault_kinds: FAULT_KINDS.into_iter().filter(|_| rand.chance(kind_chance)).collect(),
            fault_interval_ms: *rand.pick(&[(100, 600), (300, 2000), (1000, 4000)]).expect("the list is not empty"),
            permanently_down: if rand.chance(300) { (workers - 1) / 2 } else { 0 },
            rebalance_on_join: rand.chance(300),
        }
    }

    pub(super) fn disk_behavior(&self, ack_early: bool) -> DiskBehavior {
        DiskBehavior { sync_min: self.sync.0, sync_max: self.sync.1, fail_next: false, ack_early }
    }
}

/// Network conditions without loss, duplication or reordering.
pub(super) const RELIABLE_NETWORK: NetworkConditions =
    NetworkConditions { loss: 0, duplicate: 0, straggle: 0, delay_max: Duration::from_millis(2) };

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

// === impl FaultLocks ===

impl FaultLocks {
    fn try_lock(&self, addr: Addr) -> Option<FaultLockGuard<'_>> {
        let free = self.0.lock().insert(addr);
        free.then(|| FaultLockGuard(self, addr))
    }
}

impl Drop for FaultLockGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

// === the fault phase ===

/// Injects random faults until the fault phase ends.
pub(super) async fn inject_faults(world: Arc<World>, seed: u64) {
    let rand = SeededRand::new(seed, "faults");
    let locks = Arc::new(FaultLocks::default());
    let mut count = 0_u64;
    while world.phase() == Phase::Storm {
        sleep(rand.millis(world.scenario.fault_interval_ms.0, world.scenario.fault_interval_ms.1)).await;
        let Some(kind) = rand.pick(&world.scenario.fault_kinds).copied() else { continue };
        if world.phase() != Phase::Storm {
            break;
        }
        count += 1;
        let fault = FaultInjector {
            rand: SeededRand::new(seed, &format!("fault {count}")),
            world: world.clone(),
            locks: locks.clone(),
        };
        world.run_state.lock().active_faults += 1;
        let world = world.clone();
        world.clone().spawn(async move {
            fault.inject(kind).await;
            world.run_state.lock().active_faults -= 1;
        });
    }
}

/// Adds every manager back to the Raft group, as a real leader does. A removed manager joins as a new member.
pub(super) async fn restore_membership(world: Arc<World>, seed: u64) {
    let rand = SeededRand::new(seed, "regroup");
    let fault = FaultInjector { rand, world: world.clone(), locks: Arc::default() };
    for slot in 0..world.managers.len() {
        let manager = world.manager(slot);
        if fault.query_leader(manager.raft_id(), |view, id| view.nodes.contains_key(&id)).await == Some(false) {
            manager.crash(&world, true);
            manager.replace(world.next_raft_id());
            manager.start(&world).await;
        }
        let done = fault.change_membership(manager.raft_id(), true).await;
        if !done {
            world.report_violation("L2", format!("{} failed to rejoin the Raft group", manager.name));
        }
    }
    world.run_state.lock().active_faults -= 1;
}

struct FaultInjector {
    rand: SeededRand,
    world: Arc<World>,
    locks: Arc<FaultLocks>,
}

impl FaultInjector {
    async fn inject(&self, kind: FaultKind) {
        match kind {
            FaultKind::CutPair => self.cut(&self.random_link(), true).await,
            FaultKind::CutOneWay => self.cut(&self.random_link(), false).await,
            FaultKind::IsolateLeader => self.isolate_leader().await,
            FaultKind::Split => self.split().await,
            FaultKind::Kill => self.crash(false).await,
            FaultKind::PowerLoss => self.crash(true).await,
            FaultKind::PowerCut => self.power_cut().await,
            FaultKind::Pause => self.pause().await,
            FaultKind::Transfer => self.transfer().await,
            FaultKind::Replace => self.replace().await,
            FaultKind::SetClock => self.set_clock().await,
            FaultKind::SlowDisk => self.slow_disk().await,
            FaultKind::FailSync => self.fail_sync().await,
            FaultKind::WorkerCrash => self.worker_crash().await,
            FaultKind::WorkerCut => self.worker_cut().await,
            FaultKind::Blackout => self.blackout().await,
            FaultKind::CutCompaction => self.cut_compaction().await,
            FaultKind::PartialPartition => self.partial_partition().await,
        }
    }

    fn record_start(&self, kind: FaultKind, detail: fmt::Arguments<'_>) {
        *self.world.run_state.lock().faults.entry(kind).or_default() += 1;
        self.world.event("world", format_args!("{kind}: {detail}"));
    }

    fn random_manager(&self) -> Addr {
        usize::try_from(self.rand.between(0, self.world.managers.len() as u64 - 1)).unwrap_or(0)
    }

    fn random_worker(&self) -> usize {
        usize::try_from(self.rand.between(0, self.world.workers.len() as u64 - 1)).unwrap_or(0)
    }

    /// Picks a manager, preferring the leader because faults have the most impact there.
    fn pick_target(&self) -> Addr {
        let leader = self.world.leader().filter(|_| self.rand.chance(500));
        leader.unwrap_or_else(|| self.random_manager())
    }

    fn random_link(&self) -> Vec<(Addr, Addr)> {
        let a = self.pick_target();
        let b = (a + 1 + self.random_manager() % (self.world.managers.len() - 1)) % self.world.managers.len();
        vec![(a, b)]
    }

    // --- network ---

    async fn cut(&self, links: &[(Addr, Addr)], both: bool) {
        self.record_start(if both { FaultKind::CutPair } else { FaultKind::CutOneWay }, format_args!("{links:?}"));
        self.cut_for(links, both, self.rand.millis(200, 4000)).await;
    }

    async fn cut_for(&self, links: &[(Addr, Addr)], both: bool, duration: Duration) {
        let net = &self.world.net;
        for (a, b) in links {
            net.cut(*a, *b);
            if both {
                net.cut(*b, *a);
            }
        }
        sleep(duration).await;
        for (a, b) in links {
            net.heal(*a, *b);
            if both {
                net.heal(*b, *a);
            }
        }
        self.world.event("world", format_args!("mended: {links:?}"));
    }

    async fn isolate_leader(&self) {
        let Some(leader) = self.world.leader() else { return };
        let mut links: Vec<(Addr, Addr)> =
            (0..self.world.managers.len()).filter(|m| *m != leader).map(|m| (leader, m)).collect();
        if self.rand.chance(300) {
            links.extend((0..self.world.workers.len()).map(|w| (leader, FIRST_WORKER_ADDR + w)));
        }
        self.record_start(FaultKind::IsolateLeader, format_args!("m{leader}"));
        self.cut_for(&links, !self.rand.chance(200), self.rand.millis(300, 5000)).await;
    }

    async fn split(&self) {
        let side = self.rand.between(1, (1 << self.world.managers.len()) - 2);
        let on = |m: Addr| side & (1 << m) != 0;
        let all = 0..self.world.managers.len();
        let links: Vec<(Addr, Addr)> =
            all.clone().filter(|a| on(*a)).flat_map(|a| all.clone().filter(|b| !on(*b)).map(move |b| (a, b))).collect();
        self.record_start(FaultKind::Split, format_args!("{side:b}"));
        self.cut_for(&links, true, self.rand.millis(300, 4000)).await;
    }

    async fn partial_partition(&self) {
        let Some(leader) = self.world.leader() else { return };
        let topology = Topology::random(&self.rand);
        let cuts = topology.apply(self.world.managers.len(), leader, &self.rand).cuts;
        self.record_start(FaultKind::PartialPartition, format_args!("{topology:?} around m{leader}"));
        self.cut_for(&cuts, false, self.rand.millis(1000, 9000)).await;
    }

    // --- managers ---

    async fn crash(&self, power: bool) {
        let slot = self.pick_target();
        let Some(_guard) = self.locks.try_lock(slot) else { return };
        self.record_start(if power { FaultKind::PowerLoss } else { FaultKind::Kill }, format_args!("m{slot}"));
        self.world.manager(slot).crash(&self.world, power);
        sleep(self.rand.millis(50, 4000)).await;
        self.world.manager(slot).start(&self.world).await;
    }

    async fn cut_compaction(&self) {
        let slot = self.pick_target();
        let Some(_guard) = self.locks.try_lock(slot) else { return };
        let manager = self.world.manager(slot);
        let Some(process) = manager.process() else { return };
        let index = process.raft.view().last_applied.unwrap_or_default();
        self.record_start(FaultKind::CutCompaction, format_args!("m{slot} at {index}"));
        // If the random timeout expires, the crash interrupts the compaction. If the compaction finishes first, the
        // crash follows within 10 ms, when the disk may still have unsynced writes.
        let limit = self.rand.millis(1, 400);
        let done = within(limit, process.raft.compact_through(index, limit)).await.is_some_and(|done| done.is_ok());
        drop(process);
        sleep(self.rand.millis(0, 10)).await;
        self.world.event("world", format_args!("m{slot} has {} compacted its log", if done { "just" } else { "not" }));
        manager.crash(&self.world, true);
        sleep(self.rand.millis(50, 4000)).await;
        manager.start(&self.world).await;
    }

    async fn power_cut(&self) {
        let slots: Vec<(Addr, FaultLockGuard<'_>)> =
            (0..self.world.managers.len()).filter_map(|m| Some((m, self.locks.try_lock(m)?))).collect();
        self.record_start(FaultKind::PowerCut, format_args!("{} managers", slots.len()));
        for (slot, _) in &slots {
            self.world.manager(*slot).crash(&self.world, true);
        }
        for (slot, _) in &slots {
            sleep(self.rand.millis(0, 800)).await;
            self.world.manager(*slot).start(&self.world).await;
        }
    }

    async fn pause(&self) {
        let slot = self.pick_target();
        let Some(_guard) = self.locks.try_lock(slot) else { return };
        let Some(process) = self.world.manager(slot).process() else { return };
        self.record_start(FaultKind::Pause, format_args!("m{slot}"));
        process.group.pause();
        sleep(self.rand.millis(100, 5000)).await;
        self.world.event("world", format_args!("m{slot} goes on"));
        process.group.resume();
    }

    async fn slow_disk(&self) {
        let slot = self.pick_target();
        let normal = self.world.scenario.sync;
        let slow = self.rand.millis(50, 600);
        self.record_start(FaultKind::SlowDisk, format_args!("m{slot}: {slow:?}"));
        self.world.manager(slot).disk.configure(|m| (m.sync_min, m.sync_max) = (slow / 2, slow));
        sleep(self.rand.millis(500, 4000)).await;
        self.world.manager(slot).disk.configure(|m| (m.sync_min, m.sync_max) = normal);
    }

    async fn fail_sync(&self) {
        let slot = self.pick_target();
        let Some(_guard) = self.locks.try_lock(slot) else { return };
        let manager = self.world.manager(slot);
        if manager.process().is_none() {
            return;
        }
        self.record_start(FaultKind::FailSync, format_args!("m{slot}"));
        manager.disk.configure(|m| m.fail_next = true);
        sleep(self.rand.millis(200, 3000)).await;
        // Simulates systemd restarting the daemon.
        manager.crash(&self.world, true);
        sleep(self.rand.millis(50, 2000)).await;
        manager.start(&self.world).await;
    }

    async fn set_clock(&self) {
        let slot = self.pick_target();
        let max_error =
            *self.rand.pick(&[500_u64, 5_000, 60_000, 3_600_000, 100_000_000]).expect("the list is not empty");
        let error =
            i64::try_from(self.rand.between(0, 2 * max_error)).unwrap_or(0) - i64::try_from(max_error).unwrap_or(0);
        self.record_start(FaultKind::SetClock, format_args!("m{slot}: {error} ms"));
        self.world.manager(slot).clock_error_ms.store(error, Ordering::Relaxed);
        sleep(self.rand.millis(500, 6000)).await;
        self.world.manager(slot).clock_error_ms.store(0, Ordering::Relaxed);
    }

    async fn transfer(&self) {
        let Some(leader) = self.world.leader() else { return };
        let Some(process) = self.world.manager(leader).process() else { return };
        self.record_start(FaultKind::Transfer, format_args!("from m{leader}"));
        let outcome = process.run(|process| async move { process.raft.transfer_leadership(STEP_TIMEOUT).await }).await;
        let outcome = outcome.map(|o| o.map_err(|e| e.to_string()));
        self.world.event("world", format_args!("transfer from m{leader}: {outcome:?}"));
    }

    /// Removes a manager from the Raft group and adds a new one in its slot.
    async fn replace(&self) {
        let slot = self.random_manager();
        let Some(_guard) = self.locks.try_lock(slot) else { return };
        let manager = self.world.manager(slot);
        let old = manager.raft_id();
        self.record_start(FaultKind::Replace, format_args!("m{slot}, which is {old:x}"));
        if !self.change_membership(old, false).await {
            return self.world.event("world", format_args!("m{slot} is not replaced"));
        }
        manager.crash(&self.world, true);
        manager.replace(self.world.next_raft_id());
        manager.start(&self.world).await;
        let done = self.change_membership(manager.raft_id(), true).await;
        self.world.event("world", format_args!("m{slot} is replaced: {done}"));
    }

    /// Waits until a majority confirms a leader, then returns `detail(view, id)`, where `view` is that leader's Raft
    /// view. Returns `None` if no leader is confirmed.
    async fn query_leader(&self, id: u64, detail: impl Fn(&RaftView, u64) -> bool) -> Option<bool> {
        for _ in 0..STEPS_MAX {
            if let Some(process) = self.world.leader().and_then(|m| self.world.manager(m).process()) {
                let confirm = process.run(|process| async move { process.raft.read_index(STEP_TIMEOUT).await });
                if matches!(within(STEP_TIMEOUT, confirm).await, Some(Some(Ok(_)))) {
                    return Some(detail(&process.raft.view(), id));
                }
            }
            sleep(self.rand.millis(100, 400)).await;
        }
        None
    }

    /// Retries until the member has been added as a voter (if `add` is true) or removed. Returns whether it succeeded.
    async fn change_membership(&self, id: u64, add: bool) -> bool {
        for step in 0..STEPS_MAX {
            let leader = self.world.leader().and_then(|m| self.world.manager(m).process());
            if let Some(process) = leader {
                let view = process.raft.view();
                let confirm = process.run(|process| async move { process.raft.read_index(STEP_TIMEOUT).await });
                let confirmed = within(STEP_TIMEOUT, confirm).await.flatten();
                let done = if add { view.voters.contains(&id) } else { !view.nodes.contains_key(&id) };
                if done && matches!(confirmed, Some(Ok(_))) {
                    return true;
                }
                // The leader refuses a removal that would leave no reachable majority. If a removal keeps failing, give
                // up early and keep the member.
                if !add && step > STEPS_MAX / 4 {
                    return false;
                }
                let member = self.world.slot_of(id).map(|slot| self.world.manager(slot).member());
                let step =
                    process.run(|process| async move { membership_step(&process, id, member.filter(|_| add)).await });
                let outcome = within(CHANGE_TIMEOUT, step).await.flatten();
                if !matches!(outcome, Some(Ok(_))) {
                    let outcome = outcome.map(|o| o.map_err(|e| e.to_string()));
                    let detail = if add { "into" } else { "out of" };
                    self.world.event("world", format_args!("{id:x} {detail} the group: {outcome:?}"));
                }
            }
            sleep(self.rand.millis(100, 400)).await;
        }
        false
    }

    // --- workers ---

    async fn worker_crash(&self) {
        let worker = self.random_worker();
        let Some(_guard) = self.locks.try_lock(FIRST_WORKER_ADDR + worker) else { return };
        let loss = *self
            .rand
            .pick(&[CrashScope::Agent, CrashScope::Containers, CrashScope::Disk])
            .expect("the list is not empty");
        let worker = &self.world.workers[worker];
        self.record_start(FaultKind::WorkerCrash, format_args!("{}", worker.name));
        if worker.crash(&self.world, loss) {
            sleep(self.rand.millis(100, 9000)).await;
            worker.restart(&self.world);
        }
    }

    async fn worker_cut(&self) {
        let worker = self.random_worker();
        let links: Vec<(Addr, Addr)> =
            (0..self.world.managers.len()).map(|m| (m, FIRST_WORKER_ADDR + worker)).collect();
        self.record_start(FaultKind::WorkerCut, format_args!("w{worker}"));
        self.cut_for(&links, !self.rand.chance(200), self.rand.millis(500, 8000)).await;
    }

    async fn blackout(&self) {
        let most = self.world.workers.len() / 2 + 1;
        let count = self.rand.between(most as u64, self.world.workers.len() as u64);
        let count = usize::try_from(count).unwrap_or(most);
        let links: Vec<(Addr, Addr)> =
            (0..self.world.managers.len()).flat_map(|m| (0..count).map(move |w| (m, FIRST_WORKER_ADDR + w))).collect();
        self.record_start(FaultKind::Blackout, format_args!("{count} workers"));
        self.cut_for(&links, true, self.rand.millis(4000, 12_000)).await;
    }
}

/// Performs one attempt to add `member` to the Raft group, or to remove `id` if `member` is `None`.
async fn membership_step(process: &ManagerProcess, id: u64, member: Option<Member>) -> Result<u64, MembershipError> {
    match member {
        Some(member) => {
            process.raft.add_learner(id, member, STEP_TIMEOUT).await?;
            process.raft.promote_to_voter(id, STEP_TIMEOUT).await
        }
        None if process.raft_id == id => process.raft.transfer_leadership(STEP_TIMEOUT).await,
        None => process.raft.remove_member(id, STEP_TIMEOUT).await,
    }
}
