//! The `swarmlite service` command.

mod args;
pub(crate) mod auth;
mod changes;
mod cp;
pub(super) mod exec;
mod extensions;
mod flag;
mod flag_table;
mod flags;
#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod host_ip_tests;
pub(crate) mod lifecycle;
mod list;
pub(crate) mod logs;
pub(crate) mod names;
mod port_forward;
mod pretty;
pub(crate) mod progress;
mod promote;
mod references;
mod removal;
pub(super) mod run;
mod spec;
mod spec_fields;
#[cfg(test)]
mod spec_tests;
pub(crate) mod stop;

pub(crate) use list::ls;

use crate::client::{decode, escape};
use crate::commands::plan::{self, PlanFlag};
use crate::commands::{inspect, why};
use crate::context::{Context, each};
use crate::error::CliError;
use clap::{Args, Subcommand};
use deploy::ServiceUpdate;
use deploy::resolve::{RegistryTimeouts, pin_image};
use docker_api::{Service, ServiceCreateResponse, ServiceSpec};
use std::collections::BTreeMap;
use stop::Scope;

/// Subcommands of `service`.
#[derive(Subcommand, Debug)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) enum ServiceCommand {
    /// Copy files between a service's container, on any node, and this machine
    Cp(cp::CpArgs),
    /// Create a new service
    Create(Box<args::CreateArgs>),
    /// Run a command in a service's container, on any node
    Exec(exec::ExecArgs),
    /// Display detailed information on one or more services
    Inspect(InspectArgs),
    /// Fetch the logs of a service or task
    Logs(logs::LogsArgs),
    /// List services
    #[command(visible_alias = "list")]
    Ls(super::LsArgs),
    /// Forward local ports to a service's tasks, on any node
    PortForward(port_forward::PortForwardArgs),
    /// Promote a service's canaries and continue its update
    Promote(RolloutArgs),
    /// List the tasks of one or more services
    Ps(list::PsArgs),
    /// Remove one or more services
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    /// Revert changes to a service's configuration
    Rollback(RolloutArgs),
    /// Run a one-off command in a new container with a service's image and settings
    Run(run::RunArgs),
    /// Scale one or multiple replicated services
    Scale(ScaleArgs),
    /// Start a stopped service
    Start(ServiceArgs<stop::StartFlags>),
    /// Display the resource usage and traffic of services
    Stats(super::stats::ServiceStatsArgs),
    /// Stop a service, and keep its settings, data and ports
    Stop(ServiceArgs<stop::StopFlags>),
    /// Update a service
    Update(Box<args::UpdateArgs>),
    /// Explain why a service's tasks are not in their desired state
    Why(why::WhyArgs),
}

/// Arguments of `service inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    #[command(flatten)]
    flags: inspect::InspectFlags,
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Arguments of `service stop` and `service start`.
#[derive(Args, Debug)]
pub(crate) struct ServiceArgs<T: Args> {
    #[command(flatten)]
    flags: T,
    /// Service name or ID
    name: String,
}

/// Arguments of `service rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    plan: PlanFlag,
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Arguments of `service promote` and `service rollback`.
#[derive(Args, Debug)]
pub(crate) struct RolloutArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    plan: PlanFlag,
    /// Service name or ID
    service: String,
}

/// Arguments of `service scale`.
#[derive(Args, Debug)]
pub(crate) struct ScaleArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    plan: PlanFlag,
    /// Service and its desired number of replicas
    #[arg(required = true, value_name = "SERVICE=REPLICAS")]
    services: Vec<String>,
}

