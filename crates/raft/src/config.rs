//! Raft settings and the reasons for their defaults.

use std::sync::Arc;
use std::time::Duration;

/// Settings of one Raft member. All members of a group should use the same ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftConfig {
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum random delay before a follower starts an election after the leader's lease has expired.
    pub election_min: Duration,
    /// The maximum random delay before an election. It is also the length of the leader's lease: a follower that heard
    /// from its leader within `election_max` neither campaigns nor votes. An election therefore starts between
    /// `election_max + election_min` and `2 * election_max` after the last heartbeat arrived.
    pub election_max: Duration,
    /// The number of applied entries between snapshots.
    pub snapshot_every: u64,
    /// The number of entries that stay in the log although a snapshot covers them. They let a slightly lagging follower
    /// catch up without a snapshot transfer.
    pub keep_behind_snapshot: u64,
    /// How long a follower with an outstanding append may show no progress before the leader restarts the stream.
    pub append_timeout: Duration,
    /// How long a snapshot transfer may show no progress. The transfer as a whole has no time limit.
    pub snapshot_timeout: Duration,
    /// The maximum size of a snapshot from a peer, which is held in memory.
    pub snapshot_bytes_max: usize,
    /// The maximum lag, in entries, at which a learner is considered caught up.
    pub promote_lag_max: u64,
    /// How long a follower may be unresponsive before membership changes treat it as unreachable.
    pub unreachable_after: Duration,
}

// === impl RaftConfig ===

impl Default for RaftConfig {
    /// Returns settings that are tuned for a host with two shared cores.
    ///
    /// The heartbeat interval is 0.15 s and the lease is 0.4 s, so a heartbeat can be 0.25 s late without the leader
    /// losing its lease. If the leader goes silent, between 0.25 and 0.4 s of its lease remain. A follower then waits
    /// for a random delay of 0.16 to 0.4 s, so the election starts 0.41 to 0.8 s after the leader went silent.
    ///
    /// Shorter timeouts would cause needless elections on a busy host. They would also need more frequent heartbeats,
    /// which are already a large part of an idle manager's work.
    fn default() -> Self {
        RaftConfig {
            heartbeat: Duration::from_millis(150),
            // openraft requires this to exceed the heartbeat interval.
            election_min: Duration::from_millis(160),
            election_max: Duration::from_millis(400),
            snapshot_every: 10_000,
            keep_behind_snapshot: 500,
            append_timeout: Duration::from_secs(2),
            snapshot_timeout: Duration::from_secs(60),
            snapshot_bytes_max: 512 << 20,
            promote_lag_max: 100,
            unreachable_after: Duration::from_secs(2),
        }
    }
}

impl RaftConfig {
    /// Scales the timeouts for members with higher latency. Multiplies the heartbeat interval by `heartbeat_tick`, and
    /// the election timeouts by `election_tick / 10`. `with_ticks(1, 10)` changes nothing.
    ///
    /// `election_tick` is raised to at least ten times `heartbeat_tick`, which keeps `election_min` above `heartbeat`.
    #[must_use]
    pub fn with_ticks(self, heartbeat_tick: u32, election_tick: u32) -> RaftConfig {
        let beats = heartbeat_tick.max(1);
        let tenths = election_tick.max(beats.saturating_mul(10));
        let heartbeat = self.heartbeat.saturating_mul(beats);
        let elections = |d: Duration| d.saturating_mul(tenths) / 10;
        RaftConfig {
            heartbeat,
            election_min: elections(self.election_min),
            election_max: elections(self.election_max),
            append_timeout: elections(self.append_timeout),
            snapshot_timeout: elections(self.snapshot_timeout),
            // Allow time for a heartbeat's round trip, the interval until the next heartbeat, and one lost heartbeat.
            unreachable_after: self.unreachable_after.max(heartbeat.saturating_mul(4)),
            ..self
        }
    }

    /// Returns the quorum timeout. A leader that has not heard from a majority for this long has probably been
    /// replaced.
    pub fn quorum_timeout(&self) -> Duration {
        self.election_max.saturating_mul(5) / 2
    }

