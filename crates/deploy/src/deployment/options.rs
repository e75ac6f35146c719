//! The options of a deployment.

use super::backup;
use super::guards::Consent;
use crate::variables::ProjectVariables;
use docker_api::GoDuration;
use model::DeploymentPolicy;
use std::collections::BTreeSet;

/// The options of a deployment.
#[derive(Clone)]
pub struct Options {
    /// Whether to return a plan instead of changing anything.
    pub plan: bool,
    /// Whether to remove the stack's services that the Compose files do not define.
    pub prune: bool,
    /// When to query the registry for an image's digest.
    pub resolve_image: ResolveImage,
    /// Whether to send the user's registry logins. `None` sends those that an image needs.
    pub sends_logins: Option<bool>,
    /// Whether a rollback discards the changes that other clients made after the last deployment, and downgrades databases.
    pub force: bool,
    /// The decisions of the command.
    pub policy: DeploymentPolicy,
    /// How long the services may go without progress.
    pub timeout: GoDuration,
    /// How long to wait for a running job, if that differs from `timeout`.
    pub job_timeout: Option<GoDuration>,
    /// Whether the caller waits for the outcome, so that it can remove [`AppliedStack::retired`].
    pub waits: bool,
    /// The Git commit of the files, or empty.
    pub commit: String,
    /// How the user agrees to the hazards of a deployment.
    pub consent: Consent,
    /// The names of the data that the services may start without.
    pub released_data: Vec<String>,
    /// The variables of the files. Without them, no loss counts as an omission.
    pub variables: Option<ProjectVariables>,
    /// The variables that may be empty although the last deployment had a value.
    pub allowed_empty: Vec<String>,
    /// The backup to take before the commit.
    pub backup: Option<std::rc::Rc<dyn backup::StackBackup>>,
    /// Whether the caller of a rollback has stopped the stack, and restores the data of that version.
    pub restores_data: bool,
    /// Whether that data is the one that the stack's last restore has replaced.
    pub undoes_restore: bool,
    /// Whether a rollback gives secrets the values that they had in its version.
    pub restores_secrets: bool,
    /// The services that the files define, but that the command leaves as they are.
    pub unselected: BTreeSet<String>,
    /// The services that get new containers even if they are unchanged.
    pub recreated: BTreeSet<String>,
    /// Whether a service with both `image` and `build` is built only if no registry has that image.
    pub prefers_published: bool,
    /// Whether to commit nothing unless a service changes.
    pub needs_service_change: bool,
}

impl Default for Options {
    /// Returns the defaults of `stack deploy`.
    fn default() -> Options {
        Options {
            plan: false,
            prune: false,
            resolve_image: ResolveImage::Always,
            sends_logins: Some(false),
            force: false,
            policy: DeploymentPolicy::STACK_DEPLOY,
            timeout: GoDuration::from_secs(600),
            job_timeout: None,
            waits: false,
            commit: String::new(),
            consent: Consent::Unattended,
            released_data: Vec::new(),
            variables: None,
            allowed_empty: Vec::new(),
            backup: None,
            restores_data: false,
            undoes_restore: false,
            restores_secrets: false,
            unselected: BTreeSet::new(),
            recreated: BTreeSet::new(),
            prefers_published: false,
            needs_service_change: false,
        }
    }
}

/// When to query the registry for an image's digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ResolveImage {
    /// On every deployment.
    #[default]
    Always,
    /// Only if the image in the file has changed.
    Changed,
    /// Never query the registry.
    Never,
}
