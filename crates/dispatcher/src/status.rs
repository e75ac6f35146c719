//! Validates the task statuses that agents report, and builds the leader's transaction from them. This module does no
//! I/O.

use crate::last_lines::LastLinesQuota;
use model::{NodeId, Task, TaskId, TaskState, TaskStatus, Timestamp, limits};
use rpc::proto::cluster::TaskStatusReport;
use rpc::proto::dispatcher::TaskStatusUpdate;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Snapshot, Transaction};

/// A task status reported by a node's agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedStatus {
    pub(crate) node: NodeId,
    pub(crate) task: TaskId,
    pub(crate) status: TaskStatus,
}

/// The reason why a reported status is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidStatus {
    #[error("invalid task ID: {0}")]
    Id(String),
    #[error("failed to decode the status of task {task}: {reason} (check that all nodes run the same release)")]
    Unreadable { task: TaskId, reason: String },
    #[error("invalid status for task {task}: a node is not allowed to report the state \"{state}\"")]
    State { task: TaskId, state: TaskState },
    #[error("task {task} is not assigned to node {node}")]
    Foreign { task: TaskId, node: NodeId },
}

// === impl ReportedStatus ===

impl ReportedStatus {
    /// Decodes and validates an agent's report. The task must belong to `node`. If this manager does not know the task
    /// yet, it leaves that check to the leader.
    pub(crate) fn from_agent(
        update: &TaskStatusUpdate,
        node: &NodeId,
        local: &Snapshot,
    ) -> Result<ReportedStatus, InvalidStatus> {
        let task: TaskId =
            update.task_id.parse().map_err(|_| InvalidStatus::Id(update.task_id.chars().take(64).collect()))?;
        let mut status = decode(&update.status, &task)?;
        if !TaskState::agent_may_move(TaskState::Assigned, status.state) {
            return Err(InvalidStatus::State { task, state: status.state });
        }
        if local.task(&task).is_some_and(|t| t.node_id.as_ref() != Some(node)) {
            return Err(InvalidStatus::Foreign { task, node: node.clone() });
        }
        status.listeners.iter_mut().for_each(|listeners| listeners.truncate());
        sanitize(&mut status.message);
        sanitize(&mut status.err);
        status.container = status.container.filter(|c| is_engine_id(&c.id));
        if let Some(container) = &mut status.container {
            container.anonymous_volumes.truncate(limits::STATUS_ANONYMOUS_VOLUMES_MAX);
            container.anonymous_volumes.iter_mut().for_each(sanitize);
            let names = std::mem::take(&mut container.anonymous_names).into_iter().filter(|(path, name)| {
                let mut sanitized = path.clone();
                sanitize(&mut sanitized);
                sanitized == *path && name.is_anonymous()
            });
            container.anonymous_names = names.take(limits::INHERITED_VOLUMES_MAX).collect();
            container.non_local_volumes.truncate(limits::STATUS_NON_LOCAL_VOLUMES_MAX);
            container.non_local_volumes.iter_mut().for_each(sanitize);
            container.last_lines = container.last_lines.sanitized();
        }
        Ok(ReportedStatus { node: node.clone(), task, status })
    }

    /// Decodes a status that another manager forwarded.
    pub(crate) fn from_manager(report: &TaskStatusReport) -> Option<ReportedStatus> {
        let task: TaskId = report.task_id.parse().ok()?;
        let status = decode(&report.status, &task).ok()?;
        Some(ReportedStatus { node: report.node_id.parse().ok()?, task, status })
    }

    /// Encodes the status for forwarding to the leader.
    pub(crate) fn to_report(&self) -> TaskStatusReport {
        TaskStatusReport {
            node_id: self.node.to_string(),
            task_id: self.task.to_string(),
            status: model::persisted::encode(&self.status).expect("a status is plain data, which always encodes"),
        }
    }
}

fn decode(bytes: &[u8], task: &TaskId) -> Result<TaskStatus, InvalidStatus> {
    model::persisted::decode(bytes).map_err(|e| InvalidStatus::Unreadable { task: task.clone(), reason: e.to_string() })
}

/// Returns whether this is a valid container ID. Clients pass reported IDs to a manager's Docker Engine, which accepts
/// a container name in place of an ID. Without this check, a malicious node could report the name of a container on the
/// manager, and clients would act on that container.
fn is_engine_id(id: &str) -> bool {
    id.len() <= limits::CONTAINER_ID_BYTES_MAX && id.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Truncates a text, so that long engine messages stay out of the Raft log. Also strips control characters, which an
/// operator's terminal could interpret as commands (such as writing to the clipboard).
fn sanitize(text: &mut String) {
    text.retain(|c| !c.is_control() || matches!(c, '\n' | '\t'));
    if text.len() > limits::STATUS_TEXT_BYTES_MAX {
        let mut end = limits::STATUS_TEXT_BYTES_MAX;
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
    }
}

/// Builds the transaction that writes statuses. Also returns the number of rejected statuses. A status is rejected if
/// its task is unknown or belongs to another node.
///
/// Each status is applied to the latest version of its task, so a concurrent change of the desired state is not lost. A
/// status that would move a task backward is ignored. Such outdated statuses are normal, because an agent resends a
/// report if the response is lost.
pub(crate) fn status_transaction(snapshot: &Snapshot, reports: &[ReportedStatus], at: Timestamp) -> (Transaction, u32) {
    let mut tasks: BTreeMap<&TaskId, Task> = BTreeMap::new();
    let mut rejected = 0;
    let mut last_lines = LastLinesQuota::new(snapshot, at);
    for report in reports {
        let current = tasks.get(&report.task).or_else(|| snapshot.task(&report.task).map(Arc::as_ref));
        let Some(current) = current.filter(|t| t.node_id.as_ref() == Some(&report.node)) else {
            rejected += 1;
            continue;
        };
        let is_allowed = TaskState::agent_may_move(current.status.state, report.status.state);
        let mut status = with_reason(current, &report.status);
        last_lines.apply(current, &mut status);
        if is_allowed && current.status != status {
            let next = Task { status, ..current.clone() };
            tasks.insert(&report.task, next);
        }
    }
    let mut transaction = Transaction::new(at);
    for task in tasks.into_values() {
        transaction.update(task);
    }
    (transaction, rejected)
}

/// Returns the status to store. When the leader stops a task, it may record a reason in `err`, such as an unmet
/// constraint. That reason is kept unless the agent reports an error of its own.
fn with_reason(current: &Task, reported: &TaskStatus) -> TaskStatus {
    let mut status = reported.clone();
    if current.desired > TaskState::Complete && status.err.is_empty() {
        status.err.clone_from(&current.status.err);
        status.cause = current.status.cause;
    }
    status
}
