//! Runs the leader tasks: the leader's background work other than the control loops, failure detection and Raft
//! membership.
//!
//! A [`LeaderTask`] reads the cluster state and returns a [`TaskAction`]. One such evaluation is a pass. The runner
//! starts a pass after a change, proposes the resulting transaction to Raft, and retries on failure. A task's progress
//! is stored in the cluster state, so the next leader continues where this one stopped. [`crate::leader::leader_tasks`]
//! lists the tasks.

use control::RaftGroup;
use control::load::SharedLoad;
use futures::future::join_all;
use model::{Cluster, Timestamp};
use seams::{Backoff, Env, Rand};
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Event, Snapshot, StoreClient, Transaction};
use tokio::sync::watch;
use tokio::time::Instant;

/// The minimum interval between two passes of most tasks. It limits CPU use in a large cluster. Without it, every
/// report from a node would trigger a pass, and each pass may visit all nodes.
pub(crate) const DEFAULT_MIN_INTERVAL: Duration = Duration::from_millis(250);
/// The backoff after a failed proposal.
const RETRY_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(2) };

/// A background task that only the leader runs.
pub(crate) struct LeaderTask {
    /// The task's name, for logs.
    pub(crate) name: &'static str,
    /// The minimum interval between two passes, and the delay before a new leader's first pass.
    pub(crate) min_interval: Duration,
    /// Whether to log the task's committed changes as warnings. Set this if an operator should investigate why a change
    /// was needed.
    pub(crate) warns: bool,
    /// Decides the next action. Pure, except for the random number generator in its inputs.
    pub(crate) decide: fn(&Snapshot, &TaskInputs<'_>, Timestamp) -> TaskAction,
}

/// A task's inputs in addition to the state.
pub(crate) struct TaskInputs<'a> {
    /// The metadata that nodes publish through gossip.
    pub(crate) gossip: Arc<gossip::NodeMetadata>,
    /// The voting managers, and which of them are healthy.
    pub(crate) managers: RaftGroup,
    /// The measured load of the swarm.
    pub(crate) load: &'a SharedLoad,
    /// Randomness for new keys and tokens.
    pub(crate) rand: &'a dyn Rand,
}

/// A task's decision.
pub(crate) enum TaskAction {
    /// Proposes a change. Once it is committed, `done` is logged, along with `step` if the task has several steps.
    Propose { change: Transaction, done: &'static str, step: Option<String> },
    /// Does nothing until something changes or this time has passed.
    Idle(Duration),
    /// Waits for other nodes. `message` is logged immediately and then every `log_every`.
    Wait { message: String, log_every: Duration },
}

/// The leader's resources for running its tasks.
pub(crate) struct LeaderContext<'a> {
    /// The store. It rejects proposals once this leader's Raft term has ended.
    pub(crate) store: &'a dyn StoreClient,
    pub(crate) env: &'a Env,
    pub(crate) load: SharedLoad,
    pub(crate) gossip: watch::Receiver<Arc<gossip::NodeMetadata>>,
    pub(crate) managers: &'a (dyn Fn() -> RaftGroup + Sync),
}

/// Runs one leader task.
struct TaskRunner<'a> {
    task: &'a LeaderTask,
    context: &'a LeaderContext<'a>,
    changes: Changes,
    gossip: watch::Receiver<Arc<gossip::NodeMetadata>>,
    /// The number of consecutive failed proposals.
    failures: u32,
    /// When the wait message was last logged.
    last_logged: Option<Instant>,
}

/// Runs the given tasks until dropped.
pub(crate) async fn run_all(tasks: &[LeaderTask], context: LeaderContext<'_>) {
    join_all(tasks.iter().map(|task| TaskRunner::new(task, &context).run())).await;
}

// === impl TaskAction ===

impl TaskAction {
    /// Proposes to replace the cluster object, provided that it has not changed since it was read.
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
                // Ignore commits that change only services' tasks (`model::Task`). No `LeaderTask` waits for such a
                // change. A closed store needs no handling, because the manager then stops and drops this loop.
                () = self.changes.next_non_task_change() => {}
                Ok(()) = self.gossip.changed() => {}
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Runs one pass. Returns the delay until the next one if nothing changes.
    async fn run_pass(&mut self) -> Duration {
        // Discard the queued events. This pass reads a state that includes them, so they need not trigger another pass.
        while let Some(Event::Commit(_) | Event::Resync) = self.changes.try_next() {}
        let (task, LeaderContext { store, env, managers, load, .. }) = (self.task, self.context);
        let gossip = self.gossip.borrow_and_update().clone();
        let inputs = TaskInputs { gossip, managers: managers(), load, rand: &*env.rand };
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
                    tracing::debug!(duty = task.name, %error, "the leader failed to update the swarm state; retrying");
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

    /// A store that rejects some proposals and records the time of each.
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

    /// A task that increments a counter once per pass until it reaches a target. Two cluster fields serve as storage:
    /// `subnet_size` is the counter and `data_path_port` is the target.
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
        let (env, load) = (&seams::real::env(), Default::default());
        let context = LeaderContext { store: &store, env, load, gossip, managers: &RaftGroup::default };
        // Makes the task count up to `count`, and returns the time of each proposal in milliseconds since the call.
        let attempts = async |count: u16| {
            let began = Instant::now();
            request_count(&store.store, count).await;
            while store.local().cluster().is_none_or(|c| c.subnet_size < count.into()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let attempts = std::mem::take(&mut *store.attempts.lock());
            // Waits until the task is idle again.
            tokio::time::sleep(RETRY_BACKOFF.max).await;
            attempts.iter().map(|at| at.duration_since(began).as_millis()).collect::<Vec<_>>()
        };
        let test = async {
            assert_eq!(attempts(2).await, [250, 500], "a new leader waits before its first pass");
            assert_eq!(attempts(4).await, [0, 250], "a change triggers a pass immediately");
            store.rejections.store(6, Ordering::SeqCst);
            assert_eq!(attempts(5).await, [0, 250, 750, 1750, 3750, 5750, 7750]);
        };
        tokio::select! {
            biased;
            () = TaskRunner::new(&COUNTING, &context).run() => unreachable!("the runner never returns"),
            () = test => {}
        }
    }
}
