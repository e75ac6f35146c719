//! Keeps the data of a Compose project together when its volumes leave a node.

use super::group::{Group, locate};
use super::target::Targets;
use crate::volume_location::{VolumeLocator, bound_paths, node_name, project_node};
use model::{NodeId, Service};
use std::collections::BTreeSet;
use store::Snapshot;

/// Returns the volumes on `source` of the Compose project that uses the group, with their services. The result is empty
/// if no such project uses the group.
pub fn project_group<'a>(snapshot: &'a Snapshot, group: &Group<'_>, source: &NodeId) -> Group<'a> {
    let mut project = Group::default();
    let Some(member) = group.services.iter().find(|service| is_member(service)) else { return project };
    for service in VolumeLocator::new(snapshot).project(member) {
        for mount in service.local_mounts(1) {
            if !project.volumes.contains(&mount.name)
                && locate(snapshot, &mount.name).copy_of(&service.spec.name).is_some_and(|copy| copy.node == *source)
                && let Ok(linked) = Group::of(snapshot, &mount.name, Some(source))
            {
                project.absorb(linked);
            }
        }
    }
    project
}

/// Returns the node to which the group's Compose project goes. All its groups on `source` get the same answer.
pub(super) fn destination(
    snapshot: &Snapshot,
    group: &Group<'_>,
    source: &NodeId,
    avoid: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let member = group.services.iter().find(|service| is_member(service))?;
    let project = project_group(snapshot, group, source);
    let operations = project.volumes.iter().flat_map(|name| snapshot.operations_of(name));
    let mut leaving = operations.filter(|o| o.is_in_progress() && o.target != o.source);
    let gathering = leaving.find_map(|operation| operation.target.clone()).or_else(|| project_node(snapshot, member));
    let targets = Targets::new(snapshot, &project, Some(source), |_| true);
    targets.choose_preferring(gathering.as_ref(), avoid).ok().or(gathering)
}

/// Fails if a move would separate the volumes from a directory on `source` that one of their services requires.
pub fn require_no_bound_paths(snapshot: &Snapshot, group: &Group<'_>, source: &NodeId) -> Result<(), String> {
    for service in &group.services {
        let is_there =
            |path: &String| service.progress.data.paths.get(path).is_some_and(|p| p.with_data.contains(source));
        if let Some(path) = bound_paths(snapshot, service).into_iter().find(is_there) {
            return Err(format!(
                "service {} also keeps data in the host path {path} on node {}, which a move does not copy; copy the \
                 files to another node and constrain the service to it, or put them into a named volume",
                service.spec.name,
                node_name(snapshot, source)
            ));
        }
    }
    Ok(())
}

fn is_member(service: &Service) -> bool {
    service.progress.data.is_compose && service.spec.mode.has_single_slot()
}
