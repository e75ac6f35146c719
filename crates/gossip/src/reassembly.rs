//! Reassembles gossip messages from their fragments, each of which arrives in a separate datagram.

use crate::frame::Fragment;
use model::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// How long a message waits for its missing fragments. Discarding a message is harmless, because the next gossip round
/// sends its data again.
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of incomplete messages. With up to 60 fragments of 1108 bytes each, they take at most 8.5 MB.
const PENDING_MAX: usize = 128;
/// The maximum number of incomplete messages per sender.
const PENDING_PER_SENDER_MAX: usize = 8;

/// The sender, its address and its message ID.
type MessageKey = (NodeId, SocketAddr, u64);

#[derive(Debug)]
struct PartialMessage {
    since: Instant,
    missing: usize,
    fragments: Vec<Option<Vec<u8>>>,
}

/// The buffer of incomplete messages.
#[derive(Debug, Default)]
pub(crate) struct Reassembly {
    pending: BTreeMap<MessageKey, PartialMessage>,
    /// The number of messages discarded since the last [`Reassembly::take_discarded`].
    discarded: u64,
}

// === impl Reassembly ===

impl Reassembly {
    /// Adds a fragment. Returns the message if it is now complete.
    pub(crate) fn add(&mut self, fragment: Fragment, from: SocketAddr, now: Instant) -> Option<Vec<u8>> {
        if fragment.count == 1 {
            return Some(fragment.payload);
        }
        let key = (fragment.sender, from, fragment.message_id);
        if !self.pending.contains_key(&key) {
            self.evict(&key, now);
            let fragments = vec![None; usize::from(fragment.count)];
            self.pending.insert(key.clone(), PartialMessage { since: now, missing: fragments.len(), fragments });
        }
        let message = self.pending.get_mut(&key)?;
        if message.fragments.len() != usize::from(fragment.count) {
            // Two messages share an ID, so the sender is faulty or malicious. Discard both.
            self.pending.remove(&key);
            self.discarded += 1;
            return None;
        }
        let slot = message.fragments.get_mut(usize::from(fragment.index))?;
        if slot.is_none() {
            *slot = Some(fragment.payload);
            message.missing -= 1;
        }
        if message.missing > 0 {
            return None;
        }
        self.pending.remove(&key).map(|whole| whole.fragments.into_iter().flatten().flatten().collect())
    }

    /// Returns and resets the number of discarded messages.
    pub(crate) fn take_discarded(&mut self) -> u64 {
        std::mem::take(&mut self.discarded)
    }

    fn evict(&mut self, key: &MessageKey, now: Instant) {
        let before = self.pending.len();
        self.pending.retain(|_, message| now.saturating_duration_since(message.since) < REASSEMBLY_TIMEOUT);
        let of_sender = self.pending.keys().filter(|k| k.0 == key.0).count();
        if of_sender >= PENDING_PER_SENDER_MAX {
            self.remove_oldest(|k| k.0 == key.0);
        } else if self.pending.len() >= PENDING_MAX {
            self.remove_oldest(|_| true);
        }
        self.discarded += (before - self.pending.len()) as u64;
    }

    fn remove_oldest(&mut self, predicate: impl Fn(&MessageKey) -> bool) {
        let oldest = self.pending.iter().filter(|(k, _)| predicate(k)).min_by_key(|(_, message)| message.since);
        if let Some(key) = oldest.map(|(k, _)| k.clone()) {
            self.pending.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(sender: char, message_id: u64, index: u8, count: u8) -> Fragment {
        let sender = String::from(sender).repeat(25).parse().unwrap();
        Fragment { sender, sent_unix_ms: 0, message_id, index, count, payload: vec![index; 3] }
    }

    fn from() -> SocketAddr {
        ([10, 0, 0, 1], 7946).into()
    }

    #[tokio::test(start_paused = true)]
    async fn reordered_and_duplicate_fragments_reassemble() {
        let (mut r, now) = (Reassembly::default(), Instant::now());
        assert_eq!(r.add(fragment('a', 1, 2, 3), from(), now), None);
        assert_eq!(r.add(fragment('a', 1, 0, 3), from(), now), None);
        assert_eq!(r.add(fragment('a', 1, 0, 3), from(), now), None);
        assert_eq!(r.add(fragment('b', 1, 1, 3), from(), now), None, "senders are kept separate");
        assert_eq!(r.add(fragment('a', 1, 1, 3), from(), now), Some(vec![0, 0, 0, 1, 1, 1, 2, 2, 2]));
        assert_eq!(r.add(fragment('a', 2, 0, 1), from(), now), Some(vec![0; 3]));
        assert_eq!(r.take_discarded(), 0);
    }

    // Promise: limit-facts
    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded_in_number_and_time() {
        let (mut r, now) = (Reassembly::default(), Instant::now());
        for id in 0..20 {
            assert_eq!(r.add(fragment('a', id, 0, 2), from(), now), None);
        }
        assert_eq!((r.pending.len(), r.take_discarded()), (PENDING_PER_SENDER_MAX, 12));
        for (n, sender) in ('b'..='z').chain('0'..='9').enumerate() {
            for id in 0..8 {
                r.add(fragment(sender, n as u64 * 100 + id, 0, 2), from(), now);
            }
        }
        assert_eq!(r.pending.len(), PENDING_MAX);
        assert!(r.take_discarded() > 0);
        assert_eq!(r.add(fragment('a', 99, 0, 2), from(), now + REASSEMBLY_TIMEOUT), None);
        assert_eq!(r.pending.len(), 1, "expired messages are discarded");
        assert_eq!(
            r.add(fragment('a', 99, 1, 4), from(), now + REASSEMBLY_TIMEOUT),
            None,
            "a different fragment count with the same ID"
        );
        assert_eq!(r.pending.len(), 0);
    }
}
