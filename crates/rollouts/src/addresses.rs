//! Gives a service that is created again its old virtual IPs. A client such as nginx resolves a name only once.

use control::change::stop::services_of;
use model::{EndpointMode, Service, ServiceName, VirtualIp};
use store::{Check, Snapshot, Transaction};

/// The maximum number of removed services whose addresses a stack remembers.
const REMOVED_MAX: usize = 100;

/// The addresses of removed services, oldest first.
pub(crate) type Removed = Vec<(ServiceName, Vec<VirtualIp>)>;

/// Returns the stack's services that `before` has and `after` lacks.
pub(crate) fn gone<'a>(before: &'a Snapshot, after: &'a Snapshot, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    services_of(before, stack).filter(|old| after.service(&old.id).is_none())
}

/// Adds the addresses of services that are being removed.
pub(crate) fn remember<'a>(removed: &mut Removed, gone: impl Iterator<Item = &'a Service>) {
    for old in gone.filter(|old| !old.spec.mode.is_job() && !old.endpoint.addresses.is_empty()) {
        removed.retain(|(name, _)| *name != old.spec.name);
        removed.push((old.spec.name.clone(), old.endpoint.addresses.clone()));
    }
    removed.drain(..removed.len().saturating_sub(REMOVED_MAX));
}

/// Gives a new service those of its old addresses that are free and on its networks. `tx` is the transaction that
/// stores it, and `state` the one to which that applies.
pub(crate) fn reuse(removed: &Removed, state: &Snapshot, service: &mut Service, tx: &mut Transaction) {
    let spec = &service.spec;
    let has_vips = spec.endpoint.as_ref().is_none_or(|own| own.mode == EndpointMode::Vip) && !spec.mode.is_job();
    let old = removed.iter().find(|(name, _)| *name == spec.name && has_vips);
    let Some((_, old)) = old else { return };
    let is_taken = |own: &VirtualIp| state.is_held(&own.network, own.address.addr());
    // A service has one address of each family on a network, or none yet.
    let is_usable = |own: &&VirtualIp| {
        spec.task.swarm_networks().any(|network| *network == own.network)
            && !old.iter().any(|other| other.network == own.network && is_taken(other))
    };
    service.endpoint.addresses = old.iter().filter(is_usable).cloned().collect();
    for VirtualIp { network, address } in &service.endpoint.addresses {
        tx.check(Check::AddressFree { network: network.clone(), address: address.addr() });
    }
}
