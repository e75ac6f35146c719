//! Terminal detection, size and raw mode.

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{IsTerminal as _, Stdin};

/// Keeps the terminal in raw mode (no echo, line buffering or signals) until it is dropped.
pub(crate) struct RawModeGuard {
    terminal: Stdin,
    before: Termios,
}

/// Returns whether standard input is a terminal.
pub(crate) fn stdin_is_terminal() -> bool {
    std::io::stdin().is_terminal()
}

/// Returns the rows and columns, or `None` if standard output is not a terminal.
pub(crate) fn size() -> Option<[u16; 2]> {
    let size = tcgetwinsize(std::io::stdout()).ok()?;
    (size.ws_row > 0 && size.ws_col > 0).then_some([size.ws_row, size.ws_col])
}

// === impl RawModeGuard ===

impl RawModeGuard {
    /// Enters raw mode.
    pub(crate) fn begin() -> std::io::Result<RawModeGuard> {
        let terminal = std::io::stdin();
        let before = tcgetattr(&terminal)?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(&terminal, OptionalActions::Now, &raw)?;
        Ok(RawModeGuard { terminal, before })
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // The terminal may be gone, in which case there is nothing to restore.
        let _gone = tcsetattr(&self.terminal, OptionalActions::Now, &self.before);
    }
}
