//! Counts leader changes and nodes marked down during the fleet benchmark, as seen by the first manager. Timings alone
//! would not reveal that a swarm went through elections or moved tasks off healthy nodes.

use super::protocol::FleetResponse;
use model::{NodeState, TaskState};
use node::ManagerWatch;
use parking_lot::Mutex;
use seams::Tasks;
use std::sync::Arc;
use std::time::Duration;
use store::{Delta, Event, Object, Snapshot};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct DisruptionMonitor {
    tasks: Tasks,
    counts: Arc<Mutex<Disruptions>>,
}

#[derive(Default)]
struct Disruptions {
    leader_changes: u64,
    marked_down: usize,
    /// Whether the change stream skipped commits.
    has_gaps: bool,
}

// === impl DisruptionMonitor ===

impl DisruptionMonitor {
    /// Starts monitoring. Call this after the manager has initialized the swarm and become leader.
    pub(super) fn start(&self, manager: ManagerWatch) {
        let (counts, mut changes) = (Arc::clone(&self.counts), manager.store.changes());
        self.tasks.spawn("count nodes marked down", async move {
            loop {
                match changes.next().await {
                    Event::Commit(commit) => {
                        counts.lock().marked_down += commit.deltas.iter().filter(|d| marks_node_down(d)).count()
                    }
                    Event::Resync => counts.lock().has_gaps = true,
                    Event::Closed => return,
                }
            }
        });
        let (counts, mut views) = (Arc::clone(&self.counts), manager.raft);
        let mut term = views.borrow().term;
        self.tasks.spawn("leaders", async move {
            while let Ok(next) = views.wait_for(|v| v.leader.is_some() && v.term > term).await.map(|v| v.term) {
                term = next;
                counts.lock().leader_changes += 1;
            }
        });
        if tracing::enabled!(tracing::Level::INFO) {
            self.tasks.spawn("progress", async move {
                loop {
                    tokio::time::sleep(PROGRESS_INTERVAL).await;
                    log_progress(&manager.store.local());
                }
            });
        }
    }

    pub(super) fn report(&self) -> Result<FleetResponse, String> {
        match *self.counts.lock() {
            Disruptions { has_gaps: true, .. } => Err("the manager fell behind its change stream".into()),
            Disruptions { leader_changes: other_leaders, marked_down: put_down, .. } => {
                Ok(FleetResponse::Upsets { other_leaders, put_down })
            }
        }
    }
}

fn marks_node_down(delta: &Delta) -> bool {
    let is_down =
        |object: &Option<Object>| matches!(object, Some(Object::Node(n)) if n.status.state == NodeState::Down);
    is_down(&delta.after) && !is_down(&delta.before)
}

fn log_progress(state: &Snapshot) {
    let nodes = |wanted_state| state.nodes().filter(|n| n.status.state == wanted_state).count();
    let running = state.tasks().filter(|t| t.is_active() && t.status.state == TaskState::Running).count();
    let (ready, down, tasks) = (nodes(NodeState::Ready), nodes(NodeState::Down), state.tasks().count());
    tracing::info!(ready, down, tasks, running, commits = state.index(), "progress");
}
