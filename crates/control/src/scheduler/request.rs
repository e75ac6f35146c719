//! The scheduler's inputs: a task's requirements, the resources that its predecessors (the tasks that it replaces)
//! hold, and the distribution of its service's tasks.

use super::NodeAssignment;
use model::{
    Digest, GenericRequest, GenericResource, HostPort, MountKind, NodeId, PathPresence, Placement, PortConfig,
    Resources, SlotUsage, Task, TaskSpec, TaskState, Timestamp, limits,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The requirements of one task. Identical tasks can share one value.
#[derive(Debug, Clone)]
pub struct TaskRequirements<'a> {
    pub(super) reserved: Resources,
    pub(super) generic: &'a [GenericRequest],
    /// Generic resources requested by name. Only requests by count are supported, so any entry here makes the task
    /// unschedulable.
    pub(super) named: &'a [GenericResource],
    pub(super) placement: Option<&'a Placement>,
    /// The ID of the task's image, if that was pushed to the swarm.
    pub(super) pushed_image: Option<Digest>,
    /// The required volume plugins.
    pub(super) volume_drivers: Vec<&'a str>,
    pub(super) log_driver: Option<&'a str>,
    /// Whether the spec names swarm networks. If so, the task cannot run on a node that is unable to use them.
    /// Publishing a port also adds the ingress network, but that does not count here, because other nodes also serve
    /// the port.
    pub(super) has_networks: bool,
    pub(super) ports: Vec<HostPort>,
    pub(super) paths: &'a [RequiredPath],
}

/// A host path that the task's node must have.
#[derive(Debug, Clone)]
pub struct RequiredPath {
    /// The source of a bind mount.
    pub path: String,
    /// The nodes that are known to have it.
    pub presence: Arc<PathPresence>,
}

/// The distribution of one service's tasks over the nodes, used for ranking.
#[derive(Debug, Clone, Default)]
pub struct TaskDistribution {
    /// The number of active tasks on each node.
    tasks: BTreeMap<NodeId, usize>,
    /// The number of recent failures of the current spec version on each node.
    failures: BTreeMap<NodeId, usize>,
}

/// The resources that one slot holds on one node: those of its stopping tasks, or those kept for its next task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldResources {
    /// The node.
    pub node: NodeId,
    pub(super) holding: SlotUsage,
}

/// Returns true if the task reserves resources or ports that other services compete for.
pub(crate) fn reserves(task: &Task) -> bool {
    TaskRequirements::new(&task.spec, &task.host_ports).reserves()
}

// === impl TaskRequirements ===

impl<'a> TaskRequirements<'a> {
    /// Derives the requirements of tasks with this spec and these host-mode ports.
    pub fn new(spec: &'a TaskSpec, host_ports: &'a [PortConfig]) -> Self {
        // A plugin task needs no other plugins, because it has neither volumes nor logs.
        let container = spec.container();
        let mounts = container.iter().flat_map(|c| &c.mounts).filter(|m| m.kind == MountKind::Volume);
        // Every engine supports local volumes without a plugin.
        let drivers = mounts.map(|m| m.volume_driver.as_str()).filter(|d| !d.is_empty() && *d != "local");
        let log_driver = container.and(spec.log_driver.as_ref()).map(|d| d.name.as_str());
        let reserved = spec.reservations();
        TaskRequirements {
            reserved: Resources { nano_cpus: reserved.nano_cpus.max(0), memory_bytes: reserved.memory_bytes.max(0) },
            generic: spec.resources.as_ref().map_or(&[][..], |r| &r.generic),
            named: spec.resources.as_ref().map_or(&[][..], |r| &r.named),
            placement: spec.placement.as_ref(),
            pushed_image: container.and_then(|c| c.pushed_image()).map(|(id, _)| id),
            volume_drivers: drivers.collect(),
            // `none` is not a driver, and an empty name means the engine's default driver with custom options.
            log_driver: log_driver.filter(|d| !d.is_empty() && *d != "none"),
            has_networks: spec.swarm_networks().next().is_some(),
            ports: host_ports.iter().filter_map(PortConfig::fixed).collect(),
            paths: &[],
        }
    }

    /// Adds the host paths that the task needs. Its spec does not tell where they are.
    pub fn with_paths(self, paths: &'a [RequiredPath]) -> Self {
        TaskRequirements { paths, ..self }
    }

    /// Returns true if the task reserves resources or ports that other services compete for.
    pub(crate) fn reserves(&self) -> bool {
        self.reserved != Resources::default() || !self.generic.is_empty() || !self.ports.is_empty()
    }

    /// Returns the service's per-node replica limit, if it has one.
    pub(super) fn max_replicas(&self) -> Option<usize> {
        let max = self.placement.map_or(0, |p| p.max_replicas);
        (max > 0).then(|| usize::try_from(max).unwrap_or(usize::MAX))
    }

