//! Injects faults into a simulated cluster. The seed selects a subset of the fault kinds for each run, so that runs
//! exercise different combinations of faults. It also determines the time, target and duration of each fault.

use super::fault_reach::FaultReach;
use super::host::{DaemonSignal, SimHost};
use super::net::UdpFaults;
use crate::event;
use crate::rng::SeededRand;
use engine::embedded::EngineCall;
use engine::{ContainerPhase, EngineError};
use seams::RandExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// `kill -9` and a later restart. Containers keep running, and the page cache survives.
    Kill,
    /// A power loss: containers die and unsynced writes are lost.
    Power,
    /// A simultaneous power loss on all managers.
    PowerAll,
    /// SIGTERM and a later restart.
    Stop,
    /// Two groups of nodes cannot reach each other.
    Partition,
    /// Messages between two groups are dropped in one direction.
    OneWay,
    /// More than half of the nodes are partitioned from a majority of the managers, for long enough to miss heartbeats.
    BigCut,
    /// A manager is partitioned from the other managers only, so it serves stale state to its agents.
    StaleManager,
    /// All traffic of one node is held and then released. To other nodes, this looks like a pause.
    Hold,
    /// One node's time jumps forward, so all its timers fire. To the node itself, this looks like a pause.
    Stall,
    /// Network latency increases.
    Latency,
    /// Datagrams are lost, duplicated and reordered.
    Datagrams,
    /// The uplink of one host, or of all managers, is too slow for its traffic, so a backlog grows.
    SlowLink,
    /// A disk is slow.
    SlowDisk,
    /// A clock jumps forward or backward by up to an hour.
    ClockJump,
    /// Calls to a container engine fail, hang or lose their responses.
    EngineCalls,
    /// A container engine drops events, or stops. When it stops, its containers may be killed too.
    EngineDown,
    /// Containers die, hang or disappear.
    Containers,
}

/// All fault kinds.
pub const FAULT_KINDS: [FaultKind; 18] = [
    FaultKind::Kill,
    FaultKind::Power,
    FaultKind::PowerAll,
    FaultKind::Stop,
    FaultKind::Partition,
    FaultKind::OneWay,
    FaultKind::BigCut,
    FaultKind::StaleManager,
    FaultKind::Hold,
    FaultKind::Stall,
    FaultKind::Latency,
    FaultKind::Datagrams,
    FaultKind::SlowLink,
    FaultKind::SlowDisk,
    FaultKind::ClockJump,
    FaultKind::EngineCalls,
    FaultKind::EngineDown,
    FaultKind::Containers,
];

/// The maximum message latency without faults.
pub(super) const NORMAL_LATENCY: Duration = Duration::from_millis(4);

/// The directed links that are down, as (sender, receiver).
type Cut = BTreeSet<(usize, usize)>;

/// Injects faults, tracks the active ones, and repairs them.
pub struct FaultInjector {
    hosts: Vec<Arc<SimHost>>,
    /// The number of managers, which come first in `hosts`.
    managers: usize,
    rand: SeededRand,
    kinds: Vec<FaultKind>,
    next_fault_at: Duration,
    repairs: Vec<(Duration, Repair)>,
    cuts: BTreeMap<u64, Cut>,
    cut_count: u64,
    down: BTreeSet<usize>,
    held: bool,
    /// For the active [`FaultKind::BigCut`]: the isolated hosts, and the partition's key in `cuts`.
    big_cut: Option<(BTreeSet<usize>, u64)>,
    counts: BTreeMap<FaultKind, u64>,
    reach: FaultReach,
}

/// The action that ends a fault.
enum Repair {
    Up(usize),
    Cut(u64),
    Release(usize),
    Latency,
    Datagrams(usize),
    Uplink(usize),
    Disk(usize),
    Engine(usize),
}

// === impl FaultInjector ===

