//! The decisions in which `swarmlite deploy` differs from `stack deploy`, whichever client starts the deployment.
//!
//! The table of defaults in `docs/reference/deployments.md` describes them for users.

use serde::{Deserialize, Serialize};

/// One of two sets of decisions. It is stored and sent as a boolean, which is true for [`DeploymentPolicy::DEPLOY`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools)] // one for each decision
pub struct DeploymentPolicy {
    /// Whether the command has its own output and lists all problems, instead of imitating `docker stack deploy`.
    pub has_own_output: bool,
    /// Whether the command waits for the outcome by default.
    pub waits: bool,
    /// Whether the command builds the `build` sections by default.
    pub builds: bool,
    /// Whether the command sends the logins that the images need by default.
    pub sends_needed_logins: bool,
    /// Whether a running tag that no longer resolves to a digest is an error.
    pub requires_digests: bool,
    /// Whether the file is read, and its services behave, as under Docker Compose.
    pub follows_compose: bool,
    /// Whether a change that endangers data or a route is refused, instead of causing a warning.
    pub refuses_hazards: bool,
    /// Whether a new task starts first where that is safe, unless the file sets an order.
    pub starts_first: bool,
    /// Whether the routes must keep working.
    pub checks_routes: bool,
    /// Whether a service fails as soon as its failure is certain, instead of at the timeout.
    pub fails_early: bool,
    /// Whether a failure rolls the whole stack back, unless the file sets another failure action.
    pub rolls_back_stack: bool,
    /// Whether a manual rollback goes to the previous good version, instead of undoing the last deployment.
    pub returns_to_good_version: bool,
    /// Whether a rollback restores jobs without running them.
    pub skips_old_jobs: bool,
    /// Whether a deployment waits for a running job that it would replace.
    pub waits_for_jobs: bool,
}

impl DeploymentPolicy {
    /// The policy of `swarmlite deploy` and `swarmlite rollback`.
    pub const DEPLOY: DeploymentPolicy = DeploymentPolicy::of(true);
    /// The policy of `stack deploy` and `stack rollback`, which follows Docker.
    pub const STACK_DEPLOY: DeploymentPolicy = DeploymentPolicy::of(false);

    const fn of(has_safe_defaults: bool) -> DeploymentPolicy {
        let on = has_safe_defaults;
        DeploymentPolicy {
            has_own_output: on,
            waits: on,
            builds: on,
            sends_needed_logins: on,
            requires_digests: on,
            follows_compose: on,
            refuses_hazards: on,
            starts_first: on,
            checks_routes: on,
            fails_early: on,
            rolls_back_stack: on,
            returns_to_good_version: on,
            skips_old_jobs: on,
            waits_for_jobs: on,
        }
    }
}

impl Default for DeploymentPolicy {
    fn default() -> DeploymentPolicy {
        DeploymentPolicy::STACK_DEPLOY
    }
}

impl From<bool> for DeploymentPolicy {
    fn from(has_safe_defaults: bool) -> DeploymentPolicy {
        DeploymentPolicy::of(has_safe_defaults)
    }
}

impl From<DeploymentPolicy> for bool {
    fn from(policy: DeploymentPolicy) -> bool {
        policy == DeploymentPolicy::DEPLOY
    }
}
