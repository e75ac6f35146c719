//! Writes the results of volume operations to the stored records of volumes and of the swarm.
//!
//! A volume's record lists its copies, at most one per node, and the services that use each copy. A copy that lists no
//! services is stale. A replaced copy is earlier data that a node keeps under another volume name.

use super::staging::staging_name;
use super::staleness;
use control::eligibility::is_down;
use control::volume_location::{Evidence, new_copy, node_name, observe};
use control::volume_moves::group::{locate, users};
use model::{
    BackupStatus, CopyOrigin, FirstData, NodeId, OperationKind, ReplacedCopy, Timestamp, Volume, VolumeCopy,
    VolumeName, VolumeOperation,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::{Change, Check, Object, ObjectId, Snapshot, Transaction};

/// A placeholder service name. A copy lists it in [`VolumeCopy::services`] if the copy was restored before any service
/// used the volume. Without the placeholder, the copy would be stale, and the scheduler would not send a new service to
/// the restored data.
pub const RESTORED_WITHOUT_SERVICE: &str = "swarmlite-restore";
/// The maximum number of replaced copies in a record. Older ones stay on their nodes, but are no longer listed.
const REPLACED_MAX: usize = 64;

/// Returns the volume's record for modification. The record includes copies that are not stored yet, but are known from
/// the tasks that mount the volume.
pub(crate) fn read(snapshot: &Snapshot, name: &VolumeName) -> Volume {
    observe(snapshot, name, Evidence::Started)
}

/// Stores a record that was derived from [`read`]. A host path has none.
pub(crate) fn write(snapshot: &Snapshot, transaction: &mut Transaction, volume: Volume) {
    if volume.id.host_path().is_some() {
        return;
    }
    // Between the read and this write, a task could start and end on a node that the record does not list. This write
    // would then make the record newer than the task. `observe` ignores ended tasks that are older than the record, so
    // the copy on the task's node would never be recorded. To prevent this, require the unstarted tasks that could
    // create such a copy to stay unchanged.
    for task in snapshot.tasks_mounting(&volume.id).filter(|task| task.is_active() && !task.has_started()) {
        if volume.copy_of(&task.service_name).map(|copy| &copy.node) != task.node_id.as_ref() {
            require_unchanged(snapshot, transaction, (&task.id).into());
        }
    }
    if snapshot.volume(&volume.id).is_some() {
        transaction.update(volume);
    } else {
        transaction.create(volume);
    }
}

/// Updates the record if the node of a stale or forgotten copy has returned, possibly as a new node. No task would
/// update the record, because none runs on such a copy.
pub(super) fn follow_returned_nodes(snapshot: &Snapshot, stored: &Volume, now: Timestamp) -> Option<Transaction> {
    let is_lost = |copy: &VolumeCopy| copy.services.is_empty() && is_down(snapshot.node(&copy.node));
    if stored.forgotten.is_empty() && !stored.copies.iter().any(is_lost) {
        return None;
    }
    let volume = read(snapshot, &stored.id);
    let is_unchanged = volume.forgotten == stored.forgotten
        && volume.copies.iter().map(|copy| &copy.node).eq(stored.copies.iter().map(|copy| &copy.node));
    let mut transaction = (!is_unchanged).then(|| Transaction::new(now))?;
    write(snapshot, &mut transaction, volume);
    Some(transaction)
}

/// Removes the volume's record if it has no content and no other operation needs it. A failed restore of a mistyped name
/// would otherwise leave such a record.
pub(super) fn remove_if_empty(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    name: &VolumeName,
    ending: &VolumeOperation,
) {
    let Some(stored) = snapshot.volume(name) else { return };
    let is_empty = read(snapshot, name).copies.is_empty()
        && !stored.lists_data()
        && stored.forgotten.is_empty()
        && stored.backup.is_empty();
    if is_empty && !snapshot.operations_of(name).any(|other| other.id != ending.id && other.is_in_progress()) {
        transaction.remove(name, stored.meta.version);
    }
}

/// Makes the transaction fail if the object is created, changed or removed after the snapshot.
pub(super) fn require_unchanged(snapshot: &Snapshot, transaction: &mut Transaction, id: ObjectId) {
    transaction.check(match snapshot.get(&id) {
        Some(object) => Check::Unchanged { id, version: object.meta().version },
        None => Check::Absent { id },
    });
}

/// Invalidates uncommitted task assignments to these nodes by giving each node a new version. The scheduler's
/// transactions check the node's version, so an assignment computed before this transaction fails to commit.
pub(super) fn fence_nodes<'a>(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) {
    for node in nodes.into_iter().collect::<BTreeSet<_>>().into_iter().filter_map(|id| snapshot.node(id)) {
        transaction.update(node.as_ref().clone());
    }
}

