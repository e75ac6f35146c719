//! Builds the list of alerts that the API returns. Any manager can compute the list from its snapshot, even if no
//! webhook is configured.

use super::condition::{Condition, OVERFLOW_SUBJECT};
use super::problems::{AlertInputs, problems};
use control::alert_settings::AlertSettings;
use model::{Alert, AlertKey, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Snapshot;

/// The maximum number of listed alerts.
const LISTED_MAX: usize = 200;

/// An entry of the list of alerts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertStatus {
    /// The alert's kind and subject.
    pub key: AlertKey,
    /// The phase.
    pub phase: AlertPhase,
    /// Whether the severity is critical instead of warning.
    pub is_critical: bool,
    /// The description, as one line of plain text.
    pub message: String,
    /// When the problem began, if that is known.
    pub since: Option<Timestamp>,
    /// Whether the webhook has accepted a message about the alert's latest change.
    pub is_delivered: bool,
}

/// The phase of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertPhase {
    /// The problem has lasted long enough to be reported, or its start time is unknown.
    Firing,
    /// The problem has not yet lasted long enough to be reported.
    Pending,
    /// The problem has ended, and the webhook has not been notified of that yet.
    Recovering,
    /// The alert is muted in the settings, and is not sent to the webhook.
    Muted,
}

/// Returns the most urgent alerts, and the number of alerts that were omitted.
pub fn list(snapshot: &Snapshot, inputs: &AlertInputs, now: Timestamp) -> (Vec<AlertStatus>, usize) {
    let settings = AlertSettings::of(snapshot);
    let stored = snapshot.cluster().into_iter().flat_map(|cluster| &cluster.alerts.alerts);
    let mut stored: BTreeMap<AlertKey, &Alert> = stored.map(|alert| (alert.key.clone(), alert)).collect();
    let mut all = Vec::new();
    for condition in problems(snapshot, inputs, settings.delay, now) {
        let alert = stored.remove(&condition.key);
        let phase = match alert.is_some() || condition.is_due(now) {
            _ if settings.mutes(&condition.key) => AlertPhase::Muted,
            true => AlertPhase::Firing,
            false => AlertPhase::Pending,
        };
        all.push((phase, condition, alert));
    }
    for alert in stored.into_values().filter(|alert| alert.key.subject != OVERFLOW_SUBJECT) {
        let ended = Condition::new(alert.key.clone(), alert.message.clone(), Duration::ZERO);
        all.push((AlertPhase::Recovering, Condition { is_critical: alert.is_critical, ..ended }, Some(alert)));
    }
    all.sort_by_key(|(phase, ..)| *phase);
    let omitted = all.len().saturating_sub(LISTED_MAX);
    let listed = all.into_iter().take(LISTED_MAX).map(|(phase, condition, alert)| AlertStatus {
        phase,
        is_critical: condition.is_critical,
        message: condition.message(snapshot, now),
        since: alert.map(|alert| alert.since).or(condition.since),
        is_delivered: alert.is_some_and(|alert| alert.is_delivered),
        key: condition.key,
    });
    (listed.collect(), omitted)
}

impl AlertPhase {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            AlertPhase::Firing => "firing",
            AlertPhase::Pending => "pending",
            AlertPhase::Recovering => "recovering",
            AlertPhase::Muted => "muted",
        }
    }
}
