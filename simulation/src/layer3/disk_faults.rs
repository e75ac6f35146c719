//! A scenario in which disks are restored, cloned, lost, damaged, full and hung, while clients write through every
//! manager. Four consecutive seeds cover all faults, and the seed also chooses the victims and the timing.

use super::clock::set_elapsed;
use super::disk_lab::{DiskLab, MANAGERS, SPARE, WORKER};
use super::host::DATA_DIR;
use super::run::Failure;
use crate::event;
use crate::rng::SeededRand;
use crate::trace::{self, Fingerprint};
use model::DiskIncident;
use std::path::Path;
use std::time::Duration;

/// The time after which the other managers have stored how far a manager's log has reached (ADR 24).
const WITNESSED_AFTER: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy)]
enum Loss {
    Restored,
    Missing,
    Damaged,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// One manager loses state while the others run.
    Lose(Loss),
    /// One manager loses state, and then meets only a manager that has missed the last writes.
    LoseBesideLaggard(Loss),
    /// The same with a disk from the moment at which the other manager stopped, which nobody present can know.
    UnwitnessedRestore,
    /// Two managers are restored, learn that from the third, and restart without it. They wait for its return.
    RestoreMajority,
    /// A clone of a manager, or of the worker, starts beside its original.
    Clone {
        of_worker: bool,
    },
    /// A clone starts while its original is off.
    CloneDuringRestart,
    /// A machine is switched off, a copy of its disk carries on, and the machine is switched on again.
    Move {
        of_worker: bool,
    },
    /// The same with a manager whose copy meets only a manager that has missed the last writes, and so has to lead.
    MoveBesideLaggard,
    Full,
    Hung,
}

const PLANS: [&[Fault]; 4] = [
    &[
        Fault::Lose(Loss::Restored),
        Fault::Clone { of_worker: true },
        Fault::LoseBesideLaggard(Loss::Missing),
        Fault::Move { of_worker: false },
    ],
    &[
        Fault::Lose(Loss::Damaged),
        Fault::Hung,
        Fault::LoseBesideLaggard(Loss::Restored),
        Fault::RestoreMajority,
        Fault::MoveBesideLaggard,
    ],
    &[
        Fault::Lose(Loss::Missing),
        Fault::CloneDuringRestart,
        Fault::LoseBesideLaggard(Loss::Damaged),
        Fault::Move { of_worker: true },
    ],
    &[Fault::Full, Fault::Clone { of_worker: false }, Fault::UnwitnessedRestore],
];

/// Runs the scenario. Like every run of layer 3, it needs its own process.
///
/// # Errors
/// Fails if an invariant is violated, or the swarm does not recover.
pub fn run_disk_scenario(seed: u64, print: bool) -> Result<Fingerprint, Failure> {
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(Duration::ZERO);
    let (mut lab, rand) = (DiskLab::new(seed), SeededRand::new(seed, "disk faults"));
    for &fault in PLANS[seed as usize % PLANS.len()] {
        inject(&mut lab, &rand, fault).map_err(|error| Failure::Simulator(format!("{fault:?}: {error}")))?;
    }
    Ok(trace::fingerprint())
}

fn inject(lab: &mut DiskLab, rand: &SeededRand, fault: Fault) -> Result<(), String> {
    lab.settle()?;
    let victim = rand.between(0, MANAGERS as u64 - 1) as usize;
    let (laggard, intact, disk) = ((victim + 1) % MANAGERS, (victim + 2) % MANAGERS, lab.hosts[victim].disk.clone());
    event!("world", "{fault:?} on n{victim}");
    let raft_ids = |lab: &DiskLab| [intact, laggard].map(|host| lab.view(host).map(|view| view.raft_id));
    let before = raft_ids(lab);
    match fault {
        Fault::Lose(loss) => lose_state(lab, rand, victim, loss, None)?,
        Fault::LoseBesideLaggard(loss) => lose_state(lab, rand, victim, loss, Some([laggard, intact]))?,
        Fault::UnwitnessedRestore => return restore_unwitnessed(lab, rand, victim, [laggard, intact]),
        Fault::RestoreMajority => return restore_majority(lab, [victim, laggard], intact),
        Fault::Clone { of_worker } => clone(lab, rand, if of_worker { WORKER } else { victim }, false)?,
        Fault::CloneDuringRestart => clone(lab, rand, if rand.chance(500) { WORKER } else { victim }, true)?,
        Fault::Move { of_worker } => move_disk(lab, rand, if of_worker { WORKER } else { victim }, None)?,
        Fault::MoveBesideLaggard => move_disk(lab, rand, victim, Some([laggard, intact]))?,
        Fault::Full => {
            disk.set_full(true);
            lab.until("the manager stops", |lab| lab.view(victim).is_none().then_some(()))?;
            lab.write()?;
            disk.set_full(false);
        }
        // Promise: disk-hung
        Fault::Hung => {
            disk.set_hung(true);
            lab.run_for(rand.millis(1000, 15_000))?;
            lab.until("another manager leads", |lab| lab.leader().filter(|leader| *leader != victim))?;
            lab.write()?;
            disk.set_hung(false);
        }
    }
    lab.settle()?;
    if raft_ids(lab) == before { Ok(()) } else { Err("a manager with an intact disk was replaced".into()) }
}

