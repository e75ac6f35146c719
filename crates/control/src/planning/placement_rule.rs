//! The interface through which a feature takes part in the placement of tasks. `orchestrator::placement` lists the
//! rules and applies them.

use crate::planning::context::ServiceContext;
use crate::planning::plan::Planner;
use crate::planning::slot::{Slot, Slots};
use crate::scheduler::TaskDistribution;
use model::NodeId;
use store::Snapshot;

/// One feature's part in placing a service's tasks. The methods are in the order of the steps that call them.
pub(crate) trait PlacementRule {
    /// Corrects the numbers of the service's tasks on each node, by which new tasks are spread.
    fn adjust_counts(&self, _snapshot: &Snapshot, _slots: &Slots, _spread: &mut TaskDistribution) {}

    /// Returns a node on which the slot counts toward `max_replicas` for other slots, but not for its own new task.
    fn reserved_node<'a>(&self, _slot: &'a Slot) -> Option<&'a NodeId> {
        None
    }

    /// Returns true if the slot's unplaced tasks must not be assigned yet.
    fn defers(&self, _context: &mut ServiceContext<'_>, _slot: &Slot) -> bool {
        false
    }

    /// Edits the slots after the scheduler has tried to place their tasks.
    fn finish(
        &self,
        _context: &mut ServiceContext<'_>,
        _slots: &mut Slots,
        _planner: &mut Planner<'_>,
        _spread: &mut TaskDistribution,
    ) {
    }
}
