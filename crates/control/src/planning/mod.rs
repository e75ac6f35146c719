//! The reconcile pass, which finds the affected services, edits a working copy of their tasks and builds a transaction.

pub(crate) mod affected;
mod change_group;
pub(crate) mod context;
pub mod kept_places;
pub(crate) mod plan;
pub(crate) mod preemption;
pub(crate) mod reconciler;
pub mod slot;
pub(crate) mod task_id;
