//! Delay-based congestion control for bulk transfers to a peer. [`SendWindow`] limits the bytes in flight, so that a
//! transfer uses the available bandwidth without building a queue in the network. Such a queue would delay Raft
//! heartbeats, which share the link.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum window. On the slowest links, a heartbeat waits behind this many bytes.
const WINDOW_MIN: u64 = 8 << 10;
/// The maximum window. HTTP/2 flow control does not allow more unread data than this.
const WINDOW_MAX: u64 = 512 << 10;
/// A chunk counts as delayed by queueing if its round-trip time (RTT) exceeds the minimum RTT by more than this.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(30);
/// The bounds on the size of one chunk.
const CHUNK_MIN: u64 = 2 << 10;
const CHUNK_MAX: u64 = 64 << 10;
/// How long a measured minimum RTT is valid. After that, the network path may have changed, so the RTT is measured
/// again with almost nothing in flight.
const MIN_RTT_LIFETIME: Duration = Duration::from_secs(10);
/// How long a measured delivery rate is valid.
const MAX_RATE_LIFETIME: Duration = Duration::from_secs(1);

/// The send window of one stream to a peer that acknowledges the bytes it has received.
#[derive(Debug)]
pub(super) struct SendWindow {
    sent: u64,
    acked: u64,
    window: u64,
    /// Whether slow start has ended. During slow start, the window doubles every round trip. The first delayed chunk
    /// ends this phase.
    left_slow_start: bool,
    /// The chunks in flight, in order.
    in_flight: VecDeque<SentChunk>,
    /// The minimum round-trip time, and when its measurement began.
    min_rtt: Option<(Duration, Instant)>,
    /// Whether sending is paused until almost nothing is in flight, to measure a new minimum RTT.
    draining: bool,
    /// Delivery rates in bytes per second, with their sample times. A new sample evicts all slower samples, so the
    /// front entry is always the recent maximum.
    max_rates: VecDeque<(f64, Instant)>,
}

/// A chunk in flight.
#[derive(Debug)]
struct SentChunk {
    /// The total bytes sent, including this chunk.
    end: u64,
    at: Instant,
    /// The total bytes acknowledged when it was sent.
    acked: u64,
}

// === impl SendWindow ===

impl SendWindow {
    pub(super) fn new() -> SendWindow {
        SendWindow {
            sent: 0,
            acked: 0,
            window: 2 * WINDOW_MIN,
            left_slow_start: false,
            in_flight: VecDeque::new(),
            min_rtt: None,
            draining: false,
            max_rates: VecDeque::new(),
        }
    }

    /// Returns whether another chunk may be sent.
    pub(super) fn is_open(&self) -> bool {
        !self.draining && self.sent - self.acked < self.window
    }

    /// Returns the size of the next chunk.
    pub(super) fn chunk_size(&self) -> usize {
        (self.window / 4).clamp(CHUNK_MIN, CHUNK_MAX) as usize
    }

    /// Records a sent chunk.
    pub(super) fn on_sent(&mut self, bytes: usize, now: Instant) {
        if self.sent == self.acked {
            self.min_rtt = self.min_rtt.filter(|_| !self.is_min_rtt_stale(now));
        }
        self.sent += bytes as u64;
        self.in_flight.push_back(SentChunk { end: self.sent, at: now, acked: self.acked });
    }

    /// Records the total bytes acknowledged. The window doubles every round trip until a chunk is delayed. After that
    /// it shrinks while chunks are delayed, and otherwise grows slowly. Queueing is not the only cause of delay, so the
    /// window never shrinks below the bandwidth-delay product: `recent maximum rate * (minimum RTT + MAX_QUEUE_DELAY)`.
    pub(super) fn on_ack(&mut self, total: u64, now: Instant) {
        let total = total.clamp(self.acked, self.sent);
        let (bytes_in_flight, newly_acked) = (self.sent - self.acked, total - self.acked);
        self.acked = total;
        let mut last = None;
        while let Some(chunk) = self.in_flight.pop_front_if(|chunk| chunk.end <= total) {
            last = Some(chunk);
        }
        if self.is_min_rtt_stale(now) {
            // The peer sends a receipt (an acknowledgment) only once enough new bytes have arrived, so the last few
            // bytes may stay unacknowledged. Draining therefore ends when less than `WINDOW_MIN` is in flight.
            self.draining = self.sent - total >= WINDOW_MIN;
            if self.draining {
                return;
            }
            // Resume with half the window. Almost nothing is in flight now, so a full window would be sent in one burst
            // and build a queue.
            (self.min_rtt, self.window) = (None, (self.window / 2).max(WINDOW_MIN));
        }
        let Some(last) = last else { return };
        let rtt = now.saturating_duration_since(last.at);
        let (min_rtt, _) = self.min_rtt.get_or_insert((rtt, now));
        *min_rtt = rtt.min(*min_rtt);
        let rtt_limit = *min_rtt + MAX_QUEUE_DELAY;
        let deliverable =
            self.record_rate((total - last.acked) as f64 / rtt.as_secs_f64(), now) * rtt_limit.as_secs_f64();
        if rtt > rtt_limit {
            let least = (deliverable as u64).clamp(WINDOW_MIN, self.window);
            self.window = self.window.saturating_sub(newly_acked / 2).max(least);
            self.left_slow_start = true;
        } else if bytes_in_flight * 2 >= self.window {
            self.window =
                (self.window + if self.left_slow_start { newly_acked / 8 } else { newly_acked }).min(WINDOW_MAX);
        }
    }

