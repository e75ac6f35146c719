//! Tests of the decisions, with an in-memory set of records.

mod probes;

use super::nodes::{INACTIVE_NAMES_MAX, SELECTED_MAX};
use super::*;
use control::InjectedBugs;
use model::{Availability, ManagerStatus, Node, NodeId, NodeState, PublishedName, RouteDnsPolicy, testing};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use store::{Snapshot, Store};

const NAME: &str = "edge.example.org";
const TTL: Duration = Duration::from_secs(60);

struct Swarm {
    store: Store,
    now: Timestamp,
    quiet: Duration,
    records: BTreeSet<IpAddr>,
    lost: BTreeSet<NodeId>,
    is_provider_down: bool,
}

fn v4(numbers: &[u8]) -> BTreeSet<IpAddr> {
    numbers.iter().map(|number| IpAddr::from([203, 0, 113, *number])).collect()
}

fn policy(name: &str) -> Option<RouteDnsPolicy> {
    Some(RouteDnsPolicy { names: [name.to_owned()].into(), ttl: TTL })
}

impl Swarm {
    /// Creates a swarm in which node N advertises 203.0.113.N. Nothing is published yet.
    fn new(nodes: u64) -> Swarm {
        let now = Timestamp::from_unix(Duration::from_secs(1_700_000_000));
        let (mut cluster, mut transaction) = (testing::cluster(), Transaction::new(now));
        (cluster.spec.policy.route_nodes, cluster.spec.policy.route_dns) = (Some(Vec::new()), policy(NAME));
        transaction.create(cluster);
        for number in 1..=nodes {
            let mut node = Node { id: testing::id(number), ..testing::node(&format!("h{number}")) };
            node.status.addr = format!("203.0.113.{number}");
            transaction.create(node);
        }
        let (records, lost) = (BTreeSet::new(), BTreeSet::new());
        let swarm = Swarm { store: Store::new(), now, quiet: Duration::ZERO, records, lost, is_provider_down: false };
        swarm.commit(Some(transaction));
        swarm
    }

    fn published(nodes: u64) -> Swarm {
        let mut swarm = Swarm::new(nodes);
        swarm.run(4);
        swarm
    }

    fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    fn commit(&self, transaction: Option<Transaction>) {
        if let Some(transaction) = transaction {
            self.store.apply(self.snapshot().index() + 1, &transaction).unwrap();
        }
    }

    /// Selects the nodes and commits the plan, but does not call the provider.
    fn decide(&self) -> Option<RecordChange> {
        self.commit(select_nodes(&self.snapshot(), &self.lost, self.now));
        let step = plan(&self.snapshot(), NAME, &self.records, self.now, self.quiet, InjectedBugs::default());
        self.commit(step.transaction);
        step.change
    }

    /// Runs one pass per second, and returns the records.
    fn run(&mut self, seconds: u64) -> BTreeSet<IpAddr> {
        for _ in 0..seconds {
            if let Some(change) = self.decide().filter(|_| !self.is_provider_down) {
                self.records = &(&self.records | &change.keep) - &change.remove;
                assert!(!self.records.is_empty());
                self.quiet = Duration::ZERO;
                self.commit(confirm(&self.snapshot(), NAME, &change, self.now));
            }
            self.now = self.now.plus(Duration::from_secs(1));
            self.quiet += Duration::from_secs(1);
        }
        self.records.clone()
    }

    fn change_node(&self, number: u64, change: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(self.snapshot().node(&testing::id(number)).unwrap());
        change(&mut node);
        let mut transaction = Transaction::new(self.now);
        transaction.update(node);
        self.commit(Some(transaction));
    }

    fn change_cluster(&self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = Cluster::clone(self.snapshot().cluster().unwrap());
        change(&mut cluster);
        let mut transaction = Transaction::new(self.now);
        transaction.update(cluster);
        self.commit(Some(transaction));
    }

    fn set_state(&self, number: u64, state: NodeState) {
        self.change_node(number, |node| node.status.state = state);
    }

    fn set_label(&self, number: u64, value: &str) {
        self.change_node(number, |node| drop(node.spec.labels.insert(PUBLIC_ADDR_LABEL.into(), value.into())));
    }

    fn stored(&self) -> RouteDnsState {
        self.snapshot().cluster().unwrap().route_dns.clone()
    }

    fn state_of(&self, number: u64) -> Option<NodeDnsState> {
        let id: NodeId = testing::id(number);
        node_states(&self.snapshot(), self.now).into_iter().find(|(node, _)| *node == id).map(|(_, state)| state)
    }

    fn is_in_use(&self, number: u64) -> bool {
        let id: NodeId = testing::id(number);
        self.stored().nodes_in_use().any(|node| *node == id)
    }
}

