//! The checks for earlier releases: whether the swarm can use a [`Feature`], and which features its state needs.
//!
//! A node whose release is unknown was admitted by an earlier release, and has had no session. As a manager it lacks
//! every feature, because it may receive the state. As a worker it blocks nothing, because it runs nothing.

use crate::Snapshot;
use model::{ClusterSpec, Feature, FeatureScope, Node, NodeId, NodeState, UpgradeRequired};
use std::sync::Arc;

/// The kinds of alerts that release 0.2.0 knows. It sends no alerts at all if the settings mute any other.
const FORMAT_3_ALERTS: [&str; 9] = [
    "quorum-lost",
    "node-down",
    "quorum-at-risk",
    "disk-full",
    "capacity-missing",
    "update-failed",
    "service-degraded",
    "certificate-failing",
    "backup-failing",
];

/// Describes the alert setting that needs the newest feature, if any needs one, even among invalid settings.
pub fn newer_alert_setting(spec: &ClusterSpec) -> Option<(String, Feature)> {
    let value = |label: &str| spec.labels.get(label).map(|value| value.trim()).filter(|value| !value.is_empty());
    let entries = value(labels::ALERT_MUTE).into_iter().flat_map(|list| list.split(','));
    let mut kinds = entries.filter_map(|entry| entry.trim().split(':').next());
    for (kind, feature) in [
        ("writes-lost", Feature::LostWrites),
        ("second-writer", Feature::SecondWriters),
        ("state-mismatch", Feature::StateChecks),
        ("data-left-behind", Feature::DataAlerts),
    ] {
        if kinds.clone().any(|muted| muted == kind) {
            return Some((format!("mute {kind}"), feature));
        }
    }
    let mute = kinds.find(|kind| !FORMAT_3_ALERTS.contains(kind)).map(|kind| format!("mute {kind}"));
    mute.or_else(|| value(labels::ALERT_HEARTBEAT_SECRET).map(|_| "set a heartbeat URL".to_owned()))
        .zip(Some(Feature::NewerAlerts))
}

impl Snapshot {
    /// Checks that the nodes in the feature's [`FeatureScope`] have it. The error names a manager if one lacks it.
    pub fn require(&self, feature: Feature) -> Result<(), UpgradeRequired> {
        self.require_on(feature, [])
    }

