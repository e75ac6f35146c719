//! The DNS lookup tables for service discovery, with one zone per network. The cost of an update depends on the size of
//! the change, not on the size of the network.

use crate::desired::{Difference, differences};
use crate::endpoints::TaskEntry;
use crate::{DesiredNetworks, PagedMap};
use model::{
    EndpointMode, NameKind, NameScope, NameTable, Network, NetworkId, PackedEndpoint, ServiceId, ServiceRecord,
    resolve_name,
};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;

/// The names on all networks of this node.
#[derive(Debug, Default)]
pub struct Zones {
    zones: BTreeMap<NetworkId, Zone>,
    /// Containers on an internal network that have external connectivity through another engine network. Each entry is
    /// the internal network and the container's address on it.
    has_egress: BTreeSet<(NetworkId, IpAddr)>,
}

/// The names on one network, in lowercase because DNS is case-insensitive.
#[derive(Debug)]
struct Zone {
    network: Arc<Network>,
    /// `.NETWORK`, the optional suffix of every name on this network.
    suffix: String,
    services: BTreeMap<ServiceId, Service>,
    /// The services by name and alias. An alias that several services share resolves to all of them.
    by_name: BTreeMap<String, BTreeSet<ServiceId>>,
    by_vip: BTreeMap<IpAddr, Arc<ServiceRecord>>,
    /// The containers by address, name and alias. Most keys match a single container.
    containers: ContainerIndex,
}

/// An index of containers by the hash of a name or address. Using the hash avoids storing a copy of each name.
#[derive(Debug, Default)]
struct ContainerIndex(PagedMap<(u64, TaskEntry), ()>);

/// A service on a network. `record` is `None` if this node has received the service's containers but not yet its
/// record.
#[derive(Debug, Default)]
struct Service {
    record: Option<Arc<ServiceRecord>>,
    /// The last record of a removed service of a stack copy, for as long as its containers are stopping.
    removed_from_copy: Option<Arc<ServiceRecord>>,
    endpoints: PagedMap<TaskEntry, ()>,
    /// The container addresses that lookups return.
    task_addresses: Vec<IpAddr>,
}

/// The difference between two desired states.
#[derive(Debug)]
pub(super) struct ZoneChanges {
    networks: Vec<Change<Network>>,
    services: Vec<Change<ServiceRecord>>,
    endpoints: Vec<(Option<PackedEndpoint>, Option<PackedEndpoint>)>,
}

#[derive(Debug)]
struct Change<T> {
    old: Option<Arc<T>>,
    new: Option<Arc<T>>,
}

/// The container that sent a query. The engine queries only a container's first DNS server, so each network's server
/// resolves the names on all of the container's networks.
#[derive(Debug)]
pub(super) struct DnsClient<'a> {
    /// The container's networks, in lookup order. The ingress network has no names and is not among them.
    zones: Vec<&'a Zone>,
    /// The ingress network, if the container is on it.
    ingress: Option<&'a Zone>,
    scope: NameScope<'a>,
    /// Whether the container is on a network with external connectivity.
    has_egress: bool,
}

/// A service or container that a name resolves to.
#[derive(Debug)]
enum Target<'a> {
    Service(&'a Service),
    Container(&'a PackedEndpoint),
}

/// The result of a lookup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LookupResult<T> {
    /// The name or address exists.
    Known(T),
    /// The name or address does not exist, and the query must not be forwarded.
    NotFound,
    /// The name or address is not on the client's networks, so the query goes to the upstream resolvers.
    External,
}

// === impl ZoneChanges ===

impl ZoneChanges {
    pub(super) fn between(old: Option<&DesiredNetworks>, new: &DesiredNetworks) -> ZoneChanges {
        ZoneChanges {
            networks: changes(old.map(|old| &old.networks), &new.networks),
            services: changes(old.map(|old| &old.services), &new.services),
            endpoints: new.endpoints.changes_from(&old.map(|old| old.endpoints.clone()).unwrap_or_default()),
        }
    }
}

fn changes<K: Ord, T: Eq>(old: Option<&BTreeMap<K, Arc<T>>>, new: &BTreeMap<K, Arc<T>>) -> Vec<Change<T>> {
    let found = differences(old, new).into_iter();
    found.map(|Difference { old, new, .. }| Change { old: old.cloned(), new: new.cloned() }).collect()
}

// === impl Zones ===

