//! Lets API clients detect whether a service is autoscaled.

use crate::ServiceSpec;

/// The service label that enables autoscaling, such as `min=2,max=10,cpu=70`.
pub const AUTOSCALE_LABEL: &str = labels::AUTOSCALE;

impl ServiceSpec {
    /// Returns true if the swarm chooses the replica count. The replica count in a service update is then ignored.
    pub fn is_autoscaled(&self) -> bool {
        self.labels.contains_key(AUTOSCALE_LABEL)
    }
}
