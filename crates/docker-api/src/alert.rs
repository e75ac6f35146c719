//! The response of `GET /swarmlite/alerts`.

use crate::GoTime;

bodies! {
    /// The swarm's alerts, and the state of their delivery.
    pub struct AlertList {
        /// The alerts, with the most urgent first.
        "Alerts" alerts: Vec<AlertSummary>;
        /// The number of alerts that were omitted because the list is limited in length.
        "Omitted" omitted: u64;
        /// The webhook, or `null` if the swarm has none.
        "Webhook" webhook: Option<WebhookStatus>;
        /// The name of the secret that holds the heartbeat URL, or empty if the swarm has none.
        "HeartbeatSecret" heartbeat_secret: String;
    }

    /// One alert.
    pub struct AlertSummary {
        /// The kind of problem, such as `node-down`.
        "Kind" kind: String;
        /// The name of the affected object, or empty if the alert concerns the whole swarm.
        "Subject" subject: String;
        /// `critical` or `warning`.
        "Severity" severity: String;
        /// `firing`, `pending`, `recovering` or `muted`.
        "State" state: String;
        /// The description, as one line of plain text.
        "Message" message: String;
        /// When the problem began, or `null` if that is unknown.
        "Since" since: Option<GoTime>;
        /// Whether the webhook has accepted a message about the alert's latest change.
        "Notified" notified: bool;
    }

    /// The state of the delivery to the webhook.
    pub struct WebhookStatus {
        /// The name of the secret that holds the URL.
        "Secret" secret: String;
        /// `slack`, `ntfy` or `alertmanager`.
        "Format" format: String;
        /// When the webhook last accepted alerts from the leader, or `null`.
        "LastDeliveredAt" last_delivered_at: Option<GoTime>;
        /// The number of consecutive failed attempts.
        "Failures" failures: u32;
        /// The reason why delivery fails, or empty.
        "Error" error: String;
        /// The time of the next attempt, or `null`.
        "RetryAt" retry_at: Option<GoTime>;
    }
}