#[test]
fn label_overrides_the_advertised_address() {
    let mut node = testing::node("h1");
    assert!(public_addresses(&node).is_empty());
    node.status.addr = "203.0.113.1".into();
    node.description.as_mut().unwrap().data_path = Some(IpAddr::from([203, 0, 113, 2]));
    assert_eq!(BTreeSet::from_iter(public_addresses(&node)), v4(&[2]));
    node.manager = Some(ManagerStatus { raft_id: 1, addr: "203.0.113.3:2377".into() });
    for (label, expected) in [("", v4(&[3])), ("::ffff:203.0.113.4, 203.0.113.4", v4(&[4])), ("x", v4(&[]))] {
        node.spec.labels.insert(PUBLIC_ADDR_LABEL.into(), label.into());
        assert_eq!(BTreeSet::from_iter(public_addresses(&node)), expected, "{label}");
    }
    assert_eq!(parse_public_addresses("none"), Ok(Vec::new()));
    for text in ["", "a.org", "0.0.0.0", "ff02::1", "1.2.3.4,", "1.2.3.4:80", "::1,::2,::3,::4,::5"] {
        assert!(parse_public_addresses(text).is_err(), "{text}");
    }
}

// Promise: dns-failover
#[test]
fn private_default_is_published_only_in_a_private_swarm() {
    let mut swarm = Swarm::new(2);
    swarm.change_node(1, |node| node.status.addr = "100.64.0.1".into());
    assert_eq!((swarm.run(4), swarm.state_of(1)), (v4(&[2]), Some(NodeDnsState::PrivateAddress)));
    swarm.set_state(2, NodeState::Down);
    assert_eq!(swarm.run(10), v4(&[2]));
    swarm.set_label(2, "none");
    assert_eq!(swarm.run(4), BTreeSet::from([IpAddr::from([100, 64, 0, 1])]));
}

// Promise: dns-failover
#[test]
fn only_nodes_with_a_serving_proxy_are_published() {
    let mut swarm = Swarm::new(6);
    swarm.set_state(1, NodeState::Unknown);
    swarm.run(2);
    swarm.change_node(2, |node| node.description.as_mut().unwrap().proxy_error = Some("port 80 is in use".into()));
    assert_eq!(swarm.run(2), v4(&[3, 4, 5, 6]));
    assert_eq!(swarm.state_of(2), Some(NodeDnsState::ProxyError));
    // The proxy outlives a daemon that stops gracefully, although Raft and gossip lose contact with it.
    swarm.set_state(3, NodeState::Disconnected);
    swarm.set_state(4, NodeState::Down);
    swarm.lost = [testing::id(3), testing::id(5)].into();
    assert_eq!((swarm.run(1), swarm.state_of(3)), (v4(&[3, 6]), Some(NodeDnsState::Published)));
    let (id, mut removal) = (testing::id::<NodeId>(3), Transaction::new(swarm.now));
    removal.remove(&id, swarm.snapshot().node(&id).unwrap().meta.version);
    swarm.commit(Some(removal));
    assert_eq!(swarm.run(1), v4(&[6]));
}

// Promise: dns-failover
#[test]
fn last_records_stay_until_a_node_is_healthy() {
    let mut swarm = Swarm::published(2);
    swarm.set_state(1, NodeState::Down);
    swarm.run(1);
    swarm.set_state(2, NodeState::Down);
    assert_eq!(swarm.run(100), v4(&[2]));
    swarm.set_state(1, NodeState::Ready);
    assert_eq!(swarm.run(4), v4(&[1]), "the only healthy node does not wait for its return delay");
}

// Promise: dns-failover
#[test]
fn last_ipv4_record_stays_but_last_ipv6_record_does_not() {
    let v6: BTreeSet<IpAddr> = ["2001:db8::2".parse().unwrap()].into();
    for (failed, expected) in [(1, &v4(&[1]) | &v6), (2, v4(&[1]))] {
        let mut swarm = Swarm::new(2);
        swarm.set_label(2, "2001:db8::2");
        assert_eq!(swarm.run(4), &v4(&[1]) | &v6);
        swarm.set_state(failed, NodeState::Down);
        assert_eq!(swarm.run(100), expected);
    }
}

// Promise: dns-flapping
#[test]
fn return_delay_grows_to_a_limit_and_is_reset() {
    let mut swarm = Swarm::published(2);
    for (stable, delay) in [(0, 30), (0, 60), (0, 120), (0, 240), (0, 480), (0, 600), (0, 600), (3600, 30)] {
        swarm.run(stable);
        swarm.set_state(1, NodeState::Down);
        swarm.run(1);
        swarm.set_state(1, NodeState::Ready);
        let until = swarm.now.plus(Duration::from_secs(delay));
        assert_eq!((swarm.run(delay), swarm.state_of(1)), (v4(&[2]), Some(NodeDnsState::Waiting { until })));
        assert_eq!(swarm.run(1), v4(&[1, 2]));
    }
}

// Promise: dns-flapping
#[test]
fn clock_that_was_ahead_does_not_prolong_the_wait() {
    let mut swarm = Swarm::new(1);
    let correct = swarm.now;
    swarm.now = correct.plus(Duration::from_secs(86_400));
    swarm.run(1);
    swarm.now = correct;
    assert_eq!(swarm.run(4), v4(&[1]));
}

