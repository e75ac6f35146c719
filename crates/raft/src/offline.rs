//! Disaster recovery on the disk of a stopped member: reading its state, and turning it into a new single-member group
//! after the old one has lost its majority.
//!
//! [`OfflineStorage::force_new_group`] orders its writes so that the disk stays consistent if a crash interrupts them.
//! The first write is the member's vote for itself in a much later term. At that point the member can still return to
//! its old group. The second write is the snapshot, whose membership is this member alone; this atomic write is the
//! commit point. Purging the old log is only cleanup, which openraft completes at the next start if necessary.

use crate::log::{LogAdapter, LogStore};
use crate::snapshot_file::SnapshotFiles;
use crate::state_machine::StateMachine;
use crate::types::{LogId, Member, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use bytes::Bytes;
use openraft::alias::CommittedLeaderIdOf;
use openraft::storage::RaftLogStorage as _;
use openraft::{EntryPayload, Membership, RaftLogReader as _};
use openraft_rt_tokio::TokioRuntime;
use seams::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

type RT = TokioRuntime;

/// The minimum number of terms by which a new group is ahead of the old one. The old group may have held more elections
/// after this disk was last written. A margin of about a million terms covers them.
const TERMS_AHEAD: u64 = 1 << 20;
/// The minimum number of log indexes by which a new group is ahead of the old one. The agent on each node compares log
/// positions to detect stale state. The new group must therefore be ahead even if the old group kept running after this
/// disk was last written. At 1,000 writes per second, the old group would need two years to catch up.
const INDEXES_AHEAD: u64 = 1 << 36;
/// A new group's term is at least this value times the Unix time in milliseconds. This minimum grows by a thousand
/// terms per second, faster than any group holds elections. A new group therefore starts ahead of all earlier groups,
/// even if it is created from an old copy of the disk.
const TERMS_PER_MS: u64 = 1;
/// Like [`TERMS_PER_MS`], for log indexes. The minimum index grows by about a million per second, faster than any group
/// writes entries. Clients see indexes as JSON numbers, which are exact up to 2^53. Indexes stay below that limit until
/// the year 2248.
const INDEXES_PER_MS: u64 = 1 << 10;
/// The maximum number of entries per read. The log reader also limits the bytes.
const READ_BATCH_ENTRIES: u64 = 4096;

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    /// The highest known term, including that of the vote.
    pub term: u64,
    /// The last log index.
    pub index: u64,
}

/// An error from operating on a stopped member's disk. Nothing was changed, except with [`OfflineError::Write`].
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// There is neither a log nor a snapshot.
    #[error("no Raft log or snapshot found: this node never received the swarm state, or its Raft directory is gone")]
    Empty,
    /// The log or the snapshot cannot be read.
    #[error("cannot read the Raft state from the disk: {0}")]
    Read(#[source] io::Error),
    /// Entries between the snapshot and the log are missing.
    #[error(
        "the Raft log begins at entry {first}, but the snapshot ends at {snapshot}: the entries in between are lost; \
         recover from another manager or a backup"
    )]
    Gap {
        /// The first entry of the log.
        first: u64,
        /// The last entry that the snapshot covers, or zero if there is none.
        snapshot: u64,
    },
    /// The state machine rejected the snapshot or an entry.
    #[error("cannot rebuild the swarm state from the Raft snapshot and log: {0}")]
    State(String),
    /// The new group would not start ahead of the position on disk.
    #[error(
        "internal error: the new Raft log (term {}, entry {}) must start after the old one (term {}, entry {})",
        .requested.term, .requested.index, .on_disk.term, .on_disk.index
    )]
    NotAhead {
        /// The requested starting position.
        requested: LogPosition,
        /// The position on disk.
        on_disk: LogPosition,
    },
    /// A write failed, and the disk holds either the old group or the new one. Call [`OfflineStorage::replay`] and try
    /// again.
    #[error("cannot write the Raft state to the disk: {0}")]
    Write(#[source] io::Error),
}

/// The storage of a stopped member. The caller must have exclusive access.
pub struct OfflineStorage {
    log: LogAdapter<RT>,
    store: Arc<dyn LogStore>,
    files: SnapshotFiles,
}

// === impl LogPosition ===

