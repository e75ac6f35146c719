//! Observes and cancels a pass from another thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::error::{Result, SyncError};

/// A byte counter and a cancellation flag, which all clones share.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    bytes: Arc<AtomicU64>,
    canceled: Arc<AtomicBool>,
}

impl Progress {
    /// Returns a counter at zero.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the bytes of file content that were transferred or measured so far. The number stands still while a
    /// pass compares unchanged data or flushes the disk, so it cannot show that a pass is stuck.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Makes the function that uses this value fail at its next step. It does not interrupt a blocked read or write, so
    /// the caller must also close the stream.
    pub fn cancel(&self) {
        self.canceled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Fails after [`Progress::cancel`].
    pub(crate) fn check(&self) -> Result<()> {
        if self.canceled.load(Ordering::Relaxed) { Err(SyncError::new("the copy was canceled", true)) } else { Ok(()) }
    }
}
