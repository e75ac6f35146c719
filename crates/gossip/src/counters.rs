//! Counters of sent, received and dropped gossip traffic.

use parking_lot::Mutex;
use std::sync::Arc;

/// Counters since startup. A drop is counted once, under the first reason that applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GossipCounters {
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams received, valid or not.
    pub received: u64,
    /// Complete messages passed to chitchat, the gossip library.
    pub messages: u64,
    /// Dropped: longer than the maximum datagram size.
    pub oversized: u64,
    /// Dropped: too short, another protocol, or invalid fields.
    pub malformed: u64,
    /// Dropped: the source exceeded its rate limit.
    pub rate_limited: u64,
    /// Dropped: encrypted with a key that this node does not have.
    pub unknown_key: u64,
    /// Dropped: failed authentication, or from another cluster.
    pub forged: u64,
    /// Dropped: the timestamp is too far from this node's clock.
    pub stale: u64,
    /// Dropped: a duplicate, or this node's own datagram sent back to it.
    pub replayed: u64,
    /// Dropped: the sender is not a member.
    pub foreign: u64,
    /// Messages discarded because a fragment timed out or too many messages were incomplete.
    pub incomplete: u64,
    /// Messages that chitchat cannot decode.
    pub unreadable: u64,
    /// Nodes omitted from received messages because of the member limit.
    pub omitted_nodes: u64,
    /// Messages not sent because there was no key.
    pub no_key: u64,
    /// Messages not sent because they are too long.
    pub too_long: u64,
    /// Datagrams that failed to send.
    pub send_errors: u64,
    /// Socket receive errors.
    pub receive_errors: u64,
    /// The number of times gossip was restarted.
    pub restarts: u64,
    /// The number of those restarts caused by exceeding the state size limit.
    pub state_overflows: u64,
}

/// The amount of data that this node has encrypted with its primary key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyUsage {
    /// The key ID.
    pub key_id: u32,
    /// The number of datagrams.
    pub datagrams: u64,
    /// Their total size.
    pub bytes: u64,
}

/// The number of datagrams that a node encrypts with one key before it requests a rotation. In a cluster of the maximum
/// size, a node sends a tenth of this number during a key's 12-hour lifetime. Only runaway traffic (a loop or a flood
/// of responses) reaches the limit. The cipher uses random 192-bit nonces, so one key could safely encrypt far more
/// datagrams. Rotating early leaves a wide safety margin and reduces what a leaked key exposes.
const DATAGRAMS_MAX: u64 = 1 << 28;
/// The number of bytes that a node encrypts with one key before it requests a rotation.
const BYTES_MAX: u64 = 1 << 38;

/// Shared, thread-safe counters.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedCounters(Arc<Mutex<(GossipCounters, KeyUsage)>>);

// === impl KeyUsage ===

impl KeyUsage {
    /// Returns true if the key has reached its usage limit and is due for rotation.
    pub fn is_exhausted(&self) -> bool {
        self.datagrams >= DATAGRAMS_MAX || self.bytes >= BYTES_MAX
    }
}

// === impl SharedCounters ===

impl SharedCounters {
    pub(crate) fn add(&self, change: impl FnOnce(&mut GossipCounters)) {
        change(&mut self.0.lock().0);
    }

    pub(crate) fn snapshot(&self) -> GossipCounters {
        self.0.lock().0
    }

    /// Records an encrypted datagram. The usage resets when the key changes.
    pub(crate) fn record_encrypted(&self, key_id: u32, bytes: usize) {
        let usage = &mut self.0.lock().1;
        if usage.key_id != key_id {
            *usage = KeyUsage { key_id, ..KeyUsage::default() };
        }
        usage.datagrams += 1;
        usage.bytes += bytes as u64;
    }

    pub(crate) fn key_usage(&self) -> KeyUsage {
        self.0.lock().1
    }
}

// === impl GossipCounters ===

impl GossipCounters {
    /// Returns the total number of inbound drops.
    pub fn dropped(&self) -> u64 {
        self.oversized
            + self.malformed
            + self.rate_limited
            + self.unknown_key
            + self.forged
            + self.stale
            + self.replayed
            + self.foreign
            + self.incomplete
            + self.unreadable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: gossip-worn
    #[test]
    fn key_is_exhausted_by_datagrams_or_bytes() {
        let usage = KeyUsage { key_id: 4, datagrams: DATAGRAMS_MAX - 1, bytes: BYTES_MAX - 1 };
        assert!(!usage.is_exhausted());
        assert!(KeyUsage { datagrams: DATAGRAMS_MAX, ..usage }.is_exhausted());
        assert!(KeyUsage { bytes: BYTES_MAX, ..usage }.is_exhausted());
    }
}
