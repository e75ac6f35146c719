//! Works with Docker's daemon.
//!
//! That daemon cannot commit a set of changes, so [`SequentialBackend`] sends one request for each object. That also
//! serves changes that exceed one commit. The rest of the crate asks for a [`Capability`], and never for a release.

mod dry_run;
mod registry_auth;
mod sequence;
mod undo;

pub(crate) use sequence::{apply, create_secret_or_config};

use crate::change_set::{Attempt, Backend, ChangeSet, CopyPlan};
use crate::context::Context;
use crate::drift::LiveStack;
use crate::error::CommandError;
use crate::lookup::Capability;
use crate::record::DeploymentRecord;
use crate::resolve::{self, RegistryTimeouts};
use crate::{grant, validate};
use async_trait::async_trait;
use docker_api::client::{ClientError, SERVER_PREFIX, Transport};
use docker_api::{DryRunReport, HOST_IP_LABEL, Hazard, ImageLookup, ResolvedImage, StackChanges};
use serde::de::DeserializeOwned;
use stack::{SECRET_ENV_LABEL, Stack};

/// How Docker and Swarmlite begin their response to an unknown route.
const UNKNOWN_ROUTE: &str = "page not found";

/// The backend for Docker, and for changes that exceed one commit.
pub(crate) struct SequentialBackend;

/// Returns true if the daemon lacks the route of a request, rather than the object that it names.
pub fn is_unknown_route(error: &ClientError) -> bool {
    matches!(error, ClientError::Daemon { status: 404, message } if message.starts_with(UNKNOWN_ROUTE))
}

/// Returns the error for a daemon that lacks `feature`. `alternative` says what works without an upgrade.
pub fn unsupported(feature: &str, alternative: Option<&str>) -> CommandError {
    let alternative = alternative.map(|alternative| format!(", or {alternative}")).unwrap_or_default();
    CommandError::text(format!(
        "the daemon does not support {feature}, because it is Docker's or of an earlier release: connect to a current \
         Swarmlite (`swarmlite node upgrade` upgrades a swarm){alternative}"
    ))
}

/// Returns whether the daemon is Docker's rather than Swarmlite's.
pub(crate) async fn is_docker(ctx: &dyn Context) -> Result<bool, ClientError> {
    Ok(!ctx.lookup().supports(Capability::Commits) && !ctx.client().is_swarmlite().await?)
}

/// Requests one of Swarmlite's own objects. Returns `None` if the daemon lacks the object or its route.
pub(crate) async fn get_if_known<T: DeserializeOwned>(
    client: &dyn Transport,
    path: &str,
) -> Result<Option<T>, ClientError> {
    match client.get(path, &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
        // A proxy in front of a Docker daemon may deny the paths that it does not know.
        Err(ClientError::Daemon { status: 403, .. }) if client.is_swarmlite().await == Ok(false) => Ok(None),
        found => found.map(Some),
    }
}

/// Fails if the daemon would silently ignore a part of the deployment.
pub(crate) async fn check_daemon(ctx: &dyn Context, stack: &Stack) -> Result<(), CommandError> {
    if ctx.state().is_some_and(|state| state.checks_releases) {
        return Ok(());
    }
    if let Some(rest) = ctx.client().server_name().await?.strip_prefix(SERVER_PREFIX) {
        let Some(release) = rest.split(' ').next().filter(|own| model::is_unsupported_release(own)) else {
            return Ok(());
        };
        return Err(CommandError::text(format!(
            "cannot deploy: the manager runs release {release}, which this CLI does not support; run `swarmlite node \
             upgrade` first\nNothing was changed."
        )));
    }
    let with_label = |label: &'static str| {
        stack.services.iter().map(|service| &service.spec).filter(move |spec| spec.labels.contains_key(label))
    };
    if let Some(spec) = with_label(SECRET_ENV_LABEL).next() {
        return Err(CommandError::text(format!(
            "service {}: cannot pass a secret as an environment variable: the target swarm runs Docker Swarm; \
             deploy to Swarmlite, or mount the secret as a file\nNothing was changed.",
            spec.name
        )));
    }
    for spec in with_label(HOST_IP_LABEL) {
        ctx.warn(&format!(
            "Note: service {}: the target swarm runs Docker Swarm, which ignores host IPs, so the ports are open at \
             all addresses",
            spec.name
        ));
    }
    Ok(())
}

/// Fails if a grant denies a step that the validation of the changes leaves out, because it concerns services that stay
/// as they are or are removed: recording them, or renewing their credentials.
async fn check_grant(ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<(), CommandError> {
    if !grant::is_limited(ctx).await {
        return Ok(());
    }
    let unless_denied = |step: String, result: Result<(), CommandError>| match result {
        Err(CommandError::Client(error @ ClientError::Daemon { status: 403, .. })) => {
            Err(CommandError::text(format!("failed to {step}: {error}\nNothing was changed.")))
        }
        // Any other error is the step's own to handle.
        _ => Ok(()),
    };
    let changed = set.changed_services();
    for (name, auth) in set.auth.iter().filter(|(name, auth)| !auth.is_empty() && !changed.contains_key(*name)) {
        if let Some(service) = set.existing.get(*name) {
            unless_denied(
                format!("update service {name}"),
                registry_auth::dry_run(ctx, service, auth).await.map(drop),
            )?;
        }
    }
    let mut record = DeploymentRecord::read(ctx, set.stack_name).await?.unwrap_or_default();
    let live = LiveStack::read(ctx, &set.existing).await?;
    if set.is_rollback() || set.version.add_to(&mut record, ctx, &live, "").is_some() {
        return Ok(());
    }
    unless_denied(format!("record stack {}", set.stack_name), record.check_write(ctx, set.stack_name).await)
}

#[async_trait(?Send)]
impl Backend for SequentialBackend {
    async fn look_up_images(
        &self,
        ctx: &dyn Context,
        _: &str,
        timeouts: &RegistryTimeouts,
        images: Vec<ImageLookup>,
    ) -> Result<Vec<ResolvedImage>, CommandError> {
        let mut found = Vec::new();
        for ImageLookup { name, auth } in images {
            let auth = Vec::from_iter((!auth.0.is_empty()).then_some(("X-Registry-Auth", auth.0)));
            found.push(resolve::look_up(ctx, timeouts, &auth, &name).await);
        }
        Ok(found)
    }

    async fn validate(&self, ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<Vec<Hazard>, CommandError> {
        let mut hazards = Vec::new();
        // Docker accepts some settings that Swarmlite's checks reject, such as other network drivers.
        if set.changes != StackChanges::default() && !is_docker(ctx).await? {
            hazards =
                validate::against_swarm(ctx, set.stack, &set.changes, |kind, name| set.exists(kind, name)).await?;
        }
        check_grant(ctx, set).await?;
        Ok(hazards)
    }

    async fn plan(&self, ctx: &dyn Context, set: &ChangeSet<'_>, copy: CopyPlan) -> Result<DryRunReport, CommandError> {
        dry_run::plan(ctx, set, copy).await
    }

    async fn apply(&self, ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<Attempt, CommandError> {
        apply(ctx, set, "the daemon is Docker's").await
    }
}
