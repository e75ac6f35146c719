//! The basic alert types. A [`Condition`] is a current problem in the swarm, and [`AlertKind`] is its category.

use crate::why::explain_task;
use model::{AlertKey, TaskId, Timestamp};
use std::time::Duration;
use store::Snapshot;

/// The maximum length of an alert's message and of its subject.
const TEXT_BYTES_MAX: usize = 400;
/// The subject of the summary alert that replaces the omitted alerts of a kind.
pub(super) const OVERFLOW_SUBJECT: &str = "(others)";
/// How long a task may take to pull its image, wait for its dependencies and become healthy. A task that replaces a
/// failed task gets no such grace period.
pub(super) const STARTUP_GRACE: Duration = Duration::from_secs(600);

/// A kind of problem. Messages list alerts in the order of these variants, which puts causes before their effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertKind {
    /// The webhook does not accept messages. This alert is only listed, because it could not be delivered.
    WebhookFailing,
    /// A manager cannot reach a quorum. The manager sends this alert itself, because there is no leader to do so.
    QuorumLost,
    /// A node is not ready. Drained nodes are ignored.
    NodeDown,
    /// A manager is unreachable, and one more manager failure would break the quorum.
    QuorumAtRisk,
    /// A manager does not take part in the Raft group, and is not already reported as a node that is down.
    ManagerUnreachable,
    /// A node's disk is nearly full.
    DiskFull,
    /// The swarm's state is close to its size limit.
    StateFull,
    /// A node cannot use swarm networks.
    NetworkUnavailable,
    /// A node has not renewed its certificate in time.
    NodeCertificateExpiring,
    /// A change of the CA is waiting for nodes.
    RotationStuck,
    /// An automatic move or restore failed, or a volume operation does not end.
    VolumeStuck,
    /// Tasks fit on no node.
    CapacityMissing,
    /// An update paused, was rolled back automatically, or has a canary that does not start.
    UpdateFailed,
    /// An update is waiting for a dependency, a published port, or a task that does not start.
    UpdateStuck,
    /// A canary deployment is waiting for a user to promote it or roll it back.
    CanaryWaiting,
    /// A service runs fewer replicas than desired, or is crash-looping.
    ServiceDegraded,
    /// The latest run of a job failed.
    JobFailed,
    /// A job cannot start, or skips its scheduled runs.
    JobStuck,
    /// The load of a service requires more replicas than its autoscaling maximum.
    AutoscaleAtMax,
    /// Requests for a service's routes fail.
    RouteFailing,
    /// A certificate cannot be ordered or renewed, or is about to expire.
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

/// Returns how long the swarm may be in a waiting state that is normal at first, such as a canary before its promotion.
/// It is ten times the alert delay, but at most ten minutes unless the delay itself is longer.
pub(super) fn long_delay(delay: Duration) -> Duration {
    delay.saturating_mul(10).min(Duration::from_secs(600)).max(delay)
}

/// Returns the text as one line of bounded length, without control characters.
pub(super) fn one_line(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    kept.replace(char::is_control, " ") + if kept.len() < text.len() { "..." } else { "" }
}

// === impl AlertKind ===

impl AlertKind {
    /// All kinds, in order.
    pub const ALL: [AlertKind; 22] = [
        AlertKind::WebhookFailing,
        AlertKind::QuorumLost,
        AlertKind::NodeDown,
        AlertKind::QuorumAtRisk,
        AlertKind::ManagerUnreachable,
        AlertKind::DiskFull,
        AlertKind::StateFull,
        AlertKind::NetworkUnavailable,
        AlertKind::NodeCertificateExpiring,
        AlertKind::RotationStuck,
        AlertKind::VolumeStuck,
        AlertKind::CapacityMissing,
        AlertKind::UpdateFailed,
        AlertKind::UpdateStuck,
        AlertKind::CanaryWaiting,
        AlertKind::ServiceDegraded,
        AlertKind::JobFailed,
        AlertKind::JobStuck,
        AlertKind::AutoscaleAtMax,
        AlertKind::RouteFailing,
        AlertKind::CertificateFailing,
        AlertKind::BackupFailing,
    ];

    /// Returns the name that is stored and shown.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertKind::WebhookFailing => "webhook-failing",
            AlertKind::QuorumLost => "quorum-lost",
            AlertKind::NodeDown => "node-down",
            AlertKind::QuorumAtRisk => "quorum-at-risk",
            AlertKind::ManagerUnreachable => "manager-unreachable",
            AlertKind::DiskFull => "disk-full",
            AlertKind::StateFull => "state-full",
            AlertKind::NetworkUnavailable => "network-unavailable",
            AlertKind::NodeCertificateExpiring => "node-certificate-expiring",
            AlertKind::RotationStuck => "rotation-stuck",
            AlertKind::VolumeStuck => "volume-stuck",
            AlertKind::CapacityMissing => "capacity-missing",
            AlertKind::UpdateFailed => "update-failed",
            AlertKind::UpdateStuck => "update-stuck",
            AlertKind::CanaryWaiting => "canary-waiting",
            AlertKind::ServiceDegraded => "service-degraded",
            AlertKind::JobFailed => "job-failed",
            AlertKind::JobStuck => "job-stuck",
            AlertKind::AutoscaleAtMax => "autoscale-at-max",
            AlertKind::RouteFailing => "route-failing",
            AlertKind::CertificateFailing => "certificate-failing",
            AlertKind::BackupFailing => "backup-failing",
        }
    }

    /// Returns true if release 0.2.0 knows this kind. That release sends no alerts at all if the settings mute a kind
    /// that it does not know.
    pub(super) fn is_before_format_4(self) -> bool {
        use AlertKind::*;
        matches!(self, QuorumLost | NodeDown | QuorumAtRisk | DiskFull | CapacityMissing)
            || matches!(self, UpdateFailed | ServiceDegraded | CertificateFailing | BackupFailing)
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

    /// Returns true if the problem has lasted long enough to be reported. If its start time is unknown, it has.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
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
