//! The features that earlier releases lack, for swarms whose nodes run different releases.
//!
//! A node reports the newest store format that it reads, and that format identifies its features. See
//! [`Node::supports`].

use crate::Node;

/// The nodes that must have a feature before the swarm uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeatureScope {
    /// All managers.
    Managers,
    /// All nodes.
    Nodes,
    /// All managers, and the workers that are not down.
    LiveNodes,
    /// All managers, and the node that has the task or its data.
    ManagersAndTaskNode,
    /// The node that has the task or its data.
    TaskNode,
}

/// Defines [`Feature`] from rows of a variant, its first format, its scope, and its name in messages.
macro_rules! features {
    ($($variant:ident: $format:literal, $scope:ident, $name:literal;)*) => {
        /// A capability that a node has only from a certain release on.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = concat!("Support for ", $name, ".")] $variant,)*
        }

        impl Feature {
            /// Returns the store format of the first release that has the feature.
            pub const fn format(self) -> u32 {
                match self { $(Feature::$variant => $format,)* }
            }

            /// Returns the nodes that need the feature.
            pub const fn scope(self) -> FeatureScope {
                match self { $(Feature::$variant => FeatureScope::$scope,)* }
            }

            fn name(self) -> &'static str {
                match self { $(Feature::$variant => $name,)* }
            }
        }
    };
}

features! {
    // Release 377fb0c.
    Networks: 2, Managers, "overlay networks";
    // Release 0.2.0.
    Acme: 3, Managers, "ACME";
    Alerts: 3, Managers, "alerts";
    Autoscaling: 3, Managers, "autoscaling";
    Backups: 3, Managers, "backups";
    Canaries: 3, Managers, "canaries";
    HostIps: 3, LiveNodes, "binding a published port to a host IP";
    IngressGrowth: 3, LiveNodes, "additional subnets of the ingress network";
    PushedImages: 3, LiveNodes, "pushed images";
    QuickRestarts: 3, TaskNode, "restarting the daemon without a delay";
    RouteSettings: 3, ManagersAndTaskNode, "route settings";
    StandbyTasks: 3, Managers, "standby tasks";
    UsersFiles: 3, TaskNode, "users files for basic authentication";
    VolumeOperations: 3, ManagersAndTaskNode, "volume operations";
    Volumes: 3, ManagersAndTaskNode, "volume records";
    // Release 0.3.0.
    AccessControl: 4, Managers, "grants and the audit log";
    AllowFrom: 4, Nodes, "restricting a published port to source addresses";
    AnonymousVolumes: 4, ManagersAndTaskNode, "passing anonymous volumes on to another task";
    BackupChecks: 4, Managers, "restore drills and checks of the backup repository";
    BackupDamage: 4, ManagersAndTaskNode, "tracking damage to the backup repository";
    BackupSecretRecords: 4, Managers, "recording the secret of a backup";
    BusySlots: 4, Managers, "keeping the busiest tasks when scaling down";
    DnsFailover: 4, Managers, "DNS failover";
    FullEncryption: 4, Nodes, "the policy encryption=all";
    KeptTasks: 4, Managers, "keeping the tasks of a node that returns";
    KeyedCookies: 4, Nodes, "keyed cookies for sticky sessions";
    LogFilters: 4, ManagersAndTaskNode, "filtering logs by time and pattern";
    MoveReturns: 4, Managers, "returning a moved volume to its source";
    MultiPlatformImages: 4, LiveNodes, "pushed images with several platforms";
    NewerAlerts: 4, Managers, "heartbeats and the newer kinds of alerts";
    ProtectedFields: 4, Managers, "the stored fields that protect data and ports";
    ProxyPortConflicts: 4, Managers, "tracking services that publish a port of the proxy";
    RestoreSources: 4, Managers, "restoring a backup by its ID or under another name";
    SavedLogs: 4, ManagersAndTaskNode, "the logs of removed tasks";
    SecretVariables: 4, ManagersAndTaskNode, "secrets as environment variables";
    SettingCopiesAside: 4, Managers, "setting a stale copy of a volume aside";
    StackCopies: 4, Managers, "stack copies";
    StartFailures: 4, Managers, "tracking nodes that cannot start tasks";
    TaskChecks: 4, TaskNode, "checking whether tasks can start before a move";
    VolumeReverts: 4, Managers, "reverting a volume to a stale copy";
    // Release 0.4.0.
    InternalErrors: 5, Managers, "alerts about panics and hangs";
    NewerProtectedFields: 5, Managers, "the newer stored fields that protect data";
    CopyNames: 5, Nodes, "keeping the names of a stack copy inside the copy";
    OneOffCommands: 5, Managers, "one-off commands";
    ProxyProbes: 5, Managers, "probes of the proxy nodes";
    RelativeMounts: 5, Nodes, "sending the files of relative mounts";
    ServiceStops: 5, Managers, "stopping services";
    StackVolumes: 5, TaskNode, "finding the volumes of a stack by their label";
    // Release 0.5.0.
    DataSearch: 6, ManagersAndTaskNode, "searching for existing data";
    ForeignUse: 6, Managers, "tracking Compose projects and their ports";
    KeptVolumes: 6, ManagersAndTaskNode, "keeping anonymous volumes like named ones";
    DataAlerts: 6, Managers, "alerts about data that a task left behind";
    OrderedDrains: 6, Managers, "draining tasks in their update order";
    ProjectFiles: 6, Nodes, "delivering a project's files into volumes";
    Rollouts: 6, Managers, "judging deployments";
    RotationWithOptions: 6, Nodes, "rotating a log that has other options";
    StateChecks: 6, Managers, "alerts about restored, cloned and damaged disks";
    // Release 0.6.0.
    ReleaseChecks: 7, ManagersAndTaskNode, "observing the routes and the data of a deployment";
    Rehearsals: 7, Nodes, "isolating the tasks of a rehearsal";
    PullPolicies: 7, Managers, "pull policies";
    LinkedFiles: 7, Nodes, "taking over a single file as a volume";
    HostPaths: 7, Managers, "keeping tasks on the nodes that have their host paths";
    StableHostnames: 7, ManagersAndTaskNode, "keeping the host name of a replica";
    SecondWriters: 7, Managers, "alerts about a second writer";
    Takeovers: 7, Managers, "comparing a takeover with the containers of Compose";
    BackupHistories: 7, Managers, "the separate backups of a restored swarm";
    DefaultBackups: 7, ManagersAndTaskNode, "backups of all volumes by default";
    FrozenBackups: 7, ManagersAndTaskNode, "the backup method freeze";
    LostWrites: 7, Managers, "tracking the writes that a volume has lost";
    SparedBackups: 7, ManagersAndTaskNode, "keeping the backups that a rollback needs";
}

