//! Chooses the backups that a restore uses.

use model::{BackupInfo, Timestamp, VolumeName};
use std::collections::BTreeSet;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The properties of a restore that determine its backups.
pub struct Criteria<'a> {
    /// The latest acceptable time.
    pub at: Option<Timestamp>,
    /// This swarm's ID.
    pub swarm: &'a str,
    /// Whether the backups of other swarms are acceptable.
    pub allows_other_swarms: bool,
}

/// Sorts a volume's backups, oldest first, and adds nanoseconds to equal times. A time then identifies one backup.
pub fn make_times_distinct(backups: &mut [BackupInfo]) {
    backups.sort_by(|a, b| (a.time, &a.swarm).cmp(&(b.time, &b.swarm)));
    let mut next = Timestamp(0);
    for backup in backups {
        backup.time = backup.time.max(next);
        next = Timestamp(backup.time.0.saturating_add(1));
    }
}

impl Criteria<'_> {
    /// Returns one backup for each of the linked volumes, given all their backups.
    ///
    /// A time that names a backup selects that backup, whichever swarm took it. Any other time selects the newest time
    /// at which all volumes have a backup. If there is none, each volume gets its own newest backup.
    ///
    /// # Errors
    /// Fails with a message for the user if a volume has no suitable backup.
    pub fn choose(&self, mut volumes: Vec<(&VolumeName, Vec<BackupInfo>)>) -> Result<Vec<BackupInfo>, String> {
        let (mut chosen, mut is_named, mut candidates) = (Vec::new(), false, Vec::new());
        for (name, backups) in &mut volumes {
            make_times_distinct(backups);
            let is_eligible = |backup: &&BackupInfo| {
                self.at.is_none_or(|at| backup.time <= at) && (self.allows_other_swarms || backup.swarm == self.swarm)
            };
            let eligible: Vec<_> = backups.iter().filter(is_eligible).collect();
            let named = self.prefer_own(self.named(&eligible)).pop();
            let preferred = self.prefer_own(eligible);
            let newest = preferred.last().copied();
            chosen.push(named.or(newest).ok_or_else(|| self.no_backup(name, !backups.is_empty()))?);
            is_named |= named.is_some();
            candidates.push(preferred);
        }
        let times = candidates.iter().map(|backups| backups.iter().map(|backup| backup.time).collect::<BTreeSet<_>>());
        let common = times.reduce(|a, b| &a & &b).and_then(|times| times.last().copied());
        if common.is_some() && chosen.windows(2).any(|pair| pair[0].time != pair[1].time) {
            if is_named {
                return Err("the volumes must be restored together, but only some of them have a backup from the \
                            requested time; choose a time that `swarmlite volume backups` lists for all of them"
                    .into());
            }
            let at_common = candidates.into_iter().map(|all| all.into_iter().find(|b| Some(b.time) == common));
            chosen = at_common.flatten().collect();
        }
        Ok(chosen.into_iter().cloned().collect())
    }

    /// Returns the backup with exactly the requested time, or else those of the same second. Times are usually listed
    /// in whole seconds.
    fn named<'b>(&self, eligible: &[&'b BackupInfo]) -> Vec<&'b BackupInfo> {
        let within = |unit: u64| -> Vec<&'b BackupInfo> {
            eligible.iter().copied().filter(|b| self.at.is_some_and(|at| b.time.0 / unit == at.0 / unit)).collect()
        };
        Some(within(1)).filter(|exact| !exact.is_empty()).unwrap_or_else(|| within(NANOS_PER_SECOND))
    }

    /// Keeps only this swarm's backups, if there are any. Another swarm can have an unrelated volume of the same name.
    fn prefer_own<'b>(&self, mut backups: Vec<&'b BackupInfo>) -> Vec<&'b BackupInfo> {
        if backups.iter().any(|backup| backup.swarm == self.swarm) {
            backups.retain(|backup| backup.swarm == self.swarm);
        }
        backups
    }

    fn no_backup(&self, name: &VolumeName, has_backups: bool) -> String {
        let when = if self.at.is_some() { " from the requested time or earlier" } else { "" };
        let advice = if self.at.is_some() && has_backups {
            "choose a later time"
        } else {
            "check the volume's name and the swarm's backup-repository policy"
        };
        format!("the repository has no backup of volume {name}{when} to restore; {advice}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns backups whose IDs are their positions.
    fn backups(list: &[(u64, &str)]) -> Vec<BackupInfo> {
        let backup = |(position, (millis, swarm)): (usize, &(u64, &str))| {
            let time = Timestamp(millis * 1_000_000);
            BackupInfo { id: position.to_string(), time, swarm: (*swarm).into(), bytes: None, files: 0 }
        };
        list.iter().enumerate().map(backup).collect()
    }

    fn choose(at: Option<u64>, lists: &[&[BackupInfo]]) -> Result<Vec<String>, String> {
        let name: VolumeName = "rows".parse().unwrap();
        let criteria = Criteria { at: at.map(Timestamp), swarm: "own", allows_other_swarms: true };
        let chosen = criteria.choose(lists.iter().map(|list| (&name, list.to_vec())).collect())?;
        Ok(chosen.into_iter().map(|backup| backup.id).collect())
    }

    #[test]
    fn each_listed_time_selects_its_backup() {
        let all =
            backups(&[(1100, "own"), (2100, "other"), (3100, "own"), (3500, "other"), (5000, "own"), (5000, "b")]);
        let mut listed = all.clone();
        make_times_distinct(&mut listed);
        for backup in listed {
            assert_eq!(choose(Some(backup.time.0), &[&all]).unwrap(), [backup.id]);
        }
        assert_eq!(choose(Some(2_999_999_999), &[&all]).unwrap(), ["1"]);
    }

    #[test]
    fn any_other_time_prefers_this_swarm() {
        let all = backups(&[(500, "other"), (3100, "own"), (3500, "other")]);
        for (at, id) in
            [(None, "1"), (Some(9_000_000_000), "1"), (Some(3_999_999_999), "1"), (Some(2_000_000_000), "0")]
        {
            assert_eq!(choose(at, &[&all]).unwrap(), [id], "{at:?}");
        }
        assert!(choose(Some(1), &[&all]).unwrap_err().contains("choose a later time"));
    }

    #[test]
    fn listed_time_is_not_replaced_by_an_earlier_time_of_linked_volumes() {
        let (rows, wal) = (backups(&[(1100, "own"), (2100, "own")]), backups(&[(1100, "own")]));
        assert_eq!(choose(None, &[&rows, &wal]).unwrap(), ["0", "0"]);
        assert!(choose(Some(2_999_999_999), &[&rows, &wal]).unwrap_err().contains("only some of them"));
    }
}
