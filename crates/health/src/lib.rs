//! Unauthenticated health checks and metrics: whether a node should receive traffic, and whether it can accept changes
//! to the swarm.
//!
//! **Owns** the evaluation of a node's health, its status words, the metric names, and the plain HTTP port that serves
//! them.
//!
//! **Must never** reveal a name (of a node or service) or an address, or change anything, because any client that
//! reaches the port may query it.

#![forbid(unsafe_code)]

mod checks;
mod metrics;
mod server;
mod ttl_cache;

pub use checks::{LEADER_CONTACT_TIMEOUT, NodeHealth, NodeLifecycle, UnhealthyReason, check_changes, check_traffic};
pub use metrics::{ManagerMetrics, Metrics, VolumeMetrics};
pub use server::{HealthSource, serve};
