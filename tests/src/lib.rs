//! The harness for end-to-end tests with real processes and a real Docker Engine. The chaos tests, conformance tests,
//! benchmarks and demo share it.
//!
//! It provides clusters of `swarmlite daemon` processes ([`Cluster`]), fault injection (kill, pause, partition, full
//! disk), a history of acknowledged writes ([`history`]), and the checks to run afterward ([`checks`]).
//!
//! This crate must never depend on Swarmlite's other crates. Like a user, it has access only to the binary and the API.

#![forbid(unsafe_code)]
// End-to-end tests use real processes, time and sockets.
#![allow(clippy::disallowed_methods)]

pub mod acme_server;
pub mod checks;
pub mod cli;
pub mod cluster;
pub mod engine;
pub mod external_client;
pub mod hey;
pub mod history;
pub mod http;
pub mod image;
pub mod laptop;
pub mod machine;
pub mod network;
pub mod node;
pub mod panics;
pub mod port_forward;
pub mod ports;
pub mod postgres;
pub mod private_engine;
pub mod programs;
pub mod reboots;
pub mod registry;
pub mod router;
pub mod s3;
pub mod shop;
pub mod ssh;
pub mod trend;
pub mod volumes;
pub mod wait;

pub use cli::Cli;
pub use cluster::{Cluster, ClusterOptions};
pub use engine::Engine;
pub use http::{ApiClient, ApiError};
pub use node::Node;

/// The result of a test step. The error is the message that the failed test prints.
pub type Outcome<T> = Result<T, String>;
