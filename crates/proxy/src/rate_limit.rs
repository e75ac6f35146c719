//! Limits on the request rate of each client, and on the concurrent requests of a route.

use parking_lot::Mutex;
use routes::Rate;
use sources::RateLimit;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// The maximum number of tracked clients. Clients with a full token bucket are evicted first.
const MAX_CLIENTS: usize = 100_000;

/// A rate limiter with one token bucket per route and client. A client is an IPv4 address or an IPv6 /64 network. Each
/// bucket is stored as the time at which it will be full again.
#[derive(Default)]
pub(crate) struct RateLimiter(Mutex<BTreeMap<(String, IpAddr), Instant>>);

/// Limits the number of requests in flight per key. A key is removed when its count reaches zero.
#[derive(Clone, Default)]
pub(crate) struct InFlightLimiter(Arc<Mutex<BTreeMap<String, u32>>>);

/// Counts toward a limit of an [`InFlightLimiter`] until dropped.
pub(crate) struct InFlightPermit(InFlightLimiter, String);

// === impl InFlightLimiter ===

impl InFlightLimiter {
    pub(crate) fn try_acquire(&self, key: String, limit: u32) -> Option<InFlightPermit> {
        let mut counts = self.0.lock();
        let count = counts.get(&key).copied().unwrap_or(0);
        (count < limit).then(|| {
            counts.insert(key.clone(), count + 1);
            InFlightPermit(self.clone(), key)
        })
    }
}

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        let InFlightPermit(limiter, key) = &*self;
        let mut counts = limiter.0.lock();
        match counts.get_mut(key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(key)),
        }
    }
}

// === impl RateLimiter ===

impl RateLimiter {
    /// Counts a request, and returns true if it is within the limit.
    pub(crate) fn try_acquire(&self, route: String, client: IpAddr, rate: Rate) -> bool {
        let now = Instant::now();
        let mut clients = self.0.lock();
        if clients.len() >= MAX_CLIENTS {
            clients.retain(|_, refilled_at| *refilled_at > now);
            if clients.len() >= MAX_CLIENTS {
                // No bucket was full, so nothing was evicted. Forget all clients instead. This briefly lifts their rate
                // limits, which is better than unbounded memory use.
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
