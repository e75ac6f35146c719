//! The message with which a node tells a sender that it has repeated a datagram number.
//!
//! ```text
//! 0 | type u8 | session id (12 bytes) | newest number u32
//! ```
//! The type has the position of a segment's offload type, so releases up to 0.3.0 drop the message as malformed.

const REPLAY_NOTICE: u8 = 0x83;

/// The highest number that a node has received in a session. If the session's sender has not reached that number yet,
/// its memory has been rolled back. A duplicated or replayed datagram cannot cause such a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplayNotice {
    pub(super) session: [u8; 12],
    pub(super) newest: u32,
}

// === impl ReplayNotice ===

impl ReplayNotice {
    /// Appends the encoded message.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend([0, REPLAY_NOTICE]);
        out.extend(self.session);
        out.extend(self.newest.to_be_bytes());
    }

    /// Decodes a message. Returns `None` if the bytes are something else.
    pub(super) fn read(bytes: &[u8]) -> Option<ReplayNotice> {
        let (session, rest) = bytes.strip_prefix(&[0, REPLAY_NOTICE])?.split_first_chunk()?;
        Some(ReplayNotice { session: *session, newest: u32::from_be_bytes(*rest.first_chunk()?) })
    }
}