    /// Returns the index through which to purge the log, if a purge is due. `snapshot` is the last index that the
    /// latest snapshot covers, and `purged` is the last index that is already purged.
    pub(crate) fn purge_due(&self, snapshot: u64, purged: u64) -> Option<u64> {
        // Purge in batches, because each purge syncs the disk.
        let batch = (self.snapshot_every / 10).clamp(1, 256);
        let through = snapshot.saturating_sub(self.keep_behind_snapshot);
        (through >= purged.saturating_add(batch)).then_some(through)
    }

    /// Converts the settings to openraft's configuration. The error names the invalid setting.
    pub(crate) fn to_openraft(&self) -> Result<Arc<openraft::Config>, String> {
        let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: "swarmlite".into(),
            heartbeat_interval: ms(self.heartbeat),
            election_timeout_min: ms(self.election_min),
            election_timeout_max: ms(self.election_max),
            install_snapshot_timeout: ms(self.snapshot_timeout),
            // The log reader already limits the size of a batch in bytes. The limit on entries can therefore be high,
            // which lets small entries be sent in large batches.
            max_payload_entries: 1024,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            replication_lag_threshold: self.snapshot_every.saturating_add(self.keep_behind_snapshot),
            // Disables openraft's automatic purging in favor of `purge_due`. Automatic purging assumes that the log is
            // never purged further than its policy allows, but `Raft::compact_through` can purge further.
            max_in_snapshot_log_to_keep: u64::MAX,
            enable_pre_vote: Some(true),
            // A removed leader hands over as soon as its removal has reached the followers.
            removed_leader_step_down: openraft::StepDownPolicy::After(50),
            // A peer that was down must rejoin replication soon after it recovers.
            backoff: Some("50ms 100ms 200ms ..500ms".into()),
            // The maintenance task triggers the heartbeats.
            enable_tick: false,
            // A restarted leader must be elected again, because its state machine restarts from the snapshot and may
            // lack committed entries.
            enable_leader_restore: Some(false),
            // A follower that has lost entries is replaced (see `acknowledgments`). Until then, or if it runs an earlier
            // release, it is safer with the entries than without.
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new).map_err(|e| e.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_bad_timeouts_are_rejected() {
        assert!(RaftConfig::default().to_openraft().is_ok());
        let bad = RaftConfig { election_min: Duration::from_millis(50), ..RaftConfig::default() };
        assert!(bad.to_openraft().unwrap_err().contains("election"));
    }

    #[test]
    fn purge_is_batched_and_keeps_trailing_entries() {
        let config = RaftConfig { snapshot_every: 50, keep_behind_snapshot: 20, ..RaftConfig::default() };
        for (snapshot, purged, due) in [
            (0, 0, None),
            (20, 0, None),
            (24, 0, None),
            (25, 0, Some(5)),
            (100, 76, None),
            (100, 75, Some(80)),
            // On-demand compaction has already purged the trailing entries.
            (100, 100, None),
            (u64::MAX, 0, Some(u64::MAX - 20)),
        ] {
            assert_eq!(config.purge_due(snapshot, purged), due, "{snapshot} {purged}");
        }
    }

    // Promise: raft-ticks
    #[test]
    fn scaled_timeouts_keep_safe_proportions() {
        let ms = Duration::from_millis;
        let base = RaftConfig::default();
        assert_eq!(base.clone().with_ticks(1, 10), base);
        let slow = base.clone().with_ticks(3, 40);
        assert_eq!((slow.heartbeat, slow.election_min, slow.election_max), (ms(450), ms(640), ms(1600)));
        assert_eq!(base.clone().with_ticks(1, 3), base, "at least ten election ticks per heartbeat tick");
        assert_eq!(base.clone().with_ticks(2, 11), base.clone().with_ticks(2, 20));
        for heartbeat in 0..=5 {
            for election in 0..=50 {
                let slow = base.clone().with_ticks(heartbeat, election);
                assert!(slow.to_openraft().is_ok(), "{heartbeat} {election}");
                // The lease survives one lost heartbeat, and a healthy member responds in time to be considered
                // reachable.
                assert!(slow.heartbeat * 2 < slow.election_max, "{heartbeat} {election}");
                assert!(
                    slow.heartbeat * 3 < slow.unreachable_after.min(slow.quorum_timeout() * 2),
                    "{heartbeat} {election}"
                );
            }
        }
    }
}
