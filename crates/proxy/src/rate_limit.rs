//! Per-client rate limiting for routes.

use parking_lot::Mutex;
use routes::Rate;
use sources::RateLimit;
use std::collections::BTreeMap;
use std::net::IpAddr;
use tokio::time::Instant;

/// The maximum number of tracked clients. Clients whose burst has refilled are evicted first.
const MAX_CLIENTS: usize = 100_000;

/// Stores, for each route and source network, the time at which the client's burst is fully refilled.
#[derive(Default)]
pub(crate) struct RateLimiter(Mutex<BTreeMap<(String, IpAddr), Instant>>);

// === impl RateLimiter ===

impl RateLimiter {
    /// Counts a request, and returns true if it is within the limit.
    pub(crate) fn try_acquire(&self, route: String, client: IpAddr, rate: Rate) -> bool {
        let now = Instant::now();
        let mut clients = self.0.lock();
        if clients.len() >= MAX_CLIENTS {
            clients.retain(|_, refilled_at| *refilled_at > now);
            if clients.len() >= MAX_CLIENTS {
                // No entry has expired, so forget all clients. This briefly lifts their rate limits, which is better
                // than unbounded memory use.
                clients.clear();
            }
        }
        let refilled_at = clients.entry((route, sources::network_of(client))).or_insert(now);
        let limit = RateLimit { interval: rate.interval, burst: rate.burst };
        let is_allowed = limit.retry_after(*refilled_at, now).is_none();
        if is_allowed {
            *refilled_at = limit.consume(*refilled_at, now);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn allows_burst_then_steady_rate() {
        let (limiter, rate) = (RateLimiter::default(), Rate { interval: Duration::from_millis(500), burst: 2 });
        let take = |last: u8| limiter.try_acquire("a".into(), [192, 0, 2, last].into(), rate);
        assert_eq!([take(1), take(1), take(1), take(2)], [true, true, false, true]);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!([take(1), take(1)], [true, false]);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!([take(1), take(1), take(1)], [true, true, false]);
    }
}
