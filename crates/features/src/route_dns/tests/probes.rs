//! Tests of the probes and their effect on the records, in a model of the public and the swarm's network.

use super::{Swarm, v4};
use crate::route_dns::verdicts::{CONFIRMATIONS, UNCONFIRMED_MAX};
use crate::route_dns::{NodeDnsState, ProbeJudge, plan_probes, probed_proxies};
use model::{
    Attachment, FaultEffect, ManagerStatus, NodeId, NodeState, ProxyFault, ProxyProbe, ProxyProbeReport, Task, testing,
};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use store::Transaction;

/// The last byte of each address is the number of its node.
struct Lab {
    swarm: Swarm,
    judge: ProbeJudge,
    /// Whether a node reaches a public address.
    connects: fn(u8, SocketAddr) -> bool,
    /// The state of a public address on its node's interfaces.
    link: fn(IpAddr) -> Option<bool>,
    /// The node whose data path is blocked.
    cut_off: Option<u8>,
    /// The node whose tasks answer nobody.
    dead_host: Option<u8>,
    /// The node that sends no reports.
    silent: Option<u8>,
}

fn owner(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(v4) => v4.octets()[3],
        IpAddr::V6(v6) => v6.octets()[15],
    }
}

fn id(number: u8) -> NodeId {
    testing::id(number.into())
}

impl Lab {
    /// Creates a healthy swarm that is published but not probed yet. Each service has a task on the listed nodes.
    fn new(nodes: u8, services: &[&[u8]]) -> Lab {
        let swarm = Swarm::published(nodes.into());
        let (mut ingress, mut transaction) = (testing::network("ingress"), Transaction::new(swarm.now));
        ingress.spec.ingress = true;
        for (index, hosts) in (0_u8..).zip(services) {
            let mut service = testing::service(&format!("web{index}"));
            service.spec.routes = vec![format!("web{index}.org").parse().unwrap()];
            for host in *hosts {
                let addresses = vec![format!("10.0.{index}.{host}/16").parse().unwrap()];
                transaction.create(Task {
                    id: testing::id(u64::from(index) * 256 + u64::from(*host)),
                    service_id: service.id.clone(),
                    node_id: Some(id(*host)),
                    attachments: vec![Attachment { network: ingress.id.clone(), addresses, aliases: Vec::new() }],
                    ..testing::task()
                });
            }
            transaction.create(service);
        }
        transaction.create(ingress);
        swarm.commit(Some(transaction));
        let judge = ProbeJudge::default();
        Lab { swarm, judge, connects: |_, _| true, link: |_| Some(true), cut_off: None, dead_host: None, silent: None }
    }

    fn probed(nodes: u8, services: &[&[u8]]) -> Lab {
        let mut lab = Lab::new(nodes, services);
        lab.run(1);
        lab
    }

    fn report(&self, from: u8, request: &ProxyProbe) -> ProxyProbeReport {
        let is_open = |host: u8| host == from || self.cut_off.is_none_or(|node| node != host && node != from);
        let answers = |task: &IpAddr| is_open(owner(*task)) && self.dead_host != Some(owner(*task));
        ProxyProbeReport {
            proxies: request.proxies.iter().copied().filter(|to| (self.connects)(from, *to)).collect(),
            reaches_provider: false,
            tasks: request.tasks.iter().copied().filter(answers).collect(),
            links: request.own.iter().filter_map(|address| Some((*address, (self.link)(*address)?))).collect(),
        }
    }

    /// Runs one round every five seconds, and returns the records.
    fn run(&mut self, rounds: u32) -> BTreeSet<IpAddr> {
        for _ in 0..rounds {
            let snapshot = self.swarm.snapshot();
            let round = plan_probes(&snapshot, probed_proxies(&snapshot));
            let reporting = (1..=9).filter(|number| self.silent != Some(*number));
            let reports = reporting.filter_map(|n| Some((id(n), self.report(n, round.requests.get(&id(n))?))));
            let reports = reports.collect();
            self.swarm.commit(self.judge.judge(&snapshot, &round, &reports, self.swarm.now));
            self.swarm.run(5);
        }
        self.swarm.records.clone()
    }

    fn effects(&self) -> Vec<(u8, FaultEffect)> {
        let faults = self.swarm.stored().faults;
        (1..=9).filter_map(|number| Some((number, faults.get(&id(number))?.effect()))).collect()
    }

