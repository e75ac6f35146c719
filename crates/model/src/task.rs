//! Tasks, their states, and the component that may make each transition.
//!
//! A task has a desired state ([`Task::desired`]) and an observed state ([`TaskStatus::state`]). Both only move
//! forward, in the order of [`TaskState`], except that a provisional stop can be canceled ([`Failover`]). Only the
//! leader's control loops write the desired state. The observed state is written as follows:
//!
//! | State | Writer |
//! |---|---|
//! | `Pending`, `Assigned` | The control loops, which create and schedule a task, usually in one commit |
//! | `Accepted` to `Rejected` | The agent of the task's node ([`TaskState::agent_may_move`]) |
//! | `Orphaned` | The control loops, when the node was removed, or has been down for a day and is not awaited |

use crate::{
    Attachment, GenericResource, LogDriver, Meta, NodeId, PortConfig, ServiceId, ServiceName, SlotId, SlotKey,
    TaskCause, TaskId, TaskSpec, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A single run of a container or engine plugin on one node. For a restart, its slot gets a new task, which
/// [may resume](Task::fits_container_of) the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The task ID, which is never reused.
    pub id: TaskId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The owning service. Immutable.
    pub service_id: ServiceId,
    /// The service's name when the task was created.
    pub service_name: ServiceName,
    /// The slot number, from 1 for a replicated service and from 0 for a job. 0 for a global task. Immutable.
    pub slot: u64,
    /// The node that a global task belongs to. Immutable.
    pub for_node: Option<NodeId>,
    /// The run that a job's task belongs to. Immutable.
    pub job_iteration: Option<u64>,
    /// Settings inherited from the service and the cluster in addition to `spec`, if any. Immutable.
    pub inherited: Option<Arc<Inherited>>,
    /// The task spec. Immutable, except for in-place updates of secret and config data.
    pub spec: Arc<TaskSpec>,
    /// The service's `spec_version` that the task was created from. Immutable.
    pub spec_version: u64,
    /// The host-mode ports to publish on the node. Immutable.
    pub host_ports: Vec<PortConfig>,
    /// The assigned node. The scheduler sets it once.
    pub node_id: Option<NodeId>,
    /// The assigned generic resources. Set together with the node.
    pub generic: Vec<GenericResource>,
    /// The addresses on swarm networks. Set together with the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<Attachment>,
    /// The volumes whose data must already be on the node. If one of them is missing, the node does not create the
    /// container, because the engine would create an empty volume in its place. Set together with the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_volumes: Vec<crate::VolumeName>,
    /// The anonymous volumes that the task takes over from its predecessor. Set together with the node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inherited_volumes: crate::AnonymousVolumes,
    /// Further facts about the task's data. Most tasks have none; see [`Task::data`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Arc<crate::TaskData>>,
    /// Why the task is kept although its slot was removed. Set together with the desired state `Remove`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked: Option<crate::Parked>,
    /// The grace period that a user has chosen for this stop, in place of the spec's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<Duration>,
    /// The task's part in failovers.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub failover: Failover,
    /// The desired state: `Ready`, `Running` (`Complete` for a job), `Shutdown` or `Remove`. It increases, unless a
    /// provisional stop is canceled.
    pub desired: TaskState,
    /// The end of the restart delay, if this task replaces another and must wait. At that time, the desired state
    /// becomes `Running`.
    pub run_after: Option<Timestamp>,
    /// The number of preceding tasks in this slot that failed in a row, each shortly after it started. The restart
    /// backoff grows with this number. Immutable once the task has a node.
    pub failures: u32,
    /// The observed state.
    pub status: TaskStatus,
}

/// Records that a task was stopped because its node went down. Such a stop is *provisional*: the node is not told, and
/// the stop is canceled if the node returns before a replacement runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Failover {
    /// When the task was stopped, for as long as the stop is provisional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_at: Option<Timestamp>,
    /// The log index at which the task last outlived a replacement or a canceled stop, or 0. It keeps later replacements
    /// from getting the IDs of the discarded ones.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub kept_at_index: u64,
    /// When a stop was last canceled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_at: Option<Timestamp>,
    /// Present if the task has kept running on a drained node to wait for a replacement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub departure: Option<Box<Departure>>,
    /// Whether the task was stopped before it was allowed to start. It cannot be running, whatever became of its node.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub was_held_back: bool,
}

