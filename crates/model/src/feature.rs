//! The features that earlier releases lack, for swarms whose nodes run different releases.
//!
//! A node reports the newest store format that it reads, and that format identifies its features. See
//! [`Node::supports`].

use crate::Node;

/// Defines [`Feature`] from rows of a variant, its first format, and its name in messages.
macro_rules! features {
    ($($variant:ident: $format:literal, $name:literal;)*) => {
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

            fn name(self) -> &'static str {
                match self { $(Feature::$variant => $name,)* }
            }
        }
    };
}

features! {
    // Release 377fb0c.
    Networks: 2, "overlay networks";
    // Release 0.2.0.
    Acme: 3, "ACME";
    Alerts: 3, "alerts";
    Autoscaling: 3, "autoscaling";
    Backups: 3, "backups";
    Canaries: 3, "canaries";
    HostIps: 3, "binding a published port to a host IP";
    IngressGrowth: 3, "additional subnets of the ingress network";
    PushedImages: 3, "pushed images";
    QuickRestarts: 3, "restarting the daemon without a delay";
    RouteSettings: 3, "route settings";
    StandbyTasks: 3, "standby tasks";
    UsersFiles: 3, "users files for basic authentication";
    VolumeOperations: 3, "volume operations";
    Volumes: 3, "volume records";
    // Release 0.3.0.
    AccessControl: 4, "grants and the audit log";
    AllowFrom: 4, "restricting a published port to source addresses";
    AnonymousVolumes: 4, "passing anonymous volumes on to another task";
    BackupChecks: 4, "restore drills and checks of the backup repository";
    BackupDamage: 4, "tracking damage to the backup repository";
    BackupSecretRecords: 4, "recording the secret of a backup";
    BusySlots: 4, "keeping the busiest tasks when scaling down";
    DnsFailover: 4, "DNS failover";
    FullEncryption: 4, "the policy encryption=all";
    KeptTasks: 4, "keeping the tasks of a node that returns";
    KeyedCookies: 4, "keyed cookies for sticky sessions";
    LogFilters: 4, "filtering logs by time and pattern";
    MoveReturns: 4, "returning a moved volume to its source";
    MultiPlatformImages: 4, "pushed images with several platforms";
    NewerAlerts: 4, "heartbeats and the newer kinds of alerts";
    ProtectedFields: 4, "the stored fields that protect data and ports";
    ProxyPortConflicts: 4, "tracking services that publish a port of the proxy";
    RestoreSources: 4, "restoring a backup by its ID or under another name";
    SavedLogs: 4, "the logs of removed tasks";
    SecretVariables: 4, "secrets as environment variables";
    SettingCopiesAside: 4, "setting a stale copy of a volume aside";
    StackCopies: 4, "stack copies";
    StartFailures: 4, "tracking nodes that cannot start tasks";
    TaskChecks: 4, "checking whether tasks can start before a move";
    VolumeReverts: 4, "reverting a volume to a stale copy";
    // Release 0.4.0.
    InternalErrors: 5, "alerts about panics and hangs";
    NewerProtectedFields: 5, "the newer stored fields that protect data";
    CopyNames: 5, "keeping the names of a stack copy inside the copy";
    OneOffCommands: 5, "one-off commands";
    ProxyProbes: 5, "probes of the proxy nodes";
    RelativeMounts: 5, "sending the files of relative mounts";
    ServiceStops: 5, "stopping services";
    StackVolumes: 5, "finding the volumes of a stack by their label";
}

/// The error for a request that needs a feature that a node lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{role} {node} runs an earlier release that does not support {}; {} first", .feature.name(), .feature.advice())]
pub struct UpgradeRequired {
    role: &'static str,
    node: String,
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
