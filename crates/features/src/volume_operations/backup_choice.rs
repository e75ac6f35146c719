//! Chooses the backups that a restore uses.

use model::{
    BackupInfo, FirstData, OperationKind, OperationTrigger, Timestamp, Volume, VolumeFailure, VolumeName,
    VolumeOperation,
};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The properties of a restore that determine its backups.
struct Criteria<'a> {
    /// The latest acceptable time.
    at: Option<Timestamp>,
    /// Tells whether a backup belongs to this swarm's history.
    is_own: &'a dyn Fn(&BackupInfo) -> bool,
    /// Whether the backups of other swarms are acceptable.
    allows_other_swarms: bool,
}

/// Returns the name under which a restore finds a volume's backups, or `None` if the volume is restored empty.
pub fn backup_name<'a>(operation: &'a VolumeOperation, volume: &'a VolumeName) -> Option<&'a VolumeName> {
    operation.details.backup_names.get(volume).map_or(Some(volume), Option::as_ref)
}

/// Returns the backup that a restore uses for each volume in `listed`. That map has the backups that the repository at
/// `location` stores under the volume's [`backup_name`].
///
/// # Errors
/// Fails if a volume has no suitable backup. The failure reports damage only if a recorded backup has disappeared.
pub fn choose_backups(
    snapshot: &Snapshot,
    operation: &VolumeOperation,
    location: &str,
    listed: BTreeMap<VolumeName, Vec<BackupInfo>>,
    now: Timestamp,
) -> Result<BTreeMap<VolumeName, BackupInfo>, VolumeFailure> {
    let at = if let OperationKind::Restore { at } = operation.kind { at } else { None };
    let is_own = &|backup: &BackupInfo| is_own(snapshot, backup);
    let criteria = Criteria { at, is_own, allows_other_swarms: operation.trigger == OperationTrigger::User };
    let volumes: Vec<VolumeName> = listed.keys().cloned().collect();
    let names = volumes.iter().map(|volume| backup_name(operation, volume).unwrap_or(volume));
    let mut candidates: Vec<(&VolumeName, Vec<BackupInfo>)> = names.zip(listed.into_values()).collect();
    let chosen = if let Some((volume, prefix)) = &operation.details.backup_id {
        let name = backup_name(operation, volume).unwrap_or(volume);
        criteria.choose_by_id(&candidates, name, prefix).map_err(VolumeFailure::permanent)?
    } else {
        let mut is_lost = false;
        for (name, backups) in &mut candidates {
            let Some(volume) = snapshot.volume(name) else { continue };
            let (status, Some(last)) = (&volume.backup, &volume.backup.last_success) else { continue };
            if at.is_none() && criteria.allows_other_swarms {
                require_no_hidden_backup(snapshot, volume, backups).map_err(VolumeFailure::permanent)?;
            }
            // A backup that a wrong clock dated in the future must not hide the one that was taken last.
            if at.is_none() && backups.iter().any(|backup| backup.time == last.time) {
                backups.retain(|backup| backup.time <= last.time || !backup.is_dated_after(now));
            }
            is_lost |= status.repository == location && backups.iter().all(|backup| backup.time < last.time);
        }
        let failure =
            |message: String| VolumeFailure { repository_damaged: is_lost, ..VolumeFailure::permanent(message) };
        criteria.choose(candidates).map_err(failure)?
    };
    Ok(volumes.into_iter().zip(chosen).collect::<BTreeMap<_, _>>())
}

fn is_own(snapshot: &Snapshot, backup: &BackupInfo) -> bool {
    snapshot.cluster().is_some_and(|cluster| cluster.has_in_history(backup))
}

/// Returns the backup that a restore would choose for a volume that is new to this swarm, if another swarm took it.
pub fn foreign_backup<'a>(snapshot: &Snapshot, backups: &'a [BackupInfo]) -> Option<&'a BackupInfo> {
    let has_own = backups.iter().any(|backup| is_own(snapshot, backup));
    backups.iter().max_by_key(|backup| backup.time).filter(|_| !has_own)
}

