//! The standby copy of a stack's data on a second node.
//!
//! A *round* copies all volumes as they are at one moment. The standby's node has two staging volumes for each volume,
//! the two *sides*. A round writes to the side that the last complete round does not use, so no failure can damage that.

use crate::{Meta, NodeId, StagingVolume, StandbyId, Timestamp, VolumeName, VolumeOperationId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The copy of the data that a stack has on one node. If the nodes or the volumes change, another standby takes its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The ID.
    pub id: StandbyId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The stack.
    pub stack: String,
    /// The node that has the current data.
    pub source: NodeId,
    /// The node that has the copy.
    pub node: NodeId,
    /// The volumes.
    pub volumes: BTreeSet<VolumeName>,
    /// The last complete round.
    pub round: Option<Round>,
    /// The failure of the last attempt at a round.
    pub failure: Option<RoundFailure>,
    /// Whether it gets no more rounds, because an operation uses its volumes or replaces their source.
    pub is_closed: bool,
}

/// One of the two sets of staging volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// The side of the first round.
    A,
    /// The side of the second round.
    B,
}

/// A complete round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The side that has it.
    pub side: Side,
    /// The last time at which the source is known to have had this data.
    pub time: Timestamp,
    /// The [mark](crate::Volume::marks) that the source's volumes have had since.
    pub mark: Timestamp,
    /// Whether later rounds may have overwritten it, because the swarm continues from an outdated state.
    pub is_in_doubt: bool,
    /// The volumes that hold it.
    pub staged: BTreeMap<VolumeName, StagingVolume>,
    /// The data that it has.
    pub capture: Capture,
}

/// A failed attempt at a round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundFailure {
    /// The time of the attempt.
    pub at: Timestamp,
    /// The cause and the remedy.
    pub message: String,
    /// The part that has failed.
    pub cause: RoundFault,
}

/// The part of a round that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoundFault {
    /// The source has lost data, so that a failover may help although it is up.
    Data,
    /// The standby's node cannot hold the data or run the stack, so that another node may help.
    Node,
    /// Anything else.
    Other,
}

/// The data of some volumes at one moment, which their node holds in a local copy until it has sent it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Capture {
    /// The facts about each volume.
    pub volumes: BTreeMap<VolumeName, CapturedVolume>,
    /// The duration of the freeze that it has needed.
    pub freeze: Duration,
}

/// One volume of a [`Capture`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CapturedVolume {
    /// The ID of the volume's directory.
    pub directory_id: String,
    /// Whether that has no entries.
    pub is_empty: bool,
    /// A hash of its files, if equal hashes prove equal data.
    pub digest: Option<String>,
}

// === impl Standby ===

impl Standby {
    /// Returns the ID that fences the requests of its rounds, as an operation's ID fences its own.
    pub fn fence_id(&self) -> VolumeOperationId {
        self.id.as_str().parse().expect("all IDs have the same form")
    }

    /// Returns the round from which a failover may continue.
    pub fn usable_round(&self) -> Option<&Round> {
        self.round.as_ref().filter(|round| !round.is_in_doubt)
    }

    /// Returns true if the last attempt at a round has failed for this cause.
    pub fn has_fault(&self, cause: RoundFault) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.cause == cause)
    }

    /// Returns the side to which the next round writes.
    pub fn spare_side(&self) -> Side {
        match self.round.as_ref().map(|round| round.side) {
            Some(Side::A) => Side::B,
            Some(Side::B) | None => Side::A,
        }
    }

    /// Returns the names of one side's staging volumes. It omits a volume whose name is too long for the suffix.
    pub fn names(&self, side: Side) -> BTreeMap<VolumeName, VolumeName> {
        let suffix = format!("{:.8}-{}", self.id.as_str(), if side == Side::A { "a" } else { "b" });
        let name = |volume: &VolumeName| Some((volume.clone(), format!("{volume}.standby-{suffix}").parse().ok()?));
        self.volumes.iter().filter_map(name).collect()
    }

    /// Returns the name of each volume with that of a staging volume, for both sides.
    pub fn all_names(&self) -> impl Iterator<Item = (VolumeName, VolumeName)> {
        self.names(Side::A).into_iter().chain(self.names(Side::B))
    }
}

// === impl Capture ===

impl Capture {
    /// Returns true if the two are known to have the same data.
    pub fn has_same_data(&self, other: &Capture) -> bool {
        self.volumes == other.volumes && self.volumes.values().all(|volume| volume.digest.is_some())
    }

    /// Returns a volume that an empty directory has replaced since `earlier`, as when its disk is not mounted.
    pub fn vanished_since(&self, earlier: &Capture) -> Option<&VolumeName> {
        let has_vanished = |(name, now): &(&VolumeName, &CapturedVolume)| {
            earlier
                .volumes
                .get(*name)
                .is_some_and(|was| now.is_empty && !was.is_empty && was.directory_id != now.directory_id)
        };
        self.volumes.iter().find(has_vanished).map(|(name, _)| name)
    }
}
