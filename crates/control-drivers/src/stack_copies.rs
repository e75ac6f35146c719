//! Fills and removes stack copies on the leader. All progress is in the store, and every transaction checks the versions
//! of the objects that it changes, so a lost or repeated proposal is harmless.

use crate::volume_operations::VolumeExecutor;
use crate::{BACKOFF, MAX_SLEEP, Stopped};
use control::InjectedBugs;
use control::certificate_use::ParseCertificate;
use features::stack_copies::{Deadlines, Inputs, SearchScope, Step, Timer, next_step, record_search, record_sweep};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use model::{
    CopyPhase, NodeId, StackCopy, Timestamp, VolumeCall, VolumeFailure, VolumeName, VolumeOperationId, VolumeRequest,
    VolumeResponse,
};
use seams::{Clock, Rand, RandExt};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Delta, Event, Object, ProposeError, Snapshot, StoreClient, Transaction};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, sleep, timeout};

/// The shortest time between two wake-ups of the copies.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// The number of nodes that one copy searches for its volumes at a time.
const CONCURRENT_NODES: usize = 32;
/// The time limit for one request to a node.
const CALL_TIMEOUT: Duration = Duration::from_mins(10);
/// The delay after a node has failed to find or delete a volume.
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(3);

/// Runs until the node is no longer the leader or a manager. Start it once the leader has applied the commits of earlier
/// terms, with a client that accepts proposals only in its term. It is safe to drop the future at any point.
pub fn run(
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    rand: Arc<dyn Rand>,
    executor: Arc<dyn VolumeExecutor>,
    parse_certificate: ParseCertificate,
    bugs: InjectedBugs,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let changes = client.changes();
        let (changed, turn) = Default::default();
        let driver = Driver { client, clock, rand, executor, parse_certificate, bugs, changed, turn };
        tokio::select! {
            biased;
            _stopped = driver.follow(changes) => {}
            _stopped = driver.run_copies() => {}
        }
    })
}

struct Driver {
    client: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    rand: Arc<dyn Rand>,
    executor: Arc<dyn VolumeExecutor>,
    parse_certificate: ParseCertificate,
    bugs: InjectedBugs,
    /// Signals a change that can matter to a copy.
    changed: watch::Sender<()>,
    /// Held from a decision until its commit. All copies are recorded in the cluster object, so of their concurrent
    /// proposals only one would succeed.
    turn: Mutex<()>,
}

impl Driver {
    async fn follow(&self, mut changes: Changes) -> Result<Infallible, Stopped> {
        loop {
            let (mut next, mut matters) = (Some(changes.next().await), false);
            while let Some(event) = next {
                match event {
                    Event::Closed => return Err(Stopped),
                    Event::Resync => matters = true,
                    Event::Commit(commit) => matters |= commit.deltas.iter().any(can_matter),
                }
                next = changes.try_next();
            }
            if matters && !self.stacks().is_empty() {
                self.changed.send_replace(());
                sleep(MIN_PAUSE).await;
            }
        }
    }

    /// Runs all copies concurrently, so that a slow node delays only the copies that have data on it.
    async fn run_copies(&self) -> Result<Infallible, Stopped> {
        let mut changed = self.changed.subscribe();
        let mut running = FuturesUnordered::new();
        let mut stacks: BTreeSet<String> = BTreeSet::new();
        let mut is_inherited = true;
        loop {
            for stack in self.stacks() {
                if stacks.insert(stack.clone()) {
                    running.push(self.run_copy(stack, Timer::new(is_inherited)));
                }
            }
            is_inherited = false;
            tokio::select! {
                biased;
                Some(finished) = running.next() => {
                    stacks.remove(&finished?);
                }
                _ = changed.changed() => {}
            }
        }
    }

    /// Runs a copy until its record is gone, and returns its name.
    async fn run_copy(&self, stack: String, mut timer: Timer) -> Result<String, Stopped> {
        let mut changed = self.changed.subscribe();
        let (started, mut failures, mut is_removing) = (Instant::now(), 0, false);
        loop {
            let turn = self.turn.lock().await;
            let snapshot = self.client.local();
            let Some(copy) = snapshot.cluster().and_then(|cluster| cluster.stack_copies.get(&stack)) else {
                tracing::info!(%stack, "removed a stack copy");
                return Ok(stack);
            };
            if copy.phase == CopyPhase::Removing && !std::mem::replace(&mut is_removing, true) {
                tracing::info!(%stack, "removing a stack copy");
            }
            let deadlines = timer.read(copy, self.now(), started.elapsed());
            let step = self.decide(&snapshot, &stack, deadlines);
            drop(snapshot);
            let turn = matches!(step, Step::Commit(_)).then_some(turn);
            match step {
                Step::Commit(transaction) => _ = self.propose(transaction, turn, &mut failures).await?,
                Step::Search(search) => self.search(&stack, &search).await?,
                Step::Sweep(sweep) => self.sweep(&stack, &sweep).await?,
                Step::Wait(until) => {
                    let retry_in = until.map_or(MAX_SLEEP, |at| at.since(self.now()));
                    let pause = retry_in.min(deadlines.next_in.unwrap_or(MAX_SLEEP)).min(MAX_SLEEP);
                    tokio::select! {
                        biased;
                        _ = changed.changed() => {}
                        () = sleep(pause) => {}
                    }
                }
            }
        }
    }

    fn decide(&self, snapshot: &Snapshot, stack: &str, deadlines: Deadlines) -> Step {
        let new_id = || -> VolumeOperationId { self.rand.id25().parse().expect("a random ID is valid") };
        let (now, parse_certificate, bugs) = (self.now(), self.parse_certificate, self.bugs);
        next_step(snapshot, stack, &Inputs { now, deadlines, new_id: &new_id, parse_certificate, bugs })
    }

