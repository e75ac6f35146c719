//! Tests how `network check` plans its probes and diagnoses faults from the nodes' reports.

use super::*;
use model::testing::{cluster, node};
use model::{Cluster, ManagerStatus, NodeStatus};
use store::{Object, Store, Transaction};

/// Three nodes, of which the first is a manager.
struct Fixture {
    state: Snapshot,
    ids: [NodeId; 3],
    check: ProbePlan,
    responses: BTreeMap<NodeId, ProbeResponse>,
}

fn state(objects: impl IntoIterator<Item = Object>) -> Snapshot {
    let store = Store::new();
    let mut tx = Transaction::new(model::Timestamp(1));
    objects.into_iter().for_each(|o| _ = tx.create(o));
    store.apply(1, &tx).expect("the objects do not exist yet");
    store.snapshot()
}

fn member(name: &str, addr: &str, manager: bool) -> Node {
    let mut node = node(name);
    node.status.addr = addr.into();
    node.manager = manager.then(|| ManagerStatus { raft_id: 1, addr: format!("{addr}:2377") });
    node
}

impl Fixture {
    /// Creates a swarm in which all paths are open.
    fn new() -> Fixture {
        let nodes = [member("h1", "10.0.0.1", true), member("h2", "10.0.0.2", false), member("h3", "10.0.0.3", false)];
        Fixture::of(cluster(), nodes)
    }

    /// Creates a swarm whose workers are behind NAT, each with the address of its router and its own address. Only the
    /// paths to the manager are open, and with encryption also those from the manager.
    fn behind_nat(encryption: EncryptionStage, workers: [(&str, &str); 2]) -> Fixture {
        let worker = |name: &str, (router, own): (&str, &str)| {
            let mut node = member(name, router, false);
            node.description.as_mut().expect("the node has a description").data_path = own.parse().ok();
            node
        };
        let nodes = [member("h1", "203.0.113.1", true), worker("h2", workers[0]), worker("h3", workers[1])];
        let mut fixture = Fixture::of(Cluster { encryption, ..cluster() }, nodes);
        for (from, to) in [(1, 2), (1, 3), (2, 3), (3, 2)] {
            fixture.block(from, to);
            let report = fixture.report(to);
            (report.is_behind_nat, report.gossip, report.encrypted) = (true, Some(BTreeSet::new()), None);
        }
        if encryption >= EncryptionStage::Sending {
            fixture.connect(1, 2, 1280);
            fixture.connect(1, 3, 1500);
        }
        fixture
    }

    /// Opens the encrypted path between two nodes.
    fn connect(&mut self, a: usize, b: usize, mtu: u32) {
        for (from, to) in [(a, b), (b, a)] {
            let (to, address) = (self.ids[to - 1].clone(), ([203, 0, 113, 9], 4790).into());
            self.report(from).paths.get_or_insert_default().insert(to, model::PeerPath { address, mtu });
        }
    }

    fn row(&self, name: &str) -> NodeConnectivity {
        let nodes = diagnose(&self.state, &self.check, &self.responses).nodes;
        nodes.into_iter().find(|node| node.name == name).expect("the node is listed")
    }

    fn of(cluster: Cluster, nodes: [Node; 3]) -> Fixture {
        let ids = nodes.each_ref().map(|n| n.id.clone());
        let state = state([Object::from(cluster)].into_iter().chain(nodes.map(Object::from)));
        let check = plan_probes(&state, &BTreeSet::new(), "x");
        let response = |(node, request): (&NodeId, &ProbeRequest)| {
            let others: BTreeSet<NodeId> = request.peers.iter().map(|p| p.node.clone()).collect();
            let managers = request.peers.iter().filter(|p| p.control.is_some());
            let report = ProbeReport {
                unix_ms: 0,
                control: managers.map(|p| (p.node.clone(), None)).collect(),
                gossip: Some(others.clone()),
                gossip_port: 7946,
                data_path: DataPathReport::Probed {
                    mtu: 1500,
                    from: others.into_iter().map(|n| (n, 1500)).collect(),
                    error: None,
                },
                encrypted: Some(request.peers.iter().map(|p| p.node.clone()).collect()),
                ..ProbeReport::default()
            };
            (node.clone(), ProbeResponse { report: Ok(report), ahead_ms: 0 })
        };
        let responses = check.requests.iter().map(response).collect();
        Fixture { state, ids, check, responses }
    }

    fn report(&mut self, n: usize) -> &mut ProbeReport {
        let response = self.responses.get_mut(&self.ids[n - 1]).expect("the node responded");
        response.report.as_mut().expect("the probe succeeded")
    }

    /// Blocks overlay network traffic from one node to another.
    fn block(&mut self, from: usize, to: usize) {
        let from = self.ids[from - 1].clone();
        if let DataPathReport::Probed { from: received, .. } = &mut self.report(to).data_path {
            received.remove(&from);
        }
    }

