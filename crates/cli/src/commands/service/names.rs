//! Finds a service by its name in the swarm or in the Compose file.

use super::get;
use crate::client::ClientError;
use crate::commands::project_files::optional_project;
use crate::context::Context;
use crate::error::CliError;
use docker_api::Service;
use tokio::sync::OnceCell;

/// Looks up the names of one command, and reads the Compose file at most once.
pub(super) struct ServiceNames<'a> {
    ctx: &'a Context,
    stack: OnceCell<Option<String>>,
}

/// Replaces each name from the project's Compose file by the service's name in the swarm. Other names stay as they are.
pub(crate) async fn expand(ctx: &Context, names: impl IntoIterator<Item = &mut String>) -> Result<(), CliError> {
    let known = ServiceNames::new(ctx);
    for name in names {
        *name = known.full_name(name).await?;
    }
    Ok(())
}

/// Finds a service by its exact name or ID, or else by its name in the project's Compose file, or else by an ID prefix.
pub(super) async fn find_service(ctx: &Context, name: &str) -> Result<Option<Service>, CliError> {
    let found = look_up(ctx, name).await;
    ServiceNames::new(ctx).prefer_own(name, &found).await?.map_or(found, |own| Ok(Some(own)))
}

impl<'a> ServiceNames<'a> {
    pub(super) fn new(ctx: &'a Context) -> ServiceNames<'a> {
        ServiceNames { ctx, stack: OnceCell::new() }
    }

    /// Returns the name in the swarm for a name from the Compose file, and any other name as it is.
    pub(super) async fn full_name(&self, name: &str) -> Result<String, CliError> {
        // Outside a project, the command sends only the requests that Docker's does.
        if self.stack().await?.is_none() {
            return Ok(name.to_owned());
        }
        let own = self.prefer_own(name, &look_up(self.ctx, name).await).await?;
        Ok(own.map_or_else(|| name.to_owned(), |service| service.spec.name))
    }

    /// Returns the project's service of this name, unless the swarm has `found` an exact match. A match by ID prefix
    /// loses, because any ID may start with a name such as `db`.
    async fn prefer_own(
        &self,
        name: &str,
        found: &Result<Option<Service>, CliError>,
    ) -> Result<Option<Service>, CliError> {
        if is_inexact(name, found)
            && let Some(stack) = self.stack().await?
        {
            return find_in_stack(self.ctx, stack, name).await;
        }
        Ok(None)
    }

    async fn stack(&self) -> Result<Option<&str>, CliError> {
        Ok(self.stack.get_or_try_init(|| optional_project(self.ctx)).await?.as_deref())
    }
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
