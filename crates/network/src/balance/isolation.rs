//! Firewall rules that prevent a task with published ports from reaching containers on the engine's bridge networks.
//!
//! Such a task sends all its outbound traffic through the host, and the engine's firewall has no rules for the task's
//! interface. Swarmlite therefore drops the packets in its own nftables tables. The engine cannot override such a drop,
//! regardless of its version, firewall backend or rule order.
//!
//! Bridge names cannot identify the engine's networks: the engine's bridges can have any name, and the host's uplink
//! can be a bridge too. The rules therefore match the bridge port that a packet leaves through. The engine names its
//! containers' ports `veth*`. The rules need no list of networks, so a new network is protected as soon as it exists.
//!
//! Two netfilter hooks are needed. The IP hook sees the connection state but not the bridge port, so it only marks the
//! packet. The bridge hook then drops a marked packet if it leaves through a `veth*` port.
//!
//! If the ingress network is internal, as in a rehearsal, a task reaches no host at all. Neither does a confined task
//! of a stack copy.

use crate::overlay::CONTAINER_LINKS;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The firewall mark for packets that must not reach a container on a bridge. Only the top byte is used.
const ISOLATED: u32 = 0x5600_0000;
const MASK: u32 = 0xff00_0000;
/// The bridges of Proxmox, LXC, LXD and Incus. Their guests are also attached through `veth*` ports. Tasks may reach
/// these guests, because they are ordinary hosts on the network and not the engine's containers.
const GUEST_BRIDGES: [&str; 4] = ["vmbr", "lxcbr", "lxdbr", "incusbr"];

/// The nftables commands that remove the bridge table, if there is one.
pub(super) const REMOVAL: &str = "table bridge swarmlite_mesh\ndelete table bridge swarmlite_mesh\n";

/// Returns the nftables rules. They allow reply packets, and connections to ports that the engine publishes.
pub(super) fn rules() -> String {
    let guests = GUEST_BRIDGES.map(|prefix| format!("  oifname \"{prefix}*\" accept\n")).concat();
    let other_bits = !MASK;
    format!(
        "table ip swarmlite_mesh {{
 chain to_bridges {{
  type filter hook forward priority -140; policy accept;
  iifname != \"{CONTAINER_LINKS}*\" accept
  ct direction reply accept
  ct status dnat accept
{guests}  meta oifkind \"bridge\" meta mark set meta mark and {other_bits:#x} or {ISOLATED:#x}
 }}
}}
table bridge swarmlite_mesh {{
 chain to_containers {{
  type filter hook output priority 0; policy accept;
  meta mark and {MASK:#x} == {ISOLATED:#x} oifname \"veth*\" drop
 }}
}}
"
    )
}

/// Returns the rules that refuse the connections of `confined` containers, and of all containers if the ingress network
/// `is_internal`. Its tunnels match the pattern `tunnel`. A container may still reply. One that is not confined may also
/// connect to a port that this node forwards to another container.
///
/// The rules are in the same table as those that masquerade a container's connections and route their replies. If
/// another process removes the table, a container therefore still cannot open a connection.
pub(super) fn outbound_rules(tunnel: &str, is_internal: bool, confined: &BTreeSet<Ipv4Addr>) -> String {
    let (mut to_outside, mut to_host) = (String::new(), String::new());
    if is_internal {
        to_outside = format!("  iifname \"{CONTAINER_LINKS}*\" oifname != \"{CONTAINER_LINKS}*\" jump only_replies\n");
        to_host = format!("  iifname \"{CONTAINER_LINKS}*\" jump only_replies\n");
    }
    if !confined.is_empty() {
        let addresses = Vec::from_iter(confined.iter().map(Ipv4Addr::to_string)).join(", ");
        let rule = format!("  iifname \"{CONTAINER_LINKS}*\" ip saddr {{ {addresses} }} jump only_replies\n");
        to_outside.push_str(&rule);
        to_host.push_str(&rule);
    }
    if to_host.is_empty() {
        return String::new();
    }
    format!(
        "table ip swarmlite_mesh {{
 chain only_replies {{
  iifname \"{tunnel}\" return
  ct direction reply return
  meta l4proto tcp reject with tcp reset
  reject
 }}
 chain to_outside {{
  type filter hook forward priority -140; policy accept;
{to_outside} }}
 chain to_host {{
  type filter hook input priority -140; policy accept;
{to_host} }}
}}
"
    )
}
