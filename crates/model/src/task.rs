//! Tasks, their states, and who may move them.
//!
//! A task has two states: the one that it should reach ([`Task::desired`]) and the one that it is in ([`TaskStatus::state`]). Both only
//! ever rise. The first is the control loops' alone, which run on the leader. The second is written by whoever knows:
//!
//! | state | who writes it |
//! |---|---|
//! | `Pending`, `Assigned` | the control loops, which make a task and look for its node; mostly in one commit |
//! | `Accepted` to `Rejected` | the agent of that node, as it gets on ([`TaskState::agent_may_move`]) |
//! | `Orphaned` | the control loops again, when the node was removed or has been down for a day |

use crate::{
    Attachment, GenericResource, LogDriver, Meta, NodeId, PortConfig, ServiceId, ServiceName, SlotId, SlotKey, TaskId,
    TaskSpec, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// One container (or plugin of the engine) that should run, on one node, once. A task is never run again: its slot gets a new task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Its id; never used twice.
    pub id: TaskId,
    /// Version and times.
    pub meta: Meta,
    /// The service it belongs to. Never changes.
    pub service_id: ServiceId,
    /// The service's name when the task was made.
    pub service_name: ServiceName,
    /// Which of the service's replicas it is, from 1; of a job, from 0; 0 for a global task. Never changes.
    pub slot: u64,
    /// The node that a global task is for. Never changes.
    pub for_node: Option<NodeId>,
    /// Of a job: the run that it belongs to. Never changes.
    pub job_iteration: Option<u64>,
    /// What it takes from its service and its cluster besides `spec`; `None` for nothing. Never changes.
    pub inherited: Option<Arc<Inherited>>,
    /// What it runs. Never changes, but for the data of secrets and configs that is updated in place.
    pub spec: Arc<TaskSpec>,
    /// The service's `spec_version` it was made from. Never changes.
    pub spec_version: u64,
    /// Ports to publish on its node (host mode). Never changes.
    pub host_ports: Vec<PortConfig>,
    /// Where it runs; set once, by the scheduler.
    pub node_id: Option<NodeId>,
    /// What it was given of its node beyond CPU and memory; set with the node.
    pub generic: Vec<GenericResource>,
    /// Its addresses on the swarm's networks; set with the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<Attachment>,
    /// The state it should reach: `Ready`, `Running` (or `Complete`, of a job), `Shutdown` or `Remove`. Only ever rises.
    pub desired: TaskState,
    /// For a replacement that waits for its restart delay: when its desired state becomes `Running`.
    pub run_after: Option<Timestamp>,
    /// Tasks of its slot that failed in a row just before it, none of which ran for long: the pause before the next one grows
    /// with them. Never changes.
    pub failures: u32,
    /// The state it is in.
    pub status: TaskStatus,
}

/// What a task takes from its service and its cluster besides the service's task spec, as they were when it was made.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Inherited {
    /// Where its output goes, as its spec does not say: the cluster's default.
    pub log_driver: Option<LogDriver>,
    /// The service's labels, when a template may ask for them.
    pub service_labels: BTreeMap<String, String>,
    /// Whose API it reaches where it mounts Docker's socket and its spec does not say: the cluster's default.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub docker_socket: crate::DockerSocket,
}

/// The state a task is in, and why.
///
/// Programs decide by the state, and by [`TaskStatus::stop_reason`]; the texts are for people.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TaskStatus {
    /// The state. Only ever rises.
    pub state: TaskState,
    /// When it was reached, by the clock of whoever wrote it.
    pub at: Timestamp,
    /// What happened, for people.
    pub message: String,
    /// What went wrong; empty when nothing did.
    pub err: String,
    /// When it reached `Running`, by the clock of its node; kept when it ends, so that an update knows whether it failed
    /// while it was still watched. `None` when it never ran.
    pub running_at: Option<Timestamp>,
    /// Its container, once there is one.
    pub container: Option<ContainerStatus>,
    /// Ports the engine published (host mode).
    pub ports: Vec<PortStatus>,
    /// The ports on which the container listens. Known only while a task with routes runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Box<crate::Listeners>>,
}

/// A task's container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerStatus {
    /// The engine's id.
    pub id: String,
    /// Process id on the node; 0 when it does not run.
    pub pid: i64,
    /// Exit code, once it ended.
    pub exit_code: Option<i64>,
    /// Paths in the container at which anonymous volumes are mounted, sorted. The next task does not get their data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub anonymous_volumes: Vec<String>,
    /// Named volumes that the node's engine does not keep on its disk, such as an NFS volume made with `docker volume create`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub non_local_volumes: Vec<String>,
}

/// A port that the engine published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortStatus {
    /// Protocol.
    pub protocol: crate::Protocol,
    /// Port in the container.
    pub target_port: u16,
    /// Port on the node.
    pub published_port: u16,
}

/// Why the control loops stopped a task that could have gone on, where the state around it may not tell any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// Its node is no longer what it needs: it has another label, say, or less memory.
    NodeUnsuitable,
}

/// A task's state. The order is the life of a task; the names are SwarmKit's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum TaskState {
    /// No task is stored in it. SwarmKit's are made so, and clients may filter by the word.
    #[default]
    New,
    /// Looks for a node.
    Pending,
    /// Has a node.
    Assigned,
    /// The node's agent knows of it.
    Accepted,
    /// The image is being pulled, the container made.
    Preparing,
    /// Can be started.
    Ready,
    /// Is being started.
    Starting,
    /// Runs (and is healthy).
    Running,
    /// Ended well.
    Complete,
    /// Was stopped.
    Shutdown,
    /// Ended badly once it was to be started.
    Failed,
    /// Could not be prepared.
    Rejected,
    /// Only as a desired state: should be stopped and forgotten.
    Remove,
    /// Was given up: its node was removed, or away for too long.
    Orphaned,
}

