//! Reads a container's sockets from the network namespace of its main process.
#![allow(clippy::disallowed_methods)] // `/proc` is kernel state, not files on disk

mod diag;

use crate::{ContainerState, Sockets};
use model::Listeners;
use std::collections::BTreeSet;
use std::fs;
use std::io::BufRead;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

/// The kernel's state codes for a listening TCP socket and an unconnected UDP socket.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";
/// The states in which a client still waits for data: `ESTABLISHED`, `SYN_RECV`, and `FIN_WAIT1`, in which the
/// container has closed a connection but the kernel has not delivered everything.
const TCP_OPEN: [&str; 3] = ["01", "03", "04"];
/// The address of the engine's DNS server in each container.
const ENGINE_DNS: [u8; 4] = [127, 0, 0, 11];

/// Returns the sockets in the network namespace of process `pid`. Returns `None` if the process has exited or is in the
/// daemon's network namespace.
pub(super) async fn for_process(pid: i64) -> Option<Sockets> {
    if pid <= 0 {
        return None;
    }
    seams::spawn_blocking(move || read_sockets(&Path::new("/proc").join(pid.to_string()))).await.ok()?
}

/// Returns a container's listening TCP ports, or `None` if the container has exited or is in the daemon's network
/// namespace.
pub(super) async fn listeners(container: &ContainerState) -> Option<Listeners> {
    let process = Path::new("/proc").join(container.pid.to_string());
    let mut listeners = Listeners { exposed_port: container.exposed_port, ..Listeners::default() };
    let read = move || {
        has_own_network(&process)?.then_some(())?;
        add_listeners(&mut listeners, diag::tcp_listeners(&process)?);
        Some(listeners)
    };
    seams::spawn_blocking(read).await.ok()?
}

fn add_listeners(listeners: &mut Listeners, found: Vec<(IpAddr, u16)>) {
    for (address, port) in found.into_iter().filter(|(address, _)| *address != IpAddr::from(ENGINE_DNS)) {
        let ports = if address.is_loopback() { &mut listeners.loopback_ports } else { &mut listeners.ports };
        ports.insert(port);
    }
}

/// Returns the address, the port and the inode of the listening sockets at the start of a TCP socket table.
pub(super) fn listening(list: impl BufRead) -> impl Iterator<Item = ((IpAddr, u16), Option<u64>)> {
    list.lines().skip(1).map_while(Result::ok).map_while(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (Some(local), Some(TCP_LISTEN)) = (fields.next(), fields.nth(1)) else { return None };
        let (address, port) = local.split_once(':')?;
        let inode = fields.nth(5).and_then(|inode| inode.parse().ok());
        Some(((parse_address(address)?, u16::from_str_radix(port, 16).ok()?), inode))
    })
}

/// If `exposed` contains exactly one TCP port, returns that port. Entries have the form `80/tcp`.
pub(super) fn only_tcp_port<'a>(exposed: impl Iterator<Item = &'a String>) -> Option<u16> {
    let mut ports = exposed.filter_map(|port| port.strip_suffix("/tcp").unwrap_or(port).parse().ok());
    ports.next().filter(|first| ports.all(|other| other == *first))
}

fn has_own_network(process: &Path) -> Option<bool> {
    let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    Some(network(process)? != network(Path::new("/proc/self"))?)
}

fn read_sockets(process: &Path) -> Option<Sockets> {
    if !has_own_network(process)? {
        return None;
    }
    let list = |name: &str| fs::read_to_string(process.join("net").join::<PathBuf>(name.into())).unwrap_or_default();
    let has_tcp_port = diag::tcp_listeners(process)?.iter().any(|(address, _)| !address.is_loopback());
    let listens = has_tcp_port || ["udp", "udp6"].iter().any(|name| has_open(&list(name), UDP_UNCONNECTED));
    // The TCP tables are expensive, and a container that is still starting has no clients.
    let clients = if has_tcp_port { clients(&["tcp", "tcp6"].map(list).concat()) } else { BTreeSet::new() };
    Some(Sockets { listens, accepted: accepted(&list("snmp"))?, clients })
}

/// Returns the IPv4 peers of the open connections to listening ports in the TCP socket tables `list`.
fn clients(list: &str) -> BTreeSet<Ipv4Addr> {
    let sockets = list.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        Some((fields.next()?.split_once(':')?.1, fields.next()?.split_once(':')?.0, fields.next()?))
    });
    let listening: BTreeSet<&str> =
        sockets.clone().filter(|(_, _, state)| *state == TCP_LISTEN).map(|(port, ..)| port).collect();
    let open = sockets.filter(|(port, _, state)| TCP_OPEN.contains(state) && listening.contains(port));
    open.filter_map(|(_, peer, _)| match parse_address(peer)? {
        IpAddr::V4(peer) => Some(peer),
        IpAddr::V6(_) => None,
    })
    .collect()
}

/// Returns whether the socket table `list` has a socket in `state` that is bound to a non-loopback address. The
/// engine's DNS server listens on loopback, so it does not count.
fn has_open(list: &str, state: &str) -> bool {
    list.lines().skip(1).any(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (local, _, socket_state) = (fields.next(), fields.next(), fields.next());
        socket_state == Some(state)
            && local.and_then(|l| l.split_once(':')).is_some_and(|(address, _)| !is_loopback(address))
    })
}

