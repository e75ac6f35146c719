//! The two loops that send alerts. The leader calls `run`, which periodically evaluates the swarm's state and reports
//! problems. Every manager calls `watch_quorum`, which reports the loss of quorum.

#[cfg(test)]
mod tests;

use crate::heartbeat;
use crate::webhook::Sender;
use diagnostics::alerts::{
    AlertInputs, AlertKind, AlertSettings, AlertTracker, Webhook, after_delivery, is_delivery_due,
};
use model::{Alert, AlertState, Cluster, NodeId, Timestamp};
use seams::Clock;
use std::time::Duration;
use store::{Snapshot, StoreClient, Transaction};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The minimum interval between two evaluations.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// Limits the load in a large swarm. After an evaluation that took time `t`, the loop sleeps for `t * IDLE_RATIO`,
/// clamped between `PASS_INTERVAL` and `PASS_INTERVAL_MAX`.
const IDLE_RATIO: u32 = 50;
/// The maximum interval between two evaluations.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(20);
/// The delay after a failed proposal.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval at which a manager checks for a quorum.
const QUORUM_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of the quorum check. The store has its own timeout, but that timeout grows on a busy host and would
/// delay the alert.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// Evaluates and delivers alerts, and sends heartbeats, until the future is dropped. Only the leader may call this, and
/// `store` must accept proposals only during that leader's Raft term.
pub async fn run(store: &dyn StoreClient, clock: &dyn Clock, inputs: impl Fn() -> AlertInputs, sender: &impl Sender) {
    let (passes, finished_passes) = watch::channel(());
    tokio::join!(evaluate(store, clock, inputs, sender, passes), heartbeat::run(store, finished_passes, sender));
}

/// Evaluates and delivers alerts, and notifies `passes` after each pass.
async fn evaluate(
    store: &dyn StoreClient,
    clock: &dyn Clock,
    inputs: impl Fn() -> AlertInputs,
    sender: &impl Sender,
    passes: watch::Sender<()>,
) {
    let mut tracker = AlertTracker::default();
    let mut interval = PASS_INTERVAL;
    loop {
        sleep(interval).await;
        let began = Instant::now();
        let changed = tracker.step(&store.local(), &inputs(), now(clock));
        interval = (began.elapsed() * IDLE_RATIO).clamp(PASS_INTERVAL, PASS_INTERVAL_MAX);
        if let Some(state) = changed {
            save(store, clock, state).await;
        }
        if let Some(state) = deliver(store, clock, sender).await {
            save(store, clock, state).await;
        }
        passes.send_replace(());
    }
}

/// Sends a message if one is due, and returns the resulting state.
async fn deliver(store: &dyn StoreClient, clock: &dyn Clock, sender: &impl Sender) -> Option<AlertState> {
    let snapshot = store.local();
    let (state, webhook) = (&snapshot.cluster()?.alerts, webhook(&snapshot)?);
    // Confirm the state with a linearizable read. Otherwise a leader that is cut off from the other managers could send
    // a message that its successor also sends.
    if !is_delivery_due(state, &webhook, now(clock)) || store.current().await.ok()?.cluster()?.alerts != *state {
        return None;
    }
    let result = sender.send(&webhook, "alerts", &state.alerts).await;
    match &result {
        Ok(()) => tracing::info!("sent alerts to the webhook"),
        Err(error) => tracing::warn!(reason = error.reason, "failed to send alerts; retrying"),
    }
    Some(after_delivery(state, &webhook, result, now(clock)))
}

/// Stores the state. Retries until it succeeds, because a delivery that is not recorded would be repeated.
async fn save(store: &dyn StoreClient, clock: &dyn Clock, state: AlertState) {
    while let Some(cluster) = store.local().cluster().filter(|cluster| cluster.alerts != state).cloned() {
        let mut change = Transaction::new(now(clock));
        change.update(Cluster { alerts: state.clone(), ..Cluster::clone(&cluster) });
        if let Err(error) = store.propose(change).await {
            tracing::debug!(%error, "failed to store the state of alerts; retrying");
            sleep(WRITE_RETRY_DELAY).await;
        }
    }
}

/// Sends an alert when this manager (`own_id`) loses or regains contact with a quorum. Runs until the future is
/// dropped. Nothing can be stored without a quorum, so each manager keeps this alert in memory and sends it
/// independently.
pub async fn watch_quorum(store: &dyn StoreClient, clock: &dyn Clock, own_id: &NodeId, sender: &impl Sender) {
    // `reported` is the firing alert that the webhook has received, if any. `changed_at` is when the quorum was lost or
    // regained, if that change has not been reported yet.
    let (mut reported, mut changed_at): (Option<Alert>, Option<Timestamp>) = (None, None);
    let mut failures = 0_u32;
    loop {
        sleep(QUORUM_INTERVAL).await;
        let snapshot = store.local();
        let settings = AlertSettings::of(&snapshot);
        let description = snapshot.node(own_id).and_then(|node| node.description.as_ref());
        let key = AlertKind::QuorumLost.key(description.map_or(own_id.as_str(), |d| d.hostname.as_str()));
        let Some(webhook) = webhook(&snapshot).filter(|_| !settings.mutes(&key)) else {
            (reported, changed_at) = (None, None);
            continue;
        };
        let checked_at = now(clock);
        let is_lost = !matches!(timeout(QUORUM_TIMEOUT, store.current()).await, Ok(Ok(_)));
        changed_at = (is_lost != reported.is_some()).then(|| changed_at.unwrap_or(checked_at));
        let Some(since) = changed_at.filter(|at| now(clock).since(*at) >= settings.delay) else { continue };
        let alert = match reported.clone() {
            Some(alert) => Alert { resolved_at: Some(since), ..alert },
            None => {
                let message = format!(
                    "manager {} cannot reach a quorum; without one, the swarm replaces no tasks and sends no other alerts",
                    key.subject
                );
                Alert { key, is_critical: true, message, since, ..Alert::default() }
            }
        };
        match sender.send(&webhook, &format!("quorum-{own_id}"), std::slice::from_ref(&alert)).await {
            Ok(()) => (reported, changed_at, failures) = (is_lost.then_some(alert), None, 0),
            Err(error) => {
                tracing::warn!(
                    reason = error.reason,
                    "failed to send the manager quorum alert to the webhook; retrying"
                );
                failures = failures.saturating_add(1);
                sleep(error.retry_delay(failures)).await;
            }
        }
    }
}

/// Returns the webhook that receives alerts. That of a rehearsal belongs to the live swarm.
fn webhook(snapshot: &Snapshot) -> Option<Webhook> {
    AlertSettings::of(snapshot).webhook(snapshot).filter(|_| !snapshot.is_rehearsal())
}

fn now(clock: &dyn Clock) -> Timestamp {
    Timestamp::from_unix(clock.unix_now())
}