impl Zones {
    /// Applies the changes since the previous update. `now` is the new desired state.
    pub(super) fn apply(&mut self, changes: &ZoneChanges, now: &DesiredNetworks) {
        self.has_egress.clone_from(&now.has_egress);
        for Change { old, new } in &changes.networks {
            match (old, new) {
                (Some(old), None) => drop(self.zones.remove(&old.id)),
                (_, Some(new)) => self.put_network(new, now),
                (None, None) => {}
            }
        }
        let mut touched = BTreeSet::new();
        for change in &changes.services {
            for (record, is_new) in change.each() {
                let Some(zone) = self.zones.get_mut(&record.network) else { continue };
                if is_new {
                    zone.put_service(record)
                } else {
                    zone.remove_service(record)
                }
                touched.insert((record.network.clone(), record.service.clone()));
            }
        }
        for (old, new) in &changes.endpoints {
            for (record, is_new) in old.iter().map(|old| (old, false)).chain(new.iter().map(|new| (new, true))) {
                let Some(zone) = self.zones.get_mut(&record.network) else { continue };
                if is_new {
                    zone.put_endpoint(record)
                } else {
                    zone.remove_endpoint(record)
                }
                touched.insert((record.network.clone(), record.service.clone()));
            }
        }
        for (network, service) in &touched {
            if let Some(zone) = self.zones.get_mut(network) {
                zone.refresh_service(service);
            }
        }
    }

    /// Adds or updates a network. Its services and endpoints may have arrived earlier.
    fn put_network(&mut self, network: &Arc<Network>, now: &DesiredNetworks) {
        if let Some(zone) = self.zones.get_mut(&network.id) {
            zone.network = network.clone();
            return;
        }
        let mut zone = Zone {
            network: network.clone(),
            suffix: format!(".{}", lower(network.spec.name.as_str())),
            services: BTreeMap::new(),
            by_name: BTreeMap::new(),
            by_vip: BTreeMap::new(),
            containers: ContainerIndex::default(),
        };
        now.services_on(&network.id).for_each(|service| zone.put_service(service));
        now.endpoints_on(&network.id).for_each(|endpoint| zone.put_endpoint(endpoint));
        let services: Vec<ServiceId> = zone.services.keys().cloned().collect();
        services.iter().for_each(|service| zone.refresh_service(service));
        self.zones.insert(network.id.clone(), zone);
    }

    /// Identifies the client with this address on a network. Returns `None` if this node does not have the network.
    pub(super) fn client(&self, network: &NetworkId, from: IpAddr) -> Option<DnsClient<'_>> {
        let queried = self.zones.get(network)?;
        let mut zones = vec![queried];
        let mut scope = NameScope::default();
        if let Some(client) = queried.container_at(from) {
            zones.extend(
                self.zones.iter().filter(|(id, zone)| *id != network && zone.has(client)).map(|(_, zone)| zone),
            );
            if client.is_standalone {
                // A standalone container has no spec that orders its networks, so sort them by name.
                zones.sort_by_key(|zone| zone.network.spec.name.as_str());
            } else {
                // Managers of earlier releases do not send the order of a task's networks. All sort keys are then
                // equal, so the queried network stays first.
                zones.sort_by_key(|zone| zone.order_for(client));
            }
            let services = || zones.iter().filter_map(|zone| zone.services.get(&client.service));
            let current = services().filter_map(|service| service.record.as_ref()).find(|own| own.stack.is_some());
            if let Some(record) = current.or_else(|| services().find_map(|service| service.removed_from_copy.as_ref()))
            {
                // The other services of the copy are usually gone too, and their names may lead to the original now.
                let is_confined = current.is_none();
                scope = NameScope { stack: record.stack.as_deref(), copy_of: record.copy_of.as_deref(), is_confined };
            }
        }
        let is_external = |zone: &&Zone| !zone.network.spec.internal;
        let has_egress = zones.iter().any(is_external) || self.has_egress.contains(&(network.clone(), from));
        let ingress = zones.iter().position(|zone| zone.network.spec.ingress).map(|at| zones.remove(at));
        Some(DnsClient { zones, ingress, scope, has_egress })
    }
}

// === impl Change ===

impl<T> Change<T> {
    /// Yields the old record to remove, and then the new record to add. The flag is true for the new record.
    fn each(&self) -> impl Iterator<Item = (&Arc<T>, bool)> {
        self.old.iter().map(|old| (old, false)).chain(self.new.iter().map(|new| (new, true)))
    }
}

