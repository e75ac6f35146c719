//! Replay protection for gossip datagrams: rejects nonces that were already seen, and timestamps outside a window
//! around this node's clock.

use crate::frame::Nonce;
use std::collections::BTreeSet;

/// The maximum difference between a datagram's timestamp and this node's clock, in milliseconds.
pub(crate) const SKEW_MS_MAX: u64 = 120_000;
/// The maximum number of tracked nonces. In a cluster of 300 nodes, each node receives about 600 datagrams per second,
/// so this covers almost two minutes.
const NONCES_MAX: usize = 65_536;

/// Tracks the datagrams received within the window. Older datagrams are rejected by age, so no entry has to be kept
/// indefinitely.
#[derive(Debug, Default)]
pub(crate) struct ReplayWindow {
    seen: BTreeSet<(u64, Nonce)>,
    /// Datagrams sent before this time are rejected, because their nonces may have been evicted from `seen`.
    floor_ms: u64,
}

/// The reason why a datagram is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplayError {
    Stale,
    Replayed,
}

// === impl ReplayWindow ===

impl ReplayWindow {
    /// Records an authentic datagram, or rejects it as stale or replayed.
    pub(crate) fn admit(&mut self, sent_ms: u64, nonce: Nonce, now_ms: u64) -> Result<(), ReplayError> {
        let oldest = now_ms.saturating_sub(SKEW_MS_MAX);
        // Expire only entries that are too old. After the clock jumps back, some entries have future timestamps. Keep
        // them, or their datagrams could be replayed once the clock catches up.
        while self.seen.first().is_some_and(|(at, _)| *at < oldest) {
            self.seen.pop_first();
        }
        let newest = now_ms.saturating_add(SKEW_MS_MAX);
        if self.floor_ms > newest {
            // The clock jumped back by more than the window. Reset `floor_ms`, which would otherwise reject every
            // datagram until the clock catches up.
            self.floor_ms = 0;
        }
        if sent_ms < oldest || sent_ms < self.floor_ms || sent_ms > newest {
            return Err(ReplayError::Stale);
        }
        if !self.seen.insert((sent_ms, nonce)) {
            return Err(ReplayError::Replayed);
        }
        if self.seen.len() > NONCES_MAX {
            if self.seen.last().is_some_and(|(at, _)| *at > newest) {
                // This entry was recorded before the clock jumped back. Its timestamp is too far ahead to be accepted
                // now, so it is the safest to evict.
                self.seen.pop_last();
            } else if let Some((evicted, _)) = self.seen.pop_first() {
                self.floor_ms = self.floor_ms.max(evicted.saturating_add(1));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nonce(n: u32) -> Nonce {
        let mut nonce = [0; 24];
        nonce[..4].copy_from_slice(&n.to_be_bytes());
        nonce
    }

    #[test]
    fn datagram_is_accepted_once_within_the_window() {
        let now = 1_000_000_000;
        let mut window = ReplayWindow::default();
        assert_eq!(window.admit(now, nonce(1), now), Ok(()));
        assert_eq!(window.admit(now, nonce(1), now), Err(ReplayError::Replayed));
        assert_eq!(window.admit(now, nonce(2), now), Ok(()));
        assert_eq!(window.admit(now - SKEW_MS_MAX - 1, nonce(3), now), Err(ReplayError::Stale));
        assert_eq!(window.admit(now + SKEW_MS_MAX + 1, nonce(4), now), Err(ReplayError::Stale));
        assert_eq!(window.admit(now + SKEW_MS_MAX, nonce(5), now), Ok(()), "a sender whose clock is ahead");
        // Much later, the entry has expired, but the datagram is rejected by age.
        assert_eq!(window.admit(now, nonce(1), now + SKEW_MS_MAX + 1), Err(ReplayError::Stale));
        assert_eq!(window.seen.len(), 1);
    }

    // Promise: limit-facts
    #[test]
    fn memory_is_bounded_and_evicted_range_is_rejected() {
        let now = 1_000_000_000;
        let mut window = ReplayWindow::default();
        for n in 0..NONCES_MAX as u32 + 10 {
            assert_eq!(window.admit(now + u64::from(n / 4), nonce(n), now), Ok(()));
        }
        assert_eq!(window.seen.len(), NONCES_MAX);
        assert_eq!(window.admit(now, nonce(0), now), Err(ReplayError::Stale));
    }

    // Promise: gossip-back
    #[test]
    fn full_window_survives_a_backward_clock_jump() {
        let (ahead, now) = (2_000_000_000, 1_000_000_000);
        let mut window = ReplayWindow::default();
        for n in 0..NONCES_MAX as u32 + 10 {
            assert_eq!(window.admit(ahead + u64::from(n / 4), nonce(n), ahead), Ok(()));
        }
        // Interleave senders whose clocks differ by a few milliseconds.
        for (n, late) in (0..1000_u32).zip([0, 30, 5, 80].into_iter().cycle()) {
            let sent = now + u64::from(n) - late;
            assert_eq!(window.admit(sent, nonce(100_000 + n), now + u64::from(n)), Ok(()), "{n}");
            assert_eq!(window.admit(sent, nonce(100_000 + n), now + u64::from(n)), Err(ReplayError::Replayed), "{n}");
        }
        assert_eq!(window.seen.len(), NONCES_MAX);
    }
}
