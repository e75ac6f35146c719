//! Runs the autoscaler on the leader.

use control::InjectedBugs;
use control::autoscale::Autoscaler;
use control::load::SharedLoad;
use futures::future::join_all;
use model::Timestamp;
use seams::Clock;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The interval between evaluations. Nodes sample the resource usage of autoscaled services at the same interval.
const INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two passes of the loop. A pass starts early when a request is waiting in a proxy for a
/// service with zero replicas. This pause limits the rate of such passes.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Scales services until the future is dropped. `store` must accept proposals only in the leader's current term.
/// `wakes` is notified whenever a node reports that an HTTP request is waiting for a task to serve it.
pub async fn run(
    store: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    load: SharedLoad,
    mut wakes: watch::Receiver<()>,
    bugs: InjectedBugs,
) {
    let (mut autoscaler, mut due) = (Autoscaler::with_bugs(bugs), Instant::now());
    loop {
        let transactions = {
            let (snapshot, now) = (store.local(), Timestamp::from_unix(clock.unix_now()));
            if Instant::now() >= due {
                due = Instant::now() + INTERVAL;
                load.read(|load| autoscaler.evaluate(&snapshot, load, now))
            } else {
                load.read(|load| Autoscaler::wake(&snapshot, load, now))
            }
        };
        // The proposals are separate, so that a conflict on one service does not delay the others.
        let proposals: Vec<_> = transactions.into_iter().map(|transaction| store.propose(transaction)).collect();
        for error in join_all(proposals).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "the autoscaler failed to scale a service; it will retry if still needed");
        }
        let earliest = Instant::now() + MIN_PAUSE;
        tokio::select! {
            biased;
            () = sleep_until(due.max(earliest)) => {}
            Ok(()) = wakes.changed() => sleep_until(earliest).await,
        }
    }
}
