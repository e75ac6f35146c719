//! Decides which failures of a retry loop are worth a line in the log.

use std::fmt::Display;
use std::time::Duration;
use tokio::time::Instant;

/// How often a lasting failure is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);
/// The number of different causes that are logged as they appear. Further causes appear only in reminders.
const MAX_CAUSES: usize = 8;

/// Selects the first failure, each new cause, a rare reminder, and the recovery. The caller writes the lines, so that
/// they have its level and module.
#[derive(Debug, Default)]
pub struct RetryLog(Option<Outage>);

#[derive(Debug)]
struct Outage {
    began_at: Instant,
    logged_at: Instant,
    attempts: u64,
    /// All causes so far, because a loop that tries several peers alternates between their errors.
    causes: Vec<String>,
}

// === impl RetryLog ===

impl RetryLog {
    /// Records a failed attempt. If it should be logged, returns the cause. A reminder adds the outage's duration.
    pub fn failed(&mut self, cause: impl Display) -> Option<String> {
        self.failed_at(cause.to_string(), Instant::now())
    }

    /// Records a successful attempt. If it ends an outage, returns a text such as `after 3 failed attempts in 2.5 s`.
    pub fn succeeded(&mut self) -> Option<String> {
        self.0.take().map(|outage| outage.describe(Instant::now()))
    }

    fn failed_at(&mut self, cause: String, now: Instant) -> Option<String> {
        let outage = self.0.get_or_insert(Outage { began_at: now, logged_at: now, attempts: 0, causes: Vec::new() });
        outage.attempts += 1;
        let text = if outage.causes.len() < MAX_CAUSES && !outage.causes.contains(&cause) {
            outage.causes.push(cause.clone());
            cause
        } else if now.saturating_duration_since(outage.logged_at) >= REMINDER_INTERVAL {
            format!("{cause} (still failing {})", outage.describe(now))
        } else {
            return None;
        };
        outage.logged_at = now;
        Some(text)
    }
}

// === impl Outage ===

impl Outage {
    fn describe(&self, now: Instant) -> String {
        let (attempts, seconds) = (self.attempts, now.saturating_duration_since(self.began_at).as_secs_f64());
        format!("after {attempts} failed attempt{} in {seconds:.1} s", if attempts == 1 { "" } else { "s" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_each_cause_once_and_then_only_reminders() {
        let (mut log, start) = (RetryLog::default(), Instant::now());
        let cause = |second: u64| String::from(if second < 2 || second == 100 { "timed out" } else { "refused" });
        let lines = (0..400).filter_map(|second| log.failed_at(cause(second), start + Duration::from_secs(second)));
        let reminder = "refused (still failing after 303 failed attempts in 302.0 s)";
        assert_eq!(lines.collect::<Vec<_>>(), ["timed out", "refused", reminder]);
        assert!(log.succeeded().is_some_and(|text| text.starts_with("after 400 failed attempts in ")));
        assert_eq!(log.succeeded(), None);
        assert_eq!(log.failed("refused").as_deref(), Some("refused"), "a new outage");
    }

    #[test]
    fn cause_that_always_differs_does_not_flood_the_log() {
        let (mut log, now) = (RetryLog::default(), Instant::now());
        assert_eq!((0..100).filter_map(|port| log.failed_at(format!("port {port}"), now)).count(), MAX_CAUSES);
    }
}
