//! The user-configurable Raft settings.

use crate::limits::{
    ELECTION_TICK_MAX, HEARTBEAT_TICK_MAX, KEPT_FOR_SLOW_FOLLOWERS_DEFAULT, KEPT_FOR_SLOW_FOLLOWERS_MAX,
    OLD_SNAPSHOTS_MAX,
};
use serde::{Deserialize, Serialize};

/// Raft log retention and timing settings, other than the snapshot interval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftSettings {
    /// The number of older snapshots that a manager keeps as backups.
    pub keep_old_snapshots: u64,
    /// The number of old log entries to keep when the log is compacted after a snapshot. A follower that lags by no
    /// more than this can catch up without a snapshot.
    pub log_entries_for_slow_followers: u64,
    /// The heartbeat and election timing.
    pub ticks: RaftTicks,
}

/// Raft timing in ticks. Docker's defaults (`heartbeat` 1, `election` 10) give timeouts that suit a single data center.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftTicks {
    /// The heartbeat interval, as a multiple of the default interval.
    pub heartbeat: u32,
    /// The election timeout, in tenths of the default timeout: 20 doubles it. A value below `10 * heartbeat` is treated
    /// as `10 * heartbeat`.
    pub election: u32,
}

/// An error from validating Raft settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRaftSettings {
    /// Too many old snapshots.
    #[error(
        "Raft.KeepOldSnapshots is {0}: a manager keeps at most {OLD_SNAPSHOTS_MAX} old snapshots, each as large as the swarm's whole state"
    )]
    OldSnapshots(u64),
    /// Too many retained log entries.
    #[error("Raft.LogEntriesForSlowFollowers is {0}: it must be at most {KEPT_FOR_SLOW_FOLLOWERS_MAX}")]
    SlowFollowers(u64),
    /// The heartbeat tick is out of range.
    #[error("Raft.HeartbeatTick is {0}: it must be at least 1 and at most {HEARTBEAT_TICK_MAX}")]
    Heartbeat(i64),
    /// The election tick is out of range.
    #[error(
        "Raft.ElectionTick is {0}: it must be at least 1 and at most {ELECTION_TICK_MAX}, or requests would time out before a new leader is elected"
    )]
    Election(i64),
    /// The election tick is not greater than the heartbeat tick.
    #[error(
        "Raft.ElectionTick is {election} and Raft.HeartbeatTick is {heartbeat}: the election tick must be greater than the heartbeat tick"
    )]
    Order {
        /// The heartbeat tick.
        heartbeat: u32,
        /// The election tick.
        election: u32,
    },
}

// === impl RaftSettings ===

impl Default for RaftSettings {
    fn default() -> Self {
        RaftSettings {
            keep_old_snapshots: 0,
            log_entries_for_slow_followers: KEPT_FOR_SLOW_FOLLOWERS_DEFAULT,
            ticks: RaftTicks::default(),
        }
    }
}

impl RaftSettings {
    /// Validates the retention settings.
    ///
    /// # Errors
    /// Returns the first setting that is out of range.
    pub fn check(&self) -> Result<(), InvalidRaftSettings> {
        if self.keep_old_snapshots > OLD_SNAPSHOTS_MAX {
            return Err(InvalidRaftSettings::OldSnapshots(self.keep_old_snapshots));
        }
        if self.log_entries_for_slow_followers > KEPT_FOR_SLOW_FOLLOWERS_MAX {
            return Err(InvalidRaftSettings::SlowFollowers(self.log_entries_for_slow_followers));
        }
        Ok(())
    }
}

// === impl RaftTicks ===

impl Default for RaftTicks {
    fn default() -> Self {
        RaftTicks { heartbeat: 1, election: 10 }
    }
}

impl RaftTicks {
    /// Validates user-specified ticks.
    ///
    /// # Errors
    /// Fails if a value is out of range, or if the election tick is not greater than the heartbeat tick.
    pub fn parse(heartbeat: i64, election: i64) -> Result<RaftTicks, InvalidRaftSettings> {
        let within = |ticks: i64, max: u32| u32::try_from(ticks).ok().filter(|t| (1..=max).contains(t));
        let heartbeat = within(heartbeat, HEARTBEAT_TICK_MAX).ok_or(InvalidRaftSettings::Heartbeat(heartbeat))?;
        let election = within(election, ELECTION_TICK_MAX).ok_or(InvalidRaftSettings::Election(election))?;
        match election > heartbeat {
            true => Ok(RaftTicks { heartbeat, election }),
            false => Err(InvalidRaftSettings::Order { heartbeat, election }),
        }
    }

    /// Clamps ticks that come from a file or another node. A value of 0 selects the default. A manager sends 0 if it
    /// has no cluster settings yet.
    pub fn clamped(heartbeat: u32, election: u32) -> RaftTicks {
        let or_default = |ticks: u32, default: u32| if ticks == 0 { default } else { ticks };
        let default = RaftTicks::default();
        RaftTicks {
            heartbeat: or_default(heartbeat, default.heartbeat).min(HEARTBEAT_TICK_MAX),
            election: or_default(election, default.election).min(ELECTION_TICK_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: raft-ticks
    #[test]
    fn invalid_ticks_are_rejected_by_name() {
        for (heartbeat, election, expected) in [
            (0, 10, "Raft.HeartbeatTick is 0"),
            (-1, 10, "Raft.HeartbeatTick is -1"),
            (6, 50, "at most 5"),
            (1, 51, "Raft.ElectionTick is 51"),
            (1, i64::from(u32::MAX) + 11, "Raft.ElectionTick is 4294967306"),
            (3, 3, "the election tick must be greater than the heartbeat tick"),
            (1, 1, "the election tick must be greater than the heartbeat tick"),
        ] {
            let error = RaftTicks::parse(heartbeat, election).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
        // The values from Docker's API documentation.
        assert_eq!(RaftTicks::parse(1, 3), Ok(RaftTicks { heartbeat: 1, election: 3 }));
        assert_eq!(RaftTicks::parse(1, 10), Ok(RaftTicks::default()));
        assert_eq!(RaftTicks::parse(5, 50), Ok(RaftTicks { heartbeat: 5, election: 50 }));
    }

    // Promise: raft-ticks
    #[test]
    fn clamping_applies_defaults_and_limits() {
        assert_eq!(RaftTicks::clamped(0, 0), RaftTicks::default());
        assert_eq!(RaftTicks::clamped(2, 0), RaftTicks { heartbeat: 2, election: 10 });
        assert_eq!(RaftTicks::clamped(u32::MAX, u32::MAX), RaftTicks { heartbeat: 5, election: 50 });
    }

    // Promise: raft-kept
    #[test]
    fn excessive_retention_is_rejected() {
        let with = |keep_old_snapshots, log_entries_for_slow_followers| RaftSettings {
            keep_old_snapshots,
            log_entries_for_slow_followers,
            ..RaftSettings::default()
        };
        assert_eq!(with(OLD_SNAPSHOTS_MAX, KEPT_FOR_SLOW_FOLLOWERS_MAX).check(), Ok(()));
        let error = with(OLD_SNAPSHOTS_MAX + 1, 1).check().expect_err("too many");
        assert!(error.to_string().starts_with("Raft.KeepOldSnapshots is 101: a manager keeps at most 100"), "{error}");
        let error = with(0, u64::MAX).check().expect_err("too many");
        assert!(error.to_string().starts_with("Raft.LogEntriesForSlowFollowers is 18446744073709551615"), "{error}");
    }
}
