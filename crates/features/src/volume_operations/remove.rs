//! Validates the removal of a volume's copies, and takes deleted copies out of its record.
//!
//! A volume can have a copy on several nodes. A copy is current if it holds a service's latest data, and stale
//! otherwise. Forgetting a copy removes it from the record but leaves its data on the node. The record
//! remembers the copy, which becomes a stale copy again if its node returns.

use super::records;
use super::start::{Started, new_operation, require_idle};
use control::volume_location::{host, node_name};
use control::volume_moves::OperationError::{self, Conflict, NotFound};
use control::volume_moves::group::{current_copies, users};
use control::volume_moves::require_reachable;
use model::{
    BackupStatus, CopyOrigin, NodeId, OperationKind, ReplacedCopy, Staleness, Timestamp, Volume, VolumeCopy,
    VolumeName, VolumeOperationId, limits,
};
use std::collections::BTreeSet;
use store::{Check, Snapshot, Transaction};

/// The copies that a removal deletes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removal {
    /// Whether to keep the current copies.
    pub stale_only: bool,
    /// If set, only the copies on this node are deleted.
    pub node: Option<NodeId>,
    /// Whether to forget the copies on nodes that cannot be reached, and leave their data there. Also allows
    /// deleting stale copies that may be the volume's only data.
    pub force: bool,
    /// Whether the user has named the data that the swarm did not create: the current copies, or all those on `node`.
    pub includes_foreign: bool,
}

/// Starts to delete copies of a volume. Copies on removed nodes are forgotten instead of deleted.
///
/// `name` can also be the name of a replaced copy, which selects only that copy.
///
/// # Errors
/// Fails if no copy matches, if the volume is busy, if a current copy is selected while a service uses the volume, or
/// if the removal is not forced and a node cannot be reached or no current copy would remain.
pub fn start_remove(
    snapshot: &Snapshot,
    name: &VolumeName,
    removal: Removal,
    id: VolumeOperationId,
    now: Timestamp,
) -> Result<Started, OperationError> {
    let Removal { stale_only, node, force, includes_foreign } = removal;
    let lists = |volume: &Volume| volume.replaced.iter().any(|copy| copy.name == *name);
    let owner = snapshot.volume(name).is_none().then(|| snapshot.volumes().find(|volume| lists(volume))).flatten();
    let (name, only) = owner.map_or((name, None), |volume| (&volume.id, Some(name)));
    let volume = records::read(snapshot, name);
    if volume.is_forgotten() || volume.copies.is_empty() && snapshot.volume(name).is_none() {
        return Err(NotFound(format!("volume {name} not found; `swarmlite volume ls` lists the volumes")));
    }
    let names = BTreeSet::from([name.clone()]);
    require_idle(snapshot, &names)?;
    let is_selected = |id: &NodeId| node.as_ref().is_none_or(|node| node == id);
    let may_delete = |origin: &CopyOrigin, is_current: bool| match origin {
        CopyOrigin::Swarm => !stale_only || !is_current,
        CopyOrigin::Volume => !stale_only && includes_foreign && (is_current || node.is_some() || only.is_some()),
        // Only the volume that binds the directory is removed.
        CopyOrigin::Directory(_) => !stale_only,
    };
    let is_deleted = |c: &&VolumeCopy| is_selected(&c.node) && may_delete(&c.origin, !c.services.is_empty());
    let own = || volume.copies.iter().chain(volume.only_separate()).filter(|_| only.is_none()).filter(is_deleted);
    let replaced = volume.replaced.iter().filter(|copy| only.is_none_or(|only| copy.name == *only));
    let replaced = replaced.filter(|copy| is_selected(&copy.node) && may_delete(&copy.origin, false));
    let selected: Vec<(NodeId, VolumeName)> = own()
        .map(|c| (c.node.clone(), name.clone()))
        .chain(replaced.map(|c| (c.node.clone(), c.name.clone())))
        .collect();
    let is_partial = stale_only || node.is_some() || only.is_some();
    if selected.is_empty() && is_partial {
        let kind = if stale_only { "stale copy" } else { "copy" };
        let place = node.as_ref().map(|id| format!(" on node {}", node_name(snapshot, id))).unwrap_or_default();
        return Err(NotFound(format!(
            "volume {name} has no {kind}{place}; `swarmlite volume inspect {name}` lists the copies"
        )));
    }
    let mut transaction = Transaction::new(now);
    // A replica's separate copy can go while the service runs elsewhere. No task may have it, as for a stale copy.
    let is_replicas = |copy: &VolumeCopy| node.is_some() && volume.copy_on(&copy.node).is_none();
    let includes_current = own().any(|copy| !copy.services.is_empty() && !is_replicas(copy));
    if includes_current {
        let mut users =
            volume.copies.iter().chain(&volume.separate).flat_map(|copy| users(snapshot, &volume, Some(&copy.node)));
        if let Some(user) = users.next() {
            return Err(Conflict(format!(
                "volume {name} is in use by service {}; remove the service or its mount first, or remove only the \
                 stale copies with --stale",
                user.service.spec.name
            )));
        }
        transaction.check(Check::Unreferenced { id: name.into() });
    }
    // A request for all copies, or for a current one, is the explicit choice to delete the volume's data.
    let requires_current = !force && is_partial && own().all(|copy| copy.services.is_empty());
    if requires_current && selected.iter().any(|(node, _)| snapshot.node(node).is_some()) {
        require_current_copy(snapshot, &volume)?;
    }
    let (mut copies, mut forgotten) = (Vec::new(), Vec::new());
    for copy in selected {
        let hostname = node_name(snapshot, &copy.0);
        match require_reachable(snapshot, &copy.0, hostname) {
            Ok(()) => {
                let mut tasks = snapshot.tasks_mounting(&copy.1).filter(|t| t.node_id.as_ref() == Some(&copy.0));
                if let Some(task) = tasks.find(|task| !task.status.state.is_terminal()) {
                    return Err(Conflict(format!(
                        "volume {name} is in use by task {} on node {hostname}; try again when the task has stopped",
                        task.name()
                    )));
                }
                copies.push(copy);
            }
            Err(_) if force || snapshot.node(&copy.0).is_none() => forgotten.push(copy),
            Err(reason) => {
                return Err(Conflict(format!(
                    "cannot remove volume {name}: {reason}, or use --force to forget that copy without deleting it"
                )));
            }
        }
    }
    records::fence_nodes(snapshot, &mut transaction, copies.iter().map(|(node, _)| node));
    let mut kept = without(snapshot, &mut transaction, name, &forgotten);
    let left_behind = volume.copies.iter().filter(|copy| forgotten.contains(&(copy.node.clone(), name.clone())));
    kept.forgotten.extend(left_behind.map(|copy| {
        // The user has given up the lost writes, so the node's return must not report them again.
        let staleness = copy.staleness.map(|staleness| Staleness { loss: None, ..staleness });
        VolumeCopy { services: BTreeSet::new(), staleness, ..copy.clone() }
    }));
    kept.forgotten.drain(..kept.forgotten.len().saturating_sub(limits::VOLUME_HISTORY_MAX));
    records::write(snapshot, &mut transaction, kept);
    let requires_current = requires_current && !copies.is_empty();
    let mut operation = new_operation(id, OperationKind::Remove { copies, includes_current }, &names, now);
    operation.details.requires_current = requires_current;
    transaction.create(operation.clone());
    Ok(Started { operation, transaction })
}

