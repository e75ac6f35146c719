//! Allocates network addresses to services and tasks, and ingress ports to services.
//!
//! The leader builds one plan at a time. A plan is a set of changes that are committed in one transaction.
//! `Allocations` tracks what the current plan has allocated but not yet committed. Meanwhile, `change::attachment`
//! may give one of those addresses to a standalone container, so a plan checks at commit time that its addresses are
//! still free.

use crate::{InjectedBugs, allocator::address, rehearsal};
use ipnet::IpNet;
use model::{
    Attachment, Endpoint, EndpointMode, Network, NetworkId, NetworkName, PortConfig, Protocol, Service, ServiceId,
    Task, VirtualIp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use store::Snapshot;

/// The range of automatically assigned published ports (SwarmKit `manager/allocator/portallocator.go`).
const DYNAMIC_PORTS: RangeInclusive<u16> = 30000..=32767;

/// The addresses and ports that one plan has allocated so far.
#[derive(Default)]
pub(crate) struct Allocations {
    networks: BTreeMap<NetworkId, NetworkAllocations>,
    /// Maps each published port to its service. The map is built when the first port is allocated.
    ports: Option<BTreeMap<(Protocol, u16), ServiceId>>,
    bugs: InjectedBugs,
}

#[derive(Default)]
struct NetworkAllocations {
    addresses: BTreeSet<IpAddr>,
    /// The nodes' own addresses, set only for the ingress network. They may lie inside the ingress subnet, but must not
    /// be allocated. If a task had a node's address, that node would treat the task's packets as its own and would not
    /// forward them.
    nodes: BTreeSet<IpAddr>,
    /// The last allocated IPv4 and IPv6 address.
    newest: [Option<IpAddr>; 2],
    /// Whether an allocation has failed because no address was free.
    is_full: bool,
}

/// The reason why a task cannot be attached to its networks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AllocationError {
    /// The network has no free address.
    #[error(
        "no address left on network {network} ({subnets}): remove tasks or services from it, or use a network with a larger subnet"
    )]
    Exhausted {
        /// The network.
        id: NetworkId,
        /// Its name.
        network: NetworkName,
        /// Its subnets.
        subnets: String,
    },
    /// The network no longer exists.
    #[error("network {0} not found")]
    NetworkNotFound(NetworkId),
    /// The service publishes ports, but there is no ingress network.
    #[error(
        "no ingress network is present: create one with `swarmlite network create --driver overlay --ingress NAME`"
    )]
    NoIngress,
}

/// Returns the ingress network, which carries the traffic to published ports.
pub fn ingress(snapshot: &Snapshot) -> Option<&Arc<Network>> {
    snapshot.networks().find(|n| n.spec.ingress)
}

/// Returns false if the task must be replaced to correct its network attachments. There are two such cases:
///
/// - The task is attached to a removed network.
/// - The ingress network exists and the service needs it, but the task was assigned to a node without being attached.
///
/// It matters only whether the service needs the ingress network, not which ports and routes it has.
pub fn is_in_mesh(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    let is_on = |n: &Arc<Network>| task.attachments.iter().any(|a| a.network == n.id);
    let is_stranded = task.attachments.iter().any(|a| snapshot.network(&a.network).is_none());
    !is_stranded && (task.node_id.is_none() || !service.needs_ingress() || ingress(snapshot).is_none_or(is_on))
}

/// Simulates the address allocation for a new task of the service, and returns the error, if any.
pub fn allocation_error(snapshot: &Snapshot, service: &Service) -> Option<AllocationError> {
    let mut allocations = Allocations::default();
    let endpoint = allocations.endpoint(snapshot, service);
    allocations.attach(snapshot, &Service { endpoint, ..service.clone() }).err()
}

/// Returns the ingress ports that the service requested but did not get because another service has them.
pub fn missing_ports(service: &Service) -> impl Iterator<Item = &PortConfig> {
    let ports = service.spec.match_mesh_ports(&service.endpoint.ports);
    ports.filter_map(|(requested, allocated)| allocated.is_none().then_some(requested))
}

