//! The process that suspends containers when the node's lease expires.

use std::io;
use std::path::Path;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Enforces the lease in this file, until that is removed.
pub(crate) fn run(file: &Path) -> ExitCode {
    let watch = || -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // Nothing waits for the signal, so it has no effect.
        let _ignored = runtime.block_on(async { signal(SignalKind::terminate()) })?;
        node::run_watchdog(file)
    };
    crate::daemon::exit_code("lease-watchdog", watch().map_err(Into::into))
}
