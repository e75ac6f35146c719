//! The domain model: IDs, specs, objects, task states and their transitions, and limits.
//!
//! **Owns** the domain types. Values are valid by construction where a type can express the rule ([`ServiceName`],
//! [`TaskState`]). Validation that needs other objects happens in other crates.
//!
//! **Must never** do I/O, read the clock, or depend on Docker's JSON or protobuf. The serde derives exist only for the
//! persisted format: MessagePack with field names, to which fields are only ever added (see
//! docs/internals/architecture.md).

#![forbid(unsafe_code)]

pub mod limits;
pub mod persisted;
pub mod secret_env;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

mod access;
mod acme;
mod address_family;
mod address_pool;
mod alert;
mod attachment;
mod audit;
mod backup;
mod backup_command;
mod backup_point;
mod bug_switch;
mod canary;
mod cluster;
mod compose_names;
mod constraint;
mod container;
mod cron;
mod data_change;
mod data_search;
mod depends_on;
mod deployment_policy;
mod disk;
mod disk_history;
mod dns;
mod docker_socket;
mod drill;
mod encryption;
mod expand;
mod foreign_use;
mod generic;
mod history;
mod host;
mod host_facts;
mod id;
mod identity_claim;
mod image;
mod image_lookup;
mod image_reference;
mod lease;
mod listeners;
mod local_data;
mod logs;
mod meta;
mod mode;
mod mount_record;
mod native_route;
mod network;
mod node;
mod normalize;
mod one_off;
mod packed_endpoint;
mod path_presence;
mod placement;
mod policy;
mod port_check;
mod ports;
mod probe;
mod project_files;
mod proxy_probe;
mod raft_settings;
mod recovery;
mod reference;
mod release;
mod released_update;
mod retired_volume;
mod rollout;
mod route_dns;
mod route_probe;
mod route_settings;
mod runtime;
mod sample;
mod scaling;
mod secret;
mod service;
mod stack_copy;
mod stack_history;
mod stale_copy;
mod standby;
mod start_fault;
mod stop;
mod task;
mod task_cause;
mod task_container;
mod template;
mod template_context;
mod text;
mod update_details;
mod url_path;
mod usage;
mod volume;
mod volume_operation;
mod volume_request;

