//! Lets another thread monitor or cancel an operation on a volume. The operation is either a size measurement or a
//! pass, which is one run of the volume copy protocol.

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

    /// Returns the bytes of file content that were transferred or measured so far. Do not use this number to detect a
    /// stalled pass: it also stays constant while a pass compares unchanged data or flushes the disk.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Cancels the operation, which fails the next time that it checks the flag. Canceling does not interrupt a blocked
    /// read or write, so the caller must also close the connection to the peer.
    pub fn cancel(&self) {
        self.canceled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Fails after [`Progress::cancel`].
    pub(crate) fn check(&self) -> Result<()> {
        if self.canceled.load(Ordering::Relaxed) {
            Err(SyncError::new("the volume transfer was canceled", true))
        } else {
            Ok(())
        }
    }
}