    fn faults(&self) -> Vec<String> {
        diagnose(&self.state, &self.check, &self.responses).faults
    }
}

#[test]
fn open_paths_report_no_faults() {
    let fixture = Fixture::new();
    let found = diagnose(&fixture.state, &fixture.check, &fixture.responses);
    assert_eq!(found.faults, Vec::<String>::new());
    let all = Some(PathCount { open: 2, tried: 2 });
    let h2 = found.nodes.iter().find(|n| n.name == "h2").expect("h2 is listed");
    assert_eq!((h2.control, h2.gossip, h2.data_path), (Some(PathCount { open: 1, tried: 1 }), all, all));
    assert_eq!((h2.mtu, h2.ahead_ms, h2.is_at_fault), (Some(1450), Some(0), false));
}

// Promise: network-check
#[test]
fn each_firewall_is_reported_once() {
    let mut fixture = Fixture::new();
    fixture.block(1, 2);
    fixture.block(3, 2);
    let no_inbound = "h2 receives no overlay network traffic from any node: open 4789/udp on h2 for all nodes";
    assert_eq!(fixture.faults(), [no_inbound]);
    let mut fixture = Fixture::new();
    fixture.block(2, 1);
    fixture.block(2, 3);
    let no_outbound = "no node receives overlay network traffic from h2: allow h2 to send to 4789/udp on all nodes";
    assert_eq!(fixture.faults(), [no_outbound]);
    let mut fixture = Fixture::new();
    fixture.block(3, 1);
    let one = "h1 receives no overlay network traffic from h3: allow that traffic to reach 4789/udp on h1";
    assert_eq!(fixture.faults(), [one]);
    let found = diagnose(&fixture.state, &fixture.check, &fixture.responses);
    let at_fault: Vec<&str> = found.nodes.iter().filter(|n| n.is_at_fault).map(|n| n.name.as_str()).collect();
    assert_eq!(at_fault, ["h1", "h3"]);
    assert_eq!(found.nodes[0].data_path, Some(PathCount { open: 1, tried: 2 }));
    for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        fixture.block(from, to);
    }
    assert_eq!(fixture.faults().len(), 1);
    assert!(fixture.faults()[0].starts_with("no node receives overlay network traffic from any other: open 4789/udp"));
}

#[test]
fn encrypted_port_is_checked_separately() {
    let mut fixture = Fixture::new();
    fixture.report(2).encrypted = Some(BTreeSet::new());
    assert_eq!(
        fixture.faults(),
        ["h2 receives no encrypted network traffic from any node: open 4790/udp on h2 for all nodes"]
    );
    // Nodes of an earlier release, and nodes without kernel support, do not probe this port.
    for n in 1..=3 {
        fixture.report(n).encrypted = None;
    }
    assert_eq!(fixture.faults(), Vec::<String>::new());
}

#[test]
fn gossip_control_and_clock_faults_are_reported() {
    let mut fixture = Fixture::new();
    let manager = fixture.ids[0].clone();
    fixture.report(2).gossip.as_mut().expect("the node gossips").clear();
    for n in [2, 3] {
        fixture.report(n).control.insert(manager.clone(), Some("no answer".into()));
    }
    fixture.responses.get_mut(&fixture.ids[2]).expect("the node responded").ahead_ms = -90_000;
    assert_eq!(
        fixture.faults(),
        [
            "no node can reach the control port of h1, 10.0.0.1:2377/tcp (no answer): check that its daemon is running \
             and the port is open to all nodes",
            "h2 receives no gossip from any node: open 7946/udp on h2 for all nodes",
            "the clock of h3 is 90 s behind the other nodes: synchronize it with NTP, because certificates and logs depend on it",
        ]
    );
    // A node that does not take part in gossip neither sends nor receives gossip packets. This is not a fault.
    let mut fixture = Fixture::new();
    fixture.report(2).gossip = None;
    let others = fixture.ids[1].clone();
    for n in [1, 3] {
        fixture.report(n).gossip.as_mut().expect("the node gossips").remove(&others);
    }
    assert_eq!(fixture.faults(), Vec::<String>::new());
}

#[test]
fn mtu_mismatch_is_reported() {
    let mut fixture = Fixture::new();
    let h2 = fixture.ids[1].clone();
    for n in [1, 3] {
        let DataPathReport::Probed { from, .. } = &mut fixture.report(n).data_path else { panic!("not probed") };
        from.insert(h2.clone(), 1400);
    }
    let DataPathReport::Probed { mtu, from, .. } = &mut fixture.report(2).data_path else { panic!("not probed") };
    *mtu = 1400;
    from.values_mut().for_each(|length| *length = 1400);
    let line = "packets of 1500 bytes from h1 and h3 do not arrive intact at h2, but packets of 1400 bytes do: use the same MTU on all links between them, or create networks with --opt com.docker.network.driver.mtu=1350";
    assert_eq!(fixture.faults(), [line]);
    let found = diagnose(&fixture.state, &fixture.check, &fixture.responses);
    assert!(found.nodes.iter().all(|n| n.mtu == Some(1350)));
}

