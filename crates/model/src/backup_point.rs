//! A *point* is one snapshot in the repository: volumes and host paths of one node, as they were at one moment.

use crate::{BackupInfo, BackupRepository, BackupRetention, ClusterId, StagingVolume, Timestamp, VolumeName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The start of the name of a directory in which a restore of a host path keeps the previous content. No point includes one.
pub const RESTORE_DIR_PREFIX: &str = ".swarmlite-restore-";

/// A point in the repository. Releases up to 0.6.0 wrote one for each volume, without a label.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupPoint {
    /// The point as a whole. Its size is that of all volumes.
    pub info: BackupInfo,
    /// The volumes and [host paths](VolumeName::of_path), each with its bytes and its number of files.
    pub volumes: BTreeMap<VolumeName, (Option<u64>, u64)>,
    /// The facts about its stack.
    pub label: PointLabel,
}

/// The facts that a point records about its stack.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PointLabel {
    /// The stack, if the point was meant to have all its data on the node.
    pub stack: Option<String>,
    /// The version of the stack that ran, or 0 if it is unknown.
    pub version: u64,
    /// The data that the point lacks, or that may be outdated in it.
    pub missing: BTreeSet<String>,
}

/// The method with which a node gets a consistent state of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// The node freezes the writers briefly, unless the volume is idle.
    Frozen,
    /// Like `Frozen`, but `Live` if that would need a long freeze, or more disk space than there is.
    FrozenIfPossible,
    /// The node reads the files while they change.
    Live,
    /// The tasks are stopped. The backup fails if anything else writes to the volume.
    Stopped,
}

/// A request to save a point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPoint {
    /// The volumes and host paths.
    pub volumes: BTreeMap<VolumeName, Consistency>,
    /// The label. With a stack, the node saves the volumes that it can, and adds the others to `missing`.
    pub label: PointLabel,
    /// The swarm that the point is labeled with.
    pub swarm: ClusterId,
    /// The leader's time at the request. A freeze advances it to the moment of the freeze.
    pub time: Timestamp,
    /// Whether the point only uploads data in advance, to shorten the next one. It is then never restored.
    pub is_preliminary: bool,
    /// Whether nodes of the previous release must not find the point, because they would misread it.
    pub is_hidden_from_older: bool,
    /// Whether to create the repository if it does not exist.
    pub create_repository: bool,
}

/// The result of a [`NewPoint`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SavedPoint {
    /// The point. It has no volumes if none had anything to save.
    pub point: BackupPoint,
    /// For each volume that is missing or may be outdated, the cause and the remedy.
    pub problems: BTreeMap<VolumeName, String>,
    /// The duration of the freeze, if a short one was not enough.
    pub long_freeze: Option<Duration>,
}

/// A request to fill a staging place with the backup of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Download {
    /// The name under which the backup is stored.
    pub stored: VolumeName,
    /// The backup.
    pub backup: BackupInfo,
    /// The staging volume.
    pub staging: StagingVolume,
    /// The host directory that the data will replace, if it has a staging directory instead of a staging volume.
    pub directory: Option<String>,
}

/// A request to clean up the repository after a backup. It also deletes the swarm's preliminary points.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The repository.
    pub repository: BackupRepository,
    /// The swarm. Backups of other swarms are never deleted.
    pub swarm: ClusterId,
    /// The IDs of the points to delete.
    pub expired: Vec<String>,
    /// The ID of a point to read first. Nothing is deleted if that fails.
    pub verify: Option<String>,
    /// Whether to free the space of the data that no backup uses.
    pub prune: bool,
}

/// A step of replacing the content of a host directory. Each is like the request of that name for a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryStep {
    /// Creates the staging directory, if its disk has this much room.
    Stage {
        /// The bytes of the data.
        required_bytes: u64,
        /// The number of its files.
        required_files: u64,
    },
    /// Finds the staging directory in which an earlier restore has left the previous content.
    Reuse,
    /// Exchanges the content of the directory with the staged one.
    Activate {
        /// [`StagingVolume::directory_id`].
        directory_id: String,
        /// The new [mark](crate::RecordedMount::marks) of the directory.
        mark: Timestamp,
    },
    /// Removes the staging directory, unless it has the previous content.
    Discard {
        /// [`StagingVolume::directory_id`], if the manager has stored it.
        directory_id: Option<String>,
    },
}

// === impl VolumeName ===

impl VolumeName {
    /// Returns the name under which operations and backups treat a stack's host path like a volume, such as
    /// `shop:/srv/db`. No engine allows such a name for a volume. Returns `None` if it would be too long.
    pub fn of_path(stack: &str, path: &std::path::Path) -> Option<VolumeName> {
        format!("{stack}:{}", path.components().collect::<std::path::PathBuf>().display()).parse().ok()
    }

