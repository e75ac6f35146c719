//! The state of a machine's firewalls, parsed from the output of `scripts/firewall.sh`, and the rules that they lack.
//!
//! Of ufw and firewalld, only rules that allow traffic are read. If another rule denies that traffic first, the final
//! check of `node add` reports the blocked port.

use crate::firewall::packet_filter::PacketFilter;
use crate::firewall::{Addition, Firewall, Rule, contains, is_in_range, is_interface};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The ports of firewalld's predefined services that concern a swarm.
const SERVICES: [(&str, &str); 3] =
    [("http", "80/tcp"), ("https", "443/tcp"), ("docker-swarm", "2377/tcp 7946/udp 4789/udp")];

/// A machine's firewalls and the port settings of its daemon.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The firewalls that are active.
    pub(super) active: Vec<Firewall>,
    ufw: Vec<Opening>,
    /// Empty if ufw or firewalld is active.
    plain: PacketFilter,
    default_zone: String,
    runtime_zones: Vec<Zone>,
    permanent_zones: Vec<Zone>,
    /// The interface of the default route, on which clients are expected.
    default_interface: Option<String>,
    /// The address and port settings in the daemon's configuration file.
    pub(super) settings: BTreeMap<String, String>,
}

/// The rules that a firewall, or one of its zones, lacks.
#[derive(Debug)]
struct Missing {
    firewall: Firewall,
    zone: Option<String>,
    rules: Vec<Rule>,
}

/// A zone of firewalld.
#[derive(Debug, Default)]
struct Zone {
    name: String,
    interfaces: Vec<String>,
    sources: Vec<String>,
    openings: Vec<Opening>,
}

/// Traffic that an existing rule allows. A field that is `None` matches everything.
#[derive(Debug, Default)]
struct Opening {
    /// An address or a subnet.
    source: Option<String>,
    /// An address or a subnet.
    destination: Option<String>,
    interface: Option<String>,
    protocol: Option<String>,
    /// Ports and ranges of ports, separated by commas.
    ports: Option<String>,
}

// === impl State ===

impl State {
    /// Parses the script's output. Ignores the lines and rules that it does not understand.
    pub(super) fn parse(output: &str) -> State {
        let mut state = State::default();
        for (key, value) in output.lines().filter_map(|line| line.split_once('=')) {
            match (key, value) {
                ("active", "ufw") => state.active.push(Firewall::Ufw),
                ("active", "firewalld") => state.active.push(Firewall::Firewalld),
                ("ufw-rule", _) => state.ufw.extend(Opening::of_ufw_rule(value)),
                ("ufw-policy", "accept") => state.ufw.push(Opening::default()),
                ("default-zone", _) => state.default_zone = value.into(),
                ("runtime", _) => read_zone_line(&mut state.runtime_zones, value),
                ("permanent", _) => read_zone_line(&mut state.permanent_zones, value),
                ("default-interface", _) if state.default_interface.is_none() => {
                    state.default_interface = Some(value.into());
                }
                ("setting", _) => {
                    state.settings.extend(value.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned())))
                }
                _ => state.plain.add_line(key, value),
            }
        }
        state
    }

    /// Returns the port in a setting such as `gossip-port` or `listen-addr`, or `default` if it has none.
    pub(super) fn port(&self, setting: &str, default: u16) -> u16 {
        let Some(value) = self.settings.get(setting).filter(|value| value.parse::<IpAddr>().is_err()) else {
            return default;
        };
        value.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(default)
    }

    /// Returns the commands for those of `wanted` that the firewalls do not allow yet. `local` is the interface and the
    /// address at which other nodes reach the machine, or `None` if it is behind NAT.
    pub(super) fn additions(&self, local: Option<&(String, IpAddr)>, wanted: &[Rule]) -> Vec<Addition> {
        let managed = self.missing(local, wanted).into_iter().map(|Missing { firewall, zone, rules }| {
            let commands = firewall.commands_in_zone(zone.as_deref(), &rules);
            Addition { program: firewall.to_string(), rules, commands, is_temporary: false }
        });
        let arriving = Vec::from_iter(wanted.iter().map(|rule| (*rule, self.interface(local, rule))));
        managed.chain(self.plain.additions(&arriving)).collect()
    }

    /// Returns the interface on which the rule's traffic arrives.
    fn interface<'a>(&'a self, local: Option<&'a (String, IpAddr)>, rule: &Rule) -> Option<&'a str> {
        let (own, default) = (local.map(|(interface, _)| interface.as_str()), self.default_interface.as_deref());
        if rule.source.is_some() { own.or(default) } else { default.or(own) }
    }

    /// Returns the rules that ufw and firewalld lack.
    fn missing(&self, local: Option<&(String, IpAddr)>, wanted: &[Rule]) -> Vec<Missing> {
        let mut missing = Vec::new();
        for &firewall in &self.active {
            let mut by_zone: BTreeMap<Option<&str>, Vec<Rule>> = BTreeMap::new();
            for rule in wanted {
                let interface = self.interface(local, rule);
                let allows = |opening: &Opening| opening.allows(rule, interface, local.map(|(_, address)| *address));
                let zone = (firewall == Firewall::Firewalld).then(|| self.zone_of(rule.source, interface));
                let is_allowed = match zone {
                    None => self.ufw.iter().any(allows),
                    Some(name) => [&self.runtime_zones, &self.permanent_zones]
                        .iter()
                        .all(|zones| zones.iter().any(|zone| zone.name == name && zone.openings.iter().any(allows))),
                };
                if !is_allowed {
                    by_zone.entry(zone).or_default().push(*rule);
                }
            }
            for (zone, rules) in by_zone {
                missing.push(Missing { firewall, zone: zone.map(str::to_owned), rules });
            }
        }
        missing
    }

    /// Returns the zone in which firewalld handles a packet: that of its source, that of its interface, or the default.
    fn zone_of(&self, source: Option<IpAddr>, interface: Option<&str>) -> &str {
        let has_source = |zone: &&Zone| source.is_some_and(|ip| zone.sources.iter().any(|subnet| contains(subnet, ip)));
        let has_interface = |zone: &&Zone| zone.interfaces.iter().any(|pattern| is_interface(pattern, interface));
        let zones = &self.runtime_zones;
        let zone = zones.iter().find(has_source).or_else(|| zones.iter().find(has_interface));
        zone.map_or(self.default_zone.as_str(), |zone| zone.name.as_str())
    }
}

