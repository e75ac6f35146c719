//! Tests that violations of the network invariants are detected: duplicate addresses (S32), early address reuse (S33),
//! duplicate published ports (S34), and a node's stale view of its networks (L12).

use model::testing::{self, id};
use model::*;
use std::sync::Arc;
use store::{Change, Commit, Event, Object, Snapshot, Store, Transaction};
use swarmlite_invariants::{AddressReuseChecker, NetworkView, check_network_view, check_state};

/// A store and an address reuse checker. The store has one network, with the gateway .1 and the addresses .2 to .6.
struct Fixture {
    store: Store,
    index: u64,
    reuse: AddressReuseChecker,
}

fn network() -> Network {
    let subnet = "10.0.1.0/29".parse().unwrap();
    let subnet = Subnet { subnet, range: None, gateway: "10.0.1.1".parse().unwrap(), reserved: Vec::new() };
    let spec = NetworkSpec::named("front".parse().unwrap());
    Network { id: id(1), meta: Meta::default(), spec, vni: Vni::FIRST, subnets: vec![subnet] }
}

/// Returns task `n` on the node `h1`, with `address` as the last byte of its address.
fn task(n: u64, address: u8, state: TaskState) -> Task {
    let addresses = vec![format!("10.0.1.{address}/29").parse().unwrap()];
    let attachments = vec![Attachment { network: id(1), addresses, aliases: Vec::new() }];
    Task { id: id(n), slot: n, attachments, status: TaskStatus { state, ..TaskStatus::default() }, ..testing::task() }
}

impl Fixture {
    fn new() -> Fixture {
        let mut fixture = Fixture { store: Store::new(), index: 0, reuse: AddressReuseChecker::default() };
        assert_eq!(fixture.put([network().into(), testing::node("h1").into()]), [""; 0]);
        fixture
    }

    /// Commits the objects and returns the violated invariants.
    fn put(&mut self, objects: impl IntoIterator<Item = Object>) -> Vec<&'static str> {
        let changes = objects.into_iter().map(Change::Put).collect();
        let (commit, after) = self.commit(changes);
        let found = self.reuse.observe(&commit, &after).into_iter().chain(check_state(&after));
        found.map(|v| v.invariant).collect()
    }

    fn commit(&mut self, changes: Vec<Change>) -> (Arc<Commit>, Snapshot) {
        let mut stream = self.store.changes();
        self.index += 1;
        self.store.apply(self.index, &Transaction { changes, ..Transaction::new(Timestamp(self.index)) }).unwrap();
        let Some(Event::Commit(commit)) = stream.try_next() else { panic!("nothing was changed") };
        (commit, self.store.snapshot())
    }
}

// Promise: S33
#[test]
fn early_address_reuse_is_a_violation() {
    use TaskState::{Failed, Running};
    let mut fixture = Fixture::new();
    assert!(fixture.put([task(10, 2, Running).into()]).is_empty());
    assert!(fixture.put([task(10, 2, Failed).into()]).is_empty());
    assert_eq!(fixture.put([task(11, 2, Running).into()]), ["S33"], "immediate reuse");
    // An address may be reused once at least half of the other addresses have been in use since it was last allocated.
    // Here, address .2 is reused after .3, .4 and .5. Address .5 counts even though it is allocated in the same commit
    // as the reuse.
    let mut fixture = Fixture::new();
    fixture.put([task(10, 2, Running).into(), task(11, 3, Running).into()]);
    fixture.put([task(10, 2, Failed).into(), task(12, 4, Running).into()]);
    assert!(fixture.put([task(13, 5, Running).into(), task(14, 2, Running).into()]).is_empty());
    fixture.put([task(12, 4, Failed).into(), task(13, 5, Failed).into(), task(14, 2, Failed).into()]);
    assert!(fixture.put([task(15, 6, Running).into()]).is_empty());
    assert!(fixture.put([task(15, 6, Failed).into()]).is_empty());
    assert_eq!(fixture.put([task(16, 6, Running).into()]), ["S33"], "three addresses were skipped");
}

// Promise: S32, S34
#[test]
fn duplicate_address_or_port_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.put([task(10, 2, TaskState::Running).into()]);
    assert_eq!(fixture.put([task(11, 2, TaskState::Assigned).into()]), ["S33", "S32"]);
    assert!(fixture.put([task(11, 3, TaskState::Assigned).into()]).is_empty());
    assert_eq!(fixture.put([task(12, 1, TaskState::Assigned).into()]), ["S32"], "the gateway's address");
    let publishes = |name: &str, published_port| {
        let mut service = testing::service(name);
        service.endpoint.ports = vec![testing::port(published_port)];
        Object::from(service)
    };
    let mut fixture = Fixture::new();
    assert!(fixture.put([publishes("a", 8080), publishes("b", 8081)]).is_empty());
    assert_eq!(fixture.put([publishes("b", 8080)]), ["S34"]);
}

// Promise: L12
#[test]
fn stale_network_view_is_a_violation() {
    let mut fixture = Fixture::new();
    let node = testing::node("h1").id;
    let known = network();
    let record = |n, is_ready| EndpointRecord {
        network: id(1),
        task: id(n),
        service: testing::service("web").id,
        is_standalone: false,
        default_route_port: None,
        name: "web.1".into(),
        aliases: Vec::new(),
        addresses: Vec::new(),
        node: node.clone(),
        data_path: "192.0.2.1".parse().unwrap(),
        is_ready,
        is_yet_to_start: false,
        is_starting: false,
        awaits_health_check: false,
        is_confined: false,
        network_order: 0,
    };
    let violations = |fixture: &Fixture, networks: &[&NetworkId], endpoints: &[&EndpointRecord]| {
        let view = NetworkView {
            networks: networks.iter().copied().collect(),
            services: Vec::new(),
            endpoints: endpoints.to_vec(),
        };
        check_network_view(&fixture.store.snapshot(), &node, &view).len()
    };
    assert_eq!(violations(&fixture, &[], &[]), 0);
    assert_eq!(violations(&fixture, &[&known.id], &[]), 1, "the node has no task on the network");
    fixture.put([task(10, 2, TaskState::Running).into()]);
    assert_eq!(violations(&fixture, &[], &[&record(10, true)]), 1, "it does not know its network");
    assert_eq!(violations(&fixture, &[&known.id], &[]), 1, "it does not know the task");
    assert_eq!(violations(&fixture, &[&known.id], &[&record(10, false)]), 1, "it does not know that the task is ready");
    assert_eq!(violations(&fixture, &[&known.id], &[&record(10, true), &record(11, false)]), 1, "task 11 is gone");
    assert_eq!(violations(&fixture, &[&known.id], &[&record(10, true)]), 0);
}
