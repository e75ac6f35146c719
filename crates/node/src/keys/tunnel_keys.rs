//! Tells the leader, through gossip, which keys this node has for encrypted networks. Only the key IDs are sent.

use crate::keys::gossip_keys::format_ids;
use control::key_ring::KeyReport;
use gossip::{Gossip, metadata_key};
use network::DesiredNetworks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// Publishes which keys this node has, until the node stops.
pub(crate) async fn publish(mut desired: watch::Receiver<Option<Arc<DesiredNetworks>>>, gossip: Gossip) {
    loop {
        let keys = desired.borrow_and_update().as_deref().and_then(common_key_ids);
        match keys.map(|keys| gossip.set_metadata(metadata_key::TUNNEL_KEYS, &keys)) {
            None => gossip.remove_metadata(metadata_key::TUNNEL_KEYS),
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::warn!(%error, "failed to announce this node's overlay network key IDs; rotation may be slower")
            }
        }
        if desired.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the list of key IDs if it is the same for every encrypted network. Returns `None` if the lists differ or no
/// network is encrypted.
fn common_key_ids(desired: &DesiredNetworks) -> Option<String> {
    let mut found: BTreeSet<String> = desired.keys.values().map(|record| format_ids(&record.keys)).collect();
    found.pop_first().filter(|_| found.is_empty())
}

/// Parses what a node has published with [`publish`].
pub(crate) fn reported_keys(metadata: &BTreeMap<String, String>) -> KeyReport {
    crate::keys::gossip_keys::parse_key_ring(metadata, metadata_key::TUNNEL_KEYS)
}
