//! The `stop`, `start` and `restart` commands.

use super::project::{DeployedProject, ServicesArgs};
use crate::commands::access::check_grant;
use crate::commands::plan::{self, PlanFlag};
use crate::commands::service::lifecycle::{self, StackTasks};
use crate::commands::service::stop::with_stopped_dependencies;
use crate::commands::service::{self, progress};
use crate::commands::stack::deploy::{UserImages, up};
use crate::commands::stack::status;
use crate::context::{Context, each};
use crate::error::{CliError, until_interrupted};
use crate::opts;
use clap::Args;
use deploy::project::short_name;
use deploy::{EditedFiles, ServiceUpdate, StackSession, selection};
use docker_api::{GoDuration, RestartRequest, Service, StopRequest};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// How long a command waits for the services, in addition to the time that they have to stop.
const WAIT_TIMEOUT: &str = "10m";

/// The flags that `stop` and `start` share.
#[derive(Args, Debug)]
struct RequestFlags {
    /// Exit immediately instead of waiting for the tasks
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    plan: PlanFlag,
}

/// The flags of `stop`.
#[derive(Args, Debug)]
pub(crate) struct StopFlags {
    #[command(flatten)]
    request: RequestFlags,
    /// HTML file with which the routes answer until the start, instead of the default maintenance page
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    /// Seconds that a container has to stop (default: its stop_grace_period)
    #[arg(short, long, value_name = "seconds", value_parser = opts::seconds)]
    timeout: Option<GoDuration>,
}

/// The flags of `start`.
#[derive(Args, Debug)]
pub(crate) struct StartFlags {
    #[command(flatten)]
    request: RequestFlags,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Maximum time to wait for the services
    #[arg(long, alias = "wait-timeout", default_value = WAIT_TIMEOUT, value_parser = opts::seconds, value_name = "duration")]
    timeout: GoDuration,
}

/// The flags of `restart`.
#[derive(Args, Debug)]
pub(crate) struct RestartFlags {
    /// Do not restart the services that depend on them with `restart: true`
    #[arg(long)]
    no_deps: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Seconds that a container has to stop (default: its stop_grace_period)
    #[arg(short, long, value_name = "seconds", value_parser = opts::seconds)]
    timeout: Option<GoDuration>,
}

fn wait_timeout() -> GoDuration {
    opts::duration(WAIT_TIMEOUT).expect("the default is a valid duration")
}

fn names_of(services: &[&Service]) -> Vec<String> {
    services.iter().map(|service| service.spec.name.clone()).collect()
}

/// Returns the request for these services. It names none if they are the whole stack.
fn request_for(project: &DeployedProject, names: Vec<String>) -> StopRequest {
    StopRequest {
        services: if names.len() == project.services.len() { Vec::new() } else { names },
        ..StopRequest::default()
    }
}

/// Prints what the command has acted on.
fn print_targets(ctx: &Context, stack: &str, request: &StopRequest) -> Result<(), CliError> {
    if request.services.is_empty() {
        ctx.line(stack)
    } else {
        request.services.iter().try_for_each(|name| ctx.line(name))
    }
}

/// Stops the stack, or some of its services, in the reverse order of their dependencies.
pub(crate) async fn stop(ctx: &Context, args: &ServicesArgs<StopFlags>) -> Result<(), CliError> {
    let (project, StopFlags { request: flags, page, timeout }) =
        (DeployedProject::find_or_note(ctx).await?, &args.flags);
    let (stack, names) = (&project.stack, names_of(&project.select_deployed(&args.services)?));
    if names.is_empty() {
        return Ok(());
    }
    let page = match page {
        Some(path) => Some(ctx.read_text(path).await?),
        None => None,
    };
    let request = StopRequest { page, timeout: *timeout, ..request_for(&project, names) };
    if flags.plan.plan {
        return plan::post(ctx, &lifecycle::path(stack, &request, "stop"), &[], &request, &[]).await;
    }
    if flags.detach {
        ctx.client.post(&lifecycle::path(stack, &request, "stop"), &[], &request).await?;
    } else {
        lifecycle::stop(ctx, stack, &request, wait_timeout()).await?;
    }
    print_targets(ctx, stack, &request)
}

/// Starts the stack, or some of its services and those that they depend on.
pub(crate) async fn start(ctx: &Context, args: &ServicesArgs<StartFlags>) -> Result<(), CliError> {
    let (project, StartFlags { request: flags, quiet, timeout }) = (DeployedProject::read(ctx).await?, &args.flags);
    let stack = &project.stack;
    let names = with_stopped_dependencies(&project.services, &names_of(&project.select(&args.services)?));
    let request = request_for(&project, names.clone());
    let path = lifecycle::path(stack, &request, "start");
    if flags.plan.plan {
        return plan::post(ctx, &path, &[], &request, &[]).await;
    }
    let before = StackTasks::read(ctx, stack).await?;
    if let Err(error) = start_with_files(ctx, &project, &names).await {
        ctx.note(format_args!("Note: the services start with the deployed content of their mounted files: {error}"));
    }
    ctx.client.post(&path, &[], &request).await?;
    print_targets(ctx, stack, &request)?;
    if flags.detach {
        return Ok(());
    }
    before.wait_until_ready(ctx, stack, &names, *timeout).await?;
    names.iter().filter(|_| !quiet).try_for_each(|name| ctx.line(format!("Service {name} started")))
}

