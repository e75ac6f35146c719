//! The decision tree of placement preferences (SwarmKit manager/scheduler/decision_tree.go). It has one level per
//! preference and one branch per label value. At each level, a task goes to the branch with the fewest tasks of its
//! service.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// The rank of a node. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// The number of the service's recent task failures on the node, or 0 if that number is below the penalty
    /// threshold. This gives the same order as SwarmKit, which compares the failure counts of two nodes only if at
    /// least one of them has reached the threshold. A node that cannot start tasks has one more.
    pub(super) failures: usize,
    pub(super) service_tasks: usize,
    /// The number of active tasks of all services on the node.
    pub(super) active: usize,
    /// The node's index in the scheduler's node list.
    pub(super) node: usize,
}

/// A swarm node, as a leaf of the decision tree.
#[derive(Debug)]
pub(super) struct Leaf<'a> {
    /// The node's value for each preference, outermost first.
    pub(super) values: Vec<&'a str>,
    /// The number of the service's active tasks on the node. They count even if the node cannot take another.
    pub(super) service_tasks: usize,
    /// The node's rank, or `None` if the task does not fit on the node.
    pub(super) rank: Option<Rank>,
}

/// A branch of the decision tree.
#[derive(Debug)]
pub(super) enum DecisionTree {
    /// The bottom level of the tree: swarm nodes with the same value for every preference, best first.
    Nodes(BinaryHeap<Reverse<Rank>>),
    /// One branch for each value of a preference.
    Fork {
        /// The branches that can take a task. The sort key is: whether the branch's best node has a failure penalty,
        /// the number of the service's tasks in the branch, the best node's rank, and the index in `branches`.
        order: BinaryHeap<Reverse<(bool, usize, Rank, usize)>>,
        branches: Vec<DecisionTree>,
    },
}

// === impl DecisionTree ===

impl DecisionTree {
    /// Builds the tree for this number of preference levels.
    pub(super) fn build(leaves: Vec<Leaf<'_>>, levels: usize) -> DecisionTree {
        DecisionTree::build_level(leaves, 0, levels)
    }

    fn build_level(leaves: Vec<Leaf<'_>>, level: usize, levels: usize) -> DecisionTree {
        if level == levels {
            let ranks: Vec<_> = leaves.into_iter().filter_map(|l| l.rank.map(Reverse)).collect();
            return DecisionTree::Nodes(ranks.into());
        }
        let mut values: BTreeMap<&str, Vec<Leaf<'_>>> = BTreeMap::new();
        for leaf in leaves {
            values.entry(leaf.values[level]).or_default().push(leaf);
        }
        let (mut order, mut branches) = (Vec::new(), Vec::new());
        for leaves in values.into_values() {
            let tasks = leaves.iter().map(|l| l.service_tasks).sum();
            let branch = DecisionTree::build_level(leaves, level + 1, levels);
            if let Some(best) = branch.best() {
                order.push(Reverse((best.failures > 0, tasks, best, branches.len())));
                branches.push(branch);
            }
        }
        DecisionTree::Fork { order: order.into(), branches }
    }

    /// Returns the rank of the node that the next task would go to.
    pub(super) fn best(&self) -> Option<Rank> {
        match self {
            DecisionTree::Nodes(nodes) => nodes.peek().map(|Reverse(rank)| *rank),
            DecisionTree::Fork { order, .. } => order.peek().map(|Reverse((_, _, best, _))| *best),
        }
    }

    /// Calls `take` with the index of the best node. `take` places a task there and returns the node's new rank, or
    /// `None` if no further task fits. Returns false if no node is left.
    pub(super) fn take_best(&mut self, take: &mut impl FnMut(usize) -> Option<Rank>) -> bool {
        match self {
            DecisionTree::Nodes(nodes) => {
                let Some(Reverse(rank)) = nodes.pop() else { return false };
                nodes.extend(take(rank.node).map(Reverse));
                true
            }
            DecisionTree::Fork { order, branches } => {
                let Some(Reverse((_, tasks, _, i))) = order.pop() else { return false };
                let taken = branches[i].take_best(take);
                order.extend(branches[i].best().map(|best| Reverse((best.failures > 0, tasks + 1, best, i))));
                taken
            }
        }
    }
}
