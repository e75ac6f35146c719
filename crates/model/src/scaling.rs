//! The stored state of autoscaling.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The service label that enables autoscaling and holds its settings.
pub const AUTOSCALE_LABEL: &str = labels::AUTOSCALE;

/// A change of a service's replica count by the autoscaler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingStep {
    /// When the leader made the decision.
    pub at: Timestamp,
    /// The previous replica count.
    pub from: u64,
    /// The new replica count.
    pub to: u64,
    /// The reason for the change. It appears in events and in the output of `swarmlite service why`.
    pub reason: String,
    /// For a scale-down, how busy each slot was. Slots with higher levels are kept, and idle slots are omitted. Only
    /// the latest step has entries. Added in format 4.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub busy_slots: BTreeMap<u64, u8>,
}
