//! Explains why a task is unschedulable, with SwarmKit's messages (manager/scheduler/filter.go, `Explain`).

use crate::plural::pluralize;
use model::TaskCause;

/// Why a task stays pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnplacedReason {
    /// The cause in the task's status.
    pub cause: TaskCause,
    /// The error in the task's status.
    pub message: String,
}

impl UnplacedReason {
    /// Returns a reason that no decision depends on.
    pub(crate) fn other(message: String) -> UnplacedReason {
        UnplacedReason { cause: TaskCause::Other, message }
    }
}

/// The scheduler's filters, in evaluation order. Each node is attributed to the first filter that rejects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Filter {
    /// The node is ready and its availability is active.
    Ready,
    /// The node has enough unreserved CPU, memory and generic resources.
    Resources,
    /// The node has the required volume drivers and log driver.
    Plugins,
    /// The node satisfies the placement constraints.
    Constraints,
    /// The image is available for the node's platform, and the node's release can run the task.
    Platform,
    /// The node is known to have the sources of the bind mounts that other nodes have.
    HostPaths,
    /// The host-mode ports are free on the node.
    HostPorts,
    /// The node is below the service's per-node replica limit.
    MaxReplicas,
    /// The node's disk is not nearly full. Tasks that must run on this node ignore this filter. It is evaluated last,
    /// so that it never hides a rejection by another filter.
    Disk,
}

// === impl Filter ===

impl Filter {
    /// All filters, in evaluation order.
    pub const ALL: [Filter; 9] = [
        Filter::Ready,
        Filter::Resources,
        Filter::Plugins,
        Filter::Constraints,
        Filter::Platform,
        Filter::HostPaths,
        Filter::HostPorts,
        Filter::MaxReplicas,
        Filter::Disk,
    ];

    /// Returns the filter's name as shown in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Filter::Ready => "ready",
            Filter::Resources => "resources",
            Filter::Plugins => "plugins",
            Filter::Constraints => "constraints",
            Filter::Platform => "platform",
            Filter::HostPaths => "host-paths",
            Filter::HostPorts => "host-ports",
            Filter::MaxReplicas => "max-replicas",
            Filter::Disk => "disk",
        }
    }

    /// Returns true if the filter rejects nodes only for a lack of capacity, which can be freed.
    pub fn is_capacity(self) -> bool {
        matches!(self, Filter::Resources | Filter::HostPorts | Filter::MaxReplicas | Filter::Disk)
    }

    /// Returns true if the filter applies to a task. `is_tied` means that the task can run only on the node being
    /// checked.
    pub(super) fn applies(self, is_tied: bool) -> bool {
        !(is_tied && self == Filter::Disk)
    }

    fn message(self, nodes: usize) -> String {
        let n = pluralize(nodes, "node", "nodes");
        match self {
            Filter::Ready => format!("{n} not available for new tasks"),
            Filter::Resources => format!("insufficient resources on {n}"),
            Filter::Plugins => format!("missing plugin on {n}"),
            Filter::Constraints => format!("scheduling constraints not satisfied on {n}"),
            Filter::Platform => format!("unsupported platform on {n}"),
            Filter::HostPaths => format!("host path not found on {n}"),
            Filter::HostPorts => format!("host-mode port already in use on {n}"),
            Filter::MaxReplicas => "max replicas per node limit exceed".into(),
            Filter::Disk => format!("disk nearly full on {n}"),
        }
    }
}

/// Builds a task's error from the filter that rejected each node. The most common reason comes first.
pub fn explain(obstacles: impl Iterator<Item = Filter>) -> UnplacedReason {
    let obstacles: Vec<Filter> = obstacles.collect();
    if obstacles.is_empty() {
        return UnplacedReason { cause: TaskCause::NoSuitableNode, message: "no suitable node".into() };
    }
    let is_shortage = obstacles.iter().any(|f| f.is_capacity()) || obstacles.iter().all(|f| *f == Filter::Ready);
    let cause = if is_shortage { TaskCause::NoCapacity } else { TaskCause::NoSuitableNode };
    UnplacedReason { cause, message: format!("no suitable node ({})", reasons(obstacles.into_iter())) }
}

/// Like [`explain`], but without the "no suitable node" prefix. SwarmKit uses this form for a task whose node is fixed
/// in advance.
pub(super) fn reasons(obstacles: impl Iterator<Item = Filter>) -> String {
    let mut counts = Filter::ALL.map(|f| (0_usize, f));
    for obstacle in obstacles {
        counts[obstacle as usize].0 += 1;
    }
    counts.sort_by_key(|(n, f)| (std::cmp::Reverse(*n), *f));
    let reasons: Vec<String> = counts.into_iter().filter(|(n, _)| *n > 0).map(|(n, f)| f.message(n)).collect();
    reasons.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_missing_if_a_node_is_full_or_none_is_available() {
        use Filter::{Constraints, Disk, Ready};
        let is_short = |filters: &[Filter]| explain(filters.iter().copied()).cause == TaskCause::NoCapacity;
        assert!(is_short(&[Constraints, Disk]) && is_short(&[Ready, Ready]));
        assert!(!is_short(&[]) && !is_short(&[Ready, Constraints]));
    }

    // Promise: L9
    #[test]
    fn messages_match_swarmkit() {
        use Filter::{Constraints, HostPorts, MaxReplicas, Platform, Plugins, Ready, Resources};
        for (obstacles, expected) in [
            (vec![], "no suitable node"),
            (vec![Ready], "no suitable node (1 node not available for new tasks)"),
            (vec![Resources, Resources], "no suitable node (insufficient resources on 2 nodes)"),
            (
                vec![Ready, Resources, Resources],
                "no suitable node (insufficient resources on 2 nodes; 1 node not available for new tasks)",
            ),
            (
                vec![Platform, HostPorts, HostPorts],
                "no suitable node (host-mode port already in use on 2 nodes; unsupported platform on 1 node)",
            ),
            (
                vec![MaxReplicas, MaxReplicas, Constraints],
                "no suitable node (max replicas per node limit exceed; scheduling constraints not satisfied on 1 node)",
            ),
            (
                vec![Plugins, Constraints, Plugins, Constraints],
                "no suitable node (missing plugin on 2 nodes; scheduling constraints not satisfied on 2 nodes)",
            ),
        ] {
            assert_eq!(explain(obstacles.into_iter()).message, expected);
        }
        assert_eq!(reasons([Constraints].into_iter()), "scheduling constraints not satisfied on 1 node");
        assert!(
            Filter::ALL.into_iter().enumerate().all(|(i, f)| f as usize == i),
            "the discriminants are used as indexes"
        );
    }
}
