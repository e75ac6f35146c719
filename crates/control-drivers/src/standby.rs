//! Creates and removes the standbys that `features::standby` decides on, runs their rounds, and starts them when the lease
//! of their source has expired.

use crate::volume_operations::{Rounds, VolumeExecutor};
use control::InjectedBugs;
use features::standby::{lease, plan, record_failure, record_round};
use features::volume_operations::{automatic_failover, create_standby};
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use model::{Lease, NodeId, RoundFault, Standby, StandbyId, Timestamp, VolumeOperationId};
use seams::{Clock, Rand, RandExt as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Event, Snapshot, StoreClient, Transaction};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The shortest time from the start of one round to that of the next. The source's node adds what its freezes require.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a repeated failure that is likely to occur again.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);
/// The shortest and the longest pause between two decisions.
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// A pause is at least this many times as long as the decision before it, which shares a thread with the control loops.
const PAUSE_FACTOR: u32 = 20;

/// The parts of the leader that the standbys need.
pub struct Driver {
    /// It must accept proposals only in the leader's current term.
    pub store: Arc<dyn StoreClient>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The source of IDs.
    pub rand: Arc<dyn Rand>,
    /// The way to the nodes.
    pub executor: Arc<dyn VolumeExecutor>,
    /// The deliberate bugs.
    pub bugs: InjectedBugs,
}

/// The work on one standby.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Rounds,
    Removal,
}