    /// Moves all services but the first to a stack copy.
    fn make_copies(&self) {
        self.swarm.change_cluster(|cluster| _ = cluster.stack_copies.insert("pr".into(), model::StackCopy::default()));
        let (snapshot, mut transaction) = (self.swarm.snapshot(), Transaction::new(self.swarm.now));
        for service in snapshot.services().filter(|service| service.spec.name.as_str() != "web0") {
            let mut service = model::Service::clone(service);
            service.spec.labels.insert(model::STACK_LABEL.into(), "pr".into());
            transaction.update(service);
        }
        self.swarm.commit(Some(transaction));
    }

    fn make_manager(&self, number: u8) {
        self.swarm.change_node(number.into(), |node| {
            node.manager = Some(ManagerStatus { raft_id: number.into(), addr: format!("203.0.113.{number}:2377") });
        });
    }
}

// Promise: dns-probes
#[test]
fn proxy_that_serves_fewer_services_leaves() {
    type Numbers = &'static [u8];
    let cases: [(u8, &[Numbers], u8, Numbers); 9] = [
        (3, &[&[1]], 3, &[1, 2]),
        (2, &[&[2]], 1, &[2]),
        // Visitors are served by the node with the task, even if its firewall is at fault.
        (3, &[&[3]], 3, &[3]),
        (3, &[&[1], &[1, 2, 3]], 3, &[1, 2]),
        (3, &[&[1], &[3]], 3, &[1, 2]),
        (3, &[&[1, 2, 3]], 3, &[1, 2, 3]),
        (2, &[&[1], &[2]], 2, &[1, 2]),
        (2, &[&[1], &[1], &[2]], 2, &[1]),
        // The node that is cut off runs most services, but the others would take one with them.
        (3, &[&[1], &[3], &[3]], 3, &[1, 2, 3]),
    ];
    for (nodes, services, cut_off, expected) in cases {
        let mut lab = Lab::probed(nodes, services);
        let all = lab.swarm.records.clone();
        lab.cut_off = Some(cut_off);
        assert_eq!(lab.run(CONFIRMATIONS - 1), all);
        assert_eq!(lab.run(1), v4(expected), "{services:?}");
        assert_eq!(lab.run(2 * UNCONFIRMED_MAX), v4(expected), "{services:?}");
        assert_eq!(lab.effects().is_empty(), services == [[1, 2, 3]], "{services:?}");
        lab.cut_off = None;
        assert_eq!((lab.run(CONFIRMATIONS + 7), lab.effects()), (all, Vec::new()), "{services:?}");
    }
}

// Promise: dns-probes
#[test]
fn stack_copies_do_not_outvote_their_original() {
    let mut lab = Lab::probed(2, &[&[1], &[2], &[2]]);
    lab.make_copies();
    lab.cut_off = Some(2);
    assert_eq!(lab.run(CONFIRMATIONS), v4(&[1]));
}

// Promise: dns-probes
#[test]
fn unreachable_stack_copy_is_reported_but_excludes_no_proxy() {
    let mut lab = Lab::probed(3, &[&[1, 2, 3], &[3]]);
    lab.make_copies();
    lab.cut_off = Some(3);
    assert_eq!(lab.run(CONFIRMATIONS), v4(&[1, 2, 3]));
    assert_eq!(lab.effects(), [(1, FaultEffect::Alert), (2, FaultEffect::Alert)]);
    lab.cut_off = None;
    lab.run(CONFIRMATIONS);
    assert_eq!(lab.effects(), []);
}

// Promise: dns-probes
#[test]
fn stack_copy_that_stops_answering_does_not_delay_the_return_of_a_proxy() {
    let mut lab = Lab::probed(3, &[&[1], &[2]]);
    lab.make_copies();
    lab.cut_off = Some(3);
    assert_eq!(lab.run(CONFIRMATIONS), v4(&[1, 2]));
    (lab.cut_off, lab.dead_host) = (None, Some(2));
    assert_eq!((lab.run(CONFIRMATIONS + 7), lab.effects()), (v4(&[1, 2, 3]), Vec::new()));
}

// Promise: dns-probes
#[test]
fn https_port_that_was_never_open_counts_only_with_a_certificate() {
    let mut lab = Lab::new(3, &[]);
    lab.connects = |_, to| (owner(to.ip()), to.port()) != (1, 443);
    assert_eq!((lab.run(20), lab.effects()), (v4(&[1, 2, 3]), Vec::new()));
    let (mut secret, mut transaction) = (testing::secret("site"), Transaction::new(lab.swarm.now));
    secret.spec.labels.insert(model::DependencySpec::CERTIFICATE.into(), String::new());
    transaction.create(secret);
    lab.swarm.commit(Some(transaction));
    assert_eq!(lab.run(CONFIRMATIONS), v4(&[2, 3]));
}