// Promise: raft-new-disk
fn lose_state(
    lab: &mut DiskLab,
    rand: &SeededRand,
    victim: usize,
    loss: Loss,
    others: Option<[usize; 2]>,
) -> Result<(), String> {
    let (disk, raft) = (lab.hosts[victim].disk.clone(), Path::new(DATA_DIR).join("raft"));
    let (old_id, old_disk) = (lab.view(victim).map(|view| view.raft_id), disk.copy());
    if let Loss::Restored = loss {
        lab.write()?;
        lab.run_for(WITNESSED_AFTER)?;
    }
    if let Some([laggard, intact]) = others {
        lab.stop(laggard);
        lab.write()?;
        lab.stop(intact);
    }
    lab.stop(victim);
    match loss {
        Loss::Restored => disk.restore(&old_disk),
        Loss::Missing => disk.move_dir(&if rand.chance(500) { raft.join("log") } else { raft }, Path::new("/lost")),
        Loss::Damaged => disk.damage(&raft),
    }
    lab.run_for(rand.millis(0, 4000))?;
    lab.start(victim);
    if let Some([laggard, intact]) = others {
        lab.start(laggard);
        lab.run_for(rand.millis(4000, 8000))?;
        lab.start(intact);
    } else if !matches!(loss, Loss::Restored) && rand.chance(500) {
        // A crash at any point of the healing.
        lab.run_for(rand.millis(0, 300))?;
        lab.stop(victim);
        lab.start(victim);
    }
    until_replaced(lab, victim, old_id)
}

fn until_replaced(lab: &mut DiskLab, host: usize, old_id: Option<u64>) -> Result<(), String> {
    lab.until("the manager has a new Raft ID, and the swarm reports that", |lab| {
        let (view, node) = (lab.view(host)?, lab.record(host)?);
        let is_reported = matches!(node.status.disk_incident, Some((DiskIncident::Healed { .. }, _)));
        (Some(view.raft_id) != old_id && view.voters.contains(&view.raft_id) && is_reported).then_some(())
    })
}

fn restore_majority(lab: &mut DiskLab, victims: [usize; 2], intact: usize) -> Result<(), String> {
    let old_disks = victims.map(|host| lab.hosts[host].disk.copy());
    lab.write()?;
    lab.run_for(WITNESSED_AFTER)?;
    victims.into_iter().for_each(|host| lab.stop(host));
    for (host, old_disk) in victims.into_iter().zip(&old_disks) {
        lab.hosts[host].disk.restore(old_disk);
        lab.start(host);
    }
    lab.run_for(Duration::from_millis(100))?;
    let has_stopped = |lab: &DiskLab, host: usize| {
        lab.hosts[host].node().is_some_and(|node| node.local_view().state.as_str() == "error")
    };
    lab.until("both have stopped", |lab| victims.into_iter().all(|host| has_stopped(lab, host)).then_some(()))?;
    lab.run_for(Duration::from_millis(100))?;
    victims.into_iter().chain([intact]).for_each(|host| lab.stop(host));
    victims.into_iter().for_each(|host| lab.start(host));
    lab.run_for(Duration::from_secs(3))?;
    if lab.leader().is_some() {
        return Err("disk-no-lost-write: restored managers have elected a leader".into());
    }
    // The managers regroup from the intact state, whose writes the clients require.
    lab.start(intact);
    lab.settle().map(drop)
}

