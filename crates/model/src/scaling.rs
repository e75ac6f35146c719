//! The stored state of autoscaling.

use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// The service label that enables autoscaling and holds its settings.
pub const AUTOSCALE_LABEL: &str = "swarmlite.autoscale";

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
}