impl FaultInjector {
    /// Creates the injector for a seed. `kinds` lists the fault kinds to enable. If `kinds` is empty, the seed
    /// determines which fault kinds are enabled.
    pub fn new(seed: u64, hosts: Vec<Arc<SimHost>>, managers: usize, kinds: &[FaultKind]) -> FaultInjector {
        let rand = SeededRand::new(seed, "weather");
        let mut enabled: Vec<FaultKind> = kinds.to_vec();
        while enabled.is_empty() {
            let share = rand.between(150, 700);
            enabled = FAULT_KINDS.into_iter().filter(|_| rand.chance(share)).collect();
        }
        FaultInjector {
            reach: FaultReach::new(hosts.len(), managers),
            hosts,
            managers,
            rand,
            kinds: enabled,
            next_fault_at: Duration::ZERO,
            repairs: Vec::new(),
            cuts: BTreeMap::new(),
            cut_count: 0,
            down: BTreeSet::new(),
            held: false,
            big_cut: None,
            counts: BTreeMap::new(),
        }
    }

    /// Excludes a fault kind from this run.
    pub fn disable(&mut self, kind: FaultKind) {
        self.kinds.retain(|k| *k != kind);
        if self.kinds.is_empty() {
            self.kinds.push(FaultKind::Kill);
        }
    }

    /// Returns the fault kinds that are enabled in this run.
    pub fn kinds(&self) -> &[FaultKind] {
        &self.kinds
    }

    /// Returns the number of injected faults of each kind.
    pub fn counts(&self) -> &BTreeMap<FaultKind, u64> {
        &self.counts
    }

    /// Returns the hosts whose daemon is stopped by a fault.
    pub fn down(&self) -> &BTreeSet<usize> {
        &self.down
    }

    /// Returns the hosts isolated by the active [`FaultKind::BigCut`]. No other partition exists during that fault.
    pub fn big_cut(&self) -> Option<&BTreeSet<usize>> {
        self.big_cut.as_ref().map(|(side, _)| side)
    }

    /// Returns the hosts that the faults so far can affect.
    pub(super) fn reach(&self) -> &FaultReach {
        &self.reach
    }

    /// Repairs the faults that have expired, and injects the next one if it is due.
    pub fn tick(&mut self, sim: &mut Sim<'_>, now: Duration) {
        self.repair_due(sim, now);
        if now < self.next_fault_at {
            return;
        }
        self.next_fault_at = now + self.rand.millis(300, 4000);
        let Some(kind) = self.rand.pick(&self.kinds).copied() else { return };
        if self.inject(sim, now, kind) {
            *self.counts.entry(kind).or_default() += 1;
        }
    }

    /// Kills the daemon of a host, and schedules its restart.
    pub(super) fn kill(&mut self, sim: &mut Sim<'_>, now: Duration, host: usize) {
        if self.take_down(sim, now, &[host], FaultKind::Kill) {
            *self.counts.entry(FaultKind::Kill).or_default() += 1;
        }
    }

    /// Repairs all faults, and permanently stops the hosts in `stay_down`.
    pub fn repair_all(&mut self, sim: &mut Sim<'_>, stay_down: &BTreeSet<usize>) {
        event!("world", "faults end; permanently down: {:?}", self.names(stay_down));
        stay_down.iter().for_each(|i| self.reach.add_host(*i, Duration::MAX));
        for (_, repair_action) in std::mem::take(&mut self.repairs) {
            self.repair(sim, repair_action, stay_down);
        }
        for i in 0..self.hosts.len() {
            let host = &self.hosts[i];
            host.engine.faults().clear();
            host.clock.reset();
            host.disk.set_slowdown(1);
            *host.udp.lock() = UdpFaults::default();
            host.uplink.set(None);
            if stay_down.contains(&i) && self.down.insert(i) {
                self.crash(sim, i, true);
            }
        }
    }

    fn names(&self, indexes: &BTreeSet<usize>) -> Vec<&str> {
        indexes.iter().map(|i| self.hosts[*i].name.as_str()).collect()
    }

    fn schedule_repair(&mut self, now: Duration, low_ms: u64, high_ms: u64, repair_action: Repair) {
        let end = now + self.rand.millis(low_ms, high_ms);
        match repair_action {
            Repair::Up(i) | Repair::Release(i) | Repair::Uplink(i) | Repair::Disk(i) => self.reach.add_host(i, end),
            Repair::Cut(n) => self.cuts[&n].iter().for_each(|link| self.reach.add_link(*link, end)),
            Repair::Latency => self.reach.add_global(end),
            Repair::Engine(i) => self.reach.add_local(i, end),
            // Datagrams carry only gossip, which must not be enough to mark a node as down.
            Repair::Datagrams(_) => {}
        }
        self.repairs.push((end, repair_action));
    }

