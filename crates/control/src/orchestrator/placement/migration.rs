//! Places the tasks of a service that was migrated from Docker Swarm.

use crate::planning::placement_rule::{Home, PlacementRule};
use crate::planning::slot::Slot;
use model::{NodeId, Service, Task, TaskState};

/// The rule that a slot prefers its [`node_before_migration`].
pub(super) struct Origin;

impl PlacementRule for Origin {
    fn home(&self, _service: &Service, slot: &Slot, _stable: Option<&Slot>) -> Option<Home> {
        node_before_migration(slot).map(|node| Home { node, despite_failures: false })
    }
}

/// Returns the node on which the slot ran before the migration from Docker Swarm. That node is preferred because it has
/// the image and the data of bind mounts.
///
/// The preference also applies to restarts, because tasks often exit when all services start at the same time. It lasts
/// while all of the slot's later assigned tasks ran on that node and ended as `Complete` or `Failed`.
fn node_before_migration(slot: &Slot) -> Option<NodeId> {
    let origin = &slot.present().find(|item| item.was_stopped_for_migration())?.task;
    let has_exited = |task: &Task| matches!(task.status.state, TaskState::Complete | TaskState::Failed);
    let mut later = slot.present().filter(|item| item.task.node_id.is_some() && item.task.id != origin.id);
    origin.node_id.clone().filter(|_| later.all(|item| item.task.node_id == origin.node_id && has_exited(&item.task)))
}
