//! The nodes that are known to have a host path, and the rule that keeps tasks on them.

use crate::{FoundData, Node, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of nodes that are always listed by their IDs.
const LISTED_NODES_MAX: usize = 100;

/// The nodes that are known to have the source of a bind mount.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathPresence {
    /// The content that a node needs at the path.
    pub content: PathContent,
    /// If set, all nodes that had joined by this time have the path. A path such as `/etc/localtime` would otherwise
    /// need the IDs of thousands of nodes in each service.
    joined_by: Option<Timestamp>,
    /// The nodes for which the opposite of `joined_by` holds.
    exceptions: BTreeSet<NodeId>,
}

/// The requirements for the content of a host path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathContent {
    /// Whether an empty directory does not count.
    pub has_files: bool,
    /// Whether only a network file system counts, and not its mount point.
    pub is_remote: bool,
}

impl PathContent {
    /// Returns true if a node with this finding has the path.
    pub fn is_in(self, found: &FoundData) -> bool {
        (found.has_data || !self.has_files) && (found.is_shared || !self.is_remote)
    }
}

impl PathPresence {
    /// Records which of the swarm's `nodes` have the path.
    pub fn new(content: PathContent, nodes: &[&Node], has_path: impl Fn(&Node) -> bool) -> PathPresence {
        let count = nodes.iter().filter(|node| has_path(node)).count();
        let is_common = count > LISTED_NODES_MAX.max(nodes.len() / 2);
        let joined_by = nodes.iter().map(|node| node.meta.created_at).max().filter(|_| is_common);
        let exceptions = nodes.iter().filter(|node| has_path(node) != is_common);
        PathPresence { content, joined_by, exceptions: exceptions.map(|node| node.id.clone()).collect() }
    }

    /// Returns true if the node is known to have the path.
    pub fn includes(&self, node: &Node) -> bool {
        self.joined_by.is_some_and(|at| node.meta.created_at <= at) != self.exceptions.contains(&node.id)
    }

    /// Returns all nodes that have the path, unless most nodes do.
    pub fn listed(&self) -> Option<&BTreeSet<NodeId>> {
        self.joined_by.is_none().then_some(&self.exceptions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn large_swarm_stores_only_the_minority() {
        let node = |number: u64| {
            let mut node = Node { id: testing::id(number), ..testing::node("") };
            node.meta.created_at = Timestamp(number);
            node
        };
        let all = Vec::from_iter((1..=1000).map(node));
        for is_common in [true, false] {
            let has_path = |node: &Node| (node.meta.created_at.0 > 3) == is_common;
            let presence = PathPresence::new(PathContent::default(), &Vec::from_iter(&all), has_path);
            assert_eq!(presence.exceptions.len(), 3);
            assert!(all.iter().all(|node| presence.includes(node) == has_path(node)));
            assert!(!presence.includes(&node(1001)));
        }
    }
}
