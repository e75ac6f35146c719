//! Sends a deployment to the manager as one commit.

use crate::change_set::{Attempt, Backend, ChangeSet, CopyPlan};
use crate::compat::SequentialBackend;
use crate::context::Context;
use crate::error::CommandError;
use crate::resolve::{LOOKUP_PATH, RegistryTimeouts};
use crate::{plan, validate};
use async_trait::async_trait;
use docker_api::client::{ClientError, decode};
use docker_api::{
    CommitResponse, DryRunReport, Hazard, ImageLookup, ImageLookupRequest, ResolvedImage, ServiceSpec, StackChanges,
};

const PATH: &str = "/swarmlite/commit";
/// The number of images in one request.
const LOOKUP_BATCH: usize = 200;

/// The backend for Swarmlite's managers. Changes that exceed one request are checked in sequence.
pub(crate) struct AtomicBackend;

/// Asks the manager to commit changes. The response tells whether it has.
pub(crate) async fn commit(ctx: &dyn Context, changes: &StackChanges) -> Result<CommitResponse, ClientError> {
    decode(&format!("POST {PATH}"), &ctx.client().post(PATH, &plan::form_query(ctx, changes), changes).await?)
}

/// Returns the lines that `docker stack deploy` prints for the changes.
fn docker_lines(set: &ChangeSet<'_>) -> Vec<String> {
    let networks = set.changes.networks.iter().map(|network| format!("Creating network {}", network.name));
    let files = set.new_files().map(|(kind, file)| format!("Creating {kind} {}", file.name));
    let removed = set.changes.removed_services.iter().map(|name| format!("Removing service {name}"));
    let services = set.changes.services.iter().map(|ServiceSpec { name, .. }| match set.existing.get(name) {
        Some(old) => format!("Updating service {name} (id: {})", old.id),
        None => format!("Creating service {name}"),
    });
    networks.chain(files).chain(removed).chain(services).collect()
}

/// Reports the changes that the manager has committed.
fn report(ctx: &dyn Context, set: &ChangeSet<'_>, response: &CommitResponse) -> Result<(), CommandError> {
    let lines = if set.version.policy.has_own_output { response.changes.clone() } else { docker_lines(set) };
    lines.iter().try_for_each(|line| ctx.step(line))?;
    set.warn_about_images(ctx);
    response.warnings.iter().for_each(|warning| ctx.warn(warning));
    for route in &response.removed_routes {
        ctx.warn(&format!("\nWARNING: {}\n", convert::rollout::removed_route_warning(route)));
    }
    Ok(())
}

#[async_trait(?Send)]
impl Backend for AtomicBackend {
    async fn look_up_images(
        &self,
        ctx: &dyn Context,
        stack: &str,
        _: &RegistryTimeouts,
        images: Vec<ImageLookup>,
    ) -> Result<Vec<ResolvedImage>, CommandError> {
        let mut found = Vec::new();
        for batch in images.chunks(LOOKUP_BATCH) {
            let request = ImageLookupRequest { stack: stack.to_owned(), images: batch.to_vec() };
            let response = ctx.client().post(LOOKUP_PATH, &[], &request).await?;
            found.extend(decode::<Vec<ResolvedImage>>(&format!("POST {LOOKUP_PATH}"), &response)?);
        }
        Ok(found)
    }

    async fn validate(&self, ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<Vec<Hazard>, CommandError> {
        if !set.is_atomic() {
            return SequentialBackend.validate(ctx, set).await;
        }
        validate::against_swarm(ctx, set.stack, &set.changes, |kind, name| set.exists(kind, name)).await
    }

    async fn plan(&self, ctx: &dyn Context, set: &ChangeSet<'_>, copy: CopyPlan) -> Result<DryRunReport, CommandError> {
        if !set.is_atomic() {
            return SequentialBackend.plan(ctx, set, copy).await;
        }
        let mut report = plan::request_joint(ctx, &set.changes).await?;
        report.objects.splice(..0, copy.change);
        Ok(DryRunReport { changes: report.changes || !report.objects.is_empty(), ..report })
    }

    async fn apply(&self, ctx: &dyn Context, set: &ChangeSet<'_>) -> Result<Attempt, CommandError> {
        if !set.is_atomic() {
            return Ok(Attempt::TooLarge);
        }
        let changes = StackChanges { copy: None, images: Vec::new(), ..set.changes.clone() };
        let response = match commit(ctx, &changes).await {
            Err(error) if error.is_transient() => return Ok(Attempt::Unknown(error)),
            response => response?,
        };
        validate::reject(set.stack, response.errors.clone(), |kind, name| set.exists(kind, name))?;
        if !response.hazards.is_empty() {
            return Ok(Attempt::Hazardous(response.hazards));
        }
        if response.is_outdated || response.is_too_large {
            return Ok(if response.is_outdated { Attempt::Outdated } else { Attempt::TooLarge });
        }
        report(ctx, set, &response)?;
        Ok(Attempt::Committed(Box::new(response)))
    }
}
