//! Reports which gossip keys this node has: to the leader through gossip metadata, and to clients through the node's
//! API.

use crate::storage::state::Membership;
use control::key_ring::KeyReport;
use gossip::{Gossip, metadata_key};
use model::SharedKey;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// The poll interval for key usage.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Publishes the IDs of this node's gossip keys, and whether the key in use has reached its usage limit. Runs until the
/// node stops or leaves the swarm.
pub(crate) async fn publish(mut membership: watch::Receiver<Membership>, gossip: Gossip) {
    loop {
        let keys = membership.borrow_and_update().gossip_keys.clone();
        let mut metadata = BTreeMap::from([(metadata_key::GOSSIP_KEYS, format_ids(&keys))]);
        let usage = gossip.key_usage();
        if usage.is_exhausted() {
            metadata.insert(metadata_key::GOSSIP_KEY_EXHAUSTED, usage.key_id.to_string());
        } else {
            gossip.remove_metadata(metadata_key::GOSSIP_KEY_EXHAUSTED);
        }
        for (key, value) in metadata {
            if let Err(e) = gossip.set_metadata(key, &value) {
                tracing::warn!(error = %e, "failed to announce this node's gossip key IDs; rotation may be slower");
            }
        }
        tokio::select! {
            biased;
            changed = membership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Returns the node's gossip status for the API.
pub(crate) fn view(gossip: &Gossip, membership: &Membership) -> api::GossipView {
    let (c, usage) = (gossip.counters(), gossip.key_usage());
    let counters = BTreeMap::from([
        ("Sent", c.sent),
        ("Received", c.received),
        ("Messages", c.messages),
        ("Dropped", c.dropped()),
        ("Oversized", c.oversized),
        ("Malformed", c.malformed),
        ("RateLimited", c.rate_limited),
        ("UnknownKey", c.unknown_key),
        ("Forged", c.forged),
        ("Stale", c.stale),
        ("Replayed", c.replayed),
        ("Foreign", c.foreign),
        ("Incomplete", c.incomplete),
        ("LeftOut", c.omitted_nodes),
        ("Unreadable", c.unreadable),
        ("NoKey", c.no_key),
        ("TooLong", c.too_long),
        ("SendErrors", c.send_errors),
        ("ReceiveErrors", c.receive_errors),
        ("Restarts", c.restarts),
        ("Overfull", c.state_overflows),
    ]);
    api::GossipView {
        keys: membership.gossip_keys.iter().map(|k| k.id).collect(),
        sealed_datagrams: usage.datagrams,
        sealed_bytes: usage.bytes,
        live: gossip.live().borrow().iter().cloned().collect(),
        counters,
    }
}

pub(crate) fn format_ids(keys: &[SharedKey]) -> String {
    let ids: Vec<String> = keys.iter().map(|k| k.id.to_string()).collect();
    ids.join(",")
}

/// Parses what a node has published with [`publish`].
pub(crate) fn reported_keys(metadata: &BTreeMap<String, String>) -> KeyReport {
    let worn = metadata.get(metadata_key::GOSSIP_KEY_EXHAUSTED).and_then(|id| id.parse().ok());
    KeyReport { exhausted: worn, ..parse_key_ring(metadata, metadata_key::GOSSIP_KEYS) }
}

/// Parses a key ring's IDs, as written by [`format_ids`], from a node's metadata.
pub(crate) fn parse_key_ring(metadata: &BTreeMap<String, String>, ring: &str) -> KeyReport {
    let ids = || metadata.get(ring).map_or("", String::as_str).split(',').map(|id| id.parse().ok());
    KeyReport { installed: ids().flatten().collect(), primary: ids().next().flatten(), exhausted: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: gossip-keys
    #[test]
    fn key_ids_round_trip_and_garbage_is_ignored() {
        let metadata = |value: &str| BTreeMap::from([(metadata_key::GOSSIP_KEYS.to_owned(), value.to_owned())]);
        let keys = [3, 2].map(|id| SharedKey { id, key: [0; 32] });
        assert_eq!(
            reported_keys(&metadata(&format_ids(&keys))),
            KeyReport { installed: vec![3, 2], primary: Some(3), exhausted: None }
        );
        assert_eq!(
            reported_keys(&metadata("12,x")),
            KeyReport { installed: vec![12], primary: Some(12), exhausted: None }
        );
        assert_eq!(reported_keys(&metadata("x,12")), KeyReport { installed: vec![12], primary: None, exhausted: None });
        assert_eq!(reported_keys(&BTreeMap::new()), KeyReport::default());
        let worn = BTreeMap::from([(metadata_key::GOSSIP_KEY_EXHAUSTED.to_owned(), "7".to_owned())]);
        assert_eq!(reported_keys(&worn), KeyReport { exhausted: Some(7), ..KeyReport::default() });
    }
}
