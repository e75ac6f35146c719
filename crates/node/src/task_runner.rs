//! The leader's duties: what it sees to of its own accord, beside the control loops, the judgement of nodes and the Raft group.
//!
//! A duty only decides. That it looks again when something has changed, proposes in the leader's term, tries again and says what
//! was done is the same for all, and here. How far a duty has come is in the state, so that the next leader goes on where this one
//! stops. Which duties there are stands in [`crate::duties`].

use control::RaftGroup;
use futures::future::join_all;
use model::{Cluster, Timestamp};
use seams::{Backoff, Env, Rand};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Event, Snapshot, StoreClient, Transaction};
use tokio::sync::watch;
use tokio::time::Instant;

/// The pace of most: a look may go through all nodes, and in a large cluster every node's word is a commit of its own.
pub(crate) const DEFAULT_MIN_INTERVAL: Duration = Duration::from_millis(250);
/// After a step that could not be written.
const RETRY_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(2) };

/// One of the leader's duties.
pub(crate) struct LeaderTask {
    /// What it is about, for the log.
    pub(crate) name: &'static str,
    /// Between two looks at least, whatever happens meanwhile; and before a new leader's first.
    pub(crate) min_interval: Duration,
    /// Whether the log has its steps as warnings: people should look into why they were needed.
    pub(crate) warns: bool,
    /// What is to be done now. Pure, but for the dice among the facts.
    pub(crate) decide: fn(&Snapshot, &TaskInputs<'_>, Timestamp) -> TaskAction,
}

/// What a duty knows beside the state.
pub(crate) struct TaskInputs<'a> {
    /// What nodes say of themselves in gossip.
    pub(crate) gossip: Arc<gossip::NodeMetadata>,
    /// The managers that vote, and who of them keeps up.
    pub(crate) managers: RaftGroup,
    /// For new keys and tokens.
    pub(crate) rand: &'a dyn Rand,
}

/// What a duty comes to.
pub(crate) enum TaskAction {
    /// A change. When it is made, the log says what was done, and which step that was where there are several.
    Propose { change: Transaction, done: &'static str, step: Option<String> },
    /// Nothing, until something changes or this long has passed.
    Idle(Duration),
    /// Nothing, until others have done their part. The log says what is waited for, at once and then as often as this.
    Wait { message: String, log_every: Duration },
}

/// What a leader has for its duties.
pub(crate) struct LeaderContext<'a> {
    /// Takes proposals in the leader's term only.
    pub(crate) store: &'a dyn StoreClient,
    pub(crate) env: &'a Env,
    pub(crate) gossip: watch::Receiver<Arc<gossip::NodeMetadata>>,
    pub(crate) managers: &'a (dyn Fn() -> RaftGroup + Sync),
}

/// Does a duty.
struct TaskRunner<'a> {
    task: &'a LeaderTask,
    context: &'a LeaderContext<'a>,
    changes: Changes,
    gossip: watch::Receiver<Arc<gossip::NodeMetadata>>,
    /// Steps in a row that could not be written.
    failures: u32,
    /// When the log last said what is waited for.
    last_logged: Option<Instant>,
}

/// Does these duties, until dropped.
pub(crate) async fn run_all(tasks: &[LeaderTask], context: LeaderContext<'_>) {
    join_all(tasks.iter().map(|task| TaskRunner::new(task, &context).run())).await;
}

// === impl TaskAction ===

impl TaskAction {
    /// The change of the cluster object to this, if it is as it was looked at.
    pub(crate) fn update(cluster: Cluster, now: Timestamp, done: &'static str, step: Option<String>) -> TaskAction {
        let mut change = Transaction::new(now);
        change.update(cluster);
        TaskAction::Propose { change, done, step }
    }
}

// === impl TaskRunner ===

