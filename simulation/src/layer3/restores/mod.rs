//! A scenario in which a swarm grows, and then continues from an older state: machines return from copies of earlier
//! moments, or a new cluster is forced. Once the nodes can talk, only one swarm may accept changes, no task may run on
//! an older copy of its volume unreported, and the swarm must recover (ADR 24).
//!
//! Machines are copied only while no user's change is in progress, so the harness knows which changes each disk has.

mod admin;
mod data;
mod history;
mod lab;
mod machine;
mod plan;
mod recovery;
mod standby;
mod volume;

pub use data::run_data_scenario;
pub use standby::run_standby_scenario;

use super::bugs::Bug;
use super::clock::set_elapsed;
use super::run::Failure;
use crate::event;
use crate::trace::{self, Fingerprint};
use history::Change;
use lab::Lab;
use machine::{Machine, MachineCopy};
use plan::{Disaster, Partition, Plan, Restore};
use recovery::Aftermath;
use std::collections::BTreeSet;
use std::time::Duration;

/// The copies of all machines at one time, and what the harness knew then.
struct Moment {
    copies: Vec<MachineCopy>,
    changes: BTreeSet<Change>,
    newest_volume: Option<(usize, u64)>,
}

/// Runs the scenario. Like every run of layer 3, it needs its own process.
///
/// # Errors
/// Fails if a check is violated, or the swarm does not recover. The error describes the plan and every node.
pub fn run_restore_scenario(seed: u64, print: bool, bug: Option<Bug>) -> Result<Fingerprint, Failure> {
    interpose::arm(seed);
    trace::begin(print);
    set_elapsed(Duration::ZERO);
    let plan = Plan::new(seed);
    event!("world", "{plan}");
    let mut lab = Lab::new(seed, plan.hosts, bug.map(Bug::switches).unwrap_or_default());
    match run(&mut lab, &plan) {
        Ok(()) => Ok(trace::fingerprint()),
        Err(error) => Err(Failure::Simulator(format!("{error}\n{plan}\n{}", lab.describe()))),
    }
}

fn run(lab: &mut Lab, plan: &Plan) -> Result<(), String> {
    let mut moments = vec![copy_all(lab)?];
    for step in &plan.growth {
        admin::perform(lab, *step).map_err(|error| format!("{step:?}: {error}"))?;
        moments.push(copy_all(lab)?);
        event!("world", "moment {} follows {step:?}", moments.len() - 1);
    }
    let running = lab.hosts().flat_map(|host| lab.machines[host].running().map(move |found| (host, found))).collect();
    let aftermath = match &plan.disaster {
        Disaster::Restore { machines, partition, users_write } => {
            restore(lab, &moments, machines, partition.as_ref(), *users_write)?
        }
        Disaster::ForceInPartition { partition, forced_side_writes, others_write, others_move } => {
            let writes = |host: &usize| *if partition.side.contains(host) { forced_side_writes } else { others_write };
            let writing = lab.hosts().filter(writes).collect();
            force_in_partition(lab, partition, writing, *others_move && plan.managers > 2)?
        }
        Disaster::LoseQuorum { survivor, target_returns_after } => {
            lose_quorum(lab, plan.managers, *survivor, *target_returns_after)?
        }
    };
    recovery::check(lab, &aftermath, running)
}

fn copy_all(lab: &mut Lab) -> Result<Moment, String> {
    lab.quiesce()?;
    Ok(Moment {
        copies: lab.machines.iter().map(Machine::copy).collect(),
        changes: lab.history.acknowledged.clone(),
        newest_volume: lab.volume.newest,
    })
}

