//! The `swarmlite dev` commands, which run a cluster on this host for development and testing.
//!
//! Each node is a real `swarmlite daemon` process with its own loopback address, socket and data directory. All nodes
//! share one Docker Engine and identify their containers by label. All files are under one directory.

// Direct OS calls are allowed here: this module supervises real processes, is not part of a node, and never runs in the
// simulation.
#![allow(clippy::disallowed_methods)]

mod api;
mod down;
mod error;
mod nodes;
mod process;
mod process_id;
mod show;
mod state;
mod up;

use api::DevClient;
use error::DevError;

use crate::error::CliError;
use clap::{Args, Subcommand, ValueEnum};
use seams::Tasks;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `swarmlite dev`.
#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Directory for the data of the local cluster [default: $XDG_STATE_HOME/swarmlite/dev]
    #[arg(long, global = true, value_name = "DIR", env = "SWARMLITE_DEV_DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: DevCommand,
}

/// Subcommands of `dev`.
#[derive(Debug, Subcommand)]
enum DevCommand {
    /// Create and start a cluster on this host
    Up(UpArgs),
    /// List the nodes of the cluster
    Ls(LsArgs),
    /// Kill a node's daemon; with --containers, simulate a power failure
    Kill(KillArgs),
    /// Stop a node gracefully; its containers keep running
    Stop(NodeArgs),
    /// Start a stopped or killed node, or all of them if you name none
    Start(StartArgs),
    /// Kill all nodes, and remove their containers and data
    Down,
}

/// Arguments of `swarmlite dev up`.
#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Number of managers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    managers: u8,
    /// Number of workers
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=50))]
    workers: u8,
    /// Container engine: docker, or embedded, which only simulates containers in memory
    #[arg(long, default_value = "docker", hide_possible_values = true)]
    engine: EngineKind,
    /// The Docker Engine's socket
    #[arg(long, value_name = "URL", env = "DOCKER_HOST", default_value = "unix:///var/run/docker.sock")]
    docker_host: String,
}

/// Arguments of `swarmlite dev ls`.
#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

/// Arguments of `swarmlite dev kill`.
#[derive(Debug, Args)]
pub(crate) struct KillArgs {
    /// Node name, or `leader`
    #[arg(value_name = "NODE")]
    node: String,
    /// Also kill the node's containers, as if its host had failed
    #[arg(long)]
    containers: bool,
}

/// Arguments of `swarmlite dev stop`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Node name, or `leader`
    #[arg(value_name = "NODE")]
    node: String,
}

/// Arguments of `swarmlite dev start`.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Node name
    #[arg(value_name = "NODE")]
    node: Option<String>,
}

/// Container engine of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EngineKind {
    /// The Docker Engine.
    Docker,
    /// An in-memory simulation.
    Embedded,
}

/// Runs a `swarmlite dev` command. Results go to stdout, and progress to stderr.
pub(crate) async fn command(args: DevArgs) -> Result<ExitCode, CliError> {
    let tasks = Tasks::new();
    let api = DevClient::new(seams::real::env().net, tasks.clone());
    let outcome = run(&api, args).await;
    tasks.stop();
    outcome.map(|()| ExitCode::SUCCESS).map_err(|error| CliError::text(error.to_string()))
}

async fn run(api: &DevClient, args: DevArgs) -> Result<(), DevError> {
    let dir = match args.dir {
        Some(dir) => dir,
        None => state::default_dir()?,
    };
    let cluster_dir = state::ClusterDir::open(&dir)?;
    match args.command {
        DevCommand::Up(args) => up::up(api, &cluster_dir, &args).await,
        DevCommand::Ls(args) => show::ls(api, &cluster_dir, args.quiet).await,
        DevCommand::Kill(args) => nodes::kill(api, &cluster_dir, &args.node, args.containers).await,
        DevCommand::Stop(args) => nodes::stop(api, &cluster_dir, &args.node).await,
        DevCommand::Start(args) => nodes::start(api, &cluster_dir, args.node.as_deref()).await,
        DevCommand::Down => down::down(api, &cluster_dir).await,
    }
}

// === impl EngineKind ===

impl EngineKind {
    /// Returns the value for the daemon's `--engine` flag.
    fn as_str(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Embedded => "embedded",
        }
    }
}