/// Returns the swarm networks of the service and its tasks. As in Docker, the ingress network comes first.
fn networks<'a>(
    snapshot: &'a Snapshot,
    service: &'a Service,
) -> impl Iterator<Item = Result<&'a Arc<Network>, AllocationError>> {
    let needs_ingress = service.needs_ingress()
        || rehearsal::needs_ingress(snapshot, service)
        || crate::confinement::applies(snapshot, service);
    let ingress = needs_ingress.then(|| ingress(snapshot).ok_or(AllocationError::NoIngress));
    let named = service.spec.task.swarm_networks();
    ingress
        .into_iter()
        .chain(named.map(|id| snapshot.network(id).ok_or_else(|| AllocationError::NetworkNotFound(id.clone()))))
}

pub(crate) fn uses_vips(service: &Service) -> bool {
    service.spec.endpoint.as_ref().is_none_or(|e| e.mode == EndpointMode::Vip)
}

// === impl AllocationError ===

impl AllocationError {
    /// Returns true if the task holds an address on the exhausted network.
    pub(crate) fn is_held_by(&self, task: &Task) -> bool {
        matches!(self, AllocationError::Exhausted { id, .. } if task.attachments.iter().any(|a| a.network == *id))
    }
}

// === impl NetworkAllocations ===

impl NetworkAllocations {
    fn of(snapshot: &Snapshot, network: &Network) -> NetworkAllocations {
        let nodes = snapshot.nodes().filter(|_| network.spec.ingress).filter_map(|node| node.data_path());
        NetworkAllocations { nodes: nodes.collect(), ..NetworkAllocations::default() }
    }
}

// === impl Allocations ===

impl Allocations {
    pub(crate) fn new(bugs: InjectedBugs) -> Allocations {
        Allocations { bugs, ..Allocations::default() }
    }

    /// Returns the service's updated endpoint. Keeps the VIPs and ports that the service still needs, and allocates
    /// missing ones where possible.
    pub(crate) fn endpoint(&mut self, snapshot: &Snapshot, service: &Service) -> Endpoint {
        let mut addresses = Vec::new();
        for network in networks(snapshot, service).flatten().filter(|_| uses_vips(service)) {
            let known = addresses.len();
            addresses.extend(service.endpoint.addresses.iter().filter(|a| a.network == network.id).cloned());
            if addresses.len() > known {
                continue;
            }
            if let Ok(new) = self.allocate_addresses(snapshot, network) {
                let of_network = |address| VirtualIp { network: network.id.clone(), address };
                addresses.extend(new.into_iter().map(of_network));
            }
        }
        Endpoint { addresses, ports: self.allocate_ports(snapshot, service) }
    }

    /// Allocates addresses for a new task of the service on each of its networks.
    ///
    /// # Errors
    /// Fails if a network is missing or has no free address for the task. Also fails if the service got no VIP on a
    /// network, because clients could then not reach the task.
    pub(crate) fn attach(
        &mut self,
        snapshot: &Snapshot,
        service: &Service,
    ) -> Result<Vec<Attachment>, AllocationError> {
        let mut attachments = Vec::new();
        for network in networks(snapshot, service) {
            let has_own = |n: &Network| service.endpoint.addresses.iter().any(|a| a.network == n.id);
            let addresses = network.and_then(|network| {
                if uses_vips(service) && !has_own(network) {
                    return Err(exhausted_error(network));
                }
                Ok((network, self.allocate_addresses(snapshot, network)?))
            });
            match addresses {
                // Aliases belong to the service, not to the task.
                Ok((network, addresses)) => {
                    attachments.push(Attachment { network: network.id.clone(), addresses, aliases: Vec::new() });
                }
                Err(error) => {
                    self.release(&attachments);
                    return Err(error);
                }
            }
        }
        Ok(attachments)
    }

    /// Releases the addresses of a task that could not be scheduled.
    pub(crate) fn release(&mut self, attachments: &[Attachment]) {
        for attachment in attachments {
            let Some(allocated) = self.networks.get_mut(&attachment.network) else { continue };
            attachment.addresses.iter().for_each(|a| _ = allocated.addresses.remove(&a.addr()));
            // The search for a free address starts after `newest`. Reset it, so that the next task gets the released
            // address.
            (allocated.newest, allocated.is_full) = ([None; 2], false);
        }
    }

