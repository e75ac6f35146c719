//! The data of deleted volumes. A node keeps it for a while, so that a user can bring it back. The swarm's state has
//! none of these types.

use crate::{AnonymousMount, Timestamp, VolumeName, limits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the managers knew about a volume when they deleted it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RemovalFacts {
    /// Whether the volume was a stale copy or an original, with which no service is to continue.
    pub was_unused: bool,
    /// Whether the volume belonged to a restore drill. Its data is a copy of a backup, and is not kept.
    pub is_scratch: bool,
    /// Present if it was a kept anonymous volume.
    pub anonymous: Option<AnonymousMount>,
}

/// The data of a deleted volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredVolume {
    /// [`RetiredVolume::ID_CHARS`] random letters and digits.
    pub id: String,
    /// The volume whose data it is.
    pub volume: VolumeName,
    /// The time of the deletion, by the node's clock.
    pub retired_at: Timestamp,
    /// The volume's labels.
    pub labels: BTreeMap<String, String>,
    /// The facts from the managers.
    pub facts: RemovalFacts,
}

impl RetiredVolume {
    /// How long the data is kept, unless the disk runs low.
    pub const LIFETIME: Duration = Duration::from_hours(7 * 24);
    /// The length of an ID.
    pub const ID_CHARS: usize = 8;

    /// Returns the name by which users select the data: `VOLUME.ID`.
    pub fn name(&self) -> VolumeName {
        self.name_for(&self.volume)
    }

    /// Returns the name that a stale copy of `volume` gets when it is brought back together with this data.
    pub fn name_for(&self, volume: &VolumeName) -> VolumeName {
        let (id, room) = (&self.id, limits::FILE_NAME_BYTES_MAX - Self::ID_CHARS - 1);
        format!("{:.room$}.{id}", volume.as_str()).parse().unwrap_or_else(|_| volume.clone())
    }

    /// Returns the time at which the data is freed at the latest.
    pub fn expires_at(&self) -> Timestamp {
        self.retired_at.plus(Self::LIFETIME)
    }
}
