//! Runs volume operations on the leader. All progress is in the store, so a new leader repeats at most the current
//! phase of each operation.

mod calls;
mod executor;

pub(crate) use calls::round::Rounds;
pub use executor::{ChannelLease, VolumeExecutor};

use crate::{BACKOFF, MAX_SLEEP, Stopped};
use calls::Attempt;
use control::InjectedBugs;
use features::volume_operations::advance::{self, Step};
use features::volume_operations::repository_check;

use features::volume_operations::{CLOCK_JUMP_MIN, Scan, arrival, damage, queue};
use futures::StreamExt;
use futures::future::BoxFuture;

use futures::stream::FuturesUnordered;
use model::{OperationOutcome, OperationPhase, Timestamp, VolumeName, VolumeOperation, VolumeOperationId};
use seams::{Clock, Rand, RandExt};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Delta, Event, Object, ProposeError, ReadError, Snapshot, StoreClient, Transaction};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How often the leader looks for a swarm that was restored from this one.
const SUCCESSOR_INTERVAL: Duration = Duration::from_hours(6);
/// The shortest time between two passes over all volumes.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Runs volume operations until the node is no longer the leader or a manager. Start it when the node becomes the
/// leader, with a client that accepts proposals only in that term. It is safe to drop the future at any point.
pub fn run(
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    rand: Arc<dyn Rand>,
    executor: Arc<dyn VolumeExecutor>,
    bugs: InjectedBugs,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (objects_changed, progress_possible) = (watch::Sender::new(()), watch::Sender::new(()));
        let driver = Driver { client, clock, rand, executor, bugs, objects_changed, progress_possible };
        let _stopped = driver.run().await;
    })
}

struct Driver {
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    rand: Arc<dyn Rand>,
    executor: Arc<dyn VolumeExecutor>,
    bugs: InjectedBugs,
    /// Signals a change to anything but a task.
    objects_changed: watch::Sender<()>,
    /// Signals a change to an operation, a node or a task.
    progress_possible: watch::Sender<()>,
}

/// The latest reading of the clock, for detecting jumps.
struct ClockReading {
    at: Instant,
    now: Timestamp,
    /// The first reading after the last jump.
    set_at: Option<Timestamp>,
}

impl ClockReading {
    /// Records a reading, and returns it with the time of the last jump.
    fn advance(&mut self, now: Timestamp) -> (Timestamp, Option<Timestamp>) {
        let expected = self.now.plus(self.at.elapsed());
        let has_jumped = now.since(expected).max(expected.since(now)) > CLOCK_JUMP_MIN;
        *self = ClockReading { at: Instant::now(), now, set_at: has_jumped.then_some(now).or(self.set_at) };
        (now, self.set_at)
    }
}

impl Driver {
    async fn run(&self) -> Result<Infallible, Stopped> {
        let changes = self.client.changes();
        // Wait until the local store has applied the previous leader's commits. Otherwise, this driver could send the
        // requests for a phase that has already ended.
        loop {
            match self.client.current().await {
                Ok(_) => break,
                Err(ReadError::NotManager) => return Err(Stopped),
                Err(ReadError::NoLeader { .. }) => sleep(BACKOFF.max).await,
            }
        }
        tokio::select! {
            biased;
            stopped = self.follow(changes) => stopped,
            stopped = self.run_operations() => stopped,
            stopped = self.manage_queue() => stopped,
            stopped = self.start_automatic() => stopped,
            stopped = self.watch_for_successor() => stopped,

        }
    }

