//! The commands that deploy and roll back stacks. The `deploy` crate makes the changes. This module adds the user's
//! files, images and credentials, and waits for the outcome.

mod converge;
mod copy;
pub(crate) mod follow;
pub(crate) mod https;
pub(crate) mod up;
mod with_data;

use super::{git, history, relative_mounts, secret_commands, stack_name, status};
use crate::client::ClientError;
use crate::commands::access::check_grant;
use crate::commands::image::export::ExportedImage;
use crate::commands::image::push::push;
use crate::commands::plan::{self, PlanFlag};
use crate::commands::project_files::{self, FileFlags, required_project_name};
use crate::commands::service::{auth, stop};
use crate::context::Context;
use crate::error::{CliError, EXIT_INTERRUPTED, until_interrupted};
use crate::format::screen::Color;
use crate::format::short_id;
use crate::opts;
use async_trait::async_trait;
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use deploy::project::ConvertedProject;
use deploy::verdict::Verdict;
use deploy::{AppliedStack, Consent, Context as _, LocalImages, Options, Outcome, ResolveImage, StackSession};
use docker_api::{CommitResponse, DeploymentProgress, DryRunReport, GoDuration};
use model::DeploymentPolicy;
use serde::Serialize;
use stack::{BuildMode, Dialect, PullPolicy, Stack};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use with_data::{DataRollback, ShownBackup};

/// The `State` of `--format json` if the command has failed for another reason than the outcome of its version.
const ERROR_STATE: &str = "error";
const DEFAULT_TIMEOUT: &str = "10m";

/// Arguments of `stack deploy`.
#[derive(Args, Debug)]
pub(crate) struct StackDeployArgs {
    #[command(flatten)]
    flags: DeployArgs,
    /// Stack name
    #[arg(value_parser = stack_name)]
    stack: String,
}

/// Arguments of `swarmlite deploy` and `swarmlite rollback`.
#[derive(Args, Debug)]
pub(crate) struct ProjectArgs<T: Args> {
    #[command(flatten)]
    flags: T,
    /// Print the outcome as JSON, and all other output to stderr
    #[arg(long, value_name = "string", value_parser = ["json"])]
    format: Option<String>,
    /// Stack name (default: the name of the Compose project)
    #[arg(value_parser = stack_name)]
    stack: Option<String>,
}

/// The flags of a deployment.
#[derive(Args, Debug)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    flags: DeployFlags,
    #[command(flatten)]
    copy: copy::CopyArgs,
    /// Deploy although this variable, which had a value in the last deployment, is unset or empty
    #[arg(long, value_name = "name")]
    allow_empty: Vec<String>,
    /// Back up the stack's volumes before the release, for `rollback --with-data`; a failed backup stops the deployment
    #[arg(long)]
    backup: bool,
    /// Build the images of services that have a build section, and push them (default for `swarmlite deploy`)
    #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        hide_possible_values = true, value_parser = opts::go_bool, value_name = "bool")]
    build: Option<bool>,
    /// Prune services that are no longer referenced
    #[arg(long, alias = "remove-orphans")]
    prune: bool,
    /// Use this pull_policy for all services (only for `swarmlite deploy`)
    #[arg(long, value_parser = pull_parser(), value_name = "string")]
    pull: Option<PullPolicy>,
    /// Query the registry to resolve image digest and supported platforms
    #[arg(long, value_parser = resolve_image_parser(), default_value = "always", value_name = "string")]
    resolve_image: ResolveImage,
    /// With --plan, also run the x-command of secrets, to compare their data (only for files that you trust)
    #[arg(long)]
    run_secret_commands: bool,
    /// Send registry authentication details to Swarm agents (`swarmlite deploy` sends those that an image needs)
    #[arg(long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        hide_possible_values = true, value_parser = opts::go_bool, value_name = "bool")]
    with_registry_auth: Option<bool>,
    /// Let `swarmlite deploy` ask no question, and proceed even if another stack holds a route, or if an unset variable
    /// removes a route, a published port or a backup schedule
    #[arg(short, long)]
    yes: bool,
}