impl LogPosition {
    fn log_id(self) -> LogId<RT> {
        LogId::<RT>::new(CommittedLeaderIdOf::<TypeConfig<RT>>::new(self.term), self.index)
    }
    /// Returns the starting position of a replacement group. `self` is the old group's last known position, and `now`
    /// is the time since the Unix epoch. The result is ahead of any position that the old group or an earlier
    /// replacement can have reached.
    #[must_use]
    pub fn of_next_group(self, now: Duration) -> LogPosition {
        let ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        LogPosition {
            term: self.term.saturating_add(TERMS_AHEAD).max(ms.saturating_mul(TERMS_PER_MS)),
            index: self.index.saturating_add(INDEXES_AHEAD).max(ms.saturating_mul(INDEXES_PER_MS)),
        }
    }
}

// === impl OfflineStorage ===

impl OfflineStorage {
    /// Creates the storage from the log and the snapshot directory.
    pub fn new(log: Arc<dyn LogStore>, disk: Arc<dyn Disk>, snapshot_dir: PathBuf) -> OfflineStorage {
        OfflineStorage { log: LogAdapter::new(log.clone()), store: log, files: SnapshotFiles::new(disk, snapshot_dir) }
    }

    /// Replays the disk into an empty state machine: the snapshot, then every log entry. Entries that are not marked as
    /// committed are applied too, because the old group may have committed and acknowledged them without this member
    /// knowing. Applying them is safe: no client was told that they failed.
    ///
    /// # Errors
    /// Fails if the disk is empty, or data is damaged or missing.
    pub async fn replay(&self, machine: &dyn StateMachine) -> Result<LogPosition, OfflineError> {
        let mut at = self.position().await?;
        if at.index == 0 {
            return Err(OfflineError::Empty);
        }
        let applied = self.restore(machine).await?;
        let Some((first, last)) = self.store.bounds().await.map_err(OfflineError::Read)? else { return Ok(at) };
        if first > applied + 1 && first > 0 && last > applied {
            return Err(OfflineError::Gap { first, snapshot: applied });
        }
        // openraft's first entry, the initial membership, has index zero.
        let mut next = if applied == 0 { first } else { applied + 1 };
        let mut log = self.log.clone();
        while next <= last {
            let until = last.saturating_add(1).min(next.saturating_add(READ_BATCH_ENTRIES));
            let entries = log.limited_get_log_entries(next, until).await.map_err(OfflineError::Read)?;
            if entries.is_empty() {
                let missing = io::Error::other(format!("log entry {next} is missing"));
                return Err(OfflineError::Read(missing));
            }
            for entry in entries {
                at.term = at.term.max(entry.log_id.leader_id.term);
                match entry.payload {
                    EntryPayload::Normal(command) => {
                        let applied = machine.apply(next, &command.0);
                        applied.map(drop).map_err(|e| OfflineError::State(e.to_string()))?;
                    }
                    EntryPayload::Blank | EntryPayload::Membership(_) => machine.advance(next),
                }
                next += 1;
            }
        }
        Ok(at)
    }

    /// Returns the last index that the member knows to be committed, if it has stored one.
    ///
    /// # Errors
    /// Fails if the record is damaged.
    pub async fn committed(&self) -> Result<Option<u64>, OfflineError> {
        Ok(self.log.clone().read_committed().await.map_err(OfflineError::Read)?.map(|id| id.index))
    }

    /// Restores the newest snapshot into an empty state machine. Returns the last entry that it covers, or zero if
    /// there is none.
    async fn restore(&self, machine: &dyn StateMachine) -> Result<u64, OfflineError> {
        let newest = self.files.newest::<RT>().await.map_err(OfflineError::Read)?;
        let covered = newest.as_ref().and_then(|s| s.meta.last_log_id).map_or(0, |id| id.index);
        // Entries are purged only after a snapshot covers them. If this snapshot ends before the last purged entry, a
        // newer snapshot has been lost. Fail here, because the check in `replay` misses the gap if the log is empty.
        let purged = self.log.clone().get_log_state().await.map_err(OfflineError::Read)?.last_purged_log_id;
        if let Some(purged) = purged.filter(|purged| purged.index > covered) {
            return Err(OfflineError::Gap { first: purged.index + 1, snapshot: covered });
        }
        if let Some(snapshot) = newest {
            machine.restore(&snapshot.snapshot).map_err(OfflineError::State)?;
        }
        Ok(covered)
    }