/// Starts the stopped ones among these services with the current content of their files, if they mount any.
async fn start_with_files(ctx: &Context, project: &DeployedProject, names: &[String]) -> Result<(), CliError> {
    let services =
        Vec::from_iter(project.services.iter().filter(|own| own.is_stopped && names.contains(&own.spec.name)));
    if !mounts_files(project, &services)? {
        return Ok(());
    }
    let session = StackSession::open(ctx, &project.stack).await?;
    if !session.is_managed() {
        return Ok(());
    }
    let request = RestartRequest { services: names_of(&services), skips_dependents: true, ..RestartRequest::default() };
    request_restart(ctx, &session, project, &services, request).await
}

fn mounts_files(project: &DeployedProject, services: &[&Service]) -> Result<bool, CliError> {
    let mut containers = services.iter().flat_map(|service| &service.spec.task_template.container_spec);
    Ok(containers.any(|own| !own.configs.is_empty() || !own.secrets.is_empty()) && project.has_files()?)
}

/// Restarts services, and starts those that are stopped. Without names, it leaves out jobs and finished services, so that
/// no migration runs again.
pub(crate) async fn restart(ctx: &Context, args: &ServicesArgs<RestartFlags>) -> Result<(), CliError> {
    let (mut project, &RestartFlags { no_deps, quiet, timeout }) = (DeployedProject::read(ctx).await?, &args.flags);
    let stack = &project.stack.clone();
    project
        .files
        .enable(&Vec::from_iter(project.services.iter().map(|own| short_name(stack, &own.spec.name).to_owned())));
    let mut services = project.select(&args.services)?;
    check_grant(ctx, stack, true).await?;
    if args.services.is_empty() {
        let report = status::request(ctx, Some(stack)).await?;
        let reports = Vec::from_iter(report.stacks.iter().flat_map(|stack| &stack.services));
        let is_done = |name: &str| reports.iter().any(|own| own.name == name && own.health == "completed");
        let is_job = |own: &Service| own.spec.mode.replicated_job.is_some() || own.spec.mode.global_job.is_some();
        services.retain(|service| service.is_stopped || !is_job(service) && !is_done(&service.spec.name));
        if services.is_empty() {
            return Err(CliError::text(format!(
                "stack {stack} has only jobs and finished services: name one to run it again"
            )));
        }
    }

    let (names, session) = (names_of(&services), StackSession::open(ctx, stack).await?);
    if session.is_managed() {
        let before = StackTasks::read(ctx, stack).await?;
        let request =
            RestartRequest { services: names.clone(), skips_dependents: no_deps, timeout, ..RestartRequest::default() };
        request_restart(ctx, &session, &project, &services, request).await?;
        before.wait_until_ready(ctx, stack, &names, wait_timeout()).await?;
        before.check_restarted(ctx, stack, &names).await?;
    } else if timeout.is_some() {
        return Err(CliError::text(format!(
            "cannot restart with --timeout, because `swarmlite deploy` does not manage stack {stack}"
        )));
    } else {
        until_interrupted(async { each!(ctx, &services, async |own: &Service| force_update(ctx, own, quiet).await) })
            .await?;
    }
    ctx.line(format!("Restarted {}", Vec::from_iter(names.iter().map(|name| short_name(stack, name))).join(", ")))
}

/// Sends the request together with the current content of the services' files.
async fn request_restart(
    ctx: &Context,
    session: &StackSession<'_>,
    project: &DeployedProject,
    services: &[&Service],
    request: RestartRequest,
) -> Result<(), CliError> {
    if !mounts_files(project, services)? {
        return deploy::restart(session, request, None).await.map(drop);
    }
    let mut stack = up::read_stack(session, &project.files, &project.stack).await?.stack;
    if !stack.problems.is_empty() {
        let error =
            CliError::text("Nothing was restarted, because the mounted files cannot be read as a deployment would.");
        return Err(deploy::with_problems(&stack, error));
    }
    selection::retain(&mut stack, &request.services.iter().cloned().collect::<BTreeSet<_>>());
    let (keys, images) = (project.files.definitions(&project.stack)?.files, UserImages::new(ctx, true));
    let files = EditedFiles { stack: &stack, keys: &keys, images: &images, asks: ctx.has_user() };
    let applied = deploy::restart(session, request, Some(files)).await?;
    applied.iter().try_for_each(|source| ctx.line(format!("Applying the changes to {source}")))
}

/// Restarts a service of a stack that `stack deploy` manages, in the order of its own `update_config`.
async fn force_update(ctx: &Context, listed: &Service, quiet: bool) -> Result<(), CliError> {
    let id = &listed.id;
    if listed.is_stopped {
        ctx.client.post(&format!("/swarmlite/services/{id}/start"), &[], &StopRequest::default()).await?;
        return progress::wait_for_all(ctx, id, quiet).await;
    }
    let service = service::get(ctx, id).await?;
    let mut spec = service.spec.clone();
    spec.task_template.force_update = spec.task_template.force_update.saturating_add(1);
    let extra_query = &[("registryAuthFrom", "spec")];
    ServiceUpdate { service: &service, spec: &spec, extra_query, auth: &[] }.send(ctx).await?;
    progress::wait_for_run(ctx, id, quiet).await
}
