//! How the client of a connection learns that it is over, though nobody is left who could say so: it is sent a packet out of turn. It
//! answers with where it is, and this machine, which knows no such connection, ends it with exactly that.

use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto, socket};
use std::io;
use std::net::SocketAddrV4;

/// An IPv4 header and one of TCP, both without options.
const HEADER_BYTES: usize = 20;
/// The flag that a packet acknowledges something, as all do within a connection.
const ACK: u8 = 0x10;

/// Has the client of a TCP connection ask this machine about it. `server` is where the client thinks that it is connected to.
pub(super) fn provoke_reset(client: SocketAddrV4, server: SocketAddrV4) -> io::Result<()> {
    let socket = socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::RAW))?;
    sendto(&socket, &packet(server, client), SendFlags::empty(), &client)?;
    Ok(())
}

fn packet(from: SocketAddrV4, to: SocketAddrV4) -> [u8; 2 * HEADER_BYTES] {
    let mut tcp = [0; HEADER_BYTES];
    tcp[..2].copy_from_slice(&from.port().to_be_bytes());
    tcp[2..4].copy_from_slice(&to.port().to_be_bytes());
    // Numbers that are nobody's turn but by a rare chance. Then the client drops the packet, and hears with its next one.
    tcp[12] = (HEADER_BYTES as u8 / 4) << 4;
    tcp[13] = ACK;
    let sum = checksum(&[&from.ip().octets(), &to.ip().octets(), &[0, 6, 0, HEADER_BYTES as u8], &tcp]);
    tcp[16..18].copy_from_slice(&sum.to_be_bytes());
    let mut packet = [0; 2 * HEADER_BYTES];
    // The kernel writes the length, the number and the checksum.
    packet[0] = 0x45;
    packet[8] = 64;
    packet[9] = 6;
    packet[12..16].copy_from_slice(&from.ip().octets());
    packet[16..20].copy_from_slice(&to.ip().octets());
    packet[HEADER_BYTES..].copy_from_slice(&tcp);
    packet
}

/// The internet checksum of parts with an even length each.
fn checksum(parts: &[&[u8]]) -> u16 {
    let words = parts.iter().flat_map(|part| part.chunks(2)).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}
