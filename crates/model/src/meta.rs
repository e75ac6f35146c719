//! Metadata that every object has.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A wall-clock time in nanoseconds since the Unix epoch. It is used to record when something happened and to measure
/// user-configured durations, such as restart delays. Every comparison must tolerate a clock that moves backward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

/// The label of objects that belong to a stack; its value is the stack's name.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

// === impl Timestamp ===

impl Timestamp {
    /// Returns the time that is `since_epoch` after the Unix epoch.
    pub fn from_unix(since_epoch: Duration) -> Timestamp {
        Timestamp(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Adds a duration, saturating on overflow.
    pub fn plus(self, by: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Formats the time in whole seconds for a message, such as `2026-01-02T03:04:05Z`.
    pub fn to_utc_text(self) -> String {
        let seconds = (self.0 / 1_000_000_000).cast_signed();
        jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX).to_string()
    }
}

/// The version and timestamps of an object, maintained by the store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Meta {
    /// The Raft log index of the object's last change (Docker's `Version.Index`). The store sets it when it applies the
    /// change. Zero if the object is not stored yet.
    pub version: u64,
    /// When the object was created, by the clock of the manager that proposed it.
    pub created_at: Timestamp,
    /// When the object was last changed, by the clock of the manager that proposed the change.
    pub updated_at: Timestamp,
    /// The log index of the last change to the user-specified part of the object. If it is zero, use `version` instead.
    /// The store sets this field when it applies a change.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "stated")]
    pub user_change_index: u64,
}

pub(crate) fn is_default<T: Default + PartialEq>(n: &T) -> bool {
    *n == T::default()
}

// === impl Meta ===

impl Meta {
    /// Returns the log index of the last change to the user-specified part of the object.
    pub fn last_user_change(&self) -> u64 {
        if self.user_change_index == 0 { self.version } else { self.user_change_index }
    }

    /// Returns true if the user-specified part has not changed since `version`. A client that read the object at that
    /// version may update it.
    pub fn is_current_at(&self, version: u64) -> bool {
        (self.last_user_change()..=self.version).contains(&version)
    }
}