/// The flags that control planning and waiting.
#[derive(Args, Debug)]
struct DeployFlags {
    #[command(flatten)]
    plan: PlanFlag,
    /// Exit without waiting for the services to converge (default for the `stack` commands, except for a copy)
    #[arg(short, long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        hide_possible_values = true, value_parser = opts::go_bool, value_name = "bool")]
    detach: Option<bool>,
    /// Let the services start without this data, which is kept; a refusal prints the name
    #[arg(long, value_name = "name")]
    release_data: Vec<String>,
    /// Wait until all services converge, and report those that do not (same as --detach=false)
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait for a service that makes no progress, for a running job, and for the data of a copy
    #[arg(long, default_value = DEFAULT_TIMEOUT, value_parser = opts::duration, value_name = "duration")]
    timeout: GoDuration,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

/// The flags of a rollback.
#[derive(Args, Debug)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    flags: DeployFlags,
    /// Discard the changes made to services after the last deployment, and give databases their earlier images too
    #[arg(long)]
    force: bool,
    /// Version to restore, as listed by `stack history` (default: the previous one, or the previous good one)
    #[arg(long, value_name = "version")]
    to: Option<u64>,
    /// Return to the code and the data from just before a `deploy --backup`; the current data stays as stale copies
    #[arg(long)]
    with_data: bool,
    /// Also give secrets the values that they had in that version
    #[arg(long)]
    with_secrets: bool,
    /// With --with-data, do not prompt before replacing data
    #[arg(short, long)]
    yes: bool,
}

/// The user's Docker Engine and registry credentials.
pub(crate) struct UserImages<'a> {
    ctx: &'a Context,
    quiet: bool,
    /// The images to push before any service changes.
    built: RefCell<Vec<ExportedImage>>,
}

/// One run of a command.
struct Invocation<'a> {
    ctx: Context,
    flags: &'a DeployFlags,
    policy: DeploymentPolicy,
    report: JsonReport,
    /// Whether the command may ask the user to turn HTTPS on.
    offers_https: bool,
    is_rollback: bool,
    /// The full names of the services that the command has deployed.
    services: Vec<String>,
    /// Present for `swarmlite up`.
    up: Option<&'a up::UpFlags>,
}

/// The output of `--format json`.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct JsonReport {
    #[serde(flatten)]
    progress: DeploymentProgress,
    changes: Vec<String>,
    removed_routes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<Box<DryRunReport>>,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
}

