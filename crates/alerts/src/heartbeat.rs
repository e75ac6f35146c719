//! Tells an outside monitor that the swarm is able to raise alerts. The monitor notifies the operator when the
//! heartbeats stop, which covers the failures that the swarm cannot report itself.

use crate::webhook::Sender;
use diagnostics::alerts::AlertSettings;
use std::time::Duration;
use store::{Snapshot, StoreClient};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The interval between heartbeats is the alert delay, but at most this long.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The timeout of the quorum check.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// Heartbeats stop after this many consecutive failed deliveries to the webhook.
const WEBHOOK_FAILURES_MAX: u32 = 3;

/// Sends heartbeats until the sender of `passes` is dropped. Each heartbeat requires a new pass of the alert loop, so
/// they stop if that loop cannot store its alerts.
pub(crate) async fn run(store: &dyn StoreClient, mut passes: watch::Receiver<()>, sender: &impl Sender) {
    let (mut tried_at, mut last_problem): (Option<Instant>, Option<String>) = (None, None);
    while passes.changed().await.is_ok() {
        let settings = AlertSettings::of(&store.local());
        let is_early = tried_at.is_some_and(|at| at.elapsed() < settings.delay.min(INTERVAL_MAX));
        // The heartbeats of a rehearsal would hide an outage of the live swarm.
        if settings.heartbeat_secret.is_none() || is_early || store.local().is_rehearsal() {
            continue;
        }
        tried_at = Some(Instant::now());
        let problem = beat(store, sender).await.err();
        if let Some(reason) = problem.as_ref().filter(|_| problem != last_problem) {
            tracing::warn!(reason, "the monitor received no heartbeat; retrying");
        }
        last_problem = problem;
    }
}

async fn beat(store: &dyn StoreClient, sender: &impl Sender) -> Result<(), String> {
    // A linearizable read proves that a quorum still follows this leader.
    let Ok(Ok(snapshot)) = timeout(QUORUM_TIMEOUT, store.current()).await else {
        return Err("this manager cannot reach a quorum".to_owned());
    };
    if is_webhook_failing(&snapshot) {
        return Err("heartbeats are withheld, because the webhook does not accept alerts".to_owned());
    }
    match AlertSettings::of(&snapshot).heartbeat_url(&snapshot) {
        Some(url) => sender.send_heartbeat(&url?).await,
        None => Ok(()),
    }
}

fn is_webhook_failing(snapshot: &Snapshot) -> bool {
    let failure = snapshot.cluster().and_then(|cluster| cluster.alerts.failure.as_ref());
    failure.is_some_and(|failure| failure.count >= WEBHOOK_FAILURES_MAX)
}
