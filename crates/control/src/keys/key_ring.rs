//! Rotation of the keys that nodes share, without dropping traffic.
//!
//! A node encrypts with the first key in the ring (the primary key), and can decrypt with any key in the ring. A
//! rotation takes three steps, each a write to the cluster object. First the new key is staged: it is added to the
//! ring, but not as the primary key. Then it becomes the primary key. Finally the old key is retired. The leader takes
//! a step once every ready node that needs the keys has acknowledged the previous step. Managers distribute the keys,
//! and gossip carries the acknowledgments. Acknowledgments are only hints: a node that reports false information can at
//! most delay a step.

use model::{SharedKey, Timestamp};
use std::time::Duration;

/// How long a key stays the primary key (SwarmKit manager/keymanager `DefaultKeyRotationInterval`).
pub(crate) const ROTATION_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// The longest time that a step waits for a ready node's acknowledgment. The step then proceeds anyway, because a ready
/// node receives the keys from a manager much sooner than this.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum number of keys in a ring (SwarmKit's `keyringSize`).
pub const MAX_KEYS: usize = 3;

/// A node's report of its keys, by key ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyReport {
    /// The keys that it can decrypt with.
    pub installed: Vec<u32>,
    /// The key that it encrypts with.
    pub primary: Option<u32>,
    /// A key that must be rotated, because the node has encrypted too much data with it.
    pub exhausted: Option<u32>,
}

/// A step of a key rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationStep {
    /// Adds a new key behind the primary key.
    Stage,
    /// Makes the newest key the primary key.
    Activate,
    /// Removes all keys but the primary key.
    Retire,
}

/// The progress of a key ring's rotation.
pub(crate) struct KeyRing<'a> {
    pub(crate) keys: &'a [SharedKey],
    /// The time since the newest key was staged.
    pub(crate) staged: Duration,
    /// The time since the first key became the primary key.
    pub(crate) age: Duration,
}

// === impl KeyRing ===

impl KeyRing<'_> {
    /// Returns the next step, if one is due. `ready` yields the reports of the nodes that need the keys. A new rotation
    /// starts only if `is_due` is set.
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
        // Key IDs are never reused, so rotation stops at `u32::MAX`, after four billion rotations.
        (is_due && newest < u32::MAX).then_some(RotationStep::Stage)
    }
}

/// Applies a step to the keys. `key` is used only by [`RotationStep::Stage`].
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

/// Returns the time elapsed since `at`. If `at` is more than [`ROTATION_INTERVAL`] in the future, it came from an
/// incorrect clock. The result is then `Duration::MAX`, so that the bad timestamp does not block the rotation.
pub(crate) fn elapsed(at: Timestamp, now: Timestamp) -> Duration {
    if at > now.plus(ROTATION_INTERVAL) { Duration::MAX } else { now.since(at) }
}
