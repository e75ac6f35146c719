//! Renders the progress of a volume operation: a line for each phase and, on a terminal, a bar below it.

use super::describe;
use crate::format::{progress_bar, size};
use docker_api::VolumeOperation;

/// Moves the cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[2K";

/// Remembers what is on the screen, so that only changes are printed.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The width of the terminal. Without a terminal, there is no bar.
    columns: Option<usize>,
    phase: String,
    failure: String,
    has_bar: bool,
}

// === impl Progress ===

impl Progress {
    /// Creates a renderer. `columns` is the terminal width, or `None` if the output is a file or a pipe.
    pub(super) fn new(columns: Option<usize>) -> Progress {
        Progress { columns, ..Progress::default() }
    }

    /// Returns the output for the operation's current state.
    pub(super) fn update(&mut self, operation: &VolumeOperation) -> String {
        if operation.phase == "finished" {
            return self.erase_bar();
        }
        let mut out = String::new();
        let phase = describe::phase(operation);
        if phase != self.phase {
            out += &format!("{}{phase}\n", self.erase_bar());
            self.phase = phase;
        }
        if let Some(failure) = operation.last_failure.as_ref().filter(|failure| failure.error != self.failure) {
            out += &format!("{}Retrying after an error: {}\n", self.erase_bar(), failure.error);
            self.failure.clone_from(&failure.error);
        }
        if let (Some(columns), Some(done)) = (self.columns, operation.done_bytes) {
            let bar = match operation.total_bytes {
                // A volume can grow while it is copied.
                Some(total) => {
                    let total = total.max(done);
                    format!("{} {} / {}", progress_bar(done, total), size::unsigned(done), size::unsigned(total))
                }
                None => format!(" {}", size::unsigned(done)),
            };
            // Truncate the bar to the terminal width, because `ERASE_LINE` cannot erase a line that wraps.
            out += ERASE_LINE;
            out.extend(bar.chars().take(columns.saturating_sub(1)));
            self.has_bar = true;
        }
        out
    }

    /// Returns the output that removes the bar, if there is one.
    pub(super) fn erase_bar(&mut self) -> String {
        if std::mem::take(&mut self.has_bar) { ERASE_LINE.to_owned() } else { String::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn moving(phase: &str, done: Option<u64>) -> VolumeOperation {
        let operation = json!({
            "Kind": "move", "Phase": phase, "Target": {"Hostname": "h2"}, "TotalBytes": 2048, "DoneBytes": done,
        });
        serde_json::from_value(operation).unwrap()
    }

    #[test]
    fn terminal_gets_a_bar_that_the_next_phase_replaces() {
        let mut progress = Progress::new(Some(80));
        let bar = format!(" [{:50}] 1KiB / 2KiB", format!("{}>", "=".repeat(25)));
        assert_eq!(
            progress.update(&moving("copying", Some(1024))),
            format!("Copying the data to node h2 (pass 1)\n{ERASE_LINE}{bar}")
        );
        assert!(progress.update(&moving("copying", Some(4096))).ends_with("=] 4KiB / 4KiB"));
        assert_eq!(progress.update(&moving("stopping", None)), format!("{ERASE_LINE}Stopping the tasks\n"));
        assert_eq!(progress.update(&moving("finished", None)), "");
    }

    #[test]
    fn bar_fits_a_narrow_terminal() {
        let output = Progress::new(Some(20)).update(&moving("copying", Some(1024)));
        assert_eq!(output.split_once(ERASE_LINE).map(|(_, bar)| bar.len()), Some(19));
    }
}
