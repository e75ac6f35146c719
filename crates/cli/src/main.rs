//! The `swarmlite` binary: the daemon and its command-line client.
//!
//! This crate contains argument parsing, tables, templates, progress output and daemon startup. Without the feature
//! `daemon`, and on systems other than Linux, the binary is only the client.
//!
//! The client must talk to a daemon only through the Docker Engine HTTP API, so that everything this CLI can do is also
//! available to `docker` through the same socket.
#![forbid(unsafe_code)]

#[cfg(daemon)]
mod allocator;
mod app;
mod client;
mod commands;
mod context;
mod contexts;
#[cfg(daemon)]
mod daemon;
#[cfg(daemon)]
mod dev;
mod error;
mod format;
mod help;
#[cfg(daemon)]
mod journal;
#[cfg(daemon)]
mod lease_watchdog;
mod local_daemon;
#[cfg(daemon)]
mod logging;
mod opts;
mod project_flags;
#[cfg(daemon)]
mod supervision;
#[cfg(daemon)]
mod systemd;
mod target;
mod terminal;
mod tls;
mod usage;

use std::process::ExitCode;

fn main() -> ExitCode {
    app::main(std::env::args_os().collect())
}
