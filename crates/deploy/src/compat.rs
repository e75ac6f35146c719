//! Works with daemons that are Docker's or of an earlier release.
//!
//! Such a daemon cannot commit a set of changes, so [`SequentialBackend`] sends one request for each object. That also
//! serves changes that exceed one commit. The rest of the crate asks for a [`Capability`], and never for a release.

mod dry_run;
mod host_ip;
mod registry_auth;
mod secret_variables;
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
use docker_api::client::{ClientError, Transport};
use docker_api::{DryRunReport, Hazard, ImageLookup, ResolvedImage, Service, StackChanges};
use serde::de::DeserializeOwned;
use stack::Stack;
use std::collections::BTreeMap;

/// How Docker and all releases of Swarmlite begin their response to an unknown route.
const RELEASED_UNKNOWN_ROUTE: &str = "page not found";

/// The backend for Docker, and for managers up to release 0.4.0.
pub(crate) struct SequentialBackend;

/// Returns true if the daemon lacks the route of a request, rather than the object that it names.
pub fn is_unknown_route(error: &ClientError) -> bool {
    matches!(error, ClientError::Daemon { status: 404, message } if message.starts_with(RELEASED_UNKNOWN_ROUTE))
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

/// Fails if the swarm would silently ignore a part of the stack, and removes the parts that it does not need.
pub(crate) async fn adapt(
    ctx: &dyn Context,
    stack: &mut Stack,
    existing: &BTreeMap<String, Service>,
) -> Result<(), CommandError> {
    secret_variables::check_support(ctx, stack).await?;
    host_ip::adapt(ctx, stack, existing).await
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
        apply(ctx, set, "the daemon is Docker's or of an earlier release").await
    }
}
