//! Keys that nodes share, and how one takes the place of another without anything being lost.
//!
//! That takes three steps, each a write to the cluster object: the new key is put *behind* the first (everybody can open what it seals,
//! nobody seals with it), then moved to the front, then the old one is forgotten. A step is taken when every ready node that has the keys
//! has said that the one before has reached it. Managers bring the keys to the nodes, gossip brings the nodes' word back. That word
//! is a hint, as all gossip: a member that lies makes others wait, no more.

use model::{SharedKey, Timestamp};
use std::time::Duration;

/// A key seals for so long (SwarmKit manager/keymanager `DefaultKeyRotationInterval`).
pub(crate) const ROTATION_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// A ready node that says nothing holds a step up for so long at most. A manager has brought it the keys long before.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(600);
/// Keys in a ring (SwarmKit's `keyringSize`).
pub const MAX_KEYS: usize = 3;

/// What a node says of its keys, by their ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyReport {
    /// Those that it can open.
    pub installed: Vec<u32>,
    /// The one that it seals with.
    pub primary: Option<u32>,
    /// One under which it has sealed so much that another is due.
    pub exhausted: Option<u32>,
}

/// A step of the rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationStep {
    /// Put a new key behind the first.
    Stage,
    /// Move the newest key to the front.
    Activate,
    /// Drop all but the first.
    Retire,
}

/// How far the rotation of a ring has come.
pub(crate) struct KeyRing<'a> {
    pub(crate) keys: &'a [SharedKey],
    /// How long ago the newest key was put behind the first.
    pub(crate) staged: Duration,
    /// For how long the first key has been sealing.
    pub(crate) age: Duration,
}

// === impl KeyRing ===

impl KeyRing<'_> {
    /// The next step, if it is time for one. `ready` is what the nodes say that have the keys; another key is made when it `is_due`.
    pub(crate) fn next_step(&self, mut ready: impl Iterator<Item = KeyReport>, is_due: bool) -> Option<RotationStep> {
        let newest = newest_id(self.keys);
        let Some(first) = self.keys.first() else { return is_due.then_some(RotationStep::Stage) };
        if newest != first.id {
            let all = ready.all(|node| node.installed.contains(&newest));
            return (all || self.staged >= ACK_TIMEOUT).then_some(RotationStep::Activate);
        }
        if self.keys.len() > 1 {
            let all = ready.all(|node| node.primary == Some(first.id));
            return (all || self.age >= ACK_TIMEOUT).then_some(RotationStep::Retire);
        }
        // Ids never repeat; four thousand million rotations are enough.
        (is_due && newest < u32::MAX).then_some(RotationStep::Stage)
    }
}

/// Takes a step; `key` is the new key of [`RotationStep::Stage`].
pub(crate) fn apply_to_keys(keys: &mut Vec<SharedKey>, step: RotationStep, key: [u8; 32]) {
    match step {
        RotationStep::Stage => {
            let id = newest_id(keys).saturating_add(1);
            keys.insert(keys.len().min(1), SharedKey { id, key });
            keys.truncate(MAX_KEYS);
        }
        RotationStep::Activate => {
            let newest = newest_id(keys);
            keys.sort_by_key(|k| k.id != newest);
        }
        RotationStep::Retire => keys.truncate(1),
    }
}

pub(crate) fn newest_id(keys: &[SharedKey]) -> u32 {
    keys.iter().map(|k| k.id).max().unwrap_or_default()
}

/// How long ago that was. What lies further ahead than clocks differ was noted by one that was wrong, and is long over: it would
/// hold everything up until its time comes.
pub(crate) fn elapsed(at: Timestamp, now: Timestamp) -> Duration {
    if at > now.plus(ROTATION_INTERVAL) { Duration::MAX } else { now.since(at) }
}
