//! The basic alert types. A [`Condition`] is a current problem in the swarm, and [`AlertKind`] is its category.

use crate::why::explain_task;
use model::{AlertKey, TaskId, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// The maximum length of an alert's message and of its subject.
const TEXT_BYTES_MAX: usize = 400;

/// A kind of problem. Messages list alerts in the order of these variants, which puts causes before their effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertKind {
    /// A manager cannot reach a quorum. The manager sends this alert itself, because there is no leader to do so.
    QuorumLost,
    /// A node is not ready. Drained nodes are ignored.
    NodeDown,
    /// A manager is unreachable, and one more manager failure would break the quorum.
    QuorumAtRisk,
    /// A node's disk is nearly full.
    DiskFull,
    /// Tasks fit on no node.
    CapacityMissing,
    /// An update paused, was rolled back automatically, or has a canary that does not start.
    UpdateFailed,
    /// A service runs fewer replicas than desired, or is crash-looping.
    ServiceDegraded,
    /// A certificate cannot be ordered or renewed.
    CertificateFailing,
    /// A backup failed or is overdue.
    BackupFailing,
}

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

/// Returns the text as one line of bounded length, without control characters.
pub(super) fn one_line(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    kept.replace(char::is_control, " ") + if kept.len() < text.len() { "..." } else { "" }
}

// === impl AlertKind ===

impl AlertKind {
    /// All kinds, in order.
    pub const ALL: [AlertKind; 9] = [
        AlertKind::QuorumLost,
        AlertKind::NodeDown,
        AlertKind::QuorumAtRisk,
        AlertKind::DiskFull,
        AlertKind::CapacityMissing,
        AlertKind::UpdateFailed,
        AlertKind::ServiceDegraded,
        AlertKind::CertificateFailing,
        AlertKind::BackupFailing,
    ];

    /// Returns the name that is stored and shown.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertKind::QuorumLost => "quorum-lost",
            AlertKind::NodeDown => "node-down",
            AlertKind::QuorumAtRisk => "quorum-at-risk",
            AlertKind::DiskFull => "disk-full",
            AlertKind::CapacityMissing => "capacity-missing",
            AlertKind::UpdateFailed => "update-failed",
            AlertKind::ServiceDegraded => "service-degraded",
            AlertKind::CertificateFailing => "certificate-failing",
            AlertKind::BackupFailing => "backup-failing",
        }
    }

    /// Parses the name of a kind.
    pub fn parse(name: &str) -> Option<AlertKind> {
        AlertKind::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Returns the key of the alert of this kind about `subject`, such as a node or service name.
    pub fn key(self, subject: &str) -> AlertKey {
        AlertKey { kind: self.as_str().to_owned(), subject: one_line(subject) }
    }
}

// === impl Condition ===

impl Condition {
    /// Creates a condition with the severity warning and no known start time.
    pub(super) fn new(key: AlertKey, summary: String, wait: Duration) -> Condition {
        Condition { key, is_critical: false, since: None, wait, summary, task: None }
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
