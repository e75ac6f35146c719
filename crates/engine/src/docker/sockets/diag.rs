//! Lists the listening TCP sockets of a network namespace with `sock_diag(7)`. For `/proc/net/tcp`, the kernel walks its
//! table of connections, whose size follows the host's memory, even if the namespace has none.

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::Once;

const HEADER_BYTES: usize = 16;
/// The size of `inet_diag_sockid`, which a dump leaves empty.
const SOCKET_ID_BYTES: usize = 48;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP_REQUEST: u16 = 0x301;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// The bit of the state `TCP_LISTEN`.
const LISTENING: u32 = 1 << 10;

/// Returns the address and port of each listening socket, or `None` if the process has exited or the kernel cannot tell.
pub(super) fn tcp_listeners(process: &Path) -> Option<Vec<(IpAddr, u16)>> {
    static WARNING: Once = Once::new();
    let namespace = File::open(process.join("ns/net")).ok()?;
    let list = |socket: OwnedFd| {
        // A kernel without IPv6 rejects the second request.
        Ok([dump(&socket, AF_INET)?, dump(&socket, AF_INET6).unwrap_or_default()].concat())
    };
    let warn = |error: &io::Error| {
        WARNING.call_once(|| {
            tracing::warn!("cannot see the ports of containers: {error}; load the kernel module tcp_diag");
        });
    };
    open_in(&namespace).and_then(list).inspect_err(warn).ok()
}

/// Opens a socket in the namespace. A thread of its own enters that, so that no other work runs there.
fn open_in(namespace: &File) -> io::Result<OwnedFd> {
    let open = || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG))?)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, open)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn dump(socket: &OwnedFd, family: u8) -> io::Result<Vec<(IpAddr, u16)>> {
    const DONE: u16 = 3;
    let body = [&[family, IPPROTO_TCP, 0, 0][..], &LISTENING.to_ne_bytes(), &[0; SOCKET_ID_BYTES]].concat();
    let length = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes();
    let request = [&length[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &DUMP_REQUEST.to_ne_bytes(), &[0; 8], &body];
    send(socket, &request.concat(), SendFlags::empty())?;

    let (mut found, mut buffer) = (Vec::new(), vec![0; 32 << 10]);
    loop {
        let (received, _) = recv(socket, buffer.as_mut_slice(), RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let Some((kind, body, after)) = split_message(rest) {
            rest = after;
            if kind == SOCK_DIAG_BY_FAMILY {
                found.extend(local_address(body));
                continue;
            }
            // Both an error and the end of a dump begin with a negated error code.
            return match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                0 if kind == DONE => Ok(found),
                code => Err(io::Error::from_raw_os_error(-code)),
            };
        }
    }
}

/// Returns the type and body of the first message, and the remaining bytes.
fn split_message(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = u32::from_ne_bytes(*bytes.first_chunk()?) as usize;
    let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
    Some((kind, bytes.get(HEADER_BYTES..length)?, bytes.get(length.next_multiple_of(4)..).unwrap_or_default()))
}

/// Reads an `inet_diag_msg`. Returns an IPv4-mapped address as IPv4.
fn local_address(message: &[u8]) -> Option<(IpAddr, u16)> {
    let (port, address) = (u16::from_be_bytes(*message.get(4..)?.first_chunk()?), message.get(8..)?);
    let address = match *message.first()? {
        AF_INET => IpAddr::from(*address.first_chunk::<4>()?),
        _ => IpAddr::from(*address.first_chunk::<16>()?).to_canonical(),
    };
    Some((address, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_has_a_listener_but_not_its_client() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let socket = rustix::net::socket(AddressFamily::NETLINK, SocketType::RAW, Some(netlink::SOCK_DIAG)).unwrap();
        let found = dump(&socket, AF_INET).unwrap();
        let is_listed = |address: std::net::SocketAddr| found.contains(&(address.ip(), address.port()));
        assert!(is_listed(server.local_addr().unwrap()) && !is_listed(client.local_addr().unwrap()), "{found:?}");
    }
}
