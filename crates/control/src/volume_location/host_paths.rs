//! Locates the sources of bind mounts.
//!
//! If a suitable node has such a path, it is *required*: tasks start only on the nodes that are known to have it.
//!
//! A single replica of a Compose service is *bound* to the node of a writable path, as it is pinned by a volume. Unlike a
//! volume, the path cannot be moved, so a constraint that excludes the node releases the service.

use super::hold::node_name;
use super::observe::on_node_loss;
use crate::scheduler::RequiredPath;
use model::{Node, NodeId, OnNodeLoss, PathPresence, Service, TaskSpec};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use store::Snapshot;

/// A host path whose data a service needs, and the node that has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BoundPath {
    path: String,
    pub(crate) node: NodeId,
    pub(super) hostname: String,
}

/// Returns the sources of the spec's writable bind mounts, except those that are known to be shared storage.
pub(crate) fn local_paths<'a>(service: &'a Service, spec: &'a TaskSpec) -> impl Iterator<Item = &'a str> {
    spec.data_binds().filter(|path| service.progress.data.paths.get(*path).is_none_or(|found| !found.is_shared))
}

/// Returns the node that has the service's files at this path, if only one does.
pub(crate) fn only_node<'a>(service: &'a Service, path: &str) -> Option<&'a NodeId> {
    let nodes = &service.progress.data.paths.get(path)?.with_data;
    nodes.first().filter(|_| nodes.len() == 1)
}

/// Returns false if a restore has brought the path to another node since the task was created.
pub(crate) fn has_current_files(service: &Service, task: &model::Task, path: &str) -> bool {
    service.progress.data.paths.get(path).is_none_or(|found| found.relocated_at <= task.meta.created_at)
}

/// Returns the nodes that are known to have the path, unless none of them is in the swarm and meets the constraints.
pub fn known_presence<'a>(
    snapshot: &'a Snapshot,
    service: &'a Service,
    spec: &TaskSpec,
    path: &str,
) -> Option<&'a Arc<PathPresence>> {
    let recorded = |service: &'a Service| service.progress.data.paths.get(path)?.presence.as_ref();
    // No search precedes a stack copy, which shares the path with other services.
    let borrowed = || snapshot.services().filter(|other| !snapshot.is_of_stack_copy(other)).find_map(|s| recorded(s));
    let presence = recorded(service).or_else(|| snapshot.is_of_stack_copy(service).then(borrowed)?)?;
    let is_suitable = |node: &Arc<Node>| presence.includes(node) && spec.is_allowed_on(node);
    let exists = match presence.listed() {
        Some(nodes) => nodes.iter().filter_map(|id| snapshot.node(id)).any(is_suitable),
        None => snapshot.nodes().any(is_suitable),
    };
    exists.then_some(presence)
}

/// Returns the paths that a node must have for a task with this spec. The label `start-empty` gives up only data.
pub fn required_paths(snapshot: &Snapshot, service: &Service, spec: &TaskSpec) -> Vec<RequiredPath> {
    let is_given_up = |path: &str| {
        OnNodeLoss::from_labels(Some(&service.spec), None) == Some(OnNodeLoss::StartEmpty)
            && spec.data_binds().any(|own| own == path)
    };
    let paths = spec.bind_sources().filter(|path| !service.spec.mode.is_global() && !is_given_up(path));
    let required = |path: &str| {
        let presence = known_presence(snapshot, service, spec, path)?.clone();
        Some(RequiredPath { path: path.to_owned(), presence })
    };
    paths.collect::<BTreeSet<_>>().into_iter().filter_map(required).collect()
}

/// Returns the paths that keep the service on its node.
pub fn bound_paths(snapshot: &Snapshot, service: &Service) -> Vec<String> {
    BoundPath::all(snapshot, service, &service.spec.task).map(|bound| bound.path).collect()
}

impl BoundPath {
    pub(super) fn all<'a>(
        snapshot: &'a Snapshot,
        service: &'a Service,
        spec: &'a TaskSpec,
    ) -> impl Iterator<Item = BoundPath> {
        let waits = service.progress.data.is_compose
            && service.spec.mode.has_single_slot()
            && on_node_loss(snapshot, service) != OnNodeLoss::StartEmpty;
        local_paths(service, spec).filter(move |_| waits).filter_map(move |path| {
            let node = only_node(service, path)?;
            let is_allowed = match (snapshot.node(node), &spec.placement) {
                (_, None) => true,
                (Some(node), Some(placement)) => placement.is_met_by(node),
                (None, Some(placement)) => placement.constraints.is_empty(),
            };
            let hostname = node_name(snapshot, node).to_owned();
            is_allowed.then(|| BoundPath { path: path.to_owned(), node: node.clone(), hostname })
        })
    }

    /// Returns the status of a task that waits because the node is in this `state`.
    pub(crate) fn explain(&self, state: &str, remedy: &str) -> String {
        format!(
            "{self}, which {state}; {remedy}, or copy the files to another node and constrain the service to it, or \
             start without them: set the service label {}=start-empty",
            OnNodeLoss::LABEL
        )
    }
}

impl fmt::Display for BoundPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the data in {} is on node {}", self.path, self.hostname)
    }
}