/// Fails if this swarm's backups may be those of a volume that started empty, while the real data is in the backups of
/// a swarm that was lost. A swarm that took a backup after the volume's creation only shares the repository.
pub(super) fn require_no_hidden_backup(
    snapshot: &Snapshot,
    volume: &Volume,
    backups: &[BackupInfo],
) -> Result<(), String> {
    let (own, foreign): (Vec<_>, Vec<_>) = backups.iter().partition(|backup| is_own(snapshot, backup));
    let (foreign, later): (Vec<_>, Vec<_>) = foreign.into_iter().partition(|b| b.time < volume.meta.created_at);
    let running = later.iter().map(|backup| &backup.swarm).collect::<BTreeSet<_>>();
    let hidden = foreign.into_iter().filter(|backup| !running.contains(&backup.swarm)).max_by_key(|b| b.time);
    let newest = own.into_iter().max_by_key(|backup| backup.time).filter(|_| volume.first_data == FirstData::New);
    let Some((hidden, newest)) = hidden.zip(newest) else { return Ok(()) };
    let choice = |backup: &BackupInfo| {
        let size = backup.bytes.map_or("size unknown".to_owned(), text::size::unsigned);
        format!("`swarmlite volume restore --backup {:.12} {}` ({size})", backup.id, volume.id)
    };
    Err(format!(
        "volume {} started without the backups that an earlier swarm has left of it; for the earlier \
         swarm's last backup, run {}, or for this swarm's, run {}",
        volume.id,
        choice(hidden),
        choice(newest)
    ))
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
    fn choose(&self, mut volumes: Vec<(&VolumeName, Vec<BackupInfo>)>) -> Result<Vec<BackupInfo>, String> {
        let (mut chosen, mut is_named, mut candidates) = (Vec::new(), false, Vec::new());
        for (name, backups) in &mut volumes {
            make_times_distinct(backups);
            let is_eligible = |backup: &&BackupInfo| {
                self.at.is_none_or(|at| backup.time <= at) && (self.allows_other_swarms || (self.is_own)(backup))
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

    /// Returns the backup of `name` whose ID starts with `prefix`, and for each other volume the backup that was taken
    /// together with it.
    fn choose_by_id(
        &self,
        volumes: &[(&VolumeName, Vec<BackupInfo>)],
        name: &VolumeName,
        prefix: &str,
    ) -> Result<Vec<BackupInfo>, String> {
        let own = volumes.iter().filter(|(other, _)| *other == name).flat_map(|(_, backups)| backups);
        let mut matches = own.filter(|b| b.id.starts_with(prefix) && (self.allows_other_swarms || (self.is_own)(b)));
        let named = matches.next().ok_or_else(|| {
            format!(
                "volume {name} has no backup with the ID {prefix}; `swarmlite volume backups {name}` lists them, and \
                 --from selects the backups of another volume"
            )
        })?;
        if matches.any(|other| other.id != named.id) {
            return Err(format!(
                "several backups of volume {name} have an ID that starts with {prefix}; use more digits"
            ));
        }
        let mut chosen = Vec::new();
        for (other, backups) in volumes {
            let same_time = backups.iter().rfind(|backup| backup.time == named.time && backup.swarm == named.swarm);
            let found = if *other == name { Some(named) } else { same_time };
            chosen.push(found.cloned().ok_or_else(|| {
                format!(
                    "the volumes must be restored together, but volume {other} has no backup from the same time as \
                     backup {prefix} of volume {name}; choose another backup, or select one by time with --at"
                )
            })?);
        }
        Ok(chosen)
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
        if backups.iter().any(|backup| (self.is_own)(backup)) {
            backups.retain(|backup| (self.is_own)(backup));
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
            BackupInfo {
                id: position.to_string(),
                time,
                swarm: (*swarm).into(),
                bytes: None,
                files: 0,
                is_on_own_disk: false,
            }
        };
        list.iter().enumerate().map(backup).collect()
    }

    fn choose(at: Option<u64>, lists: &[&[BackupInfo]]) -> Result<Vec<String>, String> {
        let name: VolumeName = "rows".parse().unwrap();
        let criteria =
            Criteria { at: at.map(Timestamp), is_own: &|backup| backup.swarm == "own", allows_other_swarms: true };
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
    fn id_selects_one_backup_and_those_of_the_same_time() {
        let (rows, wal): (VolumeName, VolumeName) = ("rows".parse().unwrap(), "wal".parse().unwrap());
        let mut of_rows = backups(&[(1000, "own"), (2000, "other"), (3000, "own")]);
        for (backup, id) in of_rows.iter_mut().zip(["aa", "ab", "c"]) {
            backup.id = id.into();
        }
        let volumes = [(&rows, of_rows), (&wal, backups(&[(1000, "own"), (2000, "other"), (2000, "own")]))];
        let choose = |prefix: &str, allows_other_swarms: bool| {
            let chosen = Criteria { at: None, is_own: &|backup| backup.swarm == "own", allows_other_swarms }
                .choose_by_id(&volumes, &rows, prefix);
            chosen.map(|chosen| chosen.into_iter().map(|backup| backup.id).collect::<Vec<_>>())
        };
        assert_eq!(choose("ab", true).unwrap(), ["ab", "1"]);
        assert_eq!(choose("a", false).unwrap(), ["aa", "0"]);
        for (prefix, error) in [("a", "use more digits"), ("0", "no backup with the ID 0"), ("c", "wal has no backup")]
        {
            assert!(choose(prefix, true).unwrap_err().contains(error), "{prefix}");
        }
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
