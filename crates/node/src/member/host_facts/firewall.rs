//! Finds the incoming traffic that ufw or firewalld accepts, in the output of `iptables -S` and `nft list table`.
//!
//! The search follows the jumps from the input chain to the rules that accept. A rule that names ports always counts.
//! A rule for all ports counts only if its other conditions are understood, because every firewall has such rules for
//! loopback traffic and established connections.

use model::{FirewallKind, HostFirewall, Opening, Protocol};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The maximum number of rules that a search visits.
const STEPS_MAX: usize = 100_000;
/// The maximum number of openings in a report.
const OPENINGS_MAX: usize = 2000;
const ACCEPT: &str = "ACCEPT";

/// The conditions of a rule, including those of the jumps that lead to it.
#[derive(Clone, Default)]
struct Conditions {
    /// The protocol and the source.
    opening: Opening,
    /// The port ranges, or none for all ports.
    ports: Vec<(u16, u16)>,
    /// Whether there are other conditions.
    is_partial: bool,
}

/// The words of each chain's rules.
type Chains<'a> = BTreeMap<&'a str, Vec<Vec<&'a str>>>;

/// Reads ufw's rules, or those of firewalld's iptables backend. `uplink` is the interface with the default route, and
/// `interface` has the node's advertised address.
pub(super) fn from_iptables(
    listing: &str,
    uplink: Option<&str>,
    interface: Option<&str>,
) -> Result<Option<HostFirewall>, String> {
    let has = |wanted: &str| listing.lines().any(|line| line == wanted);
    // A disabled ufw leaves its chains behind, but empties them.
    let kind = if has("-A ufw-before-input -j ufw-user-input") || has("-A ufw6-before-input -j ufw6-user-input") {
        FirewallKind::Ufw
    } else if has("-N INPUT_ZONES") || has("-N INPUT_POLICIES") {
        // The second chain replaces the first in firewalld 2.
        FirewallKind::Firewalld
    } else {
        return Ok(None);
    };
    let mut chains = Chains::new();
    for (chain, rule) in listing.lines().filter_map(|line| line.strip_prefix("-A ")?.split_once(' ')) {
        chains.entry(chain).or_default().push(text::firewall_words(rule));
    }
    let allows_all = kind == FirewallKind::Ufw && has("-P INPUT ACCEPT");
    let openings = if allows_all { vec![Opening::default()] } else { find_openings(&chains, "INPUT", uplink)? };
    let zone_of = |interface: &str| {
        chains.values().flatten().find_map(|rule| match rule[..] {
            // The chains of policies and zones have the same prefix. Only one policy exists by default.
            ["-i", name, "-j" | "-g", target] if name == interface => {
                target.strip_prefix("IN_").filter(|zone| *zone != "allow-host-ipv6").map(str::to_owned)
            }
            _ => None,
        })
    };
    let (swarm_zone, public_zone) = (interface.or(uplink).and_then(zone_of), uplink.and_then(zone_of));
    Ok(Some(HostFirewall { kind, openings, swarm_zone, public_zone }))
}

/// Adds the swarm's `ports` that are open in `for_nodes`, the same firewall as other nodes see it. They may use another
/// interface or address family than clients, so its other openings say nothing about the proxy's ports.
pub(super) fn add_swarm_openings(firewall: &mut HostFirewall, for_nodes: &HostFirewall, ports: &[(Protocol, u16)]) {
    let known: BTreeSet<Opening> = firewall.openings.iter().copied().collect();
    for opening in for_nodes.openings.iter().filter(|opening| !known.contains(*opening)) {
        for &(protocol, port) in ports.iter().filter(|(protocol, port)| opening.covers(*protocol, *port)) {
            firewall.openings.push(Opening { protocol: Some(protocol), ports: Some((port, port)), ..*opening });
        }
    }
    firewall.openings.truncate(OPENINGS_MAX);
}

