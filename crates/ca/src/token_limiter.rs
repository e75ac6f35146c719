//! Rate limiting of invalid join tokens.
//!
//! A token's secret has 128 bits, so it cannot be guessed. The limit exists to keep invalid attempts from overloading
//! the managers and flooding their logs. Each attempt costs a linearizable Raft read.

use sources::{RateLimit, network_of};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The limit per source (an IPv4 address or an IPv6 /64 network). The burst allows a user who mistypes a token to retry
/// a few times.
const SOURCE_LIMIT: RateLimit = RateLimit { interval: Duration::from_secs(6), burst: 10 };
/// The limit across all sources.
const TOTAL_LIMIT: RateLimit = RateLimit { interval: Duration::from_millis(20), burst: 500 };
/// The maximum number of tracked sources. Beyond this number, the source that will regain its full burst soonest is
/// evicted. The global limit still applies.
const SOURCES_MAX: usize = 4096;

/// Rate-limits invalid join tokens, per source and globally. Each manager has one.
#[derive(Debug, Default)]
pub struct JoinTokenLimiter {
    /// The time at which each source regains its full burst. Entries in the past can be dropped.
    by_source: BTreeMap<IpAddr, Duration>,
    /// The time at which the global limit regains its full burst.
    total: Duration,
    failures: u64,
    rejected: u64,
}

/// The error for too many invalid join tokens, from one source or in total.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many invalid join tokens {}; try again in {} s",
    match .source_addr { Some(_) => "from this address", None => "from many addresses" },
    .retry_after.as_secs().max(1)
)]
pub struct TooManyInvalidTokens {
    /// The limited source. `None` for the global limit.
    pub source_addr: Option<IpAddr>,
    /// The time until the next attempt is allowed.
    pub retry_after: Duration,
}

// === impl JoinTokenLimiter ===

impl JoinTokenLimiter {
    /// Checks whether a source may present a token now. `now` must come from a monotonic clock, with any origin.
    ///
    /// # Errors
    /// Fails if a limit is reached. The caller must then reject the token without validating it.
    pub fn check(&mut self, source: IpAddr, now: Duration) -> Result<(), TooManyInvalidTokens> {
        let source = network_of(source);
        let source_until = self.by_source.get(&source).copied().unwrap_or_default();
        let over_limit = |until: Duration, limit: RateLimit, source_addr| {
            limit.retry_after(until, now).map(|retry_after| TooManyInvalidTokens { source_addr, retry_after })
        };
        let rejected =
            over_limit(source_until, SOURCE_LIMIT, Some(source)).or_else(|| over_limit(self.total, TOTAL_LIMIT, None));
        match rejected {
            Some(rejected) => {
                self.rejected += 1;
                Err(rejected)
            }
            None => Ok(()),
        }
    }

    /// Records an invalid token.
    pub fn record_failure(&mut self, source: IpAddr, now: Duration) {
        let source = network_of(source);
        self.failures += 1;
        self.total = TOTAL_LIMIT.consume(self.total, now);
        if self.by_source.len() >= SOURCES_MAX && !self.by_source.contains_key(&source) {
            self.by_source.retain(|_, until| *until > now);
            if self.by_source.len() >= SOURCES_MAX
                && let Some(next) = self.by_source.iter().min_by_key(|(_, until)| **until).map(|(ip, _)| *ip)
            {
                self.by_source.remove(&next);
            }
        }
        let until = self.by_source.entry(source).or_default();
        *until = SOURCE_LIMIT.consume(*until, now);
    }

    /// Returns the numbers of invalid tokens and of rate-limited attempts since the manager started.
    pub fn counts(&self) -> (u64, u64) {
        (self.failures, self.rejected)
    }

    /// Returns the number of tracked sources.
    pub fn sources(&self) -> usize {
        self.by_source.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(s: u64) -> Duration {
        Duration::from_secs(1_000 + s)
    }

    fn ip(n: u32) -> IpAddr {
        IpAddr::V4((0x0a00_0000 + n).into())
    }

    #[test]
    fn allows_burst_of_ten_then_one_per_six_seconds() {
        let mut limiter = JoinTokenLimiter::default();
        for n in 0..10 {
            assert_eq!(limiter.check(ip(1), at(0)), Ok(()), "{n}");
            limiter.record_failure(ip(1), at(0));
        }
        let rejected = limiter.check(ip(1), at(0)).unwrap_err();
        assert_eq!((rejected.source_addr, rejected.retry_after), (Some(ip(1)), Duration::from_secs(6)));
        assert_eq!(rejected.to_string(), "too many invalid join tokens from this address; try again in 6 s");
        assert_eq!(limiter.check(ip(2), at(0)), Ok(()), "other sources are not limited");
        assert_eq!(limiter.check(ip(1), at(6)), Ok(()));
        limiter.record_failure(ip(1), at(6));
        assert!(limiter.check(ip(1), at(6)).is_err());
        assert_eq!(limiter.check(ip(1), at(1000)), Ok(()), "the limit recovers over time");
        assert_eq!(limiter.counts(), (11, 2));
    }

    #[test]
    fn ipv6_networks_and_mapped_addresses_are_grouped() {
        let mut limiter = JoinTokenLimiter::default();
        for n in 0..10_u16 {
            limiter.record_failure(format!("2001:db8::{n}").parse().unwrap(), at(0));
        }
        assert!(limiter.check("2001:db8::ffff".parse().unwrap(), at(0)).is_err());
        assert!(limiter.check("2001:db8:0:1::1".parse().unwrap(), at(0)).is_ok());
        for _ in 0..10 {
            limiter.record_failure("::ffff:10.0.0.1".parse().unwrap(), at(0));
        }
        assert!(limiter.check(ip(1), at(0)).is_err());
    }

    #[test]
    fn many_sources_hit_global_limit_in_bounded_memory() {
        let mut limiter = JoinTokenLimiter::default();
        let mut allowed = 0;
        for n in 0..20_000 {
            if limiter.check(ip(n), at(0)).is_ok() {
                allowed += 1;
                limiter.record_failure(ip(n), at(0));
            }
        }
        assert_eq!(allowed, 500);
        let rejected = limiter.check(ip(99_999), at(0)).unwrap_err();
        assert!(rejected.to_string().contains("from many addresses; try again in 1 s"), "{rejected}");
        assert_eq!(limiter.check(ip(99_999), at(1)), Ok(()));
        for n in 0..SOURCES_MAX as u32 + 500 {
            limiter.record_failure(ip(n), at(0));
        }
        assert_eq!(limiter.sources(), SOURCES_MAX);
    }

    proptest! {
        // Promise: join-guess
        #[test]
        fn source_never_exceeds_burst_plus_rate(gaps in proptest::collection::vec(0_u64..20, 1..400)) {
            let mut limiter = JoinTokenLimiter::default();
            let (mut now, mut failures) = (0, Vec::new());
            for gap in gaps {
                now += gap;
                if limiter.check(ip(1), at(now)).is_ok() {
                    limiter.record_failure(ip(1), at(now));
                    failures.push(now);
                }
            }
            for (i, from) in failures.iter().enumerate() {
                for (j, to) in failures.iter().enumerate().skip(i) {
                    prop_assert!((j - i) as u64 <= 10 + (to - from) / 6, "{} in {} s", j - i + 1, to - from);
                }
            }
        }
    }
}
