//! Stack copies: temporary stacks that start with the data of another stack and cannot affect it.

use crate::{BackupInfo, Cluster, Digest, NodeId, STACK_LABEL, ServiceSpec, Timestamp, VolumeName, VolumeOperationId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The copies of a swarm, by stack name.
pub type StackCopies = BTreeMap<String, StackCopy>;

/// The record of a stack that is a copy. It lists what the leader may delete when the copy expires.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackCopy {
    /// The stack whose data the volumes start with, or empty if they start empty.
    pub source: String,
    /// Whether that data is in the source's stale copies with [lost writes](crate::Staleness::loss), and not in backups.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_writes: bool,
    /// Whether the leader created the copy for a restore drill.
    pub is_drill: bool,
    /// The time of the first deployment.
    pub created_at: Timestamp,
    /// How long the copy lives after each deployment. `None` keeps it until a user removes it.
    pub ttl: Option<Duration>,
    /// The time at which the leader starts to remove the copy.
    pub expires_at: Option<Timestamp>,
    /// The current phase.
    pub phase: CopyPhase,
    /// The volumes that the copy created.
    pub volumes: BTreeMap<VolumeName, CopiedVolume>,
    /// The entries of `volumes` whose name may belong to an older volume on a node. They are neither used nor deleted.
    pub unchecked: BTreeSet<VolumeName>,
    /// The names of the pushed images that were built for the copy.
    pub images: BTreeSet<String>,
    /// The volumes, networks and host paths outside the copy that its services may use.
    pub shared: BTreeSet<String>,
    /// Whether scheduled jobs run.
    pub runs_cron: bool,
    /// Whether its tasks reach only the containers on their networks (`control::confinement`).
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_confined: bool,
    /// The time at which the last deployment began or ended.
    pub renewed_at: Timestamp,
    /// The backup or restore that each volume is waiting for.
    pub operations: BTreeMap<VolumeName, VolumeOperationId>,
    /// The pushed images that have had one of the names in `images`. An image loses its tag to the next push.
    pub image_ids: BTreeSet<Digest>,
    /// The nodes that may have one of the volumes although the volume's record does not say so.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the removal has searched all reachable nodes for such volumes.
    pub is_swept: bool,
    /// The obstacle that keeps the leader from filling or removing the copy, or empty. It names no other stack.
    pub waiting: String,
}

/// The phases of a [`StackCopy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CopyPhase {
    /// A client is creating or updating the services. A task waits if it mounts a volume that the record lacks.
    #[default]
    Deploying,
    /// The record lists all volumes, and the leader fills them.
    Deployed,
    /// The leader is deleting the copy. No deployment can extend it.
    Removing,
}

/// A volume of a [`StackCopy`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopiedVolume {
    /// The volume whose backup it starts with. `None` if it starts empty.
    pub from: Option<VolumeName>,
    /// Whether it has that data yet.
    pub data: CopiedData,
    /// Whether its backup was taken while tasks ran, so that each file is from a different time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_live: bool,
}

/// The progress of filling a [`CopiedVolume`]. Tasks that mount the volume wait until it is ready.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CopiedData {
    /// Waiting for a backup of the source that starts after this time.
    AwaitingBackup(Timestamp),
    /// Waiting for the restore of the source's newest backup.
    #[default]
    Pending,
    /// The volume has the data of this backup, or started empty.
    Ready(Option<BackupInfo>),
    /// The backup or the restore failed for this reason. The next deployment tries again.
    Failed(String),
}

impl Cluster {
    /// Returns the copy or the restore drill that a service belongs to.
    pub fn stack_copy_of(&self, spec: &ServiceSpec) -> Option<&StackCopy> {
        self.stack_copies.get(spec.labels.get(STACK_LABEL)?)
    }
}

// === impl StackCopy ===

impl StackCopy {
    /// The label that marks a volume as created by a copy. Its value is the copy's name.
    pub const VOLUME_LABEL: &str = labels::COPY;
    /// The swarm label with the domain below which the copies have their hosts.
    pub const DOMAIN_LABEL: &str = labels::POLICY_PREVIEW_DOMAIN;
    /// The start of the names of the copies that belong to restore drills.
    pub const DRILL_PREFIX: &str = "swarmlite-drill-";

    /// Returns the domain below which the copies have their hosts. It is empty if the swarm has none.
    pub fn domain(cluster: &Cluster) -> &str {
        cluster.spec.labels.get(Self::DOMAIN_LABEL).map_or("", |domain| domain.trim())
    }

    /// Returns true if `name` has the form `STACK_…`.
    pub fn is_own_name(stack: &str, name: &str) -> bool {
        name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
    }

    /// Returns true if a container's host name, which may be a template, cannot be that of another stack's container.
    pub fn is_own_hostname(stack: &str, hostname: &str) -> bool {
        Self::is_own_name(stack, hostname) || Self::is_unique_hostname(hostname)
    }

    /// Returns true if a template gives the containers of each service other host names.
    pub fn is_unique_hostname(hostname: &str) -> bool {
        [".Service.Name", ".Service.ID", ".Task.Name", ".Task.ID"].iter().any(|part| hostname.contains(*part))
    }

    /// Returns true if `host` is one that the copy `stack` may use: `STACK.DOMAIN` or `STACK-NAME.DOMAIN`.
    pub fn may_use_host(stack: &str, domain: &str, host: &str) -> bool {
        let label = host.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.')).filter(|_| !domain.is_empty());
        let suffix = label.and_then(|label| label.strip_prefix(stack));
        suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('-') && !suffix.contains(['.', '*']))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_one_label_below_the_domain() {
        for (host, is_allowed) in [
            ("pr-4.preview.test", true),
            ("pr-4-api.preview.test", true),
            ("pr-42.preview.test", false),
            ("pr-4-a.b.preview.test", false),
            ("pr-4-*.preview.test", false),
            ("pr-4preview.test", false),
            ("preview.test", false),
        ] {
            assert_eq!(StackCopy::may_use_host("pr-4", "preview.test", host), is_allowed, "{host}");
        }
        assert!(!StackCopy::may_use_host("pr-4", "", "pr-4."));
    }
}
