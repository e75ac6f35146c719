//! The plan that a seed selects: how the swarm grows, and which disaster follows.

use crate::rng::SeededRand;
use model::Role;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The first hosts become managers, and `n0` creates the swarm.
pub(super) struct Plan {
    pub managers: usize,
    pub hosts: usize,
    /// All machines are copied before the first step, which is moment 0, and after each step.
    pub growth: Vec<Step>,
    pub disaster: Disaster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Creates the swarm and its services.
    Init,
    Join(usize, Role),
    Promote(usize),
    /// Moves the volume with `volume move`.
    Move,
    /// Moves the volume by draining its node.
    Drain,
    /// Users write through every manager.
    Write(Duration),
    /// Time passes without users' changes.
    Idle(Duration),
}

#[derive(Debug)]
pub(super) enum Disaster {
    /// Machines lose power together, and return from earlier moments in this order.
    Restore { machines: Vec<Restore>, partition: Option<Partition>, users_write: bool },
    /// A new cluster is forced on the first host of the partition's side, which has no quorum.
    ForceInPartition { partition: Partition, forced_side_writes: bool, others_write: bool, others_move: bool },
    /// The survivor misses a move between the two workers, and then the other managers are lost for good.
    LoseQuorum { survivor: usize, target_returns_after: Option<Duration> },
}

#[derive(Debug)]
pub(super) struct Restore {
    pub host: usize,
    pub moment: usize,
    /// The time since the previous machine started.
    pub gap: Duration,
}

#[derive(Debug)]
pub(super) struct Partition {
    pub side: BTreeSet<usize>,
    /// How long it lasts after the disaster's last action.
    pub lasts: Duration,
}

// === impl Plan ===

impl Plan {
    /// Of five consecutive seeds, three restore machines, and one has each of the other disasters.
    pub(super) fn new(seed: u64) -> Plan {
        let rand = &SeededRand::new(seed, "restore plan");
        let (sizes, workers): (&[usize], _) = match seed % 5 {
            1 => (&[2, 3, 3, 3, 5], index(rand, 1, 2)),
            3 => (&[3, 3, 3, 3, 5], 2),
            _ => (&[1, 1, 2, 2, 3, 3, 3, 3, 5], index(rand, 1, 2)),
        };
        let managers = sizes[index(rand, 0, sizes.len() - 1)];
        let hosts = managers + workers;
        let growth = growth(rand, managers, hosts);
        let disaster = match seed % 5 {
            1 => force_in_partition(rand, managers, hosts),
            3 => Disaster::LoseQuorum {
                survivor: index(rand, 0, managers - 1),
                target_returns_after: rand.chance(400).then(|| rand.millis(0, 15_000)),
            },
            _ => restore(rand, &growth, hosts),
        };
        Plan { managers, hosts, growth, disaster }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "plan: {} managers, {} workers", self.managers, self.hosts - self.managers)?;
        for (before, step) in self.growth.iter().enumerate() {
            writeln!(f, "  moment {} follows {step:?}", before + 1)?;
        }
        write!(f, "  {:?}", self.disaster)
    }
}

fn index(rand: &SeededRand, low: usize, high: usize) -> usize {
    rand.between(low as u64, high as u64) as usize
}

fn shuffled(rand: &SeededRand, hosts: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut order = Vec::new();
    for host in hosts {
        order.insert(index(rand, 0, order.len()), host);
    }
    order
}

fn growth(rand: &SeededRand, managers: usize, hosts: usize) -> Vec<Step> {
    let mut steps = vec![Step::Init];
    for host in shuffled(rand, 1..hosts) {
        steps.push(Step::Join(host, if host < managers && rand.chance(600) { Role::Manager } else { Role::Worker }));
    }
    for host in 1..managers {
        if let Some(joined) = steps.iter().position(|step| *step == Step::Join(host, Role::Worker)) {
            steps.insert(index(rand, joined + 1, steps.len()), Step::Promote(host));
        }
    }
    for _ in 0..rand.between(2, 4) {
        steps.insert(index(rand, 1, steps.len()), Step::Write(rand.millis(500, 2000)));
    }
    steps.extend([Step::Write(rand.millis(500, 2000)), Step::Idle(rand.millis(500, 9000))]);
    let joined = steps.iter().position(|step| matches!(step, Step::Join(..))).expect("a swarm has a worker");
    for _ in 0..rand.between(1, 3) {
        steps.insert(index(rand, joined + 1, steps.len()), if rand.chance(300) { Step::Drain } else { Step::Move });
    }
    steps
}

fn restore(rand: &SeededRand, growth: &[Step], hosts: usize) -> Disaster {
    let is_growth = |step: &Step| matches!(step, Step::Init | Step::Join(..) | Step::Promote(_));
    let grown = growth.iter().rposition(is_growth).map_or(0, |last| last + 1);
    let (earliest, longest_gap) = (if rand.chance(400) { grown } else { 0 }, [200, 3000, 10_000][index(rand, 0, 2)]);
    let count = if rand.chance(300) { hosts } else { index(rand, 1, hosts) };
    let restore =
        |host| Restore { host, moment: index(rand, earliest, growth.len()), gap: rand.millis(0, longest_gap) };
    let mut machines: Vec<Restore> = shuffled(rand, 0..hosts).into_iter().take(count).map(restore).collect();
    // Without any manager's disk, only a backup helps.
    let keeps_state = |host: usize| {
        let moment = machines.iter().find(|machine| machine.host == host).map_or(growth.len(), |found| found.moment);
        growth[..moment].iter().any(|step| [Step::Join(host, Role::Manager), Step::Promote(host)].contains(step))
    };
    if !(1..hosts).any(keeps_state) {
        machines.iter_mut().filter(|machine| machine.host == 0).for_each(|first| first.moment = first.moment.max(1));
    }
    let partition = rand.chance(350).then(|| Partition {
        side: shuffled(rand, 0..hosts).into_iter().take(index(rand, 1, hosts - 1)).collect(),
        lasts: rand.millis(2000, 15_000),
    });
    Disaster::Restore { machines, partition, users_write: rand.chance(400) }
}

fn force_in_partition(rand: &SeededRand, managers: usize, hosts: usize) -> Disaster {
    let minority = shuffled(rand, 0..managers).into_iter().take(index(rand, 1, managers / 2));
    let side = minority.chain((managers..hosts).filter(|_| rand.chance(400))).collect();
    Disaster::ForceInPartition {
        partition: Partition { side, lasts: rand.millis(2000, 12_000) },
        forced_side_writes: rand.chance(500),
        others_write: rand.chance(400),
        others_move: rand.chance(300),
    }
}
