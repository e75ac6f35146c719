//! The policies that keep the disks of nodes from filling up.

use crate::{ClusterSpec, Node, NodeState};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The disk policies that a user has set. `None` selects the swarm's default ([`ClusterSpec::limits_disk_use`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskPolicy {
    /// Whether and when nodes remove unused images.
    pub image_cleanup: Option<ImageCleanup>,
    /// Whether to rotate container logs. Applies only to `json-file` logs without a size limit.
    pub log_rotation: Option<bool>,
}

/// Whether and when nodes remove the unused images that the swarm pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageCleanup {
    /// Never, not even when the disk is full.
    Off,
    /// After the image has been unused for this grace period.
    After(Duration),
}

impl ImageCleanup {
    /// The setting of a new swarm.
    pub const ON: ImageCleanup = ImageCleanup::After(Duration::from_secs(3600));
}

impl ClusterSpec {
    /// Returns how long nodes keep an unused image, or `None` if they remove no images.
    pub fn image_grace_period(&self) -> Option<Duration> {
        match self.policy.disk.image_cleanup.or(self.limits_disk_use.then_some(ImageCleanup::ON))? {
            ImageCleanup::Off => None,
            ImageCleanup::After(grace) => Some(grace),
        }
    }

    /// Returns true if container logs are rotated when nothing else limits their size.
    pub fn rotates_logs(&self) -> bool {
        self.policy.disk.log_rotation.unwrap_or(self.limits_disk_use)
    }
}

impl Node {
    /// The status message of a ready node whose disk is nearly full.
    pub const DISK_FULL_MESSAGE: &str = "disk nearly full";

    /// Returns true if the node reports that the disk of its engine is nearly full.
    pub fn is_disk_full(&self) -> bool {
        self.description.as_ref().is_some_and(|d| d.is_disk_full)
    }

    /// Returns the status message to show to users.
    pub fn status_message(&self) -> &str {
        let shows_disk = self.status.state == NodeState::Ready && self.is_disk_full();
        if shows_disk { Node::DISK_FULL_MESSAGE } else { &self.status.message }
    }
}

// === impl LogDriver ===

impl crate::LogDriver {
    /// The name of Docker's default log driver, which has no size limit of its own.
    pub const JSON_FILE: &str = "json-file";

    /// Returns true if the log grows without a limit, unless the engine's defaults prevent that.
    pub fn may_be_unlimited(&self) -> bool {
        (self.name.is_empty() || self.name == Self::JSON_FILE) && !self.options.contains_key("max-size")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_swarms_limit_disk_use_by_default() {
        let settings = |spec: &ClusterSpec| (spec.image_grace_period().map(|d| d.as_secs()), spec.rotates_logs());
        let mut new = ClusterSpec::default();
        let mut old = ClusterSpec { limits_disk_use: false, ..ClusterSpec::default() };
        assert_eq!((settings(&new), settings(&old)), ((Some(3600), true), (None, false)));
        new.policy.disk = DiskPolicy { image_cleanup: Some(ImageCleanup::Off), log_rotation: Some(false) };
        old.policy.disk = DiskPolicy { image_cleanup: Some(ImageCleanup::ON), log_rotation: Some(true) };
        assert_eq!((settings(&new), settings(&old)), ((None, false), (Some(3600), true)));
    }
}