/// The error for a request that needs a feature that a node lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{role} {node} runs an earlier release that does not support {}; {} first", .feature.name(), .feature.advice())]
pub struct UpgradeRequired {
    role: &'static str,
    /// The node's host name, or else its ID.
    pub node: String,
    feature: Feature,
}

impl Feature {
    /// Returns the error that asks the user to upgrade `node` for this feature.
    pub fn missing_on(self, node: &Node) -> UpgradeRequired {
        let hostname = node.description.as_ref().map(|d| d.hostname.as_str()).filter(|name| !name.is_empty());
        let role = if node.is_or_becomes_manager() { "manager" } else { "node" };
        UpgradeRequired { role, node: hostname.unwrap_or(node.id.as_str()).to_owned(), feature: self }
    }

    fn advice(self) -> &'static str {
        match self {
            // Any node, even an idle one, blocks these features. Others may need the node, or the data on it.
            Feature::HostIps | Feature::AllowFrom => "upgrade or remove that node",
            _ => "upgrade it",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeDescription, Role, testing};

    #[test]
    fn node_without_a_description_neither_supports_nor_lacks_a_feature() {
        let mut node = testing::node("h1");
        for (format, expected) in [(None, (false, false)), (Some(2), (false, true)), (Some(3), (true, false))] {
            node.description = format.map(|reads_format| NodeDescription { reads_format, ..Default::default() });
            assert_eq!((node.supports(Feature::Canaries), node.is_known_to_lack(Feature::Canaries)), expected);
        }
    }

    #[test]
    fn error_names_the_node_and_the_feature() {
        let mut node = testing::node("h1");
        let rest = "runs an earlier release that does not support canaries; upgrade it first";
        assert_eq!(Feature::Canaries.missing_on(&node).to_string(), format!("node h1 {rest}"));
        (node.spec.role, node.description) = (Role::Manager, None);
        assert_eq!(Feature::Canaries.missing_on(&node).to_string(), format!("manager {} {rest}", node.id));
        for feature in [Feature::HostIps, Feature::AllowFrom] {
            assert!(feature.missing_on(&node).to_string().ends_with("; upgrade or remove that node first"));
        }
    }
}