    /// Wakes the other loops for the changes that concern them, and logs the start and the outcome of each operation.
    async fn follow(&self, mut changes: Changes) -> Result<Infallible, Stopped> {
        loop {
            let (mut objects, mut progress) = (false, false);
            match changes.next().await {
                Event::Closed => return Err(Stopped),
                Event::Resync => (objects, progress) = (true, true),
                Event::Commit(commit) => {
                    for delta in &commit.deltas {
                        match delta.after.as_ref().or(delta.before.as_ref()) {
                            Some(Object::Task(_)) => progress = true,
                            Some(Object::Standby(_)) => {}
                            Some(Object::Node(_) | Object::VolumeOperation(_)) => (objects, progress) = (true, true),
                            _ => objects = true,
                        }
                        log(delta);
                    }
                }
            }
            if objects {
                self.objects_changed.send_replace(());
            }
            if progress {
                self.progress_possible.send_replace(());
            }
        }
    }

    /// Starts the automatic operations: a move when a node is drained, a restore when a node is lost, and a backup or a
    /// check of the repository when one is due.
    async fn start_automatic(&self) -> Result<Infallible, Stopped> {
        let mut changed = self.objects_changed.subscribe();
        let mut removed_since = BTreeMap::new();
        let new_id = || self.new_id();
        // A change of leader counts as a jump, because the previous leader's clock may have been wrong.
        let took_over_at = self.now();
        let mut clock = ClockReading { at: Instant::now(), now: took_over_at, set_at: None };
        let mut read_clock = || {
            let (now, set_at) = clock.advance(self.now());
            (now, set_at.unwrap_or(took_over_at))
        };
        loop {
            let names: Vec<VolumeName> = self.client.local().volumes().map(|volume| volume.id.clone()).collect();
            let (now, clock_trusted_since) = read_clock();
            let mut scan =
                Scan { now, clock_trusted_since, wake_at: None, removed_since: &mut removed_since, new_id: &new_id };
            for name in names.iter().map(Some).chain([None]) {
                // Take a new snapshot, so that it includes the operations that earlier iterations started.
                let snapshot = self.client.local();
                let transaction = match name {
                    Some(name) => scan.volume(&snapshot, name),
                    None => scan
                        .host_paths(&snapshot)
                        .or_else(|| scan.state(&snapshot))
                        .or_else(|| scan.repository_check(&snapshot)),
                };
                if let Some(transaction) = transaction {
                    if !self.propose(transaction, &mut 0).await? {
                        scan.wake_at = Some(scan.now);
                    }
                    (scan.now, scan.clock_trusted_since) = read_clock();
                }
                tokio::task::coop::consume_budget().await;
            }
            let wake_at = scan.wake_at;
            sleep(SCAN_INTERVAL).await;
            self.wait(&mut changed, wake_at).await;
        }
    }

    /// Finds out whether the swarm was recovered on other servers, as it may have been while its managers were off.
    async fn watch_for_successor(&self) -> Result<Infallible, Stopped> {
        loop {
            let snapshot = self.client.local();
            let has_backup = snapshot.cluster().is_some_and(|cluster| cluster.state_backup.last_success.is_some());
            if let Ok(credentials) = control::backup_settings::credentials(&snapshot)
                && has_backup
                && !snapshot.is_rehearsal()
                // The next backup reports a repository that cannot be read.
                && let Ok(found) = self.executor.find_successor(&credentials.repository).await
            {
                let mut failures = 0;
                while let Some(transaction) =
                    repository_check::record_successor(&self.client.local(), found.clone(), self.now())
                    && !self.propose(transaction, &mut failures).await?
                {}
            }
            sleep(SUCCESSOR_INTERVAL).await;
        }
    }

    /// Admits queued operations one at a time, and deletes old finished ones.
    async fn manage_queue(&self) -> Result<Infallible, Stopped> {
        let mut changed = self.objects_changed.subscribe();
        let mut failures = 0;
        loop {
            let (snapshot, now) = (self.client.local(), self.now());
            match queue::admit(&snapshot, now).or_else(|| queue::prune(&snapshot, now)) {
                Some(transaction) => _ = self.propose(transaction, &mut failures).await?,
                None => self.wait(&mut changed, None).await,
            }
        }
    }

