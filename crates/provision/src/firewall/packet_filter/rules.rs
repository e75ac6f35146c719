//! Follows the first packet of a connection through the rules of iptables or nftables.
//!
//! A rule with a condition that is not understood may accept a packet, but never blocks it.

use crate::firewall::{Rule, contains, is_in_range, is_interface};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The kernel's limit on nested jumps in nftables.
const DEPTH_MAX: usize = 16;
/// The maximum number of rules that one packet visits.
const STEPS_MAX: usize = 200_000;

#[derive(Default)]
pub(super) struct Table {
    pub(super) chains: BTreeMap<String, Chain>,
}

#[derive(Default)]
pub(super) struct Chain {
    /// The hook of a base chain of nftables.
    pub(super) hook: String,
    drops: bool,
    /// The line number and the words of each rule.
    rules: Vec<(usize, Vec<String>)>,
}

/// The place in a base chain at which a packet is blocked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Block {
    Rule { index: usize, line: usize },
    Policy,
}

#[derive(Default)]
pub(super) struct Packet<'a> {
    /// The source and the port. `None` for forwarded traffic of any kind.
    pub(super) rule: Option<Rule>,
    pub(super) input: Option<&'a str>,
    pub(super) output: Option<&'a str>,
    pub(super) is_ipv6: bool,
}

/// The conditions of a rule that may match, including those of the jumps that lead to it.
#[derive(Clone, Copy, Default)]
struct Match {
    is_uncertain: bool,
    names_port: bool,
    /// Whether it applies only to some of the clients of a public port.
    is_restricted: bool,
    depth: usize,
}

enum Verdict {
    Accept,
    Block(Block),
    /// The chain was left early, at this rule.
    Return(Block),
}

/// Splits a rule into words, and removes the quotes inside a set.
fn words(rule: &str) -> Vec<String> {
    text::firewall_words(rule.trim()).into_iter().map(|word| word.replace('"', "")).collect()
}

// === impl Table ===

impl Table {
    /// Reads the table `filter` in the format of `iptables-save`. Also returns the number of its last line.
    pub(super) fn of_iptables(lines: &[String]) -> (Table, usize) {
        let mut table = Table::default();
        for (line, number) in lines.iter().zip(1..).skip_while(|(line, _)| line.trim() != "*filter") {
            let all = words(line);
            // A rule may start with its counters.
            match &all[usize::from(line.starts_with('['))..] {
                [word] if word == "COMMIT" => return (table, number),
                [word, name, rule @ ..] if word == "-A" => table.chain(name).rules.push((number, rule.to_vec())),
                [word, name, policy] if word == "-P" => table.chain(name).drops = policy == "DROP",
                [name, policy, ..] if name.starts_with(':') => {
                    table.chain(name.trim_start_matches(':')).drops = policy == "DROP"
                }
                _ => {}
            }
        }
        (Table::default(), 0)
    }

    /// Reads the tables that `nft` lists, by their family and name.
    pub(super) fn of_nftables(lines: &[String]) -> BTreeMap<String, Table> {
        let (mut tables, mut table, mut chain) = (BTreeMap::<String, Table>::new(), "", "");
        for line in lines.iter().map(|line| line.trim()) {
            match line.trim_end_matches([' ', '{']).split_once(' ') {
                Some(("table", name)) => (table, chain) = (name, ""),
                Some(("chain", name)) => chain = name,
                _ if line == "}" || chain.is_empty() => chain = "",
                _ => tables.entry(table.to_owned()).or_default().chain(chain).add_nft_line(line),
            }
        }
        tables
    }

    fn chain(&mut self, name: &str) -> &mut Chain {
        self.chains.entry(name.to_owned()).or_default()
    }

    /// Returns the place at which a base chain is certain to block the packet.
    pub(super) fn block(&self, chain: &Chain, packet: &Packet<'_>) -> Option<Block> {
        match self.follow(chain, packet, Match::default(), &mut 0) {
            Some(Verdict::Accept) => None,
            Some(Verdict::Block(block)) => Some(block),
            Some(Verdict::Return(block)) => chain.drops.then_some(block),
            None => chain.drops.then_some(Block::Policy),
        }
    }

    fn follow(&self, chain: &Chain, packet: &Packet<'_>, mut inherited: Match, steps: &mut usize) -> Option<Verdict> {
        for (index, (line, rule)) in chain.rules.iter().enumerate() {
            *steps += 1;
            if *steps > STEPS_MAX || inherited.depth > DEPTH_MAX {
                return Some(Verdict::Accept);
            }
            let (mut own, here) = (inherited, Block::Rule { index, line: *line });
            let Some((target, is_goto)) = packet.target(rule, &mut own) else { continue };
            let is_certain = !own.is_uncertain && !own.is_restricted;
            // A port that the operator has opened only to some clients, such as a CDN, must stay restricted.
            let may_pass = !own.is_restricted || own.names_port;
            match target {
                "ACCEPT" | "accept" | "NFQUEUE" | "queue" if may_pass => return Some(Verdict::Accept),
                "DROP" | "drop" | "REJECT" | "reject" if is_certain => return Some(Verdict::Block(here)),
                "RETURN" | "return" if is_certain => return Some(Verdict::Return(here)),
                "RETURN" | "return" => inherited.is_uncertain |= may_pass,
                _ => {
                    let Some(next) = self.chains.get(target) else { continue };
                    match self.follow(next, packet, Match { depth: own.depth + 1, ..own }, steps) {
                        Some(Verdict::Accept) => return Some(Verdict::Accept),
                        Some(Verdict::Block(_)) => return Some(Verdict::Block(here)),
                        _ if is_goto && is_certain => return Some(Verdict::Return(here)),
                        _ => {}
                    }
                }
            }
        }
        None
    }
}