// === impl TaskState ===

impl TaskState {
    /// All states in order.
    pub const ALL: [TaskState; 14] = [
        TaskState::New,
        TaskState::Pending,
        TaskState::Assigned,
        TaskState::Accepted,
        TaskState::Preparing,
        TaskState::Ready,
        TaskState::Starting,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Shutdown,
        TaskState::Failed,
        TaskState::Rejected,
        TaskState::Remove,
        TaskState::Orphaned,
    ];

    /// True when nothing runs any more and nothing will.
    pub fn is_terminal(self) -> bool {
        self > TaskState::Running
    }

    /// Docker's word.
    pub fn as_str(self) -> &'static str {
        match self {
            TaskState::New => "new",
            TaskState::Pending => "pending",
            TaskState::Assigned => "assigned",
            TaskState::Accepted => "accepted",
            TaskState::Preparing => "preparing",
            TaskState::Ready => "ready",
            TaskState::Starting => "starting",
            TaskState::Running => "running",
            TaskState::Complete => "complete",
            TaskState::Shutdown => "shutdown",
            TaskState::Failed => "failed",
            TaskState::Rejected => "rejected",
            TaskState::Remove => "remove",
            TaskState::Orphaned => "orphaned",
        }
    }

    /// The state with Docker's word.
    pub fn parse(name: &str) -> Option<TaskState> {
        TaskState::ALL.into_iter().find(|s| s.as_str() == name)
    }

    /// True when the agent of a task's node may say that the task went from one state to the other. It may leave out what is between.
    pub fn agent_may_move(from: TaskState, to: TaskState) -> bool {
        let is_agent_state = !matches!(to, TaskState::Remove | TaskState::Orphaned);
        from >= TaskState::Assigned && is_agent_state && (to == from || to > from && !from.is_terminal())
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

// === impl TaskStatus ===

/// What a status says of [`StopReason::NodeUnsuitable`], in SwarmKit's words.
const NODE_UNSUITABLE: &str = "assigned node no longer meets constraints";

impl TaskStatus {
    /// Why the control loops stopped the task, if they said so. It is stored as a text, which stays when the agent reports the end.
    pub fn stop_reason(&self) -> Option<StopReason> {
        (self.err == NODE_UNSUITABLE).then_some(StopReason::NodeUnsuitable)
    }

    /// Notes why the control loops stop the task.
    pub fn set_stop_reason(&mut self, reason: StopReason) {
        let (message, err) = match reason {
            StopReason::NodeUnsuitable => ("task rejected by constraint enforcer", NODE_UNSUITABLE),
        };
        (self.message, self.err) = (message.into(), err.into());
    }
}

// === impl Task ===

impl Task {
    /// `service.slot.id`, the name Docker Swarm gives the task and its container; `service.node.id` when it has slot 0.
    pub fn name(&self) -> String {
        match self.for_node.as_ref().or(self.node_id.as_ref()).filter(|_| self.slot == 0) {
            Some(node) => format!("{}.{node}.{}", self.service_name, self.id),
            None => format!("{}.{}.{}", self.service_name, self.slot, self.id),
        }
    }

    /// The place of its service that it fills.
    pub fn slot_key(&self) -> SlotKey {
        let place = self.for_node.clone().map_or(SlotId::Number(self.slot), SlotId::Node);
        SlotKey { run: self.job_iteration, slot: place }
    }

    /// True when the task should run (now, or after its restart delay), or run to its end.
    pub fn should_run(&self) -> bool {
        self.desired <= TaskState::Complete
    }

    /// True when the task is to be prepared on its node (image and container) but may not start yet.
    pub fn is_held_back(&self) -> bool {
        self.desired == TaskState::Ready
    }

    /// True when its container runs or may come to run: it counts for the scheduler's spreading.
    pub fn is_active(&self) -> bool {
        self.should_run() && !self.status.state.is_terminal()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_cannot_move_back_or_leave_terminal_state() {
        for from in TaskState::ALL {
            for to in TaskState::ALL.into_iter().filter(|to| TaskState::agent_may_move(from, *to)) {
                assert!(from >= TaskState::Assigned && to >= from, "{from} -> {to}");
                assert!(!from.is_terminal() || to == from, "{from} -> {to}");
                assert!(!matches!(to, TaskState::Remove | TaskState::Orphaned), "{from} -> {to}");
            }
        }
        assert!(TaskState::agent_may_move(TaskState::Assigned, TaskState::Running));
    }

    #[test]
    fn stop_reason_is_read_from_stored_error_text() {
        let mut status =
            TaskStatus { err: "assigned node no longer meets constraints".into(), ..TaskStatus::default() };
        assert_eq!(status.stop_reason(), Some(StopReason::NodeUnsuitable));
        status.err = "exit 1".into();
        assert_eq!(status.stop_reason(), None);
        status.set_stop_reason(StopReason::NodeUnsuitable);
        assert_eq!(status.message, "task rejected by constraint enforcer");
        assert_eq!(status.stop_reason(), Some(StopReason::NodeUnsuitable));
    }

    #[test]
    fn state_names_round_trip() {
        assert!(TaskState::ALL.into_iter().all(|s| TaskState::parse(s.as_str()) == Some(s)));
        assert_eq!(TaskState::parse("allocated"), None);
    }
}
