//! The shell that runs the loops on the leader: it follows the changes, runs the loops that they concern, and proposes
//! what comes out. All it remembers is what it still has to look at; a new leader starts by looking at everything.

use crate::{Batch, Budget, InjectedBugs, ReconcileKey, affected, expand, reconcile_with_bugs};
use model::{ServiceId, Timestamp};
use seams::{Backoff, Clock};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Delta, Event, ObjectId, ProposeError, ReadError, Snapshot, StoreClient, Transaction};

/// Services that are looked at in one transaction: enough to save commits, few enough that a conflict spoils little.
const SERVICES_PER_BATCH: usize = 64;
/// After a failed proposal or read.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(10), max: Duration::from_secs(2) };
/// The longest sleep for a timer: wall-clock times are looked at anew, in case the clock was set.
const MAX_SLEEP: Duration = Duration::from_secs(30);
/// A loop that did nothing is not run again sooner than this without a change, whatever it asked for.
const MIN_IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// After a look that took so long and found nothing to do the driver rests ...
const SLOW_PASS: Duration = Duration::from_millis(20);
/// ... for so many times as long. Each task that comes to run asks for a look at all the others of its service: while a hundred thousand
/// start, that would take a whole processor ...
const THROTTLE_FACTOR: u32 = 3;
/// ... but never for longer than this, which is how late it may be for a task that has failed.
const MAX_THROTTLE: Duration = Duration::from_millis(500);

/// How the driver waits. It sleeps on tokio's clock; a simulation that has no tokio runtime brings its own.
pub type SleepFn = fn(Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// What only the simulation sets otherwise.
#[derive(Debug, Clone, Copy)]
pub struct DriverSettings {
    /// How the driver waits.
    pub sleep: SleepFn,
    /// Deliberate bugs.
    pub bugs: InjectedBugs,
}

/// Runs the control loops until `stop` resolves, the node leads no more, or it is no manager any more. To be started when the
/// node becomes the leader, and stopped when it is not. Stopping is safe at any point.
///
/// The client must take proposals in the term in which the driver was started, and in no other ([`ProposeError::Deposed`], which
/// ends the driver): of two drivers the later one then knows all that the earlier one has brought about, and is not contradicted
/// by it afterwards. Checks alone do not see to that: two plans may replace different tasks, and together too many.
pub async fn run(client: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, stop: impl Future<Output = ()>) {
    run_with(client, clock, DriverSettings::default(), stop).await;
}

/// As [`run`], with other settings.
pub async fn run_with(
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    settings: DriverSettings,
    stop: impl Future<Output = ()>,
) {
    let mut driver = Driver::new(client, clock, settings);
    tokio::select! {
        biased;
        () = stop => {}
        () = driver.run() => {}
    }
}

struct Driver {
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    settings: DriverSettings,
    changes: Changes,
    /// Keys that changes have touched.
    touched: BTreeSet<ReconcileKey>,
    /// Services to look at now, in turn: a large one that needs many transactions does not hold up the others.
    due: VecDeque<ServiceId>,
    /// When to look at which service though nothing changed.
    timers: BTreeMap<ServiceId, Timestamp>,
    /// When the timers were looked at last.
    timers_checked_at: Timestamp,
    /// Failures in a row.
    failures: u32,
    budget: Budget,
}

/// Why the driver ends.
struct Stopped;

// === impl DriverSettings ===

impl Default for DriverSettings {
    /// Production's: tokio's clock, and no bugs but our own.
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
            touched: [ReconcileKey::All].into(),
            due: VecDeque::new(),
            timers: BTreeMap::new(),
            timers_checked_at: Timestamp::default(),
            failures: 0,
            budget: Budget::default(),
        }
    }

    async fn run(&mut self) {
        // What the last leader committed has to be applied here first, or its work would be done again (and refused).
        if self.catch_up().await.is_err() {
            return;
        }
        while let Ok(()) = self.step().await {}
    }

    /// Waits until the local state is as new as any acknowledged write.
    async fn catch_up(&mut self) -> Result<(), Stopped> {
        loop {
            match self.client.current().await {
                Ok(_) => return Ok(()),
                Err(ReadError::NotManager) => return Err(Stopped),
                Err(ReadError::NoLeader { .. }) => self.back_off().await,
            }
        }
    }

    /// Waits until a proposal whose outcome was unknown can no longer be applied after one that is yet to come: an empty one
    /// that was committed is behind it in the log.
    async fn barrier(&mut self) -> Result<(), Stopped> {
        loop {
            match self.client.propose(Transaction::new(self.now())).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::NotManager | ProposeError::Deposed { .. }) => return Err(Stopped),
                Err(error) => {
                    tracing::debug!(%error, "waiting until the log moves on");
                    self.back_off().await;
                }
            }
        }
    }

    /// One look at whatever needs one; waits first when nothing does.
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

    /// Moves the services whose time has come to those that are due. When the clock went back, no timer means what it meant:
    /// all are looked at.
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

    /// The next few; after a conflict only one, so that one service under constant change does not hold up the others.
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

    /// Until something else than a task changes, at the latest: neither users nor lost nodes wait for it.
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
            // What concerns no service (data that nobody has any more) is found again with everything else.
            self.touched.insert(ReconcileKey::All);
        }
        self.add_due(services);
        match error {
            ProposeError::NotManager | ProposeError::Deposed { .. } => return Err(Stopped),
            ProposeError::Conflict(conflict) => {
                tracing::debug!(%conflict, "the state changed under a control loop; looking again");
                // Most conflicts are with a change that is applied here already: look again at once.
                if self.failures == 0 {
                    self.failures = 1;
                    return Ok(());
                }
                // Of thousands of tasks that are starting, one always changes while a plan is made.
                self.budget = self.budget.halved();
            }
            ProposeError::TooLarge(error) => {
                tracing::warn!(%error, "a plan was larger than estimated; trying a smaller one");
                self.budget = self.budget.halved();
            }
            ProposeError::NoLeader { .. } | ProposeError::Unknown { .. } => {
                tracing::warn!(%error, "a control loop's proposal has no known outcome");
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
