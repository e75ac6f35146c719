//! Decides which volumes must move together, and which node can receive them.
//!
//! The control loops need these answers, because a task stays on a drained node if its volumes can move.
//! `features::volume_operations` performs the moves.

mod error;
pub mod group;
mod project;
mod relocation;
mod target;

pub use error::OperationError;
pub use project::{project_group, require_no_bound_paths};
pub use relocation::{MovePlan, choose_target, drain_plan, failed_attempts, rejecting_nodes};
pub use target::{Targets, require_reachable};
