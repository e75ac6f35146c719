//! Slows gossip down in a small swarm while nothing changes.
//!
//! chitchat contacts three nodes in each round, so in a small swarm each pair talks several times per second. While the
//! swarm is calm, a node skips the peers that it has just heard from. chitchat's failure detector then expects longer
//! gaps, and reacts later. To make up for that, gossip returns to full speed when a node's fast heartbeats stop, and the
//! node is *silent* once the other nodes have no news of it either.

use chitchat::Heartbeat;
use model::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The size of a small swarm. In a larger one, few contacts repeat, and news of a node takes several rounds.
const NODES_MAX: usize = 10;
/// The number of rounds at full speed after a change.
const BUSY_ROUNDS: u32 = 6;
/// The number of rounds without news after which an unresponsive node is silent.
const SILENT_ROUNDS: u32 = 2;

/// The pace of one node's gossip.
#[derive(Default)]
pub(crate) struct Pace(Mutex<State>);

#[derive(Default)]
struct State {
    calm_rounds: u32,
    /// The time of the last message from each source, while the swarm is calm.
    heard_at: BTreeMap<SocketAddr, Instant>,
    /// chitchat's counter of each unresponsive node, and the number of rounds since it changed.
    unresponsive: BTreeMap<NodeId, (Heartbeat, u32)>,
}

/// The state of the swarm in one round.
pub(crate) struct Round {
    /// The number of other live nodes.
    pub(crate) peers: usize,
    /// Whether all of them run a release with this module, and their fast heartbeats arrive.
    pub(crate) may_slow_down: bool,
    /// chitchat's counters of the live nodes whose fast heartbeats have stopped.
    pub(crate) unresponsive: BTreeMap<NodeId, Heartbeat>,
}

// === impl Pace ===

impl Pace {
    /// Returns to full speed.
    pub(crate) fn on_change(&self) {
        let mut state = self.0.lock();
        state.calm_rounds = 0;
        state.heard_at.clear();
    }

    pub(crate) fn on_round(&self, round: Round) {
        let is_small = round.peers < NODES_MAX;
        if !is_small || !round.may_slow_down {
            self.on_change();
        }
        let mut state = self.0.lock();
        state.calm_rounds = state.calm_rounds.saturating_add(1);
        let count = |(node, counter): (NodeId, Heartbeat)| {
            let unchanged = state.unresponsive.get(&node).filter(|(earlier, _)| *earlier == counter);
            (node, (counter, unchanged.map_or(0, |(_, rounds)| rounds.saturating_add(1))))
        };
        state.unresponsive = round.unresponsive.into_iter().filter(|_| is_small).map(count).collect();
    }

    pub(crate) fn on_message(&self, from: SocketAddr, now: Instant) {
        let mut state = self.0.lock();
        // A router may give a peer a new source port at any time.
        if state.heard_at.len() > NODES_MAX {
            state.heard_at.clear();
        }
        if state.calm_rounds > BUSY_ROUNDS {
            state.heard_at.insert(canonical(from), now);
        }
    }

    /// Returns true if a round need not contact the peer. Each pair then talks in every other round, which leaves time
    /// to repeat a lost message before chitchat suspects the peer.
    pub(crate) fn skips(&self, to: SocketAddr, now: Instant, interval: Duration) -> bool {
        self.0.lock().heard_at.get(&canonical(to)).is_some_and(|at| now < *at + interval * 7 / 4)
    }

    pub(crate) fn is_silent(&self, node: &NodeId) -> bool {
        self.0.lock().unresponsive.get(node).is_some_and(|(_, rounds)| *rounds >= SILENT_ROUNDS)
    }
}

/// A socket for both address families reports IPv4 sources as IPv6 addresses.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