/// Reads firewalld's nftables table. `interface` has the node's advertised address.
pub(super) fn from_nftables(
    listing: &str,
    uplink: Option<&str>,
    interface: Option<&str>,
) -> Result<Option<HostFirewall>, String> {
    let (mut chains, mut chain) = (Chains::new(), "");
    for line in listing.lines().map(str::trim) {
        match line.strip_prefix("chain ") {
            Some(rest) => chain = rest.trim_end_matches([' ', '{']),
            None if line == "}" => chain = "",
            None => chains.entry(chain).or_default().push(text::firewall_words(line)),
        }
    }
    if !chains.contains_key("filter_INPUT") {
        return Ok(None);
    }
    let zone_of = |interface: &str| {
        chains.values().flatten().find_map(|rule| match rule[..] {
            ["iifname", name, "jump" | "goto", target] if name == interface => {
                target.strip_prefix("filter_IN_").filter(|zone| !zone.starts_with("policy_")).map(str::to_owned)
            }
            _ => None,
        })
    };
    Ok(Some(HostFirewall {
        kind: FirewallKind::Firewalld,
        openings: find_openings(&chains, "filter_INPUT", uplink)?,
        swarm_zone: interface.or(uplink).and_then(zone_of),
        public_zone: uplink.and_then(zone_of),
    }))
}

fn find_openings(chains: &Chains<'_>, input: &str, uplink: Option<&str>) -> Result<Vec<Opening>, String> {
    let (mut found, mut steps) = (BTreeSet::new(), 0);
    let mut pending = vec![(input, Conditions::default())];
    while let Some((chain, inherited)) = pending.pop() {
        for rule in chains.get(chain).into_iter().flatten() {
            steps += 1;
            if steps > STEPS_MAX || found.len() > OPENINGS_MAX {
                return Err("the firewall has too many rules".to_owned());
            }
            let mut own = inherited.clone();
            match own.add_rule(rule, uplink) {
                Some(ACCEPT) if own.ports.is_empty() => found.extend((!own.is_partial).then_some(own.opening)),
                Some(ACCEPT) => {
                    found.extend(own.ports.iter().map(|range| Opening { ports: Some(*range), ..own.opening }));
                }
                Some(target) => pending.push((target, own)),
                None => {}
            }
        }
    }
    Ok(found.into_iter().collect())
}

fn parse_protocol(name: &str) -> Option<Protocol> {
    match name {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        "sctp" => Some(Protocol::Sctp),
        _ => None,
    }
}

/// Parses a port or a range, such as `80`, `4789-4790` or `4789:4790`.
fn parse_ports(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once(['-', ':']).unwrap_or((text, text));
    Some((first.trim().parse().ok()?, last.trim().parse().ok()?))
}

