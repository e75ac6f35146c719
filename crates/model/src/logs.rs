//! The output of tasks that outlives their containers.

use crate::{ServiceId, TaskId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The last lines that a failed task printed. Only users who may read logs may see them, so `Debug` omits them.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LastLines(Box<str>);

/// Asks a node for the removed tasks whose logs it has saved.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SavedLogsQuery {
    /// The services of the tasks.
    pub services: BTreeSet<ServiceId>,
    /// Selects logs with a line after this time, in nanoseconds since the Unix epoch.
    pub since_unix_ns: u64,
    /// Selects logs with a line up to this time.
    pub until_unix_ns: Option<u64>,
}

/// The log that a node saved when it removed a task's container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLog {
    /// The task's service.
    pub service: ServiceId,
    /// The task.
    pub task: TaskId,
    /// The task's slot number.
    pub slot: u64,
    /// The time of the earliest line, in nanoseconds since the Unix epoch.
    pub first_unix_ns: u64,
    /// The time of the latest line.
    pub last_unix_ns: u64,
}

// === impl LastLines ===

impl LastLines {
    /// The maximum number of lines. A usual traceback must fit, because a rollback removes a new service with its log.
    pub const LINES_MAX: usize = 40;
    /// The maximum size of all lines together.
    pub const BYTES_MAX: usize = 4096;
    /// The size at which one line is truncated.
    const LINE_BYTES_MAX: usize = 400;

    /// Keeps the end of `output` within the limits, without blank lines and without anything that controls a terminal.
    pub fn new(output: &str) -> LastLines {
        let lines = output.lines().rev().map(printable).filter(|line| !line.is_empty());
        let (mut kept, mut bytes) = (Vec::new(), 0);
        for line in lines.take(LastLines::LINES_MAX) {
            bytes += line.len() + 1;
            if bytes > LastLines::BYTES_MAX {
                break;
            }
            kept.push(line);
        }
        kept.reverse();
        LastLines(kept.join("\n").into())
    }

    /// Returns a copy that satisfies the rules of [`LastLines::new`]. Use it for a value that another node sent.
    pub fn sanitized(&self) -> LastLines {
        LastLines::new(&self.0)
    }

    /// Returns true if there are no lines.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the lines, oldest first.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.0.lines()
    }
}

impl fmt::Debug for LastLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LastLines({} bytes)", self.0.len())
    }
}

/// Truncates a line, and removes its colors, its control characters and the characters that reorder text.
fn printable(line: &str) -> String {
    let (mut text, mut chars) = (String::new(), line.chars().peekable());
    while let Some(c) = chars.next() {
        if c == '\x1b' && chars.next_if_eq(&'[').is_some() {
            // A control sequence ends with its first character in this range.
            let _last = chars.find(|c| ('@'..='~').contains(c));
        } else if c == '\t' || !(c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')) {
            text.push(c);
        }
        if text.len() > LastLines::LINE_BYTES_MAX {
            while text.len() + '…'.len_utf8() > LastLines::LINE_BYTES_MAX {
                text.pop();
            }
            text.push('…');
            break;
        }
    }
    text.trim_end().to_owned()
}

// === impl SavedLogsQuery ===

impl SavedLogsQuery {
    /// The maximum number of logs in a response, and of removed tasks in one request for logs. The newest are used.
    pub const LOGS_MAX: usize = 500;

    /// Returns true if the query asks for this log.
    pub fn selects(&self, log: &SavedLog) -> bool {
        self.services.contains(&log.service)
            && log.last_unix_ns > self.since_unix_ns
            && self.until_unix_ns.is_none_or(|until| log.first_unix_ns <= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_lines_are_bounded_and_printable() {
        let colored = LastLines::new("\x1b[1;31merror\x1b[0m:\tx\r\n\n\x1b]52;c;e\x07\u{9b}\u{202e}!\n");
        assert_eq!(colored.lines().collect::<Vec<_>>(), ["error:\tx", "]52;c;e!"]);
        assert_eq!(format!("{colored:?}"), "LastLines(17 bytes)");
        let many = LastLines::new(&(1..=60).map(|n| n.to_string()).collect::<Vec<_>>().join("\n"));
        assert_eq!((many.lines().count(), many.lines().next()), (LastLines::LINES_MAX, Some("21")));
        let long = LastLines::new(&format!("{}\n", "é".repeat(5000)).repeat(20));
        assert!(long.0.len() <= LastLines::BYTES_MAX && long.lines().all(|line| line.ends_with("é…")));
        assert_eq!((long.lines().count(), long.sanitized()), (10, long.clone()));
    }
}
