//! Keeps operations from replacing or deleting data that the swarm did not create.
//!
//! A record can lack such data, or list it as the swarm's own: releases up to 0.4.0 never searched, and a node
//! can join later. An operation first asks its nodes, and stores the corrections. Its phase then starts again.

use super::records;
use crate::volume_origin::is_foreign;
use control::volume_location::node_name;
use control::volume_moves::group::Group;
use control::volume_moves::{choose_target, project_group};
use model::{
    CopyOrigin, FoundData, NodeId, OperationKind, OperationTrigger, RestoreFrom, Timestamp, VolumeCopy, VolumeName,
    VolumeOperation,
};
use std::collections::{BTreeMap, BTreeSet};
use store::{Snapshot, Transaction};

/// The volumes that exist on a node, among those that it was asked about.
pub type Found = BTreeMap<VolumeName, FoundData>;

/// The real origins of copies that the records lack or misstate.
pub type Corrections = BTreeMap<VolumeName, BTreeMap<NodeId, CopyOrigin>>;

/// Returns the volumes to look for on each node before a move, restore or removal.
pub fn questions(snapshot: &Snapshot, operation: &VolumeOperation) -> BTreeMap<NodeId, BTreeSet<VolumeName>> {
    let own = || operation.volumes.keys().filter(|name| name.host_path().is_none()).cloned().collect::<BTreeSet<_>>();
    if let OperationKind::Remove { copies, .. } = &operation.kind {
        return copies.iter().map(|(node, _)| (node.clone(), own())).collect::<BTreeMap<_, _>>();
    }
    let source = operation.source.iter().filter(|_| operation.kind == OperationKind::Move);
    let target = operation.target.iter().map(|node| (node.clone(), &own() | &companions(snapshot, operation)));
    source.map(|node| (node.clone(), own())).chain(target).collect()
}

/// Returns the volumes of a Compose project that a drain should take to the same node.
fn companions(snapshot: &Snapshot, operation: &VolumeOperation) -> BTreeSet<VolumeName> {
    let source = operation.source.as_ref().filter(|_| operation.trigger == OperationTrigger::Drain);
    let group = || Group::of_operation(snapshot, operation).unwrap_or_default();
    source.map(|source| project_group(snapshot, &group(), source).volumes).unwrap_or_default()
}

/// Returns the origin to store for the volume's copy on the node, if the record is wrong and can be corrected.
pub fn correction(snapshot: &Snapshot, name: &VolumeName, node: &NodeId, found: &Found) -> Option<CopyOrigin> {
    let volume = records::read(snapshot, name);
    let (recorded, real) = (volume.copy_on(node), real_origin(snapshot, name, node, found));
    let is_wrong = real != recorded.map(|copy| copy.origin.clone()).unwrap_or_default();
    is_wrong.then_some(real)
}

fn real_origin(snapshot: &Snapshot, name: &VolumeName, node: &NodeId, found: &Found) -> CopyOrigin {
    let (volume, found) = (records::read(snapshot, name), found.get(name));
    let recorded = volume.copy_on(node);
    if let Some(copy) = recorded.filter(|copy| copy.is_foreign()) {
        let is_deleted = copy.is_original() && copy.origin == CopyOrigin::Volume && found.is_none();
        return if is_deleted { CopyOrigin::Swarm } else { copy.origin.clone() };
    }
    let has_replaced = volume.replaced.iter().any(|copy| copy.node == *node);
    // An operation can lose nothing in an empty volume, or in one on shared storage.
    match found.filter(|found| (found.has_data || has_replaced) && !found.is_shared) {
        Some(found) if is_foreign(snapshot, &volume, node, found) => CopyOrigin::Volume,
        _ => CopyOrigin::Swarm,
    }
}