fn pull_parser() -> impl TypedValueParser<Value = PullPolicy> {
    PossibleValuesParser::new(["always", "missing", "never"]).map(|name: String| match name.as_str() {
        "missing" => PullPolicy::Missing,
        "never" => PullPolicy::Never,
        _ => PullPolicy::Always,
    })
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

/// Runs `stack deploy`.
pub(super) async fn stack_deploy(ctx: &Context, args: &StackDeployArgs) -> Result<(), CliError> {
    Invocation::new(ctx, &args.flags.flags, DeploymentPolicy::STACK_DEPLOY, false)
        .deploy(&args.flags, Some(&args.stack))
        .await
}

/// Runs `stack rollback`.
pub(super) async fn stack_rollback(ctx: &Context, named: Option<&str>, args: &RollbackArgs) -> Result<(), CliError> {
    Invocation::new(ctx, &args.flags, DeploymentPolicy::STACK_DEPLOY, false).rollback(args, named).await
}

/// Runs `swarmlite deploy`.
pub(crate) async fn deploy(ctx: &Context, args: &ProjectArgs<DeployArgs>) -> Result<(), CliError> {
    let mut invocation = Invocation::new(ctx, &args.flags.flags, DeploymentPolicy::DEPLOY, args.format.is_some());
    let result = invocation.deploy(&args.flags, args.stack.as_deref()).await;
    invocation.print_json(ctx, result)
}

/// Runs `swarmlite rollback`.
pub(crate) async fn rollback(ctx: &Context, args: &ProjectArgs<RollbackArgs>) -> Result<(), CliError> {
    let mut invocation = Invocation::new(ctx, &args.flags.flags, DeploymentPolicy::DEPLOY, args.format.is_some());
    let result = invocation.rollback(&args.flags, args.stack.as_deref()).await;
    invocation.print_json(ctx, result)
}

/// Returns to `version`, and to the data that a rollback with data has replaced.
pub(crate) async fn undo_rollback(ctx: &Context, stack: &str, version: u64) -> Result<(), CliError> {
    let flags = DeployFlags::waiting(false);
    let mut invocation = Invocation::new(ctx, &flags, DeploymentPolicy::DEPLOY, false);
    stack.clone_into(&mut invocation.report.progress.stack);
    let options = Options { restores_data: true, undoes_restore: true, ..invocation.options() };
    let session = invocation.open("Rolling back", stack).await?;
    let outcome = with_data::roll_back(ctx, &session, stack, version, options, false).await?;
    drop(session);
    invocation.finish(stack, outcome).await
}

// === impl DeployFlags ===

impl DeployFlags {
    /// Returns the flags of a deployment that is a step of another command.
    fn waiting(quiet: bool) -> DeployFlags {
        let timeout = opts::duration(DEFAULT_TIMEOUT).expect("the default is a valid duration");
        DeployFlags {
            plan: PlanFlag { plan: false },
            detach: None,
            release_data: Vec::new(),
            wait: true,
            timeout,
            quiet,
        }
    }
}

// === impl UserImages ===

impl<'a> UserImages<'a> {
    pub(crate) fn new(ctx: &'a Context, quiet: bool) -> UserImages<'a> {
        UserImages { ctx, quiet, built: RefCell::default() }
    }
}

#[async_trait(?Send)]
impl LocalImages for UserImages<'_> {
    async fn build(&self, stack: &mut Stack) -> Result<(), CliError> {
        let built = super::build::build_images(self.ctx, stack, self.quiet).await?;
        *self.built.borrow_mut() = built;
        Ok(())
    }

    async fn push(&self, stack: &Stack) -> Result<(), CliError> {
        for image in self.built.take() {
            push(self.ctx, &image, self.quiet).await?;
        }
        for archive in stack.archives.values() {
            push(self.ctx, &ExportedImage::of_archive(archive)?, self.quiet).await?;
        }
        Ok(())
    }

    async fn registry_auth(&self, image: &str) -> Result<String, CliError> {
        auth::header(self.ctx, image).await
    }
}

// === impl Invocation ===

impl<'a> Invocation<'a> {
    fn new(ctx: &Context, flags: &'a DeployFlags, policy: DeploymentPolicy, is_json: bool) -> Invocation<'a> {
        let mut report = JsonReport::default();
        report.progress.state = ERROR_STATE.to_owned();
        Invocation {
            ctx: Context { is_redirected: is_json, ..ctx.clone() },
            flags,
            policy,
            report,
            offers_https: false,
            is_rollback: false,
            services: Vec::new(),
            up: None,
        }
    }

    fn options(&self) -> Options {
        let (plan, timeout) = (self.flags.plan.plan, self.flags.timeout);
        let waits = self.flags.wait || !self.flags.detach.unwrap_or(!self.policy.waits);
        Options {
            plan,
            timeout,
            waits,
            released_data: self.flags.release_data.clone(),
            policy: self.policy,
            ..Options::default()
        }
    }

    fn consent(&self, args: &DeployArgs) -> Consent {
        let is_script = self.flags.quiet || self.flags.detach == Some(true);
        match args.yes {
            true => Consent::Given,
            false if self.policy.refuses_hazards && self.ctx.has_user() && !is_script => Consent::Asked,
            false => Consent::Unattended,
        }
    }

    /// Reads the stack, and names it and the swarm, because neither is on the command line.
    async fn open<'s>(&'s self, verb: &str, name: &'s str) -> Result<StackSession<'s>, CliError> {
        let session = StackSession::open(&self.ctx, name).await;
        if let Err(CliError::Client(ClientError::Daemon { status: 403, .. })) = session {
            check_grant(&self.ctx, name, !self.flags.plan.plan).await?;
        }
        let session = session?;
        if self.policy.has_own_output {
            let swarm =
                session.state().map(|state| format!("swarm {} (manager {})", short_id(&state.swarm_id), state.manager));
            let verb = if self.flags.plan.plan { "Planning" } else { verb };
            self.ctx.line(format!(
                "{verb} stack {name} on {} at {}",
                swarm.as_deref().unwrap_or("the swarm"),
                self.ctx.client.host()
            ))?;
        }
        Ok(session)
    }

    async fn deploy(&mut self, args: &DeployArgs, named: Option<&str>) -> Result<(), CliError> {
        let (ctx, copy) = (&self.ctx, args.copy.flags());
        let mut project = project_files::open(ctx, &args.files).await?;
        self.up.iter().for_each(|up| project.enable(&up.services));
        let name = project.name(project_files::named_stack(ctx, named)?, "name the file with --compose-file")?;
        self.report.progress.stack.clone_from(&name);
        let builds = if args.build.unwrap_or(self.policy.builds) { BuildMode::Always } else { BuildMode::Never };
        let dialect = if self.policy.follows_compose { Dialect::Compose } else { Dialect::Swarm };
        let ConvertedProject { mut stack, directory, defaults, variables } =
            project.convert(ctx, &name, &copy, builds, dialect).await?;
        if let Some(policy) = args.pull {
            if !self.policy.follows_compose {
                return Err(CliError::text("only `swarmlite deploy` has a pull policy: use --resolve-image instead"));
            }
            stack.services.iter_mut().for_each(|service| service.pull_policy = policy);
        }
        let (session, commit) = tokio::join!(self.open("Deploying", &name), git::commit(&directory));
        let session = session.map_err(|error| deploy::with_problems(&stack, error))?;
        if self.policy.refuses_hazards {
            project.reject_service_name(ctx, &session, &stack).await?;
        }
        let checkout = relative_mounts::DiskCheckout::new(&directory);
        let plan = self.flags.plan.plan;
        let problems = deploy::relative_mounts::replace(&session, &name, &mut stack, dialect, &copy, &checkout, plan);
        let problems = problems.await.map_err(|error| deploy::with_problems(&stack, error))?;
        stack.problems.extend(problems);
        let selected = self.up.map_or(Ok(self.options()), |up| up.select(&name, &mut stack, self.options()))?;
        if stack.problems.is_empty() && (!plan || args.run_secret_commands) {
            secret_commands::run_all(&mut stack, &directory, &defaults).await?;
        }
        let sends_logins = args.with_registry_auth.or((!self.policy.sends_needed_logins).then_some(false));
        let (prune, resolve_image, consent, variables) =
            (args.prune, args.resolve_image, self.consent(args), Some(variables));
        let backup = args.backup.then(|| Rc::new(ShownBackup { ctx: ctx.clone(), quiet: self.flags.quiet }) as _);
        let options = Options {
            prune,
            resolve_image,
            sends_logins,
            commit,
            consent,
            variables,
            allowed_empty: args.allow_empty.clone(),
            backup,
            prefers_published: self.up.is_some() && args.build.is_none(),
            ..selected
        };
        let images = UserImages::new(ctx, self.flags.quiet);
        let deployment = deploy::deploy(&session, stack, options, &copy, Some(&images));
        // After a question or a backup, Ctrl-C no longer ends the process by itself.
        let outcome = if consent == Consent::Asked || args.backup {
            until_interrupted(deployment).await
        } else {
            deployment.await
        };
        if matches!(outcome, Err(CliError::Silent(EXIT_INTERRUPTED))) {
            ctx.note("");
        }
        self.offers_https = consent == Consent::Asked;
        match self.finish(&name, outcome?).await {
            Err(error) if args.backup => {
                Err(with_data::with_remedy(&self.ctx, &name, self.report.progress.version, error).await)
            }
            result => result,
        }
    }

    async fn rollback(&mut self, args: &RollbackArgs, named: Option<&str>) -> Result<(), CliError> {
        let name = required_project_name(&self.ctx, named).await?;
        self.report.progress.stack.clone_from(&name);
        self.is_rollback = true;
        let options = Options { force: args.force, restores_secrets: args.with_secrets, ..self.options() };
        let session = self.open("Rolling back", &name).await?;
        let outcome = if args.with_data {
            let rollback =
                DataRollback { ctx: &self.ctx, session: &session, stack: &name, options, quiet: self.flags.quiet };
            rollback.run(args.to, args.yes).await?
        } else {
            deploy::rollback(&session, args.to, options).await?
        };
        drop(session);
        self.finish(&name, outcome).await
    }

    /// Starts the deployed services that are stopped. The leader does not judge this, so a failure rolls nothing back.
    async fn start_stopped_services(&mut self) -> Result<(), CliError> {
        let (&DeployFlags { timeout, quiet, .. }, progress) = (self.flags, &mut self.report.progress);
        let started = stop::start_if_stopped(&self.ctx, &progress.stack, &self.services, timeout, quiet).await;
        started.map_err(|error| {
            ERROR_STATE.clone_into(&mut progress.state);
            match error {
                CliError::Silent(1) => CliError::text(format!(
                    "not all services of stack {} started, and nothing was rolled back: deploy a fix, or run \
                     `swarmlite rollback`",
                    progress.stack
                )),
                error => error,
            }
        })
    }

    /// Prints the plan, or waits as far as the flags ask for that.
    async fn finish(&mut self, name: &str, outcome: Outcome) -> Result<(), CliError> {
        let mut stack = match outcome {
            Outcome::Planned(plan) => {
                self.report.progress.state = "planned".to_owned();
                return plan::show(&self.ctx, self.report.plan.insert(plan));
            }
            Outcome::Applied(stack) => stack,
            Outcome::Unchanged => return Ok(()),
        };
        self.services = Vec::from_iter(stack.services.iter().map(|service| service.spec.name.clone()));
        let is_atomic = stack.committed.is_some();
        let CommitResponse { changes, removed_routes, deployment, .. } = *stack.committed.take().unwrap_or_default();
        if self.policy.has_own_output && is_atomic && changes.is_empty() {
            self.ctx.line("Nothing changed")?;
        }
        let is_judged = deployment.is_some();
        let unjudged =
            || DeploymentProgress { stack: name.to_owned(), state: "applied".to_owned(), ..Default::default() };
        self.report = JsonReport {
            progress: deployment.unwrap_or_else(unjudged),
            changes,
            removed_routes,
            ..JsonReport::default()
        };
        let waited = until_interrupted(self.wait(name, &stack, is_judged)).await;
        if matches!(waited, Err(CliError::Silent(EXIT_INTERRUPTED))) {
            let command = if is_judged { "status" } else { "stack ps" };
            self.ctx
                .note(format_args!("The deployment continues in the background: see `swarmlite {command} {name}`."));
        }
        waited
    }

    /// Waits for the data of a copy and for the services, and ends the output with the URLs.
    async fn wait(&mut self, name: &str, stack: &AppliedStack, is_judged: bool) -> Result<(), CliError> {
        let (ctx, &DeployFlags { timeout, quiet, wait, detach, .. }) = (&self.ctx, self.flags);
        if stack.is_copy {
            copy::wait_for_data(ctx, name, timeout, quiet).await?;
        }
        let waits = wait || !detach.unwrap_or(!stack.is_copy && !self.policy.waits);
        if waits && is_judged {
            // The leader also allows for an update's delay and for canary analysis, unlike `stack deploy --timeout`.
            let limit = (!self.policy.has_own_output).then(|| timeout.to_std().unwrap_or_default());
            let printed = follow::wait(ctx, &mut self.report.progress, limit, quiet).await?;
            // Like Docker's, `stack deploy` waits for whatever the services run by now.
            if !self.policy.has_own_output && Verdict::of(&self.report.progress) == Verdict::Superseded {
                converge::wait(ctx, stack, timeout, quiet).await?;
            } else {
                follow::check(ctx, &self.report.progress, &printed, self.policy.has_own_output).await?;
            }
        } else if waits {
            converge::wait(ctx, stack, timeout, quiet).await?;
        }
        let has_succeeded = Verdict::of(&self.report.progress) == Verdict::Succeeded;
        // The leader removes these services after a success, if it judges the deployment.
        for retired in stack.retired.iter().filter(|_| has_succeeded || !is_judged) {
            if !is_judged {
                ctx.client.delete(&format!("/services/{retired}"), &[]).await?;
            }
            ctx.line(format!("service {retired}: removed"))?;
        }
        if is_judged {
            self.print_summary(stack, waits).await?;
        }
        if stack.is_copy || self.policy.has_own_output && !is_judged {
            self.report.progress.urls = deploy::copy_urls(ctx, &stack.services).await?;
        } else if !self.policy.has_own_output {
            return Ok(());
        }
        if self.offers_https && has_succeeded && https::offer(ctx, &self.report.progress.urls).await? {
            let services = status::request(ctx, Some(name)).await?.stacks.into_iter().flat_map(|stack| stack.services);
            self.report.progress.urls =
                Vec::from_iter(services.flat_map(|service| service.urls).collect::<BTreeSet<_>>());
        }
        self.report.progress.urls.iter().try_for_each(|url| ctx.line(url))?;
        if self.policy.has_own_output && has_succeeded {
            https::note_obstacles(ctx, name, &self.report.progress.urls).await;
        }
        Ok(())
    }

    async fn print_summary(&self, applied: &AppliedStack, has_waited: bool) -> Result<(), CliError> {
        let (ctx, progress @ DeploymentProgress { stack, version, .. }) = (&self.ctx, &self.report.progress);
        let has_succeeded = Verdict::of(progress) == Verdict::Succeeded;
        if !self.policy.has_own_output {
            // Scripts look for Docker's last line about each service.
            let ids = applied.services.iter().filter_map(|service| applied.ids.get(&service.spec.name));
            let mut converged = ids.filter(|_| has_waited && has_succeeded && !self.flags.quiet);
            return converged.try_for_each(|id| ctx.line(format!("verify: Service {id} converged")));
        }
        if has_waited {
            self.report
                .removed_routes
                .iter()
                .for_each(|route| ctx.note(format_args!("WARNING: the route {route} was removed")));
        }
        let state = if has_succeeded {
            let names_origin = self.is_rollback && ctx.is_terminal();
            let restored = if names_origin { history::restored_by(ctx, stack, *version).await } else { None };
            restored.map_or("is deployed".to_owned(), |restored| format!("is deployed, and restores {restored}"))
        } else {
            format!("is in progress: see `swarmlite status {stack}`")
        };
        let color = if has_succeeded { Color::Green } else { Color::Yellow };
        ctx.line(ctx.screen().paint(color, &format!("Version {version} of stack {stack} {state}")))?;
        let mut published = progress.services.iter().filter(|service| !service.ports.is_empty());
        published.try_for_each(|service| {
            let ports = service.ports.iter().enumerate().map(|(at, port)| match service.port_scopes.get(at) {
                Some(scope) if !scope.is_empty() => format!("{port} ({scope})"),
                _ => port.clone(),
            });
            ctx.line(format!("{} is published at {}", service.name, Vec::from_iter(ports).join(", ")))
        })
    }

    /// Prints the report to `ctx` if the user has asked for JSON, and returns `result`.
    fn print_json(mut self, ctx: &Context, result: Result<(), CliError>) -> Result<(), CliError> {
        if self.ctx.is_redirected {
            let error = result.as_ref().err().filter(|error| !matches!(error, CliError::Silent(_)));
            self.report.error = error.map(|error| error.to_string().trim().to_owned()).unwrap_or_default();
            ctx.line(serde_json::json!(self.report))?;
        }
        result
    }
}
