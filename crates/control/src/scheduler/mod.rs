//! The scheduler: selects a node for each task. It filters and ranks nodes as Docker does (SwarmKit manager/scheduler),
//! using only a snapshot.
//!
//! A node *fits* if no [`Filter`] rejects it. The scheduler arranges the fitting nodes in a tree. Each placement
//! preference adds a level, with one branch per label value. At each level, the scheduler picks the branch with the
//! fewest tasks of the service.
//!
//! Within the last branch, the scheduler picks the node with the fewest recent task failures for the service's current
//! spec version. A failure count below five is treated as zero. Ties go to the node with the fewest tasks of this
//! service, and then to the node with the fewest tasks overall.
//!
//! A node that [cannot start tasks](crate::start_fault) is ranked lower instead of being filtered out, so that it still
//! gets the tasks that fit nowhere else.

mod explain;
mod filter;
mod reason;
mod request;
mod tree;
mod view;

pub use explain::{Filter, UnplacedReason, explain};
pub use reason::NodeRejection;
pub(crate) use request::reserves;
pub use request::{HeldResources, RequiredPath, TaskDistribution, TaskRequirements};
pub use view::ClusterView;

pub use reason::{format_bytes, format_cpus, unavailable, unmet};

use model::{GenericResource, NodeId};

/// The result of scheduling several identical tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleResult {
    /// One assignment for each task that was placed.
    pub assignments: Vec<NodeAssignment>,
    /// Why the remaining tasks were not placed, or `None` if all were.
    pub unplaced_reason: Option<UnplacedReason>,
}

/// The node and resources selected for one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAssignment {
    /// The node.
    pub node: NodeId,
    /// The generic resources that the task gets on the node.
    pub generic: Vec<GenericResource>,
}

// === impl ClusterView ===

impl ClusterView {
    /// Places `count` identical tasks and updates the view. Each task takes logarithmic time in the number of nodes.
    pub fn place(
        &mut self,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
        count: usize,
    ) -> ScheduleResult {
        let mut tree = self.tree(request, spread, |view, i| view.first_obstacle(i, request, spread).is_none());
        let mut assignments = Vec::with_capacity(count);
        while assignments.len() < count {
            let found = tree.take_best(&mut |i| {
                assignments.push(self.take(i, request, spread));
                self.first_obstacle(i, request, spread).is_none().then(|| self.rank(i, spread))
            });
            if !found {
                break;
            }
        }
        let unplaced_reason = (assignments.len() < count).then(|| self.explain(request, spread));
        ScheduleResult { assignments, unplaced_reason }
    }

    /// Places one task that starts only after the earlier tasks of its slot have stopped. The task can therefore reuse
    /// their resources, which `old` lists.
    pub fn place_successor(
        &mut self,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        old.iter().for_each(|h| self.release(h));
        let fits = |view: &Self, i: usize| view.obstacle_for_successor(i, request, spread, old).is_none();
        let best = self.tree(request, spread, fits).best();
        let all = 0..self.nodes().len();
        let obstacles = all.filter_map(|i| self.obstacle_for_successor(i, request, spread, old));
        let unplaced_reason = best.is_none().then(|| explain(obstacles));
        let assignment = best.map(|rank| self.take_shared(rank.node, request, spread, old));
        let elsewhere = |h: &&HeldResources| assignment.as_ref().is_none_or(|s| s.node != h.node);
        old.iter().filter(elsewhere).for_each(|h| self.hold(h));
        ScheduleResult { assignments: assignment.into_iter().collect(), unplaced_reason }
    }

    /// Places one task on the given node if the task fits there, ignoring [`Filter::Disk`]. The task can reuse the
    /// resources of its predecessors.
    pub fn place_on(
        &mut self,
        node: &NodeId,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        let Some(i) = self.index_of(node) else {
            // The node was removed. The task is obsolete, and its orchestrator will remove it.
            return ScheduleResult { assignments: Vec::new(), unplaced_reason: Some(explain([].into_iter())) };
        };
        old.iter().for_each(|h| self.release(h));
        let obstacle = self.obstacle_for_successor(i, request, spread, old).filter(|f| f.applies(true));
        let assignment = obstacle.is_none().then(|| self.take_shared(i, request, spread, old));
        let elsewhere = |h: &&HeldResources| assignment.as_ref().is_none_or(|s| s.node != h.node);
        old.iter().filter(elsewhere).for_each(|h| self.hold(h));
        let unplaced_reason = obstacle.map(|f| UnplacedReason::other(explain::reasons([f].into_iter())));
        ScheduleResult { assignments: assignment.into_iter().collect(), unplaced_reason }
    }

    /// Places a task on a drained node that is still up and has the task's volumes. The other checks of
    /// [`ClusterView::place_on`] still apply.
    pub(crate) fn place_on_drained(
        &mut self,
        node: &NodeId,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        self.set_available(node, true);
        let placed = self.place_on(node, request, spread, old);
        self.set_available(node, false);
        placed
    }

    /// Runs `place` as if these nodes accepted no tasks.
    pub(crate) fn without_nodes(
        &mut self,
        nodes: &[&NodeId],
        place: impl FnOnce(&mut ClusterView) -> ScheduleResult,
    ) -> ScheduleResult {
        let hidden: Vec<&NodeId> = nodes.iter().copied().filter(|node| self.takes_tasks(node)).collect();
        hidden.iter().for_each(|node| self.set_available(node, false));
        let placed = place(self);
        hidden.iter().for_each(|node| self.set_available(node, true));
        placed
    }

    fn explain(&self, request: &TaskRequirements<'_>, spread: &TaskDistribution) -> UnplacedReason {
        explain((0..self.nodes().len()).filter_map(|i| self.first_obstacle(i, request, spread)))
    }
}
