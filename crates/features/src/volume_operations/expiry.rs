//! Decides which points the cleanup of a backup deletes.

use super::settings;
use model::{BackupInfo, BackupPoint, BackupRetention, Timestamp, VolumeName, VolumeOperation};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Snapshot;

/// A backup that is this many times smaller than an earlier one suggests that the volume has lost its data.
const SHRINK_FACTOR: u64 = 4;
/// For this many days after a volume has shrunk, none of its backups are deleted.
const SHRINK_GRACE_DAYS: u64 = 14;
/// The minimum time between two prunes, each of which reads the structure of the whole repository. It is less than a
/// day, so that nightly backups do not skip one.
const PRUNE_INTERVAL: Duration = Duration::from_hours(20);

/// Returns true if the cleanup of this backup frees the space of deleted backups and interrupted uploads.
pub fn is_prune_due(snapshot: &Snapshot, operation: &VolumeOperation, now: Timestamp) -> bool {
    let last = snapshot.cluster().map(|cluster| cluster.backups.pruned_at).unwrap_or_default();
    // A backup that has failed has a cleanup only if the repository is full.
    operation.error().is_some() || last > now || now.since(last) >= PRUNE_INTERVAL
}

/// Returns the IDs of the expired points among `own`, which are this swarm's.
///
/// A point stays if the policy keeps it for any of its volumes. It is also applied to the complete points alone, and to
/// those without a flaw in that volume, so that no worse point can displace them.
pub fn expired(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    own: &[BackupPoint],
    retention: BackupRetention,
) -> Vec<String> {
    let mut kept: BTreeSet<(&VolumeName, Timestamp)> = BTreeSet::new();
    for name in own.iter().flat_map(|point| point.volumes.keys()).collect::<BTreeSet<_>>() {
        let series = |counts: &dyn Fn(&BackupPoint) -> bool| {
            let points = own.iter().filter(|point| point.volumes.contains_key(name) && counts(point));
            retention.kept(&points.map(|point| point.info.time).collect::<BTreeSet<_>>())
        };
        let flawless = series(&|point| !point.label.missing.contains(&name.described()));
        let times = [series(&|_| true), series(&BackupPoint::is_complete), flawless].into_iter().flatten();
        let times = times.chain(settings::spared_backups(snapshot, name));
        kept.extend(times.map(|time| (name, time)));
    }
    // Other volumes can have another policy.
    let is_governed = |point: &BackupPoint| {
        point.volumes.keys().all(|name| operation.volumes.contains_key(name))
            || point.label.stack.is_some() && point.label.stack == operation.details.stack
    };
    let is_kept = |point: &BackupPoint| point.volumes.keys().any(|name| kept.contains(&(name, point.info.time)));
    own.iter().filter(|point| is_governed(point) && !is_kept(point)).map(|point| point.info.id.clone()).collect()
}

/// Returns a warning if the retention policy would delete a volume's last good backups. The volume may have lost its
/// data recently, for example because a task started with an empty copy. Or a backup is dated in the future, and would
/// count as newer than those that follow it.
pub fn reason_to_keep_all(operation: &VolumeOperation, own: &[BackupPoint], now: Timestamp) -> Option<String> {
    operation.volumes.keys().find_map(|name| {
        let (backups, data) = (BackupPoint::backups_in(own, name), name.described());
        if let Some(backup) = backups.last().filter(|backup| backup.is_dated_after(now)) {
            return Some(format!(
                "backup {} of {data} is dated in the future, so old backups are kept; correct the managers' clocks, or, \
                 if they are correct now, remove that backup with `restic forget`",
                backup.id
            ));
        }
        let latest = backups.last()?.bytes?;
        let is_large = |backup: &BackupInfo| backup.bytes.is_some_and(|bytes| bytes / SHRINK_FACTOR > latest);
        let first_small = backups.get(backups.iter().rposition(is_large)? + 1)?;
        // Count until the previous backup. Otherwise, a clock that is briefly ahead would end the grace period.
        let previous = backups.iter().nth_back(1)?.time;
        (previous.since(first_small.time) < Duration::from_hours(24 * SHRINK_GRACE_DAYS)).then(|| {
            format!(
                "{data} is much smaller than in an earlier backup, so old backups are kept until it grows again, or for \
                 {SHRINK_GRACE_DAYS} days; if it has lost data, restore an earlier backup"
            )
        })
    })
}
