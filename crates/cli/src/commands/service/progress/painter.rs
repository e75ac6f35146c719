//! Renders progress lines. On a terminal they are redrawn in place; otherwise each change is printed as a new line.

use super::ProgressLines;
use crate::format::progress_bar;

/// The width of the longest state, so that the bars line up.
const STATE_WIDTH: usize = 9;

/// Renders progress lines as text.
pub(super) struct Painter {
    in_place: bool,
    painted: usize,
}

impl Painter {
    /// Creates a painter. `in_place` enables cursor movement, for terminals.
    pub(super) fn new(in_place: bool) -> Painter {
        Painter { in_place, painted: 0 }
    }

    /// Returns the output for the lines that changed since the last call.
    pub(super) fn paint(&mut self, lines: &mut ProgressLines) -> String {
        let changed = std::mem::take(&mut lines.changed);
        if changed.is_empty() {
            return String::new();
        }
        if !self.in_place {
            let output = lines.names.iter().filter(|n| changed.contains(*n)).filter_map(|n| {
                let text = lines.lines[n].text.trim_end();
                (!text.is_empty()).then(|| format!("{}{text}\n", prefix(n)))
            });
            return output.collect();
        }
        let mut out = if self.painted > 0 { format!("\x1b[{}A", self.painted) } else { String::new() };
        for name in &lines.names {
            let line = &lines.lines[name];
            let bar = line.step.map(|(done, total)| progress_bar(done, total)).unwrap_or_default();
            let width = if line.step.is_some() { STATE_WIDTH } else { 0 };
            out.push_str(&format!("\x1b[2K\r{}{:width$}{bar}\n", prefix(name), line.text));
        }
        // Clear the rest of the screen, because a line may have been removed.
        out.push_str("\x1b[J");
        self.painted = lines.names.len();
        out
    }
}

fn prefix(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!("{name}: ") }
}
