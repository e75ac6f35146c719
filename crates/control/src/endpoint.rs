//! What services and tasks are given to be reached by: addresses on the swarm's networks, and ports that every node publishes.
//!
//! The control loops run on the leader alone, and one after the other. What a plan has given already, and the state does not know yet,
//! is in [`Allocations`]. Only containers that are no tasks get addresses besides ([`crate::change::attachment`]), so that a plan checks
//! that those which it gives are still nobody's.

use crate::{InjectedBugs, address};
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

/// Where ports are chosen for who names none (SwarmKit `manager/allocator/portallocator.go`).
const DYNAMIC_PORTS: RangeInclusive<u16> = 30000..=32767;

/// What one plan has given so far.
#[derive(Default)]
pub(crate) struct Allocations {
    networks: BTreeMap<NetworkId, NetworkAllocations>,
    /// The ports that are published, and by whom; looked up when the first one is given.
    ports: Option<BTreeMap<(Protocol, u16), ServiceId>>,
    bugs: InjectedBugs,
}

#[derive(Default)]
struct NetworkAllocations {
    addresses: BTreeSet<IpAddr>,
    /// On the ingress network, which may have the nodes' own subnet: a node takes packets to such an address for itself.
    nodes: BTreeSet<IpAddr>,
    /// The last one, of IPv4 and of IPv6.
    newest: [Option<IpAddr>; 2],
    /// Somebody asked when none was left.
    is_full: bool,
}

/// Why a task cannot be on the networks that it is to be on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AllocationError {
    /// All addresses are held.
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
    /// There is no such network any more.
    #[error("network {0} not found")]
    NetworkNotFound(NetworkId),
    /// Ports are to be published, and nothing is there to reach them through.
    #[error("no ingress network is present: make one with `network create --driver overlay --ingress`")]
    NoIngress,
}

/// The network that published ports are reached through.
pub(crate) fn ingress(snapshot: &Snapshot) -> Option<&Arc<Network>> {
    snapshot.networks().find(|n| n.spec.ingress)
}

/// True when the task is on the network that the service's published ports and routes are reached through, if the service has any.
/// Which ones these are is no matter of its tasks. False for a task that is still on an ingress network that was removed.
pub(crate) fn is_in_mesh(snapshot: &Snapshot, service: &Service, task: &Task) -> bool {
    let is_on = |n: &Arc<Network>| task.attachments.iter().any(|a| a.network == n.id);
    let is_stranded = task.attachments.iter().any(|a| snapshot.network(&a.network).is_none());
    !is_stranded && (task.node_id.is_none() || !service.needs_ingress() || ingress(snapshot).is_none_or(is_on))
}

/// Why a task of the service, made now, would get no addresses; `None` when it would.
pub(crate) fn allocation_error(snapshot: &Snapshot, service: &Service) -> Option<AllocationError> {
    let mut allocations = Allocations::default();
    let endpoint = allocations.endpoint(snapshot, service);
    allocations.attach(snapshot, &Service { endpoint, ..service.clone() }).err()
}

/// The ports that the service is to publish on every node and does not, as another service has them.
pub(crate) fn missing_ports(service: &Service) -> impl Iterator<Item = &PortConfig> {
    let ports = service.spec.match_mesh_ports(&service.endpoint.ports);
    ports.filter_map(|(requested, allocated)| allocated.is_none().then_some(requested))
}

/// The networks of the swarm that the service and its tasks are on: that of published ports first, as in Docker.
fn networks<'a>(
    snapshot: &'a Snapshot,
    service: &'a Service,
) -> impl Iterator<Item = Result<&'a Arc<Network>, AllocationError>> {
    let ingress = service.needs_ingress().then(|| ingress(snapshot).ok_or(AllocationError::NoIngress));
    let named = service.spec.task.swarm_networks();
    ingress
        .into_iter()
        .chain(named.map(|id| snapshot.network(id).ok_or_else(|| AllocationError::NetworkNotFound(id.clone()))))
}

fn uses_vips(service: &Service) -> bool {
    service.spec.endpoint.as_ref().is_none_or(|e| e.mode == EndpointMode::Vip)
}

// === impl AllocationError ===

impl AllocationError {
    /// True when the task has an address that is missing.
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

    /// What the service is reached by: what it has and still needs, and what it lacks as far as there is any left.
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

    /// Addresses for one more task of the service, on each of its networks.
    ///
    /// # Errors
    /// There is none left for it, or there was none for the service itself, which nobody would find.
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
                // What its service is called there is the service's.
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

    /// The addresses were given to a task that gets no node.
    pub(crate) fn release(&mut self, attachments: &[Attachment]) {
        for attachment in attachments {
            let Some(allocated) = self.networks.get_mut(&attachment.network) else { continue };
            attachment.addresses.iter().for_each(|a| _ = allocated.addresses.remove(&a.addr()));
            // It is its turn again.
            (allocated.newest, allocated.is_full) = ([None; 2], false);
        }
    }

    /// One address of each family that the network has.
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

    /// The ports that the service publishes on every node, each with its number; without those that another service has.
    fn allocate_ports(&mut self, snapshot: &Snapshot, service: &Service) -> Vec<PortConfig> {
        let named: BTreeSet<_> = service.spec.mesh_ports().filter_map(PortConfig::fixed).collect();
        // Each search resumes where the previous one for its protocol ended.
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
        ports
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

/// The ports that services have on every node, or on those of their tasks: there no other can have them.
fn published_ports(snapshot: &Snapshot) -> BTreeMap<(Protocol, u16), ServiceId> {
    let mut taken = BTreeMap::new();
    for service in snapshot.services() {
        for port in service.host_ports().iter().filter(|p| p.published_port != 0).chain(&service.endpoint.ports) {
            taken.insert((port.protocol, port.published_port), service.id.clone());
        }
    }
    taken
}
