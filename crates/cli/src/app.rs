//! The command tree, and dispatch from a parsed command line to its command.

use crate::client::{Client, DEFAULT_HOST, Host};
use crate::commands::compose_verbs::{self, ServicesArgs};
#[cfg(daemon)]
use crate::commands::restore;
use crate::commands::{
    access, alert, audit, backup, completion, config, dashboard, dial_stdio, doctor, events, image, info, migrate,
    name_completion, network, node, recover, route, secret, service, simulate, stack, swarm, system, verify_release,
    version, volume, why,
};
use crate::context::Context;
use crate::contexts::Endpoint;
use crate::error::CliError;
use crate::project_flags::{self, ProjectFlags};
use crate::target::TargetArgs;
use crate::tls::{Tls, TlsArgs, TlsFiles};
#[cfg(daemon)]
use crate::{daemon, dev};
use crate::{help, opts, usage};
use clap::{ArgAction, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use seams::Tasks;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

/// A reimplementation of Docker Swarm that keeps services running on a cluster of Docker hosts.
#[derive(Parser, Debug)]
#[command(
    name = "swarmlite",
    version,
    propagate_version = false,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Args, Debug)]
struct GlobalArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Print debug messages
    #[arg(short = 'D', long = "debug")]
    #[cfg_attr(not(daemon), allow(dead_code))] // Only the daemon has debug messages.
    debug: bool,
    #[command(flatten)]
    tls: TlsArgs,
    #[arg(skip)]
    project: ProjectFlags,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run the Swarmlite daemon (one per node)
    #[cfg(daemon)]
    Daemon(Box<daemon::DaemonArgs>),
    /// Run this node's data path for swarm networks (started by the daemon; survives daemon restarts)
    #[command(hide = true)]
    #[cfg(daemon)]
    DataPath(Box<daemon::DataPathArgs>),
    /// Run the HTTP reverse proxy for services with routes (started by the daemon; survives daemon restarts)
    #[command(hide = true)]
    #[cfg(daemon)]
    Proxy(Box<daemon::ProxyArgs>),
    /// Stop this host's tasks, each within its stop grace period (started by swarmlite-shutdown.service)
    #[command(hide = true)]
    #[cfg(daemon)]
    StopTasks(Box<daemon::DaemonArgs>),
    /// Suspend the stacks with a standby when this node's lease expires (started by the daemon)
    #[command(hide = true)]
    #[cfg(daemon)]
    LeaseWatchdog {
        /// The file with the lease's deadline and containers
        file: std::path::PathBuf,
    },
    /// Relay connections from standard input to the daemon (started over SSH by `-H ssh://`)
    #[command(hide = true)]
    DialStdio(dial_stdio::DialStdioArgs),
    /// Deploy the Compose project in this directory, and roll it back if a service fails
    Deploy(Box<stack::deploy::ProjectArgs<stack::deploy::DeployArgs>>),
    /// Show the health of the project, or of all stacks and nodes (exit code 1 if something is down)
    Status(stack::status::StatusArgs),
    /// Fetch the logs of the project's services
    Logs(stack::logs::ProjectLogsArgs),
    /// Return the project to its previous good version
    Rollback(stack::deploy::ProjectArgs<stack::deploy::RollbackArgs>),
    /// Deploy the project or some services like `deploy`, and start those that are stopped; it waits even with -d
    #[command(mut_arg("detach", |arg| arg.hide(true)))]
    Up(Box<stack::deploy::up::UpArgs>),
    /// List the project's tasks
    Ps(ServicesArgs<compose_verbs::ListFlags>),
    /// Run a command in a service's container, on any node
    Exec(compose_verbs::ProjectExecArgs),
    /// Run a one-off command in a new container of a service
    Run(compose_verbs::ProjectRunArgs),
    /// Restart the containers of services one at a time, with the current content of their mounted files
    Restart(ServicesArgs<compose_verbs::RestartFlags>),
    /// Stop services, and keep their settings, data and ports
    Stop(ServicesArgs<compose_verbs::StopFlags>),
    /// Start stopped services
    Start(ServicesArgs<compose_verbs::StartFlags>),
    /// Remove the project's stack; its volumes stay unless you pass -v
    Down(compose_verbs::DownArgs),
    /// Manage the swarm's settings, join tokens and certificates
    #[command(subcommand)]
    Swarm(swarm::SwarmCommand),
    /// Initialize a swarm (short for `swarm init`)
    Init(Box<swarm::InitArgs>),
    /// Join a swarm (short for `swarm join`)
    Join(swarm::JoinArgs),
    /// Leave the swarm (short for `swarm leave`)
    Leave(swarm::LeaveArgs),
    /// Convert a Docker swarm into a Swarmlite swarm, with its services, secrets and volumes
    Migrate(Box<migrate::MigrateArgs>),
    /// Manage the nodes of the swarm
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Manage secrets (passwords, keys and certificates for services)
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Manage configs (configuration files for services)
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Manage networks
    #[command(subcommand)]
    Network(network::NetworkCommand),
    /// Push local images to the swarm without a registry, and manage them
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// List, move, back up and restore the volumes of services
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Inspect the routes of the built-in reverse proxy, and switch to it from Traefik
    #[command(subcommand)]
    Route(route::RouteCommand),
    /// List the swarm's problems, and test the webhook that `swarm update --alert-secret` sets
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Give users and CI jobs access to some stacks
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Show who changed what, and which requests were denied
    Audit(audit::AuditArgs),
    /// Manage services
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Manage stacks deployed from Compose files
    #[command(subcommand)]
    Stack(stack::StackCommand),
    /// Diagnose tasks (a task is one replica or job run of a service)
    #[command(subcommand)]
    Task(why::TaskCommand),
    /// Check the swarm and every node, and print each problem with its remedy
    Doctor(doctor::DoctorArgs),
    /// Collect information for a bug report
    #[command(subcommand)]
    Debug(crate::commands::debug::DebugCommand),
    /// Preview where tasks would run after a node failure, drain or scaling
    Simulate(simulate::SimulateArgs),
    /// Display system-wide information
    Info(info::InfoArgs),
    /// Show the version of the CLI and the daemon
    Version(version::VersionArgs),
    /// Open the web dashboard
    Dashboard(dashboard::DashboardArgs),
    /// Get real time events from the daemon
    Events(events::EventsArgs),
    /// Set up, take and restore backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Rebuild a lost swarm and its data on new machines, from its recovery file
    Recover(Box<recover::RecoverArgs>),
    /// Run a step of `recover` on this host (started over SSH)
    #[command(hide = true, subcommand)]
    #[cfg(daemon)]
    RecoverHost(recover::host::HostCommand),
    /// Restore a lost swarm from a backup onto a new manager
    #[cfg(daemon)]
    Restore(restore::RestoreArgs),
    /// Show system information and events
    #[command(subcommand)]
    System(system::SystemCommand),
    /// Run a local cluster on this host for development and testing
    #[cfg(daemon)]
    Dev(dev::DevArgs),
    /// Check the signature, version and checksums of a downloaded release
    VerifyRelease(verify_release::VerifyReleaseArgs),
    /// Print a completion script for a shell
    Completion(completion::CompletionArgs),
    /// List the names that can follow an unfinished command line (started by the completion scripts)
    #[command(hide = true)]
    CompleteNames(name_completion::CompleteNamesArgs),
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man(completion::ManArgs),
    /// Not available in this build, which is only a client
    #[cfg(not(daemon))]
    #[command(name = "daemon", aliases = ["data-path", "proxy", "stop-tasks", "dev", "restore", "recover-host"])]
    #[command(hide = true, disable_help_flag = true)]
    NeedsDaemon {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        _args: Vec<OsString>,
    },
}

