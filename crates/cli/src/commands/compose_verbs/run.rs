//! The `exec` and `run` commands.

use super::project::DeployedProject;
use crate::commands::service::{self, exec};
use crate::commands::stack::deploy::up::{self, CommandFlags};
use crate::context::Context;
use crate::error::CliError;
use crate::{opts, terminal};
use clap::{Arg, ArgAction, Args};
use deploy::project::Project;
use docker_api::{BindOptions, Mount, RunRequest};
use std::path::Path;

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
    /// Build the image even if a registry has it, and also build the images of the dependencies
    #[arg(long)]
    build: bool,
    /// Do not start the services that it depends on
    #[arg(long)]
    no_deps: bool,
    /// Mount a volume, or a path of the command's node (format: SOURCE:TARGET[:ro])
    #[arg(short, long, value_name = "list")]
    volume: Vec<String>,
    #[command(flatten)]
    terminal: TtyFlag,
}

#[derive(Args, Debug)]
struct TtyFlag {
    /// Allocate no pseudo-TTY, even on a terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
}

fn on_by_default(flag: Arg) -> Arg {
    let flag = flag.action(ArgAction::Set).num_args(0..=1).require_equals(true).value_parser(opts::go_bool);
    flag.default_missing_value("true").default_value("true").hide(true)
}

/// Runs a command in a task's container.
pub(crate) async fn exec(ctx: &Context, args: ProjectExecArgs) -> Result<(), CliError> {
    let ProjectExecArgs { mut exec, index, terminal } = args;
    let project = DeployedProject::read(ctx).await?;
    if let Some(name) = exec.words.first_mut() {
        *name = project.full_name(name)? + &index.map(|index| format!(".{index}")).unwrap_or_default();
    }
    add_values(&project.files, &mut exec.env);
    exec.tty = terminal.wants_tty(ctx);
    exec::run(ctx, exec).await
}

/// Runs a command in a new container of a service, as the files define it now. Without files, the deployed one counts.
pub(crate) async fn run(ctx: &Context, args: ProjectRunArgs) -> Result<(), CliError> {
    let ProjectRunArgs { mut run, build, no_deps, volume, terminal } = args;
    let mut project = DeployedProject::find(ctx).await?;
    let name = run.words.first().cloned().unwrap_or_default();
    let (stack, mut defined) = (project.stack.clone(), RunRequest::default());
    let definitions = if project.has_files()? { project.files.definitions(&stack)? } else { Default::default() };
    let mut full_name = model::compose_service_name(&stack, &name);
    if definitions.services.contains(&full_name) {
        let is_own = |key: &str| Some(format!("{stack}_{key}")).filter(|name| definitions.volumes.contains(name));
        let mounts = volume.iter().map(|text| mount(text, is_own)).collect::<Result<_, _>>()?;
        project.files.enable(std::slice::from_ref(&name));
        let flags = CommandFlags { build, no_deps, is_plan: run.plan.plan, mounts };
        defined = up::prepare_command(ctx, (&project.files, &stack), &name, flags).await?;
    } else if build || !volume.is_empty() || project.services.is_empty() {
        return Err(CliError::text(format!(
            "cannot run service {name}, because no Compose file of stack {stack} defines it"
        )));
    } else {
        full_name = project.full_name(&name)?;
    }
    run.words.splice(..1, [full_name]);
    add_values(&project.files, &mut run.env);
    run.tty = !run.detach && terminal.wants_tty(ctx);
    let result = service::run::run_as(ctx, run, defined).await;
    if matches!(result, Err(CliError::Text(_))) && volume.iter().any(|text| text.starts_with(['/', '.'])) {
        ctx.note("Note: -v mounts a path of the command's node; to get a file to this machine, redirect the command's output");
    }
    result
}

/// Gives each `-e NAME` that the environment lacks the value from `.env`.
fn add_values(project: &Project, entries: &mut [String]) {
    for entry in entries.iter_mut().filter(|entry| !entry.contains('=')) {
        *entry += &project.variable(entry).map(|value| format!("={value}")).unwrap_or_default();
    }
}

/// Parses `-v`. `own_volume` returns the name of the project's volume with a key.
fn mount(text: &str, own_volume: impl Fn(&str) -> Option<String>) -> Result<Mount, CliError> {
    let invalid = || {
        CliError::text(format!(
            "invalid volume `{text}`: write SOURCE:TARGET, with an absolute target, and :ro or :rw if needed"
        ))
    };
    let (source, target, read_only) = match Vec::from_iter(text.split(':'))[..] {
        [target] => ("", target, false),
        [source, target] | [source, target, "rw"] => (source, target, false),
        [source, target, "ro"] => (source, target, true),
        _ => return Err(invalid()),
    };
    let target = target.starts_with('/').then(|| target.to_owned()).ok_or_else(invalid)?;
    if !source.starts_with(['/', '.']) {
        let source = own_volume(source).unwrap_or_else(|| source.to_owned());
        return Ok(Mount { kind: "volume".to_owned(), source, target, read_only, ..Mount::default() });
    }
    // If the user has this path here, an empty directory on another machine would only seem to be it.
    let bind_options =
        (!Path::new(source).exists()).then(|| BindOptions { create_mountpoint: true, ..BindOptions::default() });
    let source = std::path::absolute(source).map_err(|_| invalid())?.display().to_string();
    Ok(Mount { kind: "bind".to_owned(), source, target, read_only, bind_options, ..Mount::default() })
}

impl TtyFlag {
    /// As in Compose, `-t` changes nothing: a pseudo-TTY would alter a dump that is redirected to or from a file.
    fn wants_tty(&self, ctx: &Context) -> bool {
        !self.no_tty && ctx.is_terminal() && terminal::stdin_is_terminal()
    }
}
