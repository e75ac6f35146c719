//! The `up` command, and the steps in which `run` and `restart` read the project's files as a deployment does.

use super::{DeployArgs, DeployFlags, Invocation, UserImages};
use crate::commands::stack::{git, relative_mounts, secret_commands};
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use clap::Args;
use deploy::project::{ConvertedProject, Project};
use deploy::{Context as _, CopyFlags, Options, ResolveImage, StackSession, selection};
use docker_api::{GoDuration, Mount, RunRequest};
use model::DeploymentPolicy;
use stack::{BuildMode, Dialect, Stack};
use std::collections::BTreeSet;

/// Arguments of `up`.
#[derive(Args, Debug)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    deploy: DeployArgs,
    /// Print the outcome as JSON, and all other output to stderr
    #[arg(long, value_name = "string", value_parser = ["json"])]
    format: Option<String>,
    /// Build no image (same as --build=false)
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// Maximum time to wait for a service, in seconds (same as --timeout)
    #[arg(long, value_name = "seconds", value_parser = opts::seconds)]
    wait_timeout: Option<GoDuration>,
    #[command(flatten)]
    flags: UpFlags,
}

/// The flags that select services.
#[derive(Args, Debug)]
pub(super) struct UpFlags {
    /// Give the services new containers even if they are unchanged
    #[arg(long)]
    force_recreate: bool,
    /// Leave out the services that the named ones depend on
    #[arg(long)]
    no_deps: bool,
    /// Services, by their names in the Compose file (default: all)
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
}

/// The parts of `run` that concern the files.
pub(crate) struct CommandFlags {
    pub(crate) build: bool,
    pub(crate) no_deps: bool,
    pub(crate) is_plan: bool,
    pub(crate) mounts: Vec<Mount>,
}

/// Runs `swarmlite up`. Compose users pass `-d` to get their shell back, and still need to learn the outcome.
pub(crate) async fn run(ctx: &Context, args: UpArgs) -> Result<(), CliError> {
    let UpArgs { mut deploy, format, no_build, wait_timeout, flags } = args;
    deploy.flags.detach = None;
    deploy.build = deploy.build.or(no_build.then_some(false));
    // In Compose, 0 means no limit.
    deploy.flags.timeout = wait_timeout.filter(|limit| *limit != GoDuration::default()).unwrap_or(deploy.flags.timeout);
    let mut invocation = Invocation::new(ctx, &deploy.flags, DeploymentPolicy::DEPLOY, format.is_some());
    invocation.up = Some(&flags);
    let mut result = invocation.deploy(&deploy, None).await;
    // The start follows the deployment, because the user may have stopped a release that must not run again.
    if result.is_ok() && !deploy.flags.plan.plan {
        result = invocation.start_stopped_services().await;
    }
    invocation.print_json(ctx, result)
}

/// Converts the project's files, and replaces their relative mounts. The notes about them belong to a deployment.
pub(crate) async fn read_stack(
    session: &StackSession<'_>,
    project: &Project,
    name: &str,
) -> Result<ConvertedProject, CliError> {
    let (quiet, copy) = (session.without_notes(), CopyFlags::default());
    let mut converted = project.convert(&quiet, name, &copy, BuildMode::Always, Dialect::Compose).await?;
    let checkout = relative_mounts::DiskCheckout::new(&converted.directory);
    let stack = &mut converted.stack;
    let problems =
        deploy::relative_mounts::replace(&quiet, name, stack, Dialect::Compose, &copy, &checkout, false).await?;
    stack.problems.extend(problems);
    Ok(converted)
}

/// Brings up the dependencies of a one-off command, and returns the service as the files define it. All output goes to
/// standard error.
pub(crate) async fn prepare_command(
    ctx: &Context,
    (project, name): (&Project, &str),
    service: &str,
    command: CommandFlags,
) -> Result<RunRequest, CliError> {
    let flags = DeployFlags::waiting(true);
    let mut invocation = Invocation::new(ctx, &flags, DeploymentPolicy::DEPLOY, true);
    let ctx = &invocation.ctx.clone();
    let session = StackSession::open(ctx, name).await?;
    let ConvertedProject { mut stack, directory, defaults, variables } = read_stack(&session, project, name).await?;
    let named = selection::full_names(name, &stack, &[service.to_owned()])?;
    let deployed = session.lookup().services(name).await?.into_iter().map(|own| own.spec.name).collect::<BTreeSet<_>>();
    let options = Options {
        plan: command.is_plan,
        sends_logins: None,
        variables: Some(variables),
        prefers_published: !command.build,
        ..invocation.options()
    };

    let needed =
        if command.no_deps || command.is_plan { BTreeSet::new() } else { selection::dependencies(&stack, &named) };
    if !needed.is_empty() {
        let mut others = stack.clone();
        let unselected = &selection::retain(&mut others, &needed) | &(&deployed - &needed);
        // As under Compose, a dependency that exists keeps its build, and its digest of the same tag.
        for own in others.services.iter_mut().filter(|own| !command.build && deployed.contains(&own.spec.name)) {
            own.is_unbuilt |= own.build.take().is_some();
        }
        secret_commands::run_all(&mut others, &directory, &defaults).await?;
        let options = Options {
            unselected,
            resolve_image: ResolveImage::Changed,
            needs_service_change: true,
            commit: git::commit(&directory).await,
            ..options.clone()
        };
        let (copy, images) = (CopyFlags::default(), UserImages::new(ctx, false));
        let outcome = deploy::deploy(&session, others, options, &copy, Some(&images)).await?;
        name.clone_into(&mut invocation.report.progress.stack);
        invocation.services = needed.into_iter().collect();
        invocation.finish(name, outcome).await?;
        invocation.start_stopped_services().await?;
    }

    selection::retain(&mut stack, &named);
    secret_commands::run_all(&mut stack, &directory, &defaults).await?;
    for container in stack.services.iter_mut().flat_map(|own| &mut own.spec.task_template.container_spec) {
        container.mounts.retain(|own| command.mounts.iter().all(|added| added.target != own.target));
        container.mounts.extend(command.mounts.iter().cloned());
    }
    let (session, mut request) = (StackSession::open(ctx, name).await?, RunRequest::default());
    let options =
        Options { unselected: &deployed | &invocation.services.iter().cloned().collect::<BTreeSet<_>>(), ..options };
    deploy::prepare_command(&session, stack, options, &UserImages::new(ctx, !command.build), &mut request).await?;
    Ok(request)
}

impl UpFlags {
    /// Reduces the stack to the selected services, and returns the options that say so.
    pub(super) fn select(&self, name: &str, stack: &mut Stack, mut options: Options) -> Result<Options, CliError> {
        let mut named = stack.services.iter().map(|service| service.spec.name.clone()).collect::<BTreeSet<_>>();
        if !self.services.is_empty() {
            named = selection::full_names(name, stack, &self.services)?;
            let needed = if self.no_deps { BTreeSet::new() } else { selection::dependencies(stack, &named) };
            options.unselected = selection::retain(stack, &(&named | &needed));
        }
        Ok(Options { recreated: if self.force_recreate { named } else { BTreeSet::new() }, ..options })
    }
}