/// How long background tasks, such as closing connections, may keep running after a command ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns the command tree used for parsing, completion scripts and man pages.
pub(crate) fn command() -> clap::Command {
    help::extend(with_go_flag_rules(project_flags::add_to(Cli::command())))
}

/// Makes flags behave like Docker's: a boolean flag accepts a value (`--detach=false`), and the last occurrence of a
/// repeated flag wins.
fn with_go_flag_rules(command: clap::Command) -> clap::Command {
    // Give all flags the same display order, so that `--help` sorts them by name, as in Docker.
    let command =
        command.args_override_self(true).mut_args(|arg| arg.display_order(0)).mut_args(|arg| match arg.get_action() {
            ArgAction::SetTrue => arg
                .action(ArgAction::Set)
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
                .default_value("false")
                .hide_default_value(true)
                .hide_possible_values(true)
                .value_name("bool")
                .value_parser(opts::go_bool),
            _ => arg,
        });
    command.mut_subcommands(with_go_flag_rules)
}

/// Parses the command line and runs the command.
pub(crate) fn main(args: Vec<OsString>) -> ExitCode {
    let mut command = command();
    let parsed = command.try_get_matches_from_mut(&args).and_then(|matches| {
        let mut cli = Cli::from_arg_matches(&matches).map_err(|e| e.with_cmd(&command))?;
        cli.global.project = ProjectFlags::from_matches(&matches);
        Ok(cli)
    });
    match parsed {
        Ok(cli) => {
            // A server would otherwise keep the definitions of all commands.
            drop(command);
            run(cli)
        }
        Err(error) => usage::report(&error, &mut command, &args),
    }
}

