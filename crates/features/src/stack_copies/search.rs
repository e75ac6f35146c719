//! Searches the nodes for volumes that already have the names of a copy's new volumes. The swarm has no record of a
//! volume that no pinned task has used, and the copy would replace its data and later delete it.

use super::pass::{Pass, SearchScope, Step, is_connecting, shortened, store_copy};
use control::volume_location::node_name;
use control::volume_moves::require_reachable;
use model::{CopiedData, NodeId, StackCopy, Timestamp, VolumeName};
use std::collections::BTreeMap;
use store::{Snapshot, Transaction};

/// Returns `None` if no volume waits for a search.
pub(super) fn next_step(pass: &Pass<'_>) -> Option<Step> {
    let (snapshot, copy) = (pass.snapshot, pass.copy);
    let open = copy.volumes.iter().filter(|(_, volume)| !matches!(volume.data, CopiedData::Failed(_)));
    let volumes: Vec<VolumeName> =
        open.map(|(name, _)| name).filter(|name| copy.unchecked.contains(*name)).cloned().collect();
    if volumes.is_empty() {
        return None;
    }
    if is_connecting(snapshot) {
        return Some(pass.wait("the search for existing volumes waits for a node to connect", None));
    }
    let nodes = snapshot.nodes().map(|node| node.id.clone()).filter(|id| require_reachable(snapshot, id, "").is_ok());
    Some(Step::Search(SearchScope { nodes: nodes.collect(), volumes }))
}

/// Records the volumes that a [`Step::Search`] found on each node. Returns `None` if that changes nothing.
pub fn record_search(
    snapshot: &Snapshot,
    stack: &str,
    search: &SearchScope,
    results: &BTreeMap<NodeId, Result<Vec<VolumeName>, String>>,
    now: Timestamp,
) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    let old = cluster.stack_copies.get(stack)?;
    let mut copy = StackCopy { waiting: String::new(), ..old.clone() };
    let mut active = results.iter().filter(|(id, _)| snapshot.node(id).is_some_and(|node| node.is_schedulable()));
    if let Some((node, error)) = active.find_map(|(node, result)| Some((node, result.as_ref().err()?))) {
        let node = node_name(snapshot, node);
        copy.waiting = shortened(&format!("repair or pause node {node}, whose volumes cannot be listed: {error}"));
    } else {
        for name in search.volumes.iter().filter(|name| old.unchecked.contains(*name)) {
            let holder = results.iter().find(|(_, result)| result.as_ref().is_ok_and(|found| found.contains(name)));
            if let Some(((node, _), volume)) = holder.zip(copy.volumes.get_mut(name)) {
                volume.data = CopiedData::Failed(shortened(&format!(
                    "node {} has a volume of that name, which the copy did not create; use another name, or remove \
                     the volume there with `docker volume rm`",
                    node_name(snapshot, node)
                )));
            } else {
                copy.unchecked.remove(name);
            }
        }
    }
    (copy != *old).then(|| store_copy(cluster, stack, copy, now))
}
