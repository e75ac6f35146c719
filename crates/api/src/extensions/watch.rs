//! `GET /swarmlite/watch`: streams a summary of the swarm, followed by incremental updates. Clients need not poll, and
//! the cost of a change does not grow with the size of the swarm.

use crate::Api;
use crate::transport::reply::{Reply, lines};
use crate::transport::request::Request;
use bytes::Bytes;
use convert::{ChangeSet, ReportedHealth};
use docker_api::Failure;
use features::access::Purpose;
use std::time::Duration;
use store::{Changes, Delta, Event, Object, Snapshot};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

/// The minimum interval between updates. Changes within it are coalesced.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum interval between updates.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of updates buffered for a slow client. Further changes are coalesced into the next update.
const BACKLOG: usize = 1;

/// One client's subscription.
struct WatchSubscription {
    api: Api,
    changes: Changes,
    lines: mpsc::Sender<Bytes>,
}

/// `GET /swarmlite/watch`
pub(crate) async fn watch(api: &Api, request: &Request) -> Result<Reply, Failure> {
    // Subscribe before reading the state, so that no change is missed in between.
    let changes = api.store()?.changes();
    let state = api.read_for(request, Purpose::Diagnosis).await?;
    let (sender, receiver) = mpsc::channel(BACKLOG);
    let watch = WatchSubscription { api: api.clone(), changes, lines: sender.clone() };
    api.deps().tasks.spawn("watch", async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            _ended = watch.run(state) => {}
        }
    });
    Ok(lines(receiver))
}

// === impl WatchSubscription ===

impl WatchSubscription {
    /// Sends updates until the client disconnects or this node stops being a manager.
    async fn run(mut self, state: Snapshot) -> Option<()> {
        let mut changed = ChangeSet { all: true, ..ChangeSet::default() };
        let (mut state, mut last_view) = (Some(state), None::<Snapshot>);
        let (mut reported, mut judged_at) = (ReportedHealth::default(), Instant::now());
        loop {
            // Do not keep a reference to the store. It would prevent the change stream from closing when this node
            // stops being a manager.
            let now = match state.take() {
                Some(state) => state,
                None => self.api.local_view(Purpose::Diagnosis).await.ok()?,
            };
            // An object that is missing from the state is reported as removed, which would reveal other stacks' IDs.
            if let Some(last) = now.is_restricted().then(|| last_view.replace(now.clone())).flatten() {
                changed.services.retain(|id| now.service(id).or(last.service(id)).is_some());
                changed.tasks.retain(|id| now.task(id).or(last.task(id)).is_some());
            }
            let (raft, at) = (self.api.deps().swarm.raft().unwrap_or_default(), self.api.now());
            if judged_at.elapsed() >= KEEPALIVE_INTERVAL {
                changed.health.extend(reported.next_batch());
                judged_at = Instant::now();
            }
            let load = self.api.deps().swarm.load().unwrap_or_default();
            let mut line =
                serde_json::to_vec(&convert::watch_update(&now, &changed, &mut reported, &raft, &load, at)).ok()?;
            drop(now);
            line.push(b'\n');
            self.lines.send(line.into()).await.ok()?;
            let sent_at = Instant::now();
            changed = ChangeSet::default();
            if let Ok(event) = timeout(KEEPALIVE_INTERVAL, self.changes.next()).await {
                record_event(&mut changed, &event)?;
            }
            sleep_until(sent_at + MIN_INTERVAL).await;
            while let Some(event) = self.changes.try_next() {
                record_event(&mut changed, &event)?;
            }
        }
    }
}

/// Returns whether a change can alter which nodes run a working proxy.
fn affects_routes(delta: &Delta) -> bool {
    let proxy_error = |node: &model::Node| node.description.as_ref().and_then(|d| d.proxy_error.clone());
    match (&delta.before, &delta.after) {
        (Some(Object::Cluster(old)), Some(Object::Cluster(new))) => old.spec.policy != new.spec.policy,
        (Some(Object::Node(old)), Some(Object::Node(new))) => {
            (&old.spec, old.status.state, proxy_error(old)) != (&new.spec, new.status.state, proxy_error(new))
        }
        (Some(Object::Node(_)), None) | (None, Some(Object::Node(_))) => true,
        _ => false,
    }
}

/// Adds an event's objects to `changed`. Returns `None` if the stream has closed.
fn record_event(changed: &mut ChangeSet, event: &Event) -> Option<()> {
    match event {
        Event::Commit(commit) => {
            for delta in &commit.deltas {
                // A task's reservations affect its node's free resources, so mark the node as changed too.
                for object in [&delta.before, &delta.after].into_iter().flatten() {
                    if let Object::Task(task) = object {
                        changed.nodes.extend(task.node_id.clone());
                        changed.health.insert(task.service_id.clone());
                        // Mark the service too if its summary depends on this task. A job's progress comes from task
                        // states, and route problems come from the ports that tasks listen on.
                        changed.services.extend(task.job_iteration.map(|_| task.service_id.clone()));
                        changed.services.extend(task.status.listeners.as_ref().map(|_| task.service_id.clone()));
                    }
                }
                if let (Some(Object::Node(old)), Some(Object::Node(new))) = (&delta.before, &delta.after)
                    && old.status.state != new.status.state
                {
                    changed.node_states.insert(new.id.clone());
                }
                changed.routes |= affects_routes(delta);
                changed.add(delta.id());
            }
        }
        Event::Resync => changed.all = true,
        Event::Closed => return None,
    }
    Some(())
}