#[test]
fn mtu_never_exceeds_that_of_the_sending_link() {
    let mut fixture = Fixture::new();
    for n in 1..=3 {
        let DataPathReport::Probed { mtu, from, .. } = &mut fixture.report(n).data_path else { panic!("not probed") };
        *mtu = 1420;
        from.values_mut().for_each(|length| *length = 2722);
    }
    assert_eq!(fixture.row("h1").mtu, Some(1370));
}

#[test]
fn failed_probes_report_their_cause() {
    let mut fixture = Fixture::new();
    let failed = |failure| ProbeResponse { report: Err(failure), ahead_ms: 0 };
    fixture.responses.insert(fixture.ids[2].clone(), failed(ProbeFailure::NoAnswer("silent".into())));
    assert!(fixture.faults()[0].starts_with("h3 could not be checked (silent): check that its daemon is running"));
    fixture.responses.insert(fixture.ids[2].clone(), failed(ProbeFailure::Failed("upgrade it".into())));
    fixture.report(2).data_path = DataPathReport::Unavailable("no nft".into());
    assert_eq!(
        fixture.faults(),
        ["h3 could not be checked: upgrade it", "h2 cannot use swarm networks: no nft",],
        "the peers of a failed node are not reported as faulty"
    );
    let mut fixture = Fixture::new();
    let DataPathReport::Probed { error: trouble, .. } = &mut fixture.report(3).data_path else { panic!("not probed") };
    *trouble = Some("cannot make a tunnel: file exists".into());
    let line = "failed to configure networks in the kernel of h3: cannot make a tunnel: file exists";
    assert_eq!(fixture.faults(), [line]);
}

// Promise: network-check
#[test]
fn probe_plan_depends_on_named_nodes() {
    let nodes: Vec<Node> = (1..=150).map(|n| member(&format!("n{n}"), "10.0.0.9", n > 147)).collect();
    let named = |n: usize| nodes[n - 1].id.clone();
    let mut down = member("down", "10.0.0.8", false);
    down.status = NodeStatus { state: NodeState::Down, message: "heartbeat failure".into(), ..down.status };
    let objects = nodes.iter().cloned().chain([down.clone()]).map(Object::from);
    let state = state(objects.chain([Object::from(Cluster { data_path_port: 4790, ..cluster() })]));
    let plan = |about: &[NodeId]| plan_probes(&state, &about.iter().cloned().collect(), "x");

    let all = plan(&[]);
    assert_eq!((all.requests.len() + all.unavailable.len(), all.skipped), (ProbeRequest::PEERS_MAX, 51));
    assert!([148, 149, 150].iter().all(|n| all.requests.contains_key(&named(*n))), "managers come first");

    let one = plan(&[named(1)]);
    assert_eq!(one.requests[&named(1)].peers.len(), one.requests.len() - 1);
    let other = &one.requests[&named(150)];
    assert_eq!((other.peers.len(), &other.peers[0].node, other.data_path_port), (1, &named(1), 4790));

    let some = plan(&[named(1), named(2), down.id.clone()]);
    assert_eq!((some.requests.len(), some.skipped), (2, 0));
    assert_eq!(some.unavailable, BTreeMap::from([(down.id.clone(), "down (heartbeat failure)".to_owned())]));
    let peer =
        ProbePeer { node: named(2), addr: "10.0.0.9".parse().ok(), control: None, data_path: "10.0.0.9".parse().ok() };
    assert_eq!(some.requests[&named(1)].peers, [peer]);
}

const TWO_ROUTERS: [(&str, &str); 2] = [("198.51.100.2", "192.168.1.2"), ("198.51.100.3", "192.168.1.3")];

// Promise: nat-check
#[test]
fn workers_behind_nat_need_the_policy() {
    let fixture = Fixture::behind_nat(EncryptionStage::Off, TWO_ROUTERS);
    let reason =
        "only encrypted traffic passes the NAT between them; run `swarmlite swarm update --policy encryption=all`";
    let lines = ["h1 cannot connect to h2 and h3", "h2 cannot connect to h3"].map(|pairs| format!("{pairs}: {reason}"));
    assert_eq!(fixture.faults(), lines);
    let manager = fixture.row("h1");
    assert_eq!((manager.data_path, manager.mtu), (Some(PathCount { open: 0, tried: 2 }), None));
}

