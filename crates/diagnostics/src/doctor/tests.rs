//! Tests the findings that `doctor` derives from a swarm's state and its nodes' reports.

use super::*;
use model::testing::{cluster, node, port, service};
use model::{
    DataPathReport, EngineRules, FirewallKind, HostFirewall, ManagerStatus, NodeState, Opening, ProbeReport, Protocol,
    ResticState,
};
use store::{Object, Store, Transaction};

pub(super) const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
const DAY: Duration = Duration::from_hours(24);

/// A healthy swarm whose first node is the only manager.
pub(super) struct Fixture {
    pub(super) cluster: model::Cluster,
    pub(super) nodes: Vec<Node>,
    pub(super) services: Vec<model::Service>,
    pub(super) others: Vec<Object>,
    pub(super) evidence: Evidence,
}

impl Fixture {
    pub(super) fn new(size: usize) -> Fixture {
        let member = |n: usize| {
            let mut node = node(&format!("h{n}"));
            node.status.addr = format!("10.0.0.{n}");
            node.description.as_mut().unwrap().engine.version = "26.1.5+dfsg1".into();
            node.manager = (n == 1).then(|| ManagerStatus { raft_id: 1, addr: "10.0.0.1:2377".into() });
            node
        };
        let evidence = Evidence { root_expires_at: Some(NOW.plus(DAY * 1000)), ..Evidence::default() };
        let mut fixture = Fixture {
            cluster: cluster(),
            nodes: (1..=size).map(member).collect(),
            services: Vec::new(),
            others: Vec::new(),
            evidence,
        };
        let plan = connectivity::plan_probes(&fixture.snapshot(), &BTreeSet::new(), "x");
        for (id, request) in &plan.requests {
            let peers = || request.peers.iter().map(|peer| peer.node.clone());
            let managers = request.peers.iter().filter(|peer| peer.control.is_some());
            let from = peers().map(|peer| (peer, 1500)).collect();
            let report = ProbeReport {
                control: managers.map(|peer| (peer.node.clone(), None)).collect(),
                gossip: Some(peers().collect()),
                gossip_port: 7946,
                data_path: DataPathReport::Probed { mtu: 1500, from, error: None },
                ..ProbeReport::default()
            };
            fixture.evidence.probes.insert(id.clone(), ProbeResponse { report: Ok(report), ahead_ms: 0 });
            let system = SystemFacts {
                gossip_port: 7946,
                proxy_ports: [80, 443],
                is_engine_lost: false,
                firewall: Ok(None),
                engine_rules: Ok(EngineRules::Present),
                restic: Ok(ResticState::Missing),
                data_dir_free_bytes: Some(256 << 20),
            };
            fixture.evidence.hosts.insert(id.clone(), Ok(HostFacts { system: Some(system), ..HostFacts::default() }));
        }
        let snapshot = fixture.snapshot();
        let usage = model::UsageReport { host: Some(model::HostSample::default()), ..Default::default() };
        for id in plan.requests.keys() {
            fixture.evidence.alerts.load.update(|load| load.record(&snapshot, id, &usage, NOW));
        }
        fixture.evidence.plan = plan;
        fixture
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let (store, mut transaction) = (Store::new(), Transaction::new(NOW));
        let nodes = self.nodes.iter().cloned().map(Object::from);
        let services = self.services.iter().cloned().map(Object::from);
        let others = self.others.iter().cloned();
        for object in [Object::from(self.cluster.clone())].into_iter().chain(nodes).chain(services).chain(others) {
            _ = transaction.create(object);
        }
        store.apply(1, &transaction).expect("the objects do not exist yet");
        store.snapshot()
    }

    fn facts(&mut self, index: usize) -> &mut HostFacts {
        self.evidence.hosts.get_mut(&self.nodes[index].id).unwrap().as_mut().unwrap()
    }

    fn system(&mut self, index: usize) -> &mut SystemFacts {
        self.facts(index).system.as_mut().unwrap()
    }

    fn enable_ufw(&mut self, index: usize, openings: Vec<Opening>) {
        let firewall = HostFirewall { kind: FirewallKind::Ufw, openings, swarm_zone: None, public_zone: None };
        self.system(index).firewall = Ok(Some(firewall));
    }

    fn findings(&self) -> Vec<Finding> {
        examine(&self.snapshot(), &self.evidence, NOW).findings
    }

    pub(super) fn summary(&self) -> Vec<String> {
        let line = |f: &Finding| format!("{} {} {}", f.severity.as_str(), f.check, f.subject).trim_end().to_owned();
        self.findings().iter().map(line).collect()
    }
}