fn restore(
    lab: &mut Lab,
    moments: &[Moment],
    machines: &[Restore],
    partition: Option<&Partition>,
    users_write: bool,
) -> Result<Aftermath, String> {
    let mut moment_of = vec![moments.len() - 1; lab.machines.len()];
    let mut restores = Vec::new();
    for &Restore { host, moment, .. } in machines {
        let (copy, changes) = (&moments[moment].copies[host], &moments[moment].changes);
        lab.power_off(host);
        moment_of[host] = moment;
        lab.history.held[host] = if copy.is_manager { changes.clone() } else { BTreeSet::new() };
        restores.push(copy.clone().restore(lab.machines[host].host.clone()));
    }
    lab.finish(futures::future::try_join_all(restores))??;
    let copy = |host: usize| &moments[moment_of[host]].copies[host];
    let members: Vec<usize> = lab.hosts().filter(|host| copy(*host).is_member).collect();
    lab.volume.rewind(&lab.machines, members.iter().filter_map(|host| moments[moment_of[*host]].newest_volume));
    lab.required = lab.hosts().flat_map(|host| lab.history.configs_of(host)).collect();

    let newest = lab.hosts().filter(|host| copy(*host).is_manager).map(|host| moment_of[host]).max();
    let newest = newest.expect("the plan keeps a manager's disk");
    let voters: BTreeSet<usize> = lab.hosts().filter(|host| moments[newest].copies[*host].is_manager).collect();
    let up_to_date = voters.iter().filter(|host| moment_of[**host] == newest).count();
    let aftermath = Aftermath {
        worker_is_ahead: members
            .iter()
            .any(|host| moments[moment_of[*host]].changes.len() > moments[newest].changes.len()),
        voter_is_gone: voters.iter().any(|host| !copy(*host).is_member) && up_to_date <= voters.len() / 2,
        managers: voters,
    };

    lab.writing = lab.hosts().filter(|_| users_write).collect();
    if let Some(partition) = partition {
        lab.cut(&partition.side);
    }
    for machine in machines {
        lab.run_for(machine.gap)?;
        lab.power_on(machine.host);
    }
    if let Some(partition) = partition {
        lab.run_for(partition.lasts)?;
        lab.heal();
    }
    Ok(aftermath)
}

fn force_in_partition(
    lab: &mut Lab,
    Partition { side, lasts }: &Partition,
    writing: BTreeSet<usize>,
    others_move: bool,
) -> Result<Aftermath, String> {
    lab.cut(side);
    lab.run_for(lab.rand.millis(1000, 6000))?;
    let forced = admin::force_new_cluster(lab, &[*side.first().expect("the side has a manager")])?;
    let view = lab.until("the forced cluster has its manager", |lab| lab.machines[forced].view())?;
    lab.history.acknowledged.insert(Change::Forced(view.raft_id));
    lab.writing = writing;
    let others: Vec<usize> = lab.hosts().filter(|host| !side.contains(host)).collect();
    if others_move && let Some((source, _)) = lab.volume.newest.filter(|(host, _)| others.contains(host)) {
        // The nodes first need sessions with the managers of their side.
        lab.run_for(Duration::from_secs(10))?;
        let leader = lab.until("the other side has a leader", |lab| lab.leader(others.iter().copied()))?;
        admin::move_volume(lab, leader, others.iter().copied().rfind(|host| *host != source))?;
    }
    lab.run_for(*lasts)?;
    lab.heal();
    Ok(Aftermath::default())
}

fn lose_quorum(
    lab: &mut Lab,
    managers: usize,
    survivor: usize,
    target_returns_after: Option<Duration>,
) -> Result<Aftermath, String> {
    let (source, target) = (managers, managers + 1);
    if lab.machines[source].database().is_none() {
        admin::move_volume(lab, survivor, Some(source))?;
        lab.quiesce()?;
    }
    lab.power_off(survivor);
    // The workers first need sessions with the other managers.
    lab.run_for(Duration::from_secs(8))?;
    let leader = lab.until("the other managers have a leader", |lab| lab.leader(lab.hosts()))?;
    admin::move_volume(lab, leader, Some(target))?;
    for lost in (0..managers).filter(|host| *host != survivor) {
        lab.power_off(lost);
        lab.history.held[lost].clear();
    }
    if target_returns_after.is_some() {
        lab.power_off(target);
    }
    lab.power_on(survivor);
    lab.until("the survivor's daemon runs", |lab| lab.machines[survivor].view())?;
    lab.run_for(lab.rand.millis(0, 10_000))?;
    admin::force_new_cluster(lab, &[survivor])?;
    if let Some(delay) = target_returns_after {
        lab.run_for(delay)?;
        lab.power_on(target);
    }
    // The command has heard the reachable workers, so only one that returns later may pause the swarm.
    Ok(Aftermath { worker_is_ahead: target_returns_after.is_some(), voter_is_gone: false, managers: [survivor].into() })
}