fn environment(name: &str) -> Option<String> {
    Some(std::env::var_os(name)?.to_string_lossy().into_owned())
}

/// Fails if the command acts on the local host, but a remote target is selected. The node's own processes and `dev`
/// ignore a target that is set in the environment. A client build rejects the commands that it lacks.
fn check_target(cli: &Cli, env: impl Fn(&str) -> Option<String>) -> Result<(), CliError> {
    let flags = &cli.global.target;
    match &cli.command {
        #[cfg(daemon)]
        Command::Daemon(_) => flags.require_local("daemon"),
        #[cfg(daemon)]
        Command::DataPath(_) => flags.require_local("data-path"),
        #[cfg(daemon)]
        Command::Proxy(_) => flags.require_local("proxy"),
        #[cfg(daemon)]
        Command::StopTasks(_) => flags.require_local("stop-tasks"),
        #[cfg(daemon)]
        Command::LeaseWatchdog { .. } => flags.require_local("lease-watchdog"),
        #[cfg(daemon)]
        Command::Dev(_) => flags.require_local("dev"),
        #[cfg(daemon)]
        Command::Restore(_) => flags.clone().or_env(env).require_local("restore"),
        #[cfg(daemon)]
        Command::RecoverHost(_) => flags.clone().or_env(env).require_local("recover-host"),
        #[cfg(not(daemon))]
        Command::NeedsDaemon { .. } => Err(CliError::text(
            "this build of swarmlite is only a client: run this command on a Linux host with the full build",
        )),
        Command::Migrate(args) if args.is_export() => flags.clone().or_env(env).require_local("migrate export"),
        _ => Ok(()),
    }
}

#[cfg(daemon)]
fn configure_allocator(command: &Command) -> std::io::Result<()> {
    use crate::allocator::{Threads, configure};
    match command {
        Command::Daemon(_) | Command::DataPath(_) => configure(Threads::MostlyIdle),
        Command::Proxy(_) => configure(Threads::Busy),
        _ => Ok(()),
    }
}

fn run(cli: Cli) -> ExitCode {
    #[cfg(daemon)]
    if let Err(error) = configure_allocator(&cli.command) {
        eprintln!("failed to initialize swarmlite: {error}");
        return ExitCode::FAILURE;
    }
    if let Err(error) = check_target(&cli, environment) {
        eprintln!("{error}");
        return ExitCode::from(error.code());
    }
    #[cfg(daemon)]
    match cli.command {
        Command::Proxy(args) => return daemon::run_proxy(*args, cli.global.debug),
        Command::LeaseWatchdog { file } => return crate::lease_watchdog::run(&file),
        _ => {}
    }
    #[cfg(not(daemon))]
    let is_server = false;
    #[cfg(daemon)]
    let is_server = matches!(cli.command, Command::Daemon(_) | Command::DataPath(_));
    let mut builder = if is_server {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("failed to initialize swarmlite: {e}");
            return ExitCode::FAILURE;
        }
    };
    let result = runtime.block_on(dispatch(cli));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match result {
        Ok(code) => code,
        Err(CliError::Silent(code)) => ExitCode::from(code),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(error.code())
        }
    }
}

