//! The daily commands of Docker Compose. Each is a form of a `stack` or `service` command, with Compose's defaults.

use super::access::check_grant;
use super::project_files::open_with_name;
use super::service::stop::{self, Scope, StartFlags, StopFlags};
use super::service::{self, exec, progress};
use super::stack::deploy::follow;
use super::stack::{remove, status};
use super::tasks::{self, PsFlags};
use crate::context::{Context, each};
use crate::error::{CliError, EXIT_INTERRUPTED, until_interrupted};
use crate::{opts, terminal};
use clap::{Arg, ArgAction, Args};
use compact::Collect;
use deploy::project::{Definitions, Project, find_service, short_name};
use deploy::{ServiceUpdate, StackSession};
use docker_api::{Service, Task};

/// The arguments of a command for some or all services of the project.
#[derive(Args, Debug)]
pub(crate) struct ServicesArgs<T: Args> {
    #[command(flatten)]
    flags: T,
    /// Services, by their names in the Compose file (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// The flags of `ps`.
#[derive(Args, Debug)]
pub(crate) struct ListFlags {
    /// Also list the tasks that have ended
    #[arg(short, long)]
    all: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display task IDs
    #[arg(short, long)]
    quiet: bool,
    /// Only display the names of the services that run, or with --all of all services
    #[arg(long = "services")]
    only_services: bool,
}

/// The flags of `restart`.
#[derive(Args, Debug)]
pub(crate) struct RestartFlags {
    /// Accepted as in `docker compose restart`; no other service is restarted
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

/// Arguments of `exec`.
#[derive(Args, Debug)]
#[command(override_usage = "swarmlite exec [OPTIONS] SERVICE COMMAND [ARG...]")]
#[command(mut_arg("interactive", on_by_default), mut_arg("tty", |arg| arg.hide(true)))]
#[command(mut_arg("env_file", |arg| arg.long("env-from-file")))]
#[command(mut_arg("words", |arg| arg.value_names(["SERVICE", "COMMAND"]).help("Service, followed by the command")))]
pub(crate) struct ProjectExecArgs {
    #[command(flatten)]
    exec: exec::ExecArgs,
    /// Number of the replica (default: the first that runs)
    #[arg(long, value_name = "number")]
    index: Option<u64>,
    #[command(flatten)]
    terminal: TtyFlag,
}

/// Arguments of `run`.
#[derive(Args, Debug)]
#[command(override_usage = "swarmlite run [OPTIONS] SERVICE [COMMAND] [ARG...]")]
#[command(mut_arg("interactive", on_by_default), mut_arg("tty", |arg| arg.hide(true)))]
pub(crate) struct ProjectRunArgs {
    #[command(flatten)]
    run: service::run::RunArgs,
    /// Accepted as in `docker compose run`; no other service is started
    #[arg(long = "no-deps", hide = true)]
    _no_deps: bool,
    #[command(flatten)]
    terminal: TtyFlag,
}

#[derive(Args, Debug)]
struct TtyFlag {
    /// Allocate no pseudo-TTY, even on a terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
}

/// Arguments of `down`.
#[derive(Args, Debug)]
pub(crate) struct DownArgs {
    /// Remove the stack even if it has services or volumes that the files of -f do not define
    #[arg(long)]
    remove_orphans: bool,
    /// Also delete the volumes that the stack created; their backups are kept
    #[arg(short, long)]
    volumes: bool,
    /// Ask no question, not even before deleting volumes
    #[arg(short, long, visible_alias = "force")]
    yes: bool,
}

/// The project's stack, and its services in the swarm.
struct DeployedProject {
    files: Project,
    stack: String,
    services: Vec<Service>,
}

fn on_by_default(flag: Arg) -> Arg {
    let flag = flag.action(ArgAction::Set).num_args(0..=1).require_equals(true).value_parser(opts::go_bool);
    flag.default_missing_value("true").default_value("true").hide(true)
}

/// Lists the tasks that should run, or with `--all` all tasks.
pub(crate) async fn ps(ctx: &Context, args: ServicesArgs<ListFlags>) -> Result<(), CliError> {
    let (project, ListFlags { all, format, no_trunc, quiet, only_services }) =
        (DeployedProject::read(ctx).await?, args.flags);
    let services = project.select(&args.services)?;
    // A stopped service keeps a task that has not started.
    let stopped = services.iter().filter(|service| service.is_stopped).map(|service| &service.id).collect_set();
    let filters = Vec::from_iter(services.iter().map(|service| ("service".to_owned(), service.id.clone())));
    let mut tasks: Vec<Task> = ctx.client.get("/tasks", &opts::filters_query(&filters)).await?;
    if !all {
        tasks.retain(|task| !stopped.contains(&task.service_id));
        tasks = tasks::current(tasks);
    }
    if only_services {
        let running =
            tasks.iter().filter(|task| task.status.state == "running").map(|task| &task.service_id).collect_set();
        let mut listed = services.iter().filter(|service| all || running.contains(&service.id));
        return listed.try_for_each(|service| ctx.line(short_name(&project.stack, &service.spec.name)));
    }
    let flags = PsFlags { filter: Vec::new(), format, no_resolve: false, no_trunc, quiet };
    tasks::show_project(ctx, &flags, &project.stack, tasks).await
}

/// Runs a command in a task's container.
pub(crate) async fn exec(ctx: &Context, args: ProjectExecArgs) -> Result<(), CliError> {
    let ProjectExecArgs { mut exec, index, terminal } = args;
    DeployedProject::read(ctx).await?.expand_first(&mut exec.words)?;
    if let (Some(name), Some(index)) = (exec.words.first_mut(), index) {
        *name = format!("{name}.{index}");
    }
    exec.tty = terminal.wants_tty(ctx, exec.tty);
    exec::run(ctx, exec).await
}

/// Runs a command in a new container.
pub(crate) async fn run(ctx: &Context, args: ProjectRunArgs) -> Result<(), CliError> {
    let ProjectRunArgs { mut run, terminal, .. } = args;
    let project = DeployedProject::read(ctx).await?;
    if let Some(name) = run.words.first() {
        project.compare_with_file(ctx, name)?;
    }
    project.expand_first(&mut run.words)?;
    run.tty = terminal.wants_tty(ctx, run.tty);
    service::run::run(ctx, run).await
}

/// Replaces the tasks of services. Without names, it leaves out those that do not run, so that no migration runs again.
pub(crate) async fn restart(ctx: &Context, args: &ServicesArgs<RestartFlags>) -> Result<(), CliError> {
    let (project, quiet) = (DeployedProject::read(ctx).await?, args.flags.quiet);
    let (stack, mut services) = (&project.stack, project.select(&args.services)?);
    check_grant(ctx, stack, true).await?;
    if args.services.is_empty() {
        let report = status::request(ctx, Some(stack)).await?;
        let reports = Vec::from_iter(report.stacks.iter().flat_map(|stack| &stack.services));
        let is_idle =
            |name: &str| reports.iter().any(|s| s.name == name && ["completed", "inactive"].contains(&&*s.health));
        let is_job =
            |service: &Service| service.spec.mode.replicated_job.is_some() || service.spec.mode.global_job.is_some();
        services.retain(|service| !is_job(service) && !is_idle(&service.spec.name));
        if services.is_empty() {
            return Err(CliError::text(format!(
                "no service of stack {stack} runs: use `swarmlite start` or `swarmlite up`"
            )));
        }
    }
    let names = Vec::from_iter(services.iter().map(|service| service.spec.name.clone()));
    let committed = deploy::restart(&StackSession::open(ctx, stack).await?, &names).await?;
    let wait = async {
        match committed.map(|response| response.deployment) {
            Some(Some(mut progress)) => {
                let printed = follow::wait(ctx, &mut progress, None, quiet).await?;
                follow::check(ctx, &progress, &printed, true).await
            }
            Some(None) => {
                each!(ctx, &services, async |own: &Service| progress::wait_for_run(ctx, &own.id, quiet).await)
            }
            None => each!(ctx, &services, async |service: &Service| force_update(ctx, &service.id, quiet).await),
        }
    };
    until_interrupted(wait).await?;
    ctx.line(format!("Restarted {}", Vec::from_iter(names.iter().map(|name| short_name(stack, name))).join(", ")))
}

/// Restarts a service of a stack that `stack deploy` manages, in the order of its own `update_config`.
async fn force_update(ctx: &Context, id: &str, quiet: bool) -> Result<(), CliError> {
    let service = service::get(ctx, id).await?;
    let mut spec = service.spec.clone();
    spec.task_template.force_update = spec.task_template.force_update.saturating_add(1);
    let extra_query = &[("registryAuthFrom", "spec")];
    ServiceUpdate { service: &service, spec: &spec, extra_query, auth: &[] }.send(ctx).await?;
    progress::wait_for_run(ctx, id, quiet).await
}

/// Stops the stack, or some of its services.
pub(crate) async fn stop(ctx: &Context, args: &ServicesArgs<StopFlags>) -> Result<(), CliError> {
    let (scope, names) = DeployedProject::read(ctx).await?.targets(&args.services)?;
    each!(ctx, &names, async |name: &String| stop::stop(ctx, scope, name, &args.flags).await)
}

/// Starts the stack, or some of its services and those that they depend on.
pub(crate) async fn start(ctx: &Context, args: &ServicesArgs<StartFlags>) -> Result<(), CliError> {
    let project = DeployedProject::read(ctx).await?;
    let (scope, mut names) = project.targets(&args.services)?;
    if matches!(scope, Scope::Service) {
        names = stop::with_stopped_dependencies(&project.services, &names);
    }
    each!(ctx, &names, async |name: &String| stop::start(ctx, scope, name, &args.flags).await)
}

/// Removes the stack, and waits until its tasks have stopped.
pub(crate) async fn down(ctx: &Context, args: &DownArgs) -> Result<(), CliError> {
    let project = DeployedProject::find(ctx).await?;
    let stack = &project.stack;
    check_grant(ctx, stack, true).await?;
    let chosen = if args.remove_orphans { None } else { project.chosen()? };
    let orphans = project.orphans(chosen.as_ref());
    if !orphans.is_empty() {
        return Err(CliError::text(format!(
            "cannot remove stack {stack}, because it has services that the given files do not define: {}; add \
             --remove-orphans to remove them too, or remove single services with `swarmlite service rm`",
            orphans.join(", ")
        )));
    }
    let scope = args.volumes.then(|| deploy::removal::Scope::of_project(&project.files, stack)).transpose()?;
    let rm_args = remove::RmArgs::waiting(stack.clone(), scope, args.yes);
    let removals = rm_args.plan(ctx).await?;
    if !args.yes && ctx.has_user() {
        // The removal lists the volumes in a question of its own, even without a terminal.
        let (host, volumes) = (ctx.client.host(), if args.volumes { "" } else { " Its volumes are kept." });
        let question = format!(
            "This takes stack {stack} at {host} offline, and removes its secrets and its history.{volumes}\n\
             Are you sure you want to continue?"
        );
        if ctx.choose(&question).await? != Some(true) {
            return Err(CliError::text(format!(
                "stack {stack} was not removed: to only pause it, run `swarmlite stop`"
            )));
        }
    }
    // After Ctrl-C at its question, `stack rm` exits with 0, like Docker's commands.
    match remove::apply(ctx, &removals, &rm_args).await {
        Err(CliError::Silent(0)) => Err(CliError::Silent(EXIT_INTERRUPTED)),
        result => result,
    }
}

impl TtyFlag {
    /// A pseudo-TTY would change the bytes of a dump that is redirected to or from a file.
    fn wants_tty(&self, ctx: &Context, is_requested: bool) -> bool {
        !self.no_tty && (is_requested || ctx.is_terminal() && terminal::stdin_is_terminal())
    }
}

impl DeployedProject {
    /// Fails if the stack has no services.
    async fn read(ctx: &Context) -> Result<DeployedProject, CliError> {
        let project = DeployedProject::find(ctx).await?;
        if project.services.is_empty() { Err(status::not_deployed(ctx, &project.stack).await) } else { Ok(project) }
    }

