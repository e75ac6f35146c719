//! The kinds of plaintext that a datagram carries, and the space that a packet has for them.

use super::fragment::Fragment;
use super::frame::Segment;
use super::path_message::PathMessage;
use super::replay_notice::ReplayNotice;
use super::session::ENCRYPTION_OVERHEAD;
use std::net::IpAddr;

/// The size of a UDP header.
pub(super) const UDP_HEADER_BYTES: usize = 8;

/// The plaintext of a datagram. Its second byte determines the kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Payload<'a> {
    Segment(Segment<'a>),
    Fragment(Fragment<'a>),
    Path(PathMessage),
    Replay(ReplayNotice),
}

// === impl Payload ===

impl<'a> Payload<'a> {
    /// Decodes a payload. Returns `None` if it is malformed.
    pub(super) fn read(bytes: &'a [u8]) -> Option<Payload<'a>> {
        Segment::read(bytes)
            .map(Payload::Segment)
            .or_else(|| Fragment::read(bytes).map(Payload::Fragment))
            .or_else(|| PathMessage::read(bytes).map(Payload::Path))
            .or_else(|| ReplayNotice::read(bytes).map(Payload::Replay))
    }
}

/// Splits a frame from the MAC address `source` into segments, and fragments those that exceed `max_len` bytes. `emit`
/// gets the length of each payload, and a function that appends its encoding. `oversized` is a reusable buffer.
pub(super) fn for_each_payload(
    frame: &[u8],
    source: [u8; 6],
    max_len: usize,
    oversized: &mut Vec<u8>,
    mut emit: impl FnMut(usize, &dyn Fn(&mut Vec<u8>)),
) {
    for segment in Segment::split(frame, max_len) {
        if segment.len() <= max_len {
            emit(segment.len(), &|out: &mut Vec<u8>| segment.write(out));
            continue;
        }
        oversized.clear();
        segment.write(oversized);
        for fragment in Fragment::split(oversized, source, max_len) {
            emit(fragment.len(), &|out: &mut Vec<u8>| fragment.write(out));
        }
    }
}

/// Returns the length of the payload that fills an IP packet of `packet_size` bytes to the address `to`.
pub(super) fn capacity(packet_size: u16, to: IpAddr) -> usize {
    let ip_header = if to.is_ipv4() { 20 } else { 40 };
    usize::from(packet_size).saturating_sub(ip_header + UDP_HEADER_BYTES + ENCRYPTION_OVERHEAD)
}

#[cfg(test)]
mod tests {
    use super::super::path_message::MessageKind;
    use super::*;

    #[test]
    fn path_messages_round_trip_and_are_not_segments() {
        for address in ["192.0.2.1:4790", "[2001:db8::1]:61000"] {
            let address: std::net::SocketAddr = address.parse().unwrap();
            for (kind, min_len) in [(MessageKind::Ping, 0), (MessageKind::Ping, 1432), (MessageKind::Pong(address), 0)]
            {
                let message = PathMessage { sender: address.ip(), challenge: u64::MAX - 1, probe: 1500, kind };
                let mut bytes = Vec::new();
                message.write(min_len, &mut bytes);
                assert_eq!(bytes.len(), min_len.max(46));
                assert_eq!(Payload::read(&bytes), Some(Payload::Path(message)));
                assert_eq!(Segment::read(&bytes), None, "release 0.2.0 reads only segments");
                assert_eq!(Payload::read(&bytes[..45]), None);
            }
        }
    }

    #[test]
    fn replay_notice_round_trips_and_is_no_other_payload() {
        let (notice, mut bytes) = (ReplayNotice { session: [3; 12], newest: u32::MAX - 1 }, Vec::new());
        notice.write(&mut bytes);
        assert_eq!(Payload::read(&bytes), Some(Payload::Replay(notice)));
        assert_eq!(Payload::read(&bytes[..17]), None);
    }
}