/// Fails unless a node that is up has a current copy. The stale copies may otherwise be the volume's only data.
fn require_current_copy(snapshot: &Snapshot, volume: &Volume) -> Result<(), OperationError> {
    let is_up =
        |copy: &VolumeCopy| snapshot.node(&copy.node).is_some_and(|n| n.status.state == model::NodeState::Ready);
    if current_copies(volume).any(is_up) {
        return Ok(());
    }
    let cause = match current_copies(volume).last() {
        None => "it has no current copy".to_owned(),
        Some(copy) if snapshot.node(&copy.node).is_none() => {
            format!("its current copy is on node {}, which was removed", host(copy))
        }
        Some(copy) => format!("its current copy is on node {}, which is not ready", host(copy)),
    };
    Err(Conflict(format!(
        "the stale copies of volume {0} may be its only remaining data, because {cause}; to continue from a stale \
         copy, run `swarmlite volume revert {0}`, or add --force to delete them",
        volume.id
    )))
}

/// Records the end of a removal. If only originals remain, the swarm forgets them, and a later deployment finds them
/// as it did the first time.
pub(super) fn finish(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    name: &VolumeName,
    deleted: &[(NodeId, VolumeName)],
) {
    let (rest, mut gone) = (without(snapshot, &mut Transaction::new(transaction.at), name, deleted), deleted.to_vec());
    if rest.separate.is_empty()
        && rest.copies.iter().all(VolumeCopy::is_original)
        && rest.replaced.iter().all(ReplacedCopy::is_foreign)
    {
        gone.extend(rest.copies.into_iter().map(|copy| (copy.node, name.clone())));
        gone.extend(rest.replaced.into_iter().map(|copy| (copy.node, copy.name)));
    }
    commit(snapshot, transaction, name, &gone);
}

/// Takes the deleted copies out of the record, and removes the record if no copy is left.
pub(crate) fn commit(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    name: &VolumeName,
    deleted: &[(NodeId, VolumeName)],
) {
    let volume = without(snapshot, transaction, name, deleted);
    if volume.lists_data() {
        records::write(snapshot, transaction, volume);
    } else if volume.is_forgotten() {
        records::write(snapshot, transaction, Volume { backup: BackupStatus::default(), ..volume });
    } else if snapshot.volume(name).is_some() {
        transaction.remove(name, volume.meta.version);
    }
}

/// Returns the record without the copies in `gone`. If a service loses its current copy, this also deletes the
/// service's finished tasks that mounted the volume. Otherwise `records::read` would infer the copy from those tasks
/// and add it to the record again.
fn without(
    snapshot: &Snapshot,
    transaction: &mut Transaction,
    name: &VolumeName,
    gone: &[(NodeId, VolumeName)],
) -> Volume {
    let is_gone = |node: &NodeId, name: &VolumeName| gone.iter().any(|copy| copy.0 == *node && copy.1 == *name);
    let mut volume = records::read(snapshot, name);
    let lost_copy = |service| volume.copy_of(service).is_some_and(|copy| is_gone(&copy.node, name));
    for task in snapshot.tasks_mounting(name) {
        if !task.should_run() && task.status.state.is_terminal() && lost_copy(&task.service_name) {
            transaction.remove(&task.id, task.meta.version);
        }
    }
    volume.copies.retain(|copy| !is_gone(&copy.node, name));
    volume.separate.retain(|copy| !is_gone(&copy.node, name));
    volume.marks.retain(|node, _| !is_gone(node, name));
    volume.replaced.retain(|copy| !is_gone(&copy.node, &copy.name));
    volume.adopted_on.take_if(|node| is_gone(node, name));
    volume
}
