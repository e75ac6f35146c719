//! Decides what the swarm keeps with the data of a deleted volume, and how that data comes back.
//!
//! Retired data first becomes a stale copy. If it was in use when it was deleted, a revert then makes it current, so
//! the data that has taken its place is kept too. Each step can be repeated.

use super::records;
use super::start::require_idle;

use control::volume_moves::OperationError::{self, Conflict};
use control::volume_moves::group::{Group, current_copies};
use model::{CopyOrigin, NodeId, RemovalFacts, RetiredVolume, Staleness, Timestamp, Volume, VolumeName};
use std::collections::BTreeSet;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// Linked volumes that were deleted within this time of each other have data from one moment.
const SAME_REMOVAL: Duration = Duration::from_mins(10);

/// Retired data, and the stale copy that it becomes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undeletion<'a> {
    /// The data.
    pub retired: &'a RetiredVolume,
    /// The volume that gets it.
    pub volume: VolumeName,
    /// The name of the stale copy.
    pub copy: VolumeName,
}

/// Returns the facts to keep with the copy of `volume` that has this name on the node.
pub fn removal_facts(snapshot: &Snapshot, volume: &VolumeName, node: &NodeId, name: &VolumeName) -> RemovalFacts {
    let record = snapshot.volume(volume);
    let is_unused = |record: &Volume| record.unused_copies().any(|copy| copy.node == node && copy.name == name);
    RemovalFacts {
        was_unused: record.is_some_and(|record| is_unused(record)),
        is_scratch: snapshot.cluster().is_some_and(|cluster| {
            cluster.stack_copies.values().any(|copy| copy.is_drill && copy.volumes.contains_key(volume))
        }),
        anonymous: record.and_then(|record| record.anonymous.clone()),
    }
}

/// Returns the volume to which the data belongs now. A service that was deployed again has another anonymous volume.
fn owner(snapshot: &Snapshot, retired: &RetiredVolume) -> VolumeName {
    let successor = retired.facts.anonymous.as_ref().and_then(|mount| {
        snapshot.service_named(&mount.service)?.kept_volumes().find(|(path, _)| **path == mount.path)
    });
    successor.map_or(&retired.volume, |(_, name)| name).clone()
}

/// Returns `chosen` first, and then the data of its linked volumes among all that its node has retired.
pub fn plan<'a>(snapshot: &Snapshot, chosen: &'a RetiredVolume, all: &'a [RetiredVolume]) -> Vec<Undeletion<'a>> {
    let step = |retired: &'a RetiredVolume, volume| Undeletion { retired, copy: chosen.name_for(&volume), volume };
    let volume = owner(snapshot, chosen);
    let source = snapshot.volume(&volume).and_then(|record| current_copies(record).last()).map(|copy| &copy.node);
    let group = Group::of(snapshot, &volume, source).ok().filter(|_| !chosen.facts.was_unused);
    let distance = |other: &RetiredVolume| {
        other.retired_at.since(chosen.retired_at).max(chosen.retired_at.since(other.retired_at))
    };
    let linked = group.into_iter().flat_map(|group| group.volumes).filter(|name| *name != volume).filter_map(|name| {
        let own = all.iter().filter(|other| !other.facts.was_unused && owner(snapshot, other) == name);
        let nearest = own.filter(|other| distance(other) <= SAME_REMOVAL).min_by_key(|other| distance(other))?;
        Some(step(nearest, name))
    });
    [step(chosen, volume.clone())].into_iter().chain(linked).collect()
}

/// Lists the stale copies in their records, before the node creates them, so that they are never unprotected.
///
/// # Errors
/// Fails if one of the volumes is busy, or if a node has not been upgraded.
pub fn record(
    snapshot: &Snapshot,
    node: &NodeId,
    steps: &[Undeletion<'_>],
    now: Timestamp,
) -> Result<Transaction, OperationError> {
    snapshot.require_upgrade("bringing deleted volumes back").map_err(|error| Conflict(error.to_string()))?;
    require_idle(snapshot, &BTreeSet::from_iter(steps.iter().map(|step| step.volume.clone())))?;
    let mut transaction = Transaction::new(now);
    for Undeletion { retired, volume, copy } in steps {
        let mut record = records::read(snapshot, volume);
        record.anonymous = record.anonymous.or_else(|| retired.facts.anonymous.clone());
        record.replaced.retain(|old| old.node != *node || old.name != *copy);
        records::add_replaced(snapshot, &mut record, node, copy, CopyOrigin::Swarm, now);
        let staleness = Staleness { used_until: retired.retired_at, has_unique_writes: true, loss: None };
        super::staleness::set_replaced(&mut record, node, copy, Some(staleness));
        records::write(snapshot, &mut transaction, record);
    }
    Ok(transaction)
}
