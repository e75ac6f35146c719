//! The `stack deploy` and `stack rollback` commands. The `deploy` crate makes the changes. This module adds the user's
//! files, images and credentials, and waits for the services to converge.

mod copy;

use super::files::{self, FileFlags};
use super::stack_name;
use crate::client::ClientError;
use crate::commands::image::export::ExportedImage;
use crate::commands::image::push::push;
use crate::commands::plan::{self, PlanFlag};
use crate::commands::service::{auth, logs, progress};
use crate::commands::why;
use crate::context::{Context, each};
use crate::error::{CliError, EXIT_INTERRUPTED, until_interrupted};
use crate::opts;
use async_trait::async_trait;
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use deploy::{AppliedStack, LocalImages, Options, Outcome, ResolveImage};
use docker_api::{GoDuration, StackRollbackRequest};
use stack::{BuildMode, Stack, StackService};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// How many log lines to show for a service that fails to converge.
const LOG_TAIL_LINES: usize = 10;

/// Arguments of `stack deploy`.
#[derive(Args, Debug)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    flags: DeployFlags,
    #[command(flatten)]
    copy: copy::CopyArgs,
    /// Build the images of services that have a build section, and push them to the swarm
    #[arg(long)]
    build: bool,
    /// Prune services that are no longer referenced
    #[arg(long)]
    prune: bool,
    /// Query the registry to resolve image digest and supported platforms
    #[arg(long, value_parser = resolve_image_parser(), default_value = "always", value_name = "string")]
    resolve_image: ResolveImage,
    /// With --plan, also run the x-command of secrets, to compare their data (only for files that you trust)
    #[arg(long)]
    run_secret_commands: bool,
    /// Send registry authentication details to Swarm agents
    #[arg(long)]
    with_registry_auth: bool,
    /// Stack name
    #[arg(value_parser = stack_name)]
    stack: String,
}

/// The flags that control planning and waiting.
#[derive(Args, Debug)]
struct DeployFlags {
    #[command(flatten)]
    plan: PlanFlag,
    /// Exit immediately instead of waiting for the stack services to converge (default true, except for a copy)
    #[arg(short, long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        hide_possible_values = true, value_parser = opts::go_bool, value_name = "bool")]
    detach: Option<bool>,
    /// Wait until all services converge, and report those that do not (same as --detach=false)
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait for each service, and for the data of a copy
    #[arg(long, default_value = "10m", value_parser = opts::duration, value_name = "duration")]
    timeout: GoDuration,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

/// Arguments of `stack rollback`.
#[derive(Args, Debug)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    flags: DeployFlags,
    /// Roll back even if services were changed after the last deployment, and discard those changes
    #[arg(long)]
    force: bool,
    /// Version to restore, as listed by `stack history` (default: the previous one)
    #[arg(long, value_name = "version")]
    to: Option<u64>,
    /// Stack name
    #[arg(value_parser = stack_name)]
    stack: String,
}

/// The user's Docker Engine and registry credentials.
struct UserImages<'a> {
    ctx: &'a Context,
    args: &'a DeployArgs,
    /// The images to push before any service changes.
    built: RefCell<Vec<ExportedImage>>,
}

/// Waits for the services of a deployment.
struct Waiter<'a> {
    ctx: &'a Context,
    flags: &'a DeployFlags,
    stack: AppliedStack,
}

fn resolve_image_parser() -> impl TypedValueParser<Value = ResolveImage> {
    let names = PossibleValuesParser::new([
        PossibleValue::new("always").help("On every deployment"),
        PossibleValue::new("changed").help("Only if the image in the file has changed"),
        PossibleValue::new("never").help("Never query the registry"),
    ]);
    names.map(|name: String| match name.as_str() {
        "changed" => ResolveImage::Changed,
        "never" => ResolveImage::Never,
        _ => ResolveImage::Always,
    })
}

pub(super) async fn run(ctx: &Context, args: &DeployArgs) -> Result<(), CliError> {
    let builds = if args.build { BuildMode::Always } else { BuildMode::Never };
    let run_commands = !args.flags.plan.plan || args.run_secret_commands;
    let copy = args.copy.flags();
    let stack = files::read(ctx, &args.stack, &args.files, &copy, builds, run_commands).await?;
    let options = Options { plan: args.flags.plan.plan, prune: args.prune, resolve_image: args.resolve_image };
    let images: &dyn LocalImages = &UserImages { ctx, args, built: RefCell::default() };
    let outcome = deploy::deploy(ctx, &args.stack, stack, options, &copy, Some(images)).await?;
    finish(ctx, &args.stack, &args.flags, outcome).await
}

