//! Judges the deployments of stacks, and rolls failed ones back (ADR 25).
//!
//! The transaction that commits a deployment also stores a [`model::Rollout`] in the stack's record ([`begin`]). The
//! leader then assesses each service ([`Assessor`]), decides the outcome (`verdict`), and stores it or restores the last
//! good version ([`next_step`]). Clients only read the progress. The driver is in `control-drivers`, and the tests are
//! the scenarios in `control/tests/scenarios/deployment*.txt`.
//!
//! This crate must never do I/O, read a clock, or keep progress in memory.
#![forbid(unsafe_code)]

mod addresses;
mod assess;
mod begin;
mod cause;
mod data_change;
mod defaults;
mod first_run;
mod judged;
mod kept;
mod newer;
mod phase;
mod probes;
mod reruns;
mod restore;
mod route_check;
mod route_watch;
mod slot_phase;
mod step;
mod verdict;
pub mod with_data;

pub use assess::Assessor;
pub use begin::{RolloutRequest, begin};
pub use cause::failure;
pub use data_change::{DataPlan, DataRound};
pub use defaults::UnsetOptions;
pub use newer::{downgrades_database, rollback_warnings};
pub use phase::{Assessment, Phase};
pub use probes::{ProbePlan, ProbeRound};
pub use route_watch::WATCH_INTERVAL;
pub use step::{Observations, Step, active_stacks, next_step, observed_stacks, release_abandoned};
