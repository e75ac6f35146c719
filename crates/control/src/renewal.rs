//! When the authority of a certificate wants it replaced (ACME Renewal Information, RFC 9773). Pure; the `acme` crate asks.

use model::Timestamp;
use std::time::Duration;

/// Between two questions, whatever the authority asks for.
const POLL_INTERVAL_BOUNDS: [Duration; 2] = [Duration::from_secs(4 * 3600), Duration::from_secs(24 * 3600)];
/// The same after no answer (RFC 9773, 4.3.3).
const POLL_INTERVAL_AFTER_ERROR: Duration = Duration::from_secs(6 * 3600);
/// An authority that always wants another certificate gets one a day, and more only of those that live for less than three.
const MIN_AGE: Duration = Duration::from_secs(24 * 3600);

/// What an authority has said of a certificate. Nothing of it is in the state: a new leader asks anew, is told the same, and comes to the same
/// moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewalInfo {
    /// What the certificate is called there (RFC 9773, 4.1).
    pub id: String,
    /// When it is asked again.
    pub next_poll_at: Timestamp,
    /// Between these times it wants another one to be ordered.
    window: Option<(Timestamp, Timestamp)>,
}

/// An answer of an authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewalSuggestion {
    /// When it wants another certificate to be ordered: from then, until then.
    pub window: (Timestamp, Timestamp),
    /// When it wants to be asked again.
    pub retry_after: Duration,
}

// === impl RenewalInfo ===

impl RenewalInfo {
    /// Of a certificate whose authority was not asked yet.
    pub fn new(id: String) -> RenewalInfo {
        RenewalInfo { id, next_poll_at: Timestamp(0), window: None }
    }

    /// After an answer. Without one, or with one that makes no sense, what was said before holds.
    pub fn with_response(self, response: Option<RenewalSuggestion>, now: Timestamp) -> RenewalInfo {
        match response.filter(|response| response.window.0 < response.window.1) {
            Some(RenewalSuggestion { window, retry_after }) => {
                let [least, most] = POLL_INTERVAL_BOUNDS;
                RenewalInfo { window: Some(window), next_poll_at: now.plus(retry_after.clamp(least, most)), ..self }
            }
            None => RenewalInfo { next_poll_at: now.plus(POLL_INTERVAL_AFTER_ERROR), ..self },
        }
    }

    /// When to order another certificate: at some moment of the window, another one for each certificate, and in time whatever was said.
    pub(crate) fn renewal_time(&self, (from, until): (Timestamp, Timestamp)) -> Option<Timestamp> {
        let (opens, closes) = self.window?;
        let part = u32::try_from(hash(&self.id) % 1000).unwrap_or_default();
        let moment = opens.plus(closes.since(opens) / 1000 * part);
        let lifetime = until.since(from);
        Some(moment.clamp(from.plus(MIN_AGE.min(lifetime / 3)), from.plus(lifetime / 4 * 3)))
    }
}

/// FNV-1a.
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
