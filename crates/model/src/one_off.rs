//! The state of the temporary job that `service run` creates. `features::one_off` describes the design.

use crate::{ServiceName, Task, Timestamp};
use serde::{Deserialize, Serialize};

/// Marks a job as a one-off command, which lasts only as long as its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOffJob {
    /// The service whose settings the job has.
    pub of: ServiceName,
    /// Whether the client is connected to the container, which may then start.
    pub is_attached: bool,
    /// The end of the client's lease.
    pub expires_at: Timestamp,
    /// Whether the lease has ended, and `expires_at` is the end of a grace period.
    pub is_overdue: bool,
    /// Whether the command runs without a client. The lease then begins when its task has ended.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_detached: bool,
    /// The settings that its task inherits.
    pub task: OneOffTask,
}

/// The settings of the task of a one-off command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOffTask {
    /// Whether other tasks may write to its volumes at the same time.
    pub shares_volumes: bool,
    /// Whether it is tied to the node with its service's data. It is then no evidence of where that data is.
    pub follows_data: bool,
    /// Whether the service's task runs its image's default command on the same data, so that this task must not.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub forbids_default_command: bool,
}

// === impl Task ===

impl OneOffTask {
    /// The reason to refuse a service's own command, and the remedies.
    pub const SECOND_INSTANCE: &str = "the service's own command beside its running task can corrupt the data; name \
        another command, stop the service first, or add --shared-volumes";
}

impl Task {
    /// Returns the settings of a one-off command, or `None` for another task.
    pub fn one_off(&self) -> Option<OneOffTask> {
        self.inherited.as_ref()?.one_off
    }
}