// === impl Zone ===

impl Zone {
    fn put_service(&mut self, record: &Arc<ServiceRecord>) {
        for name in names_of(record) {
            self.by_name.entry(name).or_default().insert(record.service.clone());
        }
        for address in &record.addresses {
            self.by_vip.insert(*address, record.clone());
        }
        let service = self.services.entry(record.service.clone()).or_default();
        (service.record, service.removed_from_copy) = (Some(record.clone()), None);
    }

    fn remove_service(&mut self, record: &ServiceRecord) {
        for name in names_of(record) {
            if let Some(ids) = self.by_name.get_mut(&name) {
                ids.remove(&record.service);
                if ids.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
        for address in &record.addresses {
            // The address may already have a new owner.
            if self.by_vip.get(address).is_some_and(|owner| owner.service == record.service) {
                self.by_vip.remove(address);
            }
        }
        if let Some(service) = self.services.get_mut(&record.service) {
            service.removed_from_copy = service.record.take().filter(|record| record.copy_of.is_some());
        }
    }

    fn put_endpoint(&mut self, record: &PackedEndpoint) {
        for key in container_keys(&self.network, record) {
            self.containers.0.insert((key, TaskEntry(record.clone())), ());
        }
        self.services.entry(record.service.clone()).or_default().endpoints.insert(TaskEntry(record.clone()), ());
    }

    fn remove_endpoint(&mut self, record: &PackedEndpoint) {
        for key in container_keys(&self.network, record) {
            self.containers.0.remove(&(key, TaskEntry(record.clone())));
        }
        if let Some(service) = self.services.get_mut(&record.service) {
            service.endpoints.remove(record.task_bytes());
        }
    }

    /// Returns the container with this address. If the address of a stopping container has been reused, returns the new
    /// container.
    fn container_at(&self, address: IpAddr) -> Option<&PackedEndpoint> {
        let found = self.containers.candidates(hash(address)).filter(|c| c.addresses().contains(&address));
        found.max_by_key(|c| (c.is_ready, c.is_starting, c.is_yet_to_start))
    }

    /// Recomputes a service's addresses after a change. Removes the service if it has neither a record nor containers.
    fn refresh_service(&mut self, id: &ServiceId) {
        let Some(service) = self.services.get_mut(id) else { return };
        if service.record.is_none() && service.endpoints.is_empty() {
            self.services.remove(id);
            return;
        }
        if !self.network.spec.ingress {
            let containers = service.endpoints.keys().map(|entry| &entry.0);
            service.task_addresses = resolvable_addresses(containers).flatten().copied().collect();
            service.task_addresses.shrink_to_fit();
        }
    }

    fn has(&self, container: &PackedEndpoint) -> bool {
        // A standalone container has no task or service, so its records hold substitute IDs. The task ID differs on
        // each network, but `service` is derived from the container's ID. Match it by `service` alone.
        let is_match =
            |service: &Service| container.is_standalone || service.endpoints.contains_key(container.task_bytes());
        self.services.get(&container.service).is_some_and(is_match)
    }

    /// Returns this network's position in the container's list of networks.
    fn order_for(&self, container: &PackedEndpoint) -> usize {
        let here =
            self.services.get(&container.service).and_then(|service| service.endpoints.get_key(container.task_bytes()));
        here.map_or(0, |here| here.0.network_order)
    }

    fn stack_of(&self, service: &ServiceId) -> Option<&str> {
        self.services.get(service)?.stack()
    }

    /// Returns the fully qualified name for an address.
    fn name_of(&self, address: IpAddr) -> Option<String> {
        let name = match self.by_vip.get(&address) {
            Some(service) => service.name.to_string(),
            None => self.container_at(address)?.name(),
        };
        Some(format!("{name}{}", self.suffix))
    }
}

impl<'a> NameTable for &'a Zone {
    type Target = Target<'a>;

    fn network_name(&self) -> &str {
        self.network.spec.name.as_str()
    }

    fn lookup(&self, kind: NameKind, name: &str) -> Vec<(Option<&str>, Target<'a>)> {
        let zone: &'a Zone = self;
        match kind {
            NameKind::Service | NameKind::Tasks => {
                let services = zone.by_name.get(name).into_iter().flatten().filter_map(|id| zone.services.get(id));
                services.map(|service| (service.stack(), Target::Service(service))).collect()
            }
            NameKind::Container => {
                let has_name = |c: &&PackedEndpoint| c.names().any(|own| own.eq_ignore_ascii_case(name));
                let containers = zone.containers.candidates(hash(name)).filter(has_name);
                containers.map(|container| (zone.stack_of(&container.service), Target::Container(container))).collect()
            }
        }
    }
}

// === impl ContainerIndex ===

impl ContainerIndex {
    /// Returns the containers with this hash, in task order. Hashes can collide, so the caller must still compare the
    /// name or address.
    fn candidates(&self, hash: u64) -> impl Iterator<Item = &PackedEndpoint> {
        let found = self.0.keys_from(move |(other, _)| *other < hash);
        found.take_while(move |(other, _)| *other == hash).map(|(_, entry)| &entry.0)
    }
}

// === impl Service ===

impl Service {
    fn stack(&self) -> Option<&str> {
        self.record.as_ref()?.stack.as_deref()
    }

    /// Returns the addresses that the service's name resolves to.
    fn addresses(&self) -> &[IpAddr] {
        match &self.record {
            Some(record) if record.mode == EndpointMode::Vip && !record.addresses.is_empty() => &record.addresses,
            _ => &self.task_addresses,
        }
    }
}

// === impl DnsClient ===

impl<'a> DnsClient<'a> {
    /// Resolves a lowercase name with [`resolve_name`]. The list is empty if the name exists but has no address yet.
    pub(super) fn addresses(&self, name: &str) -> LookupResult<Vec<&'a [IpAddr]>> {
        let Some(found) = resolve_name(name, self.scope, &self.zones) else { return self.not_in_swarm() };
        let (mut addresses, mut containers) = (Vec::new(), Vec::new());
        for target in found.targets {
            match target {
                Target::Service(service) if found.kind == NameKind::Tasks => {
                    addresses.push(service.task_addresses.as_slice())
                }
                Target::Service(service) => addresses.push(service.addresses()),
                Target::Container(container) => containers.push(container),
            }
        }
        addresses.extend(resolvable_addresses(containers.iter().copied()));
        LookupResult::Known(addresses)
    }

    /// Returns the fully qualified name for an address.
    pub(super) fn name_of(&self, address: IpAddr) -> LookupResult<String> {
        let zones = || self.zones.iter().chain(&self.ingress);
        if let Some(name) = zones().find_map(|zone| zone.name_of(address)) {
            return LookupResult::Known(name);
        }
        let is_ours = |zone: &&Zone| zone.network.subnets.iter().any(|subnet| subnet.subnet.contains(&address));
        if zones().any(is_ours) { LookupResult::NotFound } else { self.not_in_swarm() }
    }

    /// Returns the result for a name outside the swarm. If the client is only on internal networks, the query is not
    /// forwarded. This prevents the client from using DNS to reach the outside.
    fn not_in_swarm<T>(&self) -> LookupResult<T> {
        if self.has_egress { LookupResult::External } else { LookupResult::NotFound }
    }
}

/// Returns the addresses of the ready containers. If none is ready, falls back to the running containers, because the
/// replicas of a clustered application often become healthy only after they find each other.
fn resolvable_addresses<'a>(
    containers: impl Iterator<Item = &'a PackedEndpoint> + Clone,
) -> impl Iterator<Item = &'a [IpAddr]> {
    let has_ready = containers.clone().any(|container| container.is_ready);
    let is_resolvable = move |c: &&PackedEndpoint| if has_ready { c.is_ready } else { !c.is_yet_to_start };
    containers.filter(is_resolvable).map(|container| container.addresses())
}

fn lower(name: &str) -> String {
    name.to_ascii_lowercase()
}

/// A service's name and aliases.
fn names_of(record: &ServiceRecord) -> impl Iterator<Item = String> {
    std::iter::once(record.name.as_str()).chain(record.aliases.iter().map(String::as_str)).map(lower)
}

/// Returns a container's keys in the index: the hashes of its names and addresses. On the ingress network, only
/// addresses are indexed.
fn container_keys(network: &Network, record: &PackedEndpoint) -> Vec<u64> {
    let names = (!network.spec.ingress).then(|| record.names()).into_iter().flatten();
    names.map(|name| hash(lower(&name))).chain(record.addresses().iter().map(hash)).collect()
}

fn hash(key: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}