/// Reads a line of `firewall-cmd --list-all-zones`, in which only the name of a zone is not indented.
fn read_zone_line(zones: &mut Vec<Zone>, line: &str) {
    let line = line.replace('"', "");
    let words: Vec<&str> = line.split_whitespace().collect();
    let Some((&first, rest)) = words.split_first() else { return };
    if !line.starts_with(char::is_whitespace) {
        zones.push(Zone { name: first.into(), ..Zone::default() });
        return;
    }
    let Some(zone) = zones.last_mut() else { return };
    match first {
        "target:" if rest == ["ACCEPT"] => zone.openings.push(Opening::default()),
        "interfaces:" => zone.interfaces = rest.iter().map(|word| (*word).to_owned()).collect(),
        "sources:" => zone.sources = rest.iter().map(|word| (*word).to_owned()).collect(),
        "ports:" => zone.openings.extend(rest.iter().copied().filter_map(Opening::of_port)),
        "services:" => zone.openings.extend(rest.iter().copied().flat_map(Opening::of_service)),
        "rule" => zone.openings.extend(Opening::of_rich_rule(rest).unwrap_or_default()),
        _ => {}
    }
}

// === impl Opening ===

impl Opening {
    /// Parses `ACTION PROTOCOL PORTS DESTINATION SOURCE-PORTS SOURCE [APP APP] DIRECTION [comment=HEX]`, which is how
    /// ufw stores a rule.
    fn of_ufw_rule(text: &str) -> Option<Opening> {
        let words: Vec<&str> = text.split_whitespace().filter(|word| !word.starts_with("comment=")).collect();
        let [action, protocol, ports, destination, "any", source, .., direction] = words[..] else { return None };
        let interface = if direction == "in" { None } else { Some(direction.strip_prefix("in_")?.to_owned()) };
        let specific = |word: &str| (word != "any").then(|| word.to_owned());
        (action.starts_with("allow") || action.starts_with("limit")).then(|| Opening {
            source: Some(source.into()),
            destination: Some(destination.into()),
            interface,
            protocol: specific(protocol),
            ports: specific(ports),
        })
    }

    /// Parses a port of firewalld, such as `4789-4790/udp`.
    fn of_port(text: &str) -> Option<Opening> {
        let (ports, protocol) = text.split_once('/')?;
        Some(Opening { ports: Some(ports.into()), protocol: Some(protocol.into()), ..Opening::default() })
    }

    fn of_service(name: &str) -> Vec<Opening> {
        let known = SERVICES.into_iter().filter(|(service, _)| *service == name);
        known.flat_map(|(_, ports)| ports.split(' ')).filter_map(Opening::of_port).collect()
    }

