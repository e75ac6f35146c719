//! The commands that open ports in ufw and firewalld.
//!
//! The commands only add rules. They never enable, disable or reload a firewall, and they are safe to repeat.

pub(crate) mod packet_filter;

use model::Protocol;
use std::fmt;
use std::net::IpAddr;

/// A program that manages a host's firewall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firewall {
    /// The default of Ubuntu.
    Ufw,
    /// The default of Fedora and RHEL.
    Firewalld,
}

/// A rule that allows incoming traffic to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// The port on the host.
    pub port: u16,
    /// The port's protocol.
    pub protocol: Protocol,
    /// The only address that may connect, or `None` for all addresses.
    pub source: Option<IpAddr>,
}

/// The commands that one of a machine's firewalls needs.
#[derive(Debug, Default)]
pub(crate) struct Addition {
    /// The firewall's name.
    pub(crate) program: String,
    /// The rules for incoming traffic among those that the commands add.
    pub(crate) rules: Vec<Rule>,
    pub(crate) commands: Vec<String>,
    /// Whether a reboot undoes the commands, because the place of the saved rules is unknown.
    pub(crate) is_temporary: bool,
}

impl Addition {
    fn note(&mut self, rule: Rule) {
        if !self.rules.contains(&rule) {
            self.rules.push(rule);
        }
    }
}

impl Firewall {
    /// Returns the shell commands that add `rules`, to be run as root. The rules take effect at once and survive a
    /// reboot. firewalld adds them to its default zone.
    pub fn commands(self, rules: &[Rule]) -> Vec<String> {
        self.commands_in_zone(None, rules)
    }

    /// Like [`Firewall::commands`], but for a given zone of firewalld. ufw has no zones.
    pub fn commands_in_zone(self, zone: Option<&str>, rules: &[Rule]) -> Vec<String> {
        match self {
            Firewall::Ufw => rules.iter().map(Rule::ufw_command).collect(),
            Firewall::Firewalld => {
                let zone = zone.map(|zone| format!(" --zone={}", text::shell_word(zone))).unwrap_or_default();
                // `firewall-cmd` takes any number of options of one kind in a call.
                let (restricted, public): (Vec<&Rule>, Vec<&Rule>) = rules.iter().partition(|r| r.source.is_some());
                let calls = [restricted, public].into_iter().filter(|rules| !rules.is_empty());
                let calls = calls.map(|rules| rules.into_iter().map(Rule::firewalld_option).collect::<String>());
                // Change the runtime and the permanent configuration separately. A reload would drop the runtime
                // settings of Docker and other programs.
                let both = |options: String| ["", " --permanent"].map(|to| format!("firewall-cmd{to}{zone}{options}"));
                calls.flat_map(both).collect()
            }
        }
    }
}

impl fmt::Display for Firewall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Firewall::Ufw => "ufw",
            Firewall::Firewalld => "firewalld",
        })
    }
}

impl Rule {
    fn ufw_command(&self) -> String {
        let (port, protocol, source) = (self.port, self.protocol.as_str(), self.source);
        match source {
            Some(source) => format!("ufw allow from {source} to any port {port} proto {protocol}"),
            None => format!("ufw allow {port}/{protocol}"),
        }
    }

    fn firewalld_option(&self) -> String {
        let (port, protocol, source) = (self.port, self.protocol.as_str(), self.source);
        let Some(source) = source else { return format!(" --add-port={port}/{protocol}") };
        let family = if source.is_ipv6() { "ipv6" } else { "ipv4" };
        format!(
            " --add-rich-rule='rule family={family} source address={source} port port={port} \
             protocol={protocol} accept'"
        )
    }
}

/// Returns whether `port` is in `range`, which is a port, `FIRST:LAST` or `FIRST-LAST`.
pub(crate) fn is_in_range(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
    first.parse().is_ok_and(|first: u16| first <= port) && last.parse().is_ok_and(|last: u16| port <= last)
}

/// Returns whether `pattern` matches the interface. A final `+` or `*` is a wildcard.
pub(crate) fn is_interface(pattern: &str, interface: Option<&str>) -> bool {
    interface
        .is_some_and(|name| pattern.strip_suffix(['+', '*']).map_or(pattern == name, |prefix| name.starts_with(prefix)))
}

/// Returns whether `subnet`, which is an address or a CIDR range, contains `address`.
pub(crate) fn contains(subnet: &str, address: IpAddr) -> bool {
    subnet.parse() == Ok(address) || subnet.parse::<ipnet::IpNet>().is_ok_and(|subnet| subnet.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> [Rule; 3] {
        [
            Rule { port: 2377, protocol: Protocol::Tcp, source: Some("10.0.0.2".parse().unwrap()) },
            Rule { port: 7946, protocol: Protocol::Udp, source: Some("fd00::2".parse().unwrap()) },
            Rule { port: 80, protocol: Protocol::Tcp, source: None },
        ]
    }

    #[test]
    fn ufw_gets_one_command_for_each_rule() {
        let want = [
            "ufw allow from 10.0.0.2 to any port 2377 proto tcp",
            "ufw allow from fd00::2 to any port 7946 proto udp",
            "ufw allow 80/tcp",
        ];
        assert_eq!(Firewall::Ufw.commands(&rules()), want);
    }

    #[test]
    fn firewalld_gets_runtime_and_permanent_rules_without_a_reload() {
        let rich = "--add-rich-rule='rule family=ipv4 source address=10.0.0.2 port port=2377 protocol=tcp accept' \
                    --add-rich-rule='rule family=ipv6 source address=fd00::2 port port=7946 protocol=udp accept'";
        let want = [
            format!("firewall-cmd {rich}"),
            format!("firewall-cmd --permanent {rich}"),
            "firewall-cmd --add-port=80/tcp".to_owned(),
            "firewall-cmd --permanent --add-port=80/tcp".to_owned(),
        ];
        assert_eq!(Firewall::Firewalld.commands(&rules()), want);
        assert!(Firewall::Firewalld.commands(&[]).is_empty());
        let in_zone = Firewall::Firewalld.commands_in_zone(Some("a'b"), &rules()[2..]);
        assert_eq!(in_zone[0], r"firewall-cmd --zone='a'\''b' --add-port=80/tcp");
    }
}
