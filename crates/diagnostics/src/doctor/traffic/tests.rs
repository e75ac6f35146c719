//! Tests the choice of the test connections, and the findings for their outcomes.

use super::TrafficRound;
use crate::doctor::tests::{Fixture, NOW};
use crate::why::connectivity::ProbeResponse;
use model::TrafficOutcome::{self, Answered, Elsewhere, Failed, NotSent, Refused};
use model::TrafficProbe::{self, Listener, PeerPort, Port, Proxy};
use model::testing::{network, port, service, task};
use model::{Attachment, PortConfig, ProbeReport, ProbeRequest, Protocol};

/// Returns a swarm with a task of `web` on h1. All nodes run the proxy.
fn swarm(size: usize, ports: Vec<PortConfig>) -> Fixture {
    let (mut fixture, mut web, mut ingress, mut task) =
        (Fixture::new(size), service("web"), network("ingress"), task());
    (ingress.spec.ingress, web.endpoint.ports, web.spec.has_traefik_routes) = (true, ports, true);
    for (key, value) in [
        ("traefik.enable", "true"),
        ("traefik.http.routers.web.rule", "Host(`web.example.org`)"),
        ("traefik.http.services.web.loadbalancer.server.port", "80"),
    ] {
        web.spec.labels.insert(key.into(), value.into());
    }
    let addresses = vec!["10.0.1.5/24".parse().unwrap()];
    task.attachments.push(Attachment { network: ingress.id.clone(), addresses, aliases: Vec::new() });
    fixture.cluster.spec.policy.route_nodes = Some(Vec::new());
    fixture.services.push(web);
    fixture.others = vec![ingress.into(), task.into()];
    fixture
}

/// Adds a round in which the `affected` connections have this outcome, and returns the findings about traffic.
fn run(fixture: &mut Fixture, affected: fn(&TrafficProbe) -> bool, outcome: Option<TrafficOutcome>) -> String {
    let mut round = TrafficRound::new(&fixture.snapshot(), &fixture.evidence, NOW);
    for (node, request) in &round.plan.requests {
        assert!(request.traffic.len() <= ProbeRequest::TRAFFIC_MAX);
        let result = |probe| if affected(probe) { outcome.clone() } else { Some(Answered) };
        let report = ProbeReport { traffic: request.traffic.iter().filter_map(result).collect(), ..Default::default() };
        round.responses.insert(node.clone(), ProbeResponse { report: Ok(report), ahead_ms: 0 });
    }
    fixture.evidence.traffic.push(round);
    let mut lines = fixture.summary();
    lines.retain(|line| line.contains("-traffic"));
    lines.sort();
    lines.join(", ")
}

fn lost() -> Option<TrafficOutcome> {
    Some(Failed("no answer".into()))
}

#[test]
fn each_broken_leg_is_reported() {
    let found = |affected: fn(&TrafficProbe) -> bool, outcome| run(&mut swarm(1, vec![port(8080)]), affected, outcome);
    assert_eq!(found(|_| false, None), "");
    assert_eq!(found(|probe| matches!(probe, Port(_)), lost()), "problem port-traffic h1");
    assert_eq!(found(|probe| matches!(probe, Port(_)), Some(Refused)), "problem port-traffic h1");
    assert_eq!(found(|probe| matches!(probe, TrafficProbe::Task(_)), lost()), "problem route-traffic h1");
    assert_eq!(found(|probe| matches!(probe, Proxy { .. }), lost()), "problem route-traffic h1");
    assert_eq!(found(|probe| matches!(probe, Proxy { is_external: true, .. }), lost()), "advice route-traffic h1");
    let from_peers = run(&mut swarm(2, vec![port(8080)]), |probe| matches!(probe, PeerPort(_)), lost());
    assert_eq!(from_peers, "advice port-traffic h1, advice port-traffic h2");
    let mut routed = swarm(2, Vec::new());
    routed.nodes[0].description.as_mut().unwrap().proxy_ports = Some([80, 443]);
    assert_eq!(run(&mut routed, |probe| matches!(probe, PeerPort(_)), lost()), "advice route-traffic h1");
}

#[test]
fn missing_evidence_is_neither_a_problem_nor_a_success() {
    let found = |affected: fn(&TrafficProbe) -> bool, outcome| run(&mut swarm(1, vec![port(8080)]), affected, outcome);
    let port_unknown = "not-checked port-traffic";
    assert_eq!(found(|probe| matches!(probe, Port(_) | Listener(_)), Some(Refused)), port_unknown);
    assert_eq!(found(|probe| matches!(probe, Port(_)), Some(Elsewhere)), port_unknown);
    assert_eq!(found(|probe| matches!(probe, Port(_)), Some(NotSent("no client".into()))), port_unknown);
    assert_eq!(found(|_| true, None), "not-checked port-traffic, not-checked route-traffic", "an earlier release");
    let untestable = vec![
        PortConfig { protocol: Protocol::Udp, ..port(53) },
        PortConfig { allow_from: vec!["192.0.2.0/24".parse().unwrap()], ..port(5432) },
        PortConfig { host_ips: vec!["::1".parse().unwrap()], ..port(8080) },
    ];
    assert_eq!(run(&mut swarm(1, untestable), |probe| matches!(probe, Port(_)), lost()), port_unknown);
    let mut without_task = swarm(1, vec![port(8080)]);
    without_task.others.pop();
    assert_eq!(run(&mut without_task, |probe| !matches!(probe, Proxy { .. }), lost()), "not-checked route-traffic");
}

#[test]
fn second_round_clears_a_passing_failure() {
    let mut fixture = swarm(3, (8000..9000).map(port).collect());
    run(&mut fixture, |_| true, lost());
    assert!(fixture.evidence.traffic[0].has_failures());
    assert_eq!(run(&mut fixture, |_| false, None), "");
}
