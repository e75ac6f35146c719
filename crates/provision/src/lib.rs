//! Reaches machines over SSH and turns them into nodes, for `node add`, `node upgrade`, `node reboot`, `migrate` and
//! `recover`.
//!
//! **Owns** SSH sessions and tunnels, the checks of a machine, the choice and verification of its software, firewall
//! rules, the setup scripts and the order of the steps. A [`Context`] sends the API requests, receives the progress and
//! asks the user.
//!
//! **Must never** parse a command line, print, or depend on a crate of the daemon.

#![forbid(unsafe_code)]

pub mod add;
mod address;
pub mod cloud_init;
mod compose_projects;
mod context;
mod error;
mod facts;
pub mod firewall;
mod machine;
pub mod migrate;
pub mod reboot;
pub mod recover;
pub mod release;
#[cfg(all(test, target_os = "linux"))]
mod script_tests;
mod setup;
mod software;
mod source;
pub mod ssh;
pub mod upgrade;

pub use context::Context;
pub use error::{cannot_read, with_advice};
pub use machine::{SSH_LABEL, parallel_logins};
pub use source::{Source, SourceOptions};
