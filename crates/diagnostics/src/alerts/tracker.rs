//! Decides when alerts fire and resolve, and when to send them.
//!
//! A [`Condition`] is a current problem. If it lasts long enough, the leader stores an [`Alert`] for it. The timers are
//! kept in memory, so a brief problem causes no Raft write. A leader change restarts the timers. This can delay a
//! webhook message, but does not duplicate or lose one.
//!
//! The number of stored alerts is limited. The leader keeps the excess in memory, and stores one summary per kind in
//! its place. The summary is sent again whenever an omitted alert fires, so no new problem is silent. A new leader does
//! not know which alerts the summary covered, and therefore repeats it once.

use super::condition::{AlertKind, Condition, OVERFLOW_SUBJECT, one_line};
use super::problems::{AlertInputs, problems};
use control::alert_settings::{AlertSettings, Webhook};
use model::{Alert, AlertKey, AlertState, DeliveryFailure, Timestamp};
use seams::Backoff;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;

/// The maximum number of stored alerts of one kind. Alerts beyond the limit are replaced by one summary alert that says
/// how many were omitted.
pub const ALERTS_PER_KIND_MAX: usize = 30;
/// The maximum number of stored alerts of all kinds, not counting the summaries.
pub const ALERTS_MAX: usize = 270;
/// The number of omitted alerts that a summary names.
const NAMED_MAX: usize = 5;
/// How long to collect alert changes, so that related changes go into one message. The swarm's alert delay is used
/// instead if it is shorter.
const GROUP_WAIT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(5), max: Duration::from_secs(300) };
/// How often a critical alert is sent while it lasts. The first message may have gone unnoticed.
const REPEAT_INTERVAL: Duration = Duration::from_hours(4);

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
    /// The alerts that have fired but are not stored. Their messages are empty.
    omitted: BTreeMap<AlertKey, OmittedAlert>,
    /// When the condition of each alert disappeared.
    cleared_at: BTreeMap<AlertKey, Timestamp>,
    /// When the current [`GROUP_WAIT`] period began, or `None` if no alert is due to fire or resolve.
    group_started_at: Option<Timestamp>,
}

#[derive(Debug)]
struct OmittedAlert {
    alert: Alert,
    fired_at: Timestamp,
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

/// Returns true if an alert with this key can be stored.
fn has_room(stored: &BTreeMap<AlertKey, Alert>, key: &AlertKey) -> bool {
    let individual = || stored.keys().filter(|key| key.subject != OVERFLOW_SUBJECT);
    stored.contains_key(key)
        || (individual().filter(|other| other.kind == key.kind).count() < ALERTS_PER_KIND_MAX
            && individual().count() < ALERTS_MAX)
}

fn summary_key(kind: &str) -> AlertKey {
    AlertKey { kind: kind.to_owned(), subject: OVERFLOW_SUBJECT.to_owned() }
}

/// Returns true if the alert already reports the condition.
fn covers(alert: &Alert, condition: &Condition) -> bool {
    let is_another_event =
        matches!(AlertKind::parse(&alert.key.kind), Some(AlertKind::UpdateFailed | AlertKind::WritesLost))
            && condition.since.is_some_and(|since| since > alert.since);
    alert.resolved_at.is_none() && (alert.is_critical || !condition.is_critical) && !is_another_event
}

// === impl AlertTracker ===

impl AlertTracker {
    /// Advances the timers. Returns the new alert state for the leader to store, or `None` if it is unchanged.
    pub fn step(&mut self, snapshot: &Snapshot, inputs: &AlertInputs, now: Timestamp) -> Option<AlertState> {
        let (before, settings) = (&snapshot.cluster()?.alerts, AlertSettings::of(snapshot));
        if settings.secret.is_none() {
            *self = AlertTracker::default();
            return Some(AlertState::default()).filter(|empty| empty != before);
        }
        let unmuted = before.alerts.iter().filter(|alert| !settings.mutes(&alert.key));
        let mut alerts: BTreeMap<AlertKey, Alert> = unmuted.map(|alert| (alert.key.clone(), alert.clone())).collect();
        let mut current = problems(snapshot, inputs, settings.delay, now);
        let unsent = [AlertKind::QuorumLost, AlertKind::WebhookFailing].map(AlertKind::as_str);
        current.retain(|c| !settings.mutes(&c.key) && !unsent.contains(&c.key.kind.as_str()));
        self.observe(&current, &alerts, settings.delay, now);
        // An omitted alert fires again as soon as it can be stored, so that its resolution can be sent.
        let mut room: BTreeMap<&str, bool> = BTreeMap::new();
        let mut unreported: Vec<&Condition> = Vec::new();
        for condition in &current {
            let key = &condition.key;
            let mut is_full = || !*room.entry(key.kind.as_str()).or_insert_with(|| has_room(&alerts, key));
            let alert = alerts.get(key).or_else(|| self.omitted.get(key).filter(|_| is_full()).map(|o| &o.alert));
            if !alert.is_some_and(|alert| covers(alert, condition)) {
                unreported.push(condition);
            }
        }
        self.due = unreported.iter().filter(|c| self.is_due(c, now)).map(|c| c.key.clone()).collect();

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
            unreported.retain(|c| self.is_due(c, horizon));
            self.fire(snapshot, &unreported, &mut alerts, now);
            self.group_started_at = None;
        }
        for alert in alerts.values_mut().filter(|alert| alert.is_critical && !self.cleared_at.contains_key(&alert.key))
        {
            let period = |at: Timestamp| at.since(alert.since).as_secs() / REPEAT_INTERVAL.as_secs();
            alert.is_delivered &= before.delivered_at.is_none_or(|at| period(at) >= period(now));
        }
        let failure = before.failure.clone().filter(|_| alerts.values().any(|alert| !alert.is_delivered));
        let after = AlertState { alerts: alerts.into_values().collect(), delivered_at: before.delivered_at, failure };
        (after != *before).then_some(after)
    }

