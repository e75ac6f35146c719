//! The kinds of assignment that managers send to a node, and how each is decoded.
//!
//! To add a kind, add an [`Assignment`] variant and its message fields. Only tasks are persisted, so a new kind needs
//! no change to assignment sets, their versions or the agent's state file. For every kind except tasks, the agent
//! reports what it has, and the manager sends what is missing.
//!
//! Network state can be large and changes often, so it has its own format and file (`networks`).

use model::{Payload, PayloadId, Task, TaskId, persisted};
use rpc::proto::dispatcher::AssignmentsMessage;
use std::sync::Arc;

/// Maximum number of tasks per node. This is far more than an engine can run, so a larger set indicates a bug.
pub(crate) const MAX_TASKS: usize = 10_000;

/// Maximum total size of the secrets and configs that a node holds in memory.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 512 << 20;

/// Maximum number of service, container and node records in one update. This is ten times the number of records for one
/// network in a 1,000-node swarm.
pub(crate) const MAX_NETWORK_RECORDS: usize = 1_000_000;

/// An object that a manager sent because this node needs it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Assignment {
    /// One version of the data of a secret or config.
    Payload(Payload),
    /// A task to run or stop.
    Task(Arc<Task>),
}

/// Identifies an assignment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AssignmentId {
    Payload(PayloadId),
    Task(TaskId),
}

/// The reason why an assignment message is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidUpdate {
    #[error("internal error: the manager sent task assignments without a version")]
    NoPosition,
    #[error("internal error: the manager sent an incremental update of task assignments without a base version")]
    NoPredecessor,
    #[error("the manager sent a task that this node cannot decode: {0}; check that both run the same release")]
    BadTask(String),
    // The decoder's error is omitted, because it could quote the secret.
    #[error("the manager sent a secret or config that this node cannot decode; check that both run the same release")]
    BadData,
    #[error("the manager assigned {0} tasks to this node; the limit per node is {MAX_TASKS}")]
    TooManyTasks(usize),
    #[error(
        "the secrets and configs of this node total {0} bytes; the limit is {MAX_PAYLOAD_BYTES}: shrink them or move \
         tasks to other nodes"
    )]
    TooLarge(usize),
    #[error("the manager sent invalid network data: {0}; check that both run the same release")]
    BadNetwork(String),
    #[error(
        "the manager sent {0} network records (services, containers and nodes); the limit per node is \
         {MAX_NETWORK_RECORDS}"
    )]
    TooManyRecords(usize),
    #[error("the manager sent this node's task assignments out of sequence")]
    NoContinuation,
}

// === impl Assignment ===

impl From<Payload> for Assignment {
    fn from(payload: Payload) -> Assignment {
        Assignment::Payload(payload)
    }
}

impl From<Task> for Assignment {
    fn from(task: Task) -> Assignment {
        Assignment::Task(Arc::new(task))
    }
}

impl Assignment {
    pub(crate) fn id(&self) -> AssignmentId {
        match self {
            Assignment::Payload(payload) => AssignmentId::Payload(payload.id.clone()),
            Assignment::Task(task) => AssignmentId::Task(task.id.clone()),
        }
    }

    pub(crate) fn payload(&self) -> Option<&Payload> {
        if let Assignment::Payload(payload) = self { Some(payload) } else { None }
    }

    pub(crate) fn task(&self) -> Option<&Arc<Task>> {
        if let Assignment::Task(task) = self { Some(task) } else { None }
    }
}

// === Decoding ===

/// Decodes the assignments that a message adds or updates.
pub(crate) fn decode_put(message: &AssignmentsMessage) -> Result<Vec<Assignment>, InvalidUpdate> {
    if message.put.len() > MAX_TASKS {
        return Err(InvalidUpdate::TooManyTasks(message.put.len()));
    }
    let tasks = message.put.iter().map(|bytes| {
        let task: Result<Task, _> = persisted::decode(bytes);
        task.map(Assignment::from).map_err(|e| InvalidUpdate::BadTask(e.to_string()))
    });
    let data = message.grant.iter().map(|bytes| {
        let payload: Result<Payload, _> = persisted::decode(bytes);
        payload.map(Assignment::from).map_err(|_| InvalidUpdate::BadData)
    });
    tasks.chain(data).collect()
}

/// Returns the assignments that a message removes. Skips invalid IDs, which cannot match any assignment.
pub(crate) fn decode_removed(message: &AssignmentsMessage) -> Vec<AssignmentId> {
    let tasks = message.remove.iter().filter_map(|id| id.parse().ok()).map(AssignmentId::Task);
    let data = message.revoke.iter().filter_map(|id| persisted::decode(id).ok()).map(AssignmentId::Payload);
    tasks.chain(data).collect()
}

/// Enforces the per-node limits on tasks and payload size.
pub(crate) fn check_size(put: &[Assignment]) -> Result<(), InvalidUpdate> {
    let tasks = put.iter().filter_map(Assignment::task).count();
    if tasks > MAX_TASKS {
        return Err(InvalidUpdate::TooManyTasks(tasks));
    }
    let bytes = put.iter().filter_map(Assignment::payload).map(|p| p.data.expose().len()).sum();
    if bytes > MAX_PAYLOAD_BYTES {
        return Err(InvalidUpdate::TooLarge(bytes));
    }
    Ok(())
}
