//! The bodies with which a client reads a stack, commits its deployment, and follows the leader's verdict.

use crate::go::omit;
use crate::{
    AccessGrant, GoDuration, Network, SecretOrConfig, SecretOrConfigSpec, Service, ServiceReport, ValidationError,
};
use std::collections::BTreeMap;

bodies! {
    /// `GET /swarmlite/stacks/{name}/state`: everything that a deployment compares with, from one snapshot.
    pub struct StackState {
        /// Changes whenever the stack's history or the spec of one of its services does.
        "Revision" revision: String;
        /// The swarm's ID.
        "SwarmID" swarm_id: String;
        /// The hostname of the manager that answers.
        "Manager" manager: String;
        /// The client's name and role.
        "Client" client: AccessGrant;
        /// Whether the stack is a copy.
        "IsCopy" is_copy: bool;
        /// Whether all nodes can deliver a project's files into volumes.
        "DeliversFiles" delivers_files: bool;
        /// Whether all nodes can take over a single file as a volume.
        "AdoptsFiles" adopts_files: bool;
        /// Whether a node's engine is too old to mount a part of a volume.
        "LacksSubpaths" lacks_subpaths: bool;
        /// Whether the latest deployment had the defaults of `swarmlite deploy`.
        "SafeDefaults" policy: model::DeploymentPolicy;
        /// Whether the leader can remove the services in a request's `Retired`, and judge its `Partial`.
        "ChecksReleases" checks_releases: bool;
        /// The stack's services.
        "Services" services: Vec<Service>;
        /// All swarm networks that the client sees.
        "Networks" networks: Vec<Network>;
        /// All secrets that the client sees.
        "Secrets" secrets: Vec<SecretOrConfig>;
        /// All configs that the client sees. Only the stack's record has its data.
        "Configs" configs: Vec<SecretOrConfig>;
        /// The recorded versions that a leader has judged, and that have never worked.
        "UnprovenVersions" unproven_versions: Vec<u64>;
        /// The versions that were rolled back automatically, each with whether nothing of it stayed.
        "RolledBackVersions" rolled_back_versions: BTreeMap<u64, bool>;
    }

    /// The part of a [`crate::StackChanges`] that makes them a version of a stack.
    pub struct DeploymentRequest {
        /// The stack.
        "Stack" stack: String;
        /// The revision from which the changes were computed. They are committed only if it is still current.
        "Revision" revision: String;
        /// The stack's record with the new version, or `null` if the stack can have no record.
        "Record" record: Option<SecretOrConfigSpec>;
        /// The numbers of the versions in `Record`, newest first.
        "Versions" versions: Vec<u64>;
        /// The number of the version that the new one replaces, or 0.
        "Replaces" replaces: u64;
        /// The number of the current version, if it has the same services. It stays current unless data changes.
        "Repeats" repeats: Option<u64>;
        /// The number of the version whose configs a rollback restores.
        "Restores" restores: Option<u64>;
        /// Whether the defaults of `swarmlite deploy` apply.
        "SafeDefaults" policy: model::DeploymentPolicy;
        /// The services that the leader removes if the deployment succeeds.
        "Retired" retired: Vec<String>, "omit";
        /// Whether one object changes, without a Compose file. No other job runs, and the start rules stay.
        "Partial" is_partial: bool, "omit";
        /// How long the services may go without progress.
        "Timeout" timeout: GoDuration;
        /// All services of the version, by name.
        "Services" services: BTreeMap<String, ExplicitOptions>;
        /// The rules for starting the services that have any, by name. They need the safe defaults.
        "StartRules" start_rules: BTreeMap<String, StartRules>, "omit";
        /// For each volume that stands for a relative mount, the directories in which a node may have its data.
        "Directories" directories: BTreeMap<String, Vec<String>>, "omit";
        /// The volumes that the Compose file declares as external.
        "ExternalVolumes" external_volumes: Vec<String>, "omit";
        /// The names of the data that the services may start without.
        "ReleasedData" released_data: Vec<String>, "omit";
        /// The hazards that the client accepts. Any other one prevents the commit. Without this field, none does.
        "Accepted" accepted: Option<Vec<Hazard>>, "omit";
        /// Whether a start without another swarm's backup or a Compose project's data is a hazard, not only a warning.
        "OffersRestore" offers_restore: bool, "omit";
        /// The record to store if the version in `Repeats` stays current. It has new facts about that version.
        "AmendedRecord" amended_record: Option<SecretOrConfigSpec>, "omit";
        /// The IDs of the volume operations that have backed up the stack for this deployment.
        "Backups" backups: Vec<String>, "omit";
        /// Whether the rollback comes with the data of its version. Nothing then returns to the newer services.
        "RestoresData" restores_data: bool, "omit";
        /// Whether that data is the one that the stack's last restore has replaced.
        "UndoesRestore" undoes_restore: bool, "omit";
        /// Whether the rollback gives secrets the values that they had in its version.
        "RestoresSecrets" restores_secrets: bool, "omit";
    }

    /// A consequence of a deployment that its user may not expect. Only `swarmlite deploy` has any.
    pub struct Hazard {
        /// One of the constants of this type. Later releases may add others.
        "Kind" kind: String;
        /// The name of the service or secret.
        "Object" object: String;
        /// The route, port, schedule or volume of that service, or empty.
        "Item" item: String, "omit";
        /// A description that completes the sentence "This deployment will".
        "Message" message: String, "omit";
    }

    /// The rules of a Compose file for starting a service that its spec cannot express.
    pub struct StartRules {
        /// The dependencies with the condition `service_started`.
        "Started" started: Vec<String>, "omit";
        /// The dependencies with `required: false`.
        "Optional" optional: Vec<String>, "omit";
        /// The dependencies with `restart: true`.
        "RestartsWith" restarts_with: Vec<String>, "omit";
        /// Whether the service is a job only because another one waits for its completion.
        "ImpliedJob" is_implied_job: bool, "omit";
        /// Whether a node skips the pull if it has the image.
        "PreferLocalImage" prefers_local_image: bool, "omit";
        /// Whether a node never pulls the image from a registry.
        "ForbidPull" forbids_pull: bool, "omit";
    }

    /// The options that a service's Compose file sets, and that no default may override.
    pub struct ExplicitOptions {
        /// `update_config.order`
        "Order" order: bool, "omit";
        /// `rollback_config.order`
        "RollbackOrder" rollback_order: bool, "omit";
        /// `update_config.failure_action`
        "FailureAction" failure_action: bool, "omit";
        /// The ports with `mode: ingress`, each by its published number, or else by its target.
        "IngressPorts" ingress_ports: Vec<u16>, "omit";
    }

    /// The response to `POST /swarmlite/commit`. Nothing was changed if one of the first four fields is set.
    pub struct CommitResponse {
        /// The changes that were rejected.
        "Errors" errors: Vec<ValidationError>, "omit";
        /// The hazards that the request does not accept.
        "Hazards" hazards: Vec<Hazard>, "omit";
        /// Whether the stack has changed since the request's revision.
        "Outdated" is_outdated: bool, "omit";
        /// Whether the changes exceed the size of a transaction.
        "TooLarge" is_too_large: bool, "omit";
        /// For a rollback with data, the operations of the restore. The leader makes the changes in the course of it.
        "Operations" operations: Vec<crate::VolumeOperation>, "omit";
        /// The changes, one line for each object.
        "Changes" changes: Vec<String>, "omit";
        /// Warnings for the user.
        "Warnings" warnings: Vec<String>, "omit";
        /// The routes that the swarm no longer serves.
        "RemovedRoutes" removed_routes: Vec<String>, "omit";
        /// The IDs of the stack's services, by name.
        "ServiceIDs" service_ids: BTreeMap<String, String>, "omit";
        /// The deployment, unless the leader cannot judge it.
        "Deployment" deployment: Option<DeploymentProgress>, "omit";
    }

    /// `GET /swarmlite/stacks/{name}/deployment`: the progress or the outcome of a deployment.
    pub struct DeploymentProgress {
        /// The stack.
        "Stack" stack: String;
        /// The number of the deployed version.
        "Version" version: u64;
        /// `in-progress`, `succeeded`, `failed`, `rolling-back`, `rolled-back` or `superseded`.
        "State" state: String;
        /// The services whose canaries wait for a user, if nothing else holds the deployment up.
        "AwaitingPromotion" awaiting_promotion: Vec<String>, "omit";
        /// The services that the leader judges.
        "Progress" progress: Vec<ServiceRolloutProgress>, "omit";
        /// The services that failed.
        "Failures" failures: Vec<DeploymentFailure>;
        /// The version that the automatic rollback restores. It is 0 if that version was never recorded.
        "Restored" restored: Option<u64>, "omit";
        /// The objects that the automatic rollback left as they were.
        "Kept" kept: Vec<KeptObject>;
        /// Problems that do not fail the deployment.
        "Warnings" warnings: Vec<String>, "omit";
        /// The state of all services, once the deployment has ended.
        "Services" services: Vec<ServiceReport>;
        /// The URLs of all routes, once the deployment has ended.
        "URLs" urls: Vec<String>;
    }

    /// The progress of one service in a deployment.
    pub struct ServiceRolloutProgress {
        /// The service's name.
        "Name" name: String;
        /// Whether the service works.
        "Ready" is_ready: bool;
        /// A description of its progress.
        "Message" message: String;
        /// Its latest failed task, which does not decide the outcome yet.
        "LastFailure" last_failure: Option<DeploymentFailure>, "omit";
    }

    /// The failure of a service.
    pub struct DeploymentFailure {
        /// The service's name.
        "Service" service: String;
        /// The cause.
        "Cause" cause: String;
        /// The ID of the task that failed, or empty.
        "TaskID" task_id: String, "omit";
        /// The error of that task, while the task exists. Tasks that failed in the same way have the same one.
        "TaskError" task_error: String, "omit";
        /// The end of that task's output, if the client may read logs.
        "Lines" lines: Vec<String>;
    }

    /// A service, secret or config that was not rolled back.
    pub struct KeptObject {
        /// Its name.
        "Name" name: String;
        /// The reason.
        "Reason" reason: String;
        /// Whether its earlier image was tried, and did not work.
        "NeedsNewer" needs_newer: bool, "omit";
    }
}

