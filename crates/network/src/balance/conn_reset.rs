//! Resets a client's TCP connection after the server has gone away.
//!
//! A client accepts an RST only with the right sequence number, which this host does not know. The host therefore sends
//! an out-of-window ACK, to which the client replies with its sequence numbers. The caller has already deleted the
//! connection's conntrack entry. The host's kernel therefore treats the reply as part of an unknown connection, and
//! answers with an RST that has the right sequence number.

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with};
use std::io;
use std::net::SocketAddrV4;

/// The size of an IPv4 or TCP header without options.
const HEADER_BYTES: usize = 20;
/// The TCP ACK flag.
const ACK: u8 = 0x10;

/// Sends the out-of-window ACK. `server` is the address that the client connected to.
pub(super) fn provoke_reset(client: SocketAddrV4, server: SocketAddrV4) -> io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    sendto(&socket, &packet(server, client), SendFlags::empty(), &client)?;
    Ok(())
}

fn packet(from: SocketAddrV4, to: SocketAddrV4) -> [u8; 2 * HEADER_BYTES] {
    let mut tcp = [0; HEADER_BYTES];
    tcp[..2].copy_from_slice(&from.port().to_be_bytes());
    tcp[2..4].copy_from_slice(&to.port().to_be_bytes());
    // The sequence number stays 0, which is almost always outside the client's window. If 0 is inside the window, the
    // client ignores this ACK and gets the reset only when it next sends a packet.
    tcp[12] = (HEADER_BYTES as u8 / 4) << 4;
    tcp[13] = ACK;
    let sum = checksum(&[&from.ip().octets(), &to.ip().octets(), &[0, 6, 0, HEADER_BYTES as u8], &tcp]);
    tcp[16..18].copy_from_slice(&sum.to_be_bytes());
    let mut packet = [0; 2 * HEADER_BYTES];
    // The kernel fills in the length, the ID and the checksum.
    packet[0] = 0x45; // IPv4, with a header of five 32-bit words
    packet[8] = 64; // TTL
    packet[9] = 6; // protocol: TCP
    packet[12..16].copy_from_slice(&from.ip().octets());
    packet[16..20].copy_from_slice(&to.ip().octets());
    packet[HEADER_BYTES..].copy_from_slice(&tcp);
    packet
}

/// Computes the Internet checksum. Each part must have an even length.
fn checksum(parts: &[&[u8]]) -> u16 {
    let words = parts.iter().flat_map(|part| part.chunks(2)).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}
