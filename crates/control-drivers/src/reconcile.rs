//! The driver, which runs the control loops on the leader. It follows the change stream, reconciles the affected
//! services and proposes the result. Its only state is the work queue, and a new leader starts by reconciling
//! everything.

use crate::{BACKOFF, MAX_SLEEP, Stopped};
use control::{Batch, Budget, InjectedBugs, ReconcileKey, affected, expand, reconcile_with_bugs};
use futures::future::BoxFuture;
use model::{ServiceId, Timestamp};
use seams::Clock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Delta, Event, ObjectId, ProposeError, ReadError, Snapshot, StoreClient, Transaction};

/// The number of services per transaction: enough to save commits, and few enough that a conflict wastes little work.
const SERVICES_PER_BATCH: usize = 64;
/// After a reconcile pass that changed nothing, a service's timer waits at least this long before it fires. Passes
/// triggered by state changes are not delayed.
const MIN_IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// The driver pauses after a pass that took at least this long and found nothing to do.
const SLOW_PASS: Duration = Duration::from_millis(20);
/// The length of the pause after a slow pass, as a multiple of the duration of that pass. Each task that starts
/// triggers a pass over all tasks of its service. Without the pause, the driver would occupy a whole CPU while 100,000
/// tasks start.
const THROTTLE_FACTOR: u32 = 3;
/// The longest pause, and therefore the longest added delay before a failed task is handled.
const MAX_THROTTLE: Duration = Duration::from_millis(500);

/// The function that the driver sleeps with. The default uses tokio's timer; a simulation without a tokio runtime
/// supplies its own.
pub type SleepFn = fn(Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// Driver settings that only the simulation overrides.
#[derive(Debug, Clone, Copy)]
pub struct DriverSettings {
    /// The sleep function.
    pub sleep: SleepFn,
    /// The deliberate bugs that the simulation enables to test its own checks.
    pub bugs: InjectedBugs,
}

/// Runs the control loops until the node is no longer the leader or a manager. Start it when the node becomes the
/// leader. It is safe to cancel at any point.
///
/// `client` must accept proposals only in the Raft term in which the driver was started ([`ProposeError::Deposed`] ends
/// the driver). A later driver then sees all effects of an earlier driver, and no proposal of the earlier driver can be
/// applied afterward. Conflict detection alone is not enough: two drivers could replace different tasks without a
/// conflict, and together replace too many.
pub fn run(client: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, settings: DriverSettings) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        Driver::new(client, clock, settings).run().await;
    })
}

struct Driver {
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    settings: DriverSettings,
    changes: Changes,
    /// The keys affected by changes that have not been processed yet.
    touched: BTreeSet<ReconcileKey>,
    /// The services to reconcile now, in round-robin order, so that a large service that needs many transactions does
    /// not block the others.
    due: VecDeque<ServiceId>,
    /// When to reconcile each service even if nothing changes.
    timers: BTreeMap<ServiceId, Timestamp>,
    /// When the timers were last checked.
    timers_checked_at: Timestamp,
    /// The number of consecutive failures.
    failures: u32,
    /// The size limit of the next transaction.
    budget: Budget,
}

// === impl DriverSettings ===

impl Default for DriverSettings {
    /// Returns the production settings: tokio's timer and no injected bugs.
    fn default() -> Self {
        DriverSettings { sleep: |pause| Box::pin(tokio::time::sleep(pause)), bugs: InjectedBugs::default() }
    }
}

// === impl Driver ===

impl Driver {
    fn new(client: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, settings: DriverSettings) -> Driver {
        let changes = client.changes();
        Driver {
            client,
            clock,
            settings,
            changes,
            touched: BTreeSet::from([ReconcileKey::All]),
            due: VecDeque::new(),
            timers: BTreeMap::new(),
            timers_checked_at: Timestamp::default(),
            failures: 0,
            budget: Budget::default(),
        }
    }

    async fn run(&mut self) {
        // Wait until the previous leader's commits are applied locally. Otherwise this driver would propose the same
        // changes again, and its proposals would conflict.
        if self.catch_up().await.is_err() {
            return;
        }
        while let Ok(()) = self.step().await {}
    }

    /// Waits until the local state includes every acknowledged write.
    async fn catch_up(&mut self) -> Result<(), Stopped> {
        loop {
            match self.client.current().await {
                Ok(_) => return Ok(()),
                Err(ReadError::NotManager) => return Err(Stopped),
                Err(ReadError::NoLeader { .. }) => self.back_off().await,
            }
        }
    }

