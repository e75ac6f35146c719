//! The newest lines of several tasks, as they come from many nodes at once.

use crate::swarm::LogLine;
use model::Task;
use std::collections::BTreeMap;
use std::sync::Arc;

/// More lines than this are not put in order: then each task's are its own newest, as in Docker.
pub(super) const LINES_MAX: u64 = 10_000;
/// Bytes of lines that are kept until all tasks' are there.
const BYTES_MAX: usize = 64 << 20;

/// Where a line belongs: its time, then its task, then its turn.
type SortKey = (u64, usize, u64);

/// Keeps the newest lines of all that it is given.
#[derive(Debug)]
pub(super) struct TailBuffer {
    limit: usize,
    lines: BTreeMap<SortKey, (Arc<Task>, LogLine)>,
    bytes: usize,
    /// Lines that were wanted had no room.
    pub(super) is_truncated: bool,
}

/// The lines of one task, in their turn.
#[derive(Debug)]
pub(super) struct TaskCursor {
    task: Arc<Task>,
    number: usize,
    last: SortKey,
}

// === impl TailBuffer ===

impl TailBuffer {
    pub(super) fn new(limit: u64) -> TailBuffer {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        TailBuffer { limit, lines: BTreeMap::new(), bytes: 0, is_truncated: false }
    }

    /// Takes in the next line of a task.
    pub(super) fn push(&mut self, cursor: &mut TaskCursor, line: LogLine) {
        // A clock that was put back does not change the order in which a task has written.
        cursor.last = (cursor.last.0.max(line.at_unix_ns), cursor.number, cursor.last.2 + 1);
        self.bytes += line.data.len();
        self.lines.insert(cursor.last, (cursor.task.clone(), line));
        while self.lines.len() > self.limit || self.bytes > BYTES_MAX {
            self.is_truncated |= self.lines.len() <= self.limit;
            let Some((_, (_, oldest))) = self.lines.pop_first() else { return };
            self.bytes -= oldest.data.len();
        }
    }

    /// The lines, the newest last.
    pub(super) fn into_lines(self) -> impl Iterator<Item = (Arc<Task>, LogLine)> {
        self.lines.into_values()
    }
}

// === impl TaskCursor ===

impl TaskCursor {
    /// Of the task that was asked as the `number`th.
    pub(super) fn new(task: Arc<Task>, number: usize) -> TaskCursor {
        TaskCursor { task, number, last: (0, number, 0) }
    }
}