    fn random_host(&self) -> usize {
        usize::try_from(self.rand.below(self.hosts.len() as u64)).unwrap_or(0)
    }

    // --- injecting faults ---

    fn inject(&mut self, sim: &mut Sim<'_>, now: Duration, kind: FaultKind) -> bool {
        let i = self.random_host();
        match kind {
            FaultKind::Kill | FaultKind::Power | FaultKind::Stop => self.take_down(sim, now, &[i], kind),
            FaultKind::PowerAll => {
                let managers: Vec<usize> = (0..self.managers).collect();
                self.take_down(sim, now, &managers, FaultKind::Power)
            }
            FaultKind::Partition | FaultKind::OneWay | FaultKind::BigCut | FaultKind::StaleManager => {
                self.cut(sim, now, kind)
            }
            FaultKind::Hold => self.hold(sim, now, i),
            FaultKind::Stall => {
                let by = self.rand.millis(200, 8000);
                event!(self.hosts[i].name, "stalls for {by:?}");
                self.reach.add_host(i, now + by);
                self.hosts[i].send_signal(DaemonSignal::Stall(by))
            }
            FaultKind::Latency => {
                let latency = self.rand.millis(20, 400);
                event!("world", "messages take up to {latency:?}");
                sim.set_max_message_latency(latency);
                self.schedule_repair(now, 500, 8000, Repair::Latency);
                true
            }
            FaultKind::Datagrams => {
                let random_below = |max| self.rand.below(max);
                let faults =
                    UdpFaults { loss: random_below(500), duplicate: random_below(300), late: random_below(300) };
                event!(self.hosts[i].name, "datagram faults: {faults:?}");
                *self.hosts[i].udp.lock() = faults;
                self.schedule_repair(now, 1000, 10_000, Repair::Datagrams(i));
                true
            }
            FaultKind::SlowLink => {
                let targets = if self.rand.chance(300) { 0..self.managers } else { i..i + 1 };
                for i in targets {
                    let bytes_per_second = self.rand.between(20_000, 400_000) as u32;
                    event!(self.hosts[i].name, "sends {bytes_per_second} bytes a second");
                    self.hosts[i].uplink.set(Some(bytes_per_second));
                    self.schedule_repair(now, 2000, 15_000, Repair::Uplink(i));
                }
                true
            }
            FaultKind::SlowDisk => {
                // Sometimes slow down the disks of all managers instead of just one. A power loss can destroy a write
                // only until it is durable on a majority of the managers. Slowing all their disks widens that window.
                let targets = if self.rand.chance(500) { 0..self.managers } else { i..i + 1 };
                for i in targets {
                    let times = self.rand.between(5, 100) as u32;
                    event!(self.hosts[i].name, "its disk is {times} times slower");
                    self.hosts[i].disk.set_slowdown(times);
                    self.schedule_repair(now, 1000, 10_000, Repair::Disk(i));
                }
                true
            }
            FaultKind::ClockJump => {
                let by = i64::try_from(self.rand.between(0, 7_200_000)).unwrap_or(0) - 3_600_000;
                event!(self.hosts[i].name, "its clock jumps by {by} ms");
                self.hosts[i].clock.jump(by);
                self.reach.add_host(i, Duration::MAX);
                true
            }
            FaultKind::EngineCalls => {
                self.reach.add_local(i, Duration::MAX);
                self.break_engine_calls(i)
            }
            FaultKind::EngineDown => self.stop_engine(now, i),
            FaultKind::Containers => self.break_container(i),
        }
    }

    fn take_down(&mut self, sim: &mut Sim<'_>, now: Duration, targets: &[usize], kind: FaultKind) -> bool {
        let targets: Vec<usize> = targets.iter().copied().filter(|i| !self.down.contains(i)).collect();
        for i in &targets {
            self.down.insert(*i);
            if kind == FaultKind::Stop {
                event!(self.hosts[*i].name, "receives SIGTERM");
                self.hosts[*i].send_signal(DaemonSignal::Stop);
                // Leave enough time for the shutdown to finish before the restart.
                self.schedule_repair(now, 16_000, 20_000, Repair::Up(*i));
            } else {
                self.crash(sim, *i, kind == FaultKind::Power);
                self.schedule_repair(now, 50, 12_000, Repair::Up(*i));
            }
        }
        !targets.is_empty()
    }

