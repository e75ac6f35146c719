//! The message about a failed backup command. It ends with text from the user's application, which a debug bundle must
//! not contain. Bundles meet it inside other errors and in logs, so this file both writes and recognizes it.

use crate::TaskId;
use std::fmt;

/// The wording that this release writes.
const CURRENT: Wording = Wording { subject: "the backup command in task ", separator: ": " };
/// The wording of releases up to 0.3.0, which remains in stored state and in logs. It must not change.
const RELEASED: Wording = Wording { subject: "the backup command in task ", separator: ": " };

/// The parts of the message by which it is recognized.
struct Wording {
    /// The text before the task's ID.
    subject: &'static str,
    /// The text before the private part.
    separator: &'static str,
}

/// The failure of a service's backup command.
#[derive(Clone, Copy)]
pub struct BackupCommandFailure<'a> {
    /// The task whose container runs the command.
    pub task: &'a TaskId,
    /// The kind of failure.
    pub cause: BackupCommandCause,
    /// The end of the command's output on one line, or the engine's error, which may quote the command.
    pub private: &'a str,
}

/// The kind of a [`BackupCommandFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupCommandCause {
    /// The engine failed to run the command.
    Engine,
    /// The command exited with this code.
    ExitCode(i64),
    /// The command did not finish within this number of minutes.
    TimeoutMinutes(u64),
}

// === impl BackupCommandFailure ===

impl BackupCommandFailure<'_> {
    /// Returns the offset at which the private part begins, if the line contains such a message of any release.
    pub fn private_start(line: &str) -> Option<usize> {
        let start = |Wording { subject, separator }: Wording| {
            let at = line.find(subject)?;
            Some(at + line[at..].find(separator)? + separator.len())
        };
        [CURRENT, RELEASED].into_iter().filter_map(start).min()
    }
}

impl fmt::Display for BackupCommandFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Wording { subject, separator }, task) = (CURRENT, self.task);
        match self.cause {
            BackupCommandCause::Engine => write!(f, "failed to run {subject}{task}")?,
            BackupCommandCause::ExitCode(code) => write!(f, "{subject}{task} exited with code {code}")?,
            BackupCommandCause::TimeoutMinutes(minutes) => {
                write!(f, "{subject}{task} did not finish within {minutes} minutes")?;
            }
        }
        if self.private.is_empty() { Ok(()) } else { write!(f, "{separator}{}", self.private) }
    }
}

#[cfg(test)]
mod tests {
    use super::BackupCommandCause::{Engine, ExitCode, TimeoutMinutes};
    use super::{BackupCommandFailure, TaskId};

    fn private_part(line: &str) -> Option<&str> {
        BackupCommandFailure::private_start(line).map(|start| &line[start..])
    }

    #[test]
    fn private_part_is_found_inside_another_error() {
        let task: TaskId = "a".repeat(25).parse().unwrap();
        for cause in [Engine, ExitCode(1), TimeoutMinutes(60)] {
            let line = |private: &str| format!("node a: {}", BackupCommandFailure { task: &task, cause, private });
            assert_eq!(private_part(&line("login: hunter")), Some("login: hunter"), "{cause:?}");
            assert_eq!(private_part(&line("")), None, "{cause:?}");
        }
    }

    #[test]
    fn private_part_is_found_in_released_messages() {
        for line in [
            "failed to run the backup command in task t: hunter",
            "the backup command in task t exited with code 1: hunter",
            "the backup command in task t did not finish within 60 minutes: hunter",
        ] {
            assert_eq!(private_part(line), Some("hunter"), "{line}");
        }
    }
}
