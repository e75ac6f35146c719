//! The parts that all control loops share: the services that a commit affects, a working copy of their tasks, and the
//! transaction that results from the edits.

pub(crate) mod affected;
pub(crate) mod change_group;
pub(crate) mod context;
pub mod dirty;
pub(crate) mod inherit;
pub mod kept_places;
pub(crate) mod order;
pub(crate) mod placement_rule;
pub(crate) mod plan;
pub(crate) mod preemption;
pub mod slot;
pub(crate) mod slot_history;
pub(crate) mod task_id;
pub mod ties;

pub use order::effective_config;