    fn crash(&self, sim: &mut Sim<'_>, i: usize, power: bool) {
        let host = &self.hosts[i];
        host.forget_daemon();
        sim.crash(host.name.as_str());
        if power {
            host.engine.faults().stop_engine(true);
            host.network.lose_power();
            let lost = host.disk.crash();
            event!(host.name, "loses power: {} log writes kept, {} lost", lost.kept, lost.lost);
        } else {
            host.disk.process_exited();
            event!(host.name, "is killed");
        }
    }

    fn cut(&mut self, sim: &mut Sim<'_>, now: Duration, kind: FaultKind) -> bool {
        // A `BigCut` never overlaps another partition, so that its expected effects are unambiguous.
        if self.held || self.big_cut.is_some() {
            return false;
        }
        let all = self.hosts.len();
        let (side, other_side): (BTreeSet<usize>, BTreeSet<usize>) = match kind {
            FaultKind::BigCut => {
                // A majority of the managers stays connected, and all other hosts are partitioned from it.
                let keep = self.managers / 2 + 1;
                let first = self.rand.below(self.managers as u64) as usize;
                let kept: BTreeSet<usize> = (0..keep).map(|n| (first + n) % self.managers).collect();
                let side: BTreeSet<usize> = (0..all).filter(|i| !kept.contains(i)).collect();
                if side.len() * 2 <= all || !self.down.is_empty() || !self.cuts.is_empty() {
                    return false;
                }
                (side, kept)
            }
            FaultKind::StaleManager => {
                if self.managers < 3 {
                    return false;
                }
                let stale = self.rand.below(self.managers as u64) as usize;
                ([stale].into(), (0..self.managers).filter(|i| *i != stale).collect())
            }
            _ => {
                let side: BTreeSet<usize> = (0..all).filter(|_| self.rand.chance(400)).collect();
                let rest = (0..all).filter(|i| !side.contains(i)).collect();
                (side, rest)
            }
        };
        if side.is_empty() || other_side.is_empty() {
            return false;
        }
        let one_way = kind == FaultKind::OneWay;
        event!("world", "{kind:?}: {:?} from {:?}", self.names(&side), self.names(&other_side));
        let mut cut = Cut::new();
        for a in &side {
            for b in &other_side {
                cut.insert((*a, *b));
                if !one_way {
                    cut.insert((*b, *a));
                }
            }
        }
        self.cut_count += 1;
        self.cuts.insert(self.cut_count, cut);
        if kind == FaultKind::BigCut {
            self.big_cut = Some((side, self.cut_count));
        }
        self.apply_cuts(sim);
        let (low, high) = if kind == FaultKind::BigCut { (7000, 10_000) } else { (200, 12_000) };
        self.schedule_repair(now, low, high, Repair::Cut(self.cut_count));
        true
    }

    fn hold(&mut self, sim: &mut Sim<'_>, now: Duration, i: usize) -> bool {
        if self.held || !self.cuts.is_empty() {
            return false;
        }
        event!(self.hosts[i].name, "is paused");
        self.held = true;
        for other in self.hosts.iter().filter(|m| m.name != self.hosts[i].name) {
            sim.hold(self.hosts[i].name.as_str(), other.name.as_str());
        }
        self.schedule_repair(now, 200, 8000, Repair::Release(i));
        true
    }

    fn break_engine_calls(&mut self, i: usize) -> bool {
        let host = &self.hosts[i];
        let faults = host.engine.faults();
        let call = *self.rand.pick(&EngineCall::ALL).expect("the list is not empty");
        let times = self.rand.between(1, 4) as u32;
        let effect = match self.rand.below(5) {
            0 => {
                faults.hang_next(call, times);
                "hangs"
            }
            1 => {
                faults.lose_response_next(call, times);
                "loses its response"
            }
            2 => {
                faults.slow(call, self.rand.millis(100, 4000));
                "is slow"
            }
            // The node then reports a fault of its own, which must not keep any service from converging.
            _ if call == EngineCall::Start => {
                faults.fail_next(call, times, EngineError::Failed("No chain/target/match by that name".into()));
                "lacks its iptables chains"
            }
            _ => {
                faults.fail_next(call, times, EngineError::Failed("the simulation made it fail".into()));
                "fails"
            }
        };
        event!(host.name, "its engine: {call:?} {effect}, {times} times");
        true
    }

