//! The part of autoscaling that clients need to know.

use crate::ServiceSpec;

/// The service label that enables autoscaling, such as `min=2,max=10,cpu=70`.
pub const AUTOSCALE_LABEL: &str = "swarmlite.autoscale";

impl ServiceSpec {
    /// Returns true if the swarm chooses the replica count, and ignores the count in an update.
    pub fn is_autoscaled(&self) -> bool {
        self.labels.contains_key(AUTOSCALE_LABEL)
    }
}