    /// Reverses [`VolumeName::of_path`].
    pub fn stack_and_path(&self) -> Option<(&str, &str)> {
        self.as_str().split_once(':').filter(|(_, path)| path.starts_with('/'))
    }

    /// Returns the path, if this is the name of a host path.
    pub fn host_path(&self) -> Option<&str> {
        self.stack_and_path().map(|(_, path)| path)
    }

    /// Returns `volume NAME` or `host path PATH`.
    pub fn described(&self) -> String {
        self.host_path().map_or_else(|| format!("volume {self}"), |path| format!("host path {path}"))
    }
}

// === impl BackupPoint ===

impl BackupPoint {
    /// Returns true if the point has all data that its stack had on the node.
    pub fn is_complete(&self) -> bool {
        self.label.stack.is_some() && self.label.missing.is_empty()
    }

    /// Returns the backup of one volume.
    pub fn backup_of(&self, volume: &VolumeName) -> Option<BackupInfo> {
        self.volumes.get(volume).map(|&(bytes, files)| BackupInfo { bytes, files, ..self.info.clone() })
    }

    /// Returns the backups of a volume in these points.
    pub fn backups_in(points: &[BackupPoint], volume: &VolumeName) -> Vec<BackupInfo> {
        points.iter().filter_map(|point| point.backup_of(volume)).collect()
    }
}

// === impl BackupRetention ===

impl BackupRetention {
    /// Returns the times that the policy keeps. Periods are those of the calendar in UTC, and weeks begin on Monday.
    pub fn kept(self, times: &BTreeSet<Timestamp>) -> BTreeSet<Timestamp> {
        /// Returns the number of the period that contains a time.
        type Period = fn(Timestamp) -> u64;
        const HOUR_NANOS: u64 = 3600 * 1_000_000_000;
        /// The first of January 1970 was a Thursday.
        const DAYS_AFTER_MONDAY: u64 = 3;
        fn day(time: Timestamp) -> u64 {
            time.0 / (24 * HOUR_NANOS)
        }
        fn month(time: Timestamp) -> u64 {
            let at = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
            let date = jiff::tz::Offset::UTC.to_datetime(at);
            u64::from(date.year().unsigned_abs()) * 12 + u64::from(date.month().unsigned_abs()) - 1
        }
        if self == BackupRetention::default() {
            return times.clone();
        }
        let periods: [(u32, Period); 6] = [
            (self.last, |time| time.0),
            (self.hourly, |time| time.0 / HOUR_NANOS),
            (self.daily, day),
            (self.weekly, |time| (day(time) + DAYS_AFTER_MONDAY) / 7),
            (self.monthly, month),
            (self.yearly, |time| month(time) / 12),
        ];
        let mut kept = BTreeSet::new();
        for (count, period) in periods {
            let mut last_of_each = Vec::from_iter(times.iter().rev().copied());
            last_of_each.dedup_by_key(|time| period(*time));
            kept.extend(last_of_each.into_iter().take(count as usize));
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_keeps_the_last_backup_of_each_period() {
        let time =
            |text: &str| Timestamp(format!("{text}:00:00Z").parse::<jiff::Timestamp>().unwrap().as_nanosecond() as u64);
        // The 3rd of January 2027 is a Sunday.
        let all = ["2026-11-30T23", "2026-12-31T23", "2027-01-03T03", "2027-01-03T23", "2027-01-04T00"];
        let none = BackupRetention::default();
        for (retention, kept) in [
            (none, &[0, 1, 2, 3, 4][..]),
            (BackupRetention { last: 2, ..none }, &[3, 4]),
            (BackupRetention { hourly: 3, ..none }, &[2, 3, 4]),
            (BackupRetention { daily: 3, ..none }, &[1, 3, 4]),
            (BackupRetention { weekly: 3, ..none }, &[0, 3, 4]),
            (BackupRetention { monthly: 3, ..none }, &[0, 1, 4]),
            (BackupRetention { last: 1, yearly: 9, ..none }, &[1, 4]),
        ] {
            let expected = BTreeSet::from_iter(kept.iter().map(|index| time(all[*index])));
            assert_eq!(retention.kept(&all.map(time).into()), expected, "{retention:?}");
        }
    }

    #[test]
    fn a_host_path_has_one_name() {
        let name = VolumeName::of_path("shop", "/srv//db/./a:b/".as_ref()).unwrap();
        assert_eq!(name.stack_and_path(), Some(("shop", "/srv/db/a:b")));
        assert_eq!("shop_rows".parse::<VolumeName>().unwrap().host_path(), None);
    }
}
