//! The scheduler: which node takes a task. Filters and ranks as Docker does (SwarmKit manager/scheduler), without
//! looking at anything but a snapshot.
//!
//! A node *fits* when no [`Filter`] turns it away. Among those that fit, a task goes to where fewest tasks of its service are,
//! at each level of the placement preferences in turn; there, a node with fewer recent failures of this service version goes
//! first once one of them has five; then the one with fewer tasks of this service; then with fewer tasks at all.

mod explain;
mod filter;
mod reason;
mod request;
mod tree;
mod view;

pub use explain::{Filter, explain};
pub use reason::NodeRejection;
pub use request::{HeldResources, TaskDistribution, TaskRequirements};
pub use view::ClusterView;

pub(crate) use reason::{unavailable, unmet};

use model::{GenericResource, NodeId};

/// What became of a request for several equal tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleResult {
    /// A place for each task that found one.
    pub assignments: Vec<NodeAssignment>,
    /// Why there are fewer places than tasks, in Docker's words; `None` when there are not.
    pub unplaced_reason: Option<String>,
}

/// A place for one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAssignment {
    /// The node.
    pub node: NodeId,
    /// What the task is given there beyond CPU and memory.
    pub generic: Vec<GenericResource>,
}

// === impl ClusterView ===

impl ClusterView {
    /// Places `count` equal tasks and takes note of them. Linear in `count`, and each takes a logarithm of the nodes.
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

    /// Places one task that starts when its predecessors in the slot have stopped, and may have what they still hold.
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

    /// Places one task on the node that it is for, if it fits there; it may have what its predecessors still hold.
    pub fn place_on(
        &mut self,
        node: &NodeId,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> ScheduleResult {
        let Some(i) = self.index_of(node) else {
            // It was removed: the task has no reason to be, and whoever made it will say so.
            return ScheduleResult { assignments: Vec::new(), unplaced_reason: Some(explain([].into_iter())) };
        };
        old.iter().for_each(|h| self.release(h));
        let obstacle = self.obstacle_for_successor(i, request, spread, old);
        let assignment = obstacle.is_none().then(|| self.take_shared(i, request, spread, old));
        let elsewhere = |h: &&HeldResources| assignment.as_ref().is_none_or(|s| s.node != h.node);
        old.iter().filter(elsewhere).for_each(|h| self.hold(h));
        let unplaced_reason = obstacle.map(|f| explain::reasons([f].into_iter()));
        ScheduleResult { assignments: assignment.into_iter().collect(), unplaced_reason }
    }

    fn explain(&self, request: &TaskRequirements<'_>, spread: &TaskDistribution) -> String {
        explain((0..self.nodes().len()).filter_map(|i| self.first_obstacle(i, request, spread)))
    }
}
