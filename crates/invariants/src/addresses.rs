//! Checks how network addresses and published ports are allocated. The invariants are that addresses are unique (S32),
//! that freed addresses are not reused too soon (S33), and that published ports are unique (S34).

use crate::Violation;
use ipnet::IpNet;
use model::{Attachment, AttachmentId, Network, NetworkId, Service, ServiceId, Subnet, Task, TaskCause, TaskId};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use store::{Commit, Object, Snapshot};

/// The owner of an address.
enum Holder<'a> {
    Service(&'a ServiceId),
    Task(&'a TaskId),
    /// A standalone container.
    Standalone(&'a AttachmentId),
}

/// An address on a network.
type NetworkAddress<'a> = (&'a NetworkId, IpNet);

/// Each address has a single owner: a service, a standalone container or an unfinished task. The address lies in the
/// network's subnet and is not the gateway.
// Promise: S32
pub(crate) fn check_state(snapshot: &Snapshot, out: &mut Vec<Violation>) {
    let of_services =
        snapshot.services().flat_map(|s| service_addresses(s).into_iter().map(|entry| (entry, Holder::Service(&s.id))));
    let of_tasks = snapshot.tasks().flat_map(|t| {
        // A task may have an address on a removed network if the task is stopping or its service is gone. Such tasks do
        // not prevent a network's removal.
        let should_run = t.is_active() && snapshot.service(&t.service_id).is_some();
        // A service can stop needing the ingress network while its old tasks are still attached. The network may be
        // removed before the updater replaces those tasks.
        let needs_ingress = || snapshot.service(&t.service_id).is_some_and(|s| s.needs_ingress());
        let is_needed = |network: &NetworkId| t.spec.swarm_networks().any(|named| named == network) || needs_ingress();
        let is_relevant =
            |entry: &NetworkAddress<'_>| snapshot.network(entry.0).is_some() || should_run && is_needed(entry.0);
        task_addresses(t).into_iter().filter(is_relevant).map(|entry| (entry, Holder::Task(&t.id))).collect::<Vec<_>>()
    });
    let of_others = snapshot
        .attachments()
        .flat_map(|a| attachment_addresses(&a.attachment).map(|entry| (entry, Holder::Standalone(&a.id))));
    let mut holders = BTreeMap::new();
    for ((network, address), holder) in of_services.chain(of_tasks).chain(of_others) {
        let known = snapshot.network(network).map(|n| &n.subnets);
        let fits = known.is_some_and(|subnets| {
            subnets.iter().any(|s| s.subnet.contains(&address.addr()) && s.gateway != address.addr())
        });
        if !fits {
            out.push(Violation::new(
                "S32",
                format!("{holder} has {address}, which is not assignable on network {network}"),
            ));
        }
        let message = format_args!("both have {address} on network {network}");
        match holders.get(&(network, address.addr())) {
            Some(other) => out.push(Violation::new("S32", format!("{holder} and {other} {message}"))),
            None => drop(holders.insert((network, address.addr()), holder)),
        }
    }
    check_ports(snapshot, out);
}

/// Each port of the routing mesh belongs to one service.
// Promise: S34
fn check_ports(snapshot: &Snapshot, out: &mut Vec<Violation>) {
    let mut published = BTreeMap::new();
    for service in snapshot.services() {
        for port in &service.endpoint.ports {
            if let Some(other) = published.insert((port.protocol, port.published_port), &service.id) {
                let (port, id) = (port.published_port, &service.id);
                out.push(Violation::new("S34", format!("services {id} and {other} both publish port {port}")));
            }
        }
    }
}

fn service_addresses(service: &Service) -> Vec<NetworkAddress<'_>> {
    service.endpoint.addresses.iter().map(|a| (&a.network, a.address)).collect()
}

fn task_addresses(task: &Task) -> Vec<NetworkAddress<'_>> {
    let live = task.attachments.iter().filter(|_| !task.status.state.is_terminal());
    live.flat_map(attachment_addresses).collect()
}

fn attachment_addresses(at: &Attachment) -> impl Iterator<Item = NetworkAddress<'_>> {
    at.addresses.iter().map(|address| (&at.network, *address))
}

fn object_addresses(object: Option<&Object>) -> Vec<NetworkAddress<'_>> {
    match object {
        Some(Object::Service(service)) => service_addresses(service),
        Some(Object::Task(task)) => task_addresses(task),
        Some(Object::NetworkAttachment(attachment)) => attachment_addresses(&attachment.attachment).collect(),
        _ => Vec::new(),
    }
}

// === impl Holder ===

impl fmt::Display for Holder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Service(id) => write!(f, "service {id}"),
            Holder::Task(id) => write!(f, "task {id}"),
            Holder::Standalone(id) => write!(f, "attachment {id}"),
        }
    }
}

// === S33 ===

