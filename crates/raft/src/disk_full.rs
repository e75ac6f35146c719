//! Records that a Raft member's storage ran out of space. openraft reports a storage failure only as text.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A flag that is set when a write of the log or of a snapshot fails for lack of space. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub struct DiskFull(Arc<AtomicBool>);

impl DiskFull {
    /// Sets the flag if `error` reports a lack of space.
    pub fn record(&self, error: &io::Error) {
        if is_out_of_space(error) {
            self.0.store(true, Ordering::Release);
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Returns whether the error reports a full disk or an exhausted quota.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