/// The progress of a task's move off a drained node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// When the leader found the task on the drained node.
    pub since: Timestamp,
    /// When the last replacement was created.
    pub replaced_at: Option<Timestamp>,
}

/// The service and cluster settings that a task inherits at creation, in addition to its spec.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Inherited {
    /// The cluster's default log driver, if the spec has none.
    pub log_driver: Option<LogDriver>,
    /// The service's labels, if a template references them.
    pub service_labels: BTreeMap<String, String>,
    /// Which API a container reaches if it mounts the Docker socket. This is the cluster's default setting.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub docker_socket: crate::DockerSocket,
    /// Whether to rotate the container's log. Applies only to a `json-file` log without a size limit.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub rotates_logs: bool,
    /// Whether the node skips the pull if it has the image. Set by a pull policy, and for the first task after a
    /// migration from Docker Swarm.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub prefers_local_image: bool,
    /// Whether the task fails if its node would have to pull the image from a registry.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub forbids_pull: bool,
    /// Whether a Traefik container routes to the task, which it does only once the engine has found it healthy.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_behind_traefik: bool,
    /// Whether the task belongs to a [confined](crate::StackCopy::is_confined) stack copy.
    #[serde(default, skip_serializing_if = "crate::meta::is_default")]
    pub is_confined: bool,
    /// Present if the task is a one-off command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<crate::OneOffTask>,
    /// The ports that the task must open before it counts as running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port_check: Option<crate::PortCheck>,
}

/// The observed state of a task, with details.
///
/// Code must rely only on the state and the cause. The messages are for people.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct TaskStatus {
    /// The state, which only ever increases.
    pub state: TaskState,
    /// When the state was reached, by the writer's clock.
    pub at: Timestamp,
    /// A human-readable status message.
    pub message: String,
    /// The error message, or empty if there is none.
    pub err: String,
    /// The cause of the error or the message. Code that writes `err` must also set or clear it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<TaskCause>,
    /// When the task reached `Running`, by its node's clock, or `None` if it never did. It is kept after the task ends,
    /// so that an update can tell whether the task failed within the monitor period.
    pub running_at: Option<Timestamp>,
    /// The container, once it exists.
    pub container: Option<ContainerStatus>,
    /// Ports the engine published (host mode).
    pub ports: Vec<PortStatus>,
    /// The ports on which the container listens. Known only while the task is running, and only if it belongs to a
    /// stack or its service has HTTP routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Box<crate::Listeners>>,
}

/// A task's container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerStatus {
    /// The container ID in the engine.
    pub id: String,
    /// The process ID on the node. 0 if not running.
    pub pid: i64,
    /// Exit code, once it ended.
    pub exit_code: Option<i64>,
    /// Paths in the container at which anonymous volumes are mounted, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub anonymous_volumes: Vec<String>,
    /// The names of those volumes. Nodes of release 0.2.0 and earlier do not report them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub anonymous_names: crate::AnonymousVolumes,
    /// Named volumes whose data is not on the node's disk, such as an NFS volume made with `docker volume create`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub non_local_volumes: Vec<String>,
    /// The end of the container's output, if the task failed. The managers store it only for some tasks.
    #[serde(default, skip_serializing_if = "crate::LastLines::is_empty")]
    pub last_lines: crate::LastLines,
    /// Present if an earlier task has created the container. The node does not report it to the managers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumption: Option<Box<crate::Resumption>>,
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

/// The reason why the control loops stopped a healthy task. It is recorded in the task because the cause may be gone
/// from the cluster state by the time the task has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// The node no longer meets the task's requirements, for example because its labels changed or it has less memory.
    NodeUnsuitable,
    /// A move, backup or restore needs the task's volume. The task is replaced regardless of its restart policy.
    VolumeOperation,
    /// The task belongs to a stack copy, and another service needs its resources. It is replaced regardless of its
    /// restart policy.
    Preempted,
    /// A user has stopped the task's service. The task is replaced regardless of its restart policy.
    ServiceStopped,
    /// A user restarts the task's service. The task is replaced regardless of its restart policy.
    Restart,
}

