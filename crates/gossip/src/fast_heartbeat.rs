//! Fast heartbeats: small datagrams that let a node detect the loss of a peer within a second. They are sent directly
//! to each peer. Regular gossip messages are larger, are sent less often and take longer to spread.

use crate::config::GossipConfig;
use crate::counters::SharedCounters;
use crate::frame::{Fragment, NONCE_BYTES, unix_ms};
use crate::peer_addresses::PeerAddresses;
use crate::replay::SKEW_MS_MAX;
use model::NodeId;
use parking_lot::Mutex;
use seams::{DatagramSocket, Env, RandExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval between heartbeats to the same node.
const PERIOD: Duration = Duration::from_millis(250);
/// Lengthens the heartbeat interval in large swarms. The interval is this value multiplied by the number of recipients,
/// but at least [`PERIOD`]. A node therefore sends at most 1,000 heartbeats per second.
const PERIOD_PER_LISTENER: Duration = Duration::from_millis(1);
/// The number of missed heartbeats after which a node is unresponsive.
const MISSED_HEARTBEATS_MAX: u32 = 4;
/// How long a node is reported as unresponsive. After this time, either the managers have marked the node down, or it
/// is alive and has only stopped gossiping.
const UNRESPONSIVE_TTL: Duration = Duration::from_secs(60);
/// The maximum number of tracked nodes. Regular gossip has the same limit.
const TRACKED_MAX: usize = crate::member_limit::KNOWN_MAX;

/// Sends fast heartbeats and tracks those of other nodes.
#[derive(Default)]
pub(crate) struct FastHeartbeat {
    last_seen: Mutex<BTreeMap<NodeId, LastHeartbeat>>,
    /// The gossip socket, while it is open.
    socket: Mutex<Option<Weak<dyn DatagramSocket>>>,
    /// The advertised addresses of the nodes that accept fast heartbeats.
    pub(crate) listeners: watch::Sender<BTreeMap<NodeId, SocketAddr>>,
    pub(crate) unresponsive: watch::Sender<BTreeSet<NodeId>>,
}

/// The last heartbeat received from a node.
#[derive(Debug, Clone, Copy)]
struct LastHeartbeat {
    at: Instant,
    /// The send time, by the sender's clock.
    sent_unix_ms: u64,
}

// === impl FastHeartbeat ===

impl FastHeartbeat {
    pub(crate) fn set_socket(&self, socket: Weak<dyn DatagramSocket>) {
        *self.socket.lock() = Some(socket);
    }

    /// Records an authentic heartbeat. Returns false if it is stale. Timestamps must increase, which prevents replay.
    pub(crate) fn record(&self, fragment: &Fragment, now_ms: u64, now: Instant) -> bool {
        let mut last_seen = self.last_seen.lock();
        let last = last_seen.get(&fragment.sender).map_or(0, |heartbeat| heartbeat.sent_unix_ms);
        let is_fresh = fragment.sent_unix_ms > last && fragment.sent_unix_ms.abs_diff(now_ms) <= SKEW_MS_MAX;
        if is_fresh && (last > 0 || last_seen.len() < TRACKED_MAX) {
            last_seen.insert(fragment.sender.clone(), LastHeartbeat { at: now, sent_unix_ms: fragment.sent_unix_ms });
        }
        is_fresh
    }

    /// Returns true if a heartbeat of the node has arrived within the last minute.
    pub(crate) fn has_heard(&self, node: &NodeId) -> bool {
        self.last_seen.lock().contains_key(node)
    }

    /// Sends heartbeats and updates the unresponsive nodes for as long as it is polled.
    pub(crate) async fn run(
        &self,
        config: &GossipConfig,
        seams: &Env,
        counters: &SharedCounters,
        addresses: &PeerAddresses,
        should_send: impl Fn() -> bool,
    ) {
        let (mut sent_unix_ms, mut due) = (0, Instant::now());
        loop {
            let listeners = self.listeners.borrow().clone();
            let period = PERIOD.max(PERIOD_PER_LISTENER * u32::try_from(listeners.len()).unwrap_or(u32::MAX));
            if should_send() {
                sent_unix_ms = next_timestamp(sent_unix_ms, unix_ms(&*seams.clock));
                let destinations: Vec<SocketAddr> =
                    listeners.values().map(|addr| addresses.destination(*addr)).collect();
                self.send(&destinations, sent_unix_ms, config, seams, counters).await;
            }
            // Without drift, every other heartbeat shares its wakeup with a round of gossip.
            due = (due + period).max(Instant::now() + period / 2);
            tokio::time::sleep_until(due).await;
            let now = Instant::now();
            self.update_unresponsive(now, now - due, period);
        }
    }

    async fn send(
        &self,
        listeners: &[SocketAddr],
        sent_unix_ms: u64,
        config: &GossipConfig,
        seams: &Env,
        counters: &SharedCounters,
    ) {
        let socket = self.socket.lock().as_ref().and_then(Weak::upgrade);
        let (Some(socket), Some(key)) = (socket, config.keys.borrow().first().cloned()) else { return };
        let fragment = Fragment {
            sender: config.node_id.clone(),
            sent_unix_ms,
            message_id: seams.rand.next_u64(),
            index: 0,
            count: 1,
            payload: Vec::new(),
        };
        let mut nonce = [0; NONCE_BYTES];
        seams.rand.fill(&mut nonce);
        let Some(datagram) = fragment.seal(&config.cluster_id, &key, &nonce) else { return };
        counters.record_encrypted(key.id, datagram.len());
        for listener in listeners {
            match socket.send_to(&datagram, *listener).await {
                Ok(()) => counters.add(|c| c.sent += 1),
                Err(_) => counters.add(|c| c.send_errors += 1),
            }
        }
    }

    /// Updates the unresponsive nodes. `stalled` is how late this process woke up. A long stall is subtracted from the
    /// age of every heartbeat, so that a local pause does not make peers look unresponsive.
    fn update_unresponsive(&self, now: Instant, stalled: Duration, period: Duration) {
        let mut last_seen = self.last_seen.lock();
        last_seen.retain(|_, heartbeat| now.saturating_duration_since(heartbeat.at) < UNRESPONSIVE_TTL);
        if stalled > period / 2 {
            last_seen.values_mut().for_each(|heartbeat| heartbeat.at = (heartbeat.at + stalled).min(now));
        }
        let is_unresponsive =
            |heartbeat: &LastHeartbeat| now.saturating_duration_since(heartbeat.at) >= period * MISSED_HEARTBEATS_MAX;
        let unresponsive = last_seen
            .iter()
            .filter(|(_, heartbeat)| is_unresponsive(heartbeat))
            .map(|(node, _)| node.clone())
            .collect::<BTreeSet<_>>();
        drop(last_seen);
        seams::send_if_changed(&self.unresponsive, unresponsive);
    }
}

/// Returns the timestamp for the next heartbeat, given the previous timestamp `last`. Timestamps must increase, or
/// receivers drop the heartbeat as a replay. If the clock was set back, the result is therefore `last + 1` until the
/// clock catches up.
fn next_timestamp(last: u64, now: u64) -> u64 {
    // Receivers reject timestamps that are more than `SKEW_MS_MAX` ahead of their clocks. If `last` is that far ahead
    // of `now`, assume that they rejected it, and go back to `now`.
    if last.saturating_sub(now) > SKEW_MS_MAX { now } else { now.max(last.saturating_add(1)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: gossip-clocks
    #[test]
    fn timestamps_increase_when_clock_is_set_back() {
        let noon = 1_800_000_000_000;
        let mut last = 0;
        let clock = [noon, noon + 250, noon - 9_750, noon - 9_500, noon + 100, noon + 350];
        let sent = clock.map(|now| {
            last = next_timestamp(last, now);
            last - noon
        });
        assert_eq!(sent, [0, 250, 251, 252, 253, 350]);
        assert_eq!(
            next_timestamp(noon + SKEW_MS_MAX + 1, noon),
            noon,
            "the last timestamp was too far ahead to be accepted"
        );
    }
}
