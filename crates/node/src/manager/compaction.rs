//! Compacts the Raft log. The cluster's spec sets how often to take a snapshot, and how many entries from before the
//! snapshot to keep for slow followers. Limits in bytes apply as well, so that the disk usage follows the state's size.

use crate::storage::raft_store::RaftStore;
use model::limits::{KEPT_FOR_SLOW_FOLLOWERS_DEFAULT, SNAPSHOT_INTERVAL_DEFAULT};
use raft::{Raft, RaftView};
use seams::Disk;
use std::path::PathBuf;
use std::sync::Arc;
use store::StoreClient as _;
use tokio::sync::watch;

/// The free space that a snapshot needs in addition to twice the estimated size of the state.
const SNAPSHOT_MARGIN_BYTES: u64 = 4 << 20;

/// A snapshot is due when the log after it, or the part of it that has been deleted, has this size. For a large state,
/// the limit is a quarter of its size, so that the cost of snapshots stays proportional to the bytes written.
const SURPLUS_BYTES_MIN: u64 = 16 << 20;
/// The maximum size of the entries that are kept for slow followers.
const KEPT_BYTES_MAX: u64 = 8 << 20;

/// Triggers snapshots and purges when they are due, until the manager stops. Every manager compacts its own log.
///
/// A snapshot is postponed while the disk of `dir` has no space for it, because a failed snapshot stops Raft. The log
/// can continue in its reserve.
pub(crate) async fn run(
    raft: Raft,
    mut views: watch::Receiver<RaftView>,
    store: Arc<RaftStore>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
) {
    let mut is_postponed = false;
    // The applied index at the last snapshot request. It prevents repeated requests while the snapshot is being
    // created.
    let (mut requested, mut triggered) = (0, None);
    // The index of the last purge request.
    let mut purged = 0;
    // The largest size of the state since the last snapshot request.
    let mut peak_bytes = 0;
    loop {
        let (applied, snapshot) = {
            let view = views.borrow_and_update();
            (view.last_applied.unwrap_or(0), view.snapshot.unwrap_or(0))
        };
        // The defaults apply until this manager has received the cluster object.
        let (interval, behind) =
            store.local().cluster().map_or((SNAPSHOT_INTERVAL_DEFAULT, KEPT_FOR_SLOW_FOLLOWERS_DEFAULT), |c| {
                (c.spec.snapshot_interval, c.spec.raft.log_entries_for_slow_followers)
            });
        let (last, state_bytes) = (snapshot.max(requested), store.local().bytes());
        peak_bytes = state_bytes.max(peak_bytes);
        let surplus_max = SURPLUS_BYTES_MIN.max(state_bytes / 4);
        let is_too_large =
            raft.index_exceeding(applied, surplus_max) > Some(last) || peak_bytes - state_bytes > surplus_max;
        let is_due = is_too_large || is_due(interval, applied, last);
        if is_due {
            let needed = 2 * state_bytes + SNAPSHOT_MARGIN_BYTES;
            let lacks_space = disk.free_bytes(&dir).await.is_some_and(|free| free < needed);
            if lacks_space && !is_postponed {
                tracing::warn!(
                    "postponing a Raft snapshot until this manager's disk has {} MiB free",
                    (needed >> 20) + 1
                );
            }
            is_postponed = lacks_space;
        }
        if is_due && !is_postponed {
            (requested, peak_bytes) = (applied, state_bytes);
        }
        // openraft ignores a request while it creates a snapshot, so repeat it until a snapshot covers it.
        if requested > snapshot
            && triggered.replace((requested, snapshot)) != Some((requested, snapshot))
            && let Err(error) = raft.trigger_snapshot().await
        {
            tracing::debug!(%error, "failed to request a Raft snapshot; stopping log compaction");
            return;
        }
        let through = snapshot.saturating_sub(behind).max(raft.index_exceeding(snapshot, KEPT_BYTES_MAX).unwrap_or(0));
        if through > purged {
            purged = through;
            if let Err(error) = raft.purge_log(through).await {
                tracing::debug!(%error, "failed to delete old Raft log entries; stopping log compaction");
                return;
            }
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether enough entries were applied since the last snapshot to take another.
fn is_due(interval: u64, applied: u64, last: u64) -> bool {
    // An interval of 0 would cause a snapshot for every entry. The API never stores 0, but a damaged spec could contain
    // it.
    let interval = if interval == 0 { SNAPSHOT_INTERVAL_DEFAULT } else { interval };
    applied.saturating_sub(last) >= interval
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_due_after_the_interval() {
        for (interval, applied, last, expected) in [
            (10, 0, 0, false),
            (10, 9, 0, false),
            (10, 10, 0, true),
            (10, 19, 10, false),
            (10, 20, 10, true),
            // A snapshot from the leader can cover more than was applied here.
            (10, 20, 25, false),
            (0, 9_999, 0, false),
            (0, 10_000, 0, true),
        ] {
            assert_eq!(
                is_due(interval, applied, last),
                expected,
                "every {interval}, {applied} applied, last at {last}"
            );
        }
    }
}