    /// Stores an alert for each condition, or else covers it with the summary of its kind.
    fn fire(
        &mut self,
        snapshot: &Snapshot,
        due: &[&Condition],
        stored: &mut BTreeMap<AlertKey, Alert>,
        now: Timestamp,
    ) {
        // The first newly omitted condition of each kind. Critical conditions come first.
        let mut examples: BTreeMap<&str, &Condition> = BTreeMap::new();
        let mut full: BTreeSet<&str> = BTreeSet::new();
        for &condition in due {
            let (key, is_critical, since) = (&condition.key, condition.is_critical, self.since(condition));
            let (kind, alert) = (key.kind.as_str(), Alert { key: key.clone(), is_critical, since, ..Alert::default() });
            if stored.contains_key(key) || (!full.contains(kind) && has_room(stored, key)) {
                self.omitted.remove(key);
                stored.insert(key.clone(), Alert { message: condition.message(snapshot, now), ..alert });
                continue;
            }
            full.insert(kind);
            if !self.omitted.get(key).is_some_and(|omitted| covers(&omitted.alert, condition)) {
                self.omitted.insert(key.clone(), OmittedAlert { alert, fired_at: now });
                examples.entry(kind).or_insert(condition);
            }
        }
        for (kind, example) in examples {
            let mut omitted: Vec<&OmittedAlert> = self.omitted.values().filter(|o| o.alert.key.kind == kind).collect();
            omitted.sort_by_key(|o| Reverse((o.fired_at, o.alert.since)));
            let names: Vec<&str> = omitted.iter().take(NAMED_MAX).map(|o| o.alert.key.subject.as_str()).collect();
            let (count, names, example) = (omitted.len(), names.join(", "), example.message(snapshot, now));
            let message =
                format!("too many {kind} alerts to list: {count} more omitted; most recent: {names}; {example}");
            // The start time is that of the newest alert, so that a receiver does not discard a new summary as a duplicate.
            let summary = Alert {
                key: summary_key(kind),
                is_critical: omitted.iter().any(|o| o.alert.is_critical),
                message: one_line(&message),
                since: omitted.first().map_or(now, |o| o.alert.since),
                ..Alert::default()
            };
            stored.insert(summary.key.clone(), summary);
        }
    }

    /// Records when conditions appear and disappear, and forgets the omitted alerts that have ended.
    fn observe(&mut self, current: &[Condition], stored: &BTreeMap<AlertKey, Alert>, delay: Duration, now: Timestamp) {
        let started = |timers: &BTreeMap<AlertKey, Timestamp>, key: &AlertKey| {
            (key.clone(), timers.get(key).map_or(now, |at| now.min(*at)))
        };
        self.seen_at = current.iter().map(|condition| started(&self.seen_at, &condition.key)).collect();
        let has_ended = |key: &AlertKey| self.cleared_at.get(key).is_some_and(|at| at.plus(delay) <= now);
        let has_summary = |key: &AlertKey| stored.get(&summary_key(&key.kind)).is_some_and(|a| a.resolved_at.is_none());
        self.omitted.retain(|key, _| has_summary(key) && (!has_ended(key) || self.seen_at.contains_key(key)));
        // A summary lasts while a problem of its kind needs an alert and has no stored one.
        let needs_alert = |c: &&Condition| c.is_due(now) || self.omitted.contains_key(&c.key);
        let unstored = current.iter().filter(needs_alert).filter(|c| !stored.contains_key(&c.key));
        let unstored: BTreeSet<&str> = unstored.map(|c| c.key.kind.as_str()).collect();
        let is_present = |key: &AlertKey| match key.subject == OVERFLOW_SUBJECT {
            true => unstored.contains(key.kind.as_str()),
            false => self.seen_at.contains_key(key),
        };
        let firing = stored.values().filter(|alert| alert.resolved_at.is_none()).map(|alert| &alert.key);
        let cleared = firing.chain(self.omitted.keys()).filter(|key| !is_present(key));
        self.cleared_at = cleared.map(|key| started(&self.cleared_at, key)).collect();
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
