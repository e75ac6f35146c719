//! The CLI commands, with one module per object type or top-level command.

pub(crate) mod access;
pub(crate) mod alert;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod completion;
pub(crate) mod compose_verbs;
pub(crate) mod config;
pub(crate) mod dashboard;
pub(crate) mod debug;
pub(crate) mod dial_stdio;
mod disk_files;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod image;
pub(crate) mod info;
pub(crate) mod inspect;
pub(crate) mod migrate;
pub(crate) mod name_completion;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod plan;
mod project_files;
mod provisioning;
pub(crate) mod rebalance;
pub(crate) mod recover;
#[cfg(daemon)]
pub(crate) mod restore;
pub(crate) mod route;
pub(crate) mod secret;
mod secret_or_config;
pub(crate) mod service;
pub(crate) mod simulate;
pub(crate) mod stack;
pub(crate) mod stats;
pub(crate) mod swarm;
mod swarm_policy;
pub(crate) mod system;
pub(crate) mod tasks;
pub(crate) mod verify_release;
pub(crate) mod version;
pub(crate) mod volume;
pub(crate) mod why;

use crate::opts;

/// The flags of every `ls`.
#[derive(clap::Args, Debug)]
pub(crate) struct LsArgs {
    /// Filter output based on conditions provided
    #[arg(short, long, value_parser = opts::filter, value_name = "filter")]
    pub(crate) filter: Vec<(String, String)>,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    pub(crate) format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// The flags of an `ls` that has no filters.
#[derive(clap::Args, Debug)]
pub(crate) struct ShowArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    pub(crate) format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
}
