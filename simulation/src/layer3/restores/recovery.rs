//! Checks the outcome once the nodes can talk again: the swarm recovers by itself, or, for a few reasons that the harness
//! derives from its own record, after one command.

use super::admin::{force_new_cluster, refer_stranded_workers};
use super::lab::{Lab, ONE_WRITER_AFTER, REPORTED_AFTER, TIMEOUT};
use crate::event;
use api::LocalState;
use engine::ContainerState;
use model::{NodeState, Role};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The facts about a disaster that determine the expected recovery.
#[derive(Default)]
pub(super) struct Aftermath {
    /// Set if only a worker has seen the newest users' changes, so that the swarm may pause.
    pub worker_is_ahead: bool,
    /// Set if a voter is in no swarm, and the managers with the newest state are no quorum.
    pub voter_is_gone: bool,
    /// The hosts that must be managers again, unless a command was needed.
    pub managers: BTreeSet<usize>,
}

/// Checks the recovery. `before` has the containers that ran before the disaster, with their hosts.
// Promise: history-recovers
pub(super) fn check(lab: &mut Lab, aftermath: &Aftermath, before: Vec<(usize, ContainerState)>) -> Result<(), String> {
    let excuse = |lab: &Lab| match lab.fork {
        Some(_) => Some("both sides of a fork have users' changes"),
        None if aftermath.worker_is_ahead => Some("only a worker has seen the newest changes"),
        None => aftermath.voter_is_gone.then_some("a voter is in no swarm"),
    };
    let protected: Vec<_> = before.into_iter().filter(|(host, container)| is_wanted(lab, *host, container)).collect();
    event!("world", "all nodes can talk");
    let Some(problem) = wait(lab, &aftermath.managers, |lab| excuse(lab).is_some())? else { return Ok(()) };
    let Some(excuse) = excuse(lab) else {
        return Err(format!("history-recovers: {TIMEOUT:?} after the nodes could talk, without a fork: {problem}"));
    };
    event!("world", "the swarm needs the command, because {excuse}: {problem}");
    if lab.fork.is_some() || aftermath.worker_is_ahead {
        check_still_run(lab, &protected)?;
    }
    lab.suspend_agreement();
    let mut hosts: Vec<usize> = lab.hosts().filter(|host| lab.machines[*host].may_be_manager()).collect();
    // The newest manager of a random side comes first.
    let first = lab.rand.between(0, hosts.len().saturating_sub(1) as u64) as usize;
    hosts.rotate_left(first);
    hosts.sort_by_key(|host| {
        let is_behind = lab.history.is_behind(*host);
        (is_behind, Reverse(if is_behind { lab.history.held[*host].len() } else { 0 }))
    });
    lab.stop_users()?;
    let kept = force_new_cluster(lab, &hosts)?;
    match wait(lab, &BTreeSet::from([kept]), |_| false)? {
        Some(problem) => Err(format!("history-recovers: {TIMEOUT:?} after the command on n{kept}: {problem}")),
        None => Ok(()),
    }
}

/// Waits for the recovery, and returns what is still wrong if the time runs out.
fn wait(
    lab: &mut Lab,
    managers: &BTreeSet<usize>,
    is_excused: impl Fn(&Lab) -> bool,
) -> Result<Option<String>, String> {
    lab.expect_agreement();
    // Until then, users write only if the plan says so, because a write can turn an outdated side into a fork.
    lab.run_for(ONE_WRITER_AFTER)?;
    if let Some(leader) = lab.leader(lab.hosts()).filter(|_| !is_excused(lab)) {
        refer_stranded_workers(lab, leader)?;
    }
    lab.writing = lab.hosts().collect();
    loop {
        lab.tick()?;
        let Err(problem) = check_whole(lab, managers) else { return Ok(None) };
        if lab.talked_for() > if is_excused(lab) { REPORTED_AFTER } else { TIMEOUT } {
            return Ok(Some(problem));
        }
    }
}

fn check_whole(lab: &Lab, managers: &BTreeSet<usize>) -> Result<(), String> {
    let leader = lab.leader(lab.hosts()).ok_or("there is no leader")?;
    let (state, view) = lab.machines[leader].state().zip(lab.machines[leader].view()).ok_or("there is no leader")?;
    if control::outdated_state::is_paused(&state) {
        return Err(format!("the swarm of n{leader} is paused"));
    }
    for (host, machine) in lab.machines.iter().enumerate().filter(|(_, machine)| machine.is_member()) {
        let local = machine.local_state();
        if !matches!(local, Some(LocalState::Manager | LocalState::Worker)) {
            return Err(format!("n{host} is {local:?}"));
        }
        let node = machine.node_id().and_then(|id| state.node(&id).cloned());
        let Some(node) = node.filter(|node| node.status.state == NodeState::Ready) else {
            return Err(format!("n{host} is not ready in the swarm of n{leader}"));
        };
        if managers.contains(&host) || node.spec.role == Role::Manager || machine.may_be_manager() {
            if !machine.view().is_some_and(|own| view.voters.contains(&own.raft_id) && own.voters == view.voters) {
                return Err(format!("n{host} does not vote in the swarm of n{leader}"));
            }
            if machine.refuses_writes || !lab.agreed_writes.contains_key(&host) {
                return Err(format!("n{host} accepts no writes"));
            }
        }
    }
    if let Some(lost) = lab.required.difference(&lab.history.held[leader]).next() {
        return Err(format!("the state of n{leader} lacks the acknowledged {lost:?}"));
    }
    lab.volume.unreported(&lab.machines).map_or(Ok(()), Err)
}

/// Returns whether a container runs, and the managers that know its task have not all given it up.
fn is_wanted(lab: &Lab, host: usize, container: &ContainerState) -> bool {
    let wishes = lab.machines.iter().filter_map(|machine| Some(machine.task_of(container)?.should_run()));
    lab.machines[host].running().any(|running| running.id == container.id) && wishes.max().unwrap_or(true)
}

// Promise: history-containers
fn check_still_run(lab: &Lab, containers: &[(usize, ContainerState)]) -> Result<(), String> {
    match containers.iter().find(|(host, container)| lab.machines[*host].running().all(|c| c.id != container.id)) {
        Some((host, container)) => {
            Err(format!("history-containers: {} on n{host} was stopped before the command", container.name))
        }
        None => Ok(()),
    }
}
