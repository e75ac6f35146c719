//! How often clients ask, for routes that bound it.

use parking_lot::Mutex;
use routes::Rate;
use std::collections::BTreeMap;
use std::net::IpAddr;
use tokio::time::Instant;

/// Clients that are remembered; who has not asked for long is forgotten before.
const MAX_CLIENTS: usize = 100_000;

/// By route and source: when a client has its whole burst again.
#[derive(Default)]
pub(crate) struct RateLimiter(Mutex<BTreeMap<(String, IpAddr), Instant>>);

// === impl RateLimiter ===

impl RateLimiter {
    /// Counts a request, and says whether the client may ask it.
    pub(crate) fn try_acquire(&self, route: String, client: IpAddr, rate: Rate) -> bool {
        let now = Instant::now();
        let mut clients = self.0.lock();
        if clients.len() >= MAX_CLIENTS {
            clients.retain(|_, refilled_at| *refilled_at > now);
            if clients.len() >= MAX_CLIENTS {
                // As many as there is room for are at it: that none is held back for a moment is the smaller evil.
                clients.clear();
            }
        }
        let refilled_at = clients.entry((route, sources::network_of(client))).or_insert(now);
        let next = (*refilled_at).max(now) + rate.interval;
        let is_allowed = next <= now + rate.interval.saturating_mul(rate.burst);
        if is_allowed {
            *refilled_at = next;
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
