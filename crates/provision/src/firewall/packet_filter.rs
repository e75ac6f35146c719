//! The commands that open ports in plain iptables and nftables, which neither ufw nor firewalld manages.
//!
//! They add single rules to the kernel and to the file that is loaded at boot. They never save or reload a whole rule
//! set, which would store or delete the rules of Docker and other programs.

mod rules;
#[cfg(test)]
mod tests;

use crate::firewall::{Addition, Rule};
use rules::{Block, Chain, Packet, Table};
use std::collections::BTreeMap;
use text::shell_word;

/// The interfaces of tasks, each with the condition for the traffic to it. Swarmlite filters that of its own.
const TASK_INTERFACES: [(&str, &str); 3] = [("slwm*", ""), ("docker0", REPLIES), ("docker_gwbridge", REPLIES)];
const REPLIES: &str = " ct state established,related";

/// The rules of a machine.
#[derive(Debug, Default)]
pub(crate) struct PacketFilter {
    /// The output of `node add`'s script, by key. `PROGRAM` has the kernel's rules, `PROGRAM-saved`
    /// those for the next boot, and `PROGRAM-file` the path of the latter.
    listings: BTreeMap<String, Vec<String>>,
}

/// A rule, and the interface on which its traffic arrives.
pub(crate) type Wanted<'a> = (Rule, Option<&'a str>);

impl PacketFilter {
    pub(crate) fn add_line(&mut self, key: &str, line: &str) {
        self.listings.entry(key.to_owned()).or_default().push(line.to_owned());
    }

