//! What managers assign to a node, by kind, and how each kind comes.
//!
//! One more kind is one more [`Assignment`], and its fields of the message. Sets, positions and the state file stay as they are: on
//! the disk there are only tasks, and what else was in memory is sent again to an agent that does not say that it has it.
//!
//! What is said of networks may be much and changes often: it has a form and a file of its own (`networks`).

use model::{Payload, PayloadId, Task, TaskId, persisted};
use rpc::proto::dispatcher::AssignmentsMessage;
use std::sync::Arc;

/// Tasks of one node. Far beyond what an engine can run; a set beyond it is a mistake.
pub(crate) const MAX_TASKS: usize = 10_000;

/// Bytes of secrets and configs that one node holds in memory; a set with more is a mistake.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 512 << 20;

/// Services, containers and nodes of which one update tells: ten times what a swarm of a thousand nodes has on one network. More is a
/// mistake.
pub(crate) const MAX_NETWORK_RECORDS: usize = 1_000_000;

/// Something that this node was sent because it needs it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Assignment {
    /// One version of the data of a secret or config.
    Payload(Payload),
    /// A task that it should run, or stop.
    Task(Arc<Task>),
}

/// Names an assignment.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AssignmentId {
    Payload(PayloadId),
    Task(TaskId),
}

/// A message that makes no sense.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidUpdate {
    #[error("an assignment message has no position")]
    NoPosition,
    #[error("an incremental assignment message does not say what it follows")]
    NoPredecessor,
    #[error("an assignment message has a task that cannot be decoded: {0}")]
    BadTask(String),
    // Why not would quote from it.
    #[error("an assignment message has data of a secret or config that cannot be decoded")]
    BadData,
    #[error("an assignment message has {0} tasks; a node has at most {MAX_TASKS}")]
    TooManyTasks(usize),
    #[error("the secrets and configs of this node take {0} bytes; a node holds at most {MAX_PAYLOAD_BYTES}")]
    TooLarge(usize),
    #[error("an assignment message says something of a network that cannot be: {0}")]
    BadNetwork(String),
    #[error(
        "an assignment message tells of {0} services, containers and nodes on networks; a node is told of at most {MAX_NETWORK_RECORDS}"
    )]
    TooManyRecords(usize),
    #[error("an assignment message does not continue the one before it")]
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

// === In messages ===

/// What a message assigns.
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

/// What a message takes away. An id that cannot be read cannot name anything that is here.
pub(crate) fn decode_removed(message: &AssignmentsMessage) -> Vec<AssignmentId> {
    let tasks = message.remove.iter().filter_map(|id| id.parse().ok()).map(AssignmentId::Task);
    let data = message.revoke.iter().filter_map(|id| persisted::decode(id).ok()).map(AssignmentId::Payload);
    tasks.chain(data).collect()
}

/// Refuses more of a kind than a node can have.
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
