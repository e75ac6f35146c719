//! Partial partitions: some managers reach each other and others do not, while a majority stays fully connected.

use super::net::Addr;
use super::run::{Failure, check_violations, liveness_failure, write_cluster_label};
use super::runtime::{sleep, within};
use super::world::World;
use crate::rng::SeededRand;
use futures::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;

/// L13: how long a connected majority may take to acknowledge a write.
const RECOVERY_MAX: Duration = Duration::from_secs(20);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The shape of a partial partition. Each contains a majority whose members all reach each other, and the old leader is not part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// The leader reaches one member of the majority. The remaining managers are isolated.
    Bridge,
    /// The leader reaches as many members of the majority as it can without having a majority itself.
    WideBridge,
    /// The managers outside the majority form a chain, from the leader to one member of the majority.
    Chain,
    /// One member of the majority reaches every manager. The managers outside the majority reach only that hub.
    Hub,
    /// The leader's messages arrive everywhere, and nothing arrives at the leader.
    DeafLeader,
    /// Every message arrives at the leader, and its own arrive at one manager only.
    MuteLeader,
}

/// All topologies.
pub(super) const TOPOLOGIES: [Topology; 6] = [
    Topology::Bridge,
    Topology::WideBridge,
    Topology::Chain,
    Topology::Hub,
    Topology::DeafLeader,
    Topology::MuteLeader,
];

/// A topology, applied to the managers of a run.
pub(super) struct Partition {
    /// The directed links that are down.
    pub(super) cuts: Vec<(Addr, Addr)>,
    majority: Vec<Addr>,
}

// === impl Topology ===

impl Topology {
    pub(super) fn random(rand: &SeededRand) -> Topology {
        *rand.pick(&TOPOLOGIES).expect("the list is not empty")
    }

    /// Assigns the roles at random.
    pub(super) fn apply(self, managers: usize, leader: Addr, rand: &SeededRand) -> Partition {
        let mut order: Vec<Addr> = (0..managers).filter(|m| *m != leader).collect();
        order.sort_by_cached_key(|_| rand.between(0, 1 << 30));
        order.insert(0, leader);
        // Positions in `order`: the leader is 0, and the majority begins at `first`.
        let first = managers - (managers / 2 + 1);
        let is_up = |from: usize, to: usize| {
            let (low, high) = (from.min(to), from.max(to));
            low >= first
                || match self {
                    Topology::Bridge => (low, high) == (0, first),
                    Topology::WideBridge => low == 0 && (first..first + managers / 2 - 1).contains(&high),
                    Topology::Chain => (low, high) == (0, first) || (high < first && high == low + 1),
                    Topology::Hub => high == first,
                    Topology::DeafLeader => to != 0,
                    Topology::MuteLeader => from != 0 || to == first,
                }
        };
        let links = (0..managers).flat_map(|from| (0..managers).map(move |to| (from, to)));
        let cuts = links.filter(|(from, to)| from != to && !is_up(*from, *to));
        Partition { cuts: cuts.map(|(from, to)| (order[from], order[to])).collect(), majority: order[first..].to_vec() }
    }
}

/// Partitions a healthy cluster, and requires a write through the connected majority. Meanwhile a client keeps using the old leader, whose
/// reads cause heartbeats and whose last write stays unreplicated.
// Promise: L13
pub(super) async fn majority_recovers(
    world: &Arc<World>,
    topology: Topology,
    rand: &SeededRand,
) -> Result<(), Failure> {
    let Some(leader) = world.leader() else { return Err(liveness_failure(world, "L1", "there is no leader")) };
    let Partition { cuts, majority } = topology.apply(world.managers.len(), leader, rand);
    world.event("world", format_args!("{topology:?}: m{leader} leads, the majority is {majority:?}"));
    cuts.iter().for_each(|(from, to)| world.net.cut(*from, *to));
    if let Some(process) = world.manager(leader).process().filter(|_| rand.chance(500)) {
        let unconfirmed = process.run(move |process| async move {
            write_cluster_label(&Ok(process.client.local()), &process, leader).await
        });
        let _outcome_is_unknown = within(RETRY_DELAY, unconfirmed).await;
    }
    let recovered = pin!(async {
        for manager in majority.iter().cycle() {
            if try_write(world, *manager).await {
                break;
            }
        }
    });
    let old_client = pin!(async {
        loop {
            try_write(world, leader).await;
        }
    });
    let outcome = within(RECOVERY_MAX, select(recovered, old_client)).await;
    cuts.iter().for_each(|(from, to)| world.net.heal(*from, *to));
    if !matches!(outcome, Some(Either::Left(_))) {
        let message = format!("{topology:?}: managers {majority:?} reach each other and acknowledge no write");
        return Err(liveness_failure(world, "L13", &message));
    }
    check_violations(world)
}

