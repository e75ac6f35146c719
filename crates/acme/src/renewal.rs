//! Pure logic for ACME Renewal Information (ARI, RFC 9773), by which a CA suggests when to renew a certificate.
//! `renewal_info` sends the queries.

use model::Timestamp;
use std::time::Duration;

/// The minimum and maximum interval between two queries, whatever the server requests.
const POLL_INTERVAL_BOUNDS: [Duration; 2] = [Duration::from_secs(4 * 3600), Duration::from_secs(24 * 3600)];
/// The interval after a failed query (RFC 9773, section 4.3.3).
const POLL_INTERVAL_AFTER_ERROR: Duration = Duration::from_secs(6 * 3600);
/// The minimum age of a certificate at renewal. It prevents a renewal loop if the server always suggests renewing
/// immediately. For a certificate that is valid for less than three days, the minimum is a third of its lifetime.
const MIN_AGE: Duration = Duration::from_secs(24 * 3600);

/// The renewal information of one certificate. It is not persisted: a new leader queries again, gets the same window
/// and derives the same renewal time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RenewalInfo {
    /// The certificate's ARI identifier (RFC 9773, section 4.1).
    pub(crate) id: String,
    /// When to query again.
    pub(crate) next_poll_at: Timestamp,
    /// The suggested renewal window.
    window: Option<(Timestamp, Timestamp)>,
}

/// An ACME server's response to a renewal information query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RenewalSuggestion {
    /// The start and end of the suggested renewal window.
    pub(crate) window: (Timestamp, Timestamp),
    /// The delay before the next query, from `Retry-After`.
    pub(crate) retry_after: Duration,
}

// === impl RenewalInfo ===

impl RenewalInfo {
    /// Creates the state of a certificate that has not been queried yet.
    pub(crate) fn new(id: String) -> RenewalInfo {
        RenewalInfo { id, next_poll_at: Timestamp(0), window: None }
    }

    /// Applies a response. If it is missing or invalid, the previous window stays in effect.
    pub(crate) fn with_response(self, response: Option<RenewalSuggestion>, now: Timestamp) -> RenewalInfo {
        match response.filter(|response| response.window.0 < response.window.1) {
            Some(RenewalSuggestion { window, retry_after }) => {
                let [least, most] = POLL_INTERVAL_BOUNDS;
                RenewalInfo { window: Some(window), next_poll_at: now.plus(retry_after.clamp(least, most)), ..self }
            }
            None => RenewalInfo { next_poll_at: now.plus(POLL_INTERVAL_AFTER_ERROR), ..self },
        }
    }

    /// Returns a renewal time in the suggested window, chosen by a hash of the certificate's ID. The time is then
    /// clamped: renewal happens no earlier than the minimum age, and no later than three quarters into the
    /// certificate's lifetime.
    pub(crate) fn renewal_time(&self, (from, until): (Timestamp, Timestamp)) -> Option<Timestamp> {
        let (opens, closes) = self.window?;
        let part = u32::try_from(hash(&self.id) % 1000).unwrap_or_default();
        let moment = opens.plus(closes.since(opens) / 1000 * part);
        let lifetime = until.since(from);
        Some(moment.clamp(from.plus(MIN_AGE.min(lifetime / 3)), from.plus(lifetime / 4 * 3)))
    }
}

/// Returns the 64-bit FNV-1a hash of the text, which is the same on every manager.
pub(crate) fn hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const HOUR: Duration = Duration::from_secs(3600);
    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn at(days: u32) -> Timestamp {
        Timestamp::from_unix(DAY * days)
    }

    fn with_window(id: &str, window: (Timestamp, Timestamp)) -> RenewalInfo {
        RenewalInfo::new(id.into()).with_response(Some(RenewalSuggestion { window, retry_after: DAY }), at(1))
    }

    // Promise: certificate-suggested
    #[test]
    fn renewal_times_are_spread_over_the_window() {
        let lifetime = (at(0), at(90));
        let moments =
            (0..100).map(|n| with_window(&format!("key.{n}"), (at(59), at(61))).renewal_time(lifetime).unwrap());
        let hours: BTreeSet<u64> = moments.map(|moment| moment.since(at(0)).as_secs() / 3600).collect();
        assert!(hours.iter().all(|hour| (59 * 24..61 * 24).contains(hour)) && hours.len() > 24, "{hours:?}");
        assert_eq!(RenewalInfo::new("key.1".into()).renewal_time(lifetime), None);
    }

    // Promise: certificate-suggested
    #[test]
    fn extreme_windows_are_clamped() {
        let long_ago = (at(0), at(1));
        assert_eq!(with_window("a", long_ago).renewal_time((at(10), at(100))), Some(at(11)));
        assert_eq!(
            with_window("a", long_ago).renewal_time((at(10), at(10).plus(HOUR * 6))),
            Some(at(10).plus(HOUR * 2))
        );
        assert_eq!(with_window("a", (at(500), at(501))).renewal_time((at(10), at(50))), Some(at(40)));
    }

    // Promise: certificate-suggested
    #[test]
    fn poll_interval_is_bounded() {
        let window = (at(59), at(61));
        let interval = |retry_after| {
            RenewalInfo::new("a".into())
                .with_response(Some(RenewalSuggestion { window, retry_after }), at(1))
                .next_poll_at
                .since(at(1))
        };
        assert_eq!([Duration::ZERO, HOUR * 6, DAY * 30].map(interval), [HOUR * 4, HOUR * 6, DAY]);
        let known = with_window("a", window);
        for invalid in [None, Some(RenewalSuggestion { window: (at(2), at(2)), retry_after: DAY })] {
            let after = known.clone().with_response(invalid, at(3));
            assert_eq!((after.window, after.next_poll_at.since(at(3))), (Some(window), HOUR * 6));
        }
    }
}
