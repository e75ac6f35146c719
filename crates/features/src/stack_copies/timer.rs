//! Measures the lifetime of a copy with the leader's monotonic clock, so that a jump of the wall clock cannot shorten it.
//!
//! The wall clock matters only when a leader takes over, to find out how much of the lifetime remains.

use crate::volume_operations::CLOCK_JUMP_MIN;
use model::{CopyPhase, StackCopy, Timestamp};
use std::time::Duration;

/// How long a client may take to build the images and create the services of a copy.
const DEPLOYMENT_TIMEOUT: Duration = Duration::from_hours(1);
/// How long a new leader waits if a deadline has long passed, so that a time service can correct a clock that is ahead.
const TAKEOVER_GRACE: Duration = Duration::from_mins(10);

/// The deadlines of a copy that have passed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// Whether the copy's time is over.
    pub is_expired: bool,
    /// Whether a deployment that is still unfinished counts as abandoned.
    pub is_deployment_over: bool,
    /// The time until the next deadline, if there is one.
    pub next_in: Option<Duration>,
}

/// The deadlines of one copy, as readings of a monotonic clock.
#[derive(Debug, Default)]
pub struct Timer {
    /// Whether the record's times were written before this leader's term.
    is_inherited: bool,
    /// The record's `renewed_at` and `expires_at` at the last reading.
    times: Option<(Timestamp, Option<Timestamp>)>,
    /// The last reading of both clocks.
    reading: (Timestamp, Duration),
    expiry: Option<Duration>,
    deployment_end: Duration,
}

/// Returns when a copy expires unless a client acts first. An unfinished deployment postpones the recorded time.
pub fn expected_expiry(copy: &StackCopy) -> Option<Timestamp> {
    let at = copy.expires_at?;
    Some(if copy.phase == CopyPhase::Deploying { at.max(copy.renewed_at.plus(DEPLOYMENT_TIMEOUT)) } else { at })
}

impl Timer {
    /// Creates a timer. `is_inherited` tells whether the copy existed when the leader took over.
    pub fn new(is_inherited: bool) -> Timer {
        Timer { is_inherited, ..Timer::default() }
    }

    /// Records a reading of the wall clock (`now`) and of the monotonic clock (`elapsed`).
    pub fn read(&mut self, copy: &StackCopy, now: Timestamp, elapsed: Duration) -> Deadlines {
        let times = Some((copy.renewed_at, copy.expires_at));
        let is_renewed = std::mem::replace(&mut self.times, times) != times;
        let (earlier, earlier_elapsed) = std::mem::replace(&mut self.reading, (now, elapsed));
        let was_set_back = earlier.plus(elapsed.saturating_sub(earlier_elapsed)).since(now) > CLOCK_JUMP_MIN;
        let is_takeover = std::mem::take(&mut self.is_inherited);
        let deadline = |at: Timestamp, period: Duration| {
            let left = match (copy.is_drill, is_takeover) {
                // A deployment that has just happened gives the copy its whole period, whatever the clocks say.
                (false, false) if is_renewed => period,
                (false, true) if now.since(at) > CLOCK_JUMP_MIN => TAKEOVER_GRACE,
                _ => at.since(now),
            };
            elapsed.saturating_add(left.min(period))
        };
        let expiry = copy.expires_at.map(|at| deadline(at, copy.ttl.unwrap_or(at.since(copy.created_at))));
        let deployment_end = deadline(copy.renewed_at.plus(DEPLOYMENT_TIMEOUT), DEPLOYMENT_TIMEOUT);
        if is_renewed {
            (self.expiry, self.deployment_end) = (expiry, deployment_end);
        } else if was_set_back {
            // The clock may have been ahead when this leader took over.
            (self.expiry, self.deployment_end) = (self.expiry.max(expiry), self.deployment_end.max(deployment_end));
        }
        let pending = self.expiry.into_iter().chain([self.deployment_end]).filter(|at| *at > elapsed);
        Deadlines {
            is_expired: self.expiry.is_some_and(|at| at <= elapsed),
            is_deployment_over: self.deployment_end <= elapsed,
            next_in: pending.min().map(|at| at.saturating_sub(elapsed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix(Duration::from_secs(seconds))
    }

    /// Returns a copy that lives for `seconds`, from second 1000.
    fn copy(seconds: u64) -> StackCopy {
        let ttl = Some(Duration::from_secs(seconds));
        StackCopy { ttl, renewed_at: at(1000), expires_at: Some(at(1000 + seconds)), ..StackCopy::default() }
    }

    /// Returns whether a copy that lives from second 1000 to 1100 has expired at each reading of the two clocks.
    fn expired<const N: usize>(is_inherited: bool, readings: [(u64, u64); N]) -> [bool; N] {
        let copy = copy(100);
        let mut timer = Timer::new(is_inherited);
        readings.map(|(now, elapsed)| timer.read(&copy, at(now), Duration::from_secs(elapsed)).is_expired)
    }

    #[test]
    fn unfinished_deployment_postpones_the_expected_expiry() {
        let expiry = |phase, seconds| expected_expiry(&StackCopy { phase, ..copy(seconds) });
        assert_eq!(expiry(CopyPhase::Deployed, 10), Some(at(1010)));
        assert_eq!(expiry(CopyPhase::Deploying, 10), Some(at(4600)));
        assert_eq!(expiry(CopyPhase::Deploying, 7200), Some(at(8200)));
        assert_eq!(expected_expiry(&StackCopy::default()), None);
    }

    #[test]
    fn wrong_clock_does_not_shorten_the_lifetime() {
        assert_eq!(expired(false, [(1000, 0), (9000, 1), (9098, 99), (9099, 100)]), [false, false, false, true]);
        assert_eq!(expired(false, [(9000, 0), (9100, 100)]), [false, true]);
        assert_eq!(expired(true, [(1090, 0), (1005, 5), (1099, 99), (1100, 100)]), [false, false, false, true]);
    }

    #[test]
    fn new_leader_continues_with_the_remaining_time() {
        assert_eq!(expired(true, [(1090, 0), (1100, 10)]), [false, true]);
        assert_eq!(expired(true, [(5, 0), (105, 100)]), [false, true]);
        assert_eq!(expired(true, [(1102, 0)]), [true]);
    }

    #[test]
    fn new_leader_waits_before_it_trusts_a_long_passed_expiry() {
        assert_eq!(expired(true, [(9000, 0), (9099, 99), (9100, 100)]), [false, false, true]);
        let deadlines = Timer::new(true).read(&copy(3600), at(9000), Duration::ZERO);
        assert_eq!(deadlines, Deadlines { next_in: Some(Duration::from_mins(10)), ..Deadlines::default() });
    }

    #[test]
    fn new_leader_removes_an_expired_drill_at_once() {
        let drill = StackCopy { is_drill: true, ..copy(3600) };
        assert!(Timer::new(true).read(&drill, at(9000), Duration::ZERO).is_expired);
    }
}
