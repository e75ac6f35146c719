//! S32, S33 and S34: who has which address on the swarm's networks, and which port of every node.

use crate::Violation;
use ipnet::IpNet;
use model::{Attachment, AttachmentId, Network, NetworkId, Service, ServiceId, Subnet, Task, TaskId};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use store::{Commit, Object, Snapshot};

/// Whoever has an address.
enum Holder<'a> {
    Service(&'a ServiceId),
    Task(&'a TaskId),
    /// A container that is no task.
    Plain(&'a AttachmentId),
}

/// An address of a network.
type Place<'a> = (&'a NetworkId, IpNet);

/// An address is one task's, until that is over, one service's, or one other container's. It lies in the network, and is not its gateway's.
// Promise: S32
pub(crate) fn check_state(snapshot: &Snapshot, out: &mut Vec<Violation>) {
    let of_services =
        snapshot.services().flat_map(|s| of_service(s).into_iter().map(|place| (place, Holder::Service(&s.id))));
    let of_tasks = snapshot.tasks().flat_map(|t| {
        // One that is told to end keeps no network from being removed, nor does one whose service is gone.
        let is_wanted = t.is_active() && snapshot.service(&t.service_id).is_some();
        // A task that no longer needs the ingress network outlives it until the updater replaces the task.
        let is_open = || snapshot.service(&t.service_id).is_some_and(|s| s.spec.is_open_to_nodes());
        let is_needed = |network: &NetworkId| t.spec.swarm_networks().any(|named| named == network) || is_open();
        let is_there = |place: &Place<'_>| snapshot.network(place.0).is_some() || is_wanted && is_needed(place.0);
        of_task(t).into_iter().filter(is_there).map(|place| (place, Holder::Task(&t.id))).collect::<Vec<_>>()
    });
    let of_others = snapshot.attachments().flat_map(|a| places(&a.place).map(|place| (place, Holder::Plain(&a.id))));
    let mut holders = BTreeMap::new();
    for ((network, address), holder) in of_services.chain(of_tasks).chain(of_others) {
        let known = snapshot.network(network).map(|n| &n.subnets);
        let fits = known.is_some_and(|subnets| {
            subnets.iter().any(|s| s.subnet.contains(&address.addr()) && s.gateway != address.addr())
        });
        if !fits {
            out.push(Violation::new("S32", format!("{holder} has {address}, which network {network} does not give")));
        }
        let what = format_args!("both have {address} on network {network}");
        match holders.get(&(network, address.addr())) {
            Some(other) => out.push(Violation::new("S32", format!("{holder} and {other} {what}"))),
            None => drop(holders.insert((network, address.addr()), holder)),
        }
    }
    check_ports(snapshot, out);
}

/// A port that is published on every node leads to one service.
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

fn of_service(service: &Service) -> Vec<Place<'_>> {
    service.endpoint.addresses.iter().map(|a| (&a.network, a.address)).collect()
}

fn of_task(task: &Task) -> Vec<Place<'_>> {
    let live = task.attachments.iter().filter(|_| !task.status.state.is_terminal());
    live.flat_map(places).collect()
}

fn places(at: &Attachment) -> impl Iterator<Item = Place<'_>> {
    at.addresses.iter().map(|address| (&at.network, *address))
}

fn of_object(object: Option<&Object>) -> Vec<Place<'_>> {
    match object {
        Some(Object::Service(service)) => of_service(service),
        Some(Object::Task(task)) => of_task(task),
        Some(Object::NetworkAttachment(plain)) => places(&plain.place).collect(),
        _ => Vec::new(),
    }
}

// === impl Holder ===

impl fmt::Display for Holder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Service(id) => write!(f, "service {id}"),
            Holder::Task(id) => write!(f, "task {id}"),
            Holder::Plain(id) => write!(f, "attachment {id}"),
        }
    }
}

// === S33 ===

/// Sees the commits of a log in their order, and remembers when each address was somebody's. Nothing holds of commits that it was not
/// shown: whoever leaves some out begins with a new one.
#[derive(Debug, Clone, Default)]
pub struct Turns(BTreeMap<NetworkId, BTreeMap<IpAddr, Turn>>);