/// Runs a subcommand.
pub(crate) async fn run(ctx: &Context, mut command: ServiceCommand) -> Result<(), CliError> {
    // `rm` takes only full names, so that a command in the wrong directory removes nothing.
    match &mut command {
        ServiceCommand::Inspect(args) => names::expand(ctx, &mut args.services).await?,
        ServiceCommand::Logs(args) => names::expand(ctx, [&mut args.name]).await?,
        ServiceCommand::Promote(args) | ServiceCommand::Rollback(args) => {
            names::expand(ctx, [&mut args.service]).await?
        }
        ServiceCommand::Start(ServiceArgs { name, .. }) | ServiceCommand::Stop(ServiceArgs { name, .. }) => {
            names::expand(ctx, [name]).await?;
        }
        ServiceCommand::Stats(args) => names::expand(ctx, &mut args.services).await?,
        ServiceCommand::Why(args) => names::expand(ctx, [&mut args.name]).await?,
        _ => {}
    }
    match command {
        ServiceCommand::Create(args) => create(ctx, &args.0).await,
        ServiceCommand::Inspect(args) => {
            let paths: Vec<_> = args
                .services
                .iter()
                .map(|s| (s.clone(), format!("/services/{}?insertDefaults=true", escape(s))))
                .collect();
            let networks = if args.flags.pretty { references::network_names(ctx).await } else { BTreeMap::new() };
            inspect::run(ctx, "service", &paths, &args.flags, |raw| pretty::service(raw, &networks, ctx.now())).await
        }
        ServiceCommand::Logs(args) => logs::run(ctx, args).await,
        ServiceCommand::Ls(args) => list::ls(ctx, args).await,
        ServiceCommand::Promote(args) => promote::run(ctx, &args).await,
        ServiceCommand::Ps(args) => list::ps(ctx, args).await,
        ServiceCommand::Rm(args) => each!(ctx, &args.services, async |name: &String| {
            let path = format!("/services/{}", escape(name));
            if args.plan.plan {
                return plan::delete(ctx, &path, &[]).await;
            }
            ctx.client.delete(&path, &[]).await?;
            ctx.line(name)
        }),
        ServiceCommand::Rollback(args) => rollback(ctx, &args).await,
        ServiceCommand::Run(args) => run::run(ctx, args).await,
        ServiceCommand::Start(args) => stop::start(ctx, Scope::Service, &args.name, &args.flags).await,
        ServiceCommand::Stop(args) => stop::stop(ctx, Scope::Service, &args.name, &args.flags).await,
        ServiceCommand::Scale(args) => scale(ctx, &args).await,
        ServiceCommand::Update(args) => run_update(ctx, &args.0).await,
        ServiceCommand::Cp(args) => cp::run(ctx, args).await,
        ServiceCommand::PortForward(args) => port_forward::run(ctx, args).await,
        ServiceCommand::Exec(args) => exec::run(ctx, args).await,
        ServiceCommand::Stats(args) => super::stats::services(ctx, &args).await,
        ServiceCommand::Why(args) => why::run(ctx, "services", args).await,
    }
}

pub(super) async fn get(ctx: &Context, name: &str) -> Result<Service, CliError> {
    Ok(ctx.client.get(&format!("/services/{}", escape(name)), &[]).await?)
}

/// Returns the request headers for `--with-registry-auth`.
async fn registry_auth(
    ctx: &Context,
    flags: &flags::Flags,
    spec: &ServiceSpec,
) -> Result<Vec<(&'static str, String)>, CliError> {
    let task = &spec.task_template;
    let image = task.container_spec.as_ref().map(|c| &c.image).or(task.plugin_spec.as_ref().map(|p| &p.remote));
    match image {
        Some(image) if flags.switch("with-registry-auth") => {
            Ok(vec![("X-Registry-Auth", auth::header(ctx, image).await?)])
        }
        _ => Ok(Vec::new()),
    }
}

/// Pins the image unless `--no-resolve-image` is set, and returns a warning if that fails. `existing` is the service's
/// current spec.
async fn pin(
    ctx: &Context,
    flags: &flags::Flags,
    auth: &[(&str, String)],
    spec: &mut ServiceSpec,
    existing: Option<&ServiceSpec>,
) -> Option<String> {
    if flags.switch("no-resolve-image") {
        return None;
    }
    let unpinned = pin_image(ctx, &RegistryTimeouts::default(), auth, spec).await.err()?;
    let kept = existing.and_then(|existing| unpinned.keep_digest(auth, spec, existing));
    Some(kept.unwrap_or_else(|| unpinned.to_string()))
}

/// Fails if `spec` newly binds a published port to a host IP and the daemon is not Swarmlite. The host IP is stored in
/// a service label. Docker would ignore that label and open the port on all addresses.
async fn check_host_ips(ctx: &Context, spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), CliError> {
    let bound = spec.labels.get(docker_api::HOST_IP_LABEL);
    let is_new = bound.is_some() && bound != old.and_then(|old| old.labels.get(docker_api::HOST_IP_LABEL));
    if is_new && !ctx.client.is_swarmlite().await? {
        return Err(CliError::text(
            "publishing on a host IP requires a Swarmlite daemon: Docker would open the port on all addresses; remove the address from the port",
        ));
    }
    Ok(())
}

async fn create(ctx: &Context, flags: &flags::Flags) -> Result<(), CliError> {
    let mut spec = spec::create(flags, spec::env_files(ctx, flags).await?)?;
    check_host_ips(ctx, &spec, None).await?;
    references::resolve(ctx, flags, &mut removal::Removals::default(), &mut spec).await?;
    let auth = registry_auth(ctx, flags, &spec).await?;
    let warning = pin(ctx, flags, &auth, &mut spec, None).await;
    if flags.switch("plan") {
        warning.iter().for_each(|w| ctx.note(w));
        return plan::post(ctx, "/services/create", &[], &spec, &auth).await;
    }
    let bytes = ctx.client.post_with("/services/create", &[], &spec, &auth).await?;
    let response: ServiceCreateResponse = decode("POST /services/create", &bytes)?;
    response.warnings.unwrap_or_default().iter().chain(&warning).for_each(|w| ctx.note(w));
    ctx.line(&response.id)?;
    if flags.switch("detach") { Ok(()) } else { progress::wait(ctx, &response.id, flags.switch("quiet")).await }
}

