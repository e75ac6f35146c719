//! The queue of task statuses for the managers. It keeps each task's latest status until it is acknowledged.

use model::{TaskId, TaskStatus};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::Notify;

/// Maximum number of statuses per request. Each text in a status has at most [`model::limits::STATUS_TEXT_BYTES_MAX`]
/// bytes, so a full request stays far below the message size limit.
pub(crate) const MAX_BATCH: usize = 500;

/// The unacknowledged statuses. There is one entry per task, which bounds the queue's size. A superseded status is
/// never sent, because task states only move forward.
#[derive(Default)]
pub(crate) struct Outbox {
    pending: Mutex<Pending>,
    pushed: Notify,
    acknowledged: Notify,
}

#[derive(Default)]
struct Pending {
    /// Incremented for every entry, to detect entries that were replaced while in flight.
    last_sequence: u64,
    by_task: BTreeMap<TaskId, (u64, TaskStatus)>,
}

/// The statuses of one request.
pub(crate) struct Batch {
    pub(crate) statuses: Vec<(TaskId, TaskStatus)>,
    sequences: Vec<u64>,
}

// === impl Outbox ===

impl Outbox {
    /// Queues a status, replacing the task's previous one. Does nothing if the queued status is already at a later
    /// state of the task lifecycle.
    pub(crate) fn push(&self, task: TaskId, mut status: TaskStatus) {
        status.container.iter_mut().for_each(|container| container.resumption = None);
        let mut pending = self.pending.lock();
        if pending.by_task.get(&task).is_some_and(|(_, old)| old.state > status.state) {
            return;
        }
        pending.last_sequence += 1;
        let sequence = pending.last_sequence;
        pending.by_task.insert(task, (sequence, status));
        drop(pending);
        self.pushed.notify_one();
    }

    /// Returns whether the task has an unacknowledged status.
    pub(crate) fn has(&self, task: &TaskId) -> bool {
        self.pending.lock().by_task.contains_key(task)
    }

    /// Waits until the task has no unacknowledged status.
    pub(crate) async fn delivered(&self, task: &TaskId) {
        loop {
            let acknowledged = self.acknowledged.notified();
            if !self.has(task) {
                return;
            }
            acknowledged.await;
        }
    }

    /// Waits for pending statuses and returns up to `limit` of them, oldest first. They stay queued until
    /// [`Outbox::acknowledge`].
    pub(crate) async fn next(&self, limit: usize) -> Batch {
        loop {
            let batch = self.batch(limit);
            if !batch.statuses.is_empty() {
                return batch;
            }
            self.pushed.notified().await;
        }
    }

    fn batch(&self, limit: usize) -> Batch {
        let pending = self.pending.lock();
        let mut entries: Vec<_> = pending.by_task.iter().map(|(id, (n, s))| (*n, id.clone(), s.clone())).collect();
        entries.sort_by_key(|(n, ..)| *n);
        entries.truncate(limit.clamp(1, MAX_BATCH));
        let sequences = entries.iter().map(|(n, ..)| *n).collect();
        Batch { statuses: entries.into_iter().map(|(_, id, s)| (id, s)).collect(), sequences }
    }

    /// Removes the batch's statuses, unless they have been replaced since.
    pub(crate) fn acknowledge(&self, batch: &Batch) {
        let mut pending = self.pending.lock();
        for ((task, _), sequence) in batch.statuses.iter().zip(&batch.sequences) {
            if pending.by_task.get(task).is_some_and(|(n, _)| n == sequence) {
                pending.by_task.remove(task);
            }
        }
        self.acknowledged.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::task_id;
    use model::TaskState;

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus { state, ..TaskStatus::default() }
    }

    fn states(batch: &Batch) -> Vec<(TaskId, TaskState)> {
        batch.statuses.iter().map(|(id, s)| (id.clone(), s.state)).collect()
    }

    #[tokio::test]
    async fn latest_status_is_resent_until_acknowledged() {
        let outbox = Outbox::default();
        outbox.push(task_id(2), status(TaskState::Accepted));
        outbox.push(task_id(1), status(TaskState::Accepted));
        let first = outbox.next(MAX_BATCH).await;
        assert_eq!(states(&first), [(task_id(2), TaskState::Accepted), (task_id(1), TaskState::Accepted)]);
        outbox.push(task_id(2), status(TaskState::Running));
        outbox.push(task_id(2), status(TaskState::Preparing)); // earlier state: ignored
        let again = outbox.next(MAX_BATCH).await;
        assert_eq!(states(&again), [(task_id(1), TaskState::Accepted), (task_id(2), TaskState::Running)]);
        outbox.acknowledge(&first);
        assert_eq!(states(&outbox.next(MAX_BATCH).await), [(task_id(2), TaskState::Running)]);
        assert!(outbox.has(&task_id(2)) && !outbox.has(&task_id(1)));
    }

    #[tokio::test]
    async fn batch_size_is_bounded() {
        let outbox = Outbox::default();
        for n in 0..=u8::MAX {
            for m in 0..4 {
                outbox.push(model::testing::id(u64::from(n) * 4 + m), status(TaskState::Accepted));
            }
        }
        let batch = outbox.next(MAX_BATCH).await;
        assert_eq!(batch.statuses.len(), MAX_BATCH);
        outbox.acknowledge(&batch);
        assert_eq!(outbox.next(MAX_BATCH).await.statuses.len(), MAX_BATCH);
    }
}
