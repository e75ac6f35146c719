//! The scheduler's working copy of the nodes and their resource usage. Each placement updates the copy, so that later
//! placements see the remaining capacity.

use super::filter::{NodeView, claim, first_obstacle};
use super::request::{HeldResources, TaskDistribution, TaskRequirements};
use super::tree::{DecisionTree, Leaf, Rank};
use super::{Filter, NodeAssignment};
use crate::node_fault;
use model::{GenericResource, Image, Node, NodeId, NodeUsage, Preference, ServiceId, SlotKey, Task};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use store::Snapshot;

/// The nodes and their resource usage, updated as tasks are placed.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// Sorted by node ID.
    nodes: Vec<NodeView>,
    /// Supplies the records of pushed images.
    snapshot: Snapshot,
    /// The resources that are kept for a slot on nodes where it has no task. The nodes' usage includes them.
    kept: BTreeMap<(ServiceId, SlotKey), Vec<HeldResources>>,
}

/// An empty usage record. Nodes that have no tasks share it.
static EMPTY_USAGE: LazyLock<Arc<NodeUsage>> = LazyLock::new(Arc::default);

// === impl ClusterView ===

impl ClusterView {
    /// Creates a view of the snapshot without [kept places](crate::planning::kept_places). The cost depends on the number
    /// of nodes, not of tasks.
    pub fn new(snapshot: &Snapshot) -> ClusterView {
        let view = |node: &Arc<Node>| NodeView {
            node: node.clone(),
            available: node.is_schedulable(),
            is_failing: node_fault::is_avoided(snapshot, node),
            usage: snapshot.usage_of(&node.id).unwrap_or(&EMPTY_USAGE).clone(),
        };
        ClusterView { nodes: snapshot.nodes().map(view).collect(), snapshot: snapshot.clone(), kept: BTreeMap::new() }
    }

    /// Keeps the resources of the task free on the node for the task's slot, provided that the task fits there.
    pub(crate) fn keep(&mut self, task: &Task, node: &NodeId) {
        let request = TaskRequirements::new(&task.spec, &task.host_ports);
        let Some(i) = self.index_of(node) else { return };
        let mut spread = TaskDistribution::default();
        if request.max_replicas().is_some() {
            let others = self.snapshot.tasks_on_node(node).filter(|t| t.service_id == task.service_id && t.is_active());
            others.for_each(|_| spread.add(node));
        }
        if self.kept_for(task).iter().any(|held| held.node == *node)
            || self.first_obstacle(i, &request, &spread).is_some_and(|filter| filter.applies(true))
        {
            return;
        }
        let generic = claim(&self.nodes[i], request.generic);
        let held = HeldResources::expected(&request, NodeAssignment { node: node.clone(), generic });
        self.hold(&held);
        self.kept.entry((task.service_id.clone(), task.slot_key())).or_default().push(held);
    }

    /// Returns the resources that are kept for the task's slot.
    pub(crate) fn kept_for(&self, task: &Task) -> &[HeldResources] {
        self.kept.get(&(task.service_id.clone(), task.slot_key())).map_or(&[], Vec::as_slice)
    }

    /// Frees the resources that are kept for the services that `is_selected` accepts.
    pub(crate) fn release_kept(&mut self, is_selected: impl Fn(&ServiceId) -> bool) {
        let released: Vec<_> = self.kept.extract_if(.., |(service, _), _| is_selected(service)).collect();
        released.iter().flat_map(|(_, held)| held).for_each(|held| self.release(held));
    }

    /// Returns a service for which resources are kept on the node, other than those in `own`.
    pub(super) fn keeper_on(&self, node: &NodeId, own: &[HeldResources]) -> Option<&model::ServiceName> {
        let is_foreign = |held: &HeldResources| held.node == *node && !own.contains(held);
        let ((service, _), _) = self.kept.iter().find(|(_, held)| held.iter().any(is_foreign))?;
        Some(&self.snapshot.service(service)?.spec.name)
    }

    /// Returns the record of the task's image, if that was pushed to the swarm.
    pub(super) fn pushed_image(&self, request: &TaskRequirements<'_>) -> Option<&Image> {
        self.snapshot.image(request.pushed_image.as_ref()?).map(|image| &**image)
    }

    pub(super) fn nodes(&self) -> &[NodeView] {
        &self.nodes
    }

    pub(super) fn index_of(&self, id: &NodeId) -> Option<usize> {
        self.nodes.binary_search_by(|n| n.node.id.cmp(id)).ok()
    }

    /// Returns true if the node exists and accepts tasks.
    pub fn takes_tasks(&self, id: &NodeId) -> bool {
        self.index_of(id).is_some_and(|i| self.nodes[i].available)
    }

    /// Returns true if the node exists and its disk is not nearly full.
    pub(crate) fn has_disk_space(&self, id: &NodeId) -> bool {
        self.index_of(id).is_some_and(|i| !self.nodes[i].node.is_disk_full())
    }

    /// Returns the number of active tasks of all services on the node.
    pub fn active_on(&self, id: &NodeId) -> usize {
        self.index_of(id).map_or(0, |i| self.nodes[i].usage.active())
    }

    /// Overrides whether the node accepts tasks.
    pub(super) fn set_available(&mut self, id: &NodeId, available: bool) {
        if let Some(i) = self.index_of(id) {
            self.nodes[i].available = available;
        }
    }

