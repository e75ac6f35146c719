//! Decides which stale copies have writes that the current data lacks, when a move or a restore succeeds.
//!
//! The source of a move has none. The data that a restore or a revert replaces has some, and so has the source of any
//! move after the time to which the volume went back. `control::volume_location::observe` records a failover that needs
//! no operation.

use super::backup_choice::backup_name;
use super::staging::staging_name;
use control::volume_location::last_use;
use model::{
    NodeId, OperationKind, OperationTrigger, RestoreFrom, Staleness, Timestamp, Volume, VolumeName, VolumeOperation,
    WriteLoss,
};
use store::Snapshot;

/// Adds the facts about the stale copies to `after`, the record that the operation has made of `before`.
pub(super) fn record(
    snapshot: &Snapshot,
    before: &Volume,
    after: &mut Volume,
    operation: &VolumeOperation,
    now: Timestamp,
) {
    let Some(target) = &operation.target else { return };
    let (is_move, restored) = (operation.kind == OperationKind::Move, restored_time(before, operation, target));
    let loss = restored.map_or(WriteLoss::Failover, WriteLoss::Restore);
    let (stopped_at, standby_time) = (operation.stopped_at.unwrap_or(now), operation.details.standby_time);
    let left = operation.source.as_ref().map(|source| Staleness {
        // A node that is only cut off writes until its lease expires.
        used_until: if standby_time.is_some() { now } else { last_use(snapshot, source, stopped_at) },
        has_unique_writes: !is_move,
        loss: standby_time
            .map(WriteLoss::Standby)
            .or((!is_move && operation.trigger == OperationTrigger::NodeLoss).then_some(loss)),
    });
    let is_in_place = operation.source == operation.target;
    let displaced = if is_in_place { left } else { before.copy_on(target).and_then(|copy| copy.staleness) };
    set_replaced(after, target, &staging_name(operation, &before.id), displaced);
    for copy in after.copies.iter_mut().filter(|copy| Some(&copy.node) == operation.source.as_ref() && !is_in_place) {
        // The owner of foreign data can go on writing to it.
        copy.staleness = left.filter(|_| !is_move || !copy.is_foreign());
    }
    if !is_move {
        after.rewind_to(restored);
    }
}

/// Returns the time of the volume's earlier data that a restore brings back, if it does and that time is known.
fn restored_time(before: &Volume, operation: &VolumeOperation, target: &NodeId) -> Option<Timestamp> {
    let name = &before.id;
    backup_name(operation, name).filter(|stored| *stored == name)?;
    match &operation.details.restore_from {
        _ if operation.details.standby_time.is_some() => operation.details.standby_time,
        RestoreFrom::Backup => Some(operation.volumes.get(name)?.backup.as_ref()?.time),
        RestoreFrom::StaleCopies(copies) => {
            let chosen = before.unused_copies().find(|copy| copy.node == target && Some(copy.name) == copies.get(name));
            Some(chosen?.staleness?.used_until)
        }
        RestoreFrom::Empty | RestoreFrom::OtherVolumes(_) => None,
    }
}

/// Sets the facts of the replaced copy with this name on the node, if the record has one.
pub(super) fn set_replaced(volume: &mut Volume, node: &NodeId, name: &VolumeName, staleness: Option<Staleness>) {
    for copy in volume.replaced.iter_mut().filter(|copy| copy.node == *node && copy.name == *name) {
        copy.staleness = staleness;
    }
}