    fn lines(&self, key: &str) -> &[String] {
        self.listings.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the changes for the traffic that is certain to be blocked.
    ///
    /// The kernel's IPv4 rules decide about a public port. If they open it to some clients, it is closed elsewhere on
    /// purpose.
    pub(crate) fn additions(&self, wanted: &[Wanted<'_>]) -> Vec<Addition> {
        let ipv4 = self.iptables("iptables", false, wanted);
        let ipv6 = self.iptables("ip6tables", true, &still_wanted(wanted, &ipv4));
        [ipv4, ipv6, self.nft(wanted)].into_iter().filter(|addition| !addition.commands.is_empty()).collect()
    }

    /// Each rule goes right before the one that blocks it, so that earlier bans still apply. `FORWARD` needs none,
    /// because Docker and the data path insert theirs at its top.
    fn iptables(&self, program: &str, is_ipv6: bool, wanted: &[Wanted<'_>]) -> Addition {
        let file = self.lines(&format!("{program}-file")).first();
        let mut addition = Addition { program: program.into(), is_temporary: file.is_none(), ..Addition::default() };
        for (key, file) in [(program.to_owned(), None), (format!("{program}-saved"), file)] {
            let (table, end) = Table::of_iptables(self.lines(&key));
            let Some(input) = table.chains.get("INPUT") else { continue };
            let mut blocked: BTreeMap<Block, Vec<Rule>> = BTreeMap::new();
            let wanted = if file.is_some() { still_wanted(wanted, &addition) } else { wanted.to_vec() };
            for (rule, interface) in wanted {
                if let Some(block) = Packet::incoming(rule, interface, is_ipv6).and_then(|own| table.block(input, &own))
                {
                    blocked.entry(block).or_default().push(rule);
                    addition.note(rule);
                }
            }
            // An insertion changes the later positions.
            for (block, rules) in blocked.into_iter().rev() {
                addition.commands.extend(rules.iter().map(iptables_rule).map(|rule| match (file, block) {
                    (None, Block::Rule { index, .. }) => format!("{program} -w 30 -I INPUT {} {rule}", index + 1),
                    (None, Block::Policy) => format!("{program} -w 30 -A INPUT {rule}"),
                    (Some(file), Block::Rule { line, .. }) => {
                        format!("sed -i '{line}i -A INPUT {rule}' {}", shell_word(file))
                    }
                    (Some(file), Block::Policy) => format!("sed -i '{end}i -A INPUT {rule}' {}", shell_word(file)),
                }));
            }
        }
        addition
    }

    /// Every base chain must accept a packet, so the rules go into the chains that block it.
    fn nft(&self, wanted: &[Wanted<'_>]) -> Addition {
        let mut addition = Addition { program: "nftables".into(), ..Addition::default() };
        let saved = Table::of_nftables(self.lines("nft-saved"));
        for (name, table) in Table::of_nftables(self.lines("nft")) {
            let (families, program): (&[bool], _) = match name.split(' ').next() {
                Some("ip") => (&[false], "iptables"),
                Some("ip6") => (&[true], "ip6tables"),
                Some("inet") => (&[false, true], ""),
                _ => continue,
            };
            let wanted = if families == [true] { still_wanted(wanted, &addition) } else { wanted.to_vec() };
            for (chain_name, chain) in &table.chains {
                if ["INPUT", "FORWARD"].contains(&chain_name.as_str()) && !self.lines(program).is_empty() {
                    continue;
                }
                let mut blocked = if chain.hook == "forward" && families.contains(&false) {
                    forwarding(&table, chain)
                } else {
                    Vec::new()
                };
                for &(rule, interface) in wanted.iter().filter(|_| chain.hook == "input") {
                    let packets = families.iter().filter_map(|is_ipv6| Packet::incoming(rule, interface, *is_ipv6));
                    let blocks: Option<Vec<Block>> = packets.map(|packet| table.block(chain, &packet)).collect();
                    if let Some(block) = blocks.into_iter().flatten().min() {
                        blocked.push((block, nft_rule(&rule)));
                        addition.note(rule);
                    }
                }
                // A rule for a chain that the file lacks would keep the whole file from loading.
                let is_saved = saved.get(&name).is_some_and(|table| table.chains.contains_key(chain_name));
                let file = self.lines("nft-file").first().filter(|_| is_saved);
                for (block, rule) in blocked {
                    let verb = if block == Block::Policy { "add" } else { "insert" };
                    let line = format!("{verb} rule {name} {chain_name} {rule} accept");
                    let script = shell_word(&format!("$a {line}"));
                    addition.commands.push(format!("nft {}", shell_word(&line)));
                    addition.commands.extend(file.map(|file| format!("sed -i {script} {}", shell_word(file))));
                    addition.is_temporary |= file.is_none();
                }
            }
        }
        addition
    }
}

/// Omits the public ports that `first` does not open.
fn still_wanted<'a>(wanted: &[Wanted<'a>], first: &Addition) -> Vec<Wanted<'a>> {
    wanted.iter().copied().filter(|(rule, _)| rule.source.is_some() || first.rules.contains(rule)).collect()
}

/// Returns the conditions of the rules that a forward chain needs for the traffic of tasks.
fn forwarding(table: &Table, chain: &Chain) -> Vec<(Block, String)> {
    let mut blocked = Vec::new();
    for (name, condition) in TASK_INTERFACES {
        let from = table.block(chain, &Packet { input: Some(name), ..Packet::default() });
        let to = if condition.is_empty() {
            table.block(chain, &Packet { output: Some(name), ..Packet::default() })
        } else {
            from
        };
        blocked.extend(from.map(|block| (block, format!("iifname \"{name}\""))));
        blocked.extend(to.map(|block| (block, format!("oifname \"{name}\"{condition}"))));
    }
    blocked
}

fn iptables_rule(rule: &Rule) -> String {
    let source = rule.source.map(|source| format!("-s {source} ")).unwrap_or_default();
    format!("{source}-p {} --dport {} -j ACCEPT", rule.protocol.as_str(), rule.port)
}

fn nft_rule(rule: &Rule) -> String {
    let source = rule.source.map(|source| format!("{} saddr {source} ", if source.is_ipv6() { "ip6" } else { "ip" }));
    format!("{}{} dport {}", source.unwrap_or_default(), rule.protocol.as_str(), rule.port)
}
