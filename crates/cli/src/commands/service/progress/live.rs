//! One progress line for each service of a deployment.

use super::painter::Painter;
use super::{MAX_WHY_CHARS, ProgressLines, truncate, without_numbers};
use crate::context::Context;
use crate::error::CliError;
use crate::terminal;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The shortest time between two updates that are not redrawn. A log needs no state that passes within it.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Named lines that are redrawn on a terminal, and otherwise printed when their words change.
pub(crate) struct LiveLines {
    lines: ProgressLines,
    painter: Option<Painter>,
    /// The terminal's rows and columns.
    size: Option<[usize; 2]>,
    quiet: bool,
    painted_at: Instant,
}

/// Returns the part of a line that does not change as time passes.
fn words(text: &str) -> String {
    without_numbers(text).replace("  ms", "  s")
}

impl LiveLines {
    pub(crate) fn new(ctx: &Context, quiet: bool) -> LiveLines {
        let size = terminal::size().filter(|_| ctx.is_terminal()).map(|size| size.map(usize::from));
        LiveLines { lines: ProgressLines::default(), painter: None, size, quiet, painted_at: Instant::now() }
    }

    /// Shows the lines in the order of their names. Returns whether any of them changed in more than its numbers.
    pub(crate) fn show<'a>(
        &mut self,
        ctx: &Context,
        lines: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<bool, CliError> {
        let (lines, mut is_changed) = (lines.collect::<BTreeMap<_, _>>(), false);
        // Lines that scroll or wrap cannot be redrawn.
        self.size = self.size.filter(|[rows, _]| lines.len() < *rows);
        // A rollback concerns other services than its deployment did.
        let gone = Vec::from_iter(self.lines.names.iter().filter(|name| !lines.contains_key(name.as_str())).cloned());
        gone.iter().for_each(|name| self.lines.remove(name));
        for (name, text) in lines {
            let text =
                truncate(text, self.size.map_or(MAX_WHY_CHARS, |[_, columns]| columns.saturating_sub(name.len() + 3)));
            let is_new = self.lines.lines.get(name).is_none_or(|old| words(&old.text) != words(&text));
            if is_new || self.size.is_some() {
                self.lines.set(name, text, None);
            }
            is_changed |= is_new;
        }
        if self.size.is_some() || self.painted_at.elapsed() >= LOG_INTERVAL {
            self.paint(ctx)?;
        }
        Ok(is_changed)
    }

    /// Prints the latest state and leaves it where it is, because other output follows.
    pub(crate) fn interrupt(&mut self, ctx: &Context) -> Result<(), CliError> {
        self.paint(ctx)?;
        self.painter = None;
        Ok(())
    }

    fn paint(&mut self, ctx: &Context) -> Result<(), CliError> {
        self.painted_at = Instant::now();
        let text = self.painter.get_or_insert_with(|| Painter::new(self.size.is_some())).paint(&mut self.lines);
        if self.quiet { Ok(()) } else { ctx.out(&text) }
    }
}