pub(super) async fn rollback(ctx: &Context, args: &RollbackArgs) -> Result<(), CliError> {
    let request = StackRollbackRequest { version: args.to, force: args.force, plan: args.flags.plan.plan };
    let outcome = deploy::rollback(ctx, &args.stack, &request).await?;
    finish(ctx, &args.stack, &args.flags, outcome).await
}

/// Prints the plan, or waits for a copy, or for the services if the flags ask for that.
async fn finish(ctx: &Context, name: &str, flags: &DeployFlags, outcome: Outcome) -> Result<(), CliError> {
    let waiter = match outcome {
        Outcome::Planned(report) => return plan::show(ctx, &report),
        Outcome::Applied(stack) if !stack.is_copy && !flags.waits(&stack) => return Ok(()),
        Outcome::Applied(stack) => Waiter { ctx, flags, stack },
    };
    let waited = until_interrupted(waiter.run(name)).await;
    if matches!(waited, Err(CliError::Silent(EXIT_INTERRUPTED))) {
        ctx.note(format_args!("The deployment continues in the background: see `swarmlite stack ps {name}`."));
    }
    waited
}

// === impl DeployFlags ===

impl DeployFlags {
    /// Returns whether to wait for the services. For a copy, that is the default.
    fn waits(&self, stack: &AppliedStack) -> bool {
        self.wait || !self.detach.unwrap_or(!stack.is_copy)
    }
}

// === impl UserImages ===

#[async_trait(?Send)]
impl LocalImages for UserImages<'_> {
    async fn build(&self, stack: &mut Stack) -> Result<(), CliError> {
        let built = super::build::build_images(self.ctx, stack, self.args.flags.quiet).await?;
        *self.built.borrow_mut() = built;
        Ok(())
    }

    async fn push(&self) -> Result<(), CliError> {
        for image in self.built.take() {
            push(self.ctx, &image, self.args.flags.quiet).await?;
        }
        Ok(())
    }

    async fn registry_auth(&self, image: &str) -> Result<Option<String>, CliError> {
        Ok(if self.args.with_registry_auth { Some(auth::header(self.ctx, image).await?) } else { None })
    }
}

// === impl Waiter ===

impl Waiter<'_> {
    /// Waits for the stack `name`. For a copy, first waits for the data, and ends the output with the URLs.
    async fn run(&self, name: &str) -> Result<(), CliError> {
        if !self.stack.is_copy {
            return self.wait().await;
        }
        copy::wait_for_data(self.ctx, name, self.flags.timeout, self.flags.quiet).await?;
        if self.flags.waits(&self.stack) {
            self.wait().await?;
        }
        deploy::copy_urls(self.ctx, &self.stack.services).await?.iter().try_for_each(|url| self.ctx.line(url))
    }

    /// Waits for each service to converge.
    async fn wait(&self) -> Result<(), CliError> {
        let mut failed: BTreeSet<String> = BTreeSet::new();
        each!(self.ctx, &self.stack.services, async |service: &StackService| {
            let name = &service.spec.name;
            let Some(id) = self.stack.ids.get(name) else { return Ok(()) };
            let settled = match service.depends_on.keys().find(|before| failed.contains(*before)) {
                Some(before) => Err(CliError::text(format!(
                    "skipped waiting for service {name} because its dependency {before} did not converge"
                ))),
                None => self.wait_for_service(name, id).await,
            };
            if settled.is_err() {
                failed.insert(name.clone());
            }
            settled
        })
    }

    /// Waits for a service to converge. On failure, returns the reason and prints its last log lines.
    async fn wait_for_service(&self, name: &str, id: &str) -> Result<(), CliError> {
        let (ctx, limit) = (self.ctx, self.flags.timeout.to_std().unwrap_or_default());
        if !self.flags.quiet {
            ctx.line(format!("{name}:"))?;
        }
        let wait = async {
            progress::wait_for_all(ctx, id, self.flags.quiet).await?;
            self.stack.check_not_rolled_back(ctx, name, id).await?;
            super::route_check::wait(ctx, name, id).await
        };
        let error = match tokio::time::timeout(limit, wait).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(CliError::Client(ClientError::Daemon { status: 404, .. }))) => {
                return Err(CliError::text(format!(
                    "service {name} was removed before it converged, by another command or because its stack copy \
                     expired; deploy the stack again, and give a copy a longer --ttl"
                )));
            }
            Ok(Err(error)) => error,
            Err(_) => {
                let why = why::request_summary(&ctx.client, id)
                    .await
                    .unwrap_or_else(|| format!("see `swarmlite service ps {name}`"));
                CliError::text(format!("service {name} did not converge within {}: {why}", self.flags.timeout))
            }
        };
        ctx.note(format_args!("Last log lines of {name}, if any:"));
        if let Err(error) = logs::run(ctx, logs::LogsArgs::last(name, LOG_TAIL_LINES)).await {
            ctx.note(error);
        }
        Err(error)
    }
}
