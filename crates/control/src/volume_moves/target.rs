//! Chooses or validates the target node of a volume move or restore, using the scheduler's filters.

use super::error::OperationError;
use super::group::{Group, current_copies, locate};
use crate::node_fault;
use crate::planning::{kept_places, preemption};
use crate::scheduler::{ClusterView, TaskDistribution, TaskRequirements, unavailable};
use crate::volume_location::{node_name, required_paths};
use model::{Node, NodeId, NodeState, Service, Standby, UpdateState, Volume, VolumeCopy, VolumeOperation};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// The number of rejected nodes that an error lists.
const REJECTIONS_SHOWN: usize = 3;

/// Evaluates candidate nodes for a [`Group`]: volumes and services that must stay together.
pub struct Targets<'a> {
    snapshot: &'a Snapshot,
    group: &'a Group<'a>,
    source: Option<&'a NodeId>,
    volumes: Vec<Volume>,
    view: ClusterView,
    /// The nodes on which stack copies may have to give way to the services.
    with_copies: BTreeSet<NodeId>,
}

impl<'a> Targets<'a> {
    /// Prepares the evaluation. Other operations in progress will start services on their target nodes, so this
    /// function reserves capacity for those services. It skips an operation if `counts` returns false for it.
    pub fn new(
        snapshot: &'a Snapshot,
        group: &'a Group<'a>,
        source: Option<&'a NodeId>,
        counts: impl Fn(&VolumeOperation) -> bool,
    ) -> Targets<'a> {
        let mut view = kept_places::view_without_transfers(snapshot);
        view.release_kept(|id| group.services.iter().any(|service| service.id == *id));
        let may_preempt = !group.services.iter().any(|service| snapshot.is_of_stack_copy(service));
        let with_copies = if may_preempt { preemption::release_copies(snapshot, &mut view) } else { BTreeSet::new() };
        for other in snapshot.volume_operations().filter(|o| o.is_in_progress() && o.target != o.source && counts(o)) {
            let is_own = other.volumes.keys().any(|name| group.volumes.contains(name));
            let Some(target) = other.target.as_ref().filter(|_| !is_own) else { continue };
            for service in Group::of_operation(snapshot, other).unwrap_or_default().services {
                place(snapshot, &mut view, service, target, TaskDistribution::default());
            }
        }
        let volumes = group.volumes.iter().map(|name| locate(snapshot, name)).collect();
        Targets { snapshot, group, source, volumes, view, with_copies }
    }

    /// Fails unless the node can hold the volumes and run all their services.
    pub fn validate(mut self, id: &NodeId) -> Result<(), OperationError> {
        let node = self.snapshot.node(id).ok_or_else(|| OperationError::NotFound(format!("node {id} not found")))?;
        let Some(reason) = self.obstacle(node, true) else { return Ok(()) };
        Err(OperationError::Conflict(format!(
            "node {} cannot take {}: {reason}; correct that, or choose another node",
            node_name(self.snapshot, id),
            self.subject()
        )))
    }

    /// Returns the node of the volumes' standby, or else the suitable node with the fewest tasks.
    /// Nodes in `avoid` and failing nodes are the last choice, after
    /// those on which stack copies have reservations.
    ///
    /// A node with an original comes after all others. The operation then fails before it stops a task, unless a user
    /// has deleted that data. Tasks on a drained node keep running meanwhile, which they would not without a target.
    pub fn choose(self, avoid: &BTreeSet<NodeId>) -> Result<NodeId, OperationError> {
        self.choose_preferring(None, avoid)
    }

    /// Like [`Targets::choose`], but takes `preferred` regardless of its load.
    pub fn choose_preferring(
        mut self,
        preferred: Option<&NodeId>,
        avoid: &BTreeSet<NodeId>,
    ) -> Result<NodeId, OperationError> {
        let snapshot = self.snapshot;
        let mut nodes: Vec<_> = snapshot.nodes().filter(|node| Some(&node.id) != self.source).collect();
        let is_avoided = |node: &Node| avoid.contains(&node.id) || node_fault::is_avoided(snapshot, node);
        let is_of_group =
            |standby: &&Arc<Standby>| standby.round.is_some() && !standby.volumes.is_disjoint(&self.group.volumes);
        let with_standby =
            snapshot.standbys().filter(is_of_group).map(|standby| &standby.node).collect::<BTreeSet<_>>();
        nodes.sort_by_cached_key(|node| {
            let has_original = self.volumes.iter().any(|v| v.copy_on(&node.id).is_some_and(VolumeCopy::is_original));
            let load = (self.with_copies.contains(&node.id), self.view.active_on(&node.id));
            (has_original, is_avoided(node), preferred != Some(&node.id), !with_standby.contains(&node.id), load)
        });
        let mut reasons = Vec::new();
        for node in nodes {
            let is_shown = reasons.len() < REJECTIONS_SHOWN;
            let Some(reason) = self.obstacle(node, is_shown) else { return Ok(node.id.clone()) };
            if is_shown {
                reasons.push(format!("{}: {reason}", node_name(snapshot, &node.id)));
            }
        }
        let (reasons, remedy) = if reasons.is_empty() {
            ("the swarm has no other node".to_owned(), "add a node")
        } else {
            (reasons.join("; "), "add a node, or make an existing node suitable")
        };
        Err(OperationError::Conflict(format!("no other node can take {} ({reasons}); {remedy}", self.subject())))
    }

    /// Returns the reason why the node is unsuitable. The scheduler's detailed reason costs a pass over all nodes, so
    /// it is computed only if `detailed` is set.
    fn obstacle(&mut self, node: &Node, detailed: bool) -> Option<String> {
        if !node.is_schedulable() {
            return Some(format!("it does not accept tasks ({})", unavailable(node)));
        }
        if node.is_disk_full() {
            return Some("its disk is nearly full".into());
        }
        for volume in self.volumes.iter().filter(|_| self.source.is_some()) {
            let copy = current_copies(volume).find(|copy| copy.node == node.id);
            if let Some(service) = copy.and_then(|copy| copy.services.first()) {
                return Some(format!("its copy of volume {} has the current data of service {service}", volume.id));
            }
        }
        // Skip a service that already has a task on the node, because its resources are already reserved.
        let runs_there = |service: &Service| {
            let mut tasks = self.group.volumes.iter().flat_map(|name| self.snapshot.tasks_mounting(name));
            tasks.any(|t| t.service_id == service.id && t.holds_resources() && t.node_id.as_ref() == Some(&node.id))
        };
        let mut arriving = self.group.services.iter().filter(|service| !runs_there(service));
        // Other replicas count toward `max_replicas_per_node`.
        let replicas = |service: &Service| {
            let tasks = self.snapshot.tasks_on_node(&node.id).filter(|task| task.service_id == service.id);
            TaskDistribution::of(tasks.map(AsRef::as_ref), service.spec_version, service.meta.updated_at)
        };
        let service =
            arriving.find(|service| !place(self.snapshot, &mut self.view, service, &node.id, replicas(service)))?;
        let (ports, paths) = (service.host_ports(), required_paths(self.snapshot, service, &service.spec.task));
        let request = TaskRequirements::new(&service.spec.task, &ports).with_paths(&paths);
        let rejections = detailed.then(|| self.view.rejections(&request, &replicas(service), Some(&node.id), &[]));
        let reason: String = rejections.into_iter().flatten().map(|rejection| rejection.reason).collect();
        let name = &service.spec.name;
        let advice = match service.current_update().map(|update| update.state) {
            Some(UpdateState::Updating | UpdateState::Paused) => {
                format!(" with its unfinished update, which `swarmlite service rollback {name}` undoes")
            }
            _ => String::new(),
        };
        Some(format!("service {name} cannot run there ({reason}){advice}"))
    }

    fn subject(&self) -> String {
        let names: Vec<&str> = self.group.volumes.iter().map(model::VolumeName::as_str).collect();
        format!("{} {}", if names.len() == 1 { "volume" } else { "volumes" }, names.join(", "))
    }
}

/// Reserves capacity for one task of the service on the node. Returns false if it does not fit.
fn place(
    snapshot: &Snapshot,
    view: &mut ClusterView,
    service: &Service,
    node: &NodeId,
    mut replicas: TaskDistribution,
) -> bool {
    let (ports, paths) = (service.host_ports(), required_paths(snapshot, service, &service.spec.task));
    let request = TaskRequirements::new(&service.spec.task, &ports).with_paths(&paths);
    !view.place_on(node, &request, &mut replicas, &[]).assignments.is_empty()
}

/// Checks that the node can answer requests about its volumes.
///
/// # Errors
/// Fails with the reason why it cannot.
pub fn require_reachable(snapshot: &Snapshot, id: &NodeId, hostname: &str) -> Result<(), String> {
    match snapshot.node(id) {
        None => Err(format!("node {hostname} was removed from the swarm; join that host again")),
        Some(node) if node.status.state != NodeState::Ready => {
            Err(format!("node {hostname} is not ready: {}; bring the node back", unavailable(node)))
        }
        Some(_) => Ok(()),
    }
}
