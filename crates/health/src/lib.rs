//! What a node tells strangers: whether to send it traffic, whether the swarm can be changed through it, and a few figures.
//!
//! **Owns** the judgement of a node's facts, the words for it, the metrics' names, and the plain HTTP port that all of that is
//! served on.
//!
//! **Must never** name anybody or anything (a node, a service, an address), nor change anything: whoever reaches the port may ask.

#![forbid(unsafe_code)]

mod checks;
mod metrics;
mod server;
mod ttl_cache;

pub use checks::{LEADER_CONTACT_TIMEOUT, NodeHealth, NodeLifecycle, UnhealthyReason, check_changes, check_traffic};
pub use metrics::{ManagerMetrics, Metrics};
pub use server::{HealthSource, serve};
