//! Groups the backups of a project's volumes into points in time, and chooses those that a restore uses.
//!
//! Linked volumes have backups of the same time. The other volumes of a project follow one after the other, so a point
//! is a series of backups, and its time is that of the last one.

use compact::{Collect, Sort};
use docker_api::{BackupScope, GoTime, VolumeBackup, VolumeRestoreRequest};
use std::collections::{BTreeMap, BTreeSet};

const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// The longest time between two backups of one point.
const GAP_NANOS_MAX: i128 = 3600 * NANOS_PER_SECOND;

/// A backup of one of a project's volumes.
#[derive(Debug, PartialEq)]
pub struct ListedBackup {
    /// The volume's name.
    pub volume: String,
    /// The backup.
    pub backup: VolumeBackup,
}

/// Backups that one swarm took together, at most one for each volume.
#[derive(Debug, PartialEq)]
pub struct Point<'a> {
    /// The backups, oldest first. There is at least one.
    pub backups: Vec<&'a ListedBackup>,
}

/// The operations that return a project's data to a point in time.
#[derive(Debug, Default, PartialEq)]
pub struct Restore {
    /// One request for each group of linked volumes, with the volume to which it is addressed.
    pub requests: Vec<(String, VolumeRestoreRequest)>,
    /// The volumes that keep their data, because they have no backup from that time or earlier.
    pub without_backup: Vec<String>,
}

/// Identifies the history to which a backup belongs. This swarm's own is `None`.
fn history(listed: &ListedBackup) -> Option<&str> {
    listed.backup.foreign.then_some(listed.backup.swarm_id.as_str())
}

fn nanos(time: GoTime) -> i128 {
    time.timestamp().as_nanosecond()
}

/// Returns the points of all swarms, oldest first.
pub fn points(backups: &[ListedBackup]) -> Vec<Point<'_>> {
    let mut histories: BTreeMap<Option<&str>, Vec<&ListedBackup>> = BTreeMap::new();
    for listed in backups {
        histories.entry(history(listed)).or_default().push(listed);
    }
    let mut all = Vec::from_iter(histories.into_values().flat_map(join_neighbors));
    all.sort_compact_by_key(Point::time);
    all
}

/// Joins the backups of one history into points, starting with those that are closest in time.
fn join_neighbors(mut backups: Vec<&ListedBackup>) -> Vec<Point<'_>> {
    backups.sort_compact_by_key(|listed| listed.backup.time);
    let gap_before = |index: &usize| nanos(backups[*index].backup.time) - nanos(backups[index - 1].backup.time);
    let mut joints = Vec::from_iter((1..backups.len()).filter(|index| gap_before(index) <= GAP_NANOS_MAX));
    joints.sort_compact_by_key(gap_before);
    let mut bounds: BTreeSet<usize> = (0..=backups.len()).collect_set();
    for joint in joints {
        let (Some(&start), Some(&end)) = (bounds.range(..joint).next_back(), bounds.range(joint + 1..).next()) else {
            continue;
        };
        if backups[start..end].iter().map(|listed| &listed.volume).collect_set().len() == end - start {
            bounds.remove(&joint);
        }
    }
    Vec::from_iter(bounds).windows(2).map(|pair| Point { backups: backups[pair[0]..pair[1]].to_vec() }).collect()
}

/// Returns the point that a restore to `at` uses. A time that names a point selects it, whichever swarm took it. Any
/// other time selects the newest point up to then, and prefers this swarm's.
pub fn select<'p, 'a>(points: &'p [Point<'a>], at: Option<GoTime>) -> Option<&'p Point<'a>> {
    let eligible = || points.iter().rev().filter(|point| at.is_none_or(|at| point.time() <= at));
    let is_named = |point: &&Point<'_>| {
        at.is_some_and(|at| nanos(point.time()) / NANOS_PER_SECOND == nanos(at) / NANOS_PER_SECOND)
    };
    eligible().find(is_named).or(eligible().find(|point| point.other_swarm().is_none())).or(eligible().next())
}

