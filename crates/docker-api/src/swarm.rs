//! Bodies of the `/swarm` endpoints.

use crate::go::{GoDuration, GoTime, Secret, omit};
use crate::{Driver, ObjectVersion, TlsInfo};
use std::collections::BTreeMap;

bodies! {
    /// The swarm, as `/info` shows it: without the join tokens.
    pub struct ClusterInfo {
        /// The cluster ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The user-specified settings.
        "Spec" spec: SwarmSpec;
        /// The certificate authority.
        "TLSInfo" tls_info: TlsInfo;
        /// Whether a CA rotation is in progress.
        "RootRotationInProgress" root_rotation_in_progress: bool;
        /// Address pools for overlay networks, CIDR.
        "DefaultAddrPool" default_addr_pool: Vec<String>;
        /// The prefix length of subnets allocated from the pools.
        "SubnetSize" subnet_size: u32;
        /// UDP port of the data path.
        "DataPathPort" data_path_port: u32;
    }

    /// The swarm, as `/swarm` shows it.
    pub struct Swarm {
        /// The cluster ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The user-specified settings.
        "Spec" spec: SwarmSpec;
        /// The certificate authority.
        "TLSInfo" tls_info: TlsInfo;
        /// Whether a CA rotation is in progress.
        "RootRotationInProgress" root_rotation_in_progress: bool;
        /// Address pools for overlay networks, CIDR.
        "DefaultAddrPool" default_addr_pool: Vec<String>;
        /// The prefix length of subnets allocated from the pools.
        "SubnetSize" subnet_size: u32;
        /// UDP port of the data path.
        "DataPathPort" data_path_port: u32;
        /// The tokens with which new nodes join.
        "JoinTokens" join_tokens: JoinTokens;
    }

    /// The tokens with which new nodes join.
    pub struct JoinTokens {
        /// The worker token.
        "Worker" worker: Secret;
        /// The manager token.
        "Manager" manager: Secret;
    }

    /// The user-specified settings of a swarm.
    pub struct SwarmSpec {
        /// The swarm's name: `default`.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// Task history settings.
        "Orchestration" orchestration: OrchestrationConfig;
        /// Raft settings.
        "Raft" raft: RaftConfig;
        /// Heartbeat settings.
        "Dispatcher" dispatcher: DispatcherConfig;
        /// CA and certificate settings.
        "CAConfig" ca_config: CaConfig;
        /// Defaults for tasks that do not specify their own settings.
        "TaskDefaults" task_defaults: TaskDefaults;
        /// Settings for encryption at rest.
        "EncryptionConfig" encryption_config: EncryptionConfig;
    }

    /// The body of `POST /swarm/update`: a complete or partial [`SwarmSpec`].
    pub struct SwarmUpdate {
        /// The swarm's name: `default`, or empty.
        "Name" name: String, "omit";
        /// All user labels.
        "Labels" labels: Option<BTreeMap<String, String>>, "omit";
        /// Task history settings.
        "Orchestration" orchestration: OrchestrationConfig;
        /// Raft settings.
        "Raft" raft: RaftConfig;
        /// Heartbeat settings.
        "Dispatcher" dispatcher: DispatcherConfig;
        /// CA and certificate settings.
        "CAConfig" ca_config: Option<CaConfig>, "omit";
        /// Defaults for tasks that do not specify their own settings.
        "TaskDefaults" task_defaults: TaskDefaults;
        /// Settings for encryption at rest.
        "EncryptionConfig" encryption_config: Option<EncryptionConfig>, "omit";
    }

    /// Task history settings.
    pub struct OrchestrationConfig {
        /// The number of finished tasks kept per slot. A negative value keeps all.
        "TaskHistoryRetentionLimit" task_history_retention_limit: Option<i64>, "omit";
    }

    /// Raft settings.
    pub struct RaftConfig {
        /// Log entries between snapshots.
        "SnapshotInterval" snapshot_interval: u64, "omit";
        /// Old snapshots kept.
        "KeepOldSnapshots" keep_old_snapshots: Option<u64>, "omit";
        /// The number of log entries kept after a snapshot for slow followers.
        "LogEntriesForSlowFollowers" log_entries_for_slow_followers: u64, "omit";
        /// Election timeout, in ticks.
        "ElectionTick" election_tick: i64;
        /// Heartbeat, in ticks.
        "HeartbeatTick" heartbeat_tick: i64;
    }

    /// Heartbeat settings.
    pub struct DispatcherConfig {
        /// The interval between an agent's heartbeats.
        "HeartbeatPeriod" heartbeat_period: GoDuration, "omit";
    }

    /// CA and certificate settings.
    pub struct CaConfig {
        /// Validity of a node's certificate.
        "NodeCertExpiry" node_cert_expiry: GoDuration, "omit";
        /// External CAs that sign node certificates.
        "ExternalCAs" external_cas: Vec<ExternalCa>, "omit";
        /// A new root certificate in PEM format. Never returned.
        "SigningCACert" signing_ca_cert: String, "omit";
        /// The key of the new root certificate in PEM format. Never returned.
        "SigningCAKey" signing_ca_key: Secret, "omit";
        /// A counter whose change triggers a CA rotation.
        "ForceRotate" force_rotate: u64, "omit";
    }

    /// An external CA that signs node certificates.
    pub struct ExternalCa {
        /// The signing protocol: `cfssl`.
        "Protocol" protocol: String;
        /// The URL for signing requests.
        "URL" url: String;
        /// Options, which are stored unchanged.
        "Options" options: BTreeMap<String, String>, "omit";
        /// The root certificate that the CA signs with, in PEM format. Empty means the swarm's current root.
        "CACert" ca_cert: String;
    }

    /// Defaults for tasks that do not specify their own settings.
    pub struct TaskDefaults {
        /// The default log driver.
        "LogDriver" log_driver: Option<Driver>, "omit";
    }

    /// Settings for encryption at rest.
    pub struct EncryptionConfig {
        /// Whether managers need the unlock key after a restart.
        "AutoLockManagers" auto_lock_managers: bool;
    }

    /// `POST /swarm/init`.
    pub struct InitRequest {
        /// The address to listen on. Defaults to the daemon's configured address.
        "ListenAddr" listen_addr: Option<String>;
        /// The address advertised to other nodes.
        "AdvertiseAddr" advertise_addr: String;
        /// Address of the data path.
        "DataPathAddr" data_path_addr: String;
        /// UDP port of the data path; 0 for the default.
        "DataPathPort" data_path_port: u32;
        /// Whether to restart the cluster with this node as its only manager.
        "ForceNewCluster" force_new_cluster: bool;
        /// The user-specified settings.
        "Spec" spec: SwarmSpec;
        /// Whether managers need the unlock key after a restart.
        "AutoLockManagers" auto_lock_managers: bool;
        /// `active`, `pause` or `drain`.
        "Availability" availability: String;
        /// Address pools for overlay networks, CIDR.
        "DefaultAddrPool" default_addr_pool: Option<Vec<String>>;
        /// The prefix length of subnets allocated from the pools, or 0 for the default.
        "SubnetSize" subnet_size: u32;
    }

    /// `POST /swarm/join`.
    pub struct JoinRequest {
        /// The address to listen on. Defaults to the daemon's configured address.
        "ListenAddr" listen_addr: Option<String>;
        /// The address advertised to other nodes.
        "AdvertiseAddr" advertise_addr: String;
        /// Address of the data path.
        "DataPathAddr" data_path_addr: String;
        /// The addresses of the managers to contact.
        "RemoteAddrs" remote_addrs: Vec<String>;
        /// The join token.
        "JoinToken" join_token: Secret;
        /// `active`, `pause` or `drain`.
        "Availability" availability: String;
    }

    /// The key that unlocks managers: `GET /swarm/unlockkey`, `POST /swarm/unlock`.
    pub struct UnlockKey {
        /// `SWMKEY-…`; empty when there is none.
        "UnlockKey" unlock_key: Secret;
    }
}

// === impl SwarmUpdate ===

impl SwarmUpdate {
    /// Builds the complete spec. If the update omits the labels, the CA settings or the encryption settings, they keep
    /// their `current` value instead of being reset.
    pub fn merge_with(self, current: SwarmSpec) -> SwarmSpec {
        SwarmSpec {
            name: self.name,
            labels: self.labels.unwrap_or(current.labels),
            orchestration: self.orchestration,
            raft: self.raft,
            dispatcher: self.dispatcher,
            ca_config: self.ca_config.unwrap_or(current.ca_config),
            task_defaults: self.task_defaults,
            encryption_config: self.encryption_config.unwrap_or(current.encryption_config),
        }
    }
}
