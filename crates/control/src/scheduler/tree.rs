//! The nodes that fit, arranged by the placement preferences: a branch for each value of the first one, in it a branch for
//! each value of the second, and so on. A task goes where fewest tasks of its service are, at each level in turn
//! (SwarmKit manager/scheduler/decision_tree.go).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Less is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Recent failures, once they are many. (SwarmKit compares them as soon as one of two nodes has many; that is the same
    /// order among nodes with many, and puts all others before them.)
    pub(super) failures: usize,
    pub(super) service_tasks: usize,
    pub(super) active: usize,
    pub(super) node: usize,
}

/// A node, as the tree sees it.
#[derive(Debug)]
pub(super) struct Leaf<'a> {
    /// What it has of each property over which tasks are spread, the outermost first.
    pub(super) values: Vec<&'a str>,
    /// Active tasks of the service on it. They count whether or not it can take another.
    pub(super) service_tasks: usize,
    /// Its rank, if it fits.
    pub(super) rank: Option<Rank>,
}

/// The nodes of one branch.
#[derive(Debug)]
pub(super) enum DecisionTree {
    /// No preference is left: the best nodes first.
    Nodes(BinaryHeap<Reverse<Rank>>),
    /// A branch for each value.
    Fork {
        /// The branches that can take a task: whether the best node of each has many failures, how many tasks of the service are in
        /// it, that node, and which branch it is.
        order: BinaryHeap<Reverse<(bool, usize, Rank, usize)>>,
        branches: Vec<DecisionTree>,
    },
}

// === impl DecisionTree ===

impl DecisionTree {
    /// Arranges the nodes by so many levels of preferences.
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

    /// The node that the next task goes to.
    pub(super) fn best(&self) -> Option<Rank> {
        match self {
            DecisionTree::Nodes(nodes) => nodes.peek().map(|Reverse(rank)| *rank),
            DecisionTree::Fork { order, .. } => order.peek().map(|Reverse((_, _, best, _))| *best),
        }
    }

    /// Gives the best node to `take`, which says how it ranks from then on, if it still fits. False when none is left.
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
