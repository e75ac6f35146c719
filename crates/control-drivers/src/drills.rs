//! Runs restore drills on the leader. All progress is in the store.

use control::InjectedBugs;
use features::drills::{Step, next_step};
use model::{ServiceId, Timestamp};
use seams::{Clock, Rand, RandExt as _};
use std::sync::Arc;
use std::time::Duration;
use store::{Event, StoreClient};
use tokio::time::{sleep, timeout};

/// The minimum time between two passes, and their interval during a drill.
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// The interval between passes while nothing changes. A scheduled drill starts at most this late.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts and judges drills until the future is dropped. `store` must accept proposals only in the leader's current
/// term.
pub async fn run(store: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, rand: Arc<dyn Rand>, bugs: InjectedBugs) {
    let mut changes = store.changes();
    loop {
        // This pass reads a state that includes the queued commits.
        while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
        let (step, is_running) = {
            let (snapshot, now) = (store.local(), Timestamp::from_unix(clock.unix_now()));
            let new_id = || rand.id25().parse::<ServiceId>().expect("id25 returns a valid ID");
            let is_running = snapshot.volumes().any(|volume| volume.drill.running.is_some());
            (next_step(&snapshot, new_id, now, bugs), is_running)
        };
        if let Some(Step { transaction, message }) = step {
            match store.propose(transaction).await {
                Ok(_) if message.is_empty() => {}
                Ok(_) => tracing::info!("{message}"),
                Err(error) => tracing::debug!(%error, "the leader failed to update a restore drill; retrying"),
            }
        } else if !is_running {
            let _ = timeout(IDLE_INTERVAL, changes.next_non_task_change()).await;
        }
        sleep(MIN_PAUSE).await;
    }
}