    /// Rewrites the disk as a new group whose only member is `me`. `raft_id` must never have been used before. The
    /// group starts from the snapshot `state`, at position `at` (see [`LogPosition::of_next_group`]). The old log
    /// entries are discarded. After a failure or crash, the disk holds either the old group or the new one; replay it
    /// and try again from its current position.
    ///
    /// # Errors
    /// Fails if a write fails, or the disk is not behind `at`.
    pub async fn force_new_group(
        &self,
        raft_id: u64,
        me: Member,
        at: LogPosition,
        state: &Bytes,
    ) -> Result<(), OfflineError> {
        let on_disk = self.position().await?;
        if on_disk.term >= at.term || on_disk.index >= at.index {
            return Err(OfflineError::NotAhead { requested: at, on_disk });
        }
        let mut log = self.log.clone();
        log.save_vote(&Vote::<RT>::new(at.term, raft_id)).await.map_err(OfflineError::Write)?;
        self.write_snapshot(raft_id, me, at, state).await?;
        if let Err(error) = log.purge(at.log_id()).await {
            tracing::warn!(%error, "failed to delete the previous cluster's Raft log; the next start will remove it");
        }
        Ok(())
    }

    /// Writes the snapshot of a group whose only member is `me`. It reads neither the log nor another snapshot.
    ///
    /// # Errors
    /// Fails if the write fails.
    pub async fn write_snapshot(
        &self,
        raft_id: u64,
        me: Member,
        at: LogPosition,
        state: &Bytes,
    ) -> Result<(), OfflineError> {
        let members = Membership::new(vec![BTreeSet::from([raft_id])], BTreeMap::from([(raft_id, me)]));
        let members = members.map_err(|e| OfflineError::State(e.to_string()))?;
        let last_log_id = Some(at.log_id());
        let meta =
            SnapshotMeta::<RT> { last_log_id, last_membership: StoredMembership::<RT>::new(last_log_id, members) };
        // Only a running member knows how many old snapshots it is configured to keep, so keep the current number.
        let keep_old = self.files.old().await.map_err(OfflineError::Write)?.len();
        self.files.write::<RT>(&meta, state.clone(), keep_old).await.map_err(OfflineError::Write)
    }

    /// Returns the last index and the highest term on disk.
    async fn position(&self) -> Result<LogPosition, OfflineError> {
        let mut log = self.log.clone();
        let vote = log.read_vote().await.map_err(OfflineError::Read)?;
        let state = log.get_log_state().await.map_err(OfflineError::Read)?;
        let snapshot = self.files.newest::<RT>().await.map_err(OfflineError::Read)?;
        let ids = [state.last_log_id, snapshot.and_then(|s| s.meta.last_log_id)];
        let ids = ids.into_iter().flatten();
        let start = LogPosition { term: vote.map_or(0, |v| v.leader_id.term), index: 0 };
        Ok(ids
            .fold(start, |at, id| LogPosition { term: at.term.max(id.leader_id.term), index: at.index.max(id.index) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: force-new-order
    #[test]
    fn new_group_is_ahead_of_all_earlier_ones() {
        let at = |term, index| LogPosition { term, index };
        let ahead = |a: LogPosition, b: LogPosition| a.term > b.term && a.index > b.index;
        let years = |n: u64| Duration::from_secs(n * 365 * 24 * 3600);
        for now in [Duration::ZERO, years(50), years(200)] {
            // The replacement is ahead even if the old group kept running for a year after the disk was copied.
            let first = at(3, 42).of_next_group(now);
            assert!(ahead(first, at(100_000, 365 * 86_400 * 1000)), "{first:?}");
            assert!(first.index < 1 << 53);
            // A second replacement, created from the final position of the first, is ahead of the first.
            assert!(ahead(at(first.term + 9, first.index + 1_000_000).of_next_group(now), first));
        }
        // A second replacement, created a day later from the same old copy, is ahead even if the first ran at full
        // speed.
        let first = at(3, 42).of_next_group(years(57));
        let later = at(first.term + 1000, first.index + 86_400 * 10_000);
        assert!(ahead(at(3, 42).of_next_group(years(57) + Duration::from_secs(86_400)), later));
    }
}