#[test]
fn network_near_the_address_of_a_node_is_advice() {
    let mut fixture = Fixture::new(1);
    fixture.others.push(model::testing::network("front").into());
    for (address, is_near) in [("10.0.1.7", true), ("10.0.9.7", true), ("10.1.1.7", false), ("fd00::7", false)] {
        fixture.facts(0).addresses = vec![address.parse().unwrap()];
        assert_eq!(fixture.summary().contains(&"advice subnet-overlap h1".to_owned()), is_near, "{address}");
    }
}

// Promise: encryption-status
#[test]
fn missing_or_incomplete_encryption_is_reported() {
    let found = |fixture: &Fixture| -> Vec<String> {
        fixture.summary().into_iter().filter(|line| line.contains("encrypt")).collect()
    };
    let mut fixture = Fixture::new(2);
    fixture.nodes[1].description.as_mut().unwrap().data_path = "5.9.0.1".parse().ok();
    assert_eq!(found(&fixture), ["problem traffic-unencrypted"]);
    fixture.cluster.spec.labels.insert("swarmlite.policy.encryption".into(), "per-network".into());
    assert!(found(&fixture).is_empty());

    fixture.cluster.spec.policy.encrypts_all = true;
    fixture.cluster.encryption = model::EncryptionStage::Required;
    fixture.nodes[0].description.as_mut().unwrap().encryption = model::EncryptionStage::Required;
    assert_eq!(found(&fixture), ["advice encryption-switch"]);
    let later = examine(&fixture.snapshot(), &fixture.evidence, NOW.plus(DAY)).findings;
    let stuck = later.iter().find(|finding| finding.check == "encryption-switch").unwrap();
    assert!(stuck.severity == Severity::Problem && stuck.message.ends_with("by h2"), "{stuck:?}");

    fixture.nodes[1].status.state = NodeState::Down;
    assert!(fixture.findings().iter().any(|finding| finding.message.ends_with("stage `required`: h2")));
}

// Promise: dns-status
#[test]
fn private_and_unverified_addresses_get_advice() {
    let mut fixture = Fixture::new(2);
    let policy = model::RouteDnsPolicy { names: ["edge.example.org".to_owned()].into(), ttl: Duration::from_secs(60) };
    (fixture.cluster.spec.policy.route_nodes, fixture.cluster.spec.policy.route_dns) = (Some(Vec::new()), Some(policy));
    let about_dns = |fixture: &Fixture| -> Vec<(Severity, String)> {
        let found = fixture.findings().into_iter().filter(|finding| finding.check.starts_with("dns-"));
        found.map(|finding| (finding.severity, finding.check)).collect()
    };
    assert_eq!(about_dns(&fixture), [(Severity::Advice, "dns-private".to_owned())]);
    fixture.nodes[0].spec.labels.insert(features::route_dns::PUBLIC_ADDR_LABEL.into(), "203.0.113.1".into());
    assert_eq!(about_dns(&fixture), []);
    let fault = model::ProxyFault::Unverified([203, 0, 113, 1].into());
    fixture.cluster.route_dns.faults.insert(fixture.nodes[0].id.clone(), fault);
    assert_eq!(about_dns(&fixture), [(Severity::Advice, "dns-unverified".to_owned())]);
}

// Promise: dns-probes
#[test]
fn proxy_that_reaches_no_task_is_a_problem_without_dns_failover() {
    let (mut fixture, mut web) = (Fixture::new(2), service("web"));
    web.spec.routes = vec!["a.org".parse().unwrap()];
    let fault = model::ProxyFault::MissesTasks { services: [web.id.clone()].into(), is_outdone: true };
    fixture.cluster.spec.policy.route_nodes = Some(Vec::new());
    fixture.cluster.route_dns.faults.insert(fixture.nodes[1].id.clone(), fault);
    fixture.services.push(web);
    let is_named = |text: &String| text.contains("the proxy on h2 reaches none of its tasks");
    let found = fixture.findings();
    assert!(
        found.iter().any(|finding| finding.severity == Severity::Problem && is_named(&finding.message)),
        "{found:?}"
    );
    assert!(route_list::list(&fixture.snapshot(), |_| None, NOW)[0].problems.iter().any(is_named));
}

#[test]
fn foreign_dns_record_of_a_proxy_node_is_reported() {
    let (mut fixture, name) = (Fixture::new(2), "edge.example.org");
    let policy = model::RouteDnsPolicy { names: [name.to_owned()].into(), ttl: Duration::from_secs(60) };
    fixture.cluster.spec.policy.route_nodes = Some(Vec::new());
    fixture.cluster.spec.policy.route_dns = Some(policy);
    // Only the first address belongs to a node.
    for (last, expected) in [(1_u8, 1_usize), (99, 0)] {
        let foreign = [IpAddr::from([10, 0, 0, last])].into();
        fixture.cluster.route_dns.names.insert(name.to_owned(), model::PublishedName { foreign, ..Default::default() });
        let found: Vec<Finding> = fixture.findings().into_iter().filter(|f| f.check == "dns-foreign").collect();
        assert_eq!(found.len(), expected, "{found:?}");
        for finding in found {
            assert!(finding.severity == Severity::Advice && finding.subject == name, "{finding:?}");
            assert!(finding.message.contains("no failover for 10.0.0.1 (h1)"), "{finding:?}");
        }
    }
}