/// Stores the corrections. A removal no longer deletes the copies that have turned out to be foreign.
pub(super) fn record(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    corrections: &Corrections,
    now: Timestamp,
) -> Transaction {
    let (mut transaction, mut operation) = (Transaction::new(now), operation.clone());
    for (name, origins) in corrections {
        let mut volume = records::read(snapshot, name);
        for (node, origin) in origins {
            records::add_stale(snapshot, &mut volume, node, operation.meta.created_at);
            records::set_origin(&mut volume, node, origin);
            if *origin == CopyOrigin::Swarm {
                continue;
            }
            // The labels stay with the name, so an earlier release may have put the foreign data into any of these.
            let renamed = volume.replaced.iter_mut().filter(|copy| copy.node == *node && !copy.is_foreign());
            renamed.for_each(|copy| copy.origin = CopyOrigin::Volume);
            if let OperationKind::Remove { copies, .. } = &mut operation.kind {
                copies.retain(|(on, _)| on != node);
            }
        }
        records::write(snapshot, &mut transaction, volume);
    }
    transaction.update(operation);
    transaction
}

/// Checks that a move or restore may use its target, on which `found` exists.
///
/// # Errors
///
/// Fails if the operation would replace foreign data that the user has not named, or that a container writes to.
pub fn check_target(snapshot: &Snapshot, operation: &VolumeOperation, found: &Found) -> Result<(), String> {
    let Some(target) = &operation.target else { return Ok(()) };
    let (host, is_return) = (node_name(snapshot, target), operation.details.undoes.is_some());
    let is_revert = matches!(operation.details.restore_from, RestoreFrom::StaleCopies(_));
    for name in operation.volumes.keys() {
        let (volume, origin) = (records::read(snapshot, name), real_origin(snapshot, name, target, found));
        if origin == CopyOrigin::Swarm {
            continue;
        }
        let is_current = volume.copy_on(target).is_some_and(|copy| !copy.services.is_empty());
        let was_adopted = volume.adopted_on.as_ref() == Some(target);
        // The label that asks for a standby is the user's choice.
        let is_chosen = matches!(operation.trigger, OperationTrigger::User | OperationTrigger::Standby)
            || operation.details.standby_time.is_some();
        let is_named = is_chosen && (is_current || was_adopted || is_revert);
        if !is_named && !is_return {
            return Err(refusal(name, host, &origin, was_adopted));
        }
        if let Some(writer) = found.get(name).and_then(|data| data.writers.first()) {
            return Err(format!(
                "container {} on node {host} writes to volume {name}; run `{}` there, and try again",
                writer.name,
                writer.stop_command()
            ));
        }
    }
    let has_original = |name: &VolumeName| is_original(snapshot, name, target);
    if let Some(name) = companions(snapshot, operation).into_iter().find(has_original)
        && let (Some(source), Ok(group)) = (&operation.source, Group::of_operation(snapshot, operation))
        && choose_target(snapshot, &group, source, &[]).is_ok_and(|better| better != *target)
    {
        return Err(format!(
            "node {host} cannot take volume {name} of the same project, because it has data of that name that the \
             swarm did not create; the drain tries another node"
        ));
    }
    Ok(())
}

/// Fails if the swarm, and not the user, has chosen to take the group back to its adopted original.
pub(super) fn check_choice(snapshot: &Snapshot, group: &Group<'_>, target: &NodeId) -> Result<(), String> {
    for volume in group.volumes.iter().filter_map(|name| snapshot.volume(name)) {
        let original = volume.copy_on(target).filter(|copy| copy.is_original());
        if let Some(copy) = original.filter(|_| volume.adopted_on.as_ref() == Some(target)) {
            return Err(refusal(&volume.id, node_name(snapshot, target), &copy.origin, true));
        }
    }
    Ok(())
}

/// Returns true if the volume's record lists an original under the volume's name on the node.
pub(super) fn is_original(snapshot: &Snapshot, name: &VolumeName, node: &NodeId) -> bool {
    snapshot.volume(name).and_then(|volume| volume.copy_on(node)).is_some_and(VolumeCopy::is_original)
}

fn refusal(name: &VolumeName, host: &str, origin: &CopyOrigin, was_adopted: bool) -> String {
    let place = if let CopyOrigin::Directory(path) = origin { format!(" in {path}") } else { String::new() };
    if was_adopted {
        return format!(
            "node {host} has the original data of volume {name}{place}, so it receives the volume only if you name it, \
             as in `swarmlite volume move {name} {host}` or `swarmlite volume restore --node {host} {name}`; the \
             original is kept"
        );
    }
    format!(
        "node {host} already has a volume {name} with data{place} that the swarm did not create; use another node, or \
         switch the services to that data with `swarmlite volume revert --node {host} {name}`, which keeps both copies"
    )
}
