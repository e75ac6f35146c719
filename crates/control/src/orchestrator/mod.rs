//! The control loops that decide which tasks should exist, and when to update, restart, move or delete them.

pub(crate) mod canary;
pub(crate) mod cron;
pub mod data_versions;
pub(crate) mod depends_on;
pub(crate) mod dirty;
pub(crate) mod eligibility;
pub(crate) mod enforce;
pub(crate) mod failover;
pub(crate) mod global;
pub(crate) mod inherit;
pub(crate) mod job;
mod paused_update;
pub(crate) mod placement;
pub mod promotion;
pub(crate) mod reaper;
pub(crate) mod rebalance;
pub(crate) mod replicated;
pub(crate) mod restart;
pub(crate) mod standby;
pub(crate) mod update;