    /// Commits an empty transaction. Afterward, every earlier proposal has either been applied or will never be
    /// applied.
    async fn barrier(&mut self) -> Result<(), Stopped> {
        loop {
            match self.client.propose(Transaction::new(self.now())).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::NotManager | ProposeError::Deposed { .. }) => return Err(Stopped),
                Err(error) => {
                    let error = cause_of(&error);
                    tracing::debug!(%error, "cannot yet confirm whether a Raft write was committed; retrying");
                    self.back_off().await;
                }
            }
        }
    }

    /// Reconciles one batch of services, or waits if there is no work.
    async fn step(&mut self) -> Result<(), Stopped> {
        while let Some(event) = self.changes.try_next() {
            self.handle_event(event)?;
        }
        self.fire_timers();
        if self.touched.is_empty() && self.due.is_empty() {
            return self.wait().await;
        }
        let snapshot = self.client.local();
        let touched = std::mem::take(&mut self.touched);
        self.add_due(expand(&snapshot, &touched));
        let services = self.take_due();
        self.reconcile_batch(&snapshot, services).await
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Stopped> {
        match event {
            Event::Commit(commit) => self.touched.extend(commit.deltas.iter().flat_map(affected)),
            Event::Resync => drop(self.touched.insert(ReconcileKey::All)),
            Event::Closed => return Err(Stopped),
        }
        Ok(())
    }

    /// Queues the services whose timers have expired. If the clock went back, all deadlines are unreliable and all
    /// timers fire.
    fn fire_timers(&mut self) {
        let now = self.now();
        let went_back = now < std::mem::replace(&mut self.timers_checked_at, now);
        let due = self.timers.iter().filter(|(_, at)| went_back || **at <= now);
        let fired: Vec<ServiceId> = due.map(|(s, _)| s.clone()).collect();
        fired.iter().for_each(|s| _ = self.timers.remove(s));
        self.add_due(fired);
    }

    fn add_due(&mut self, services: impl IntoIterator<Item = ServiceId>) {
        let waiting: BTreeSet<ServiceId> = self.due.iter().cloned().collect();
        self.due.extend(services.into_iter().filter(|s| !waiting.contains(s)));
    }

    async fn wait(&mut self) -> Result<(), Stopped> {
        self.failures = 0;
        let now = self.now();
        let next = self.timers.values().min().map_or(MAX_SLEEP, |at| at.since(now).min(MAX_SLEEP));
        let event = tokio::select! {
            biased;
            event = self.changes.next() => event,
            () = (self.settings.sleep)(next) => return Ok(()),
        };
        self.handle_event(event)
    }

    /// Takes the next batch. After a conflict, the batch has only one service. Otherwise a service that changes
    /// constantly would keep failing the transaction for the whole batch.
    fn take_due(&mut self) -> Vec<ServiceId> {
        let count = if self.failures == 0 { SERVICES_PER_BATCH } else { 1 };
        self.due.drain(..count.min(self.due.len())).collect()
    }

    async fn reconcile_batch(&mut self, snapshot: &Snapshot, services: Vec<ServiceId>) -> Result<(), Stopped> {
        let now = self.now();
        let Batch { transaction, wakes } =
            reconcile_with_bugs(snapshot, services.clone(), now, self.budget, self.settings.bugs);
        services.iter().for_each(|s| _ = self.timers.remove(s));
        let idle = transaction.is_empty();
        let changes = transaction.changes.len();
        let outcome = if idle { Ok(snapshot.index()) } else { self.client.propose(transaction).await };
        match outcome {
            Ok(index) => {
                if !idle {
                    tracing::debug!(index, changes, services = services.len(), "control loops committed");
                    self.failures = 0;
                    self.budget = Budget::default();
                }
                let soonest = if idle { now.plus(MIN_IDLE_INTERVAL) } else { now };
                self.timers.extend(wakes.into_iter().map(|(s, at)| (s, at.max(soonest))));
                if idle && self.due.is_empty() {
                    self.throttle(self.now().since(now)).await?;
                }
                Ok(())
            }
            Err(error) => self.handle_propose_error(error, services).await,
        }
    }

    /// Pauses after a slow pass. The pause ends early if an object other than a task changes, so user requests and node
    /// failures are not delayed.
    async fn throttle(&mut self, pass_time: Duration) -> Result<(), Stopped> {
        if pass_time < SLOW_PASS {
            return Ok(());
        }
        let mut pause = (self.settings.sleep)(pass_time.saturating_mul(THROTTLE_FACTOR).min(MAX_THROTTLE));
        loop {
            let event = tokio::select! {
                biased;
                () = &mut pause => return Ok(()),
                event = self.changes.next() => event,
            };
            let is_of_task = |delta: &Delta| matches!(delta.id(), ObjectId::Task(_));
            let can_wait = matches!(&event, Event::Commit(commit) if commit.deltas.iter().all(is_of_task));
            self.handle_event(event)?;
            if !can_wait {
                return Ok(());
            }
        }
    }

    async fn handle_propose_error(&mut self, error: ProposeError, services: Vec<ServiceId>) -> Result<(), Stopped> {
        if services.is_empty() {
            // The failed work belongs to no service (for example, pruning unused data). Queue a full pass to retry it.
            self.touched.insert(ReconcileKey::All);
        }
        self.add_due(services);
        match error {
            ProposeError::NotManager | ProposeError::Deposed { .. } => return Err(Stopped),
            ProposeError::Conflict(conflict) => {
                tracing::debug!(%conflict, "task changes conflicted with another change to the swarm; retrying");
                // Most conflicts are with a change that is already applied locally, so retry immediately.
                if self.failures == 0 {
                    self.failures = 1;
                    return Ok(());
                }
                // Make the next transaction smaller. When thousands of tasks are starting, a large transaction would
                // always conflict, because one of its tasks would change before the commit.
                self.budget = self.budget.halved();
            }
            ProposeError::TooLarge(error) => {
                tracing::warn!(
                    changes = error.changes,
                    bytes = error.bytes,
                    "splitting a batch of task changes that was too large for the Raft log"
                );
                self.budget = self.budget.halved();
            }
            ProposeError::NoLeader { .. } | ProposeError::Unknown { .. } => {
                let error = cause_of(&error);
                tracing::warn!(%error, "cannot confirm that an automatic change to the swarm's state was committed; checking the state again");
                self.back_off().await;
                return self.barrier().await;
            }
        }
        self.back_off().await;
        Ok(())
    }

    async fn back_off(&mut self) {
        self.failures = self.failures.saturating_add(1);
        (self.settings.sleep)(BACKOFF.delay(self.failures)).await;
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }
}

/// Describes a failed proposal for the log. Omits the advice to check before retrying, because the driver does both.
fn cause_of(error: &ProposeError) -> String {
    match error {
        ProposeError::Unknown { reason } => reason.clone(),
        other => other.to_string(),
    }
}
