//! The release of a node, which is known by the newest store format that it reads, and the errors about nodes that run
//! an earlier one.

use crate::Node;
use crate::persisted::{FORMAT, PREVIOUS_FORMAT, PREVIOUS_RELEASE};

/// The error for a request that needs this release on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{what} needs this release on all nodes, but node {node} has not reported it; run `swarmlite node upgrade`, or \
     remove that node if it no longer exists"
)]
pub struct UpgradeRequired {
    /// The subject of the message, such as `releasing data`.
    pub what: &'static str,
    /// The node's host name, or else its ID.
    pub node: String,
}

/// The reason why the swarm refuses a node. The value names the node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutdatedRelease {
    /// The node's release cannot run beside this one.
    #[error(
        "node {0} is refused, because it runs a release before {PREVIOUS_RELEASE}; run `swarmlite node upgrade`, or \
         install the managers' release on that node"
    )]
    Unsupported(String),
    /// The node runs the previous release, which the node or the whole swarm has left.
    #[error(
        "node {0} is refused, because it runs release {PREVIOUS_RELEASE}, and an upgrade cannot be undone; run \
         `swarmlite node upgrade`, or install the managers' release on that node"
    )]
    Superseded(String),
}

impl OutdatedRelease {
    /// Checks the `format` of the node `name`, given the format that the node or its swarm has `reached`.
    ///
    /// # Errors
    /// Fails if the node's release is unsupported, or if it would lower the format that was reached.
    pub fn check(name: &str, format: u32, reached: u32) -> Result<(), OutdatedRelease> {
        if format < PREVIOUS_FORMAT {
            Err(OutdatedRelease::Unsupported(name.to_owned()))
        } else if format < reached.min(FORMAT) {
            Err(OutdatedRelease::Superseded(name.to_owned()))
        } else {
            Ok(())
        }
    }
}

/// Returns true if `version`, such as `0.5.0`, is that of a release which cannot run beside this one.
pub fn is_unsupported_release(version: &str) -> bool {
    let major_minor = |version: &str| {
        let mut numbers = version.split('.').map(str::parse::<u32>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    major_minor(version).is_some_and(|own| Some(own) < major_minor(PREVIOUS_RELEASE))
}

impl Node {
    /// Returns the newest store format that the node has reported, in a session or else when it joined. Returns 0 if it
    /// has reported none.
    pub fn format(&self) -> u32 {
        self.description.as_ref().map_or(self.status.admitted_format, |description| description.reads_format)
    }

    /// Checks the format that the node reports now. A node's format never decreases, so neither does the swarm's.
    ///
    /// # Errors
    /// Fails if the swarm must refuse the node.
    pub fn check_format(&self, format: u32) -> Result<(), OutdatedRelease> {
        OutdatedRelease::check(self.hostname_or_id(), format, self.format())
    }

    /// Returns the node's host name, or its ID if it has reported none.
    pub fn hostname_or_id(&self) -> &str {
        let hostname = self.description.as_ref().map(|description| description.hostname.as_str());
        hostname.filter(|name| !name.is_empty()).unwrap_or(self.id.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::OutdatedRelease::{Superseded, Unsupported};
    use super::*;
    use crate::testing;

    #[test]
    fn versions_are_compared_as_numbers() {
        let versions = ["0.1.0", "0.5.9-rc.1", "0.6.0", "0.10.0", "1.0.0", "unknown"];
        assert_eq!(versions.map(is_unsupported_release), [true, true, false, false, false, false]);
    }

    // Promise: upgrade-refusal
    #[test]
    fn node_is_refused_if_it_is_too_old_or_was_downgraded() {
        for (stored, reported, expected) in [
            (0, PREVIOUS_FORMAT, Ok(())),
            (3, FORMAT, Ok(())),
            (PREVIOUS_FORMAT, PREVIOUS_FORMAT, Ok(())),
            (FORMAT + 1, FORMAT, Ok(())),
            (0, 0, Err(Unsupported("h1".into()))),
            (PREVIOUS_FORMAT - 1, PREVIOUS_FORMAT - 1, Err(Unsupported("h1".into()))),
            (FORMAT, PREVIOUS_FORMAT, Err(Superseded("h1".into()))),
        ] {
            let mut node = testing::node("h1");
            node.description.as_mut().unwrap().reads_format = stored;
            assert_eq!(node.check_format(reported), expected, "{stored}, then {reported}");
        }
    }
}
