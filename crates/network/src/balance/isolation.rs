//! Rules that keep tasks with published ports out of the engine's bridge networks.
//!
//! Such a task sends all its outbound traffic through the host, and the engine's firewall has no rules for its
//! interface. These rules are in our own nftables tables, where a drop is final whatever the engine's version, firewall
//! backend or rule order.
//!
//! Bridge names cannot identify the engine's networks: such a bridge can have any name, and the host's uplink can be a
//! bridge too. The rules therefore match the bridge port that a packet leaves through, which the engine names `veth*`
//! for its containers. The IP hook knows the connection but not the bridge port, so it marks the packet, and the bridge
//! hook drops it. No list of networks is involved, so a new network is isolated from its first packet.

use crate::overlay::CONTAINER_LINKS;

/// The firewall mark for packets that must not reach a container on a bridge. Only the top byte is used.
const ISOLATED: u32 = 0x5600_0000;
const MASK: u32 = 0xff00_0000;
/// The bridges of Proxmox, LXC, LXD and Incus. Their guests are also attached through `veth*` ports, but are not
/// isolated, because they are hosts on the network and not containers of the engine.
const GUEST_BRIDGES: [&str; 4] = ["vmbr", "lxcbr", "lxdbr", "incusbr"];

/// The nftables commands that remove the bridge table, if there is one.
pub(super) const REMOVAL: &str = "table bridge swarmlite_mesh\ndelete table bridge swarmlite_mesh\n";

/// Returns the rules. Replies pass, and so do connections to ports that the engine publishes.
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
