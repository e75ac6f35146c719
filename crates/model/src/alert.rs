//! The alerts that have fired, and the progress of their delivery to the webhook.

use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// The alerts and their delivery status, stored so that a new leader can resume delivery. Empty unless the swarm has a
/// webhook.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertState {
    /// The alerts that are firing, or whose resolution has not been delivered yet.
    pub alerts: Vec<Alert>,
    /// When the webhook last accepted a message.
    pub delivered_at: Option<Timestamp>,
    /// The last attempt, if it failed.
    pub failure: Option<DeliveryFailure>,
}

/// The identity of an alert.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertKey {
    /// The kind of problem, such as `node-down`. It is text, so that a later release can add kinds.
    pub kind: String,
    /// The name of the affected object, or empty for the swarm.
    pub subject: String,
}

/// An alert that has fired.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Alert {
    /// The identity.
    pub key: AlertKey,
    /// Whether the severity is critical instead of warning.
    pub is_critical: bool,
    /// The description at the time when the alert fired, as one line of plain text. Details and advice follow the first
    /// semicolon, and a chat message about the resolved alert omits them.
    pub message: String,
    /// When the problem began.
    pub since: Timestamp,
    /// When the problem ended.
    pub resolved_at: Option<Timestamp>,
    /// Whether the webhook has accepted a message about the alert's latest change.
    pub is_delivered: bool,
}

/// A failed attempt to deliver a message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryFailure {
    /// The number of consecutive failures.
    pub count: u32,
    /// The reason, which never contains the URL.
    pub error: String,
    /// The time of the next attempt.
    pub retry_at: Timestamp,
    /// The version of the webhook's settings and secret at the time of the failure. If the version changes, delivery is
    /// retried without waiting for `retry_at`.
    pub webhook_version: u64,
}