    /// Parses the words of a rich rule of firewalld that follow `rule`, without their quotes.
    fn of_rich_rule(words: &[&str]) -> Option<Vec<Opening>> {
        let start = words.iter().position(|word| !word.starts_with("family=") && !word.starts_with("priority="))?;
        let (source, rest) = match words.get(start..)? {
            ["source", address, rest @ ..] => (Some(address.strip_prefix("address=")?), rest),
            rest if words.contains(&"family=ipv4") => (Some("0.0.0.0/0"), rest),
            rest if words.contains(&"family=ipv6") => (Some("::/0"), rest),
            rest => (None, rest),
        };
        let openings = match rest {
            ["port", ports, protocol, ..] => vec![Opening {
                ports: Some(ports.strip_prefix("port=")?.into()),
                protocol: Some(protocol.strip_prefix("protocol=")?.into()),
                ..Opening::default()
            }],
            ["service", name, ..] => Opening::of_service(name.strip_prefix("name=")?),
            ["accept", ..] => vec![Opening::default()],
            _ => return None,
        };
        let with_source = |opening: Opening| Opening { source: source.map(str::to_owned), ..opening };
        rest.contains(&"accept").then(|| openings.into_iter().map(with_source).collect())
    }

    /// Returns whether `rule` is unnecessary for traffic that arrives on `interface` for the address `local`.
    fn allows(&self, rule: &Rule, interface: Option<&str>, local: Option<IpAddr>) -> bool {
        let has_port = self.protocol.as_deref().is_none_or(|own| own == rule.protocol.as_str())
            && self.ports.as_deref().is_none_or(|ports| ports.split(',').any(|range| is_in_range(range, rule.port)));
        let has_interface = self.interface.as_deref().is_none_or(|pattern| is_interface(pattern, interface));
        let has_addresses = match rule.source {
            Some(source) => {
                has_interface
                    && self.source.as_deref().is_none_or(|subnet| contains(subnet, source))
                    && self.destination.as_deref().zip(local).is_none_or(|(subnet, ip)| contains(subnet, ip))
            }
            // A port that the operator has opened only to some clients, such as a CDN, must stay restricted.
            None if self.ports.is_some() => true,
            None => has_interface && self.source.as_deref().is_none_or(|subnet| subnet.ends_with("/0")),
        };
        has_port && has_addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::Protocol;

    /// Returns what a machine at 10.0.0.1 on `eth1` lacks, of 4789/udp from `peer` and 80/tcp from everywhere.
    fn missing(output: &str, peer: &str) -> Vec<String> {
        let wanted = [
            Rule { port: 4789, protocol: Protocol::Udp, source: Some(peer.parse().unwrap()) },
            Rule { port: 80, protocol: Protocol::Tcp, source: None },
        ];
        let local: (String, IpAddr) = ("eth1".into(), "10.0.0.1".parse().unwrap());
        let state = State::parse(&format!("{output}\ndefault-interface=eth0\ndefault-interface=eth9"));
        let mut found = Vec::new();
        for Missing { zone, rules, .. } in state.missing(Some(&local), &wanted) {
            let zone = zone.map(|zone| format!("{zone} ")).unwrap_or_default();
            found.extend(rules.iter().map(|rule| format!("{zone}{}", rule.port)));
        }
        found
    }

    #[test]
    fn existing_ufw_rules_are_recognized() {
        assert!(missing("", "10.0.0.2").is_empty());
        assert!(missing("active=ufw\nufw-policy=accept", "10.0.0.2").is_empty());
        for (rule, want) in [
            ("allow tcp 22 0.0.0.0/0 any 0.0.0.0/0 OpenSSH - in", "4789,80"),
            ("allow udp 4789 0.0.0.0/0 any 10.0.0.2 in", "80"),
            ("allow udp 4789 0.0.0.0/0 any 10.0.0.3 in", "4789,80"),
            ("allow tcp 4789 0.0.0.0/0 any 10.0.0.2 in", "4789,80"),
            ("allow_log udp 7946,4789:4790 10.0.0.1 any 10.0.0.0/24 in comment=6869", "80"),
            ("allow udp 4789 203.0.113.5 any 0.0.0.0/0 in", "4789,80"),
            ("allow any any 0.0.0.0/0 any 10.0.0.0/8 in", "80"),
            ("allow any any 0.0.0.0/0 any 0.0.0.0/0 in_eth1", "80"),
            ("allow any any 0.0.0.0/0 any 0.0.0.0/0 in_eth0", "4789"),
            ("allow udp 4789 ::/0 any ::/0 in", "4789,80"),
            ("allow tcp 80,443 0.0.0.0/0 any 198.51.100.0/24 in", "4789"),
            ("allow any any 0.0.0.0/0 any 0.0.0.0/0 out", "4789,80"),
            ("route:allow any any 0.0.0.0/0 any 0.0.0.0/0 in", "4789,80"),
            ("deny udp 4789 0.0.0.0/0 any 0.0.0.0/0 in", "4789,80"),
            ("allow", "4789,80"),
        ] {
            assert_eq!(missing(&format!("active=ufw\nufw-rule={rule}"), "10.0.0.2").join(","), want, "{rule}");
        }
    }

    /// Returns the script's output for firewalld. The arguments are added to the zone `internal`.
    fn firewalld(runtime: &str, permanent: &str) -> String {
        let zones = "public (default, active)\n  target: default\n  interfaces: \n  services: ssh\n\n\
                     trusted (active)\n  target: ACCEPT\n  sources: 192.168.0.0/16 ipset:office\n\n\
                     internal (active)\n  target: default\n  interfaces: eth1\n  rich rules: ";
        let listing = |key: &str, extra: &str| {
            zones.lines().chain([extra]).map(|line| format!("{key}={line}")).collect::<Vec<_>>().join("\n")
        };
        let (runtime, permanent) = (listing("runtime", runtime), listing("permanent", permanent));
        format!("active=firewalld\ndefault-zone=public\n{runtime}\n{permanent}")
    }

    #[test]
    fn firewalld_rules_belong_to_the_zone_that_handles_the_traffic() {
        assert_eq!(missing(&firewalld("", ""), "10.0.0.2"), ["internal 4789", "public 80"]);
        assert_eq!(missing(&firewalld("", ""), "192.168.1.2"), ["public 80"]);
    }

    #[test]
    fn firewalld_rules_must_be_both_active_and_permanent() {
        let own = "\trule family=\"ipv6\" source address=\"fd00::2\" port port=\"4789\" protocol=\"udp\" accept";
        let subnet = "\trule family=\"ipv6\" source address=\"fd00::/64\" accept";
        for line in [own, subnet, "  ports: 4789-4790/udp", "  services: docker-swarm"] {
            assert_eq!(missing(&firewalld(line, line), "fd00::2"), ["public 80"], "{line}");
            assert_eq!(missing(&firewalld(line, ""), "fd00::2"), ["internal 4789", "public 80"], "{line}");
            assert_eq!(missing(&firewalld("", line), "fd00::2"), ["internal 4789", "public 80"], "{line}");
        }
        let ipv4_only = "\trule family=\"ipv4\" port port=\"4789\" protocol=\"udp\" accept";
        assert_eq!(missing(&firewalld(ipv4_only, ipv4_only), "10.0.0.2"), ["public 80"]);
        for line in [
            ipv4_only.to_owned(),
            own.replace("accept", "drop"),
            own.replace("source", "source NOT"),
            own.replace("::2", "::3"),
        ] {
            assert_eq!(missing(&firewalld(&line, &line), "fd00::2"), ["internal 4789", "public 80"], "{line}");
        }
    }

    #[test]
    fn ports_come_from_the_settings() {
        let port = |value: &str| State::parse(&format!("setting=listen-addr={value}")).port("listen-addr", 2377);
        assert_eq!(["3000", "eth0:3000", "[::]:3000", "eth0", "fd00::1"].map(port), [3000, 3000, 3000, 2377, 2377]);
    }

    #[test]
    fn output_for_a_real_ufw_is_understood() {
        let output = include_str!("listings/ufw-0.36.txt");
        for peer in ["10.0.0.2", "10.1.2.3"] {
            assert!(missing(output, peer).is_empty(), "{peer}");
        }
        assert_eq!(missing(output, "10.0.0.3"), ["4789"]);
    }

    #[test]
    fn output_for_a_real_firewalld_is_understood() {
        let output = include_str!("listings/firewalld-2.3.txt");
        // The zone `internal` has `eth1`, and opens the port only at runtime.
        assert_eq!(missing(output, "10.0.0.2"), ["internal 4789"]);
        assert_eq!(missing(output, "10.2.0.2"), ["work 4789"]);
        assert!(missing(output, "10.1.0.2").is_empty());
        let in_default_zone = output.replace("interfaces: eth1", "interfaces:");
        assert!(missing(&in_default_zone, "10.0.0.2").is_empty());
        assert_eq!(missing(&in_default_zone, "10.0.0.3"), ["public 4789"]);
    }
}
