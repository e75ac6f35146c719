//! The `swarmlite` binary: the daemon and its command-line client.
//!
//! **Owns** argument parsing, tables, templates, progress output and daemon startup.
//!
//! **Must never** talk to a daemon through anything but the Docker Engine HTTP API, so that `docker` can do everything
//! through the same socket that this CLI can.
#![forbid(unsafe_code)]

mod app;
mod client;
mod commands;
mod context;
mod daemon;
mod dev;
mod error;
mod format;
mod help;
mod journal;
mod logging;
mod opts;
mod terminal;
mod tls;
mod usage;

use std::process::ExitCode;

fn main() -> ExitCode {
    app::main(std::env::args_os().collect())
}