    async fn find(ctx: &Context) -> Result<DeployedProject, CliError> {
        let (files, stack) = open_with_name(ctx).await?;
        let mut services: Vec<Service> = deploy::list_in_stack(ctx, "/services", &stack).await?;
        services.retain(|service| service.one_off_of.is_empty());
        services.sort_by_cached_key(|service| service.spec.name.clone());
        Ok(DeployedProject { files, stack, services })
    }

    /// Returns the content of the files if the user has chosen them, because they may then be only a part of the project.
    fn chosen(&self) -> Result<Option<Definitions>, CliError> {
        self.files.has_chosen_files().then(|| self.files.definitions(&self.stack)).transpose()
    }

    /// Returns the services that the chosen files do not define. A command acts on them only if it names them.
    fn orphans(&self, chosen: Option<&Definitions>) -> Vec<&str> {
        let Some(Definitions { services: defined, .. }) = chosen else { return Vec::new() };
        let specs = self.services.iter().map(|service| &service.spec);
        let others = specs.filter(|spec| !defined.contains_key(stack::pre_start_owner(spec).unwrap_or(&spec.name)));
        others.map(|spec| spec.name.as_str()).collect()
    }

    fn full_name(&self, name: &str) -> Result<String, CliError> {
        let known = Vec::from_iter(self.services.iter().map(|service| service.spec.name.as_str()));
        find_service(&self.stack, &known, name).map(str::to_owned)
    }