    /// Like [`Snapshot::require`], for a feature that tasks or data on `task_nodes` need.
    pub fn require_on<'a>(
        &self,
        feature: Feature,
        task_nodes: impl IntoIterator<Item = &'a NodeId>,
    ) -> Result<(), UpgradeRequired> {
        let manager = || self.current_and_future_managers().find(|node| !node.supports(feature));
        let mut outdated = self.nodes().filter(|node| node.is_known_to_lack(feature));
        let mut named =
            task_nodes.into_iter().filter_map(|id| self.node(id)).filter(|node| node.is_known_to_lack(feature));
        let blocking = match feature.scope() {
            FeatureScope::Managers => manager(),
            FeatureScope::Nodes => manager().or_else(|| outdated.next()),
            FeatureScope::LiveNodes => manager().or_else(|| outdated.find(|node| node.status.state != NodeState::Down)),
            FeatureScope::ManagersAndTaskNode => manager().or_else(|| named.next()),
            FeatureScope::TaskNode => named.next(),
        };
        blocking.map_or(Ok(()), |node| Err(feature.missing_on(node)))
    }

    /// Returns whether [`Snapshot::require`] succeeds.
    pub fn supports(&self, feature: Feature) -> bool {
        self.require(feature).is_ok()
    }

    /// Returns whether the node's release can manage this state. An older release cannot decode volume or image
    /// records, and would drop route settings that restrict access and fields that protect data.
    pub fn is_readable_by(&self, node: &Node) -> bool {
        let spec = self.cluster().map(|cluster| &cluster.spec);
        let lacks = |feature| node.is_known_to_lack(feature);
        !(lacks(Feature::RouteSettings) && spec.is_some_and(|spec| spec.policy.routes.traefik != Default::default())
            || lacks(Feature::Volumes) && self.volumes().len() > 0
            || lacks(Feature::PushedImages) && self.images().len() > 0
            || spec.and_then(newer_alert_setting).is_some_and(|(_, feature)| lacks(feature))
            || self.protecting_features().any(lacks))
    }

    /// Returns true if the state has fields of format 4 that must not be dropped: without them, a manager would delete
    /// data, restore other data than the user chose, call damaged backups healthy, or close a restricted port. The cost
    /// is linear in the number of tasks.
    pub fn needs_format_4(&self) -> bool {
        let depends_on_details = |operation: &Arc<model::VolumeOperation>| {
            let details = &operation.details;
            !operation.has_result()
                && (details.restore_from != model::RestoreFrom::Backup
                    || !details.awaited.is_empty()
                    || details.undoes.is_some()
                    || details.backup_id.is_some()
                    || !details.backup_names.is_empty())
        };
        // An earlier release cannot decode these, even in a finished operation.
        let has_new_variant = |operation: &Arc<model::VolumeOperation>| {
            operation.trigger == model::OperationTrigger::Copy || operation.kind.is_repository_check()
        };
        self.cluster().is_some_and(|cluster| cluster.backup_damage.is_some() || !cluster.security.access.is_empty())
            || self.services().any(|service| service.spec.restricted_ports().next().is_some())
            || self.cluster().is_some_and(|cluster| !cluster.stack_copies.is_empty())
            || self.volume_operations().any(|operation| depends_on_details(operation) || has_new_variant(operation))
            // An earlier release takes no backups of a service with a backup label that it does not know.
            || self.services().any(|s| s.spec.labels.keys().any(|label| label.starts_with(labels::BACKUP_VERIFY)))
            // Without its claims, the swarm would never remove the DNS record of a failed node.
            || self.cluster().is_some_and(|cluster| cluster.spec.policy.route_dns.is_some())
            || self.cluster().is_some_and(|cluster| cluster.uses_full_encryption())
            || self.images().any(|image| image.is_multi_platform())
            || self.services().any(|service| service.specs().any(|spec| spec.task.has_secret_variables()))
            // An earlier release would also show viewers the variables of an ended task's container.
            || self.tasks().any(|task| task.spec.has_secret_variables())
            || self.tasks().any(|task| task.parked.is_some())
    }

    /// Returns true if the state has fields of format 5 that must not be dropped: without them, a stack copy could write
    /// to the volumes or the database of its original, a stopped service would start, a one-off command would stay, or a
    /// directory would be mounted as its archive.
    pub fn needs_format_5(&self) -> bool {
        let has_directory =
            |spec: &model::ServiceSpec| spec.task.dependency_files().any(|file| file.target.is_directory);
        self.services()
            .any(|s| s.progress.stop.is_some() || s.progress.one_off.is_some() || s.specs().any(has_directory))
            || self.cluster().is_some_and(|cluster| {
                !cluster.expired_copies.is_empty() || cluster.stack_copies.values().any(|copy| !copy.shared.is_empty())
            })
    }

    /// Returns true if the state has fields of format 6 that must not be dropped: without them, foreign data would be
    /// deleted as a stale copy, or a task would start without its directory or its kept anonymous volumes.
    fn has_protected_data(&self) -> bool {
        self.volumes().any(|volume| volume.has_foreign_data() || volume.anonymous.is_some())
            || self.services().any(|service| !service.progress.data.kept_volumes.is_empty())
    }

    /// Returns true if an earlier release would delete the backups of another history or those that a rollback needs,
    /// would take no default backups, or could not decode a backup's method.
    fn has_protected_backups(&self) -> bool {
        let is_frozen = model::OperationKind::Backup(model::BackupMethod::Freeze);
        self.cluster().is_some_and(|cluster| {
            cluster.backup_history.id.is_some()
                || cluster.is_rehearsal
                || cluster.spec.labels.contains_key(labels::POLICY_BACKUP_VOLUMES)
        }) || self.volume_operations().any(|operation| operation.kind == is_frozen)
            || self.deployment_backups().next().is_some()
    }

    /// Returns the backups that `deploy --backup` took for the recorded versions of all stacks.
    pub fn deployment_backups(&self) -> impl Iterator<Item = (&model::VolumeName, &model::BackupInfo)> {
        let rollouts = self.configs().filter_map(|config| config.rollouts.as_ref());
        rollouts.flat_map(|rollouts| rollouts.versions.values()).flat_map(|version| &version.backups)
    }

    /// Returns the features that a manager needs in order to hold this state without endangering data, newest first.
    pub fn protecting_features(&self) -> impl Iterator<Item = Feature> {
        let newer = self.needs_format_5().then_some(Feature::NewerProtectedFields);
        // Without this field, the old migration of a restored version would run.
        let skips_runs = self.services().any(|s| s.progress.is_run_skipped).then_some(Feature::Rollouts);
        let data = self.has_protected_data().then_some(Feature::DataSearch);
        let oldest = self.needs_format_4().then_some(Feature::ProtectedFields);
        let backups = self.has_protected_backups().then_some(Feature::BackupHistories);
        [backups, data, skips_runs, newer, oldest].into_iter().flatten()
    }
}
