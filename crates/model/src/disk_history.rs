//! The records of disks that were restored, cloned or damaged. A manager of an earlier release drops them, and then
//! behaves as that release did.

use crate::{ServiceName, Task, TaskId, Timestamp, VolumeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An event that the swarm has handled, but that the administrator should know about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskIncident {
    /// The manager had lost state, and has taken it from the other managers.
    Healed {
        /// The manager's description of the loss.
        cause: String,
    },
    /// A clone of the node has started, and has stopped itself.
    Cloned {
        /// The clone's address.
        addr: String,
        /// Why it gave way. Empty for releases up to 0.5.0.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        reason: String,
    },
}

/// The evidence that a node has seen a newer state than the swarm has, because the managers' disks were restored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NewerState {
    /// The log index of the node's assignments.
    pub index: u64,
    /// Whether the node has proved that a manager issued that index. A worker could otherwise stop the swarm by lying.
    pub is_proven: bool,
    /// Describes how the node's tasks differ from the state. `None` if the node has not listed them.
    pub changes: Option<Vec<String>>,
    /// The volumes that a service uses on this node, although the state has them on another.
    pub moved_volumes: Vec<(VolumeName, ServiceName)>,
    /// For each of those volumes, the creation time of the node's last task with it. Release 0.5.0 reports none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub used_at: BTreeMap<VolumeName, Timestamp>,
}

/// A task, as its node describes it to a manager that may not know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSummary {
    /// The task's ID.
    pub id: TaskId,
    /// The name of its service.
    pub service: ServiceName,
    /// Its slot.
    pub slot: u64,
    /// The version of the service's spec.
    pub spec_version: u64,
    /// Its image, or an empty text for a plugin.
    pub image: String,
    /// Its local volumes, if it has started and should still run.
    pub volumes: Vec<VolumeName>,
    /// Its local volumes, if it has started and should not run any more.
    #[serde(default)]
    pub past_volumes: Vec<VolumeName>,
    /// The time at which a manager created it.
    #[serde(default)]
    pub created_at: Timestamp,
    /// Whether it has ended. Release 0.5.0 does not list such a task.
    #[serde(default)]
    pub has_ended: bool,
}

impl From<&Task> for TaskSummary {
    fn from(task: &Task) -> TaskSummary {
        let used = task.local_mounts().filter(|_| task.has_started()).map(|mount| mount.name);
        let (volumes, past_volumes) = used.partition(|_| task.should_run());
        TaskSummary {
            id: task.id.clone(),
            service: task.service_name.clone(),
            slot: task.slot,
            spec_version: task.spec_version,
            image: task.spec.container().map(|container| container.image.clone()).unwrap_or_default(),
            volumes,
            past_volumes,
            created_at: task.meta.created_at,
            has_ended: task.status.state.is_terminal(),
        }
    }
}