    /// Says where a service's container differs from the one that Compose would start from the files.
    fn compare_with_file(&self, ctx: &Context, name: &str) -> Result<(), CliError> {
        // A broken file must not prevent the use of the deployed services.
        let defined = self.files.definitions(&self.stack).unwrap_or_default();
        let full_name = model::compose_service_name(&self.stack, name);
        let Some(image) = defined.services.get(&full_name) else { return Ok(()) };
        let Some(service) = self.services.iter().find(|service| service.spec.name == full_name) else {
            return Err(CliError::text(format!(
                "cannot run service {name}, because it is not deployed: deploy it with `swarmlite up`, with --profile if \
                 it has a profile; with `deploy.replicas: 0`, it runs only on request"
            )));
        };
        if let (Some(image), Some(deployed)) = (image, service.spec.labels.get(stack::IMAGE_LABEL))
            && model::ImageReference::new(image).short_tagged() != model::ImageReference::new(deployed).short_tagged()
        {
            ctx.note(format_args!(
                "WARNING: this runs the deployed image {deployed}, not {image} from the Compose file; to run a command \
                 with each release, make it a `pre_start` step"
            ));
        }
        Ok(())
    }

    fn expand_first(&self, words: &mut [String]) -> Result<(), CliError> {
        words.iter_mut().take(1).try_for_each(|name| self.full_name(name).map(|full| *name = full))
    }

