//! Keeps tasks on the node that holds their named local volumes.
//!
//! The `record` module stores a volume's location once a task has started there, so a task that never starts does not
//! tie the volume to its node. `affinity` passes the location to the scheduler, and `report` explains it to users.

mod affinity;
pub mod anonymous_volumes;
mod record;
mod report;

pub use report::{service_warnings, swarm_warnings};

pub(crate) use affinity::{Affinity, previous_node};
pub(crate) use record::{prune, record_locations};
pub(crate) use report::{describe, dry_run_notes, pending_warnings};
