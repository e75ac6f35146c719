//! The checks of ufw and firewalld: the swarm's ports, the proxy's ports, and published ports that bypass them.

use super::finding::{Finding, MissingRules, Severity};
use super::hosts::RETRY;
use super::{Case, NAMED_MAX, uses_tls};
use crate::why::format::join_list;
use control::volume_location::node_name;
use model::{Availability, DataPathReport, HostFirewall, Node, NodeState, Opening, PortConfig, Protocol, SystemFacts};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

type Rules = BTreeSet<(u16, Protocol, Option<IpAddr>)>;

pub(super) fn findings(case: &Case<'_>) -> Vec<Finding> {
    let (mut all, mut protected) = (Vec::new(), Vec::new());
    for node in case.snapshot.nodes() {
        let (Some(system), name) = (case.system(node), node_name(case.snapshot, &node.id)) else { continue };
        match &system.firewall {
            Ok(Some(firewall)) => {
                all.extend(swarm_ports(case, node, system, firewall));
                all.extend(route_ports(case, node, system, firewall));
                protected.push(name.to_owned());
            }
            Ok(None) => {}
            Err(reason) => {
                let message = format!("the firewall of {name} is unknown: {reason}");
                all.push(Severity::NotChecked.finding("firewall", name, &message, RETRY));
            }
        }
    }
    all.extend(published_ports(case, &protected));
    all
}

fn port_name(port: u16, protocol: Protocol) -> String {
    format!("{port}/{}", protocol.as_str())
}

fn list_ports(rules: &Rules) -> String {
    let mut ports: Vec<String> = rules.iter().map(|(port, protocol, _)| port_name(*port, *protocol)).collect();
    ports.dedup();
    join_list(&ports, "and", NAMED_MAX)
}

/// Reports the ports that no rule opens for another node. A probe that arrived overrides the rules, because the peer
/// may connect from another address, or through a rule that the node does not understand.
fn swarm_ports(case: &Case<'_>, node: &Node, system: &SystemFacts, firewall: &HostFirewall) -> Option<Finding> {
    let (snapshot, evidence) = (case.snapshot, case.evidence);
    let report_of = |node: &Node| evidence.probes.get(&node.id).and_then(|response| response.report.as_ref().ok());
    let (own, data_port) = (report_of(node), snapshot.cluster()?.data_path_port);
    let control = node.manager.as_ref().and_then(|manager| manager.addr.parse::<SocketAddr>().ok());
    let peers = evidence.plan.requests.keys().chain(evidence.plan.unavailable.keys()).filter(|id| **id != node.id);
    let (mut rules, mut blocked) = (Rules::new(), Vec::new());
    for peer in peers.filter_map(|id| snapshot.node(id)) {
        let (theirs, addr) = (report_of(peer), peer.status.addr.parse::<IpAddr>().ok());
        let mut untested = Vec::new();
        if theirs.is_none_or(|report| report.control.get(&node.id) != Some(&None)) {
            untested.extend(control.map(|control| (control.port(), Protocol::Tcp, addr)));
        }
        // The UDP ports matter only while the peer is ready.
        if peer.status.state == NodeState::Ready {
            let has_nat = [own, theirs].into_iter().flatten().any(|report| report.is_behind_nat);
            let gossips = !has_nat && [own, theirs].into_iter().flatten().all(|report| report.gossip.is_some());
            if gossips && !own.and_then(|report| report.gossip.as_ref()).is_some_and(|from| from.contains(&peer.id)) {
                untested.push((system.gossip_port, Protocol::Udp, addr));
            }
            let data_path = own.map(|report| &report.data_path);
            let arrived = matches!(data_path, Some(DataPathReport::Probed { from, .. }) if from.contains_key(&peer.id));
            if let Some(paths) = own.and_then(|report| report.paths.as_ref()) {
                // All traffic is encrypted. A node behind NAT receives only replies, which need no rule.
                if !paths.contains_key(&peer.id) && !own.is_some_and(|report| report.is_behind_nat) {
                    let source = if has_nat { addr } else { peer.data_path() };
                    untested.push((model::encrypted_port(data_port), Protocol::Udp, source));
                }
            } else if !has_nat {
                if !arrived {
                    untested.push((data_port, Protocol::Udp, peer.data_path()));
                }
                // This port is probed only if a network is encrypted. Otherwise open it along with the data path.
                if !own.and_then(|report| report.encrypted.as_ref()).map_or(arrived, |from| from.contains(&peer.id)) {
                    untested.push((model::encrypted_port(data_port), Protocol::Udp, peer.data_path()));
                }
            }
        } else if peer.spec.availability == Availability::Drain {
            continue;
        }
        untested.retain(|&(port, protocol, source)| {
            let admits = |opening: &Opening, ip: IpAddr| opening.source.is_none_or(|net| net.contains(&ip));
            source.is_some_and(|ip| !firewall.openings.iter().any(|own| own.covers(protocol, port) && admits(own, ip)))
        });
        if !untested.is_empty() {
            rules.extend(untested);
            blocked.push(node_name(snapshot, &peer.id).to_owned());
        }
    }
    if rules.is_empty() {
        return None;
    }
    let (name, kind, peers) = (node_name(snapshot, &node.id), firewall.kind, join_list(&blocked, "and", NAMED_MAX));
    let message = format!("{} on {name} blocks the swarm's ports for {peers}: {}", kind.as_str(), list_ports(&rules));
    let finding = Severity::Problem.finding("firewall", name, &message, &format!("Run as root on {name}:"));
    Some(Finding { firewall: Some(MissingRules { kind, zone: firewall.swarm_zone.clone(), rules }), ..finding })
}