impl Conditions {
    /// Adds the conditions of a rule in either syntax, and returns its target.
    fn add_rule<'a>(&mut self, rule: &[&'a str], uplink: Option<&str>) -> Option<&'a str> {
        let mut words = rule.iter().copied();
        loop {
            let is_understood = match words.next()? {
                "-j" | "-g" | "jump" | "goto" => return words.next(),
                "accept" => return Some(ACCEPT),
                word @ ("-p" | "tcp" | "udp" | "sctp") => {
                    self.opening.protocol = parse_protocol(if word == "-p" { words.next()? } else { word });
                    self.opening.protocol.is_some()
                }
                "--dport" | "--dports" | "dport" => {
                    self.ports = words.next()?.split(',').filter_map(parse_ports).collect();
                    !self.ports.is_empty()
                }
                "-s" | "saddr" => {
                    let text = words.next()?;
                    self.opening.source = text.parse::<IpAddr>().ok().map(Into::into).or_else(|| text.parse().ok());
                    self.opening.source.is_some()
                }
                "-i" | "iifname" => Some(words.next()?) == uplink,
                "--ctstate" | "state" => words.next()?.split(',').any(|state| state.trim().eq_ignore_ascii_case("new")),
                "-m" | "--comment" => words.next().is_some(),
                "ip" | "ip6" | "ct" => true,
                // Skip the negated option and its value.
                "!" => {
                    words.nth(1)?;
                    false
                }
                _ => false,
            };
            self.is_partial |= !is_understood;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UFW: &str = r#"-P INPUT DROP
-A INPUT -j ufw-before-input
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -p icmp -m icmp --icmp-type 8 -j ACCEPT
-A ufw-before-input -j ufw-user-input
-A ufw-user-forward -p tcp -m tcp --dport 9000 -j ACCEPT
-A ufw-user-input -p tcp -m tcp --dport 22 -j ufw-user-limit-accept
-A ufw-user-input -p tcp -m multiport --dports 80,8000:8010 -m comment --comment "a -j DROP" -j ACCEPT
-A ufw-user-input -p tcp -m tcp --dport 443 -j DROP
-A ufw-user-input -s 10.0.0.2/32 -p udp -m udp --dport 7946 -j ACCEPT
-A ufw-user-input -s 10.1.0.0/16 -j ACCEPT
-A ufw-user-input -i wg0 -j ACCEPT
-A ufw-user-limit-accept -j ACCEPT
"#;

    const FIREWALLD: &str = r#"table inet firewalld {
    chain filter_INPUT {
        type filter hook input priority filter + 10; policy accept;
        ct state { established, related } accept
        ct status dnat accept
        iifname "lo" accept
        jump filter_INPUT_POLICIES
        reject with icmpx admin-prohibited
    }
    chain filter_INPUT_POLICIES {
        iifname "slwm*" jump filter_IN_trusted
        iifname "slwm*" accept
        iifname "eth0" jump filter_IN_policy_allow-host-ipv6
        iifname "eth0" jump filter_IN_public
        iifname "eth1" goto filter_IN_trusted
    }
    chain filter_IN_trusted {
        accept
    }
    chain filter_IN_public {
        jump filter_IN_public_allow
        meta l4proto { icmp, ipv6-icmp } accept
    }
    chain filter_IN_public_allow {
        tcp dport 22 ct state { new, untracked } accept
        ip saddr 10.0.0.2 udp dport 4789-4790 accept
    }
}
"#;

    fn opening(protocol: Protocol, ports: (u16, u16), source: &str) -> Opening {
        Opening { protocol: Some(protocol), ports: Some(ports), source: source.parse().ok() }
    }

    #[test]
    fn ufw_openings_follow_the_jumps() {
        let found = from_iptables(UFW, Some("eth0"), None).unwrap().unwrap();
        let expected = [
            Opening { source: "10.1.0.0/16".parse().ok(), ..Opening::default() },
            opening(Protocol::Tcp, (22, 22), ""),
            opening(Protocol::Tcp, (80, 80), ""),
            opening(Protocol::Tcp, (8000, 8010), ""),
            opening(Protocol::Udp, (7946, 7946), "10.0.0.2/32"),
        ];
        assert_eq!((found.kind, found.openings), (FirewallKind::Ufw, expected.to_vec()));
        let allowing = from_iptables(&UFW.replace("INPUT DROP", "INPUT ACCEPT"), None, None).unwrap().unwrap();
        assert_eq!(allowing.openings, [Opening::default()]);
        assert_eq!(from_iptables("-P INPUT ACCEPT\n-A INPUT -j ufw-before-input\n", None, None), Ok(None));
    }

    #[test]
    fn firewalld_openings_and_zones_depend_on_the_interface() {
        let found = from_nftables(FIREWALLD, Some("eth0"), Some("eth1")).unwrap().unwrap();
        let expected = [opening(Protocol::Tcp, (22, 22), ""), opening(Protocol::Udp, (4789, 4790), "10.0.0.2/32")];
        assert_eq!(found.openings, expected);
        assert_eq!((found.public_zone.as_deref(), found.swarm_zone.as_deref()), (Some("public"), Some("trusted")));
        let trusted = from_nftables(FIREWALLD, Some("eth1"), None).unwrap().unwrap();
        assert!(trusted.openings.contains(&Opening::default()));
        assert_eq!(from_nftables("table inet firewalld {\n}\n", None, None), Ok(None));
    }

    #[test]
    fn search_ends_on_a_loop() {
        let looping = format!("{UFW}-A ufw-user-input -j ufw-before-input\n");
        assert_eq!(from_iptables(&looping, None, None), Err("the firewall has too many rules".to_owned()));
    }

    /// Lists the openings as `PROTOCOL PORTS SOURCE`, without the parts that match everything.
    fn listed(firewall: &HostFirewall) -> String {
        let describe = |opening: &Opening| {
            let protocol = opening.protocol.map(|protocol| format!("{protocol:?}"));
            let ports = opening
                .ports
                .map(|(first, last)| if first == last { first.to_string() } else { format!("{first}-{last}") });
            [protocol, ports, opening.source.map(|net| net.to_string())]
                .into_iter()
                .flatten()
                .collect::<Vec<_>>()
                .join(" ")
        };
        firewall.openings.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn listing_of_a_real_ufw_is_understood() {
        let found = from_iptables(include_str!("listings/ufw-0.36.txt"), Some("eth0"), None).unwrap().unwrap();
        assert_eq!(
            listed(&found),
            "10.1.0.0/16, Tcp 22, Tcp 80, Tcp 443 198.51.100.0/24, Tcp 2222, Tcp 2377 10.0.0.2/32, \
             Tcp 8000-8010 198.51.100.0/24, Tcp 9100, Udp 68, Udp 1900, Udp 4789 10.0.0.2/32, Udp 5353, \
             Udp 7946 10.0.0.2/32, Udp 9100"
        );
    }

    #[test]
    fn listings_of_a_real_firewalld_are_understood_with_both_backends() {
        let (uplink, own) = (Some("eth0"), Some("eth1"));
        let nftables = from_nftables(include_str!("listings/firewalld-2.3.txt"), uplink, own).unwrap().unwrap();
        assert_eq!(
            listed(&nftables),
            "10.1.0.0/16, Tcp 22, Tcp 22 10.2.0.0/16, Tcp 80, Tcp 443, Tcp 2377 10.0.0.2/32, Udp 137, Udp 138, \
             Udp 546, Udp 546 10.2.0.0/16, Udp 4789 10.0.0.2/32, Udp 4789-4790, Udp 5353, Udp 7946 fd00::2/128"
        );
        let iptables =
            from_iptables(include_str!("listings/firewalld-2.3-iptables.txt"), uplink, own).unwrap().unwrap();
        assert_eq!(listed(&iptables), "Tcp 22, Tcp 22 10.2.0.0/16, Tcp 80, Udp 137, Udp 138, Udp 4789-4790, Udp 5353");
        for found in [nftables, iptables] {
            let zones = (found.swarm_zone.as_deref(), found.public_zone.as_deref());
            assert_eq!((found.kind, zones), (FirewallKind::Firewalld, (Some("internal"), None)));
        }
    }

    #[test]
    fn private_interface_and_ipv6_open_only_the_ports_of_the_swarm() {
        let read = |listing: &str, interface: &str| from_iptables(listing, Some(interface), None).unwrap().unwrap();
        let (ipv4, ipv6) = (include_str!("listings/ufw-0.36.txt"), include_str!("listings/ufw-0.36-ipv6.txt"));
        let public = read(ipv4, "eth0");
        for (for_nodes, added) in [
            (read(ipv4, "eth0"), ""),
            (read(ipv4, "wg0"), ", Tcp 2377, Udp 4789"),
            (read(ipv6, "eth0"), ", Udp 4789 fd00::2/128"),
        ] {
            let mut found = public.clone();
            add_swarm_openings(&mut found, &for_nodes, &[(Protocol::Tcp, 2377), (Protocol::Udp, 4789)]);
            assert_eq!(listed(&found), format!("{}{added}", listed(&public)));
        }
    }
}