impl Driver {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        futures::future::join(self.keep_standbys(), self.fail_over()).await;
    }

    /// Records the expiry of leases, and starts the failovers that follow.
    async fn fail_over(&self) {
        let mut changes = self.store.changes();
        let wait = if self.bugs.skip_lease_wait.is_on() { Duration::ZERO } else { Lease::EXPIRY_WAIT };
        // The deadline of each version of a node. Only this leader's own observation counts.
        let mut deadlines = BTreeMap::<(NodeId, u64), Instant>::new();
        loop {
            while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
            let (snapshot, mut transactions) = (self.store.local(), Vec::new());
            let (began, earlier) = (Instant::now(), std::mem::take(&mut deadlines));
            for node in lease::expiring(&snapshot) {
                let key = (node.id.clone(), node.meta.version);
                let deadline = earlier.get(&key).copied().unwrap_or(began + wait);
                transactions.extend((deadline <= began).then(|| lease::expire(node, self.now())));
                deadlines.insert(key, deadline);
            }
            transactions.extend(self.due_failover(&snapshot));
            drop(snapshot);
            let (pause, is_idle) = (sleep(MIN_PAUSE.max(began.elapsed() * PAUSE_FACTOR)), transactions.is_empty());
            let mut has_committed = false;
            for transaction in transactions {
                has_committed |= self.propose(transaction).await;
            }
            if !has_committed {
                pause.await;
            }
            if is_idle {
                let next = deadlines.values().copied().fold(began + MAX_PAUSE, Instant::min);
                _ = timeout_at(next, changes.next_non_task_change()).await;
            }
        }
    }

    fn due_failover(&self, snapshot: &Snapshot) -> Option<Transaction> {
        snapshot.standbys().next()?;
        automatic_failover(snapshot, &self.operation_id(), self.now(), self.bugs).map(|started| started.transaction)
    }

    fn operation_id(&self) -> VolumeOperationId {
        self.rand.id25().parse().expect("id25 returns a valid ID")
    }

    async fn keep_standbys(&self) {
        let mut changes = self.store.changes();
        let mut running = BTreeMap::<(StandbyId, Job), AbortHandle>::new();
        let mut jobs = FuturesUnordered::<BoxFuture<'_, ()>>::new();
        loop {
            while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
            let (began, new_id) = (Instant::now(), || self.rand.id25().parse().expect("id25 returns a valid ID"));
            let work = plan(&self.store.local(), &new_id, self.now());
            let pause = sleep(MIN_PAUSE.max(began.elapsed() * PAUSE_FACTOR));

            let due = work.active.into_iter().map(|id| (id, Job::Rounds));
            let due = Vec::from_iter(due.chain(work.obsolete.into_iter().map(|id| (id, Job::Removal))));
            running.extract_if(.., |key, _| !due.contains(key)).for_each(|(_, handle)| handle.abort());
            for (id, job) in due {
                running.entry((id.clone(), job)).or_insert_with(|| {
                    let (future, handle) = abortable(match job {
                        Job::Rounds => self.run_rounds(id).boxed(),
                        Job::Removal => self.remove(id).boxed(),
                    });
                    jobs.push(future.map(drop).boxed());
                    handle
                });
            }
            let mut next_pass = std::pin::pin!(async {
                for standby in work.new {
                    let transaction = create_standby(&self.store.local(), standby, self.operation_id(), self.now());
                    self.propose(transaction).await;
                }
                pause.await;
                _ = timeout(MAX_PAUSE, changes.next_non_task_change()).await;
            });
            loop {
                tokio::select! {
                    biased;
                    Some(()) = jobs.next() => {}
                    () = &mut next_pass => break,
                }
            }
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }

    async fn propose(&self, transaction: Transaction) -> bool {
        self.store
            .propose(transaction)
            .await
            .inspect_err(|error| tracing::debug!("a standby did not change: {error}"))
            .is_ok()
    }

    /// Gives the standby a new version. No earlier round can then be recorded, whichever leader has proposed that, and the
    /// nodes reject the requests of such a round. The result therefore tells for certain which side is spare.
    async fn claim(&self, id: &StandbyId, change: impl Fn(&mut Standby)) -> bool {
        let Some(mut standby) = self.store.local().standby(id).map(|found| Standby::clone(found)) else { return false };
        change(&mut standby);
        let mut transaction = Transaction::new(self.now());
        transaction.update(standby);
        self.propose(transaction).await
    }

    async fn run_rounds(&self, id: StandbyId) {
        let (mut rounds, mut is_claimed) = (Rounds::new(&*self.executor, &*self.store, &*self.clock, self.bugs), false);
        loop {
            let mut next_at = Instant::now() + ROUND_INTERVAL;
            is_claimed = is_claimed || self.claim(&id, |_| {}).await;
            if is_claimed
                && let Ok(snapshot) = self.store.current().await
                && let Some(standby) = snapshot.standby(&id).filter(|own| !own.is_closed)
            {
                let transaction = match rounds.run(&snapshot, standby, self.rand.id25()).await {
                    Ok(round) => round.map(|round| record_round(standby, round, self.now())),
                    Err((failure, cause)) => {
                        tracing::warn!(stack = standby.stack, "a round of the standby has failed: {failure}");
                        // A first attempt can come before the task has created its volume.
                        if !failure.retryable && standby.failure.is_some() {
                            next_at = Instant::now() + FAILURE_PAUSE;
                        }
                        let cause = if failure.retryable { RoundFault::Other } else { cause };
                        Some(record_failure(standby, &failure.message, cause, self.now()))
                    }
                };
                if let Some(transaction) = transaction {
                    is_claimed = self.propose(transaction).await;
                }
            }
            sleep_until(next_at).await;
        }
    }

    /// Deletes the standby's copies, and then its record. A node that is down keeps both until it returns or is removed.
    async fn remove(&self, id: StandbyId) {
        loop {
            let is_closed = self.store.local().standby(&id).is_some_and(|own| own.is_closed)
                || self.claim(&id, |own| own.is_closed = true).await;
            if is_closed
                && let Ok(snapshot) = self.store.current().await
                && let Some(standby) = snapshot.standby(&id)
            {
                let rounds = Rounds::new(&*self.executor, &*self.store, &*self.clock, self.bugs);
                if snapshot.node(&standby.node).is_none() || rounds.discard(&snapshot, standby).await.is_ok() {
                    let mut transaction = Transaction::new(self.now());
                    transaction.remove(&standby.id, standby.meta.version);
                    self.propose(transaction).await;
                }
            }
            sleep(ROUND_INTERVAL).await;
        }
    }
}