async fn dispatch(cli: Cli) -> Result<ExitCode, CliError> {
    let Cli { mut global, mut command } = cli;
    if let Command::CompleteNames(args) = &mut command {
        let Some((matches, kind)) = name_completion::parse(self::command(), &args.words) else {
            return Ok(ExitCode::SUCCESS);
        };
        // The unfinished line selects the swarm and the project.
        let flags = GlobalArgs::from_arg_matches(&matches).map_err(|error| CliError::text(error.to_string()))?;
        (global, args.kind) = (GlobalArgs { project: ProjectFlags::from_matches(&matches), ..flags }, Some(kind));
    }
    let target = global.target.clone().or_env(environment);
    // Commands that need no daemon run first, so that an invalid SWARMLITE_HOST does not affect them.
    match command {
        #[cfg(daemon)]
        Command::Daemon(args) => return Ok(daemon::run(*args, global.debug).await),
        #[cfg(daemon)]
        Command::DataPath(args) => return Ok(daemon::run_data_path(*args, global.debug).await),
        #[cfg(daemon)]
        Command::StopTasks(args) => return Ok(daemon::stop_tasks(*args, global.debug).await),
        #[cfg(daemon)]
        Command::Dev(args) => return dev::command(args).await,
        Command::VerifyRelease(args) => return verify_release::run(&args).await.map(|()| ExitCode::SUCCESS),
        Command::Completion(args) => return completion::complete(&args, self::command()).map(|()| ExitCode::SUCCESS),
        Command::Man(args) => return completion::man(&args, self::command()).map(|()| ExitCode::SUCCESS),
        _ => {}
    }
    let endpoint = match command {
        // It uses only the machines that it names.
        Command::Recover(_) => Endpoint::at(DEFAULT_HOST),
        _ => target.endpoint(node_command(&command)).await?,
    };
    let context_files = endpoint.tls_directory.as_deref().map(TlsFiles::in_directory);
    let files = context_files.or_else(|| global.tls.files(|name| std::env::var(name).ok()));
    let host = Host::parse(&endpoint.host, files.is_some()).map_err(|e| CliError::text(e.to_string()))?;
    let env = seams::real::env();
    let tasks = Tasks::new();
    // Like `docker`, ignore the TLS files for a Unix socket and for SSH.
    let tls = match (&host, &files) {
        (Host::Tls { .. }, Some(files)) => Some(Tls::load(files, &*env.disk).await?),
        _ => None,
    };
    let client = Client::new(host, tls, env.net, tasks.clone()).with_fallbacks(endpoint.fallbacks, endpoint.swarm_id);
    let ctx = Context { client, clock: env.clock, disk: env.disk, project: global.project, is_redirected: false };
    let result = client_command(&ctx, command).await;
    tasks.stop();
    result.map(|()| ExitCode::SUCCESS)
}

/// Returns the command's name if it acts on one specific node, such as `join`. Returns `None` for other commands.
fn node_command(command: &Command) -> Option<&'static str> {
    use swarm::SwarmCommand;
    match command {
        Command::Init(_) | Command::Swarm(SwarmCommand::Init(_)) => Some("init"),
        Command::Join(_) | Command::Swarm(SwarmCommand::Join(_)) => Some("join"),
        Command::Leave(_) | Command::Swarm(SwarmCommand::Leave(_)) => Some("leave"),
        Command::Swarm(SwarmCommand::Unlock(_)) => Some("swarm unlock"),
        #[cfg(daemon)]
        Command::Restore(_) => Some("restore"),
        _ => None,
    }
}

