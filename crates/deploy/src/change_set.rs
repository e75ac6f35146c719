//! The changes of a deployment, and the interface through which they reach a daemon.

use crate::context::Context;
use crate::error::CommandError;
use crate::resolve::RegistryTimeouts;
use crate::version::NewVersion;
use async_trait::async_trait;
use docker_api::client::ClientError;
use docker_api::{
    CommitResponse, DryRunReport, Hazard, ImageLookup, ResolvedImage, SecretOrConfig, SecretOrConfigSpec, Service,
    ServiceSpec, StackChanges, TaskSpec, ValidationError,
};
use stack::Stack;
use std::collections::{BTreeMap, BTreeSet};

/// The objects that a deployment creates before its services, by kind and name.
pub(crate) type NewObjects<'s> = BTreeSet<(&'static str, &'s str)>;

/// The changes that are validated, planned and applied, with the facts that they were computed from.
pub(crate) struct ChangeSet<'s> {
    pub(crate) stack_name: &'s str,
    pub(crate) stack: &'s Stack,
    /// The request. It has a `deployment` exactly if the manager can receive it as one commit.
    pub(crate) changes: StackChanges,
    /// How many of the request's first services only release ports, before their own update.
    pub(crate) port_releases: usize,
    /// The order in which the services are deployed, as indexes into those of `stack`.
    pub(crate) order: Vec<usize>,
    pub(crate) new_objects: NewObjects<'s>,
    /// The stack's existing services, by name.
    pub(crate) existing: BTreeMap<String, Service>,
    /// The stack's existing secrets and configs, by kind and name.
    pub(crate) existing_files: BTreeMap<(&'static str, &'s str), SecretOrConfig>,
    /// The headers with the registry login of each service, by its name.
    pub(crate) auth: BTreeMap<&'s str, Vec<(&'static str, String)>>,
    /// The warnings about images, by the name of the service.
    pub(crate) image_warnings: BTreeMap<&'s str, String>,
    pub(crate) version: NewVersion,
    /// Whether this is the first deployment: the stack has no services and no deployment record.
    pub(crate) is_first: bool,
}

/// The part that the record of a stack copy has in a plan.
#[derive(Default)]
pub(crate) struct CopyPlan {
    /// The change to the record.
    pub(crate) change: Option<String>,
    /// Whether a separate dry run may reject a service, because it does not see that change.
    pub(crate) is_needed_first: bool,
}

/// The result of an attempt to apply changes.
pub(crate) enum Attempt {
    Committed(Box<CommitResponse>),
    /// The changes were applied request by request. Holds the IDs of the stack's services, by name.
    Applied(BTreeMap<String, String>),
    /// The request does not accept these hazards.
    Hazardous(Vec<Hazard>),
    /// The stack has changed since it was read.
    Outdated,
    /// The manager or the leader was lost, before or after the commit.
    Unknown(ClientError),
    /// The changes exceed the size of a request or of a transaction.
    TooLarge,
}

/// A way to bring a deployment to a daemon.
#[async_trait(?Send)]
pub(crate) trait Backend {
    /// Looks up images, and returns the results in the same order.
    async fn look_up_images(
        &self,
        ctx: &dyn Context,
        stack: &str,
        timeouts: &RegistryTimeouts,
        images: Vec<ImageLookup>,
    ) -> Result<Vec<ResolvedImage>, CommandError>;

    /// Fails if the swarm would reject one of the changes. Returns the hazards that are not accepted yet.
    async fn validate(&self, ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<Vec<Hazard>, CommandError>;

    /// Returns the plan of validated changes.
    async fn plan(&self, ctx: &dyn Context, set: &ChangeSet<'_>, copy: CopyPlan) -> Result<DryRunReport, CommandError>;

    /// Makes the changes, and reports them. An error describes the state in which they have left the stack.
    async fn apply(&self, ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<Attempt, CommandError>;
}

/// Removes a task's references to objects that do not exist yet, and returns whether it had any.
pub(crate) fn remove_references(task: &mut TaskSpec, new: &NewObjects<'_>) -> bool {
    let count = |task: &TaskSpec| {
        task.networks.len() + task.container_spec.as_ref().map_or(0, |c| c.secrets.len() + c.configs.len())
    };
    let before = count(task);
    task.networks.retain(|network| !new.contains(&("network", &network.target)));
    if let Some(container) = &mut task.container_spec {
        container.secrets.retain(|secret| !new.contains(&("secret", &secret.secret_name)));
        container.configs.retain(|config| !new.contains(&("config", &config.config_name)));
    }
    count(task) < before
}

impl ChangeSet<'_> {
    /// Returns true if the manager can receive the changes as one commit.
    pub(crate) fn is_atomic(&self) -> bool {
        self.changes.deployment.is_some()
    }

    pub(crate) fn is_rollback(&self) -> bool {
        self.version.restores.is_some()
    }

    /// Returns whether an object of a kind and name exists already.
    pub(crate) fn exists(&self, kind: &str, name: &str) -> bool {
        match kind {
            "service" => self.existing.contains_key(name),
            ValidationError::STACK_COPY => !self.existing.is_empty(),
            _ => !self.new_objects.contains(&(kind, name)),
        }
    }

    /// Returns the final specs of the services that are created or updated, by name.
    pub(crate) fn changed_services(&self) -> BTreeMap<&str, &ServiceSpec> {
        self.changes.services.iter().skip(self.port_releases).map(|spec| (spec.name.as_str(), spec)).collect()
    }

    /// Returns the secrets and configs, each with its kind and with the existing object if there is one.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&'static str, &SecretOrConfigSpec, Option<&SecretOrConfig>)> {
        let secrets = self.changes.secrets.iter().map(|file| ("secret", file));
        let files = secrets.chain(self.changes.configs.iter().map(|file| ("config", file)));
        files.map(|(kind, file)| (kind, file, self.existing_files.get(&(kind, file.name.as_str()))))
    }

    /// Returns the secrets and configs that do not exist yet, each with its kind.
    pub(crate) fn new_files(&self) -> impl Iterator<Item = (&'static str, &SecretOrConfigSpec)> {
        self.files().filter(|(.., existing)| existing.is_none()).map(|(kind, file, _)| (kind, file))
    }

    /// Returns the headers with the registry login of a service.
    pub(crate) fn auth_of(&self, service: &str) -> &[(&'static str, String)] {
        self.auth.get(service).map_or(&[], Vec::as_slice)
    }

    /// Reports the warnings about images, in the order of the stack's services.
    pub(crate) fn warn_about_images(&self, ctx: &dyn Context) {
        let warnings = self.stack.services.iter().filter_map(|s| self.image_warnings.get(s.spec.name.as_str()));
        warnings.for_each(|warning| ctx.warn(warning));
    }
}
