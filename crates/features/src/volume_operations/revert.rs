//! Validates the request to continue from a stale copy, and creates its operation: a restore that transfers no data.

use super::staging::staging_name;
use super::start::{Started, create, new_operation, only_copy, relevant_copies, require_idle};
use control::volume_location::node_name;
use control::volume_moves::OperationError::{self, Conflict, Invalid, NotFound};
use control::volume_moves::group::{Group, current_copies, locate};
use control::volume_moves::{Targets, require_reachable};
use model::{
    NodeId, OperationKind, OperationOutcome, OperationPhase, RestoreFrom, Timestamp, Volume, VolumeName,
    VolumeOperation, VolumeOperationId,
};
use std::collections::BTreeMap;
use store::Snapshot;

/// Starts to make a stale copy of a volume and of its linked volumes the current one. The current copies become stale.
/// `node` and `copy`, the name in that node's engine, select among several stale copies.
///
/// An original is selected like a stale copy. If the record lists nothing on `node`, the operation looks there.
/// Naming the current copy accepts its data as it is, although its disk has gone back in time.
///
/// # Errors
/// Fails unless exactly one stale copy matches, if the volume is busy, or if the copy's node cannot run its services.
pub fn start_revert(
    snapshot: &Snapshot,
    name: &VolumeName,
    node: Option<&NodeId>,
    copy: Option<&VolumeName>,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    revert(snapshot, name, (node, copy), false, id, now)
}

/// Like [`start_revert`], for data that was deleted. A linked volume that was not deleted with it, or that was empty,
/// keeps its data if that is on the node, and otherwise starts empty there.
///
/// # Errors
/// Fails like [`start_revert`].
pub fn start_revert_to_deleted(
    snapshot: &Snapshot,
    name: &VolumeName,
    node: &NodeId,
    copy: &VolumeName,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    revert(snapshot, name, (Some(node), Some(copy)), true, id, now)
}

fn revert(
    snapshot: &Snapshot,
    name: &VolumeName,
    (node, copy): (Option<&NodeId>, Option<&VolumeName>),
    was_deleted: bool,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    let volume = locate(snapshot, name);
    let accepted = current_copies(&volume).find(|current| Some(&current.node) == node && copy == Some(name));
    let (target, copy) = match accepted {
        Some(current) => (current.node.clone(), name.clone()),
        None => select_copy(snapshot, &volume, node, copy)?,
    };
    let copies = relevant_copies(snapshot, &volume);
    let source = match current_copies(&volume).find(|current| current.node == target) {
        None if copies.is_empty() => None,
        None => Some(only_copy(snapshot, &volume, &copies, "give each service's volume its own name")?),
        in_place => in_place,
    };
    let source = source.map(|current| &current.node);
    let group = Group::of(snapshot, name, source)?;
    group.require_pinned()?;
    require_idle(snapshot, &group.volumes)?;
    let hostname = node_name(snapshot, &target);
    require_reachable(snapshot, &target, hostname)
        .map_err(|reason| Conflict(format!("cannot revert volume {name}: {reason}")))?;
    if source != Some(&target) {
        Targets::new(snapshot, &group, source, |_| true).validate(&target)?;
    }
    // The copies that one operation replaced have the same suffix.
    let suffix = copy.as_str().strip_prefix(name.as_str()).unwrap_or_default();
    let (mut stale, mut empty) = (BTreeMap::new(), BTreeMap::new());
    let mut operation = new_operation(id, OperationKind::Restore { at: None }, &group.volumes, now);
    let is_adoption = copy == *name && volume.copy_on(&target).is_none_or(model::VolumeCopy::is_original);
    for linked in &group.volumes {
        let record = locate(snapshot, linked);
        let is_anonymous = linked != name && record.anonymous.is_some();
        if accepted.is_some() {
            stale.insert(linked.clone(), linked.clone());
            continue;
        }
        if is_adoption && record.copy_on(&target).is_none() {
            // A node that has never run the service cannot have a volume with a generated name.
            empty.extend(is_anonymous.then(|| (linked.clone(), None)));
            stale.insert(linked.clone(), if is_anonymous { staging_name(&operation, linked) } else { linked.clone() });
            continue;
        }
        let same_time = if linked == name { Some(copy.clone()) } else { format!("{linked}{suffix}").parse().ok() };
        let exists = |found: &VolumeName| stale_nodes(&record, found).contains(&target);
        let starts_empty = was_deleted && source != Some(&target);
        let found =
            same_time.filter(|found| exists(found) || starts_empty || was_empty(snapshot, linked, found, &target));
        // The restore has left this volume out.
        if found.is_none() && (is_anonymous || was_deleted) && source == Some(&target) {
            operation.volumes.remove(linked);
            continue;
        }
        let found = found.ok_or_else(|| {
            Conflict(format!(
                "cannot revert volume {name}: the same tasks mount volume {linked}, which has no stale copy from the \
                 same time on node {hostname}; remove that mount first"
            ))
        })?;
        // The cleanup of an earlier operation would take the exchanged data for its own leftovers, and delete it.
        let is_cleaning =
            |o: &VolumeOperation| o.phase != OperationPhase::Finished && o.target.as_ref() == Some(&target);
        if found != *linked && snapshot.operations_of(linked).any(|other| is_cleaning(other)) {
            return Err(Conflict(format!(
                "cannot revert volume {name}: an earlier operation is still cleaning up on node {hostname}; try again \
                 when it has finished"
            )));
        }
        if !exists(&found) {
            empty.insert(linked.clone(), None);
        }
        stale.insert(linked.clone(), found);
    }
    operation.details.restore_from = RestoreFrom::StaleCopies(stale);
    operation.details.backup_names = empty;
    create(snapshot, VolumeOperation { source: source.cloned(), target: Some(target), ..operation }, now)
}

