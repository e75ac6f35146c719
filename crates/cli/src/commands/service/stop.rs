//! The `stop` and `start` commands of stacks and services.

use crate::client::escape;
use crate::commands::plan::{self, PlanFlag};
use crate::commands::service::lifecycle::{StopState, stop_state, with_last_lines};
use crate::commands::service::{self, progress};
use crate::commands::why;
use crate::context::{Context, each};
use crate::error::{CliError, until_interrupted};
use crate::opts;
use clap::Args;
use docker_api::{GoDuration, Node, Service, StopRequest, Task};
use futures::{StreamExt as _, future, stream};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of services that are watched at a time.
const WAITS_MAX: usize = 8;

/// The kind of object that a command names.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    Service,
    Stack,
}

/// The flags that both commands have.
#[derive(Args, Debug)]
struct CommonFlags {
    /// Exit immediately instead of waiting for the tasks
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    plan: PlanFlag,
    /// Maximum time to wait for each service
    #[arg(long, default_value = "10m", value_parser = opts::duration, value_name = "duration")]
    timeout: GoDuration,
}

/// The flags of `stack stop` and `service stop`.
#[derive(Args, Debug)]
pub(crate) struct StopFlags {
    #[command(flatten)]
    common: CommonFlags,
    /// HTML file with which the routes answer until the start, instead of the default maintenance page
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

/// The flags of `stack start` and `service start`.
#[derive(Args, Debug)]
pub(crate) struct StartFlags {
    #[command(flatten)]
    common: CommonFlags,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

pub(crate) async fn stop(ctx: &Context, scope: Scope, name: &str, args: &StopFlags) -> Result<(), CliError> {
    let page = match &args.page {
        Some(path) => Some(ctx.read_text(path).await?),
        None => None,
    };
    let wait = async |service: &Service| wait_until_stopped(ctx, service).await;
    args.common.run(ctx, (scope, name), "stop", &StopRequest { page, ..StopRequest::default() }, wait).await
}

pub(crate) async fn start(ctx: &Context, scope: Scope, name: &str, args: &StartFlags) -> Result<(), CliError> {
    let wait = async |service: &Service| {
        // The progress bars of several services would overwrite each other.
        let is_stack = matches!(scope, Scope::Stack);
        if let Err(error) = progress::wait_for_all(ctx, &service.id, args.quiet || is_stack).await {
            return Err(with_last_lines(ctx, service, error).await);
        }
        let now = service::get(ctx, &service.id).await?;
        let is_rolled_back = now.update_status.is_some_and(|status| status.state.starts_with("rollback"))
            && now.spec.task_template != service.spec.task_template;
        match (&service.spec.name, now.is_stopped) {
            (name, true) => Err(CliError::text(format!("another command stopped service {name} again"))),
            (name, _) if is_rolled_back => {
                let error = CliError::text(format!(
                    "service {name} was rolled back to its previous spec: run `swarmlite service ps {name}` to see \
                     what failed"
                ));
                Err(with_last_lines(ctx, service, error).await)
            }
            (name, _) if is_stack && !args.quiet => ctx.line(format!("Service {name} started")),
            _ => Ok(()),
        }
    };
    args.common.run(ctx, (scope, name), "start", &StopRequest::default(), wait).await
}

/// Returns the named services and the stopped ones that they need, each after its dependencies.
pub(crate) fn with_stopped_dependencies(services: &[Service], names: &[String]) -> Vec<String> {
    let mut unvisited =
        services.iter().map(|service| (service.spec.name.as_str(), service)).collect::<BTreeMap<_, _>>();
    // Each entry says whether the dependencies of its service are done.
    let mut pending = Vec::from_iter(names.iter().rev().map(|name| (name.as_str(), false)));
    let mut order = Vec::new();
    while let Some((name, is_due)) = pending.pop() {
        if is_due {
            order.push(name.to_owned());
        } else if let Some(service) = unvisited.remove(name) {
            pending.extend((service.is_stopped || names.contains(&service.spec.name)).then_some((name, true)));
            pending.extend(deploy::dependencies(&service.spec).map(|dependency| (dependency, false)));
        }
    }
    order
}

/// Starts those of the `deployed` services that are stopped, and waits for them. The stack may have other services.
pub(crate) async fn start_if_stopped(
    ctx: &Context,
    stack: &str,
    deployed: &[String],
    timeout: GoDuration,
    quiet: bool,
) -> Result<(), CliError> {
    let services: Vec<Service> = deploy::list_in_stack(ctx, "/services", stack).await?;
    let stopped = services.iter().filter(|service| service.is_stopped).map(|service| service.spec.name.clone());
    let names = Vec::from_iter(stopped.filter(|name| deployed.contains(name)));
    if names.is_empty() {
        return Ok(());
    }
    ctx.line("Starting the stopped services")?;
    let flags = StartFlags { common: CommonFlags { detach: false, plan: PlanFlag::default(), timeout }, quiet };
    if names.len() == services.len() {
        return start(ctx, Scope::Stack, stack, &flags).await;
    }
    // Only the deployed services start, because `up --no-deps` leaves the others alone.
    let mut names = with_stopped_dependencies(&services, &names);
    names.retain(|name| deployed.contains(name));
    each!(ctx, &names, async |name: &String| start(ctx, Scope::Service, name, &flags).await)
}

async fn wait_until_stopped(ctx: &Context, service: &Service) -> Result<(), CliError> {
    let filter = opts::filters_query(&[("service".to_owned(), service.id.clone())]);
    loop {
        let tasks: Vec<Task> = ctx.client.get("/tasks", &filter).await?;
        let nodes: Vec<Node> = ctx.client.get("/nodes", &[]).await?;
        match stop_state(&service::get(ctx, &service.id).await?, &tasks, &nodes)? {
            StopState::Stopping => tokio::time::sleep(POLL_INTERVAL).await,
            state => {
                state.note(ctx, service);
                return Ok(());
            }
        }
    }
}

// === impl CommonFlags ===

impl CommonFlags {
    /// Sends or plans the request `verb`, and waits for each service.
    async fn run(
        &self,
        ctx: &Context,
        (scope, name): (Scope, &str),
        verb: &str,
        body: &StopRequest,
        wait: impl AsyncFn(&Service) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let (kind, mut services) = match scope {
            Scope::Service => ("services", vec![service::get(ctx, name).await?]),
            Scope::Stack => ("stacks", deploy::list_in_stack(ctx, "/services", name).await?),
        };
        let path = format!("/swarmlite/{kind}/{}/{verb}", escape(name));
        if self.plan.plan {
            return plan::post(ctx, &path, &[], body, &[]).await;
        }
        ctx.client.post(&path, &[], body).await?;
        ctx.line(name)?;
        for command in services.iter().filter(|service| !service.one_off_of.is_empty()) {
            ctx.note(format_args!("Note: the one-off command {} keeps running", command.spec.name));
        }
        services.retain(|service| !self.detach && service.one_off_of.is_empty());
        services.sort_by_cached_key(|s| (s.spec.labels.contains_key(labels::DEPENDS_ON), s.spec.name.clone()));
        let wait_or_explain = async |service: &Service| {
            if let Ok(result) = tokio::time::timeout(self.timeout.to_std().unwrap_or_default(), wait(service)).await {
                return result;
            }
            let name = &service.spec.name;
            let why = why::request_summary(&ctx.client, &service.id).await;
            let why = why.unwrap_or_else(|| format!("see `swarmlite service ps {name}`"));
            let error = CliError::text(format!("service {name} did not {verb} within {}: {why}", self.timeout));
            Err(if verb == "start" { with_last_lines(ctx, service, error).await } else { error })
        };
        let waits = stream::iter(&services).map(&wait_or_explain).buffer_unordered(WAITS_MAX);
        until_interrupted(async {
            let failures = waits.filter_map(|result| future::ready(result.err())).inspect(|error| ctx.note(error));
            if failures.count().await == 0 { Ok(()) } else { Err(CliError::Silent(1)) }
        })
        .await
    }
}