impl<'a> Point<'a> {
    fn last(&self) -> &'a ListedBackup {
        self.backups.last().expect("a point has a backup")
    }

    /// Returns the time that selects the point.
    pub fn time(&self) -> GoTime {
        self.last().backup.time
    }

    /// Returns the ID of the swarm that took the backups, unless they are this swarm's own.
    pub fn other_swarm(&self) -> Option<&'a str> {
        history(self.last())
    }

    /// Returns the size of the data, if it is known for all volumes.
    pub fn size(&self) -> Option<u64> {
        self.backups.iter().try_fold(0, |sum: u64, listed| Some(sum.saturating_add(listed.backup.size?)))
    }

    /// Returns the restore to this point. A volume that is not part of it gets its last backup before it, from the same
    /// history. The requests name IDs, because a time could select another history.
    pub fn restore(&self, scope: &BackupScope, backups: &[ListedBackup]) -> Restore {
        let mut restore = Restore::default();
        for group in &scope.groups {
            let is_eligible =
                |listed: &&ListedBackup| history(listed) == self.other_swarm() && listed.backup.time <= self.time();
            let eligible =
                Vec::from_iter(backups.iter().filter(is_eligible).filter(|b| group.volumes.contains(&b.volume)));
            // An interrupted backup can have saved only some of the linked volumes.
            let companions = |one: &ListedBackup| eligible.iter().filter(|b| b.backup.time == one.backup.time).count();
            let volumes = eligible.iter().map(|listed| &listed.volume).collect_set().len();
            match eligible.iter().max_by_key(|listed| (companions(listed) == volumes, listed.backup.time)) {
                None => restore.without_backup.extend(group.volumes.iter().cloned()),
                Some(ListedBackup { volume, backup, .. }) => {
                    let (backup, node) = (backup.id.clone(), scope.restore_node.clone());
                    restore
                        .requests
                        .push((volume.clone(), VolumeRestoreRequest { backup, node, ..Default::default() }));
                }
            }
        }
        restore
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::VolumeGroup;

    fn at(seconds: u64) -> GoTime {
        GoTime::from_unix_ns(seconds * 1_000_000_000)
    }

    /// Parses groups such as `db@10 wal@10`. A trailing `!` marks another swarm's backup.
    fn parse(texts: &[&str]) -> (BackupScope, Vec<ListedBackup>) {
        let listed = |text: &str| {
            let (volume, seconds) = text.trim_end_matches('!').split_once('@').unwrap();
            let (id, time, foreign) = (text.to_owned(), at(seconds.parse().unwrap()), text.ends_with('!'));
            let backup = VolumeBackup { id, time, foreign, ..VolumeBackup::default() };
            ListedBackup { volume: volume.to_owned(), backup }
        };
        let group = |text: &&str| {
            let volumes = Vec::from_iter(text.split(' ').map(|one| listed(one).volume).collect_set());
            VolumeGroup { volumes, has_data: true }
        };
        let scope = BackupScope { groups: texts.iter().map(group).collect(), ..BackupScope::default() };
        (scope, texts.iter().flat_map(|text| text.split(' ')).map(listed).collect())
    }

    fn listing(texts: &[&str]) -> String {
        let ids = |point: &Point<'_>| Vec::from_iter(point.backups.iter().map(|b| b.backup.id.clone())).join(" ");
        Vec::from_iter(points(&parse(texts).1).iter().map(ids)).join(", ")
    }

    fn restored(texts: &[&str], seconds: Option<u64>) -> Option<String> {
        let (scope, backups) = parse(texts);
        let restore = select(&points(&backups), seconds.map(at))?.restore(&scope, &backups);
        let ids = restore.requests.into_iter().map(|(_, request)| request.backup);
        Some(Vec::from_iter(ids.chain(restore.without_backup.iter().map(|name| format!("no {name}")))).join(" "))
    }

    #[test]
    fn backups_that_were_taken_together_form_a_point() {
        assert_eq!(listing(&["db@10 db@100", "files@13 files@104"]), "db@10 files@13, db@100 files@104");
        assert_eq!(listing(&["db@10 db@60", "files@13"]), "db@10 files@13, db@60");
        assert_eq!(listing(&["db@60", "files@10 files@63"]), "files@10, db@60 files@63");
        assert_eq!(listing(&["db@10", "files@9000"]), "db@10, files@9000");
        assert_eq!(listing(&["db@10 db@11!", "files@13 files@12!"]), "db@11! files@12!, db@10 files@13");
    }

    #[test]
    fn time_selects_a_whole_point() {
        let all = ["db@10 db@100", "files@13 files@104"];
        assert_eq!(restored(&all, None).unwrap(), "db@100 files@104");
        assert_eq!(restored(&all, Some(13)).unwrap(), "db@10 files@13");
        assert_eq!(restored(&all, Some(102)).unwrap(), "db@10 files@13");
        assert_eq!(restored(&all, Some(12)), None);
    }

    #[test]
    fn volume_outside_the_point_gets_an_earlier_backup_or_stays() {
        let all = ["db@10 db@9000 db@20000", "files@9003"];
        assert_eq!(restored(&all, None).unwrap(), "db@20000 files@9003");
        assert_eq!(restored(&all, Some(10)).unwrap(), "db@10 no files");
        assert_eq!(restored(&["db@10 wal@10 db@50"], None).unwrap(), "wal@10");
    }

    #[test]
    fn other_swarm_is_restored_only_by_name_or_if_there_is_no_other() {
        let all = ["db@10 db@50!", "files@13 files@52!"];
        assert_eq!(restored(&all, None).unwrap(), "db@10 files@13");
        assert_eq!(restored(&all, Some(60)).unwrap(), "db@10 files@13");
        assert_eq!(restored(&all, Some(52)).unwrap(), "db@50! files@52!");
        assert_eq!(restored(&["db@50!"], None).unwrap(), "db@50!");
    }
}