    /// Returns the resources that one task with these requirements holds. `generic` lists the generic resources that
    /// were assigned to the task.
    pub(super) fn holding(&self, generic: &[GenericResource]) -> SlotUsage {
        let mut holding = SlotUsage {
            active: 1,
            resources: self.reserved,
            ports: self.ports.iter().copied().collect(),
            ..SlotUsage::default()
        };
        for resource in generic {
            match resource {
                GenericResource::Named { kind, value } => _ = holding.named.insert((kind.clone(), value.clone())),
                GenericResource::Discrete { kind, amount } => {
                    *holding.discrete.entry(kind.clone()).or_default() += (*amount).max(0);
                }
            }
        }
        holding
    }
}

// === impl HeldResources ===

impl HeldResources {
    /// Returns the resources of a task that is expected on a node, but not assigned to it.
    pub(crate) fn expected(request: &TaskRequirements<'_>, assignment: NodeAssignment) -> HeldResources {
        let holding = SlotUsage { active: 0, ..request.holding(&assignment.generic) };
        HeldResources { node: assignment.node, holding }
    }

    /// Returns the resources that these tasks of one slot hold, grouped by node.
    pub fn by<'a>(stopping: impl IntoIterator<Item = &'a Task>) -> Vec<HeldResources> {
        let mut nodes: BTreeMap<&NodeId, Vec<&Task>> = BTreeMap::new();
        for task in stopping.into_iter().filter(|t| t.holds_resources()) {
            task.node_id.iter().for_each(|node| nodes.entry(node).or_default().push(task));
        }
        nodes
            .into_iter()
            .map(|(node, tasks)| HeldResources { node: node.clone(), holding: SlotUsage::of(tasks) })
            .collect()
    }
}

// === impl TaskDistribution ===

impl TaskDistribution {
    /// Computes the distribution of one service's tasks. Only failures of this spec version in the last five minutes
    /// count.
    pub fn of<'a>(tasks: impl IntoIterator<Item = &'a Task>, spec_version: u64, now: Timestamp) -> TaskDistribution {
        let mut spread = TaskDistribution::default();
        let mut unable = Vec::new();
        for task in tasks {
            let Some(node) = &task.node_id else { continue };
            let failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            if task.is_active() {
                *count(&mut spread.tasks, node) += 1;
            } else if failed
                && task.spec_version == spec_version
                && now.since(task.status.at) < limits::NODE_FAILURE_WINDOW
            {
                *count(&mut spread.failures, node) += 1;
                unable.extend(never_started(task).then_some(node));
            }
        }
        // If a node could not even start a task (because its disk is full, for example), one failure is enough to
        // penalize the node.
        for node in unable {
            let failures = count(&mut spread.failures, node);
            *failures = (*failures).max(limits::NODE_FAILURES_MAX);
        }
        spread
    }

    /// Returns the number of the service's active tasks on the node.
    pub fn tasks_on(&self, node: &NodeId) -> usize {
        self.tasks.get(node).copied().unwrap_or(0)
    }

    /// Returns the nodes that have tasks of the service, with their counts.
    pub(super) fn tasks(&self) -> impl Iterator<Item = (&NodeId, usize)> {
        self.tasks.iter().map(|(id, n)| (id, *n))
    }

    /// Returns the number of recent failures on the node, or 0 if there are fewer than `NODE_FAILURES_MAX`.
    pub(crate) fn failure_penalty(&self, node: &NodeId) -> usize {
        self.failures.get(node).copied().filter(|f| reaches_threshold(*f)).unwrap_or(0)
    }

    /// Returns the nodes whose recent failures have reached the threshold, with their counts.
    pub(super) fn failure_penalties(&self) -> impl Iterator<Item = (&NodeId, usize)> {
        self.failures.iter().map(|(id, n)| (id, *n)).filter(|(_, n)| reaches_threshold(*n))
    }

    pub(crate) fn add(&mut self, node: &NodeId) {
        *count(&mut self.tasks, node) += 1;
    }

    /// Removes one task on the node from the count.
    pub fn subtract(&mut self, node: &NodeId) {
        let tasks = count(&mut self.tasks, node);
        *tasks = tasks.saturating_sub(1);
    }
}

/// Returns true if a failed task's process never ran. The cause is then more likely the node than the application.
fn never_started(task: &Task) -> bool {
    let status = &task.status;
    let has_no_exit_code = status.container.as_ref().is_some_and(|c| c.exit_code.is_none());
    status.state == TaskState::Rejected || status.running_at.is_none() && has_no_exit_code
}

fn reaches_threshold(failures: usize) -> bool {
    failures >= limits::NODE_FAILURES_MAX
}

/// Returns the node's counter. Unlike `entry`, this avoids cloning the ID in the common case that it exists.
fn count<'m>(counts: &'m mut BTreeMap<NodeId, usize>, node: &NodeId) -> &'m mut usize {
    if !counts.contains_key(node) {
        counts.insert(node.clone(), 0);
    }
    counts.get_mut(node).expect("the key was just inserted")
}