async fn try_write(world: &World, manager: Addr) -> bool {
    sleep(RETRY_DELAY).await;
    let Some(process) = world.manager(manager).process() else { return false };
    let written = process.run(move |process| async move {
        write_cluster_label(&process.client.current().await, &process, manager).await
    });
    matches!(within(ATTEMPT_TIMEOUT, written).await, Some(Some(Ok(()))))
}

#[cfg(test)]
mod tests {
    use super::super::faults::{RELIABLE_NETWORK, Scenario};
    use super::super::run::bootstrap;
    use super::*;
    use openraft_rt::AsyncRuntime as _;
    use openraft_rt_sim::SimRuntime;

    /// Runs a scenario on a new, healthy cluster.
    fn with_cluster<T: Send>(seed: u64, managers: usize, test: impl AsyncFnOnce(&Arc<World>) -> T) -> T {
        crate::trace::begin(false);
        let scenario = Scenario {
            managers,
            workers: 1,
            fault_kinds: Vec::new(),
            conditions: RELIABLE_NETWORK,
            permanently_down: 0,
            ..Scenario::generate(seed)
        };
        SimRuntime::with_seed(seed).block_on(async {
            let world = World::new(seed, scenario, None);
            within(Duration::from_secs(60), bootstrap(&world)).await.expect("the cluster starts");
            let outcome = test(&world).await;
            world.shut_down();
            outcome
        })
    }

    // Promise: L13
    #[test]
    fn connected_majority_elects_a_leader_in_every_topology() {
        let mut failures = Vec::new();
        for (managers, topology) in [5, 7].into_iter().flat_map(|n| TOPOLOGIES.map(|topology| (n, topology))) {
            for seed in 0..3 {
                let rand = SeededRand::new(seed, "partial partition");
                let outcome =
                    with_cluster(seed, managers, async |world| majority_recovers(world, topology, &rand).await);
                failures.extend(outcome.err().map(|failure| format!("{managers} managers, seed {seed}: {failure}")));
            }
        }
        assert!(failures.is_empty(), "{failures:#?}");
    }

    // Promise: raft-patience
    #[test]
    fn leader_survives_a_short_stall_of_all_followers() {
        for seed in 0..3 {
            with_cluster(seed, 5, async |world| {
                let term = || world.manager(0).process().and_then(|process| process.raft.leading_term());
                let before = term().expect("the first manager is the leader");
                let followers: Vec<_> = world.managers[1..].iter().filter_map(|m| m.process()).collect();
                followers.iter().for_each(|process| process.group.pause());
                sleep(Duration::from_millis(1500)).await;
                followers.iter().for_each(|process| process.group.resume());
                sleep(Duration::from_secs(10)).await;
                assert_eq!(term(), Some(before), "seed {seed}");
            });
        }
    }

    /// The leader's log is the longest and its vote is needed, so no election can succeed before it has sent that log.
    #[test]
    fn paused_leader_recovers_when_one_follower_returns() {
        for outage in 4..12 {
            with_cluster(outage, 3, async |world| {
                world.managers[1..].iter().for_each(|manager| manager.crash(world, false));
                let process = world.manager(0).process().expect("the first manager is running");
                let unconfirmed = process
                    .run(|process| async move { write_cluster_label(&Ok(process.client.local()), &process, 0).await });
                let _outcome_is_unknown = within(RETRY_DELAY, unconfirmed).await;
                sleep(Duration::from_secs(outage)).await;
                world.manager(1).start(world).await;
                let recovered = within(Duration::from_secs(3), async { while !try_write(world, 0).await {} }).await;
                assert!(recovered.is_some(), "after an outage of {outage} s");
            });
        }
    }
}
