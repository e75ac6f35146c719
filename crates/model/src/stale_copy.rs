//! The copies of a volume that no service uses, and the facts that were recorded when their services left them.

use crate::{NodeId, Timestamp, Volume, VolumeName};
use serde::{Deserialize, Serialize};

/// The facts about a copy from the time at which it became stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staleness {
    /// The time at which the copy's tasks stopped, or its node went down.
    pub used_until: Timestamp,
    /// Whether the copy has writes that the volume's current data lacks.
    pub has_unique_writes: bool,
    /// Present if the swarm gave up those writes on its own, and no user has dealt with that yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<WriteLoss>,
}

/// The way in which services continued without their latest writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteLoss {
    /// The policy [`crate::OnNodeLoss::Restore`] restored the backup of this time.
    Restore(Timestamp),
    /// The services continued from a [`crate::Standby`] whose data was of this time.
    Standby(Timestamp),
    /// The services started on another node without the data.
    Failover,
    /// The services had moved to the copy in a history that the swarm has given up.
    Fork,
}

/// A stale copy or an original, under the volume's name or another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnusedCopy<'a> {
    /// The node, which may have been removed since.
    pub node: &'a NodeId,
    /// The node's recorded host name, or else its ID.
    pub host: &'a str,
    /// The name in the node's engine.
    pub name: &'a VolumeName,
    /// Whether the swarm did not create the data.
    pub is_foreign: bool,
    /// The time at which the data got another name, if it has.
    pub replaced_at: Option<Timestamp>,
    /// The recorded facts. Releases up to 0.5.0 recorded none.
    pub staleness: Option<Staleness>,
}

impl Volume {
    /// Returns the copies that no service uses.
    pub fn unused_copies(&self) -> impl Iterator<Item = UnusedCopy<'_>> {
        let own = self.copies.iter().filter(|copy| copy.services.is_empty()).map(|copy| UnusedCopy {
            node: &copy.node,
            host: host(&copy.node, &copy.hostname),
            name: &self.id,
            is_foreign: copy.is_foreign(),
            replaced_at: None,
            staleness: copy.staleness,
        });
        own.chain(self.replaced.iter().map(|copy| UnusedCopy {
            node: &copy.node,
            host: host(&copy.node, &copy.hostname),
            name: &copy.name,
            is_foreign: copy.is_foreign(),
            replaced_at: Some(copy.replaced_at),
            staleness: copy.staleness,
        }))
    }

    /// Returns the copy with the writes that the swarm has given up last, unless a user has dealt with all such losses.
    pub fn lost_writes(&self) -> Option<(UnusedCopy<'_>, Timestamp, WriteLoss)> {
        let losses =
            self.unused_copies().filter_map(|copy| Some((copy, copy.staleness?.used_until, copy.staleness?.loss?)));
        losses.max_by_key(|(_, until, _)| *until)
    }

    /// Records that the current data now ends at `time`, or has nothing in common with earlier data. The source of a
    /// later move then has writes that the current data lacks.
    pub fn rewind_to(&mut self, time: Option<Timestamp>) {
        let own = self.copies.iter_mut().chain(&mut self.forgotten).map(|copy| &mut copy.staleness);
        for staleness in own.chain(self.replaced.iter_mut().map(|copy| &mut copy.staleness)).flatten() {
            staleness.has_unique_writes |= time.is_none_or(|time| staleness.used_until > time);
        }
    }
}

fn host<'a>(node: &'a NodeId, hostname: &'a str) -> &'a str {
    if hostname.is_empty() { node.as_str() } else { hostname }
}

impl UnusedCopy<'_> {
    /// Returns true if the current data is known to continue this copy, as it does the source of a move.
    pub fn is_redundant(&self) -> bool {
        self.staleness.is_some_and(|staleness| !staleness.has_unique_writes)
    }
}