/// By log index.
#[derive(Debug, Clone, Copy, Default)]
struct Turn {
    given: Option<u64>,
    freed: Option<u64>,
}

// === impl Turns ===

impl Turns {
    /// S33: the addresses of a subnet take turns, so that each rests when it is free: somebody may still remember whose it was. None is
    /// given again before most others were somebody's: the planner passes over some, which it gave to tasks that got no node. `after` is
    /// the state that the commit made.
    // Promise: S33
    pub fn observe(&mut self, commit: &Commit, after: &Snapshot) -> Vec<Violation> {
        let mut given = Vec::new();
        for delta in &commit.deltas {
            if let (Some(Object::Network(gone)), None) = (&delta.before, &delta.after) {
                self.0.remove(&gone.id);
            }
            let (before, now) = (of_object(delta.before.as_ref()), of_object(delta.after.as_ref()));
            // Whoever starts a container by hand may say its address.
            let has_turn = !matches!(delta.after, Some(Object::NetworkAttachment(_)));
            given.extend(now.iter().filter(|place| has_turn && !before.contains(place)).copied());
            for (network, address) in before.into_iter().filter(|place| !now.contains(place)) {
                if let Some(network) = after.network(network) {
                    self.turn(&network.id, address.addr()).freed = Some(commit.index);
                }
            }
        }
        let mut violations = Vec::new();
        for (id, address) in given {
            let address = address.addr();
            let last = self.turn(id, address).given.replace(commit.index);
            let (Some(last), Some(network)) = (last, after.network(id)) else { continue };
            let (left_out, all) = self.left_out(after, network, address, last);
            if left_out * 2 > all {
                let what =
                    format!("{address} of network {id} was given again, and {left_out} of {all} others were not");
                violations.push(Violation::new("S33", what));
            }
        }
        violations
    }

    fn turn(&mut self, network: &NetworkId, address: IpAddr) -> &mut Turn {
        if !self.0.contains_key(network) {
            self.0.insert(network.clone(), BTreeMap::new());
        }
        self.0.get_mut(network).expect("it was just put there").entry(address).or_default()
    }

    /// How many other addresses of the same subnet nobody had since then, and how many there are.
    fn left_out(&self, after: &Snapshot, network: &Network, address: IpAddr, since: u64) -> (usize, usize) {
        let subnet = network.subnets.iter().find(|s| s.subnet.contains(&address));
        let Some((subnet, turns)) = subnet.zip(self.0.get(&network.id)) else { return (0, 0) };
        let had = |other: &IpAddr| {
            turns.get(other).is_some_and(|turn| turn.freed >= Some(since)) || after.is_held(&network.id, *other)
        };
        let others = assignable(subnet).filter(|other| *other != address);
        others.fold((0, 0), |(left_out, all), other| (left_out + usize::from(!had(&other)), all + 1))
    }
}

/// The task waits for an address, and each network that its service is on has one.
pub(crate) fn lacks_nothing(snapshot: &Snapshot, task: &Task) -> bool {
    let Some(service) = snapshot.service(&task.service_id) else { return false };
    let publishes = service.needs_ingress();
    let is_on =
        |n: &Network| (n.spec.ingress && publishes) || service.spec.task.swarm_networks().any(|named| *named == n.id);
    let is_free = |n: &Network, a: &IpAddr| !snapshot.is_held(&n.id, *a);
    let has_room = |n: &Network| n.subnets.iter().flat_map(assignable).any(|a| is_free(n, &a));
    task.status.err.starts_with("no address left") && snapshot.networks().filter(|n| is_on(n)).all(|n| has_room(n))
}

/// The addresses that a subnet can give. (Of a range within it perhaps two more.)
fn assignable(subnet: &Subnet) -> impl Iterator<Item = IpAddr> {
    let hosts = subnet.range.unwrap_or(subnet.subnet).hosts();
    hosts.filter(|a| *a != subnet.subnet.addr() && *a != subnet.gateway && !subnet.reserved.contains(a))
}
