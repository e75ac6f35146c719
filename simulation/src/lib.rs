//! Deterministic simulation: runs production code in an environment that is derived from a seed.
//!
//! This crate contains the models of the environment (network, disk, clocks, container engines and users), fault
//! injection, the oracles that check each run, and the switches for injected bugs.
//!
//! The simulator may access the code under test only through the I/O traits, public interfaces and read-only views. A
//! run is a function of its seed: nothing in a trace may depend on the host.
//!
//! # Layers
//!
//! 1. Property tests and scenarios for the logic that performs no I/O. These tests are in the product crates.
//! 2. [`layer2`]: Raft, the store and the control loops on a simulated runtime, for thousands of seeds.
//! 3. [`layer3`]: complete nodes with their real protocols on a simulated network. Each seed needs its own process,
//!    because some libraries keep process-wide counters.
//!
//! In addition, [`fleet`] benchmarks real managers with a thousand simulated nodes, in real time.
#![forbid(unsafe_code)]

pub mod cli;
mod coverage;
pub mod fleet;
pub mod history;
pub mod layer2;
pub mod layer3;
mod log_content;
pub mod oracle;
pub mod rng;
pub mod sim_runtime;
pub mod trace;
