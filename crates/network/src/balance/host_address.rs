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
    /// Whether UDP is forwarded too. That changes packets, which recent kernels forbid with `userns-remap`.
    pub forwards_udp: bool,
}

/// Writes a script that replaces the table with these rules.
///
/// A flow is translated only if no socket would receive it. For UDP, one at the host name's address must exist too,
/// because a server that starts later on the wildcard address would reply from the wrong address. `socket` looks up the
/// packet's destination, so the chain `probe` changes that for a moment. The priority follows the container's own NAT
/// rules.
pub(super) fn write(text: &mut String, host: Option<&HostAddress>) {
    text.push_str("table ip swarmlite_host\ndelete table ip swarmlite_host\n");
    let Some(HostAddress { address, others, forwards_udp }) = host else { return };
    let own = others.iter().fold(address.to_string(), |list, other| format!("{list}, {other}"));
    let (protocols, translation) = if *forwards_udp {
        let probe = format!("ip daddr set {address} socket transparent {{ 0, 1 }} dnat to {address}");
        ("tcp, udp", format!("{probe}\n  ip daddr set ct original ip daddr"))
    } else {
        ("tcp", format!("dnat to {address}"))
    };
    let _ = write!(
        text,
        "table ip swarmlite_host {{
 chain probe {{
  socket transparent {{ 0, 1 }} return
  {translation}
 }}
 chain arriving {{
  type nat hook prerouting priority -90; policy accept;
  ip daddr != {{ {own} }} meta l4proto {{ {protocols} }} fib daddr type local jump probe
 }}
}}
"
    );
}
