//! Finds a service by its name in the swarm or in the Compose file.

use super::get;
use crate::client::ClientError;
use crate::commands::project_files::optional_project;
use crate::context::Context;
use crate::error::CliError;
use docker_api::Service;

/// Replaces each name from the project's Compose file by the service's name in the swarm. Other names stay as they are.
pub(crate) async fn expand(ctx: &Context, names: impl IntoIterator<Item = &mut String>) -> Result<(), CliError> {
    let Some(stack) = optional_project(ctx).await? else { return Ok(()) };
    for name in names {
        if is_inexact(name, &look_up(ctx, name).await)
            && let Some(service) = find_in_stack(ctx, &stack, name).await?
        {
            *name = service.spec.name;
        }
    }
    Ok(())
}

/// Finds a service by its exact name or ID, or else by its name in the project's Compose file, or else by an ID prefix.
/// Prefixes come last, because any ID may start with a name such as `db`.
pub(super) async fn find_service(ctx: &Context, name: &str) -> Result<Option<Service>, CliError> {
    let found = look_up(ctx, name).await;
    if is_inexact(name, &found)
        && let Some(stack) = optional_project(ctx).await?
        && let Some(own) = find_in_stack(ctx, &stack, name).await?
    {
        return Ok(Some(own));
    }
    found
}

fn is_inexact(name: &str, found: &Result<Option<Service>, CliError>) -> bool {
    match found {
        Ok(found) => {
            found.as_ref().is_none_or(|service| service.id != name && !service.spec.name.eq_ignore_ascii_case(name))
        }
        // Several IDs have this prefix.
        Err(error) => matches!(error, CliError::Client(ClientError::Daemon { status: 400, .. })),
    }
}

async fn find_in_stack(ctx: &Context, stack: &str, name: &str) -> Result<Option<Service>, CliError> {
    let found = look_up(ctx, &model::compose_service_name(stack, name)).await?;
    Ok(found.filter(|own| {
        own.spec.labels.get(model::STACK_LABEL).is_some_and(|label| label == stack)
            // The task `web.2` is not the service `web-2`.
            && (!name.contains('.') || compose_key(own) == Some(name))
    }))
}

/// Returns the service's key in the Compose file, if that has dots.
fn compose_key(service: &Service) -> Option<&str> {
    let labels = &service.spec.task_template.container_spec.as_ref()?.labels;
    labels.get(model::ComposeMember::SERVICE_LABEL).map(String::as_str)
}

/// Finds a service by its ID, name or unique ID prefix.
pub(super) async fn look_up(ctx: &Context, name: &str) -> Result<Option<Service>, CliError> {
    match get(ctx, name).await {
        Ok(service) => Ok(Some(service)),
        Err(CliError::Client(ClientError::Daemon { status: 404, .. })) => Ok(None),
        Err(e) => Err(e),
    }
}
