//! The reconcile pass, which finds the affected services, edits a working copy of their tasks and builds a transaction.

pub(crate) mod affected;
pub(crate) mod context;
pub(crate) mod plan;
pub(crate) mod reconciler;
pub mod slot;
pub(crate) mod task_id;