    /// Runs all unfinished operations concurrently.
    async fn run_operations(&self) -> Result<Infallible, Stopped> {
        let mut changed = self.objects_changed.subscribe();
        let mut running = FuturesUnordered::new();
        let mut ids = BTreeSet::new();
        loop {
            for operation in self.client.local().volume_operations() {
                if operation.phase != OperationPhase::Finished && ids.insert(operation.id.clone()) {
                    running.push(self.run_operation(operation.id.clone()));
                }
            }
            tokio::select! {
                biased;
                Some(finished) = running.next() => {
                    ids.remove(&finished?);
                }
                _ = changed.changed() => {}
            }
        }
    }

    /// Runs an operation until it has finished, and returns its ID.
    async fn run_operation(&self, id: VolumeOperationId) -> Result<VolumeOperationId, Stopped> {
        let mut changed = self.progress_possible.subscribe();
        let mut failures = 0;
        let mut clock = ClockReading { at: Instant::now(), now: self.now(), set_at: None };
        loop {
            let snapshot = self.client.local();
            let Some(operation) = snapshot.volume_operation(&id).filter(|o| o.phase != OperationPhase::Finished) else {
                return Ok(id);
            };
            let (now, clock_set_at) = clock.advance(self.now());
            // The phase's duration is unknown after a jump of the clock, so its time limit starts again.
            if clock_set_at.is_some() {
                let mut transaction = Transaction::new(now);
                transaction.update(VolumeOperation { phase_since: now, ..operation.as_ref().clone() });
                if self.propose(transaction, &mut failures).await? {
                    clock.set_at = None;
                }
                continue;
            }
            match advance::next_step(&snapshot, operation, now) {
                Step::Commit(transaction) => _ = self.propose(transaction, &mut failures).await?,
                Step::Wait(until) => self.wait(&mut changed, Some(until)).await,
                Step::Run => self.run_phase(&snapshot, operation, &mut changed).await?,
                Step::RollBack(request) => {
                    let code = self.executor.roll_back(&snapshot, &request, now);
                    self.propose(advance::switch(&snapshot, operation, code, now), &mut failures).await?;
                }
                Step::Return(reason) => {
                    let transaction = arrival::give_up(&snapshot, operation, &reason, self.new_id(), self.now());
                    self.propose(transaction, &mut failures).await?;
                }
            }
        }
    }

    /// Sends the requests of the current phase and commits their result. Abandons them if the operation changes or has
    /// to be aborted.
    async fn run_phase(
        &self,
        snapshot: &Snapshot,
        operation: &VolumeOperation,
        changed: &mut watch::Receiver<()>,
    ) -> Result<(), Stopped> {
        let attempt = Attempt {
            executor: self.executor.as_ref(),
            client: self.client.as_ref(),
            snapshot,
            operation,
            now: self.now(),
            bugs: self.bugs,
        };
        let interrupted = async {
            while self.snapshot_if_running(operation).is_some() {
                self.wait(changed, None).await;
            }
        };
        let result = tokio::select! {
            biased;
            () = interrupted => return Ok(()),
            result = attempt.run() => result,
        };
        let ended_at = self.now();
        let mut failures = 0;
        // After a conflict, retry only the commit, without sending the requests again. A successful commit changes the
        // operation, which ends this loop.
        while let Some(snapshot) = self.snapshot_if_running(operation) {
            let transaction = match &result {
                Ok(result) => advance::complete(&snapshot, operation, result, ended_at, self.now()),
                Err(failure) => damage::record(&snapshot, operation, failure, self.now())
                    .or_else(|| Some(advance::fail(&snapshot, operation, failure, self.now()))),
            };
            match transaction {
                Some(transaction) => _ = self.propose(transaction, &mut failures).await?,
                None => self.wait(changed, None).await,
            }
        }
        Ok(())
    }

    /// Returns the latest snapshot if the operation is unchanged and its phase should still run.
    fn snapshot_if_running(&self, operation: &VolumeOperation) -> Option<Snapshot> {
        let snapshot = self.client.local();
        let is_unchanged = snapshot.volume_operation(&operation.id)?.meta.version == operation.meta.version;
        (is_unchanged && matches!(advance::next_step(&snapshot, operation, self.now()), Step::Run)).then_some(snapshot)
    }

