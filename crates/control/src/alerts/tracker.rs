//! Decides when alerts fire and resolve, and when to send them.
//!
//! A [`Condition`] is a current problem. If it lasts long enough, the leader stores an [`Alert`] for it. The timers are
//! kept in memory, so a brief problem causes no Raft write. A leader change restarts the timers. This can delay a
//! webhook message, but does not duplicate or lose one.

use super::condition::{AlertKind, Condition, one_line};
use super::rules::conditions;
use super::settings::{AlertSettings, Webhook};
use crate::managers::quorum::RaftGroup;
use model::{Alert, AlertKey, AlertState, DeliveryFailure, Timestamp};
use seams::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The maximum number of stored alerts of one kind. Alerts beyond the limit are replaced by one summary alert that says
/// how many were omitted.
pub const ALERTS_PER_KIND_MAX: usize = 30;
/// The subject of the summary alert that replaces the alerts beyond [`ALERTS_PER_KIND_MAX`].
pub(super) const OVERFLOW_SUBJECT: &str = "(others)";
/// How long to collect alert changes, so that related changes go into one message. The swarm's alert delay is used
/// instead if it is shorter.
const GROUP_WAIT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(5), max: Duration::from_secs(300) };
/// The longest `Retry-After` that is honored.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// The leader's timers for alerts.
#[derive(Debug, Default)]
pub struct AlertTracker {
    /// When this leader first saw each current condition.
    seen_at: BTreeMap<AlertKey, Timestamp>,
    /// The current conditions that have lasted long enough to fire. A condition stays due even if its `since` or `wait`
    /// changes later.
    due: BTreeSet<AlertKey>,
    /// When the condition of each stored alert disappeared.
    cleared_at: BTreeMap<AlertKey, Timestamp>,
    /// When the current [`GROUP_WAIT`] period began, or `None` if no alert is due to fire or resolve.
    group_started_at: Option<Timestamp>,
}

/// The reason why the webhook did not accept a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryError {
    /// The description, which never contains the URL.
    pub reason: String,
    /// The delay that the server requested.
    pub retry_after: Option<Duration>,
}

/// Returns true if there are changes to send, and no backoff delays them.
pub fn is_delivery_due(state: &AlertState, webhook: &Webhook, now: Timestamp) -> bool {
    // No retry delay exceeds `RETRY_AFTER_MAX`. If `retry_at` is further away, the clock has moved backward, so ignore
    // `retry_at`.
    let waits = |failure: &DeliveryFailure| {
        failure.webhook_version == webhook.version
            && now < failure.retry_at
            && failure.retry_at.since(now) <= RETRY_AFTER_MAX
    };
    state.alerts.iter().any(|alert| !alert.is_delivered) && !state.failure.as_ref().is_some_and(waits)
}

/// Returns the state after an attempt to send its alerts.
pub fn after_delivery(
    state: &AlertState,
    webhook: &Webhook,
    result: Result<(), DeliveryError>,
    now: Timestamp,
) -> AlertState {
    let Err(error) = result else {
        let firing = state.alerts.iter().filter(|alert| alert.resolved_at.is_none());
        let alerts = firing.map(|alert| Alert { is_delivered: true, ..alert.clone() }).collect();
        return AlertState { alerts, delivered_at: Some(now), failure: None };
    };
    let count = state.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
    let retry_at = now.plus(error.retry_delay(count));
    let failure = DeliveryFailure { count, error: one_line(&error.reason), retry_at, webhook_version: webhook.version };
    AlertState { failure: Some(failure), ..state.clone() }
}

/// Limits the conditions of each kind to [`ALERTS_PER_KIND_MAX`], and replaces the excess with one summary condition
/// per kind. A condition that already has a stored alert is always kept.
fn limit(conditions: Vec<Condition>, stored: &BTreeMap<AlertKey, Alert>, now: Timestamp) -> Vec<Condition> {
    let (mut kept, mut new): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|c| stored.contains_key(&c.key));
    let remaining = |c: &Condition| c.since.unwrap_or(now).plus(c.wait).since(now);
    new.sort_by_key(remaining);
    for kind in AlertKind::ALL {
        let used = stored.keys().filter(|key| key.kind == kind.as_str() && key.subject != OVERFLOW_SUBJECT).count();
        let mut of_kind = new.iter().filter(|c| c.key.kind == kind.as_str() && c.key.subject != OVERFLOW_SUBJECT);
        kept.extend(of_kind.by_ref().take(ALERTS_PER_KIND_MAX.saturating_sub(used)).cloned());
        if let Some(first) = of_kind.next() {
            let summary = format!("too many {} alerts to list: {} more omitted", kind.as_str(), of_kind.count() + 1);
            kept.push(Condition { key: kind.key(OVERFLOW_SUBJECT), summary, task: None, ..first.clone() });
        }
    }
    kept
}