    fn stop_engine(&mut self, now: Duration, i: usize) -> bool {
        let host = &self.hosts[i];
        if self.rand.chance(300) {
            let count = self.rand.between(1, 5);
            event!(host.name, "its engine loses {count} events");
            host.engine.faults().lose_events(count);
            return true;
        }
        let kill = self.rand.chance(400);
        event!(host.name, "its engine stops{}", if kill { " with its containers" } else { "" });
        host.engine.faults().stop_engine(kill);
        self.schedule_repair(now, 200, 8000, Repair::Engine(i));
        true
    }

    fn break_container(&mut self, i: usize) -> bool {
        let host = &self.hosts[i];
        let all = host.engine.containers();
        let ours: Vec<_> = all
            .iter()
            .filter(|c| c.name != super::host::FOREIGN_CONTAINER && c.phase == ContainerPhase::Running)
            .collect();
        let Some(container) = self.rand.pick(&ours) else { return false };
        if self.rand.chance(300) {
            event!(host.name, "container {} vanishes", container.name);
            host.engine.faults().remove_container(&container.id);
        } else if self.rand.chance(200) {
            let duration = self.rand.millis(1000, 20_000);
            event!(host.name, "container {} hangs for {duration:?}", container.name);
            host.engine.faults().hang_container(&container.id, duration);
        } else {
            event!(host.name, "container {} dies", container.name);
            host.engine.faults().kill(&container.id, 137);
        }
        true
    }

    // --- repairing faults ---

    pub(super) fn repair_due(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        for (_, repair_action) in due {
            self.repair(sim, repair_action, &BTreeSet::new());
        }
    }

    fn repair(&mut self, sim: &mut Sim<'_>, repair_action: Repair, stay_down: &BTreeSet<usize>) {
        match repair_action {
            Repair::Up(i) if stay_down.contains(&i) => self.hosts[i].engine.faults().stop_engine(true),
            Repair::Up(i) => {
                self.hosts[i].engine.faults().start_engine();
                self.hosts[i].forget_daemon();
                // A graceful shutdown may have left a sync in progress.
                self.hosts[i].disk.process_exited();
                self.down.remove(&i);
                event!(self.hosts[i].name, "starts");
                sim.bounce(self.hosts[i].name.as_str());
            }
            Repair::Cut(n) => {
                event!("world", "cut {n} is healed");
                self.cuts.remove(&n);
                self.big_cut.take_if(|(_, big)| *big == n);
                self.apply_cuts(sim);
            }
            Repair::Release(i) => {
                event!(self.hosts[i].name, "resumes");
                self.held = false;
                for other in self.hosts.iter().filter(|m| m.name != self.hosts[i].name) {
                    sim.release(self.hosts[i].name.as_str(), other.name.as_str());
                }
            }
            Repair::Latency => sim.set_max_message_latency(NORMAL_LATENCY),
            Repair::Datagrams(i) => *self.hosts[i].udp.lock() = UdpFaults::default(),
            Repair::Uplink(i) => self.hosts[i].uplink.set(None),
            Repair::Disk(i) => self.hosts[i].disk.set_slowdown(1),
            Repair::Engine(i) => {
                event!(self.hosts[i].name, "its engine starts");
                self.hosts[i].engine.faults().start_engine();
            }
        }
    }

    fn apply_cuts(&self, sim: &mut Sim<'_>) {
        for (a, from) in self.hosts.iter().enumerate() {
            for (b, to) in self.hosts.iter().enumerate().filter(|(b, _)| *b != a) {
                if self.cuts.values().any(|cut| cut.contains(&(a, b))) {
                    sim.partition_oneway(from.name.as_str(), to.name.as_str());
                } else {
                    sim.repair_oneway(from.name.as_str(), to.name.as_str());
                }
            }
        }
    }
}