    /// Returns whether the minimum RTT has expired.
    fn is_min_rtt_stale(&self, now: Instant) -> bool {
        self.min_rtt.is_some_and(|(_, since)| now.saturating_duration_since(since) > MIN_RTT_LIFETIME)
    }

    /// Records one delivery rate sample and returns the recent maximum.
    fn record_rate(&mut self, rate: f64, now: Instant) -> f64 {
        while self.max_rates.pop_back_if(|(slower, _)| *slower <= rate).is_some() {}
        self.max_rates.push_back((rate, now));
        while self.max_rates.pop_front_if(|(_, at)| now.saturating_duration_since(*at) > MAX_RATE_LIFETIME).is_some() {}
        self.max_rates.front().map_or(rate, |(max_rates, _)| *max_rates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    /// Simulates twenty seconds of sending. `rtt_at(t)` is the round-trip time of a chunk that is sent `t` after the
    /// start. Acknowledgments arrive in order. Returns the bytes acknowledged in each second, and the longest time that
    /// a chunk spent queued and being transmitted.
    fn simulate(bytes_per_second: u32, mut rtt_at: impl FnMut(Duration) -> Duration) -> ([u64; 20], Duration) {
        let started = Instant::now();
        let (mut window, mut now, mut free_at, mut longest) = (SendWindow::new(), started, started, Duration::ZERO);
        let (mut receipts, mut receipt_at, mut seconds) = (VecDeque::new(), started, [0; 20]);
        while now < started + Duration::from_secs(20) {
            if window.is_open() {
                let bytes = window.chunk_size();
                window.on_sent(bytes, now);
                free_at = free_at.max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
                longest = longest.max(free_at - now);
                receipt_at = receipt_at.max(free_at + rtt_at(now - started));
                receipts.push_back((receipt_at, window.sent));
            } else {
                let (at, total) = receipts.pop_front().expect("a closed window has chunks in flight");
                now = now.max(at);
                seconds[(now - started).as_secs().min(19) as usize] += total - window.acked;
                window.on_ack(total, now);
            }
        }
        (seconds, longest)
    }

    #[test]
    fn fills_the_link_without_queueing() {
        // (link bytes/s, one-way delay in ms, minimum delivered bytes/s, maximum wait in ms)
        for (link, one_way_ms, min_rate, max_wait_ms) in [
            (375_000, 1, 365_000, 100),
            (375_000, 50, 280_000, 100),
            (1_250_000, 10, 1_100_000, 100),
            (12_500_000, 1, 12_000_000, 50),
            // Limited by the HTTP/2 window.
            (125_000_000, 50, 4_500_000, 50),
            (16_000, 1, 15_500, 1500),
        ] {
            let (seconds, longest) = simulate(link, |_| Duration::from_millis(2 * one_way_ms));
            let acked = seconds.iter().sum::<u64>() / 20;
            assert!(
                acked >= min_rate && longest <= Duration::from_millis(max_wait_ms),
                "{link} {one_way_ms}: {acked} {longest:?}"
            );
        }
    }

    #[test]
    fn receipt_jitter_does_not_starve_the_link() {
        // (link bytes/s, one in n receipts is late, minimum delivered bytes/s, maximum wait in ms)
        for (link, late, min_rate, max_wait_ms) in [
            (12_000_000, 5, 4_000_000, 50),
            (12_000_000, 2, 1_000_000, 50),
            (12_000_000, 1, 1_000_000, 50),
            (375_000, 5, 300_000, 250),
            (375_000, 2, 250_000, 250),
        ] {
            for seed in 0..10 {
                let mut rng = StdRng::seed_from_u64(seed);
                let (seconds, longest) = simulate(link, |_| {
                    let late = if rng.random_ratio(1, late) { rng.random_range(50..=100) } else { 0 };
                    Duration::from_millis(2 + late)
                });
                let acked = seconds.iter().sum::<u64>() / 20;
                assert!(
                    acked >= min_rate && longest <= Duration::from_millis(max_wait_ms),
                    "{link} {late} {seed}: {acked} {longest:?}"
                );
            }
        }
    }

    #[test]
    fn recovers_after_rtt_increases() {
        for link in [1_250_000, 12_000_000] {
            let (seconds, _) = simulate(link, |since| Duration::from_millis(if since.as_secs() < 3 { 2 } else { 42 }));
            let (least, last) = (seconds.iter().min(), seconds[12..].iter().min());
            assert!(least >= Some(&(u64::from(link) / 5)), "{link}: {seconds:?}");
            assert!(last >= Some(&(u64::from(link) * 4 / 5)), "{link}: {seconds:?}");
        }
    }

    #[test]
    fn invalid_ack_counts_are_clamped() {
        let (mut window, now) = (SendWindow::new(), Instant::now());
        window.on_sent(100, now);
        window.on_ack(u64::MAX, now);
        window.on_ack(3, now);
        assert_eq!((window.acked, window.is_open()), (100, true));
    }
}
