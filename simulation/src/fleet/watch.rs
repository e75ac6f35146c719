//! What the first manager sees of the swarm beside what it is asked for. Times alone would not show a swarm that gets there by way of
//! elections, and of moving tasks from machines that live.

use super::protocol::Answer;
use model::{NodeState, TaskState};
use node::ManagerWatch;
use parking_lot::Mutex;
use seams::Tasks;
use std::sync::Arc;
use std::time::Duration;
use store::{Delta, Event, Object, Snapshot};

/// Between two lines in the log that say how far the swarm has come.
const TELL_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Watch {
    tasks: Tasks,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    other_leaders: u64,
    put_down: usize,
    /// Some changes went by unseen.
    has_gaps: bool,
}

// === impl Watch ===

impl Watch {
    /// From when the manager has founded the swarm, and leads it.
    pub(super) fn begin(&self, manager: ManagerWatch) {
        let (seen, mut changes) = (Arc::clone(&self.seen), manager.store.changes());
        self.tasks.spawn("nodes put down", async move {
            loop {
                match changes.next().await {
                    Event::Commit(commit) => {
                        seen.lock().put_down += commit.deltas.iter().filter(|d| puts_down(d)).count()
                    }
                    Event::Resync => seen.lock().has_gaps = true,
                    Event::Closed => return,
                }
            }
        });
        let (seen, mut views) = (Arc::clone(&self.seen), manager.raft);
        let mut term = views.borrow().term;
        self.tasks.spawn("leaders", async move {
            while let Ok(next) = views.wait_for(|v| v.leader.is_some() && v.term > term).await.map(|v| v.term) {
                term = next;
                seen.lock().other_leaders += 1;
            }
        });
        if tracing::enabled!(tracing::Level::INFO) {
            self.tasks.spawn("progress", async move {
                loop {
                    tokio::time::sleep(TELL_EVERY).await;
                    tell(&manager.store.local());
                }
            });
        }
    }

    pub(super) fn upsets(&self) -> Result<Answer, String> {
        match *self.seen.lock() {
            Seen { has_gaps: true, .. } => Err("the manager could not keep up with its own changes".into()),
            Seen { other_leaders, put_down, .. } => Ok(Answer::Upsets { other_leaders, put_down }),
        }
    }
}

fn puts_down(delta: &Delta) -> bool {
    let is_down =
        |object: &Option<Object>| matches!(object, Some(Object::Node(n)) if n.status.state == NodeState::Down);
    is_down(&delta.after) && !is_down(&delta.before)
}

fn tell(state: &Snapshot) {
    let nodes = |of| state.nodes().filter(|n| n.status.state == of).count();
    let running = state.tasks().filter(|t| t.is_active() && t.status.state == TaskState::Running).count();
    let (ready, down, tasks) = (nodes(NodeState::Ready), nodes(NodeState::Down), state.tasks().count());
    tracing::info!(ready, down, tasks, running, commits = state.index(), "so far");
}
