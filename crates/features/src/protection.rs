//! Decides what each node protects from the other programs on its host, and ends the record of a volume that a user has
//! deleted through Docker's API.
//!
//! `control_drivers::protection` sends the lists. On the node, `agent::keepers` protects the volumes from pruning, and
//! `agent::takeover` keeps Compose from starting a second instance of a service.

use crate::volume_operations::remove;
use model::{CopyOrigin, NodeId, Protection, Timestamp, Volume, VolumeName, limits};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use store::{Check, ObjectId, Snapshot, Transaction};

/// Returns the protection of each node that needs any.
pub fn of_nodes(snapshot: &Snapshot) -> BTreeMap<NodeId, Protection> {
    let mut all: BTreeMap<NodeId, Protection> = BTreeMap::new();
    // Beyond the limit, the volumes that were removed from their services longest ago are left out.
    let mut volumes = Vec::from_iter(snapshot.volumes());
    volumes.sort_by_key(|volume| {
        (snapshot.services_referencing(&ObjectId::from(&volume.id)).next().is_none(), Reverse(volume.meta.version))
    });
    for (node, name) in volumes.into_iter().flat_map(|volume| engine_volumes(volume)) {
        let own = &mut all.entry(node.clone()).or_default().volumes;
        own.extend((own.len() < limits::PROTECTED_VOLUMES_MAX).then(|| name.clone()));
    }
    for standby in snapshot.standbys() {
        all.entry(standby.node.clone()).or_default().volumes.extend(standby.all_names().map(|(_, staging)| staging));
        all.entry(standby.source.clone())
            .or_default()
            .captures
            .extend((!standby.is_closed).then(|| standby.id.clone()));
    }
    for service in snapshot.services().filter(|service| service.progress.stop.is_none() && !service.shares_data()) {
        if let Some(node) = &service.progress.data.project_node {
            all.entry(node.clone()).or_default().compose_services.insert(service.spec.name.clone());
        }
    }
    all
}

/// Returns the node and the name of each copy. A directory is omitted, because it outlasts the volume that binds it.
fn engine_volumes(volume: &Volume) -> impl Iterator<Item = (&NodeId, &VolumeName)> {
    let own = volume.copies.iter().chain(volume.only_separate()).map(|copy| (&copy.node, &volume.id, &copy.origin));
    let all = own.chain(volume.replaced.iter().map(|copy| (&copy.node, &copy.name, &copy.origin)));
    all.filter(|(.., origin)| !matches!(origin, CopyOrigin::Directory(_))).map(|(node, name, _)| (node, name))
}

/// Takes the copy that a user has deleted on the node out of its record. Returns `None` if the record lacks it, or if
/// a task or an operation may be creating it again.
pub fn forget_deleted(snapshot: &Snapshot, node: &NodeId, name: &VolumeName, now: Timestamp) -> Option<Transaction> {
    let volume = snapshot.volumes().find(|volume| engine_volumes(volume).any(|copy| copy == (node, name)))?;
    let is_busy = snapshot.operations_of(&volume.id).any(|operation| !operation.has_result())
        || snapshot.tasks_mounting(name).any(|task| task.node_id.as_ref() == Some(node) && task.holds_resources());
    let mut transaction = (!is_busy).then(|| Transaction::new(now))?;
    for task in snapshot.tasks_mounting(name).filter(|task| task.is_active()) {
        transaction.check(Check::Unchanged { id: ObjectId::from(&task.id), version: task.meta.version });
    }
    remove::commit(snapshot, &mut transaction, &volume.id, &[(node.clone(), name.clone())]);
    Some(transaction)
}
