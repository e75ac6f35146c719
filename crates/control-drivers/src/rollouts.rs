//! Judges the deployments of stacks on the leader. All progress is in the store, and the nodes can be asked again.

use async_trait::async_trait;
use control::load::SharedLoad;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use model::{DataChangeQuery, NodeId, RouteAnswer, RouteProbeRequest, ServiceId, Timestamp};
use rollouts::{DataPlan, DataRound, Observations, ProbePlan, ProbeRound, Step};
use seams::{Clock, Rand, RandExt as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Changes, Event, Kind, StoreClient};
use tokio::time::{Instant, sleep, timeout};

/// The shortest pause between two passes.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// A pause is at least this many times as long as the decisions before it, which share a thread with the control loops.
const PAUSE_FACTOR: u32 = 10;
/// How long a new leader leaves the agents to report what happened during the election, before it decides.
const REPORT_TIME: Duration = Duration::from_secs(5);
/// How much longer than its own timeout a node may take to respond.
const CALL_MARGIN: Duration = Duration::from_secs(2);

/// Asks the nodes about their tasks. Each method returns `None` if the node fails to respond.
#[async_trait]
pub trait TaskObserver: Send + Sync {
    /// Probes the routes of a task.
    async fn probe_routes(&self, node: &NodeId, request: &RouteProbeRequest) -> Option<Vec<RouteAnswer>>;
    /// Returns whether data has changed.
    async fn has_data_changed(&self, node: &NodeId, query: &DataChangeQuery) -> Option<bool>;
}

/// A new observation of a stack.
enum Observation {
    Routes(ProbeRound),
    Data(DataRound),
}

/// Sends the probes of a plan, and returns their results.
pub async fn probe_routes(plan: ProbePlan, nodes: &dyn TaskObserver, clock: &dyn Clock) -> ProbeRound {
    let mut calls = Vec::new();
    for (node, request) in &plan.calls {
        calls.push(timeout(request.timeout + CALL_MARGIN, nodes.probe_routes(node, request)));
    }
    let responses = join_all(calls).await.into_iter().map(|response| response.ok().flatten()).collect();
    plan.finish(responses, Timestamp::from_unix(clock.unix_now()))
}

async fn examine_data(plan: DataPlan, nodes: &dyn TaskObserver, clock: &dyn Clock) -> DataRound {
    let mut calls = Vec::new();
    for (node, query) in &plan.calls {
        calls.push(timeout(DataChangeQuery::TIMEOUT + CALL_MARGIN, nodes.has_data_changed(node, query)));
    }
    let responses = Vec::from_iter(join_all(calls).await.into_iter().map(|response| response.ok().flatten()));
    plan.finish(&responses, Timestamp::from_unix(clock.unix_now()))
}

/// Judges deployments until the future is dropped. `store` must accept proposals only in the leader's current term.
pub async fn run(
    store: Arc<dyn StoreClient>,
    clock: Arc<dyn Clock>,
    rand: Arc<dyn Rand>,
    nodes: Arc<dyn TaskObserver>,
    load: SharedLoad,
) {
    let mut changes = store.changes();
    let now = || Timestamp::from_unix(clock.unix_now());
    let new_id = || rand.id25().parse::<ServiceId>().expect("id25 returns a valid ID");
    let mut observed: BTreeMap<String, Observations> = BTreeMap::new();
    let mut pending: FuturesUnordered<BoxFuture<'_, (String, Observation)>> = FuturesUnordered::new();
    if !rollouts::active_stacks(&store.local()).is_empty() {
        sleep(REPORT_TIME).await;
    }
    loop {
        // This pass reads a state that includes the queued commits.
        while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
        let (stacks, mut busy) = (rollouts::observed_stacks(&store.local()), Duration::ZERO);
        observed.retain(|stack, own| own.is_pending || stacks.contains(stack));
        for stack in &stacks {
            let new = || Observations { load: load.clone(), ..Observations::default() };
            let (own, began) = (observed.entry(stack.clone()).or_insert_with(new), Instant::now());
            let step = rollouts::next_step(&store.local(), stack, own, &new_id, now());
            busy += began.elapsed();
            let observation = match step {
                None => continue,
                Some(Step::ProbeRoutes(plan)) => probe_routes(plan, &*nodes, &*clock).map(Observation::Routes).boxed(),
                Some(Step::ExamineData(plan)) => examine_data(plan, &*nodes, &*clock).map(Observation::Data).boxed(),
                Some(Step::Commit(transaction, state)) => {
                    match (store.propose(transaction).await, state) {
                        (Ok(_), Some(state)) => tracing::info!(stack, state = state.as_str(), "judged a deployment"),
                        (Ok(_), None) => {}
                        (Err(error), _) => tracing::debug!(stack, %error, "failed to store a deployment; retrying"),
                    }
                    continue;
                }
            };
            own.is_pending = true;
            let stack = stack.clone();
            pending.push(observation.map(|observation| (stack, observation)).boxed());
        }
        let abandoned = rollouts::release_abandoned(&store.local(), now());
        let is_idle = abandoned.is_none() && rollouts::active_stacks(&store.local()).is_empty();
        if let Some(transaction) = abandoned
            && let Err(error) = store.propose(transaction).await
        {
            tracing::debug!(%error, "failed to end the deployment of a service; retrying");
        }
        let pause = async {
            if is_idle && stacks.is_empty() {
                next_config_change(&mut changes).await;
            } else if is_idle {
                _ = timeout(rollouts::WATCH_INTERVAL, next_config_change(&mut changes)).await;
            }
            sleep(MIN_PAUSE.max(busy * PAUSE_FACTOR)).await;
        };
        let (stack, observation) = tokio::select! {
            biased;
            Some(result) = pending.next() => result,
            () = pause => continue,
        };
        let own = observed.entry(stack).or_default();
        own.is_pending = false;
        match observation {
            Observation::Routes(round) => own.routes = Some(round),
            Observation::Data(round) => own.data = Some(round),
        }
        // Even a stream of results must leave time for the control loops.
        sleep(busy * PAUSE_FACTOR).await;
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
