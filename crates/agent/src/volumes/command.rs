//! Runs a service's backup command in the container of one of this node's tasks. The command and its output are never
//! logged.

use crate::requests::RequestContext;
use engine::{Engine, ExecStart, NewExec};
use futures::StreamExt as _;
use model::{BackupCommandCause, BackupCommandFailure, TaskId, TaskState, VolumeFailure};
use std::collections::VecDeque;
use std::time::Duration;

/// The time limit for a command. The engine cannot stop a command, so the command may outlive this limit.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// Poll interval while waiting for the exit code.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The amount of output that an error includes.
const TAIL_BYTES: usize = 512;
const TAIL_LINES: usize = 5;
/// The size of a frame header in Docker's multiplexed output stream. The header's last four bytes are the length of the
/// frame's data.
const HEADER_BYTES: usize = 8;

/// The end of a command's output, without the frame headers.
#[derive(Default)]
struct OutputTail {
    text: VecDeque<u8>,
    header: Vec<u8>,
    remaining_in_frame: usize,
}

/// Runs `sh -c command` in a running task's container, and fails unless it exits with 0.
pub(super) async fn run(node: &RequestContext, task: &TaskId, command: String) -> Result<(), VolumeFailure> {
    let running = node.worker.task(task).filter(|task| task.status.state == TaskState::Running);
    let container = running.and_then(|task| task.status.container).ok_or_else(|| {
        VolumeFailure::permanent(format!(
            "cannot run the service's backup command: task {task} is not running on the node"
        ))
    })?;
    let mut tail = OutputTail::default();
    let execution = execute(&*node.context.engine, &container.id, command, &mut tail);
    let describe = |cause: BackupCommandCause, private: &str| BackupCommandFailure { task, cause, private }.to_string();
    let cause = match tokio::time::timeout(COMMAND_TIMEOUT, execution).await {
        Ok(Ok(0)) => return Ok(()),
        Ok(Ok(code)) => BackupCommandCause::ExitCode(code),
        Ok(Err(failure)) => {
            let message = describe(BackupCommandCause::Engine, &failure.message);
            return Err(VolumeFailure { message, ..failure });
        }
        Err(_) => BackupCommandCause::TimeoutMinutes(COMMAND_TIMEOUT.as_secs() / 60),
    };
    Err(VolumeFailure::permanent(describe(cause, &tail.last_lines())))
}

/// Runs the command and returns its exit code.
async fn execute(
    engine: &dyn Engine,
    container: &str,
    command: String,
    tail: &mut OutputTail,
) -> Result<i64, VolumeFailure> {
    let command = vec!["sh".into(), "-c".into(), command];
    let new = NewExec { command, attach_stdout: true, attach_stderr: true, ..NewExec::default() };
    let exec = engine.exec_create(container, &new).await?;
    if let Some(mut io) = engine.exec_start(&exec, ExecStart::default()).await? {
        // After a read error, the exit code still tells whether the command succeeded.
        while let Some(Ok(chunk)) = io.output.next().await {
            tail.push(&chunk);
        }
    }
    loop {
        let state = engine.exec_inspect(&exec).await?;
        let state = state.ok_or_else(|| VolumeFailure::permanent("the container stopped before the command ended"))?;
        if let Some(code) = state.exit_code.filter(|_| !state.running) {
            return Ok(code);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
}

// === impl OutputTail ===

impl OutputTail {
    fn push(&mut self, mut chunk: &[u8]) {
        while !chunk.is_empty() {
            let is_header = self.remaining_in_frame == 0;
            let wanted = if is_header { HEADER_BYTES - self.header.len() } else { self.remaining_in_frame };
            let (part, rest) = chunk.split_at(wanted.min(chunk.len()));
            chunk = rest;
            if is_header {
                self.header.extend(part);
                if let [_, _, _, _, a, b, c, d] = self.header[..] {
                    self.remaining_in_frame = u32::from_be_bytes([a, b, c, d]) as usize;
                    self.header.clear();
                }
            } else {
                self.remaining_in_frame -= part.len();
                self.text.extend(part);
                self.text.drain(..self.text.len().saturating_sub(TAIL_BYTES));
            }
        }
    }

    /// Returns the last lines as one line without control characters.
    fn last_lines(mut self) -> String {
        let text = String::from_utf8_lossy(self.text.make_contiguous());
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join(" | ").replace(char::is_control, " ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_has_the_last_lines_however_the_frames_are_split() {
        let frame = |n: u32| [&[1, 0, 0, 0, 0, 0, 0, 9][..], format!("line\x1b{n:03}\n").as_bytes()].concat();
        let output: Vec<u8> = (0..200).flat_map(frame).collect();
        for chunk_bytes in [1, 7, 4096] {
            let mut tail = OutputTail::default();
            output.chunks(chunk_bytes).for_each(|chunk| tail.push(chunk));
            assert_eq!(tail.last_lines(), "line 195 | line 196 | line 197 | line 198 | line 199");
        }
    }
}
