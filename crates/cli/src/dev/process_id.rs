//! Identifies, signals and waits for a process that an earlier command may have started.

use super::DevError;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::fs;
use std::time::Duration;
use tokio::time::Instant;

/// The interval for checking whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Identifies a process by its PID and start time, because PIDs are reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessId {
    pub(super) pid: i32,
    /// The start time in clock ticks after boot (field 22 of `/proc/PID/stat`).
    started: u64,
}

impl ProcessId {
    /// Identifies the process that has this PID now.
    pub(super) fn of(pid: i32) -> ProcessId {
        ProcessId { pid, started: start_time(pid).unwrap_or_default() }
    }

    /// Returns whether the process exists and is not a zombie.
    pub(super) fn is_alive(&self) -> bool {
        start_time(self.pid).is_some_and(|started| started == self.started)
    }

    /// Sends a signal. Succeeds if the process has already exited.
    pub(super) fn signal(&self, name: &str, signal: Signal) -> Result<(), DevError> {
        let Some(pid) = Pid::from_raw(self.pid).filter(|_| self.is_alive()) else { return Ok(()) };
        match kill_process(pid, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(DevError::Signal { name: name.to_string(), pid: self.pid, source: error.into() }),
        }
    }

    /// Waits for the process to exit. Returns false if it is still running after `timeout`.
    pub(super) async fn wait_for_exit(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.is_alive() {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }
}

/// Returns the start time of a process, or `None` if it does not exist or is a zombie.
fn start_time(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 2 is the process name in parentheses and can contain any character, so start parsing after the last `)`.
    // Field 3 is the state, and field 22 is the start time.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[tokio::test]
    async fn process_is_alive_until_it_exits() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep starts");
        let pid = i32::try_from(child.id()).expect("the PID fits in i32");
        let process = ProcessId { pid, started: start_time(pid).expect("the process is running") };
        assert!(process.is_alive());
        assert!(!ProcessId { pid, started: 1 }.is_alive(), "a reused PID must not count as the same process");
        process.signal("it", Signal::KILL).expect("the signal is sent");
        assert!(process.wait_for_exit(Duration::from_secs(10)).await, "a zombie counts as ended");
        child.wait().expect("reaped");
        process.signal("it", Signal::KILL).expect("signaling an exited process succeeds");
    }
}
