//! Tells whether the data of services would survive the loss of their servers.
//!
//! [`features::backup_scope`] says why backups omit some data. `repository` examines the backups of the swarm's
//! state and the place of the repository. `stale_copies` describes the data that moves, restores and failovers leave.
//! The results are [`Risk`]s. Unlike the condition of an alert, a risk is no failure, and a user may have accepted it.

pub mod node_loss;
mod repository;
pub mod stale_copies;
#[cfg(test)]
mod tests;

pub use features::backup_scope::{DataMount, Omission, data_mounts};
pub use repository::state_backup_time;

use crate::why::format::join_list;
use control::alert_settings::AlertSettings;
use features::backup_health::{self, BackupHealth};
use model::{DataSource, OperationKind, RestoreFrom, Timestamp, Volume, VolumeOperation};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use store::Snapshot;

/// The command that turns on all backups.
const SETUP_COMMAND: &str = "`swarmlite backup setup REPOSITORY`";
/// The maximum number of names in one message.
const NAMED_MAX: usize = 5;

/// A setting or a state that can cost data later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Risk {
    /// The name of the check in `doctor`. Scripts rely on it.
    pub check: &'static str,
    /// The description.
    pub message: String,
    /// The next step, as a clause.
    pub remedy: String,
}

/// The reason why the backups could not bring some services back on other servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The last check of the repository failed.
    Check,
    /// This data has no good backup.
    Data(DataSource),
    /// The secrets and configs of the time of the volumes' backups may be missing.
    State,
    /// The backups would be lost with a node.
    OwnDisk,
}

/// Returns the risks to the data in `mounts`.
pub fn risks(snapshot: &Snapshot, mounts: &[DataMount]) -> Vec<Risk> {
    let volumes = recorded(snapshot, mounts.iter());
    let mut all = Vec::new();
    if !snapshot.is_rehearsal() {
        all.extend(omissions(mounts));
        all.extend(long_freeze(snapshot, mounts));
        all.extend(repository::missing_key(snapshot));
        all.extend(repository::own_disk(snapshot, &volumes));
    }
    all.extend(volumes.iter().filter_map(|volume| stale_copies::accumulation(snapshot, volume)).take(NAMED_MAX));
    all
}

/// Returns one risk for each reason for an omission that the user has not chosen.
pub(crate) fn omissions(mounts: &[DataMount]) -> Vec<Risk> {
    let risk = |omission: Omission| {
        let omitted = mounts.iter().filter(|mount| mount.omission == Some(omission));
        let places = Vec::from_iter(omitted.map(|mount| mount.source.to_string()).collect::<BTreeSet<_>>());
        let message = format!("no scheduled backup includes {}", join_list(&places, "or", NAMED_MAX));
        Some(Risk { check: "no-backup", message, remedy: omission.remedy()? })
    };
    mounts.iter().filter_map(|mount| mount.omission).collect::<BTreeSet<_>>().into_iter().filter_map(risk).collect()
}

fn long_freeze(snapshot: &Snapshot, mounts: &[DataMount]) -> Option<Risk> {
    let frozen = mounts.iter().filter_map(|mount| Some((mount.status(snapshot)?.1.long_freeze?, &mount.source)));
    frozen.max().map(|(time, source)| Risk {
        check: "long-freeze",
        message: format!(
            "the last backup froze the writers of {source} for {} s, because no shorter freeze was enough",
            time.as_secs()
        ),
        remedy: "schedule it for a quieter time, or give the service a backup command".into(),
    })
}

/// Returns the risk that nobody learns of a problem.
pub fn missing_webhook(snapshot: &Snapshot) -> Option<Risk> {
    (AlertSettings::of(snapshot).secret.is_none() && !snapshot.is_rehearsal()).then(|| Risk {
        check: "no-webhook",
        message: "alerts reach nobody".into(),
        remedy: "store a webhook's URL in a secret, and run `swarmlite swarm update --alert-secret SECRET`".into(),
    })
}