async fn run_update(ctx: &Context, flags: &flags::Flags) -> Result<(), CliError> {
    let mut name = flags.text("service");
    names::expand(ctx, [&mut name]).await?;
    let service = get(ctx, &name).await?;
    let mut spec = service.spec.clone();
    let mut query = vec![("registryAuthFrom", "spec")];
    if flags.switch("rollback") {
        if flags.any_given(|flag| !["rollback", "detach", "quiet", "plan", "service"].contains(&flag)) {
            return Err(CliError::text("other flags may not be combined with --rollback"));
        }
        query.push(("rollback", "previous"));
    }
    let mut removals = removal::Removals::default();
    spec::update(flags, &mut removals, &mut spec)?;
    check_host_ips(ctx, &spec, Some(&service.spec)).await?;
    references::resolve(ctx, flags, &mut removals, &mut spec).await?;
    removals.warnings(&name).for_each(|line| ctx.note(line));
    let auth = registry_auth(ctx, flags, &spec).await?;
    if !auth.is_empty() {
        query.retain(|(name, _)| *name != "registryAuthFrom");
    }
    let warning = match flags.given("image") {
        true => pin(ctx, flags, &auth, &mut spec, Some(&service.spec)).await,
        false => None,
    };
    let update = ServiceUpdate { service: &service, spec: &spec, extra_query: &query, auth: &auth };
    if flags.switch("plan") {
        warning.iter().for_each(|w| ctx.note(w));
        return plan::show(ctx, &update.plan(ctx).await?);
    }
    update.send(ctx).await?;
    warning.iter().for_each(|w| ctx.note(w));
    ctx.line(&name)?;
    let quiet = flags.switch("quiet");
    match (flags.switch("detach"), flags.switch("force")) {
        (true, _) => Ok(()),
        (false, true) => progress::wait_for_run(ctx, &service.id, quiet).await,
        (false, false) => progress::wait(ctx, &service.id, quiet).await,
    }
}

async fn rollback(ctx: &Context, args: &RolloutArgs) -> Result<(), CliError> {
    let service = get(ctx, &args.service).await?;
    let update =
        ServiceUpdate { service: &service, spec: &service.spec, extra_query: &[("rollback", "previous")], auth: &[] };
    if args.plan.plan {
        return plan::show(ctx, &update.plan(ctx).await?);
    }
    update.send(ctx).await?;
    ctx.line(&args.service)?;
    if args.detach { Ok(()) } else { progress::wait(ctx, &service.id, args.quiet).await }
}

async fn scale(ctx: &Context, args: &ScaleArgs) -> Result<(), CliError> {
    let mut targets = Vec::new();
    for text in &args.services {
        let Some((name, replicas)) = text.split_once('=') else {
            let help = "See 'swarmlite service scale --help'.\n\nUsage:  swarmlite service scale SERVICE=REPLICAS [SERVICE=REPLICAS...]";
            return Err(CliError::text(format!(
                "invalid scale specifier '{text}'.\n{help}\n\nScale one or multiple replicated services"
            )));
        };
        targets.push((name, replicas));
    }
    let (mut scaled, mut plans, mut changes) = (Vec::new(), Vec::new(), docker_api::StackChanges::default());
    let known = names::ServiceNames::new(ctx);
    let result = each!(ctx, targets, async |(name, replicas): (&str, &str)| {
        let scale_one = async {
            let invalid = |e| CliError::text(format!("invalid replicas value {replicas}: {e}"));
            let number = crate::opts::uint(replicas).map_err(invalid)?;
            let service = get(ctx, &known.full_name(name).await?).await?;
            let mut spec = service.spec.clone();
            spec::set_replicas(&mut spec, number)?;
            let update = ServiceUpdate { service: &service, spec: &spec, extra_query: &[], auth: &[] };
            if args.plan.plan {
                plans.push(update.plan(ctx).await?);
                changes.services.push(spec);
                return Ok(());
            }
            update.send(ctx).await?;
            scaled.push((name.to_owned(), service.id));
            ctx.line(format!("{name} scaled to {number}"))
        };
        scale_one.await.map_err(|error: CliError| match error {
            CliError::Silent(_) => error,
            error => CliError::text(format!("{name}: {error}")),
        })
    });
    if !plans.is_empty() {
        let plan = if plans.len() == 1 { plans.remove(0) } else { deploy::plan::combine(ctx, plans, &changes).await? };
        return result.and(plan::show(ctx, &plan));
    }
    if args.detach || args.plan.plan {
        return result;
    }
    let converged = each!(ctx, &scaled, async |(name, id): &(String, String)| {
        // With several services, label each one's progress output.
        if scaled.len() > 1 {
            ctx.line(format!("{name}:"))?;
        }
        progress::wait(ctx, id, false).await
    });
    result.and(converged)
}