impl Hazard {
    /// A route gets no request, because a service outside the stack holds it.
    pub const HELD_ROUTE: &str = "held-route";
    /// A job without a schedule is stopped while it runs.
    pub const RUNNING_JOB: &str = "running-job";
    /// A service is removed.
    pub const REMOVED_SERVICE: &str = "removed-service";
    /// No service has a route any longer.
    pub const REMOVED_ROUTE: &str = "removed-route";
    /// The stack no longer publishes a port.
    pub const REMOVED_PORT: &str = "removed-port";
    /// A service loses its backup schedule.
    pub const REMOVED_SCHEDULE: &str = "removed-backup-schedule";
    /// A service gets another backup schedule.
    pub const REPLACED_SCHEDULE: &str = "replaced-backup-schedule";
    /// A secret gets another value.
    pub const REPLACED_SECRET: &str = "replaced-secret";
    /// A volume starts empty, although the repository has another swarm's backup of it.
    pub const UNRESTORED_VOLUME: &str = "unrestored-volume";
    /// A new stack starts without data, although a node has a Compose project of another name.
    pub const UNUSED_PROJECT: &str = "unused-project";
    /// A task with data would be stopped before it has been ready.
    pub const STARTING_TASK: &str = "starting-task";
    /// A rollback would give a database an earlier image.
    pub const DOWNGRADED_DATABASE: &str = "downgraded-database";

    /// Returns the fields that identify the hazard.
    pub fn key(&self) -> [&str; 3] {
        [&self.kind, &self.object, &self.item]
    }
}
