//! Detection of ports that other programs on the host listen on.

use crate::balance::protocol_number;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// Returns true if a socket listens on the port at one of these addresses or at the wildcard address. The check tries
/// to bind each of `addresses`. The wildcard address needs no separate attempt, because a listener there also makes
/// these binds fail.
pub(super) fn is_taken(protocol: model::Protocol, port: u16, mut addresses: impl Iterator<Item = Ipv4Addr>) -> bool {
    let is_udp = protocol == model::Protocol::Udp;
    let kind = if is_udp { Type::DGRAM } else { Type::STREAM };
    let bind = |at: Ipv4Addr| {
        let socket = Socket::new(Domain::IPV4, kind, Some(i32::from(protocol_number(protocol)).into()))?;
        // Set `SO_REUSEADDR`, so that connections in `TIME_WAIT` do not make the bind fail. Leave it off for UDP, where
        // it would let two sockets share the port.
        socket.set_reuse_address(!is_udp)?;
        socket.bind(&SocketAddr::from((at, port)).into())
    };
    // The bind also fails while an outgoing connection uses the port, so confirm that there is a listener.
    addresses.any(|at| bind(at).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse))
        && has_listener(protocol, port)
}

/// Returns true if a socket of the host listens on the port.
#[allow(clippy::disallowed_methods)] // reads files in /proc
fn has_listener(protocol: model::Protocol, port: u16) -> bool {
    // In /proc/net, state `0A` is a listening TCP socket, and `07` is an unconnected UDP socket.
    let (files, listening_state) = match protocol {
        model::Protocol::Tcp => (["tcp", "tcp6"], "0A"),
        model::Protocol::Udp => (["udp", "udp6"], "07"),
        model::Protocol::Sctp => return true,
    };
    let port = format!(":{port:04X}");
    // The fields are the line number, the local address, the remote address and the state.
    let is_match = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().take(4).collect();
        matches!(fields[..], [_, local, _, state] if local.ends_with(&port) && state == listening_state)
    };
    let read = |file: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    files.iter().any(|file| read(file).lines().any(is_match))
}
