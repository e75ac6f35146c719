//! The bodies of `POST /swarmlite/stacks/{name}/deploy`.

use crate::go::omit;
use crate::{DryRunReport, Secret};
use std::collections::BTreeMap;

bodies! {
    /// A request to deploy a stack from the text of one Compose file.
    pub struct StackDeployRequest {
        /// The YAML text, which may contain credentials.
        "Compose" compose: Secret;
        /// The variables for interpolation in the Compose file. No other variables are available.
        "Env" env: BTreeMap<String, Secret>;
        /// Whether to remove the stack's services that the Compose file does not define.
        "Prune" prune: bool;
        /// Instead of `Compose`, the new spec of one of the stack's services.
        "Service" service: Option<crate::ServiceSpec>;
        /// The object version of the service on which that spec is based.
        "ServiceVersion" service_version: u64;
        /// Instead of `Compose`, the names of the stack's services to restart.
        "Restart" restart: Vec<String>, "omit";
        /// The variables that may be empty although the last deployment had a value.
        "AllowEmpty" allowed_empty: Vec<String>, "omit";
        /// Whether to accept the changes that look like mistakes, as `--yes` does.
        "Yes" is_confirmed: bool, "omit";
        /// The `Preview` of the plan that the user has seen. The request fails if that plan no longer holds.
        "Preview" preview: String, "omit";
        /// Whether to return a plan instead of changing anything.
        "Plan" plan: bool;
        /// Whether the defaults of `swarmlite deploy` and `swarmlite rollback` apply.
        "SafeDefaults" policy: model::DeploymentPolicy;
    }

    /// The outcome of a deployment.
    pub struct StackDeployResponse {
        /// The plan, if one was requested and the stack is valid.
        "Plan" plan: Option<DryRunReport>;
        /// Identifies the state of the stack and the images for which the plan holds.
        "Preview" preview: String, "omit";
        /// The standard output of `stack deploy`.
        "Output" output: String;
        /// The notes and warnings of `stack deploy`.
        "Notes" notes: Vec<String>;
        /// The reason why the deployment failed, or empty if it succeeded.
        "Error" error: String;
    }
}
