//! Judges the deployments of stacks on the leader. All progress is in the store.

use model::{ServiceId, Timestamp};
use seams::{Clock, Rand, RandExt as _};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Event, Kind, StoreClient};
use tokio::time::{Instant, sleep};

/// The shortest pause between two passes.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// A pause is at least this many times as long as the decisions before it, which share a thread with the control loops.
const PAUSE_FACTOR: u32 = 10;
/// How long a new leader leaves the agents to report what happened during the election, before it decides.
const REPORT_TIME: Duration = Duration::from_secs(5);

/// Judges deployments until the future is dropped. `store` must accept proposals only in the leader's current term.
pub async fn run(store: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, rand: Arc<dyn Rand>) {
    let mut changes = store.changes();
    let now = || Timestamp::from_unix(clock.unix_now());
    let new_id = || rand.id25().parse::<ServiceId>().expect("id25 returns a valid ID");
    if !rollouts::active_stacks(&store.local()).is_empty() {
        sleep(REPORT_TIME).await;
    }
    loop {
        // This pass reads a state that includes the queued commits.
        while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
        let (stacks, mut busy) = (rollouts::active_stacks(&store.local()), Duration::ZERO);
        for stack in &stacks {
            let began = Instant::now();
            let step = rollouts::next_step(&store.local(), stack, &new_id, now());
            busy += began.elapsed();
            let Some((transaction, state)) = step else { continue };
            match store.propose(transaction).await {
                Ok(_) => tracing::info!(stack, state = state.as_str(), "judged a deployment"),
                Err(error) => tracing::debug!(stack, %error, "failed to store the outcome of a deployment; retrying"),
            }
        }
        let abandoned = rollouts::release_abandoned(&store.local(), now());
        if let Some(transaction) = abandoned {
            if let Err(error) = store.propose(transaction).await {
                tracing::debug!(%error, "failed to end the deployment of a service; retrying");
            }
        } else if stacks.is_empty() {
            next_config_change(&mut changes).await;
        }
        sleep(MIN_PAUSE.max(busy * PAUSE_FACTOR)).await;
    }
}

/// Waits until the record of a stack may have changed.
async fn next_config_change(changes: &mut Changes) {
    loop {
        match changes.next().await {
            Event::Commit(commit) if commit.deltas.iter().all(|delta| delta.id().kind() != Kind::Config) => {}
            Event::Commit(_) | Event::Resync => return,
            Event::Closed => std::future::pending().await,
        }
    }
}