pub use access::{AccessRole, Grant, GrantedName, Grants, InvalidPattern, InvalidPortRange, NamePattern, PortRange};
pub use acme::{Acme, AcmeAccount, AcmePolicy, CertificateOrder, ChallengeRecord, OpenOrder};
pub use address_family::{AddressFamily, is_placeholder_address};
pub use address_pool::distant_pool;
pub use alert::{Alert, AlertKey, AlertState, DeliveryFailure};
pub use attachment::{AddressRequest, NetworkAttachment, ReportedAttachment, StandaloneContainer};
pub use audit::{AuditEntry, AuditSection, PackedAuditEntry};
pub use backup::{
    BackupHistory, BackupInfo, BackupMethod, BackupRecords, BackupRepository, BackupRetention, BackupStatus,
    RepositoryDamage, RepositoryProbe,
};
pub use backup_command::{BackupCommandCause, BackupCommandFailure};
pub use backup_point::{
    BackupPoint, Consistency, DirectoryStep, Download, Expiry, NewPoint, PointLabel, RESTORE_DIR_PREFIX, SavedPoint,
};
pub use bug_switch::BugSwitch;
pub use canary::{CanaryDeployment, CanaryPhase};
pub use cluster::{
    AttestationKey, CertificateHistory, Cluster, ClusterSecurity, ClusterSpec, CustomJoinToken, ExternalCa, JoinTokens,
    Login, RootCa, RootRotation, SharedKey, TunnelKeys, UnlockKey,
};
pub use compose_names::compose_service_name;
pub use constraint::{Constraint, InvalidConstraint};
pub use container::{
    AppArmor, ContainerSpec, Device, DnsConfig, Gpus, Healthcheck, HostAccess, Mount, MountKind, Privileges,
    RegistryAuth, SeLinux, Seccomp, Ulimit,
};
pub use cron::{Concurrency, CronSpec, CronState, InvalidSchedule, Schedule, TimeZoneName, UnknownTimeZone};
pub use data_change::DataChangeQuery;
pub use data_search::{
    ComposeMember, DataFindings, DataQuery, ForeignContainer, ForeignImage, ForeignMount, FoundData, NetworkNeighbor,
};
pub use depends_on::{DependencyCondition, PendingChange, ServiceRevision, StartRules};
pub use deployment_policy::DeploymentPolicy;
pub use disk::{DiskPolicy, ImageCleanup};
pub use disk_history::{DiskIncident, NewerState, TaskSummary};
pub use dns::{NameKind, NameScope, NameTable, Resolution, resolve_name};
pub use docker_socket::DockerSocket;
pub use drill::{DrillCheck, DrillFailure, DrillStatus, DrillSuccess, RunningDrill};
pub use encryption::{EncryptionStage, is_internet_address, is_private_address};
pub use expand::ExpandError;
pub use foreign_use::{ForeignPort, ForeignUse, SecondWriter};
pub use generic::InvalidGenericResource;
pub use history::{Epoch, Forks, History, HistoryMark, Rival};
pub use host::{Host, HostError};
pub use host_facts::{EngineRules, FirewallKind, HostFacts, HostFirewall, Opening, ResticState, SystemFacts};
pub use id::{
    AttachmentId, ClusterId, ConfigId, InvalidId, NetworkId, NodeId, SecretId, ServiceId, StandbyId, TaskId,
    VolumeOperationId,
};
pub use identity_claim::{CloneRule, DaemonRun, IdentityClaim};
pub use image::{Digest, Image, InvalidDigest, PUSHED_IMAGE_PREFIX, UnsupportedPlatform, check_platforms, image_key};
pub use image_lookup::{ImageAccess, ImageQuery, RegistryAnswer, is_rate_limit};
pub use image_reference::{ImageReference, familiar_name};
pub use lease::{Lease, LeaseIntent, LeaseRequest, LeaseResponse, LeaseState};
pub use listeners::{Listeners, most_common_route_port};
pub use local_data::{
    AnonymousMount, AnonymousVolumes, CopyOrigin, DataSource, LeftData, Parked, PathLocation, ServiceData, TaskData,
};
pub use logs::{LastLines, SavedLog, SavedLogsQuery};
pub use meta::{Meta, STACK_LABEL, Timestamp};
pub use mode::{JobRun, Mode, Rebalance, ServiceProgress, SlotId, SlotKey, TaskMove};
pub use mount_record::{MountRecord, RecordedMount, RecordedMounts};
pub use native_route::{NativeRoute, NativeRouteError};
pub use network::{
    Attachment, Endpoint, EndpointRecord, KeysRecord, Network, NetworkName, NetworkRequest, NetworkSpec, NetworkTarget,
    NodeRecord, ServiceRecord, Subnet, SubnetSpec, VirtualIp, Vni, encrypted_port,
};
pub use node::{
    Availability, EngineDescription, ManagerStatus, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, NodeTls,
    Platform, Resources, Role,
};
pub use normalize::are_same_ports;
pub use one_off::{OneOffJob, OneOffTask};
pub use packed_endpoint::{EndpointGroup, PackedEndpoint};
pub use path_presence::{PathContent, PathPresence};
pub use placement::{GenericRequest, GenericResource, Placement, Preference};
pub use policy::{
    AllowedDevices, Autopilot, Backoff, ClusterPolicy, HostAccessDenied, HostPolicy, RebalancePolicy, ReservedHost,
    RoutePolicy, SPARE_MANAGER_LABEL,
};
pub use port_check::{FIRST_DYNAMIC_PORT, PortCheck, PortFault};
pub use probe::{DataPathReport, PeerPath, ProbePeer, ProbeReport, ProbeRequest, TrafficOutcome, TrafficProbe};
pub use project_files::{ArchiveLink, FILE_SUBPATH, FileVersions, PROJECT_FILES_NAME};
pub use proxy_probe::{AddressHistory, FaultEffect, ProxyFault, ProxyProbe, ProxyProbeReport};
pub use raft_settings::{InvalidRaftSettings, RaftSettings, RaftTicks};
pub use recovery::{HistoryChoice, LostVolume, Recovery};
pub use reference::{
    ConfigReference, ConfigTarget, DataSelection, DependencyFile, DependencyRef, FileMode, FileTarget, InvalidFileMode,
    InvalidTarget, SECRETS_DIR, SecretReference, TargetConflict, TargetPath,
};
pub use release::{OutdatedRelease, UpgradeRequired, is_unsupported_release};
pub use released_update::ReleasedUpdate;
pub use retired_volume::{RemovalFacts, RetiredVolume};
pub use rollout::{
    KeptReason, RestorePoint, Rollout, RolloutFailure, RolloutState, ServiceChange, ServiceRollout, StackRollouts,
    VersionOutcome,
};
pub use route_dns::{AddressClaim, DnsNode, DnsPhase, PublishedName, RouteDnsPolicy, RouteDnsState};
pub use route_probe::{RedirectScope, RouteAnswer, RouteId, RouteProbe, RouteProbeRequest, RouteRecord};
pub use route_settings::{RouteLimits, RouteSettings};
pub use runtime::{PluginPrivilege, PluginSpec, Runtime};
pub use sample::{
    HostSample, LatencyHistogram, RequestCounts, ResourceSample, ServiceTraffic, TrafficSample, UsageReport,
};
pub use scaling::{AUTOSCALE_LABEL, ScalingStep};
pub use secret::{
    Config, Data, Dependency, DependencyId, DependencyKind, DependencyName, DependencySpec, InvalidData,
    InvalidDependencyName, InvalidSignal, InvalidUpdateBy, Payload, PayloadId, Secret, Signal, Templating, UpdateBy,
};
pub use service::{
    EndpointMode, EndpointSpec, FailureAction, InvalidServiceName, Limits, LogDriver, PortConfig, Protocol,
    PublishMode, ResourceRequirements, RestartCondition, RestartPolicy, Service, ServiceName, ServiceSpec, TaskSpec,
    UpdateConfig, UpdateOrder, UpdateState, UpdateStatus,
};
pub use stack_copy::{CopiedData, CopiedVolume, CopyPhase, StackCopies, StackCopy};
pub use stack_history::RecordedImages;
pub use stale_copy::{Staleness, UnusedCopy, WriteLoss};
pub use standby::{Capture, CapturedVolume, Round, RoundFailure, RoundFault, Side, Standby};

