//! Finds the `DOCKER-USER` rules that match different packets after a migration.
//!
//! Docker's routing mesh forwards a packet to an address on `docker_gwbridge`, and keeps its published port. Swarmlite
//! forwards it to the task's address and target port, through another interface.

use crate::{DockerSwarm, Inventory};
use docker_api::PortConfig;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// The bridge through which Docker's routing mesh forwards packets.
pub const GATEWAY_BRIDGE: &str = "docker_gwbridge";

/// Returns a line for each rule of a node whose effect changes, with a remedy.
pub(crate) fn changed_rules(swarm: &DockerSwarm, host: &str, inventory: &Inventory) -> Vec<String> {
    let ports: Vec<(&str, &PortConfig)> = swarm.ingress_ports().collect();
    if ports.is_empty() {
        return Vec::new();
    }
    let Some(table) = &inventory.firewall else {
        return vec![format!(
            "cannot read the DOCKER-USER rules of {host}: check them with `iptables -S` on that node"
        )];
    };
    let ingress = swarm.networks.iter().filter(|network| network.ingress).flat_map(|network| &network.ipam.config);
    let ingress: Vec<IpNet> = ingress.filter_map(|config| config.subnet.parse().ok()).collect();
    let bridge: Vec<IpNet> = inventory.gateway_subnets.iter().filter_map(|subnet| subnet.parse().ok()).collect();
    let overlaps = |subnets: &[IpNet], net: IpNet| subnets.iter().any(|own| own.contains(&net) || net.contains(own));
    let mut lines = Vec::new();
    for rule in reachable_rules(table) {
        let mut report = |text: String| lines.push(format!("the DOCKER-USER rule `{rule}` on {host} {text}"));
        let is_listed = |port: u32| values(rule, &["--dport", "--dports", "--ports"]).any(|list| contains(list, port));
        let is_source = |port: u32| values(rule, &["--sport", "--sports"]).any(|list| contains(list, port));
        let has_protocol =
            |port: &PortConfig| values(rule, &["-p"]).all(|name| (name == port.protocol) != rule.contains(" ! -p "));
        let differs = |port: &PortConfig| {
            let (published, target) = (port.published_port, port.target_port);
            is_listed(published) != is_listed(target) || is_source(published) != is_source(target)
        };
        if let Some((service, port)) = ports.iter().find(|(_, port)| has_protocol(port) && differs(port)) {
            let (published, target) = (port.published_port, port.target_port);
            report(format!(
                "will see port {target} instead of the published port {published} of service {service}, which can \
                 open a blocked port or block an open one: match published ports with `-m conntrack --ctorigdstport \
                 PORT` instead"
            ));
        } else if values(rule, &["-i", "-o"]).any(is_gateway_bridge)
            || values(rule, &["-s", "-d"])
                .filter_map(|net| net.parse().ok())
                .any(|net| overlaps(&bridge, net) && !overlaps(&ingress, net))
        {
            report(format!(
                "will no longer match the traffic of tasks with published ports, which does not pass through \
                 {GATEWAY_BRIDGE}: add the same rule for the interfaces `slwm+`"
            ));
        }
    }
    lines
}

/// Returns true if the interface of a rule matches Docker's bridge, but not all interfaces. A trailing `+` is a wildcard.
fn is_gateway_bridge(interface: &str) -> bool {
    let prefix = interface.strip_suffix('+').filter(|prefix| !prefix.is_empty());
    interface == GATEWAY_BRIDGE || prefix.is_some_and(|prefix| GATEWAY_BRIDGE.starts_with(prefix))
}

/// Returns the rules of `DOCKER-USER` and of the chains that it leads to. `table` is the output of `iptables -S`.
fn reachable_rules(table: &str) -> Vec<&str> {
    let mut chains: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for rule in table.lines() {
        if let Some(chain) = rule.strip_prefix("-A ").and_then(|rest| rest.split(' ').next()) {
            chains.entry(chain).or_default().push(rule);
        }
    }
    let (mut pending, mut rules) = (BTreeSet::from(["DOCKER-USER"]), Vec::new());
    while let Some(chain) = pending.pop_first() {
        for rule in chains.remove(chain).unwrap_or_default() {
            pending.extend(values(rule, &["-j", "-g"]));
            rules.push(rule);
        }
    }
    rules
}

/// Returns the values of these options in a rule. Quoted text, such as a comment, is skipped.
fn values<'a>(rule: &'a str, options: &[&str]) -> impl Iterator<Item = &'a str> + use<'a> {
    let words: Vec<&str> = rule.split('"').step_by(2).flat_map(str::split_whitespace).collect();
    Vec::from_iter(words.windows(2).filter(|pair| options.contains(&pair[0])).map(|pair| pair[1])).into_iter()
}

/// Returns whether a list such as `80,8000:8010` contains the port.
fn contains(list: &str, port: u32) -> bool {
    list.split(',').any(|range| {
        let (first, last) = range.split_once(':').unwrap_or((range, range));
        first.parse().is_ok_and(|first: u32| first <= port) && last.parse().is_ok_and(|last: u32| port <= last)
    })
}
