//! Keeps tasks on the node that holds their named local volumes.
//!
//! A mount is *pinned* when its volume belongs to one slot ([`model::LocalMount::is_pinned_in`]). The location of such a volume
//! follows from its record and from the tasks that mount it (`record`). The leader stores a location only after a task has started
//! there, so a task that never starts ties nothing to its node. `locator` decides where the next task may run, `affinity` passes
//! that decision to the scheduler, and `report` explains it to users.

mod affinity;
mod locator;
mod record;
mod report;

pub use report::{service_warnings, swarm_warnings};

pub(crate) use affinity::{Affinity, previous_node};
pub(crate) use locator::{Locator, Target};
pub(crate) use record::{learn, prune};
pub(crate) use report::{describe, forecast};

use model::{Mode, Task, VolumeName};

/// The volumes that tie a task of a service in this mode to their node.
pub(crate) fn pinned(task: &Task, mode: &Mode) -> impl Iterator<Item = VolumeName> {
    task.local_mounts().filter(|mount| mount.is_pinned_in(mode)).map(|mount| mount.name)
}
