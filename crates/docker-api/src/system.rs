//! Bodies of the system endpoints: version, swarm info, events and errors.

use crate::go::omit;
use crate::{ClusterInfo, GoTime};
use std::collections::BTreeMap;

bodies! {
    /// The `Swarm` block of `/info`.
    pub struct SwarmInfo {
        /// This node's id; empty outside a swarm.
        "NodeID" node_id: String;
        /// The address it advertises.
        "NodeAddr" node_addr: String;
        /// `inactive`, `pending`, `active`, `error` or `locked`.
        "LocalNodeState" local_node_state: String;
        /// True on a manager that can serve the swarm endpoints.
        "ControlAvailable" control_available: bool;
        /// The current error, or empty.
        "Error" error: String;
        /// Managers that the node knows.
        "RemoteManagers" remote_managers: Option<Vec<Peer>>;
        /// The number of nodes. Reported only by managers.
        "Nodes" nodes: u64, "omit";
        /// The number of managers. Reported only by managers.
        "Managers" managers: u64, "omit";
        /// The swarm; only on a manager.
        "Cluster" cluster: Option<ClusterInfo>, "omit";
        /// Warnings for the operator.
        "Warnings" warnings: Vec<String>, "omit";
        /// Swarmlite extension: how many more managers may fail without losing quorum. Reported only by managers, and
        /// absent if quorum is already lost.
        "ManagersMayFail" managers_may_fail: Option<u64>, "omit";
        /// Swarmlite extension: advice from autopilot, the feature that replaces failed managers. Each entry is one
        /// sentence. Reported only by managers.
        "Autopilot" autopilot: Vec<String>, "omit";
        /// Swarmlite extension: if the swarm's state was restored from an older copy, what is newer on each node.
        "NewerThanState" newer_than_state: Vec<String>, "omit";
        /// Swarmlite extension: a description of a split of the swarm that awaits an administrator's choice.
        "Fork" fork: String, "omit";
        /// Swarmlite extension: the size of the swarm's state, in bytes. Reported only by managers.
        "StateBytes" state_bytes: u64, "omit";
        /// Swarmlite extension: the limit for `StateBytes`. User changes that would exceed it are rejected. Reported
        /// only by managers.
        "StateBytesMax" state_bytes_max: u64, "omit";
        /// Swarmlite extension: the progress of the policy `encryption=all`: `turning on`, `unconfirmed`, `on` or
        /// `turning off`. Empty while the policy is off. Reported only by managers, like the next three fields.
        "Encryption" encryption: String, "omit";
        /// Swarmlite extension: the stage that nodes must apply: `off`, `accepting`, `sending` or `required`.
        "EncryptionStage" encryption_stage: String, "omit";
        /// Swarmlite extension: the names of the nodes that the switch waits for.
        "EncryptionAwaited" encryption_awaited: Vec<String>, "omit";
        /// Swarmlite extension: the names of the nodes that are down and have not reached the stage.
        "EncryptionLeftBehind" encryption_left_behind: Vec<String>, "omit";
        /// Swarmlite extension: the result of the last check of the backup repository, `ok` or `failed`. Reported only
        /// by managers.
        "RepositoryCheck" repository_check: String, "omit";
        /// Swarmlite extension: the time at which that check ended.
        "RepositoryCheckedAt" repository_checked_at: Option<GoTime>, "omit";
    }

    /// A manager.
    pub struct Peer {
        /// The node ID.
        "NodeID" node_id: String;
        /// `host:port`.
        "Addr" addr: String;
    }

    /// `GET /version`.
    pub struct Version {
        /// The product name.
        "Platform" platform: PlatformName;
        /// The server components and their versions.
        "Components" components: Vec<Component>, "omit";
        /// Version of the server.
        "Version" version: String;
        /// The newest supported API version.
        "ApiVersion" api_version: String;
        /// The oldest supported API version.
        "MinAPIVersion" min_api_version: String, "omit";
        /// Source revision.
        "GitCommit" git_commit: String;
        /// The compiler version, which Docker clients display.
        "GoVersion" go_version: String;
        /// Operating system.
        "Os" os: String;
        /// Architecture.
        "Arch" arch: String;
        /// Kernel.
        "KernelVersion" kernel_version: String, "omit";
        /// Experimental features are on.
        "Experimental" experimental: bool, "omit";
        /// When the server was built.
        "BuildTime" build_time: String, "omit";
    }

    /// The product name.
    pub struct PlatformName {
        /// The name.
        "Name" name: String;
    }

    /// A server component.
    pub struct Component {
        /// The component name.
        "Name" name: String;
        /// The component version.
        "Version" version: String;
        /// Additional details.
        "Details" details: BTreeMap<String, String>, "omit";
    }

    /// A line of `/events`.
    pub struct EventMessage {
        /// `node`, `service`, `container`, …
        "Type" kind: String;
        /// `create`, `update`, `remove`, …
        "Action" action: String;
        /// The object that the event refers to.
        "Actor" actor: Actor;
        /// `swarm` or `local`.
        "scope" scope: String, "omit";
        /// The event time, in seconds since the Unix epoch.
        "time" time_unix_s: i64, "omit";
        /// The event time, in nanoseconds since the Unix epoch.
        "timeNano" time_unix_ns: i64, "omit";
    }

    /// The object that an event refers to.
    pub struct Actor {
        /// The object's id.
        "ID" id: String;
        /// Additional details.
        "Attributes" attributes: BTreeMap<String, String>;
    }

    /// The body of every error.
    pub struct ErrorResponse {
        /// The error message.
        "message" message: String;
    }
}