    /// Looks for volumes that the copy did not create, and commits the results.
    async fn search(&self, stack: &str, search: &SearchScope) -> Result<(), Stopped> {
        let mut results: BTreeMap<NodeId, Result<Vec<VolumeName>, String>> = BTreeMap::new();
        for nodes in search.nodes.chunks(CONCURRENT_NODES) {
            let mut calls = Vec::new();
            for node in nodes {
                calls.push(self.find(node, stack, &search.volumes, false));
            }
            let outcomes = join_all(calls).await;
            for (node, outcome) in nodes.iter().zip(outcomes) {
                let result = match outcome {
                    Err(failure) if failure.retryable => Err(failure.message),
                    // A node that can never inspect its volumes must not stop all copies.
                    outcome => Ok(outcome.unwrap_or_default()),
                };
                results.insert(node.clone(), result);
            }
        }
        self.record(|state| record_search(state, stack, search, &results, self.now())).await?;
        if results.values().any(Result::is_err) {
            sleep(SWEEP_RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Deletes the volumes from the nodes, and commits the results.
    async fn sweep(&self, stack: &str, sweep: &SearchScope) -> Result<(), Stopped> {
        // A former leader must not delete the volumes of a later copy of the same name.
        if !self.propose(Transaction::new(self.now()), None, &mut 0).await? {
            return Ok(());
        }
        let mut results: BTreeMap<NodeId, Result<(), String>> = BTreeMap::new();
        for nodes in sweep.nodes.chunks(CONCURRENT_NODES) {
            let mut calls = Vec::new();
            for node in nodes {
                calls.push(self.sweep_node(node, stack, &sweep.volumes));
            }
            let outcomes = join_all(calls).await;
            results.extend(nodes.iter().cloned().zip(outcomes));
        }
        self.record(|state| record_sweep(state, stack, &results, self.now())).await?;
        if results.values().any(Result::is_err) {
            sleep(SWEEP_RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Deletes those of the volumes that have the copy's label on the node. Any other existed before the copy.
    async fn sweep_node(&self, node: &NodeId, stack: &str, volumes: &[VolumeName]) -> Result<(), String> {
        for volume in self.find(node, stack, volumes, true).await.map_err(|failure| failure.message)? {
            self.call(node, VolumeRequest::Remove { volume, facts: model::RemovalFacts::default() })
                .await
                .map_err(|failure| failure.message)?;
        }
        Ok(())
    }

    /// Returns those of the volumes that exist on the node, either with the copy's label or without it.
    async fn find(
        &self,
        node: &NodeId,
        stack: &str,
        volumes: &[VolumeName],
        with_label: bool,
    ) -> Result<Vec<VolumeName>, VolumeFailure> {
        let request = VolumeRequest::Inspect { volumes: volumes.to_vec(), allow_cached: true, allow_partial: false };
        let VolumeResponse::Usage { volumes: mut found, .. } = self.call(node, request).await? else {
            return Err(VolumeFailure::permanent("unexpected response; upgrade all nodes to the same release"));
        };
        found.retain(|volume, usage| {
            let has_label = usage.labels.get(StackCopy::VOLUME_LABEL).map(String::as_str) == Some(stack);
            has_label == with_label && volumes.contains(volume)
        });
        Ok(found.into_keys().collect())
    }

    async fn call(&self, node: &NodeId, request: VolumeRequest) -> Result<VolumeResponse, VolumeFailure> {
        let result = timeout(CALL_TIMEOUT, self.executor.call(node, VolumeCall { fence: None, request })).await;
        result.unwrap_or_else(|_| {
            let minutes = CALL_TIMEOUT.as_secs() / 60;
            Err(VolumeFailure::transient(format!("no result within {minutes} minutes; check its engine")))
        })
    }

    /// Proposes the transactions that `build` returns, until it returns none.
    async fn record(&self, build: impl Fn(&Snapshot) -> Option<Transaction>) -> Result<(), Stopped> {
        let mut failures = 0;
        loop {
            let turn = self.turn.lock().await;
            let Some(transaction) = build(&self.client.local()) else { return Ok(()) };
            self.propose(transaction, Some(turn), &mut failures).await?;
        }
    }

    /// Proposes a transaction and returns true if it is known to be applied. `failures` counts the caller's consecutive
    /// failures for the backoff.
    async fn propose(
        &self,
        transaction: Transaction,
        turn: Option<MutexGuard<'_, ()>>,
        failures: &mut u32,
    ) -> Result<bool, Stopped> {
        let error = match self.client.propose(transaction).await {
            Ok(_) => {
                *failures = 0;
                return Ok(true);
            }
            Err(ProposeError::NotManager | ProposeError::Deposed { .. }) => return Err(Stopped),
            Err(error) => error,
        };
        drop(turn);
        if matches!(error, ProposeError::Conflict(_) | ProposeError::NoLeader { .. }) {
            tracing::debug!(%error, "failed to commit the progress of a stack copy; retrying");
        } else {
            tracing::warn!(%error, "failed to commit the progress of a stack copy; retrying");
        }
        *failures = failures.saturating_add(1);
        sleep(BACKOFF.delay(*failures)).await;
        Ok(false)
    }

    fn stacks(&self) -> Vec<String> {
        self.client.local().cluster().map(|cluster| cluster.stack_copies.keys().cloned().collect()).unwrap_or_default()
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }
}

/// Returns false for the most frequent change: the progress of a task without volumes.
fn can_matter(delta: &Delta) -> bool {
    !matches!(&delta.after, Some(Object::Task(task)) if !task.has_local_volumes())
}
