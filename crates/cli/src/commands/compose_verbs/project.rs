//! The project that a command acts on: its files, and its services in the swarm.

use crate::commands::project_files::open_with_name;
use crate::commands::stack::status;
use crate::context::Context;
use crate::error::CliError;
use clap::Args;
use deploy::project::{Definitions, Project, find_service};
use docker_api::Service;

/// The arguments of a command for some or all services of the project.
#[derive(Args, Debug)]
pub(crate) struct ServicesArgs<T: Args> {
    #[command(flatten)]
    pub(super) flags: T,
    /// Services, by their names in the Compose file (default: all)
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
}

/// The project's stack, and its services in the swarm.
pub(super) struct DeployedProject {
    pub(super) files: Project,
    pub(super) stack: String,
    pub(super) services: Vec<Service>,
}

impl DeployedProject {
    /// Fails if the stack has no services.
    pub(super) async fn read(ctx: &Context) -> Result<DeployedProject, CliError> {
        let project = DeployedProject::find(ctx).await?;
        if project.services.is_empty() { Err(status::not_deployed(ctx, &project.stack).await) } else { Ok(project) }
    }

    pub(super) async fn find(ctx: &Context) -> Result<DeployedProject, CliError> {
        let (files, stack) = open_with_name(ctx).await?;
        let mut services: Vec<Service> = deploy::list_in_stack(ctx, "/services", &stack).await?;
        services.retain(|service| service.one_off_of.is_empty());
        services.sort_by_cached_key(|service| service.spec.name.clone());
        Ok(DeployedProject { files, stack, services })
    }

    /// Returns the content of the files if the user has chosen them, because they may then be only a part of the project.
    pub(super) fn chosen(&self) -> Result<Option<Definitions>, CliError> {
        self.files.has_chosen_files().then(|| self.files.definitions(&self.stack)).transpose()
    }

    /// Returns the services that the chosen files do not define. A command acts on them only if it names them.
    pub(super) fn orphans(&self, chosen: Option<&Definitions>) -> Vec<&str> {
        let Some(Definitions { services: defined, .. }) = chosen else { return Vec::new() };
        let specs = self.services.iter().map(|service| &service.spec);
        let others = specs.filter(|spec| !defined.contains(stack::pre_start_owner(spec).unwrap_or(&spec.name)));
        others.map(|spec| spec.name.as_str()).collect()
    }

    pub(super) fn full_name(&self, name: &str) -> Result<String, CliError> {
        let known = Vec::from_iter(self.services.iter().map(|service| service.spec.name.as_str()));
        find_service(&self.stack, &known, name).map(str::to_owned)
    }

    /// Returns true if the directory or the command line has a Compose file.
    pub(super) fn has_files(&self) -> Result<bool, CliError> {
        Ok(self.files.find_name(None)?.is_some())
    }

    /// Returns the named services, or for no names all but the orphans. Fails if there are none.
    pub(super) fn select(&self, names: &[String]) -> Result<Vec<&Service>, CliError> {
        names.iter().try_for_each(|name| self.full_name(name).map(drop))?;
        Some(self.select_deployed(names)?).filter(|selected| !selected.is_empty()).ok_or_else(|| {
            CliError::text(format!(
                "stack {} has none of the services that the given files define: deploy them with `swarmlite up`",
                self.stack
            ))
        })
    }

    /// Like [`DeployedProject::select`], but skips the services that only the files have.
    pub(super) fn select_deployed(&self, names: &[String]) -> Result<Vec<&Service>, CliError> {
        let is_defined = |name: &str| {
            let defined = self.files.definitions(&self.stack).unwrap_or_default().services;
            defined.contains(&model::compose_service_name(&self.stack, name))
        };
        let mut named = Vec::new();
        for name in names {
            named.extend(
                self.full_name(name).map(Some).or_else(|error| if is_defined(name) { Ok(None) } else { Err(error) })?,
            );
        }
        let orphans = if names.is_empty() { self.orphans(self.chosen()?.as_ref()) } else { Vec::new() };
        let is_selected = |name: &String| named.contains(name) || names.is_empty() && !orphans.contains(&name.as_str());
        Ok(self.services.iter().filter(|service| is_selected(&service.spec.name)).collect())
    }

    /// Like [`DeployedProject::find`], for a command that succeeds before the first deployment, as Compose's does. The
    /// user may have meant another stack, so it says that there is none.
    pub(super) async fn find_or_note(ctx: &Context) -> Result<DeployedProject, CliError> {
        let project = DeployedProject::find(ctx).await?;
        if project.services.is_empty() {
            crate::commands::access::check_grant(ctx, &project.stack, false).await?;
            ctx.note(format_args!("Note: {}", status::not_deployed(ctx, &project.stack).await));
        }
        Ok(project)
    }
}
