//! The filters that decide whether a node can take a task, in the order of SwarmKit's pipeline
//! (manager/scheduler/filter.go).

use super::request::{TaskDistribution, TaskRequirements};
use super::{Filter, HeldResources};
use model::{GenericRequest, GenericResource, Image, Node, NodeUsage, Resources};
use std::sync::Arc;

/// A node and its resource usage. `usage` points to the store's value, and is copied when the scheduler first changes
/// it.
#[derive(Debug, Clone)]
pub(super) struct NodeView {
    pub(super) node: Arc<Node>,
    pub(super) available: bool,
    /// Whether tasks fail to start on the node for a reason of its own.
    pub(super) is_failing: bool,
    pub(super) usage: Arc<NodeUsage>,
}

// === impl NodeView ===

impl NodeView {
    /// Returns the unreserved resources. A node without a description has none.
    pub(super) fn free(&self) -> Resources {
        self.usage.remaining(self.node.description.as_ref().map(|d| d.resources).unwrap_or_default())
    }
}

// === Filters ===

/// Returns the first filter that rejects the node. If the task replaces older tasks on this node, `held` contains their
/// resources. The caller has already subtracted those resources from the node's usage. `image` is the record of
/// the task's pushed image.
pub(super) fn first_obstacle(
    node: &NodeView,
    request: &TaskRequirements<'_>,
    image: Option<&Image>,
    spread: &TaskDistribution,
    held: Option<&HeldResources>,
) -> Option<Filter> {
    let placement = request.placement;
    if !node.available {
        Some(Filter::Ready)
    } else if !has_resources(node, request, held) {
        Some(Filter::Resources)
    } else if missing_plugins(&node.node, request).next().is_some() || network_obstacle(&node.node, request).is_some() {
        Some(Filter::Plugins)
    } else if placement.is_some_and(|p| !p.is_met_by(&node.node)) {
        Some(Filter::Constraints)
    } else if placement.is_some_and(|p| !p.allows_platform_of(&node.node))
        || image.is_some_and(|i| !i.runs_on(&node.node))
    {
        Some(Filter::Platform)
    } else if request.paths.iter().any(|path| !path.presence.includes(&node.node)) {
        Some(Filter::HostPaths)
    } else if request.ports.iter().any(|p| node.usage.has_port(p)) {
        Some(Filter::HostPorts)
    } else if request.max_replicas().is_some_and(|max| spread.tasks_on(&node.node.id) >= max) {
        Some(Filter::MaxReplicas)
    } else if node.node.is_disk_full() {
        Some(Filter::Disk)
    } else {
        None
    }
}

/// Returns true if the node has the resources that the task reserves. A task without reservations fits even on a full
/// node.
fn has_resources(node: &NodeView, request: &TaskRequirements<'_>, held: Option<&HeldResources>) -> bool {
    let (free, needs) = (node.free(), needs(request, held));
    (needs.nano_cpus <= 0 || needs.nano_cpus <= free.nano_cpus)
        && (needs.memory_bytes <= 0 || needs.memory_bytes <= free.memory_bytes)
        && request.named.is_empty()
        && request
            .generic
            .iter()
            .all(|requested| requested.amount <= 0 || free_generic(node, &requested.kind) >= requested.amount)
}

/// Returns the resources that the task needs on this node. For each resource that the task reserves, this is the larger
/// of its own reservation and the amount that its predecessors (the tasks that it replaces) still hold.
pub(super) fn needs(request: &TaskRequirements<'_>, held: Option<&HeldResources>) -> Resources {
    let held = held.map(|h| h.holding.resources).unwrap_or_default();
    let needed = |reserved: i64, held: i64| if reserved > 0 { reserved.max(held) } else { 0 };
    Resources {
        nano_cpus: needed(request.reserved.nano_cpus, held.nano_cpus),
        memory_bytes: needed(request.reserved.memory_bytes, held.memory_bytes),
    }
}

/// Returns the free amount of a generic resource. The node's first entry of that kind decides whether the resource is
/// discrete (a count) or named (a set of names).
pub(super) fn free_generic(node: &NodeView, kind: &str) -> i64 {
    let has = node.node.description.as_ref().map_or(&[][..], |d| &d.generic);
    let mut of_kind = has.iter().filter(|g| g.kind() == kind).peekable();
    match of_kind.peek() {
        None => 0,
        Some(GenericResource::Discrete { amount, .. }) => amount.saturating_sub(node.usage.discrete(kind)),
        Some(GenericResource::Named { .. }) => {
            let free = of_kind.filter(|g| is_free_name(node, g)).count();
            i64::try_from(free).unwrap_or(i64::MAX)
        }
    }
}

fn is_free_name(node: &NodeView, resource: &GenericResource) -> bool {
    matches!(resource, GenericResource::Named { kind, value } if !node.usage.has_named(kind, value))
}

/// Selects the generic resources for a task on a node that fits it. Named resources are taken in the order in which the
/// node lists them.
pub(super) fn claim(node: &NodeView, requested: &[GenericRequest]) -> Vec<GenericResource> {
    let has = node.node.description.as_ref().map_or(&[][..], |d| &d.generic);
    let mut claimed = Vec::new();
    for GenericRequest { kind, amount } in requested.iter().filter(|a| a.amount > 0) {
        let mut of_kind = has.iter().filter(|g| g.kind() == kind).peekable();
        match of_kind.peek() {
            None => {}
            Some(GenericResource::Discrete { .. }) => {
                claimed.push(GenericResource::Discrete { kind: kind.clone(), amount: *amount });
            }
            Some(GenericResource::Named { .. }) => {
                let count = usize::try_from(*amount).unwrap_or(usize::MAX);
                claimed.extend(of_kind.filter(|g| is_free_name(node, g)).take(count).cloned());
            }
        }
    }
    claimed
}

/// Returns the reason why the node cannot attach the task to its networks, if any.
pub(super) fn network_obstacle<'a>(node: &'a Node, request: &TaskRequirements<'_>) -> Option<&'a str> {
    node.description.as_ref().filter(|_| request.has_networks)?.no_networks.as_deref()
}

/// Returns the type and name of each plugin that the task needs and the node lacks.
pub(super) fn missing_plugins<'a>(
    node: &'a Node,
    request: &'a TaskRequirements<'_>,
) -> impl Iterator<Item = (&'static str, &'a str)> {
    // A node without a description passes this filter.
    let plugins = node.description.as_ref().map(|d| &d.engine.plugins);
    let has = move |kind: &str, name: &str| {
        plugins
            .is_none_or(|p| p.iter().any(|(k, n)| k == kind && (n == name || n.strip_suffix(":latest") == Some(name))))
    };
    // If an engine lists no log drivers at all, assume that it does not report them, and skip the check.
    let reports_log_drivers = plugins.is_some_and(|p| p.iter().any(|(kind, _)| kind == "Log"));
    let volumes = request.volume_drivers.iter().map(|d| ("Volume", *d));
    let logs = request.log_driver.into_iter().filter(move |_| reports_log_drivers).map(|d| ("Log", d));
    volumes.chain(logs).filter(move |(kind, name)| !has(kind, name))
}
