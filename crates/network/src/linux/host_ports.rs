//! Detection of ports that other programs on the host listen on.

use crate::balance::number;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// Whether something listens on a port at one of these addresses, or at all: who opens it there, too, is told.
pub(super) fn is_taken(protocol: model::Protocol, port: u16, mut addresses: impl Iterator<Item = Ipv4Addr>) -> bool {
    let is_datagrams = protocol == model::Protocol::Udp;
    let kind = if is_datagrams { Type::DGRAM } else { Type::STREAM };
    let bind = |at: Ipv4Addr| {
        let socket = Socket::new(Domain::IPV4, kind, Some(i32::from(number(protocol)).into()))?;
        // Connections that have ended are in nobody's way. Two sockets for datagrams would share the port.
        socket.set_reuse_address(!is_datagrams)?;
        socket.bind(&SocketAddr::from((at, port)).into())
    };
    // A connection that the machine has opened may have the port as well, for a while.
    addresses.any(|at| bind(at).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)) && is_open(protocol, port)
}

/// Whether a socket of the machine waits at a port for whoever comes.
#[allow(clippy::disallowed_methods)] // the kernel's own files
fn is_open(protocol: model::Protocol, port: u16) -> bool {
    let (files, waits) = match protocol {
        model::Protocol::Tcp => (["tcp", "tcp6"], "0A"),
        model::Protocol::Udp => (["udp", "udp6"], "07"),
        model::Protocol::Sctp => return true,
    };
    let port = format!(":{port:04X}");
    // The number of the line, the own address, the other one, the state.
    let is_it = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().take(4).collect();
        matches!(words[..], [_, own, _, state] if own.ends_with(&port) && state == waits)
    };
    let read = |file: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    files.iter().any(|file| read(file).lines().any(is_it))
}