/// The state of a task, in lifecycle order. The names match SwarmKit's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum TaskState {
    /// Never stored. SwarmKit creates tasks in this state, and clients may filter by it.
    #[default]
    New,
    /// Waiting to be scheduled.
    Pending,
    /// Assigned to a node.
    Assigned,
    /// Received by the node's agent.
    Accepted,
    /// The agent is pulling the image and creating the container.
    Preparing,
    /// Ready to start.
    Ready,
    /// The container is starting.
    Starting,
    /// Running and healthy.
    Running,
    /// Exited successfully.
    Complete,
    /// Stopped by the orchestrator.
    Shutdown,
    /// Failed during or after start.
    Failed,
    /// Could not be prepared.
    Rejected,
    /// Only a desired state: the task should be stopped and deleted.
    Remove,
    /// The node was removed or has been down for too long.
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

    /// Returns true if the task has ended and will never run again.
    pub fn is_terminal(self) -> bool {
        self > TaskState::Running
    }

    /// Returns Docker's name for the state.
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

    /// Parses Docker's name for a state.
    pub fn parse(name: &str) -> Option<TaskState> {
        TaskState::ALL.into_iter().find(|s| s.as_str() == name)
    }

    /// Returns true if the agent of a task's node may report this transition. It may skip intermediate states.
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

impl TaskStatus {
    /// Returns a copy with this error.
    pub fn with_err(&self, cause: TaskCause, err: String) -> TaskStatus {
        TaskStatus { err, cause: Some(cause), ..self.clone() }
    }

    /// Returns a copy without an error.
    pub fn without_err(&self) -> TaskStatus {
        TaskStatus { err: String::new(), cause: None, ..self.clone() }
    }

    /// Returns the last lines of a failed task, if they are known.
    pub fn last_lines(&self) -> Option<&crate::LastLines> {
        self.container.as_ref().map(|container| &container.last_lines).filter(|lines| !lines.is_empty())
    }

    /// Returns the reason why the control loops stopped the task, if they recorded one. It is kept when the agent
    /// reports the final state.
    pub fn stop_reason(&self) -> Option<StopReason> {
        match self.cause? {
            TaskCause::NodeUnsuitable => Some(StopReason::NodeUnsuitable),
            TaskCause::VolumeOperation => Some(StopReason::VolumeOperation),
            TaskCause::Preempted => Some(StopReason::Preempted),
            TaskCause::ServiceStopped => Some(StopReason::ServiceStopped),
            TaskCause::Restart => Some(StopReason::Restart),
            _ => None,
        }
    }

    /// Records why the control loops are stopping the task. The texts for an unsuitable node match SwarmKit's.
    pub fn set_stop_reason(&mut self, reason: StopReason) {
        let (cause, message, err) = match reason {
            StopReason::NodeUnsuitable => (
                TaskCause::NodeUnsuitable,
                "task rejected by constraint enforcer",
                "assigned node no longer meets constraints",
            ),
            StopReason::VolumeOperation => (
                TaskCause::VolumeOperation,
                "stopping for a volume operation",
                "stopped to move, back up or restore its volume",
            ),
            StopReason::ServiceStopped => {
                (TaskCause::ServiceStopped, "stopping with its service", "the service was stopped")
            }
            StopReason::Restart => (TaskCause::Restart, "stopping for a restart", "the service was restarted"),
            StopReason::Preempted => (
                TaskCause::Preempted,
                "stopping to free reserved resources",
                "preempted by a service that is not part of a stack copy",
            ),
        };
        (self.cause, self.message, self.err) = (Some(cause), message.into(), err.into());
    }
}

// === impl Task ===

impl Task {
    /// Returns the name that Docker Swarm gives the task and its container: `service.slot.id`, or `service.node.id` if
    /// the slot number is 0 (as for a global task) and the node is known.
    pub fn name(&self) -> String {
        match self.for_node.as_ref().or(self.node_id.as_ref()).filter(|_| self.slot == 0) {
            Some(node) => format!("{}.{node}.{}", self.service_name, self.id),
            None => format!("{}.{}.{}", self.service_name, self.slot, self.id),
        }
    }