// === impl Chain ===

impl Chain {
    fn add_nft_line(&mut self, line: &str) {
        if let Some(rest) = line.strip_prefix("type filter hook ") {
            self.hook = rest.split(' ').next().unwrap_or_default().into();
            self.drops = rest.contains("policy drop");
        } else if let Some((key, map)) = line.split_once(" vmap {") {
            let entries = map.split('}').next().unwrap_or_default().split(',');
            self.rules.extend(entries.map(|entry| (0, words(&format!("{key} {}", entry.replace(" : ", " "))))));
        } else {
            self.rules.push((0, words(line)));
        }
    }
}

// === impl Packet ===

impl<'a> Packet<'a> {
    /// Returns `None` if the rule's source is of the other address family.
    pub(super) fn incoming(rule: Rule, input: Option<&'a str>, is_ipv6: bool) -> Option<Packet<'a>> {
        let packet = Packet { rule: Some(rule), input, output: None, is_ipv6 };
        rule.source.is_none_or(|source| source.is_ipv6() == is_ipv6).then_some(packet)
    }

    /// Returns the target of a rule that may match, and whether the rule goes there without coming back.
    fn target<'r>(&self, rule: &'r [String], own: &mut Match) -> Option<(&'r str, bool)> {
        let mut words = rule.iter().map(String::as_str).peekable();
        loop {
            let is_negated = words.next_if_eq(&"!").is_some();
            let key = words.next()?;
            let is_match = match key {
                "-j" | "jump" | "-g" | "goto" => return Some((words.next()?, matches!(key, "-g" | "goto"))),
                "accept" | "drop" | "reject" | "return" | "queue" => return Some((key, false)),
                // The verdicts of a named map are not listed.
                _ if key == "vmap" || words.peek() == Some(&"vmap") => return Some(("accept", false)),
                "ct" | "meta" | "th" | "counter" | "log" => Some(true),
                "-m" | "--comment" | "prefix" | "level" => words.next().map(|_| true),
                "ip" | "ip6" => Some((key == "ip6") == self.is_ipv6),
                "tcp" | "udp" | "icmp" | "icmpv6" | "igmp" | "sctp" => self.has("-p", key),
                "-p" | "l4proto" | "protocol" | "nexthdr" | "--dport" | "--dports" | "dport" | "--sport"
                | "--sports" | "sport" | "-s" | "saddr" | "-i" | "iif" | "iifname" | "oif" | "oifname" | "--state"
                | "--ctstate" | "state" | "pkttype" | "--pkt-type" => {
                    let is_negated = is_negated || words.next_if_eq(&"!=").is_some();
                    let value = words.next()?;
                    own.names_port |= key.contains("dport");
                    if matches!(key, "-s" | "saddr")
                        && !value.ends_with("/0")
                        && self.rule.is_none_or(|rule| rule.source.is_none())
                    {
                        own.is_restricted = true;
                        continue;
                    }
                    // A concatenation, such as `ip saddr . tcp dport`, has its values in a later word.
                    let items: Option<Vec<bool>> = value.split(',').map(|item| self.has(key, item.trim())).collect();
                    let is_plain = !value.starts_with(['@', '.']) && !value.contains(" . ");
                    items.filter(|_| is_plain).map(|items| items.contains(&true) != is_negated)
                }
                _ => None,
            };
            if is_match == Some(false) {
                return None;
            }
            own.is_uncertain |= is_match.is_none();
        }
    }

    /// Returns whether a field of the packet has the value, if that is known.
    fn has(&self, key: &str, value: &str) -> Option<bool> {
        let is_range = value.chars().all(|c| c.is_ascii_digit() || matches!(c, ':' | '-'));
        match key {
            "--dport" | "--dports" | "dport" => {
                self.rule.filter(|_| is_range).map(|rule| is_in_range(value, rule.port))
            }
            // Clients choose their source ports from a range.
            "--sport" | "--sports" | "sport" => value.parse::<u16>().ok().map(|_| false),
            "-s" | "saddr" => {
                value.split('/').next()?.parse::<IpAddr>().ok()?;
                Some(contains(value, self.rule?.source?))
            }
            "-i" | "iif" | "iifname" => Some(is_interface(value, self.input)),
            "oif" | "oifname" => Some(is_interface(value, self.output)),
            "--state" | "--ctstate" | "state" => Some(value.eq_ignore_ascii_case("new")),
            "pkttype" | "--pkt-type" => Some(matches!(value, "host" | "unicast")),
            _ if matches!(value, "tcp" | "udp") => self.rule.map(|rule| rule.protocol.as_str() == value),
            _ => Some(value == "all"),
        }
    }
}
