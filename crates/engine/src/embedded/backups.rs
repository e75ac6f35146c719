//! In-memory backup repositories for the embedded engine.

use model::{BackupInfo, BackupRepository, RepositoryProbe, VolumeFailure, VolumeName};
use model::{BackupPoint, Expiry, NewPoint, PointLabel};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of backups in one repository. Beyond that, it is full.
const MAX_BACKUPS: usize = 10_000;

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

/// The backup of one volume in a [`BackupStorage`]. Those of one point have the same ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    /// The volume.
    pub volume: VolumeName,
    /// The ID, time, swarm and size.
    pub info: BackupInfo,
    /// Whether the backup only uploads data in advance, to speed up the next backup. Such a backup is never restored.
    pub preliminary: bool,
    /// The label of its point.
    pub label: PointLabel,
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
        new: &NewPoint,
        contents: BTreeMap<VolumeName, Vec<String>>,
    ) -> Result<BackupPoint, VolumeFailure> {
        let mut storage = self.0.lock();
        storage.last_id += 1;
        let (id, is_full) = (format!("{:08x}{:056}", storage.last_id, 0), storage.fault == Some(RepositoryFault::Full));
        let backups = storage.open(repository, new.create_repository)?;
        if is_full || backups.len() >= MAX_BACKUPS {
            return Err(VolumeFailure::permanent(format!("the backup repository {} is full", repository.location)));
        }
        let stored = |(volume, writes): (VolumeName, Vec<String>)| {
            let bytes = Some(writes.iter().map(|write| write.len() as u64).sum());
            let info = BackupInfo {
                id: id.clone(),
                time: new.time,
                swarm: new.swarm.to_string(),
                bytes,
                ..BackupInfo::default()
            };
            StoredBackup { volume, info, preliminary: new.is_preliminary, label: new.label.clone(), writes }
        };
        let (added, at) =
            (Vec::from_iter(contents.into_iter().map(stored)), backups.partition_point(|b| b.info.time <= new.time));
        let point = point_of(&added);
        backups.splice(at..at, added);
        Ok(point)
    }

    pub(super) fn list(&self, repository: &BackupRepository) -> Result<Vec<BackupPoint>, VolumeFailure> {
        let mut storage = self.0.lock();
        let points = storage.open(repository, false)?.chunk_by(|one, other| one.info.id == other.info.id);
        Ok(points.filter(|backups| !backups[0].preliminary).map(point_of).collect())
    }

    pub(super) fn read(
        &self,
        repository: &BackupRepository,
        id: &str,
        volume: &VolumeName,
    ) -> Result<Vec<String>, VolumeFailure> {
        let mut storage = self.0.lock();
        let found = storage.open(repository, false)?.iter().find(|b| b.info.id == id && b.volume == *volume);
        found
            .map(|b| b.writes.clone())
            .ok_or_else(|| VolumeFailure::permanent(format!("the repository has no backup {id}")))
    }

    pub(super) fn probe(&self, repository: &BackupRepository, create: bool) -> Result<RepositoryProbe, VolumeFailure> {
        self.0.lock().open(repository, create)?;
        Ok(RepositoryProbe { id: repository.location.clone(), is_on_own_disk: false })
    }

    pub(super) fn expire(
        &self,
        Expiry { repository, swarm, expired, verify, .. }: &Expiry,
    ) -> Result<(), VolumeFailure> {
        let mut storage = self.0.lock();
        let backups = storage.open(repository, false)?;
        if let Some(id) = verify.as_ref().filter(|id| backups.iter().all(|backup| backup.info.id != **id)) {
            let missing = VolumeFailure::permanent(format!("backup {id} is missing; take a new backup"));
            return Err(VolumeFailure { repository_damaged: true, ..missing });
        }
        backups.retain(|own| own.info.swarm != swarm.as_str() || !own.preliminary && !expired.contains(&own.info.id));
        Ok(())
    }
}

fn point_of(backups: &[StoredBackup]) -> BackupPoint {
    let Some(first) = backups.first() else { return BackupPoint::default() };
    let info = BackupInfo { bytes: backups.iter().map(|backup| backup.info.bytes).sum(), ..first.info.clone() };
    let volumes =
        backups.iter().map(|backup| (backup.volume.clone(), (backup.info.bytes, 0))).collect::<BTreeMap<_, _>>();
    BackupPoint { info, volumes, label: first.label.clone() }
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
