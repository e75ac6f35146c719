//! Keeps tasks on the node that holds their named local volumes.
//!
//! The `record` module stores a volume's location once a task has started there, so a task that never starts does not
//! tie the volume to its node. `affinity` applies a slot's ties in a plan, `assignment` completes the assigned
//! task, and `report` explains the result. `drain` keeps a task on a drained node until its volumes have moved.
//! `local_data` passes anonymous volumes on, `compose_data` turns them into recorded ones, and `anonymous_volumes` warns
//! about data that is left behind. `mounts` records which data each mount of a Compose service is.

mod affinity;
pub mod anonymous_volumes;
mod assignment;
mod compose_data;
mod drain;
pub(crate) mod local_data;
mod mounts;
mod record;
mod report;

pub use report::{UNLOADED_DUMP, service_warnings, swarm_warnings};

pub(crate) use affinity::ties_in_plan;
pub(crate) use assignment::{describe_data, release_waiting_tasks};
pub use compose_data::mark_as_compose;
pub(crate) use compose_data::{record_compose_data, record_copy_count};
pub(crate) use drain::awaits_move;
pub use drain::{current_on, stays_behind};
pub use mounts::{has_had_data, recorded_mounts};
pub(crate) use mounts::{record_mounts, recorded_mesh_ports, recorded_ports};
pub(crate) use record::{prune, record_locations};
pub use report::{drain_warnings, dry_run_notes, pending_warnings};