/// Returns true if the volume lacks the stale copy `copy` only because it was empty when a restore replaced its data.
fn was_empty(snapshot: &Snapshot, name: &VolumeName, copy: &VolumeName, node: &NodeId) -> bool {
    // The suffix of a replaced copy is the start of the operation's ID.
    let Some(suffix) = copy.as_str().strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('.')) else {
        return false;
    };
    let replaces = |o: &VolumeOperation| {
        o.outcome == Some(OperationOutcome::Succeeded)
            && o.details.restore_from == RestoreFrom::Backup
            && o.source.as_ref() == Some(node)
            && o.source == o.target
            && o.id.as_str().starts_with(suffix)
    };
    let removes = |o: &VolumeOperation| match &o.kind {
        OperationKind::Remove { copies, .. } => copies.iter().any(|(on, removed)| on == node && removed == copy),
        _ => false,
    };
    snapshot.operations_of(name).any(|o| replaces(o)) && !snapshot.operations_of(name).any(|o| removes(o))
}

/// Returns the node of each stale copy, and the copy's name in that node's engine.
fn stale_copies(volume: &Volume) -> impl Iterator<Item = (&NodeId, &VolumeName)> {
    let own = volume.copies.iter().filter(|own| own.services.is_empty()).map(|own| (&own.node, &volume.id));
    own.chain(volume.replaced.iter().map(|old| (&old.node, &old.name)))
}

/// Returns the nodes that have a stale copy of the volume under the name `copy`.
pub(super) fn stale_nodes(volume: &Volume, copy: &VolumeName) -> Vec<NodeId> {
    stale_copies(volume).filter(|(_, name)| *name == copy).map(|(node, _)| node.clone()).collect()
}

/// Returns the only stale copy that matches. It never guesses, because the copies have different data.
fn select_copy(
    snapshot: &Snapshot,
    volume: &Volume,
    node: Option<&NodeId>,
    copy: Option<&VolumeName>,
) -> Result<(NodeId, VolumeName), OperationError> {
    let name = &volume.id;
    let is_unlisted =
        |node: &&NodeId| volume.copy_on(node).is_none() && stale_copies(volume).all(|(on, _)| on != *node);
    if let Some(node) = node.filter(is_unlisted).filter(|_| copy.is_none_or(|copy| copy == name)) {
        return Ok((node.clone(), name.clone()));
    }
    let matches = stale_copies(volume)
        .filter(|(on, named)| node.is_none_or(|node| node == *on) && copy.is_none_or(|copy| copy == *named));
    match &matches.collect::<Vec<_>>()[..] {
        [(node, copy)] => Ok((NodeId::clone(node), VolumeName::clone(copy))),
        [] => {
            let named = copy.map(|copy| format!(" named {copy}")).unwrap_or_default();
            let place = node.map(|id| format!(" on node {}", node_name(snapshot, id))).unwrap_or_default();
            Err(NotFound(format!(
                "volume {name} has no stale copy{named}{place}; `swarmlite volume inspect {name}` lists the copies"
            )))
        }
        several => {
            let options = several.iter().map(|(id, copy)| format!("--node {} --copy {copy}", node_name(snapshot, id)));
            Err(Invalid(format!(
                "volume {name} has several unused copies; select one with {}",
                options.collect::<Vec<_>>().join(", or ")
            )))
        }
    }
}