fn is_loopback(address: &str) -> bool {
    parse_address(address).is_some_and(|address| address.is_loopback())
}

/// Parses an address of a socket table, where it is hexadecimal, with each 4-byte group in host byte order. Returns an
/// IPv4-mapped address as IPv4.
fn parse_address(address: &str) -> Option<IpAddr> {
    let groups = address.as_bytes().chunks(8).map(|group| {
        let group = std::str::from_utf8(group).ok()?;
        u32::from_str_radix(group, 16).ok().map(u32::to_ne_bytes)
    });
    match groups.collect::<Option<Vec<[u8; 4]>>>()?.as_slice() {
        [v4] => Some(IpAddr::from(*v4)),
        v6 => Some(IpAddr::from(<[u8; 16]>::try_from(v6.as_flattened()).ok()?).to_canonical()),
    }
}

/// Reads the count of accepted connections (`PassiveOpens`) from `/proc/net/snmp`, where a line of values follows a
/// line of names.
fn accepted(counters: &str) -> Option<u64> {
    let mut tcp_lines = counters.lines().filter_map(|line| line.strip_prefix("Tcp: "));
    let (names, values) = (tcp_lines.next()?, tcp_lines.next()?);
    let mut both = names.split_ascii_whitespace().zip(values.split_ascii_whitespace());
    both.find(|(name, _)| *name == "PassiveOpens")?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_open_ignores_loopback_and_connected_sockets() {
        let line = |address: &str, state: &str| {
            format!(
                "  sl  local_address rem_address   st\n   0: {address}:0050 00000000:0000 {state} 00000000:00000000\n"
            )
        };
        let v4 = |octets: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(octets));
        let v6 = |address: &str| {
            let octets = address.parse::<std::net::Ipv6Addr>().unwrap().octets();
            octets.as_chunks::<4>().0.iter().map(|group| v4(*group)).collect::<String>()
        };
        for (address, expected) in [
            (v4([0, 0, 0, 0]), true),
            (v4([10, 0, 1, 7]), true),
            (v4([127, 0, 0, 11]), false),
            (v6("::"), true),
            (v6("fd00::7f"), true),
            (v6("::1"), false),
            (v6("::ffff:127.0.0.1"), false),
            (v6("::ffff:10.0.1.7"), true),
        ] {
            assert_eq!(has_open(&line(&address, TCP_LISTEN), TCP_LISTEN), expected, "{address}");
            assert!(!has_open(&line(&address, "01"), TCP_LISTEN), "an established socket is not listening");
        }
        assert!(!has_open("", TCP_LISTEN) && !has_open("x\n\n1:\n", TCP_LISTEN));
    }

    // Promise: route-default-port
    #[test]
    fn listening_and_exposed_ports_are_parsed() {
        let line = |address: [u8; 4], port: u16, state: &str| {
            format!("   0: {:08X}:{port:04X} 00000000:0000 {state} 00000000:00000000\n", u32::from_ne_bytes(address))
        };
        let list = [
            "  sl  local_address rem_address   st\n".to_owned(),
            line(ENGINE_DNS, 40000, TCP_LISTEN),
            line([0, 0, 0, 0], 3000, TCP_LISTEN),
            line([127, 0, 0, 1], 9000, TCP_LISTEN),
            line([10, 0, 0, 2], 50000, "01"),
        ];
        let mut listeners = Listeners::default();
        add_listeners(&mut listeners, listening(list.concat().as_bytes()).map(|(local, _)| local).collect());
        assert_eq!((listeners.ports, listeners.loopback_ports), ([3000].into(), [9000].into()));
        for (exposed, expected) in
            [("3000/tcp 53/udp", Some(3000)), ("3000", Some(3000)), ("1/tcp 2/tcp", None), ("", None)]
        {
            let ports: Vec<String> = exposed.split(' ').map(str::to_owned).collect();
            assert_eq!(only_tcp_port(ports.iter()), expected, "{exposed}");
        }
    }

    #[test]
    fn clients_are_the_peers_of_open_incoming_connections() {
        let hex = |octets: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(octets));
        let line = |port: u16, peer: String, state: &str| format!("0: 00000000:{port:04X} {peer}:9C40 {state} 0:0\n");
        let list = [
            "  sl  local_address rem_address   st\n".to_owned(),
            line(80, hex([10, 0, 0, 1]), "01"),
            line(80, hex([0; 4]), TCP_LISTEN),
            line(80, [[0; 4], [0; 4], [0, 0, 0xff, 0xff], [10, 0, 0, 2]].map(hex).concat(), "04"),
            line(80, hex([10, 0, 0, 3]), "06"),
            line(80, hex([10, 0, 0, 4]), "08"),
            line(50000, hex([10, 0, 0, 5]), "01"),
        ];
        assert_eq!(clients(&list.concat()), [Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 0, 2)].into());
    }

    #[test]
    fn connections_are_counted() {
        let counters =
            "Ip: Forwarding\nIp: 1\nTcp: RtoMin ActiveOpens PassiveOpens\nTcp: 200 5 7\nUdp: InDatagrams\nUdp: 1\n";
        assert_eq!(accepted(counters), Some(7));
        assert_eq!([accepted(""), accepted("Tcp: PassiveOpens\n"), accepted("Tcp: A\nTcp: 1\n")], [None; 3]);
    }
}