    /// Returns the named services, or for no names all but the orphans.
    fn select(&self, names: &[String]) -> Result<Vec<&Service>, CliError> {
        let names = names.iter().map(|name| self.full_name(name)).collect::<Result<Vec<_>, _>>()?;
        let orphans = if names.is_empty() { self.orphans(self.chosen()?.as_ref()) } else { Vec::new() };
        let is_selected = |name: &String| names.contains(name) || names.is_empty() && !orphans.contains(&name.as_str());
        let selected = Vec::from_iter(self.services.iter().filter(|service| is_selected(&service.spec.name)));
        if selected.is_empty() {
            let stack = &self.stack;
            return Err(CliError::text(format!(
                "stack {stack} has none of the services that the given files define: deploy them with `swarmlite up`"
            )));
        }
        Ok(selected)
    }

    /// Returns the stack if the command concerns all of it, and otherwise the services.
    fn targets(&self, names: &[String]) -> Result<(Scope, Vec<String>), CliError> {
        if !names.is_empty() {
            return Ok((Scope::Service, names.iter().map(|name| self.full_name(name)).collect::<Result<_, _>>()?));
        }
        let selected = self.select(&[])?;
        Ok(if selected.len() == self.services.len() {
            (Scope::Stack, vec![self.stack.clone()])
        } else {
            (Scope::Service, selected.iter().map(|own| own.spec.name.clone()).collect())
        })
    }
}