// Promise: dns-probes
#[test]
fn broken_service_and_brief_faults_blame_no_node() {
    let mut lab = Lab::probed(3, &[&[1], &[2]]);
    let index = lab.swarm.snapshot().index();
    lab.dead_host = Some(1);
    for _ in 0..10 {
        lab.cut_off = Some(3);
        lab.run(CONFIRMATIONS - 1);
        lab.cut_off = None;
        lab.run(1);
    }
    assert_eq!(lab.swarm.snapshot().index(), index);
    assert!(!lab.judge.is_undecided());
}

// Promise: dns-probes
#[test]
fn node_with_an_unreachable_address_leaves() {
    type Case = (u8, fn(u8, SocketAddr) -> bool, fn(IpAddr) -> Option<bool>);
    let unplugged = |from: u8, to: SocketAddr| from != 1 && owner(to.ip()) != 1;
    let cases: [Case; 6] = [
        (2, unplugged, |address| Some(owner(address) != 1)),
        (2, unplugged, |address| (owner(address) != 1).then_some(true)),
        (2, |_, to| owner(to.ip()) != 1, |_| Some(true)),
        (3, unplugged, |_| Some(true)),
        (3, |_, to| (owner(to.ip()), to.port()) != (1, 443), |_| Some(true)),
        (9, unplugged, |_| Some(true)),
    ];
    for (index, (nodes, connects, link)) in cases.into_iter().enumerate() {
        let mut lab = Lab::probed(nodes, &[]);
        (lab.connects, lab.link) = (connects, link);
        for rounds in [CONFIRMATIONS, 2 * UNCONFIRMED_MAX] {
            assert_eq!(lab.run(rounds), v4(&Vec::from_iter(2..=nodes)), "case {index}");
            assert_eq!(lab.effects(), [(1, FaultEffect::Exclusion)], "case {index}");
        }
        assert_eq!(lab.swarm.state_of(1), Some(NodeDnsState::Unreachable));
        lab.connects = |_, _| true;
        lab.link = |_| Some(true);
        assert_eq!(lab.run(CONFIRMATIONS + 7), v4(&Vec::from_iter(1..=nodes)), "case {index}");
    }
}

// Promise: dns-probes
#[test]
fn address_behind_nat_must_have_been_reached_before() {
    for (link, is_probed, effect) in [
        ((|_| None) as fn(IpAddr) -> Option<bool>, false, FaultEffect::Warning),
        (|_| None, true, FaultEffect::Exclusion),
        (|_| Some(true), false, FaultEffect::Exclusion),
    ] {
        let mut lab = Lab::new(3, &[]);
        lab.link = link;
        lab.run(is_probed.into());
        // A new leader needs only the stored state.
        lab.judge = ProbeJudge::default();
        lab.connects = |_, to| owner(to.ip()) != 1;
        lab.run(CONFIRMATIONS);
        assert_eq!(lab.effects(), [(1, effect)]);
    }
}

// Promise: dns-probes
#[test]
fn network_without_hairpin_routing_keeps_its_nodes() {
    let mut lab = Lab::new(3, &[]);
    lab.connects = |_, _| false;
    lab.link = |_| None;
    assert_eq!((lab.run(20), lab.effects()), (v4(&[1, 2, 3]), [1, 2, 3].map(|n| (n, FaultEffect::Warning)).into()));
    // Only node 3 is outside the router of nodes 1 and 2.
    lab.connects = |from, to| from == 3 || owner(to.ip()) == 3;
    assert_eq!((lab.run(20), lab.effects()), (v4(&[1, 2, 3]), Vec::new()));
    lab.swarm.set_state(3, NodeState::Down);
    assert_eq!((lab.run(20), lab.effects()), (v4(&[1, 2]), Vec::new()));
}

// Promise: dns-probes
#[test]
fn third_manager_decides_between_two_proxies() {
    let mut lab = Lab::new(3, &[]);
    lab.swarm.set_label(3, "none");
    lab.run(1);
    lab.connects = |from, to| from != 1 && owner(to.ip()) != 1;
    assert_eq!((lab.run(20), lab.effects()), (v4(&[1, 2]), [1, 2].map(|n| (n, FaultEffect::Alert)).into()));
    lab.make_manager(3);
    assert_eq!((lab.run(CONFIRMATIONS), lab.effects()), (v4(&[2]), vec![(1, FaultEffect::Exclusion)]));
}

