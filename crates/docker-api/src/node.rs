//! Bodies of the `/nodes` endpoints.

use crate::go::{GoTime, omit};
use crate::{ObjectVersion, Resources, TlsInfo};
use serde_json::Value;
use std::collections::BTreeMap;

bodies! {
    /// The response to `POST /swarm/leave` and `DELETE /nodes/{id}` if the node has data. Docker sends no body.
    pub struct NodeRemoval {
        /// The data that only the node has, and how to get it back.
        "Warnings" warnings: Vec<String>, "omit";
    }

    /// A node.
    pub struct Node {
        /// The node ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The user-specified settings.
        "Spec" spec: NodeSpec;
        /// The properties that the node reports.
        "Description" description: NodeDescription;
        /// The node's status, as determined by the managers.
        "Status" status: NodeStatus;
        /// Present only for a manager.
        "ManagerStatus" manager_status: Option<ManagerStatus>, "omit";
    }

    /// The user-specified settings of a node.
    pub struct NodeSpec {
        /// An optional name.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// `worker` or `manager`.
        "Role" role: String, "omit";
        /// `active`, `pause` or `drain`.
        "Availability" availability: String, "omit";
    }

    /// The properties that a node reports.
    pub struct NodeDescription {
        /// Host name.
        "Hostname" hostname: String, "omit";
        /// Architecture and operating system.
        "Platform" platform: Platform;
        /// The node's total resources.
        "Resources" resources: Resources;
        /// The node's container engine.
        "Engine" engine: EngineDescription;
        /// The issuer of the node's certificate.
        "TLSInfo" tls_info: TlsInfo;
        /// Storage plugins.
        "CSIInfo" csi_info: Vec<Value>, "omit";
    }

    /// Architecture and operating system.
    pub struct Platform {
        /// Such as `x86_64`.
        "Architecture" architecture: String, "omit";
        /// Such as `linux`.
        "OS" os: String, "omit";
    }

    /// A node's container engine.
    pub struct EngineDescription {
        /// The engine version.
        "EngineVersion" engine_version: String, "omit";
        /// The engine's labels.
        "Labels" labels: BTreeMap<String, String>, "omit";
        /// The installed plugins.
        "Plugins" plugins: Vec<PluginDescription>, "omit";
    }

    /// A plugin.
    pub struct PluginDescription {
        /// Such as `Network`.
        "Type" kind: String, "omit";
        /// Such as `bridge`.
        "Name" name: String, "omit";
    }

    /// A node's status, as determined by the managers.
    pub struct NodeStatus {
        /// `unknown`, `down`, `ready` or `disconnected`.
        "State" state: String, "omit";
        /// A human-readable reason for the state.
        "Message" message: String, "omit";
        /// Why a ready node gets no new tasks: [`NodeStatus::DISK_FULL`] or [`NodeStatus::START_FAULT`]. This is a
        /// Swarmlite extension.
        "Cause" cause: String, "omit";
        /// The IP address.
        "Addr" addr: String, "omit";
    }

    /// A manager's Raft membership status.
    pub struct ManagerStatus {
        /// True for the leader.
        "Leader" leader: bool, "omit";
        /// `unknown`, `reachable` or `unreachable`.
        "Reachability" reachability: String, "omit";
        /// `host:port`.
        "Addr" addr: String, "omit";
    }
}

impl NodeStatus {
    /// The cause of a node whose disk is nearly full.
    pub const DISK_FULL: &str = "disk-full";
    /// The cause of a node on which tasks fail to start.
    pub const START_FAULT: &str = "start-fault";

    /// Returns true if the node's disk is nearly full.
    pub fn is_disk_full(&self) -> bool {
        self.cause == NodeStatus::DISK_FULL
    }
}