/// Returns the volume's record after reassigning the services from the copy on `source` to the copy on `target`.
pub(super) fn relocated(
    snapshot: &Snapshot,
    name: &VolumeName,
    source: Option<&NodeId>,
    target: &NodeId,
    since: Timestamp,
) -> Volume {
    let mut volume = read(snapshot, name);
    let users = users(snapshot, &locate(snapshot, name), source);
    let mut services: BTreeSet<_> = users.iter().map(|user| user.service.spec.name.clone()).collect();
    for copy in &mut volume.copies {
        if Some(&copy.node) == source || copy.node == *target {
            services.append(&mut copy.services);
        }
    }
    if services.is_empty() {
        // A service finds its anonymous volume by its own name.
        let owner = volume.anonymous.as_ref().map(|mount| mount.service.clone());
        services.extend(owner.or_else(|| RESTORED_WITHOUT_SERVICE.parse().ok()));
    }
    if source.is_some_and(|source| source != target && volume.copy_on(source).is_some_and(VolumeCopy::is_foreign)) {
        volume.adopted_on = source.cloned();
    }
    let origin = volume.copy_on(target).map(|copy| copy.origin.clone()).unwrap_or_default();
    volume.copies.retain(|copy| copy.node != *target);
    volume.copies.push(VolumeCopy { origin, ..new_copy(snapshot, target, since, services) });
    volume.marks.remove(target);
    volume
}

/// Records that a move or a restore has made the target's copies the current ones. `replaced` has the volumes whose
/// previous data stays on the target under the name of their staging volume.
pub(super) fn record_arrival(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    operation: &VolumeOperation,
    replaced: &BTreeSet<VolumeName>,
    now: Timestamp,
) {
    let Some(target) = &operation.target else { return };
    for (name, progress) in &operation.volumes {
        let mut volume = relocated(snapshot, name, operation.source.as_ref(), target, operation.meta.created_at);
        // The previous content of a host directory stays in a directory too, so it is no stale copy.
        let has_replaced_data = replaced.contains(name) && progress.directory.is_none();
        exchange(snapshot, &mut volume, target, &staging_name(operation, name), has_replaced_data, now);
        note_parting(snapshot, &mut volume, now);
        staleness::record(snapshot, &read(snapshot, name), &mut volume, operation, now);
        let is_foreign = |backup| snapshot.cluster().is_some_and(|cluster| !cluster.has_in_history(backup));
        if progress.backup.as_ref().is_some_and(is_foreign) {
            volume.first_data = FirstData::Restored;
        }
        write(snapshot, transaction, volume);
    }
    if operation.source != operation.target {
        let services = control::volume_location::with_paths_on(snapshot, operation.volumes.keys(), Some(target), now);
        services.into_iter().for_each(|service| _ = transaction.update(service));
    }
}

/// Changes the cluster object, which the transaction may have changed already.
pub(super) fn change_cluster(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    change: impl FnOnce(&mut model::Cluster),
) {
    for earlier in &mut transaction.changes {
        if let Change::Put(Object::Cluster(cluster)) = earlier {
            return change(Arc::make_mut(cluster));
        }
    }
    let Some(mut cluster) = snapshot.cluster().map(|cluster| cluster.as_ref().clone()) else { return };
    change(&mut cluster);
    transaction.update(cluster);
}

/// Records the [marks](Volume::marks) that a successful backup has left on its source.
pub(super) fn record_marks(transaction: &mut Transaction, operation: &VolumeOperation) {
    let Some(source) = operation.source.as_ref().filter(|_| operation.target.is_none()) else { return };
    for change in &mut transaction.changes {
        if let Change::Put(Object::Volume(volume)) = change {
            Arc::make_mut(volume).raise_mark(source, operation.meta.created_at);
        }
    }
}

/// Changes the origin of the node's copy.
pub(super) fn set_origin(volume: &mut Volume, node: &NodeId, origin: &CopyOrigin) {
    volume.copies.iter_mut().filter(|copy| copy.node == *node).for_each(|copy| copy.origin.clone_from(origin));
}