// Promise: nat-check
#[test]
fn encrypted_paths_decide_which_pairs_connect() {
    let mut fixture = Fixture::behind_nat(EncryptionStage::Sending, TWO_ROUTERS);
    let faults = fixture.faults();
    assert_eq!(faults.len(), 1, "{faults:?}");
    assert!(faults[0].starts_with("h2 cannot connect to h3: they are behind different NAT routers; "), "{faults:?}");
    let (h1, h3) = (fixture.row("h1"), fixture.row("h3"));
    assert_eq!((h1.data_path, h1.path_mtu, h1.is_at_fault), (Some(PathCount { open: 2, tried: 2 }), Some(1280), false));
    assert_eq!((h3.data_path, h3.path_mtu), (Some(PathCount { open: 1, tried: 2 }), Some(1500)));
    assert_eq!((h3.gossip, h3.is_behind_nat), (None, true));

    fixture.connect(2, 3, 1500);
    assert_eq!(fixture.faults(), Vec::<String>::new());
    fixture.report(1).paths = Some(BTreeMap::new());
    assert!(
        fixture.faults()[0].starts_with("h1 cannot connect to h2 and h3: encrypted packets get no reply; open 4790")
    );
    // A node of an earlier release reports no paths.
    fixture.report(1).paths = None;
    assert!(fixture.faults()[0].starts_with("h1 did not test its encrypted paths: upgrade it"));
    assert_eq!((fixture.faults().len(), fixture.row("h1").data_path), (1, None));
}

// Promise: encryption-switch
#[test]
fn only_paths_that_the_switch_would_break_prevent_it() {
    let faults = |fixture: &Fixture| encryption_faults(&fixture.state, &fixture.check, &fixture.responses);
    let mut lan = Fixture::new();
    assert!(plan_encryption_probes(&lan.state, &BTreeSet::new(), "x").requests.values().all(|r| r.encrypted));
    let mut nat = Fixture::behind_nat(EncryptionStage::Off, TWO_ROUTERS);
    for n in 1..=3 {
        let (all, workers) = (lan.ids.iter().cloned().collect(), nat.ids[1..].iter().cloned().collect());
        lan.report(n).encrypted = Some(all);
        nat.report(n).encrypted = Some(if n == 1 { workers } else { BTreeSet::new() });
    }
    for mut fixture in [lan, nat] {
        assert_eq!(faults(&fixture), Vec::<String>::new());
        fixture.report(1).encrypted = Some(BTreeSet::new());
        let found = faults(&fixture);
        assert!(found.len() == 1 && found[0].contains("open 4790/udp"), "{found:?}");
    }
}

// Promise: nat-address
#[test]
fn shared_addresses_are_explained() {
    for (second, reason) in [
        (("198.51.100.3", "192.168.1.2"), "they have the same data path address"),
        (("198.51.100.2", "192.168.1.3"), "they share a public address"),
    ] {
        let faults = Fixture::behind_nat(EncryptionStage::Required, [TWO_ROUTERS[0], second]).faults();
        assert!(faults[0].starts_with(&format!("h2 cannot connect to h3: {reason}")), "{faults:?}");
    }
}

// Promise: nat-check
#[test]
fn trace_names_only_the_pairs_between_its_ends() {
    use crate::why::{ConnectionTrace, TraceStage, TraceStep};
    let mut fixture = Fixture::behind_nat(EncryptionStage::Required, TWO_ROUTERS);
    let traced = |fixture: &Fixture, from: &[usize], to: &[usize]| {
        let ends = [from, to].map(|nodes| nodes.iter().map(|n| fixture.ids[n - 1].clone()).collect::<BTreeSet<_>>());
        let steps = vec![TraceStep { part: TraceStage::Nodes, is_ok: true, line: "untested".into() }];
        let mut trace =
            ConnectionTrace { from: "web".into(), to: "db".into(), steps, end: String::new(), is_open: true, ends };
        assert!(trace.plan_probes(&fixture.state, "x").is_some());
        trace.apply_probes(&fixture.state, &fixture.check, &fixture.responses);
        (trace.is_open, trace.steps.remove(0).line, trace.end)
    };
    let (is_open, line, _) = traced(&fixture, &[1], &[2, 3]);
    assert!(is_open && line.ends_with("over 4790/udp, tested with a path MTU of 1280"), "{line}");
    let (is_open, line, end) = traced(&fixture, &[2], &[3]);
    assert!(!is_open && line.starts_with("h2 cannot connect to h3: they are behind different"), "{line}");
    assert!(end.starts_with("the connection fails"), "{end}");
    assert!(traced(&fixture, &[2], &[2, 3]).2.starts_with("some connections fail"));
    fixture.report(3).paths = None;
    assert_eq!(traced(&fixture, &[1], &[2, 3]).1, "untested");
}