impl<'a> TaskRunner<'a> {
    fn new(task: &'a LeaderTask, context: &'a LeaderContext<'a>) -> TaskRunner<'a> {
        let (changes, gossip) = (context.store.changes(), context.gossip.clone());
        TaskRunner { task, context, changes, gossip, failures: 0, last_logged: None }
    }

    async fn run(mut self) {
        let mut earliest = Instant::now() + self.task.min_interval;
        loop {
            tokio::time::sleep_until(earliest).await;
            let delay = self.run_pass().await;
            earliest = Instant::now() + self.task.min_interval;
            tokio::select! {
                biased;
                // No duty is about tasks. When the store is closed the manager stops, and the leader with it.
                () = self.changes.next_non_task_change() => {}
                Ok(()) = self.gossip.changed() => {}
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Does what is to be done now. Returns when to look again though nothing changes.
    async fn run_pass(&mut self) -> Duration {
        // What is in the state by now is no reason to look once more.
        while let Some(Event::Commit(_) | Event::Resync) = self.changes.try_next() {}
        let (task, LeaderContext { store, env, managers, .. }) = (self.task, self.context);
        let gossip = self.gossip.borrow_and_update().clone();
        let inputs = TaskInputs { gossip, managers: managers(), rand: &*env.rand };
        let next = (task.decide)(&store.local(), &inputs, Timestamp::from_unix(env.clock.unix_now()));
        let last_logged = self.last_logged.take();
        match next {
            TaskAction::Propose { change, done, step } => match store.propose(change).await {
                Ok(_) => {
                    self.failures = 0;
                    let step = step.map(tracing::field::display);
                    match task.warns {
                        true => tracing::warn!(step, "{done}"),
                        false => tracing::info!(step, "{done}"),
                    }
                    Duration::ZERO
                }
                Err(error) => {
                    self.failures += 1;
                    tracing::debug!(duty = task.name, %error, "a step could not be written; trying again in a moment");
                    RETRY_BACKOFF.delay(self.failures)
                }
            },
            TaskAction::Idle(delay) => delay,
            TaskAction::Wait { message, log_every } => {
                let last_logged = last_logged.filter(|at| at.elapsed() < log_every).unwrap_or_else(|| {
                    tracing::info!("{message}");
                    Instant::now()
                });
                self.last_logged = Some(last_logged);
                log_every.saturating_sub(last_logged.elapsed())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use parking_lot::Mutex;
    use std::sync::atomic::{AtomicU32, Ordering};
    use store::{LocalStore, ProposeError, ReadError};

    /// A store that refuses some proposals, and remembers when each came.
    #[derive(Default)]
    struct FlakyStore {
        store: LocalStore,
        rejections: AtomicU32,
        attempts: Mutex<Vec<Instant>>,
    }

    #[async_trait]
    impl StoreClient for FlakyStore {
        fn local(&self) -> Snapshot {
            self.store.local()
        }

        async fn current(&self) -> Result<Snapshot, ReadError> {
            self.store.current().await
        }

        async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
            self.attempts.lock().push(Instant::now());
            match self.rejections.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)) {
                Ok(_) => Err(ProposeError::NoLeader { waited: Duration::ZERO }),
                Err(_) => self.store.propose(transaction).await,
            }
        }

        fn changes(&self) -> Changes {
            self.store.changes()
        }
    }

    /// Counts up to what is asked for, a step for each.
    const COUNTING: LeaderTask = LeaderTask {
        name: "counting",
        min_interval: DEFAULT_MIN_INTERVAL,
        warns: false,
        decide: |state, _, now| match state.cluster() {
            Some(cluster) if cluster.subnet_size < cluster.data_path_port.into() => {
                let mut cluster = Cluster::clone(cluster);
                cluster.subnet_size += 1;
                TaskAction::update(cluster, now, "counted", None)
            }
            _ => TaskAction::Idle(Duration::from_secs(3600)),
        },
    };

    async fn request_count(store: &LocalStore, count: u16) {
        let mut change = Transaction::new(Timestamp(1));
        match store.local().cluster().map(|cluster| Cluster::clone(cluster)) {
            Some(cluster) => change.update(Cluster { data_path_port: count, ..cluster }),
            None => change.create(Cluster { data_path_port: count, subnet_size: 0, ..crate::testing::cluster() }),
        };
        store.propose(change).await.expect("written");
    }

    #[tokio::test(start_paused = true)]
    async fn leader_task_is_paced_and_retried_with_backoff() {
        let store = FlakyStore::default();
        let (_gossip, gossip) = watch::channel(Arc::default());
        let context = LeaderContext { store: &store, env: &seams::real::env(), gossip, managers: &RaftGroup::default };
        // When its steps were tried since the count was asked for, in milliseconds.
        let attempts = async |count: u16| {
            let began = Instant::now();
            request_count(&store.store, count).await;
            while store.local().cluster().is_none_or(|c| c.subnet_size < count.into()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let attempts = std::mem::take(&mut *store.attempts.lock());
            // Long enough for the next to find it at rest.
            tokio::time::sleep(RETRY_BACKOFF.max).await;
            attempts.iter().map(|at| at.duration_since(began).as_millis()).collect::<Vec<_>>()
        };
        let test = async {
            assert_eq!(attempts(2).await, [250, 500], "a new leader waits a moment");
            assert_eq!(attempts(4).await, [0, 250], "a change is looked at when it comes");
            store.rejections.store(6, Ordering::SeqCst);
            assert_eq!(attempts(5).await, [0, 250, 750, 1750, 3750, 5750, 7750]);
        };
        tokio::select! {
            biased;
            () = TaskRunner::new(&COUNTING, &context).run() => unreachable!("it ends with the leader"),
            () = test => {}
        }
    }
}
