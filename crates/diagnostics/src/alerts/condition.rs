//! A [`Condition`] is a current problem in the swarm. An [`AlertKind`] is its category.

use crate::why::explain_task;
pub use control::alert_kind::AlertKind;
pub(super) use control::alert_kind::{OVERFLOW_SUBJECT, TEXT_BYTES_MAX, one_line};
use model::{AlertKey, TaskId, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// How long a task may take to pull its image, wait for its dependencies and become healthy. A task that replaces a
/// failed task gets no such grace period.
pub(crate) const STARTUP_GRACE: Duration = Duration::from_secs(600);

/// A problem that exists now. It becomes an alert if it persists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The identity of its alert.
    pub key: AlertKey,
    /// Whether the severity is critical instead of warning.
    pub is_critical: bool,
    /// When the problem began, or `None` if the cluster state does not record the time.
    pub since: Option<Timestamp>,
    /// How long the problem must persist before its alert fires.
    pub wait: Duration,
    pub(super) summary: String,
    /// An affected task. The first line of its `task why` explanation is appended to `summary`.
    pub(super) task: Option<TaskId>,
}

/// Returns the name of a severity.
pub fn severity(is_critical: bool) -> &'static str {
    if is_critical { "critical" } else { "warning" }
}

/// Returns how long the swarm may be in a waiting state that is normal at first, such as a canary before its promotion.
/// It is ten times the alert delay, but at most ten minutes unless the delay itself is longer.
pub(super) fn long_delay(delay: Duration) -> Duration {
    delay.saturating_mul(10).min(Duration::from_secs(600)).max(delay)
}

// === impl Condition ===

impl Condition {
    /// Creates a condition with the severity warning and no known start time.
    pub(super) fn new(key: AlertKey, summary: String, wait: Duration) -> Condition {
        Condition { key, is_critical: false, since: None, wait, summary, task: None }
    }

    /// Returns true if the problem has lasted long enough to be reported. If its start time is unknown, it has.
    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.since.map_or(self.wait < Duration::MAX, |since| now.since(since) >= self.wait)
    }

    /// Describes the problem in one line. This may examine every node, so call it only for alerts that are shown.
    pub fn message(&self, snapshot: &Snapshot, now: Timestamp) -> String {
        let explanation = self.task.as_ref().and_then(|id| explain_task(snapshot, snapshot.task(id)?, now));
        match explanation.as_ref().and_then(|explanation| explanation.lines.first()) {
            Some(reason) => one_line(&format!("{}; {reason}", self.summary)),
            None => one_line(&self.summary),
        }
    }
}
