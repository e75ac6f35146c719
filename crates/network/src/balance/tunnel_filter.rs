//! Packets of the swarm's networks come from its nodes alone, to the address of this node's data path: nobody else, no container and
//! no user's process, gets anything into a network.

use super::mesh::TUNNELED;
use super::script::NftScript;
use super::{Flow, Rules};
use crate::DesiredNetworks;
use model::Vni;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

/// The engine's bridge, by which containers get out of the swarm's networks. Its packets may be too long outside.
const GATEWAY_BRIDGE: &str = "docker_gwbridge";

/// Who may send packets to this node's tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelFilter {
    /// Where they take them: this machine's own address on the way to the other nodes, and the UDP port.
    local: Option<(IpAddr, u16)>,
    /// The networks. Others' tunnels may have the same port.
    networks: BTreeSet<Vni>,
    /// The other nodes.
    nodes: BTreeSet<IpAddr>,
}

/// The other nodes of the swarm, as far as this one is told of them. Their packets arrive at `local`. `networks` are
/// what the kernel may have, told of or not.
pub fn tunnel_filter(
    desired: &DesiredNetworks,
    local: IpAddr,
    networks: impl IntoIterator<Item = Vni>,
) -> TunnelFilter {
    let networks: BTreeSet<Vni> = networks.into_iter().chain(desired.networks.values().map(|n| n.vni)).collect();
    if networks.is_empty() {
        return TunnelFilter::default();
    }
    TunnelFilter { local: Some((local, desired.port)), networks, nodes: desired.peer_addresses().collect() }
}

// === impl TunnelFilter ===

impl TunnelFilter {
    /// The words for addresses of the data path's kind.
    fn family(&self) -> (&'static str, &'static str) {
        if self.local.is_some_and(|(at, _)| at.is_ipv6()) { ("ip6", "ipv6_addr") } else { ("ip", "ipv4_addr") }
    }

    /// The rules that pick out packets of our networks, by the number in their VXLAN header.
    fn match_rules(&self, port: u16) -> String {
        let networks: Vec<String> = self.networks.iter().map(|vni| format!("{:#x}", vni.0)).collect();
        let ours = format!("udp dport {port} @th,96,24 {{ {} }}", networks.join(", "));
        // Who has a user is a program's socket of this machine's, and not the kernel's tunnel, unless the program speaks through that.
        format!(
            "add rule inet swarmlite_tunnels arriving {ours} jump judge
add rule inet swarmlite_tunnels leaving meta skuid >= 0 meta mark != {TUNNELED:#x} {ours} drop
"
        )
    }

    fn elements<'a>(verb: &str, nodes: impl IntoIterator<Item = &'a IpAddr>) -> String {
        let nodes: Vec<String> = nodes.into_iter().map(IpAddr::to_string).collect();
        if nodes.is_empty() {
            return String::new();
        }
        format!("{verb} element inet swarmlite_tunnels nodes {{ {} }}\n", nodes.join(", "))
    }
}

impl Rules for TunnelFilter {
    fn full_script(&self) -> NftScript {
        const TABLE: &str = "table inet swarmlite_tunnels";
        let mut text = format!("{TABLE}\ndelete {TABLE}\n");
        let Some((at, port)) = self.local else { return NftScript::new(text) };
        let (ip, address) = self.family();
        let _ = write!(
            text,
            "{TABLE} {{
 set nodes {{
  type {address}
 }}
 chain arriving {{
  type filter hook prerouting priority -300; policy accept;
 }}
 chain leaving {{
  type filter hook output priority -300; policy accept;
 }}
 chain judge {{
  {ip} daddr != {at} fib daddr type local drop
  {ip} saddr @nodes fib saddr . iif oif exists return
  drop
 }}
 chain outward {{
  type filter hook forward priority -150; policy accept;
  iifname \"{GATEWAY_BRIDGE}\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
  oifname \"{GATEWAY_BRIDGE}\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
 }}
}}
"
        );
        text.push_str(&TunnelFilter::elements("add", &self.nodes));
        text.push_str(&self.match_rules(port));
        NftScript::new(text)
    }

    fn changes_from(&self, previous: &TunnelFilter) -> Option<NftScript> {
        if self.local != previous.local {
            return Some(self.full_script());
        }
        let mut text = TunnelFilter::elements("delete", previous.nodes.difference(&self.nodes));
        text.push_str(&TunnelFilter::elements("add", self.nodes.difference(&previous.nodes)));
        if let Some((_, port)) = self.local.filter(|_| self.networks != previous.networks) {
            text.push_str("flush chain inet swarmlite_tunnels arriving\nflush chain inet swarmlite_tunnels leaving\n");
            text.push_str(&self.match_rules(port));
        }
        (!text.is_empty()).then(|| NftScript::new(text))
    }

    fn forbids_more_than(&self, _previous: &TunnelFilter) -> bool {
        false
    }

    fn allows(&self, _before: Option<&TunnelFilter>, _flow: &Flow) -> bool {
        true
    }
}
