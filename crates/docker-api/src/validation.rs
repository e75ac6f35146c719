//! A set of changes, which `POST /swarmlite/validate` checks, `POST /swarmlite/plan` simulates and
//! `POST /swarmlite/commit` applies.

use crate::go::omit;
use crate::{DeploymentRequest, Hazard, NetworkCreate, Secret, SecretOrConfigSpec, ServiceSpec, StackCopyRequest};
use std::collections::BTreeMap;

bodies! {
    /// The changes of a deployment. They are checked in the order of the fields below. Each check assumes that the
    /// earlier changes have been applied.
    pub struct StackChanges {
        /// The name of the stack that `Copy` is about.
        "CopyName" copy_name: String, "omit";
        /// The request that begins the deployment of a stack copy. If it is refused, the whole validation fails.
        "Copy" copy: Option<StackCopyRequest>, "omit";
        /// The names of the images to push.
        "Images" images: Vec<String>, "omit";
        /// Networks to create.
        "Networks" networks: Vec<NetworkCreate>, "omit";
        /// Secrets to create, or to update if the name exists.
        "Secrets" secrets: Vec<SecretOrConfigSpec>, "omit";
        /// Configs to create, or to update if the name exists.
        "Configs" configs: Vec<SecretOrConfigSpec>, "omit";
        /// Names of the services to remove.
        "RemovedServices" removed_services: Vec<String>, "omit";
        /// Services to create, or to update if the name exists. They may refer to secrets and configs by name alone.
        "Services" services: Vec<ServiceSpec>, "omit";
        /// Names of the secrets to remove.
        "RemovedSecrets" removed_secrets: Vec<String>, "omit";
        /// Names of the configs to remove.
        "RemovedConfigs" removed_configs: Vec<String>, "omit";
        /// Names of the networks to remove.
        "RemovedNetworks" removed_networks: Vec<String>, "omit";
        /// Whether the services are updated with `canary=skip`, which bypasses canary deployments.
        "SkipCanaries" skip_canaries: bool, "omit";
        /// Names of those `Services` that return to their previous spec, as with `rollback=previous`.
        "RolledBackServices" rolled_back_services: Vec<String>, "omit";
        /// The `X-Registry-Auth` value for each service, by name. One that is not in `Services` gets only the login.
        "Logins" logins: BTreeMap<String, Secret>, "omit";
        /// Present if the changes deploy a version of a stack.
        "Deployment" deployment: Option<DeploymentRequest>, "omit";
        /// The services to restart, after the other changes.
        "Restart" restart: Option<RestartRequest>, "omit";
    }

    /// A request to restart services of a stack in their containers.
    pub struct RestartRequest {
        /// The names of the services. A stopped one starts, and a job runs again.
        "Services" services: Vec<String>;
        /// Whether to leave out the services that depend on them with `restart: true`.
        "NoDependents" skips_dependents: bool, "omit";
        /// The grace period of the tasks, in place of their own.
        "Timeout" timeout: Option<crate::GoDuration>, "omit";
        /// The stack whose services the other changes update, if there are any.
        "Stack" stack: String, "omit";
        /// The revision of that stack from which those changes were derived.
        "Revision" revision: String, "omit";
    }

    /// The result of a [`StackChanges`].
    pub struct ValidateResponse {
        /// The changes that would be rejected, in the order checked. The list may be truncated, and is empty if all
        /// changes are valid.
        "Errors" errors: Vec<ValidationError>;
        /// The hazards that a valid deployment does not accept.
        "Hazards" hazards: Vec<Hazard>, "omit";
    }

    /// A change that would be rejected.
    pub struct ValidationError {
        /// `image`, `network`, `secret`, `config`, `service` or `stack copy`.
        "Kind" kind: String;
        /// The object's name.
        "Name" name: String;
        /// The error that the change would return.
        "Message" message: String;
    }
}

impl ValidationError {
    /// The kind of an error about a stack copy as a whole. Its message names no object of another stack.
    pub const STACK_COPY: &str = "stack copy";
}
