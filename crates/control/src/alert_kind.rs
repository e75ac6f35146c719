//! The kinds of alerts.

use model::AlertKey;

/// The maximum length of an alert's message and of its subject.
pub const TEXT_BYTES_MAX: usize = 400;
/// The subject of the summary alert that replaces the omitted alerts of a kind.
pub const OVERFLOW_SUBJECT: &str = "(others)";

/// A kind of problem. Messages list alerts in the order of these variants, which puts causes before their effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertKind {
    /// The webhook does not accept messages. This alert is only listed, because it could not be delivered.
    WebhookFailing,
    /// A node's disk was restored, cloned or damaged, or the managers' states differ.
    StateMismatch,
    /// A manager cannot reach a quorum. The manager sends this alert itself, because there is no leader to do so.
    QuorumLost,
    /// A node is not ready. Drained nodes are ignored.
    NodeDown,
    /// A manager is unreachable, and one more manager failure would break the quorum.
    QuorumAtRisk,
    /// A manager does not take part in the Raft group, and is not already reported as a node that is down.
    ManagerUnreachable,
    /// A node's disk has no space left.
    DiskExhausted,
    /// A node's disk is nearly full.
    DiskFull,
    /// Tasks fail to start on a node for a reason of its own, or one of its processes has panicked or hung.
    NodeFailing,
    /// The swarm's state is close to its size limit.
    StateFull,
    /// A node cannot use swarm networks.
    NetworkUnavailable,
    /// Traffic to or from a public address is not encrypted, because the tunnel's port has not passed its test.
    TrafficUnencrypted,
    /// A node has not renewed its certificate in time.
    NodeCertificateExpiring,
    /// A change of the CA is waiting for nodes.
    RotationStuck,
    /// An automatic move or restore failed, or a volume operation does not end.
    VolumeStuck,
    /// An automatic restore or a failover has given up writes, which only a stale copy has.
    WritesLost,
    /// A task runs without the data that its slot has in a bind mount or an anonymous volume on another node.
    DataLeftBehind,
    /// A container of Docker Compose writes to the data of a running task.
    SecondWriter,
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
    /// DNS failover cannot maintain the records of a name, or a record points to a failed node.
    DnsFailing,
    /// A certificate cannot be ordered or renewed, or is about to expire.
    CertificateFailing,
    /// A backup failed or is overdue.
    BackupFailing,
    /// A stack has no recent standby, although it should have one.
    StandbyFailing,
    /// The last check of the backup repository failed.
    RepositoryCheckFailing,
    /// A restore drill failed or is overdue.
    DrillFailing,
}

/// Returns the text as one line of bounded length, without control characters.
pub fn one_line(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    kept.replace(char::is_control, " ") + if kept.len() < text.len() { "..." } else { "" }
}

// === impl AlertKind ===

impl AlertKind {
    /// All kinds, in order.
    pub const ALL: [AlertKind; 33] = [
        AlertKind::WebhookFailing,
        AlertKind::StateMismatch,
        AlertKind::QuorumLost,
        AlertKind::NodeDown,
        AlertKind::QuorumAtRisk,
        AlertKind::ManagerUnreachable,
        AlertKind::DiskExhausted,
        AlertKind::DiskFull,
        AlertKind::NodeFailing,
        AlertKind::StateFull,
        AlertKind::NetworkUnavailable,
        AlertKind::TrafficUnencrypted,
        AlertKind::NodeCertificateExpiring,
        AlertKind::RotationStuck,
        AlertKind::VolumeStuck,
        AlertKind::WritesLost,
        AlertKind::DataLeftBehind,
        AlertKind::SecondWriter,
        AlertKind::CapacityMissing,
        AlertKind::UpdateFailed,
        AlertKind::UpdateStuck,
        AlertKind::CanaryWaiting,
        AlertKind::ServiceDegraded,
        AlertKind::JobFailed,
        AlertKind::JobStuck,
        AlertKind::AutoscaleAtMax,
        AlertKind::RouteFailing,
        AlertKind::DnsFailing,
        AlertKind::CertificateFailing,
        AlertKind::BackupFailing,
        AlertKind::StandbyFailing,
        AlertKind::RepositoryCheckFailing,
        AlertKind::DrillFailing,
    ];

    /// Returns the name that is stored and shown.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertKind::WebhookFailing => "webhook-failing",
            AlertKind::StateMismatch => "state-mismatch",
            AlertKind::QuorumLost => "quorum-lost",
            AlertKind::NodeDown => "node-down",
            AlertKind::QuorumAtRisk => "quorum-at-risk",
            AlertKind::ManagerUnreachable => "manager-unreachable",
            AlertKind::DiskExhausted => "disk-exhausted",
            AlertKind::DiskFull => "disk-full",
            AlertKind::NodeFailing => "node-failing",
            AlertKind::StateFull => "state-full",
            AlertKind::NetworkUnavailable => "network-unavailable",
            AlertKind::TrafficUnencrypted => "traffic-unencrypted",
            AlertKind::NodeCertificateExpiring => "node-certificate-expiring",
            AlertKind::RotationStuck => "rotation-stuck",
            AlertKind::VolumeStuck => "volume-stuck",
            AlertKind::WritesLost => "writes-lost",
            AlertKind::DataLeftBehind => "data-left-behind",
            AlertKind::SecondWriter => "second-writer",
            AlertKind::CapacityMissing => "capacity-missing",
            AlertKind::UpdateFailed => "update-failed",
            AlertKind::UpdateStuck => "update-stuck",
            AlertKind::CanaryWaiting => "canary-waiting",
            AlertKind::ServiceDegraded => "service-degraded",
            AlertKind::JobFailed => "job-failed",
            AlertKind::JobStuck => "job-stuck",
            AlertKind::AutoscaleAtMax => "autoscale-at-max",
            AlertKind::RouteFailing => "route-failing",
            AlertKind::DnsFailing => "dns-failing",
            AlertKind::CertificateFailing => "certificate-failing",
            AlertKind::BackupFailing => "backup-failing",
            AlertKind::StandbyFailing => "standby-failing",
            AlertKind::RepositoryCheckFailing => "repository-check-failing",
            AlertKind::DrillFailing => "drill-failing",
        }
    }

    /// Returns the key of the alert of this kind about `subject`, such as a node or service name.
    pub fn key(self, subject: &str) -> AlertKey {
        AlertKey { kind: self.as_str().to_owned(), subject: one_line(subject) }
    }

    /// Parses the name of a kind.
    pub fn parse(name: &str) -> Option<AlertKind> {
        AlertKind::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}
