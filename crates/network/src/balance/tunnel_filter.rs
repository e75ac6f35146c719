//! The nftables rules that protect the swarm's VXLAN tunnels. They accept a VXLAN packet only if it comes from a swarm
//! node and arrives at this node's data path address. No other host, container or user process can inject packets into
//! a network.
//!
//! With the policy `encryption=all`, the rules also drop the VXLAN packets that the encryption stage forbids, whatever
//! the state of the devices. Encrypted packets are not filtered: they are authenticated, and may come through NAT.

use super::mesh::TUNNELED;
use super::script::NftScript;
use super::{Flow, Rules};
use crate::DesiredNetworks;
use model::{EncryptionStage, Vni};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

/// The engine's bridge for outbound traffic from containers. Its MTU may exceed the MTU of the route out of the host,
/// so the rules clamp the TCP MSS of its traffic.
const GATEWAY_BRIDGE: &str = "docker_gwbridge";

/// The rules that restrict which senders can reach this node's tunnels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelFilter {
    /// The local address and UDP port of the tunnels.
    local: Option<(IpAddr, u16)>,
    /// The swarm's VXLAN network identifiers (VNIs). Only packets with these VNIs are filtered, because unrelated
    /// tunnels may use the same port.
    networks: BTreeSet<Vni>,
    /// The other nodes.
    nodes: BTreeSet<IpAddr>,
    /// The stage that decides whether VXLAN packets may leave and arrive.
    encryption: EncryptionStage,
}

/// Computes the filter that lets the known nodes send to the address `local`. The filter covers the VNIs in `desired`
/// and in `networks`. Use `networks` for VNIs that are no longer desired but may still exist in the kernel.
pub fn tunnel_filter(
    desired: &DesiredNetworks,
    local: IpAddr,
    networks: impl IntoIterator<Item = Vni>,
) -> TunnelFilter {
    let networks: BTreeSet<Vni> = networks.into_iter().chain(desired.networks.values().map(|n| n.vni)).collect();
    if networks.is_empty() {
        return TunnelFilter::default();
    }
    // Use `extend` to save memory. The iterator may yield an address for every container, and `collect` would buffer
    // and sort all of them before it removes the duplicates.
    let mut nodes = BTreeSet::new();
    nodes.extend(desired.peer_addresses());
    TunnelFilter { local: Some((local, desired.port)), networks, nodes, encryption: desired.encryption }
}

// === impl TunnelFilter ===

impl TunnelFilter {
    /// Returns the encryption stage that the filter enforces.
    pub fn encryption(&self) -> EncryptionStage {
        self.encryption
    }

    /// Lowers the encryption stage to that of the tunnels, while they have not caught up.
    pub(crate) fn limit_encryption(&mut self, stage: EncryptionStage) {
        self.encryption = self.encryption.min(stage);
    }

    /// Returns the nftables keywords for the data path's address family.
    fn family(&self) -> (&'static str, &'static str) {
        if self.local.is_some_and(|(at, _)| at.is_ipv6()) { ("ip6", "ipv6_addr") } else { ("ip", "ipv4_addr") }
    }

    /// Returns the rules that select the swarm's packets by the VNI in their VXLAN header.
    fn match_rules(&self, port: u16) -> String {
        let networks: Vec<String> = self.networks.iter().map(|vni| format!("{:#x}", vni.0)).collect();
        let ours = format!("udp dport {port} @th,96,24 {{ {} }}", networks.join(", "));
        let verdict = if self.encryption == EncryptionStage::Required { "drop" } else { "jump judge" };
        // The second rule drops VXLAN packets from local processes. It matches every packet that has a socket owner
        // (`meta skuid`). Packets with the `TUNNELED` mark are exempt: they come from the kernel's tunnel, even if they
        // have a socket owner. A node that sends encrypted packets drops those of the kernel's tunnel too.
        let senders = if self.encryption >= EncryptionStage::Sending {
            String::new()
        } else {
            format!("meta skuid >= 0 meta mark != {TUNNELED:#x} ")
        };
        format!(
            "add rule inet swarmlite_tunnels arriving {ours} {verdict}
add rule inet swarmlite_tunnels leaving {senders}{ours} drop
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
        let is_changed = self.networks != previous.networks || self.encryption != previous.encryption;
        if let Some((_, port)) = self.local.filter(|_| is_changed) {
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
