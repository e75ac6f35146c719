//! Tracks which node holds each named local volume, and decides where a task that mounts it may run.
//!
//! A mount is *pinned* when its volume belongs to one replica, which must then run on the volume's node
//! ([`model::LocalMount::is_pinned_in`]). `observe` derives the volume's location from its stored record and from the
//! tasks that mount it. `locator` decides where the next task may run. `hold` finds the move, backup or restore that
//! keeps a task from running.
//!
//! `host_paths` locates the data in bind mounts, and `locator::groups` finds the services that belong on one node.

pub mod anonymous;
mod backed_up_paths;
mod hold;
mod host_paths;
mod locator;
mod observe;

pub use backed_up_paths::{names_of_path, path_nodes, path_writers, with_paths_on};
pub use hold::{describe_operation, hold_on, holding_restore, node_name, operation_in_progress};
pub(crate) use hold::{hold_reason, missing_data};
pub(crate) use host_paths::{BoundPath, has_current_files, local_paths, only_node};
pub use host_paths::{bound_paths, known_presence, required_paths};
pub(crate) use locator::excludes_all_nodes;
pub(crate) use locator::groups::{follows_project, needs_neighbors};
pub use locator::groups::{is_tmpfs_volume, project_node};
pub use locator::{
    PlacementDecision, PlacementTarget, VolumeLocation, VolumeLocator, host, restore_obstacle, unpinned_use,
};
pub(crate) use observe::mark_of;
pub use observe::{Evidence, last_use, new_copy, observe, on_node_loss};

use model::{STACK_LABEL, Service, Task, VolumeName};

/// Returns the volumes of the task's pinned mounts. `service` is the task's own.
pub fn pinned_volumes(task: &Task, service: &Service) -> impl Iterator<Item = VolumeName> {
    task.local_mounts().filter(|mount| mount.is_pinned_in(service)).map(|mount| mount.name)
}

/// Returns true if the services are in one stack, or both in none. A task's status names no service of another stack,
/// because a limited user may read it.
pub(crate) fn is_same_stack(one: &Service, other: &Service) -> bool {
    one.spec.labels.get(STACK_LABEL) == other.spec.labels.get(STACK_LABEL)
}
