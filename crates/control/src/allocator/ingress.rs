//! The life cycle of the ingress network: it grows as it fills up, and can be removed once no service needs it.

use crate::allocator::address;
use crate::allocator::endpoint::ingress;
use ipnet::IpNet;
use model::{Cluster, Network, Service, ServiceId, Subnet, Timestamp, UpdateState};
use std::collections::BTreeSet;
use store::{ObjectId, Snapshot, Transaction};

/// The prefix length of the largest subnet that is added.
const WIDEST_PREFIX: u8 = 16;
/// The maximum number of ingress subnets. A node may need a separate Docker Engine network for each.
const SUBNETS_MAX: usize = 16;

/// Adds a subnet to the ingress network if more than half of its addresses are in use. Does nothing unless one of
/// `services` needs the network. Keeping half of the addresses free lets every service start a rolling update without
/// waiting for an address.
pub(crate) fn grow(snapshot: &Snapshot, services: &[ServiceId], now: Timestamp) -> Option<Transaction> {
    services.iter().filter_map(|id| snapshot.service(id)).find(|service| service.needs_ingress())?;
    let network = ingress(snapshot).filter(|n| n.is_growable() && n.subnets.len() < SUBNETS_MAX)?;
    let prefixes = || network.subnets.iter().filter(|s| s.subnet.addr().is_ipv4()).map(|s| s.subnet.prefix_len());
    // The network, gateway and broadcast addresses are not assignable.
    let capacity: u64 = prefixes().map(|prefix| (1_u64 << (32 - prefix)).saturating_sub(3)).sum();
    let used = snapshot.user_count(&ObjectId::from(&network.id)) as u64;
    if used * 2 <= capacity {
        return None;
    }
    let cluster = snapshot.cluster()?;
    let narrowest = prefixes().max()?;
    let widest = prefixes().min()?.saturating_sub(2).max(WIDEST_PREFIX).min(narrowest);
    let subnet = free_subnet(snapshot, cluster, widest..=narrowest)?;
    let mut grown = Network::clone(network);
    grown.subnets.push(Subnet { subnet, range: None, gateway: subnet.hosts().next()?, reserved: Vec::new() });
    let mut transaction = Transaction::new(now);
    // Write the unchanged cluster object, which `network create` also writes. This transaction then conflicts with a
    // concurrent `network create`, so they cannot both take the same addresses.
    transaction.update(Cluster::clone(cluster)).update(grown);
    Some(transaction)
}

/// Finds the largest free subnet with one of the prefix lengths, preferably one that no node has a route to.
///
/// Searches from the end of each pool, because other networks are allocated from the start. Looks for a free block of
/// twice the required size and returns its upper half. This leaves at least as many addresses for other networks as the
/// new subnet takes.
fn free_subnet(snapshot: &Snapshot, cluster: &Cluster, prefixes: std::ops::RangeInclusive<u8>) -> Option<IpNet> {
    let pools = cluster.default_addr_pool.iter().filter_map(|pool| pool.parse::<IpNet>().ok());
    let pools: Vec<IpNet> = pools.filter(|pool| pool.addr().is_ipv4()).collect();
    let taken: Vec<IpNet> = snapshot.networks().flat_map(|n| &n.subnets).map(|s| s.subnet).collect();
    let routes = snapshot.nodes().filter_map(|node| node.description.as_ref()).flat_map(|d| &d.routes);
    let avoided: Vec<IpNet> = routes.chain(&taken).copied().collect::<BTreeSet<_>>().into_iter().collect();
    prefixes.into_iter().find_map(|prefix| {
        let block = |taken: &[IpNet]| address::last_free_subnet(&pools, prefix.checked_sub(1)?, taken);
        block(&avoided).or_else(|| block(&taken))?.subnets(prefix).ok()?.last()
    })
}

/// Returns true if `user`, a service or task, has an address on the ingress network that it no longer needs.
///
/// Removing a service's last published port does not restart its tasks, so they keep their addresses. Such tasks do not
/// block the removal of the network, because a rolling update replaces them afterward. If that update would not run,
/// this function returns false and the tasks do block the removal. This is the case for jobs, and for services whose
/// current update is paused, in its canary phase or waiting for other services.
pub(crate) fn is_leftover(snapshot: &Snapshot, network: &Network, user: &ObjectId) -> bool {
    let service = match user {
        ObjectId::Service(id) => snapshot.service(id),
        ObjectId::Task(id) => snapshot.task(id).and_then(|task| snapshot.service(&task.service_id)),
        _ => None,
    };
    let can_update = |service: &Service| {
        let state = service.current_update().map(|update| update.state);
        let is_paused = matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused));
        !is_paused
            && service.progress.canary.is_none()
            && !service.spec.mode.is_job()
            && service.revision_before_pending_change().is_none()
    };
    network.spec.ingress && service.is_some_and(|s| !s.needs_ingress() && can_update(s))
}

/// Prepares the removal of `network`. Copies each service that refers to the network, and removes that network's VIPs
/// from the copies.
pub(crate) fn without_virtual_ips(snapshot: &Snapshot, network: &Network) -> Vec<Service> {
    let id = ObjectId::from(&network.id);
    let mut services: Vec<Service> =
        snapshot.services_referencing(&id).map(|service| Service::clone(service)).collect();
    services.iter_mut().for_each(|service| service.endpoint.addresses.retain(|a| a.network != network.id));
    services
}
