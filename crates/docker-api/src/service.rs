//! Bodies of the `/services` endpoints.

use crate::go::{GoDuration, GoTime, Ratio, omit};
use crate::{Endpoint, EndpointSpec, NetworkAttachmentConfig, ObjectVersion, TaskSpec};
use std::collections::BTreeMap;

bodies! {
    /// A service.
    pub struct Service {
        /// The service ID.
        "ID" id: String;
        /// The object version.
        "Version" version: ObjectVersion;
        /// The creation time.
        "CreatedAt" created_at: GoTime;
        /// The time of the last change.
        "UpdatedAt" updated_at: GoTime;
        /// The desired state.
        "Spec" spec: ServiceSpec;
        /// The spec before the last update, if any.
        "PreviousSpec" previous_spec: Option<ServiceSpec>, "omit";
        /// The allocated ports and virtual IPs.
        "Endpoint" endpoint: Endpoint;
        /// The progress of the last update, if any.
        "UpdateStatus" update_status: Option<UpdateStatus>, "omit";
        /// Task counts. Present only if requested.
        "ServiceStatus" service_status: Option<ServiceStatus>, "omit";
        /// The job's progress. Present only for jobs.
        "JobStatus" job_status: Option<JobStatus>, "omit";
        /// Swarmlite only: whether a user has stopped the service.
        "Stopped" is_stopped: bool, "omit";
        /// Swarmlite extension: whether some replicas are still to be restarted, or are not ready again.
        "Restarting" is_restarting: bool, "omit";
        /// Swarmlite only: for the job of a one-off command, the name of the service whose settings it has.
        "OneOffOf" one_off_of: String, "omit";
    }

    /// The desired state of a service.
    pub struct ServiceSpec {
        /// The service name.
        "Name" name: String, "omit";
        /// User labels.
        "Labels" labels: BTreeMap<String, String>;
        /// The template for each task.
        "TaskTemplate" task_template: TaskSpec;
        /// The scheduling mode.
        "Mode" mode: ServiceMode;
        /// The rolling update settings.
        "UpdateConfig" update_config: Option<UpdateConfig>, "omit";
        /// The rollback settings.
        "RollbackConfig" rollback_config: Option<UpdateConfig>, "omit";
        /// The deprecated location of the network list, used by old clients.
        "Networks" networks: Vec<NetworkAttachmentConfig>, "omit";
        /// The endpoint mode and published ports.
        "EndpointSpec" endpoint_spec: Option<EndpointSpec>, "omit";
    }

    /// The scheduling mode of a service. At most one field is set; the default is one replica.
    pub struct ServiceMode {
        /// Run a fixed number of tasks.
        "Replicated" replicated: Option<ReplicatedService>, "omit";
        /// Run one task on each node.
        "Global" global: Option<GlobalService>, "omit";
        /// Run a fixed number of tasks to completion.
        "ReplicatedJob" replicated_job: Option<ReplicatedJob>, "omit";
        /// Run one task to completion on each node.
        "GlobalJob" global_job: Option<GlobalService>, "omit";
    }

    /// The settings of a replicated service.
    pub struct ReplicatedService {
        /// The number of tasks. Defaults to 1.
        "Replicas" replicas: Option<u64>, "omit";
    }

    /// The settings of a global service or job. It has none.
    pub struct GlobalService {
    }

    /// The settings of a replicated job.
    pub struct ReplicatedJob {
        /// The maximum number of tasks that run concurrently.
        "MaxConcurrent" max_concurrent: Option<u64>, "omit";
        /// The number of tasks that must complete.
        "TotalCompletions" total_completions: Option<u64>, "omit";
    }

    /// The settings of a rolling update or rollback.
    pub struct UpdateConfig {
        /// The number of tasks to update concurrently, or 0 for all.
        "Parallelism" parallelism: u64;
        /// The delay between batches.
        "Delay" delay: GoDuration, "omit";
        /// `pause`, `continue` or `rollback`.
        "FailureAction" failure_action: String, "omit";
        /// How long a new task is watched for failure.
        "Monitor" monitor: GoDuration, "omit";
        /// The tolerated ratio of failed tasks.
        "MaxFailureRatio" max_failure_ratio: Ratio;
        /// `stop-first` or `start-first`.
        "Order" order: String;
    }

    /// The progress of an update.
    pub struct UpdateStatus  {
        /// `updating`, `paused`, `completed`, `rollback_started`, `rollback_paused` or `rollback_completed`.
        "State" state: String, "omit";
        /// The start time.
        "StartedAt" started_at: Option<GoTime>, "omit";
        /// The completion time.
        "CompletedAt" completed_at: Option<GoTime>, "omit";
        /// A human-readable status message.
        "Message" message: String, "omit";
        /// A Swarmlite extension: `starting`, `waiting`, `analyzing` or `paused` during a canary deployment.
        "CanaryPhase" canary_phase: Option<String>, "omit";
        /// A Swarmlite extension: why the canaries failed, if that caused this rollback.
        "CanaryFailure" canary_failure: Option<String>, "omit";
        /// A Swarmlite extension: whether the update completed with old tasks whose replacements failed.
        "OldTasksKept" old_tasks_kept: Option<bool>, "omit";
    }

    /// The task counts of a service.
    pub struct ServiceStatus {
        /// The number of running tasks.
        "RunningTasks" running_tasks: u64;
        /// The desired number of tasks.
        "DesiredTasks" desired_tasks: u64;
        /// The number of completed tasks of a job.
        "CompletedTasks" completed_tasks: u64;
    }

    /// The progress of a job.
    pub struct JobStatus {
        /// The current iteration.
        "JobIteration" job_iteration: ObjectVersion;
        /// The start time.
        "LastExecution" last_execution: GoTime;
    }

    /// The response to `POST /services/create`.
    pub struct ServiceCreateResponse {
        /// The ID of the new service.
        "ID" id: String, "omit";
        /// Warnings to show to the user.
        "Warnings" warnings: Option<Vec<String>>;
    }

    /// The response to `POST /services/{id}/update`.
    pub struct ServiceUpdateResponse {
        /// Warnings to show to the user.
        "Warnings" warnings: Option<Vec<String>>;
    }
}