    /// Returns the first filter that rejects the node.
    pub(super) fn first_obstacle(
        &self,
        i: usize,
        request: &TaskRequirements<'_>,
        spread: &TaskDistribution,
    ) -> Option<Filter> {
        first_obstacle(&self.nodes[i], request, self.pushed_image(request), spread, None)
    }

    /// Returns the first filter that rejects a replacement task on node `i`. The task can reuse the resources (`old`)
    /// of the stopping tasks that it replaces.
    pub(super) fn obstacle_for_successor(
        &self,
        i: usize,
        request: &TaskRequirements<'_>,
        spread: &TaskDistribution,
        old: &[HeldResources],
    ) -> Option<Filter> {
        let held = old.iter().find(|h| h.node == self.nodes[i].node.id);
        first_obstacle(&self.nodes[i], request, self.pushed_image(request), spread, held)
    }

    pub(super) fn rank(&self, i: usize, spread: &TaskDistribution) -> Rank {
        let id = &self.nodes[i].node.id;
        self.rank_of(i, spread.failure_penalty(id), spread.tasks_on(id))
    }

    fn rank_of(&self, i: usize, failures: usize, service_tasks: usize) -> Rank {
        // A failing node ranks below the healthy ones, but above those on which this service keeps failing. Its fault
        // may spare this service, which then might run nowhere else.
        let failures = failures + usize::from(self.nodes[i].is_failing);
        Rank { failures, service_tasks, active: self.nodes[i].usage.active(), node: i }
    }

    /// Builds the decision tree of the nodes that fit.
    pub(super) fn tree(
        &self,
        request: &TaskRequirements<'_>,
        spread: &TaskDistribution,
        fits: impl Fn(&Self, usize) -> bool,
    ) -> DecisionTree {
        let preferences = request.placement.map_or(&[][..], |p| &p.preferences);
        // Docker ignores preferences for anything but labels.
        let known = |p: &&Preference| self.nodes.first().is_some_and(|n| p.value_on(&n.node).is_some());
        let known: Vec<&Preference> = preferences.iter().filter(known).collect();
        // Collect the service's task count and failure penalty for each node. A service usually runs on few nodes, so
        // iterate over the entries of `spread` instead of querying it for every node.
        let mut counts = vec![(0, 0); self.nodes.len()];
        let at = |id: &NodeId| self.index_of(id);
        spread.tasks().for_each(|(id, n)| at(id).into_iter().for_each(|i| counts[i].0 = n));
        spread.failure_penalties().for_each(|(id, n)| at(id).into_iter().for_each(|i| counts[i].1 = n));
        let leaf = |(i, (service_tasks, failures)): (usize, (usize, usize))| {
            let rank = fits(self, i).then(|| self.rank_of(i, failures, service_tasks));
            let values = known.iter().map(|p| p.value_on(&self.nodes[i].node).unwrap_or_default()).collect();
            (!known.is_empty() || rank.is_some()).then_some(Leaf { values, service_tasks, rank })
        };
        DecisionTree::build(counts.into_iter().enumerate().filter_map(leaf).collect(), known.len())
    }

    /// Records that one task is placed on the node.
    pub(super) fn take(
        &mut self,
        i: usize,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
    ) -> NodeAssignment {
        let view = &mut self.nodes[i];
        let generic = claim(view, request.generic);
        Arc::make_mut(&mut view.usage).add(&request.holding(&generic));
        spread.add(&view.node.id);
        NodeAssignment { node: view.node.id.clone(), generic }
    }

    /// Assigns a replacement task to node `i`. If the stopping tasks that it replaces are on that node, it shares their
    /// resources (`old`).
    pub(super) fn take_shared(
        &mut self,
        i: usize,
        request: &TaskRequirements<'_>,
        spread: &mut TaskDistribution,
        old: &[HeldResources],
    ) -> NodeAssignment {
        let view = &mut self.nodes[i];
        let Some(held) = old.iter().find(|h| h.node == view.node.id) else { return self.take(i, request, spread) };
        let generic: Vec<GenericResource> = claim(view, request.generic);
        let shared = request.holding(&generic).shared_with(held.holding.clone());
        Arc::make_mut(&mut view.usage).add(&shared);
        spread.add(&view.node.id);
        NodeAssignment { node: view.node.id.clone(), generic }
    }

    /// Counts the resources of stopping tasks as free, so that the task that replaces them can use those resources.
    pub(crate) fn release(&mut self, held: &HeldResources) {
        if let Some(i) = self.index_of(&held.node) {
            Arc::make_mut(&mut self.nodes[i].usage).subtract(&held.holding);
        }
    }

    /// Reverts `release`.
    pub(crate) fn hold(&mut self, held: &HeldResources) {
        if let Some(i) = self.index_of(&held.node) {
            Arc::make_mut(&mut self.nodes[i].usage).add(&held.holding);
        }
    }

    /// Removes a stopping task from the node's task count. Its resources stay reserved until it has ended.
    pub fn discount_task(&mut self, node: &NodeId) {
        if let Some(i) = self.index_of(node) {
            Arc::make_mut(&mut self.nodes[i].usage).decrement_active();
        }
    }
}