/// Observes the commits of a log in order and tracks when each address was held. It must see every commit, so create a
/// new one after a gap.
#[derive(Debug, Clone, Default)]
pub struct AddressReuseChecker(BTreeMap<NetworkId, BTreeMap<IpAddr, AddressHistory>>);

/// The log indexes at which an address was last allocated and freed.
#[derive(Debug, Clone, Copy, Default)]
struct AddressHistory {
    allocated: Option<u64>,
    freed: Option<u64>,
}

// === impl AddressReuseChecker ===

impl AddressReuseChecker {
    /// S33: the addresses of a subnet are allocated round-robin. This delays the reuse of a freed address, which a peer
    /// may still have cached. Between two allocations of the same address, at least half of the subnet's other
    /// addresses must have been in use. Requiring all of them would be too strict, because addresses can be skipped:
    /// the leader may pick an address for a task and then fail to schedule that task. `after` is the state after the
    /// commit.
    // Promise: S33
    pub fn observe(&mut self, commit: &Commit, after: &Snapshot) -> Vec<Violation> {
        let mut allocated = Vec::new();
        for delta in &commit.deltas {
            if let (Some(Object::Network(gone)), None) = (&delta.before, &delta.after) {
                self.0.remove(&gone.id);
            }
            let (before, now) = (object_addresses(delta.before.as_ref()), object_addresses(delta.after.as_ref()));
            // A standalone container may request a specific address, and a service that is created again gets its old one.
            let is_rotated = !matches!(
                (&delta.before, &delta.after),
                (_, Some(Object::NetworkAttachment(_))) | (None, Some(Object::Service(_)))
            );
            allocated.extend(now.iter().filter(|entry| is_rotated && !before.contains(entry)).copied());
            for (network, address) in before.into_iter().filter(|entry| !now.contains(entry)) {
                if let Some(network) = after.network(network) {
                    self.history(&network.id, address.addr()).freed = Some(commit.index);
                }
            }
        }
        let mut violations = Vec::new();
        for (id, address) in allocated {
            let address = address.addr();
            let last = self.history(id, address).allocated.replace(commit.index);
            let (Some(last), Some(network)) = (last, after.network(id)) else { continue };
            let (unused, all) = self.count_unused(after, network, address, last);
            if unused * 2 > all {
                let message =
                    format!("{address} of network {id} was reused, while {unused} of {all} others were not used");
                violations.push(Violation::new("S33", message));
            }
        }
        violations
    }

    fn history(&mut self, network: &NetworkId, address: IpAddr) -> &mut AddressHistory {
        if !self.0.contains_key(network) {
            self.0.insert(network.clone(), BTreeMap::new());
        }
        self.0.get_mut(network).expect("it was just inserted").entry(address).or_default()
    }

    /// Counts the other addresses in the subnet of `address`. Returns `(unused, total)`, where `unused` counts the
    /// addresses that have been free ever since log index `since`.
    fn count_unused(&self, after: &Snapshot, network: &Network, address: IpAddr, since: u64) -> (usize, usize) {
        let subnet = network.subnets.iter().find(|s| s.subnet.contains(&address));
        let Some((subnet, histories)) = subnet.zip(self.0.get(&network.id)) else { return (0, 0) };
        let was_held = |other: &IpAddr| {
            histories.get(other).is_some_and(|history| history.freed >= Some(since))
                || after.is_held(&network.id, *other)
        };
        let others = assignable(subnet).filter(|other| *other != address);
        others.fold((0, 0), |(unused, all), other| (unused + usize::from(!was_held(&other)), all + 1))
    }
}

/// Returns true if the task is waiting for an address although each of its service's networks has a free one.
pub(crate) fn waits_despite_free_address(snapshot: &Snapshot, task: &Task) -> bool {
    let Some(service) = snapshot.service(&task.service_id) else { return false };
    let publishes = service.needs_ingress();
    let is_on =
        |n: &Network| (n.spec.ingress && publishes) || service.spec.task.swarm_networks().any(|named| *named == n.id);
    let is_free = |n: &Network, a: &IpAddr| !snapshot.is_held(&n.id, *a);
    let has_free_address = |n: &Network| n.subnets.iter().flat_map(assignable).any(|a| is_free(n, &a));
    task.status.cause == Some(TaskCause::NoAddress)
        && snapshot.networks().filter(|n| is_on(n)).all(|n| has_free_address(n))
}

/// Returns the assignable addresses of a subnet. If the subnet has an IP range, the result may omit the first and last
/// address of that range.
fn assignable(subnet: &Subnet) -> impl Iterator<Item = IpAddr> {
    let hosts = subnet.range.unwrap_or(subnet.subnet).hosts();
    hosts.filter(|a| *a != subnet.subnet.addr() && *a != subnet.gateway && !subnet.reserved.contains(a))
}
