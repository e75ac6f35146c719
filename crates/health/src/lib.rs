//! Unauthenticated health checks and metrics: whether a node should receive traffic, and whether it can accept changes
//! to the swarm.
//!
//! This crate evaluates a node's health, defines the status strings and metric names, and serves them over plain HTTP.
//!
//! Any client that reaches the port can query it. A request must therefore never change state, and a response must
//! never reveal a node name, a service name or an address.

#![forbid(unsafe_code)]

mod checks;
mod metrics;
mod server;
mod ttl_cache;

pub use checks::{LEADER_CONTACT_TIMEOUT, NodeHealth, NodeLifecycle, UnhealthyReason, check_changes, check_traffic};
pub use metrics::{ManagerMetrics, Metrics, VolumeMetrics};
pub use server::{HealthSource, serve};
