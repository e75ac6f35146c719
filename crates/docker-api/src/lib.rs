//! The wire format of the Docker Engine API: JSON bodies, error messages, filters and log framing. Shared by the server
//! and the CLI. The module [`client`] builds requests and decodes responses, over any transport.
//!
//! This crate defines the body types of the swarm endpoints, exactly as Docker serializes them. That includes whether
//! an empty field is omitted, `null` or `{}`. The crate also defines the messages and status codes of Docker's errors,
//! and Go's formats for times and durations. Source: moby `api/types/swarm` and `api/swagger.yaml`, API 1.24 to 1.56.
//!
//! This crate must never depend on the `model` crate, open a socket or make orchestration decisions. Fields that
//! Swarmlite does not support are also defined here, so that the server can detect and reject them.
//!
//! Deserialization follows Go: `null` is the same as absent, and unknown keys are ignored.

#![forbid(unsafe_code)]

#[macro_use]
mod wire;

pub mod access_socket;
pub mod client;
pub mod errors;
pub mod filters;
pub mod logs;
pub mod port_forward;
pub mod stdcopy;

mod access;
mod address;
mod alert;
mod autoscale;
mod backup;
mod canary;
mod container;
mod deployment;
mod doctor;
mod drill;
mod exec;
mod extensions;
mod go;
mod host_ip;
mod host_paths;
mod image_lookup;
mod import;
mod lifecycle;
mod login;
mod network;
mod node;
mod pushed_image;
mod route;
mod route_dns;
mod secret;
mod service;
mod size;
mod stack_copy;
mod stack_deploy;
mod stack_history;
mod stats;
mod status;
mod swarm;
mod system;
mod task;
mod time_arg;
mod token;
mod unsupported;
mod validation;
mod volume;
mod watch;