#[test]
fn healthy_small_swarm_has_no_problem() {
    assert_eq!(Fixture::new(1).summary(), Vec::<String>::new());
    assert_eq!(Fixture::new(2).summary(), ["advice manager-count"]);
}

#[test]
fn host_faults_are_problems_and_unknown_facts_are_not_fine() {
    let mut fixture = Fixture::new(1);
    fixture.system(0).engine_rules = Ok(EngineRules::Unmanaged);
    assert_eq!(fixture.summary(), Vec::<String>::new());
    fixture.system(0).engine_rules = Ok(EngineRules::Missing);
    fixture.system(0).firewall = Err("timed out\u{1b}".into());
    fixture.facts(0).lost_address = "10.0.0.1".parse().ok();
    fixture.nodes[0].description.as_mut().unwrap().engine.version = "20.10.24".into();
    assert_eq!(
        fixture.summary(),
        ["problem address h1", "problem docker-chains h1", "not-checked firewall h1", "advice docker-version h1"]
    );
    assert!(fixture.findings()[1].remedy.starts_with("Run `systemctl restart docker` on h1."));
    assert_eq!(fixture.findings()[2].message, "the firewall of h1 is unknown: timed out ");
    fixture.evidence.hosts.insert(fixture.nodes[0].id.clone(), Err("no answer".into()));
    assert_eq!(fixture.summary(), ["not-checked host h1"]);
}

#[test]
fn firewall_lacks_a_rule_only_if_the_probe_did_not_arrive() {
    let mut fixture = Fixture::new(2);
    let source = "10.0.0.0/24".parse().ok();
    fixture.enable_ufw(1, vec![Opening { protocol: Some(Protocol::Udp), ports: Some((7946, 7946)), source }]);
    assert_eq!(fixture.summary(), ["advice manager-count"]);
    let report = fixture.evidence.probes.get_mut(&fixture.nodes[1].id).unwrap().report.as_mut().unwrap();
    report.data_path = DataPathReport::Probed { mtu: 1500, from: BTreeMap::new(), error: None };
    assert_eq!(fixture.summary(), ["problem firewall h2", "problem ports", "advice manager-count"]);
    let finding = fixture.findings().remove(0);
    assert_eq!(finding.message, "ufw on h2 blocks the swarm's ports for h1: 4789/udp and 4790/udp");
    let peer: Option<IpAddr> = "10.0.0.1".parse().ok();
    let rules = BTreeSet::from([(4789, Protocol::Udp, peer), (4790, Protocol::Udp, peer)]);
    assert_eq!(finding.firewall.unwrap().rules, rules);
}

#[test]
fn unused_route_ports_and_published_ports_are_advice() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.spec.policy.route_nodes = Some(Default::default());
    let mut db = service("db");
    db.spec.mode = model::Mode::Replicated { replicas: 0 };
    db.endpoint.ports = vec![port(5432)];
    fixture.services.push(db);
    assert_eq!(fixture.summary(), Vec::<String>::new());
    fixture.enable_ufw(0, vec![Opening { protocol: Some(Protocol::Tcp), ports: Some((443, 443)), source: None }]);
    assert_eq!(fixture.summary(), ["advice firewall-routes h1", "advice published-ports"]);
    assert_eq!(fixture.findings()[0].message, "ufw on h1 blocks the ports of routes: 80/tcp");
    assert_eq!(fixture.findings()[1].message, "published ports bypass the firewall of h1: 5432/tcp (db)");
}

#[test]
fn route_needs_its_port_and_its_host_is_listed() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.spec.policy.route_nodes = Some(Default::default());
    let mut web = service("web");
    web.spec.has_traefik_routes = true;
    for (key, value) in [
        ("traefik.enable", "true"),
        ("traefik.http.routers.web.rule", "Host(`web.example.org`)"),
        ("traefik.http.services.web.loadbalancer.server.port", "80"),
    ] {
        web.spec.labels.insert(key.into(), value.into());
    }
    fixture.services.push(web);
    fixture.system(0).proxy_ports = [8080, 8443];
    fixture.enable_ufw(0, Vec::new());
    assert_eq!(fixture.summary()[0], "problem firewall-routes h1");
    // The subnet may contain a load balancer.
    fixture.enable_ufw(0, vec![Opening { source: "10.0.0.0/24".parse().ok(), ..Opening::default() }]);
    assert!(fixture.summary().contains(&"advice firewall-routes h1".to_owned()));
    let found = examine(&fixture.snapshot(), &fixture.evidence, NOW);
    assert_eq!(found.hosts, BTreeMap::from([(("web.example.org".to_owned(), false), BTreeSet::from([80, 8080]))]));
    assert_eq!(found.proxy_addresses, BTreeSet::from([IpAddr::from([10, 0, 0, 1])]));
}