/// Records that the node's copy and the volume `staging` have exchanged their data. `has_replaced_data` tells whether
/// `staging` still exists. A foreign volume stays foreign with its new data, because its owner still refers to it.
pub(super) fn exchange(
    snapshot: &Snapshot,
    volume: &mut Volume,
    node: &NodeId,
    staging: &VolumeName,
    has_replaced_data: bool,
    now: Timestamp,
) {
    let previous = volume.copy_on(node).map(|copy| copy.origin.clone()).unwrap_or_default();
    let staged = volume.replaced.extract_if(.., |copy| copy.node == *node && copy.name == *staging).next();
    // The facts about a stale copy follow its data.
    let own = volume.copies.iter_mut().find(|copy| copy.node == *node && copy.services.is_empty());
    let own = own.filter(|_| *staging != volume.id);
    let displaced =
        own.and_then(|own| std::mem::replace(&mut own.staleness, staged.as_ref().and_then(|c| c.staleness)));
    let is_released = *staging != volume.id && matches!(previous, CopyOrigin::Directory(_));
    match staged.filter(ReplacedCopy::is_foreign) {
        Some(copy) => set_origin(volume, node, &copy.origin),
        None if is_released => set_origin(volume, node, &CopyOrigin::Swarm),
        None => {}
    }
    if has_replaced_data || is_released {
        add_replaced(snapshot, volume, node, staging, previous, now);
        staleness::set_replaced(volume, node, staging, displaced);
    }
}

/// Records the time if this new record takes the services off foreign data.
fn note_parting(snapshot: &Snapshot, volume: &mut Volume, now: Timestamp) {
    let is_adopted = |volume: &Volume| volume.copies.iter().any(|copy| copy.is_foreign() && !copy.is_original());
    if is_adopted(volume) {
        volume.parted_at = None;
    } else if is_adopted(&read(snapshot, &volume.id)) {
        volume.parted_at = Some(now);
    }
}

/// Records a stale copy on the node, unless the node already has a copy. The operation that has failed there may have
/// exchanged the data of the node's copies, so none of them is known to be redundant anymore.
pub(super) fn add_stale(snapshot: &Snapshot, volume: &mut Volume, node: &NodeId, since: Timestamp) {
    if volume.copies.iter().all(|copy| copy.node != *node) {
        volume.copies.push(stale_copy(snapshot, node, since));
    }
    let own = volume.copies.iter_mut().map(|copy| (&copy.node, &mut copy.staleness));
    for (on, staleness) in own.chain(volume.replaced.iter_mut().map(|copy| (&copy.node, &mut copy.staleness))) {
        staleness.take_if(|staleness| on == node && !staleness.has_unique_writes);
    }
}

fn stale_copy(snapshot: &Snapshot, node: &NodeId, since: Timestamp) -> VolumeCopy {
    new_copy(snapshot, node, since, BTreeSet::new())
}

/// Records that the node keeps data of the volume under another name.
pub(super) fn add_replaced(
    snapshot: &Snapshot,
    volume: &mut Volume,
    node: &NodeId,
    name: &VolumeName,
    origin: CopyOrigin,
    now: Timestamp,
) {
    if volume.replaced.iter().any(|copy| copy.node == *node && copy.name == *name) {
        return;
    }
    let hostname = node_name(snapshot, node).to_owned();
    volume.replaced.push(ReplacedCopy {
        node: node.clone(),
        hostname,
        name: name.clone(),
        replaced_at: now,
        origin,
        staleness: None,
    });
    if volume.replaced.len() > REPLACED_MAX {
        volume.replaced.remove(volume.replaced.iter().position(|copy| !copy.is_foreign()).unwrap_or(0));
    }
}

/// Calls `change` on the backup status of each volume that the operation backs up, along with the volume's name. For a
/// backup of the swarm's state or a check of the repository, calls `change` once, with `None` as the name.
pub(super) fn change_backup_status(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    operation: &VolumeOperation,
    change: impl Fn(Option<&VolumeName>, &mut BackupStatus),
) {
    match &operation.kind {
        OperationKind::Backup(_) => {
            for name in operation.volumes.keys() {
                change_status(snapshot, transaction, name, |status| change(Some(name), status));
            }
        }
        OperationKind::StateBackup => change_cluster(snapshot, transaction, |own| change(None, &mut own.state_backup)),
        OperationKind::RepositoryCheck { .. } => {
            change_cluster(snapshot, transaction, |own| change(None, &mut own.repository_check));
        }
        _ => {}
    }
}

/// Changes the backup status of a volume or a host path.
pub(super) fn change_status(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    name: &VolumeName,
    change: impl FnOnce(&mut BackupStatus),
) {
    if name.host_path().is_some() {
        return change_cluster(snapshot, transaction, |own| change(own.backups.paths.entry(name.clone()).or_default()));
    }
    let mut volume = read(snapshot, name);
    let is_first = volume.backup.last_success.is_none() && volume.first_data == FirstData::Unknown;
    change(&mut volume.backup);
    if is_first && volume.backup.last_success.is_some() {
        volume.first_data = FirstData::New;
    }
    write(snapshot, transaction, volume);
}