/// Tells whether the backups can restore the data in `mounts` elsewhere. Returns `None` if none of it needs a backup.
pub fn recoverability(snapshot: &Snapshot, mounts: &[DataMount], now: Timestamp) -> Option<Result<(), Obstacle>> {
    let needed = || mounts.iter().filter(|mount| !mount.omission.is_some_and(Omission::is_chosen));
    needed().next().filter(|_| !snapshot.is_rehearsal())?;
    // A manual backup counts, although the volume has no schedule.
    let has_backup = |mount: &DataMount| {
        let status = mount.status(snapshot).filter(|_| matches!(mount.omission, None | Some(Omission::NoSchedule)));
        status.is_some_and(|(name, _)| backup_health::of_data(snapshot, &name, now) == BackupHealth::Ok)
    };
    let volumes = recorded(snapshot, needed());
    Some(if let Some(mount) = needed().find(|mount| !has_backup(mount)) {
        Err(Obstacle::Data(mount.source.clone()))
    } else if repository::own_disk(snapshot, &volumes).is_some() {
        Err(Obstacle::OwnDisk)
    } else if backup_health::of_state(snapshot, now) != BackupHealth::Ok {
        Err(Obstacle::State)
    } else if snapshot.cluster().is_some_and(|cluster| cluster.repository_check.last_failure.is_some()) {
        Err(Obstacle::Check)
    } else {
        Ok(())
    })
}

/// Returns the warnings about a backup or a restore.
pub fn operation_warnings(snapshot: &Snapshot, operation: &VolumeOperation) -> Vec<String> {
    let volumes = Vec::from_iter(operation.volumes.keys().filter_map(|name| Some(&**snapshot.volume(name)?)));
    // The warnings describe the present settings, so they do not apply to an earlier backup.
    let is_latest = |volume: &&Volume| {
        let taken = operation.volumes.get(&volume.id).and_then(|progress| progress.backup.as_ref());
        taken.is_some() && taken == volume.backup.last_success.as_ref()
    };
    let risks = match operation.kind {
        OperationKind::Backup(_) if operation.is_in_progress() || volumes.iter().any(is_latest) => {
            [repository::missing_key(snapshot), repository::own_disk(snapshot, &volumes)]
        }
        OperationKind::StateBackup if operation.error().is_none() => [None, repository::own_disk(snapshot, &[])],
        OperationKind::Restore { at }
            if operation.is_in_progress() && operation.details.restore_from == RestoreFrom::Backup =>
        {
            let newer = |volume: &&Volume| {
                // Until the backup is chosen, the newest one that qualifies stands in for it.
                let last = volume.backup.last_success.as_ref().map(|backup| backup.time);
                let chosen = operation.volumes.get(&volume.id)?.backup.as_ref().map(|backup| backup.time);
                let time = chosen.or(last.into_iter().chain(at).min())?;
                stale_copies::newer_than_backup(snapshot, operation, &volume.id, time)
            };
            // Continuing from the copy of one volume would give a stack data of two times.
            let single = volumes.iter().filter(|_| operation.restored_stack().is_none());
            return single.filter_map(newer).chain(changed_secrets(snapshot, operation)).collect();
        }
        _ => return Vec::new(),
    };
    risks.iter().flatten().map(Risk::to_string).collect()
}

/// Names the secrets of a restored stack that have changed since its backup.
fn changed_secrets(snapshot: &Snapshot, restore: &VolumeOperation) -> Option<String> {
    let time = restore.volumes.values().filter_map(|volume| Some(volume.backup.as_ref()?.time)).min()?;
    let services = control::change::stop::services_of(snapshot, restore.restored_stack()?);
    let used = services.flat_map(|service| service.spec.task.dependencies()).filter_map(|id| snapshot.dependency(&id));
    let is_changed = |own: &model::Dependency| {
        own.id.kind() == model::DependencyKind::Secret
            && snapshot
                .payload(&own.payload_id())
                .is_some_and(|data| data.id.version > 1 && data.meta.created_at > time)
    };
    let names = Vec::from_iter(used.filter(is_changed).map(|own| own.spec.name.to_string()).collect::<BTreeSet<_>>());
    (!names.is_empty()).then(|| {
        format!(
            "secret {} has changed since the backup, and keeps its new value; a database in the backup still expects its \
             earlier password",
            join_list(&names, "and", NAMED_MAX)
        )
    })
}

/// Returns the records of the volumes among the mounts.
fn recorded<'a, 'm>(snapshot: &'a Snapshot, mounts: impl Iterator<Item = &'m DataMount>) -> Vec<&'a Volume> {
    let volumes = mounts.filter_map(|mount| mount.record(snapshot));
    volumes.map(|volume| (&volume.id, volume)).collect::<BTreeMap<_, _>>().into_values().collect()
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.remedy)
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Data(source) => write!(f, "{source} has no good backup"),
            Obstacle::State => f.write_str("the swarm's state has no good backup"),
            Obstacle::Check => f.write_str("the last check of the repository failed"),
            Obstacle::OwnDisk => f.write_str("the backups are on a node's own disk"),
        }
    }
}