pub use start_fault::{StartFailures, StartFault};
pub use stop::{ServiceRestart, ServiceStop, StartOrder, StopCause};
pub use task::{ContainerStatus, Departure, Failover, Inherited, PortStatus, StopReason, Task, TaskState, TaskStatus};
pub use task_cause::TaskCause;
pub use task_container::{Resumption, TASK_NAME_LABEL, has_copied_labels};
pub use template::{InvalidTemplate, Template, TemplateValue};
pub use template_context::TemplateContext;
pub use update_details::UpdateDetails;
pub use url_path::{normal_path, percent_decode};
pub use usage::{HostPort, NodeUsage, SlotUsage};
pub use volume::{FirstData, InvalidVolumeName, LocalMount, OnNodeLoss, ReplacedCopy, Volume, VolumeCopy, VolumeName};
pub use volume_operation::{
    OperationDetails, OperationKind, OperationOutcome, OperationPhase, OperationTrigger, OperationVolume,
    PendingRollback, PreviousData, RestoreFrom, StagingVolume, VolumeOperation,
};
pub use volume_request::{
    CopyPass, DataChannel, OperationFence, Protection, TransferProgress, VolumeCall, VolumeFailure, VolumeMessage,
    VolumeRequest, VolumeResponse, VolumeUsage,
};