// Promise: dns-drain
#[test]
fn leaving_node_is_in_use_until_caches_expire() {
    for is_drained in [true, false] {
        let mut swarm = Swarm::published(2);
        if is_drained {
            swarm.change_node(1, |node| node.spec.availability = Availability::Drain);
        } else {
            let constraints = vec!["node.hostname==h2".parse().unwrap()];
            swarm.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(constraints));
        }
        swarm.is_provider_down = true;
        swarm.run(300);
        assert_eq!((swarm.state_of(1), swarm.is_in_use(1)), (Some(NodeDnsState::Leaving), true));
        swarm.is_provider_down = false;
        assert_eq!(swarm.run(1 + TTL.as_secs()), v4(&[2]));
        assert!(matches!(swarm.state_of(1), Some(NodeDnsState::Cached { .. })) && swarm.is_in_use(1));
        swarm.run(11);
        assert_eq!((swarm.state_of(1), swarm.is_in_use(1)), (is_drained.then_some(NodeDnsState::Drained), false));
    }
}

// Promise: dns-claims
#[test]
fn foreign_records_are_reported_and_never_removed() {
    let mut swarm = Swarm::new(2);
    swarm.records = v4(&[1, 99]);
    assert_eq!(swarm.run(4), v4(&[1, 2, 99]));
    let PublishedName { addresses, foreign, .. } = swarm.stored().names[NAME].clone();
    assert_eq!((addresses, foreign), (v4(&[2]), v4(&[1, 99])));
    swarm.change_node(1, |node| node.spec.availability = Availability::Drain);
    assert_eq!((swarm.run(100), swarm.state_of(1)), (v4(&[1, 2, 99]), Some(NodeDnsState::Leaving)));
}

// Promise: dns-claims
#[test]
fn claim_covers_a_request_that_lands_late() {
    let mut swarm = Swarm::new(2);
    swarm.run(3);
    let delayed = swarm.decide().unwrap();
    swarm.set_state(1, NodeState::Down);
    assert_eq!(swarm.run(200), v4(&[2]));
    // A jump of the clock does not end the claim.
    swarm.now = swarm.now.plus(Duration::from_secs(600));
    swarm.run(1);
    swarm.records.extend(delayed.keep);
    assert_eq!(swarm.run(1), v4(&[2]));
    swarm.run(300);
    assert_eq!(swarm.stored().names[NAME].claims.len(), 1);
}

// Promise: dns-drain
#[test]
fn drain_waits_for_the_responses_from_before_the_ttl_was_lowered() {
    let mut swarm = Swarm::published(2);
    let until = swarm.now.plus(TTL + Duration::from_secs(10));
    for seconds in [10, 5] {
        let ttl = Duration::from_secs(seconds);
        swarm.change_cluster(|cluster| cluster.spec.policy.route_dns.as_mut().unwrap().ttl = ttl);
        swarm.run(1);
    }
    swarm.change_node(1, |node| node.spec.availability = Availability::Drain);
    assert_eq!((swarm.run(60), swarm.state_of(1)), (v4(&[2]), Some(NodeDnsState::Cached { until })));
    swarm.run(10);
    assert_eq!(swarm.state_of(1), Some(NodeDnsState::Drained));
}

#[test]
fn new_ttl_is_applied_once() {
    let mut swarm = Swarm::published(1);
    swarm.change_cluster(|cluster| cluster.spec.policy.route_dns.as_mut().unwrap().ttl = TTL * 2);
    assert_eq!(swarm.decide(), Some(RecordChange { keep: v4(&[1]), remove: v4(&[]), ttl: TTL * 2 }));
    swarm.run(1);
    let index = swarm.snapshot().index();
    swarm.run(100);
    assert_eq!((swarm.decide(), swarm.snapshot().index()), (None, index));
}

#[test]
fn name_that_is_turned_off_keeps_its_records_and_claims() {
    let mut swarm = Swarm::published(2);
    swarm.commit(record_failure(&swarm.snapshot(), NAME, "denied", true, swarm.now));
    swarm.change_cluster(|cluster| cluster.spec.policy.route_dns = None);
    swarm.set_state(1, NodeState::Down);
    assert_eq!(swarm.run(10), v4(&[1, 2]));
    assert!(swarm.stored().nodes.is_empty() && swarm.stored().names[NAME].failure.is_none());
    swarm.change_cluster(|cluster| cluster.spec.policy.route_dns = policy(NAME));
    assert_eq!(swarm.run(4), v4(&[2]));
}

#[test]
fn state_is_bounded() {
    let mut swarm = Swarm::published(20);
    assert_eq!((swarm.records.len(), swarm.state_of(17)), (SELECTED_MAX, Some(NodeDnsState::Spare)));
    swarm.set_state(1, NodeState::Down);
    assert_eq!(swarm.run(4), v4(&Vec::from_iter(2..=17)));
    swarm.change_cluster(|cluster| {
        let names = &mut cluster.route_dns.names;
        let copy = names[NAME].clone();
        names.extend((0..100).map(|number| (format!("old{number}.example.org"), copy.clone())));
    });
    swarm.run(1);
    assert_eq!(swarm.stored().names.len(), 1 + INACTIVE_NAMES_MAX);
}
