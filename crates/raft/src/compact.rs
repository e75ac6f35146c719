//! On-demand log compaction.

use crate::error::WaitError;
use crate::handle::Raft;
use openraft_rt::{AsyncRuntime, WatchReceiver as _};
use std::time::Duration;

/// The interval for checking progress and triggering the next step again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

// === impl Raft (compaction) ===

impl<RT: AsyncRuntime> Raft<RT> {
    /// Returns the highest index from which the log's entries through `last` have more than `bytes`, if there is one.
    /// Small entries do not count.
    pub fn index_exceeding(&self, last: u64, bytes: u64) -> Option<u64> {
        self.checks.disk.index_exceeding(last, bytes)
    }

    /// Reads the newest snapshot, and writes a new one from memory if it is damaged.
    pub(crate) async fn repair_snapshot(&self) {
        let _fails_only_if_stopped = self.inner.get_snapshot().await;
    }

    /// Takes a snapshot that covers `index` and purges the log through that entry, waiting up to `limit`. A follower
    /// that lacks any purged entry must then catch up from the snapshot.
    ///
    /// # Errors
    /// Fails if the member stops or `limit` elapses. Compaction can time out if the entries are not committed yet or
    /// are still being replicated to a follower. A later call resumes the work.
    pub async fn compact_through(&self, index: u64, limit: Duration) -> Result<(), WaitError> {
        let what = || format!("the Raft log to be compacted up to entry {index}");
        let compacted = RT::timeout(limit, self.compact(index));
        compacted.await.unwrap_or_else(|_| Err(WaitError::Timeout { what: what(), waited: limit }))
    }

    async fn compact(&self, index: u64) -> Result<(), WaitError> {
        let stopped = |e: String| WaitError::Stopped(e);
        let reached = |id: Option<u64>| id.is_some_and(|id| id >= index);
        loop {
            let (applied, snapshot, purged) = {
                let metrics = self.inner.metrics();
                let m = metrics.borrow_watched();
                let index = |id: Option<crate::types::LogId<RT>>| id.map(|id| id.index);
                (index(m.last_applied), index(m.snapshot), index(m.purged))
            };
            if let Some(reason) = self.stop_reason() {
                return Err(stopped(reason));
            }
            if reached(purged) {
                return Ok(());
            }
            if reached(snapshot) {
                self.inner.trigger().purge_log(index).await.map_err(|e| stopped(e.to_string()))?;
            } else if reached(applied) {
                self.inner.trigger().snapshot().await.map_err(|e| stopped(e.to_string()))?;
            }
            RT::sleep(POLL_INTERVAL).await;
        }
    }
}