// Promise: disk-comparison
fn restore_unwitnessed(
    lab: &mut DiskLab,
    rand: &SeededRand,
    victim: usize,
    [laggard, intact]: [usize; 2],
) -> Result<(), String> {
    lab.stop(laggard);
    let (old_disk, old_id) = (lab.hosts[victim].disk.copy(), lab.view(intact).map(|view| view.raft_id));
    lab.write()?;
    // The lost side ends with a lower, the same or a higher term than the restored side will have.
    for _ in 0..rand.between(0, 2) {
        [victim, intact].into_iter().for_each(|host| lab.stop(host));
        [victim, intact].into_iter().for_each(|host| lab.start(host));
        lab.write()?;
    }
    lab.run_for(WITNESSED_AFTER)?;
    lab.writes.lock().may_be_lost = true;
    [victim, intact, WORKER].into_iter().for_each(|host| lab.stop(host));
    lab.hosts[victim].disk.restore(&old_disk);
    [victim, laggard].into_iter().for_each(|host| lab.start(host));
    lab.write()?;
    lab.start(intact);
    // Both sides have writes that the other lacks, so neither may be given up.
    lab.until("the fork is reported", |lab| api::Swarm::fork(&lab.hosts[intact].node()?))?;
    lab.run_for(Duration::from_secs(10))?;
    let is_replaced = lab.view(intact).is_some_and(|view| Some(view.raft_id) != old_id);
    if is_replaced { Err("disk-no-lost-write: the manager with the lost writes was replaced".into()) } else { Ok(()) }
}

// Promise: disk-clone
fn move_disk(lab: &mut DiskLab, rand: &SeededRand, old: usize, others: Option<[usize; 2]>) -> Result<(), String> {
    if let Some([laggard, intact]) = others {
        lab.stop(laggard);
        lab.write()?;
        lab.stop(intact);
    }
    for host in [old, SPARE] {
        lab.stop(host);
        lab.hosts[host].engine.faults().stop_engine(true);
        lab.hosts[host].engine.faults().start_engine();
    }
    lab.hosts[SPARE].disk.restore(&lab.hosts[old].disk.copy());
    lab.start(SPARE);
    if let Some([laggard, intact]) = others {
        lab.start(laggard);
        lab.until("the copy leads", |lab| lab.leader().filter(|leader| *leader == SPARE))?;
        lab.start(intact);
    }
    lab.until("the copy is the node", |lab| lab.record(SPARE).filter(|node| node.status.moved_claim.is_some()))?;
    lab.write()?;
    let (starts, is_new_off) = (lab.hosts[old].engine.starts().len(), rand.chance(500));
    if is_new_off {
        lab.stop(SPARE);
        lab.run_for(rand.millis(0, 20_000))?;
    }
    lab.start(old);
    lab.until("the old server has stopped itself", |lab| has_given_way(lab, old).then_some(()))?;
    if is_new_off {
        lab.start(SPARE);
    }
    lab.run_for(Duration::from_secs(5))?;
    if lab.hosts[old].engine.starts().len() > starts || has_given_way(lab, SPARE) {
        return Err("disk-clone: the old server started a task, or replaced its copy".into());
    }
    // The same move in the other direction, which the checks of the whole swarm need.
    lab.stop(SPARE);
    lab.stop(old);
    lab.hosts[old].disk.restore(&lab.hosts[SPARE].disk.copy());
    lab.start(old);
    Ok(())
}

fn has_given_way(lab: &DiskLab, host: usize) -> bool {
    lab.hosts[host].node().is_some_and(|node| node.member().is_none() && node.local_view().state.as_str() == "error")
}

// Promise: disk-clone
fn clone(lab: &mut DiskLab, rand: &SeededRand, original: usize, during_restart: bool) -> Result<(), String> {
    let (copy, id) = (lab.hosts[original].disk.copy(), lab.view(original).map(|view| view.raft_id));
    lab.run_for(rand.millis(0, 4000))?;
    lab.stop(SPARE);
    lab.hosts[SPARE].disk.restore(&copy);
    if during_restart {
        lab.stop(original);
        lab.start(SPARE);
        lab.run_for(rand.millis(0, 10_000))?;
        lab.start(original);
    } else {
        lab.start(SPARE);
    }
    let is_stopped = |lab: &DiskLab| has_given_way(lab, SPARE);
    lab.until("the clone has stopped itself", |lab| is_stopped(lab).then_some(()))?;
    // The only other container is the foreign one.
    if !during_restart
        && (lab.hosts[SPARE].engine.containers().len() > 1 || lab.view(original).map(|view| view.raft_id) != id)
    {
        return Err("disk-clone: the clone started a task, or replaced its original".into());
    }
    lab.settle()?;
    lab.stop(original);
    lab.stop(SPARE);
    lab.start(SPARE);
    lab.run_for(Duration::from_secs(3))?;
    lab.start(original);
    if is_stopped(lab) { Ok(()) } else { Err("disk-clone: the clone started while its original was off".into()) }
}
