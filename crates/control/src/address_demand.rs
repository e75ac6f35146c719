//! Finds the networks that are too small for their services, before a deployment leaves tasks waiting for addresses.

use crate::allocator::address;
use crate::allocator::endpoint::uses_vips;
use crate::eligibility::{Eligibility, eligibility};
use crate::setup_service::has_finished;
use model::{Mode, Network, NetworkName, Service};
use std::collections::BTreeSet;
use store::{ObjectId, Snapshot};

/// A network that cannot have an address for each of its services and tasks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "its services and their tasks need {needed} addresses, but it has {capacity}; use a network with a larger subnet, \
     such as `ipam: {{config: [{{subnet: 0.0.0.0/{prefix}}}]}}` for any free /{prefix}; an existing network keeps its \
     subnet, so give the new one another name",
    prefix = prefix_for(*.needed)
)]
pub struct AddressShortage {
    /// The network.
    pub network: NetworkName,
    /// The least number of addresses with which all services run.
    pub needed: u128,
    /// The number of assignable addresses.
    pub capacity: u128,
}

/// Returns the shortages that a change causes or worsens on the networks of these services.
pub fn shortages<'a>(
    before: &Snapshot,
    after: &Snapshot,
    services: impl Iterator<Item = &'a Service>,
) -> Vec<AddressShortage> {
    let ids = services.flat_map(|service| service.spec.task.swarm_networks()).collect::<BTreeSet<_>>();
    let shortage = |network: &Network| {
        let (needed, capacity) = (demand(after, network), capacity(network)?);
        let is_short = needed > capacity && needed > demand(before, network);
        is_short.then(|| AddressShortage { network: network.spec.name.clone(), needed, capacity })
    };
    ids.into_iter().filter_map(|id| shortage(after.network(id)?)).collect()
}

/// Each task needs an address of every family that the network has, so the smaller family is the limit.
fn capacity(network: &Network) -> Option<u128> {
    let of_family = |is_ipv6: bool| {
        let subnets = network.subnets.iter().filter(|own| own.subnet.addr().is_ipv6() == is_ipv6);
        subnets.map(address::capacity).reduce(u128::saturating_add)
    };
    [false, true].into_iter().filter_map(of_family).min()
}

/// Counts only the addresses that are needed permanently. Jobs and updates can wait for a free one.
fn demand(state: &Snapshot, network: &Network) -> u128 {
    let id = ObjectId::from(&network.id);
    let users = state.services_referencing(&id).filter(|own| own.spec.task.swarm_networks().any(|n| *n == network.id));
    users.map(|service| u128::from(uses_vips(service)) + u128::from(lasting_tasks(state, service))).sum()
}

/// The tasks of a setup service release their addresses when they finish.
fn lasting_tasks(state: &Snapshot, service: &Service) -> u64 {
    let task = &service.spec.task;
    let nodes =
        || state.nodes().filter(|node| eligibility(state, &node.id, task) == Eligibility::Eligible).count() as u64;
    match (&service.spec.mode, task.placement.as_ref().map_or(0, |placement| placement.max_replicas)) {
        _ if service.is_stopped() || state.tasks_of_service(&service.id).any(|task| has_finished(service, task)) => 0,
        (Mode::Replicated { replicas }, 0) => *replicas,
        (Mode::Replicated { replicas }, per_node) => nodes().saturating_mul(per_node).min(*replicas),
        (Mode::Global, _) => nodes(),
        (Mode::ReplicatedJob { .. } | Mode::GlobalJob, _) => 0,
    }
}

/// Returns the length of an IPv4 prefix that also has room for updates, which start additional tasks.
fn prefix_for(needed: u128) -> u32 {
    // The network, gateway and broadcast addresses are not assignable.
    32_u32.saturating_sub((needed + needed / 2 + 3).next_power_of_two().ilog2())
}