    /// Allocates one address of each family that the network has.
    fn allocate_addresses(&mut self, snapshot: &Snapshot, network: &Network) -> Result<Vec<IpNet>, AllocationError> {
        let allocated =
            self.networks.entry(network.id.clone()).or_insert_with(|| NetworkAllocations::of(snapshot, network));
        if allocated.is_full {
            return Err(exhausted_error(network));
        }
        let mut found = Vec::new();
        for is_ipv6 in [false, true] {
            let mut subnets = network.subnets.iter().filter(|s| s.subnet.addr().is_ipv6() == is_ipv6).peekable();
            if subnets.peek().is_none() {
                continue;
            }
            let last = allocated.newest[usize::from(is_ipv6)]
                .or_else(|| snapshot.last_allocated_address(&network.id, is_ipv6));
            let last = last.filter(|_| !self.bugs.reuse_addresses.is_on());
            let is_held = |a: &IpAddr| {
                allocated.addresses.contains(a) || allocated.nodes.contains(a) || snapshot.is_held(&network.id, *a)
            };
            // Tasks on the ingress network do not talk to each other, so it does not matter which subnet they are in.
            let next = match network.spec.ingress {
                true => address::next_free_across(subnets.collect(), last, is_held),
                false => subnets.find_map(|s| Some((s, address::next_free(s, last, is_held)?))),
            };
            let next = next.and_then(|(s, address)| IpNet::new(address, s.subnet.prefix_len()).ok());
            let Some(next) = next else {
                allocated.is_full = true;
                return Err(exhausted_error(network));
            };
            found.push(next);
        }
        for address in found.iter().map(IpNet::addr) {
            allocated.addresses.insert(address);
            allocated.newest[usize::from(address.is_ipv6())] = Some(address);
        }
        Ok(found)
    }

    /// Returns the service's ingress ports with their allocated numbers, omitting those that another service has.
    fn allocate_ports(&mut self, snapshot: &Snapshot, service: &Service) -> Vec<PortConfig> {
        let named: BTreeSet<_> = service.spec.mesh_ports().filter_map(PortConfig::fixed).collect();
        // The untried part of `DYNAMIC_PORTS` for each protocol, so that each search resumes where the last one ended.
        let mut candidates = BTreeMap::new();
        let mut ports = Vec::new();
        for (requested, allocated) in service.spec.match_mesh_ports(&service.endpoint.ports) {
            if let Some(allocated) = allocated {
                ports.push(PortConfig { published_port: allocated.published_port, ..requested.clone() });
                continue;
            }
            let taken = self.ports.get_or_insert_with(|| published_ports(snapshot));
            let port = match requested.published_port {
                0 => candidates.entry(requested.protocol).or_insert(DYNAMIC_PORTS).find(|port| {
                    !taken.contains_key(&(requested.protocol, *port)) && !named.contains(&(requested.protocol, *port))
                }),
                named => {
                    Some(named).filter(|n| taken.get(&(requested.protocol, *n)).is_none_or(|by| *by == service.id))
                }
            };
            if let Some(published_port) = port {
                taken.insert((requested.protocol, published_port), service.id.clone());
                ports.push(PortConfig { published_port, ..requested.clone() });
            }
        }
        apply_deferred_restrictions(snapshot, &service.id, &mut ports);
        ports
    }
}

/// Applies the source addresses of an update that waits for its dependencies. The wait has no limit, so a client that
/// the user has excluded must not keep its access until then.
fn apply_deferred_restrictions(snapshot: &Snapshot, id: &ServiceId, ports: &mut [PortConfig]) {
    let Some(waiting) = snapshot.service(id).filter(|service| service.progress.waits.is_some()) else { return };
    let sources: BTreeMap<_, _> =
        waiting.spec.restricted_ports().map(|port| (port.fixed(), &port.allow_from)).collect();
    for port in ports {
        if let Some(&sources) = sources.get(&port.fixed()) {
            port.allow_from.clone_from(sources);
        }
    }
}

pub(crate) fn exhausted_error(network: &Network) -> AllocationError {
    let subnets: Vec<String> = network.subnets.iter().map(|s| s.subnet.to_string()).collect();
    AllocationError::Exhausted {
        id: network.id.clone(),
        network: network.spec.name.clone(),
        subnets: subnets.join(", "),
    }
}

/// Returns the ports that services publish, in ingress or host mode. No other service can use them as ingress ports.
fn published_ports(snapshot: &Snapshot) -> BTreeMap<(Protocol, u16), ServiceId> {
    let mut taken = BTreeMap::new();
    for service in snapshot.services() {
        for port in service.host_ports().iter().filter(|p| p.published_port != 0).chain(&service.endpoint.ports) {
            taken.insert((port.protocol, port.published_port), service.id.clone());
        }
    }
    taken
}
