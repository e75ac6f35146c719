//! Bodies of the `/tasks` endpoints, and the task spec that services use as their template.

use crate::go::{GoDuration, GoTime, omit};
use crate::{ContainerSpec, NetworkAttachmentConfig, ObjectVersion, Platform, PortConfig};
use serde_json::Value;
use std::collections::BTreeMap;

bodies! {
    /// A task.
    pub struct Task {
        /// The task ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The task name.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// The task's spec.
        "Spec" spec: TaskSpec;
        /// The service it belongs to.
        "ServiceID" service_id: String, "omit";
        /// The slot number. Absent for a global task.
        "Slot" slot: u64, "omit";
        /// The assigned node.
        "NodeID" node_id: String, "omit";
        /// The current state.
        "Status" status: TaskStatus;
        /// The desired state.
        "DesiredState" desired_state: String, "omit";
        /// The attached networks and the task's addresses in them.
        "NetworksAttachments" networks_attachments: Vec<Value>, "omit";
        /// The assigned generic resources.
        "GenericResources" generic_resources: Vec<GenericResource>, "omit";
        /// The job iteration that the task belongs to, if it is part of a job.
        "JobIteration" job_iteration: Option<ObjectVersion>, "omit";
        /// Cluster volumes it uses.
        "Volumes" volumes: Option<Vec<Value>>;
    }

    /// The spec of a task.
    pub struct TaskSpec {
        /// A container.
        "ContainerSpec" container_spec: Option<ContainerSpec>, "omit";
        /// A plugin of the engine.
        "PluginSpec" plugin_spec: Option<PluginSpec>, "omit";
        /// A standalone container's network attachment. Not supported; parsed only so that it can be rejected.
        "NetworkAttachmentSpec" network_attachment_spec: Option<Value>, "omit";
        /// Resource limits and reservations.
        "Resources" resources: Option<ResourceRequirements>, "omit";
        /// The restart policy.
        "RestartPolicy" restart_policy: Option<RestartPolicy>, "omit";
        /// Placement constraints and preferences.
        "Placement" placement: Option<Placement>, "omit";
        /// The networks to attach to.
        "Networks" networks: Vec<NetworkAttachmentConfig>, "omit";
        /// The log driver.
        "LogDriver" log_driver: Option<Driver>, "omit";
        /// A counter. Incrementing it replaces all tasks, even if the rest of the spec is unchanged.
        "ForceUpdate" force_update: u64;
        /// `container` or `plugin`; `attachment` is not supported.
        "Runtime" runtime: String, "omit";
    }

    /// An engine plugin. Unlike elsewhere, Docker uses lowercase JSON keys here.
    pub struct PluginSpec {
        /// The local name of the plugin on the node.
        "name" name: String, "omit";
        /// The remote reference to pull.
        "remote" remote: String, "omit";
        /// The granted privileges.
        "privileges" privileges: Vec<PluginPrivilege>, "omit";
        /// Whether to install the plugin without enabling it.
        "disabled" disabled: bool, "omit";
        /// `KEY=value` settings.
        "env" env: Vec<String>, "omit";
    }

    /// A privilege granted to a plugin.
    pub struct PluginPrivilege {
        /// The kind of privilege.
        "name" name: String, "omit";
        /// A human-readable description.
        "description" description: String, "omit";
        /// The granted values.
        "value" value: Vec<String>, "omit";
    }

    /// A driver and its options.
    pub struct Driver {
        /// The driver name.
        "Name" name: String, "omit";
        /// The driver options.
        "Options" options: BTreeMap<String, String>, "omit";
    }

    /// The resource limits and reservations of a task.
    pub struct ResourceRequirements {
        /// Enforced by the engine.
        "Limits" limits: Option<Limit>, "omit";
        /// Reserved by the scheduler.
        "Reservations" reservations: Option<Resources>, "omit";
        /// The swap allowed in addition to `Limits.MemoryBytes`, in bytes. -1 means unlimited, and absent means the
        /// engine's default.
        "SwapBytes" swap_bytes: Option<i64>, "omit";
        /// How readily the kernel swaps the container's memory, 0 to 100; absent (or -1) for the host's own setting.
        "MemorySwappiness" memory_swappiness: Option<i64>, "omit";
    }

    /// The resource limits of a task.
    pub struct Limit {
        /// CPU, in billionths of a core.
        "NanoCPUs" nano_cpus: i64, "omit";
        /// Memory, in bytes.
        "MemoryBytes" memory_bytes: i64, "omit";
        /// The maximum number of processes.
        "Pids" pids: i64, "omit";
    }

    /// The resources that a node has or a task reserves.
    pub struct Resources {
        /// CPU, in billionths of a core.
        "NanoCPUs" nano_cpus: i64, "omit";
        /// Memory, in bytes.
        "MemoryBytes" memory_bytes: i64, "omit";
        /// User-defined resources, such as GPUs.
        "GenericResources" generic_resources: Vec<GenericResource>, "omit";
    }

    /// A user-defined resource, either named or counted.
    pub struct GenericResource {
        /// A named resource.
        "NamedResourceSpec" named: Option<NamedGenericResource>, "omit";
        /// A counted resource.
        "DiscreteResourceSpec" discrete: Option<DiscreteGenericResource>, "omit";
    }

    /// A named resource.
    pub struct NamedGenericResource {
        /// The resource kind.
        "Kind" kind: String, "omit";
        /// The resource's name.
        "Value" value: String, "omit";
    }

    /// A counted resource.
    pub struct DiscreteGenericResource {
        /// The resource kind.
        "Kind" kind: String, "omit";
        /// The amount.
        "Value" value: i64, "omit";
    }

    /// The restart policy of a task.
    pub struct RestartPolicy {
        /// `none`, `on-failure` or `any`.
        "Condition" condition: String, "omit";
        /// The delay before a restart.
        "Delay" delay: Option<GoDuration>, "omit";
        /// The maximum number of restarts within the window, or 0 for no limit.
        "MaxAttempts" max_attempts: Option<u64>, "omit";
        /// The period over which restarts are counted.
        "Window" window: Option<GoDuration>, "omit";
    }

    /// The placement constraints and preferences of a task.
    pub struct Placement {
        /// Such as `node.labels.zone==a`.
        "Constraints" constraints: Vec<String>, "omit";
        /// Spread preferences, in order of precedence.
        "Preferences" preferences: Vec<PlacementPreference>, "omit";
        /// The maximum number of replicas per node, or 0 for no limit.
        "MaxReplicas" max_replicas: u64, "omit";
        /// The platforms that the image supports.
        "Platforms" platforms: Vec<Platform>, "omit";
    }

    /// A placement preference.
    pub struct PlacementPreference {
        /// The label to spread tasks over.
        "Spread" spread: Option<SpreadOver>;
    }

    /// A node label. Tasks are spread evenly across the label's values.
    pub struct SpreadOver {
        /// Such as `node.labels.zone`.
        "SpreadDescriptor" spread_descriptor: String;
    }

    /// The current state of a task, and the reason for it.
    pub struct TaskStatus {
        /// The time at which the state was reached.
        "Timestamp" timestamp: GoTime;
        /// The state.
        "State" state: String, "omit";
        /// A human-readable status message.
        "Message" message: String, "omit";
        /// The error message, if any.
        "Err" err: String, "omit";
        /// The status of the task's container.
        "ContainerStatus" container_status: Option<ContainerStatus>, "omit";
        /// Ports published on its node.
        "PortStatus" port_status: PortStatus;
    }

    /// A task's container.
    pub struct ContainerStatus {
        /// The container ID in the engine.
        "ContainerID" container_id: String;
        /// Process id on the node.
        "PID" pid: i64;
        /// Exit code.
        "ExitCode" exit_code: i64;
    }

    /// Ports published on a task's node.
    pub struct PortStatus {
        /// The ports.
        "Ports" ports: Vec<PortConfig>, "omit";
    }
}