async fn client_command(ctx: &Context, command: Command) -> Result<(), CliError> {
    match command {
        Command::DialStdio(args) => dial_stdio::run(ctx, args).await,
        Command::Deploy(args) => stack::deploy::deploy(ctx, &args).await,
        Command::Status(args) => stack::status::run(ctx, &args).await,
        Command::Logs(args) => stack::logs::run_project(ctx, &args).await,
        Command::Rollback(args) => stack::deploy::rollback(ctx, &args).await,
        Command::CompleteNames(args) => name_completion::run(ctx, &args).await,
        Command::Up(args) => stack::deploy::up::run(ctx, *args).await,
        Command::Ps(args) => compose_verbs::ps(ctx, args).await,
        Command::Exec(args) => compose_verbs::exec(ctx, args).await,
        Command::Run(args) => compose_verbs::run(ctx, args).await,
        Command::Restart(args) => compose_verbs::restart(ctx, &args).await,
        Command::Stop(args) => compose_verbs::stop(ctx, &args).await,
        Command::Start(args) => compose_verbs::start(ctx, &args).await,
        Command::Down(args) => compose_verbs::down(ctx, &args).await,
        Command::Swarm(command) => swarm::run(ctx, command).await,
        Command::Init(args) => swarm::run(ctx, swarm::SwarmCommand::Init(args)).await,
        Command::Join(args) => swarm::run(ctx, swarm::SwarmCommand::Join(args)).await,
        Command::Leave(args) => swarm::run(ctx, swarm::SwarmCommand::Leave(args)).await,
        Command::Migrate(args) => migrate::run(ctx, &args).await,
        Command::Node(command) => node::run(ctx, command).await,
        Command::Secret(command) => secret::run(ctx, command).await,
        Command::Config(command) => config::run(ctx, command).await,
        Command::Network(command) => network::run(ctx, command).await,
        Command::Image(command) => image::run(ctx, command).await,
        Command::Route(command) => route::run(ctx, command).await,
        Command::Alert(command) => alert::run(ctx, command).await,
        Command::Access(command) => access::run(ctx, command).await,
        Command::Audit(args) => audit::run(ctx, args).await,
        Command::Volume(command) => volume::run(ctx, command).await,
        Command::Service(command) => service::run(ctx, command).await,
        Command::Stack(command) => stack::run(ctx, command).await,
        Command::Task(why::TaskCommand::Why(args)) => why::run(ctx, "tasks", args).await,
        Command::Doctor(args) => doctor::run(ctx, args).await,
        Command::Debug(command) => crate::commands::debug::run(ctx, command).await,
        Command::Simulate(args) => simulate::run(ctx, args).await,
        Command::Info(args) => info::run(ctx, args).await,
        Command::Version(args) => version::run(ctx, args).await,
        Command::Dashboard(args) => dashboard::run(ctx, args).await,
        Command::Events(args) => events::run(ctx, args).await,
        Command::Backup(command) => backup::run(ctx, command).await,
        Command::Recover(args) => recover::run(ctx, &args).await,
        #[cfg(daemon)]
        Command::RecoverHost(command) => recover::host::run(ctx, command).await,
        #[cfg(daemon)]
        Command::Restore(args) => restore::run(ctx, args).await,
        Command::System(system::SystemCommand::Info(args)) => info::run(ctx, args).await,
        Command::System(system::SystemCommand::Events(args)) => events::run(ctx, args).await,
        #[cfg(daemon)]
        Command::Daemon(_)
        | Command::DataPath(_)
        | Command::StopTasks(_)
        | Command::LeaseWatchdog { .. }
        | Command::Proxy(_)
        | Command::Dev(_) => Ok(()),
        #[cfg(not(daemon))]
        Command::NeedsDaemon { .. } => Ok(()),
        Command::VerifyRelease(_) | Command::Completion(_) | Command::Man(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_valid() {
        command().debug_assert();
    }

    #[test]
    #[cfg_attr(not(daemon), ignore = "requires the feature `daemon`")]
    fn commands_for_this_machine_reject_a_remote_target() {
        let is_accepted = |line: &str, host: Option<&str>| {
            let matches = command().try_get_matches_from(format!("swarmlite {line}").split(' ')).unwrap();
            check_target(&Cli::from_arg_matches(&matches).unwrap(), |_| host.map(str::to_owned)).is_ok()
        };
        for line in
            ["restore file", "migrate export file", "daemon", "dev down", "data-path --retire", "proxy --retire"]
        {
            assert!(is_accepted(line, None), "{line}");
            assert!(!is_accepted(&format!("-H tcp://one:2376 {line}"), None), "{line}");
            assert!(!is_accepted(&format!("--context prod {line}"), None), "{line}");
            assert_eq!(is_accepted(line, Some("tcp://one:2376")), !line.ends_with("file"), "{line}");
        }
    }

    #[test]
    fn bool_flags_take_values_and_last_wins() {
        let detach = |args: &[&str]| {
            let matches =
                command().try_get_matches_from([&["swarmlite", "service", "rollback"], args, &["web"]].concat());
            let matches = matches.unwrap();
            let (_, service) = matches.subcommand().unwrap();
            let (_, rollback) = service.subcommand().unwrap();
            (*rollback.get_one::<bool>("detach").unwrap(), *rollback.get_one::<bool>("quiet").unwrap())
        };
        assert_eq!(detach(&[]), (false, false));
        assert_eq!(detach(&["-d"]), (true, false));
        assert_eq!(detach(&["-dq"]), (true, true));
        assert_eq!(detach(&["--detach=false", "--quiet=1"]), (false, true));
        assert_eq!(detach(&["-d", "-d=false"]), (false, false));
    }

    proptest::proptest! {
        // Promise: noise-cli
        #[test]
        fn random_arguments_never_panic(words in proptest::collection::vec("[-a-z=:,./0-9]{0,12}", 0..6), verb in 0usize..4) {
            let heads = ["swarmlite", "swarmlite service create", "swarmlite service update", "swarmlite node ls"];
            let head = heads[verb].split(' ');
            let args = head.map(str::to_owned).chain(words);
            let _ = command().try_get_matches_from(args).map(|m| Cli::from_arg_matches(&m));
        }
    }
}
