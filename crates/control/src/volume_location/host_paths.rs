//! Locates the data in writable bind mounts.
//!
//! A single replica of a Compose service is *bound* to the node of such a path, as it is pinned by a volume. Unlike a
//! volume, the path cannot be moved, so a constraint that excludes the node releases the service.

use super::hold::node_name;
use super::observe::on_node_loss;
use model::{NodeId, OnNodeLoss, Service, TaskSpec};
use std::fmt;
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
