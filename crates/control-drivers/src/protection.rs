//! Tells each node what to protect (`features::protection`), and learns which volumes users have deleted there. Only
//! the last messages are in memory, so a new leader tells every node again.

use crate::volume_operations::VolumeExecutor;
use features::protection::{forget_deleted, of_nodes};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::{NodeId, NodeState, Protection, Timestamp, VolumeCall, VolumeRequest, VolumeResponse};
use seams::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::{Event, StoreClient};
use tokio::time::{Instant, sleep, timeout};

/// The interval at which a list is sent again, because the node may have restarted, or a user may have deleted a volume.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The number of nodes that are called at a time. Those whose list has changed come first.
const CALLS_MAX: usize = 64;
/// The time that a node has to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest pause between two passes.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between two passes.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A pause is at least this many times as long as the decision before it, which shares a thread with the control loops.
const PAUSE_FACTOR: u32 = 20;

/// The last call of a node.
struct Sent {
    protection: Protection,
    at: Instant,
    has_arrived: bool,
}

impl Sent {
    fn is_due(&self) -> bool {
        (!self.has_arrived || self.protection != Protection::default()) && self.at.elapsed() >= REPEAT_INTERVAL
    }
}

/// Runs until the future is dropped. `store` must accept proposals only in the leader's current term.
pub async fn run(store: Arc<dyn StoreClient>, clock: Arc<dyn Clock>, executor: Arc<dyn VolumeExecutor>) {
    let mut changes = store.changes();
    let (mut sent, mut busy) = (BTreeMap::<NodeId, Sent>::new(), BTreeSet::<NodeId>::new());
    // A node that does not answer must not delay the others.
    let mut calls = FuturesUnordered::new();
    loop {
        // This pass reads a state that includes the queued commits.
        while let Some(Event::Commit(_) | Event::Resync) = changes.try_next() {}
        let (began, state) = (Instant::now(), store.local());
        let (mut wanted, is_upgraded) = (of_nodes(&state), state.is_upgraded());
        sent.retain(|id, _| state.node(id).is_some_and(|node| node.status.state == NodeState::Ready));
        let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready && !busy.contains(&node.id));
        let lists = ready.map(|node| (node.id.clone(), wanted.remove(&node.id).unwrap_or_default()));
        let mut due = Vec::from_iter(lists.filter(|(id, protection)| {
            is_upgraded && sent.get(id).is_none_or(|last| last.protection != *protection || last.is_due())
        }));
        due.sort_by_key(|(id, protection)| {
            let unchanged = sent.get(id).filter(|last| last.protection == *protection);
            (unchanged.map(|last| last.at), *protection == Protection::default())
        });
        for (id, protection) in due.into_iter().take(CALLS_MAX.saturating_sub(busy.len())) {
            sent.insert(id.clone(), Sent { protection: protection.clone(), at: began, has_arrived: false });
            busy.insert(id.clone());
            calls.push(send(&*store, &*clock, &*executor, id, protection));
        }
        drop(state);
        let pause = sleep(MIN_PAUSE.max(began.elapsed() * PAUSE_FACTOR));
        let mut next_pass = std::pin::pin!(async {
            pause.await;
            _ = timeout(MAX_PAUSE, changes.next_non_task_change()).await;
        });
        loop {
            tokio::select! {
                biased;
                Some((id, has_arrived)) = calls.next() => {
                    busy.remove(&id);
                    sent.entry(id).and_modify(|last| last.has_arrived = has_arrived);
                }
                () = &mut next_pass => break,
            }
        }
    }
}

/// Sends a list, and records the answer. Returns the node, and whether it has answered.
async fn send(
    store: &dyn StoreClient,
    clock: &dyn Clock,
    executor: &dyn VolumeExecutor,
    node: NodeId,
    protection: Protection,
) -> (NodeId, bool) {
    let call = executor.call(&node, VolumeCall { fence: None, request: VolumeRequest::Protect(protection) });
    let Ok(Ok(VolumeResponse::Deleted(deleted))) = timeout(CALL_TIMEOUT, call).await else { return (node, false) };
    for volume in deleted {
        let transaction = forget_deleted(&store.local(), &node, &volume, Timestamp::from_unix(clock.unix_now()));
        // After a conflict, the node reports the volume again.
        if let Some(transaction) = transaction
            && store.propose(transaction).await.is_ok()
        {
            tracing::info!(%volume, %node, "ended the record of a volume that a user has deleted");
        }
    }
    (node, true)
}
