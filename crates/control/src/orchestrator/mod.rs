//! The control loops that decide which tasks should exist, and when to update, restart, move or delete them.

pub(crate) mod canary;
pub(crate) mod cron;
pub mod data_versions;
pub(crate) mod depends_on;
pub mod drain;
pub(crate) mod enforce;
pub(crate) mod failover;
pub(crate) mod global;
pub mod job;
pub mod one_off;
mod paused_update;
pub(crate) mod placement;
pub mod promotion;
pub(crate) mod reaper;
pub mod rebalance;
pub(crate) mod reconciler;
pub(crate) mod replicated;
pub mod restart;
pub mod standby;
pub mod stop;
pub mod stop_order;
pub(crate) mod update;
mod user_restart;