pub use access::{AccessGrant, AuditRecord, FullAuditPart};
pub use address::is_ip_address;
pub use alert::{AlertList, AlertSummary, WebhookStatus};
pub use autoscale::AUTOSCALE_LABEL;
pub use backup::{
    BackupPoint, BackupPreparation, BackupRun, BackupSetupRequest, BackupSetupResponse, HostPathSize, StackRestore,
    StackRestoreRequest,
};
pub use canary::{CanaryReport, ReleaseStats};
pub use container::{
    AppArmorOptions, BindOptions, ClusterOptions, ConfigReference, ContainerSpec, CredentialSpec, DnsConfig,
    FileTarget, HealthConfig, ImageOptions, Mount, MountDriver, Privileges, SeLinuxContext, SeccompOptions,
    SecretReference, TmpfsOptions, Ulimit, VolumeOptions,
};
pub use deployment::{
    CommitResponse, DeploymentFailure, DeploymentProgress, DeploymentRequest, ExplicitOptions, Hazard, KeptObject,
    ServiceRolloutProgress, StackState, StartRules,
};
pub use doctor::{DoctorFinding, DoctorHost, DoctorReport, FirewallChange, FirewallRule};
pub use drill::{DrillSummary, PassedDrill};
pub use errors::Failure;
pub use exec::{ExecCreateRequest, ExecCreateResponse, ExecInspect, ExecProcess, ExecStartRequest, PATH_STAT_HEADER};
pub use extensions::{
    CheckedNode, DiagnosedService, Diagnosis, DryRunNode, DryRunPendingTask, DryRunReport, DryRunReportStep,
    DryRunService, Exclusions, FailureOutput, NetworkCheck, NetworkCheckRequest, NetworkPath, NetworkPathStep,
    PathCounts, PlanEnd, RebalanceRequest, RejectedNode, RouteFaultDiagnosis, SimulateRequest, TaskDiagnosis,
};
pub use filters::Filters;
pub use go::{GoDuration, GoTime, InvalidDuration, InvalidTime, Ratio, Secret};
pub use host_ip::{HOST_IP_LABEL, InvalidHostIp, host_prefix, parse_host_ip};
pub use host_paths::{HostPath, HostPaths, HostPathsRequest, ProjectContainer, ProjectImage};
pub use image_lookup::{ImageLookup, ImageLookupRequest, ResolvedImage, is_earlier_build, is_registry_denial};
pub use import::{ImportRequest, ImportedService, ImportedTask};
pub use lifecycle::{RunRequest, StopRequest};
pub use login::{LoginCreateRequest, LoginCreateResponse, LoginSummary};
pub use network::{
    ConfigFrom, ContainerCreate, Endpoint, EndpointIpamConfig, EndpointResource, EndpointSettings, EndpointSpec,
    EndpointVirtualIp, Ipam, IpamConfig, IpamOptions, IpamStatus, Network, NetworkAttachment, NetworkAttachmentConfig,
    NetworkConnect, NetworkCreate, NetworkCreateResponse, NetworkDisconnect, NetworkKind, NetworkPeer,
    NetworkPruneResponse, NetworkService, NetworkServiceTask, NetworkStatus, NetworkingConfig, PortConfig,
    SubnetStatus, SwarmIpamConfig, SwarmNetwork, SwarmNetworkSpec,
};
pub use node::{
    EngineDescription, ManagerStatus, Node, NodeDescription, NodeRemoval, NodeSpec, NodeStatus, Platform,
    PluginDescription,
};
pub use pushed_image::{DigestList, ImageCommitRequest, PushedImage};
pub use route::{
    AccessLogMessage, AccessLogRecord, RouteCertificate, RouteCheck, RouteCheckRequest, RouteFinding, RouteSummary,
};
pub use route_dns::{RouteDns, RouteDnsName, RouteDnsNode};
pub use secret::{Data, IdResponse, SecretOrConfig, SecretOrConfigSpec};
pub use service::{
    GlobalService, JobStatus, ReplicatedJob, ReplicatedService, Service, ServiceCreateResponse, ServiceMode,
    ServiceSpec, ServiceStatus, ServiceUpdateResponse, UpdateConfig, UpdateStatus,
};
pub use size::{InvalidSize, ram_in_bytes};
pub use stack_copy::{CopiedVolume, StackCopy, StackCopyRequest, StackCopyStart};
pub use stack_deploy::{StackDeployRequest, StackDeployResponse};
pub use stack_history::{StackRollbackRequest, StackVersion, VersionBackup};
pub use stats::{
    NodeStats, ResourceTotals, RouteStats, ServiceStats, Stats, StatsDeployment, StatsHistory, StatsPoint, SwarmStats,
    TaskStats, TrafficStats, UsageStats,
};
pub use status::{MountReport, NodeLossReport, NodeReport, ServiceReport, StackReport, StatusReport, VolumeReport};
pub use swarm::{
    CaConfig, ClusterInfo, DispatcherConfig, EncryptionConfig, ExternalCa, InitRequest, JoinRequest, JoinTokens,
    OrchestrationConfig, RaftConfig, Swarm, SwarmSpec, SwarmUpdate, TaskDefaults, UnlockKey,
};
pub use system::{Actor, Component, ErrorResponse, EventMessage, Peer, PlatformName, SwarmInfo, Version};
pub use task::{
    ContainerStatus, DiscreteGenericResource, Driver, GenericResource, Limit, NamedGenericResource, Placement,
    PlacementPreference, PluginPrivilege, PluginSpec, PortStatus, ResourceRequirements, Resources, RestartPolicy,
    SpreadOver, Task, TaskSpec, TaskStatus,
};
pub use time_arg::{parse_time_arg, parse_time_arg_utc};
pub use token::{TokenCreateRequest, TokenCreateResponse, TokenSummary};
pub use unsupported::{
    Unsupported, unsupported_in_attachment, unsupported_in_endpoint, unsupported_in_network,
    unsupported_in_service_spec,
};
pub use validation::{RestartRequest, StackChanges, ValidateResponse, ValidationError};
pub use volume::{
    AnonymousMount, BackupSummary, FailedAttempt, OperationVolume, RemovedCopy, RetiredVolume, RetiredVolumeList,
    StackVolume, StackVolumeList, SwarmVolume, UnsearchedNode, VolumeBackup, VolumeCopy, VolumeMovePlan,
    VolumeMoveRequest, VolumeNode, VolumeOperation, VolumeRestoreRequest, VolumeRevertRequest,
};
pub use watch::{NodeSummary, ServiceSummary, TaskSummary, WatchUpdate};
pub use wire::{ObjectVersion, TlsInfo};
