//! Limits the number of nodes that chitchat (the gossip library) learns about, so that the node list fits in one
//! message.
//!
//! Each message starts with a digest that has an entry for every node the sender knows, including dead nodes and
//! earlier generations of restarted nodes. chitchat always sends the whole digest, and panics if the digest leaves no
//! space for anything else. Once the limit is reached, this module therefore removes the entries of unknown nodes from
//! incoming messages. The local node never learns about the removed nodes. Gossip about already known nodes continues
//! normally.

use chitchat::{ChitchatId, Deserializable as _, Serializable as _};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of nodes that chitchat may know. Their digest entries must fit in a message of 65,507 bytes. Each
/// entry takes at most 78 bytes (with an IPv6 address).
pub(crate) const KNOWN_MAX: usize = 800;
/// The size of the header before the digest: a two-byte magic number, the version and the message type.
const HEADER_BYTES: usize = 4;
/// The message types that have a digest.
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
/// The size of a digest entry after its node ID: the heartbeat and two versions.
const ENTRY_STATE_BYTES: usize = 24;

/// Tracks the nodes that chitchat knows or may still know.
#[derive(Debug)]
pub(crate) struct MemberLimit {
    /// The time at which a message last mentioned each node.
    known: BTreeMap<ChitchatId, Instant>,
    /// The longest time that chitchat keeps a node after the last message that mentioned it.
    retention: Duration,
}

// === impl MemberLimit ===

impl MemberLimit {
    pub(crate) fn new(retention: Duration) -> MemberLimit {
        MemberLimit { known: BTreeMap::new(), retention }
    }

    /// Removes the nodes beyond the limit from a message. Returns the filtered message and the number of removed nodes.
    /// Fails if the digest is malformed.
    pub(crate) fn filter(&mut self, message: Vec<u8>, now: Instant) -> anyhow::Result<(Vec<u8>, u64)> {
        let Some((head, mut rest)) = message.split_first_chunk::<HEADER_BYTES>() else { return Ok((message, 0)) };
        if !matches!(head[3], SYN | SYN_ACK) {
            return Ok((message, 0));
        }
        if self.known.len() >= KNOWN_MAX {
            self.known.retain(|_, mentioned| now.saturating_duration_since(*mentioned) < self.retention);
        }
        let entries = u16::deserialize(&mut rest)?;
        let (mut kept, mut kept_entries) = (Vec::<u8>::new(), 0_u16);
        for _ in 0..entries {
            let from_here = rest;
            let id = ChitchatId::deserialize(&mut rest)?;
            <[u8; ENTRY_STATE_BYTES]>::deserialize(&mut rest)?;
            if self.admit(id, now) {
                kept.extend(&from_here[..from_here.len() - rest.len()]);
                kept_entries += 1;
            }
        }
        if kept_entries == entries {
            return Ok((message, 0));
        }
        let mut filtered = head.to_vec();
        kept_entries.serialize(&mut filtered);
        filtered.extend(kept);
        filtered.extend(rest);
        Ok((filtered, u64::from(entries - kept_entries)))
    }

    fn admit(&mut self, id: ChitchatId, now: Instant) -> bool {
        if let Some(mentioned) = self.known.get_mut(&id) {
            *mentioned = now;
            return true;
        }
        let has_capacity = self.known.len() < KNOWN_MAX;
        if has_capacity {
            self.known.insert(id, now);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chitchat::ChitchatMessage;

    const RETENTION: Duration = Duration::from_secs(60);

    /// Encodes a chitchat message with the nodes `from..to` and some data after the digest.
    fn syn(from: u16, to: u16) -> Vec<u8> {
        let mut message = vec![0x53, 0xb0, 0, SYN];
        (to - from).serialize(&mut message);
        for n in from..to {
            let addr = ([10, 0, (n >> 8) as u8, n as u8], 7946).into();
            ChitchatId::new(format!("{n:025}"), u64::from(n), addr).serialize(&mut message);
            [n as u8; ENTRY_STATE_BYTES].serialize(&mut message);
        }
        "the cluster".to_owned().serialize(&mut message);
        message
    }

    fn decodes(message: &[u8]) -> bool {
        let mut rest = message;
        ChitchatMessage::deserialize(&mut rest).is_ok() && rest.is_empty()
    }

    #[tokio::test(start_paused = true)]
    async fn only_nodes_beyond_the_limit_are_removed() {
        let (mut limit, now, most) = (MemberLimit::new(RETENTION), Instant::now(), KNOWN_MAX as u16);
        let (first, omitted) = limit.filter(syn(0, most + 90), now).unwrap();
        assert_eq!((&first, omitted), (&syn(0, most), 90));
        assert!(decodes(&first));
        // Known nodes are kept, whatever else the message lists.
        assert_eq!(limit.filter(syn(most - 10, most + 10), now).unwrap(), (syn(most - 10, most), 10));
        // Once the first 100 nodes expire, 100 others fit.
        let later = now + RETENTION;
        limit.filter(syn(100, most), later - Duration::from_secs(1)).unwrap();
        assert_eq!(limit.filter(syn(1000, 1101), later).unwrap(), (syn(1000, 1100), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn other_messages_pass_and_malformed_ones_fail() {
        let (mut limit, now) = (MemberLimit::new(RETENTION), Instant::now());
        for message in [vec![], vec![1, 2], vec![0x53, 0xb0, 0, 2, 9, 9, 9]] {
            assert_eq!(limit.filter(message.clone(), now).unwrap(), (message, 0));
        }
        let whole = syn(0, 3);
        assert!((HEADER_BYTES..100).all(|cut| limit.filter(whole[..cut].to_vec(), now).is_err()));
    }
}
