//! Checks that the cluster survives a partial partition. In such a partition, some links between managers are down, but
//! a majority of the managers stays fully connected.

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

/// How long a connected majority may take to acknowledge a write (L13 in `docs/internals/specification.md`).
const RECOVERY_MAX: Duration = Duration::from_secs(20);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The shape of a partial partition. Every shape has a fully connected majority that excludes the old leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// The leader reaches one member of the majority. The remaining managers are isolated.
    Bridge,
    /// The leader reaches some members of the majority, but is one vote short of a quorum.
    WideBridge,
    /// The managers outside the majority form a chain that starts at the leader. The leader also reaches one member of
    /// the majority.
    Chain,
    /// One member of the majority reaches every manager. The managers outside the majority reach only that hub.
    Hub,
    /// The leader's messages reach every manager, but the leader receives nothing.
    DeafLeader,
    /// The leader receives every message, but its own messages reach only one manager.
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

    /// Computes the partition for a cluster with this leader. The other managers take random positions in the topology.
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

/// Partitions a healthy cluster, and checks that a write through the connected majority succeeds. Meanwhile, a client
/// keeps trying to write through the old leader. Each attempt starts with a linearizable read, which makes that leader
/// send heartbeats. In half of the runs, the old leader also receives a write that it cannot replicate to a majority.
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

/// Returns true if a write through this manager is acknowledged.
pub(super) async fn try_write(world: &World, manager: Addr) -> bool {
    sleep(RETRY_DELAY).await;
    let Some(process) = world.manager(manager).process() else { return false };
    let written = process.run(move |process| async move {
        write_cluster_label(&process.client.current().await, &process, manager).await
    });
    matches!(within(ATTEMPT_TIMEOUT, written).await, Some(Some(Ok(()))))
}
