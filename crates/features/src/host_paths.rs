//! Learns which nodes have the sources of bind mounts, so that a node becomes usable without a deployment.
//!
//! The search for [existing data](crate::existing_data) stores the first [`PathPresence`]. From then on, the leader puts
//! the [`questions`] to the nodes that are not known to have a path, and commits what [`learn`] makes of their answers.
//! It only ever adds nodes. The driver is `control_drivers::host_paths`, and `control::volume_location::required_paths`
//! keeps tasks on those nodes.

#[cfg(test)]
mod tests;

use control::volume_location::known_presence;
use model::{DataFindings, FoundData, Node, NodeId, NodeState, PathContent, PathPresence, Service, TaskSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Snapshot;

/// Returns the paths about which to ask each node.
pub fn questions(snapshot: &Snapshot) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut all: BTreeMap<&NodeId, BTreeSet<&str>> = BTreeMap::new();
    let can_answer = |node: &&Arc<Node>| node.status.state == NodeState::Ready;
    for service in snapshot.services() {
        for (path, known) in watched(snapshot, service) {
            let is_open = |node: &&Arc<Node>| {
                known.is_none_or(|known| !known.includes(node)) && service.spec.task.is_allowed_on(node)
            };
            for node in snapshot.nodes().filter(is_open).filter(can_answer) {
                all.entry(&node.id).or_default().insert(path);
            }
        }
    }
    all.into_iter()
        .map(|(node, paths)| (node.clone(), paths.into_iter().map(str::to_owned).collect::<BTreeSet<_>>()))
        .collect()
}

/// Returns the service with the further nodes that have its paths, or `None` if the answers name none.
pub fn learn(snapshot: &Snapshot, service: &Service, findings: &BTreeMap<NodeId, DataFindings>) -> Option<Service> {
    let (spec, mut changed) = (&service.spec.task, None);
    for (path, known) in watched(snapshot, service) {
        let found = |node: &Node| findings.get(&node.id)?.paths.get(path).filter(|_| spec.is_allowed_on(node));
        let answered = || findings.keys().filter_map(|id| snapshot.node(id));
        let all = Vec::from_iter(answered().filter_map(|node| found(node)));
        let was_shared = service.progress.data.paths.get(path).is_some_and(|location| location.is_shared);
        let content = match known {
            Some(known) => known.content,
            // A task may have created an empty directory, and would then be confined to its node for nothing.
            None if all.iter().any(|one| one.has_data) => content(spec, path, &all, was_shared),
            None => continue,
        };
        let was_known = |node: &Node| known.is_some_and(|known| known.includes(node));
        let has_path = |node: &Node| found(node).is_some_and(|found| content.is_in(found));
        if !answered().any(|node| has_path(node) && !was_known(node)) {
            continue;
        }
        let nodes = Vec::from_iter(snapshot.nodes().map(AsRef::as_ref));
        let presence = PathPresence::new(content, &nodes, |node| was_known(node) || has_path(node));
        let data = &mut changed.get_or_insert_with(|| service.clone()).progress.data;
        let location = data.paths.entry(path.to_owned()).or_default();
        location.lacking.retain(|id| snapshot.node(id).is_some_and(|node| !presence.includes(node)));
        // A network file system stops being one node's when a second node mounts it.
        location.is_shared |= content.is_remote && presence.listed().is_none_or(|nodes| nodes.len() > 1);
        location.presence = Some(Arc::new(presence));
    }
    changed
}

/// Returns the paths that confine the service, and those that will once a node has files there.
fn watched<'a>(snapshot: &'a Snapshot, service: &'a Service) -> Vec<(&'a str, Option<&'a PathPresence>)> {
    let spec = &service.spec.task;
    let paths = spec.bind_sources().filter(|_| !service.spec.mode.is_global() && service.progress.one_off.is_none());
    let paths = paths.collect::<BTreeSet<_>>();
    let watch = |path: &'a str| {
        let known = known_presence(snapshot, service, spec, path).map(AsRef::as_ref);
        // A directory for sockets, such as `/run/php`, can be created again on any node.
        let has_lasting_files = is_read_only(spec, path) || spec.data_binds().any(|own| own == path);
        (known.is_some() || has_lasting_files).then_some((path, known))
    };
    paths.into_iter().filter_map(watch).collect()
}

/// Returns the content that a node needs at the path, based on the findings of the suitable nodes.
pub(crate) fn content(spec: &TaskSpec, path: &str, found: &[&FoundData], is_shared: bool) -> PathContent {
    let (has_files, is_read_only) = (found.iter().any(|one| one.has_data), is_read_only(spec, path));
    let is_remote = !is_read_only && found.iter().filter(|one| one.has_data == has_files).all(|one| one.is_shared);
    // An empty directory is no substitute for files that the service only reads, or for shared storage.
    PathContent { has_files: has_files && (is_read_only || is_shared || is_remote), is_remote }
}

fn is_read_only(spec: &TaskSpec, path: &str) -> bool {
    spec.mounts().iter().all(|mount| mount.source != path || mount.read_only)
}