    /// Proposes a transaction and returns true if it is known to be applied. When this function returns, the
    /// transaction is no longer in flight: either it has been applied, or it never will be. `failures` counts the
    /// caller's consecutive failures for the backoff.
    async fn propose(&self, mut transaction: Transaction, failures: &mut u32) -> Result<bool, Stopped> {
        let mut is_barrier = false;
        loop {
            let error = match self.client.propose(transaction).await {
                Ok(_) => {
                    *failures = 0;
                    return Ok(!is_barrier);
                }
                Err(ProposeError::NotManager | ProposeError::Deposed { .. }) => return Err(Stopped),
                Err(error) => error,
            };
            if matches!(error, ProposeError::Conflict(_)) {
                tracing::debug!(%error, "a volume operation conflicted with another change to the swarm; retrying");
            } else {
                // The text of `NoLeader` is SwarmKit's, with a gRPC prefix that only API clients need.
                let error = match &error {
                    ProposeError::NoLeader { .. } => "the swarm has no leader; too few managers may be online".into(),
                    other => other.to_string(),
                };
                tracing::warn!(%error, "failed to commit a volume operation's progress to the Raft log; retrying");
            }
            *failures = failures.saturating_add(1);
            sleep(BACKOFF.delay(*failures)).await;
            if matches!(error, ProposeError::Conflict(_) | ProposeError::TooLarge(_)) {
                return Ok(false);
            }
            // The outcome is unknown: the transaction may still be in flight. Propose an empty transaction as a
            // barrier. No earlier proposal can be applied after the barrier has been committed.
            (transaction, is_barrier) = (Transaction::new(self.now()), true);
        }
    }

    /// Waits for a change or for the deadline `until`, but no longer than [`MAX_SLEEP`].
    async fn wait(&self, changed: &mut watch::Receiver<()>, until: Option<Timestamp>) {
        let pause = until.map_or(MAX_SLEEP, |at| at.since(self.now()).min(MAX_SLEEP));
        tokio::select! {
            biased;
            _ = changed.changed() => {}
            () = sleep(pause) => {}
        }
    }

    fn new_id(&self) -> VolumeOperationId {
        self.rand.id25().parse().expect("a random ID is valid")
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }
}

/// Logs the start, the failed attempts and the outcome of an operation.
fn log(delta: &Delta) {
    let Some(Object::VolumeOperation(after)) = &delta.after else { return };
    let before = if let Some(Object::VolumeOperation(before)) = &delta.before { Some(before) } else { None };
    let (operation, kind, trigger) = (&after.id, after.kind.as_str(), after.trigger_name());
    let volumes = after.volumes.keys().map(VolumeName::as_str).collect::<Vec<_>>().join(",");
    match (&after.outcome, &after.last_failure) {
        (Some(outcome), _) if after.has_result() && before.is_none_or(|before| !before.has_result()) => {
            match (outcome, after.error()) {
                (_, Some(error)) => tracing::warn!(%operation, kind, volumes, error, "volume operation failed"),
                (OperationOutcome::Canceled, _) => {
                    tracing::info!(%operation, kind, volumes, "volume operation canceled")
                }
                _ => tracing::info!(%operation, kind, volumes, "volume operation succeeded"),
            }
        }
        (_, Some((_, error))) if after.phase == OperationPhase::Finished => {
            tracing::warn!(%operation, kind, volumes, error, "volume operation ended without completing its cleanup");
        }
        (_, Some((_, error))) => {
            let phase = after.phase.as_str();
            tracing::warn!(%operation, kind, volumes, phase, error, "a step of a volume operation failed; retrying");
        }
        _ if before.is_none() => tracing::info!(%operation, kind, trigger, volumes, "volume operation started"),
        _ => {}
    }
}