/// Returns true if the stored alert already reports the condition.
fn covers(alert: &Alert, condition: &Condition) -> bool {
    let is_another_update =
        alert.key.kind == AlertKind::UpdateFailed.as_str() && condition.since.is_some_and(|since| since > alert.since);
    alert.resolved_at.is_none() && (alert.is_critical || !condition.is_critical) && !is_another_update
}

// === impl AlertTracker ===

impl AlertTracker {
    /// Advances the timers. Returns the new alert state for the leader to store, or `None` if it is unchanged.
    pub fn step(&mut self, snapshot: &Snapshot, managers: &RaftGroup, now: Timestamp) -> Option<AlertState> {
        let (before, settings) = (&snapshot.cluster()?.alerts, AlertSettings::of(snapshot));
        if settings.secret.is_none() {
            *self = AlertTracker::default();
            return Some(AlertState::default()).filter(|empty| empty != before);
        }
        let unmuted = before.alerts.iter().filter(|alert| !settings.mutes(&alert.key));
        let mut alerts: BTreeMap<AlertKey, Alert> = unmuted.map(|alert| (alert.key.clone(), alert.clone())).collect();
        let mut current = conditions(snapshot, managers, settings.delay, now);
        current.retain(|c| !settings.mutes(&c.key) && c.key.kind != AlertKind::QuorumLost.as_str());
        let mut current = limit(current, &alerts, now);
        self.observe(&current, &alerts, now);
        current.retain(|c| !alerts.get(&c.key).is_some_and(|alert| covers(alert, c)));
        self.due = current.iter().filter(|c| self.is_due(c, now)).map(|c| c.key.clone()).collect();

        let has_change = !self.due.is_empty() || self.cleared_at.values().any(|at| at.plus(settings.delay) <= now);
        self.group_started_at = has_change.then(|| self.group_started_at.unwrap_or(now).min(now));
        if self.group_started_at.is_some_and(|at| now.since(at) >= GROUP_WAIT.min(settings.delay)) {
            // Changes that are almost due go into the same message, because they probably have the same cause.
            let horizon = now.plus(settings.delay / 2);
            for alert in alerts.values_mut().filter(|alert| alert.resolved_at.is_none()) {
                if let Some(at) = self.cleared_at.get(&alert.key).filter(|at| at.plus(settings.delay) <= horizon) {
                    (alert.resolved_at, alert.is_delivered) = (Some(*at), false);
                }
            }
            for condition in current.iter().filter(|c| self.is_due(c, horizon)) {
                let alert = Alert {
                    key: condition.key.clone(),
                    is_critical: condition.is_critical,
                    message: condition.message(snapshot, now),
                    since: self.since(condition),
                    resolved_at: None,
                    is_delivered: false,
                };
                alerts.insert(condition.key.clone(), alert);
            }
            self.group_started_at = None;
        }
        let failure = before.failure.clone().filter(|_| alerts.values().any(|alert| !alert.is_delivered));
        let after = AlertState { alerts: alerts.into_values().collect(), delivered_at: before.delivered_at, failure };
        (after != *before).then_some(after)
    }

    /// Records when conditions appear and disappear.
    fn observe(&mut self, current: &[Condition], stored: &BTreeMap<AlertKey, Alert>, now: Timestamp) {
        let started = |timers: &BTreeMap<AlertKey, Timestamp>, key: &AlertKey| {
            (key.clone(), timers.get(key).map_or(now, |at| now.min(*at)))
        };
        self.seen_at = current.iter().map(|condition| started(&self.seen_at, &condition.key)).collect();
        let cleared = stored.values().filter(|a| a.resolved_at.is_none() && !self.seen_at.contains_key(&a.key));
        self.cleared_at = cleared.map(|alert| started(&self.cleared_at, &alert.key)).collect();
    }

    fn since(&self, condition: &Condition) -> Timestamp {
        condition.since.or_else(|| self.seen_at.get(&condition.key).copied()).unwrap_or_default()
    }

    fn is_due(&self, condition: &Condition, at: Timestamp) -> bool {
        self.due.contains(&condition.key) || self.since(condition).plus(condition.wait) <= at
    }
}

// === impl DeliveryError ===

impl DeliveryError {
    /// Returns the delay before the next attempt, after this many consecutive failures.
    pub fn retry_delay(&self, failures: u32) -> Duration {
        RETRY_BACKOFF.delay(failures).max(self.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX))
    }
}

impl From<String> for DeliveryError {
    fn from(reason: String) -> DeliveryError {
        DeliveryError { reason, retry_after: None }
    }
}