#[test]
fn down_node_is_a_problem_at_once_unless_it_is_muted() {
    let mut fixture = Fixture::new(2);
    (fixture.nodes[1].status.state, fixture.nodes[1].status.since) = (NodeState::Down, NOW);
    assert_eq!(fixture.summary(), ["problem node-down h2", "advice manager-count"]);
    fixture.cluster.spec.labels.insert("swarmlite.alert.mute".into(), "node-down:h2".into());
    assert_eq!(fixture.summary(), ["advice node-down h2", "advice manager-count"]);
}

#[test]
fn root_expiry_becomes_a_problem() {
    let mut fixture = Fixture::new(1);
    for (days, expected) in [(100, "advice ca-expiry"), (29, "problem ca-expiry")] {
        fixture.evidence.root_expires_at = Some(NOW.plus(DAY * days));
        assert_eq!(fixture.summary(), [expected]);
    }
}

#[test]
fn without_a_leader_only_the_own_host_is_checked() {
    let mut fixture = Fixture::new(2);
    fixture.evidence.is_leaderless = true;
    fixture.evidence.probes.clear();
    fixture.evidence.hosts.remove(&fixture.nodes[1].id);
    fixture.enable_ufw(0, Vec::new());
    assert_eq!(fixture.summary(), ["problem no-leader", "problem firewall h1", "not-checked swarm"]);
    assert!(fixture.findings()[1].message.ends_with("for h2: 2377/tcp, 4789/udp, 4790/udp and 7946/udp"));
}

// Promise: disk-hung
#[test]
fn slow_disks_and_expired_certificates_are_named_without_a_leader() {
    let mut fixture = Fixture::new(1);
    fixture.evidence.is_leaderless = true;
    for (millis, expiry, is_reported) in [(249, NOW.plus(DAY), false), (250, NOW, true)] {
        let health = control::ManagerHealth { sync_latency: Duration::from_millis(millis), ..Default::default() };
        fixture.evidence.alerts.managers.health.insert(fixture.nodes[0].id.clone(), health);
        let tls = model::NodeTls { valid: Some((Timestamp(0), expiry)), ..Default::default() };
        fixture.nodes[0].description.as_mut().unwrap().tls = Some(tls);
        for line in ["problem slow-disk h1", "problem node-certificate-expiring"] {
            assert_eq!(fixture.summary().contains(&line.to_owned()), is_reported, "{:?}", fixture.summary());
        }
    }
}

#[test]
fn host_without_a_usage_sample_is_not_fine() {
    let mut fixture = Fixture::new(1);
    fixture.evidence.alerts = AlertInputs::default();
    assert_eq!(fixture.summary(), ["not-checked usage h1"]);
}

#[test]
fn late_report_is_no_wrong_clock_but_a_lasting_difference_is() {
    let mut fixture = Fixture::new(2);
    let (snapshot, prompt) = (fixture.snapshot(), fixture.evidence.probes.clone());
    assert!(!needs_second_probe(&snapshot, &fixture.evidence.plan, &prompt));
    let mut behind = prompt.clone();
    behind.get_mut(&fixture.nodes[1].id).unwrap().ahead_ms = -2 * 24 * 3_600_000;
    assert!(needs_second_probe(&snapshot, &fixture.evidence.plan, &behind));
    for (mut first, second) in [(behind.clone(), prompt.clone()), (prompt.clone(), behind.clone())] {
        merge_probes(&mut first, second);
        assert_eq!(first, prompt);
    }
    fixture.evidence.probes = behind.clone();
    merge_probes(&mut fixture.evidence.probes, behind);
    assert_eq!(fixture.summary(), ["problem clock", "advice manager-count"]);
    assert_eq!(fixture.findings()[0].message, "the clock of h1 is 48 h ahead of that of h2, so one of them is wrong");
}

#[test]
fn only_a_manager_needs_space_in_its_data_directory() {
    let mut fixture = Fixture::new(2);
    fixture.system(1).data_dir_free_bytes = Some(0);
    fixture.system(0).data_dir_free_bytes = Some(255 << 20);
    assert_eq!(fixture.summary(), ["problem data-dir h1", "advice manager-count"]);
    assert!(fixture.findings()[0].message.starts_with("the data directory of manager h1 has 255 MiB free"));
    fixture.system(0).data_dir_free_bytes = None;
    assert_eq!(fixture.summary(), ["not-checked data-dir h1", "advice manager-count"]);
}