// Promise: dns-probes
#[test]
fn missing_evidence_keeps_a_node_out_only_for_a_while() {
    for is_last in [false, true] {
        let mut lab = Lab::probed(2, &[&[1]]);
        lab.cut_off = Some(2);
        lab.run(CONFIRMATIONS);
        lab.silent = Some(1);
        assert_eq!(lab.run(UNCONFIRMED_MAX / 2), v4(&[1]));
        if is_last {
            lab.swarm.set_state(1, NodeState::Down);
            assert_eq!(lab.run(CONFIRMATIONS + 2), v4(&[2]));
        } else {
            assert_eq!((lab.run(UNCONFIRMED_MAX / 2), lab.run(CONFIRMATIONS + 7)), (v4(&[1]), v4(&[1, 2])));
        }
    }
}

// Promise: dns-probes
#[test]
fn records_stay_if_every_link_is_down() {
    let mut lab = Lab::probed(2, &[]);
    lab.connects = |_, _| false;
    lab.link = |_| Some(false);
    assert_eq!((lab.run(20), lab.effects()), (v4(&[1, 2]), [1, 2].map(|n| (n, FaultEffect::Exclusion)).into()));
}

#[test]
fn failover_continues_if_every_node_loses_one_of_its_addresses() {
    let mut lab = Lab::new(2, &[]);
    (1..=2).for_each(|number| lab.swarm.set_label(number, &format!("203.0.113.{number},2001:db8::{number}")));
    lab.run(1);
    lab.connects = |_, to| to.is_ipv4();
    lab.link = |address| address.is_ipv4().then_some(true);
    lab.run(20);
    assert_eq!(lab.effects(), [1, 2].map(|number| (number, FaultEffect::Alert)));
    lab.swarm.set_state(1, NodeState::Down);
    assert!(lab.run(1).iter().all(|address| owner(*address) == 2));
}

// Promise: dns-probes
#[test]
fn task_that_only_its_own_node_reaches_raises_an_alert_and_excludes_no_proxy() {
    for proxies in 1..=2 {
        let host = proxies + 1;
        let mut lab = Lab::new(host, &[&[1], &[host]]);
        let others = vec![format!("node.hostname!=h{host}").parse().unwrap()];
        lab.swarm.change_cluster(|cluster| cluster.spec.policy.route_nodes = Some(others));
        let all = v4(&Vec::from_iter(1..=proxies));
        lab.dead_host = Some(host);
        assert_eq!((lab.run(CONFIRMATIONS), lab.effects()), (all.clone(), Vec::new()));
        (lab.dead_host, lab.cut_off) = (None, Some(host));
        let alerts = Vec::from_iter((1..=proxies).map(|number| (number, FaultEffect::Alert)));
        assert_eq!((lab.run(CONFIRMATIONS), lab.effects()), (all.clone(), alerts));
        lab.cut_off = None;
        assert_eq!((lab.run(CONFIRMATIONS), lab.effects()), (all, Vec::new()));
    }
}

#[test]
fn only_tasks_are_probed_without_dns_failover() {
    let mut lab = Lab::probed(2, &[&[1]]);
    lab.swarm.change_cluster(|cluster| cluster.spec.policy.route_dns = None);
    lab.connects = |_, _| panic!("a public address was probed");
    lab.cut_off = Some(2);
    lab.run(CONFIRMATIONS);
    let state = lab.swarm.stored();
    assert!(state.history.is_empty());
    assert!(matches!(state.faults[&id(2)], ProxyFault::MissesTasks { is_outdone: true, .. }));
    lab.swarm.change_cluster(|cluster| cluster.spec.policy.route_nodes = None);
    lab.run(1);
    assert_eq!(lab.effects(), []);
}

#[test]
fn round_is_bounded() {
    let all = Vec::from_iter(1..=100);
    let lab = Lab::new(100, &[&all, &all, &all]);
    (1..=100).for_each(|n| lab.swarm.set_label(n, &format!("192.0.2.{n},198.51.100.{n},203.0.113.{n},2001:db8::{n}")));
    let round = plan_probes(&lab.swarm.snapshot(), probed_proxies(&lab.swarm.snapshot()));
    assert_eq!((round.proxies.len(), round.requests.len()), (32, 48));
    assert!(round.requests.values().all(|own| own.proxies.len() + own.tasks.len() <= ProxyProbe::TARGETS_MAX));
}
