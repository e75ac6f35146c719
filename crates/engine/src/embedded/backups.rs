//! In-memory backup repositories for the embedded engine.

use crate::NewBackup;
use compact::Collect;
use model::{
    BackupInfo, BackupPass, BackupRepository, BackupRetention, ClusterId, RepositoryProbe, VolumeFailure, VolumeName,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of backups in one repository. Beyond that, it is full.
const MAX_BACKUPS: usize = 10_000;
const HOUR_NANOS: u64 = 3600 * 1_000_000_000;

/// Backup repositories by location. Clones share their state, so several engines can use the same repositories.
#[derive(Clone, Default)]
pub struct BackupStorage(Arc<Mutex<Storage>>);

/// A failure of all repositories of a [`BackupStorage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepositoryFault {
    /// Every password is rejected.
    WrongPassword,
    /// Every call fails with an error that may be retried.
    Unreachable,
    /// New backups fail, but existing ones can be read and deleted.
    Full,
}

/// A backup in a [`BackupStorage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    /// The volume.
    pub volume: VolumeName,
    /// The ID, time, swarm and size.
    pub info: BackupInfo,
    /// Whether the backup only uploads data in advance, to speed up the next backup. Such a backup is never restored.
    pub preliminary: bool,
    /// The simulated volume's content: the strings that were written to it.
    pub writes: Vec<String>,
}

#[derive(Default)]
struct Storage {
    repositories: BTreeMap<String, Repository>,
    fault: Option<RepositoryFault>,
    last_id: u64,
}

struct Repository {
    password: String,
    /// Oldest first.
    backups: Vec<StoredBackup>,
}

// === impl BackupStorage ===

impl BackupStorage {
    /// Injects a failure, or ends it with `None`.
    pub fn set_fault(&self, fault: Option<RepositoryFault>) {
        self.0.lock().fault = fault;
    }

    /// Returns all backups at a location, oldest first, bypassing injected faults.
    pub fn backups(&self, location: &str) -> Vec<StoredBackup> {
        self.0.lock().repositories.get(location).map(|repository| repository.backups.clone()).unwrap_or_default()
    }

    pub(super) fn add(
        &self,
        repository: &BackupRepository,
        new: &NewBackup,
        writes: Vec<String>,
        bytes: u64,
    ) -> Result<BackupInfo, VolumeFailure> {
        let mut storage = self.0.lock();
        storage.last_id += 1;
        let (id, is_full) = (format!("{:08x}{:056}", storage.last_id, 0), storage.fault == Some(RepositoryFault::Full));
        let backups = storage.open(repository, new.create_repository)?;
        if is_full || backups.len() >= MAX_BACKUPS {
            return Err(VolumeFailure::permanent(format!("the backup repository {} is full", repository.location)));
        }
        let info = BackupInfo {
            id,
            time: new.time,
            swarm: new.swarm.to_string(),
            bytes: Some(bytes),
            files: 0,
            is_on_own_disk: false,
        };
        let preliminary = new.pass == BackupPass::Preliminary;
        let stored = StoredBackup { volume: new.volume.clone(), info: info.clone(), preliminary, writes };
        backups.insert(backups.partition_point(|backup| backup.info.time <= new.time), stored);
        Ok(info)
    }

    pub(super) fn list(
        &self,
        repository: &BackupRepository,
        volume: &VolumeName,
    ) -> Result<Vec<BackupInfo>, VolumeFailure> {
        let mut storage = self.0.lock();
        let backups = storage.open(repository, false)?.iter();
        Ok(backups.filter(|b| b.volume == *volume && !b.preliminary).map(|b| b.info.clone()).collect())
    }

    pub(super) fn read(&self, repository: &BackupRepository, id: &str) -> Result<Vec<String>, VolumeFailure> {
        let mut storage = self.0.lock();
        let found = storage.open(repository, false)?.iter().find(|b| b.info.id == id).map(|b| b.writes.clone());
        found.ok_or_else(|| VolumeFailure::permanent(format!("the repository has no backup {id}")))
    }

    pub(super) fn probe(&self, repository: &BackupRepository, create: bool) -> Result<RepositoryProbe, VolumeFailure> {
        self.0.lock().open(repository, create)?;
        Ok(RepositoryProbe { id: repository.location.clone(), is_on_own_disk: false })
    }

    pub(super) fn expire(
        &self,
        repository: &BackupRepository,
        volume: &VolumeName,
        swarm: &ClusterId,
        retention: BackupRetention,
        spared: &[model::Timestamp],
    ) -> Result<(), VolumeFailure> {
        let mut storage = self.0.lock();
        let backups = storage.open(repository, false)?;
        let is_affected = |backup: &StoredBackup| backup.volume == *volume && backup.info.swarm == swarm.as_str();
        let restorable = backups.iter().rev().filter(|b| is_affected(b) && !b.preliminary);
        let kept = kept_ids(&restorable.map(|b| &b.info).collect::<Vec<_>>(), retention);
        let is_spared = |backup: &StoredBackup| !backup.preliminary && spared.contains(&backup.info.time);
        backups.retain(|backup| !is_affected(backup) || is_spared(backup) || kept.contains(&backup.info.id));
        Ok(())
    }
}

/// Returns the IDs of the backups to keep. This simulates `restic forget`, but with periods of fixed length. For
/// example, a month is always 30 days rather than a calendar month.
fn kept_ids(newest_first: &[&BackupInfo], retention: BackupRetention) -> BTreeSet<String> {
    let last = if retention == BackupRetention::default() { usize::MAX } else { retention.last as usize };
    let mut kept: BTreeSet<String> = newest_first.iter().take(last).map(|backup| backup.id.clone()).collect_set();
    let BackupRetention { hourly, daily, weekly, monthly, yearly, .. } = retention;
    for (count, hours) in [(hourly, 1), (daily, 24), (weekly, 7 * 24), (monthly, 30 * 24), (yearly, 365 * 24)] {
        let mut last_of_each_period = newest_first.to_vec();
        last_of_each_period.dedup_by_key(|backup| backup.time.0 / (hours * HOUR_NANOS));
        kept.extend(last_of_each_period.iter().take(count as usize).map(|backup| backup.id.clone()));
    }
    kept
}

// === impl Storage ===

impl Storage {
    fn open(&mut self, wanted: &BackupRepository, create: bool) -> Result<&mut Vec<StoredBackup>, VolumeFailure> {
        let location = &wanted.location;
        if self.fault == Some(RepositoryFault::Unreachable) {
            return Err(VolumeFailure::transient(format!("cannot reach the backup repository {location}")));
        }
        if create {
            let new = || Repository { password: wanted.password.clone(), backups: Vec::new() };
            self.repositories.entry(location.clone()).or_insert_with(new);
        }
        let missing = || VolumeFailure {
            repository_damaged: true,
            ..VolumeFailure::permanent(format!("the backup repository {location} does not exist"))
        };
        let repository = self.repositories.get_mut(location).ok_or_else(missing)?;
        if self.fault == Some(RepositoryFault::WrongPassword) || repository.password != wanted.password {
            return Err(VolumeFailure::permanent(format!("wrong password for the backup repository {location}")));
        }
        Ok(&mut repository.backups)
    }
}