/// Reports the proxy's ports that are closed to all clients. That is a problem only if a route needs the port.
fn route_ports(case: &Case<'_>, node: &Node, system: &SystemFacts, firewall: &HostFirewall) -> Option<Finding> {
    let openings = |port: u16| firewall.openings.iter().filter(move |opening| opening.covers(Protocol::Tcp, port));
    // A rule that opens all ports to some addresses is normally meant for the nodes or for an administrator.
    let is_closed = |port: u16| openings(port).all(|opening| opening.ports.is_none() && opening.source.is_some());
    // Unless such a rule names a single node, it may also admit a load balancer.
    let is_for_node = |opening: &Opening| {
        let single = opening.source.filter(|net| net.prefix_len() == net.max_prefix_len());
        single.is_some_and(|net| is_node(case, net.addr()))
    };
    let closed = system.proxy_ports.into_iter().filter(|port| is_closed(*port));
    let rules: Rules = closed.map(|port| (port, Protocol::Tcp, None)).collect();
    if rules.is_empty() || !case.runs_proxy(node) {
        return None;
    }
    let mut needed = case.routes.iter().map(|route| system.proxy_ports[usize::from(uses_tls(route))]);
    let is_problem = needed.any(|port| is_closed(port) && openings(port).all(is_for_node));
    let (name, kind) = (node_name(case.snapshot, &node.id), firewall.kind);
    let message = format!("{} on {name} blocks the ports of routes: {}", kind.as_str(), list_ports(&rules));
    let remedy = format!("If clients should reach {name}, run as root on it:");
    let finding = Severity::problem_if(is_problem).finding("firewall-routes", name, &message, &remedy);
    Some(Finding { firewall: Some(MissingRules { kind, zone: firewall.public_zone.clone(), rules }), ..finding })
}

fn is_node(case: &Case<'_>, ip: IpAddr) -> bool {
    case.snapshot.nodes().any(|node| node.data_path() == Some(ip) || node.status.addr.parse::<IpAddr>() == Ok(ip))
}

/// Reports the published ports that are open to everyone, although the nodes in `protected` have a firewall.
fn published_ports(case: &Case<'_>, protected: &[String]) -> Option<Finding> {
    let is_public = |port: &&PortConfig| {
        port.published_port != 0
            && port.allow_from.is_empty()
            && (port.host_ips.is_empty() || port.host_ips.iter().any(IpAddr::is_unspecified))
    };
    let mut ports = BTreeSet::new();
    for service in case.snapshot.services() {
        let specified = service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        for port in service.endpoint.ports.iter().chain(specified).filter(is_public) {
            ports.insert(format!("{} ({})", port_name(port.published_port, port.protocol), service.spec.name));
        }
    }
    if ports.is_empty() || protected.is_empty() {
        return None;
    }
    let ports = join_list(&ports.into_iter().collect::<Vec<_>>(), "and", NAMED_MAX);
    let message = format!("published ports bypass the firewall of {}: {ports}", join_list(protected, "and", NAMED_MAX));
    let remedy = "If a port is not meant for everyone, stop publishing it, or restrict it with the service label \
                  `swarmlite.publish.allow-from=PORT=CIDR`. The label requires ingress mode.";
    Some(Severity::Advice.finding("published-ports", "", &message, remedy))
}
