//! How much may be under way to a peer: as much as its link carries, and no queue in front of it. Heartbeats travel on the same link, and
//! have to wait for what bulk piles up in front of its narrowest place.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Under way at least. On the slowest links this is what heartbeats wait for.
const WINDOW_MIN: u64 = 8 << 10;
/// At most; HTTP/2 itself lets no more pass that the peer has not read.
const WINDOW_MAX: u64 = 512 << 10;
/// A piece that took so much longer than the quickest has waited in a queue.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(30);
/// Bytes of one piece.
const CHUNK_MIN: u64 = 2 << 10;
const CHUNK_MAX: u64 = 64 << 10;
/// The way may have become another one since: the quickest is looked for anew, with next to nothing under way.
const MIN_RTT_LIFETIME: Duration = Duration::from_secs(10);
/// So long a link counts as one that carries what it has carried.
const MAX_RATE_LIFETIME: Duration = Duration::from_secs(1);

/// The bytes of one stream to a peer that says how many have arrived.
#[derive(Debug)]
pub(super) struct SendWindow {
    sent: u64,
    acked: u64,
    window: u64,
    /// A queue was seen, so the window is about what it should be.
    left_slow_start: bool,
    /// The pieces under way, in order.
    in_flight: VecDeque<SentChunk>,
    /// The quickest piece, and since when it is looked for.
    min_rtt: Option<(Duration, Instant)>,
    /// Nothing is sent until next to nothing is under way, for the sake of a new quickest.
    draining: bool,
    /// Bytes a second that arrived while a piece was on its way, and when that was seen. The fastest is first, and after each the fastest
    /// of those that were seen later.
    max_rates: VecDeque<(f64, Instant)>,
}

/// A piece that was sent.
#[derive(Debug)]
struct SentChunk {
    /// The bytes sent in all, with it.
    end: u64,
    at: Instant,
    /// The bytes that had arrived by then.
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

    /// True when another piece may be sent.
    pub(super) fn is_open(&self) -> bool {
        !self.draining && self.sent - self.acked < self.window
    }

    /// Bytes of the next piece.
    pub(super) fn chunk_size(&self) -> usize {
        (self.window / 4).clamp(CHUNK_MIN, CHUNK_MAX) as usize
    }

    /// Notes a piece that was sent.
    pub(super) fn on_sent(&mut self, bytes: usize, now: Instant) {
        if self.sent == self.acked {
            self.min_rtt = self.min_rtt.filter(|_| !self.is_min_rtt_stale(now));
        }
        self.sent += bytes as u64;
        self.in_flight.push_back(SentChunk { end: self.sent, at: now, acked: self.acked });
    }

    /// Notes how many bytes have arrived in all. The window doubles with each round trip until a piece has waited on its way. From then on
    /// it shrinks while something does, and grows slowly while nothing does. Pieces are late for other reasons than a queue, too: so it
    /// does not shrink below what the link has just carried in the time that a piece may take.
    pub(super) fn on_ack(&mut self, total: u64, now: Instant) {
        let total = total.clamp(self.acked, self.sent);
        let (bytes_in_flight, newly_acked) = (self.sent - self.acked, total - self.acked);
        self.acked = total;
        let mut last = None;
        while let Some(chunk) = self.in_flight.pop_front_if(|chunk| chunk.end <= total) {
            last = Some(chunk);
        }
        if self.is_min_rtt_stale(now) {
            // A peer gives no receipt for the last few bytes, so that this does not wait for them.
            self.draining = self.sent - total >= WINDOW_MIN;
            if self.draining {
                return;
            }
            // A whole window at once would be a queue in front of an empty link.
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

    /// True when the quickest piece says nothing about the way any more.
    fn is_min_rtt_stale(&self, now: Instant) -> bool {
        self.min_rtt.is_some_and(|(_, since)| now.saturating_duration_since(since) > MIN_RTT_LIFETIME)
    }

    /// Notes the bytes a second of one piece, and gives the most that were seen of late.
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

    /// Sends for twenty seconds. `round` says how long a piece and its receipt are on their way that sets out so long after the beginning;
    /// no receipt overtakes another. Gives how many bytes arrived in each second, and the longest that one had to wait and to cross.
    fn simulate(bytes_per_second: u32, mut round: impl FnMut(Duration) -> Duration) -> ([u64; 20], Duration) {
        let started = Instant::now();
        let (mut window, mut now, mut free_at, mut longest) = (SendWindow::new(), started, started, Duration::ZERO);
        let (mut receipts, mut receipt_at, mut seconds) = (VecDeque::new(), started, [0; 20]);
        while now < started + Duration::from_secs(20) {
            if window.is_open() {
                let bytes = window.chunk_size();
                window.on_sent(bytes, now);
                free_at = free_at.max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
                longest = longest.max(free_at - now);
                receipt_at = receipt_at.max(free_at + round(now - started));
                receipts.push_back((receipt_at, window.sent));
            } else {
                let (at, total) = receipts.pop_front().expect("nothing else could open it");
                now = now.max(at);
                seconds[(now - started).as_secs().min(19) as usize] += total - window.acked;
                window.on_ack(total, now);
            }
        }
        (seconds, longest)
    }

    #[test]
    fn fills_the_link_without_queueing() {
        // (bytes a second, milliseconds of one way, bytes a second that arrive at least, milliseconds that one waits at most)
        for (link, one_way_ms, min_rate, max_wait_ms) in [
            (375_000, 1, 365_000, 100),
            (375_000, 50, 280_000, 100),
            (1_250_000, 10, 1_100_000, 100),
            (12_500_000, 1, 12_000_000, 50),
            // As much as HTTP/2's window lets through.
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
        // (bytes a second, one receipt in so many is late, bytes a second that arrive at least, milliseconds that one waits at most)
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
