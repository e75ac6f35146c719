//! The `swarmlite` binary: the daemon and its command-line client.
//!
//! This crate contains argument parsing, tables, templates, progress output and daemon startup.
//!
//! The client must talk to a daemon only through the Docker Engine HTTP API, so that everything this CLI can do is also
//! available to `docker` through the same socket.
#![forbid(unsafe_code)]

mod app;
mod client;
mod commands;
mod context;
mod contexts;
mod daemon;
mod dev;
mod error;
mod firewall;
mod format;
mod help;
mod journal;
mod logging;
mod opts;
mod ssh;
mod target;
mod terminal;
mod tls;
mod usage;

use std::process::ExitCode;

fn main() -> ExitCode {
    app::main(std::env::args_os().collect())
}
