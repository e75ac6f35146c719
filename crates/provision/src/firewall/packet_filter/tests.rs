//! Tests which rules plain iptables and nftables lack.

use super::*;
use model::Protocol;

/// Rules in the style of Oracle's images, after fail2ban has started.
const REJECTING: &str = "*filter\n:INPUT ACCEPT [0:0]\n-A INPUT -p tcp -j f2b\n\
    -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT\n-A INPUT -p icmp -j ACCEPT\n-A INPUT -i lo -j ACCEPT\n\
    -A INPUT -p udp -m udp --sport 123 -j ACCEPT\n-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT\n\
    -A INPUT -j REJECT --reject-with icmp-host-prohibited\n-A FORWARD -j REJECT\n\
    -A f2b -s 192.0.2.1/32 -j REJECT\n-A f2b -j RETURN\nCOMMIT";

/// Returns the additions for 4789/udp from 10.0.0.2 and 80/tcp from everywhere.
fn additions(listings: &[(&str, &str)]) -> Vec<Addition> {
    let mut filter = PacketFilter::default();
    for (key, text) in listings {
        text.lines().for_each(|line| filter.add_line(key, line));
    }
    let peer = Rule { port: 4789, protocol: Protocol::Udp, source: Some([10, 0, 0, 2].into()) };
    filter.additions(&[(peer, Some("eth1")), (Rule { port: 80, protocol: Protocol::Tcp, source: None }, Some("eth0"))])
}

fn blocked(key: &str, listing: &str) -> String {
    let rules = additions(&[(key, listing)]).into_iter().flat_map(|addition| addition.rules);
    Vec::from_iter(rules.map(|rule| rule.port.to_string())).join(",")
}

fn nft(hook: &str, policy: &str, rules: &str) -> String {
    format!("table inet f {{\nchain c {{\ntype filter hook {hook} priority filter; policy {policy};\n{rules}\n}}\n}}")
}

#[test]
fn rules_go_between_the_bans_and_the_rejection() {
    let found = additions(&[("iptables", REJECTING), ("iptables-saved", REJECTING), ("iptables-file", "/rules")]);
    let expected = [
        "iptables -w 30 -I INPUT 7 -s 10.0.0.2 -p udp --dport 4789 -j ACCEPT",
        "iptables -w 30 -I INPUT 7 -p tcp --dport 80 -j ACCEPT",
        "sed -i '9i -A INPUT -s 10.0.0.2 -p udp --dport 4789 -j ACCEPT' /rules",
        "sed -i '9i -A INPUT -p tcp --dport 80 -j ACCEPT' /rules",
    ];
    assert_eq!(found[0].commands, expected);
    assert!(!found[0].is_temporary && additions(&[("iptables", REJECTING)])[0].is_temporary);
    assert_eq!(blocked("ip6tables", REJECTING), "");
    assert_eq!(additions(&[("iptables", REJECTING), ("ip6tables", REJECTING)])[1].commands.len(), 1);
}

#[test]
fn iptables_rules_are_followed_in_order() {
    for (policy, rule, expected) in [
        ("DROP", "-j LOG", "4789,80"),
        ("DROP", "-s 10.0.0.0/8 -j ACCEPT", "80"),
        ("DROP", "-i eth+ -j ACCEPT", ""),
        ("DROP", "! -i eth0 -j ACCEPT", "80"),
        ("DROP", "-s 192.0.2.0/24 -p tcp -m multiport --dports 80,443 -j ACCEPT", "4789"),
        ("DROP", "-p tcp --dport 80 -j cdn\n-A cdn -s 192.0.2.0/24 -j ACCEPT\n-A cdn -j DROP", "4789"),
        ("DROP", "-p udp -m set --match-set nodes src -j ACCEPT", "80"),
        ("ACCEPT", "-m set --match-set bans src -j DROP", ""),
        ("ACCEPT", "-j DROP\n-A INPUT -j ACCEPT", "4789,80"),
        ("ACCEPT", "-p udp -m comment --comment \"-j ACCEPT\" -j own\n-A own -j DROP", "4789"),
        ("ACCEPT", "-j own\n-A own -m limit --limit 9/sec -j RETURN\n-A own -j DROP", ""),
        ("ACCEPT", "-j INPUT", ""),
    ] {
        assert_eq!(
            blocked("iptables", &format!("*filter\n:INPUT {policy}\n-A INPUT {rule}\nCOMMIT")),
            expected,
            "{rule}"
        );
    }
}

#[test]
fn nftables_rules_are_followed_in_order() {
    for (policy, rule, expected) in [
        ("drop", "ct state vmap { invalid : drop, established : accept }\niif \"lo\" accept", "4789,80"),
        ("drop", "icmpv6 type { nd-router-advert } accept\nmeta l4proto { icmp, ipv6-icmp } accept", "4789,80"),
        ("drop", "tcp dport { 22, 80 } accept", "4789"),
        ("drop", "ip saddr @cdn tcp dport 80 accept", "4789"),
        ("drop", "ip saddr 10.0.0.0/24 udp dport 4789-4790 counter accept", "80"),
        ("drop", "ip saddr . udp dport { 10.0.0.2 . 4789 } accept", "80"),
        ("drop", "iifname != \"eth0\" accept", "80"),
        ("accept", "ip saddr @bans drop", ""),
        ("accept", "counter reject with icmpx admin-prohibited", "4789,80"),
    ] {
        assert_eq!(blocked("nft", &nft("input", policy, rule)), expected, "{rule}");
    }
}

#[test]
fn forward_chain_is_opened_once_and_saved_only_if_the_file_has_it() {
    let closed = nft("forward", "drop", "");
    let found = additions(&[("nft", &closed), ("nft-file", "/rules")]).remove(0);
    assert!(found.is_temporary);
    assert_eq!(found.commands[0], "nft 'add rule inet f c iifname \"slwm*\" accept'");
    let added = found.commands.join("\n").replace("nft 'add rule inet f c ", "").replace('\'', "");
    assert!(additions(&[("nft", &nft("forward", "drop", &added))]).is_empty());
    let saved = additions(&[("nft", &closed), ("nft-saved", &closed), ("nft-file", "/rules")]).remove(0);
    assert_eq!(saved.commands[1], "sed -i '$a add rule inet f c iifname \"slwm*\" accept' /rules");
}
