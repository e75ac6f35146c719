//! Forwards published ports and routes to a server that listens only on the address of its host name.
//!
//! Under Compose, that address receives all traffic. A task has it on its first network, but its published ports and
//! routes arrive at its address on the ingress network or on `docker_gwbridge`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::Ipv4Addr;

/// The addresses of a container whose host name resolves to only one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The address of the host name.
    pub address: Ipv4Addr,
    /// The addresses on other overlay networks. As under Compose, their traffic is not forwarded.
    pub others: BTreeSet<Ipv4Addr>,
}

/// Writes a script that replaces the table with these rules.
///
/// A flow is translated only if no socket would receive it, and one at the host name's address would. A UDP server on
/// the wildcard address would otherwise reply from the wrong address. `socket` looks up the packet's destination, so the
/// chain `probe` changes that for a moment. The priority follows the container's own NAT rules.
pub(super) fn write(text: &mut String, host: Option<&HostAddress>) {
    text.push_str("table ip swarmlite_host\ndelete table ip swarmlite_host\n");
    let Some(HostAddress { address, others }) = host else { return };
    let own = others.iter().fold(address.to_string(), |list, other| format!("{list}, {other}"));
    let _ = write!(
        text,
        "table ip swarmlite_host {{
 chain probe {{
  socket transparent {{ 0, 1 }} return
  ip daddr set {address} socket transparent {{ 0, 1 }} dnat to {address}
  ip daddr set ct original ip daddr
 }}
 chain arriving {{
  type nat hook prerouting priority -90; policy accept;
  ip daddr != {{ {own} }} meta l4proto {{ tcp, udp }} fib daddr type local jump probe
 }}
}}
"
    );
}