    /// Returns the facts about the task's data.
    pub fn data(&self) -> &crate::TaskData {
        static NONE: std::sync::LazyLock<crate::TaskData> = std::sync::LazyLock::new(crate::TaskData::default);
        self.data.as_deref().unwrap_or(&NONE)
    }

    /// Replaces the facts about the task's data.
    pub fn set_data(&mut self, data: crate::TaskData) {
        self.data = (!crate::meta::is_default(&data)).then(|| Arc::new(data));
    }

    /// Returns the time between the stop signal and `SIGKILL`.
    pub fn stop_grace_period(&self) -> Duration {
        self.stop_timeout.unwrap_or_else(|| self.spec.stop_grace_period())
    }

    /// Returns the slot that the task fills.
    pub fn slot_key(&self) -> SlotKey {
        let place = self.for_node.clone().map_or(SlotId::Number(self.slot), SlotId::Node);
        SlotKey { run: self.job_iteration, slot: place }
    }

    /// Returns true if the task is meant to run. This includes job tasks, and tasks that are waiting to be started.
    pub fn should_run(&self) -> bool {
        self.desired <= TaskState::Complete
    }

    /// Returns the desired state that lets the task run.
    pub fn running_goal(&self) -> TaskState {
        if self.job_iteration.is_some() { TaskState::Complete } else { TaskState::Running }
    }

    /// Returns true if the task was shut down because its node went down, and may still be kept.
    pub fn is_stop_provisional(&self) -> bool {
        self.failover.lost_at.is_some() && self.desired == TaskState::Shutdown
    }

    /// Returns the task as its node is to see it: without a provisional stop, because a node cannot undo a stop.
    pub fn for_agent(self: &Arc<Self>) -> Arc<Task> {
        let mut task = Arc::clone(self);
        if self.is_stop_provisional() && !self.status.state.is_terminal() {
            let running = Arc::make_mut(&mut task);
            (running.desired, running.failover.lost_at) = (self.running_goal(), None);
        }
        task
    }

    /// Returns true if the task should run and its container has started, but has not passed a health check yet.
    pub fn awaits_health_check(&self) -> bool {
        let has_process = self.status.container.as_ref().is_some_and(|container| container.pid != 0);
        self.status.state == TaskState::Starting && self.should_run() && has_process
    }

    /// Returns true if the task may be loading, recovering or migrating its data: it belongs to a Compose service with
    /// data, and has never been ready. Neither a failing health check nor the next deployment stops it.
    pub fn may_prepare_data(&self) -> bool {
        let is_server = self.data().is_compose && self.job_iteration.is_none();
        self.status.state == TaskState::Starting && is_server && self.writes_data()
    }

    /// Returns [`Inherited::is_behind_traefik`].
    pub fn is_behind_traefik(&self) -> bool {
        self.inherited.as_ref().is_some_and(|inherited| inherited.is_behind_traefik)
    }

    /// Returns [`Inherited::is_confined`].
    pub fn is_confined(&self) -> bool {
        self.inherited.as_ref().is_some_and(|inherited| inherited.is_confined)
    }

    /// Returns true if the task keeps running on a drained node until other tasks can take its traffic.
    pub fn is_departing(&self) -> bool {
        self.should_run() && self.failover.departure.is_some()
    }

    /// True when the task is to be prepared on its node (image and container) but may not start yet.
    pub fn is_held_back(&self) -> bool {
        self.desired == TaskState::Ready
    }

    /// Returns true if the container is running or may still start. The scheduler counts such tasks when it spreads a
    /// service.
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
    fn stop_reason_is_read_from_the_cause() {
        let mut status = TaskStatus::default().with_err(TaskCause::NodeUnsuitable, "any text".into());
        assert_eq!(status.stop_reason(), Some(StopReason::NodeUnsuitable));
        status = status.with_err(TaskCause::Other, "exit 1".into());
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
